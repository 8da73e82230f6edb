//! Cluster membership and membership changes.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list};
use crate::status::PeerStatus;

/// A membership change. Changes are idempotent, so they are safe to retry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MemberChange {
    /// Adds a node that is waiting to join. The node first replicates the log without voting.
    Add {
        /// The ID of the node to add.
        node: u64,
        /// Whether the node becomes a voter once it has caught up.
        votes: bool,
    },
    /// Promotes a learner to a voter once it has caught up.
    Promote {
        /// The ID of the learner to promote.
        node: u64,
    },
    /// Removes a member. The node stops when it learns of its removal.
    Remove {
        /// The ID of the member to remove.
        node: u64,
    },
    /// Sets the election quorum. The commit quorum becomes the smallest size that intersects every
    /// election quorum.
    Quorum {
        /// The number of votes needed to elect a leader; 0 selects a majority for both quorums.
        election: u8,
    },
}

/// A member's role in the cluster configuration.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MemberRole {
    /// A voting member.
    Voter,
    /// A learner that becomes a voter once it has caught up.
    Joining,
    /// A non-voting member that replicates the log.
    Learner,
    /// A voter that stops voting when the current membership change commits.
    Leaving,
}

/// A member's status, as seen by the leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct MemberStatus {
    /// The member's replication state and progress.
    pub peer: PeerStatus,
    /// The member's peer address, as `host:port`; empty if it is set only in the nodes'
    /// configuration.
    pub peer_addr: String,
    /// The member's role in the cluster configuration.
    pub role: MemberRole,
    /// Whether the member may have lost acknowledged data, and so cannot vote until it has caught
    /// up.
    pub in_doubt: bool,
}

/// The cluster's membership, as seen by the leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Members {
    /// The leader's node ID.
    pub leader: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The number of votes needed to elect a leader.
    pub election_quorum: u8,
    /// The number of voters that must store an entry durably to commit it.
    pub commit_quorum: u8,
    /// All members, sorted by node ID.
    pub members: Vec<MemberStatus>,
    /// The IDs of the nodes that are waiting to be added, in ascending order.
    pub waiting: Vec<u64>,
}

impl MemberChange {
    pub(crate) fn encode_body(self, out: &mut BytesMut) {
        let (kind, node, flag) = match self {
            MemberChange::Add { node, votes } => (0, node, u8::from(votes)),
            MemberChange::Promote { node } => (1, node, 0),
            MemberChange::Remove { node } => (2, node, 0),
            MemberChange::Quorum { election } => (3, 0, election),
        };
        out.put_u8(kind);
        out.put_u64_le(node);
        out.put_u8(flag);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<MemberChange, DecodeError> {
        let (kind, node) = (reader.u8("change")?, reader.u64("node")?);
        if kind == 0 {
            return Ok(MemberChange::Add { node, votes: reader.bool("votes")? });
        }
        let number = reader.u8("election quorum")?;
        let bad = |field, value| Err(DecodeError::BadField { field, value });
        match (kind, node, number) {
            (1, node, 0) => Ok(MemberChange::Promote { node }),
            (2, node, 0) => Ok(MemberChange::Remove { node }),
            (3, 0, election) => Ok(MemberChange::Quorum { election }),
            (1 | 2, _, number) => bad("election quorum", u64::from(number)),
            (3, node, _) => bad("node", node),
            _ => bad("change", u64::from(kind)),
        }
    }
}

impl MemberRole {
    fn to_u8(self) -> u8 {
        match self {
            MemberRole::Voter => 0,
            MemberRole::Joining => 1,
            MemberRole::Learner => 2,
            MemberRole::Leaving => 3,
        }
    }

    fn read(reader: &mut Reader) -> Result<MemberRole, DecodeError> {
        match reader.u8("member role")? {
            0 => Ok(MemberRole::Voter),
            1 => Ok(MemberRole::Joining),
            2 => Ok(MemberRole::Learner),
            3 => Ok(MemberRole::Leaving),
            value => Err(DecodeError::BadField { field: "member role", value: u64::from(value) }),
        }
    }
}

impl MemberStatus {
    fn encode_body(&self, out: &mut BytesMut) {
        self.peer.encode_body(out);
        put_bytes(out, self.peer_addr.as_bytes());
        out.put_u8(self.role.to_u8());
        out.put_u8(u8::from(self.in_doubt));
    }

    fn read(reader: &mut Reader) -> Result<MemberStatus, DecodeError> {
        Ok(MemberStatus {
            peer: PeerStatus::read(reader)?,
            peer_addr: reader.text("peer address")?,
            role: MemberRole::read(reader)?,
            in_doubt: reader.bool("in_doubt")?,
        })
    }
}

impl Members {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.leader);
        out.put_u8(u8::from(self.changing));
        out.put_u8(self.election_quorum);
        out.put_u8(self.commit_quorum);
        put_list(out, &self.members, |out, member| member.encode_body(out));
        put_list(out, &self.waiting, |out, node| out.put_u64_le(*node));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Members, DecodeError> {
        let leader = reader.u64("leader")?;
        let changing = reader.bool("changing")?;
        let (election_quorum, commit_quorum) =
            (reader.u8("election quorum")?, reader.u8("commit quorum")?);
        let members = reader.list("member count", MemberStatus::read)?;
        let waiting = reader.list("waiting count", |reader| reader.u64("waiting node"))?;
        Ok(Members { leader, changing, election_quorum, commit_quorum, members, waiting })
    }
}
