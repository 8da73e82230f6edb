//! Tracks the clients that wait for the outcomes of commands. This includes commands that this node
//! forwarded to the leader.
//!
//! Every proposal gets exactly one of three replies (pitfall P38):
//!
//! - Its outcome, if its entry was applied.
//! - "Not executed", if another leader's entry took its index.
//! - "Unknown", if leadership was lost first.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::disk::Disk;
use raft::{LogId, LogIndex, Term};
use state::mutant::{self, Mutant};
use state::{Applied, CommandRef, EntryReader, EntryResults, Outcome, RESOLVED, TreeOutcome};

use crate::answers::{acquire_retried, forward_outcome_unknown, leadership_lost};
use crate::context::Context;
use crate::input::{AcquireWait, Answer, Outbox, ReplyTo};
use crate::latency::StageTimes;
use crate::sessions::Deadlines;

/// The client of one command.
#[derive(Debug)]
pub(crate) struct Waiter {
    /// Where to send the command's outcome; `None` if the client is connected to another node.
    pub(crate) reply_to: Option<ReplyTo>,
    /// Set for a lock acquire that may wait.
    pub(crate) wait: Option<AcquireWait>,
}

/// The clients that waited for a log index that is now committed.
#[derive(Debug, Default)]
struct Decided {
    /// The clients of the committed entry, indexed by command position. An element is `None` if
    /// this node does not track that command.
    applied: Vec<Option<Waiter>>,
    /// Clients whose entry was replaced, so that their commands were definitely not executed.
    replaced: Vec<ReplyTo>,
}

/// All clients that wait for the outcome of a command.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// The waiting clients of each unapplied entry. The key includes the term, because different
    /// leaders may propose entries at the same index.
    pending: BTreeMap<(LogIndex, Term), Vec<Option<Waiter>>>,
    /// The clients whose lock acquires are waiting in a lock's queue. The key is the acquire's
    /// session and sequence number.
    queued: BTreeMap<(u64, u64), ReplyTo>,
    /// The sessions whose znodes are still being deleted, each with the clients that closed it.
    closing: BTreeMap<u64, Vec<ReplyTo>>,
}

/// An entry that was just applied, with the results of its znode writes.
#[derive(Clone, Copy)]
pub(crate) struct AppliedEntry<'a> {
    pub(crate) entry: LogId,
    pub(crate) payload: &'a [u8],
    pub(crate) results: Option<&'a Arc<EntryResults>>,
}

impl Waiters {
    /// Registers the waiters of an entry that this node proposed.
    pub(crate) fn proposed(&mut self, id: LogId, waiters: Vec<Option<Waiter>>) {
        self.pending.insert((id.index, id.term), waiters);
    }

    /// Registers the client of a forwarded command. The leader has reported that the command is at
    /// `position` in the entry `id`.
    ///
    /// The caller must have checked that `position` is within the size limit of an entry.
    pub(crate) fn placed(&mut self, id: LogId, position: u32, waiter: Waiter) {
        let waiters = self.pending.entry((id.index, id.term)).or_default();
        let at = position as usize;
        waiters.resize_with(waiters.len().max(at + 1), || None);
        waiters[at] = Some(waiter);
    }

    /// Removes the clients of all entries up to the index of the committed entry `id`. The result
    /// separates the clients of `id` from those whose entries were replaced.
    fn committed(&mut self, id: LogId) -> Decided {
        let mut decided = Decided::default();
        while let Some(first) = self.pending.first_entry()
            && first.key().0 <= id.index
        {
            let (at, waiters) = first.remove_entry();
            if at == (id.index, id.term) {
                decided.applied = waiters;
            } else {
                decided.replaced.extend(clients(waiters));
            }
        }
        decided
    }

    /// Registers the client of a queued acquire.
    ///
    /// The acquire must not have a waiting client already.
    fn queue(&mut self, session: u64, sequence: u64, reply_to: ReplyTo) {
        let earlier = self.queued.insert((session, sequence), reply_to);
        assert!(earlier.is_none(), "the previous waiter must be answered first");
    }

    /// Whether any client still waits for a proposed entry to be committed or replaced.
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Removes and returns the client of a queued acquire.
    fn unqueue(&mut self, session: u64, sequence: u64) -> Option<ReplyTo> {
        self.queued.remove(&(session, sequence))
    }

    /// Removes and returns the clients of all entries from index `first` on. Called when this node
    /// can no longer learn whether those entries commit.
    pub(crate) fn lost(&mut self, first: LogIndex) -> Vec<ReplyTo> {
        let lost = self.pending.split_off(&(first, Term(0)));
        lost.into_values().flat_map(clients).collect()
    }

    /// Removes and returns the clients of all entries up to index `last`. Called after a snapshot
    /// install, because this node never applies those entries.
    pub(crate) fn skipped(&mut self, last: LogIndex) -> Vec<ReplyTo> {
        let later = self.pending.split_off(&(last.next(), Term(0)));
        std::mem::replace(&mut self.pending, later).into_values().flat_map(clients).collect()
    }

