//! Estimates the commit latency without a transfer, which the pacer tries to preserve.
//!
//! An estimate that is too high disables pacing, and commits beside an unpaced transfer cannot
//! correct it. The pacer therefore slows its transfers for a short measurement: after startup, and
//! after the load has dropped.

/// A measurement takes the median of this many intervals with commits.
const MEASURED_INTERVALS: usize = 5;

/// The load has dropped if this many consecutive intervals of a transfer have fast commits.
const FAST_INTERVALS: u8 = 3;

/// At the lowest rate, the baseline follows the latency within about this many intervals.
const DRIFT_INTERVALS: u64 = 128;

#[derive(Debug, Default)]
pub(super) struct Baseline {
    latency_us: u64,
    /// The latencies of the latest measurement, in ascending order.
    samples_us: Vec<u64>,
    /// The consecutive intervals of a transfer whose commits were much faster than the baseline.
    fast_intervals: u8,
}

impl Baseline {
    pub(super) fn is_measuring(&self) -> bool {
        self.samples_us.len() < MEASURED_INTERVALS
    }

    pub(super) fn is_slow(&self, latency_us: u64) -> bool {
        is_much_longer(latency_us, self.latency_us)
    }

    /// Records the mean commit latency of an interval. `is_active` tells whether it may include the
    /// cost of a transfer.
    pub(super) fn update(&mut self, latency_us: u64, is_active: bool, sent_at_rate_min: bool) {
        if self.is_measuring() {
            self.samples_us.push(latency_us);
            self.samples_us.sort_unstable();
            self.latency_us = self.samples_us[self.samples_us.len() / 2];
            return;
        }
        let baseline_us = self.latency_us;
        let is_fast = is_active && is_much_longer(baseline_us, latency_us);
        self.fast_intervals = if is_fast { self.fast_intervals + 1 } else { 0 };
        // One election must not raise the baseline for seconds.
        let capped_us = latency_us.min(4 * baseline_us);
        if self.fast_intervals == FAST_INTERVALS {
            *self = Baseline::default();
        } else if !is_active {
            self.latency_us = (7 * baseline_us + capped_us) / 8;
        } else if sent_at_rate_min {
            // Commits that stay slow at the lowest rate have another cause, such as a higher load.
            self.latency_us += capped_us.saturating_sub(baseline_us).div_ceil(DRIFT_INTERVALS);
        }
    }
}

fn is_much_longer(latency_us: u64, other_us: u64) -> bool {
    latency_us > other_us * 3 / 2
}
