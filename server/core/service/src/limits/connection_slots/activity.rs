//! Tracks whether a connection is in use, without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::table::Loss;

/// A connection counts as idle after this long without a request.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// A connection counts as new for this long, and then as idle if it has never had a request.
const NEW_FOR: Duration = Duration::from_secs(1);

/// The use of one connection.
#[derive(Debug)]
pub(super) struct Activity {
    /// Each [`InUse`] holds one further reference.
    last_use: Arc<LastUse>,
    has_session: AtomicBool,
}

#[derive(Debug)]
struct LastUse {
    accepted: Instant,
    /// The milliseconds from `accepted` to the end of the last use, but at least 1; 0 if none.
    ended_ms: AtomicU64,
}

/// Marks a connection as in use until the value is dropped.
#[derive(Clone, Debug)]
pub struct InUse(Arc<LastUse>);

impl Activity {
    pub(super) fn new(accepted: Instant) -> Activity {
        let last_use = Arc::new(LastUse { accepted, ended_ms: AtomicU64::new(0) });
        Activity { last_use, has_session: AtomicBool::new(false) }
    }

    pub(super) fn accepted(&self) -> Instant {
        self.last_use.accepted
    }

    pub(super) fn begin_use(&self) -> InUse {
        InUse(Arc::clone(&self.last_use))
    }

    pub(super) fn set_has_session(&self, has_session: bool) {
        self.has_session.store(has_session, Ordering::Relaxed);
    }

    /// When the connection was last in use, which is `now` if it still is.
    pub(super) fn used_at(&self, now: Instant) -> Instant {
        if Arc::strong_count(&self.last_use) > 1 {
            return now;
        }
        self.accepted() + Duration::from_millis(self.last_use.ended_ms.load(Ordering::Relaxed))
    }

    pub(super) fn loss(&self, now: Instant) -> Loss {
        if self.has_session.load(Ordering::Relaxed) {
            return Loss::Session;
        }
        if now < self.accepted() + NEW_FOR {
            return Loss::Attempt;
        }
        let used_at = self.used_at(now);
        let is_idle = used_at == self.accepted() || now >= used_at + IDLE_AFTER;
        if is_idle { Loss::Nothing } else { Loss::Requests }
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let ended_ms = u64::try_from(self.0.accepted.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.0.ended_ms.store(ended_ms.max(1), Ordering::Relaxed);
    }
}
