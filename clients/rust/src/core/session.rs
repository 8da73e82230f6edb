//! The client-side state of one session: its TTL, and the sequence numbers that let the server
//! deduplicate its writes.

use std::collections::BTreeSet;

use protocol::{Origin, Response, SESSION_WINDOW};

use super::id_map::IdMap;
use super::{Micros, Ticket};

/// The number of keep-alives sent per TTL.
const KEEP_ALIVES_PER_TTL: u64 = 3;

/// How many of a session's sequence numbers its writes leave free. Locks must not wait for the
/// session's writes. A session can also run out of numbers while it waits for a lock, and must still
/// be able to release its other locks, because other clients may be waiting for them.
pub(super) const RESERVED_SEQUENCES: u64 = 64;

/// How many of its session's reserved sequence numbers a call may use. The calls that wait for a
/// number get one in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum WindowShare {
    /// A lock release or a resignation may use all of them.
    Release,
    /// A lock acquisition or a proclamation may use three quarters.
    Acquire,
    /// A transaction that stores no value may use half.
    Delete,
    /// Any other call may use none.
    Write,
}

/// The lifecycle phase of a session that is not lost. Phases only advance, in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    /// The server has not responded to the open request yet.
    Opening,
    /// The session is active.
    Open,
    /// A close request is pending.
    Closing,
}

/// The state of one session.
///
/// Invariant: `unanswered` has one entry for each call that may still be resent, keyed by the
/// call's sequence number. All of these numbers are below `next_sequence`.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) phase: Phase,
    pub(super) id: u64,
    /// A late response to the open request, which is reported once a keep-alive has succeeded.
    pub(super) late_open: Option<Response>,
    pub(super) ttl_us: u64,
    /// The time at which the client must assume that the session has expired. This is one TTL after
    /// the client sent the last acknowledged renewal.
    pub(super) alive_until: Micros,
    /// The time at which the client reports the session as in jeopardy (about to expire). Each
    /// acknowledged keep-alive postpones this time. `None` while the session is in jeopardy.
    safe_until: Option<Micros>,
    pub(super) keep_alive_at: Micros,
    pub(super) keep_alive: Option<Ticket>,
    /// The time of this session's entry in `Core::session_timers`.
    pub(super) timer_at: Micros,
    /// Calls that are waiting for the session to open or for a free sequence number.
    pub(super) held_back: BTreeSet<(WindowShare, Ticket)>,
    /// When to check whether `held_back` waits behind a lock acquisition.
    pub(super) check_at: Micros,
    /// The last lock acquisition that was found to be waiting for its lock.
    pub(super) waiting_acquire: Option<Ticket>,
    /// The tickets of all pending calls in the session.
    pub(super) calls: IdMap<()>,
    next_sequence: u64,
    unanswered: IdMap<Ticket>,
}

impl Session {
    pub(super) fn new() -> Session {
        Session {
            phase: Phase::Opening,
            id: 0,
            late_open: None,
            ttl_us: 0,
            alive_until: Micros::NEVER,
            safe_until: Some(Micros::NEVER),
            keep_alive_at: Micros::NEVER,
            keep_alive: None,
            timer_at: Micros::NEVER,
            held_back: BTreeSet::new(),
            check_at: Micros::NEVER,
            waiting_acquire: None,
            calls: IdMap::default(),
            next_sequence: 1,
            unanswered: IdMap::default(),
        }
    }

    /// Marks the session as opened by a request that was sent at `sent_at`.
    pub(super) fn opened(&mut self, id: u64, ttl_ms: u64, sent_at: Micros) {
        assert_eq!(self.phase, Phase::Opening);
        self.phase = Phase::Open;
        self.id = id;
        self.renewed(ttl_ms, sent_at);
    }

    /// Records that the server has renewed the session. The new TTL is measured from `sent_at`, the
    /// send time of the request, because the server cannot have started its timer earlier. Returns
    /// true if the session was in jeopardy (about to expire).
    pub(super) fn renewed(&mut self, ttl_ms: u64, sent_at: Micros) -> bool {
        self.ttl_us = ttl_ms.saturating_mul(1000);
        self.alive_until = sent_at.plus(self.ttl_us);
        self.keep_alive_at = sent_at.plus(self.ttl_us / KEEP_ALIVES_PER_TTL);
        self.safe_until.replace(sent_at.plus(self.ttl_us / 3 * 2)).is_none()
    }

