//! Keeps the state and the caches within the node's [memory limits](MemoryLimits).
//!
//! | Condition | Response |
//! |---|---|
//! | Always | The caches get the part of the budget that the state and the clients leave |
//! | The machine or cgroup is short of memory | The caches shrink by the shortfall |
//! | The state exceeds the maximum of any member | The leader compacts history |
//! | The state exceeds its maximum after a large delete | The purge waits for that compaction |
//! | The state without its history exceeds any maximum | The leader rejects [growth](crate::quotas) |
//! | An incoming snapshot and the state together exceed it | The node asks to discard its state |
//! | New keys need the memory that a purge is freeing | Applying waits for the end of the purge |
//! | Writes copy too much during a checkpoint | Its rate limit is lifted; then applying slows |
//!
//! The state's size is an estimate from counts, which is the same on every member. The resident
//! size of each process corrects the maximum with which that estimate is compared.

use engine::disk::Disk;
use parking_lot::RwLock;
use raft::{Micros, NodeId};
use state::{MemoryUsage, State};

use self::correction::{Correction, Measurement};
use self::members::MemberMemory;
use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::{MemorySample, Outbox};
use crate::memory_limits::MemoryLimits;
use crate::peer_message::MemoryReport;
use crate::timing::POLL_INTERVAL_US;

mod correction;
mod members;

