//! The context of one remote procedure call, which is passed to the call's handler.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::ResponseHeader;
use protocol::Error;
use service::auth::{AuthError, Identity};
use service::jwt::JwtLogin;
use service::listener::InUse;
use service::{Handle, Op, Retry, Service};

use crate::connection::Connection;
use crate::errors;
use crate::memory::Memory;
pub(crate) use crate::multiplexer::Reply;
use crate::options::Options;
use crate::status::{Code, Status, quote};

/// The metadata of a call that affects how it is served. It has no `Debug` implementation, so that
/// the token cannot reach a log.
#[derive(Clone, Copy, Default)]
pub(crate) struct Metadata<'a> {
    /// The value of `token`, or else of `authorization`.
    pub(crate) token: Option<&'a [u8]>,
    /// The time after which the client no longer waits for the call.
    pub(crate) timeout: Option<Duration>,
    /// Whether the call must fail while this node has no leader.
    pub(crate) requires_leader: bool,
}

/// The connection, credentials and metadata of one call. A clone stays usable after the call and
/// its connection have ended.
#[derive(Clone)]
pub(crate) struct Call {
    connection: Arc<Connection>,
    /// The login token, without a `Bearer` prefix.
    token: Option<Bytes>,
    requires_leader: bool,
    _in_use: Option<InUse>,
}

impl<'a> Metadata<'a> {
    /// Collects the metadata from fields with lower-case names.
    pub(crate) fn parse(
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<Metadata<'a>, Status> {
        let (mut metadata, mut authorization) = (Metadata::default(), None);
        for (name, value) in fields {
            match name {
                b"token" => metadata.token = metadata.token.or(Some(value)),
                b"authorization" => authorization = authorization.or(Some(value)),
                b"grpc-timeout" => metadata.timeout = Some(parse_timeout(value)?),
                b"hasleader" => metadata.requires_leader = value == b"true",
                b"client-api-version" if str::from_utf8(value).is_err() => {
                    return Err(errors::INVALID_CLIENT_API_VERSION);
                }
                _ => {}
            }
        }
        Ok(Metadata { token: metadata.token.or(authorization), ..metadata })
    }
}

impl Call {
    /// Creates a call. The transport enforces the timeout in `metadata`.
    pub(crate) fn new(connection: Arc<Connection>, metadata: &Metadata<'_>) -> Call {
        let token = metadata.token.and_then(|header| connection.identities.token(header));
        let holder = connection.memory.holder();
        if holder.is_guest() {
            // A user's first request must not depend on the share for clients without a login.
            let claims = connection.identities.claims(token.as_deref());
            Identity::admit_to_budget(&connection.service, claims, holder);
        }
        let requires_leader = metadata.requires_leader;
        Call { _in_use: connection.begin_use(), connection, token, requires_leader }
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
        Some(self.connection.header(revision))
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
        Ok(self.connection.connect(&self.user().await?))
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
        let token = self.token.as_deref();
        self.connection.identities.identify(self.service(), token).await
    }

    /// Identifies the client by the token that it has just received, which upgrades its connection.
    pub(crate) async fn adopt_token(&self, token: &str) {
        // A failure is reported by the first call that carries the token.
        self.connection.identities.identify(self.service(), Some(token.as_bytes())).await.ok();
    }

    /// Returns the client's identity if the connection has verified it, and it is still current.
    pub(crate) fn verified_identity(&self) -> Option<Identity> {
        self.connection.identities.find(self.service(), self.token.as_deref())
    }

    /// Returns the login that the call's token stands for, if the token is a valid JWT.
    pub(crate) fn jwt(&self) -> Option<Arc<JwtLogin>> {
        self.connection.identities.claims(self.token.as_deref()).jwt(self.service())?.ok()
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

/// Parses a `grpc-timeout`: one to eight digits and a unit.
fn parse_timeout(text: &[u8]) -> Result<Duration, Status> {
    let malformed = || {
        let text = format!("malformed grpc-timeout: \"{}\"", quote(text));
        Status::new(Code::Internal, text)
    };
    let (unit, digits) = text.split_last().ok_or_else(malformed)?;
    if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed());
    }
    let count = digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    Ok(match unit {
        b'H' => Duration::from_hours(count),
        b'M' => Duration::from_mins(count),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return Err(malformed()),
    })
}
