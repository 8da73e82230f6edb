//! Corruption tracking in the log index: which live entries are in holes (runs of corrupt frames),
//! and where the readable ones are stored.

use super::{FrameExtent, FrameRef, LogIndex, Stored};
use crate::damage::{Check, FaultyRange, Hole, HoleFate};
use crate::format::TERM_UNKNOWN;
use crate::types::Position;

impl LogIndex {
    /// Applies a REPAIR record: the frame at `extent` holds a replacement copy of entry `at`.
    /// Returns true if the entry was unreadable before. If it was readable, the record has no
    /// effect.
    pub(crate) fn repair(&mut self, at: Position, extent: FrameExtent) -> Result<bool, Check> {
        if at.index <= self.start.index {
            return Ok(false);
        }
        let matches_term = |term: u64| term == at.term || term == TERM_UNKNOWN;
        if !self.term_at(at.index).is_some_and(matches_term) {
            return Err(Check::Indices);
        }
        let is_faulty = self.is_faulty(at.index);
        if is_faulty {
            self.learn_term(at);
            self.holes.read_at(at.index, extent);
        }
        Ok(is_faulty)
    }

    /// Marks the entry just applied as readable: its frame is corrupt, but its own payload is
    /// intact.
    pub(crate) fn mark_readable(&mut self, index: u64, extent: FrameExtent) {
        self.holes.read_at(index, extent);
    }

    /// Like [`LogIndex::end_frame`], for a frame with an intact header and record table but some
    /// corrupt payloads.
    pub(crate) fn end_damaged_frame(&mut self, extent: FrameExtent, hole: Hole) {
        self.push_frame(extent, Stored::Damaged);
        self.keep_hole(extent.seq, hole);
    }

    /// Adds the entries up to `last` as unreadable. They were lost in a run of corrupt frames, and
    /// all that is known is that the run appended them.
    ///
    /// Requires: no frame's records are being applied, and `last` is not before the last entry.
    pub(crate) fn append_lost_upto(&mut self, last: Position, extent: FrameExtent, hole: Hole) {
        assert!(self.open_first.is_none());
        let first = self.last.index + 1;
        if last.index < first {
            return;
        }
        if first < last.index {
            self.push_run(TERM_UNKNOWN, first);
        }
        self.push_run(last.term, last.index);
        self.last = last;
        let (last, stored) = (last.index, Stored::Damaged);
        self.frames.push_back(FrameRef { first, last, extent, stored });
        self.keep_hole(extent.seq, hole);
    }

    fn keep_hole(&mut self, seq: u64, hole: Hole) {
        if self.frames.back().is_some_and(|frame| frame.extent.seq == seq) {
            self.holes.insert(hole);
        }
    }

    /// Records the term of entry `at` if it was unknown. This splits the surrounding run of entries
    /// with unknown terms.
    fn learn_term(&mut self, at: Position) {
        let holds = self.runs.partition_point(|run| run.1 <= at.index) - 1;
        let (term, first) = self.runs[holds];
        if term != TERM_UNKNOWN {
            return;
        }
        let end = self.runs.get(holds + 1).map_or(self.last.index + 1, |next| next.1);
        let after = self.runs.split_off(holds + 1);
        self.runs.pop_back();
        if first < at.index {
            self.runs.push_back((TERM_UNKNOWN, first));
        }
        self.push_run(at.term, at.index);
        if at.index + 1 < end {
            self.push_run(TERM_UNKNOWN, at.index + 1);
        }
        for (term, first) in after {
            self.push_run(term, first);
        }
    }

    /// Returns the frame from which to read entry `index`, with the range of entries that are
    /// readable there. If the entry has no readable copy, returns its corrupt frame instead. The
    /// range then covers the unreadable entries from `index` on.
    ///
    /// Requires: `index` is a live entry.
    pub(crate) fn frame_of(&self, index: u64) -> FrameRef {
        let frame = *self.frames_from(index).next().expect("every live entry is in a frame");
        if frame.stored != Stored::Damaged {
            return frame;
        }
        if let Some(extent) = self.holes.extent_of(index) {
            let last = self.holes.read_together(index, frame.last);
            let is_own = extent.seq == frame.extent.seq;
            let stored = if is_own { Stored::Entries } else { Stored::Repairs };
            return FrameRef { first: index, last, extent, stored };
        }
        let faulty = self.holes.faulty_within(index, frame.last);
        let last = faulty.first().map_or(index, |range| range.1);
        FrameRef { first: index, last, ..frame }
    }

