//! The in-memory log index, which maps each live entry to its term and frame. It holds no payloads.
//!
//! Invariants:
//! - The log start is at most the last entry, and the last entry's term is known.
//! - The frames' sequence numbers and index ranges ascend. The ranges do not overlap, and together
//!   cover `start.index + 1 ..= last.index`. The term runs cover the same range.
//! - Corrupt frames cover their entries like any other frame. [`Holes`] tracks which of those
//!   entries are still readable, and where.
//!
//! The writer and recovery apply the same records in the same order, so recovery rebuilds the
//! writer's index.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::damage::Check;
use crate::log::holes::Holes;
use crate::segment::frame::FrameExtent;
use crate::segment::scan::FrameRun;
use crate::types::Position;

mod deferred;
mod faulty;

/// How a group of live entries is stored in its frame (one log write).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stored {
    /// The entries are in the frame's ENTRY records.
    Entries,
    /// The entries are in the frame's REPAIR records, because their original frame is corrupt.
    Repairs,
    /// The entries were first written in this frame, which is now corrupt. [`LogIndex::frame_of`]
    /// tells which of them are still readable, and where.
    Damaged,
    /// The entries are somewhere in a run of frames that has not been verified. The extent covers
    /// the run, and has the sequence number of its last frame.
    Deferred,
}

/// The position and entry range of a log write (frame) that holds at least one live entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameRef {
    /// The index of the frame's first live entry.
    pub(crate) first: u64,
    /// The index of the frame's last live entry.
    pub(crate) last: u64,
    pub(crate) extent: FrameExtent,
    pub(crate) stored: Stored,
}

/// The in-memory index of a log. It maps each live entry (one that is neither purged nor replaced)
/// to its term and to the disk write (frame) that stores it.
#[derive(Clone, Default, Debug)]
pub(crate) struct LogIndex {
    start: Position,
    /// The index of `start`, for readers on other threads. A clone of the index shares it.
    shared_start: Arc<AtomicU64>,
    last: Position,
    /// The `(term, first index)` of each run of entries with equal terms.
    runs: VecDeque<(u64, u64)>,
    frames: VecDeque<FrameRef>,
    /// While a frame's records are being applied to the index, the first live entry of that frame.
    open_first: Option<u64>,
    /// While a frame's records are being applied to the index, whether one of them has replaced
    /// entries or reset the log.
    open_replaces: bool,
    holes: Holes,
    /// The runs of frames whose entries are [`Stored::Deferred`], by their last sequence number.
    deferred: BTreeMap<u64, FrameRun>,
    /// Incremented whenever the log is truncated or reset.
    generation: u64,
}

impl LogIndex {
    /// Creates an empty log that continues after `start`.
    pub(crate) fn starting_after(start: Position) -> LogIndex {
        let shared_start = Arc::new(AtomicU64::new(start.index));
        LogIndex { start, shared_start, last: start, ..LogIndex::default() }
    }

    /// Returns the extent of the first frame that has an entry after `index`.
    pub(crate) fn extent_after(&self, index: u64) -> Option<FrameExtent> {
        let later = self.frames.partition_point(|frame| frame.last <= index);
        self.frames.get(later).map(|frame| frame.extent)
    }

    /// Returns the position just before the first live entry.
    pub(crate) fn start(&self) -> Position {
        self.start
    }

