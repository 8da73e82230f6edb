//! The actions of the `heal` profile on a machine: exchanging its disk and changing its settings.

use bytes::BytesMut;
use engine::disk::simulated::{SimDisk, SimFaults};
use protocol::{IfNotLeader, MemberChange};
use raft::NodeId;
use replica::membership::ClusterId;
use replica::{ClientId, Input, MembersRequest, Proposal, ReplyTo, SpaceNeed};
use state::{Command, Origin, encode_command};

use super::{MachineRole, Node};
use crate::sim::context::Context;

impl Node {
    /// Installs `disk`, or an empty one, and returns the previous disk. The next process starts
    /// without `--join`.
    ///
    /// Requires: the node has no process.
    pub fn exchange_disk(&mut self, disk: Option<SimDisk>, faults: SimFaults) -> SimDisk {
        assert!(self.process.is_none());
        let disk = disk.unwrap_or_else(|| SimDisk::new(self.random.number(), faults.clone()));
        disk.set_faults(faults);
        disk.clear_pending_faults();
        disk.set_capacity(None);
        (self.machine_role, self.must_cycle) = (MachineRole::InitialMember, false);
        std::mem::replace(&mut self.disk, disk)
    }

    /// Lists the nodes `1..=count` as peers, from the next start on.
    pub fn list_peers(&mut self, count: usize) {
        self.peers = (1..=count as u64).map(NodeId).collect();
    }

    /// Sets `--cluster-id`, from the next start on.
    pub fn pin_cluster(&mut self, cluster_id: ClusterId) {
        self.cluster_id = Some(cluster_id);
    }

    /// Asks the replica to compact its whole history, and discards the reply.
    pub fn request_compaction(&mut self, ctx: &mut Context) {
        let revision = self.replica().map(|replica| replica.state().read().revision());
        let Some((revision, process)) = revision.zip(self.process.as_mut()) else { return };
        let mut command = BytesMut::new();
        encode_command(
            Origin::NONE,
            &Command::Compact { revision, by_leader: false },
            &mut command,
        );
        process.inbox.push(Input::Propose(Proposal {
            reply_to: ReplyTo::new(ClientId(u64::MAX), 0),
            if_not_leader: IfNotLeader::Refuse,
            command: command.freeze(),
            room: SpaceNeed::Frees,
            wait: None,
            level: 0,
            party: 0,
        }));
        self.wake_at(ctx.now_us(), ctx);
    }

    /// Hands an operator's request to the replica, and discards the reply.
    pub fn request_change(&mut self, change: MemberChange, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let (reply_to, ask) = (ReplyTo::new(ClientId(u64::MAX), 0), MembersRequest::Change(change));
        process.inbox.push(Input::Members { reply_to, ask, nodes: process.links.gate().nodes() });
        self.wake_at(ctx.now_us(), ctx);
    }
}
