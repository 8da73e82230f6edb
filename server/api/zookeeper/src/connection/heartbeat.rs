//! Keeps a session alive while its client sends requests.
//!
//! Only the leader knows a session's deadline. A busy connection tells it at intervals, and once
//! more after the last request, so the session never expires earlier than its timeout after that
//! request. A ping is answered only after the leader has confirmed it. A node that is cut off thus
//! cannot make a client believe in a session that the cluster has expired.

use std::collections::VecDeque;

use service::RETRY_INTERVAL;

use super::backoff::Backoff;
use crate::options::millis;

/// The maximum interval between the keep-alives of a busy connection, in milliseconds.
const INTERVAL_MS_MAX: u64 = 1_000;

/// The keep-alives of one connection. They are numbered from 1, and at most one is in flight.
#[derive(Debug, Default)]
pub(super) struct Heartbeat {
    interval_ms: u64,
    sent: u64,
    confirmed: u64,
    is_in_flight: bool,
    /// Whether the client has sent something since the last keep-alive started.
    is_wanted: bool,
    not_before_ms: u64,
    backoff: Backoff,
    /// The unanswered pings outside the pipeline, each with the number of the keep-alive that must
    /// confirm it and its arrival time.
    pings: VecDeque<(u64, u64)>,
}

impl Heartbeat {
    /// Begins the intervals of a session that has just been opened or resumed.
    pub(super) fn begin(&mut self, now_ms: u64, timeout_ms: u64) {
        self.interval_ms = INTERVAL_MS_MAX.min(timeout_ms / 8);
        (self.is_wanted, self.not_before_ms) = (false, now_ms + self.interval_ms);
    }

    /// Schedules one keep-alive.
    pub(super) fn want_at(&mut self, due_ms: u64) {
        (self.is_wanted, self.not_before_ms) = (true, due_ms);
    }

    /// Records a request of the client.
    pub(super) fn heard(&mut self) {
        self.is_wanted = true;
    }

    /// Records a ping, and returns the number of the keep-alive that must confirm it.
    pub(super) fn pinged(&mut self) -> u64 {
        (self.is_wanted, self.not_before_ms) = (true, 0);
        self.sent + 1
    }

    /// Records a ping whose reply may overtake the replies to earlier requests.
    pub(super) fn push_ping(&mut self, now_ms: u64) {
        let needed = self.pinged();
        self.pings.push_back((needed, now_ms));
    }

    pub(super) fn pings(&self) -> usize {
        self.pings.len()
    }

    /// Removes the oldest ping if the leader has confirmed it, and returns its arrival time.
    pub(super) fn pop_confirmed_ping(&mut self) -> Option<u64> {
        let confirmed = self.confirmed;
        self.pings
            .pop_front_if(|(needed, _)| *needed <= confirmed)
            .map(|(_, arrived_ms)| arrived_ms)
    }

    /// Returns the number of the last keep-alive that the leader has confirmed.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Returns whether the leader has yet to learn of a request.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Returns when the next keep-alive is due.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let due_ms = self.not_before_ms.max(self.backoff.retry_at_ms());
        (self.is_wanted && !self.is_in_flight).then_some(due_ms)
    }

    /// Returns whether a keep-alive is due. If so, the caller must send it.
    pub(super) fn take_due(&mut self, now_ms: u64) -> bool {
        let is_due = self.due_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if is_due {
            (self.is_wanted, self.is_in_flight) = (false, true);
            (self.sent, self.not_before_ms) = (self.sent + 1, now_ms + self.interval_ms);
        }
        is_due
    }

    pub(super) fn succeed(&mut self) {
        (self.confirmed, self.is_in_flight) = (self.sent, false);
        self.backoff.succeed();
    }

    /// Repeats a keep-alive that came too early. That is not a failure.
    pub(super) fn postpone(&mut self, now_ms: u64) {
        self.is_in_flight = false;
        self.want_at(now_ms + millis(RETRY_INTERVAL));
    }

    /// Schedules a retry; see [`Backoff::fail`].
    pub(super) fn fail(&mut self, now_ms: u64, limit_ms: u64) -> bool {
        (self.is_wanted, self.is_in_flight, self.not_before_ms) = (true, false, 0);
        self.backoff.fail(now_ms, limit_ms)
    }
}
