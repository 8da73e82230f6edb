//! Blocks of packed keys or changes, which replace the plain item records in a checkpoint from
//! version 5. `docs/internals/state-format.md` specifies the layout.
//!
//! An entry stores its key, revision and location relative to the entries before it in the block.
//! No block depends on another, so blocks can be decoded in parallel, and turned into the plain
//! records of a snapshot one at a time.
#![deny(clippy::indexing_slicing)]

use engine::bytes_reader::Cursor;

use super::records::{self, BLOCK_BYTES, Framing, Kind};
use crate::history::RevisionMeta;
use crate::item::{INLINE_BYTES_MAX, Item, VERSION_MAX, VersionWord};
use crate::packing::{
    LENGTH_MISMATCH, Problem, TOO_LONG, delta, flag, put_delta, put_key, put_varint, read_key,
    read_location, varint,
};
use crate::record_size::PREFIX_BYTES;
use crate::value::{Digest, Stored, ValueRef};

// The flags that start an entry.
const HAS_POSITION: u8 = 1;
const HAS_LIFETIME: u8 = 1 << 1;
const HAS_LENGTH: u8 = 1 << 2;
const HAS_LINK: u8 = 1 << 3;
const IS_CURRENT: u8 = 1 << 4;
const IS_PREVIOUS: u8 = 1 << 5;
const IS_REVISION_META: u8 = 1 << 6;
/// The flags that describe an item of any kind.
const ITEM_FLAGS: u8 = HAS_POSITION | HAS_LIFETIME | HAS_LENGTH;

/// A key, or a part of the history.
#[derive(Clone, Copy)]
pub(crate) enum Entry<'a> {
    Key(&'a [u8], &'a Item),
    /// The item that the next change replaces, if it is older than the history.
    Previous(&'a [u8], &'a Item),
    Change(&'a [u8], &'a Item, Links),
    /// The time and user of the changes that follow.
    RevisionMeta(RevisionMeta),
}

/// How a change relates to the other versions of its key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Links {
    /// How many changes earlier the replaced item was written; 0 if no held change wrote one.
    pub(crate) distance: u64,
    /// Whether the change wrote the key's current item.
    pub(crate) is_current: bool,
}

impl Entry<'_> {
    /// Appends the entry as a plain record, with the location of a large value.
    fn encode_plain(self, framing: Framing, out: &mut Vec<u8>) {
        let mut put = |kind, encode: fn(&[u8], &Item, &mut Vec<u8>), key, item| {
            framing.put(kind, out, |out| encode(key, item, out));
        };
        match self {
            Entry::Key(key, item) => put(Kind::Key, records::encode_item, key, item),
            Entry::Previous(key, item) => put(Kind::Previous, records::encode_item, key, item),
            // The key's own record holds the value, so a snapshot needs no second copy of it.
            Entry::Change(key, item, links) if links.is_current && item.location().is_some() => {
                put(Kind::Change, records::encode_newest, key, item);
            }
            Entry::Change(key, item, _) => put(Kind::Change, records::encode_item, key, item),
            Entry::RevisionMeta(meta) => {
                framing
                    .put(Kind::RevisionMeta, out, |out| records::encode_revision_meta(meta, out));
            }
        }
    }
}

/// What the entries of a block are relative to. Encoder and decoder keep equal copies.
#[derive(Clone, Default)]
struct Context {
    key: Vec<u8>,
    last: Fields,
    /// Previous versions are unrelated to the changes around them, so they have their own fields.
    last_previous: Fields,
}

#[derive(Clone, Copy, Default)]
struct Fields {
    revision: u64,
    value_bytes: u64,
    location: u64,
}

/// Writes entries in the form that the framing prescribes: as blocks or as plain records.
#[derive(Clone)]
pub(super) struct EntryWriter {
    framing: Framing,
    /// The entries of the open block.
    block: Vec<u8>,
    /// The number of keys or changes in the open block.
    count: u32,
    context: Context,
}

impl EntryWriter {
    pub(super) fn new(framing: Framing) -> EntryWriter {
        EntryWriter { framing, block: Vec::new(), count: 0, context: Context::default() }
    }

