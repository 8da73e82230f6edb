//! Assigns sequence numbers to the calls of sessions, and holds calls back while none is free.

use protocol::{Certainty, Error as Refusal, ErrorCode, LogRequest};

use super::class::Class;
use super::session::{Phase, Session, WindowShare};
use super::{Core, Micros, SessionKey, Ticket};
use crate::Error;
use crate::mutant::{self, Mutant};

/// How often a session that holds calls back checks whether it waits for a lock, in microseconds.
const CHECK_INTERVAL_US: u64 = 250_000;
/// A node does not report that it has queued a lock acquisition. The client assumes so once the
/// response has taken this many microseconds, and `WAITING_LATENCIES` times the recent latency.
const WAITING_US_MIN: u64 = 1_000_000;
const WAITING_LATENCIES: u64 = 4;

impl Core {
    /// Fills in the `Origin` of a call in a session, which the server uses to deduplicate retries.
    /// The origin has the call's sequence number and the session's lowest unanswered sequence
    /// number. A call gets its number on the first attempt.
    ///
    /// Returns false if the call cannot be sent: it waits for a free number, or has just failed.
    pub(super) fn fill_in_origin(&mut self, now: Micros, ticket: Ticket) -> bool {
        let Some((key, sequence)) = self.call(ticket).session else { return true };
        let sequence = sequence.filter(|_| !mutant::is(Mutant::RepeatedUnderNewSequence));
        let Some(sequence) = sequence.or_else(|| self.take_sequence(now, ticket, key)) else {
            return false;
        };
        let session = self.sessions.get(&key).expect("a session outlives its pending calls");
        let pending = self.pending.get_mut(ticket.0).expect("a waiting call is pending");
        pending.session = Some((key, Some(sequence)));
        if let Some(origin) = pending.request.origin_mut() {
            *origin = session.origin(sequence);
            if let Some(LogRequest::Write(write)) = pending.log.as_deref_mut() {
                write.origin = *origin;
            }
        }
        true
    }

    /// Fails a call whose session has ended.
    pub(super) fn finish_closed(&mut self, ticket: Ticket) {
        let reason = "it was already closed".to_owned();
        let certainty = Certainty::NotDone;
        self.finish(ticket, Err(Error::SessionLost { certainty, reason }));
    }

    /// Requeues the calls of a session that were waiting for a sequence number. It normally
    /// requeues only as many calls as there are free numbers.
    pub(super) fn release_held_back(&mut self, key: SessionKey) {
        // Behind a waiting lock acquisition, no number may become free for a long time. All calls
        // are then requeued, so that the excess calls fail instead of waiting.
        let is_blocked = self.is_blocked(key);
        let mut released = 0;
        while let Some(session) = self.sessions.get_mut(&key)
            && let Some((share, ticket)) = session.held_back.first().copied()
            && (is_blocked || session.room(share) > released)
        {
            session.held_back.pop_first();
            self.queue(ticket);
            released += 1;
        }
    }

    /// Checks whether a session holds calls back because its oldest request waits for a lock. While
    /// a write of the session is in flight too, the cluster may just be slow.
    pub(super) fn check_held_back(&mut self, now: Micros, key: SessionKey) {
        let session = self.sessions.get(&key).expect("a session with a timer exists");
        let waiting_us = WAITING_US_MIN.max(WAITING_LATENCIES * self.latency.us());
        let waiting = session.oldest_unanswered().filter(|oldest| {
            let sent = self.pending.get(oldest.0).filter(|oldest| oldest.sent_on.is_some());
            self.has_class(*oldest, Class::Acquire)
                && sent.is_some_and(|oldest| now.since(oldest.sent_at) >= waiting_us)
                && !session.unanswered().any(|other| self.has_class(other, Class::Ordinary))
        });
        let session = self.sessions.get_mut(&key).expect("a session with a timer exists");
        session.waiting_acquire = waiting.or(session.waiting_acquire);
        session.check_at =
            if session.held_back.is_empty() { Micros::NEVER } else { now.plus(CHECK_INTERVAL_US) };
        if waiting.is_some() {
            self.release_held_back(key);
        }
    }

    /// Assigns the session's next sequence number to a call. If no number is available, the call is
    /// postponed or failed.
    fn take_sequence(&mut self, now: Micros, ticket: Ticket, key: SessionKey) -> Option<u64> {
        let (share, is_blocked) = (self.call(ticket).share(), self.is_blocked(key));
        let session = self.sessions.get_mut(&key).expect("a session outlives its pending calls");
        match session.phase {
            Phase::Open if session.room(share) > 0 => return Some(session.take_sequence(ticket)),
            // A release always waits, because rejecting it would leave the lock held.
            Phase::Open if is_blocked && share != WindowShare::Release => {
                self.reject_behind_acquire(ticket);
            }
            Phase::Opening | Phase::Open => {
                session.held_back.insert((share, ticket));
                if session.check_at == Micros::NEVER {
                    session.check_at = now.plus(CHECK_INTERVAL_US);
                    self.update_timer(key);
                }
            }
            Phase::Closing => self.finish_closed(ticket),
        }
        None
    }

    /// Returns true if the session's oldest unanswered request is known to wait for a lock. Until
    /// that request completes, the session has only a limited supply of sequence numbers.
    fn is_blocked(&self, key: SessionKey) -> bool {
        let oldest = self.sessions.get(&key).and_then(Session::blocking_acquire);
        oldest.is_some_and(|oldest| self.has_class(oldest, Class::Acquire))
    }

    fn has_class(&self, ticket: Ticket, class: Class) -> bool {
        self.pending.get(ticket.0).is_some_and(|pending| pending.class == class)
    }

    /// Fails a call because its session has run out of sequence numbers while waiting for a lock.
    /// More numbers become available only when the lock acquisition completes, which can take
    /// indefinitely long.
    fn reject_behind_acquire(&mut self, ticket: Ticket) {
        let message = "this session cannot send more requests until its waiting lock acquisition \
                       completes; use a dedicated session to wait for locks";
        let refusal = Refusal::not_done(ErrorCode::SequenceTooFar, message);
        self.finish(ticket, Err(Error::Refused(refusal)));
    }
}