    /// Removes the clients of an entry after a timeout.
    pub(crate) fn timed_out(&mut self, id: LogId) -> Vec<ReplyTo> {
        self.pending.remove(&(id.index, id.term)).into_iter().flat_map(clients).collect()
    }

    /// Removes the clients of all queued acquires and unfinished session closes, which must retry
    /// with the next leader.
    pub(crate) fn lost_queued(&mut self) -> Vec<ReplyTo> {
        let closing = self.closing.values_mut().flat_map(std::mem::take);
        std::mem::take(&mut self.queued).into_values().chain(closing).collect()
    }

    /// Sends the replies for an applied entry, and returns the number of commands in it. The entry
    /// may also grant or cancel lock acquires that were queued earlier; their clients get a reply
    /// too.
    pub(crate) fn complete_entry(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: AppliedEntry<'_>,
        outcomes: impl Iterator<Item = Applied>,
        deadlines: &mut Deadlines,
        times: &StageTimes,
    ) -> u64 {
        let AppliedEntry { entry, payload, results } = applied;
        // The client of an earlier entry would be told below that its command had no effect.
        let is_next = self.pending.first_key_value().is_none_or(|(at, _)| at.0 >= entry.index);
        assert!(is_next, "no client waits for an entry that was applied or skipped");
        let Decided { applied: mut waiters, replaced } = self.committed(entry);
        for reply_to in replaced {
            cx.fail(reply_to, cx.not_leader());
        }
        let (mut commands, mut revoked) = (0, Vec::new());
        for applied in outcomes {
            let Applied { session, sequence, position, .. } = applied;
            deadlines.observe(cx, &applied.outcome);
            self.track_closing(cx, applied.outcome);
            if let Outcome::Revoked { session } = applied.outcome {
                revoked.push((position, session));
            }
            if position == RESOLVED {
                // This outcome resolves an earlier, queued acquire. It is not a command of this
                // entry.
                deadlines.wait_ended(session, sequence);
                if let Some(reply_to) = self.unqueue(session, sequence)
                    && !mutant::is(Mutant::GrantNotTold)
                {
                    cx.out.answer(reply_to, Answer::Outcome(applied.outcome));
                }
                continue;
            }
            commands += 1;
            let waiter = waiters.get_mut(position as usize).and_then(Option::take);
            let Waiter { reply_to, wait } = waiter.unwrap_or(Waiter { reply_to: None, wait: None });
            if self.complete_command(cx, entry, applied, results, reply_to, times)
                && let Some(AcquireWait { name, wait_ms: Some(wait_ms), .. }) = wait
            {
                deadlines.wait(session, sequence, name, wait_ms);
            }
        }
        // Fail any client that got no outcome above. The leader reported a position for that
        // client's forwarded command that this entry does not have, so the outcome is unknown.
        for reply_to in clients(waiters) {
            cx.fail(reply_to, forward_outcome_unknown());
        }
        if !revoked.is_empty() && cx.raft.is_leader_ready() {
            log_revocations(payload, &revoked);
        }
        commands
    }

    /// Records that a session is closing, or answers its clients once its last znode is deleted.
    #[inline]
    fn track_closing(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, outcome: Outcome) {
        if let Outcome::SessionClosing { session, .. } = outcome {
            self.closing.entry(session).or_default();
        } else if let Outcome::SessionClosed { session, existed: true } = outcome {
            for reply_to in self.closing.remove(&session).into_iter().flatten() {
                cx.out.answer(reply_to, Answer::Outcome(outcome));
            }
        }
    }

    /// Replies to a client with its command's outcome. If the command is a lock acquire that was
    /// queued, or has not finished closing a session, the client keeps waiting instead.
    ///
    /// Returns `true` if the acquire was queued and the leader that proposed it is still in office.
    pub(crate) fn complete_command(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        entry: LogId,
        mut applied: Applied,
        results: Option<&Arc<EntryResults>>,
        reply_to: Option<ReplyTo>,
        times: &StageTimes,
    ) -> bool {
        if let Outcome::SessionClosing { session, .. } = applied.outcome {
            if let Some(clients) = self.closing.get_mut(&session) {
                clients.extend(reply_to);
                return false;
            }
            // The session ended before the leader reported the position of the forwarded command.
            applied.outcome = Outcome::SessionClosed { session, existed: true };
        }
        let Applied { session, sequence, outcome, .. } = applied;

        if !matches!(outcome, Outcome::Queued) {
            if let Some(reply_to) = reply_to {
                if cx.is_slow(reply_to) {
                    let took = times.breakdown(entry.index, reply_to.since, cx.now);
                    cx.out.answer(reply_to, Answer::Took(took));
                }
                cx.out.answer(reply_to, answer_for(applied, results));
            }
            return false;
        }
        // If a client already waits for this acquire, this command is its retry, perhaps through
        // another node. Fail the earlier request.
        if let Some(replaced) = self.unqueue(session, sequence) {
            cx.fail(replaced, acquire_retried());
        }
        // Whether the leader that proposed the acquire is still in office. Only that leader tracks
        // the acquire's timeout; if it is gone, the client must retry with the next one.
        let is_led = entry.term == cx.raft.term() && cx.raft.leader().is_some();
        if let Some(reply_to) = reply_to {
            if !is_led {
                cx.fail(reply_to, leadership_lost());
                return false;
            }
            self.queue(session, sequence, reply_to);
        }
        is_led
    }
}

