//! Rate limiter for the garbage collector: a low base rate, plus a rate proportional to foreground
//! writes.
//!
//! Collecting a log file with live fraction u frees 1 - u and copies u. Keeping up therefore takes
//! u / (1 - u) copied bytes per written byte. The limiter allows twice that, so that the collector
//! catches up.
//!
//! Scanning costs one index lookup per value, live or dead, so it is also limited while writes are
//! active. The scan limit is high enough that a run finishes scanning before writers consume half
//! of the space that it will free.

use super::SCAN_BYTES;

/// The maximum number of bytes that the garbage collector can save up for copying. This bounds the
/// burst after a pause.
const CREDIT_BYTES_MAX: u64 = 4 << 20;
/// The upper limit on how many bytes the garbage collector may copy for each byte written to the
/// log.
const RATIO_MAX: u64 = 8;

/// The garbage collector's scan allowance. It may scan `SCANNED_PER_WRITTEN` bytes for each byte
/// written to the log, plus `SCANNED_PER_COPIED` bytes for each byte that it is allowed to copy.
const SCANNED_PER_WRITTEN: u64 = 2;
const SCANNED_PER_COPIED: u64 = 4;
/// The maximum number of bytes that the garbage collector can save up for scanning log files.
const SCAN_CREDIT_BYTES_MAX: u64 = 1 << 20;
/// After this long without a log write, the garbage collector's scanning is not rate-limited.
const IDLE_US: u64 = 10_000;

/// How urgently garbage collection must free log files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// Free log files are ready or can be created, so the rate limit applies.
    Steady,
    /// The disk is full. The garbage collector has no rate limit, and collects any log file that
    /// yields free space.
    Full,
}

