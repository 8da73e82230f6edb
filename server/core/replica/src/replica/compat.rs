//! Methods that earlier releases exported, kept so that dependent crates still compile. Code in
//! this workspace must not use them. The setters must be called before the first turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use engine::disk::Disk;
use raft::Micros;

use super::{
    AutomaticChanges, FeatureLevels, MemoryBudget, Replica, Scheduler, SelfCheck, StalenessBound,
};
use crate::error::StateReloads;
use crate::input::Outbox;
use crate::members::MemberPolicy;
use crate::memory_limits::MemoryLimits;

#[doc(hidden)]
impl<D: Disk, O: Outbox> Replica<D, O> {
    pub fn resume(&mut self, renewals: StateReloads) {
        self.self_check = SelfCheck::new(renewals);
    }

    pub fn limit_memory(&mut self, limits: MemoryLimits) {
        self.memory = MemoryBudget::new(limits);
    }

    pub fn limit_queued_bytes(&mut self, bytes: usize) {
        self.scheduler = Scheduler::new(bytes, self.tuning.window_bytes_max);
    }

    pub fn schedule_in_portions_of(&mut self, bytes: usize) {
        self.tuning.window_bytes_max = bytes;
        self.limit_queued_bytes(self.scheduler.queue_bytes_max());
    }

    pub fn manage_members(&mut self, policy: MemberPolicy) {
        let history_upto = self.raft.last_index().max(self.recovery.admitted());
        self.automatic = AutomaticChanges::new(Some(policy), history_upto);
    }

    pub fn bound_staleness(&mut self, bound: Micros) -> Arc<AtomicU64> {
        self.staleness = Some(StalenessBound::new(bound, &self.signals().fresh_until));
        Arc::clone(&self.signals().fresh_until)
    }

    pub fn support_levels_upto(&mut self, level: u16) {
        self.levels = FeatureLevels::new(level);
    }

    pub fn remove_in_portions_of(&mut self, keys: u64) {
        self.tuning.turn_keys = keys;
    }

    pub fn prefer_snapshots_from(&mut self, lag_bytes: u64) {
        self.tuning.snapshot_lag_bytes_min = lag_bytes;
    }

    pub fn discard_after(&mut self, failures: u32) {
        self.tuning.discard_failures_min = failures;
    }

    pub fn time_ms(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.signals().time_ms)
    }

    pub fn known_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.signals().known_from)
    }

    pub fn decides_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.signals().decides_from)
    }

    pub fn latency_us(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.signals().latency_us)
    }

    pub fn rights_changes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.signals().permissions_version)
    }

    pub fn is_alone(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.signals().is_sole_voter)
    }

    pub fn has_alarm(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.signals().has_alarm)
    }
}
