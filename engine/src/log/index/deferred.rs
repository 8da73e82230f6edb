//! Deferred entries in the log index: those in frames that recovery has not read. Their indices and
//! their term are known, so they count as present. Their frames are indexed when they are first
//! read.
//!
//! Invariant: an entry stays deferred until its frame has been verified, so a corrupt frame never
//! makes an entry absent, and a transient read error has no lasting effect.

use std::iter::once;

use super::{FrameExtent, FrameRef, LogIndex, Stored};
use crate::damage::{Check, Damage, Proof};
use crate::segment::frame::{FrameHeader, Record, RecordKind};
use crate::segment::reader::block_of;
use crate::segment::scan::{FrameRun, Scan, ScannedHole, StatedEnd};

/// Some of the entries of a run, after a scan.
struct Part {
    frame: FrameRef,
    /// Set if the frames stay deferred: the frames and, unless they were not read, the check that
    /// the first one failed.
    deferred: Option<(FrameRun, Option<Check>)>,
}

impl LogIndex {
    /// Adds the entries of `run` without their frames.
    ///
    /// Requires: `run` follows the last entry, and only appends entries of one term.
    pub(crate) fn append_deferred(&mut self, run: FrameRun) {
        let frame = deferred_frame(&run);
        assert!(self.open_first.is_none());
        assert!(frame.first == self.last.index + 1 && frame.first <= frame.last);
        self.last = run.end.last.last;
        self.push_run(self.last.term, frame.first);
        self.frames.push_back(frame);
        self.deferred.insert(frame.extent.seq, run);
    }

    /// Returns the deferred run that ends with frame `last_seq`, if it has a live entry.
    pub(crate) fn deferred_run(&self, last_seq: u64) -> Option<FrameRun> {
        self.deferred.get(&last_seq).copied()
    }

    /// Returns the deferred runs that have live entries, oldest first.
    pub(crate) fn deferred_runs(&self) -> impl Iterator<Item = &FrameRun> {
        self.deferred.values()
    }

    /// Indexes the valid frames that `scan` found in `run`. Returns the corruption in the other
    /// frames, whose entries stay deferred. The scan may have stopped where the run
    /// [can be split](FrameRun::split_after).
    ///
    /// Requires: [`LogIndex::deferred_run`] returns `run`.
    pub(crate) fn index_deferred(&mut self, run: &FrameRun, scan: &Scan) -> Vec<Damage> {
        let parts = match run.split_after(scan) {
            Some((head, rest)) => parts_of(&head, scan).map(|mut parts| {
                parts.push(unread_part(rest));
                parts
            }),
            None => parts_of(run, scan),
        };
        self.replace_deferred(run, parts.unwrap_or_else(|check| vec![invalid_part(*run, check)]))
    }

    /// Replaces `run` with the two `halves` from [`FrameRun::split_at`], which both stay deferred.
    ///
    /// Requires: [`LogIndex::deferred_run`] returns `run`.
    pub(crate) fn split_deferred(&mut self, run: &FrameRun, halves: (FrameRun, FrameRun)) {
        self.replace_deferred(run, vec![unread_part(halves.0), unread_part(halves.1)]);
    }

    /// Replaces `run` with those of its `parts` that have live entries, and returns their
    /// corruption.
    fn replace_deferred(&mut self, run: &FrameRun, parts: Vec<Part>) -> Vec<Damage> {
        assert_eq!(self.deferred.remove(&run.end.last_seq), Some(*run));
        let at = self.frames.partition_point(|frame| frame.extent.seq < run.end.last_seq);
        let mut later = self.frames.split_off(at);
        let live = later.pop_front().expect("a deferred run has live entries");
        let mut damages = Vec::new();
        for Part { frame, deferred } in parts {
            let (first, last) = (frame.first.max(live.first), frame.last.min(live.last));
            if first > last {
                continue;
            }
            self.frames.push_back(FrameRef { first, last, ..frame });
            self.deferred.extend(deferred.map(|(rest, _)| (rest.end.last_seq, rest)));
            if let Some((rest, Some(check))) = deferred {
                let (slot, offset, seq) = (rest.slot, rest.offset, rest.before_seq + 1);
                let (indices, proof) = (Some((first, last)), Some(Proof::Successor));
                damages.push(Damage { slot, offset, seq, indices, check, proof });
            }
        }
        self.frames.append(&mut later);
        damages
    }

