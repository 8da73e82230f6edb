//! The leader role: proposals, commit, heartbeats, and stepping down.
//!
//! A leader sends entries before they are durable locally, but counts only its durable entries
//! towards a quorum.
//!
//! A leader that hears no quorum for an election timeout is *suspended*: it sends nothing and grants
//! votes, so that it keeps no node from electing a successor. It resumes if the replies were only
//! late, and otherwise steps down.

mod barriers;
mod membership_change;
mod progress;
mod reads;
mod replication;
mod stall;
mod transfer;
mod window;

use std::collections::VecDeque;

use bytes::Bytes;

use crate::core::{Core, Next};
use crate::leader::progress::{Progress, State};
use crate::leader::reads::Reads;
use crate::leader::transfer::Transfer;
use crate::{
    Batch, Event, Kind, LogId, LogIndex, NodeId, PeerStatus, ProposeError, ReadError, RollCall,
    StepDownCause,
};

/// A leader steps down after this many election timeouts without hearing a quorum, or after the
/// longest timeout if that is sooner.
const STEP_DOWN_TIMEOUTS: u64 = 3;

/// The state of a leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Leader {
    /// The progress of every other member, sorted by ID. Includes removed members until they learn
    /// of their removal.
    progress: Vec<Progress>,
    reads: Reads,
    transfer: Option<Transfer>,
    /// Whether this leader has sent `TimeoutNow` in its term. If so, it may no longer use its lease
    /// to serve reads.
    has_sent_timeout_now: bool,
    /// The index of the no-op that this leader appended as the first entry of its term.
    noop: LogIndex,
    /// The indices of the slow-to-apply entries that the leader has not applied yet. Such entries
    /// come from `propose_long`.
    long: VecDeque<LogIndex>,
    /// The tick at which the leader next sends heartbeats.
    heartbeat_at: u64,
    /// The tick from which this leader expects replies. Its first heartbeats may need as long as
    /// its vote requests did.
    replies_due_at: u64,
    /// While the leader is suspended, the tick at which it had last heard a quorum.
    silent_since: Option<u64>,
    /// The no-op that tests the other voters' disks during the current stall of this node's disk.
    disk_probe: Option<LogIndex>,
}

impl Leader {
    /// Takes office and appends a no-op. Committing the no-op commits all earlier entries (paper,
    /// section 5.4.2). `election_ticks` is how long this node waited for its votes.
    pub(crate) fn new(core: &mut Core, election_ticks: u64) -> Leader {
        let mut leader = Leader {
            progress: Vec::new(),
            reads: Reads::default(),
            transfer: None,
            has_sent_timeout_now: false,
            noop: core.log.last_index().next(),
            long: VecDeque::new(),
            heartbeat_at: core.ticks(),
            replies_due_at: core.ticks() + election_ticks.min(core.allowance_max()),
            silent_since: None,
            disk_probe: None,
        };
        leader.sync_membership(core);
        append(core, Kind::Noop, Bytes::new());
        leader
    }

    pub(crate) fn tick(&mut self, core: &mut Core) -> Option<Next> {
        self.probe_other_disks(core);
        self.drive_transfer(core);
        if let Some(cause) = self.step_down_cause(core) {
            core.emit(Event::SteppedDown { term: core.term(), cause });
            core.stepped_down();
            return Some(Next::Follower { term: core.term() });
        }
        if self.silent_since.is_none() && self.has_lost_quorum(core, core.election_timeout()) {
            self.silent_since = Some(self.quorum_heard_at(core));
            core.stop_expecting_messages();
        }
        if self.is_suspended(core) {
            return None;
        }
        self.silent_since = None;
        self.reprobe_silent_peers(core);
        self.append_barriers(core);
        // A membership change may have shrunk the quorum, so the replies already received may now
        // be enough to confirm the pending reads.
        self.maybe_complete_rounds(core);
        if core.ticks() >= self.heartbeat_at {
            self.send_heartbeats(core);
        }
        None
    }

