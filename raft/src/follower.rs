//! The follower role: handles appends and heartbeats, and acknowledges entries once they are
//! durable.

mod reads;

use crate::core::Core;
use crate::follower::reads::PendingReads;
use crate::{
    AppendOutcome, Batch, LogId, LogIndex, Message, Micros, NodeId, ReadError, Round, SendId,
    SnapshotMeta, StepError, lease,
};

/// Whether the leader may use this follower's replies to hold a lease. The follower infers this
/// from the leader's heartbeats. The value only changes in declaration order, from `Unknown`
/// towards `Possible`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum LeaderLease {
    /// No heartbeat has arrived yet. The leader may still hold a lease based on a reply that this
    /// node sent before it restarted.
    Unknown,
    /// The leader does not use leases: none of its heartbeats has carried a send time.
    Waived,
    Possible,
}

/// The state of a follower.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Follower {
    /// The leader of the current term, if it is known.
    leader: Option<NodeId>,
    /// The tick of the leader's last message; `None` if there was none or the leader is presumed
    /// dead.
    heard: Option<u64>,
    /// Whether the leader has asked for votes in a later term, and so has stepped down.
    has_leader_resigned: bool,
    leader_lease: LeaderLease,
    /// The last index up to which the log is known to match the leader's.
    matched: LogIndex,
    /// The last index acknowledged on the current connection to the leader.
    acknowledged: Option<LogIndex>,
    /// The follower sends its next acknowledgement once the entries up to this index are durable.
    /// `None` if no acknowledgement is scheduled.
    ack_due_at: Option<LogIndex>,
    /// Reads that are waiting for a read index from the leader.
    reads: PendingReads,
}

impl Follower {
    /// Creates a follower. `matched` starts at the commit index, because every later leader has the
    /// committed entries.
    pub(crate) fn new(core: &Core) -> Follower {
        Follower {
            leader: None,
            heard: None,
            has_leader_resigned: false,
            leader_lease: LeaderLease::Unknown,
            matched: core.commit_index(),
            acknowledged: None,
            ack_due_at: None,
            reads: PendingReads::default(),
        }
    }

