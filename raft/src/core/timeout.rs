//! The adaptive election timeout: how long a peer may be silent before it is presumed dead.
//!
//! A silence that ends on the same connection was a false alarm: the peer was paused, or the link
//! dropped packets. The timeout then rises to twice that silence, and halves again after each
//! quiet period. A crash breaks the connection, so it never raises the timeout.
//!
//! Invariant: the timeout is never below the configured one. Leases depend on this.

use crate::NodeId;

/// The longest timeout, as a multiple of the configured one. A longer silence is a failure, which
/// is better handled by a quick election than by waiting.
const FACTOR_MAX: u64 = 8;

/// The factor by which one silence can raise the timeout, so that a single outage does not slow
/// down the next failover much.
const STEP_MAX: u64 = 4;

/// The quiet period after which the timeout halves, in configured timeouts: one minute by default.
const QUIET_TIMEOUTS: u64 = 240;

/// The election timeout of one node, and the silences that determine it. All times are in ticks.
#[derive(Clone, Hash, Debug)]
pub(crate) struct ElectionTimeout {
    min: u64,
    current: u64,
    /// The timeout that the silences of the current quiet period require.
    required: u64,
    period_start: u64,
    /// The peers that send regularly to this node, each with the tick of its newest message.
    expected: Vec<(NodeId, u64)>,
}

impl ElectionTimeout {
    pub(crate) fn new(election_ticks: u32) -> ElectionTimeout {
        let min = u64::from(election_ticks);
        ElectionTimeout { min, current: min, required: 0, period_start: 0, expected: Vec::new() }
    }

    pub(crate) fn current(&self) -> u64 {
        self.current
    }

    pub(crate) fn min(&self) -> u64 {
        self.min
    }

    pub(crate) fn max(&self) -> u64 {
        FACTOR_MAX * self.min
    }

    /// Halves the timeout at the end of a quiet period, unless a silence still requires it.
    pub(crate) fn tick(&mut self, now: u64) {
        if now - self.period_start >= QUIET_TIMEOUTS * self.min {
            let required = std::mem::take(&mut self.required).min(self.current);
            self.current = (self.current / 2).max(required).max(self.min);
            self.period_start = now;
        }
    }

    /// Records that a live node was silent for `ticks`: a peer, or this node during a pause.
    pub(crate) fn record_silence(&mut self, ticks: u64, now: u64) {
        if !(self.min..=self.max()).contains(&ticks) {
            return;
        }
        let required = (2 * ticks).min(self.max());
        if required > self.current {
            self.current = required.min(STEP_MAX * self.current);
            (self.required, self.period_start) = (0, now);
        } else {
            self.required = self.required.max(required);
        }
    }

    /// Starts to measure the silence of `peer`, which is due to send again within a heartbeat
    /// interval.
    pub(crate) fn expect(&mut self, peer: NodeId, now: u64) {
        self.forget(peer);
        self.expected.push((peer, now));
    }

    /// Stops measuring the silence of `peer`, and returns the tick at which that silence began.
    pub(crate) fn forget(&mut self, peer: NodeId) -> Option<u64> {
        let at = self.expected.iter().position(|expected| expected.0 == peer)?;
        Some(self.expected.swap_remove(at).1)
    }

    /// Whether `peer` was due to send, and has been silent for at least the timeout.
    pub(crate) fn is_overdue(&self, peer: NodeId, now: u64) -> bool {
        self.expected.iter().any(|&(id, since)| id == peer && now - since >= self.current)
    }

    /// Keeps only the overdue peers. After a role change the other peers have no reason to send,
    /// whereas a message from an overdue peer still reveals a false alarm.
    pub(crate) fn keep_overdue(&mut self, now: u64) {
        self.expected.retain(|(_, since)| now - since >= self.current);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 6_000;

    fn after(silences: &[u64]) -> ElectionTimeout {
        let mut timeout = ElectionTimeout::new(25);
        for &ticks in silences {
            timeout.record_silence(ticks, 0);
        }
        timeout
    }

    #[test]
    fn timeout_rises_to_twice_the_silence_in_bounded_steps() {
        assert_eq!(after(&[30]).current(), 60);
        assert_eq!(after(&[75]).current(), 100);
        assert_eq!(after(&[75, 75]).current(), 150);
        assert_eq!(after(&[200, 200]).current(), 200);
    }

    #[test]
    fn jitter_and_outages_leave_the_timeout_at_its_minimum() {
        assert_eq!(after(&[24, 201]).current(), 25);
    }

    #[test]
    fn timeout_holds_while_silences_recur_and_then_halves_each_minute() {
        let mut timeout = after(&[75, 75]);
        let each_minute = (1..=6).map(|minute| {
            if minute <= 2 {
                timeout.record_silence(75, minute * MINUTE - 1);
            }
            timeout.tick(minute * MINUTE);
            timeout.current()
        });
        assert_eq!(each_minute.collect::<Vec<_>>(), [150, 150, 75, 37, 25, 25]);
    }
}
