//! Decodes sessions, consumers, revision metadata and items from complete, untrusted records.
#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;

use engine::tree::Key;

use super::COUNTER_MAX;
use crate::command::{KEY_BYTES_MAX, SESSION_WINDOW};
use crate::history::RevisionMeta;
use crate::item::{INLINE_BYTES_MAX, Item, VERSION_MAX, VersionWord};
use crate::metadata::{MetadataKey, MetadataKind};
use crate::packing::read_location;
use crate::record_size::{ITEM_HEADER_BYTES, LOCATION_BYTES};
use crate::session::{CachedResponse, Session, ZOOKEEPER_OWNER};
use crate::snapshot::packed::{self, Entry};
pub(super) use crate::snapshot::records::LENGTH_MISMATCH;
use crate::snapshot::records::{
    Kind, Problem, RESPONSE_BYTES, SESSION_HEADER_BYTES, TOO_LONG, USER_BYTES, VALUE_EMBEDDED,
    VALUE_LOCATED, VALUE_NEWEST,
};
use crate::value::{Digest, Stored, ValueRef};
use engine::bytes_reader::Cursor;

/// Checks that an item's version and revisions are possible in a store at `revision`.
pub(super) fn check_revisions(item: &Item, revision: u64) -> Result<(), Problem> {
    let Item { create_revision, mod_revision, version_word, .. } = *item;
    if version_word.version() > VERSION_MAX {
        return Err("its version is invalid");
    }
    if create_revision > mod_revision || mod_revision > revision {
        return Err("its revisions must satisfy create_revision <= mod_revision <= store revision");
    }
    Ok(())
}

/// Passes the keys of a checkpoint's plain record or block to `take`. `revision` is the store's.
pub(super) fn decode_keys(
    kind: Kind,
    record: &[u8],
    revision: u64,
    mut take: impl FnMut(&[u8], Item) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let mut take = |key: &[u8], item: Item| {
        check_revisions(&item, revision)?;
        take(key, item)
    };
    if kind == Kind::Key {
        let DecodedItem { key, item, .. } = decode_item(kind, record, Values::Located)?;
        return take(key, item);
    }
    packed::decode(kind, record, |entry| {
        let Entry::Key(key, item) = entry else { unreachable!("a block of keys has only keys") };
        take(key, item.clone())
    })
}

pub(super) fn decode_session(record: &[u8]) -> Result<(u64, Session), Problem> {
    let mut reader = Cursor::new(record);
    let (id, mut session, label_bytes, responses) =
        read_session_header(&mut reader).ok_or(LENGTH_MISMATCH)?;
    if label_bytes > KEY_BYTES_MAX || responses as u64 > SESSION_WINDOW {
        return Err(TOO_LONG);
    }
    if session.lowest == 0 || session.generation == 0 || session.generation > COUNTER_MAX {
        return Err("its lowest sequence number or its generation number is out of range");
    }
    let label = reader.take(label_bytes).ok_or(LENGTH_MISMATCH)?;
    if reader.remaining() == USER_BYTES + responses * RESPONSE_BYTES {
        session.user = reader.u64().filter(|user| *user != 0).ok_or("its user ID is invalid")?;
    }
    let responses = reader.take(responses * RESPONSE_BYTES);
    let responses = responses.filter(|_| reader.remaining() == 0).ok_or(LENGTH_MISMATCH)?;
    if session.user == ZOOKEEPER_OWNER && !responses.is_empty() {
        return Err("a ZooKeeper session has no cached responses");
    }
    session.label = label.into();
    session.window = decode_window(session.lowest, responses)?;
    Ok((id, session))
}

fn read_session_header(reader: &mut Cursor<'_>) -> Option<(u64, Session, usize, usize)> {
    let before = reader.remaining();
    let id = reader.u64()?;
    let session = Session {
        generation: reader.u64()?,
        ttl_ms: reader.u64()?,
        nonce: reader.u128()?,
        lowest: reader.u64()?,
        label: Box::default(),
        user: 0,
        window: VecDeque::new(),
    };
    let label_bytes = reader.u32()? as usize;
    let responses = reader.u32()? as usize;
    assert_eq!(before - reader.remaining(), SESSION_HEADER_BYTES);
    Some((id, session, label_bytes, responses))
}

fn decode_window(
    lowest: u64,
    responses: &[u8],
) -> Result<VecDeque<Option<CachedResponse>>, Problem> {
    let mut window = VecDeque::new();
    let mut reader = Cursor::new(responses);
    while let Some((sequence, words)) = read_response(&mut reader) {
        let place = sequence.checked_sub(lowest).filter(|place| *place < SESSION_WINDOW);
        let place = place.ok_or("a cached response has an out-of-range sequence number")?;
        let place = usize::try_from(place).expect("the offset is below the window size");
        if place < window.len() {
            return Err("its cached responses are out of order");
        }
        window.resize(place, None);
        window.push_back(Some(
            CachedResponse::from_words(words).ok_or("a cached response has an unknown type")?,
        ));
    }
    Ok(window)
}

fn read_response(reader: &mut Cursor<'_>) -> Option<(u64, [u64; 3])> {
    Some((reader.u64()?, [reader.u64()?, reader.u64()?, reader.u64()?]))
}

