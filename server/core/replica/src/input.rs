//! The inputs and outputs of the replica's event loop.

use bytes::Bytes;
use engine::{Pin, ReadError, ValueRequest};
use protocol::{IfNotLeader, LeaderHint, MemberChange, NodeStatus, Response};
use raft::{Lane, Link, LogIndex, Micros, NodeId};
use state::Outcome;
use state::{ChangeSlice, Compaction, Results};
use support::availability::Availability;

use crate::latency::LatencyBreakdown;
use crate::membership::{ClusterView, JoinRequest, KnownNodes, MemberTable};
use crate::memory_limits::MemoryLimits;
use crate::peer_message::{LeaseTimer, LeaseTimerRequest, PeerMessage, Sender, SpaceNeed};
use crate::report::ReportTo;

/// Identifies a client connection within one run of this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// The destination of a reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReplyTo {
    /// The client connection.
    pub client: ClientId,
    /// The request ID that the connection assigned.
    pub request: u64,
    /// The request's arrival time, set by the replica; 0 if its latency is not measured.
    pub since: Micros,
}

impl ReplyTo {
    /// Creates the destination for the reply to `request`.
    pub fn new(client: ClientId, request: u64) -> ReplyTo {
        ReplyTo { client, request, since: Micros(0) }
    }

    /// Returns a copy with the arrival time set.
    pub(crate) fn arrived(self, since: Micros) -> ReplyTo {
        ReplyTo { since, ..self }
    }
}

/// Memory use that only the process around the replica can measure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemorySample {
    /// The node's limits, which follow those of its cgroup.
    pub limits: MemoryLimits,
    /// The resident size of the process; 0 if `/proc` cannot be read.
    pub resident_bytes: u64,
    /// The memory that is charged to requests and unread responses.
    pub request_bytes: u64,
    /// The current limit on `request_bytes`.
    pub request_bytes_max: u64,
    /// The memory that is charged to connections, watches and lock waiters.
    pub watch_bytes: u64,
    /// How much more memory the node's limit, its cgroup and the machine can spare; negative if one
    /// of them is short.
    pub spare_bytes: i64,
}

#[cfg(any(test, feature = "simulated"))]
impl MemorySample {
    /// Returns the sample of a node without clients, on a machine with memory to spare.
    pub fn idle(limits: MemoryLimits, resident_bytes: u64) -> MemorySample {
        MemorySample {
            limits,
            resident_bytes,
            request_bytes: 0,
            request_bytes_max: limits.request_bytes_max,
            watch_bytes: 0,
            spare_bytes: i64::MAX,
        }
    }
}