    /// Forgets the deferred runs that no longer have a live entry.
    pub(super) fn keep_live_deferred(&mut self) {
        let frames = &self.frames;
        self.deferred.retain(|seq, _| frames.binary_search_by_key(seq, |f| f.extent.seq).is_ok());
    }
}

/// Divides the entries of `run` among the frames that `scan` found, in order. Fails if the frames
/// contradict what recovery has assumed about the run.
fn parts_of(run: &FrameRun, scan: &Scan) -> Result<Vec<Part>, Check> {
    let mut parts = Vec::new();
    for frame in &scan.frames {
        parts.push(valid_part(run, &frame.header, scan.records_of(frame))?);
    }
    for hole in &scan.holes {
        parts.push(match hole.header.zip(scan.records_in(hole)) {
            // Only payloads are corrupt, and each read verifies those.
            Some((header, records)) => valid_part(run, &header, records)?,
            None => invalid_part(run_of(run, hole), hole.failure.check),
        });
    }
    if let Some(failure) = scan.failure {
        let rest =
            FrameRun { offset: scan.end, before_seq: scan.last_seq, before: scan.last, ..*run };
        parts.push(invalid_part(rest, failure.check));
    } else if (scan.last_seq, scan.last.crc) != (run.end.last_seq, run.end.last.crc) {
        return Err(Check::Chain);
    }
    parts.retain(|part| part.frame.first <= part.frame.last);
    parts.sort_by_key(|part| part.frame.extent.block);
    let whole = deferred_frame(run);
    let frames = || parts.iter().map(|part| part.frame);
    let firsts = frames().map(|frame| frame.first).chain(once(whole.last + 1));
    let is_complete = firsts.eq(once(whole.first).chain(frames().map(|frame| frame.last + 1)));
    let is_ordered = frames().is_sorted_by(|a, b| a.extent.seq < b.extent.seq)
        && frames().all(|frame| frame.extent.seq <= whole.extent.seq);
    if is_complete && is_ordered { Ok(parts) } else { Err(Check::Indices) }
}

fn valid_part(run: &FrameRun, header: &FrameHeader, records: &[Record]) -> Result<Part, Check> {
    let (first, last) = (header.prev.last.index + 1, header.last.index);
    let entries = records.iter().filter(|record| matches!(record.kind, RecordKind::Entry(_)));
    let expected = (first..=last).map(|index| (index, run.end.last.last.term));
    if header.replaces || !entries.map(|record| (record.at.index, record.at.term)).eq(expected) {
        return Err(Check::Indices);
    }
    let frame = FrameRef { first, last, extent: header.extent(), stored: Stored::Entries };
    Ok(Part { frame, deferred: None })
}

fn unread_part(run: FrameRun) -> Part {
    Part { frame: deferred_frame(&run), deferred: Some((run, None)) }
}

fn invalid_part(run: FrameRun, check: Check) -> Part {
    Part { frame: deferred_frame(&run), deferred: Some((run, Some(check))) }
}

/// Describes the frames of `hole`, which is within `run`.
fn run_of(run: &FrameRun, hole: &ScannedHole) -> FrameRun {
    FrameRun {
        offset: hole.failure.offset,
        before_seq: hole.failure.seq - 1,
        before: hole.before,
        end: StatedEnd { end: hole.end, last_seq: hole.last_seq, last: hole.after },
        ..*run
    }
}

fn deferred_frame(run: &FrameRun) -> FrameRef {
    let extent = FrameExtent {
        seq: run.end.last_seq,
        slot: run.slot,
        block: block_of(run.offset),
        bytes: u32::try_from(run.end.end - run.offset).expect("a slot is at most 1 GiB"),
        salt: run.salt,
    };
    let (first, last) = (run.before.last.index + 1, run.end.last.last.index);
    FrameRef { first, last, extent, stored: Stored::Deferred }
}
