//! The load generator's only access to real time.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A monotonic clock. All connections of a run share one, so that their timestamps are comparable.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// Creates a clock that starts at zero now.
    #[expect(
        clippy::disallowed_methods,
        reason = "a load generator measures real time; this is the only place"
    )]
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    /// The time since the clock started.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Nanoseconds since the clock started.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).expect("a run lasts less than 500 years")
    }
}

/// The CPU time that all threads of this process have used, in user and kernel mode.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("CPU time is not negative")
}

/// Blocks the calling thread for `time`.
#[expect(clippy::disallowed_methods, reason = "used for schedules and to poll other processes")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}
