//! The clock that supplies the time to every iteration of the replica's event loop. Network code
//! uses the runtime's timers instead.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft::Micros;
use rustix::time::{ClockId, clock_gettime};

/// A monotonic clock that starts at zero, and access to the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start_us: u64,
}

impl Clock {
    /// Creates a clock whose zero is now.
    pub fn start() -> Clock {
        Clock { start_us: since_boot_us() }
    }

    /// The time since the clock started. It includes time during which the machine was suspended,
    /// so that a resumed leader does not trust an expired lease.
    pub fn now(&self) -> Micros {
        Micros(since_boot_us().saturating_sub(self.start_us))
    }

    /// The wall clock, in Unix milliseconds. It affects the replicated state only through the
    /// timestamps in entries. Those timestamps are used for display, history retention, key TTLs,
    /// token expiry and lock delays.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads the wall clock"
    )]
    pub fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// The wall clock in Unix seconds, the unit of certificate validity.
    pub fn wall_s(&self) -> i64 {
        i64::try_from(self.wall_ms() / 1_000).unwrap_or(i64::MAX)
    }
}

/// Reads `CLOCK_BOOTTIME`, because `Instant` does not advance while the machine is suspended.
fn since_boot_us() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.cast_unsigned() * 1_000_000 + time.tv_nsec.cast_unsigned() / 1_000
}
