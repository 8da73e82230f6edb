//! A state that goes on without what came after it.

use super::history::History;
use super::{OWN_KEYS, Outcome, State};

/// More than anybody can have given out since: 2^40 are a million a second for twelve days.
const AHEAD: u64 = 1 << 40;

/// For each second since 1970 so many are set aside, so that two that go on from one state do not meet either.
const PER_SECOND_BITS: u32 = 20;

/// A number above all that can have been given out after `number`, by whoever went on from there.
pub fn ahead_of(number: u64, unix_seconds: u64) -> u64 {
    number.saturating_add(AHEAD).max(unix_seconds << PER_SECOND_BITS)
}

impl State {
    /// Moves revision, fencing tokens and session numbers so far ahead that none comes again that was given out in a
    /// course of events which this state does not know.
    pub fn jump_ahead(&mut self, unix_seconds: u64) {
        for number in self.given_out() {
            *number = ahead_of(*number, unix_seconds);
        }
        if let Some(history) = &mut self.store.history {
            // Others may have seen other changes under the revisions that are left out.
            let revision = self.store.revision;
            *history = History::new(revision, revision + 1);
        }
    }

    /// Lets an empty state go on behind `number`, whatever it has given out itself. Harmless to repeat.
    pub(super) fn go_on_behind(&mut self, number: u64) -> Outcome {
        // Whoever fills it may have to be a user first.
        let keys = self.store.keys.count(b"", Some(OWN_KEYS));
        let locks = self.locks.table.len();
        if keys > 0 || locks > 0 {
            return Outcome::NotEmpty { keys, locks };
        }
        for given_out in self.given_out() {
            *given_out = number.max(*given_out);
        }
        let revision = self.store.revision;
        if let Some(history) = &mut self.store.history {
            // The revisions that are left out were those of another cluster.
            history.compact(revision + 1, revision);
        }
        Outcome::JumpedAhead { revision }
    }

    /// What is never given out twice: the last revision, fencing token and session number.
    fn given_out(&mut self) -> [&mut u64; 3] {
        [&mut self.store.revision, &mut self.locks.grants, &mut self.sessions.opened]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_jump_beyond_what_was_lost_and_what_another_copy_gives_out() {
        let (mut state, mut other) = (State::new(), State::new());
        let (hash, now) = (state.hash(), 1_800_000_000);
        state.jump_ahead(now);
        assert_eq!((state.revision(), state.grants()), (now << 20, now << 20));
        other.jump_ahead(now + 1);
        assert_eq!(other.revision() - state.revision(), 1 << 20);
        // The clock was wrong once: it goes on from there.
        let ahead = other.grants();
        other.jump_ahead(now);
        assert_eq!(other.grants(), ahead + (1 << 40));
        assert_ne!(state.hash(), hash);
        assert_eq!(state.hash(), state.recompute_hash());
    }
}
