//! The peer protocol: messages between nodes and their encoding.
//!
//! This module defines the messages. `framing` defines frames and version negotiation, and `codec`
//! the body of each message.

use bytes::Bytes;
use protocol::ChangePosition;
use raft::{Batch, LogIndex, Message, NodeId, Round, SendId, Term};

use crate::membership::{ClusterView, Member};

mod codec;
mod fields;
mod forward;
mod framing;
mod health;
mod probe;
#[cfg(test)]
mod tests;

pub(crate) use self::codec::decode_snapshot_meta;
pub use self::codec::encode_snapshot_meta;
pub use self::forward::{Forward, ForwardReply, LeaseTimer, LeaseTimerRequest, Sender, SpaceNeed};
pub(crate) use self::framing::INCOMPATIBLE_HINT;
pub(crate) use self::framing::decode_with_probes;
#[cfg(feature = "simulated")]
pub(crate) use self::framing::encode_frame;
pub use self::framing::{
    BODY_BYTES_MAX, COPIED_BYTES_MAX, HELLO_BYTES_MAX, KEEP_ALIVE_AFTER, PEER_VERSION, Parts,
    PeerFrameError, Versions, decode, encode, encode_into, encode_probe, encode_refusal,
    keep_alive,
};
pub use self::health::Health;
pub use self::probe::{Probe, Release};

