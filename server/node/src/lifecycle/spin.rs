//! Busy-polling for a short time after an input arrives, because waking a sleeping core often takes
//! longer than the work itself.
//!
//! Spinning uses only idle CPU time. The thread yields on every poll, and stops spinning if another
//! thread then keeps the core. The scheduler favours a thread that wakes from sleep, whereas a
//! spinning thread must wait for its time slice.

use std::convert::Infallible;
use std::future::pending;

use raft::Micros;
use support::clock::Clock;
use tokio::task::yield_now;

/// A yield that takes at least this long means that another thread wants the CPU core.
const CONTENDED_US: u64 = 300;
/// A slow yield shows that the CPU core is busy. Spinning then pauses for the yield's duration
/// times this factor, up to `PAUSE_US_MAX`. The pause bounds the cost of probing a busy core.
const PAUSE_FACTOR: u64 = 100;
const PAUSE_US_MAX: u64 = 1_000_000;

/// Decides when the replica thread spins instead of sleeping.
#[derive(Debug)]
pub(super) struct Spin {
    duration_us: u64,
    until: Micros,
    paused_until: Micros,
}

impl Spin {
    /// Spins for `duration_us` after each input. 0 disables spinning.
    pub(super) fn new(duration_us: u64) -> Spin {
        Spin { duration_us, until: Micros(0), paused_until: Micros(0) }
    }

    /// Records that input from a client or a peer has arrived.
    pub(super) fn record_input(&mut self, now: Micros) {
        if now >= self.paused_until {
            self.until = Micros(now.0 + self.duration_us);
        }
    }

    pub(super) fn is_active(&self, now: Micros) -> bool {
        now < self.until
    }

    /// Keeps the runtime polling its sockets until the spin period ends. The future never
    /// completes, so the caller must use it as one branch of a `select!`.
    pub(super) async fn run(&mut self, clock: Clock) -> Infallible {
        while let before = clock.now()
            && self.is_active(before)
        {
            std::thread::yield_now();
            self.record_yield(before, clock.now());
            yield_now().await;
        }
        pending().await
    }

    fn record_yield(&mut self, from: Micros, to: Micros) {
        let lost_us = to.0 - from.0;
        if lost_us >= CONTENDED_US {
            self.until = to;
            self.paused_until = Micros(to.0 + PAUSE_US_MAX.min(lost_us * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spins_for_the_configured_time_after_an_input() {
        let (mut spin, mut never) = (Spin::new(400), Spin::new(0));
        assert!(!spin.is_active(Micros(0)));
        spin.record_input(Micros(1_000));
        never.record_input(Micros(1_000));
        assert!(spin.is_active(Micros(1_399)) && !spin.is_active(Micros(1_400)));
        assert!(!never.is_active(Micros(1_000)));
    }

    #[test]
    fn spinning_pauses_when_the_core_is_contended() {
        let mut spin = Spin::new(1_000);
        spin.record_input(Micros(0));
        spin.record_yield(Micros(0), Micros(100));
        assert!(spin.is_active(Micros(100)));
        spin.record_yield(Micros(100), Micros(600));
        assert!(!spin.is_active(Micros(600)));
        for (now, is_active) in [(50_599, false), (50_600, true)] {
            spin.record_input(Micros(now));
            assert_eq!(spin.is_active(Micros(now)), is_active);
        }
    }
}
