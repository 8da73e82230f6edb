//! An estimate of a latency, from which timeouts are derived.

use super::Micros;

/// The minimum time between two decreases of an estimate, in microseconds.
const HALF_LIFE_US: u64 = 10_000_000;

/// The recent peak of a latency. It rises at once, and falls only on the evidence of faster
/// samples, so an idle client remembers a slow link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Latency {
    us: u64,
    changed_at: Micros,
}

impl Latency {
    /// Returns the estimate, in microseconds.
    pub(super) fn us(self) -> u64 {
        self.us
    }

    pub(super) fn record(&mut self, now: Micros, sample_us: u64) {
        if sample_us >= self.us || now.since(self.changed_at) >= HALF_LIFE_US {
            *self = Latency { us: sample_us.max(self.us / 2), changed_at: now };
        }
    }

    /// Records that the latency is at most `bound_us`, which can only lower the estimate.
    pub(super) fn record_bound(&mut self, now: Micros, bound_us: u64) {
        if bound_us < self.us {
            self.record(now, bound_us);
        }
    }
}
