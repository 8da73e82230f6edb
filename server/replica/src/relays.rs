//! Forwards requests from followers to the leader, and serves forwarded requests on the leader.
//!
//! A command is forwarded unchanged, and the leader returns only its position in the log. The
//! follower replies once it has applied that entry, with the outcome that it computed itself, so
//! the client reads its own writes there. The position may arrive after the entry was applied, so
//! outcomes are retained while any command lacks a position.
//!
//! Nothing is sent twice. If the leader is lost or too slow, the outcome is unknown, and the client
//! decides whether to retry.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use engine::disk::Disk;
use protocol::{Certainty, ErrorCode, Response};
use raft::{Lane, Link, LogId, Micros, NodeId, RoleKind};
use state::mutant::{self, Mutant};
use state::{
    Applied, COMMAND_HEADER_BYTES, CREDENTIAL_LEVEL, CommandRef, HISTORY_LEVEL, Outcome,
    open_command, strip_credential,
};

use crate::answers::shutting_down;
use crate::peer_message::{Forward, ForwardReply, PeerMessage};
use crate::waiters::Waiter;
use crate::{AcquireWait, Answer, KnownNodes, Outbox, Proposal, Replica, ReplyTo, Stop};

/// Timeout for the leader's response and the entry's commit, while that leader remains the leader.
const PATIENCE_US: u64 = 5_000_000;
/// The shorter timeout after that leader is lost. A response that is in flight may still arrive.
const LOST_PATIENCE_US: u64 = 1_000_000;
/// Limit on forwarded bytes in flight, because append responses queue behind them.
const ASKED_BYTES_MAX: usize = 16 << 20;
const ASKED_MAX: usize = 65_536;
/// Maximum number of retained outcomes.
const OUTCOMES_MAX: usize = 65_536;
/// The retry delay suggested to a client when too many requests are in flight.
const RETRY_AFTER_MS: u32 = 20;

/// Identifies a request that a peer forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    pub(crate) peer: NodeId,
    pub(crate) link: Link,
    /// The request ID that the peer chose.
    pub(crate) id: u64,
}

/// A forwarded request that the leader has not answered yet.
#[derive(Debug)]
struct Asked {
    /// `None` after a timeout. The request still counts as in flight.
    reply_to: Option<ReplyTo>,
    leader: NodeId,
    link: Link,
    since: Micros,
    /// The size of the command; 0 for other requests.
    bytes: usize,
}

/// An entry that holds commands that this node forwarded.
#[derive(Debug)]
struct Awaited {
    entry: LogId,
    leader: NodeId,
    since: Micros,
}

/// The requests that this node has forwarded to the leader.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    last_id: u64,
    asked: BTreeMap<u64, Asked>,
    asked_bytes: usize,
    /// Entries with forwarded commands, in the order in which the leader reported them.
    awaited: VecDeque<Awaited>,
    /// The outcomes of the most recent entries, without gaps. Kept only while a forwarded command
    /// lacks a position.
    outcomes: VecDeque<(LogId, Vec<Applied>)>,
    outcomes_count: usize,
}

/// The result of a command whose entry was applied before its position was known.
#[derive(Debug)]
enum Past {
    Applied(Applied),
    /// A different entry was committed at that index.
    Replaced,
    /// The outcome is no longer retained.
    Forgotten,
}

impl Relays {
    /// Whether a client is waiting for a response from the leader.
    pub(crate) fn has_asked(&self) -> bool {
        self.asked.values().any(|asked| asked.reply_to.is_some())
    }

    fn has_room(&self, bytes: usize) -> bool {
        let is_within = self.asked_bytes + bytes <= ASKED_BYTES_MAX || self.asked_bytes == 0;
        is_within && self.asked.len() < ASKED_MAX
    }

    fn ask(&mut self, asked: Asked) -> u64 {
        self.last_id += 1;
        self.asked_bytes += asked.bytes;
        self.asked.insert(self.last_id, asked);
        self.last_id
    }

    /// Removes a request that was answered or can no longer be answered.
    fn take(&mut self, id: u64) -> Option<Asked> {
        let asked = self.asked.remove(&id)?;
        self.asked_bytes -= asked.bytes;
        if self.asked_bytes == 0 {
            self.forget_outcomes();
        }
        Some(asked)
    }

