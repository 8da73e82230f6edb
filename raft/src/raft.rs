//! A Raft node: its inputs, its output, and the only place where its role changes.
//!
//! Each input matches on the role once and delegates to that role's code. Role-specific state is
//! stored in the [`Role`] variant, so it cannot outlive the role. [`Core`] holds the rest.

#[cfg(feature = "explore")]
pub(crate) mod explore;
mod queries;

use bytes::Bytes;

use crate::candidate::{Candidate, PreCandidate};
use crate::core::{Core, Next, is_in_range};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::{
    Batch, Config, InstallId, Link, LoadId, LogId, LogIndex, Membership, Message, Micros, More,
    NodeId, ProposeError, ReadError, ReadToken, Ready, RecoverError, RollCall, Round, SendId,
    SnapshotMeta, StepError, Stored, Term, TransferError, WriteNumber,
};

/// One member of a replicated log. See the [crate documentation](crate) for the contract.
#[derive(Clone, Hash, Debug)]
pub struct Raft {
    core: Core,
    role: Role,
}

/// The current role, with its role-specific state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Role {
    /// This node's undecided election in the current term, if it has one.
    fn election(&mut self) -> Option<&mut Candidate> {
        match self {
            Role::Candidate(candidate) => Some(candidate),
            Role::PreCandidate(candidate) => candidate.election.as_mut(),
            Role::Follower(_) | Role::Leader(_) => None,
        }
    }
}

impl Raft {
    /// Builds a node from its stored state, which must include a membership. `seed` is used only to
    /// randomize election timeouts and recovery IDs. Use a different seed for every node and every
    /// start.
    pub fn recover(config: Config, stored: Stored, seed: u64) -> Result<Raft, RecoverError> {
        let core = Core::recover(config, stored, seed)?;
        Ok(Raft { role: Role::Follower(Follower::new(&core)), core })
    }

    /// Restores a commit index that the caller has stored, so that the entries up to it are applied
    /// without a leader.
    ///
    /// Requires: no other method has changed this node since [`Raft::recover`], and the log's
    /// entries up to `index` are committed.
    pub fn restore_commit_index(&mut self, index: LogIndex) {
        self.core.commit_to(index);
        self.role = Role::Follower(Follower::new(&self.core));
    }

    /// Advances the timers by one tick. Call it every [`Config::tick`], at most once per event-loop
    /// iteration, and after that iteration's messages. This order keeps a process pause from being
    /// mistaken for a silent leader. `now` is the caller's monotonic clock; a value below the
    /// previous one is ignored.
    pub fn tick(&mut self, now: Micros) {
        let core = &mut self.core;
        core.tick(now);
        let next = match &mut self.role {
            Role::Leader(leader) => leader.tick(core),
            Role::Follower(follower) => {
                follower.expire_reads(core);
                core.maybe_campaign()
            }
            Role::PreCandidate(_) | Role::Candidate(_) => core.maybe_campaign(),
        };
        self.change_role(next);
    }

    /// Updates the clock between ticks. With lease reads ([`Config::lease`]), call this after the
    /// reads have arrived and as late as possible before answering them, so that an expired lease
    /// is noticed.
    pub fn set_now(&mut self, now: Micros) {
        self.core.set_now(now);
    }

