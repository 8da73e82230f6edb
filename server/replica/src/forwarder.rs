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
const TIMEOUT_US: u64 = 5_000_000;
/// The shorter timeout after that leader is lost. A response that is in flight may still arrive.
const LEADER_LOST_TIMEOUT_US: u64 = 1_000_000;
/// Limit on forwarded bytes in flight, because append responses queue behind them.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
const IN_FLIGHT_MAX: usize = 65_536;
/// Maximum number of retained outcomes.
const OUTCOMES_MAX: usize = 65_536;
/// The retry delay suggested to a client when too many requests are in flight.
const RETRY_AFTER_MS: u32 = 20;

/// Identifies a request that a peer forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) peer: NodeId,
    pub(crate) link: Link,
    /// The request ID that the peer chose.
    pub(crate) id: u64,
}

/// A forwarded request that the leader has not answered yet.
#[derive(Debug)]
struct InFlight {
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
pub(crate) struct Forwarder {
    last_id: u64,
    in_flight: BTreeMap<u64, InFlight>,
    in_flight_bytes: usize,
    /// Entries with forwarded commands, in the order in which the leader reported them.
    awaited: VecDeque<Awaited>,
    /// The outcomes of the most recent entries, without gaps. Kept only while a forwarded command
    /// lacks a position.
    outcomes: VecDeque<(LogId, Vec<Applied>)>,
    outcomes_count: usize,
}

/// The result of a command whose entry was applied before its position was known.
#[derive(Debug)]
enum PastOutcome {
    Applied(Applied),
    /// A different entry was committed at that index.
    Replaced,
    /// The outcome is no longer retained.
    Forgotten,
}

impl Forwarder {
    /// Whether a client is waiting for a response from the leader.
    pub(crate) fn has_pending(&self) -> bool {
        self.in_flight.values().any(|in_flight| in_flight.reply_to.is_some())
    }

    fn has_room(&self, bytes: usize) -> bool {
        let is_within =
            self.in_flight_bytes + bytes <= IN_FLIGHT_BYTES_MAX || self.in_flight_bytes == 0;
        is_within && self.in_flight.len() < IN_FLIGHT_MAX
    }

    fn insert(&mut self, in_flight: InFlight) -> u64 {
        self.last_id += 1;
        self.in_flight_bytes += in_flight.bytes;
        self.in_flight.insert(self.last_id, in_flight);
        self.last_id
    }

    /// Removes a request that was answered or can no longer be answered.
    fn take(&mut self, id: u64) -> Option<InFlight> {
        let in_flight = self.in_flight.remove(&id)?;
        self.in_flight_bytes -= in_flight.bytes;
        if self.in_flight_bytes == 0 {
            self.forget_outcomes();
        }
        Some(in_flight)
    }

    fn take_if(&mut self, is_over: impl Fn(&InFlight) -> bool) -> Vec<ReplyTo> {
        let over =
            self.in_flight.iter().filter(|(_, in_flight)| is_over(in_flight)).map(|(id, _)| *id);
        let over: Vec<u64> = over.collect();
        over.into_iter().filter_map(|id| self.take(id)?.reply_to).collect()
    }

    /// Returns the clients whose requests timed out. The requests still count toward the limits, so
    /// that a slow link is not loaded further.
    fn late(&mut self, is_late: impl Fn(&InFlight) -> bool) -> Vec<ReplyTo> {
        let late = self.in_flight.values_mut().filter(|in_flight| is_late(in_flight));
        late.filter_map(|in_flight| in_flight.reply_to.take()).collect()
    }

    /// Removes all requests and returns their clients, for shutdown.
    pub(crate) fn drain(&mut self) -> Vec<ReplyTo> {
        self.take_if(|_| true)
    }

