//! Counters that connections update as they serve requests. The node exports them as metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::Stat;
use support::latency::latency_stats;
use support::process::resident_bytes;

mod rate_limiter;
mod requests;
mod slow;

pub(crate) use rate_limiter::RateLimiter;
pub use requests::{Class, Ended, Requests};
pub(crate) use slow::Slow;

/// What the clients of a process have it count, whichever replica serves them.
#[derive(Debug, Default)]
pub struct ClientCounters {
    pub requests: Requests,
    pub connections: Connections,
    pub(crate) slow: Slow,
}

impl ClientCounters {
    /// Requests that take so long are logged; 0 is none.
    pub fn with_slow_threshold(slow_us: u64) -> ClientCounters {
        ClientCounters { slow: Slow::new(slow_us), ..ClientCounters::default() }
    }

    /// What clients are told by name.
    pub fn figures(&self) -> Vec<Stat> {
        let memory = Stat { name: "memory_bytes".to_owned(), value: resident_bytes() };
        let mut figures = vec![memory];
        for class in Class::ALL {
            figures.extend(latency_stats(class.name(), &self.requests.latencies(class)));
        }
        figures
    }
}

/// Connections that have come.
#[derive(Debug, Default)]
pub struct Connections {
    accepted: AtomicU64,
    refused: [AtomicU64; Refused::ALL.len()],
}

/// Why a client was not let in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refused {
    /// There are as many as there may be.
    Full,
    /// The node does not serve yet.
    Starting,
}

impl Refused {
    pub(crate) const ALL: [Refused; 2] = [Refused::Full, Refused::Starting];

    fn name(self) -> &'static str {
        match self {
            Refused::Full => "full",
            Refused::Starting => "starting",
        }
    }
}

impl Connections {
    pub(crate) fn accept(&self) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn refuse(&self, why: Refused) {
        self.refused[why as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// All that were let in.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Those that were not, by reason.
    pub fn refused(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |why: Refused| self.refused[why as usize].load(Ordering::Relaxed);
        Refused::ALL.into_iter().map(move |why| (why.name(), count(why)))
    }
}
