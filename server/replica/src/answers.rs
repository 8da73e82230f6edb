//! Replies to clients with the outcomes of their commands, and builds the errors for failed
//! requests.

use engine::disk::Disk;
use protocol::{Certainty, ErrorCode, LeaderHint};
use raft::LogId;
use state::mutant::{self, Mutant};
use state::{Applied, CommandRef, EntryReader, Outcome, RESOLVED};

use crate::forwarder::forward_outcome_unknown;
use crate::waiters::{Decided, Waiter};
use crate::{AcquireWait, Answer, Outbox, Replica};

/// Logs forced lock releases, since their holders are not notified. `revoked` lists the position of
/// each such command, in order, and the holder's session.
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

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Replies to the clients of the commands in an applied entry, and to the clients whose queued
    /// acquires it resolved.
    pub(crate) fn settle(&mut self, id: LogId, payload: &[u8]) {
        let Decided { applied: mut waiters, replaced } = self.waiters.committed(id);
        for reply_to in replaced {
            self.out.answer(reply_to, Answer::Error(self.not_leader()));
        }
        let mut revoked = Vec::new();
        let mut outcomes = std::mem::take(&mut self.outcomes);
        self.forwarder.applied(id, &outcomes);
        self.counters.commands += outcomes.len() as u64;
        for applied in outcomes.drain(..) {
            self.note_session(&applied.outcome);
            if let Outcome::Revoked { session } = applied.outcome {
                revoked.push((applied.position, session));
            }
            let waiter = waiters.get_mut(applied.position as usize).and_then(Option::take);
            self.settle_one(id, applied, waiter);
        }
        // Any waiter left was given a position that the entry does not have.
        for reply_to in waiters.into_iter().flatten().filter_map(|waiter| waiter.reply_to) {
            self.out.answer(reply_to, Answer::Error(forward_outcome_unknown()));
        }
        self.outcomes = outcomes;
        if !revoked.is_empty() && self.raft.is_leader_ready() {
            log_revocations(payload, &revoked);
        }
    }

    fn settle_one(&mut self, entry: LogId, applied: Applied, waiter: Option<Waiter>) {
        let (session, sequence) = (applied.session, applied.sequence);
        if applied.position == RESOLVED {
            // This outcome resolves an earlier, queued acquire. It is not a command of this entry.
            self.counters.commands -= 1;
            self.deadlines.wait_ended(session, sequence);
            if let Some(reply_to) = self.waiters.unqueue(session, sequence)
                && !mutant::is(Mutant::GrantNotTold)
            {
                self.out.answer(reply_to, Answer::Outcome(applied.outcome));
            }
            return;
        }
        self.settle_waiter(entry, applied, waiter.unwrap_or(Waiter { reply_to: None, wait: None }));
    }

    /// Replies to a client with its command's outcome, or keeps it waiting if its acquire was
    /// queued.
    pub(crate) fn settle_waiter(&mut self, entry: LogId, applied: Applied, waiter: Waiter) {
        let Applied { session, sequence, outcome, .. } = applied;
        let Waiter { reply_to, wait } = waiter;
        if !matches!(outcome, Outcome::Queued) {
            if let Some(reply_to) = reply_to {
                self.account_command(reply_to, entry.index);
                self.out.answer(reply_to, Answer::Outcome(outcome));
            }
            return;
        }
        // A client that already waits for this acquire has retried it, perhaps on another node.
        if let Some(replaced) = self.waiters.unqueue(session, sequence) {
            self.out.answer(replaced, Answer::Error(acquire_retried()));
        }
        // The leader that proposed the acquire times its wait. If that leader is gone, the client
        // must retry with the next one.
        let is_led = entry.term == self.raft.term() && self.raft.leader().is_some();
        if let Some(reply_to) = reply_to {
            if !is_led {
                return self.out.answer(reply_to, Answer::Error(leadership_lost()));
            }
            self.waiters.queue(session, sequence, reply_to);
        }
        if let Some(AcquireWait { name, wait_ms: Some(wait_ms), .. }) = wait
            && is_led
        {
            self.deadlines.wait(session, sequence, name, wait_ms);
        }
    }

    pub(crate) fn not_leader(&self) -> protocol::Error {
        match self.leader_hint() {
            Some(hint) if hint.node != self.raft.id().0 => protocol::Error::not_leader(Some(hint)),
            _ => protocol::Error::not_done(ErrorCode::Unavailable, self.why_nobody_leads()),
        }
    }

    pub(crate) fn why_nobody_leads(&self) -> String {
        if let Some((_, first, _)) = self.raft.faulty().first()
            && self.log_repair.is_refused()
        {
            return format!(
                "entries from index {first} are corrupt on this node, and no reachable peer has a \
                 copy"
            );
        }
        if self.raft.recovery_id().is_some() {
            return "this node was rebuilt or has just joined, and has no vote until a leader \
                elected by the other members contacts it; if they cannot elect one without this \
                node, see `holdfast member force-vote --help`"
                .to_owned();
        }
        "no leader is known: an election is in progress, or a majority of the nodes is down"
            .to_owned()
    }

    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let leader = self.raft.leader()?;
        let addr = if leader == self.raft.id() {
            &self.options.advertise
        } else {
            self.peers.advertise(leader)
        };
        Some(LeaderHint { node: leader.0, addr: addr.to_owned() })
    }
}

pub(crate) fn leadership_lost() -> protocol::Error {
    let is_mutant = mutant::is(Mutant::LostToldNotDone);
    let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
    protocol::Error::new(
        ErrorCode::LeadershipLost,
        certainty,
        "leadership was lost before the outcome of the request was known",
    )
}

fn acquire_retried() -> protocol::Error {
    protocol::Error::unknown(
        ErrorCode::Unavailable,
        "this acquire request was retried; the response goes to the retry",
    )
}

pub(crate) fn shutting_down(certainty: Certainty) -> protocol::Error {
    protocol::Error::new(ErrorCode::ShuttingDown, certainty, "this node is shutting down")
}
