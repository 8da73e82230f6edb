//! The native protocol, through the public client library.

use std::io;

use bytes::Bytes;
use client::{Client, ClientOptions, Connection, Session};
use protocol::{Hello, KeyRange, Request, Response, Wait, Watch};
use tokio::time::sleep;

use super::{
    LOCK_HOLD, LOCK_NAME, Observation, Observer, REQUEST_TIMEOUT, RETRY_PAUSE, Resilient,
    SESSION_TIMEOUT, STATUS_INTERVAL, WATCHED_KEY,
};
use crate::targets::Role;

pub(crate) struct Native {
    client: Client,
    observer: Observer,
}

impl Native {
    async fn take_turn(&self, session: &Session) -> client::Result<()> {
        let Some(guard) = session.lock(LOCK_NAME, Wait::Forever).await? else { return Ok(()) };
        (self.observer)(Observation::Acquired);
        sleep(LOCK_HOLD).await;
        guard.release().await
    }
}

impl Resilient for Native {
    fn new(endpoints: Vec<String>, observer: Observer) -> io::Result<Native> {
        let client = Client::connect(&endpoints, ClientOptions::default());
        Ok(Native {
            client: client.map_err(io::Error::other)?.with_timeout(REQUEST_TIMEOUT),
            observer,
        })
    }

    async fn put(&self, key: &'static str, value: Bytes) -> io::Result<()> {
        self.client.put(key, value).await.map(drop).map_err(io::Error::other)
    }

    async fn contend(&self) -> io::Result<()> {
        let session = self.client.session(SESSION_TIMEOUT, LOCK_NAME).await;
        let session = session.map_err(io::Error::other)?;
        while !session.is_lost() {
            if self.take_turn(&session).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
        (self.observer)(Observation::SessionLost);
        Ok(())
    }

    async fn watch(&self) -> io::Result<()> {
        let watcher = self.client.watch(Watch::new(KeyRange::key(WATCHED_KEY))).await;
        let mut watcher = watcher.map_err(io::Error::other)?;
        loop {
            if !watcher.next().await.map_err(io::Error::other)?.is_empty() {
                (self.observer)(Observation::Changed);
            }
        }
    }

    /// The library hides its reconnections, so the disconnects of this plain connection are the
    /// ones that count for the native protocol.
    async fn monitor(endpoint: &str, observer: &Observer) -> io::Result<()> {
        let connection = Connection::connect(endpoint, &Hello::new("holdfast-bench")).await;
        let (mut connection, mut replies) = (connection.map_err(io::Error::other)?, Vec::new());
        loop {
            connection.submit(&Request::Status);
            if let Err(error) = connection.exchange(&mut replies).await {
                observer(Observation::Disconnected);
                return Err(io::Error::other(error));
            }
            for reply in replies.drain(..) {
                if let Response::Status(status) = reply.response {
                    let is_leader = status.role == protocol::Role::Leader;
                    observer(Observation::Role(Role { is_leader, term: status.term }));
                }
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}
