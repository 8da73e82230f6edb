//! The ordered stream of writes, and the in-memory mirror of the durable state.
//!
//! Every change to persistent state joins the pending write. Sealing a write gives it a number and
//! hands it to the caller; it is then in flight. When the caller acknowledges the write, its effect
//! moves into [`Durable`]. No callback waits for a write: anything that depends on durability is
//! recomputed from [`Durable`] when it advances.
//!
//! Truncating the log at `from` lowers the durable index to at most `from - 1`, and does the same
//! to the last index of every write in flight. Without this step, a late write of an old leader's
//! entries would mark their replacements as durable.
//!
//! Unreadable entries count as durable in `Durable.index`, because they must not be mistaken for
//! absent entries. But acknowledgements stop before the first unreadable entry
//! ([`WriteStream::intact_index`]) until its repair is durable.

use std::collections::VecDeque;

use crate::core::log::faulty::Faulty;
use crate::{Batch, HardState, LogIndex, SnapshotMeta, Write, WriteNumber};

/// The state that is known to be durable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Durable {
    pub(crate) hard_state: HardState,
    /// The last durable entry of the current log.
    pub(crate) index: LogIndex,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct InFlight {
    number: WriteNumber,
    hard_state: HardState,
    /// The log's last index after this write. A later truncation lowers it, so that this write
    /// cannot mark replacement entries as durable.
    last: LogIndex,
    /// The tick at which the write was handed to the caller.
    issued: u64,
    /// The unreadable entries that this write rewrites with good copies.
    repaired: Faulty,
}

/// Tracks the pending write, the writes in flight, and the durable state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct WriteStream {
    durable: Durable,
    in_flight: VecDeque<InFlight>,
    /// The next write, still being assembled and not numbered yet.
    pending: Write,
    /// Entries that have no durable, readable copy.
    faulty: Faulty,
    /// The unreadable entries for which no repair has been queued.
    unrepaired: Faulty,
    /// The hard state of the newest write handed to the caller. It is on disk once that write
    /// completes.
    sealed_hard_state: HardState,
    /// The log's last index as of the newest write handed to the caller. A pending truncation or
    /// reset updates it immediately.
    sealed_last: LogIndex,
    newest: WriteNumber,
}

impl WriteStream {
    pub(super) fn new(durable: Durable, faulty: Faulty) -> WriteStream {
        WriteStream {
            durable,
            in_flight: VecDeque::new(),
            pending: Write::default(),
            unrepaired: faulty.clone(),
            faulty,
            sealed_hard_state: durable.hard_state,
            sealed_last: durable.index,
            newest: WriteNumber(0),
        }
    }

    pub(crate) fn durable(&self) -> Durable {
        self.durable
    }

    /// The last index up to which all entries are durable and readable.
    pub(crate) fn intact_index(&self) -> LogIndex {
        let before_faulty = self.faulty.first().map(LogIndex::prev);
        before_faulty.map_or(self.durable.index, |index| index.min(self.durable.index))
    }

    /// Entries that are present but unreadable, including those whose repair is not durable yet.
    pub(crate) fn faulty(&self) -> &Faulty {
        &self.faulty
    }

    /// The unreadable entries in `first..=last` that must still be fetched from a peer.
    pub(super) fn unrepaired_within(
        &self,
        first: LogIndex,
        last: LogIndex,
    ) -> Vec<(LogIndex, LogIndex)> {
        self.unrepaired.within(first, last)
    }

    /// The tick at which the oldest write in flight was handed to the caller.
    pub(crate) fn oldest_issued(&self) -> Option<u64> {
        self.in_flight.front().map(|write| write.issued)
    }

    pub(super) fn append(&mut self, batch: Batch) {
        self.pending.batches.push(batch);
    }

