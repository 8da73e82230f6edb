//! ZooKeeper's protocol, with the standard lock recipe.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::{
    LOCK_HOLD, LOCK_NAME, Observation, Observer, REQUEST_TIMEOUT, RETRY_PAUSE, Resilient,
    SESSION_TIMEOUT, STATUS_INTERVAL, WATCHED_KEY,
};
use crate::targets::zookeeper::role;
use crate::targets::zookeeper::session::{Interruption, Session};

pub(crate) struct Zookeeper {
    session: Session,
    observer: Observer,
    /// The start of the names of this client's znodes in the lock's queue.
    prefix: String,
    /// The newest version of the watched znode that the client has read.
    version: Cell<u64>,
}

impl Zookeeper {
    /// Takes the next step of the lock recipe. A step starts from the queue as the server has it, so
    /// it also recovers from a lost response.
    async fn advance(&self) -> io::Result<()> {
        let Some(mut queue) = self.session.children(LOCK_NAME).await? else {
            return self.session.set(LOCK_NAME, b"").await;
        };
        queue.sort_by(|a, b| sequence_number(a).cmp(sequence_number(b)));
        let path = |name: &str| format!("{LOCK_NAME}/{name}");
        match queue.iter().position(|name| name.starts_with(&self.prefix)) {
            None => self.session.create_sequential(&path(&self.prefix)).await,
            Some(0) => {
                (self.observer)(Observation::Acquired);
                sleep(LOCK_HOLD).await;
                while self.session.delete(&path(&queue[0])).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
                Ok(())
            }
            Some(place) => {
                if let Some((_, change)) = self.session.watch(&path(&queue[place - 1])).await? {
                    change.await;
                }
                Ok(())
            }
        }
    }
}

impl Resilient for Zookeeper {
    fn new(endpoints: Vec<String>, observer: Observer) -> io::Result<Zookeeper> {
        static CLIENTS: AtomicU64 = AtomicU64::new(0);
        let report = Observer::clone(&observer);
        let session = Session::open(endpoints, SESSION_TIMEOUT, move |interruption| {
            report(match interruption {
                Interruption::Disconnected => Observation::Disconnected,
                Interruption::Expired => Observation::SessionLost,
            });
        });
        let prefix = format!("{}-", CLIENTS.fetch_add(1, Ordering::Relaxed));
        Ok(Zookeeper { session, observer, prefix, version: Cell::new(0) })
    }

    async fn put(&self, key: &'static str, value: Bytes) -> io::Result<()> {
        timeout(REQUEST_TIMEOUT, self.session.set(key, &value)).await?
    }

    async fn contend(&self) -> io::Result<()> {
        loop {
            self.advance().await?;
        }
    }

    async fn watch(&self) -> io::Result<()> {
        while let Some((version, change)) = self.session.watch(WATCHED_KEY).await? {
            if version > self.version.get() {
                self.version.set(version);
                (self.observer)(Observation::Changed);
            }
            change.await;
        }
        Ok(())
    }

    async fn monitor(endpoint: &str, observer: &Observer) -> io::Result<()> {
        loop {
            // A server without a leader reports no role.
            if let Ok(role) = role(endpoint).await {
                observer(Observation::Role(role));
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}

/// The digits that the server appended to the name of a sequential znode.
fn sequence_number(name: &str) -> &str {
    name.rsplit('-').next().unwrap_or(name)
}