/// An input to the replica.
#[derive(Debug)]
pub enum Input {
    /// A client's command, already encoded and validated.
    Propose(Proposal),
    /// A linearizable read: answered with [`Answer::ReadNow`] once this node may serve it.
    Read(ReplyTo),
    /// A client is paging through an old revision, which must not be compacted yet.
    Scan {
        /// The revision being read.
        revision: u64,
    },
    /// A client waits for the purge of a large delete, which then ignores its rate limit.
    FinishPurge,
    /// A background [`Job`](crate::Job) has finished, and the next turn collects its result.
    JobFinished,
    /// Waits briefly for history that the node is still fetching, or writing to a run.
    AwaitHistory {
        /// The destination of the reply, which is [`Answer::ReadNow`] or an error.
        reply_to: ReplyTo,
        /// The first revision whose changes are needed.
        revision: u64,
    },
    /// Renews a session.
    KeepAlive {
        /// The destination of the reply.
        reply_to: ReplyTo,
        /// What to do if another node leads.
        if_not_leader: IfNotLeader,
        /// The session ID.
        session: u64,
    },
    /// Renews a session for a client that knows its password, but has yet to log in. The leader
    /// rejects such renewals once a TTL has passed since the last regular one. A follower forwards
    /// the request.
    ProvisionalKeepAlive {
        /// The destination of the reply.
        reply_to: ReplyTo,
        /// The session ID.
        session: u64,
    },
    /// Reads or renews the timer of a lease. A follower forwards the request to the leader.
    LeaseTimer {
        /// The destination of the reply, which is an [`Answer::LeaseTimer`].
        reply_to: ReplyTo,
        /// The request.
        request: LeaseTimerRequest,
    },
    /// Reads values from disk for a client request. The in-memory state holds only the disk
    /// locations of these values.
    Fetch {
        /// The destination of the reply.
        reply_to: ReplyTo,
        /// The values to read.
        wanted: Vec<ValueRequest>,
        /// Prevents the engine from reusing the log files that store the values. The caller must
        /// take the pin before it looks up the locations.
        pin: Pin,
    },
    /// Like [`Input::Fetch`], for a watch that reads the feed.
    FetchFeed {
        /// The destination of the reply.
        reply_to: ReplyTo,
        /// The run that the watch reads. It is replaced from a peer if the read fails.
        run: Box<ValueRequest>,
        /// The run itself, or some of its values.
        wanted: Vec<ValueRequest>,
        /// Prevents the engine from reusing the log files that store the values.
        pin: Pin,
    },
    /// A measurement of the process's and the system's memory.
    Memory(MemorySample),
    /// Requests this node's status.
    Status(ReplyTo),
    /// Requests this node's statistics.
    Figures(ReplyTo),
    /// Requests the full report for metrics and health checks.
    Report(ReportTo),
    /// A request to list the members, change them, or transfer leadership. Only the leader serves
    /// it.
    Members {
        /// The destination of the reply.
        reply_to: ReplyTo,
        /// The request.
        ask: MembersRequest,
        /// The peer addresses and joining nodes that the transport knows.
        nodes: KnownNodes,
    },
    /// An empty node asks to be admitted. Only a leader with a
    /// [`MemberPolicy`](crate::MemberPolicy) acts on it.
    Join(Box<JoinRequest>),
    /// A link to another member of the cluster was established.
    PeerUp {
        /// The peer's ID.
        peer: NodeId,
        /// The peer's incarnation: the random number that identifies its data directory.
        incarnation: u128,
        /// The cluster membership that the peer reported in its handshake.
        known: Option<ClusterView>,
        /// The new link.
        link: Link,
        /// The peer's client address.
        advertise: String,
    },
    /// A link was closed. Messages sent over it may be lost.
    PeerLost {
        /// The peer's ID.
        peer: NodeId,
        /// The closed link.
        link: Link,
    },
    /// A message from a peer.
    Peer {
        /// The sender.
        from: NodeId,
        /// The link that delivered the message.
        link: Link,
        /// The message.
        message: PeerMessage,
    },
    /// Part of a large message has arrived, which shows that its sender is alive.
    PeerPart {
        /// The sender.
        from: NodeId,
        /// The link that is delivering the message.
        link: Link,
    },
    /// Starts a clean shutdown: reject new requests, make queued writes durable, and stop.
    Stop,
}

impl Input {
    /// Whether the input belongs to an ordinary request, so that it gives the maintenance no work.
    pub(crate) fn is_on_request_path(&self) -> bool {
        if let Input::Peer { message, .. } = self {
            return matches!(
                message,
                PeerMessage::Raft(_) | PeerMessage::Relay { .. } | PeerMessage::Relayed { .. }
            );
        }
        matches!(self, Input::Propose(_) | Input::Read(_) | Input::KeepAlive { .. })
    }
}

/// An operator's request to list or change the members, or to transfer leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembersRequest {
    /// Lists the members.
    List,
    /// Lists the members; a node that is not the leader forwards the request to the leader.
    ListViaLeader,
    /// Changes the membership.
    Change(MemberChange),
    /// Changes the membership; a node that is not the leader forwards the request to the leader.
    /// Only removals and promotions can be forwarded, because they need no peer addresses.
    ChangeViaLeader(MemberChange),
    /// Transfers leadership, to the given node if there is one.
    Transfer(Option<u64>),
    /// Reports which members and links work, according to answers that are newer than the request.
    Survey,
}

/// A command to append to the log.
#[derive(Debug)]
pub struct Proposal {
    /// The destination of the reply.
    pub reply_to: ReplyTo,
    /// What to do if another node leads.
    pub if_not_leader: IfNotLeader,
    /// The command, encoded by `encode_command`.
    pub command: Bytes,
    /// Whether the command needs disk space.
    pub room: SpaceNeed,
    /// Set for a lock acquire that may wait.
    pub wait: Option<AcquireWait>,
    /// The minimum feature level (cluster-wide format version) that the command needs.
    pub level: u16,
    /// The client whose share of the queue and of the headroom the command uses; 0 for the node's
    /// own commands.
    pub party: u64,
}

impl Proposal {
    /// What a waiting command costs in addition to its bytes: memory, and work that does not depend
    /// on its size.
    pub const OVERHEAD_BYTES: usize = 256;

