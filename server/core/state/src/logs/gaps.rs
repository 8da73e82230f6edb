//! The gaps between the positions of an extent's messages.
//!
//! All logs take their positions from one counter, so a position does not tell how many messages
//! precede it. The gaps do, without a disk read. They take one or two bytes for each batch that does
//! not directly follow its predecessor, and nothing for any other batch.
//!
//! ```text
//! gaps := (skipped positions × 2 + has_count, [count])*     count: the messages before the gap,
//!                                                           since the previous gap; 1 if omitted
//! ```

use std::ops::RangeInclusive;

use engine::bytes_reader::Cursor;

use crate::packing::{put_varint, varint};

/// Appends a gap of `skipped` positions, which follows `count` consecutive messages.
pub(super) fn push(gaps: &mut Vec<u8>, count: u32, skipped: u64) {
    put_varint(skipped << 1 | u64::from(count > 1), gaps);
    if count > 1 {
        put_varint(count.into(), gaps);
    }
}

/// Iterates over the ranges of consecutive positions within `positions`.
pub(super) fn ranges(
    gaps: &[u8],
    positions: RangeInclusive<u64>,
) -> impl Iterator<Item = RangeInclusive<u64>> {
    let (mut reader, mut next) = (Cursor::new(gaps), Some(*positions.start()));
    std::iter::from_fn(move || {
        let first = next.take()?;
        let Ok(word) = varint(&mut reader) else { return Some(first..=*positions.end()) };
        let count = if word & 1 == 0 { 1 } else { varint(&mut reader).ok()? };
        let end = first.checked_add(count)?;
        next = end.checked_add(word >> 1);
        Some(first..=end.checked_sub(1)?)
    })
}
