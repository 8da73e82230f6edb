//! Checks that sessions do not expire early (pitfall P42). Once a node confirms an open or a
//! keep-alive, the session must live for its TTL unless it is closed. The TTL counts from the
//! request.

use std::collections::{BTreeMap, BTreeSet};

use state::State;

/// A session event observed between a node and a client.
#[derive(Clone, Copy, Debug)]
pub enum SessionEvent {
    /// The node confirms that the session is alive.
    Lives {
        /// The id of the confirmed session.
        session: u64,
        /// The session's TTL, in milliseconds.
        ttl_ms: u64,
        /// When the node received the open or keep-alive request, in simulated microseconds.
        requested_us: u64,
    },
    /// The node reports that the session has expired or is about to.
    Ended {
        /// The id of the expired session.
        session: u64,
    },
    /// The client closes the session.
    Closed {
        /// The id of the closed session.
        session: u64,
    },
}

/// The guaranteed lifetime of a confirmed session. Until `until_us`, the session must exist on any
/// node that has applied the log up to `applied_index`.
#[derive(Clone, Copy, Debug)]
struct Guarantee {
    until_us: u64,
    applied_index: u64,
}

/// Tracks the guaranteed lifetime of every confirmed session.
#[derive(Debug, Default)]
pub struct TtlChecker {
    lives: BTreeMap<u64, Guarantee>,
    closed: BTreeSet<u64>,
}

/// Returns how long a session with this TTL is certain to live, in microseconds. The result is
/// shorter than the TTL, because the leader's clock may run 20% fast and counts time in ticks.
pub fn certain_us(ttl_ms: u64) -> u64 {
    (ttl_ms * 750).saturating_sub(100_000)
}

impl TtlChecker {
    /// Records and checks a session event at a node whose state is at `applied_index`.
    pub fn record(
        &mut self,
        event: SessionEvent,
        applied_index: u64,
        now_us: u64,
    ) -> Result<(), String> {
        match event {
            SessionEvent::Lives { session, ttl_ms, requested_us }
                if !self.closed.contains(&session) =>
            {
                let until_us = requested_us + certain_us(ttl_ms);
                self.lives.insert(session, Guarantee { until_us, applied_index });
            }
            SessionEvent::Lives { .. } => {}
            SessionEvent::Ended { session } => {
                if self.lives.get(&session).is_some_and(|guarantee| guarantee.until_us > now_us) {
                    return Err(format!("session {session} was rejected before its TTL elapsed"));
                }
            }
            SessionEvent::Closed { session } => {
                self.closed.insert(session);
                self.lives.remove(&session);
            }
        }
        Ok(())
    }

    /// Checks that no session has expired early in `state`. A session is required if it is still
    /// within its guaranteed lifetime and `state` has applied the log up to its confirmation.
    pub fn check(&mut self, state: &State, now_us: u64) -> Result<(), String> {
        self.lives.retain(|_, guarantee| guarantee.until_us > now_us);
        let knows = |guarantee: &Guarantee| guarantee.applied_index <= state.applied_index();
        let mut guaranteed = self.lives.iter().filter(|(_, guarantee)| knows(guarantee));
        match guaranteed.find(|(session, _)| state.session(**session).is_none()) {
            Some((session, guarantee)) => {
                Err(format!("session {session} expired before its TTL elapsed: {guarantee:?}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVES: SessionEvent = SessionEvent::Lives { session: 7, ttl_ms: 1_000, requested_us: 0 };

    #[test]
    fn early_expiry_is_detected_unless_the_session_was_closed() {
        let state = State::new();
        let mut ttl_checker = TtlChecker::default();
        ttl_checker.record(LIVES, 0, 10_000).unwrap();
        assert!(ttl_checker.check(&state, 600_000).is_err());
        ttl_checker.record(SessionEvent::Closed { session: 7 }, 0, 600_000).unwrap();
        ttl_checker.record(LIVES, 0, 600_000).unwrap();
        assert_eq!(ttl_checker.check(&state, 600_000), Ok(()));
    }

    #[test]
    fn session_may_be_reported_expired_only_after_its_ttl() {
        let mut ttl_checker = TtlChecker::default();
        ttl_checker.record(LIVES, 0, 10_000).unwrap();
        assert!(ttl_checker.record(SessionEvent::Ended { session: 7 }, 0, 600_000).is_err());
        assert_eq!(ttl_checker.record(SessionEvent::Ended { session: 7 }, 0, 700_000), Ok(()));
    }
}
