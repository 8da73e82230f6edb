//! Following a leader: appends, heartbeats, and the acknowledgement that waits for the disk.

mod reads;

use crate::core::Core;
use crate::follower::reads::Questions;
use crate::{
    AppendOutcome, Batch, LogId, LogIndex, Message, Micros, NodeId, ReadError, Round, SendId,
    SnapshotMeta, StepError,
};

/// Whether the leader may rest a lease on this node's answers, by what its heartbeats have said.
/// It only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum LeaderLease {
    /// None has come. This node may have answered one before it started.
    Unknown,
    /// None has named a time that a lease could be counted from.
    Waived,
    Possible,
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Follower {
    /// The leader of the current term, if it is known.
    leader: Option<NodeId>,
    /// The tick at which it was last heard, unless it was given up since.
    heard: Option<u64>,
    leader_lease: LeaderLease,
    /// Up to here the log is known to equal the leader's.
    matched: LogIndex,
    /// The newest acknowledgement over the present connection to the leader.
    acknowledged: Option<LogIndex>,
    /// An answer is owed as soon as everything up to here is durable.
    answer_from: Option<LogIndex>,
    /// Reads that wait for the leader's answer.
    questions: Questions,
}

impl Follower {
    /// Committed entries are in every later leader's log, hence in this one's.
    pub(crate) fn new(core: &Core) -> Follower {
        Follower {
            leader: None,
            heard: None,
            leader_lease: LeaderLease::Unknown,
            matched: core.commit_index(),
            acknowledged: None,
            answer_from: None,
            questions: Questions::default(),
        }
    }