    /// Returns whether entry `index` is still in the log but corrupt, with no readable copy.
    pub(crate) fn is_faulty(&self, index: u64) -> bool {
        let frame = self.frames_from(index).next();
        let is_damaged = |frame: &FrameRef| {
            frame.stored == Stored::Damaged && (frame.first..=frame.last).contains(&index)
        };
        frame.is_some_and(is_damaged) && self.holes.extent_of(index).is_none()
    }

    /// Returns all ranges of entries that are still in the log but corrupt, with no readable copy.
    pub(crate) fn faulty(&self) -> Vec<FaultyRange> {
        let mut ranges = Vec::new();
        for frame in self.damaged_frames() {
            let hole =
                self.holes.find(frame.extent.seq).expect("a hole with live entries is tracked");
            for (first, last) in self.holes.faulty_within(frame.first, frame.last) {
                ranges.push(self.faulty_range(first, last, hole.clone()));
            }
        }
        ranges
    }

    /// Describes the unreadable entries of `frame`.
    ///
    /// Requires: `frame` is a corrupt frame returned by [`LogIndex::frame_of`].
    pub(crate) fn faulty_in(&self, frame: &FrameRef) -> FaultyRange {
        let hole = self.holes.find(frame.extent.seq).expect("a hole with live entries is tracked");
        self.faulty_range(frame.first, frame.last, hole.clone())
    }

    /// Counts the live entries that still lack a durable repair. An entry counts if it is
    /// unreadable, or if its repair is in a frame newer than `durable_seq`.
    pub(crate) fn unrepaired(&self, durable_seq: u64) -> u64 {
        let faulty = self
            .damaged_frames()
            .flat_map(|frame| self.holes.faulty_within(frame.first, frame.last).into_iter());
        let count: u64 = faulty.map(|(first, last)| last - first + 1).sum();
        count + self.holes.repairs_after(durable_seq)
    }

    fn faulty_range(&self, first: u64, last: u64, hole: Hole) -> FaultyRange {
        let mut terms = Vec::new();
        let (mut before, mut after) = (self.start, self.last);
        for (at, (term, run_first)) in self.runs.iter().copied().enumerate() {
            let run_last = self.runs.get(at + 1).map_or(self.last.index, |next| next.1 - 1);
            if run_first <= last && run_last >= first {
                terms.push((term, run_first.max(first)));
            }
            if term == TERM_UNKNOWN {
                continue;
            }
            if run_first < first {
                before = Position { index: run_last.min(first - 1), term };
            }
            if run_last >= last {
                after = Position { index: run_first.max(last), term };
                break;
            }
        }
        FaultyRange { first, last, terms, before, after, hole }
    }

    fn damaged_frames(&self) -> impl Iterator<Item = &FrameRef> {
        self.holes.seqs().filter_map(|seq| self.frame_numbered(seq))
    }

    fn frame_numbered(&self, seq: u64) -> Option<&FrameRef> {
        let at = self.frames.binary_search_by_key(&seq, |frame| frame.extent.seq).ok()?;
        self.frames.get(at)
    }

    /// Returns the repair state of a hole (a run of corrupt frames): it still needs repair, is
    /// repaired, or lost no needed entry. `seq` is the hole's last frame.
    pub(crate) fn hole_repair_state(&self, seq: u64) -> HoleFate {
        let frame = self.frame_numbered(seq).filter(|frame| frame.stored == Stored::Damaged);
        let Some(frame) = frame else { return HoleFate::Unneeded };
        let is_elsewhere =
            |index| self.holes.extent_of(index).is_some_and(|extent| extent.seq != seq);
        if !self.holes.faulty_within(frame.first, frame.last).is_empty() {
            HoleFate::Faulty
        } else if (frame.first..=frame.last).any(is_elsewhere) {
            HoleFate::Repaired
        } else {
            HoleFate::Unneeded
        }
    }

    pub(super) fn keep_live_holes(&mut self) {
        if self.holes.is_empty() {
            return;
        }
        let frames = &self.frames;
        let is_there = |seq: u64| frames.binary_search_by_key(&seq, |f| f.extent.seq).is_ok();
        self.holes.keep(is_there);
    }
}
