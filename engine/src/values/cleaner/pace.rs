//! Rate limiter for the garbage collector: a low base rate, plus a rate proportional to foreground
//! writes.
//!
//! Collecting a slot with live fraction u frees 1 - u and copies u. Keeping up therefore takes u /
//! (1 - u) copied bytes per written byte. The limiter allows twice that, so that the collector
//! catches up.
//!
//! Scanning costs one index lookup per value, live or dead, so it is also limited while writes are
//! active. Scanning the victims takes less time than writers need to fill half of the space that
//! the victims free.

use super::LOOK_BYTES;

/// Maximum accumulated copy credit, which bounds the burst after a pause.
const CREDIT_BYTES_MAX: u64 = 4 << 20;
/// Maximum bytes copied per byte written.
const RATIO_MAX: u64 = 8;

/// Scan credit earned per byte written and, for `LOOKS_PER_COPIED`, per byte of copy credit.
const LOOKS_PER_WRITTEN: u64 = 2;
const LOOKS_PER_COPIED: u64 = 4;
/// Maximum accumulated scan credit.
const LOOK_CREDIT_BYTES_MAX: u64 = 1 << 20;
/// After this long without a write, scanning is not rate-limited.
const CALM_US: u64 = 10_000;

/// How urgently garbage collection must free slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// Slots are ready or can be created, so the rate limit applies.
    Steady,
    /// Writers are waiting for slots. There is no rate limit, and any slot that frees space is
    /// collected.
    Full,
}

/// Token buckets for the garbage collector's copying and scanning.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Base copy rate, which applies even without writes.
    bytes_per_second: u64,
    credit_bytes: u64,
    look_credit_bytes: u64,
    /// When the log will count as idle; `None` if it already does.
    calm_from_us: Option<u64>,
    seen_us: u64,
    seen_bytes: u64,
    /// The (live, dead) bytes of the current run's victim slots.
    victims: (u64, u64),
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Pace {
        Pace {
            bytes_per_second,
            credit_bytes: 0,
            look_credit_bytes: 0,
            calm_from_us: None,
            seen_us: 0,
            seen_bytes: 0,
            victims: (0, 1),
        }
    }

    /// Starts a run whose victims have `live_bytes` live out of `whole_bytes`.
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
        let calm_from_us =
            if written > 0 { Some(now_us.saturating_add(CALM_US)) } else { self.calm_from_us };
        self.calm_from_us = calm_from_us.filter(|from_us| now_us < *from_us);
        if earned > 0 || written > 0 {
            let looks = written
                .saturating_mul(LOOKS_PER_WRITTEN)
                .saturating_add(earned.saturating_mul(LOOKS_PER_COPIED));
            self.look_credit_bytes =
                self.look_credit_bytes.saturating_add(looks).min(LOOK_CREDIT_BYTES_MAX);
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

    pub(crate) fn may_look(&self, urgency: Urgency) -> bool {
        urgency == Urgency::Full
            || self.calm_from_us.is_none()
            || self.look_credit_bytes >= LOOK_BYTES as u64
    }

    pub(crate) fn looked(&mut self, bytes: usize) {
        self.look_credit_bytes = self.look_credit_bytes.saturating_sub(bytes as u64);
    }

    /// When the log will count as idle, which lifts the limit on scanning.
    pub(crate) fn calm_from_us(&self) -> Option<u64> {
        self.calm_from_us
    }

    /// When the base rate alone will have earned credit for `bytes`; `None` if the base rate is 0.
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
        let mut pace = Pace::new(0);
        pace.begin(50, 100);
        pace.earn(10, 1_000_000);
        assert!(pace.may_spend(Urgency::Steady, 2_000_000));
        assert!(!pace.may_spend(Urgency::Steady, 2_000_001));
        pace.spend(2_000_000);
        pace.begin(20, 100);
        pace.earn(20, 2_000_000);
        assert!(pace.may_spend(Urgency::Steady, 500_000));
        assert!(!pace.may_spend(Urgency::Steady, 500_001));
        assert!(pace.may_spend(Urgency::Full, usize::MAX));
        assert_eq!(pace.next_due_us(1 << 20), None);
    }

    #[test]
    fn time_earns_credit_up_to_the_cap() {
        let mut pace = Pace::new(1 << 20);
        pace.earn(500_000, 0);
        assert!(!pace.may_spend(Urgency::Steady, 1 << 20));
        assert_eq!(pace.next_due_us(1 << 20), Some(1_000_000));
        pace.earn(1_000_000, 0);
        assert!(pace.may_spend(Urgency::Steady, 1 << 20));
        pace.earn(1 << 40, 0);
        assert!(!pace.may_spend(Urgency::Steady, (4 << 20) + 1));
    }

    /// Regression: victims were scanned at full CPU speed, which delayed requests by 100 ms.
    #[test]
    fn scanning_is_limited_only_while_writes_are_active() {
        let mut pace = Pace::new(0);
        pace.begin(0, 100);
        assert!(pace.may_look(Urgency::Steady));
        pace.earn(1_000, LOOK_BYTES as u64);
        for _ in 0..LOOKS_PER_WRITTEN {
            assert!(pace.may_look(Urgency::Steady));
            pace.looked(LOOK_BYTES);
        }
        pace.earn(10_999, LOOK_BYTES as u64);
        assert!(!pace.may_look(Urgency::Steady) && pace.may_look(Urgency::Full));
        assert_eq!(pace.calm_from_us(), Some(11_000));
        pace.earn(11_000, LOOK_BYTES as u64);
        assert!(pace.may_look(Urgency::Steady));
    }

    #[test]
    fn fractional_credit_accumulates() {
        let mut pace = Pace::new(1_000);
        (0..=10_000).for_each(|now_us| pace.earn(now_us, 0));
        assert!(pace.may_spend(Urgency::Steady, 10));
    }

    #[test]
    fn copy_ratio_is_capped_for_nearly_full_victims() {
        let mut pace = Pace::new(0);
        pace.begin(100, 100);
        pace.earn(1, 1_000);
        assert!(!pace.may_spend(Urgency::Steady, 8_001));
    }
}