/// The caches leave this fraction (1/N) of the state's size free, for the tree nodes that are
/// copied during a checkpoint.
const COPY_DIVISOR: u64 = 4;
/// Sessions, leases and locks may exceed the state's maximum by this fraction (1/N) of its share.
const HEADROOM_DIVISOR: u64 = 32;
const HEADROOM_BYTES_MAX: u64 = 32 << 20;
/// Changes below this fraction (1/N) of the state's share neither move its maximum nor are
/// reported.
const STEP_DIVISOR: u64 = 256;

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
    correction: Correction,
    /// The estimated size at which the state fills its share of this node's memory.
    bytes_max: u64,
    members: MemberMemory,
    /// The maximum of each other voter.
    peer_maxima: Vec<(u64, NodeId)>,
    /// The lowest of `peer_maxima` whose member is full.
    full_peer: Option<(u64, NodeId)>,
    /// The sample that the next tick evaluates.
    sample: Option<MemorySample>,
    /// The changes that were in memory when `state` was measured, including compacted ones.
    measured_changes: u64,
    /// The memory of a snapshot that is being received.
    incoming_bytes: u64,
    /// The memory of the index leaves that only a checkpoint's view still has.
    copy_bytes: u64,
    /// No entry is applied while [`State::copied_bytes`] exceeds this. `None` without a view.
    copied_bytes_max: Option<u64>,
    request_bytes: u64,
    watch_bytes: u64,
    /// The size of the recent log writes and the Raft entries in memory.
    log_bytes: u64,
    cache_bytes: u64,
    /// The cache size that the node and the machine could afford at the last sample.
    affordable_cache_bytes: u64,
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
            correction: Correction::default(),
            bytes_max: limits.state_bytes_max(),
            members: MemberMemory::default(),
            peer_maxima: Vec::new(),
            full_peer: None,
            sample: None,
            measured_changes: 0,
            incoming_bytes: 0,
            copy_bytes: 0,
            copied_bytes_max: None,
            request_bytes: 0,
            watch_bytes: 0,
            log_bytes: 0,
            cache_bytes: 0,
            affordable_cache_bytes: u64::MAX,
            measured_unpurged: 0,
            is_full: false,
            next_check: Micros(0),
        }
    }

    pub(crate) fn observe(&mut self, sample: MemorySample) {
        self.sample = Some(sample);
    }

    pub(crate) fn handle_report(&mut self, from: NodeId, report: MemoryReport) {
        self.members.record(from, report, self.state.total());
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
        if cx.now < self.next_check && !is_awaited && self.sample.is_none() {
            return;
        }
        self.next_check = cx.now.plus(POLL_INTERVAL_US);
        self.measured_changes = state.retained().map_or(0, |it| it.changes) + state.untrimmed();
        self.measured_unpurged = state.unpurged();
        self.state = state.memory_bytes();
        let status = cx.engine.status();
        self.log_bytes = status.tail_bytes as u64 + cx.raft.cached_bytes();
        self.cache_bytes = status.cached_bytes + status.segment_cache_bytes;
        if let Some(sample) = self.sample.take() {
            self.correct(sample);
        }
        self.peer_maxima = self.members.maxima(cx);
        self.check_fullness();
        if !is_replaying || self.cache_bytes > self.cache_bytes_max() {
            cx.engine.resize_caches(self.cache_bytes_max(), &|slot| state.cacheable_bytes(slot));
        }
        drop(state);
        if self.limits != MemoryLimits::NONE {
            let own = MemoryReport { used_bytes: self.state.total(), bytes_max: self.bytes_max };
            self.members.report(cx, own, self.step_bytes());
        }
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
        let free_bytes =
            self.bytes_max.saturating_sub(state.memory_bytes().total()) + self.limits.copy_bytes();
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
        let bytes_max = purge.initial_bytes.max(self.bytes_max);
        state.unpurged() > 0
            && usage.keys + usage.other + purge.freed_bytes > bytes_max + self.headroom_bytes()
    }

    /// Whether a snapshot of `incoming_bytes` does not fit beside a state of `own_bytes`. A state
    /// within the headroom does not count, because discarding it would free little memory.
    pub(crate) fn is_short_for_snapshot(&self, own_bytes: u64, incoming_bytes: u64) -> bool {
        own_bytes > self.headroom_bytes()
            && own_bytes.saturating_add(incoming_bytes) > self.bytes_max
    }

    /// Whether this node has no memory for new data.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether this node or another voter has no memory for new data.
    pub(crate) fn is_any_member_full(&self) -> bool {
        self.is_full || self.full_peer.is_some()
    }

    /// Returns how much memory sessions, leases and locks may take while a member is full.
    pub(crate) fn headroom_bytes(&self) -> u64 {
        (self.limits.state_bytes_max() / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX)
    }

    /// Returns the reason for which a leader rejects new data while a member is full.
    pub(crate) fn describe_shortage(&self) -> String {
        let peer = self.full_peer.filter(|(bytes, _)| !self.is_full || *bytes < self.bytes_max);
        let (node, bytes_max, limit) = match peer {
            Some((bytes, node)) => (format!("node {node}"), bytes, "its memory limit".to_owned()),
            None => (
                "the leader".to_owned(),
                self.bytes_max,
                format!("the memory limit of {}", size(self.limits.limit_bytes)),
            ),
        };
        format!(
            "no memory for new data on {node}: keys, sessions and locks use {}, and may use {} of \
             {limit}; trim logs, delete keys, or raise --memory-max or the memory limit",
            size(self.state.keys + self.state.other),
            size(bytes_max),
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
        self.state.history > self.history_bytes_max()
    }

    /// Whether a purge must ignore its rate limit. The leader rejects new data until its own purge
    /// ends, whichever member is full.
    pub(crate) fn is_purge_urgent(&self) -> bool {
        self.is_any_member_full() || self.is_history_too_large()
    }

    /// Whether the history lacks the memory to retain the deletes of the unpurged keys. Measures
    /// `state` again, because a purge takes tens of MiB between two regular measurements.
    pub(crate) fn is_short_for_purge(&self, state: &State) -> bool {
        state.memory_bytes().total() > self.bytes_max
    }

    /// Returns the budget and its uses as named statistics.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 9] {
        [
            ("out_of_memory", u64::from(self.is_full)),
            ("state_bytes_max", self.bytes_max),
            ("memory_budget_bytes", self.limits.budget_bytes),
            ("memory_keys_bytes", self.state.keys),
            ("memory_history_bytes", self.state.history),
            ("memory_sessions_bytes", self.state.other),
            ("memory_cache_bytes", self.cache_bytes),
            ("memory_log_bytes", self.log_bytes),
            ("memory_clients_bytes", self.client_bytes()),
        ]
    }

    fn correct(&mut self, sample: MemorySample) {
        self.limits = sample.limits;
        (self.request_bytes, self.watch_bytes) = (sample.request_bytes, sample.watch_bytes);
        self.affordable_cache_bytes = self.cache_bytes.saturating_add_signed(sample.spare_bytes);
        let measured = Measurement {
            resident_bytes: sample.resident_bytes.saturating_sub(self.cache_bytes),
            estimated_bytes: self.state.total(),
            temporary_bytes: self.client_bytes() + self.copy_bytes + self.incoming_bytes,
        };
        if sample.resident_bytes > 0 {
            self.correction.update(&self.limits, measured);
        }
        let bytes_max = self.correction.state_bytes_max(&self.limits);
        if bytes_max.abs_diff(self.bytes_max) > self.step_bytes() {
            self.bytes_max = bytes_max;
        }
    }

    fn check_fullness(&mut self) {
        let earlier = self.full_peer.map(|(_, peer)| peer);
        let peers = self.peer_maxima.iter().copied();
        self.full_peer =
            peers.filter(|(max, peer)| self.exceeds(*max, earlier == Some(*peer))).min();
        let is_full = self.exceeds(self.bytes_max, self.is_full);
        match (std::mem::replace(&mut self.is_full, is_full), is_full) {
            (false, true) => tracing::warn!(
                bytes = self.state.keys + self.state.other,
                limit_bytes = self.limits.limit_bytes,
                "keys, sessions and locks are near the memory limit, so the cluster rejects new \
                 data; trim logs, delete keys, or raise --memory-max or the memory limit"
            ),
            (true, false) => tracing::info!("memory for new data is available again"),
            (false, false) | (true, true) => {}
        }
    }

    /// Whether the state without its history exceeds `bytes_max`. If it `did` so before, it must
    /// fall somewhat below that, so that the condition does not flap.
    fn exceeds(&self, bytes_max: u64, did: bool) -> bool {
        let bytes = self.state.keys + self.state.other;
        // New data would have to wait for the purge, and would delay the locks behind it.
        bytes > bytes_max
            || did && (bytes > bytes_max - bytes_max / 64 || self.measured_unpurged > 0)
    }

    fn client_bytes(&self) -> u64 {
        self.request_bytes + self.watch_bytes
    }

    fn step_bytes(&self) -> u64 {
        self.limits.state_bytes_max() / STEP_DIVISOR
    }

    fn cluster_bytes_max(&self) -> u64 {
        self.peer_maxima.iter().map(|(bytes, _)| *bytes).fold(self.bytes_max, u64::min)
    }

    fn history_bytes_max(&self) -> u64 {
        self.cluster_bytes_max().saturating_sub(self.state.keys + self.state.other)
    }

    fn cache_bytes_max(&self) -> u64 {
        let state = self.state.total();
        let used = self.correction.apply(state)
            + self.watch_bytes
            + self.copy_bytes.max(state / COPY_DIVISOR)
            + self.incoming_bytes;
        self.limits.cache_ceiling_bytes().saturating_sub(used).min(self.affordable_cache_bytes)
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

    /// The state's share is 832 MiB, the ceiling is 928 MiB, and requests may use 256 MiB.
    const LIMITS: MemoryLimits = MemoryLimits::new(1_024 * MIB);

    fn budget(keys_mib: u64, history_mib: u64) -> MemoryBudget {
        let state = MemoryUsage { keys: keys_mib * MIB, history: history_mib * MIB, other: 0 };
        let mut budget = MemoryBudget { state, ..MemoryBudget::new(LIMITS) };
        budget.check_fullness();
        budget
    }

    fn sample(resident_mib: u64) -> MemorySample {
        MemorySample::idle(LIMITS, resident_mib * MIB)
    }

    #[test]
    fn caches_get_what_the_process_and_the_clients_leave() {
        let mut budget = MemoryBudget { cache_bytes: 100 * MIB, ..budget(300, 100) };
        assert_eq!(budget.cache_bytes_max(), 172 * MIB);
        budget.correct(sample(550));
        assert_eq!(budget.cache_bytes_max(), 122 * MIB);
    }

    /// Regression: the watches of one client could make the whole cluster refuse new data.
    #[test]
    fn watches_take_memory_from_the_caches_and_not_from_the_keys() {
        let mut budget = budget(300, 100);
        budget.correct(MemorySample { watch_bytes: 100 * MIB, ..sample(500) });
        assert_eq!((budget.bytes_max, budget.cache_bytes_max()), (832 * MIB, 72 * MIB));
    }

    #[test]
    fn caches_leave_room_for_a_snapshot_and_for_the_copies_of_a_checkpoint() {
        let budget =
            MemoryBudget { incoming_bytes: 100 * MIB, copy_bytes: 150 * MIB, ..budget(300, 100) };
        assert_eq!(budget.cache_bytes_max(), 22 * MIB);
    }

    #[test]
    fn snapshot_and_copies_do_not_lower_the_maximum() {
        let mut budget =
            MemoryBudget { incoming_bytes: 200 * MIB, copy_bytes: 50 * MIB, ..budget(300, 0) };
        budget.correct(sample(600));
        assert_eq!(budget.bytes_max, 782 * MIB);
    }

    #[test]
    fn caches_shrink_by_the_shortfall_of_the_machine() {
        let mut budget = MemoryBudget { cache_bytes: 500 * MIB, ..budget(0, 0) };
        budget.correct(MemorySample { spare_bytes: -(200 << 20), ..sample(500) });
        assert_eq!(budget.cache_bytes_max(), 300 * MIB);
    }

    #[test]
    fn history_is_compacted_before_data_is_rejected() {
        assert_eq!(budget(732, 100).changes_max(1 << 20), None);
        let short = budget(732, 200);
        assert_eq!(short.changes_max(1 << 20), Some((1 << 20) / 8 * 3));
        assert!(!short.is_full());
        assert_eq!(budget(833, 1).changes_max(1_000), Some(0));
    }

    /// Regression test: a measurement from before a compaction caused a second compaction, which
    /// ignored the revisions that backups had pinned.
    #[test]
    fn compacted_changes_do_not_count_against_the_retained_ones() {
        let budget = MemoryBudget { measured_changes: 1 << 20, ..budget(732, 200) };
        assert_eq!(budget.changes_max(1 << 19), None);
        assert_eq!(budget.changes_max(3 << 18), Some((1 << 20) / 8 * 3));
    }

    /// Regression: without `/proc`, the maximum rose with the state, so the node was never full.
    #[test]
    fn estimate_is_enforced_while_the_resident_size_is_unknown() {
        let mut budget = budget(833, 0);
        budget.correct(sample(0));
        budget.check_fullness();
        assert!(budget.is_full());
    }

    /// Regression: after the full member had left, the leader refused data for a node that had
    /// never been full, and `status` named no node.
    #[test]
    fn cluster_stays_full_only_for_the_member_that_was_full() {
        let mut budget = budget(825, 0);
        let are_full = [(2, 824), (2, 826), (3, 826)].map(|(peer, mib)| {
            budget.peer_maxima = vec![(mib * MIB, NodeId(peer))];
            budget.check_fullness();
            budget.is_any_member_full()
        });
        assert_eq!(are_full, [true, true, false]);
    }

    /// Regression: a leader with free memory purged at the limited rate, and refused data for a
    /// full follower until that purge ended.
    #[test]
    fn purge_is_urgent_while_it_keeps_the_cluster_full() {
        let peer_maxima = vec![(400 * MIB, NodeId(2))];
        let mut budget = MemoryBudget { peer_maxima, ..budget(500, 0) };
        budget.check_fullness();
        let are_urgent = [1, 0].map(|unpurged| {
            (budget.state.keys, budget.measured_unpurged) = (100 * MIB, unpurged);
            budget.check_fullness();
            budget.is_purge_urgent()
        });
        assert_eq!(are_urgent, [true, false]);
    }

    #[test]
    fn node_stays_full_until_enough_is_deleted() {
        let mut budget = budget(833, 0);
        let reason = budget.describe_shortage();
        assert!(
            reason.contains("use 833 MiB, and may use 832 MiB of the memory limit of 1024 MiB")
        );
        let are_full = [832, 816].map(|mib| {
            budget.state.keys = mib * MIB;
            budget.check_fullness();
            (budget.is_full(), budget.is_any_member_full())
        });
        assert_eq!(are_full, [(true, true), (false, false)]);
    }
}
