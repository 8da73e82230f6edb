//! What goes into the loop and what comes out of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Pin, ReadError, Wanted};
use protocol::{
    Certainty, ChangePosition, IfNotLeader, KeyRange, LeaderHint, MemberChange, NodeStatus,
    Response, Watch,
};
use raft::{Lane, Link, LogIndex, Micros, NodeId};
use tokio::sync::oneshot;

use super::answers::shutting_down;
use super::values::Purpose;
use super::{Replica, ReportTo, Stop, Took};
use crate::founding::Known;
use crate::identity::Member;
use crate::peer_message::PeerMessage;
use crate::roster::{Card, Roster};
use crate::state_machine::Outcome;

/// One client connection of this node's run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// Where an answer goes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReplyTo {
    /// The connection.
    pub client: ClientId,
    /// The request's number on that connection, or whatever the connection made of it.
    pub request: u64,
    /// When it had arrived, on the replica's clock, which sets that; 0 for what nobody measures.
    pub since: Micros,
}

impl ReplyTo {
    /// To this request.
    pub fn new(client: ClientId, request: u64) -> ReplyTo {
        ReplyTo { client, request, since: Micros(0) }
    }

    /// The same, arrived then.
    pub(super) fn arrived(self, since: Micros) -> ReplyTo {
        ReplyTo { since, ..self }
    }
}

/// What the loop is told.
#[derive(Debug)]
pub enum Input {
    /// A client's command, encoded and checked.
    Propose(Proposal),
    /// A linearizable read: answered with [`Answer::ReadNow`] once this node may serve it.
    Read(ReplyTo),
    /// A client reads the state as it was at this revision, and may go on to do so.
    Scan {
        /// The revision.
        revision: u64,
    },
    /// A client waits for a change of these keys: answered with [`Answer::ReadOn`],
    /// [`Answer::Waited`] or [`Answer::Progress`].
    Watch {
        /// Where the answer goes.
        reply_to: ReplyTo,
        /// Which keys, and the position that the client knows.
        watch: Box<Watch>,
        /// The keys have not changed between the client's position and this one.
        after: ChangePosition,
    },
    /// A session's owner is alive.
    KeepAlive {
        /// Where the answer goes.
        reply_to: ReplyTo,
        /// What to do if another node leads.
        if_not_leader: IfNotLeader,
        /// Which session.
        session: u64,
    },
    /// Values that a confirmed read found in the state and not in memory.
    Fetch {
        /// Where the answer goes.
        reply_to: ReplyTo,
        /// Which values.
        wanted: Vec<Wanted>,
        /// Older than the look at the state that found their locations.
        pin: Pin,
    },
    /// What is this node doing?
    Status(ReplyTo),
    /// What does it count?
    Figures(ReplyTo),
    /// How is this node, and everything that it counts?
    Report(ReportTo),
    /// Which keys are watched here, and by how many?
    Watches(oneshot::Sender<Vec<(KeyRange, usize)>>),
    /// About the members; for the leader.
    Members {
        /// Where the answer goes.
        reply_to: ReplyTo,
        /// What is wanted.
        ask: MembersAsk,
        /// What the links know.
        nodes: Nodes,
    },
    /// A link to a peer is up; both are founded members of one cluster.
    PeerUp {
        /// The peer.
        peer: NodeId,
        /// Of its data directory.
        incarnation: u128,
        /// What it said of the cluster.
        known: Option<Known>,
        /// The link.
        link: Link,
        /// Where the peer's clients reach it.
        advertise: String,
    },
    /// The link is gone; what was sent over it may be lost.
    PeerLost {
        /// The peer.
        peer: NodeId,
        /// The link.
        link: Link,
    },
    /// A message of a peer.
    Peer {
        /// Its sender.
        from: NodeId,
        /// The link it came over.
        link: Link,
        /// The message.
        message: PeerMessage,
    },
    /// A message of a peer is coming in, and takes long.
    PeerPart {
        /// Its sender.
        from: NodeId,
        /// The link it comes over.
        link: Link,
    },
    /// Answer nobody new, make durable what is queued, end.
    Stop,
}

/// What an operator asks about the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembersAsk {
    /// Who they are.
    List,
    /// Like `List`, but a node that is not the leader relays the request.
    ListViaLeader,
    /// Another membership.
    Change(MemberChange),
    /// Another leader.
    Transfer(Option<u64>),
}

/// What the links of a node know of others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Nodes {
    /// Where the peer port of each is reached.
    pub addresses: BTreeMap<NodeId, String>,
    /// Who waits to be let in.
    pub joining: Vec<Card>,
}

/// A command on its way into an entry.
#[derive(Debug)]
pub struct Proposal {
    /// Where the outcome goes.
    pub reply_to: ReplyTo,
    /// What to do if another node leads.
    pub if_not_leader: IfNotLeader,
    /// The command, as `state_machine::encode_command` made it.
    pub command: Bytes,
    /// Whether it needs room.
    pub room: Room,
    /// For an acquire that may wait.
    pub wait: Option<AcquireWait>,
    /// The feature level that the state must have.
    pub level: u16,
}

/// Whether a command adds to what is stored: those are refused first when the disk fills up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// It stores bytes.
    Needs,
    /// It frees, releases or ends something.
    Frees,
}

