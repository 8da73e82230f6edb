//! One member: its inputs, its one output, and the only place where it changes its role.
//!
//! Each input asks once which role the node has, and hands over to the code of that role. Knowledge
//! of one role alone lies in its variant of [`Role`], so it cannot outlive that role. [`Core`]
//! holds the rest.

#[cfg(feature = "explore")]
pub(crate) mod explore;
mod questions;

use bytes::Bytes;

use crate::candidate::{Candidate, PreCandidate, pre_vote};
use crate::core::{Core, Next, is_in_range};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::{
    Batch, Config, InstallId, Link, LoadId, LogId, LogIndex, Membership, Message, Micros, More,
    NodeId, ProposeError, ReadError, ReadToken, Ready, RecoverError, Round, SendId, SnapshotMeta,
    StepError, Stored, TransferError, WriteNumber,
};

/// One member of a replicated log. See the [crate documentation](crate) for the contract.
#[derive(Clone, Hash, Debug)]
pub struct Raft {
    core: Core,
    role: Role,
}

/// The role, with the knowledge that no other role needs.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Raft {
    /// Rebuilds a node from what recovery found. There is no default membership. `seed` decides
    /// nothing but election timeouts and the names of doubts; give every node and every start
    /// another one.
    pub fn recover(config: Config, stored: Stored, seed: u64) -> Result<Raft, RecoverError> {
        let core = Core::recover(config, stored, seed)?;
        Ok(Raft { role: Role::Follower(Follower::new(&core)), core })
    }

    /// Time has passed. Call it every [`Config::tick`], at most once per turn of the caller's
    /// loop and after the messages of that turn: then a pause of the process is not taken for the
    /// silence of a leader. `now` is the caller's monotonic clock; an earlier one is ignored.
    pub fn tick(&mut self, now: Micros) {
        let core = &mut self.core;
        core.tick(now);
        let next = match &mut self.role {
            Role::Leader(leader) => leader.tick(core),
            Role::Follower(follower) => {
                follower.give_up_questions(core);
                core.maybe_campaign()
            }
            Role::PreCandidate(_) | Role::Candidate(_) => core.maybe_campaign(),
        };
        self.change_role(next);
    }

    /// The caller's clock, more often than [`Raft::tick`] gives it: as late as possible before
    /// reads that a lease may answer ([`Config::lease`]), but after they have arrived.
    pub fn set_now(&mut self, now: Micros) {
        self.core.set_now(now);
    }

    /// Replaces the content of `out` with all work that there is now. Cheap when there is none;
    /// never proportional to the log.
    pub fn ready(&mut self, out: &mut Ready) -> More {
        let core = &mut self.core;
        core.stop_outdated_install();
        let mut next = None;
        match &mut self.role {
            Role::Leader(leader) => leader.ready(core),
            Role::Follower(follower) => follower.ready(core),
            Role::Candidate(candidate) => next = candidate.maybe_ask_for_votes(core),
            Role::PreCandidate(_) => {}
        }
        self.change_role(next);
        let more = self.core.fill(out, self.role(), self.leader());
        self.assert_invariants();
        more
    }

    fn assert_invariants(&self) {
        self.core.assert_invariants();
        match &self.role {
            Role::Leader(leader) => leader.assert_invariants(&self.core),
            Role::Follower(follower) => follower.assert_invariants(&self.core),
            Role::Candidate(candidate) => candidate.assert_invariants(&self.core),
            Role::PreCandidate(_) => {}
        }
    }

    // Messages.

    /// A message has arrived over `link`. One that did not come over the connection last named in
    /// [`Raft::peer_up`] belongs to the past and is dropped. After an error the caller closes the
    /// link: no correct peer causes one.
    pub fn step(&mut self, from: NodeId, link: Link, message: Message) -> Result<(), StepError> {
        if !is_in_range(&message) {
            return Err(StepError::OutOfRange { from });
        }
        if self.core.link_to(from) != Some(link) || !self.settles_term(from, &message) {
            return Ok(());
        }
        self.core.check(from, &message)?;
        self.dispatch(from, message)
    }

    /// Compares terms, once for all messages: a newer one is adopted, an older one is answered with
    /// the newer. Returns whether the message is to be handled.
    fn settles_term(&mut self, from: NodeId, message: &Message) -> bool {
        let term = message.term();
        if matches!(message, Message::PreVote { .. } | Message::PreVoteReply { .. }) {
            return true; // Their term is only proposed.
        }
        let is_vote = matches!(message, Message::Vote { transfer: false, .. });
        if is_vote && self.core.withholds_vote() {
            return false;
        }
        if term < self.core.term() {
            self.core.answer_outdated(from, message);
            return false;
        }
        if term > self.core.term() {
            if is_vote && self.hears_a_leader() {
                return false; // A member that cannot hear the leader must not unseat it.
            }
            self.change_role(Some(Next::Follower { term }));
        }
        true
    }

    /// Hands a message of this term to the role that handles it. Three kinds come from the leader
    /// of the term alone: the node follows it first.
    fn dispatch(&mut self, from: NodeId, message: Message) -> Result<(), StepError> {
        if let Message::Append { .. } | Message::Heartbeat { .. } | Message::Snapshot { .. } =
            message
        {
            self.follow(from)?;
        }
        let core = &mut self.core;
        let mut next = None;
        match (&mut self.role, message) {
            (Role::Leader(leader), Message::AppendReply { outcome, report, .. }) => {
                leader.handle_append_reply(core, from, outcome, report)?;
            }
            (Role::Leader(leader), Message::HeartbeatReply { round, sent_at, report, .. }) => {
                leader.handle_heartbeat_reply(core, from, (round, sent_at), report);
            }
            (Role::Leader(leader), Message::Read { request, .. }) => {
                leader.handle_read(core, from, request);
            }
            (Role::Follower(follower), Message::Append { prev, commit, batches, .. }) => {
                follower.handle_append(core, (prev, commit), &batches)?;
            }
            (
                Role::Follower(follower),
                Message::Heartbeat { commit, match_index, round, sent_at, .. },
            ) => {
                follower.handle_heartbeat(core, (commit, match_index), (round, sent_at));
            }
            (Role::Follower(follower), Message::Snapshot { meta, send, .. }) => {
                follower.handle_snapshot(core, from, meta, send)?;
            }
            (Role::Follower(follower), Message::ReadReply { request, index, .. }) => {
                follower.handle_read_reply(core, request, index);
            }
            (Role::PreCandidate(candidate), Message::PreVoteReply { term, granted }) => {
                next = candidate.handle_reply(core, from, term, granted);
            }
            (Role::Candidate(candidate), Message::VoteReply { granted, .. }) => {
                next = candidate.handle_reply(core, from, granted);
            }
            (
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_),
                Message::TimeoutNow { .. },
            ) => {
                // The voters still hear the old leader, so a pre-vote would fail.
                next = core.may_stand().then_some(Next::Candidate { transfer: true });
            }
            (_, Message::Vote { last, .. }) => core.handle_vote(from, last),
            (_, Message::PreVote { term, last }) => {
                let hears_a_leader = self.hears_a_leader();
                next = self.core.answer_pre_vote(from, (term, last), hears_a_leader);
            }
            // The answer to a question of an earlier role, or a question to another one.
            (
                _,
                Message::Append { .. }
                | Message::AppendReply { .. }
                | Message::Heartbeat { .. }
                | Message::HeartbeatReply { .. }
                | Message::Snapshot { .. }
                | Message::PreVoteReply { .. }
                | Message::VoteReply { .. }
                | Message::TimeoutNow { .. }
                | Message::Read { .. }
                | Message::ReadReply { .. },
            ) => {}
        }
        self.change_role(next);
        Ok(())
    }

    /// Part of a message has arrived over `link`. On a slow line a large entry takes longer than an
    /// election timeout, and every heartbeat waits behind it. Call it every few milliseconds while
    /// that lasts.
    ///
    /// Such bytes prove that their sender was alive when it sent them, not that it still leads. So
    /// a follower does not stand for election meanwhile, and its leader learns that it is heard;
    /// but it votes as if it had heard nothing, and neither reads nor leases rest on this answer.
    pub fn receives_from(&mut self, from: NodeId, link: Link) {
        let core = &mut self.core;
        if core.link_to(from) != Some(link) {
            return;
        }
        match &mut self.role {
            Role::Leader(leader) => leader.receives_from(core, from),
            Role::Follower(follower) if follower.leader() == Some(from) => {
                core.wait_for_leader();
                core.send(from, core.heartbeat_reply(Round(0), Micros(0))); // Of no heartbeat.
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Whether a peer knows other members as of some entry than this log says: then an entry that
    /// cannot be read has changed them. Until that one is repaired, or a snapshot has come, this node
    /// neither leads nor stands for election. Call it before [`Raft::peer_up`] of that peer.
    pub fn set_lacks_members(&mut self, lacks: bool) {
        self.core.lacks_members = lacks;
        if lacks && !matches!(self.role, Role::Follower(_)) {
            self.change_role(Some(Next::Follower { term: self.core.term() }));
        }
    }

    // The role.

    /// Takes `from` for the leader of the current term, and notes that it is alive.
    fn follow(&mut self, from: NodeId) -> Result<(), StepError> {
        let known = self.leader();
        if let Some(leader) = known.filter(|&leader| leader != from) {
            return Err(StepError::TwoLeaders { from, leader, term: self.core.term() });
        }
        self.core.wait_for_leader();
        let has_missed_it = matches!(self.role, Role::PreCandidate(_));
        if known.is_none() {
            self.change_role(Some(Next::Follower { term: self.core.term() }));
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.hear(&self.core, from);
            if has_missed_it {
                // It has forgotten which answer it owed, and after a snapshot the leader only waits
                // for that.
                follower.owe_answer(self.core.commit_index());
            }
        }
        Ok(())
    }

    /// Takes the next role, if there is one, and ends the one before. Nothing else changes the
    /// role.
    fn change_role(&mut self, next: Option<Next>) {
        let Some(next) = next else { return };
        let core = &mut self.core;
        let role = match next {
            Next::Follower { term } => {
                if term > core.term() || core.bugs().vote_forgotten_in_term() {
                    core.enter_term(term, None);
                }
                Role::Follower(Follower::new(core))
            }
            Next::PreCandidate => Role::PreCandidate(PreCandidate::default()),
            Next::Candidate { transfer } => {
                core.reset_election_timer();
                core.enter_term(core.term().next(), Some(core.config.id));
                Role::Candidate(Candidate::new(transfer))
            }
            Next::Leader => Role::Leader(Leader::new(core)),
        };
        let last = std::mem::replace(&mut self.role, role);
        let leader = self.leader();
        match last {
            Role::Leader(last) => last.end(&mut self.core, leader),
            Role::Follower(last) => last.end(&mut self.core, leader),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
        if let Role::PreCandidate(candidate) = &mut self.role {
            let next = candidate.begin(&mut self.core);
            self.change_role(next);
        }
    }

    // Connections, the disk, and the state machine.

    /// A connection to `peer` is up; until it is lost, everything to `peer` goes over it. The peer
    /// need not be a member that this node knows of: a node that is behind may have to vote for a
    /// newer member.
    ///
    /// Requires: `link` was never used before for this peer, which is not this node.
    pub fn peer_up(&mut self, peer: NodeId, link: Link) {
        assert!(peer != self.id());
        if self.core.link_to(peer).is_some() {
            self.forget_link(peer);
        }
        let core = &mut self.core;
        core.peer_up(peer, link);
        match &self.role {
            Role::Leader(leader) => leader.peer_up(core, peer),
            Role::PreCandidate(_) => core.send(peer, pre_vote(core)),
            Role::Candidate(candidate) => candidate.peer_up(core, peer),
            Role::Follower(_) => {}
        }
    }

    /// The connection is gone, and with it everything that was under way on it. One that is not
    /// the current one is ignored. If it was that of a leader without leases, this node takes part
    /// in elections at once, and soon asks for one.
    pub fn peer_lost(&mut self, peer: NodeId, link: Link) {
        if self.core.link_to(peer) != Some(link) {
            return;
        }
        self.forget_link(peer);
        if let Role::Follower(follower) = &mut self.role {
            follower.suspect(&mut self.core, peer);
        }
    }

    fn forget_link(&mut self, peer: NodeId) {
        let core = &mut self.core;
        core.peer_lost(peer);
        match &mut self.role {
            Role::Leader(leader) => leader.peer_lost(core, peer),
            Role::Follower(follower) => follower.peer_lost(core, peer),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Everything up to and including write `upto` is durable.
    ///
    /// Requires: `upto` was handed out in a [`Ready::write`] and is above every earlier `upto`.
    pub fn wrote(&mut self, upto: WriteNumber) {
        let core = &mut self.core;
        let readable_again = core.wrote(upto);
        let mut next = None;
        match (&mut self.role, readable_again) {
            (Role::Leader(leader), _) => leader.maybe_commit(core),
            (Role::Follower(follower), Some(from)) => follower.owe_answer(from),
            (Role::Candidate(candidate), _) => next = candidate.maybe_ask_for_votes(core),
            (Role::Follower(_) | Role::PreCandidate(_), _) => {}
        }
        self.change_role(next);
    }

    /// Part of a write is durable. Writes may be large, and many wait for each other: the disk
    /// hangs only if it makes no progress at all.
    pub fn disk_moves(&mut self) {
        self.core.disk_moves();
    }

    /// The state machine has applied everything up to and including `upto`. An index at or below
    /// an earlier one, or below an installed snapshot, is ignored.
    ///
    /// Requires: `upto` was handed out in [`Ready::committed`].
    pub fn applied(&mut self, upto: LogIndex) {
        self.core.applied(upto);
    }

    /// The answer to a [`Load`](crate::Load): contiguous entries from the first wanted one on, at
    /// least one, or `None` when they cannot be had. Ignored if the load is no longer awaited.
    pub fn loaded(&mut self, load: LoadId, batches: Option<Vec<Batch>>) {
        if self.replays(load) {
            self.core.replay(batches);
        } else if let Ok((leader, core)) = self.leading() {
            leader.loaded(core, load, batches);
        }
    }

    /// The log now starts after `log_start`. A start at or before the present one is ignored.
    ///
    /// Requires: the entry is applied and durable here, and in the log.
    pub fn purged(&mut self, log_start: LogId) {
        self.core.purged(log_start);
    }

    /// How many bytes of entries this node has room for; its leader learns it from every answer.
    /// Starts without a limit. 0 stops the leader from sending entries.
    pub fn set_credit(&mut self, bytes: u32) {
        if std::mem::replace(&mut self.core.credit_bytes, bytes) == 0 && bytes > 0 {
            self.owe_answer(LogIndex(0));
        }
    }

    /// Takes entries of a peer's log. Those that are faulty here, with the same term, are written
    /// again ([`Write::repairs`](crate::Write::repairs)); all others are ignored.
    pub fn repair(&mut self, batches: &[Batch]) {
        if self.core.repair(batches)
            && let Ok((leader, core)) = self.leading()
        {
            leader.follow_membership(core);
        }
    }

    /// This node counts from its next message on.
    ///
    /// Requires: [`Raft::can_end_doubt`], and a crash does not bring the doubt back: the others
    /// rely on this node afterwards, too.
    pub fn end_doubt(&mut self) {
        assert!(self.can_end_doubt());
        self.core.end_doubt();
        self.owe_answer(LogIndex(0)); // The first that counts.
    }

    /// The snapshot is durable and loaded into the state machine, or will not come. An install
    /// that has been stopped or replaced in the meantime is ignored; the caller must not load a
    /// snapshot after [`SnapshotOrder::StopInstalling`](crate::SnapshotOrder::StopInstalling).
    pub fn snapshot_received(&mut self, install: InstallId, ok: bool) {
        let Some(last) = self.core.end_install(install, ok) else { return };
        match &mut self.role {
            Role::Follower(follower) => follower.installed(last),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(_) => unreachable!("an install ends with its term"),
        }
    }

    /// Owes the leader an answer when everything up to `from` is durable.
    fn owe_answer(&mut self, from: LogIndex) {
        if let Role::Follower(follower) = &mut self.role {
            follower.owe_answer(from);
        }
    }

    // Requests to a leader.

    /// The leader's part of this node and the core, or else the leader that this node knows.
    fn leading(&mut self) -> Result<(&mut Leader, &mut Core), Option<NodeId>> {
        let known = self.leader();
        let Role::Leader(leader) = &mut self.role else { return Err(known) };
        Ok((leader, &mut self.core))
    }

    /// Appends one entry and returns its identity. The proposal has happened when an entry with
    /// that identity is handed out as committed, and has failed when another one is handed out at
    /// that index. Until then its outcome is open, also after
    /// [`Event::ProposalsLost`](crate::Event::ProposalsLost).
    pub fn propose(&mut self, payload: Bytes) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose(core, payload)
    }

    /// The same for an entry that the caller will take long to apply. Until it has done so
    /// ([`Raft::applied`]) no peer hears that it is committed, and reads of this leader do not wait for
    /// it: nobody else can have seen what it does.
    pub fn propose_long(&mut self, payload: Bytes) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_long(core, payload)
    }

    /// Proposes an entry that changes nothing but the length of the log.
    pub fn propose_noop(&mut self) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_noop(core)
    }

    /// Proposes another membership, which must not be joint: the steps between are the leader's
    /// own. It is in force at once, and done when [`Raft::membership`] is `target` and its entry
    /// committed.
    pub fn propose_membership(&mut self, target: Membership) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_membership(core, target)
    }

    /// Hands leadership to `target`, or to the voter that is furthest. Proposals are refused from
    /// now on, until this node follows or [`Event::TransferFailed`](crate::Event::TransferFailed)
    /// is reported.
    pub fn transfer(&mut self, target: Option<NodeId>) -> Result<NodeId, TransferError> {
        let (leader, core) =
            self.leading().map_err(|leader| TransferError::NotLeader { leader })?;
        leader.transfer(core, target)
    }

    /// Asks for an index at or above which a read is linearizable; a follower asks its leader.
    /// Answered exactly once through [`Ready::reads`](crate::Ready::reads), unless this returns an
    /// error. Waits while no entry of the leader's own term has committed.
    pub fn read(&mut self, token: ReadToken) -> Result<(), ReadError> {
        match &mut self.role {
            Role::Leader(leader) => leader.read(&self.core, token),
            Role::Follower(follower) => follower.read(&self.core, token),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ReadError::NotLeader { leader: None })
            }
        }
    }

    /// The caller will stream the snapshot `meta` for `send`. Ignored when `send` has been stopped.
    ///
    /// Requires: the snapshot is durable and reaches the start of the log.
    pub fn snapshot_offered(&mut self, send: SendId, meta: SnapshotMeta) {
        if let Ok((leader, core)) = self.leading() {
            leader.snapshot_offered(core, send, meta);
        }
    }

    /// The caller has sent the whole snapshot, or has given up. After success the peer's
    /// acknowledgement ends the transfer; after a failure the leader tries again a heartbeat
    /// interval later. Ignored when `send` has been stopped.
    pub fn snapshot_sent(&mut self, peer: NodeId, send: SendId, ok: bool) {
        if let Ok((leader, core)) = self.leading() {
            leader.snapshot_sent(core, peer, send, ok);
        }
    }
}
