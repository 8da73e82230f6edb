//! Applies committed entries to the state. Some commands compare against stored values, as a
//! compare-and-set does. Their entry waits until those values are loaded from disk.
//!
//! An entry with too much work for one event-loop iteration (turn) is applied over several, so that
//! it does not delay messages, ticks and reads. A partly applied entry has no external effect: no
//! reply, state hash, checkpoint or report to the Raft core.

use std::collections::VecDeque;

use engine::disk::Disk;
use raft::{Batch, LogId, LogIndex, Micros, RoleKind};
use state::{Applied, ApplyBudget, EntryReader, EntrySource, Progress, Record, State};
use support::rate_limiter::RateLimiter;

use crate::context::Context;
use crate::error::ReplicaError;
use crate::handover::Handover;
use crate::input::Outbox;
use crate::timing::HANDOVER_AFTER_US;
use crate::tuning::Tuning;

/// The start of the label of a session that stands for a token of the etcd API.
pub const TOKEN_LABEL_PREFIX: &str = "etcd token ";

/// A turn applies this many entry bytes for each key that it may delete. Turns must stay short,
/// because the node can send heartbeats and read further log entries only between turns.
const TURN_BYTES_PER_KEY: u64 = 256;

/// Applies committed entries to the state machine. Holds the queue of those entries, the applied
/// position, and the work budget of the current event-loop turn.
#[derive(Debug)]
pub(crate) struct Applier {
    /// The last applied entry.
    applied: LogId,
    /// The last log index at startup. The node is replaying until it has applied this index.
    replay_upto: LogIndex,
    /// Whether the last event-loop turn made progress on replaying the log after startup.
    has_replayed: bool,
    /// Committed entries that are not applied yet. An entry may be waiting for its disk location,
    /// for a stored value to load, or for the next event-loop turn.
    committed: VecDeque<Batch>,
    /// How many more keys may be deleted in this event-loop turn.
    budget: ApplyBudget,
    /// Entry bytes applied in this event-loop turn.
    turn_bytes: u64,
    turn_bytes_max: u64,
    /// The outcomes of the commands in the entry that is being applied.
    outcomes: Vec<Applied>,
    /// Never canceled, so that a series of unreadable values causes no series of attempts.
    handover: Handover,
    blocked_warnings: RateLimiter,
    /// The last entry that was found to change access; see [`Applier::needs_durability`].
    access_change: LogIndex,
}

impl Applier {
    /// Creates the applier for a state at `applied` and a log that ends at `last_index`.
    pub(crate) fn new(applied: LogId, last_index: LogIndex, tuning: &Tuning) -> Applier {
        Applier {
            applied,
            replay_upto: last_index,
            has_replayed: false,
            committed: VecDeque::new(),
            budget: ApplyBudget::new(tuning.turn_keys),
            turn_bytes: 0,
            turn_bytes_max: turn_bytes_max(tuning),
            outcomes: Vec::new(),
            handover: Handover::default(),
            blocked_warnings: RateLimiter::default(),
            access_change: LogIndex(0),
        }
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> LogId {
        self.applied
    }

    /// The index of the last applied entry.
    pub(crate) fn index(&self) -> LogIndex {
        self.applied.index
    }

    /// The last index that is applied as part of the log replay after startup.
    pub(crate) fn replay_upto(&self) -> LogIndex {
        self.replay_upto
    }

    /// Whether entries that were in the log at startup remain to be applied.
    pub(crate) fn is_replaying(&self) -> bool {
        self.applied.index < self.replay_upto
    }

    /// Records whether this event-loop turn made progress on the log replay, so that the next turn
    /// starts immediately.
    pub(crate) fn set_replayed(&mut self, has_replayed: bool) {
        self.has_replayed = has_replayed;
    }

    /// Shortens the log replay after startup, because the entries from `from` on were removed from
    /// the log.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.replay_upto = self.replay_upto.min(from.prev());
    }

    /// The approximate limit on the entry bytes that one event-loop turn processes.
    pub(crate) fn turn_bytes_max(&self) -> usize {
        usize::try_from(self.turn_bytes_max).unwrap_or(usize::MAX)
    }

    /// Resets the limits on apply work at the start of an event-loop turn.
    pub(crate) fn begin_turn(&mut self, tuning: &Tuning) {
        self.budget = ApplyBudget::new(tuning.turn_keys);
        (self.turn_bytes, self.turn_bytes_max) = (0, turn_bytes_max(tuning));
    }

    /// The apply work that is still allowed in this event-loop turn.
    pub(crate) fn budget(&self) -> &ApplyBudget {
        &self.budget
    }

