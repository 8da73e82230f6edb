//! The client's clock, which keeps running while the machine is suspended.
//!
//! The cluster expires a session during a suspension, but `Instant` stops on Linux and macOS. A
//! session that was timed with `Instant` alone would look safe after the machine has resumed.

use std::time::Duration;

use tokio::time::Instant;

use crate::core::Micros;

/// How long [`Clock::now`] relies on an earlier check for a suspension.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// A monotonic clock. It follows tokio's clock, which a test may pause.
pub(crate) struct Clock {
    started: Instant,
    /// Returns for how long the machine has been suspended since the clock was created. It may
    /// return too little, but never too much.
    read_suspended: Box<dyn FnMut() -> Duration + Send>,
    suspended: Duration,
    /// The time since `started` at the last check for a suspension.
    checked_at: Duration,
    latest: Micros,
}

impl Clock {
    pub(crate) fn new() -> Clock {
        Clock::with_suspensions(suspension_meter())
    }

    fn with_suspensions(read: impl FnMut() -> Duration + Send + 'static) -> Clock {
        Clock {
            started: Instant::now(),
            read_suspended: Box::new(read),
            suspended: Duration::ZERO,
            checked_at: Duration::ZERO,
            latest: Micros(0),
        }
    }

    /// Returns the time. A suspension may count only from a millisecond after its end.
    pub(crate) fn now(&mut self) -> Micros {
        let awake = self.started.elapsed();
        if awake >= self.checked_at + CHECK_INTERVAL {
            self.checked_at = awake;
            self.check_for_suspension();
        }
        self.latest = self.latest.max(Micros(micros_of(awake + self.suspended)));
        self.latest
    }

    /// Returns the time, including all suspensions so far.
    pub(crate) fn exact_now(&mut self) -> Micros {
        self.check_for_suspension();
        self.now()
    }

    fn check_for_suspension(&mut self) {
        self.suspended = self.suspended.max((self.read_suspended)());
    }
}

/// Converts a duration to microseconds, saturating at `u64::MAX`.
pub(crate) fn micros_of(duration: Duration) -> u64 {
    let whole = duration.as_secs().saturating_mul(1_000_000);
    whole.saturating_add(u64::from(duration.subsec_micros()))
}

/// Runs `future` for at most `duration`. Outside a tokio runtime there are no timers, and the wait
/// has no limit.
pub(crate) async fn within<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    if tokio::runtime::Handle::try_current().is_ok() {
        tokio::time::timeout(duration, future).await.ok()
    } else {
        Some(future.await)
    }
}

/// Compares a clock that counts suspensions with one that does not. The order of the readings makes
/// a delay between them look like less suspension, not more.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
#[expect(clippy::disallowed_methods, reason = "tokio's clock may be paused")]
fn suspension_meter() -> impl FnMut() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_vendor = "apple")]
    const CLOCK: ClockId = ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    const CLOCK: ClockId = ClockId::Boottime;

    let total = || Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default();
    let awake_since = std::time::Instant::now();
    let total_before = total();
    move || total().saturating_sub(total_before).saturating_sub(awake_since.elapsed())
}

/// On other systems, the client relies on `Instant`.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn suspension_meter() -> impl FnMut() -> Duration {
    || Duration::ZERO
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suspension_counts_at_once_and_is_never_taken_back() {
        let seconds = Arc::new(AtomicU64::new(0));
        let read = Arc::clone(&seconds);
        let mut clock =
            Clock::with_suspensions(move || Duration::from_secs(read.load(Ordering::Relaxed)));
        seconds.store(60, Ordering::Relaxed);
        assert_eq!(clock.exact_now(), Micros(60_000_000));
        seconds.store(0, Ordering::Relaxed);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(clock.now(), Micros(61_000_000));
        seconds.store(120, Ordering::Relaxed);
        tokio::time::advance(CHECK_INTERVAL).await;
        assert_eq!(clock.now(), Micros(121_001_000));
    }
}
