//! Wakes workers when open-loop operations are due.
//!
//! Tokio's timers have millisecond resolution, so the pacer uses a `timerfd` with nanosecond
//! resolution. The runtime polls the timer together with the sockets, which avoids cross-thread
//! wake-ups.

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

use super::due_ns;
use crate::clock::Clock;

/// Minimum timer interval in nanoseconds. Operations that become due within one interval are sent
/// together.
const INTERVAL_NS_MIN: u64 = 50_000;

/// Wakes the workers in round-robin order through their entries in `wakes`. Starts at the time
/// `begin`, and sends `rate` wake-ups per second in total. Returns only on error.
pub async fn wake_round_robin(
    clock: Clock,
    begin: u64,
    rate: u64,
    wakes: &[Arc<Notify>],
) -> io::Result<Infallible> {
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    #[expect(deprecated, reason = "sound for an owned descriptor; the replacement is unsafe")]
    let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
    let mut number = 0;
    loop {
        let now = clock.now_ns();
        let first = number;
        while due_ns(begin, number, rate) <= now && number - first < wakes.len() as u64 {
            let worker = usize::try_from(number % wakes.len() as u64)
                .expect("the worker index fits in usize");
            wakes[worker].notify_one();
            number += 1;
        }
        if number - first == wakes.len() as u64 {
            // The loop above has woken every worker, and each worker takes all of its due
            // operations. Skip the wake-ups that are still overdue.
            number = number.max(due_count(begin, now, rate));
        }
        wait(&timer, due_ns(begin, number, rate).saturating_sub(now).max(INTERVAL_NS_MIN)).await?;
    }
}

async fn wait(timer: &AsyncFd<OwnedFd>, ns: u64) -> io::Result<()> {
    let it_value = Duration::from_nanos(ns).try_into().map_err(io::Error::other)?;
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    // Arming the timer clears earlier expirations, so the descriptor never needs to be read.
    timerfd_settime(timer, TimerfdTimerFlags::empty(), &once)?;
    timer.readable().await?.clear_ready();
    Ok(())
}

/// Number of operations that were due before `now`.
fn due_count(begin: u64, now: u64, rate: u64) -> u64 {
    let product = u128::from(now.saturating_sub(begin)) * u128::from(rate) / 1_000_000_000;
    u64::try_from(product).expect("a run has fewer than 2^64 operations")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_worker_is_woken_repeatedly() {
        let wakes: Vec<Arc<Notify>> = (0..3).map(|_| Arc::new(Notify::new())).collect();
        let woken = wakes.clone();
        tokio::spawn(async move { wake_round_robin(Clock::start(), 0, 1000, &woken).await });
        for wake in &wakes {
            wake.notified().await;
            wake.notified().await;
        }
    }

    #[test]
    fn due_count_is_consistent_with_due_time() {
        for number in [0, 1, 2, 999, 1_000_003] {
            let due = due_ns(5, number, 7);
            assert!(due_count(5, due, 7) <= number && number <= due_count(5, due + 1, 7));
        }
    }
}