    /// Leaves the follower role and fails its pending reads. `leader` is the new leader, if known.
    pub(crate) fn end(mut self, core: &mut Core, leader: Option<NodeId>) {
        core.complete_reads(self.reads.drain(), Err(ReadError::NotLeader { leader }));
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns true if `peer` is the leader, and is not known to have stepped down.
    pub(crate) fn follows(&self, peer: NodeId) -> bool {
        self.leader == Some(peer) && !self.has_leader_resigned
    }

    /// Handles a pre-vote for a later term. If `peer` is the leader, it has stepped down.
    pub(crate) fn peer_campaigns(&mut self, core: &mut Core, peer: NodeId) {
        self.has_leader_resigned |= self.leader == Some(peer);
        self.suspect(core, peer);
    }

    /// Records that the leader of the current term is alive.
    pub(crate) fn hear(&mut self, core: &Core, leader: NodeId) {
        (self.leader, self.heard) = (Some(leader), Some(core.ticks()));
    }

    /// Returns true if the leader sent a message within the election timeout. A known leader is not
    /// necessarily alive, because a non-voting follower remembers its last leader indefinitely.
    pub(crate) fn hears_its_leader(&self, core: &Core) -> bool {
        self.heard.is_some_and(|heard| core.is_recent(heard))
    }

    /// Handles a lost connection. If it was the leader's, resets the acknowledgement state and
    /// fails pending reads.
    pub(crate) fn peer_lost(&mut self, core: &mut Core, peer: NodeId) {
        if self.leader == Some(peer) {
            (self.acknowledged, self.ack_due_at) = (None, None);
            core.complete_reads(self.reads.drain(), Err(ReadError::Unanswered));
        }
    }

    /// Starts an early election (fast failover) if `peer` is the leader. Called when the connection
    /// to `peer` broke and was not replaced, or when `peer` has begun to campaign.
    ///
    /// If the leader is dead, waiting for the election timeout is pointless. If it is alive, the
    /// followers that still hear it reject the pre-vote. If the leader may hold a lease, this node
    /// must wait for the timeout anyway.
    pub(crate) fn suspect(&mut self, core: &mut Core, peer: NodeId) {
        let is_free = self.leader_lease == LeaderLease::Waived && !core.withholds_vote();
        if self.leader == Some(peer) && (is_free || core.bugs().lease_ends_with_link()) {
            self.heard = None;
            core.start_fast_failover();
        }
    }

    /// Sends pending read requests and any acknowledgement that is due.
    pub(crate) fn ready(&mut self, core: &mut Core) {
        self.request_read_index(core);
        self.maybe_acknowledge(core);
    }

    pub(crate) fn assert_invariants(&self, core: &Core) {
        assert!(core.commit_index() <= self.matched || core.bugs().commits_beyond_matched());
        assert!(self.matched <= core.log.last_index());
        assert!(self.acknowledged.is_none_or(|index| index <= self.matched));
    }

    // Handlers for messages from the leader.

    /// Handles `AppendEntries` (paper, section 5.3). Matching entries are kept, so a late or
    /// duplicate append never shortens the log.
    pub(crate) fn handle_append(
        &mut self,
        core: &mut Core,
        prev: LogId,
        commit: LogIndex,
        batches: &[Batch],
    ) -> Result<(), StepError> {
        if !core.log.contains(prev) {
            if prev.index > self.matched {
                self.reject(core, prev);
                return Ok(());
            }
            // The mismatch is an error only if `prev` is still within the log. Entries before the
            // log's start are committed and purged, so they cannot be compared.
            if prev.index >= core.log.start().index {
                return Err(StepError::ContradictsMatched { index: prev.index });
            }
        }
        let conflict = core.log.first_conflict(batches);
        if let Some(index) = conflict.filter(|&index| index <= self.matched) {
            return Err(StepError::ReplacesMatched { index });
        }
        let upto = batches.last().map_or(prev.index, Batch::last);
        core.check_against_install(upto, batches)?;
        merge(core, conflict.or(injected_truncation(core, upto, batches)), batches);
        self.matched = self.matched.max(upto);
        // Detect an append that only announces a new commit index. Such a notice needs no reply,
        // unlike a probe or an append with entries. Probes and notices are both empty; only a
        // notice advances the commit index.
        let is_notice = batches.is_empty()
            && commit.min(self.matched) > core.commit_index()
            && self.acknowledged.is_some_and(|acknowledged| prev.index <= acknowledged);
        if !is_notice {
            self.schedule_ack(self.acknowledged.map_or(prev.index, |index| index.next().min(upto)));
        }
        core.commit_to(commit.min(self.committable_index(core)));
        Ok(())
    }

    fn reject(&self, core: &mut Core, prev: LogId) {
        let committed = core.log.id(core.commit_index());
        let committed = committed.expect("the log never starts above the commit index");
        // Find the last entry at which the two logs may still agree, as a hint for the leader. The
        // hint never goes below the commit index, because the leader has every committed entry.
        let agrees = core.log.terms.last_at_most(prev);
        let hint = agrees.map_or(committed, |hint| hint.max(committed));
        self.reply(core, core.append_reply(AppendOutcome::Rejected { prev, hint }));
    }

    /// Replies to a heartbeat immediately, because the reply does not depend on the disk.
    pub(crate) fn handle_heartbeat(
        &mut self,
        core: &mut Core,
        commit: LogIndex,
        match_index: LogIndex,
        round: Round,
        sent_at: Micros,
    ) {
        core.detect_data_loss(match_index);
        if match_index > core.log.last_index() && core.is_behind_discarded() {
            // The leader never probes below the match index. An acknowledgement lowers that index.
            self.schedule_ack(LogIndex(0));
        }
        core.commit_to(commit.min(self.committable_index(core)));
        core.heard_heartbeat();
        let observed =
            if sent_at == Micros(0) { LeaderLease::Waived } else { LeaderLease::Possible };
        self.leader_lease = self.leader_lease.max(observed);
        self.reply(core, core.heartbeat_reply(round, lease::grant(&core.config, sent_at)));
    }

    /// Handles the leader's snapshot offer.
    pub(crate) fn handle_snapshot(
        &mut self,
        core: &mut Core,
        from: NodeId,
        meta: SnapshotMeta,
        send: SendId,
    ) -> Result<(), StepError> {
        let index = meta.last.index;
        if index <= core.appliable_index() {
            self.schedule_ack(index);
        } else if index <= self.matched && !core.log.contains(meta.last) {
            return Err(StepError::ContradictsMatched { index });
        } else {
            core.begin_install(from, meta, send);
        }
        Ok(())
    }

    // Acknowledgements of durable entries to the leader.

    /// Schedules an acknowledgement for when the entries up to `from` are durable.
    pub(crate) fn schedule_ack(&mut self, from: LogIndex) {
        self.ack_due_at = Some(self.ack_due_at.map_or(from, |due| due.min(from)));
    }

    /// Records that a snapshot ending at `last` is installed, and schedules its acknowledgement.
    pub(crate) fn installed(&mut self, last: LogIndex) {
        self.matched = self.matched.max(last);
        self.schedule_ack(last);
    }

    /// Acknowledges the durable, matching entries if an acknowledgement is due. Appends covered by
    /// one write share one acknowledgement. If an unreadable entry blocks progress, the node
    /// replies immediately so that the leader finds out.
    fn maybe_acknowledge(&mut self, core: &mut Core) {
        let Some(from) = self.ack_due_at.filter(|_| self.leader.is_some()) else { return };
        let match_index = self.acknowledgeable_index(core);
        let readable = core.log.readable_upto();
        let is_blocked = match_index == readable && readable < self.matched;
        if !term_is_durable(core) || (match_index < from && !is_blocked) {
            return;
        }
        self.acknowledged = Some(match_index);
        let has_more = match_index < self.matched && !is_blocked;
        self.ack_due_at = has_more.then(|| match_index.next());
        self.reply(core, core.append_reply(AppendOutcome::Accepted { match_index }));
    }

    fn reply(&self, core: &mut Core, message: Message) {
        if let Some(leader) = self.leader {
            core.send(leader, message);
        }
    }
}

/// Merges the leader's `batches` into the log: truncates at `conflict`, appends the missing
/// entries, and repairs unreadable ones.
fn merge(core: &mut Core, conflict: Option<LogIndex>, batches: &[Batch]) {
    if let Some(from) = conflict {
        core.truncate_suffix(from);
    }
    for batch in batches {
        let next = core.log.last_index().next();
        if batch.last() >= next {
            core.append(batch.slice(batch.first().max(next), batch.last()));
        }
    }
    if !core.log.faulty().is_empty() {
        core.repair(batches);
    }
}

// Follower decisions that mutation tests can alter; see `raft/src/mutant.rs`.
impl Follower {
    /// The highest index that this follower may mark as committed. This is `matched`, the last
    /// index known to match the leader's log, because later entries may be from another leader.
    fn committable_index(&self, core: &Core) -> LogIndex {
        if core.bugs().commits_beyond_matched() { core.log.last_index() } else { self.matched }
    }

