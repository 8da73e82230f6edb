//! The input of the service interface.

use protocol::{
    BulkRequest, Expect, IfNotLeader, ImportChange, LogRequest, Request, StreamRequest, Tally,
    Watch, kind,
};

use crate::api::kv::KvOp;
use crate::api::lease::LeaseOp;
use crate::api::topics::TopicOp;
use crate::api::watch_policy::WatchPolicy;

/// The estimated memory of an operation in flight, excluding its keys and values.
pub(crate) const OP_BYTES: u64 = 256;

/// An operation that a front end submits under an ID of its choice.
///
/// The ID must differ from those of the connection's unanswered operations and open watch streams.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Op {
    /// A read, a write, or a session, lock or cluster request. It gets exactly one reply.
    ///
    /// [`Request::Watch`] is a long poll, whose reply is one page of events.
    Request(Request),
    /// A request for logs, whose result is an [`OpResult::Log`](crate::OpResult::Log).
    Log(LogRequest),
    /// Opens a watch stream, whose ID is the ID of this operation. Pages of events follow until the
    /// stream is canceled or fails.
    Watch(Watch, WatchPolicy),
    /// Ends a watch stream, if it is open.
    CancelWatch {
        /// The ID of the stream.
        stream: u64,
    },
    /// Requests a watch progress report. The reply is a revision up to which all previously opened
    /// watch streams of this connection have delivered their events.
    Progress(WatchPolicy),
    /// A request of a backup or import tool, whose result is an
    /// [`OpResult::Bulk`](crate::OpResult::Bulk).
    Bulk(BulkRequest),
    /// A lease operation, whose result is an [`OpResult::Lease`](crate::OpResult::Lease).
    Lease(LeaseOp),
    /// Hides the history before a revision from watches and reads of the etcd API. The leader
    /// compacts the hidden history once no backup or consumer needs it. The reply is
    /// [`Response::Compacted`](protocol::Response::Compacted). Requires administrator permissions.
    HideHistory {
        /// The oldest revision that stays visible. Must be higher than the revision of every
        /// earlier `HideHistory` operation.
        revision: u64,
    },
    /// A key-value operation with a complete result. It gets one
    /// [`OpResult::Kv`](crate::OpResult::Kv) or an error.
    Kv(KvOp),
    /// An operation on partitions, whose result is an [`OpResult::Topic`](crate::OpResult::Topic).
    Topic(TopicOp),
}

/// The connection has reached a limit on operations in flight or on unread output. The operation
/// was not submitted; consume output first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the connection has too many operations in flight or too much unread output")]
pub struct Busy;

/// The ID, size and forwarding policy of an operation, which a protocol front end takes from its
/// own framing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Envelope {
    /// The ID under which the operation is answered.
    pub(crate) id: u64,
    /// The size of the request, which counts against the connection's limits until the reply.
    pub(crate) bytes: u64,
    /// Whether a follower forwards the operation to the leader or rejects it.
    pub(crate) if_not_leader: IfNotLeader,
}

impl Op {
    /// The native frame type, by which metrics and logs classify the operation.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Op::Request(request) => request.kind(),
            Op::Log(request) => request.kind(),
            Op::Watch(..) => kind::WATCH_OPEN,
            Op::HideHistory { .. } => kind::COMPACT,
            Op::CancelWatch { .. } => kind::WATCH_CANCEL,
            Op::Bulk(request) => request.kind(),
            Op::Lease(op) => op.kind(),
            Op::Progress(_) => kind::WATCH_PROGRESS,
            Op::Kv(op) => op.kind(),
            Op::Topic(op) => op.kind(),
        }
    }

    /// Estimates the memory that the operation holds while it is in flight.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        #[expect(clippy::wildcard_enum_match_arm, reason = "other requests carry no value")]
        let payload = match self {
            Op::Request(Request::Put { key, value, .. }) => key.len() + value.len(),
            Op::Request(Request::CompareAndSet { key, expect, value, .. }) => {
                let expected = if let Expect::Value(value) = expect { value.len() } else { 0 };
                key.len() + expected + value.as_ref().map_or(0, bytes::Bytes::len)
            }
            Op::Request(Request::Transaction { operations, .. }) => Tally::of(operations).bytes,
            Op::Watch(Watch { range, .. }, _) => {
                range.start.len() + range.end.as_ref().map_or(0, bytes::Bytes::len)
            }
            Op::Log(LogRequest::Write(write)) => {
                Tally::of(&write.operations).bytes + write.batch_bytes()
            }
            Op::Kv(op) => op.payload_bytes(),
            Op::Topic(op) => op.payload_bytes(),
            Op::Bulk(BulkRequest::ImportTree { command }) => command.len(),
            Op::Bulk(BulkRequest::Import(batch)) => {
                batch.changes.iter().map(ImportChange::bytes).sum()
            }
            _ => 0,
        };
        OP_BYTES + payload as u64
    }
}

impl From<Request> for Op {
    fn from(request: Request) -> Op {
        Op::Request(request)
    }
}

impl From<LeaseOp> for Op {
    fn from(op: LeaseOp) -> Op {
        Op::Lease(op)
    }
}

impl From<KvOp> for Op {
    fn from(op: KvOp) -> Op {
        Op::Kv(op)
    }
}

impl From<BulkRequest> for Op {
    fn from(request: BulkRequest) -> Op {
        Op::Bulk(request)
    }
}

impl From<StreamRequest> for Op {
    fn from(request: StreamRequest) -> Op {
        match request {
            StreamRequest::Open(watch) => Op::Watch(watch, WatchPolicy::Native),
            StreamRequest::Cancel { stream } => Op::CancelWatch { stream },
            StreamRequest::Progress => Op::Progress(WatchPolicy::Native),
            _ => unreachable!("the protocol crate of this release has no other stream request"),
        }
    }
}
