//! Forwards the requests of a follower's clients to the leader.
//!
//! A command is forwarded unchanged, and the leader returns only its position in the log. The
//! follower applies that entry, computes the outcome itself, and then replies. The client can
//! therefore read its own writes on the follower. The position may arrive after the entry was
//! applied, so outcomes are retained while any command lacks a position.
//!
//! Nothing is sent twice. If the leader is lost or too slow, the outcome is unknown, and the client
//! decides whether to retry. A node that stops cleanly ends its responses with a rejection of
//! [`ALL_REQUESTS`], so that the requests that it never reads are safe to retry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use engine::disk::Disk;
use protocol::{Certainty, ErrorCode, Response};
use raft::{Lane, Link, LogId, LogIndex, Micros, NodeId};
use state::mutant::{self, Mutant};
use state::{Applied, COMMAND_HEADER_BYTES, EntryResults, Outcome, RELEASE_0_2_LEVEL, TreeOutcome};

use crate::answers::{forward_outcome_unknown, shutting_down};
use crate::context::{Context, Requester};
use crate::input::{Answer, Outbox, Proposal, ReplyTo};
use crate::latency::StageTimes;
use crate::peer_message::{Forward, ForwardReply, LeaseTimerRequest, PeerMessage};
use crate::scheduler::Placed;
use crate::sessions::Renewal;
use crate::timing::{PEER_REQUEST, PEER_RESPONSE, RETRY_AFTER_MS};
use crate::waiters::{Waiter, Waiters};

/// At this total size of the forwarded commands in flight, further commands wait in the scheduler.
/// Raft append responses share the link to the leader, and would be delayed by a long queue.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// Limit on the forwarded requests in flight. Commands wait at half of it, which leaves room for
/// keep-alives.
const IN_FLIGHT_MAX: usize = 65_536;
/// Maximum number of retained command outcomes. A follower retains outcomes because it may apply a
/// forwarded command before the leader reports the command's log position.
const OUTCOMES_MAX: usize = 65_536;
/// Maximum number of retained results of znode writes. They have their own limit, so that one
/// client's large `multi` requests do not displace the outcomes of other commands.
const RESULTS_MAX: usize = 1 << 18;
/// The request ID that stands for every unanswered and every later request on a link.
const ALL_REQUESTS: u64 = u64::MAX;

/// A peer's response to the forwarded request `id`.
pub(crate) struct PeerResponse {
    pub(crate) from: NodeId,
    pub(crate) id: u64,
    pub(crate) relayed: ForwardReply,
}

/// Where the leader has put the command of the forwarded request `id`.
#[derive(Clone, Copy)]
struct Placement {
    id: u64,
    entry: LogId,
    position: u32,
}

/// A forwarded request that the leader has not answered yet.
#[derive(Debug)]
struct InFlight {
    /// The waiting client; `None` once the request has timed out. A timed-out request still counts
    /// as in flight.
    reply_to: Option<ReplyTo>,
    leader: NodeId,
    link: Link,
    since: Micros,
    /// The size of the command; 0 for other requests.
    bytes: usize,
}

/// A log entry that contains commands forwarded by this node. Their clients wait until this node
/// applies the entry.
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
    /// The part of `in_flight_bytes` whose requests have timed out.
    late_bytes: usize,
    /// Entries with forwarded commands, in the order in which the leader reported them.
    awaited: VecDeque<Awaited>,
    /// The command outcomes of the most recently applied entries, without gaps. They are kept only
    /// while a forwarded command is waiting for the leader to report its log position.
    outcomes: VecDeque<PastEntry>,
    outcomes_count: usize,
    results_count: usize,
    /// The maximum size of an entry. Used to reject an impossibly large command position in the
    /// leader's response.
    entry_bytes_max: usize,
    /// For each peer that has stopped, the link on which it has rejected [`ALL_REQUESTS`].
    stopped: BTreeMap<NodeId, Link>,
}

/// What applying an entry has yielded.
#[derive(Debug)]
struct PastEntry {
    id: LogId,
    outcomes: Vec<Applied>,
    results: Option<Arc<EntryResults>>,
    /// Whether `results` was dropped, because it would have exceeded [`RESULTS_MAX`].
    lacks_results: bool,
}