/// How long an acquire may stay in the queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcquireWait {
    /// The waiter: its session,
    pub session: u64,
    /// and the sequence of its request.
    pub sequence: u64,
    /// The lock.
    pub name: Bytes,
    /// For how long; `None` is for ever.
    pub wait_ms: Option<u64>,
}

/// What the loop answers.
#[derive(Debug)]
pub enum Answer {
    /// The command was applied.
    Outcome(Outcome),
    /// The state of this node may be read for this request, from now on.
    ReadNow,
    /// There may be something to tell to a client that waits for changes.
    ReadOn {
        /// Nothing up to there concerns it.
        after: ChangePosition,
    },
    /// A client has waited for a change for long enough.
    Waited {
        /// Nothing up to there concerns it.
        after: ChangePosition,
    },
    /// A watch must advance its position now, because the node stops serving it or compaction
    /// approaches the position.
    Progress {
        /// The watched keys have not changed up to this moment.
        upto: ChangePosition,
    },
    /// The session lives, for this long after the request was sent.
    Alive {
        /// Its time to live in milliseconds.
        ttl_ms: u64,
    },
    /// The values of a fetch, in its order.
    Values(Vec<Result<Bytes, ReadError>>),
    /// The answer that follows comes late, and this is why.
    Took(Took),
    /// What this node is doing.
    Status(Box<NodeStatus>),
    /// What the client is told, as it is.
    Reply(Box<Response>),
    /// It did not work.
    Error(protocol::Error),
}

/// Where the loop sends. Nothing here blocks; a peer's or client's queue is bounded by its window.
pub trait Outbox {
    /// Queues a message for a peer; dropped if `link` is gone.
    fn send(&mut self, to: NodeId, link: Link, lane: Lane, message: PeerMessage);
    /// Ends a link over which the peer broke the protocol.
    fn close(&mut self, peer: NodeId, link: Link);
    /// Queues an answer; dropped if the client is gone.
    fn answer(&mut self, to: ReplyTo, answer: Answer);
    /// Whether answers to a client may still reach it.
    fn is_there(&self, _client: ClientId) -> bool {
        true
    }
    /// Answers that come later than so many microseconds after their requests are accounted for; see [`Answer::Took`].
    fn slow_us(&self) -> u64 {
        u64::MAX
    }
    /// The known leader changed, or where its clients reach it.
    fn leader(&mut self, leader: Option<LeaderHint>);
    /// Who belongs to the cluster: by the newest membership that is applied, of the entry at `index`, and by the
    /// newest of the log.
    fn members(&mut self, index: LogIndex, roster: &Roster, in_force: Roster);
    /// Wakes whoever something was queued for.
    fn flush(&mut self);
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(super) fn handle_input(&mut self, input: Input) {
        match input {
            Input::Propose(mut proposal) => {
                proposal.reply_to = proposal.reply_to.arrived(self.arrived);
                self.handle_proposal(proposal);
            }
            Input::Read(reply_to) | Input::KeepAlive { reply_to, .. } if self.stop != Stop::No => {
                let error = shutting_down(Certainty::NotDone);
                self.out.answer(reply_to, Answer::Error(error));
            }
            Input::Read(reply_to) => self.reads.open(reply_to.arrived(self.arrived)),
            Input::Scan { revision } => self.scans.note(revision),
            Input::Watch { reply_to, watch, after } => {
                self.wait_for_change(reply_to, &watch, after);
            }
            Input::Fetch { reply_to, wanted, pin } => {
                let reply_to = reply_to.arrived(self.arrived);
                self.values.read(&mut self.engine, Purpose::Fetch(reply_to), wanted);
                // What is read from here on keeps its slots itself.
                drop(pin);
            }
            Input::KeepAlive { reply_to, if_not_leader, session } => {
                if self.may_relay(if_not_leader) {
                    self.relay_keep_alive(reply_to, session);
                } else {
                    self.reads.open_keep_alive(reply_to, session);
                }
            }
            Input::Status(reply_to) => {
                let status = Box::new(self.node_status());
                self.out.answer(reply_to, Answer::Status(status));
            }
            Input::Figures(reply_to) => {
                let figures = Response::Figures(self.figures());
                self.out.answer(reply_to, Answer::Reply(Box::new(figures)));
            }
            // Whoever has asked may not wait any more.
            Input::Report(to) => drop(to.send(Box::new(self.report()))),
            Input::Watches(to) => drop(to.send(self.watches.ranges())),
            Input::Members { reply_to, ask, nodes } => {
                self.handle_members_ask(reply_to, ask, &nodes);
            }
            Input::PeerUp { peer, incarnation, known, link, advertise } => {
                self.peers.up(Member { id: peer, incarnation }, known, link, advertise);
                self.mind_members();
                self.raft.peer_up(peer, link);
                self.tell_levels(peer, link);
                self.part_from_namesakes();
                self.out.leader(self.leader_hint());
            }
            Input::PeerLost { peer, link } => {
                self.peers.lost(peer, link);
                self.raft.peer_lost(peer, link);
                self.relays_lost(peer, link);
            }
            // A leader under load would keep this node's log from ever coming to rest.
            Input::Peer { .. } | Input::PeerPart { .. } if self.stop == Stop::Settling => {}
            Input::Peer { from, link, message } => self.handle_peer(from, link, message),
            Input::PeerPart { from, link } => self.raft.receives_from(from, link),
            Input::Stop => self.ask_stop(),
        }
    }
}
