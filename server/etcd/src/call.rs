//! The context of one remote procedure call, which is passed to the call's handler.

use std::sync::Arc;
use std::time::Duration;

use etcd_api::ResponseHeader;
use http::{HeaderMap, HeaderValue};
use protocol::{Certainty, Error, ErrorCode};
use service::auth::{AuthError, Identity};
use service::{Handle, Op, Order, Service};
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::errors;
use crate::memory::Memory;
pub(crate) use crate::multiplexer::Reply;
use crate::options::Options;
use crate::status::Status;

/// How long an operation is retried while the cluster has no leader or is overloaded. This is
/// etcd's default request timeout.
const RETRY_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The connection, credentials and metadata of one call. A clone stays usable after the call and
/// its connection have ended.
#[derive(Clone)]
pub(crate) struct Call {
    connection: Arc<Connection>,
    /// The value of the `token` or `authorization` header.
    token: Option<HeaderValue>,
    requires_leader: bool,
}

impl Call {
    /// Creates a call from its gRPC metadata or HTTP headers.
    pub(crate) fn new(connection: Arc<Connection>, headers: &HeaderMap) -> Result<Call, Status> {
        let mut call = Call { connection, token: None, requires_leader: false };
        // A call has few headers, so one pass is cheaper than a hash lookup for each name.
        for (name, value) in headers {
            match name.as_str() {
                "token" => call.token = Some(value.clone()),
                "authorization" if call.token.is_none() => call.token = Some(value.clone()),
                "hasleader" | "grpc-metadata-hasleader" => call.requires_leader = value == "true",
                "client-api-version" if str::from_utf8(value.as_bytes()).is_err() => {
                    return Err(errors::INVALID_CLIENT_API_VERSION);
                }
                _ => {}
            }
        }
        Ok(call)
    }

    pub(crate) fn service(&self) -> &Arc<Service> {
        &self.connection.service
    }

    pub(crate) fn options(&self) -> &Options {
        &self.connection.options
    }

    /// The memory account of the call's connection.
    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.connection.memory
    }

    /// Whether the client has asked that the call fail while this node has no leader.
    pub(crate) fn requires_leader(&self) -> bool {
        self.requires_leader
    }

    /// Fails if the client requires a leader and this node is [leaderless](Service::is_leaderless).
    pub(crate) fn check_leader(&self) -> Result<(), Status> {
        if self.lacks_required_leader() { Err(errors::NO_LEADER) } else { Ok(()) }
    }

    /// The header of a response at `revision`.
    #[expect(clippy::unnecessary_wraps, reason = "every response has the header as an `Option`")]
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.connection.cluster_id,
            member_id: self.connection.member_id,
            revision: revision.cast_signed(),
            raft_term: self.service().term(),
        })
    }

    /// Executes an operation that has exactly one reply.
    pub(crate) async fn execute(&self, op: impl Into<Op>) -> Result<Reply, Status> {
        Ok(self.execute_op(op.into()).await?)
    }

    /// Like [`Call::execute`], for handlers that translate some errors themselves.
    pub(crate) async fn try_execute(&self, op: impl Into<Op>) -> Result<Reply, Error> {
        self.execute_op(op.into()).await
    }

    /// Opens a separate handle with the call's identity, for watch streams. In a new cluster, first
    /// waits for the history to begin.
    pub(crate) async fn open(&self) -> Result<Handle, Status> {
        let mut deadline = None;
        let service = self.service();
        while !service.has_history() && !service.is_stopping() && has_time(&mut deadline) {
            sleep(RETRY_INTERVAL).await;
        }
        Ok(self.user().await?.connect(service, Order::Any))
    }

    /// Fails unless the client is a user, or authentication is disabled. Renews the call's token.
    pub(crate) async fn require_user(&self) -> Result<(), Status> {
        Ok(self.user().await.map(drop)?)
    }

    /// Fails unless the client is an administrator, or authentication is disabled.
    pub(crate) async fn require_admin(&self) -> Result<(), Status> {
        self.retry_auth(|| async { self.identity().await?.require_admin(self.service()).await })
            .await
    }

    /// Identifies the client from its token or certificate, without retrying.
    pub(crate) async fn identity(&self) -> Result<Identity, AuthError> {
        let token = self.token.as_ref().map(HeaderValue::as_bytes);
        self.connection.identities.identify(self.service(), token).await
    }

    /// Runs a request to [`service::auth`], with the same retries as [`Call::execute`].
    pub(crate) async fn retry_auth<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, AuthError>>,
    {
        let mut deadline = None;
        loop {
            let error = match attempt().await {
                Err(AuthError::Service(error)) => error,
                result => return Ok(result?),
            };
            self.await_retry(error, &mut deadline).await?;
        }
    }

    async fn execute_op(&self, op: Op) -> Result<Reply, Error> {
        let mut deadline = None;
        loop {
            let error = match self.connection.execute(self.user().await?, op.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match overload_delay(&error) {
                Some(delay) if has_time(&mut deadline) => Box::pin(sleep(delay)).await,
                _ => self.await_retry(error, &mut deadline).await?,
            }
        }
    }

    /// Identifies the client of an operation.
    async fn user(&self) -> Result<Identity, Error> {
        let mut deadline = None;
        loop {
            let error = match self.identity().await {
                Ok(identity) => return Ok(identity),
                Err(error) => error.into(),
            };
            self.await_retry(error, &mut deadline).await?;
        }
    }

    /// Waits before the next attempt, or returns the error if the operation must not be retried.
    /// The first failure sets `deadline`.
    ///
    /// etcd holds requests during an election, and etcd's clients do not retry writes. A call
    /// therefore retries an operation that certainly had no effect.
    async fn await_retry(&self, error: Error, deadline: &mut Option<Instant>) -> Result<(), Error> {
        if !is_transient(&error) || self.lacks_required_leader() {
            return Err(error);
        }
        if !has_time(deadline) {
            let is_leaderless = error.code != ErrorCode::UpgradePending;
            let code = if is_leaderless { ErrorCode::Timeout } else { error.code };
            return Err(Error { code, ..error });
        }
        Box::pin(sleep(RETRY_INTERVAL)).await;
        Ok(())
    }

    /// Whether the call must fail with `no leader`, which ends the watches of etcd's Go client. A
    /// short election must not cause that error: it starts as soon as the leader's process exits,
    /// which is also when that node's clients reconnect.
    fn lacks_required_leader(&self) -> bool {
        self.requires_leader && self.service().is_leaderless()
    }
}

/// Returns whether `deadline` is in the future. An unset `deadline` is first set to
/// [`RETRY_TIMEOUT`] from now.
fn has_time(deadline: &mut Option<Instant>) -> bool {
    let now = Instant::now();
    now < *deadline.get_or_insert(now + RETRY_TIMEOUT)
}

/// The delay after which the service expects to accept an operation that it has shed. The native
/// client library waits for this delay itself, but etcd's clients would report a failure.
fn overload_delay(error: &Error) -> Option<Duration> {
    let was_shed =
        (error.code, error.certainty) == (ErrorCode::TooManyRequests, Certainty::NotDone);
    error.retry_after_ms.filter(|_| was_shed).map(|ms| Duration::from_millis(ms.into()))
}

/// Whether an operation had no effect, and may succeed once the cluster has elected a leader or
/// raised its feature level.
fn is_transient(error: &Error) -> bool {
    use ErrorCode::{LeadershipLost, NotLeader, Unavailable, UpgradePending};
    error.certainty == Certainty::NotDone
        && matches!(error.code, NotLeader | Unavailable | LeadershipLost | UpgradePending)
}
