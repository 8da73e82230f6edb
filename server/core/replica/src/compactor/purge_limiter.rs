//! Rate limit for the purge of a large delete.
//!
//! The limit leaves CPU time for client writes. Checkpoints, hash requests, the freeing of later
//! history and the expiry of keys behind many deleted ones all wait for the purge, so the limit is
//! lifted when they are urgent.
//!
//! A purged key's change and tombstone take twice the memory of the key. While memory is short, the
//! purge therefore stays only a few steps ahead of the changes that have been freed.

use raft::Micros;
use state::State;

use crate::clock::TurnClock;
use crate::memory::PurgeMemory;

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

/// While memory is short, the unfreed changes behind the purge may amount to this many steps: about
/// 8 MiB.
pub(super) const BACKLOG_STEPS_MAX: u64 = 64;
/// A change copies its key, so keys that take more memory than this get a shorter backlog.
const KEY_BYTES_MAX: u64 = 256;
/// While memory is short, the purge frees this many keys for each later change, which takes more
/// memory than a key and stays until the purge ends.
const KEYS_PER_LATER_CHANGE: u64 = 2;

/// The node lacks the memory to retain the changes of the purge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryShortage {
    /// The longest wait for those changes to be freed. Without a leader, which would compact them,
    /// the wait has no limit.
    pub(crate) pause_us_max: Option<u64>,
}

/// Decides whether the purge is rate-limited.
#[derive(Debug, Default)]
pub(super) struct PurgeLimiter {
    /// The applied index during the purge, and the time at which it was first seen.
    applied: Option<(u64, Micros)>,
    /// Whether a client waits for the end of the purge.
    is_awaited: bool,
    /// The number of current and unpurged keys after the last step.
    stored_keys: Option<u64>,
    /// [`State::recorded_changes`] after the last step.
    recorded_changes: Option<u64>,
    /// Since when the unfreed changes have been at their limit, under a known leader.
    paused_since: Option<Micros>,
    memory: Option<PurgeMemory>,
}

impl PurgeLimiter {
    /// Lifts the limit until the current purge ends.
    pub(super) fn lift(&mut self) {
        self.is_awaited = true;
    }

    pub(super) fn memory(&self) -> Option<PurgeMemory> {
        self.memory
    }

    /// Runs one step of the purge. Without the limit, the step also purges as many keys as clients
    /// have added since the last one, so that overlapping deletes cannot prolong the purge forever.
    pub(super) fn purge(
        &mut self,
        state: &mut State,
        keys_max: u64,
        is_limited: bool,
        shortage: Option<MemoryShortage>,
        now: Micros,
    ) {
        let stored_keys = |state: &State| state.keys() as u64 + state.unpurged();
        let since = |before: Option<u64>, count: u64| {
            before.filter(|_| !is_limited).map_or(0, |before| count.saturating_sub(before))
        };
        let added = match shortage {
            Some(_) => {
                KEYS_PER_LATER_CHANGE * since(self.recorded_changes, state.recorded_changes())
            }
            None => since(self.stored_keys, stored_keys(state)),
        };
        let room = self.room(state, keys_max, shortage, now);
        let (before, unpurged) = (state.memory_bytes(), state.unpurged());
        state.purge((keys_max + added.min(ADDED_KEYS_MAX)).min(room));
        let initial_bytes = before.keys + before.other;
        let memory =
            self.memory.get_or_insert(PurgeMemory { initial_bytes, freed_bytes: 0, freed_keys: 0 });
        memory.freed_bytes += before.keys.saturating_sub(state.memory_bytes().keys);
        memory.freed_keys += unpurged - state.unpurged();
        self.stored_keys = Some(stored_keys(state));
        self.recorded_changes = Some(state.recorded_changes());
    }

    /// Returns how many keys the memory allows this step to purge.
    fn room(
        &mut self,
        state: &State,
        keys_max: u64,
        shortage: Option<MemoryShortage>,
        now: Micros,
    ) -> u64 {
        let paused_since = self.paused_since.take();
        let Some(MemoryShortage { pause_us_max }) = shortage else { return u64::MAX };
        let key_bytes = self.memory.map_or(0, |it| it.freed_bytes / it.freed_keys.max(1));
        let steps = (BACKLOG_STEPS_MAX * KEY_BYTES_MAX / key_bytes.max(KEY_BYTES_MAX)).max(1);
        let room = keys_max.saturating_mul(steps).saturating_sub(state.purge_backlog());
        let Some(pause_us_max) = pause_us_max.filter(|_| room == 0) else { return room };
        let since = *self.paused_since.insert(paused_since.unwrap_or(now));
        if now.since(since) < pause_us_max { 0 } else { u64::MAX }
    }

    /// Returns whether keys remain to be purged at the limited rate. Must precede every step.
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
