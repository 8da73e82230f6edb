//! What a node tells its operator about itself, in one piece: what metrics and health checks are made of.

use engine::disk::Disk;
use protocol::{NodeStatus, Stat};
use raft::{Micros, NodeId, RoleKind};
use tokio::sync::oneshot;

use super::{Outbox, Replica, Stop};

/// Where a report goes; whoever has asked may have gone.
pub type ReportTo = oneshot::Sender<Box<Report>>;

/// A replica at one moment.
#[derive(Debug)]
pub struct Report {
    /// What `status` shows.
    pub status: NodeStatus,
    /// Counters by name, as clients get them.
    pub figures: Vec<Stat>,
    /// The log and the disk.
    pub engine: engine::Status,
    /// What the replica has counted.
    pub tally: Tally,
    /// How long ago the last checkpoint of this process became durable; without one, how long ago the replica began.
    pub checkpoint_age: Micros,
    /// The size of the newest checkpoint, in bytes.
    pub checkpoint_bytes: u64,
    /// What the files of the log and the checkpoints take, in bytes.
    pub used_bytes: u64,
    /// Whether new data is refused for want of space, here or at a majority.
    pub refuses_data: bool,
    /// Waits for locks.
    pub lock_waiters: u64,
    /// What a node must be to serve, in the order in which it comes about.
    pub checks: Vec<Check>,
}

/// Whether a node is something that it must be to serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// What, in a word.
    pub name: &'static str,
    /// Why it is not; none if it is.
    pub problem: Option<String>,
}

impl Check {
    /// `problem` is looked for where it does not hold.
    pub fn new(name: &'static str, holds: bool, problem: impl FnOnce() -> String) -> Check {
        Check { name, problem: (!holds).then(problem) }
    }
}

/// What a replica counts in passing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Commands of the entries that were applied.
    pub commands: u64,
    /// How often another node led than the one before.
    pub leader_changes: u64,
    last_leader: Option<NodeId>,
    /// Checkpoints of this node's own state that became durable.
    pub checkpoints: u64,
    /// Those that did not.
    pub checkpoints_failed: u64,
    /// How long the last one took.
    pub checkpoint_took: Micros,
    checkpoint_begun: Micros,
    checkpoint_done: Micros,
}

impl Tally {
    pub(super) fn leads(&mut self, leader: Option<NodeId>) {
        if leader.is_some() && leader != self.last_leader {
            self.leader_changes += u64::from(self.last_leader.is_some());
            self.last_leader = leader;
        }
    }

    pub(super) fn checkpoint_begins(&mut self, now: Micros) {
        self.checkpoint_begun = now;
    }

    pub(super) fn checkpoint_is_durable(&mut self, now: Micros) {
        self.checkpoints += 1;
        self.checkpoint_took = Micros(now.0.saturating_sub(self.checkpoint_begun.0));
        self.checkpoint_done = now;
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(super) fn report(&self) -> Report {
        let engine = self.engine.status();
        let checkpoints = self.engine.checkpoints();
        let slots_bytes = engine.slots as u64 * self.engine.meta().slot_bytes;
        let kept_bytes: u64 = checkpoints.iter().map(|info| info.body_bytes).sum();
        Report {
            status: self.node_status(),
            figures: self.figures(),
            tally: self.tally,
            checkpoint_age: Micros(self.now.0.saturating_sub(self.tally.checkpoint_done.0)),
            checkpoint_bytes: checkpoints.first().map_or(0, |info| info.body_bytes),
            used_bytes: slots_bytes + kept_bytes + engine.spare_bytes,
            refuses_data: self.room() != engine::Room::Plenty,
            lock_waiters: self.state.read().lock_waits() as u64,
            checks: self.checks(),
            engine,
        }
    }

    /// What a node must be to answer linearizable requests.
    fn checks(&self) -> Vec<Check> {
        let is_member = self.raft.membership().members().contains(&self.raft.id());
        let leads = self.raft.role() == RoleKind::Leader;
        let is_led = if leads {
            self.raft.is_leader_ready()
        } else {
            self.raft.leader().is_some() && self.raft.hears_a_leader()
        };
        let is_loaded = !self.is_replaying() && !self.is_quarantined() && !self.is_receiving();
        vec![
            Check::new("running", self.stop == Stop::No && self.stops_by.is_none(), || {
                "this node is shutting down".to_owned()
            }),
            Check::new("member", is_member, || {
                "this node is not a member of the cluster; see `holdfast member --help` to add it"
                    .to_owned()
            }),
            Check::new("leader", is_led, || self.why_nobody_leads()),
            if is_loaded {
                // A replaced or rebuilt node counts towards no quorum until its doubt has ended.
                Check::new("state", self.raft.doubt().is_none(), || {
                    "this node is catching up after it was added, replaced or rebuilt, and cannot vote yet".to_owned()
                })
            } else {
                Check::new("state", false, || {
                    "this node is loading its state: it is replaying its log or receiving a snapshot from a peer".to_owned()
                })
            },
            Check::new("disk", self.room() == engine::Room::Plenty, || {
                "writes that add data are rejected: the disk is full on this node or on a majority of nodes; free disk space or delete keys".to_owned()
            }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_comes_back_after_an_election_without_a_winner_is_no_other_one() {
        let mut tally = Tally::default();
        for leader in [None, Some(1), None, Some(1), Some(2), None, Some(1)] {
            tally.leads(leader.map(NodeId));
        }
        assert_eq!(tally.leader_changes, 2);
    }
}
