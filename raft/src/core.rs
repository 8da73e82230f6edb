//! The state that every role shares: term and vote, the log and its commit index, connections,
//! ticks, and the next [`Ready`].
//!
//! The code of a role gets it as `&mut Core`. Nothing here knows which role that is.

mod apply;
mod check;
mod doubt;
mod install;
mod log;
mod recover;
mod time;
mod votes;

use crate::core::apply::Replay;
use crate::core::doubt::Doubt;
use crate::core::install::Install;
use crate::core::log::Log;
use crate::core::time::Turns;
use crate::mutant::Bugs;
use crate::rng::Rng;
use crate::{
    AppendOutcome, Batch, Config, Envelope, Event, HardState, Lane, Link, LogId, LogIndex, Message,
    Micros, More, NodeId, PeerReport, ReadError, ReadReady, ReadToken, Ready, RoleKind, Round,
    SnapshotMeta, SnapshotOrder, Term, WriteNumber,
};

pub(crate) use crate::core::check::is_in_range;
pub use crate::core::recover::Stored;

/// See the module.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) log: Log,
    term: Term,
    vote: Option<NodeId>,
    /// The candidate that waits for this node's vote, which is not durable yet.
    vote_reply_due: Option<NodeId>,
    commit_index: LogIndex,
    /// Up to here, entries were handed out for applying.
    applying_index: LogIndex,
    applied_index: LogIndex,
    replay: Replay,
    install: Option<Install>,
    doubt: Option<Doubt>,
    /// Who the members are may stand in entries that cannot be read.
    pub(crate) lacks_members: bool,
    /// This node's own room for entries.
    pub(crate) credit_bytes: u32,

    rng: Rng,
    /// The caller's clock. Only leases rest on it.
    now: Micros,
    /// Calls of `tick` so far. Every timeout is counted in it.
    ticks: u64,
    /// The tick at which this node asks for an election, unless it leads.
    election_at: u64,
    turns: Option<Turns>,
    /// Where reads rest on leases, no other node than the last leader gets a vote before this tick.
    vote_withheld_until: u64,
    /// The tick since which no node leads, as far as this one knows. Lies ahead while it hears a
    /// leader.
    leaderless_since: u64,
    /// The tick at which the disk last made progress.
    disk_moved: u64,

    /// The connections that are up, to members and to others, by rising id.
    links: Vec<(NodeId, Link)>,
    /// The newest read round.
    round: Round,
    /// The last number given to a load, a send, an install or a question.
    last_number: u64,
    /// Outputs that wait for nothing but the next `ready`.
    out: Ready,
    /// Role, term and leader as last reported.
    reported: (RoleKind, Term, Option<NodeId>),
}

/// The role that a node takes next, as the code of its present role decides.
pub(crate) enum Next {
    /// In this term or a newer one.
    Follower {
        term: Term,
    },
    PreCandidate,
    /// In the next term. With `transfer`, because the leader wants it to take over.
    Candidate {
        transfer: bool,
    },
    Leader,
}

// Term, log, and how far it is committed.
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

    pub(crate) fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// Enters a newer term; promises that were not sent yet are void. Nothing else forgets a vote.
    pub(crate) fn enter_term(&mut self, term: Term, vote: Option<NodeId>) {
        assert!(term > self.term || self.bugs().vote_forgotten_in_term());
        self.term = term;
        self.vote = vote;
        self.vote_reply_due = None;
        self.end_turns();
        if let Some(install) = &mut self.install {
            install.is_outdated = true;
        }
    }

    /// Moves the commit index forward to `index`, never back.
    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        if index > self.commit_index {
            assert!(index <= self.log.last_index());
            self.commit_index = index;
            self.log.cache.commit(index);
        }
    }

    /// Appends entries of this leader or another one.
    pub(crate) fn append(&mut self, batch: Batch) {
        self.look_for_barrier(&batch);
        self.change_log(|log| log.append(batch));
    }

    /// Cuts off the entries from `from` on, which another leader has replaced.
    pub(crate) fn truncate_suffix(&mut self, from: LogIndex) {
        assert!(from > self.commit_index);
        self.forget_barrier(from);
        self.emit(Event::Truncated { from });
        let bugs = self.bugs();
        self.change_log(|log| log.truncate(from, bugs));
    }

    /// Writes again the entries of `batches` that this log holds and cannot read. Returns whether
    /// another membership is in force then.
    pub(crate) fn repair(&mut self, batches: &[Batch]) -> bool {
        let sound: Vec<&Batch> =
            batches.iter().filter(|b| self.check_contents(b).is_ok()).collect();
        self.change_log(|log| sound.into_iter().for_each(|batch| log.repair(batch)))
    }

    /// A membership is in force as soon as the log holds it, committed or not.
    fn change_log(&mut self, change: impl FnOnce(&mut Log)) -> bool {
        let was = self.log.memberships.newest().0;
        change(&mut self.log);
        let changes_members = self.log.memberships.newest().0 != was;
        if changes_members {
            self.emit(Event::MembershipChanged);
        }
        changes_members
    }

    /// Takes the acknowledgement of the disk. Returns the first entry that can be read again
    /// because of it.
    pub(crate) fn wrote(&mut self, upto: WriteNumber) -> Option<LogIndex> {
        self.disk_moves();
        let readable = self.log.readable_upto();
        self.log.writes.wrote(upto);
        (self.log.readable_upto() > readable).then(|| readable.next())
    }

    /// See `docs/internals/raft.md`, section 2, for the watermarks.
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

    // Connections.

    pub(crate) fn link_to(&self, peer: NodeId) -> Option<Link> {
        self.links.iter().find(|known| known.0 == peer).map(|known| known.1)
    }

    pub(crate) fn peer_up(&mut self, peer: NodeId, link: Link) {
        let at = self.links.partition_point(|known| known.0 < peer);
        self.links.insert(at, (peer, link));
    }

    /// The connection is lost, with all messages that wait for it.
    pub(crate) fn peer_lost(&mut self, peer: NodeId) {
        self.links.retain(|known| known.0 != peer);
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
        PeerReport { last_index, credit_bytes, doubt: self.doubt() }
    }

    pub(crate) fn append_reply(&self, outcome: AppendOutcome) -> Message {
        Message::AppendReply { term: self.term, outcome, report: self.report() }
    }

    pub(crate) fn heartbeat_reply(&self, round: Round, sent_at: Micros) -> Message {
        Message::HeartbeatReply { term: self.term, round, sent_at, report: self.report() }
    }

    /// Answers a request of an older term with the newer one. Answers of an older term need no
    /// answer.
    pub(crate) fn answer_outdated(&mut self, from: NodeId, message: &Message) {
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

    // Other outputs.

    /// Fills `out` with all work that there is now, given the present role and leader.
    pub(crate) fn fill(&mut self, out: &mut Ready, role: RoleKind, leader: Option<NodeId>) -> More {
        self.maybe_grant_vote();
        let more = self.hand_out();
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

    /// Ends reads of the caller.
    pub(crate) fn answer_reads(
        &mut self,
        tokens: impl IntoIterator<Item = ReadToken>,
        outcome: Result<LogIndex, ReadError>,
    ) {
        self.out.reads.extend(tokens.into_iter().map(|token| ReadReady { token, outcome }));
    }

    pub(crate) fn fresh_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn round(&self) -> Round {
        self.round
    }

    pub(crate) fn begin_round(&mut self) -> Round {
        self.round = Round(self.round.0 + 1);
        self.round
    }
}
