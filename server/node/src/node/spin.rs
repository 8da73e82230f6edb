//! Waiting without sleeping, for a short while after something has arrived: waking a core that sleeps takes longer than much
//! of what it is woken for.
//!
//! Only time that nobody else wants is spent on it. The thread gives way at each look, and where others then keep the core,
//! it sleeps again as it would without: one that sleeps is woken ahead of them, one that spins has to wait for its turn.

use std::convert::Infallible;
use std::future::pending;

use raft::Micros;
use support::clock::Clock;
use tokio::task::yield_now;

/// If giving way takes this long, the core is not free.
const TAKEN_US: u64 = 300;
/// Then there is no spinning for so many times as long, which bounds what finding that out costs; and for so long at most.
const PAUSE_FACTOR: u64 = 100;
const PAUSE_US_MAX: u64 = 1_000_000;

/// When the replica's thread spins.
#[derive(Debug)]
pub(super) struct Spin {
    lasts_us: u64,
    until: Micros,
    paused_until: Micros,
}

impl Spin {
    /// For so long after each arrival; 0 is never.
    pub(super) fn new(lasts_us: u64) -> Spin {
        Spin { lasts_us, until: Micros(0), paused_until: Micros(0) }
    }

    /// A client or a peer has sent something.
    pub(super) fn arrived(&mut self, now: Micros) {
        if now >= self.paused_until {
            self.until = Micros(now.0 + self.lasts_us);
        }
    }

    pub(super) fn is_on(&self, now: Micros) -> bool {
        now < self.until
    }

    /// Keeps the runtime looking at its sockets for as long as it is on. Never ends: something else ends the wait.
    pub(super) async fn run(&mut self, clock: Clock) -> Infallible {
        while let before = clock.now()
            && self.is_on(before)
        {
            std::thread::yield_now();
            self.gave_way(before, clock.now());
            yield_now().await;
        }
        pending().await
    }

    fn gave_way(&mut self, from: Micros, to: Micros) {
        let lost_us = to.0 - from.0;
        if lost_us >= TAKEN_US {
            self.until = to;
            self.paused_until = Micros(to.0 + PAUSE_US_MAX.min(lost_us * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_spins_for_its_time_after_an_arrival_and_never_unasked() {
        let (mut spin, mut never) = (Spin::new(400), Spin::new(0));
        assert!(!spin.is_on(Micros(0)));
        spin.arrived(Micros(1_000));
        never.arrived(Micros(1_000));
        assert!(spin.is_on(Micros(1_399)) && !spin.is_on(Micros(1_400)));
        assert!(!never.is_on(Micros(1_000)));
    }

    #[test]
    fn it_pauses_when_others_want_the_core() {
        let mut spin = Spin::new(1_000);
        spin.arrived(Micros(0));
        spin.gave_way(Micros(0), Micros(100));
        assert!(spin.is_on(Micros(100)));
        spin.gave_way(Micros(100), Micros(600));
        assert!(!spin.is_on(Micros(600)));
        for (now, is_on) in [(50_599, false), (50_600, true)] {
            spin.arrived(Micros(now));
            assert_eq!(spin.is_on(Micros(now)), is_on);
        }
    }
}