    /// Sends all messages that are due: appends, heartbeats to confirm pending reads, and
    /// `TimeoutNow` for a leadership transfer.
    pub(crate) fn ready(&mut self, core: &mut Core) {
        while self.long.pop_front_if(|long| *long <= core.applied_index()).is_some() {}
        if self.is_suspended(core) {
            return;
        }
        self.begin_round(core);
        let announced = self.announced_index(core);
        self.progress.iter_mut().for_each(|progress| progress.replicate(core, announced));
        self.forget_removed(core);
        self.maybe_send_timeout_now(core);
    }

    /// Leaves the leader role: fails all reads, stops all snapshot transfers, and reports the
    /// uncommitted proposals. `leader` is the new leader, if known.
    pub(crate) fn end(self, core: &mut Core, leader: Option<NodeId>) {
        core.reset_election_timer();
        core.complete_reads(self.reads.into_tokens(), Err(ReadError::NotLeader { leader }));
        self.progress.iter().for_each(|progress| progress.stop_sending(core));
        if core.log.last_index() > core.commit_index() {
            core.emit(Event::ProposalsLost { first: core.commit_index().next() });
        }
    }

    /// Asserts, among other things, that the leader's term and its vote for itself are durable.
    pub(crate) fn assert_invariants(&self, core: &Core) {
        assert!(core.is_hard_state_durable());
        assert!(core.hard_state().vote == Some(core.config.id));
        self.progress.iter().for_each(Progress::assert_invariants);
        debug_assert!(self.progress.is_sorted_by(|a, b| a.id < b.id));
        let is_known = |id: &NodeId| *id == core.config.id || self.peer(*id).is_some();
        debug_assert!(core.log.membership().members().iter().all(is_known));
    }

    // The leader's view of its peers, and heartbeats to them.

    fn peer(&self, id: NodeId) -> Option<&Progress> {
        self.progress.iter().find(|progress| progress.id == id)
    }

