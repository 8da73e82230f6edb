//! A client for the requests of backup, import and administration tools.

use std::fmt;
use std::time::Duration;

use protocol::{
    BulkRequest, BulkResponse, Certainty, ClientLoad, ErrorCode, Hello, LeaseStatus, Quota,
    QuotaScope, QuotaStatus,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::core::{
    HEDGE_AFTER_US, LEADER_SEARCH_US_MAX, LoginGrace, Micros, is_loopback_endpoint, is_permanent,
    rejects_client,
};
use crate::login::ReloadableLogin;
use crate::{ClientOptions, Connection, Error};

/// The time after which the first attempt is abandoned, so that one stalled node cannot use up the
/// whole timeout. Each attempt that times out doubles the time for the next one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends [`BulkRequest`]s to a cluster. Applications should use [`Client`](crate::Client), and
/// [`Client::pipeline`](crate::Client::pipeline) for bulk loading.
///
/// The client talks to one node at a time, which relays writes to the leader. All bulk requests are
/// idempotent, so the client repeats them on other nodes until the timeout of its options.
pub struct BulkClient {
    /// The `configured` endpoints, followed by the last leader that was not among them.
    endpoints: Vec<String>,
    configured: usize,
    options: ClientOptions,
    connection: Option<Connection>,
    /// The number of connection attempts, which selects the next endpoint.
    attempts: usize,
    login_grace: LoginGrace,
    /// The origin of the times in `login_grace`.
    created: Instant,
}

impl BulkClient {
    /// Creates a client for the nodes at `endpoints` (`host:port`). It connects lazily.
    pub fn new(endpoints: &[String], options: ClientOptions) -> BulkClient {
        let (configured, endpoints) = (endpoints.len(), endpoints.to_vec());
        let (login_grace, created) = (LoginGrace::default(), Instant::now());
        BulkClient {
            endpoints,
            configured,
            options,
            connection: None,
            attempts: 0,
            login_grace,
            created,
        }
    }

    /// Declares that another client has already logged in with the same credential. A refused JWT is
    /// then retried for a minute even on the first connection, which may fall into a rotation.
    #[must_use]
    pub fn after_login(mut self) -> BulkClient {
        self.login_grace.accept(self.options.login.as_ref());
        self
    }

    /// Returns the cluster's size limit for values, in bytes.
    pub async fn value_bytes_max(&mut self) -> Result<usize, Error> {
        self.call_all(&[]).await?;
        let connection = self.connection.as_ref().expect("a successful call keeps its connection");
        Ok(connection.welcome().limits.value_bytes_max as usize)
    }

    /// Lists all leases, including ended leases to which a readable revision may refer.
    pub async fn leases(&mut self) -> Result<Vec<LeaseStatus>, Error> {
        self.leases_from(0).await
    }

    /// Like [`BulkClient::leases`], but omits the leases whose session is below `first_session`.
    pub async fn leases_from(&mut self, first_session: u64) -> Result<Vec<LeaseStatus>, Error> {
        let mut all: Vec<LeaseStatus> = Vec::new();
        loop {
            let first_session = all.last().map_or(first_session, |last| last.session + 1);
            match self.call_all(&[BulkRequest::Leases { first_session, limit: 0 }]).await?.pop() {
                Some(BulkResponse::Leases { leases, more }) => {
                    all.extend(leases);
                    if !more {
                        return Ok(all);
                    }
                }
                other => return Err(unexpected(other.as_ref())),
            }
        }
    }

    /// Creates a quota, or replaces both limits of its scope's quota. Needs an administrator.
    ///
    /// ```no_run
    /// # use holdfast_client::{BulkClient, ClientOptions, Error, Quota, QuotaScope};
    /// # async fn example() -> Result<(), Error> {
    /// let mut admin = BulkClient::new(&["127.0.0.1:7400".to_owned()], ClientOptions::default());
    /// let scope = QuotaScope::Prefix("tenant/".into());
    /// admin.set_quota(Quota { scope, keys_max: Some(10_000), bytes_max: None }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_quota(&mut self, quota: Quota) -> Result<(), Error> {
        self.call_all(&[BulkRequest::SetQuota(quota)]).await.map(drop)
    }

    /// Removes the quota of `scope` if it has one. Needs an administrator.
    pub async fn remove_quota(&mut self, scope: QuotaScope) -> Result<(), Error> {
        self.call_all(&[BulkRequest::RemoveQuota(scope)]).await.map(drop)
    }

    /// Lists the quotas with their usage. Needs an administrator.
    pub async fn quotas(&mut self) -> Result<Vec<QuotaStatus>, Error> {
        match self.call_all(&[BulkRequest::Quotas]).await?.pop() {
            Some(BulkResponse::Quotas(quotas)) => Ok(quotas),
            other => Err(unexpected(other.as_ref())),
        }
    }

    /// Lists the `limit` heaviest connections of one node by each of recent requests, recent bytes
    /// and memory. Needs an administrator.
    ///
    /// The call makes one attempt, at the first endpoint.
    pub async fn clients(&mut self, limit: u32) -> Result<Vec<ClientLoad>, Error> {
        if self.attempts != 1 || self.connection.is_none() {
            (self.attempts, self.connection) = (0, None);
        }
        let (requests, time) = ([BulkRequest::Clients { limit }], self.options.timeout);
        match timeout(time, self.attempt(&requests)).await.map_err(|_| no_response())??.pop() {
            Some(BulkResponse::Clients(clients)) => Ok(clients),
            other => Err(unexpected(other.as_ref())),
        }
    }

    /// Sends `requests` concurrently, and returns their responses in the same order. If one request
    /// fails, the others may have taken effect.
    pub async fn call_all(&mut self, requests: &[BulkRequest]) -> Result<Vec<BulkResponse>, Error> {
        let started = Instant::now();
        let (limit, mut attempt_timeout) = (self.options.call_timeout().limit(), ATTEMPT_TIMEOUT);
        loop {
            let was_logged_in = self.connection.is_some();
            let attempt = timeout(attempt_timeout.min(limit), self.attempt(requests)).await;
            // Only a slow attempt may extend the default timeout.
            let is_late =
                started.elapsed() >= if attempt.is_ok() { self.options.timeout } else { limit };
            if attempt.is_err() {
                attempt_timeout = attempt_timeout.saturating_mul(2);
            }
            let error = match attempt {
                Ok(Ok(responses)) => return Ok(responses),
                Ok(Err(error)) => error,
                Err(_) => no_response(),
            };
            // Rotating a secret ends the logins that used it. A new connection uses the new secret.
            let is_logged_out = was_logged_in && error.code() == ErrorCode::Unauthenticated;
            let may_retry = is_logged_out || is_transient(&error);
            if !may_retry || is_late {
                return Err(error);
            }
            sleep(Duration::from_micros(LEADER_SEARCH_US_MAX)).await;
        }
    }

    /// Sends `requests` once. The connection is kept only if all of them succeed.
    async fn attempt(&mut self, requests: &[BulkRequest]) -> Result<Vec<BulkResponse>, Error> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let responses = connection.call_bulk(requests).await?;
        self.connection = Some(connection);
        Ok(responses)
    }

    async fn connect(&mut self) -> Result<Connection, Error> {
        let index = self.attempts.checked_rem(self.endpoints.len()).ok_or(Error::NoEndpoints)?;
        self.attempts += 1;
        self.reload_login().await;
        let ClientOptions { name, cluster_id, tls, login, .. } = &self.options;
        let (addr, hello) =
            (&self.endpoints[index], Hello { cluster_id: *cluster_id, ..Hello::new(name.clone()) });
        // Log in only over TLS or loopback, so that no password or token leaves this machine
        // unencrypted.
        let login = login.as_ref().filter(|_| tls.is_some() || is_loopback_endpoint(addr));
        let dial = || {
            let (addr, hello, tls, login) =
                (addr.clone(), hello.clone(), tls.clone(), login.cloned());
            async move { Connection::log_in(&addr, &hello, tls.as_ref(), login.as_ref()).await }
        };
        let may_be_balancer = self.configured == 1 && index == 0;
        let mut result = if may_be_balancer { race(dial).await } else { dial().await };
        if let Err(Error::Refused(refusal)) = &mut result {
            let now = Micros(u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX));
            self.login_grace.review(now, refusal);
        }
        let connection = result?;
        self.login_grace.accept(login);
        if let Some(leader) = &connection.welcome().leader
            && !self.endpoints.contains(&leader.addr)
        {
            self.endpoints.truncate(self.configured);
            self.endpoints.push(leader.addr.clone());
        }
        Ok(connection)
    }

    /// Rereads the secret from the login file. Keeps the previous secret if the read fails.
    async fn reload_login(&mut self) {
        let ClientOptions { login, login_file, .. } = &mut self.options;
        if let Some((current, file)) = login.clone().zip(login_file.clone())
            && let Some(reloaded) = (ReloadableLogin { login: current, file }).read().await
        {
            *login = Some(reloaded);
        }
    }
}