impl PastEntry {
    fn results_count(&self) -> usize {
        self.results.as_ref().map_or(0, |results| results.count())
    }
}

/// The result of looking up a forwarded command among the entries that are already applied. The
/// lookup is needed when the leader's response arrives after the entry.
#[derive(Debug)]
enum PastOutcome {
    Applied(Applied, Option<Arc<EntryResults>>),
    /// A different entry was committed at the index that the leader reported.
    Replaced,
    /// The command's outcome is no longer retained, so it is unknown.
    Forgotten,
}

impl Forwarder {
    /// Creates a forwarder for a cluster whose entries hold at most `entry_bytes_max` bytes.
    pub(crate) fn new(entry_bytes_max: usize) -> Forwarder {
        Forwarder { entry_bytes_max, ..Forwarder::default() }
    }

    /// Whether a client is waiting for a response from the leader.
    pub(crate) fn has_pending(&self) -> bool {
        self.in_flight.values().any(|in_flight| in_flight.reply_to.is_some())
    }

    /// Whether further commands must wait for the leader's responses.
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX || self.in_flight.len() >= IN_FLIGHT_MAX / 2
    }

    /// The size of the commands whose clients wait for the leader to report a log position.
    pub(crate) fn unplaced_bytes(&self) -> usize {
        self.in_flight_bytes - self.late_bytes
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
        if in_flight.reply_to.is_none() {
            self.late_bytes -= in_flight.bytes;
        }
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

    /// Marks the requests that match `is_late` as timed out, and returns their clients. The
    /// requests still count toward the in-flight limits, so that a slow link gets no additional
    /// load.
    fn late(&mut self, is_late: impl Fn(&InFlight) -> bool) -> Vec<ReplyTo> {
        let late = self.in_flight.values_mut().filter(|in_flight| is_late(in_flight));
        let time_out = |in_flight: &mut InFlight| {
            in_flight.reply_to.take().inspect(|_| self.late_bytes += in_flight.bytes)
        };
        late.filter_map(time_out).collect()
    }

    /// Removes all requests and returns their clients, for shutdown.
    pub(crate) fn drain(&mut self) -> Vec<ReplyTo> {
        self.take_if(|_| true)
    }

    /// Tells the peers that this node executes no forwarded request that it has not answered yet.
    /// All responses share one lane, so this one arrives last.
    pub(crate) fn announce_stop(cx: &mut Context<'_, impl Disk, impl Outbox>) {
        for (peer, link) in Vec::from_iter(cx.peers.links()) {
            let requester = Requester { peer, link, id: ALL_REQUESTS };
            cx.reject(requester, shutting_down(Certainty::NotDone));
        }
    }

    /// Retains the outcomes of an applied entry while forwarded commands are in flight. The leader
    /// may report later that one of those commands was in this entry.
    pub(crate) fn applied(
        &mut self,
        id: LogId,
        outcomes: &[Applied],
        results: Option<&Arc<EntryResults>>,
    ) {
        if self.in_flight_bytes == 0 {
            return;
        }
        let lacks_results = results.is_some_and(|it| self.results_count + it.count() > RESULTS_MAX);
        let results = results.filter(|_| !lacks_results).cloned();
        let entry = PastEntry { id, outcomes: outcomes.to_vec(), results, lacks_results };
        self.outcomes_count += outcomes.len() + 1;
        self.results_count += entry.results_count();
        self.outcomes.push_back(entry);
        while self.outcomes_count > OUTCOMES_MAX
            && let Some(oldest) = self.outcomes.pop_front()
        {
            self.outcomes_count -= oldest.outcomes.len() + 1;
            self.results_count -= oldest.results_count();
        }
    }

    /// Discards the retained outcomes of applied entries. Called when no forwarded command needs
    /// them, or when they have become incomplete or invalid.
    pub(crate) fn forget_outcomes(&mut self) {
        self.outcomes.clear();
        self.outcomes_count = 0;
        self.results_count = 0;
    }

    fn past_outcome(&self, entry: LogId, position: u32) -> PastOutcome {
        let first = self.outcomes.partition_point(|kept| kept.id.index < entry.index);
        let since = || self.outcomes.range(first..);
        let Some(kept) = since().next().filter(|kept| kept.id.index == entry.index) else {
            return PastOutcome::Forgotten;
        };
        if kept.id != entry {
            return PastOutcome::Replaced;
        }
        let Some(applied) = kept.outcomes.iter().find(|applied| applied.position == position)
        else {
            return PastOutcome::Forgotten;
        };
        if kept.lacks_results && matches!(applied.outcome, Outcome::Tree(TreeOutcome::Done { .. }))
        {
            return PastOutcome::Forgotten;
        }
        if applied.outcome != Outcome::Queued {
            return PastOutcome::Applied(*applied, kept.results.clone());
        }
        // Match the outcomes of the same lock acquire, by session and sequence number. A later
        // entry may have resolved or retried the queued acquire, so its latest outcome counts.
        let is_same_acquire = |later: &&Applied| {
            (later.session, later.sequence) == (applied.session, applied.sequence)
        };
        let last = since().flat_map(|kept| &kept.outcomes).rfind(is_same_acquire);
        PastOutcome::Applied(*last.unwrap_or(applied), None)
    }

    fn placed(&mut self, awaited: Awaited) {
        // Record each log entry only once. Comparing with the last one suffices, because the leader
        // reports the commands of one entry consecutively.
        if self.awaited.back().is_none_or(|last| last.entry != awaited.entry) {
            self.awaited.push_back(awaited);
        }
    }

    /// Forwards a client's command to the leader.
    pub(crate) fn forward_command(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        proposal: Proposal,
    ) {
        let supported = cx.peers.leader(cx.raft).map(|(leader, _)| cx.peers.supported(leader));
        let sender = proposal.sender().filter(|_| supported >= Some(RELEASE_0_2_LEVEL));
        let Proposal { reply_to, command, room, wait, level, .. } = proposal;
        // A leader of the previous release would reject a newer command as malformed.
        if supported.is_some_and(|supported| supported < level) {
            return cx.fail(reply_to, cx.not_leader());
        }
        let wait_ms = wait.map_or(0, |wait| wait.wait_ms.unwrap_or(u64::MAX));
        self.send(cx, reply_to, Forward::Command { room, sender, wait_ms, command });
    }

    /// Forwards a session keep-alive to the leader.
    pub(crate) fn forward_keep_alive(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        reply_to: ReplyTo,
        Renewal { session, is_provisional }: Renewal,
    ) {
        if mutant::is(Mutant::KeptAliveByFollower)
            && let Some(session) = cx.state.read().session(session)
        {
            let ttl_ms = session.ttl_ms;
            return cx.out.answer(reply_to, Answer::Alive { ttl_ms });
        }
        let relay = if is_provisional {
            Forward::ProvisionalKeepAlive { session }
        } else {
            Forward::KeepAlive { session }
        };
        self.send(cx, reply_to, relay);
    }

    /// Forwards a request for the timer of a lease to the leader.
    pub(crate) fn forward_lease_timer(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        reply_to: ReplyTo,
        request: LeaseTimerRequest,
    ) {
        self.send(cx, reply_to, Forward::LeaseTimer(request));
    }

    /// Requests the member list from the leader, which alone tracks replication lag.
    pub(crate) fn forward_member_list(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        reply_to: ReplyTo,
    ) {
        self.send(cx, reply_to, Forward::Members);
    }

    /// Forwards the promotion or removal of a member to the leader.
    pub(crate) fn forward_member_change(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        reply_to: ReplyTo,
        change: Forward,
    ) {
        self.send(cx, reply_to, change);
    }

    /// Handles the leader's response to a forwarded request. Returns the log position of a command
    /// whose client still waits.
    pub(crate) fn handle_reply(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        response: PeerResponse,
        applied: LogIndex,
        waiters: &mut Waiters,
        times: &StageTimes,
    ) -> Option<Placed> {
        let PeerResponse { from, id, relayed } = response;
        let &InFlight { reply_to, leader, since, bytes, .. } = self.in_flight.get(&id)?;
        if leader != from {
            return None;
        }
        match relayed {
            ForwardReply::Placed { entry, position } => {
                self.handle_position(
                    cx,
                    Placement { id, entry, position },
                    applied,
                    waiters,
                    times,
                );
                let is_current = cx.raft.leader() == Some(from) && cx.raft.term() == entry.term;
                let is_awaited = is_current && reply_to.is_some();
                return is_awaited.then_some(Placed { index: entry.index, bytes, since });
            }
            ForwardReply::Alive { ttl_ms } => self.complete(cx, id, Answer::Alive { ttl_ms }),
            ForwardReply::LeaseTimer(lease) => self.complete(cx, id, Answer::LeaseTimer(lease)),
            ForwardReply::Members(members) => {
                self.complete(cx, id, Answer::Reply(Box::new(Response::Members(members))));
            }
            ForwardReply::Refused { code, retry_after_ms, message } => {
                // Report `NotLeader` and `ShuttingDown` as `Unavailable`. Both codes describe the
                // remote node, but the client would attribute them to this node.
                let is_about_sender =
                    matches!(code, ErrorCode::NotLeader | ErrorCode::ShuttingDown);
                let code = if is_about_sender { ErrorCode::Unavailable } else { code };
                let mut error = protocol::Error::not_done(code, message);
                // Clients recognize a quota error by the start of its message.
                if !error.is_quota_exceeded() {
                    error.message = format!("node {from}: {}", error.message);
                }
                error.retry_after_ms = Some(retry_after_ms).filter(|millis| *millis > 0);
                self.complete(cx, id, Answer::Error(error));
            }
        }
        None
    }

    /// Whether a response is a peer's [announcement](Forwarder::announce_stop) of its stop.
    pub(crate) fn is_stop(id: u64, reply: &ForwardReply) -> bool {
        id == ALL_REQUESTS
            && matches!(reply, ForwardReply::Refused { code: ErrorCode::ShuttingDown, .. })
    }

    /// Fails the requests on the link of a peer that has stopped without executing them.
    pub(crate) fn handle_stop(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
    ) {
        self.stopped.insert(peer, link);
        for reply_to in self.take_if(|it| (it.leader, it.link) == (peer, link)) {
            cx.fail(reply_to, has_stopped(peer));
        }
    }

    /// Fails the requests that were forwarded over a link that has now closed. Their outcome is
    /// reported as unknown.
    pub(crate) fn fail_link(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
    ) {
        self.stopped.retain(|other, other_link| (*other, *other_link) != (peer, link));
        let is_over = |in_flight: &InFlight| (in_flight.leader, in_flight.link) == (peer, link);
        for reply_to in self.take_if(is_over) {
            cx.fail(reply_to, forward_outcome_unknown());
        }
    }

    /// Fails the forwarded requests that have timed out.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        waiters: &mut Waiters,
    ) {
        let current_leader = cx.raft.leader();
        let committed = cx.raft.commit_index();
        let last = cx.raft.last_index();
        // After a leader change, a request waits only for the former leader's response.
        let is_over = |since, leader| {
            if current_leader == Some(leader) {
                cx.is_overdue(since, PEER_REQUEST)
            } else {
                cx.is_overdue(since, PEER_RESPONSE) || cx.raft.has_replaced_silent(leader)
            }
        };
        let mut late = self.late(|in_flight| is_over(in_flight.since, in_flight.leader));
        self.awaited.retain(|Awaited { entry, leader, since }| {
            // The highest log index that is exempt from the timeout: the commit index, or the end
            // of the local log if the leader is unchanged. An entry up to this index may only be
            // waiting for a large delete to be applied.
            let known =
                if current_leader == Some(*leader) { committed.max(last) } else { committed };
            let is_late = entry.index > known && is_over(*since, *leader);
            if is_late {
                late.extend(waiters.timed_out(*entry));
            }
            !is_late && entry.index > applied
        });
        for reply_to in late {
            cx.fail(reply_to, forward_outcome_unknown());
        }
    }

    /// Forwards a request to the leader. The request fails if the leader is unreachable, or if too
    /// many requests are in flight.
    fn send(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        reply_to: ReplyTo,
        relay: Forward,
    ) {
        let bytes = relay.command_bytes();
        let (leader, link) = match connected_leader(cx) {
            Ok((leader, link)) if self.stopped.get(&leader) == Some(&link) => {
                return cx.fail(reply_to, has_stopped(leader));
            }
            Ok(reached) if self.in_flight.len() < IN_FLIGHT_MAX => reached,
            Ok(_) => {
                let message = "too many requests are being forwarded to the leader";
                let error = protocol::Error::not_done(ErrorCode::TooManyRequests, message);
                let error = error.with_retry_after_ms(RETRY_AFTER_MS);
                return cx.fail(reply_to, error);
            }
            Err(error) => return cx.fail(reply_to, error),
        };
        let since = cx.now;
        let id = self.insert(InFlight { reply_to: Some(reply_to), leader, link, since, bytes });
        // Send requests without a command, such as keep-alives, with high priority. If keep-alives
        // queued behind commands, sessions could expire.
        let lane = if bytes == 0 { Lane::Urgent } else { Lane::Bulk };
        cx.out.send(leader, link, lane, PeerMessage::Relay { id, relay });
    }

    fn complete(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, id: u64, answer: Answer) {
        if let Some(reply_to) = self.take(id).and_then(|in_flight| in_flight.reply_to) {
            cx.out.answer(reply_to, answer);
        }
    }

    /// Handles the leader's response that gives the log position of a forwarded command. If that
    /// entry is already applied, replies to the client now. Otherwise the client waits until the
    /// entry is applied.
    fn handle_position(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        placement: Placement,
        applied: LogIndex,
        waiters: &mut Waiters,
        times: &StageTimes,
    ) {
        let Placement { id, entry, position } = placement;
        let past_outcome = self.past_outcome(entry, position);
        let Some(InFlight { reply_to: Some(reply_to), leader, since, .. }) = self.take(id) else {
            return;
        };

        let positions = self.entry_bytes_max / COMMAND_HEADER_BYTES;
        if entry.index > applied && (position as usize) < positions {
            self.placed(Awaited { entry, leader, since });
            return waiters.placed(
                entry,
                position,
                Waiter { reply_to: Some(reply_to), wait: None },
            );
        }
        match past_outcome {
            PastOutcome::Applied(applied, results) => {
                waiters.complete_command(
                    cx,
                    entry,
                    applied,
                    results.as_ref(),
                    Some(reply_to),
                    times,
                );
            }
            PastOutcome::Replaced => cx.fail(reply_to, cx.not_leader()),
            PastOutcome::Forgotten => {
                cx.fail(reply_to, forward_outcome_unknown());
            }
        }
    }
}

