//! What front ends and probes may ask about the node's availability, and the deadlines that follow
//! the latency of its disks and links. The replica computes both.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::Error;
use replica::{Availability, AvailabilityReport, ELECTION_FLUSHES};
use state::State;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::staleness::too_stale;
use crate::service::Service;

/// How often a wait that has passed its basic limit checks whether it is still extended.
const EXTENSION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Service {
    /// What this node can do for its clients.
    pub fn availability(&self) -> Availability {
        self.clients.availability.borrow().availability
    }

    /// Returns a receiver of the changes of [`Service::availability`].
    pub fn availability_changes(&self) -> watch::Receiver<AvailabilityReport> {
        self.clients.availability.subscribe()
    }

    /// Waits until the node is [`Availability::Stopping`]. A shutdown ends watches only after that.
    pub fn stopping(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.availability_changes();
        async move { drop(changes.wait_for(|it| it.availability == Availability::Stopping).await) }
    }

    /// Waits until this node is behind or partitioned, so that clients that wait for a lock or for
    /// leadership should continue at another node. Returns the error for them.
    pub fn fallen_behind(&self) -> impl Future<Output = Error> + use<> {
        let mut changes = self.availability_changes();
        async move {
            let is_behind = |it: &AvailabilityReport| {
                it.availability == Availability::Behind || it.is_partitioned
            };
            if changes.wait_for(is_behind).await.is_err() {
                std::future::pending::<()>().await;
            }
            Availability::Behind.error()
        }
    }

    /// Whether this node keeps the history that watches need. A new cluster starts to keep it just
    /// after its first election.
    pub fn has_history(&self) -> bool {
        if self.has_history.load(Ordering::Relaxed) {
            return true;
        }
        let has_history = self.replica.read_state().retained().is_some();
        self.has_history.fetch_or(has_history, Ordering::Relaxed) || has_history
    }

    /// Extends a time limit that suits fast disks and links by what an election would take at the
    /// observed delays. A leaderless node has already waited that long, and its last observations
    /// may be arbitrarily old, so it extends nothing.
    pub fn extend(&self, limit: Duration) -> Duration {
        if self.availability() == Availability::Leaderless {
            return limit;
        }
        limit + Duration::from_micros(self.replica.signals.timing().allowance_us(ELECTION_FLUSHES))
    }

    /// Awaits `future` for at most the [extended](Service::extend) `limit`. The extension may grow
    /// or end during the wait.
    pub async fn timeout<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        let (start, mut future) = (Instant::now(), pin!(future));
        let mut check_at = start + limit;
        loop {
            let output = timeout_at(check_at, &mut future).await.ok();
            if output.is_some() || start.elapsed() >= self.extend(limit) {
                return output;
            }
            check_at = Instant::now() + EXTENSION_CHECK_INTERVAL;
        }
    }

    /// Fails if the state may be older than the staleness bound. Call this before locking the state
    /// or while holding the lock, because a state that was read earlier may predate the deadline.
    #[inline]
    pub(crate) fn check_staleness(&self) -> Result<(), Error> {
        let fresh_until = self.replica.signals.fresh_until.load(Ordering::Acquire);
        if fresh_until == u64::MAX || self.is_sole_voter() || (self.clock)().0 < fresh_until {
            return Ok(());
        }
        Err(too_stale())
    }

    /// Whether `state` has everything that this node had applied before it started. Until then, it
    /// may lack keys, users and sessions.
    #[inline]
    pub(crate) fn is_known(&self, state: &State) -> bool {
        state.applied_index() >= self.replica.signals.known_from.load(Ordering::SeqCst)
    }

    /// Whether the users, permissions, tokens and ACLs in `state` are at least as new as any that
    /// this node has enforced. This holds for every [known](Service::is_known) state.
    pub(crate) fn may_decide_access(&self, state: &State) -> bool {
        state.applied_index() >= self.replica.signals.decides_from.load(Ordering::SeqCst)
    }
}
