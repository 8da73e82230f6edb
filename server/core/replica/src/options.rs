//! The configuration of a replica.

use raft::Micros;

use crate::compactor::HistoryLimits;
use crate::error::StateReloads;
use crate::members::MemberPolicy;
use crate::membership::ClusterId;
use crate::memory_limits::MemoryLimits;
use crate::tuning::Tuning;

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The Raft core's limits and timing.
    pub raft: raft::Config,
    /// The fewest log bytes between two regular checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// The most space that the data directory can take.
    pub disk_bytes: u64,
    /// History retention limits. With `None`, the leader keeps all history while there is disk
    /// space.
    pub history: Option<HistoryLimits>,
    /// The client address that this node advertises.
    pub advertise: String,
    /// The cluster ID, reported in status.
    pub cluster_id: ClusterId,
    /// Seed for the Raft core's election timeouts.
    pub seed: u64,
    /// The memory that the node may use.
    pub memory: MemoryLimits,
    /// The most memory for commands that wait for their turn.
    pub queue_bytes_max: usize,
    /// The policy for automatic membership changes. With `None`, only the operator changes members.
    pub member_policy: Option<MemberPolicy>,
    /// The bound on the age of the state that stale reads see.
    pub stale_reads_max: Option<Micros>,
    /// How often this process has already reloaded its state after a failed self-check.
    pub reloads: StateReloads,
    /// Step sizes and thresholds.
    pub tuning: Tuning,
}