    /// Follows no more. `leader` is the next one, if it is known.
    pub(crate) fn end(mut self, core: &mut Core, leader: Option<NodeId>) {
        core.answer_reads(self.questions.drain(), Err(ReadError::NotLeader { leader }));
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Notes that the leader of the current term is alive.
    pub(crate) fn hear(&mut self, core: &Core, leader: NodeId) {
        (self.leader, self.heard) = (Some(leader), Some(core.ticks()));
    }

    /// A follower without a vote keeps its last leader for ever, but does not hear it.
    pub(crate) fn hears_its_leader(&self, core: &Core) -> bool {
        self.heard.is_some_and(|heard| core.is_recent(heard))
    }

    /// A connection is gone. If it was the leader's, so are the answers that were given or owed
    /// over it.
    pub(crate) fn peer_lost(&mut self, core: &mut Core, peer: NodeId) {
        if self.leader == Some(peer) {
            (self.acknowledged, self.answer_from) = (None, None);
            core.answer_reads(self.questions.drain(), Err(ReadError::Unanswered));
        }
    }

    /// A connection has broken, and no other has taken its place. A leader whose process has ended
    /// is not worth an election timeout, and one that lives is kept by those who still hear it. But
    /// a lease counts on this node to wait, whatever becomes of the connection (P29).
    pub(crate) fn suspect(&mut self, core: &mut Core, peer: NodeId) {
        let is_free = self.leader_lease == LeaderLease::Waived && !core.withholds_vote();
        if self.leader == Some(peer) && (is_free || core.bugs().lease_ends_with_link()) {
            self.heard = None;
            core.begin_turns();
        }
    }

    /// Sends everything that there is to send now.
    pub(crate) fn ready(&mut self, core: &mut Core) {
        self.ask_leader(core);
        self.maybe_acknowledge(core);
    }

    pub(crate) fn assert_invariants(&self, core: &Core) {
        assert!(core.commit_index() <= self.matched || core.bugs().commits_beyond_matched());
        assert!(self.matched <= core.log.last_index());
        assert!(self.acknowledged.is_none_or(|index| index <= self.matched));
    }

    // Messages of the leader.

    /// `AppendEntries` (paper, section 5.3). Entries that are already there stay: an append that
    /// is late or comes twice never shortens the log.
    pub(crate) fn handle_append(
        &mut self,
        core: &mut Core,
        (prev, commit): (LogId, LogIndex),
        batches: &[Batch],
    ) -> Result<(), StepError> {
        if !core.log.contains(prev) {
            if prev.index > self.matched {
                self.reject(core, prev);
                return Ok(());
            }
            // Entries before the start of the log are committed, and no longer known.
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
        merge(core, conflict.or(needless_cut(core, upto, batches)), batches);
        self.matched = self.matched.max(upto);
        // An answer is owed for entries and for probes, not for a mere commit notice. The two look
        // alike: an empty append without news of the commit index is a probe.
        let is_notice = batches.is_empty()
            && commit.min(self.matched) > core.commit_index()
            && self.acknowledged.is_some_and(|acknowledged| prev.index <= acknowledged);
        if !is_notice {
            self.owe_answer(self.acknowledged.map_or(prev.index, |index| index.next().min(upto)));
        }
        core.commit_to(commit.min(self.committable_index(core)));
        Ok(())
    }

    fn reject(&self, core: &mut Core, prev: LogId) {
        let committed = core.log.id(core.commit_index());
        let committed = committed.expect("the log never starts above the commit index");
        // The leader holds every entry that is committed here, whatever terms follow.
        let agrees = core.log.terms.last_at_most(prev);
        let hint = agrees.map_or(committed, |hint| hint.max(committed));
        self.answer(core, core.append_reply(AppendOutcome::Rejected { prev, hint }));
    }

    /// Heartbeats are answered at once: nothing in the answer depends on the disk.
    pub(crate) fn handle_heartbeat(
        &mut self,
        core: &mut Core,
        (commit, match_index): (LogIndex, LogIndex),
        (round, sent_at): (Round, Micros),
    ) {
        core.look_for_loss(match_index);
        core.commit_to(commit.min(self.committable_index(core)));
        core.heard_heartbeat();
        let said = if sent_at == Micros(0) { LeaderLease::Waived } else { LeaderLease::Possible };
        self.leader_lease = self.leader_lease.max(said);
        self.answer(core, core.heartbeat_reply(round, sent_at));
    }

    /// The leader offers a snapshot.
    pub(crate) fn handle_snapshot(
        &mut self,
        core: &mut Core,
        from: NodeId,
        meta: SnapshotMeta,
        send: SendId,
    ) -> Result<(), StepError> {
        let index = meta.last.index;
        if index <= core.appliable_index() {
            self.owe_answer(index);
        } else if index <= self.matched && !core.log.contains(meta.last) {
            return Err(StepError::ContradictsMatched { index });
        } else {
            core.begin_install(from, meta, send);
        }
        Ok(())
    }

    // The acknowledgement.

    /// Owes the leader an answer as soon as everything up to `from` is durable.
    pub(crate) fn owe_answer(&mut self, from: LogIndex) {
        self.answer_from = Some(self.answer_from.map_or(from, |owed| owed.min(from)));
    }

    /// The state machine stands at a snapshot.
    pub(crate) fn installed(&mut self, last: LogIndex) {
        self.matched = self.matched.max(last);
        self.owe_answer(last);
    }

    /// Acknowledges the durable entries that match, if an answer is owed. Many appends covered by
    /// one write make one acknowledgement. An answer that ends before an unreadable entry is given
    /// at once, so that the leader knows of it.
    fn maybe_acknowledge(&mut self, core: &mut Core) {
        let Some(from) = self.answer_from.filter(|_| self.leader.is_some()) else { return };
        let match_index = self.promised_index(core);
        let readable = core.log.readable_upto();
        let is_blocked = match_index == readable && readable < self.matched;
        if !term_is_durable(core) || (match_index < from && !is_blocked) {
            return;
        }
        self.acknowledged = Some(match_index);
        let has_more = match_index < self.matched && !is_blocked;
        self.answer_from = has_more.then(|| match_index.next());
        self.answer(core, core.append_reply(AppendOutcome::Accepted { match_index }));
    }

    fn answer(&self, core: &mut Core, message: Message) {
        if let Some(leader) = self.leader {
            core.send(leader, message);
        }
    }
}

/// Cuts off the log from `conflict` on and appends the entries that are missing.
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

// Questions that a deliberate bug answers wrongly.
impl Follower {
    /// Entries behind those that match may be another leader's.
    fn committable_index(&self, core: &Core) -> LogIndex {
        if core.bugs().commits_beyond_matched() { core.log.last_index() } else { self.matched }
    }

    /// Up to here the log matches, is durable and can be read.
    fn promised_index(&self, core: &Core) -> LogIndex {
        let bugs = core.bugs();
        let sound = core.log.sound_index();
        let sound = if bugs.faulty_acknowledged() { core.log.durable().index } else { sound };
        if bugs.ack_without_durable_entries() { self.matched } else { self.matched.min(sound) }
    }
}

fn term_is_durable(core: &Core) -> bool {
    core.log.durable().hard_state.term == core.term() || core.bugs().ack_without_durable_term()
}

/// From where to cut off entries that nothing contradicts.
fn needless_cut(core: &Core, upto: LogIndex, batches: &[Batch]) -> Option<LogIndex> {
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
    /// See `raft/explore.rs`.
    pub(crate) fn rest(&mut self, core: &Core) {
        if self.leader.is_some() {
            // It takes part in elections: not to answer looks like a lost question.
            (self.heard, self.leader_lease) = (Some(core.long_ago()), LeaderLease::Unknown);
            // It owes an answer, as if it had been asked again.
            (self.acknowledged, self.answer_from) = (None, Some(LogIndex(0)));
        }
    }
}