    fn peer_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|progress| progress.id == id)
    }

    pub(crate) fn peer_up(&self, core: &mut Core, id: NodeId) {
        let announced = self.announced_index(core);
        self.peer(id).inspect(|progress| progress.send_heartbeat(core, announced));
    }

    /// Records that peer `id` is alive, because part of a message from it has arrived. See
    /// [`Raft::partial_message_received`](crate::Raft::partial_message_received).
    pub(crate) fn partial_message_received(&mut self, core: &Core, id: NodeId) {
        if let Some(progress) = self.peer_mut(id) {
            progress.heard = core.ticks();
        }
    }

    pub(crate) fn status(&self, core: &Core, id: NodeId) -> Option<PeerStatus> {
        self.peer(id).map(|progress| progress.status(core))
    }

    /// Returns the last index of the oldest snapshot that is being sent to a peer, if any. The
    /// entries after that index must stay in the log, so that the peer can catch up.
    pub(crate) fn oldest_offer(&self) -> Option<LogIndex> {
        let offers = self.progress.iter().filter_map(|progress| match progress.state {
            State::Snapshot { offered, .. } => offered,
            State::Probe { .. } | State::Replicate(_) => None,
        });
        offers.min()
    }

    /// Returns the last entry that all peers have acknowledged, or `None` without peers.
    pub(crate) fn replicated_index(&self) -> Option<LogIndex> {
        self.progress.iter().map(|progress| progress.match_index).min()
    }

    /// See [`Raft::roll_call`](crate::Raft::roll_call).
    pub(crate) fn roll_call(&mut self, core: &mut Core) -> RollCall {
        let round = core.begin_round();
        if !self.is_suspended(core) {
            self.send_heartbeats(core);
        }
        RollCall { term: core.term(), round, last_index: core.log.last_index() }
    }

    /// See [`Raft::has_answered`](crate::Raft::has_answered).
    pub(crate) fn has_answered(&self, core: &Core, id: NodeId, call: RollCall) -> bool {
        let has_replied = self.peer(id).is_some_and(|progress| progress.round >= call.round);
        call.term == core.term()
            && (id == core.config.id || (has_replied && core.link_to(id).is_some()))
    }

    fn send_heartbeats(&mut self, core: &mut Core) {
        self.heartbeat_at = core.ticks() + u64::from(core.config.heartbeat_ticks);
        let announced = self.announced_index(core);
        self.progress.iter().for_each(|progress| progress.send_heartbeat(core, announced));
    }

    /// Returns the largest value that a commit quorum has reached, for a per-member value such as
    /// the match index. `own` is the leader's value, and `of` returns a peer's value. Peers that
    /// are recovering from data loss do not count.
    fn reached_by_quorum<T: Ord + Copy + Default>(
        &self,
        core: &Core,
        own: T,
        of: impl Fn(&Progress) -> T,
    ) -> T {
        core.log.membership().reached_by_commit_quorum(|id| {
            let counted = || self.peer(id).filter(|progress| !progress.is_recovering());
            if id == core.config.id { own } else { counted().map_or(T::default(), &of) }
        })
    }

    /// Returns how many bytes of new entries a commit quorum has space for, according to the free
    /// space that each member reports. A silent peer stores nothing, so its last report cannot make
    /// up for a member that responds.
    pub(crate) fn quorum_credit_bytes(&self, core: &Core) -> u32 {
        let reached = |silent_max: u32| {
            self.reached_by_quorum(core, core.credit_bytes, |peer| {
                let credit = peer.report.credit_bytes;
                if peer.status(core).active { credit } else { credit.min(silent_max) }
            })
        };
        // Without a responsive quorum, a lack of space is not what stops the writes.
        let is_active = |peer: &Progress| peer.status(core).active;
        reached(if self.reached_by_quorum(core, true, is_active) { 0 } else { u32::MAX })
    }

    // Proposing entries and advancing the commit index.

    pub(crate) fn propose(&self, core: &mut Core, payload: Bytes) -> Result<LogId, ProposeError> {
        self.accepts_proposals()?;
        let bytes = payload.len() as u64;
        let bytes_max = u64::from(core.config.entry_bytes_max);
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max });
        }
        let uncommitted_bytes = core.log.cache.uncommitted_bytes();
        let limit = core.config.uncommitted_bytes_max;
        if uncommitted_bytes > 0 && uncommitted_bytes.saturating_add(bytes) > limit {
            return Err(ProposeError::Full { uncommitted_bytes });
        }
        Ok(append(core, Kind::Normal, payload))
    }

    /// Proposes an entry that is slow to apply, and remembers its index. See
    /// [`Raft::propose_long`](crate::Raft::propose_long).
    pub(crate) fn propose_long(
        &mut self,
        core: &mut Core,
        payload: Bytes,
    ) -> Result<LogId, ProposeError> {
        let id = self.propose(core, payload)?;
        self.long.push_back(id.index);
        Ok(id)
    }

    /// Returns the last entry whose effects may be visible on another node. This is the commit
    /// index, unless a slow-to-apply entry holds it back. The leader announces such an entry's
    /// commit only after applying it. Until then, the leader's own reads need not wait for the
    /// entry.
    fn visible_index(&self, core: &Core) -> LogIndex {
        let commit = core.commit_index();
        let long = self.long.iter().find(|long| **long > core.applied_index());
        long.map_or(commit, |long| commit.min(long.prev()))
    }

    /// The commit index to announce to peers.
    fn announced_index(&self, core: &Core) -> LogIndex {
        if core.bugs().long_entry_told() { core.commit_index() } else { self.visible_index(core) }
    }

    pub(crate) fn propose_noop(&self, core: &mut Core) -> Result<LogId, ProposeError> {
        self.accepts_proposals()?;
        Ok(append(core, Kind::Noop, Bytes::new()))
    }

    fn accepts_proposals(&self) -> Result<(), ProposeError> {
        let target = self.transfer_target();
        target.map_or(Ok(()), |target| Err(ProposeError::Transferring { target }))
    }

    /// Whether an entry of this term has committed.
    pub(crate) fn is_ready(&self, core: &Core) -> bool {
        core.commit_index() >= self.noop
    }

    /// Commits the entries that are durable on a quorum. Entries of earlier terms are never
    /// committed by counting replicas, only together with an entry of the current term (paper,
    /// section 5.4.2). A single voter needs no special case: its quorum is its own disk.
    pub(crate) fn maybe_commit(&mut self, core: &mut Core) {
        let index = self.reached_by_quorum(core, own_match_index(core), Progress::confirmed_index);
        if index <= core.commit_index() || !is_countable(core, index) {
            return;
        }
        let was_ready = self.is_ready(core);
        core.commit_to(index);
        if !was_ready && self.is_ready(core) {
            core.emit(Event::LeaderReady { term: core.term() });
        }
        self.finish_joint_change(core);
    }
}

