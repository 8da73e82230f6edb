//! Decides whether a node retries a failed request on behalf of its client, without I/O.
//!
//! etcd holds requests during an election, and etcd's clients do not retry writes. The etcd API and
//! the administrative operations therefore retry an operation that certainly had no effect.

use std::time::Duration;

use protocol::{Certainty, Consistency, Error, ErrorCode};
use raft::Micros;
use replica::Availability;
use state::RevisionError;
use tokio::time::{Instant, sleep};

use crate::api::lease::LeaseOp;
use crate::api::op::Op;
use crate::read::revision_error;
use crate::service::Service;

/// How long a request is retried, before the [extension](Service::extend) for slow disks and links.
/// This is etcd's default request timeout.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// The pause before the node tries again for a client, or checks again whether an election, a start
/// or a membership change is complete.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a stream that requires a leader stays open on a leaderless node. Together with the time
/// until a node is leaderless, this is at least etcd's default of 3 s.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// The retries of one request.
#[derive(Debug)]
pub struct Retry {
    requires_leader: bool,
    /// Whether the request may still be repeated after an attempt with an unknown outcome.
    is_idempotent: bool,
    /// Whether the request is a read that the staleness bound applies to.
    is_stale_read: bool,
    /// The time of the first failure.
    since: Option<Micros>,
}

impl Retry {
    /// Begins a request. If it `requires_leader`, it is not retried on a leaderless node. A short
    /// election does not fail it: an election starts as soon as the leader's process exits, which is
    /// also when that node's clients reconnect.
    pub fn new(requires_leader: bool) -> Retry {
        Retry { requires_leader, is_idempotent: false, is_stale_read: false, since: None }
    }

    /// Like [`Retry::new`], but repeats a renewal or a query of a lease once even if its outcome is
    /// unknown, so that the loss of a leader does not end a keep-alive stream. Does not retry
    /// a stale read beyond the staleness bound, so that its client turns to another node.
    pub fn of(op: &Op, requires_leader: bool) -> Retry {
        let is_idempotent =
            matches!(op, Op::Lease(LeaseOp::KeepAlive { .. } | LeaseOp::TimeToLive { .. }));
        let is_stale_read =
            matches!(op, Op::Kv(op) if op.read_consistency() == Some(Consistency::Stale));
        Retry { is_idempotent, is_stale_read, ..Retry::new(requires_leader) }
    }

    /// Handles an attempt that failed at `now`. Returns the delay before the next attempt, or the
    /// error for the client.
    pub fn after(&mut self, service: &Service, error: Error, now: Micros) -> Result<Micros, Error> {
        if error.certainty == Certainty::Unknown && self.is_idempotent {
            *self = Retry::new(self.requires_leader);
            return Ok(Micros(0));
        }
        let elapsed = Duration::from_micros(now.0 - self.since.get_or_insert(now).0);
        let has_time = elapsed < service.extend(REQUEST_TIMEOUT);
        if let Some(delay) = overload_delay(&error).filter(|_| has_time) {
            return Ok(delay);
        }
        if !is_transient(service, &error) || self.is_stale_read && service.is_too_stale() {
            Err(error)
        } else if self.requires_leader && service.is_leaderless() {
            Err(service.final_error(error))
        } else if has_time {
            Ok(micros(RETRY_INTERVAL))
        } else if error.code == ErrorCode::UpgradePending {
            Err(error)
        } else {
            Err(Error { code: ErrorCode::Timeout, ..error })
        }
    }

    /// Handles a failed first attempt for a caller that leaves all further attempts to
    /// [`Retry::run`]. Returns the error for the client if there must be no second attempt.
    pub fn permits_second(mut self, service: &Service, error: Error) -> Result<(), Error> {
        self.after(service, error, Micros(0)).map(drop)
    }

    /// Runs `attempt` until it succeeds, or until [`Retry::after`] returns an error.
    pub async fn run<T, F>(mut self, service: &Service, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut epoch = None;
        loop {
            let error = match attempt().await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let now = micros(epoch.get_or_insert_with(Instant::now).elapsed());
            let delay = self.after(service, error, now)?;
            // Box the timer, so that it does not enlarge the future of every call.
            Box::pin(sleep(Duration::from_micros(delay.0))).await;
        }
    }
}

impl Service {
    /// Waits until this node has history, for as long as a request is retried. If the history does
    /// not begin in time, the watch that needs it reports that.
    pub async fn wait_for_history(&self) {
        let check = || async {
            self.has_history()
                .then_some(())
                .ok_or_else(|| revision_error(&RevisionError::NoHistory))
        };
        Retry::new(false).run(self, check).await.ok();
    }

    /// Whether requests that require a leader must fail.
    pub fn is_leaderless(&self) -> bool {
        self.availability() == Availability::Leaderless
    }

    /// Whether this node's state may be older than the staleness bound, so that stale reads fail.
    pub fn is_too_stale(&self) -> bool {
        self.check_staleness().is_err()
    }

    /// Returns the error for a request that is not retried any more. The code `Unavailable` has
    /// many causes, so a transient error becomes `NotLeader` if this node lacks a leader.
    pub(crate) fn final_error(&self, error: Error) -> Error {
        let lacks_leader = !self.has_leader() || self.is_leaderless();
        if lacks_leader && error.code == ErrorCode::Unavailable && is_transient(self, &error) {
            return Error { code: ErrorCode::NotLeader, ..error };
        }
        error
    }

    /// Waits until this node has been leaderless for so long that streams that require a leader must
    /// end.
    pub async fn leader_lost(&self) {
        let mut changes = self.availability_changes();
        while changes.wait_for(|it| it.availability == Availability::Leaderless).await.is_ok() {
            let ended = changes.wait_for(|it| it.availability != Availability::Leaderless);
            if tokio::time::timeout(LEADERLESS_MAX, ended).await.is_err() {
                break;
            }
        }
    }
}

/// Whether an operation had no effect, and may succeed on this node once the cluster has elected a
/// leader or raised its feature level. A node that is behind or restoring has a longer wait.
pub(crate) fn is_transient(service: &Service, error: &Error) -> bool {
    use ErrorCode::{LeadershipLost, NotLeader, Unavailable, UpgradePending};
    let is_lasting = || {
        matches!(service.availability(), Availability::Behind | Availability::Restoring)
            && service.has_leader()
            && error.retry_after_ms.is_none()
    };
    error.certainty == Certainty::NotDone
        && (matches!(error.code, NotLeader | LeadershipLost | UpgradePending)
            || error.code == Unavailable && !is_lasting())
}

fn micros(duration: Duration) -> Micros {
    Micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

/// The delay after which the service expects to accept an operation that it has shed. The native
/// client library waits for this delay itself, but etcd's clients would report a failure.
fn overload_delay(error: &Error) -> Option<Micros> {
    let was_shed =
        (error.code, error.certainty) == (ErrorCode::TooManyRequests, Certainty::NotDone);
    error.retry_after_ms.filter(|_| was_shed).map(|ms| Micros(u64::from(ms) * 1_000))
}
