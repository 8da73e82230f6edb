//! Flow control for the reads and writes of one connection.
//!
//! A request that has been sent cannot be recalled, so calls should wait in the client's queue and
//! not in the network. The window limits the bytes in flight, in both directions together, to what
//! the link carries in one round trip plus a target delay.
//!
//! A slow response can mean a full link or a slow disk, and a slow disk needs more requests in
//! flight, not fewer. A ping tells the two apart, because a node answers it without its disk.
//!
//! | Observation | Window |
//! | --- | --- |
//! | A response is fast, and the window is full | Grows by the size of the call |
//! | No response has been fast for a while | Is checked with a ping |
//! | The ping is fast, and the window is full | Doubles |
//! | The ping is delayed by more than the target | Shrinks in proportion |
//!
//! "Fast" means delayed by at most half of the target.

use super::Micros;

const BYTES_MIN: u64 = 32 << 10;
const BYTES_INITIAL: u64 = 256 << 10;
const BYTES_MAX: u64 = 256 << 20;
/// The number of calls that may always be in flight. With two, the link is never idle.
const CALLS_MIN: u64 = 2;
/// The assumed size of the response to a read, until the first one has arrived.
const REPLY_BYTES_INITIAL: u64 = 16 << 10;
/// The bounds of the target delay, in microseconds. Within them, it is a quarter of the timeout.
const TARGET_US_MIN: u64 = 20_000;
const TARGET_US_MAX: u64 = 200_000;

/// What one call occupies of the window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    pub(super) request_bytes: u64,
    /// Whether the response may be large.
    pub(super) is_read: bool,
}

/// The calls in flight on one connection, and the adaptive limit on their bytes.
#[derive(Clone, Debug)]
pub(super) struct CallWindow {
    bytes_max: u64,
    /// The number of calls in flight, how many of them are reads, and the size of their requests.
    calls: u64,
    reads: u64,
    request_bytes: u64,
    /// A moving average of the size of the responses to reads.
    reply_bytes: Option<u64>,
    /// The round-trip time of the idle link, in microseconds.
    base_us: u64,
    /// The queueing delay to aim for, in microseconds.
    target_us: u64,
    /// When the window was last known not to be too large.
    checked_at: Micros,
    /// The bytes that were in flight when the last ping was sent.
    pinged_bytes: u64,
    /// One response time from each of the last two round trips, in microseconds.
    response_us: Option<[u64; 2]>,
    round_began_at: Micros,
}

impl CallWindow {
    /// Creates a window. `reply_bytes` is the average from an earlier connection, if any.
    pub(super) fn new(reply_bytes: Option<u64>) -> CallWindow {
        CallWindow {
            bytes_max: BYTES_INITIAL,
            calls: 0,
            reads: 0,
            request_bytes: 0,
            reply_bytes,
            base_us: 0,
            target_us: TARGET_US_MAX,
            checked_at: Micros(0),
            pinged_bytes: 0,
            response_us: None,
            round_began_at: Micros(0),
        }
    }

    pub(super) fn calls(&self) -> u64 {
        self.calls
    }

    pub(super) fn reply_bytes(&self) -> Option<u64> {
        self.reply_bytes
    }

    pub(super) fn has_room(&self) -> bool {
        self.calls < CALLS_MIN || self.bytes() < self.bytes_max
    }

    /// Returns whether enough is in flight to delay other traffic on a slow link.
    pub(super) fn is_loaded(&self) -> bool {
        self.bytes() >= BYTES_MIN
    }

    /// Returns whether far more is in flight than a new connection would start with.
    pub(super) fn is_overfull(&self) -> bool {
        self.calls > 2 * CALLS_MIN && self.bytes() > 2 * BYTES_INITIAL
    }

    /// Returns how long a call that is sent now will probably take, in microseconds. A single stall
    /// of the node does not count, because the estimate takes the faster of two round trips. An idle
    /// connection has no estimate, and returns 0.
    pub(super) fn response_us(&self) -> u64 {
        self.response_us.filter(|_| self.calls > 0).map_or(0, |[first, second]| first.min(second))
    }

    /// Returns when the window must be checked with a ping.
    pub(super) fn check_at(&self) -> Micros {
        if self.calls >= CALLS_MIN && self.is_loaded() {
            self.checked_at.plus(self.fast_us())
        } else {
            Micros::NEVER
        }
    }

    pub(super) fn record_handshake(&mut self, round_trip_us: u64) {
        self.base_us = round_trip_us;
    }

    /// Adjusts the target delay to the timeout of a call that is about to be sent.
    pub(super) fn record_timeout(&mut self, timeout_us: u64) {
        self.target_us = (timeout_us / 4).clamp(TARGET_US_MIN, TARGET_US_MAX);
    }

    pub(super) fn record_request(&mut self, now: Micros, charge: Charge) {
        if !self.is_loaded() {
            self.checked_at = now;
        }
        self.calls += 1;
        self.reads += u64::from(charge.is_read);
        self.request_bytes += charge.request_bytes;
    }

    /// Records the response to a call, with `reply_bytes` of `None` for an error.
    pub(super) fn record_response(
        &mut self,
        now: Micros,
        sent_at: Micros,
        charge: Charge,
        reply_bytes: Option<u64>,
    ) {
        let was_full = !self.has_room();
        self.calls -= 1;
        self.reads -= u64::from(charge.is_read);
        self.request_bytes -= charge.request_bytes;
        let Some(reply_bytes) = reply_bytes else { return };
        if charge.is_read {
            let average = self.reply_bytes.unwrap_or(reply_bytes);
            self.reply_bytes = Some((7 * average + reply_bytes) / 8);
        }
        let took_us = now.since(sent_at);
        self.base_us = self.base_us.min(took_us);
        if sent_at >= self.round_began_at {
            let earlier_us = self.response_us.map_or(took_us, |[_, latest_us]| latest_us);
            self.response_us = Some([earlier_us, took_us]);
            self.round_began_at = now;
        }
        if took_us <= self.fast_us() {
            self.checked_at = now;
            if was_full {
                self.resize(self.bytes_max + charge.request_bytes + reply_bytes);
            }
        }
    }

    pub(super) fn record_ping(&mut self) {
        self.pinged_bytes = self.bytes();
    }

    pub(super) fn record_pong(&mut self, now: Micros, took_us: u64) {
        self.checked_at = now;
        self.base_us = self.base_us.min(took_us);
        let allowed_us = self.base_us.saturating_add(self.target_us);
        if took_us <= self.fast_us() && !self.has_room() {
            self.resize(2 * self.bytes_max);
        } else if took_us > allowed_us && self.pinged_bytes >= BYTES_MIN {
            // If the smallest window does not help, the delay has another cause, such as a new
            // route or the events of a watch.
            if self.bytes_max == BYTES_MIN && self.pinged_bytes < 2 * BYTES_MIN {
                self.base_us = took_us;
            }
            let fitting = self.pinged_bytes.saturating_mul(allowed_us) / took_us;
            self.resize(fitting.min(self.bytes_max));
        }
    }

    /// Returns the size of the requests in flight and of their expected responses.
    fn bytes(&self) -> u64 {
        self.request_bytes + self.reads * self.reply_bytes.unwrap_or(REPLY_BYTES_INITIAL)
    }

    fn fast_us(&self) -> u64 {
        self.base_us.saturating_add(self.target_us / 2)
    }

    fn resize(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max.clamp(BYTES_MIN, BYTES_MAX);
    }
}