/// Token buckets for the garbage collector's copying and scanning.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// Base copy rate, which applies even without writes.
    bytes_per_second: u64,
    credit_bytes: u64,
    scan_credit_bytes: u64,
    /// When the log will count as idle, which lifts the limit on the garbage collector's scanning;
    /// `None` if it already does.
    idle_from_us: Option<u64>,
    seen_us: u64,
    seen_bytes: u64,
    /// The (live, dead) bytes of the log files in the current garbage collection run.
    victims: (u64, u64),
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> RateLimiter {
        RateLimiter {
            bytes_per_second,
            credit_bytes: 0,
            scan_credit_bytes: 0,
            idle_from_us: None,
            seen_us: 0,
            seen_bytes: 0,
            victims: (0, 1),
        }
    }

    /// Starts a garbage collection run over log files that have `live_bytes` live out of
    /// `whole_bytes`.
    pub(crate) fn begin(&mut self, live_bytes: u64, whole_bytes: u64) {
        self.victims = (live_bytes, whole_bytes.saturating_sub(live_bytes).max(1));
    }

    /// Adds credit for the elapsed time and new writes. `written_bytes` is the total written to the
    /// log.
    pub(crate) fn earn(&mut self, now_us: u64, written_bytes: u64) {
        let elapsed_us = now_us.saturating_sub(self.seen_us);
        let by_time = u128::from(elapsed_us) * u128::from(self.bytes_per_second) / 1_000_000;
        let written = written_bytes.saturating_sub(self.seen_bytes);
        let (live, dead) = self.victims;
        let by_writes = u128::from(written) * 2 * u128::from(live) / u128::from(dead);
        let by_writes = by_writes.min(u128::from(written) * u128::from(RATIO_MAX));
        let earned = u64::try_from(by_time + by_writes).unwrap_or(u64::MAX);
        let idle_from_us =
            if written > 0 { Some(now_us.saturating_add(IDLE_US)) } else { self.idle_from_us };
        self.idle_from_us = idle_from_us.filter(|from_us| now_us < *from_us);
        if earned > 0 || written > 0 {
            let scan_bytes = written
                .saturating_mul(SCANNED_PER_WRITTEN)
                .saturating_add(earned.saturating_mul(SCANNED_PER_COPIED));
            self.scan_credit_bytes =
                self.scan_credit_bytes.saturating_add(scan_bytes).min(SCAN_CREDIT_BYTES_MAX);
            self.credit_bytes = self.credit_bytes.saturating_add(earned).min(CREDIT_BYTES_MAX);
            (self.seen_us, self.seen_bytes) = (now_us, written_bytes);
        }
    }

    pub(crate) fn may_spend(&self, urgency: Urgency, bytes: usize) -> bool {
        urgency == Urgency::Full || self.credit_bytes >= bytes as u64
    }

    pub(crate) fn spend(&mut self, bytes: usize) {
        self.credit_bytes = self.credit_bytes.saturating_sub(bytes as u64);
    }

    pub(crate) fn may_scan(&self, urgency: Urgency) -> bool {
        urgency == Urgency::Full
            || self.idle_from_us.is_none()
            || self.scan_credit_bytes >= SCAN_BYTES as u64
    }

    pub(crate) fn record_scan(&mut self, bytes: usize) {
        self.scan_credit_bytes = self.scan_credit_bytes.saturating_sub(bytes as u64);
    }

    /// When the log will count as idle, which lifts the limit on scanning.
    pub(crate) fn idle_from_us(&self) -> Option<u64> {
        self.idle_from_us
    }

    /// Returns when the garbage collector may copy `bytes`, if it earns credit only at the base
    /// rate. Returns `None` if the base rate is 0.
    pub(crate) fn next_due_us(&self, bytes: usize) -> Option<u64> {
        let missing = (bytes as u64).saturating_sub(self.credit_bytes);
        let wait_us = u128::from(missing) * 1_000_000;
        let wait_us = wait_us.div_ceil(u128::from(self.bytes_per_second.max(1)));
        (self.bytes_per_second > 0)
            .then(|| self.seen_us.saturating_add(u64::try_from(wait_us).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_earn_twice_the_break_even_credit() {
        let mut limiter = RateLimiter::new(0);
        limiter.begin(50, 100);
        limiter.earn(10, 1_000_000);
        assert!(limiter.may_spend(Urgency::Steady, 2_000_000));
        assert!(!limiter.may_spend(Urgency::Steady, 2_000_001));
        limiter.spend(2_000_000);
        limiter.begin(20, 100);
        limiter.earn(20, 2_000_000);
        assert!(limiter.may_spend(Urgency::Steady, 500_000));
        assert!(!limiter.may_spend(Urgency::Steady, 500_001));
        assert!(limiter.may_spend(Urgency::Full, usize::MAX));
        assert_eq!(limiter.next_due_us(1 << 20), None);
    }

    #[test]
    fn time_earns_credit_up_to_the_cap() {
        let mut limiter = RateLimiter::new(1 << 20);
        limiter.earn(500_000, 0);
        assert!(!limiter.may_spend(Urgency::Steady, 1 << 20));
        assert_eq!(limiter.next_due_us(1 << 20), Some(1_000_000));
        limiter.earn(1_000_000, 0);
        assert!(limiter.may_spend(Urgency::Steady, 1 << 20));
        limiter.earn(1 << 40, 0);
        assert!(!limiter.may_spend(Urgency::Steady, (4 << 20) + 1));
    }

    /// Regression: the garbage collector scanned log files at full CPU speed, which delayed
    /// requests by 100 ms.
    #[test]
    fn scanning_is_limited_only_while_writes_are_active() {
        let mut limiter = RateLimiter::new(0);
        limiter.begin(0, 100);
        assert!(limiter.may_scan(Urgency::Steady));
        limiter.earn(1_000, SCAN_BYTES as u64);
        for _ in 0..SCANNED_PER_WRITTEN {
            assert!(limiter.may_scan(Urgency::Steady));
            limiter.record_scan(SCAN_BYTES);
        }
        limiter.earn(10_999, SCAN_BYTES as u64);
        assert!(!limiter.may_scan(Urgency::Steady) && limiter.may_scan(Urgency::Full));
        assert_eq!(limiter.idle_from_us(), Some(11_000));
        limiter.earn(11_000, SCAN_BYTES as u64);
        assert!(limiter.may_scan(Urgency::Steady));
    }

    #[test]
    fn fractional_credit_accumulates() {
        let mut limiter = RateLimiter::new(1_000);
        (0..=10_000).for_each(|now_us| limiter.earn(now_us, 0));
        assert!(limiter.may_spend(Urgency::Steady, 10));
    }

    #[test]
    fn copy_ratio_is_capped_for_nearly_full_victims() {
        let mut limiter = RateLimiter::new(0);
        limiter.begin(100, 100);
        limiter.earn(1, 1_000);
        assert!(!limiter.may_spend(Urgency::Steady, 8_001));
    }
}