    /// Whether the next event-loop turn should start immediately, because more entries may be ready
    /// to apply.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_replayed || self.budget.is_spent() || self.turn_bytes >= self.turn_bytes_max
    }

    /// Takes committed entries. Returns the last index in the queue, if it is not empty.
    pub(crate) fn enqueue(&mut self, batches: &mut Vec<Batch>) -> Option<LogIndex> {
        for batch in batches.drain(..) {
            self.committed.push_back(batch);
        }
        self.committed.back().map(Batch::last)
    }

    /// Whether committed entries are queued.
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// The batch to apply next, unless this event-loop turn has reached its byte limit. Some of the
    /// batch's entries may already be applied.
    pub(crate) fn next_batch(&self) -> Option<Batch> {
        self.committed.front().filter(|_| self.turn_bytes < self.turn_bytes_max).cloned()
    }

    /// Removes `batch` from the queue if all of its entries are applied, and returns whether it was
    /// removed. `batch` must be the result of [`Applier::next_batch`].
    pub(crate) fn finish_batch(&mut self, batch: &Batch) -> bool {
        let is_applied = self.applied.index >= batch.last();
        if is_applied {
            self.turn_bytes += u64::from(batch.bytes());
            self.committed.pop_front();
        }
        is_applied
    }

    /// Applies the commands of the entry at `index` until the work budget of this event-loop turn
    /// is spent. Returns whether all commands have been applied.
    pub(crate) fn apply_commands(
        &mut self,
        state: &mut State,
        index: LogIndex,
        source: &EntrySource<'_>,
    ) -> Result<bool, ReplicaError> {
        let progress = state
            .apply_step(index.0, source, &mut self.budget, &mut self.outcomes)
            .map_err(|source| ReplicaError::Apply { index, source })?;
        Ok(progress != Progress::Part)
    }

    /// Returns whether the next entry, `payload`, must be durable here before it is applied. A node
    /// enforces a change of access only then, so that its log shows the change after a power loss.
    pub(crate) fn needs_durability(&mut self, state: &State, payload: &[u8]) -> bool {
        let index = self.applied.index.next();
        if self.access_change != index
            && EntryReader::may_change_or_revoke_access(payload, |session| is_token(state, session))
        {
            self.access_change = index;
        }
        self.access_change == index
    }

    /// Applies nothing more in this event-loop turn, and has the next turn start immediately.
    pub(crate) fn end_turn(&mut self) {
        self.turn_bytes = self.turn_bytes_max;
    }

    /// Records that the next entry is completely applied.
    pub(crate) fn advance(&mut self, entry: LogId) {
        assert_eq!(entry.index, self.applied.index.next(), "entries are applied in order");
        self.applied = entry;
    }

    /// Records that a snapshot has replaced the state.
    pub(crate) fn skip_to(&mut self, last: LogId) {
        assert!(last.index > self.applied.index, "a snapshot must not move the state back");
        self.applied = last;
    }

    /// The outcomes of the commands in the entry that was just applied.
    pub(crate) fn outcomes(&self) -> &[Applied] {
        &self.outcomes
    }

    /// Removes and returns the outcomes of the commands in the entry that was just applied.
    pub(crate) fn drain_outcomes(&mut self) -> impl Iterator<Item = Applied> {
        self.outcomes.drain(..)
    }

    /// Transfers leadership if an unreadable value has blocked this node from applying entries for
    /// too long. A blocked leader serves no client, and another member may have the value.
    pub(crate) fn transfer_if_blocked(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        blocked_since: Option<Micros>,
    ) {
        let Some(since) = blocked_since else { return };
        if self.committed.is_empty() || cx.now.since(since) < HANDOVER_AFTER_US {
            return;
        }
        let index = self.applied.index.next();
        if self.blocked_warnings.try_acquire(cx.now).is_some() {
            tracing::warn!(
                %index,
                "an entry compares a value that this node cannot read; waiting for a member that \
                 has a copy"
            );
        }
        let is_leading = cx.is_running() && cx.raft.role() == RoleKind::Leader;
        if is_leading && self.handover.is_due(cx.now, since) {
            self.handover.attempt(cx.raft, cx.now, |peer| peer.match_index >= index);
        }
    }
}

/// Returns whether `session` is a token of the etcd API or, for `None`, whether a native token may
/// expire.
fn is_token(state: &State, session: Option<u64>) -> bool {
    if let Some(session) = session {
        return is_etcd_token(state, session);
    }
    let tokens = protocol::KeyRange::prefix(Record::tokens());
    state.scan(&tokens.start, tokens.end.as_deref()).next().is_some()
}

/// Returns whether `session` stands for a token of the etcd API.
pub(crate) fn is_etcd_token(state: &State, session: u64) -> bool {
    state.session(session).is_some_and(|it| it.label.starts_with(TOKEN_LABEL_PREFIX.as_bytes()))
}

fn turn_bytes_max(tuning: &Tuning) -> u64 {
    tuning.turn_keys.max(1).saturating_mul(TURN_BYTES_PER_KEY)
}

#[cfg(test)]
mod tests {
    use raft::{Kind, Term};

    use super::*;

    fn entry(index: u64) -> LogId {
        LogId { term: Term(1), index: LogIndex(index) }
    }

    fn batch(index: u64, bytes: usize) -> Batch {
        Batch::new(Term(1), LogIndex(index), Kind::Normal, &[vec![0; bytes].into()])
    }

    #[test]
    fn turn_stops_at_its_byte_limit() {
        let mut applier = Applier::new(entry(0), LogIndex(0), &Tuning::default());
        assert_eq!(
            applier.enqueue(&mut (1..=3).map(|index| batch(index, 600 << 10)).collect()),
            Some(LogIndex(3))
        );
        while let Some(batch) = applier.next_batch() {
            assert!(!applier.finish_batch(&batch));
            applier.advance(entry(batch.last().0));
            assert!(applier.finish_batch(&batch));
        }
        assert_eq!(applier.index(), LogIndex(2));
        assert!(applier.is_busy());
        applier.begin_turn(&Tuning::default());
        assert_eq!(applier.next_batch().map(|batch| batch.last()), Some(LogIndex(3)));
    }

    #[test]
    fn truncation_shortens_the_replay() {
        let mut applier = Applier::new(entry(4), LogIndex(9), &Tuning::default());
        applier.truncate(LogIndex(20));
        assert_eq!(applier.replay_upto(), LogIndex(9));
        assert!(applier.is_replaying());
        applier.truncate(LogIndex(5));
        assert!(!applier.is_replaying());
    }

    #[test]
    #[should_panic(expected = "must not move the state back")]
    fn older_snapshot_is_a_bug() {
        Applier::new(entry(4), LogIndex(4), &Tuning::default()).skip_to(entry(3));
    }
}