    /// Retains an entry's outcomes, for forwarded commands whose position is not known yet.
    pub(crate) fn applied(&mut self, entry: LogId, outcomes: &[Applied]) {
        if self.in_flight_bytes == 0 {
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

    fn past_outcome(&self, entry: LogId, position: u32) -> PastOutcome {
        let first = self.outcomes.partition_point(|(kept, _)| kept.index < entry.index);
        let since = || self.outcomes.range(first..);
        let Some((kept, outcomes)) = since().next().filter(|(kept, _)| kept.index == entry.index)
        else {
            return PastOutcome::Forgotten;
        };
        if *kept != entry {
            return PastOutcome::Replaced;
        }
        let Some(applied) = outcomes.iter().find(|applied| applied.position == position) else {
            return PastOutcome::Forgotten;
        };
        if applied.outcome != Outcome::Queued {
            return PastOutcome::Applied(*applied);
        }
        // A queued acquire may have been resolved or retried since, so use its latest outcome.
        let is_same_acquire = |later: &&Applied| {
            (later.session, later.sequence) == (applied.session, applied.sequence)
        };
        let last = since().flat_map(|(_, outcomes)| outcomes).rfind(is_same_acquire);
        PastOutcome::Applied(*last.unwrap_or(applied))
    }

    fn placed(&mut self, awaited: Awaited) {
        // The leader reports the commands of one entry consecutively.
        if self.awaited.back().is_none_or(|last| last.entry != awaited.entry) {
            self.awaited.push_back(awaited);
        }
    }
}

/// The timeout, in microseconds, of a request that was sent to `sent_to`, given the current leader.
fn timeout_us(sent_to: NodeId, current_leader: Option<NodeId>) -> u64 {
    if current_leader == Some(sent_to) { TIMEOUT_US } else { LEADER_LOST_TIMEOUT_US }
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
            Ok(reached) if self.forwarder.has_room(bytes) => reached,
            Ok(_) => {
                let message = "too many requests are being forwarded to the leader";
                let error = protocol::Error::not_done(ErrorCode::TooManyRequests, message);
                let error = error.with_retry_after_ms(RETRY_AFTER_MS);
                return self.out.answer(reply_to, Answer::Error(error));
            }
            Err(error) => return self.out.answer(reply_to, Answer::Error(error)),
        };
        let since = self.now;
        let id = self.forwarder.insert(InFlight {
            reply_to: Some(reply_to),
            leader,
            link,
            since,
            bytes,
        });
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
        let Some(InFlight { leader, .. }) = self.forwarder.in_flight.get(&id) else { return };
        if *leader != from {
            return;
        }
        match relayed {
            ForwardReply::Placed { entry, position } => self.handle_position(id, entry, position),
            ForwardReply::Alive { ttl_ms } => self.answer_relayed(id, Answer::Alive { ttl_ms }),
            ForwardReply::Members(members) => {
                self.answer_relayed(id, Answer::Reply(Box::new(Response::Members(members))));
            }
            ForwardReply::Refused { code, retry_after_ms, message } => {
                // These codes describe the remote node, and the client would attribute them to this
                // one.
                let is_about_sender =
                    matches!(code, ErrorCode::NotLeader | ErrorCode::ShuttingDown);
                let code = if is_about_sender { ErrorCode::Unavailable } else { code };
                let mut error = protocol::Error::not_done(code, format!("node {from}: {message}"));
                error.retry_after_ms = Some(retry_after_ms).filter(|millis| *millis > 0);
                self.answer_relayed(id, Answer::Error(error));
            }
        }
    }

    fn answer_relayed(&mut self, id: u64, answer: Answer) {
        if let Some(reply_to) = self.forwarder.take(id).and_then(|in_flight| in_flight.reply_to) {
            self.out.answer(reply_to, answer);
        }
    }

    /// Handles the log position of a forwarded command. The client gets the outcome that this node
    /// computes, or has computed, for that position.
    fn handle_position(&mut self, id: u64, entry: LogId, position: u32) {
        let past_outcome = self.forwarder.past_outcome(entry, position);
        let Some(InFlight { reply_to: Some(reply_to), leader, since, .. }) =
            self.forwarder.take(id)
        else {
            return;
        };
        let waiter = Waiter { reply_to: Some(reply_to), wait: None };
        let positions = self.options.raft.entry_bytes_max as usize / COMMAND_HEADER_BYTES;
        if entry.index > self.applied.index && (position as usize) < positions {
            self.forwarder.placed(Awaited { entry, leader, since });
            return self.waiters.placed(entry, position, waiter);
        }
        match past_outcome {
            PastOutcome::Applied(applied) => self.settle_waiter(entry, applied, waiter),
            PastOutcome::Replaced => self.out.answer(reply_to, Answer::Error(self.not_leader())),
            PastOutcome::Forgotten => {
                self.out.answer(reply_to, Answer::Error(forward_outcome_unknown()))
            }
        }
    }