    fn take_if(&mut self, is_over: impl Fn(&Asked) -> bool) -> Vec<ReplyTo> {
        let over = self.asked.iter().filter(|(_, asked)| is_over(asked)).map(|(id, _)| *id);
        let over: Vec<u64> = over.collect();
        over.into_iter().filter_map(|id| self.take(id)?.reply_to).collect()
    }

    /// Returns the clients whose requests timed out. The requests still count toward the limits, so
    /// that a slow link is not loaded further.
    fn late(&mut self, is_late: impl Fn(&Asked) -> bool) -> Vec<ReplyTo> {
        let late = self.asked.values_mut().filter(|asked| is_late(asked));
        late.filter_map(|asked| asked.reply_to.take()).collect()
    }

    /// Removes all requests and returns their clients, for shutdown.
    pub(crate) fn drain(&mut self) -> Vec<ReplyTo> {
        self.take_if(|_| true)
    }

    /// Retains an entry's outcomes, for forwarded commands whose position is not known yet.
    pub(crate) fn applied(&mut self, entry: LogId, outcomes: &[Applied]) {
        if self.asked_bytes == 0 {
            return;
        }
        self.outcomes_count += outcomes.len() + 1;
        self.outcomes.push_back((entry, outcomes.to_vec()));
        while self.outcomes_count > OUTCOMES_MAX
            && let Some((_, outcomes)) = self.outcomes.pop_front()
        {
            self.outcomes_count -= outcomes.len() + 1;
        }
    }

    /// Discards the retained outcomes, because entries were skipped or no request needs them.
    pub(crate) fn forget_outcomes(&mut self) {
        self.outcomes.clear();
        self.outcomes_count = 0;
    }

    fn past(&self, entry: LogId, position: u32) -> Past {
        let first = self.outcomes.partition_point(|(kept, _)| kept.index < entry.index);
        let since = || self.outcomes.range(first..);
        let Some((kept, outcomes)) = since().next().filter(|(kept, _)| kept.index == entry.index)
        else {
            return Past::Forgotten;
        };
        if *kept != entry {
            return Past::Replaced;
        }
        let Some(applied) = outcomes.iter().find(|applied| applied.position == position) else {
            return Past::Forgotten;
        };
        if applied.outcome != Outcome::Queued {
            return Past::Applied(*applied);
        }
        // A queued acquire may have been resolved or retried since, so use its latest outcome.
        let is_it = |later: &&Applied| {
            (later.session, later.sequence) == (applied.session, applied.sequence)
        };
        let last = since().flat_map(|(_, outcomes)| outcomes).rfind(is_it);
        Past::Applied(*last.unwrap_or(applied))
    }

    fn placed(&mut self, awaited: Awaited) {
        // The leader reports the commands of one entry consecutively.
        if self.awaited.back().is_none_or(|last| last.entry != awaited.entry) {
            self.awaited.push_back(awaited);
        }
    }
}

