//! Decides whether a node retries a failed request on behalf of its client, without I/O.
//!
//! etcd holds requests during an election, and etcd's clients do not retry writes. The etcd API and
//! the administrative operations therefore retry an operation that certainly had no effect.

use std::time::Duration;

use protocol::{Certainty, Error, ErrorCode};
use raft::Micros;
use replica::Availability;
use tokio::time::{Instant, sleep};

use crate::op::Op;
use crate::service::Service;

/// How long a request is retried, before the [extension](Service::extend) for slow disks and links.
/// This is etcd's default request timeout.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
const INTERVAL_US: u64 = 20_000;
/// How long a stream that requires a leader stays open on a leaderless node. Together with the time
/// until a node is leaderless, this is at least etcd's default of 3 s.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// The retries of one request.
#[derive(Debug)]
pub struct Retry {
    requires_leader: bool,
    /// The time of the first failure.
    since: Option<Micros>,
    /// The zero of the clock that [`Retry::wait`] uses.
    epoch: Option<Instant>,
}

impl Retry {
    /// Begins a request. If it `requires_leader`, it is not retried on a leaderless node. A short
    /// election does not fail it: an election starts as soon as the leader's process exits, which is
    /// also when that node's clients reconnect.
    pub fn new(requires_leader: bool) -> Retry {
        Retry { requires_leader, since: None, epoch: None }
    }

    /// Handles an attempt that failed at `now`. Returns the delay before the next attempt, or the
    /// error for the client.
    pub fn after(&mut self, service: &Service, error: Error, now: Micros) -> Result<Micros, Error> {
        let elapsed = Duration::from_micros(now.0 - self.since.get_or_insert(now).0);
        let has_time = elapsed < service.extend(REQUEST_TIMEOUT);
        if let Some(delay) = overload_delay(&error).filter(|_| has_time) {
            return Ok(delay);
        }
        let lacks_leader =
            self.requires_leader && service.availability() == Availability::Leaderless;
        if !is_transient(&error) || lacks_leader {
            Err(error)
        } else if has_time {
            Ok(Micros(INTERVAL_US))
        } else if error.code == ErrorCode::UpgradePending {
            Err(error)
        } else {
            Err(Error { code: ErrorCode::Timeout, ..error })
        }
    }

    /// Like [`Retry::after`], but reads the clock and sleeps until the next attempt is due.
    pub async fn wait(&mut self, service: &Service, error: Error) -> Result<(), Error> {
        let elapsed = self.epoch.get_or_insert_with(Instant::now).elapsed();
        let now = Micros(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX));
        let delay = self.after(service, error, now)?;
        // Box the timer, so that it does not enlarge the future of every call.
        Box::pin(sleep(Duration::from_micros(delay.0))).await;
        Ok(())
    }
}

impl Service {
    /// Rejects an etcd write or watch with a transient error until this node has history, because no
    /// watch could see an earlier write. A new cluster's leader enables the history once all members
    /// are connected.
    pub fn check_history(&self, op: &Op) -> Result<(), Error> {
        let is_write = matches!(op, Op::Kv(op) if op.read_consistency().is_none());
        if is_write || matches!(op, Op::Watch(..)) { self.require_history() } else { Ok(()) }
    }

    /// Fails with a transient error until this node has history; see [`Service::check_history`].
    pub fn require_history(&self) -> Result<(), Error> {
        if self.has_history() {
            return Ok(());
        }
        let code = match self.availability() {
            Availability::Stopping => return Err(Availability::Stopping.error()),
            Availability::Leaderless => ErrorCode::Unavailable,
            _ if self.has_leader() => ErrorCode::UpgradePending,
            Availability::Serving
            | Availability::Restoring
            | Availability::Starting
            | Availability::Behind => ErrorCode::Unavailable,
        };
        let message = "this node has no history yet: it is catching up, or a member is not \
            running or not upgraded";
        Err(Error::not_done(code, message))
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
/// leader or raised its feature level.
pub(crate) fn is_transient(error: &Error) -> bool {
    use ErrorCode::{LeadershipLost, NotLeader, Unavailable, UpgradePending};
    error.certainty == Certainty::NotDone
        && matches!(error.code, NotLeader | Unavailable | LeadershipLost | UpgradePending)
        && !Availability::Behind.is_cause_of(error)
        && !Availability::Restoring.is_cause_of(error)
}

/// The delay after which the service expects to accept an operation that it has shed. The native
/// client library waits for this delay itself, but etcd's clients would report a failure.
fn overload_delay(error: &Error) -> Option<Micros> {
    let was_shed =
        (error.code, error.certainty) == (ErrorCode::TooManyRequests, Certainty::NotDone);
    error.retry_after_ms.filter(|_| was_shed).map(|ms| Micros(u64::from(ms) * 1_000))
}
