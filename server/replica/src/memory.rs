//! Divides the node's memory budget, and keeps the state within the node's memory limit.
//!
//! | Condition | Response |
//! |---|---|
//! | Always | The caches get the part of the budget that the state and the buffers leave |
//! | The machine or cgroup is short of memory | The caches shrink by the shortfall |
//! | The state exceeds its maximum | The leader compacts history |
//! | The state exceeds its maximum after a large delete | The purge waits for that compaction |
//! | The state without its history exceeds it | The leader rejects [growth](crate::quotas) |
//! | An incoming snapshot and the state together exceed it | The node asks to discard its state |
//! | New keys need the memory that a purge is freeing | Applying waits for the end of the purge |
//! | Writes copy too much during a checkpoint | Its rate limit is lifted; then applying slows |
//!
//! Unless the limit is strict, the responses to the state's maximum also require that the system is
//! short, or that the purge would make it so.
//!
//! The sizes are estimates from counts, not the resident size of the process. An allocator keeps
//! freed memory for a while, so the resident size would reject writes long after a delete.

use engine::disk::Disk;
use parking_lot::RwLock;
use raft::Micros;
use state::{MemoryUsage, State};

use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::{MemorySample, Outbox};
use crate::timing::POLL_INTERVAL_US;

/// Memory that nothing accounts for: code, stacks, peer queues and the garbage collector's batch.
const OVERHEAD_BYTES: u64 = 128 << 20;
/// The caches leave this fraction (1/N) of the state's size free, for the tree nodes that are
/// copied during a checkpoint.
const COPY_DIVISOR: u64 = 4;
/// Under a strict limit, the caches leave at least this much for clients, which take memory faster
/// than the caches give it back.
const CLIENT_BURST_BYTES: u64 = 64 << 20;
/// The state may not use this fraction (1/N) of the memory limit.
const RESERVE_DIVISOR: u64 = 8;
/// Sessions, leases and locks may exceed the state's maximum by this fraction (1/N) of it, up to a
/// quarter of the smallest reserve.
const HEADROOM_DIVISOR: u64 = 32;
const HEADROOM_BYTES_MAX: u64 = OVERHEAD_BYTES / 4;
/// The copies of a checkpoint may use what the state leaves of its maximum, and this fraction (1/N)
/// of the reserve.
const COPY_RESERVE_DIVISOR: u64 = 4;
/// The memory of a purged key's change and tombstone. The allocator may not reuse the key's own
/// memory for them.
const PURGED_KEY_BYTES: u64 = 256;

/// The memory that a node may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// The caches grow until the node uses this much memory.
    pub budget_bytes: u64,
    /// The memory that the node must not exceed; at least `budget_bytes`.
    pub limit_bytes: u64,
    /// Whether the limit applies even while the machine and the cgroup have memory to spare. The
    /// estimate of the state's size is conservative, so a default limit is not strict.
    pub is_strict: bool,
}

impl MemoryLimits {
    /// No limit, apart from the sizes of the caches themselves.
    pub const NONE: MemoryLimits = MemoryLimits::strict(u64::MAX);

    /// Returns a budget of `bytes` that is also a strict limit.
    pub const fn strict(bytes: u64) -> MemoryLimits {
        MemoryLimits { budget_bytes: bytes, limit_bytes: bytes, is_strict: true }
    }

    /// Returns the most memory that keys, history, sessions and locks may use.
    pub fn state_bytes_max(&self) -> u64 {
        let reserve = (self.limit_bytes / RESERVE_DIVISOR).max(OVERHEAD_BYTES);
        self.limit_bytes - reserve.min(self.limit_bytes / 2)
    }
}

/// The memory of a running purge. It frees keys all over the allocator's pages, so keys of another
/// size can reuse that memory only when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PurgeMemory {
    /// The size of the state without its history when the purge began.
    pub(crate) initial_bytes: u64,
    pub(crate) freed_bytes: u64,
    pub(crate) freed_keys: u64,
}

/// Tracks the node's memory use, and resizes the caches.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limits: MemoryLimits,
    state: MemoryUsage,
    /// The changes that were in memory when `state` was measured, including compacted ones.
    measured_changes: u64,
    /// The memory of a snapshot that is being received.
    incoming_bytes: u64,
    /// The memory of the index leaves that only a checkpoint's view still has.
    copy_bytes: u64,
    /// No entry is applied while [`State::copied_bytes`] exceeds this. `None` without a view.
    copied_bytes_max: Option<u64>,
    client_bytes: u64,
    /// The size of the recent log writes and the Raft entries in memory.
    log_bytes: u64,
    cache_bytes: u64,
    /// The cache size that the machine could afford at the last sample.
    affordable_cache_bytes: u64,
    /// The memory that the machine could spare at the last sample; negative if it was short.
    spare_bytes: i64,
    /// The unpurged keys when `state` was measured.
    measured_unpurged: u64,
    is_full: bool,
    next_check: Micros,
}