/// Appends an entry of the current term.
fn append(core: &mut Core, kind: Kind, payload: Bytes) -> LogId {
    let id = LogId { term: core.term(), index: core.log.last_index().next() };
    core.append(Batch::single(id.term, id.index, kind, payload));
    id
}

// The conditions under which the leader steps down.
impl Leader {
    /// Why the leader must step down now, if it must. A leadership transfer in progress may finish
    /// first, unless the leader has lost its quorum.
    fn step_down_cause(&self, core: &Core) -> Option<StepDownCause> {
        let timeouts = if core.bugs().fixed_timeouts() { 1 } else { STEP_DOWN_TIMEOUTS };
        let ticks = (timeouts * core.election_timeout()).min(core.election_timeout_max());
        if self.has_lost_quorum(core, ticks) {
            return Some(StepDownCause::QuorumSilent);
        }
        if self.transfer.is_some() { None } else { self.reason_to_resign(core) }
    }

    /// Whether no commit quorum has replied for `ticks`.
    fn has_lost_quorum(&self, core: &Core, ticks: u64) -> bool {
        let since = self.quorum_heard_at(core).max(self.replies_due_at);
        core.ticks() >= since + ticks && !core.bugs().no_check_quorum()
    }

    /// Only replies end a suspension. A longer timeout does not, because the followers of a leader
    /// without a quorum would then follow it again.
    pub(crate) fn is_suspended(&self, core: &Core) -> bool {
        self.silent_since.is_some_and(|since| self.quorum_heard_at(core) <= since)
    }

    /// The newest tick since which a commit quorum has replied.
    pub(crate) fn quorum_heard_at(&self, core: &Core) -> u64 {
        self.reached_by_quorum(core, core.ticks(), |peer| peer.heard)
    }

    /// Why this node should give up leadership, if it should.
    fn reason_to_resign(&self, core: &Core) -> Option<StepDownCause> {
        let (index, membership) = core.log.memberships.newest();
        if self.has_healthier_successor(core) {
            Some(StepDownCause::DiskStalled)
        } else if !core.log.faulty().is_empty() {
            Some(StepDownCause::Damaged)
        } else if index <= core.commit_index() && !membership.is_voter(core.config.id) {
            Some(StepDownCause::Removed)
        } else {
            None
        }
    }
}

// Leader decisions that mutation tests can alter; see `raft/src/mutant.rs`.

/// The index up to which the leader counts itself towards a quorum.
fn own_match_index(core: &Core) -> LogIndex {
    let counts_all = core.bugs().leader_counts_last_index();
    if counts_all { core.log.last_index() } else { core.log.intact_index() }
}

fn is_countable(core: &Core, index: LogIndex) -> bool {
    core.log.term(index) == Some(core.term()) || core.bugs().commits_prior_term()
}

#[cfg(feature = "explore")]
impl Leader {
    /// Resets the leader's timers and peer progress to canonical values, so that equivalent states
    /// compare equal in the model checker (`raft/src/raft/explore.rs`).
    pub(crate) fn normalize(&mut self, core: &Core) {
        (self.heartbeat_at, self.replies_due_at) = (core.ticks(), 0);
        self.progress.iter_mut().for_each(|progress| progress.normalize(core));
    }

    /// Marks every peer as silent for so long that the leader steps down.
    pub(crate) fn silence_peers(&mut self, core: &Core) {
        let heard = core.ticks() - STEP_DOWN_TIMEOUTS * core.election_timeout();
        self.progress.iter_mut().for_each(|progress| progress.heard = heard);
    }
}
