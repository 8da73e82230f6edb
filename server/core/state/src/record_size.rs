//! The sizes of item and change records in a snapshot.
//!
//! The store maintains totals of these sizes with every write, so that taking a snapshot needs no
//! scan to know its length. `snapshot::records` encodes the records.

use crate::changes::Change;
use crate::item::{INLINE_BYTES_MAX, Item};
use crate::value::ValueRef;

/// The size of the kind and length that precede a record in format version 3.
pub(crate) const PREFIX_BYTES: usize = 8;
/// The size of an item record before its key.
pub(crate) const ITEM_HEADER_BYTES: usize = 48;
/// The size of an encoded log location.
pub(crate) const LOCATION_BYTES: usize = 8;
/// The size of a record that holds a revision's time and user ID.
pub(crate) const REVISION_META_BYTES_MAX: usize = 16;

/// Returns the size of an item's record in a checkpoint, without the prefix.
pub(crate) fn item_bytes(key: usize, item: &Item) -> u64 {
    let value = match item.value.to_ref() {
        ValueRef::Inline(bytes) => bytes.len(),
        ValueRef::At(_) => LOCATION_BYTES,
    };
    (ITEM_HEADER_BYTES + key + value) as u64
}

/// Returns an upper bound on the size of a change in a checkpoint, including the records that may
/// precede it. The bound does not depend on where the values are stored.
#[inline]
pub(crate) fn change_bytes_max(change: &Change) -> u64 {
    const PREFIXES_BYTES: usize = 3 * PREFIX_BYTES + REVISION_META_BYTES_MAX;
    let key = change.key.len();
    let bytes = |item: &Item| match item.value.bytes() as usize {
        bytes if bytes > INLINE_BYTES_MAX => ITEM_HEADER_BYTES + key + LOCATION_BYTES,
        bytes => ITEM_HEADER_BYTES + key + bytes,
    };
    (PREFIXES_BYTES + bytes(&change.before) + bytes(&change.after)) as u64
}

/// Returns the extra bytes that a value's record needs in a snapshot, compared with a checkpoint. A
/// snapshot embeds the value; a checkpoint stores only its log location.
pub(crate) fn located_bytes(value_bytes: u32) -> u64 {
    const _: () = assert!(INLINE_BYTES_MAX >= LOCATION_BYTES);
    u64::from(value_bytes) - LOCATION_BYTES as u64
}
