//! Bounds the age of the state from which a node serves stale reads.
//!
//! The node requests a read index at regular intervals. Once it has applied that index, its state
//! has every write that was acknowledged before it *sent* the request. Heartbeats prove no such
//! thing: a deposed leader sends them too, and they do not reveal a follower's lag.
//!
//! The result is a deadline on the monotonic clock, and not a flag, so that it also passes while
//! the event loop is stalled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::{LogIndex, Micros, Raft, ReadReady, ReadToken};
use state::mutant::{self, Mutant};

use crate::timing::CHECK_INTERVAL_US;

/// Marks the tokens of this module's requests, whose other bits are the time of the request. The
/// tokens of clients' reads count up from 1.
const TOKEN_FLAG: u64 = 1 << 63;
/// The number of requests per bound. The interval between two requests is lost from the bound.
const REQUESTS_PER_BOUND: u64 = 10;

/// Tracks until when the state is within the staleness bound.
#[derive(Debug)]
pub(crate) struct StalenessBound {
    bound_us: u64,
    request_at: Micros,
    /// The read indexes that are not applied yet, each with the deadline that it will justify. The
    /// deadlines ascend.
    confirmed: VecDeque<(LogIndex, Micros)>,
    fresh_until: Arc<AtomicU64>,
}

impl StalenessBound {
    /// Takes over [`Signals::fresh_until`](crate::Signals::fresh_until).
    pub(crate) fn new(bound: Micros, fresh_until: &Arc<AtomicU64>) -> StalenessBound {
        fresh_until.store(0, Ordering::Release);
        StalenessBound {
            bound_us: bound.0,
            request_at: Micros(0),
            confirmed: VecDeque::new(),
            fresh_until: Arc::clone(fresh_until),
        }
    }

    /// Requests a read index if one is due. Requests overlap, so that neither a long round trip nor
    /// a lost request delays the next one.
    pub(crate) fn tick(&mut self, raft: &mut Raft, now: Micros) {
        if self.request_at <= now && raft.read(ReadToken(TOKEN_FLAG | now.0)).is_ok() {
            let interval_us = (self.bound_us / REQUESTS_PER_BOUND).min(CHECK_INTERVAL_US);
            self.request_at = now.plus(interval_us);
        }
        while self.confirmed.pop_front_if(|(_, deadline)| *deadline <= now).is_some() {}
        if mutant::is(Mutant::HeartbeatBoundsStaleness) && raft.hears_a_leader() {
            self.fresh_until.fetch_max(now.0 + self.bound_us, Ordering::Release);
        }
    }

    /// Records a read index, if it answers a request of [`StalenessBound::tick`].
    pub(crate) fn observe_read(&mut self, read: &ReadReady) {
        let Some(sent_us) = read.token.0.checked_sub(TOKEN_FLAG) else { return };
        let deadline = Micros(sent_us.saturating_add(self.bound_us));
        if let Ok(index) = read.outcome
            && self.confirmed.back().is_none_or(|(_, newest)| *newest < deadline)
        {
            self.confirmed.push_back((index, deadline));
        }
    }

    /// Publishes the deadline that the `applied` index justifies. The entries up to that index must
    /// already be visible to connections.
    pub(crate) fn publish(&mut self, applied: LogIndex) {
        let is_applied = |(index, _): &mut (LogIndex, Micros)| {
            *index <= applied || mutant::is(Mutant::FreshBeforeApplied)
        };
        while let Some((_, deadline)) = self.confirmed.pop_front_if(is_applied) {
            self.fresh_until.fetch_max(deadline.0, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::ReadError;

    use super::*;

    #[test]
    fn deadline_counts_from_the_request_and_needs_its_index_applied() {
        let fresh_until = Arc::default();
        let mut bound = StalenessBound::new(Micros(1_000), &fresh_until);
        for (token, outcome) in [
            (TOKEN_FLAG + 100, Ok(LogIndex(5))),
            (TOKEN_FLAG + 200, Err(ReadError::Unanswered)),
            (TOKEN_FLAG + 300, Ok(LogIndex(7))),
            (400, Ok(LogIndex(7))),
        ] {
            bound.observe_read(&ReadReady { token: ReadToken(token), outcome });
        }
        let deadlines = [4, 6, 7].map(|applied| {
            bound.publish(LogIndex(applied));
            fresh_until.load(Ordering::Relaxed)
        });
        assert_eq!(deadlines, [0, 1_100, 1_300]);
    }
}