/// One message between two nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerMessage {
    /// Opens a link. Both nodes send one.
    Hello(Hello),
    /// Rejects a link.
    Refused {
        /// The reason, for the operator.
        reason: String,
    },
    /// A Raft message.
    Raft(Message),
    /// Starts a stream of snapshot chunks, or acknowledges its chunks.
    SnapshotAck {
        /// The ID of the snapshot transfer.
        send: SendId,
        /// The offset up to which the receiver has the snapshot.
        offset: u64,
        /// The receiver's revision. The sender may omit the current values written up to it.
        reuse_upto: u64,
    },
    /// Starts a stream of history pages, or acknowledges its pages.
    HistoryPull {
        /// The ID of the stream, chosen by the requester.
        id: u64,
        /// The stream has the revisions below this one, newest first.
        before: u64,
        /// The bytes of the stream that the requester has processed.
        received: u64,
    },
    /// A page of history.
    HistoryPage {
        /// The ID of the stream.
        id: u64,
        /// Whether the sender has the whole retained history on its disk.
        is_complete: bool,
        /// The changes; empty at the end of the stream.
        bytes: Bytes,
    },
    /// Requests the first changes of a gap in the feed.
    FeedPull {
        /// The ID of the request.
        id: u64,
        /// The start of the gap.
        after: ChangePosition,
        /// The end of the gap.
        until: ChangePosition,
    },
    /// The reply to a `FeedPull`.
    FeedRun {
        /// The ID of the request.
        id: u64,
        /// The sender lacks the changes from the start of the gap to this position.
        held_from: ChangePosition,
        /// A run that embeds its values; empty if the sender cannot supply one now.
        bytes: Bytes,
    },
    /// Asks the leader whether the sender may discard its data for a snapshot.
    DiscardRequest,
    /// Grants a `DiscardRequest`; a refusal is not sent.
    DiscardPermit {
        /// About how much space the snapshot needs.
        snapshot_bytes: u64,
    },
    /// A chunk of a snapshot, in response to `SnapshotAck`.
    SnapshotChunk {
        /// The ID of the snapshot transfer.
        send: SendId,
        /// Byte offset of the chunk in the snapshot.
        offset: u64,
        /// Size of the whole snapshot, in bytes.
        total: u64,
        /// The chunk's data.
        bytes: Bytes,
    },
    /// The sender aborted the snapshot transfer. The receiver waits for another offer.
    SnapshotGone {
        /// The ID of the snapshot transfer.
        send: SendId,
    },
    /// Requests a value that is unreadable on the sender's disk.
    ValuePull {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The value's key.
        key: Bytes,
        /// The revision that wrote the value.
        revision: u64,
    },
    /// The response to `ValuePull`.
    Value {
        /// The request ID.
        id: u64,
        /// The value, or `None` if the sender does not have it or cannot read it.
        value: Option<Bytes>,
    },
    /// A response to `ValuePull` that asks the requester to retry. The responding node is busy, or
    /// has not applied the revision yet.
    ValueLater {
        /// The request ID.
        id: u64,
    },
    /// Requests entries that are corrupt in the sender's log.
    EntriesPull {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The term of all requested entries.
        term: Term,
        /// Index of the first requested entry.
        first: LogIndex,
        /// Index of the last requested entry.
        last: LogIndex,
    },
    /// The response to `EntriesPull`.
    Entries {
        /// The request ID.
        id: u64,
        /// The requested entries, starting at the first. The list ends early if the sender lacks an
        /// entry or has it with a different term. It may be empty.
        batches: Vec<Batch>,
    },
    /// Announces feature levels (cluster-wide format versions). A node that never sends this
    /// message supports only the first level.
    Levels {
        /// The feature level that is currently in effect in the sender's state machine.
        state: u16,
        /// The highest feature level that the sender supports.
        supported: u16,
    },
    /// The hash of the sender's state machine after it applied a given entry. Members compare these
    /// hashes to detect divergence. The leader picks the entry, and every member then sends its
    /// hash to all others.
    StateHash {
        /// Index of the entry after which the state was hashed. Index 0 retracts all hashes that
        /// the sender has sent.
        index: LogIndex,
        /// The state hash.
        hash: u128,
    },
    /// Tells the leader whether the sender could serve clients as the leader. A follower with a
    /// priority repeats this message.
    Readiness {
        /// Whether the sender is serving, has memory for new data, and is not about to stop.
        can_lead: bool,
    },
    /// Reports the sender's conditions and broken links when they change.
    Health(Health),
    /// Reports the sender's clocks, on a new link and every second. Since version 8.
    Clock(ClockReport),
    /// Tests a link between two of the leader's peers. Since version 8.
    LinkProbe(LinkProbe),
    /// Reports the sender's memory, on a new link and when it changes. Since version 8.
    Memory(MemoryReport),
    /// Forwards a client request to the leader.
    Relay {
        /// The request ID, chosen by the sender.
        id: u64,
        /// The forwarded request.
        relay: Forward,
    },
    /// The leader's response to a forwarded request.
    Relayed {
        /// The request ID. A rejection with the highest ID and the code `ShuttingDown` covers all
        /// unanswered and all later requests on the link.
        id: u64,
        /// The response.
        relayed: ForwardReply,
    },
}

/// The clocks of a node, in Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReport {
    /// The node's wall clock.
    pub wall_ms: u64,
    /// The cluster time as the node knows it; 0 if it knows none.
    pub cluster_ms: u64,
}

/// A probe that travels from the leader to the node `via`, from there to each other peer, and back
/// to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkProbe {
    /// The node that has sent the probe first.
    pub leader: NodeId,
    /// The leader's term.
    pub term: Term,
    /// The round of the leader's roll call.
    pub round: Round,
    /// The first receiver.
    pub via: NodeId,
}

/// The estimated size of a node's state, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryReport {
    /// The current size.
    pub used_bytes: u64,
    /// The size at which the node's memory is full.
    pub bytes_max: u64,
}

/// The handshake message: the sender's identity and its view of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender.
    pub from: Member,
    /// The node that the sender expects to reach.
    pub to: NodeId,
    /// The sender's client address.
    pub advertise: String,
    /// The sender's peer address.
    pub address: String,
    /// Whether the sender is waiting to join a cluster.
    pub joins: bool,
    /// Whether the sender encrypts its data directory. Releases before 0.2.0 never report that.
    pub is_encrypted: bool,
    /// The sender's view of the cluster: its initial members and its newest committed membership.
    /// `None` if the sender is not a member yet.
    pub known: Option<ClusterView>,
}