    /// Adds an entry. It reaches `out` when its block is full, or with [`EntryWriter::flush`].
    #[inline]
    pub(super) fn put(&mut self, entry: Entry<'_>, out: &mut Vec<u8>) {
        if self.framing != Framing::Packed {
            return entry.encode_plain(self.framing, out);
        }
        let kind = match entry {
            Entry::RevisionMeta(RevisionMeta { ms, user }) => {
                self.block.push(IS_REVISION_META);
                put_varint(ms, &mut self.block);
                return put_varint(user, &mut self.block);
            }
            Entry::Previous(key, item) => return self.put_item(IS_PREVIOUS, key, item),
            Entry::Key(key, item) => {
                self.put_item(0, key, item);
                Kind::KeyBlock
            }
            Entry::Change(key, item, Links { distance, is_current }) => {
                let flags = flag(HAS_LINK, distance > 0) | flag(IS_CURRENT, is_current);
                self.put_item(flags, key, item);
                if distance > 0 {
                    put_varint(distance, &mut self.block);
                }
                Kind::ChangeBlock
            }
        };
        self.count += 1;
        if self.block.len() >= BLOCK_BYTES {
            self.flush(kind, out);
        }
    }

    /// Appends the open block, if there is one, to `out` as a record of this kind.
    pub(super) fn flush(&mut self, kind: Kind, out: &mut Vec<u8>) {
        if self.count == 0 {
            return;
        }
        self.framing.put(kind, out, |out| {
            out.extend_from_slice(&self.count.to_le_bytes());
            out.extend_from_slice(&self.block);
        });
        self.block.clear();
        self.count = 0;
        self.context = Context::default();
    }

    fn put_item(&mut self, flags: u8, key: &[u8], item: &Item) {
        let (out, context) = (&mut self.block, &mut self.context);
        let last =
            if flags == IS_PREVIOUS { &mut context.last_previous } else { &mut context.last };
        let (position, value_bytes) = (item.version_word.sub_revision(), item.value.bytes().into());
        let has_lifetime = item.end != 0;
        let has_length = !item.is_absent() && value_bytes != last.value_bytes;
        out.push(
            flags
                | flag(HAS_POSITION, position != 0)
                | flag(HAS_LIFETIME, has_lifetime)
                | flag(HAS_LENGTH, has_length),
        );
        put_key(&mut context.key, key, out);
        put_delta(&mut last.revision, item.mod_revision, out);
        put_varint(item.version_word.version(), out);
        if position != 0 {
            put_varint(position, out);
        }
        if item.is_absent() {
            return;
        }
        // A corrupt item must not stop the encoder, because the state hash reports it afterwards.
        put_varint(item.mod_revision.wrapping_sub(item.create_revision), out);
        if has_lifetime {
            put_varint(item.end, out);
        }
        if has_length {
            put_varint(value_bytes, out);
            last.value_bytes = value_bytes;
        }
        out.extend_from_slice(&item.value.checksum().to_le_bytes());
        match item.value.to_ref() {
            ValueRef::Inline(bytes) => out.extend_from_slice(bytes),
            ValueRef::At(location) => put_delta(&mut last.location, location.to_u64(), out),
        }
    }
}

/// Returns an upper bound on the packed size of plain records. No entry is larger than its record,
/// so only the blocks' own headers are added: one per full block, and a last one for each kind.
pub(crate) fn bytes_max(plain_bytes: u64) -> u64 {
    const BLOCK_HEADER_BYTES: u64 = (PREFIX_BYTES + size_of::<u32>()) as u64;
    plain_bytes + (plain_bytes / BLOCK_BYTES as u64 + 2) * BLOCK_HEADER_BYTES
}

/// Appends the entries of a block to `out` as plain records, with the locations of large values.
pub(crate) fn unpack(kind: Kind, block: &[u8], out: &mut Vec<u8>) -> Result<(), Problem> {
    decode(kind, block, |entry| {
        entry.encode_plain(Framing::Prefixed, out);
        Ok(())
    })
}

