//! Rate limit for the purge of a large delete.
//!
//! The limit leaves CPU time for client writes. Checkpoints, hash requests, the freeing of later
//! history and the expiry of keys behind many deleted ones all wait for the purge, so the limit is
//! lifted when they are urgent.

use raft::Micros;
use state::State;

use crate::clock::TurnClock;

/// The interval between purge steps, per key of one step. Purging a key and freeing its change take
/// about 2 µs.
pub(super) const US_PER_KEY: u64 = 12;
/// How long the limit may delay the expiry of keys and lock delays.
pub(super) const EXPIRY_DELAY_MS_MAX: u64 = 1_000;
/// The limit is lifted after this time without an applied entry. The node is then idle, or the
/// leader holds back an entry that waits for the purge.
pub(super) const QUIET_US: u64 = 50_000;

/// A step makes up for at most this many added keys, which is more than one turn applies.
const ADDED_KEYS_MAX: u64 = 32_768;

/// Decides whether the purge is rate-limited.
#[derive(Debug, Default)]
pub(super) struct PurgeLimiter {
    /// The applied index during the purge, and the time at which it was first seen.
    applied: Option<(u64, Micros)>,
    /// Whether a client waits for the end of the purge.
    is_awaited: bool,
    /// The number of current and unpurged keys after the last step.
    stored_keys: Option<u64>,
}

impl PurgeLimiter {
    /// Lifts the limit until the current purge ends.
    pub(super) fn lift(&mut self) {
        self.is_awaited = true;
    }

    /// Runs one step of the purge. Without the limit, the step also purges as many keys as clients
    /// have added since the last one, so that overlapping deletes cannot prolong the purge forever.
    pub(super) fn purge(&mut self, state: &mut State, keys_max: u64, is_limited: bool) {
        let stored_keys = |state: &State| state.keys() as u64 + state.unpurged();
        let before = self.stored_keys.filter(|_| !is_limited);
        let added = before.map_or(0, |before| stored_keys(state).saturating_sub(before));
        state.purge(keys_max + added.min(ADDED_KEYS_MAX));
        self.stored_keys = Some(stored_keys(state));
    }

    /// Returns whether keys remain to be purged at the limited rate. Must be called in every turn.
    pub(super) fn applies(
        &mut self,
        state: &State,
        clock: &TurnClock,
        is_urgent: impl FnOnce() -> bool,
    ) -> bool {
        if state.unpurged() == 0 {
            *self = PurgeLimiter::default();
            return false;
        }
        let (index, now) = (state.applied_index(), clock.now());
        let unchanged = self.applied.filter(|(seen, _)| *seen == index);
        let (_, since) = *self.applied.insert(unchanged.unwrap_or((index, now)));
        let overdue_ms = clock.timestamp_ms().saturating_sub(EXPIRY_DELAY_MS_MAX);
        !self.is_awaited
            && now < since.plus(QUIET_US)
            && !is_urgent()
            && !state.has_expiry_by(overdue_ms)
    }
}
