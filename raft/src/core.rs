//! The state that all roles share: term and vote, the log and its commit index, connections,
//! timers, and the next [`Ready`].
//!
//! Each role's code receives it as `&mut Core`. This module does not know the current role.

mod apply;
mod check;
mod discarded;
mod install;
mod log;
mod recover;
mod recovering;
mod time;
mod timeout;
mod votes;

use crate::core::apply::Replay;
use crate::core::install::Install;
use crate::core::log::Log;
use crate::core::recovering::Recovering;
use crate::core::time::FastFailover;
use crate::core::timeout::ElectionTimeout;
use crate::latency::Latency;
use crate::mutant::Bugs;
use crate::rng::Rng;
use crate::{
    AppendOutcome, Batch, Config, Envelope, Event, HardState, Lane, Link, LogId, LogIndex, Message,
    Micros, More, NodeId, PeerReport, ReadError, ReadReady, ReadToken, Ready, RoleKind, Round,
    SnapshotMeta, SnapshotOrder, Term, WriteNumber,
};

pub(crate) use crate::core::check::is_in_range;
pub use crate::core::discarded::Discarded;
pub use crate::core::recover::Stored;

/// The role-independent state of a node.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) log: Log,
    term: Term,
    vote: Option<NodeId>,
    /// The candidate that this node has voted for but not yet replied to. The reply is sent once
    /// the vote is durable.
    vote_reply_due: Option<NodeId>,
    commit_index: LogIndex,
    /// The last entry handed to the caller for applying.
    applying_index: LogIndex,
    applied_index: LogIndex,
    replay: Replay,
    install: Option<Install>,
    recovering: Option<Recovering>,
    /// The last entry of the log that this node has discarded; the zero ID if there is none.
    discarded_last: LogId,
    /// True if this node's membership is outdated because a newer membership entry in its log is
    /// unreadable. The node must then not lead or campaign.
    pub(crate) lacks_members: bool,
    /// How many bytes of entries this node has space for. Replies report this value to the leader
    /// for flow control.
    pub(crate) credit_bytes: u32,
    /// A peer whose next entry is below this index catches up faster from a snapshot.
    pub(crate) snapshot_below: LogIndex,

    rng: Rng,
    /// The caller's clock. Only leases and the detection of pauses depend on it.
    now: Micros,
    /// The caller's clock at the previous tick.
    ticked_at: Option<Micros>,
    /// The number of `tick` calls so far. All timeouts are measured in ticks.
    ticks: u64,
    /// The tick at which this node starts a pre-vote, unless it is the leader.
    election_at: u64,
    failover: Option<FastFailover>,
    timeout: ElectionTimeout,
    /// The elections that this node has started since it last knew a leader.
    elections: u32,
    /// Whether this node has postponed its pre-vote for a rival in this term, since it last heard a
    /// leader.
    pub(crate) has_given_way: bool,
    /// With leases enabled, the node grants no vote to a new leader before this tick.
    vote_withheld_until: u64,
    /// The tick since which this node has had no leader. While a leader is alive, this tick is in
    /// the future: it is when the leader's last heartbeat times out.
    leaderless_since: u64,
    /// The tick at which the disk last made progress.
    disk_progress_at: u64,
    /// The time from issuing a write until it is durable.
    disk_latency: Latency,

    /// The open connections, to members and non-members, sorted by node ID.
    links: Vec<(NodeId, Link)>,
    /// The number of the newest read round: a round of heartbeats that confirms leadership for
    /// pending reads.
    round: Round,
    /// The most recently assigned request ID. Log reads (`Load`), snapshot sends, snapshot installs
    /// and read-index requests all share this counter.
    last_assigned_id: u64,
    /// Output collected for the next `ready` call.
    out: Ready,
    /// The role, term and leader in the most recent `RoleChanged` event, kept to detect the next
    /// change.
    reported: (RoleKind, Term, Option<NodeId>),
}

/// A role transition, requested by the code of the current role.
pub(crate) enum Next {
    /// Become a follower in the current term or a newer one.
    Follower {
        term: Term,
    },
    PreCandidate,
    /// Become a candidate in the next term. `transfer` is set if the leader requested the election.
    Candidate {
        transfer: bool,
    },
    Leader,
}

