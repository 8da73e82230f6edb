//! Errors for rejected inputs.
#![expect(missing_docs, reason = "the field names are self-explanatory")]

use thiserror::Error;

use crate::{LogIndex, NodeId, Term};

/// The stored state or the configuration is invalid. The caller must not start the node.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// The log does not continue where the snapshot ends.
    #[error("the log starts at index {first}, but the snapshot ends at index {snapshot}")]
    Gap { first: LogIndex, snapshot: LogIndex },
    /// A log entry has a term above the stored current term, or the log's terms decrease.
    #[error("entry {index} has term {term}, which is inconsistent with the stored terms")]
    TermOutOfOrder { index: LogIndex, term: Term },
    /// The log ends before the snapshot does; such a log must be dropped before recovery.
    #[error("the log ends at index {last}, before the snapshot at index {snapshot}")]
    EndsBelowSnapshot { last: LogIndex, snapshot: LogIndex },
    /// The log and the snapshot hold different entries at the snapshot's last index.
    #[error("the log contradicts the snapshot at entry {index}")]
    ContradictsSnapshot { index: LogIndex },
    /// The applied index is beyond the log or before the snapshot.
    #[error(
        "entry {applied} is applied, but the log ends at index {last} and the snapshot at index {snapshot}"
    )]
    Applied { applied: LogIndex, last: LogIndex, snapshot: LogIndex },
    /// `Stored::terms` and `Stored::last_index` do not describe a contiguous log.
    #[error("the stored term runs are invalid: {0}")]
    Runs(&'static str),
    /// A stored membership is invalid.
    #[error("the stored membership is invalid: {0}")]
    Membership(&'static str),
    /// The list of unreadable entries (`Stored::faulty`) is inconsistent with the log.
    #[error("the stored list of corrupt entries does not match the log")]
    Faulty,
    /// A limit of the configuration is out of range.
    #[error("invalid configuration: {0}")]
    Config(&'static str),
}

/// A message violates the protocol or this node's limits. The caller must close the connection.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum StepError {
    /// The entries of an append are not contiguous.
    #[error("the append after entry {prev} is not contiguous or has decreasing terms")]
    NotContiguous { prev: LogIndex },
    /// Two leaders claim one term.
    #[error("node {from} and node {leader} both claim to be the leader of term {term}")]
    TwoLeaders { from: NodeId, leader: NodeId, term: Term },
    /// The message would replace an entry that is known to be committed.
    #[error("an append replaces committed entry {index}")]
    ReplacesCommitted { index: LogIndex },
    /// The message contradicts an earlier message from the same leader in the same term.
    #[error("an append replaces entry {index}, which the leader already sent in this term")]
    ReplacesMatched { index: LogIndex },
    /// The message conflicts with an entry in this node's log, although that entry is known to
    /// match the sender's log.
    #[error("an append's previous entry {index} conflicts with the entry that is known to match")]
    ContradictsMatched { index: LogIndex },
    /// An entry exceeds this node's size limit, because the sender has a higher one.
    #[error("an append contains an entry of {bytes} bytes, above this node's limit of {bytes_max}")]
    TooLarge { bytes: u32, bytes_max: u32 },
    /// A term or index is impossibly large, or a snapshot has a newer term than its sender.
    #[error("node {from} sent a term or an index that is out of range")]
    OutOfRange { from: NodeId },
    /// A heartbeat reply echoes a round number or send time that this node has not sent yet.
    #[error("node {from} responded to a read round that has not started")]
    UnknownRound { from: NodeId },
    /// A snapshot's membership differs from the log's membership at the same entry.
    #[error(
        "the membership in the snapshot from node {from} differs from the membership in the log"
    )]
    OtherMembership { from: NodeId },
    /// An entry's payload is invalid for its kind, or a snapshot's membership is invalid.
    #[error("the payload of entry {index} is invalid for its entry kind")]
    Malformed { index: LogIndex },
    /// A peer acknowledged entries that do not exist.
    #[error("node {from} acknowledged index {index}, which is beyond the last index")]
    AcknowledgesUnknown { from: NodeId, index: LogIndex },
}

/// Why a proposal was rejected. A rejected proposal never takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the leader; retry at the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Too many bytes are uncommitted; retry later.
    #[error("{uncommitted_bytes} bytes are not committed yet")]
    Full { uncommitted_bytes: u64 },
    /// The payload exceeds the entry size limit; do not retry.
    #[error("a payload of {bytes} bytes is above the limit of {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    /// A leadership transfer is in progress; retry at the target shortly.
    #[error("a leadership transfer to node {target} is in progress")]
    Transferring { target: NodeId },
    /// Another membership change is not committed yet; retry after it commits.
    #[error("another membership change is in progress")]
    ChangePending,
    /// The leader has not committed an entry of its own term yet; retry shortly.
    #[error("the leader was just elected and is not ready yet")]
    NotReady,
    /// The proposed membership is invalid.
    #[error("the new membership is invalid: {0}")]
    Membership(&'static str),
}

/// Why a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This node is not the leader; retry at the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// The target is not one of the other voters.
    #[error("node {target} is not one of the other voters")]
    NotEligible { target: NodeId },
    /// The transfer target is unreachable, or is recovering from data loss; retry shortly.
    #[error("node {target} is unreachable or cannot vote yet")]
    Unheard { target: NodeId },
    /// There is no other voter.
    #[error("there is no other voter")]
    Alone,
    /// No other voter is reachable; retry shortly.
    #[error("no other voter is reachable")]
    Nobody,
    /// Another transfer is in progress.
    #[error("a leadership transfer to node {target} is already in progress")]
    Pending { target: NodeId },
}

/// Why a read did not get a read index.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node cannot serve the read; retry at the leader.
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Too many reads are pending; retry later.
    #[error("too many pending reads")]
    Full,
    /// The leader did not reply to this follower; retry, possibly at another node.
    #[error("the leader did not respond")]
    Unanswered,
}