    /// Returns true if the session has just come into jeopardy: two thirds of its TTL have passed
    /// without a renewal. After returning true once, it returns false until the session has been
    /// renewed.
    pub(super) fn enters_jeopardy(&mut self, now: Micros) -> bool {
        self.safe_until.take_if(|until| *until <= now).is_some()
    }

    /// Returns true if it is time to send a keep-alive and the previous keep-alive has completed.
    pub(super) fn is_keep_alive_due(&self, now: Micros) -> bool {
        self.keep_alive.is_none() && self.keep_alive_at <= now
    }

    /// Returns when the session's state changes unless it is renewed.
    pub(super) fn changes_at(&self) -> Micros {
        match self.phase {
            Phase::Open => self.safe_until.unwrap_or(self.alive_until),
            Phase::Opening | Phase::Closing => self.alive_until,
        }
    }

    /// Returns when the session's next timer expires.
    pub(super) fn wake_at(&self) -> Micros {
        match (self.phase, self.keep_alive) {
            (Phase::Open, None) => self.changes_at().min(self.check_at).min(self.keep_alive_at),
            (Phase::Open, Some(_)) => self.changes_at().min(self.check_at),
            (Phase::Opening | Phase::Closing, _) => self.changes_at(),
        }
    }

    /// Returns the number of free sequence numbers for a call with this `share`.
    pub(super) fn room(&self, share: WindowShare) -> u64 {
        let used = self.next_sequence - self.lowest_unanswered(self.next_sequence);
        let room = SESSION_WINDOW.checked_sub(used);
        let room = room.expect("sequence numbers never exceed the window");
        room.saturating_sub(match share {
            WindowShare::Release => 0,
            WindowShare::Acquire => RESERVED_SEQUENCES / 4,
            WindowShare::Delete => RESERVED_SEQUENCES / 2,
            WindowShare::Write => RESERVED_SEQUENCES,
        })
    }

    /// Assigns the next sequence number to `ticket` and marks it as unanswered.
    ///
    /// Requires: [`Session::room`] is not 0.
    pub(super) fn take_sequence(&mut self, ticket: Ticket) -> u64 {
        assert!(self.room(WindowShare::Release) > 0);
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.unanswered.insert(sequence, ticket);
        sequence
    }

    /// Marks `sequence` as complete: it will never be resent.
    pub(super) fn complete(&mut self, sequence: u64) {
        self.unanswered.remove(sequence);
    }

    /// Returns the fields that the server uses to deduplicate the request `sequence`. They include
    /// the session's current lowest unanswered sequence number.
    pub(super) fn origin(&self, sequence: u64) -> Origin {
        let lowest_unanswered = self.lowest_unanswered(sequence);
        Origin { session: self.id, sequence, lowest_unanswered }
    }

    /// Returns the session's oldest unanswered call. No further sequence numbers become available
    /// until this call completes.
    pub(super) fn oldest_unanswered(&self) -> Option<Ticket> {
        self.unanswered.first().map(|(_, ticket)| *ticket)
    }

    /// Returns the calls that have a sequence number.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = Ticket> {
        self.unanswered.iter().map(|(_, ticket)| *ticket)
    }

    /// Returns the oldest unanswered call if it was found to be waiting for a lock.
    pub(super) fn blocking_acquire(&self) -> Option<Ticket> {
        self.waiting_acquire.filter(|acquire| self.oldest_unanswered() == Some(*acquire))
    }

    fn lowest_unanswered(&self, sequence: u64) -> u64 {
        self.unanswered.first().map_or(sequence, |(lowest, _)| sequence.min(lowest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_full_while_the_oldest_of_1024_is_unanswered() {
        let mut session = Session::new();
        session.opened(9, 1000, Micros(0));
        let sequences: Vec<u64> =
            (0..SESSION_WINDOW).map(|call| session.take_sequence(Ticket(call))).collect();
        assert_eq!(sequences.first(), Some(&1));
        assert_eq!(session.room(WindowShare::Release), 0);
        session.complete(2);
        assert_eq!(session.room(WindowShare::Release), 0);
        assert_eq!(session.oldest_unanswered(), Some(Ticket(0)));
        session.complete(1);
        assert_eq!((session.room(WindowShare::Release), session.room(WindowShare::Write)), (2, 0));
        assert_eq!(session.origin(5).lowest_unanswered, 3);
    }

    #[test]
    fn ttl_is_measured_from_send_time_of_renewal() {
        let mut session = Session::new();
        session.opened(9, 3000, Micros(1_000_000));
        assert_eq!(session.alive_until, Micros(4_000_000));
        assert_eq!(session.wake_at(), Micros(2_000_000));
    }
}
