//! Decodes sessions, consumers, revision metadata and items from complete, untrusted records.
#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;

use engine::Location;

use super::super::codec::Reader;
use super::super::command::{KEY_BYTES_MAX, SESSION_WINDOW};
use super::super::history::Stamp;
use super::super::item::{INLINE_BYTES_MAX, Item, Writes};
use super::super::key::Key;
use super::super::session::{Answer, Session};
use super::super::snapshot::records::{
    ANSWER_BYTES, ITEM_HEADER_BYTES, Kind, LOCATION_BYTES, Problem, SESSION_HEADER_BYTES, TOO_LONG,
    USER_BYTES, VALUE_HERE, VALUE_LOCATED, VALUE_NEWEST,
};
use super::super::value::{Digest, Stored, ValueRef};
use super::COUNTER_MAX;

/// The limit for restored versions. No real key reaches it, and a higher version could overflow its
/// 48 bits.
const VERSION_MAX: u64 = 1 << 47;

pub(super) const CUT: Problem = "its fields do not match its declared length";

/// A bound on slot numbers that no data directory reaches.
const SLOTS_MAX: u32 = 1 << 22;

/// Checks that an item's version and revisions are possible in a store at `revision`.
pub(super) fn fits_store(item: &Item, revision: u64) -> Result<(), Problem> {
    let Item { create_revision, mod_revision, writes, .. } = *item;
    if writes.version() > VERSION_MAX {
        return Err("its version is invalid");
    }
    if create_revision > mod_revision || mod_revision > revision {
        return Err("its revisions must satisfy create_revision <= mod_revision <= store revision");
    }
    Ok(())
}

pub(super) fn decode_session(record: &[u8]) -> Result<(u64, Session), Problem> {
    let mut reader = Reader::new(record);
    let (id, mut session, label_bytes, answers) = read_session_header(&mut reader).ok_or(CUT)?;
    if label_bytes > KEY_BYTES_MAX || answers as u64 > SESSION_WINDOW {
        return Err(TOO_LONG);
    }
    if session.lowest == 0 || session.generation == 0 || session.generation > COUNTER_MAX {
        return Err("its lowest sequence number or its generation number is out of range");
    }
    let label = reader.take(label_bytes).ok_or(CUT)?;
    if reader.remaining() == USER_BYTES + answers * ANSWER_BYTES {
        session.user = reader.u64().filter(|user| *user != 0).ok_or("its user ID is invalid")?;
    }
    let answers = reader.take(answers * ANSWER_BYTES);
    let answers = answers.filter(|_| reader.remaining() == 0).ok_or(CUT)?;
    session.label = label.into();
    session.window = decode_window(session.lowest, answers)?;
    Ok((id, session))
}

fn read_session_header(reader: &mut Reader<'_>) -> Option<(u64, Session, usize, usize)> {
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
    let answers = reader.u32()? as usize;
    assert_eq!(before - reader.remaining(), SESSION_HEADER_BYTES);
    Some((id, session, label_bytes, answers))
}

fn decode_window(lowest: u64, answers: &[u8]) -> Result<VecDeque<Option<Answer>>, Problem> {
    let mut window = VecDeque::new();
    let mut reader = Reader::new(answers);
    while let Some((sequence, words)) = read_answer(&mut reader) {
        let place = sequence.checked_sub(lowest).filter(|place| *place < SESSION_WINDOW);
        let place = place.ok_or("a cached response has an out-of-range sequence number")?;
        let place = usize::try_from(place).expect("the offset is below the window size");
        if place < window.len() {
            return Err("its cached responses are out of order");
        }
        window.resize(place, None);
        window.push_back(Some(
            Answer::from_words(words).ok_or("a cached response has an unknown type")?,
        ));
    }
    Ok(window)
}

fn read_answer(reader: &mut Reader<'_>) -> Option<(u64, [u64; 3])> {
    Some((reader.u64()?, [reader.u64()?, reader.u64()?, reader.u64()?]))
}

/// Decodes the time and user of a run of revisions.
pub(super) fn decode_stamp(record: &[u8]) -> Result<Stamp, Problem> {
    let mut reader = Reader::new(record);
    let ms = reader.u64().ok_or(CUT)?;
    let user = match reader.remaining() {
        0 => 0,
        _ => reader.u64().filter(|user| *user != 0).ok_or(CUT)?,
    };
    if reader.remaining() == 0 { Ok(Stamp { ms, user }) } else { Err(CUT) }
}

/// Decodes the name and offset of a consumer.
pub(super) fn decode_reader(record: &[u8]) -> Result<(Key, u64), Problem> {
    let (revision, name) = record.split_first_chunk().ok_or(CUT)?;
    if name.is_empty() {
        return Err("its name is empty");
    }
    Ok((Key::new(name), u64::from_le_bytes(*revision)))
}

/// How records store large values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Values {
    /// As locations in this node's log, as in a checkpoint.
    Located,
    /// Embedded in the record, as in a peer's snapshot.
    Here,
}

/// A decoded item record.
pub(super) struct DecodedItem<'a> {
    pub(super) key: &'a [u8],
    /// The item. Its value is missing if the record embeds a large value or refers to the key's
    /// current value.
    pub(super) item: Item,
    /// The value if the record embeds it, otherwise empty.
    pub(super) value: &'a [u8],
}

pub(super) fn decode_item(
    kind: Kind,
    record: &[u8],
    values: Values,
) -> Result<DecodedItem<'_>, Problem> {
    let mut reader = Reader::new(record);
    let ItemRecord { key_bytes, value_bytes, checksum, form, mut item } =
        read_item_header(&mut reader).ok_or(CUT)?;
    item.value = Stored::Missing(Digest::new(value_bytes, checksum).ok_or(TOO_LONG)?);
    if key_bytes == 0 || key_bytes > KEY_BYTES_MAX {
        return Err(TOO_LONG);
    }
    if item.is_absent() && kind != Kind::Change {
        return Err("its version is invalid");
    }
    let key = reader.take(key_bytes).ok_or(CUT)?;
    let rest = reader.take(reader.remaining()).unwrap_or_default();
    match form {
        VALUE_HERE if rest.len() == value_bytes => {
            if crc32fast::hash(rest) != checksum {
                return Err("its value does not match its checksum");
            }
            if value_bytes > INLINE_BYTES_MAX && values == Values::Located {
                return Err("its value is too large to be stored inline in a checkpoint");
            }
            if value_bytes <= INLINE_BYTES_MAX {
                item.value.place(ValueRef::Inline(rest));
            }
            Ok(DecodedItem { key, item, value: rest })
        }
        VALUE_LOCATED
            if values == Values::Located
                && value_bytes > INLINE_BYTES_MAX
                && rest.len() == LOCATION_BYTES =>
        {
            let location = Reader::new(rest).u64().and_then(Location::from_u64);
            let location = location.filter(|location| location.slot() < SLOTS_MAX);
            item.value.place(ValueRef::At(location.ok_or("its location is invalid")?));
            Ok(DecodedItem { key, item, value: &[] })
        }
        VALUE_NEWEST
            if kind == Kind::Change && value_bytes > INLINE_BYTES_MAX && rest.is_empty() =>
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

fn read_item_header(reader: &mut Reader<'_>) -> Option<ItemRecord> {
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
            writes: Writes(reader.u64()?),
            end: reader.u64()?,
        },
    };
    assert_eq!(before - reader.remaining(), ITEM_HEADER_BYTES);
    Some(record)
}