    /// Returns the client to which a full leader charges the command, if there is one.
    pub(crate) fn sender(&self) -> Option<Sender> {
        let sender = Sender { party: self.party, connection: self.reply_to.client.0 };
        (self.party != 0 && self.room == SpaceNeed::Needs).then_some(sender)
    }
}

/// How long a lock acquire may stay in the lock's queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcquireWait {
    /// The session that acquires the lock.
    pub session: u64,
    /// The request's sequence number within the session.
    pub sequence: u64,
    /// The lock's name.
    pub name: Bytes,
    /// The timeout in milliseconds; `None` waits forever.
    pub wait_ms: Option<u64>,
}

/// A reply from the replica to a connection.
#[derive(Debug)]
pub enum Answer {
    /// The command was applied.
    Outcome(Outcome),
    /// A write to znodes has succeeded, and has results. This replaces its outcome.
    Written {
        /// The store's revision after the write.
        revision: u64,
        /// The results of its operations.
        results: Results,
    },
    /// The connection may now serve this linearizable read from the local state.
    ReadNow,
    /// The session was renewed.
    Alive {
        /// The session's TTL in milliseconds, counted from when the request was sent.
        ttl_ms: u64,
    },
    /// The timer of a lease, or `None` if there is no such lease.
    LeaseTimer(Option<LeaseTimer>),
    /// The fetched values, in request order.
    Values(Vec<Result<Bytes, ReadError>>),
    /// The latency breakdown of a slow request. The request's actual reply follows as a separate
    /// answer.
    Took(LatencyBreakdown),
    /// This node's status.
    Status(Box<NodeStatus>),
    /// A response to pass to the client unchanged.
    Reply(Box<Response>),
    /// The request failed.
    Error(protocol::Error),
}

/// A change in the replica that concerns all connections.
#[derive(Debug)]
pub enum Notice {
    /// The replica has applied entries or installed a snapshot.
    Applied,
    /// The Raft term has changed.
    Term(u64),
    /// A compaction is about to be applied. The state is locked for writing during this notice.
    Compacting {
        /// Whether the compaction is automatic or was requested by a client.
        compaction: Compaction,
        /// The changes after [`Outbox::matched_revision`]. Waiting watches still need them, and the
        /// compaction may remove them from the state.
        changes: ChangeSlice,
    },
    /// The node's availability has changed, or a leaderless node now counts as partitioned.
    Availability(AvailabilityReport),
    /// The node will stop, but serves until [`Outbox::are_clients_drained`] or a timeout. Front
    /// ends should send their clients to other nodes.
    DrainClients,
}

/// The node's availability, with the details that decide which clients must leave.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AvailabilityReport {
    /// What the node can do for its clients.
    pub availability: Availability,
    /// Whether the node is leaderless, although the other voters may well have a leader.
    pub is_partitioned: bool,
    /// While the node is leaderless, the error that tells a client why.
    pub no_leader: Option<protocol::Error>,
}

/// The replica's output side: messages to peers and replies to clients. No method blocks; flow
/// control bounds each peer's and client's queue.
pub trait Outbox {
    /// Queues a message for a peer. The message is dropped if `link` is closed.
    fn send(&mut self, to: NodeId, link: Link, lane: Lane, message: PeerMessage);
    /// Closes a link, for example because the peer violated the protocol.
    fn close(&mut self, peer: NodeId, link: Link);
    /// Queues a reply. The reply is dropped if the client has disconnected.
    fn answer(&mut self, to: ReplyTo, answer: Answer);
    /// The threshold for slow requests, in microseconds. The replica sends [`Answer::Took`] before
    /// the reply to a slow request.
    fn slow_us(&self) -> u64 {
        u64::MAX
    }
    /// Reports that the known leader or its client address changed.
    fn leader(&mut self, leader: Option<LeaderHint>);
    /// Reports the cluster membership to the peer transport. `roster` is the newest applied
    /// membership, as of `index`. `in_force` is the newest membership in the log, which may be
    /// uncommitted.
    fn members(&mut self, index: LogIndex, roster: &MemberTable, in_force: MemberTable);
    /// Passes a notice to the service layer at once, without waiting for a flush.
    fn notify(&mut self, _notice: Notice) {}
    /// The revision up to which the service layer, which serves client connections, has checked
    /// changes against the waiting watches. `None` if no watch is waiting.
    fn matched_revision(&self) -> Option<u64> {
        None
    }
    /// Whether every connection has done its part after [`Notice::DrainClients`].
    fn are_clients_drained(&self) -> bool {
        true
    }
    /// Wakes the peers and clients for which output was queued.
    fn flush(&mut self);
}
