//! The configuration of a replica.

use crate::compactor::HistoryLimits;
use crate::membership::ClusterId;

/// The configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The Raft core's limits and timing.
    pub raft: raft::Config,
    /// Log bytes between two checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// History retention limits. With `None`, the leader keeps all history while there is disk
    /// space.
    pub history: Option<HistoryLimits>,
    /// The client address that this node advertises.
    pub advertise: String,
    /// The cluster ID, reported in status.
    pub cluster_id: ClusterId,
    /// Seed for the Raft core's election timeouts.
    pub seed: u64,
}
