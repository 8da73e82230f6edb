//! The core's output, and the status types that the caller can query.
#![expect(missing_docs, reason = "the field names are self-explanatory")]

use crate::{
    Batch, HardState, InstallId, Link, LoadId, LogIndex, Message, NodeId, ReadError, ReadToken,
    RecoveryId, SendId, SnapshotMeta, Term, WriteNumber,
};

/// Work for the caller, in one reusable buffer. No part has to wait for another part.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Ready {
    /// A write to submit to the log, in `Ready` order. Report its completion with
    /// [`Raft::wrote`](crate::Raft::wrote).
    pub write: Option<Write>,
    /// Messages to send immediately, in this order, without waiting for `write`.
    pub messages: Vec<Envelope>,
    /// Entries to apply in order, contiguous with those of the previous `Ready`. No more are handed
    /// out until the caller reports these with [`Raft::applied`](crate::Raft::applied).
    pub committed: Vec<Batch>,
    /// Completed read-index requests. Serve each read once the applied index reaches its read
    /// index.
    pub reads: Vec<ReadReady>,
    /// Entries to read from the log and pass to [`Raft::loaded`](crate::Raft::loaded).
    pub loads: Vec<Load>,
    /// Snapshot transfers to start or stop.
    pub snapshots: Vec<SnapshotOrder>,
    /// Notifications that the caller uses to complete waiting requests and to update metrics and
    /// logs. Safety never depends on them.
    pub events: Vec<Event>,
}

impl Ready {
    /// Empties every list and keeps its capacity.
    pub fn clear(&mut self) {
        self.write = None;
        self.messages.clear();
        self.committed.clear();
        self.reads.clear();
        self.loads.clear();
        self.snapshots.clear();
        self.events.clear();
    }
}

/// Whether [`Raft::ready`](crate::Raft::ready) must be called again.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum More {
    /// No work is left.
    No,
    /// Call again after handling this `Ready`.
    Yes,
}

/// One change to the persistent state. Its parts are ordered: hard state, reset, truncation,
/// batches. A crash may leave any prefix of these parts, and any subset of the repairs.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Write {
    pub number: WriteNumber,
    /// The new term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Discards the log and restarts it after this durable snapshot.
    pub reset: Option<SnapshotMeta>,
    /// Removes the entries from this index on. `batches` then start exactly at this index.
    pub truncate_from: Option<LogIndex>,
    /// Good copies of unreadable log entries, to be written in any order. Such a repair does not
    /// change the log's logical contents.
    pub repairs: Vec<Batch>,
    /// Entries to append.
    pub batches: Vec<Batch>,
}

/// A message with its destination.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Envelope {
    /// The receiver; never this node.
    pub to: NodeId,
    /// The connection to use. Drop the message if this connection is lost.
    pub link: Link,
    /// The priority class of the message.
    pub lane: Lane,
    pub message: Message,
}

/// A message's priority class, which keeps heartbeats and elections from queueing behind entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Lane {
    /// Small, time-critical messages: heartbeats, election messages and read-index requests, with
    /// their replies.
    Urgent,
    /// Appends, their replies, and snapshot offers.
    Bulk,
}

/// The result of one read-index request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ReadReady {
    pub token: ReadToken,
    /// The read index, or the reason why there is none. The read is linearizable once the state
    /// machine has applied this index.
    pub outcome: Result<LogIndex, ReadError>,
}

/// A request for entries that are no longer in memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Load {
    pub id: LoadId,
    pub first: LogIndex,
    pub last: LogIndex,
    /// Stop reading entries after this many payload bytes, but read at least one entry.
    pub bytes_max: u32,
}

/// A snapshot transfer for the caller to start or stop.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum SnapshotOrder {
    /// Send the newest durable snapshot to `peer`: announce it with
    /// [`Raft::snapshot_offered`](crate::Raft::snapshot_offered), stream it, and finish with
    /// [`Raft::snapshot_sent`](crate::Raft::snapshot_sent).
    Send { id: SendId, peer: NodeId, link: Link },
    /// The transfer is over: stop streaming and unpin the snapshot.
    StopSending { id: SendId },
    /// Receive a snapshot from the leader `from`; `send` identifies the transfer. Make the snapshot
    /// durable, load it, and then call [`Raft::snapshot_received`](crate::Raft::snapshot_received).
    /// Replaces an earlier install.
    Install {
        id: InstallId,
        meta: SnapshotMeta,
        from: NodeId,
        /// The ID that the sending leader gave to this snapshot transfer.
        send: SendId,
    },
    /// The leader changed or the snapshot is no longer needed: discard the received bytes.
    StopInstalling { id: InstallId },
}