    /// Replaces the contents of `out` with all pending work. Cheap when there is none, and never
    /// proportional to the size of the log.
    pub fn ready(&mut self, out: &mut Ready) -> More {
        let core = &mut self.core;
        core.stop_outdated_install();
        let (mut next, mut replicated) = (None, None);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.ready(core);
                replicated = leader.replicated_index();
            }
            Role::Follower(follower) => follower.ready(core),
            Role::Candidate(candidate) => next = candidate.maybe_request_votes(core),
            Role::PreCandidate(_) => {}
        }
        core.release_entries(replicated.unwrap_or(core.commit_index()));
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

    // Handling of incoming messages.

    /// Handles a message that arrived on `link`. The message is dropped as stale unless `link` is
    /// the connection last passed to [`Raft::peer_up`]. After an error the caller must close the
    /// connection; a correct peer never causes one.
    pub fn step(&mut self, from: NodeId, link: Link, message: Message) -> Result<(), StepError> {
        if !is_in_range(&message) {
            return Err(StepError::OutOfRange { from });
        }
        if self.core.link_to(from) != Some(link) {
            return Ok(());
        }
        // A read reply restarts no election timer, so it must not restart the leader's silence.
        if !matches!(message, Message::ReadReply { .. }) {
            self.core.end_silence(from);
        }
        if !self.check_term(from, &message) {
            return Ok(());
        }
        self.core.check(from, &message)?;
        self.dispatch(from, message)
    }

    /// Applies the term rules common to all messages: adopts a newer term, and replies to an older
    /// term with the current one. Returns whether the message should be handled.
    fn check_term(&mut self, from: NodeId, message: &Message) -> bool {
        let term = message.term();
        if matches!(message, Message::PreVote { .. } | Message::PreVoteReply { .. }) {
            return true; // Always handle a pre-vote or its reply: its term is only a proposal.
        }
        let is_vote = matches!(message, Message::Vote { transfer: false, .. });
        if is_vote && self.core.withholds_vote() {
            return false;
        }
        if term < self.core.term() {
            self.core.reply_to_stale(from, message);
            let is_grant = matches!(message, Message::VoteReply { granted: true, .. });
            return is_grant && self.core.bugs().counts_stale_votes();
        }
        if term > self.core.term() {
            if is_vote && self.hears_a_leader() {
                // This node still hears the leader, so ignore the vote request. A candidate must
                // not unseat a live leader just because it cannot reach that leader.
                return false;
            }
            self.change_role(Some(Next::Follower { term }));
        }
        true
    }

    /// Passes a message of the current term to the role that handles it. Only the leader sends
    /// appends, heartbeats and snapshot offers. On such a message, this node first becomes a
    /// follower of the sender.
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
                leader.handle_heartbeat_reply(core, from, round, sent_at, report);
            }
            (Role::Leader(leader), Message::Read { request, .. }) => {
                leader.handle_read(core, from, request);
            }
            (Role::Follower(follower), Message::Append { prev, commit, batches, .. }) => {
                follower.handle_append(core, prev, commit, &batches)?;
            }
            (
                Role::Follower(follower),
                Message::Heartbeat { commit, match_index, round, sent_at, .. },
            ) => {
                follower.handle_heartbeat(core, commit, match_index, round, sent_at);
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
            (role, Message::VoteReply { granted, .. }) => {
                next =
                    role.election().and_then(|election| election.handle_reply(core, from, granted));
            }
            (
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_),
                Message::TimeoutNow { .. },
            ) => {
                // The leader is transferring leadership to this node, so campaign immediately. Skip
                // the pre-vote, which would fail because the voters still hear the old leader.
                next = core.may_campaign().then_some(Next::Candidate { transfer: true });
            }
            (_, Message::Vote { last, .. }) => core.handle_vote(from, last),
            (_, Message::PreVote { term, last }) => next = self.handle_pre_vote(from, term, last),
            // Ignore messages that do not apply to the current role, such as late replies to
            // requests that this node sent in an earlier role.
            (
                _,
                Message::Append { .. }
                | Message::AppendReply { .. }
                | Message::Heartbeat { .. }
                | Message::HeartbeatReply { .. }
                | Message::Snapshot { .. }
                | Message::PreVoteReply { .. }
                | Message::TimeoutNow { .. }
                | Message::Read { .. }
                | Message::ReadReply { .. },
            ) => {}
        }
        self.change_role(next);
        Ok(())
    }

    fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: LogId) -> Option<Next> {
        if let Role::Follower(follower) = &mut self.role
            && term > self.core.term()
        {
            follower.peer_campaigns(&mut self.core, from);
        }
        let hears_a_leader = self.hears_a_leader();
        let core = &mut self.core;
        if let Role::PreCandidate(own) = &mut self.role
            && own.precedes(core, from, term, last)
        {
            own.go_first(core, from);
            return None;
        }
        let granted = !hears_a_leader && core.could_vote(term, last);
        core.reply_to_pre_vote(from, granted.then_some(term));
        if granted {
            if let Role::PreCandidate(own) = &mut self.role {
                own.give_way(core);
            } else {
                core.give_way(0);
            }
        }
        (granted && core.bugs().pre_vote_raises_term()).then_some(Next::Follower { term })
    }

    /// Reports that part of a message has arrived on `link`. On a slow network a large entry can
    /// take longer than an election timeout, and heartbeats queue behind it. Call this every few
    /// milliseconds while such a message arrives.
    ///
    /// Partial bytes prove that the sender was alive when it sent them, not that it is still the
    /// leader. So a follower postpones its own campaign and tells the leader that it is reachable.
    /// But it votes as if it had heard nothing, and its reply confirms neither reads nor leases.
    pub fn partial_message_received(&mut self, from: NodeId, link: Link) {
        let core = &mut self.core;
        if core.link_to(from) != Some(link) {
            return;
        }
        core.end_silence(from);
        match &mut self.role {
            Role::Leader(leader) => leader.partial_message_received(core, from),
            Role::Follower(follower) if follower.follows(from) => {
                core.wait_for_leader();
                core.expect_message(from);
                // Reply with round 0 and send time 0, so that the reply confirms no read and
                // extends no lease.
                core.send(from, core.heartbeat_reply(Round(0), Micros(0)));
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Sets whether this node's membership is known to be outdated. That is the case if a peer
    /// reports a different membership at the same log entry: an entry that is unreadable on this
    /// node must have changed the membership. The node neither leads nor campaigns until that entry
    /// is repaired or a snapshot arrives. Call this before [`Raft::peer_up`] for that peer.
    pub fn set_lacks_members(&mut self, lacks: bool) {
        self.core.lacks_members = lacks;
        if lacks && !matches!(self.role, Role::Follower(_)) {
            self.change_role(Some(Next::Follower { term: self.core.term() }));
        }
    }

    // Transitions between the follower, pre-candidate, candidate and leader roles.

    /// Accepts `from` as the leader of the current term, and records that it is alive.
    fn follow(&mut self, from: NodeId) -> Result<(), StepError> {
        let known = self.leader();
        if let Some(leader) = known.filter(|&leader| leader != from) {
            return Err(StepError::TwoLeaders { from, leader, term: self.core.term() });
        }
        self.core.wait_for_leader();
        let was_pre_candidate = matches!(self.role, Role::PreCandidate(_));
        if known.is_none() {
            self.change_role(Some(Next::Follower { term: self.core.term() }));
        }
        self.core.expect_message(from);
        if let Role::Follower(follower) = &mut self.role {
            follower.hear(&self.core, from);
            if was_pre_candidate {
                // Becoming a pre-candidate discarded any pending acknowledgement, so schedule a new
                // one. The leader may be waiting for it: after a snapshot, the leader sends no
                // entries until it gets an acknowledgement.
                follower.schedule_ack(self.core.commit_index());
            }
        }
        Ok(())
    }

    /// Switches to the `next` role, if any, and cleans up the previous role. This is the only place
    /// where the role changes.
    fn change_role(&mut self, next: Option<Next>) {
        let Some(next) = next else { return };
        let core = &mut self.core;
        core.time_role_change(&next);
        let since =
            if let Role::PreCandidate(last) = &self.role { last.since } else { core.ticks() };
        let election = self.role.election().filter(|_| !core.bugs().fixed_timeouts());
        let role = match next {
            Next::Follower { term } => {
                if term > core.term() || core.bugs().vote_forgotten_in_term() {
                    core.enter_term(term, None);
                }
                Role::Follower(Follower::new(core))
            }
            Next::PreCandidate => Role::PreCandidate(PreCandidate::new(since, election.cloned())),
            Next::Candidate { transfer } => {
                core.enter_term(core.term().next(), Some(core.config.id));
                Role::Candidate(Candidate::new(transfer))
            }
            Next::Leader => {
                let election_ticks = election.map_or(0, |election| election.waited(core));
                Role::Leader(Leader::new(core, election_ticks))
            }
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

    // Reports from the caller about connections, the disk and the state machine.

    /// Reports a new connection to `peer`, which carries all messages to that peer until it is
    /// lost. The peer need not be a known member, because a lagging node may have to vote for a
    /// newer member.
    ///
    /// Requires: `peer` is not this node, and `link` was never used for this peer before.
    pub fn peer_up(&mut self, peer: NodeId, link: Link) {
        assert!(peer != self.id());
        if self.core.link_to(peer).is_some() {
            self.forget_link(peer);
        }
        let core = &mut self.core;
        core.peer_up(peer, link);
        match &mut self.role {
            Role::Leader(leader) => leader.peer_up(core, peer),
            Role::PreCandidate(candidate) => candidate.peer_up(core, peer),
            Role::Candidate(candidate) => candidate.peer_up(core, peer),
            Role::Follower(follower) => follower.resend_reads(peer),
        }
    }

    /// Reports that a connection is lost, along with its messages in flight. Ignored unless `link`
    /// is the current connection. If the peer was the leader and leases are disabled, this node
    /// starts granting votes immediately, and campaigns soon.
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

    /// Reports that the writes up to and including `upto` are durable.
    ///
    /// Requires: `upto` was handed out in a [`Ready::write`] and is above every earlier `upto`.
    pub fn wrote(&mut self, upto: WriteNumber) {
        let core = &mut self.core;
        let readable_again = core.wrote(upto);
        let mut next = None;
        match (&mut self.role, readable_again) {
            (Role::Leader(leader), _) => leader.maybe_commit(core),
            (Role::Follower(follower), Some(from)) => follower.schedule_ack(from),
            (Role::Candidate(candidate), _) => next = candidate.maybe_request_votes(core),
            (Role::Follower(_) | Role::PreCandidate(_), _) => {}
        }
        self.change_role(next);
    }

    /// Reports that part of a write is durable. Writes can be large and can queue up, so the disk
    /// counts as stalled only if it makes no progress at all.
    pub fn disk_progressed(&mut self) {
        self.core.disk_progressed();
    }

    /// Reports that the state machine has applied the entries up to and including `upto`. An index
    /// at or below an earlier one, or below an installed snapshot, is ignored.
    ///
    /// Requires: `upto` was handed out in [`Ready::committed`].
    pub fn applied(&mut self, upto: LogIndex) {
        self.core.applied(upto);
    }

    /// Completes a [`Load`](crate::Load), a request to read entries from disk. `batches` must hold
    /// one or more contiguous entries, starting at the first requested index. Pass `None` if the
    /// entries are unavailable. Ignored if the load is no longer needed.
    pub fn loaded(&mut self, load: LoadId, batches: Option<Vec<Batch>>) {
        if self.replays(load) {
            self.core.replay(batches);
        } else if let Ok((leader, core)) = self.leading() {
            leader.loaded(core, load, batches);
        }
    }

    /// Reports that the log now starts after `log_start`. A start at or before the current one is
    /// ignored.
    ///
    /// Requires: the entry is in the log, and is applied and durable on this node.
    pub fn purged(&mut self, log_start: LogId) {
        self.core.purged(log_start);
    }

    /// Sets how many bytes of entries this node has space for. Every reply reports this credit to
    /// the leader. It is initially unlimited; 0 stops the leader from sending entries.
    pub fn set_credit(&mut self, bytes: u32) {
        if std::mem::replace(&mut self.core.credit_bytes, bytes) == 0 && bytes > 0 {
            self.schedule_ack(LogIndex(0));
        }
    }

    /// Sets the index below which a snapshot is cheaper than the log; initially 0. A peer that
    /// connects with a shorter log is offered a snapshot, and gets the log only if that fails.
    pub fn prefer_snapshot_below(&mut self, index: LogIndex) {
        self.core.snapshot_below = index;
    }

    /// Repairs the log with entries from a peer. A local entry is rewritten
    /// ([`Write::repairs`](crate::Write::repairs)) if it is unreadable and the peer's copy has the
    /// same term. All other entries in `batches` are ignored.
    pub fn repair(&mut self, batches: &[Batch]) {
        if self.core.repair(batches)
            && let Ok((leader, core)) = self.leading()
        {
            leader.sync_membership(core);
        }
    }

    /// Ends this node's recovery from possible data loss, so that it counts towards quorums from
    /// its next message on.
    ///
    /// Requires: [`Raft::can_end_recovery`], and the caller has durably removed the recovery ID.
    /// Other nodes rely on this one from now on, so a crash must not restart the recovery.
    pub fn end_recovery(&mut self) {
        assert!(self.can_end_recovery());
        self.core.end_recovery();
        // The leader did not count the acknowledgements sent during recovery, so send a new one.
        self.schedule_ack(LogIndex(0));
    }

    /// Reports that the snapshot is durable and loaded into the state machine, or that the install
    /// failed. Ignored if the install was cancelled or replaced; the caller must not load a
    /// snapshot after [`SnapshotOrder::StopInstalling`](crate::SnapshotOrder::StopInstalling).
    pub fn snapshot_received(&mut self, install: InstallId, ok: bool) {
        let Some(last) = self.core.end_install(install, ok) else { return };
        match &mut self.role {
            Role::Follower(follower) => follower.installed(last),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(_) => unreachable!("a term change cancels the install"),
        }
    }

    /// On a follower, schedules an acknowledgement for when the entries up to `from` are durable.
    fn schedule_ack(&mut self, from: LogIndex) {
        if let Role::Follower(follower) = &mut self.role {
            follower.schedule_ack(from);
        }
    }

    // Proposals, leadership transfers, reads and outgoing snapshots.

    /// Borrows the leader state and the core. If this node is not the leader, returns an error with
    /// the current leader's ID, if known.
    fn leading(&mut self) -> Result<(&mut Leader, &mut Core), Option<NodeId>> {
        let known = self.leader();
        let Role::Leader(leader) = &mut self.role else { return Err(known) };
        Ok((leader, &mut self.core))
    }

    /// Appends one entry and returns its ID. The proposal has succeeded when an entry with that ID
    /// is handed out as committed, and has failed when a different entry is committed at that
    /// index. Until then its outcome is unknown, even after
    /// [`Event::ProposalsLost`](crate::Event::ProposalsLost).
    pub fn propose(&mut self, payload: Bytes) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose(core, payload)
    }

    /// Like [`Raft::propose`], for an entry that is slow to apply. Until the caller has applied it
    /// ([`Raft::applied`]), the leader does not announce its commit to peers. The leader's own
    /// reads do not wait for the entry, because no other node can have exposed its effects.
    pub fn propose_long(&mut self, payload: Bytes) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_long(core, payload)
    }

    /// Proposes a no-op entry.
    pub fn propose_noop(&mut self) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_noop(core)
    }

    /// Proposes a new membership. `target` must not be joint: the leader adds the joint step
    /// itself. The first step is in force immediately. The change is complete when
    /// [`Raft::membership`] equals `target` and its entry is committed.
    pub fn propose_membership(&mut self, target: Membership) -> Result<LogId, ProposeError> {
        let (leader, core) = self.leading().map_err(|leader| ProposeError::NotLeader { leader })?;
        leader.propose_membership(core, target)
    }

    /// Transfers leadership to `target`, or to the most up-to-date voter if `None`. Proposals are
    /// rejected until this node becomes a follower or reports
    /// [`Event::TransferFailed`](crate::Event::TransferFailed).
    pub fn transfer(&mut self, target: Option<NodeId>) -> Result<NodeId, TransferError> {
        let (leader, core) =
            self.leading().map_err(|leader| TransferError::NotLeader { leader })?;
        leader.transfer(core, target)
    }

    /// Sends a heartbeat to every peer, so that [`Raft::has_answered`] can tell which peers are
    /// alive after this call. Returns `None` unless this node is the leader.
    pub fn roll_call(&mut self) -> Option<RollCall> {
        let (leader, core) = self.leading().ok()?;
        Some(leader.roll_call(core))
    }

    /// Requests a read index. A read is linearizable once the state machine has applied that index.
    /// A follower asks its leader. Unless this returns an error, the result arrives exactly once in
    /// [`Ready::reads`](crate::Ready::reads). The request waits until the leader has committed an
    /// entry of its own term.
    pub fn read(&mut self, token: ReadToken) -> Result<(), ReadError> {
        match &mut self.role {
            Role::Leader(leader) => leader.read(&self.core, token),
            Role::Follower(follower) => follower.read(&self.core, token),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ReadError::NotLeader { leader: None })
            }
        }
    }

    /// Reports that the caller will stream the snapshot `meta` for the transfer `send`. Ignored if
    /// that transfer was cancelled.
    ///
    /// Requires: the snapshot is durable and reaches the start of the log.
    pub fn snapshot_offered(&mut self, send: SendId, meta: SnapshotMeta) {
        if let Ok((leader, core)) = self.leading() {
            leader.snapshot_offered(core, send, meta);
        }
    }

    /// Reports that the caller has sent the whole snapshot, or has failed to. After success, the
    /// peer's acknowledgement ends the transfer. After a failure, the leader retries one heartbeat
    /// interval later. Ignored if `send` was cancelled.
    pub fn snapshot_sent(&mut self, peer: NodeId, send: SendId, ok: bool) {
        if let Ok((leader, core)) = self.leading() {
            leader.snapshot_sent(core, peer, send, ok);
        }
    }
}
