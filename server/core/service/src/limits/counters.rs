//! Counters that connections update as they serve requests. The node exports them as metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use protocol::Stat;
use support::latency::latency_stats;
use support::process::resident_bytes;

mod latencies;
mod requests;
mod slow;

pub use latencies::AtomicLatencies;
pub use requests::{LatencyClass, RequestCount, Requests};
pub use slow::SlowLog;
pub use support::process::Process;

/// Counters for all clients of a process. They persist when the replica restarts.
#[derive(Debug, Default)]
pub struct ClientCounters {
    /// Request counts and latencies.
    pub requests: Requests,
    /// Counts of accepted and rejected connections.
    pub connections: Connections,
    /// The threshold and rate limit of the slow-request log.
    pub slow: SlowLog,
}

impl ClientCounters {
    /// Creates counters that log requests taking at least `slow_us` microseconds; 0 disables the
    /// slow-request log.
    pub fn with_slow_threshold(slow_us: u64) -> ClientCounters {
        ClientCounters { slow: SlowLog::new(slow_us), ..ClientCounters::default() }
    }

    /// Returns the memory and latency statistics that clients can request.
    pub fn stats(&self) -> Vec<Stat> {
        let memory = Stat { name: "memory_bytes".to_owned(), value: resident_bytes() };
        let mut stats = vec![memory];
        for class in LatencyClass::ALL {
            stats.extend(latency_stats(class.name(), &self.requests.latencies(class)));
        }
        stats
    }
}

/// Counts accepted and rejected connections.
#[derive(Debug, Default)]
pub struct Connections {
    accepted: AtomicU64,
    rejected: [AtomicU64; Rejection::ALL.len()],
}

/// Why a connection was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The connection limit was reached.
    Full,
    /// The node is still starting.
    Starting,
}

impl Rejection {
    pub(crate) const ALL: [Rejection; 2] = [Rejection::Full, Rejection::Starting];

    fn name(self) -> &'static str {
        match self {
            Rejection::Full => "full",
            Rejection::Starting => "starting",
        }
    }
}

impl Connections {
    /// Counts an accepted connection.
    pub fn accept(&self) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a rejected connection.
    pub fn reject(&self, reason: Rejection) {
        self.rejected[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of accepted connections.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the number of rejected connections for each reason.
    pub fn rejected(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |reason: Rejection| self.rejected[reason as usize].load(Ordering::Relaxed);
        Rejection::ALL.into_iter().map(move |reason| (reason.name(), count(reason)))
    }
}