/// The error for a request that a stopped leader has not executed.
fn has_stopped(leader: NodeId) -> protocol::Error {
    let message = format!("node {leader}: {}", shutting_down(Certainty::NotDone).message);
    protocol::Error::not_done(ErrorCode::Unavailable, message)
}

/// Returns the leader and the link to it. Fails unless the leader is connected.
fn connected_leader(
    cx: &Context<'_, impl Disk, impl Outbox>,
) -> Result<(NodeId, Link), protocol::Error> {
    let leader = cx.raft.leader().ok_or_else(|| cx.not_leader())?;
    cx.peers.leader(cx.raft).ok_or_else(|| {
        let message = format!("the leader, node {leader}, is unreachable from this node");
        protocol::Error::not_done(ErrorCode::Unavailable, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, LINK, reply_to};

    /// Returns a follower whose leader is node 2. The follower has forwarded client request 1 with
    /// the forwarding ID 1.
    fn with_request() -> (Fixture, Forwarder) {
        let (mut node, mut forwarder) = (Fixture::follower(), Forwarder::new(1 << 20));
        forwarder.forward_keep_alive(&mut node.cx(), reply_to(1), Renewal::regular(5));
        assert!(matches!(node.out.messages[..], [(NodeId(2), PeerMessage::Relay { id: 1, .. })]));
        (node, forwarder)
    }

    #[test]
    fn only_the_leader_that_was_asked_can_respond() {
        let (mut node, mut forwarder) = with_request();
        for (from, is_pending) in [(3, true), (2, false)] {
            let (reply, times) = (ForwardReply::Alive { ttl_ms: 9 }, StageTimes::default());
            forwarder.handle_reply(
                &mut node.cx(),
                PeerResponse { from: NodeId(from), id: 1, relayed: reply },
                LogIndex(0),
                &mut Waiters::default(),
                &times,
            );
            assert_eq!(forwarder.has_pending(), is_pending);
        }
        let answers = Vec::from_iter(&node.out.answers);
        assert!(matches!(answers[..], [(1, Answer::Alive { ttl_ms: 9 })]));
    }

    /// Regression: a forwarded request failed after a fixed time, although the disks were only slow.
    #[test]
    fn request_outlasts_its_timeout_while_writes_are_slow() {
        let (mut node, mut forwarder) = with_request();
        // The term of the first heartbeat starts a write, which never completes.
        let _more = node.raft.ready(&mut raft::Ready::default());
        while node.now.0 <= PEER_REQUEST.base_us {
            node.now.0 += node.raft.config().tick.0;
            node.raft.tick(node.now);
            node.heartbeat(LogIndex(0));
            forwarder.tick(&mut node.cx(), LogIndex(0), &mut Waiters::default());
        }
        assert!(forwarder.has_pending());
    }

    /// Regression: the clients of a follower waited a second for a hung leader that had long been
    /// replaced.
    #[test]
    fn request_fails_once_a_silent_leader_is_replaced_but_waits_for_a_live_one() {
        for (silent_ticks, is_pending) in [(0, true), (25, false)] {
            let (mut node, mut forwarder) = with_request();
            (0..silent_ticks).for_each(|_| node.raft.tick(node.now));
            let (term, first) = (raft::Term(2), LogIndex(1));
            let batches =
                vec![raft::Batch::new(term, first, raft::Kind::Noop, &[bytes::Bytes::new()])];
            let append =
                raft::Message::Append { term, prev: LogId::default(), commit: first, batches };
            node.raft.step(NodeId(3), LINK, append).unwrap();
            forwarder.tick(&mut node.cx(), LogIndex(0), &mut Waiters::default());
            assert_eq!(forwarder.has_pending(), is_pending);
        }
    }

    #[test]
    fn timed_out_request_fails_once_and_stays_in_flight() {
        let (mut node, mut forwarder) = with_request();
        node.now.0 += PEER_REQUEST.base_us;
        forwarder.tick(&mut node.cx(), LogIndex(0), &mut Waiters::default());
        assert_eq!(forwarder.in_flight.len(), 1);
        forwarder.fail_link(&mut node.cx(), NodeId(2), LINK);
        assert!(forwarder.in_flight.is_empty());
        assert_eq!(node.out.take_errors(), [(1, ErrorCode::Unavailable, Certainty::Unknown)]);
    }

    /// Regression test: results counted as outcomes, so large `multi` requests made the outcomes of
    /// other clients' forwarded writes unknown.
    #[test]
    fn results_do_not_displace_outcomes() {
        let id = |index| LogId { term: raft::Term(1), index: LogIndex(index) };
        let applied = |position, outcome| Applied { session: 0, sequence: 0, position, outcome };
        let outcomes = [
            applied(0, Outcome::Tree(TreeOutcome::Done { revision: 2 })),
            applied(1, Outcome::Put { revision: 3 }),
        ];
        let results = Arc::new(EntryResults::filled(RESULTS_MAX));
        let mut forwarder = Forwarder { in_flight_bytes: 1, ..Forwarder::default() };
        for index in [1, 2] {
            forwarder.applied(id(index), &outcomes, Some(&results));
            assert!(matches!(forwarder.past_outcome(id(index), 1), PastOutcome::Applied(..)));
        }
        assert!(matches!(forwarder.past_outcome(id(1), 0), PastOutcome::Applied(_, Some(_))));
        assert!(matches!(forwarder.past_outcome(id(2), 0), PastOutcome::Forgotten));
    }
}
