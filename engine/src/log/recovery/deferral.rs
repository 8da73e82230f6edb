//! Skips the frames whose entries the newest checkpoint contains. The caller does not replay those
//! entries, and its votes depend only on the end of the log, so it needs just their indices and
//! terms. With [`crate::Options::defers_replay`], later sealed segments are skipped too.
//!
//! The next segment's header supplies both. It names the last frame that replaced entries, so all
//! later frames only append. If the entries before and after those frames have the same term, so
//! has every entry between them. A segment is therefore read only up to its last replacement or
//! change of term, which usually means not at all.
//!
//! Invariant: if recovery sees a hole or a REPAIR record, it skips nothing, because the counterpart
//! may be in any segment. A [`crate::Wal`] has no REPAIR records.

use std::collections::VecDeque;

use super::{Recovery, Scanned, stated_end};
use crate::error::OpenError;
use crate::format::{BLOCK_BYTES, TERM_UNKNOWN};
use crate::mutant::{self, Mutant};
use crate::segment::frame::{Predecessor, RecordKind};
use crate::segment::header::SegmentHeader;
use crate::segment::scan::{FrameRun, Scan, Scanner, StatedEnd};

/// The start of a segment is read in pieces of this fraction (1/N) of a slot.
const PIECE_DIVISOR: u64 = 32;

impl Recovery<'_> {
    /// Scans a sealed segment until the rest of it can be deferred. Returns `None` if the whole
    /// segment must be scanned.
    pub(super) fn scan_start(
        &mut self,
        header: SegmentHeader,
        successor: &SegmentHeader,
    ) -> Option<Scanned> {
        let stated = stated_end(successor);
        let is_checkpointed =
            stated.last.last.index <= self.applied() || mutant::is(Mutant::DeferredPastCheckpoint);
        if !self.input.defers_verification || !(is_checkpointed || self.input.defers_replay) {
            return None;
        }
        let piece_bytes =
            (self.input.slot_bytes / PIECE_DIVISOR).next_multiple_of(BLOCK_BYTES as u64);
        let mut scanner = Scanner::new(&header, self.tag, stated.end, Some(stated));
        let mut piece = Vec::new();
        self.bytes.clear();
        while !is_deferrable(scanner.scan(), &stated) {
            let offset = usize::try_from(scanner.offset()).expect("a slot is at most 1 GiB");
            if !scanner.step(self.bytes.get(offset..).unwrap_or_default()) {
                let offset = self.bytes.len() as u64;
                let bytes =
                    piece_bytes.min(stated.end.checked_sub(offset).filter(|left| *left > 0)?);
                self.bytes_scanned += bytes;
                self.slots.read(header.slot, offset, bytes, &mut piece);
                self.bytes.extend_from_slice(&piece);
            }
            if scanner.scan().first_failure().is_some() {
                return None;
            }
        }
        let scan = scanner.into_scan();
        let (slot, salt) = (header.slot, header.salt);
        let (offset, before_seq, before) = (scan.end, scan.last_seq, scan.last);
        let deferred = Some(FrameRun { slot, salt, offset, before_seq, before, end: stated });
        Some(Scanned { header, scan, proofs: Vec::new(), newest_seq: None, deferred })
    }

    /// Scans the deferred segments after all, if another segment has a hole or a REPAIR record.
    pub(super) fn scan_deferred_if_damaged(
        &mut self,
        segments: &mut VecDeque<Scanned>,
    ) -> Result<(), OpenError> {
        let is_damaged = |Scanned { scan, .. }: &Scanned| {
            !scan.holes.is_empty()
                || scan.records().iter().any(|record| matches!(record.kind, RecordKind::Repair(_)))
        };
        let has_repairs = !self.input.keeps_marks;
        if !(has_repairs && segments.iter().any(is_damaged))
            || mutant::is(Mutant::DeferredDespiteDamage)
        {
            return Ok(());
        }
        for at in 0..segments.len() {
            if segments[at].deferred.is_some() {
                let successor = segments[at + 1].header;
                segments[at] = self.scan_segment(segments[at].header, Some(successor))?;
            }
        }
        Ok(())
    }
}

/// Returns whether the frames from the end of `scan` to `stated` only append entries of the scan's
/// last term.
fn is_deferrable(scan: &Scan, stated: &StatedEnd) -> bool {
    let Predecessor { last, replaced_seq, .. } = stated.last;
    let only_appends = replaced_seq <= scan.last_seq || mutant::is(Mutant::DeferredReplacement);
    let has_one_term = last.term == scan.last.last.term || mutant::is(Mutant::DeferredTermChange);
    let has_entries = scan.last.last.index < last.index
        && scan.last_seq < stated.last_seq
        && scan.end < stated.end;
    only_appends && has_one_term && last.term != TERM_UNKNOWN && has_entries
}
