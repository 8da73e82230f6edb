//! The clock of a node: every turn of the replica gets its time from here. Network code has the runtime's own timers.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft::Micros;
use rustix::time::{ClockId, clock_gettime};

/// A clock that starts at zero and never goes back, and the wall clock for what people read.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    /// Starts now.
    pub fn start() -> Clock {
        Clock { start: since_boot() }
    }

    /// Time since the start, that in which the machine slept included: a leader that wakes must not take its lease for a
    /// fresh one.
    pub fn now(&self) -> Micros {
        let elapsed = since_boot().saturating_sub(self.start);
        Micros(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// Milliseconds since 1970. Nothing depends on it but what entries carry: for people to read, for the age of old revisions,
    /// and for when keys end by themselves and closed locks open.
    #[expect(clippy::disallowed_methods, reason = "this is the reader of time")]
    pub fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// The same in seconds, as certificates have it.
    pub fn wall_s(&self) -> i64 {
        i64::try_from(self.wall_ms() / 1_000).unwrap_or(i64::MAX)
    }
}

/// `Instant` stands still while the machine sleeps.
fn since_boot() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the machine has booted before")
}