impl fmt::Debug for BulkClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BulkClient").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// Starts further attempts to connect while the first is unanswered, because a load balancer may
/// have chosen a dead node. The first handshake wins.
async fn race<F>(dial: impl Fn() -> F) -> Result<Connection, Error>
where
    F: Future<Output = Result<Connection, Error>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    let (first, mut delay) = (attempts.spawn(dial()).id(), Duration::from_micros(HEDGE_AFTER_US));
    loop {
        match timeout(delay, attempts.join_next_with_id()).await {
            // The first attempt may be slow, but still succeed.
            Ok(Some(Ok((id, Err(error))))) if id != first && !rejects_client(error.code()) => {}
            Ok(Some(Ok((_, result)))) => return result,
            Ok(Some(Err(_)) | None) => return Err(Error::Closed { certainty: Certainty::NotDone }),
            Err(_) => {
                attempts.spawn(dial());
                delay = delay.saturating_mul(2);
            }
        }
    }
}

fn no_response() -> Error {
    let problem = "the node did not respond".to_owned();
    Error::Timeout { certainty: Certainty::Unknown, problem }
}

fn unexpected(response: Option<&BulkResponse>) -> Error {
    let kind = response.map_or(0, BulkResponse::kind);
    Error::UnexpectedReply { problem: format!("a message of type {kind:#04x}") }
}

/// Returns whether a later attempt, possibly on another node, may succeed.
fn is_transient(error: &Error) -> bool {
    // A new cluster of 0.1.6 raises its feature level once all members have connected.
    !is_permanent(error.code()) || error.code() == ErrorCode::UpgradePending
}