/// Decodes the timestamp and user ID shared by a run of consecutive revisions.
pub(super) fn decode_revision_meta(record: &[u8]) -> Result<RevisionMeta, Problem> {
    let mut reader = Cursor::new(record);
    let ms = reader.u64().ok_or(LENGTH_MISMATCH)?;
    let user = match reader.remaining() {
        0 => 0,
        _ => reader.u64().filter(|user| *user != 0).ok_or(LENGTH_MISMATCH)?,
    };
    if reader.remaining() == 0 { Ok(RevisionMeta { ms, user }) } else { Err(LENGTH_MISMATCH) }
}

/// Decodes the key and value of a metadata record.
pub(super) fn decode_metadata(record: &[u8]) -> Result<(MetadataKey, &[u8]), Problem> {
    let ([kind, node @ ..], value) = record.split_first_chunk::<9>().ok_or(LENGTH_MISMATCH)?;
    let kind = MetadataKind::from_u8(*kind).ok_or("it has an unknown type")?;
    Ok((MetadataKey { kind, node: u64::from_le_bytes(*node) }, value))
}

/// Decodes the name and offset of a consumer.
pub(super) fn decode_consumer(record: &[u8]) -> Result<(Key, u64), Problem> {
    let (revision, name) = record.split_first_chunk().ok_or(LENGTH_MISMATCH)?;
    if name.is_empty() {
        return Err("its name is empty");
    }
    Ok((Key::new(name), u64::from_le_bytes(*revision)))
}

/// How records store large values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Values {
    /// A record holds the value's location in this node's log, as in a checkpoint.
    Located,
    /// A record holds the value itself, as in a peer's snapshot.
    Embedded,
}

/// A decoded item record.
pub(super) struct DecodedItem<'a> {
    pub(super) key: &'a [u8],
    /// The decoded item. It has no value yet if the record embeds a large value, or if the record
    /// refers to the key's current value.
    pub(super) item: Item,
    /// The value if the record embeds it, otherwise empty.
    pub(super) value: &'a [u8],
}

pub(super) fn decode_item(
    kind: Kind,
    record: &[u8],
    values: Values,
) -> Result<DecodedItem<'_>, Problem> {
    let mut reader = Cursor::new(record);
    let ItemRecord { key_bytes, value_bytes, checksum, form, mut item } =
        read_item_header(&mut reader).ok_or(LENGTH_MISMATCH)?;
    item.value = Stored::Missing(Digest::new(value_bytes, checksum).ok_or(TOO_LONG)?);
    if key_bytes == 0 || key_bytes > KEY_BYTES_MAX {
        return Err(TOO_LONG);
    }
    if item.is_absent() && kind != Kind::Change {
        return Err("its version is invalid");
    }
    // A packed checkpoint has no place for these fields of a tombstone.
    if item.is_absent() && (value_bytes, item.create_revision, item.end) != (0, 0, 0) {
        return Err("it is a delete, but has a value, a create revision or an expiry");
    }
    let key = reader.take(key_bytes).ok_or(LENGTH_MISMATCH)?;
    let rest = reader.take(reader.remaining()).unwrap_or_default();
    match form {
        VALUE_EMBEDDED if rest.len() == value_bytes => {
            if engine::crc(rest) != checksum {
                return Err("its value does not match its checksum");
            }
            if value_bytes > INLINE_BYTES_MAX && values == Values::Located {
                return Err("its value is too large to be stored inline in a checkpoint");
            }
            if value_bytes <= INLINE_BYTES_MAX {
                item.value.set_storage(ValueRef::Inline(rest));
            }
            Ok(DecodedItem { key, item, value: rest })
        }
        VALUE_LOCATED
            if values == Values::Located
                && value_bytes > INLINE_BYTES_MAX
                && rest.len() == LOCATION_BYTES =>
        {
            let location = read_location(Cursor::new(rest).u64().ok_or(LENGTH_MISMATCH)?)?;
            item.value.set_storage(ValueRef::At(location));
            Ok(DecodedItem { key, item, value: &[] })
        }
        VALUE_NEWEST
            if (kind == Kind::Change || kind == Kind::Key && values == Values::Embedded)
                && value_bytes > INLINE_BYTES_MAX
                && rest.is_empty() =>
        {
            Ok(DecodedItem { key, item, value: &[] })
        }
        _ => Err("its value has an unknown encoding"),
    }
}

struct ItemRecord {
    key_bytes: usize,
    value_bytes: usize,
    checksum: u32,
    form: u32,
    /// The item's metadata, without the value.
    item: Item,
}

fn read_item_header(reader: &mut Cursor<'_>) -> Option<ItemRecord> {
    let before = reader.remaining();
    let record = ItemRecord {
        key_bytes: reader.u32()? as usize,
        value_bytes: reader.u32()? as usize,
        checksum: reader.u32()?,
        form: reader.u32()?,
        item: Item {
            value: Stored::Missing(Digest::default()),
            create_revision: reader.u64()?,
            mod_revision: reader.u64()?,
            version_word: VersionWord(reader.u64()?),
            end: reader.u64()?,
        },
    };
    assert_eq!(before - reader.remaining(), ITEM_HEADER_BYTES);
    Some(record)
}
