//! An estimate of how long an operation takes, such as a durable write.

/// The peak is lowered by one tick every this many ticks.
const DECAY_TICKS: u64 = 4;

/// The duration of recent operations, in ticks. The estimate rises at once and falls gradually, so
/// that the quick operations right after a stall do not hide the stall.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Latency {
    newest: u64,
    peak: u64,
    peak_at: u64,
}

impl Latency {
    /// Records an operation that began at tick `began` and has ended at tick `now`.
    pub(crate) fn record(&mut self, began: u64, now: u64) {
        self.newest = now - began;
        if self.newest >= self.at(now) {
            (self.peak, self.peak_at) = (self.newest, now);
        }
    }

    /// The duration of the newest operation.
    pub(crate) fn newest(&self) -> u64 {
        self.newest
    }

    /// The estimate at tick `now`. It is never below the duration of the newest operation.
    pub(crate) fn at(&self, now: u64) -> u64 {
        self.peak.saturating_sub((now - self.peak_at) / DECAY_TICKS).max(self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_rises_at_once_and_falls_gradually_to_the_newest_duration() {
        let mut latency = Latency::default();
        latency.record(0, 100);
        assert_eq!((latency.at(100), latency.at(9_000)), (100, 100));
        latency.record(100, 102);
        assert_eq!([100, 300, 9_000].map(|now| latency.at(now)), [100, 50, 2]);
    }
}