/// Passes the entries of an untrusted block to `take`, never more than the block declares.
pub(crate) fn decode(
    kind: Kind,
    block: &[u8],
    mut take: impl FnMut(Entry<'_>) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let (mut reader, mut context) = (Cursor::new(block), Context::default());
    let mut left = reader.u32().ok_or(LENGTH_MISMATCH)?;
    while left > 0 {
        let flags = reader.u8().ok_or(LENGTH_MISMATCH)?;
        let role = flags & !ITEM_FLAGS;
        if kind == Kind::ChangeBlock && flags == IS_REVISION_META {
            let (ms, user) = (varint(&mut reader)?, varint(&mut reader)?);
            take(Entry::RevisionMeta(RevisionMeta { ms, user }))?;
            continue;
        }
        let is_change = kind == Kind::ChangeBlock && role & !(HAS_LINK | IS_CURRENT) == 0;
        let is_previous = kind == Kind::ChangeBlock && role == IS_PREVIOUS;
        if !is_change && !is_previous && role != 0 {
            return Err("it has unknown flags");
        }
        read_key(&mut reader, &mut context.key)?;
        let last = if is_previous { &mut context.last_previous } else { &mut context.last };
        let (item, key) = (&read_item(&mut reader, flags, last)?, context.key.as_slice());
        if is_change {
            let distance = if flags & HAS_LINK == 0 { 0 } else { varint(&mut reader)? };
            take(Entry::Change(
                key,
                item,
                Links { distance, is_current: flags & IS_CURRENT != 0 },
            ))?;
        } else if item.is_absent() {
            return Err("its version is invalid");
        } else {
            take(if is_previous { Entry::Previous(key, item) } else { Entry::Key(key, item) })?;
        }
        left -= u32::from(!is_previous);
    }
    if reader.remaining() == 0 { Ok(()) } else { Err(LENGTH_MISMATCH) }
}

#[inline]
fn read_item(reader: &mut Cursor<'_>, flags: u8, last: &mut Fields) -> Result<Item, Problem> {
    let optional = |reader: &mut Cursor<'_>, flag: u8| match flags & flag {
        0 => Ok(0),
        _ => varint(reader),
    };
    let mod_revision = delta(reader, &mut last.revision)?;
    let (version, position) = (varint(reader)?, optional(reader, HAS_POSITION)?);
    if version > VERSION_MAX || position > u64::from(u16::MAX) {
        return Err("its version is invalid");
    }
    if version == 0 {
        return Ok(Item::absent(mod_revision, position));
    }
    let create_revision = mod_revision.wrapping_sub(varint(reader)?);
    let end = optional(reader, HAS_LIFETIME)?;
    if flags & HAS_LENGTH != 0 {
        last.value_bytes = varint(reader)?;
    }
    let value_bytes = usize::try_from(last.value_bytes).map_err(|_| TOO_LONG)?;
    let checksum = reader.u32().ok_or(LENGTH_MISMATCH)?;
    let digest = Digest::new(value_bytes, checksum).ok_or(TOO_LONG)?;
    let value = if value_bytes > INLINE_BYTES_MAX {
        ValueRef::At(read_location(delta(reader, &mut last.location)?)?)
    } else {
        let bytes = reader.take(value_bytes).ok_or(LENGTH_MISMATCH)?;
        if engine::crc(bytes) != checksum {
            return Err("its value does not match its checksum");
        }
        ValueRef::Inline(bytes)
    };
    let (value, version_word) = (Stored::new(digest, value), VersionWord::new(version, position));
    Ok(Item { value, create_revision, mod_revision, version_word, end })
}

#[cfg(test)]
mod tests {
    use engine::Location;

    use super::*;
    use crate::command::KEY_BYTES_MAX;
    use crate::record_size::item_bytes;

    /// The space reserve for a checkpoint relies on this.
    #[test]
    fn largest_entry_is_smaller_than_its_plain_record() {
        let digest = Digest::new(crate::command::VALUE_BYTES_MAX, 1).unwrap();
        let item = Item {
            value: Stored::At(digest, Location::new(u32::MAX >> 1, 0)),
            create_revision: 0,
            mod_revision: 1 << 63,
            version_word: VersionWord(u64::MAX),
            end: u64::MAX,
        };
        let (mut writer, key) = (EntryWriter::new(Framing::Packed), [1; KEY_BYTES_MAX]);
        writer.put_item(0, &key, &item);
        let longer_shared_length = 1;
        let packed = (writer.block.len() + longer_shared_length) as u64;
        assert!(packed <= PREFIX_BYTES as u64 + item_bytes(key.len(), &item));
    }
}