/// The timeout, in microseconds, of a request that was sent to `asked`, given the current leader.
fn patience(asked: NodeId, leads: Option<NodeId>) -> u64 {
    if leads == Some(asked) { PATIENCE_US } else { LOST_PATIENCE_US }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Whether this node should forward the request to the leader.
    pub(crate) fn may_relay(&self, if_not_leader: protocol::IfNotLeader) -> bool {
        if_not_leader == protocol::IfNotLeader::Relay
            && self.stop == Stop::No
            && self.raft.role() != RoleKind::Leader
    }

    /// Forwards a client's command to the leader.
    pub(crate) fn relay_command(&mut self, proposal: Proposal) {
        let Proposal { reply_to, mut command, room, wait, level, .. } = proposal;
        // A leader of an older release would reject a command with a credential as malformed.
        if self.leader_supporting(CREDENTIAL_LEVEL).is_none()
            && let Cow::Owned(stripped) = strip_credential(&command)
        {
            command = stripped.into();
        }
        let wait_ms = wait.map_or(0, |wait| wait.wait_ms.unwrap_or(u64::MAX));
        self.relay(reply_to, level, Forward::Command { room, wait_ms, command });
    }

    /// Forwards a session keep-alive to the leader.
    pub(crate) fn relay_keep_alive(&mut self, reply_to: ReplyTo, session: u64) {
        if mutant::is(Mutant::KeptAliveByFollower)
            && let Some(session) = self.state.read().session(session)
        {
            let ttl_ms = session.ttl_ms;
            return self.out.answer(reply_to, Answer::Alive { ttl_ms });
        }
        self.relay(reply_to, HISTORY_LEVEL, Forward::KeepAlive { session });
    }

    /// Requests the member list from the leader, which alone tracks replication lag.
    pub(crate) fn relay_members(&mut self, reply_to: ReplyTo) {
        self.relay(reply_to, CREDENTIAL_LEVEL, Forward::Members);
    }

    /// Sends a request to the leader, which must support feature level `level`.
    fn relay(&mut self, reply_to: ReplyTo, level: u16, relay: Forward) {
        let bytes = relay.command_bytes();
        let (leader, link) = match self.reached_leader(level) {
            Ok(reached) if self.relays.has_room(bytes) => reached,
            Ok(_) => {
                let message = "too many requests are being forwarded to the leader";
                let error = protocol::Error::not_done(ErrorCode::TooManyRequests, message);
                let error = error.with_retry_after_ms(RETRY_AFTER_MS);
                return self.out.answer(reply_to, Answer::Error(error));
            }
            Err(error) => return self.out.answer(reply_to, Answer::Error(error)),
        };
        let since = self.now;
        let id = self.relays.ask(Asked { reply_to: Some(reply_to), leader, link, since, bytes });
        // Keep-alives must not queue behind commands, or sessions could expire.
        let lane = if bytes == 0 { Lane::Urgent } else { Lane::Bulk };
        self.out.send(leader, link, lane, PeerMessage::Relay { id, relay });
    }

    /// Returns the leader and its link, if the leader is connected and supports `level`.
    fn reached_leader(&self, level: u16) -> Result<(NodeId, Link), protocol::Error> {
        let leader = self.raft.leader().ok_or_else(|| self.not_leader())?;
        if self.peers.link(leader).is_none() {
            let message = format!("the leader, node {leader}, is unreachable from this node");
            return Err(protocol::Error::not_done(ErrorCode::Unavailable, message));
        }
        // An older release would reject the request as malformed.
        self.leader_supporting(level.max(HISTORY_LEVEL)).ok_or_else(|| self.not_leader())
    }

    /// The leader and the link to it, if the leader is a peer that supports this feature level.
    pub(crate) fn leader_supporting(&self, level: u16) -> Option<(NodeId, Link)> {
        let leader = self.raft.leader()?;
        let link = self.peers.link(leader)?;
        self.levels.supports(leader, link, level).then_some((leader, link))
    }

    /// Handles the leader's response to a forwarded request.
    pub(crate) fn handle_relayed(&mut self, from: NodeId, id: u64, relayed: ForwardReply) {
        let Some(Asked { leader, .. }) = self.relays.asked.get(&id) else { return };
        if *leader != from {
            return;
        }
        match relayed {
            ForwardReply::Placed { entry, position } => self.handle_place(id, entry, position),
            ForwardReply::Alive { ttl_ms } => self.answer_relayed(id, Answer::Alive { ttl_ms }),
            ForwardReply::Members(members) => {
                self.answer_relayed(id, Answer::Reply(Box::new(Response::Members(members))));
            }
            ForwardReply::Refused { code, retry_after_ms, message } => {
                // These codes describe the remote node, and the client would attribute them to this
                // one.
                let is_its_own = matches!(code, ErrorCode::NotLeader | ErrorCode::ShuttingDown);
                let code = if is_its_own { ErrorCode::Unavailable } else { code };
                let mut error = protocol::Error::not_done(code, format!("node {from}: {message}"));
                error.retry_after_ms = Some(retry_after_ms).filter(|millis| *millis > 0);
                self.answer_relayed(id, Answer::Error(error));
            }
        }
    }

    fn answer_relayed(&mut self, id: u64, answer: Answer) {
        if let Some(reply_to) = self.relays.take(id).and_then(|asked| asked.reply_to) {
            self.out.answer(reply_to, answer);
        }
    }

    /// Handles the log position of a forwarded command. The client gets the outcome that this node
    /// computes, or has computed, for that position.
    fn handle_place(&mut self, id: u64, entry: LogId, position: u32) {
        let past = self.relays.past(entry, position);
        let Some(Asked { reply_to: Some(reply_to), leader, since, .. }) = self.relays.take(id)
        else {
            return;
        };
        let waiter = Waiter { reply_to: Some(reply_to), wait: None };
        let positions = self.options.raft.entry_bytes_max as usize / COMMAND_HEADER_BYTES;
        if entry.index > self.applied.index && (position as usize) < positions {
            self.relays.placed(Awaited { entry, leader, since });
            return self.waiters.placed(entry, position, waiter);
        }
        match past {
            Past::Applied(applied) => self.settle_waiter(entry, applied, waiter),
            Past::Replaced => self.out.answer(reply_to, Answer::Error(self.not_leader())),
            Past::Forgotten => self.out.answer(reply_to, Answer::Error(not_heard_of())),
        }
    }

    /// Fails the forwarded requests of a closed link with an unknown outcome.
    pub(crate) fn relays_lost(&mut self, peer: NodeId, link: Link) {
        let is_over = |asked: &Asked| (asked.leader, asked.link) == (peer, link);
        for reply_to in self.relays.take_if(is_over) {
            self.out.answer(reply_to, Answer::Error(not_heard_of()));
        }
    }

    /// Fails the forwarded requests that have timed out.
    pub(crate) fn mind_relays(&mut self) {
        let (now, leads) = (self.now.0, self.raft.leader());
        let (committed, applied) = (self.raft.commit_index(), self.applied.index);
        let last = self.raft.last_index();
        let is_over = |since: Micros, leader| now >= since.0 + patience(leader, leads);
        let mut late = self.relays.late(|asked| is_over(asked.since, asked.leader));
        self.relays.awaited.retain(|Awaited { entry, leader, since }| {
            // An entry in the local log does not time out while its leader remains, because a large
            // delete can delay the entries after it.
            let known = if leads == Some(*leader) { committed.max(last) } else { committed };
            let is_late = entry.index > known && is_over(*since, *leader);
            if is_late {
                late.extend(self.waiters.given_up(*entry));
            }
            !is_late && entry.index > applied
        });
        for reply_to in late {
            self.out.answer(reply_to, Answer::Error(not_heard_of()));
        }
    }

    /// Handles a request that a peer forwarded to this node.
    pub(crate) fn handle_relay(&mut self, asker: Asker, relay: Forward) {
        let (room, wait_ms, command) = match relay {
            Forward::Command { room, wait_ms, command } => (room, wait_ms, command),
            Forward::KeepAlive { .. } if self.stop != Stop::No => {
                return self.refuse_asker(asker, shutting_down(Certainty::NotDone));
            }
            Forward::KeepAlive { session } => return self.reads.open_relayed(asker, session),
            Forward::Scan { revision } => return self.scans.note(revision),
            Forward::Members if self.raft.role() != RoleKind::Leader => {
                return self.refuse_asker(asker, self.not_leader());
            }
            Forward::Members => {
                let members = Box::new(self.members(&KnownNodes::default()));
                return self.answer_asker(asker, ForwardReply::Members(members));
            }
        };
        let decoded = match open_command(&command) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(
                    from = %asker.peer,
                    %error,
                    "peer forwarded a malformed command; closing its connection"
                );
                return self.out.close(asker.peer, asker.link);
            }
        };
        if let Some(error) = self.refusal(command.len(), room, decoded.command.level()) {
            return self.refuse_asker(asker, error);
        }
        let wait = if let CommandRef::LockAcquire { name, .. } = decoded.command {
            let (session, sequence) = (decoded.origin.session, decoded.origin.sequence);
            let name = Bytes::copy_from_slice(name);
            Some(AcquireWait { session, sequence, name, wait_ms: Some(wait_ms) })
        } else {
            None
        };
        let waiter = wait.map(|wait| Waiter { reply_to: None, wait: Some(wait) });
        self.take_command(&command, waiter, Some(asker));
    }

    pub(crate) fn refuse_asker(&mut self, asker: Asker, error: protocol::Error) {
        assert_eq!(error.certainty, Certainty::NotDone, "peers treat a rejection as not executed");
        let protocol::Error { code, message, retry_after_ms, .. } = error;
        let retry_after_ms = retry_after_ms.unwrap_or(0);
        self.answer_asker(asker, ForwardReply::Refused { code, retry_after_ms, message });
    }

    pub(crate) fn answer_asker(&mut self, asker: Asker, relayed: ForwardReply) {
        let Asker { peer, link, id } = asker;
        self.out.send(peer, link, Lane::Urgent, PeerMessage::Relayed { id, relayed });
    }
}

pub(crate) fn not_heard_of() -> protocol::Error {
    let is_mutant = mutant::is(Mutant::RelayedToldNotDone);
    let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
    let message =
        "the request was forwarded to the leader, but this node did not learn its outcome in time";
    protocol::Error::new(ErrorCode::Unavailable, certainty, message)
}
