//! Finds entries in a part of a segment, and turns verified record tables into rows. This module
//! does no I/O and reports no corruption: it skips what it cannot verify.

use std::ops::Range;

use super::rows::Row;
use crate::disk::page_cache::length;
use crate::engine::Placement;
use crate::format::BLOCK_BYTES;
use crate::log::index::{FrameRef, Stored};
use crate::reads::{end_of, live_records};
use crate::segment::frame::{FrameHeader, LogTag, decode_records};
use crate::segment::reader::block_of;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The least that is read of deferred frames, around the estimated place of an entry.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// The result of [`scan`].
#[derive(Default)]
pub(super) struct Scanned {
    /// The index and the row of each live entry with an intact payload, in order.
    pub(super) rows: Vec<(u64, Row)>,
    /// The header of a frame that continues beyond the bytes.
    pub(super) cut: Option<FrameHeader>,
}

/// Returns where to read for the entries `first..=last`. `before` is the row of the entry before
/// them, if it is known and in the same segment.
pub(super) fn offsets_of(
    placement: &Placement,
    (first, last): (u64, u64),
    before: Option<Row>,
    bytes_max: u64,
) -> Range<u64> {
    let Placement { frames, deferred, .. } = placement;
    let whole = frames[0].extent.offset()..end_of(&frames[frames.len() - 1]);
    let Some(run) = deferred else { return whole };
    let estimate = run.estimated_bytes_before(first);
    let guess = whole.start + estimate.saturating_sub(WINDOW_BYTES_MIN / 2) / BLOCK * BLOCK;
    let next_frame = before.map(|row| row.offsets().end.next_multiple_of(BLOCK));
    let start = next_frame.filter(|offset| whole.contains(offset)).unwrap_or(guess);
    let bytes = (run.estimated_bytes_before(last + 1) - estimate).next_multiple_of(BLOCK);
    start..whole.end.min(start + bytes.clamp(WINDOW_BYTES_MIN, bytes_max))
}

/// Scans `bytes`, which were read at the block boundary `start`, for the `frames`.
pub(super) fn scan(frames: &[FrameRef], tag: LogTag, start: u64, bytes: &[u8]) -> Scanned {
    let (mut scanned, mut offset) = (Scanned::default(), start);
    while let Some(rest) = bytes.get(length(start..offset)..).filter(|rest| !rest.is_empty()) {
        let Some((header, live)) = header_at(frames, tag, offset, rest) else {
            offset += BLOCK;
            continue;
        };
        let Some(frame) = rest.get(..header.frame_bytes()) else {
            scanned.cut = Some(header);
            break;
        };
        let records = decode_records(&header, frame).unwrap_or_default();
        let rows = live_records(&records).into_iter().filter_map(|record| {
            let row = Row {
                offset: u32::try_from(offset + record.start as u64).ok()?,
                bytes: u32::try_from(record.bytes).ok()?,
                checksum: record.checksum,
            };
            let is_live = (live.first..=live.last).contains(&record.at.index);
            (is_live && record.is_intact).then_some((record.at.index, row))
        });
        scanned.rows.extend(rows);
        offset += frame.len() as u64;
    }
    scanned
}

/// Returns the header at `offset` with the one of `frames` that covers it. A block is written once
/// in a segment, so the salt and the address identify a frame.
fn header_at<'a>(
    frames: &'a [FrameRef],
    tag: LogTag,
    offset: u64,
    bytes: &[u8],
) -> Option<(FrameHeader, &'a FrameRef)> {
    let frame = frames.get(frames.partition_point(|frame| end_of(frame) <= offset))?;
    let (header, _) = FrameHeader::decode(tag, bytes).ok()?;
    let extent = frame.extent;
    let is_own = if frame.stored == Stored::Deferred {
        (header.salt, header.slot, header.block) == (extent.salt, extent.slot, block_of(offset))
            && offset + header.frame_bytes() as u64 <= end_of(frame)
            && header.seq <= extent.seq
            && !header.replaces
    } else {
        header.extent() == extent && offset == extent.offset()
    };
    is_own.then_some((header, frame))
}
