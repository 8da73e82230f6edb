//! Checks the session guarantee (pitfall rule P42): once a node confirms a session, the session
//! lives for its TTL, counted from the request, unless it is closed.

use std::collections::{BTreeMap, BTreeSet};

use state::State;

/// A session event observed between a node and a client.
#[derive(Clone, Copy, Debug)]
pub enum Word {
    /// The node confirms that the session is alive.
    Lives {
        /// The session.
        session: u64,
        /// The session's TTL, in milliseconds.
        ttl_ms: u64,
        /// When the node received the request.
        asked_us: u64,
    },
    /// The node reports that the session has expired or is about to.
    Ended {
        /// The session.
        session: u64,
    },
    /// The client closes the session.
    Closed {
        /// The session.
        session: u64,
    },
}

/// Until when a session must live, and the applied index from which a state must contain it.
#[derive(Clone, Copy, Debug)]
struct Promise {
    until_us: u64,
    applied_index: u64,
}

/// Tracks the guaranteed lifetime of every confirmed session.
#[derive(Debug, Default)]
pub struct Promises {
    lives: BTreeMap<u64, Promise>,
    closed: BTreeSet<u64>,
}

/// The guaranteed part of a TTL, in microseconds. A leader's clock may run 20% fast, and it counts
/// in ticks.
fn certain_us(ttl_ms: u64) -> u64 {
    (ttl_ms * 750).saturating_sub(100_000)
}

impl Promises {
    /// Records and checks a session event at a node whose state is at `applied_index`.
    pub fn hear(&mut self, word: Word, applied_index: u64, now_us: u64) -> Result<(), String> {
        match word {
            Word::Lives { session, ttl_ms, asked_us } if !self.closed.contains(&session) => {
                let until_us = asked_us + certain_us(ttl_ms);
                self.lives.insert(session, Promise { until_us, applied_index });
            }
            Word::Lives { .. } => {}
            Word::Ended { session } => {
                if self.lives.get(&session).is_some_and(|promise| promise.until_us > now_us) {
                    return Err(format!("session {session} is refused within its time to live"));
                }
            }
            Word::Closed { session } => {
                self.closed.insert(session);
                self.lives.remove(&session);
            }
        }
        Ok(())
    }

    /// Checks that `state` contains every session that is still guaranteed and whose confirmation
    /// it has applied.
    pub fn look(&mut self, state: &State, now_us: u64) -> Result<(), String> {
        self.lives.retain(|_, promise| promise.until_us > now_us);
        let knows = |promise: &Promise| promise.applied_index <= state.applied_index();
        let mut promised = self.lives.iter().filter(|(_, promise)| knows(promise));
        match promised.find(|(session, _)| state.session(**session).is_none()) {
            Some((session, promise)) => {
                Err(format!("session {session} has ended within its time to live: {promise:?}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVES: Word = Word::Lives { session: 7, ttl_ms: 1_000, asked_us: 0 };

    #[test]
    fn session_that_ends_within_its_time_is_seen_and_one_that_was_closed_is_not() {
        let state = State::new();
        let mut promises = Promises::default();
        promises.hear(LIVES, 0, 10_000).unwrap();
        assert!(promises.look(&state, 600_000).is_err());
        promises.hear(Word::Closed { session: 7 }, 0, 600_000).unwrap();
        promises.hear(LIVES, 0, 600_000).unwrap();
        assert_eq!(promises.look(&state, 600_000), Ok(()));
    }

    #[test]
    fn owner_is_refused_only_when_the_time_is_over() {
        let mut promises = Promises::default();
        promises.hear(LIVES, 0, 10_000).unwrap();
        assert!(promises.hear(Word::Ended { session: 7 }, 0, 600_000).is_err());
        assert_eq!(promises.hear(Word::Ended { session: 7 }, 0, 700_000), Ok(()));
    }
}