// Term, log and commit index: the state that Raft's safety rules refer to.
impl Core {
    pub(crate) fn bugs(&self) -> Bugs {
        self.config.bugs()
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote }
    }

    /// Whether the current term and vote are durable.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        self.log.durable().hard_state == self.hard_state()
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// Enters a newer term and cancels any pending vote reply. This is the only place that clears a
    /// vote.
    pub(crate) fn enter_term(&mut self, term: Term, vote: Option<NodeId>) {
        assert!(term > self.term || self.bugs().vote_forgotten_in_term());
        self.term = term;
        self.vote = vote;
        self.vote_reply_due = None;
        self.has_given_way = false;
        self.end_fast_failover();
        if let Some(install) = &mut self.install {
            install.is_outdated = true;
        }
    }

    /// Advances the commit index to `index`. A lower index is ignored.
    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        if index > self.commit_index {
            assert!(index <= self.log.last_index());
            self.commit_index = index;
            self.log.cache.commit(index);
        }
    }

    /// Appends entries, whether proposed locally or received from the leader.
    pub(crate) fn append(&mut self, batch: Batch) {
        self.track_barrier(&batch);
        self.change_log(|log| log.append(batch));
    }

    /// Removes the entries from `from` on, which conflict with the current leader's log.
    pub(crate) fn truncate_suffix(&mut self, from: LogIndex) {
        assert!(from > self.commit_index);
        self.forget_barrier(from);
        self.emit(Event::Truncated { from });
        let bugs = self.bugs();
        self.change_log(|log| log.truncate(from, bugs));
    }

    /// Rewrites the unreadable (faulty) log entries for which `batches` has copies. Returns whether
    /// the membership changed as a result.
    pub(crate) fn repair(&mut self, batches: &[Batch]) -> bool {
        let valid: Vec<&Batch> =
            batches.iter().filter(|b| self.check_contents(b).is_ok()).collect();
        self.change_log(|log| valid.into_iter().for_each(|batch| log.repair(batch)))
    }

    /// Applies `change` to the log and returns whether the membership changed. A membership is in
    /// force as soon as it is in the log, committed or not.
    fn change_log(&mut self, change: impl FnOnce(&mut Log)) -> bool {
        let was = self.log.memberships.newest().0;
        change(&mut self.log);
        let changes_members = self.log.memberships.newest().0 != was;
        if changes_members {
            self.emit(Event::MembershipChanged);
        }
        changes_members
    }

    /// Records that the writes up to `upto` are durable. If they repaired unreadable entries,
    /// returns the first index that became readable.
    pub(crate) fn wrote(&mut self, upto: WriteNumber) -> Option<LogIndex> {
        let (readable, hard_state) = (self.log.readable_upto(), self.log.durable().hard_state);
        let issued = self.log.writes.wrote(upto);
        self.time_write(issued, self.log.durable().hard_state != hard_state);
        (self.log.readable_upto() > readable).then(|| readable.next())
    }

    /// Asserts, among other things, that log start <= applied <= applying <= commit <= last index.
    /// `docs/internals/raft.md`, section 2, defines these indices.
    pub(crate) fn assert_invariants(&self) {
        assert!(self.log.start().index <= self.applied_index);
        assert!(self.applied_index <= self.applying_index);
        assert!(self.applying_index <= self.commit_index);
        assert!(self.commit_index <= self.log.last_index());
        assert!(self.log.durable().hard_state.term <= self.term);
        assert!(self.install.as_ref().is_none_or(|i| self.applying_index < i.meta.last.index));
        debug_assert!(self.links.is_sorted_by(|a, b| a.0 < b.0));
        self.log.assert_invariants();
    }

    // Connections to peers, and the messages sent on them.

    pub(crate) fn link_to(&self, peer: NodeId) -> Option<Link> {
        self.links.iter().find(|known| known.0 == peer).map(|known| known.1)
    }

    pub(crate) fn peer_up(&mut self, peer: NodeId, link: Link) {
        let at = self.links.partition_point(|known| known.0 < peer);
        self.links.insert(at, (peer, link));
    }

    /// Removes a lost connection and drops the messages queued for it.
    pub(crate) fn peer_lost(&mut self, peer: NodeId) {
        self.links.retain(|known| known.0 != peer);
        self.timeout.forget(peer);
        self.out.messages.retain(|envelope| envelope.to != peer);
        self.vote_reply_due = self.vote_reply_due.filter(|&candidate| candidate != peer);
    }

    /// Queues a message to a peer, if it is connected.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let Some(link) = self.link_to(to) else { return };
        let is_bulk = matches!(
            message,
            Message::Append { .. } | Message::AppendReply { .. } | Message::Snapshot { .. }
        );
        let lane = if is_bulk { Lane::Bulk } else { Lane::Urgent };
        self.out.messages.push(Envelope { to, link, lane, message });
    }

    /// Queues a message to every member that is connected.
    pub(crate) fn send_to_all(&mut self, message: &Message) {
        for member in self.log.membership().members() {
            self.send(member, message.clone());
        }
    }

    fn report(&self) -> PeerReport {
        let (last_index, credit_bytes) = (self.log.last_index(), self.credit_bytes);
        PeerReport { last_index, credit_bytes, doubt: self.recovery_id() }
    }

    pub(crate) fn append_reply(&self, outcome: AppendOutcome) -> Message {
        Message::AppendReply { term: self.term, outcome, report: self.report() }
    }

    pub(crate) fn heartbeat_reply(&self, round: Round, sent_at: Micros) -> Message {
        Message::HeartbeatReply { term: self.term, round, sent_at, report: self.report() }
    }

    /// Replies to a request from an older term with the current term. If `message` is itself a
    /// reply, nothing is sent.
    pub(crate) fn reply_to_stale(&mut self, from: NodeId, message: &Message) {
        let term = self.term;
        let reply = match message {
            Message::Append { prev, .. }
            | Message::Snapshot { meta: SnapshotMeta { last: prev, .. }, .. } => {
                let hint = LogId::default();
                self.append_reply(AppendOutcome::Rejected { prev: *prev, hint })
            }
            Message::Heartbeat { round, sent_at, .. } => self.heartbeat_reply(*round, *sent_at),
            Message::Vote { .. } => Message::VoteReply { term, granted: false },
            Message::Read { request, .. } => {
                Message::ReadReply { term, request: *request, index: None }
            }
            Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::AppendReply { .. }
            | Message::HeartbeatReply { .. }
            | Message::TimeoutNow { .. }
            | Message::ReadReply { .. } => return,
        };
        self.send(from, reply);
    }

    // Assembly of the next `Ready`, and the counters for request IDs and read rounds.

    /// Fills `out` with all pending work, given the current role and leader.
    pub(crate) fn fill(&mut self, out: &mut Ready, role: RoleKind, leader: Option<NodeId>) -> More {
        self.maybe_grant_vote();
        let more = self.emit_committed();
        out.clear();
        std::mem::swap(out, &mut self.out);
        out.write = self.log.writes.seal(self.hard_state(), self.log.last_index(), self.ticks);
        out.messages.sort_by_key(|envelope| envelope.lane);
        let term = self.term;
        if (role, term, leader) != self.reported {
            self.reported = (role, term, leader);
            out.events.push(Event::RoleChanged { role, term, leader });
        }
        self.evict(role);
        more
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.out.events.push(event);
    }

    pub(crate) fn order(&mut self, order: SnapshotOrder) {
        self.out.snapshots.push(order);
    }

    /// Completes the read-index requests `tokens`. The caller receives `outcome` for each of them
    /// in the next `Ready`.
    pub(crate) fn complete_reads(
        &mut self,
        tokens: impl IntoIterator<Item = ReadToken>,
        outcome: Result<LogIndex, ReadError>,
    ) {
        self.out.reads.extend(tokens.into_iter().map(|token| ReadReady { token, outcome }));
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_assigned_id += 1;
        self.last_assigned_id
    }

    pub(crate) fn round(&self) -> Round {
        self.round
    }

    pub(crate) fn begin_round(&mut self) -> Round {
        self.round = Round(self.round.0 + 1);
        self.round
    }
}
