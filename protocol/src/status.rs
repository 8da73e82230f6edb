//! Node status.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::error::LeaderHint;

/// The node's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    /// The node follows a leader or is waiting for one.
    Follower,
    /// The node is requesting votes or pre-votes.
    Candidate,
    /// The node is the leader.
    Leader,
}

/// The leader's replication state for the peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PeerState {
    /// Unknown, because the responding node is not the leader.
    Unknown,
    /// The leader is probing for the end of the peer's log.
    Probe,
    /// The leader streams entries.
    Replicate,
    /// The leader sends a snapshot.
    Snapshot,
}

/// A peer's status, as seen by the responding node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PeerStatus {
    /// The peer's node ID.
    pub node: u64,
    /// The peer's advertised client address, as `host:port`; empty until the peer has announced it.
    pub addr: String,
    /// The highest log index known to be durable on the peer; 0 if the responding node is not the
    /// leader.
    pub match_index: u64,
    /// The peer's replication lag, in entries; 0 if the responding node is not the leader.
    pub lag_entries: u64,
    /// The leader's replication state for the peer.
    pub state: PeerState,
    /// Whether the responding node is connected to the peer.
    pub connected: bool,
}

/// The status of the node's storage.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct DiskStatus {
    /// The I/O backend: `uring`, `syscall` or `simulated`.
    pub backend: String,
    /// Whether writes bypass the page cache.
    pub direct: bool,
    /// The number of times the node has detected corruption in its files since it started. Repeated
    /// detections of the same corruption are all counted.
    pub damaged: u64,
}

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NodeStatus {
    /// The node ID.
    pub node: u64,
    /// The cluster ID.
    pub cluster_id: u128,
    /// The node's release version.
    pub version: String,
    /// The node's Raft role.
    pub role: Role,
    /// The node's current Raft term.
    pub term: u64,
    /// The current leader, if known. It may be the responding node.
    pub leader: Option<LeaderHint>,
    /// The highest log index that the node knows to be committed.
    pub commit_index: u64,
    /// The highest log index that the node has applied.
    pub applied_index: u64,
    /// The index of the last entry in the node's log.
    pub last_index: u64,
    /// The highest log index that is durable on the node's disk.
    pub durable_index: u64,
    /// The store's revision at the applied index.
    pub revision: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of held locks.
    pub locks: u64,
    /// The number of client connections.
    pub connections: u64,
    /// The status of the node's storage.
    pub disk: DiskStatus,
    /// The node's peers, sorted by node ID.
    pub peers: Vec<PeerStatus>,
}

impl NodeStatus {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node);
        out.put_u128_le(self.cluster_id);
        put_bytes(out, self.version.as_bytes());
        out.put_u8(self.role.to_u8());
        out.put_u64_le(self.term);
        put_optional(out, self.leader.as_ref(), |out, leader| {
            leader.encode_body(out);
        });
        for counter in [
            self.commit_index,
            self.applied_index,
            self.last_index,
            self.durable_index,
            self.revision,
            self.keys,
            self.sessions,
            self.locks,
            self.connections,
        ] {
            out.put_u64_le(counter);
        }
        put_bytes(out, self.disk.backend.as_bytes());
        out.put_u8(u8::from(self.disk.direct));
        out.put_u64_le(self.disk.damaged);
        put_list(out, &self.peers, |out, peer| peer.encode_body(out));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<NodeStatus, DecodeError> {
        Ok(NodeStatus {
            node: reader.u64("node")?,
            cluster_id: reader.u128("cluster_id")?,
            version: reader.text("version")?,
            role: Role::read(reader)?,
            term: reader.u64("term")?,
            leader: reader.optional("leader", LeaderHint::read)?,
            commit_index: reader.u64("commit_index")?,
            applied_index: reader.u64("applied_index")?,
            last_index: reader.u64("last_index")?,
            durable_index: reader.u64("durable_index")?,
            revision: reader.u64("revision")?,
            keys: reader.u64("keys")?,
            sessions: reader.u64("sessions")?,
            locks: reader.u64("locks")?,
            connections: reader.u64("connections")?,
            disk: DiskStatus {
                backend: reader.text("disk backend")?,
                direct: reader.bool("disk direct")?,
                damaged: reader.u64("disk damaged")?,
            },
            peers: reader.list("peer count", PeerStatus::read)?,
        })
    }
}

impl PeerStatus {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node);
        put_bytes(out, self.addr.as_bytes());
        out.put_u64_le(self.match_index);
        out.put_u64_le(self.lag_entries);
        out.put_u8(self.state.to_u8());
        out.put_u8(u8::from(self.connected));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<PeerStatus, DecodeError> {
        Ok(PeerStatus {
            node: reader.u64("peer node")?,
            addr: reader.text("peer address")?,
            match_index: reader.u64("match_index")?,
            lag_entries: reader.u64("lag_entries")?,
            state: PeerState::read(reader)?,
            connected: reader.bool("connected")?,
        })
    }
}

impl Role {
    fn to_u8(self) -> u8 {
        match self {
            Role::Follower => 0,
            Role::Candidate => 1,
            Role::Leader => 2,
        }
    }

    fn read(reader: &mut Reader) -> Result<Role, DecodeError> {
        match reader.u8("role")? {
            0 => Ok(Role::Follower),
            1 => Ok(Role::Candidate),
            2 => Ok(Role::Leader),
            value => Err(DecodeError::BadField { field: "role", value: u64::from(value) }),
        }
    }
}

impl PeerState {
    fn to_u8(self) -> u8 {
        match self {
            PeerState::Unknown => 0,
            PeerState::Probe => 1,
            PeerState::Replicate => 2,
            PeerState::Snapshot => 3,
        }
    }

    fn read(reader: &mut Reader) -> Result<PeerState, DecodeError> {
        match reader.u8("peer state")? {
            0 => Ok(PeerState::Unknown),
            1 => Ok(PeerState::Probe),
            2 => Ok(PeerState::Replicate),
            3 => Ok(PeerState::Snapshot),
            value => Err(DecodeError::BadField { field: "peer state", value: u64::from(value) }),
        }
    }
}
