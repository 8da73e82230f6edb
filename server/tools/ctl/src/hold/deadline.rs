//! The time at which the child command must be dead, shared by the supervisor and its parent.
//!
//! The deadline is a kernel timer. The supervisor moves it after each keep-alive, and the parent
//! waits for it. It therefore fires even if the supervisor is paused or blocked, and it counts the
//! time during which the machine was suspended.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_gettime, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

/// The parent's side of the timer.
pub(super) struct Deadline(Receiver);

impl Deadline {
    /// Creates a timer that is not set. Also returns the descriptor that must become the
    /// supervisor's stdout.
    pub(super) fn create() -> io::Result<(Deadline, OwnedFd)> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        // The receiver only reports readiness, so the descriptor need not be a pipe.
        Ok((Deadline(Receiver::from_owned_fd_unchecked(timer.try_clone()?)?), timer))
    }

    /// Whether the deadline has passed. Requires: the supervisor has set it.
    pub(super) fn has_passed(&self) -> bool {
        timerfd_gettime(&self.0).map_or(true, |timer| timer.it_value == Timespec::default())
    }

    /// Completes when the deadline passes.
    pub(super) async fn passed(&self) {
        // An error also ends the wait, because nothing would watch the deadline any more.
        self.0.readable().await.ok();
    }
}

/// Moves the deadline to `at`, a time on the clock of [`now`]. Only the supervisor calls this.
pub(super) fn set(at: Duration) {
    // A time of zero would stop the timer.
    let it_value = at.max(Duration::from_nanos(1)).try_into().expect("the uptime fits");
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    // After an error, the earlier deadline stays, which is safe.
    timerfd_settime(rustix::stdio::stdout(), TimerfdTimerFlags::ABSTIME, &once).ok();
}

/// The time since the machine booted, which is the same in both processes.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the time since boot is not negative")
}
