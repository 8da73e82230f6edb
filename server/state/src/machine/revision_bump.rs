//! Advances the counters after a restore, so that no revision, fencing token or session ID is
//! reused.

use super::State;
use crate::history::History;
use crate::outcome::Outcome;
use crate::rbac::RESERVED_KEYS;

/// The minimum size of a bump. 2^40 exceeds what the lost cluster can have issued: a million
/// numbers per second for twelve days.
const BUMP_MIN: u64 = 1 << 40;

/// Each second since 1970 reserves 2^20 numbers, so that clusters restored from one backup at
/// different times start from different numbers.
const PER_SECOND_BITS: u32 = 20;

/// Returns a number above every number that a cluster can have issued after `number`.
pub fn bump_counter(number: u64, unix_seconds: u64) -> u64 {
    number.saturating_add(BUMP_MIN).max(unix_seconds << PER_SECOND_BITS)
}

impl State {
    /// Advances the revision, the fencing token and the session ID beyond all values that the
    /// original cluster can have issued after this state was saved.
    pub fn bump_revision(&mut self, unix_seconds: u64) {
        for number in self.counters() {
            *number = bump_counter(*number, unix_seconds);
        }
        if let Some(history) = &mut self.store.history {
            // Discard the history: clients may have seen other changes at the skipped revisions.
            let revision = self.store.revision;
            *history = History::new(revision, revision + 1);
        }
    }

    /// Raises the counters of an empty state to at least `number`. Idempotent.
    pub(super) fn bump_if_empty(&mut self, number: u64) -> Outcome {
        // Reserved keys do not count, because the client that imports the data may need a user
        // account first.
        let keys = self.store.keys.count(b"", Some(RESERVED_KEYS));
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
        Outcome::JumpedAhead { revision }
    }

    /// Returns the counters whose values must never be reused: revision, fencing token and session
    /// ID.
    fn counters(&mut self) -> [&mut u64; 3] {
        [&mut self.store.revision, &mut self.locks.grants, &mut self.sessions.opened]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bump_exceeds_lost_counters_and_those_of_other_restores() {
        let (mut state, mut other) = (State::new(), State::new());
        let (hash, now) = (state.hash(), 1_800_000_000);
        state.bump_revision(now);
        assert_eq!((state.revision(), state.grants()), (now << 20, now << 20));
        other.bump_revision(now + 1);
        assert_eq!(other.revision() - state.revision(), 1 << 20);
        // If the clock was ahead at an earlier bump, the next bump still advances the counters.
        let ahead = other.grants();
        other.bump_revision(now);
        assert_eq!(other.grants(), ahead + (1 << 40));
        assert_ne!(state.hash(), hash);
        assert_eq!(state.hash(), state.recompute_hash());
    }
}