    /// Fails the forwarded requests of a closed link with an unknown outcome.
    pub(crate) fn relays_lost(&mut self, peer: NodeId, link: Link) {
        let is_over = |in_flight: &InFlight| (in_flight.leader, in_flight.link) == (peer, link);
        for reply_to in self.forwarder.take_if(is_over) {
            self.out.answer(reply_to, Answer::Error(forward_outcome_unknown()));
        }
    }

    /// Fails the forwarded requests that have timed out.
    pub(crate) fn mind_relays(&mut self) {
        let (now, current_leader) = (self.now.0, self.raft.leader());
        let (committed, applied) = (self.raft.commit_index(), self.applied.index);
        let last = self.raft.last_index();
        let is_over = |since: Micros, leader| now >= since.0 + timeout_us(leader, current_leader);
        let mut late = self.forwarder.late(|in_flight| is_over(in_flight.since, in_flight.leader));
        self.forwarder.awaited.retain(|Awaited { entry, leader, since }| {
            // An entry in the local log does not time out while its leader remains, because a large
            // delete can delay the entries after it.
            let known =
                if current_leader == Some(*leader) { committed.max(last) } else { committed };
            let is_late = entry.index > known && is_over(*since, *leader);
            if is_late {
                late.extend(self.waiters.timed_out(*entry));
            }
            !is_late && entry.index > applied
        });
        for reply_to in late {
            self.out.answer(reply_to, Answer::Error(forward_outcome_unknown()));
        }
    }

    /// Handles a request that a peer forwarded to this node.
    pub(crate) fn handle_relay(&mut self, requester: Requester, relay: Forward) {
        let (room, wait_ms, command) = match relay {
            Forward::Command { room, wait_ms, command } => (room, wait_ms, command),
            Forward::KeepAlive { .. } if self.stop != Stop::No => {
                return self.refuse_asker(requester, shutting_down(Certainty::NotDone));
            }
            Forward::KeepAlive { session } => return self.reads.open_forwarded(requester, session),
            Forward::Scan { revision } => return self.revision_pins.note(revision),
            Forward::Members if self.raft.role() != RoleKind::Leader => {
                return self.refuse_asker(requester, self.not_leader());
            }
            Forward::Members => {
                let members = Box::new(self.members(&KnownNodes::default()));
                return self.answer_asker(requester, ForwardReply::Members(members));
            }
        };
        let decoded = match open_command(&command) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(
                    from = %requester.peer,
                    %error,
                    "peer forwarded a malformed command; closing its connection"
                );
                return self.out.close(requester.peer, requester.link);
            }
        };
        if let Some(error) = self.refusal(command.len(), room, decoded.command.level()) {
            return self.refuse_asker(requester, error);
        }
        let wait = if let CommandRef::LockAcquire { name, .. } = decoded.command {
            let (session, sequence) = (decoded.origin.session, decoded.origin.sequence);
            let name = Bytes::copy_from_slice(name);
            Some(AcquireWait { session, sequence, name, wait_ms: Some(wait_ms) })
        } else {
            None
        };
        let waiter = wait.map(|wait| Waiter { reply_to: None, wait: Some(wait) });
        self.take_command(&command, waiter, Some(requester));
    }

    pub(crate) fn refuse_asker(&mut self, requester: Requester, error: protocol::Error) {
        assert_eq!(error.certainty, Certainty::NotDone, "peers treat a rejection as not executed");
        let protocol::Error { code, message, retry_after_ms, .. } = error;
        let retry_after_ms = retry_after_ms.unwrap_or(0);
        self.answer_asker(requester, ForwardReply::Refused { code, retry_after_ms, message });
    }

    pub(crate) fn answer_asker(&mut self, requester: Requester, relayed: ForwardReply) {
        let Requester { peer, link, id } = requester;
        self.out.send(peer, link, Lane::Urgent, PeerMessage::Relayed { id, relayed });
    }
}

pub(crate) fn forward_outcome_unknown() -> protocol::Error {
    let is_mutant = mutant::is(Mutant::RelayedToldNotDone);
    let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
    let message =
        "the request was forwarded to the leader, but this node did not learn its outcome in time";
    protocol::Error::new(ErrorCode::Unavailable, certainty, message)
}
