//! A paced client that runs inside a node's process, and calls the node's service directly.

use std::collections::BTreeMap;
use std::sync::Arc;

use service::authenticator::Caller;
use service::{Dispatcher, Op, OpResult, Output, OutputQueue, Service};

use super::random::Random;

/// The maximum number of unanswered operations of one client.
const PENDING_MAX: usize = 4;

/// One connection to a service. `S` is what a workload remembers about an operation in flight.
pub struct ServiceClient<S> {
    /// The source of the pauses and of the workload's operations.
    pub random: Random,
    dispatcher: Dispatcher<OutputQueue>,
    pending: BTreeMap<u64, S>,
    last_id: u64,
    next_us: u64,
}

impl<S> ServiceClient<S> {
    /// Opens a connection to `service`.
    pub fn new(service: &Arc<Service>, random: Random) -> ServiceClient<S> {
        let dispatcher = service.open(Caller::Administrator, OutputQueue::default());
        ServiceClient { random, dispatcher, pending: BTreeMap::new(), last_id: 0, next_us: 0 }
    }

    /// Whether the next operation is due. If it is, starts a pause of at most `pause_us_max`.
    pub fn take_turn(&mut self, now_us: u64, pause_us_max: u64) -> bool {
        let is_due = now_us >= self.next_us && self.pending.len() < PENDING_MAX;
        if is_due {
            self.next_us = now_us + self.random.below(pause_us_max);
        }
        is_due
    }

    /// The number of unanswered operations.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Submits an operation, unless the connection is busy.
    pub fn send(&mut self, op: impl Into<Op>, submitted: S) {
        self.last_id += 1;
        if self.dispatcher.submit(self.last_id, op).is_ok() {
            self.pending.insert(self.last_id, submitted);
        }
    }

    /// Returns the next operation that has succeeded, with its result. Discards failed operations.
    pub fn poll(&mut self) -> Option<(S, OpResult)> {
        std::iter::from_fn(|| self.poll_result()).find_map(|(it, result)| Some((it, result.ok()?)))
    }

    /// Returns the next operation that has ended, with its result or its error.
    pub fn poll_result(&mut self) -> Option<(S, Result<OpResult, protocol::Error>)> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the client opens no stream")]
        let (id, result) = match self.dispatcher.poll()? {
            Output::Value { id, value, .. } => (id, Ok(value)),
            Output::Reply { id, result, .. } => (id, result.map(OpResult::Response)),
            _ => return None,
        };
        Some((self.pending.remove(&id).expect("an operation has one reply"), result))
    }
}
