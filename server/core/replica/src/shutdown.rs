//! Clean shutdown: drain the client connections, wait for pending proposals, and then make queued
//! writes durable.
//!
//! If the next start would replay a long log, a checkpoint is written first. A leader transfers
//! leadership before that checkpoint. The node keeps serving during the checkpoint, because an
//! unresponsive node is worse for clients than a stopped one.
//!
//! The node also keeps serving while its connections drain. Clients of etcd and ZooKeeper do not
//! repeat a rejected write, so they must have left before the first rejection.

use raft::Micros;

/// How long shutdown may wait for a checkpoint. Container runtimes kill a process after 10 seconds.
const CHECKPOINT_US: u64 = 5_000_000;

/// How long shutdown may wait for the client connections to drain.
const CLIENT_DRAIN_US: u64 = 1_000_000;

/// The longest wait for pending proposals on slow disks. Together with the earlier waits, it stays
/// within the limit of container runtimes.
const DRAIN_US_MAX: u64 = 3_000_000;

/// The phase of a clean shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// The node is serving normally. A requested shutdown may still be waiting for its final
    /// checkpoint or for its clients.
    No,
    /// New requests are rejected. Pending proposals may complete before `until`.
    Draining { until: Micros },
    /// All clients have been answered, forwarded requests are rejected, and other peer messages are
    /// ignored. Queued writes are becoming durable.
    Settling,
}

impl Stop {
    /// Enters the drain phase, in which new requests are rejected and pending proposals may
    /// complete within `drain_us`. Returns `false` if shutdown has already begun.
    pub(crate) fn begin(&mut self, now: Micros, drain_us: u64) -> bool {
        if *self != Stop::No {
            return false;
        }
        *self = Stop::Draining { until: now.plus(drain_us.min(DRAIN_US_MAX)) };
        true
    }

    /// Ends the wait for pending proposals if `is_busy` returns `false` or the timeout has passed.
    /// Returns whether this call moved the shutdown to its last phase.
    pub(crate) fn finish_drain(&mut self, now: Micros, is_busy: impl FnOnce() -> bool) -> bool {
        let Stop::Draining { until } = *self else { return false };
        if is_busy() && now < until {
            return false;
        }
        *self = Stop::Settling;
        true
    }
}

/// The operator's request to shut down, and what it waits for before the shutdown begins. Each wait
/// ends at `until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum StopRequest {
    #[default]
    None,
    /// Waits for the final checkpoint.
    Checkpoint { until: Micros },
    /// Waits for the client connections to drain.
    Clients { until: Micros },
}

impl StopRequest {
    /// Records the request. Returns `false` if a shutdown was already requested.
    pub(crate) fn set(&mut self, now: Micros) -> bool {
        let is_first = !self.is_set();
        if is_first {
            *self = StopRequest::Checkpoint { until: now.plus(CHECKPOINT_US) };
        }
        is_first
    }

    /// Whether a shutdown was requested.
    pub(crate) fn is_set(self) -> bool {
        self != StopRequest::None
    }

    /// Ends the wait for the checkpoint, and begins the wait for the clients.
    pub(crate) fn await_clients(&mut self, now: Micros) {
        *self = StopRequest::Clients { until: now.plus(CLIENT_DRAIN_US) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_ends_when_idle_or_after_its_timeout() {
        for (now, is_busy, ends) in [(1, false, true), (1, true, false), (500, true, true)] {
            let mut stop = Stop::No;
            assert!(!stop.finish_drain(Micros(0), || false));
            assert!(stop.begin(Micros(0), 500) && !stop.begin(Micros(1), 500));
            assert_eq!(stop.finish_drain(Micros(now), || is_busy), ends);
            assert_eq!(stop == Stop::Settling, ends);
        }
    }

    #[test]
    fn drain_waits_longer_for_slow_disks_up_to_a_limit() {
        let mut stop = Stop::No;
        stop.begin(Micros(0), 2 * DRAIN_US_MAX);
        assert!(!stop.finish_drain(Micros(DRAIN_US_MAX - 1), || true));
        assert!(stop.finish_drain(Micros(DRAIN_US_MAX), || true));
    }

    #[test]
    fn repeated_request_does_not_extend_the_deadline() {
        let mut request = StopRequest::default();
        assert!(request.set(Micros(0)) && !request.set(Micros(9)));
        assert_eq!(request, StopRequest::Checkpoint { until: Micros(CHECKPOINT_US) });
    }
}
