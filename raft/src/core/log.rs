//! The core's view of the log: its terms, its cached entries, and how much of it is durable.
//!
//! Every role reads the log; only [`Core`](crate::core::Core) changes it.

mod cache;
pub(crate) mod faulty;
mod memberships;
pub(crate) mod terms;
mod writes;

use crate::core::log::cache::Cache;
use crate::core::log::faulty::Faulty;
use crate::core::log::terms::TermRuns;
use crate::core::log::writes::{Durable, WriteStream};
use crate::mutant::Bugs;
use crate::{Batch, HardState, LogId, LogIndex, Membership, SnapshotMeta, Term};

pub(crate) use crate::core::log::memberships::Memberships;

/// The log's metadata, entry cache and pending writes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Log {
    pub(crate) terms: TermRuns,
    pub(crate) memberships: Memberships,
    pub(crate) cache: Cache,
    pub(crate) writes: WriteStream,
}

// Read-only queries of the log.
impl Log {
    /// The ID of the entry just before the log's first entry.
    pub(crate) fn start(&self) -> LogId {
        self.terms.start()
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        self.terms.last_index()
    }

    pub(crate) fn last_id(&self) -> LogId {
        self.terms.last_id()
    }

    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        self.terms.term(index)
    }

    /// Returns the term and index of the entry at `index`. Also works for the entry just before the
    /// log's first entry. Returns `None` for any other index outside the log.
    pub(crate) fn id(&self, index: LogIndex) -> Option<LogId> {
        self.term(index).map(|term| LogId { term, index })
    }

    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.terms.contains(id)
    }

    /// The first index at which `batches` conflicts with the log.
    pub(crate) fn first_conflict(&self, batches: &[Batch]) -> Option<LogIndex> {
        let conflict = |b: &Batch| self.terms.conflict(b.term(), b.first(), b.last());
        batches.iter().find_map(conflict)
    }

    /// The membership in force.
    pub(crate) fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    pub(crate) fn durable(&self) -> Durable {
        self.writes.durable()
    }

    /// The last index up to which all entries are durable and readable, and so may be acknowledged.
    pub(crate) fn intact_index(&self) -> LogIndex {
        self.writes.intact_index()
    }

    /// Entries that are present but unreadable, including those whose repair is not durable yet.
    pub(crate) fn faulty(&self) -> &Faulty {
        self.writes.faulty()
    }

    /// The last index up to which all entries are readable, from the cache or from disk.
    pub(crate) fn readable_upto(&self) -> LogIndex {
        self.faulty().first().map_or(self.last_index(), LogIndex::prev)
    }

    /// Lists the unreadable entries that still need a good copy from a peer. Each element is a run
    /// of entries: (term, first index, last index).
    pub(crate) fn unrepaired(&self) -> Vec<(Term, LogIndex, LogIndex)> {
        let mut runs = Vec::new();
        for (first, last) in self.writes.unrepaired_within(LogIndex(0), self.last_index()) {
            let mut next = first;
            while next <= last {
                let run = self.terms.term(next).expect("faulty entries are in the log");
                let end = self.terms.run_last(next).min(last);
                runs.push((run, next, end));
                next = end.next();
            }
        }
        runs
    }

    /// The first index that is in memory.
    pub(crate) fn cached_from(&self) -> LogIndex {
        self.cache.first().unwrap_or(self.last_index().next())
    }

    /// Validates and returns entries that the caller read back from disk. They must be contiguous,
    /// start at or before `next`, and match the log's terms. Panics on a mismatch: the storage
    /// layer verifies its own bytes, so a mismatch is a bug in the caller.
    pub(crate) fn checked_load(&self, next: LogIndex, batches: Option<Vec<Batch>>) -> Vec<Batch> {
        let batches = batches.unwrap_or_default();
        let mut expected = batches.first().map_or(next, Batch::first);
        assert!(expected <= next);
        for batch in &batches {
            assert_eq!(batch.first(), expected);
            if batch.first() > self.start().index {
                assert_eq!(self.term(batch.first()), Some(batch.term()));
                assert_eq!(self.term(batch.last()), Some(batch.term()));
            }
            expected = batch.last().next();
        }
        batches
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.durable().index <= self.last_index());
        self.terms.assert_invariants();
        self.memberships.assert_invariants();
        self.cache.assert_invariants(self.last_index());
        self.writes.assert_invariants();
    }

    // Changes to the log.

    /// Creates a log whose entries are all durable and whose cache is empty.
    pub(super) fn recovered(
        terms: TermRuns,
        memberships: Memberships,
        faulty: Faulty,
        hard_state: HardState,
    ) -> Log {
        let durable = Durable { hard_state, index: terms.last_index() };
        let writes = WriteStream::new(durable, faulty);
        Log { terms, memberships, cache: Cache::default(), writes }
    }

    pub(super) fn append(&mut self, batch: Batch) {
        assert_eq!(batch.first(), self.last_index().next());
        self.terms.extend(batch.term(), batch.last());
        self.memberships.add(&batch);
        self.cache.push(batch.clone());
        self.writes.append(batch);
    }

    /// Queues repairs that overwrite unreadable log entries with their copies in `batch`. A copy is
    /// used only if its term matches the log's.
    pub(super) fn repair(&mut self, batch: &Batch) {
        for (first, last) in self.writes.unrepaired_within(batch.first(), batch.last()) {
            if self.terms.conflict(batch.term(), first, last).is_none() {
                let part = batch.slice(first, last);
                self.memberships.add(&part);
                self.writes.repair(part);
            }
        }
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: LogIndex, bugs: Bugs) {
        self.terms.truncate(from);
        self.cache.truncate(from);
        self.writes.truncate(from);
        if !bugs.membership_kept_on_truncate() {
            self.memberships.truncate(from);
        }
        if !bugs.no_clamp_on_truncate() {
            self.writes.clamp(from.prev());
        }
    }

    /// Discards the log and restarts it after a durable snapshot. Any write still in flight belongs
    /// to the old log, so its completion must not mark entries above `committed` as durable.
    pub(super) fn reset(&mut self, meta: SnapshotMeta, committed: LogIndex) {
        self.terms = TermRuns::new(meta.last);
        self.memberships.install((meta.last.index, meta.membership.clone()), false);
        self.cache = Cache::default();
        self.writes.clamp(committed);
        self.writes.reset(meta);
    }

    /// Records a durable snapshot whose last entry is also in the log.
    pub(super) fn covered_by_snapshot(&mut self, meta: SnapshotMeta) {
        self.writes.covered_by_snapshot(meta.last.index);
        self.memberships.install((meta.last.index, meta.membership), true);
    }

    pub(super) fn purge(&mut self, start: LogId) {
        self.terms.purge(start);
        self.memberships.purge(start.index);
        self.cache.purge(start.index);
    }

    /// Shrinks the cache towards `bytes_max`, evicting only durable entries up to `upto`.
    pub(super) fn evict(&mut self, upto: LogIndex, bytes_max: u64) {
        self.cache.evict(upto.min(self.durable().index), bytes_max);
    }
}

#[cfg(feature = "explore")]
impl Log {
    /// Adds a recovered batch to the cache, for the model checker (`raft/src/raft/explore.rs`).
    pub(crate) fn fill_cache(&mut self, batch: Batch) {
        self.cache.push(batch);
    }
}
