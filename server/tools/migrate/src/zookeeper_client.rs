//! A read-only client for ZooKeeper's protocol, with only the requests that an import needs.
//!
//! The client uses one server at a time. After a transient failure it opens a new session on the
//! next server, which accepts the client only if it has every change that the client has seen.

use std::collections::BTreeSet;
use std::time::Duration;

use backup::RETRY_TIMEOUT;
use bytes::Bytes;
use ctl::outcome::{Exit, Failure};
use ctl::timing::POLL_INTERVAL;
use tokio::time::{Instant, sleep};

use self::args::Settings;
pub(crate) use self::args::ZooKeeperArgs;
use self::connection::{Connection, ConnectionError};
use self::message::Listings;
pub(crate) use self::message::{Children, Read, Reply};

mod args;
mod connection;
mod message;

/// The number of consecutive failures after which the client stops asking for a watch.
const WATCH_ATTEMPTS: u32 = 3;
/// The number of znodes in one multi-read.
const MULTI_ZNODES: usize = 128;
/// The longest path in a multi-read, which keeps the request far below ZooKeeper's default limit.
const MULTI_PATH_BYTES_MAX: usize = 1 << 10;

pub(crate) struct ZooKeeperClient {
    settings: Settings,
    connection: Option<Connection>,
    /// The number of failed attempts, which selects the server.
    failures: usize,
    /// The highest zxid in any reply.
    zxid: u64,
    has_succeeded: bool,
    /// The number of further attempts to set a recursive watch, which releases before 3.6 reject.
    watch_attempts: u32,
}

impl ZooKeeperClient {
    /// Creates a client without connecting. `timeout` limits each attempt to connect.
    pub(crate) fn new(args: &ZooKeeperArgs, timeout: Duration) -> Result<ZooKeeperClient, Failure> {
        let settings = args.settings(timeout)?;
        Ok(ZooKeeperClient {
            settings,
            connection: None,
            failures: 0,
            zxid: 0,
            has_succeeded: false,
            watch_attempts: WATCH_ATTEMPTS,
        })
    }

    /// The highest zxid that the ensemble has reported.
    pub(crate) fn zxid(&self) -> u64 {
        self.zxid
    }

    /// Waits until the server has caught up with the ensemble's leader.
    pub(crate) async fn sync(&mut self) -> Result<(), Failure> {
        self.read_all::<message::Synced>(&[Bytes::from_static(znode::path::ROOT)]).await.map(drop)
    }

    pub(crate) fn can_watch(&self) -> bool {
        self.watch_attempts > 0
    }

    /// Starts to collect the paths of the znodes that are created, written or deleted. A failure
    /// shows in [`ZooKeeperClient::take_events`].
    pub(crate) async fn watch_tree(&mut self) {
        if !self.can_watch() {
            return;
        }
        let Some(mut connection) = self.connection.take() else { return };
        match connection.watch_tree().await {
            Ok(()) => (self.connection, self.watch_attempts) = (Some(connection), WATCH_ATTEMPTS),
            Err(error) if error.is_transient() => self.watch_attempts -= 1,
            Err(_) => self.watch_attempts = 0,
        }
    }

    /// Returns the paths of all acknowledged changes since the last call of this method or of
    /// [`ZooKeeperClient::watch_tree`]. Returns `None` if no watch has covered that whole time.
    pub(crate) async fn take_events(&mut self) -> Result<Option<BTreeSet<Bytes>>, Failure> {
        // A server sends the event of a change before any reply that follows the change.
        self.sync().await?;
        Ok(self.connection.as_mut().and_then(Connection::take_events))
    }

    /// Lists the children of each of the `paths`. A server's time goes into requests, not into
    /// znodes, so the znodes for which `has_little_data` returns `true` share multi-reads.
    pub(crate) async fn list_all(
        &mut self,
        paths: &[Bytes],
        has_little_data: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Reply<Children>>, Failure> {
        // Multi-reads came in the same release as recursive watches.
        let has_multi = self.connection.as_ref().is_some_and(Connection::is_watching);
        let is_shared =
            |path: &Bytes| has_multi && path.len() <= MULTI_PATH_BYTES_MAX && has_little_data(path);
        let choices: Vec<bool> = paths.iter().map(is_shared).collect();
        let select = |choice: bool| -> Vec<Bytes> {
            let chosen = paths.iter().zip(&choices).filter(|(_, it)| **it == choice);
            chosen.map(|(path, _)| path.clone()).collect()
        };
        let selected = select(true);
        let batches: Vec<_> = selected.chunks(MULTI_ZNODES).collect();
        let mut shared = Vec::new();
        for reply in self.retry(&batches).await? {
            if let Reply::Found(Listings(listings)) = reply {
                shared.extend(listings);
            }
        }
        let mut single = self.read_all::<Children>(&select(false)).await?.into_iter();
        let mut shared = shared.into_iter();
        let next = |is_shared: &bool| if *is_shared { shared.next() } else { single.next() };
        let listings: Option<Vec<_>> = choices.iter().map(next).collect();
        listings.ok_or_else(|| Failure::failed("ZooKeeper's reply to a multi-read is incomplete"))
    }

    /// Sends the read `R` for each of the `paths`, and returns the replies in the same order.
    pub(crate) async fn read_all<R: Read>(
        &mut self,
        paths: &[Bytes],
    ) -> Result<Vec<Reply<R>>, Failure> {
        self.retry(paths).await
    }

    /// Sends the read `R` for each of the `subjects`, and repeats that after transient failures.
    async fn retry<S, R: Read<S>>(&mut self, subjects: &[S]) -> Result<Vec<Reply<R>>, Failure> {
        let started = Instant::now();
        loop {
            let error = match self.attempt(subjects).await {
                Ok(replies) => return Ok(replies),
                Err(error) => error,
            };
            let message = format!("ZooKeeper at {}: {error}", self.settings.server(self.failures));
            if !error.is_transient() {
                return Err(Failure::failed(message));
            }
            self.failures += 1;
            // Report a wrong address at once, but let a running import survive a leader election.
            let may_retry = if self.has_succeeded {
                started.elapsed() < RETRY_TIMEOUT
            } else {
                self.failures < self.settings.servers.len()
            };
            if !may_retry {
                return Err(Failure::new(Exit::Unavailable, message));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Closes the session. A failure is ignored, because the session then expires.
    pub(crate) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close().await.ok();
        }
    }

    /// Sends the reads once. The connection is kept only if that succeeds.
    async fn attempt<S, R: Read<S>>(
        &mut self,
        subjects: &[S],
    ) -> Result<Vec<Reply<R>>, ConnectionError> {
        let mut connection = if let Some(connection) = self.connection.take() {
            connection
        } else {
            let server = self.settings.server(self.failures);
            Connection::open(server, &self.settings, self.zxid).await?
        };
        let replies = connection.read_all(subjects).await?;
        self.zxid = self.zxid.max(connection.zxid());
        (self.connection, self.has_succeeded) = (Some(connection), true);
        Ok(replies)
    }
}