    /// Queues a rewrite of unreadable entries with the good copies in `batch`.
    ///
    /// Requires: all entries of `batch` are [unrepaired](WriteStream::unrepaired_within).
    pub(super) fn repair(&mut self, batch: Batch) {
        self.unrepaired.remove(batch.first(), batch.last());
        self.pending.repairs.push(batch);
    }

    /// Removes the entries from index `from` on. If any of them were already handed to the caller
    /// for writing, also queues a truncation on disk.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        for batches in [&mut self.pending.batches, &mut self.pending.repairs] {
            batches.retain(|batch| batch.first() < from);
            for batch in batches.iter_mut().filter(|batch| batch.last() >= from) {
                *batch = batch.slice(batch.first(), from.prev());
            }
        }
        self.faulty.truncate(from);
        self.unrepaired.truncate(from);
        if from <= self.sealed_last {
            self.pending.truncate_from = Some(from);
            self.sealed_last = from.prev();
        }
    }

    /// Lowers the durable index to at most `index`. Applies the same limit to the writes in flight,
    /// so that their completion cannot mark a higher entry as durable.
    pub(super) fn clamp(&mut self, index: LogIndex) {
        self.durable.index = self.durable.index.min(index);
        for write in &mut self.in_flight {
            write.last = write.last.min(index);
        }
    }

    /// Queues a reset of the log to a snapshot that is already durable.
    pub(super) fn reset(&mut self, meta: SnapshotMeta) {
        self.faulty = Faulty::default();
        self.unrepaired = Faulty::default();
        self.sealed_last = meta.last.index;
        self.pending = Write { reset: Some(meta), ..Write::default() };
    }

    /// Records that a durable snapshot covers the log up to `index`.
    pub(super) fn covered_by_snapshot(&mut self, index: LogIndex) {
        self.durable.index = self.durable.index.max(index);
        self.faulty.remove(LogIndex(0), index);
        self.unrepaired.remove(LogIndex(0), index);
    }

    /// Numbers and returns the pending write, if there is one. `hard_state` and `last` are the
    /// node's current values.
    pub(in crate::core) fn seal(
        &mut self,
        hard_state: HardState,
        last: LogIndex,
        ticks: u64,
    ) -> Option<Write> {
        let changed = (hard_state != self.sealed_hard_state).then_some(hard_state);
        if changed.is_none() && self.pending == Write::default() {
            return None;
        }
        let Write { truncate_from, repairs, batches, .. } = &self.pending;
        // A truncation and the entries that replace the removed ones must be in the same write.
        assert!(truncate_from.is_none_or(|from| batches.first().map(Batch::first) == Some(from)));
        let repaired = repairs.iter().map(|batch| (batch.first(), batch.last())).collect();
        let number = WriteNumber(self.newest.0 + 1);
        (self.newest, self.sealed_hard_state, self.sealed_last) = (number, hard_state, last);
        self.in_flight.push_back(InFlight { number, hard_state, last, issued: ticks, repaired });
        Some(Write { number, hard_state: changed, ..std::mem::take(&mut self.pending) })
    }

    /// Records that the writes up to number `upto` are durable. Returns the tick at which the oldest
    /// of them was handed to the caller.
    ///
    /// Requires: `seal` has assigned the number `upto` to a write, and `upto` is above every write
    /// acknowledged earlier.
    pub(in crate::core) fn wrote(&mut self, upto: WriteNumber) -> u64 {
        assert!(upto <= self.newest);
        assert!(self.in_flight.front().is_some_and(|oldest| oldest.number <= upto));
        let issued = self.in_flight[0].issued;
        while let Some(write) = self.in_flight.pop_front_if(|write| write.number <= upto) {
            let index = self.durable.index.max(write.last);
            self.durable = Durable { hard_state: write.hard_state, index };
            write.repaired.ranges().for_each(|(first, last)| self.faulty.remove(first, last));
        }
        issued
    }

    /// Asserts that writes in flight have consecutive numbers and non-decreasing last indices.
    pub(super) fn assert_invariants(&self) {
        let follows = |a: &InFlight, b: &InFlight| a.number.0 + 1 == b.number.0 && a.last <= b.last;
        debug_assert!(self.in_flight.iter().is_sorted_by(|a, b| follows(a, b)));
        self.faulty.assert_invariants();
        self.unrepaired.assert_invariants();
    }
}