    /// The highest index that this follower may acknowledge. All entries up to it match the
    /// leader's log, are durable and are readable.
    fn acknowledgeable_index(&self, core: &Core) -> LogIndex {
        let bugs = core.bugs();
        let intact = core.log.intact_index();
        let intact = if bugs.faulty_acknowledged() { core.log.durable().index } else { intact };
        if bugs.ack_without_durable_entries() { self.matched } else { self.matched.min(intact) }
    }
}

fn term_is_durable(core: &Core) -> bool {
    core.log.durable().hard_state.term == core.term() || core.bugs().ack_without_durable_term()
}

/// For mutation tests: returns the index from which a deliberate bug wrongly truncates the log.
/// Returns `None` if no such bug applies.
fn injected_truncation(core: &Core, upto: LogIndex, batches: &[Batch]) -> Option<LogIndex> {
    let bugs = core.bugs();
    let cuts = if batches.is_empty() {
        bugs.empty_append_truncates()
    } else {
        bugs.duplicate_append_truncates()
    };
    (cuts && upto < core.log.last_index()).then(|| upto.next())
}

#[cfg(feature = "explore")]
impl Follower {
    /// Resets the follower's timing and acknowledgement state, so that equivalent states compare
    /// equal in the model checker (`raft/src/raft/explore.rs`).
    pub(crate) fn normalize(&mut self, core: &Core) {
        if self.leader.is_some() {
            // Treat the leader as timed out, so that the follower grants votes. Refusing a vote is
            // equivalent to losing the request, which the model checker already covers.
            (self.heard, self.leader_lease) = (Some(core.long_ago()), LeaderLease::Unknown);
            // Schedule an acknowledgement, as if the leader had probed again.
            (self.acknowledged, self.ack_due_at) = (None, Some(LogIndex(0)));
        }
    }
}
