//! Validates incoming messages. A message that no correct peer would send is rejected before it
//! changes any state, and the caller closes the connection.

use crate::core::Core;
use crate::{AppendOutcome, Batch, Kind, LogId, Message, NodeId, SnapshotMeta, StepError, Term};

/// The largest valid term or index. Larger values can only come from corruption, and additions
/// below this limit cannot overflow.
pub(crate) const NUMBER_MAX: u64 = u64::MAX / 4;

impl Core {
    /// Validates a message of the current term, in any role.
    pub(crate) fn check(&self, from: NodeId, message: &Message) -> Result<(), StepError> {
        if let Message::HeartbeatReply { round, sent_at, .. } = message
            && (*round > self.round || crate::lease::start(*sent_at) > self.now)
        {
            return Err(StepError::UnknownRound { from });
        }
        if let Message::Append { prev, batches, .. } = message {
            self.check_append(*prev, batches)?;
        }
        if let Message::Snapshot { meta, .. } = message {
            self.check_offer(from, meta)?;
        }
        Ok(())
    }

    fn check_append(&self, prev: LogId, batches: &[Batch]) -> Result<(), StepError> {
        check_contiguous(self.term, prev, batches)?;
        batches.iter().try_for_each(|batch| self.check_contents(batch))?;
        match self.log.first_conflict(batches) {
            Some(index) if index <= self.commit_index => {
                Err(StepError::ReplacesCommitted { index })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that each payload in `batch` is valid for its kind and is at most `entry_bytes_max`
    /// long. This node can never store a larger entry, so the operator must configure it with the
    /// leader's limits.
    pub(crate) fn check_contents(&self, batch: &Batch) -> Result<(), StepError> {
        if !batch.is_valid() {
            return Err(StepError::Malformed { index: batch.first() });
        }
        let bytes_max = self.config.entry_bytes_max;
        if batch.kind() == Kind::Normal && batch.bytes() > bytes_max {
            let bytes = batch.largest_bytes();
            if bytes > bytes_max {
                return Err(StepError::TooLarge { bytes, bytes_max });
            }
        }
        Ok(())
    }

    fn check_offer(&self, from: NodeId, meta: &SnapshotMeta) -> Result<(), StepError> {
        if meta.membership.check().is_err() {
            return Err(StepError::Malformed { index: meta.last.index });
        }
        let ours = self.log.memberships.at(meta.last.index);
        let is_known = self.log.contains(meta.last) && self.log.faulty().is_empty();
        if is_known && ours.is_some_and(|ours| *ours != meta.membership) {
            return Err(StepError::OtherMembership { from });
        }
        if meta.last.term > self.term {
            return Err(StepError::OutOfRange { from });
        }
        Ok(())
    }
}

/// Checks that `batches` continue the log after `prev` without gaps. Their terms must never
/// decrease, and must not exceed the leader's `term`.
fn check_contiguous(term: Term, prev: LogId, batches: &[Batch]) -> Result<(), StepError> {
    let mut before = prev;
    for batch in batches {
        if batch.first() != before.index.next() || batch.term() < before.term {
            return Err(StepError::NotContiguous { prev: prev.index });
        }
        before = LogId { term: batch.term(), index: batch.last() };
    }
    if before.term > term {
        return Err(StepError::NotContiguous { prev: prev.index });
    }
    Ok(())
}

/// Whether every term and index in the message is at most `NUMBER_MAX`.
pub(crate) fn is_in_range(message: &Message) -> bool {
    let of_id = |id: &LogId| id.term.0.max(id.index.0);
    let largest = match message {
        Message::Append { prev, commit, batches, .. } => {
            let last = batches.last().map_or(0, |batch| batch.last().0);
            of_id(prev).max(commit.0).max(last)
        }
        Message::AppendReply { outcome, report, .. } => {
            let index = match outcome {
                AppendOutcome::Accepted { match_index } => match_index.0,
                AppendOutcome::Rejected { prev, hint } => of_id(prev).max(of_id(hint)),
            };
            index.max(report.last_index.0)
        }
        Message::Heartbeat { commit, match_index, .. } => commit.0.max(match_index.0),
        Message::HeartbeatReply { report, .. } => report.last_index.0,
        Message::PreVote { last, .. } | Message::Vote { last, .. } => of_id(last),
        Message::PreVoteReply { .. }
        | Message::VoteReply { .. }
        | Message::TimeoutNow { .. }
        | Message::Read { .. } => 0,
        Message::ReadReply { index, .. } => index.map_or(0, |index| index.0),
        Message::Snapshot { meta, .. } => of_id(&meta.last),
    };
    largest.max(message.term().0) <= NUMBER_MAX
}
