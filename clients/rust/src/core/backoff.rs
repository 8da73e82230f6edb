//! Exponential backoff with jitter from a seeded random number generator.

use super::Micros;

/// The backoff after the first failure, before jitter, in microseconds.
const WAIT_US_MIN: u64 = 10_000;
/// The maximum backoff before reconnecting to an unreachable node, in microseconds.
pub(super) const RECONNECT_US_MAX: u64 = 500_000;
/// The maximum backoff between attempts to find the leader, in microseconds. It is well below the
/// election timeout, so that clients find a new leader promptly.
pub(crate) const LEADER_SEARCH_US_MAX: u64 = 80_000;

/// A seeded `SplitMix64` random number generator, which is good enough for jitter.
#[derive(Clone, Debug)]
pub(super) struct Jitter {
    state: u64,
}

impl Jitter {
    pub(super) fn new(seed: u64) -> Jitter {
        Jitter { state: seed }
    }

    pub(super) fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn next_u128(&mut self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }

    /// Returns the time of the next attempt after `failures` consecutive failures. The delay is 50%
    /// to 100% of the exponential backoff.
    ///
    /// Requires: `wait_us_max` is at least 2.
    pub(super) fn retry_at(&mut self, now: Micros, failures: u32, wait_us_max: u64) -> Micros {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
        let wait = WAIT_US_MIN.saturating_mul(factor).min(wait_us_max);
        now.plus(wait / 2 + self.next() % (wait / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_and_stays_within_bounds() {
        let mut jitter = Jitter::new(7);
        for failures in (1..100).chain([u32::MAX]) {
            let wait = jitter.retry_at(Micros(0), failures, RECONNECT_US_MAX).0;
            let full = (WAIT_US_MIN << (failures - 1).min(8)).min(RECONNECT_US_MAX);
            assert!((full / 2..full).contains(&wait), "{failures}: {wait}");
        }
    }

    #[test]
    fn same_seed_gives_same_backoff() {
        let waits = |seed| {
            let mut jitter = Jitter::new(seed);
            (1..10)
                .map(|failures| jitter.retry_at(Micros(0), failures, RECONNECT_US_MAX))
                .collect::<Vec<_>>()
        };
        assert_eq!(waits(1), waits(1));
        assert_ne!(waits(1), waits(2));
    }
}
