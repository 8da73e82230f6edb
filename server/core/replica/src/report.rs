//! The report from which metrics and health checks are derived.

use protocol::{MemberRole, NodeStatus, QuotaStatus, Stat};
use raft::{Micros, NodeId};
use support::availability::Availability;
use support::condition::Conditions;
use tokio::sync::oneshot;

use crate::membership::Member;

mod automatic;

pub use self::automatic::{AutomaticReport, Obstacle};

/// The destination of a report. The receiver may already be dropped.
pub type ReportTo = oneshot::Sender<Box<Report>>;

/// The status and counters of a replica at one point in time.
#[derive(Debug)]
pub struct Report {
    /// What the node can do for its clients.
    pub availability: Availability,
    /// The status that `holdfast status` shows.
    pub status: NodeStatus,
    /// Named statistics, as sent to clients.
    pub figures: Vec<Stat>,
    /// The storage engine's status.
    pub engine: engine::Status,
    /// The replica's counters.
    pub tally: Counters,
    /// Time since this process last completed a checkpoint, or since the replica started.
    pub checkpoint_age: Micros,
    /// The size of the newest checkpoint, in bytes.
    pub checkpoint_bytes: u64,
    /// Disk space used by the log and the checkpoints, in bytes.
    pub used_bytes: u64,
    /// The size of the keys, the values and the history, in bytes.
    pub data_bytes: u64,
    /// Whether new data is rejected, because this node leads and a member is out of memory, or
    /// because the disk is full on this node or on a majority.
    pub refuses_data: bool,
    /// The conditions under which this node refuses writes or cannot vote.
    pub conditions: Conditions,
    /// The number of queued lock acquires.
    pub lock_waiters: u64,
    /// The number of keys that a large delete has removed, and that are not purged yet.
    pub unpurged_keys: u64,
    /// The number of live leases.
    pub leases: u64,
    /// Each quota with its usage, and the number of writes that this node has rejected for it.
    pub quotas: Vec<(QuotaStatus, u64)>,
    /// The counts of lease grants, renewals and ends on this node.
    pub lease_counters: LeaseCounters,
    /// The readiness checks, in the order in which a starting node passes them.
    pub checks: Vec<Check>,
    /// The members as of the applied index, sorted by ID.
    pub members: Vec<MemberReport>,
    /// The automatic membership changes.
    pub automatic: AutomaticReport,
}

/// A member of the cluster, as the reporting node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberReport {
    /// The member's ID and incarnation.
    pub member: Member,
    /// The member's role.
    pub role: MemberRole,
    /// How long the link to the member has been open; `None` if there is no link, which includes
    /// the reporting node itself.
    pub connected_for: Option<Micros>,
    /// The highest feature level that the member has announced on its link; `None` if there is no
    /// link.
    pub level_max: Option<u16>,
}

/// The result of one readiness check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// The check's one-word name.
    pub name: &'static str,
    /// Why the check failed; `None` if it passed.
    pub problem: Option<String>,
}

impl Check {
    /// Creates a result. `problem` is called only if `holds` is false.
    pub fn new(name: &'static str, holds: bool, problem: impl FnOnce() -> String) -> Check {
        Check { name, problem: (!holds).then(problem) }
    }
}

/// Lease events since the replica started.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseCounters {
    /// The grants that this node has applied.
    pub granted: u64,
    /// The revocations and expiries that this node has applied.
    pub ended: u64,
    /// The keep-alives that this node has accepted as leader.
    pub renewed: u64,
    /// The leases that this node has expired as leader.
    pub expired: u64,
}

/// Counters that a replica maintains for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// The number of commands applied.
    pub commands: u64,
    /// The number of times that a different node became leader.
    pub leader_changes: u64,
    last_leader: Option<NodeId>,
    /// The number of local checkpoints that became durable.
    pub checkpoints: u64,
    /// The number of local checkpoints that failed.
    pub checkpoints_failed: u64,
    /// Times that a run of the history, or one of its values, was found to be unreadable.
    pub unreadable_runs: u64,
    /// The duration of the last checkpoint.
    pub checkpoint_took: Micros,
    checkpoint_begun: Micros,
    checkpoint_done: Micros,
}

impl Counters {
    pub(crate) fn leads(&mut self, leader: Option<NodeId>) {
        if leader.is_some() && leader != self.last_leader {
            self.leader_changes += u64::from(self.last_leader.is_some());
            self.last_leader = leader;
        }
    }

    pub(crate) fn checkpoint_begins(&mut self, now: Micros) {
        self.checkpoint_begun = now;
    }

    pub(crate) fn checkpoint_is_durable(&mut self, now: Micros) {
        self.checkpoints += 1;
        self.checkpoint_took = Micros(now.since(self.checkpoint_begun));
        self.checkpoint_done = now;
    }

    /// The time since the last checkpoint became durable, or since the replica started.
    pub(crate) fn checkpoint_age(&self, now: Micros) -> Micros {
        Micros(now.since(self.checkpoint_done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reelected_leader_is_not_a_leader_change() {
        let mut counters = Counters::default();
        for leader in [None, Some(1), None, Some(1), Some(2), None, Some(1)] {
            counters.leads(leader.map(NodeId));
        }
        assert_eq!(counters.leader_changes, 2);
    }
}