impl MemoryBudget {
    pub(crate) fn new(limits: MemoryLimits) -> MemoryBudget {
        MemoryBudget {
            limits,
            state: MemoryUsage::default(),
            measured_changes: 0,
            incoming_bytes: 0,
            copy_bytes: 0,
            copied_bytes_max: None,
            client_bytes: 0,
            log_bytes: 0,
            cache_bytes: 0,
            affordable_cache_bytes: u64::MAX,
            spare_bytes: i64::MAX,
            measured_unpurged: 0,
            is_full: false,
            next_check: Micros(0),
        }
    }

    pub(crate) fn observe(&mut self, sample: MemorySample) {
        self.client_bytes = sample.client_bytes;
        self.spare_bytes = sample.spare_bytes;
        self.affordable_cache_bytes = self.cache_bytes.saturating_add_signed(sample.spare_bytes);
    }

    /// Measures the node's memory use if that is due, and resizes the caches. A node that replays its
    /// log does not yet know which values are live, so it resizes only caches that are too large.
    /// `incoming_bytes` is the memory of a snapshot that is being received.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        is_replaying: bool,
        incoming_bytes: u64,
    ) {
        self.incoming_bytes = incoming_bytes;
        let state = cx.state.read();
        // The compaction of a new delete should precede any command that must finish its purge.
        let is_awaited =
            state.unpurged() > self.measured_unpurged && self.is_short_for_purge(&state);
        if cx.now < self.next_check && !is_awaited {
            return;
        }
        self.next_check = cx.now.plus(POLL_INTERVAL_US);
        self.measured_changes = state.retained().map_or(0, |it| it.changes) + state.untrimmed();
        self.measured_unpurged = state.unpurged();
        self.set_state(state.memory_bytes());
        if !is_replaying || self.cache_bytes > self.cache_bytes_max() {
            cx.engine.resize_caches(self.cache_bytes_max(), &|slot| state.live_bytes(slot));
        }
        let status = cx.engine.status();
        self.log_bytes = status.tail_bytes as u64 + cx.raft.cached_bytes();
        self.cache_bytes = status.cached_bytes + status.segment_cache_bytes;
    }

    /// Limits what writes copy during a checkpoint. Must follow each step of `checkpointer`.
    ///
    /// Half of the free memory is available at once, and the other half as the view is encoded. So
    /// entries keep being applied even if they all write keys that the encoder reaches last.
    pub(crate) fn limit_copies(&mut self, state: &RwLock<State>, checkpointer: &mut Checkpointer) {
        let Some(view) = checkpointer.view_status() else {
            if self.copied_bytes_max.take().is_some() {
                state.write().count_copies(false);
                self.copy_bytes = 0;
            }
            return;
        };
        let state = state.read();
        let bytes_max = self.limits.state_bytes_max();
        let free_bytes = bytes_max.saturating_sub(state.memory_bytes().total())
            + (self.limits.limit_bytes - bytes_max) / COPY_RESERVE_DIVISOR;
        let half = free_bytes / 2;
        let earned =
            u128::from(half) * u128::from(view.covered_bytes) / u128::from(view.bytes_max.max(1));
        let allowed = half + u64::try_from(earned).unwrap_or(half).min(half);
        self.copied_bytes_max = Some(allowed.saturating_add(view.freed_bytes));
        self.copy_bytes = state.copied_bytes().saturating_sub(view.freed_bytes);
        // The rate limit grows with the log, so it must end before applying waits.
        if self.copy_bytes > half / 2 {
            checkpointer.expedite();
        }
    }

    /// Whether the next entry must wait until more of the running checkpoint is encoded.
    #[inline]
    pub(crate) fn is_outrun(&self, state: &State) -> bool {
        self.copied_bytes_max.is_some_and(|max| state.copied_bytes() > max)
    }

    /// Whether the next entry must wait for the end of `purge`, because the keys that were added
    /// since it began have taken the memory that was free then.
    pub(crate) fn awaits_purge(&self, state: &State, purge: PurgeMemory) -> bool {
        let usage = state.memory_bytes();
        let bytes_max = purge.initial_bytes.max(self.limits.state_bytes_max());
        state.unpurged() > 0
            && self.is_enforced(state.unpurged())
            && usage.keys + usage.other + purge.freed_bytes > bytes_max + self.headroom_bytes()
    }

    /// Whether a snapshot of `incoming_bytes` does not fit beside a state of `own_bytes`. A state
    /// within the headroom does not count, because discarding it would free little memory.
    pub(crate) fn is_short_for_snapshot(&self, own_bytes: u64, incoming_bytes: u64) -> bool {
        self.is_enforced(0)
            && own_bytes > self.headroom_bytes()
            && own_bytes.saturating_add(incoming_bytes) > self.limits.state_bytes_max()
    }

    /// Whether the node has no memory for new data.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns how much memory sessions, leases and locks may take while the node is full.
    pub(crate) fn headroom_bytes(&self) -> u64 {
        (self.limits.state_bytes_max() / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX)
    }

    /// Returns the reason for which a leader that is full rejects new data.
    pub(crate) fn describe_shortage(&self) -> String {
        format!(
            "no memory for new data on the leader: keys, sessions and locks use {}, and may use {} \
             of the memory limit of {}; delete keys, or raise --memory-max or the memory limit",
            size(self.state.keys + self.state.other),
            size(self.limits.state_bytes_max()),
            size(self.limits.limit_bytes),
        )
    }

    /// Returns how many of the `retained` changes may stay, if the state exceeds its maximum. The
    /// result leaves a quarter of the history's memory for the writes until the next compaction.
    pub(crate) fn changes_max(&self, retained: u64) -> Option<u64> {
        // The measurement may include changes that a compaction has already released.
        let change_bytes = self.state.history.div_ceil(self.measured_changes.max(retained).max(1));
        let bytes_max = self.history_bytes_max();
        (self.is_history_too_large() && retained * change_bytes > bytes_max)
            .then(|| bytes_max / 4 * 3 / change_bytes)
    }

    /// Whether the history exceeds the memory that the rest of the state leaves for it.
    pub(crate) fn is_history_too_large(&self) -> bool {
        self.is_enforced(self.measured_unpurged) && self.state.history > self.history_bytes_max()
    }

    /// Whether the history lacks the memory to retain the deletes of the unpurged keys. Measures
    /// `state` again, because a purge takes tens of MiB between two regular measurements.
    pub(crate) fn is_short_for_purge(&self, state: &State) -> bool {
        self.is_enforced(state.unpurged())
            && state.memory_bytes().total() > self.limits.state_bytes_max()
    }

    /// Whether the state's maximum applies while `unpurged` keys wait to enter the history; see
    /// [`MemoryLimits::is_strict`].
    fn is_enforced(&self, unpurged: u64) -> bool {
        self.limits.is_strict
            || self.spare_bytes.saturating_sub_unsigned(unpurged * PURGED_KEY_BYTES) < 0
    }

    fn history_bytes_max(&self) -> u64 {
        self.limits.state_bytes_max().saturating_sub(self.state.keys + self.state.other)
    }

    /// Returns the budget and its uses as named statistics.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 9] {
        [
            ("out_of_memory", u64::from(self.is_full)),
            ("state_bytes_max", self.limits.state_bytes_max()),
            ("memory_budget_bytes", self.limits.budget_bytes),
            ("memory_keys_bytes", self.state.keys),
            ("memory_history_bytes", self.state.history),
            ("memory_sessions_bytes", self.state.other),
            ("memory_cache_bytes", self.cache_bytes),
            ("memory_log_bytes", self.log_bytes),
            ("memory_clients_bytes", self.client_bytes),
        ]
    }

    fn set_state(&mut self, state: MemoryUsage) {
        self.state = state;
        let (bytes, bytes_max) = (state.keys + state.other, self.limits.state_bytes_max());
        // Accept data again only somewhat below the maximum, so that the condition does not flap.
        let threshold = if self.is_full { bytes_max - bytes_max / 64 } else { bytes_max };
        let is_full = if self.is_full {
            // New data would have to wait for the purge, and would delay the locks behind it.
            bytes > threshold || self.measured_unpurged > 0
        } else {
            bytes > threshold && self.is_enforced(0)
        };
        match (std::mem::replace(&mut self.is_full, is_full), is_full) {
            (false, true) => tracing::warn!(
                bytes,
                limit_bytes = self.limits.limit_bytes,
                "keys, sessions and locks are near the memory limit: as leader, this node rejects \
                 new data; delete keys, or raise --memory-max or the memory limit"
            ),
            (true, false) => tracing::info!("memory for new data is available again"),
            (false, false) | (true, true) => {}
        }
    }

    fn cache_bytes_max(&self) -> u64 {
        let state = self.state.total() + self.copy_bytes.max(self.state.total() / COPY_DIVISOR);
        let clients = self.client_bytes.max(CLIENT_BURST_BYTES * u64::from(self.limits.is_strict));
        let used =
            (OVERHEAD_BYTES + state + self.log_bytes + clients).saturating_add(self.incoming_bytes);
        self.limits.budget_bytes.saturating_sub(used).min(self.affordable_cache_bytes)
    }
}