    /// Returns the index of the log start, which changes before the slot of an entry is freed.
    pub(crate) fn shared_start(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared_start)
    }

    pub(crate) fn last(&self) -> Position {
        self.last
    }

    /// Returns a counter that increases whenever the log is truncated or reset. If two calls return
    /// the same value, no entry was replaced in between.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the index of the first live entry added since the last `end_frame`, or 0 if there is
    /// none.
    pub(crate) fn open_first_index(&self) -> u64 {
        self.open_first.unwrap_or(0)
    }

    /// Returns whether the records applied since the last `end_frame` replaced entries or reset the
    /// log.
    pub(crate) fn open_replaces(&self) -> bool {
        self.open_replaces
    }

    /// Applies an ENTRY record, which replaces all entries from its index on. If the index is at or
    /// below the log start, the log restarts at that entry. That case occurs only during recovery.
    pub(crate) fn entry(&mut self, at: Position) -> Result<(), Check> {
        if at.index == 0 || at.index > self.last.index + 1 {
            return Err(Check::Indices);
        }
        self.open_replaces |= at.index <= self.last.index;
        if at.index <= self.start.index {
            self.clear(Position { index: at.index - 1, term: 0 });
        } else if at.index <= self.last.index {
            self.truncate_from(at.index);
        }
        self.push_run(at.term, at.index);
        self.open_first.get_or_insert(at.index);
        self.last = at;
        Ok(())
    }

    /// Applies the ENTRY records from `first` to `last`, which have one term.
    pub(crate) fn entries(&mut self, first: Position, last: Position) -> Result<(), Check> {
        debug_assert!(first.term == last.term && first.index <= last.index);
        self.entry(first)?;
        self.last = last;
        Ok(())
    }

    /// Applies a TRUNCATE record, which makes `at` the last entry. If `at` is below the log start,
    /// the log restarts there. That case occurs only during recovery.
    pub(crate) fn truncate_after(&mut self, at: Position) -> Result<(), Check> {
        if at.index >= self.last.index {
            return Err(Check::Indices);
        }
        if at.index <= self.start.index {
            self.clear(at);
        } else {
            self.truncate_from(at.index + 1);
        }
        (self.last, self.open_replaces) = (at, true);
        Ok(())
    }

    /// Like [`LogIndex::truncate_after`], for a truncation that has no readable record.
    pub(crate) fn cut_after(&mut self, at: Position) -> Result<(), Check> {
        self.truncate_after(at)?;
        self.open_replaces = false;
        Ok(())
    }

    /// Applies a RESET record: drops every entry and continues the log after `at`.
    pub(crate) fn reset(&mut self, at: Position) {
        self.clear(at);
        self.open_replaces = true;
    }

    /// Drops every entry and continues the log after `at`. This applies a reset that has no RESET
    /// record, and appears only in the next segment header.
    pub(crate) fn restart_after(&mut self, at: Position) {
        self.clear(at);
    }

    /// Finishes a frame: the entries applied since the previous frame are recorded as stored at
    /// `extent`.
    pub(crate) fn end_frame(&mut self, extent: FrameExtent) {
        self.push_frame(extent, Stored::Entries);
    }

    fn push_frame(&mut self, extent: FrameExtent, stored: Stored) {
        self.open_replaces = false;
        if let Some(first) = self.open_first.take() {
            let last = self.last.index;
            let before = self.frames.back();
            debug_assert!(before.map_or(self.start.index, |frame| frame.last) + 1 == first);
            debug_assert!(before.is_none_or(|frame| frame.extent.seq <= extent.seq));
            // An open frame ends once for each write that joins it.
            let earlier = self.frames.pop_back_if(|frame| frame.extent.seq == extent.seq);
            let first = earlier.map_or(first, |frame| frame.first);
            self.frames.push_back(FrameRef { first, last, extent, stored });
        }
    }

    fn push_run(&mut self, term: u64, first: u64) {
        if self.runs.back().is_none_or(|run| run.0 != term) {
            self.runs.push_back((term, first));
        }
    }

    /// Advances the log start to `start`, dropping the entries up to and including it.
    ///
    /// Requires: `start` is between the current start and the last entry, inclusive.
    pub(crate) fn purge_upto(&mut self, start: Position) {
        assert!(self.start.index <= start.index);
        assert!(start.index <= self.last.index);
        self.start = start;
        self.shared_start.store(start.index, Ordering::SeqCst);
        while self.frames.front().is_some_and(|frame| frame.last <= start.index) {
            self.frames.pop_front();
        }
        if let Some(frame) = self.frames.front_mut() {
            frame.first = frame.first.max(start.index + 1);
        }
        while self.runs.get(1).is_some_and(|next| next.1 <= start.index + 1) {
            self.runs.pop_front();
        }
        match self.runs.front_mut() {
            Some(_) if start.index == self.last.index => self.runs.clear(),
            Some(run) => run.1 = run.1.max(start.index + 1),
            None => {}
        }
        self.holes.purge_upto(start.index);
        self.keep_live_holes();
        self.keep_live_deferred();
    }

    /// Returns the term of a live entry or of the log start. Returns
    /// [`crate::format::TERM_UNKNOWN`] for a corrupt entry whose term is not recorded elsewhere.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index < self.start.index || index > self.last.index {
            return None;
        }
        let after = self.runs.partition_point(|run| run.1 <= index);
        after.checked_sub(1).and_then(|at| self.runs.get(at)).map(|run| run.0)
    }

    /// Returns the last live entry whose frame has a sequence number of at most `seq`. Returns the
    /// log start if there is no such entry.
    pub(crate) fn last_upto_frame(&self, seq: u64) -> Position {
        // Every turn asks for one of the newest frames, and a binary search misses the CPU's caches.
        let is_upto = |frame: &FrameRef| frame.extent.seq <= seq;
        let newest = self.frames.iter().enumerate().rev().take(2).find(|(_, it)| is_upto(it));
        let after = newest.map_or_else(|| self.frames.partition_point(is_upto), |(at, _)| at + 1);
        let Some(frame) = after.checked_sub(1).and_then(|at| self.frames.get(at)) else {
            return self.start;
        };
        let term = self.term_at(frame.last).expect("a frame in the index holds live entries");
        Position { index: frame.last, term }
    }

    /// Returns the `(term, first index)` of each run of live entries with equal terms.
    pub(crate) fn runs(&self) -> Vec<(u64, u64)> {
        self.runs.iter().copied().collect()
    }

    /// Returns the log write (frame) that holds entry `index`, and all later frames.
    pub(crate) fn frames_from(&self, index: u64) -> impl Iterator<Item = &FrameRef> {
        let at = self.frames.partition_point(|frame| frame.last < index);
        self.frames.range(at..)
    }

    /// Returns the log write (frame) that holds the first entry still in the log.
    pub(crate) fn first_frame(&self) -> Option<&FrameRef> {
        self.frames.front()
    }

    fn clear(&mut self, start: Position) {
        let (open_replaces, generation) = (self.open_replaces, self.generation + 1);
        let shared_start = self.shared_start();
        shared_start.store(start.index, Ordering::SeqCst);
        *self =
            LogIndex { shared_start, open_replaces, generation, ..LogIndex::starting_after(start) };
    }

    fn truncate_from(&mut self, index: u64) {
        self.generation += 1;
        while self.frames.back().is_some_and(|frame| frame.first >= index) {
            self.frames.pop_back();
        }
        if let Some(frame) = self.frames.back_mut() {
            frame.last = frame.last.min(index - 1);
        }
        while self.runs.back().is_some_and(|run| run.1 >= index) {
            self.runs.pop_back();
        }
        self.open_first = self.open_first.filter(|first| *first < index);
        self.holes.truncate_from(index);
        self.keep_live_holes();
        self.keep_live_deferred();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::damage::Damage;
    use crate::damage::{Hole, HoleFate};
    use crate::format::TERM_UNKNOWN;

    fn extent(seq: u64) -> FrameExtent {
        FrameExtent { seq, slot: 0, block: 1, bytes: 4096, salt: 1 }
    }

    fn at(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    /// Builds a log index from a list of log writes (frames), each given as its `(index, term)`
    /// entries.
    fn index_of(frames: &[&[(u64, u64)]]) -> LogIndex {
        let mut index = LogIndex::default();
        for (seq, entries) in frames.iter().enumerate() {
            for (i, term) in *entries {
                index.entry(at(*i, *term)).unwrap();
            }
            index.end_frame(extent(seq as u64));
        }
        index
    }

    fn hole(seq: u64) -> Hole {
        let (check, indices, proof) = (Check::Magic, None, None);
        let damage = Damage { slot: 0, offset: 4096, seq, indices, check, proof };
        Hole { damage, end: 8192, last_seq: seq }
    }

    /// Builds an index with entries 1 and 2 in an intact frame, 3 to 7 in a corrupt one, and 8 in
    /// an intact one. Of the corrupt entries, only the term of entry 7 is known.
    fn with_hole() -> LogIndex {
        let mut index = index_of(&[&[(1, 1), (2, 1)]]);
        index.append_lost_upto(at(7, 4), extent(1), hole(1));
        index.entry(at(8, 5)).unwrap();
        index.end_frame(extent(2));
        index
    }

    /// Returns one tuple per range of unreadable entries: the first index, the last index, and the
    /// two surrounding positions whose terms are known.
    fn faulty(index: &LogIndex) -> Vec<(u64, u64, Position, Position)> {
        let ranges = index.faulty().into_iter();
        ranges.map(|range| (range.first, range.last, range.before, range.after)).collect()
    }

    #[test]
    fn hole_covers_its_entries_and_has_known_last_term() {
        let index = with_hole();
        assert_eq!(ranges(&index), [(1, 2, 0), (3, 7, 1), (8, 8, 2)]);
        assert_eq!(index.runs(), [(1, 1), (TERM_UNKNOWN, 3), (4, 7), (5, 8)]);
        assert_eq!(faulty(&index), [(3, 7, at(2, 1), at(7, 4))]);
        assert_eq!(index.faulty()[0].terms, [(TERM_UNKNOWN, 3), (4, 7)]);
        assert_eq!(
            (index.is_faulty(2), index.is_faulty(3), index.is_faulty(8)),
            (false, true, false)
        );
        assert_eq!(index.frame_of(4).stored, Stored::Damaged);
        assert_eq!(index.last_upto_frame(1), at(7, 4));
    }

    #[test]
    fn repairs_split_hole_and_restore_terms() {
        let mut index = with_hole();
        for (repaired, seq) in [(5, 3), (6, 3), (3, 4)] {
            assert_eq!(index.repair(at(repaired, 2), extent(seq)), Ok(true));
        }
        assert_eq!(index.runs(), [(1, 1), (2, 3), (TERM_UNKNOWN, 4), (2, 5), (4, 7), (5, 8)]);
        assert_eq!(faulty(&index), [(4, 4, at(3, 2), at(5, 2)), (7, 7, at(6, 2), at(7, 4))]);
        let frame = index.frame_of(5);
        assert_eq!((frame.first, frame.last, frame.extent.seq), (5, 6, 3));
        assert_eq!((frame.stored, index.frame_of(4).stored), (Stored::Repairs, Stored::Damaged));
        assert_eq!((index.unrepaired(2), index.unrepaired(3), index.unrepaired(4)), (5, 3, 2));
        assert_eq!(index.repair(at(4, 2), extent(5)), Ok(true));
        assert_eq!(index.runs(), [(1, 1), (2, 3), (4, 7), (5, 8)]);
        assert_eq!(index.hole_repair_state(1), HoleFate::Faulty);
        assert_eq!(index.repair(at(7, 4), extent(5)), Ok(true));
        assert_eq!(index.hole_repair_state(1), HoleFate::Repaired);
        assert_eq!(faulty(&index), []);
    }

    #[test]
    fn intact_entries_of_corrupt_frame_stay_readable() {
        let mut index = index_of(&[&[(1, 1), (2, 1)]]);
        for (entry, is_intact) in [(3, true), (4, true), (5, false), (6, true), (6, true)] {
            index.entry(at(entry, 2)).unwrap();
            if is_intact {
                index.mark_readable(entry, extent(1));
            }
        }
        index.end_damaged_frame(extent(1), hole(1));
        assert_eq!(faulty(&index), [(5, 5, at(4, 2), at(5, 2))]);
        let read = |index: &LogIndex, entry| {
            let FrameRef { first, last, extent, stored } = index.frame_of(entry);
            (first, last, extent.seq, stored)
        };
        assert_eq!(read(&index, 3), (3, 4, 1, Stored::Entries));
        assert_eq!(read(&index, 5), (5, 5, 1, Stored::Damaged));
        assert_eq!(read(&index, 6), (6, 6, 1, Stored::Entries));
        assert_eq!((index.unrepaired(1), index.hole_repair_state(1)), (1, HoleFate::Faulty));
        let mut cut = index.clone();
        assert_eq!(index.repair(at(4, 2), extent(2)), Ok(false), "entry 4 is not faulty");
        assert_eq!(index.repair(at(5, 2), extent(2)), Ok(true));
        assert_eq!(read(&index, 5), (5, 5, 2, Stored::Repairs));
        assert_eq!(index.hole_repair_state(1), HoleFate::Repaired);
        cut.entry(at(5, 3)).unwrap();
        cut.end_frame(extent(2));
        assert_eq!((faulty(&cut), cut.hole_repair_state(1)), (vec![], HoleFate::Unneeded));
        assert_eq!(read(&cut, 4), (4, 4, 1, Stored::Entries));
    }

    #[test]
    fn repair_applies_only_to_faulty_entry_with_matching_term() {
        let mut index = with_hole();
        assert_eq!(index.repair(at(7, 3), extent(3)), Err(Check::Indices));
        assert_eq!(index.repair(at(9, 5), extent(3)), Err(Check::Indices));
        assert_eq!(index.repair(at(8, 4), extent(3)), Err(Check::Indices));
        assert_eq!(index.repair(at(8, 5), extent(3)), Ok(false));
        assert_eq!(index.repair(at(0, 0), extent(3)), Ok(false));
        assert_eq!(index.repair(at(7, 4), extent(3)), Ok(true));
        assert_eq!(index.repair(at(7, 4), extent(4)), Ok(false));
        assert_eq!(index.frame_of(7).extent.seq, 3);
    }

    #[test]
    fn truncation_and_purge_drop_faulty_and_repaired_entries() {
        let mut index = with_hole();
        index.repair(at(4, 2), extent(3)).unwrap();
        index.repair(at(6, 2), extent(3)).unwrap();
        let mut purged = index.clone();
        index.entry(at(5, 9)).unwrap();
        assert!(index.open_replaces());
        index.end_frame(extent(4));
        assert_eq!(faulty(&index), [(3, 3, at(2, 1), at(4, 2))]);
        assert_eq!(index.unrepaired(0), 2);
        index.entry(at(3, 10)).unwrap();
        index.end_frame(extent(5));
        assert_eq!((faulty(&index), index.hole_repair_state(1)), (vec![], HoleFate::Unneeded));
        purged.purge_upto(at(5, 2));
        assert_eq!(faulty(&purged), [(7, 7, at(6, 2), at(7, 4))]);
        purged.purge_upto(at(7, 4));
        assert_eq!((faulty(&purged), purged.hole_repair_state(1)), (vec![], HoleFate::Unneeded));
        assert_eq!(purged.unrepaired(0), 0);
    }

    fn ranges(index: &LogIndex) -> Vec<(u64, u64, u64)> {
        index.frames.iter().map(|f| (f.first, f.last, f.extent.seq)).collect()
    }

    #[test]
    fn entry_with_lower_index_replaces_suffix() {
        let index = index_of(&[&[(1, 1), (2, 1)], &[(3, 1), (4, 2)], &[(2, 3), (3, 3)]]);
        assert_eq!(ranges(&index), [(1, 1, 0), (2, 3, 2)]);
        assert_eq!(index.runs(), [(1, 1), (3, 2)]);
        assert_eq!(index.last(), at(3, 3));
    }

    #[test]
    fn frame_that_replaces_own_entries_keeps_latest() {
        let index = index_of(&[&[(1, 1), (2, 1), (3, 1), (2, 2)], &[(3, 2)]]);
        assert_eq!(ranges(&index), [(1, 2, 0), (3, 3, 1)]);
        let index = index_of(&[&[(1, 1)], &[(2, 1), (3, 1), (1, 2), (2, 2)]]);
        assert_eq!(ranges(&index), [(1, 2, 1)]);
    }

    #[test]
    fn entry_beyond_next_index_is_rejected() {
        let mut index = index_of(&[&[(1, 1)]]);
        assert_eq!(index.entry(at(3, 1)), Err(Check::Indices));
        assert_eq!(index.entry(at(0, 1)), Err(Check::Indices));
    }

    #[test]
    fn reset_empties_log_and_moves_start() {
        let mut index = index_of(&[&[(1, 1), (2, 1)]]);
        index.reset(at(10, 4));
        index.entry(at(11, 5)).unwrap();
        index.end_frame(extent(9));
        assert_eq!(index.start(), at(10, 4));
        assert_eq!(ranges(&index), [(11, 11, 9)]);
        assert_eq!(index.runs(), [(5, 11)]);
    }

    #[test]
    fn purge_keeps_frame_of_next_entry() {
        let mut index = index_of(&[&[(1, 1), (2, 1)], &[(3, 2), (4, 2)], &[(5, 2)]]);
        index.purge_upto(at(3, 2));
        assert_eq!(ranges(&index), [(4, 4, 1), (5, 5, 2)]);
        assert_eq!(index.runs(), [(2, 4)]);
        assert_eq!(index.term_at(3), Some(2));
        assert_eq!(index.term_at(2), None);
        index.purge_upto(at(5, 2));
        assert_eq!(ranges(&index), []);
        assert_eq!(index.runs(), []);
        assert_eq!(index.term_at(5), Some(2));
    }

    #[test]
    fn last_entry_up_to_frame_excludes_replaced_entries() {
        let index = index_of(&[&[(1, 1), (2, 1)], &[(3, 1), (4, 1)], &[(4, 2)]]);
        let lasts: Vec<_> = (0..3).map(|seq| index.last_upto_frame(seq)).collect();
        assert_eq!(lasts, [at(2, 1), at(3, 1), at(4, 2)]);
        let mut index = index_of(&[&[(1, 1), (2, 1)], &[(1, 2)]]);
        assert_eq!(index.last_upto_frame(0), at(0, 0));
        index.reset(at(9, 3));
        assert_eq!(index.last_upto_frame(1), at(9, 3));
    }

    #[test]
    fn terms_are_known_for_every_live_entry() {
        let index = index_of(&[&[(1, 1), (2, 1), (3, 4)], &[(4, 4), (5, 9)]]);
        let terms: Vec<_> = (0..=6).map(|i| index.term_at(i)).collect();
        assert_eq!(terms, [Some(0), Some(1), Some(1), Some(4), Some(4), Some(9), None]);
    }
}
