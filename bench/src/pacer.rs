//! Wakes lanes when an operation of an open loop is due.
//!
//! The runtime's timers count milliseconds. A timer of the kernel counts nanoseconds, and is waited for together with the
//! sockets, so that no thread has to wake another.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::pace::due_ns;

/// The shortest wait, in nanoseconds: what comes due within it leaves together.
const GRAIN_NS: u64 = 50_000;

/// Wakes the lanes `wakes` in turn, `rate` times a second in all, from `begin` on. Ends only with an error.
pub async fn wake_in_turn(
    clock: Clock,
    begin: u64,
    rate: u64,
    wakes: &[Arc<Notify>],
) -> io::Result<Infallible> {
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    #[expect(deprecated, reason = "sound with a descriptor that it owns; its successor is unsafe")]
    let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
    let mut number = 0;
    loop {
        let now = clock.now_ns();
        let first = number;
        while due_ns(begin, number, rate) <= now && number - first < wakes.len() as u64 {
            let lane = usize::try_from(number % wakes.len() as u64).expect("lanes fit in memory");
            wakes[lane].notify_one();
            number += 1;
        }
        if number - first == wakes.len() as u64 {
            // All lanes are awake; each takes whatever is due.
            number = number.max(due_count(begin, now, rate));
        }
        wait(&timer, due_ns(begin, number, rate).saturating_sub(now).max(GRAIN_NS)).await?;
    }
}

async fn wait(timer: &AsyncFd<OwnedFd>, ns: u64) -> io::Result<()> {
    let it_value = Duration::from_nanos(ns).try_into().map_err(io::Error::other)?;
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    // Setting a timer forgets that it has run out before, so it is never read.
    timerfd_settime(timer, TimerfdTimerFlags::empty(), &once)?;
    timer.readable().await?.clear_ready();
    Ok(())
}

/// How many operations were due before `now`.
fn due_count(begin: u64, now: u64, rate: u64) -> u64 {
    let product = u128::from(now.saturating_sub(begin)) * u128::from(rate) / 1_000_000_000;
    u64::try_from(product).expect("a run has fewer than 2^64 operations")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_lane_is_woken_again_and_again() {
        let wakes: Vec<Arc<Notify>> = (0..3).map(|_| Arc::new(Notify::new())).collect();
        let woken = wakes.clone();
        tokio::spawn(async move { wake_in_turn(Clock::start(), 0, 1000, &woken).await });
        for wake in &wakes {
            wake.notified().await;
            wake.notified().await;
        }
    }

    #[test]
    fn the_count_of_what_was_due_matches_when_it_is_due() {
        for number in [0, 1, 2, 999, 1_000_003] {
            let due = due_ns(5, number, 7);
            assert!(due_count(5, due, 7) <= number && number <= due_count(5, due + 1, 7));
        }
    }
}