/// Formats a size for an error message.
pub(crate) fn size(bytes: u64) -> String {
    match bytes >> 20 {
        ..10 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        mib => format!("{mib} MiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a budget of 1,024 MiB, of which the state may use 896 MiB.
    fn budget(keys_mib: u64, history_mib: u64) -> MemoryBudget {
        let mut budget = MemoryBudget::new(MemoryLimits::strict(1_024 * MIB));
        budget.set_state(MemoryUsage {
            keys: keys_mib * MIB,
            history: history_mib * MIB,
            other: 0,
        });
        budget
    }

    #[test]
    fn caches_get_what_the_state_and_the_clients_leave() {
        let mut budget = budget(300, 100);
        assert_eq!(budget.cache_bytes_max(), 396 * MIB - CLIENT_BURST_BYTES);
        budget.observe(MemorySample { client_bytes: 96 * MIB, spare_bytes: i64::MAX });
        assert_eq!(budget.cache_bytes_max(), 300 * MIB);
        budget.observe(MemorySample { client_bytes: 512 * MIB, spare_bytes: i64::MAX });
        assert_eq!(budget.cache_bytes_max(), 0);
    }

    #[test]
    fn caches_leave_room_for_a_snapshot_and_for_the_copies_of_a_checkpoint() {
        let budget =
            MemoryBudget { incoming_bytes: 100 * MIB, copy_bytes: 150 * MIB, ..budget(300, 100) };
        assert_eq!(budget.cache_bytes_max(), 246 * MIB - CLIENT_BURST_BYTES);
    }

    #[test]
    fn caches_shrink_by_the_shortfall_of_the_machine() {
        let mut budget = MemoryBudget { cache_bytes: 500 * MIB, ..budget(0, 0) };
        budget.observe(MemorySample { client_bytes: 0, spare_bytes: -(200 << 20) });
        assert_eq!(budget.cache_bytes_max(), 300 * MIB);
    }

    #[test]
    fn history_is_compacted_before_data_is_rejected() {
        assert_eq!(budget(796, 100).changes_max(1 << 20), None);
        let short = budget(796, 200);
        assert_eq!(short.changes_max(1 << 20), Some((1 << 20) / 8 * 3));
        assert!(!short.is_full());
        assert_eq!(budget(897, 1).changes_max(1_000), Some(0));
    }

    /// Regression test: a measurement from before a compaction caused a second compaction, which
    /// ignored the revisions that backups had pinned.
    #[test]
    fn compacted_changes_do_not_count_against_the_retained_ones() {
        let budget = MemoryBudget { measured_changes: 1 << 20, ..budget(796, 200) };
        assert_eq!(budget.changes_max(1 << 19), None);
        assert_eq!(budget.changes_max(3 << 18), Some((1 << 20) / 8 * 3));
    }

    #[test]
    fn default_limit_applies_only_once_the_system_is_short() {
        let mut budget =
            MemoryBudget::new(MemoryLimits { is_strict: false, ..MemoryLimits::strict(MIB) });
        let responses = [1, -1].map(|spare_bytes| {
            budget.observe(MemorySample { client_bytes: 0, spare_bytes });
            budget.set_state(MemoryUsage { keys: MIB, history: 1, other: 0 });
            (budget.is_full(), budget.changes_max(1))
        });
        assert_eq!(responses, [(false, None), (true, Some(0))]);
    }

    /// Regression: the history of a large delete was compacted only after its purge had taken the
    /// last memory of the cgroup.
    #[test]
    fn default_limit_applies_before_a_purge_makes_the_system_short() {
        let mut budget =
            MemoryBudget::new(MemoryLimits { is_strict: false, ..MemoryLimits::strict(MIB) });
        budget.observe(MemorySample { client_bytes: 0, spare_bytes: 1 << 20 });
        budget.set_state(MemoryUsage { keys: MIB, history: 1, other: 0 });
        let responses = [0, 1].map(|excess| {
            budget.measured_unpurged = MIB / PURGED_KEY_BYTES + excess;
            (budget.is_full(), budget.changes_max(1))
        });
        assert_eq!(responses, [(false, None), (false, Some(0))]);
    }

    #[test]
    fn node_stays_full_until_enough_is_deleted() {
        let mut budget = budget(897, 0);
        let reason = budget.describe_shortage();
        assert!(
            reason.contains("use 897 MiB, and may use 896 MiB of the memory limit of 1024 MiB")
        );
        let are_full = [896, 880].map(|mib| {
            budget.set_state(MemoryUsage { keys: mib * MIB, ..MemoryUsage::default() });
            budget.is_full()
        });
        assert_eq!(are_full, [true, false]);
    }
}
