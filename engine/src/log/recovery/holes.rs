//! Replays holes (runs of corrupt frames): applies their effect on the log, as far as that effect
//! is certain.

use std::cmp::Ordering;

use super::{RecoveredLog, Recovery, check_frame, replay_record};
use crate::damage::{Check, Damage, Hole, HoleFate, Proof};
use crate::error::OpenError;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::frame::{FrameExtent, FrameHeader, Record, RecordKind};
use crate::segment::header::SegmentHeader;
use crate::segment::scan::{Failure, Scan, ScannedHole};
use crate::types::Position;

impl Recovery<'_> {
    /// Applies the known effect of a run of corrupt frames to the log, and marks the entries lost
    /// there as unreadable.
    pub(super) fn replay_hole(
        &self,
        segment: &SegmentHeader,
        scan: &Scan,
        hole: &ScannedHole,
        proof: Proof,
        log: &mut RecoveredLog,
    ) -> Result<(), OpenError> {
        let slot = segment.slot;
        let Failure { offset, seq, check, .. } = hole.failure;
        let index_mismatch = || self.index_mismatch(slot, offset, seq);
        if hole.before.last != log.index.last() {
            return Err(index_mismatch());
        }
        let (indices, proof) = (Some(hole.indices()), Some(proof));
        let damage = Damage { slot, offset, seq, indices, check, proof };
        let found = Hole { damage, end: hole.end, last_seq: hole.last_seq };
        let extent = hole_extent(segment, hole);
        if let (Some(header), Some(records)) = (hole.header, scan.records_in(hole)) {
            replay_damaged_frame(&header, records, extent, log).map_err(|_| index_mismatch())?;
            log.index.end_damaged_frame(extent, found.clone());
        } else if !mutant::is(Mutant::HoleSkipped) {
            let term = if hole.kept == 0 { 0 } else { hole.after.last.term };
            let kept = Position { index: hole.kept, term };
            match kept.index.cmp(&log.index.last().index) {
                Ordering::Less => log.index.cut_after(kept).map_err(|_| index_mismatch())?,
                Ordering::Equal => {}
                Ordering::Greater => log.index.restart_after(kept),
            }
            (hole.first_index()..=hole.after.last.index)
                .for_each(|index| log.locations.push_faulty(index));
            log.index.append_lost_upto(hole.after.last, extent, found.clone());
        }
        if let Some(header) = hole.header {
            log.hard_state = header.hard_state;
            log.watermark_seq = log.watermark_seq.max(header.durable_seq);
        }
        log.data_seq = hole.last_seq;
        log.frames += hole.last_seq + 1 - seq;
        log.holes.push((found, HoleFate::Faulty));
        Ok(())
    }
}

/// Applies the records of a frame in which some payloads are corrupt. Intact records apply
/// normally. A corrupt ENTRY record becomes an unreadable entry, and a corrupt REPAIR record is
/// ignored.
fn replay_damaged_frame(
    header: &FrameHeader,
    records: &[Record],
    extent: FrameExtent,
    log: &mut RecoveredLog,
) -> Result<(), Check> {
    for record in records {
        let is_entry = matches!(record.kind, RecordKind::Entry(_));
        if record.is_intact {
            replay_record(record, extent, &mut log.index, &mut log.locations)?;
            if is_entry {
                log.index.mark_readable(record.at.index, extent);
            }
        } else if is_entry {
            log.index.entry(record.at)?;
            log.locations.push_faulty(record.at.index);
        }
    }
    check_frame(header, &log.index)
}

fn hole_extent(segment: &SegmentHeader, hole: &ScannedHole) -> FrameExtent {
    let blocks = |bytes: u64| u32::try_from(bytes).expect("a slot is at most 1 GiB");
    FrameExtent {
        seq: hole.last_seq,
        slot: segment.slot,
        block: blocks(hole.failure.offset / BLOCK_BYTES as u64),
        bytes: blocks(hole.end - hole.failure.offset),
        salt: segment.salt,
    }
}
