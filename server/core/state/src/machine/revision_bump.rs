//! Advances the counters after a restore, so that no revision, fencing token or session ID is
//! reused.

use super::{State, tree};
use crate::counters::{ClockError, CounterBound, CounterSource, bump_counter};
use crate::history::History;
use crate::outcome::Outcome;

impl State {
    /// Advances the counters like [`State::recover_counters`], but does not check the clock.
    pub fn bump_revision(&mut self, unix_seconds: u64) {
        self.restart_counters(bump_counter(self.highest_counter(), unix_seconds));
    }

    /// Advances the revision, fencing token and session ID counters for a forced new cluster, at
    /// the wall clock time `now_ms`. Changes nothing if it fails.
    pub fn recover_counters(&mut self, bound: CounterBound, now_ms: u64) -> Result<(), ClockError> {
        let source = CounterSource { highest: self.highest_counter(), time_ms: self.time_ms() };
        source.first_counter(bound, now_ms).map(|first| self.restart_counters(first))
    }

    fn highest_counter(&self) -> u64 {
        self.store.revision.max(self.locks.grants).max(self.sessions.opened)
    }

    fn restart_counters(&mut self, first: u64) {
        self.store.purge(u64::MAX);
        for number in self.counters() {
            *number = first;
        }
        if let Some(history) = &mut self.store.history {
            // Discard the history: clients may have seen other changes at the skipped revisions.
            let revision = self.store.revision;
            *history = History::new(revision, revision + 1);
        }
        self.forget_ended_leases();
    }

    /// Raises the revision, fencing token and session ID counters to at least `number`. Fails if
    /// the state has application keys, znodes or locks. Idempotent.
    pub(super) fn bump_if_empty(&mut self, number: u64) -> Outcome {
        // Count only application keys. The reserved keys, which store users and roles, are ignored,
        // because the client that imports the data may need a user account first.
        let keys =
            super::logs::count_application_keys(&self.store) + tree::count_znodes(&self.store);
        let locks = self.locks.table.len();
        if keys > 0 || locks > 0 {
            return Outcome::NotEmpty { keys, locks };
        }
        for counter in self.counters() {
            *counter = number.max(*counter);
        }
        let revision = self.store.revision;
        if let Some(history) = &mut self.store.history {
            // The skipped revisions belong to another cluster, so they must not be readable.
            history.compact(revision + 1, revision);
        }
        self.forget_ended_leases();
        Outcome::JumpedAhead { revision }
    }

    /// Returns the counters whose values must never be reused: revision, fencing token and session
    /// ID.
    fn counters(&mut self) -> [&mut u64; 3] {
        [&mut self.store.revision, &mut self.locks.grants, &mut self.sessions.opened]
    }
}

#[cfg(any(test, feature = "simulated"))]
impl State {
    /// Creates `count` revisions without changes.
    pub fn take_revisions(&mut self, count: u64) {
        for _ in 0..count {
            let mut edit = self.store.edit(crate::RevisionMeta { ms: self.time_ms, user: 0 });
            edit.take_revision();
            edit.finish();
        }
    }
}
