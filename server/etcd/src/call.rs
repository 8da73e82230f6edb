//! The context of one remote procedure call, which is passed to the call's handler.

use std::net::SocketAddr;
use std::sync::Arc;

use etcd_api::ResponseHeader;
use http::{HeaderMap, HeaderValue};
use protocol::Error;
use service::auth::{AuthError, Identity};
use service::{Handle, Op, Retry, Service};

use crate::connection::Connection;
use crate::errors;
use crate::memory::Memory;
pub(crate) use crate::multiplexer::Reply;
use crate::options::Options;
use crate::status::Status;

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

    /// The client's address.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.connection.identities.address
    }

    /// The memory account of the call's connection.
    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.connection.memory
    }

    /// Whether the client has asked that the call fail while this node has no leader.
    pub(crate) fn requires_leader(&self) -> bool {
        self.requires_leader
    }

    /// Fails if the client requires a leader and this node is leaderless.
    pub(crate) fn check_leader(&self) -> Result<(), Status> {
        let lacks_leader = self.requires_leader && self.service().is_leaderless();
        if lacks_leader { Err(errors::NO_LEADER) } else { Ok(()) }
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

    /// The header of a response at this node's current revision.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.service().revision())
    }

    /// Executes an operation that has exactly one reply.
    pub(crate) async fn execute(&self, op: impl Into<Op>) -> Result<Reply, Status> {
        Ok(self.try_execute(op.into()).await?)
    }

    /// Like [`Call::execute`], for handlers that translate some errors themselves.
    pub(crate) async fn try_execute(&self, op: Op) -> Result<Reply, Error> {
        let attempt =
            || async { self.connection.execute(self.identity().await?, op.clone()).await };
        Retry::of(&op, self.requires_leader).run(self.service(), attempt).await
    }

    /// Opens a separate handle with the call's identity, for watch streams. In a new cluster, first
    /// waits for the history to begin.
    pub(crate) async fn open(&self) -> Result<Handle, Status> {
        self.service().wait_for_history().await;
        Ok(self.user().await?.connect(self.service()))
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
        let attempt = || async {
            match attempt().await {
                Err(AuthError::Service(error)) => Err(error),
                result => Ok(result),
            }
        };
        Ok(Retry::new(self.requires_leader).run(self.service(), attempt).await??)
    }

    /// Identifies the client of an operation.
    async fn user(&self) -> Result<Identity, Error> {
        let attempt = || async { Ok(self.identity().await?) };
        Retry::new(self.requires_leader).run(self.service(), attempt).await
    }
}