#[cfg(feature = "explore")]
impl WriteStream {
    /// Resets write numbers and ticks to canonical values, so that equivalent states compare equal
    /// in the model checker (`raft/src/raft/explore.rs`).
    pub(crate) fn normalize(&mut self, now: u64) {
        for (write, number) in self.in_flight.iter_mut().zip(1..) {
            (write.number, write.issued) = (WriteNumber(number), now);
        }
        self.newest = WriteNumber(self.in_flight.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::{Kind, LogId, Term};

    fn entry(term: u64, index: u64) -> Batch {
        Batch::new(Term(term), LogIndex(index), Kind::Normal, &[Bytes::new()])
    }

    fn at_term(term: u64) -> HardState {
        HardState { term: Term(term), vote: None }
    }

    fn stream() -> WriteStream {
        stream_with(0, Faulty::default())
    }

    fn stream_with(last: u64, faulty: Faulty) -> WriteStream {
        WriteStream::new(Durable { hard_state: at_term(1), index: LogIndex(last) }, faulty)
    }

    #[test]
    fn nothing_pending_makes_no_write() {
        assert_eq!(stream().seal(at_term(1), LogIndex(0), 0), None);
    }

    #[test]
    fn removing_unsealed_entries_writes_no_truncation() {
        let mut stream = stream();
        stream.append(entry(1, 1));
        stream.append(entry(1, 2));
        stream.truncate(LogIndex(2));
        let write = stream.seal(at_term(1), LogIndex(1), 0).unwrap();
        assert_eq!((write.truncate_from, write.batches), (None, vec![entry(1, 1)]));
    }

    #[test]
    fn two_truncations_in_one_write_become_the_lower_one() {
        let mut stream = stream();
        (1..=5).for_each(|index| stream.append(entry(1, index)));
        stream.seal(at_term(1), LogIndex(5), 0).unwrap();
        stream.truncate(LogIndex(4));
        stream.append(entry(2, 4));
        stream.truncate(LogIndex(3));
        stream.append(entry(3, 3));
        let write = stream.seal(at_term(3), LogIndex(3), 0).unwrap();
        assert_eq!(write.truncate_from, Some(LogIndex(3)));
        assert_eq!(write.batches, [entry(3, 3)]);
    }

    #[test]
    fn completed_old_write_does_not_make_replacement_entries_durable() {
        let mut stream = stream();
        (1..=5).for_each(|index| stream.append(entry(1, index)));
        stream.seal(at_term(1), LogIndex(5), 0).unwrap();
        stream.truncate(LogIndex(3));
        stream.clamp(LogIndex(2));
        (3..=5).for_each(|index| stream.append(entry(2, index)));
        stream.seal(at_term(2), LogIndex(5), 0).unwrap();
        stream.wrote(WriteNumber(1));
        assert_eq!(stream.durable(), Durable { hard_state: at_term(1), index: LogIndex(2) });
        stream.wrote(WriteNumber(2));
        assert_eq!(stream.durable(), Durable { hard_state: at_term(2), index: LogIndex(5) });
    }

    #[test]
    fn intact_index_stops_at_a_faulty_entry_until_its_repair_is_durable() {
        let mut stream = stream_with(9, Faulty::from_iter([(LogIndex(4), LogIndex(5))]));
        assert_eq!((stream.durable().index, stream.intact_index()), (LogIndex(9), LogIndex(3)));
        assert_eq!(
            stream.unrepaired_within(LogIndex(1), LogIndex(4)),
            [(LogIndex(4), LogIndex(4))]
        );
        stream.repair(entry(1, 4));
        assert_eq!(stream.unrepaired_within(LogIndex(1), LogIndex(4)), []);
        let write = stream.seal(at_term(1), LogIndex(9), 0).unwrap();
        assert_eq!((write.repairs, write.batches), (vec![entry(1, 4)], vec![]));
        assert_eq!(stream.intact_index(), LogIndex(3));
        stream.wrote(write.number);
        assert_eq!(stream.intact_index(), LogIndex(4));
    }

    #[test]
    fn truncation_removes_faulty_entries_and_their_repairs() {
        let mut stream = stream_with(9, Faulty::from_iter([(LogIndex(4), LogIndex(6))]));
        stream.repair(entry(1, 4));
        stream.repair(entry(1, 5));
        stream.truncate(LogIndex(5));
        stream.clamp(LogIndex(4));
        stream.append(entry(2, 5));
        let write = stream.seal(at_term(2), LogIndex(5), 0).unwrap();
        assert_eq!((write.truncate_from, write.repairs), (Some(LogIndex(5)), vec![entry(1, 4)]));
        stream.wrote(write.number);
        assert_eq!(stream.intact_index(), LogIndex(5));
    }

    /// A reference log for tests: its start, and the term of each entry in a plain list.
    #[derive(Clone, PartialEq, Eq, Debug, Default)]
    struct Plain {
        start: LogId,
        terms: Vec<Term>,
    }

    impl Plain {
        fn last(&self) -> u64 {
            self.start.index.0 + self.terms.len() as u64
        }

        fn term(&self, index: u64) -> Option<Term> {
            if index == self.start.index.0 {
                return Some(self.start.term);
            }
            let at = index.checked_sub(self.start.index.0 + 1)?;
            self.terms.get(usize::try_from(at).unwrap()).copied()
        }

        fn truncate(&mut self, last: u64) {
            self.terms.truncate(usize::try_from(last - self.start.index.0).unwrap());
        }

        fn reset(&mut self, start: LogId) {
            *self = Plain { start, terms: Vec::new() };
        }

        fn apply(&mut self, write: &Write) {
            if let Some(meta) = &write.reset {
                self.reset(meta.last);
            }
            if let Some(from) = write.truncate_from {
                self.truncate(from.prev().0);
            }
            for batch in &write.batches {
                assert_eq!(batch.first().0, self.last() + 1);
                self.terms.push(batch.term());
            }
        }
    }

    /// A reference disk for tests. It records all writes; the first `acknowledged` of them are
    /// durable. It also holds the newest snapshot, which is always durable.
    #[derive(Default)]
    struct Disk {
        writes: Vec<Write>,
        acknowledged: usize,
        snapshot: LogId,
    }

    impl Disk {
        /// The log that recovery finds if the first `writes` writes survive.
        fn recovered(&self, writes: usize) -> Plain {
            let mut log = Plain::default();
            self.writes[..writes].iter().for_each(|write| log.apply(write));
            if log.term(self.snapshot.index.0) != Some(self.snapshot.term) {
                log.reset(self.snapshot);
            }
            log
        }
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Append(u64),
        /// Replaces a suffix of the uncommitted entries with `count` entries of a new term.
        Replace {
            keep: prop::sample::Index,
            count: u64,
        },
        Commit(prop::sample::Index),
        /// Installs a snapshot that replaces the log. The value is the distance from the commit
        /// index to the snapshot's last entry.
        Reset(u64),
        /// Installs a snapshot that ends at an uncommitted entry of the log.
        Cover(prop::sample::Index),
        Seal,
        Wrote(prop::sample::Index),
    }

    fn step() -> impl Strategy<Value = Step> {
        let place = any::<prop::sample::Index>;
        prop_oneof![
            3 => (1_u64..4).prop_map(Step::Append),
            3 => (place(), 1_u64..4).prop_map(|(keep, count)| Step::Replace { keep, count }),
            1 => place().prop_map(Step::Commit),
            1 => (1_u64..6).prop_map(Step::Reset),
            1 => place().prop_map(Step::Cover),
            4 => Just(Step::Seal),
            4 => place().prop_map(Step::Wrote),
        ]
    }

    /// The `WriteStream` under test, with a reference log and a reference disk that receive the
    /// same steps.
    struct Model {
        stream: WriteStream,
        disk: Disk,
        log: Plain,
        term: u64,
        committed: u64,
    }

    impl Model {
        fn new() -> Model {
            let (disk, log) = (Disk::default(), Plain::default());
            Model { stream: stream(), disk, log, term: 1, committed: 0 }
        }

        fn append(&mut self, count: u64) {
            for _ in 0..count {
                self.log.terms.push(Term(self.term));
                self.stream.append(entry(self.term, self.log.last()));
            }
        }

        /// Picks an index between the commit index and the last index, inclusive.
        fn uncommitted(&self, place: prop::sample::Index) -> u64 {
            let count = usize::try_from(self.log.last() - self.committed).unwrap() + 1;
            self.committed + place.index(count) as u64
        }

        fn step(&mut self, step: Step) {
            match step {
                Step::Append(count) => self.append(count),
                Step::Replace { keep, count } => {
                    self.term += 1;
                    let keep = self.uncommitted(keep);
                    if keep < self.log.last() {
                        self.stream.truncate(LogIndex(keep + 1));
                        self.stream.clamp(LogIndex(keep));
                    }
                    self.log.truncate(keep);
                    self.append(count);
                }
                Step::Commit(upto) => self.committed = self.uncommitted(upto),
                Step::Reset(ahead) => self.reset(ahead),
                Step::Cover(at) => self.cover(at),
                Step::Seal => self.seal(),
                Step::Wrote(upto) => {
                    let open = self.disk.writes.len() - self.disk.acknowledged;
                    if open > 0 {
                        self.disk.acknowledged += upto.index(open) + 1;
                        self.stream.wrote(WriteNumber(self.disk.acknowledged as u64));
                    }
                }
            }
        }

        fn reset(&mut self, ahead: u64) {
            self.term += 1;
            let last = LogId { term: Term(self.term), index: LogIndex(self.committed + ahead) };
            self.disk.snapshot = last;
            self.stream.clamp(LogIndex(self.committed));
            self.stream.reset(SnapshotMeta { last, ..SnapshotMeta::default() });
            self.log.reset(last);
            self.committed = last.index.0;
        }

        fn cover(&mut self, at: prop::sample::Index) {
            let index = self.uncommitted(at);
            if index > self.committed {
                let term = self.log.term(index).unwrap();
                self.disk.snapshot = LogId { term, index: LogIndex(index) };
                self.stream.covered_by_snapshot(LogIndex(index));
                self.committed = index;
            }
        }

        fn seal(&mut self) {
            let last = LogIndex(self.log.last());
            self.disk.writes.extend(self.stream.seal(at_term(self.term), last, 0));
        }
    }

    proptest! {
        /// After any legal crash, the recovered log or its snapshot contains every entry up to the
        /// durable index.
        #[test]
        fn durable_index_is_on_disk_after_every_legal_crash(
            steps in prop::collection::vec(step(), 1..40),
        ) {
            let mut model = Model::new();
            for step in steps {
                model.step(step);
                let Model { stream, disk, log, .. } = &model;
                let durable = stream.durable().index.0;
                prop_assert!(durable <= log.last());
                for survived in disk.acknowledged..=disk.writes.len() {
                    let found = disk.recovered(survived);
                    prop_assert!(found.last() >= durable);
                    let known = found.start.index.0.max(log.start.index.0);
                    for index in known..=durable {
                        prop_assert_eq!(found.term(index), log.term(index));
                    }
                }
            }
            model.seal();
            prop_assert_eq!(model.disk.recovered(model.disk.writes.len()), model.log);
        }
    }
}