/// Returns the answer to a command. `results` belongs to the command's entry.
#[inline]
fn answer_for(applied: Applied, results: Option<&Arc<EntryResults>>) -> Answer {
    if let Outcome::Tree(TreeOutcome::Done { revision }) = applied.outcome
        && let Some(results) = results.and_then(|it| it.of_command(applied.position))
    {
        return Answer::Written { revision, results };
    }
    Answer::Outcome(applied.outcome)
}

/// The local clients among an entry's waiters.
pub(crate) fn clients(waiters: Vec<Option<Waiter>>) -> impl Iterator<Item = ReplyTo> {
    waiters.into_iter().flatten().filter_map(|waiter| waiter.reply_to)
}

/// Logs the forced lock releases in an entry, because the former holders are not notified. Each
/// element of `revoked` is the position of such a command and the holder's session, in position
/// order.
fn log_revocations(payload: &[u8], revoked: &[(u32, u64)]) {
    let Ok(entry) = EntryReader::open(payload) else { return };
    let mut revoked = revoked.iter().peekable();
    for (position, decoded) in (0..).zip(entry.commands()) {
        if let Some((_, session)) = revoked.next_if(|(revoked, _)| *revoked == position)
            && let CommandRef::LockRevoke { name, token } = decoded.command
        {
            let name = name.escape_ascii();
            tracing::info!(
                %name,
                token,
                session,
                "lock was force-released by a client other than its holder"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::ClientId;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: LogIndex(index) }
    }

    fn waiter(request: u64) -> Waiter {
        Waiter { reply_to: Some(ReplyTo::new(ClientId(1), request)), wait: None }
    }

    /// Commits `id`. Returns the requests that get its outcome, and the requests whose entry was
    /// replaced.
    fn decided(waiters: &mut Waiters, id: LogId) -> (Vec<u64>, Vec<u64>) {
        let Decided { applied, replaced } = waiters.committed(id);
        let requests = |clients: Vec<ReplyTo>| clients.iter().map(|to| to.request).collect();
        (requests(clients(applied).collect()), requests(replaced))
    }

    /// Regression: a former leader that installed a snapshot never replied to clients whose entries
    /// the snapshot covered.
    #[test]
    fn clients_of_entries_covered_by_a_snapshot_are_returned() {
        let mut waiters = Waiters::default();
        for index in 5..9 {
            waiters.proposed(id(3, index), vec![Some(waiter(index)), None]);
        }
        let mut skipped = || -> Vec<u64> {
            waiters.skipped(LogIndex(7)).iter().map(|reply_to| reply_to.request).collect()
        };
        assert_eq!((skipped(), skipped()), (vec![5, 6, 7], vec![]));
        assert!(waiters.has_pending());
    }

    #[test]
    fn replaced_entry_is_distinguished_from_an_applied_one() {
        let mut waiters = Waiters::default();
        waiters.proposed(id(2, 5), vec![Some(waiter(1))]);
        waiters.proposed(id(2, 6), vec![Some(waiter(2))]);
        assert_eq!(decided(&mut waiters, id(1, 4)), (vec![], vec![]));
        assert_eq!(decided(&mut waiters, id(2, 5)), (vec![1], vec![]));
        assert_eq!(decided(&mut waiters, id(3, 6)), (vec![], vec![2]));
        assert_eq!(decided(&mut waiters, id(3, 7)), (vec![], vec![]));
    }

    /// A node forwarded commands to the previous leader, then became leader with a shorter log.
    #[test]
    fn proposed_and_forwarded_entries_may_share_an_index() {
        let mut waiters = Waiters::default();
        waiters.placed(id(2, 6), 3, waiter(1));
        waiters.placed(id(2, 6), 1, waiter(2));
        waiters.proposed(id(3, 5), vec![Some(waiter(3))]);
        waiters.proposed(id(3, 6), vec![Some(waiter(4))]);
        assert_eq!(decided(&mut waiters, id(3, 5)), (vec![3], vec![]));
        assert_eq!(decided(&mut waiters, id(3, 6)), (vec![4], vec![2, 1]));
    }

    #[test]
    fn lost_leadership_answers_only_what_is_not_committed() {
        let mut waiters = Waiters::default();
        waiters.proposed(id(2, 5), vec![Some(waiter(1)), None]);
        waiters.proposed(id(2, 6), vec![Some(waiter(2))]);
        let lost = waiters.lost(LogIndex(6));
        assert_eq!(lost.iter().map(|to| to.request).collect::<Vec<_>>(), [2]);
        assert_eq!(decided(&mut waiters, id(2, 5)), (vec![1], vec![]));
    }
}