/// A notification from the core, which the caller uses to complete waiting requests and to update
/// metrics and logs.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// This node's role, the term or the known leader changed.
    RoleChanged {
        role: RoleKind,
        term: Term,
        /// The leader of the current term, if known.
        leader: Option<NodeId>,
    },
    /// The leader has committed an entry of its own term, so reads and membership changes can
    /// proceed.
    LeaderReady { term: Term },
    /// The leader stepped down voluntarily.
    SteppedDown { term: Term, cause: StepDownCause },
    /// This node is no longer the leader. Its proposals from index `first` on may or may not
    /// commit.
    ProposalsLost {
        /// The first index that is not known to be committed.
        first: LogIndex,
    },
    /// The log was truncated, and other entries replace those from index `from` on.
    Truncated { from: LogIndex },
    /// Another membership is in force; see [`Raft::membership`](crate::Raft::membership).
    MembershipChanged,
    /// A leadership transfer failed. This node is still the leader, or has stepped down.
    TransferFailed { target: NodeId },
    /// A peer lost entries that it had acknowledged to this leader. It counts towards no quorum
    /// until it has recovered.
    PeerForgot {
        peer: NodeId,
        /// The last index that the peer had acknowledged.
        acknowledged: LogIndex,
        /// The index at which the peer's log now ends.
        last: LogIndex,
    },
    /// This node has finished recovering from possible data loss, and counts as a voter again.
    DoubtEnded { doubt: RecoveryId },
}

/// Why a leader stepped down voluntarily.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum StepDownCause {
    /// The disk made no progress on a pending write while the other voters' disks did, and none of
    /// those voters took over.
    DiskStalled,
    /// No quorum replied within three election timeouts.
    QuorumSilent,
    /// The leader is no longer a voter, and no other node took over.
    Removed,
    /// The leader's log has unreadable entries, and no other node took over.
    Damaged,
}

/// A node's Raft role, without the role-specific state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Collects pre-votes to find out whether it could win an election.
    PreCandidate,
    /// Collects votes.
    Candidate,
    /// Leads its term.
    Leader,
}

/// This node's view of one peer. A node that is not the leader only knows whether the peer is
/// connected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PeerStatus {
    pub id: NodeId,
    /// The last index known to be durable on the peer; 0 unless this node is the leader.
    pub match_index: LogIndex,
    /// The next entry to send to the peer; 0 unless this node is the leader.
    pub next_index: LogIndex,
    /// The last index that the peer reported, durable or not; 0 unless this node is the leader.
    pub last_index: LogIndex,
    /// The peer's replication state.
    pub state: PeerState,
    /// The bytes of entries sent to the peer and not yet acknowledged.
    pub inflight_bytes: u64,
    /// True if the peer is connected. On the leader, the peer must also have replied within the
    /// election timeout.
    pub active: bool,
    /// Whether the peer is recovering from possible data loss and so counts towards no quorum;
    /// `false` unless this node is the leader.
    pub is_in_doubt: bool,
    /// The bytes of entries for which the peer has space; 0 unless this node is the leader.
    pub credit_bytes: u32,
}

impl PeerStatus {
    /// Creates a status in which only the connection state, `is_up`, is known. Used for peers whose
    /// replication this node does not track.
    pub(crate) fn unknown(id: NodeId, is_up: bool) -> PeerStatus {
        PeerStatus {
            id,
            match_index: LogIndex(0),
            next_index: LogIndex(0),
            last_index: LogIndex(0),
            state: PeerState::Probe,
            inflight_bytes: 0,
            active: is_up,
            is_in_doubt: false,
            credit_bytes: 0,
        }
    }
}

/// How a leader replicates the log to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PeerState {
    /// The leader is searching for the last index at which the logs agree.
    Probe,
    /// The leader is pipelining entries.
    Replicate,
    /// The peer needs a snapshot.
    Snapshot,
}
