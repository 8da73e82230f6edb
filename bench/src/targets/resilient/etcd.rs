//! etcd's API. The client moves to the next endpoint when a call fails or times out.
//!
//! This client must cancel calls as a library does, and its cost does not matter. It therefore uses
//! the general client of `etcd_api`.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::client::method::{self, Method};
use etcd_api::client::{Channel, Error, Scheme};
use etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LockRequest, LockResponse, PutRequest, UnlockRequest, WatchCreateRequest,
};
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::{
    LOCK_HOLD, LOCK_NAME, Observation, Observer, REQUEST_TIMEOUT, RETRY_PAUSE, Resilient,
    SESSION_TIMEOUT, STATUS_INTERVAL, WATCHED_KEY,
};
use crate::targets::dial;
use crate::targets::etcd::role;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 receive window, large enough that flow control never blocks the server.
const WINDOW_BYTES: u32 = 1 << 30;

pub(crate) struct Etcd {
    endpoints: Vec<String>,
    observer: Observer,
    /// The number of connection attempts, which selects the next endpoint.
    attempts: Cell<usize>,
    channel: Mutex<Option<Rc<Channel>>>,
    /// The revision at which the watch resumes; 0 before its first event.
    next_revision: Cell<i64>,
}

impl Etcd {
    /// Returns the current connection, or connects to the next endpoint that accepts.
    async fn channel(&self) -> Rc<Channel> {
        let mut current = self.channel.lock().await;
        loop {
            if let Some(channel) = &*current {
                return Rc::clone(channel);
            }
            let attempt = self.attempts.replace(self.attempts.get() + 1);
            let endpoint = &self.endpoints[attempt % self.endpoints.len()];
            match timeout(CONNECT_TIMEOUT, open_channel(endpoint)).await {
                Ok(Ok(channel)) => *current = Some(Rc::new(channel)),
                Ok(Err(_)) | Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends later calls to another endpoint. Calls in flight on `channel` continue.
    fn leave(&self, channel: &Rc<Channel>, is_broken: bool) {
        // The mutex stays locked only while the client connects, so it has left `channel` already.
        let Ok(mut current) = self.channel.try_lock() else { return };
        if current.take_if(|current| Rc::ptr_eq(current, channel)).is_some() && is_broken {
            (self.observer)(Observation::Disconnected);
        }
    }

    async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        limit: Duration,
    ) -> io::Result<R> {
        let channel = timeout(limit, self.channel()).await?;
        let (error, is_broken) = match timeout(limit, channel.call(method, request)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status @ Error::Status { .. })) => (status.into(), false),
            Ok(Err(error)) => (error.into(), true),
            Err(elapsed) => (elapsed.into(), false),
        };
        self.leave(&channel, is_broken);
        Err(error)
    }

    /// Repeats an idempotent call until it succeeds.
    async fn retry<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        limit: Duration,
    ) -> R {
        loop {
            match self.call(method.clone(), request, limit).await {
                Ok(response) => return response,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Renews a lease until the server reports that it has ended.
    async fn keep_alive(&self, id: i64) {
        let (request, interval) = (LeaseKeepAliveRequest { id }, SESSION_TIMEOUT / 3);
        while self
            .retry::<LeaseKeepAliveResponse>(method::LEASE_KEEP_ALIVE, &request, interval)
            .await
            .ttl
            > 0
        {
            sleep(interval).await;
        }
    }

    async fn take_turns(&self, lease: i64) {
        let request = LockRequest { name: LOCK_NAME.into(), lease };
        loop {
            let LockResponse { key, .. } = self.retry(method::LOCK, &request, Duration::MAX).await;
            (self.observer)(Observation::Acquired);
            sleep(LOCK_HOLD).await;
            self.retry::<()>(method::UNLOCK, &UnlockRequest { key }, REQUEST_TIMEOUT).await;
        }
    }

    /// Reports the events of one watch stream until it fails or the server cancels it.
    async fn follow(&self, channel: &Channel) -> io::Result<()> {
        let start_revision = self.next_revision.get();
        let create =
            WatchCreateRequest { start_revision, ..WatchCreateRequest::new(WATCHED_KEY, "") };
        let mut watch = channel.watch(create).await?;
        loop {
            if let Some(last) = watch.next().await?.events.pop().and_then(|event| event.kv) {
                self.next_revision.set(last.mod_revision + 1);
                (self.observer)(Observation::Changed);
            }
        }
    }
}

impl Resilient for Etcd {
    fn new(endpoints: Vec<String>, observer: Observer) -> io::Result<Etcd> {
        let (attempts, channel, next_revision) = Default::default();
        Ok(Etcd { endpoints, observer, attempts, channel, next_revision })
    }

    async fn put(&self, key: &'static str, value: Bytes) -> io::Result<()> {
        self.call(method::PUT, &PutRequest::new(key, value), REQUEST_TIMEOUT).await
    }

    async fn contend(&self) -> io::Result<()> {
        let grant = LeaseGrantRequest { ttl: SESSION_TIMEOUT.as_secs().cast_signed(), id: 0 };
        let lease: LeaseGrantResponse =
            self.call(method::LEASE_GRANT, &grant, REQUEST_TIMEOUT).await?;
        tokio::select! {
            () = self.keep_alive(lease.id) => (self.observer)(Observation::SessionLost),
            () = self.take_turns(lease.id) => {}
        }
        Ok(())
    }

    async fn watch(&self) -> io::Result<()> {
        let channel = self.channel().await;
        let result = self.follow(&channel).await;
        self.leave(&channel, true);
        result
    }

    async fn monitor(endpoint: &str, observer: &Observer) -> io::Result<()> {
        let channel = open_channel(endpoint).await?;
        loop {
            observer(Observation::Role(role(&channel.call(method::STATUS, &()).await?)));
            sleep(STATUS_INTERVAL).await;
        }
    }
}

async fn open_channel(addr: &str) -> io::Result<Channel> {
    let origin = (Scheme::HTTP, addr.parse().map_err(io::Error::other)?);
    Ok(Channel::open(dial(addr).await?, origin, WINDOW_BYTES).await?)
}
