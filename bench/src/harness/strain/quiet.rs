//! The quiet clients: one per API, each with a session and one request in flight.
//!
//! A quiet client mostly puts small values. Now and then it also writes and reads a large value,
//! and opens a second connection, as a new client would.

use std::sync::Arc;
use std::time::Duration;
use std::{io, mem, thread};

use bytes::Bytes;
use client::{Client, ClientOptions, Session};
use etcd_api::client::{Channel, method};
use etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, RangeRequest, RangeResponse,
};
use parking_lot::Mutex;
use protocol::Login;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use znode::client::{Request, flags};

use super::users::{self, PASSWORD, QUIET};
use super::wire::{Addresses, Api, Op, Wire};
use crate::clock::Clock;
use crate::error::Error;
use crate::load::run::runtime;
use crate::targets::dial;

const APIS: [Api; 3] = [Api::Native, Api::Etcd, Api::Zookeeper];
const SESSION_TIMEOUT_MS: u32 = 4_000;
const SESSION_TIMEOUT: Duration = Duration::from_millis(SESSION_TIMEOUT_MS as u64);
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(5);
/// The interval of the steps other than small puts.
const CHORE_INTERVAL: Duration = Duration::from_secs(1);
const SMALL_BYTES: usize = 256;
const LARGE_BYTES: usize = 1_000_000;

/// What the quiet clients do, and what their latencies count for. Failures always count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Phase {
    /// The latencies are not recorded.
    #[default]
    Preparation,
    /// The clients only renew their sessions.
    Silence,
    /// The latencies are the baseline of a paired measurement.
    Control,
    /// The other client misbehaves.
    Strain,
}

/// What the quiet clients have observed.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The latency of each small put, with the phase in which it began.
    pub(super) puts: Vec<(Api, Phase, Duration)>,
    pub(super) failures: Vec<String>,
    pub(super) sessions_lost: usize,
}

/// Controls the running quiet clients.
#[derive(Clone, Default)]
pub(super) struct QuietClients(Arc<Mutex<Shared>>);

/// Stops the quiet clients.
pub(super) struct Stop(QuietClients, oneshot::Receiver<()>);

#[derive(Default)]
struct Shared {
    phase: Phase,
    is_stopping: bool,
    /// The number of clients that have connected or failed to.
    started: usize,
    journal: Journal,
}

enum Connection {
    Native(Client, Session),
    /// A channel and the ID of its lease.
    Etcd(Channel, i64),
    Zookeeper(Wire),
}

impl QuietClients {
    /// Starts the clients on their own thread. With `has_users`, they log in.
    pub(super) fn start(addresses: Addresses, has_users: bool) -> Result<(Self, Stop), Error> {
        let (clients, (done, finished)) = (QuietClients::default(), oneshot::channel());
        let (runtime, shared) = (runtime(1)?, clients.clone());
        thread::spawn(move || {
            let [a, b, c] = APIS.map(|api| shared.serve(api, addresses.of(api), has_users));
            runtime.block_on(async { tokio::join!(a, b, c) });
            done.send(()).ok();
        });
        Ok((clients.clone(), Stop(clients, finished)))
    }

    /// Waits until every client has tried to connect.
    pub(super) async fn started(&self) {
        while self.0.lock().started < APIS.len() {
            sleep(PAUSE).await;
        }
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.0.lock().phase = phase;
    }

    /// Runs one client until it is stopped. After a failure, the client starts a new session.
    async fn serve(&self, api: Api, addr: &str, has_users: bool) {
        let mut is_first = true;
        while !self.0.lock().is_stopping {
            let opened = limited(Connection::open(api, addr, has_users)).await;
            self.0.lock().started += usize::from(mem::take(&mut is_first));
            let result = match opened {
                Ok(connection) => self.work(connection, api, addr, has_users).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                self.0.lock().journal.failures.push(format!("{api}: {error}"));
                sleep(PAUSE * 20).await;
            }
        }
    }

    async fn work(
        &self,
        mut connection: Connection,
        api: Api,
        addr: &str,
        has_users: bool,
    ) -> io::Result<()> {
        let clock = Clock::start();
        let key = Bytes::from(format!("/{QUIET}-{api}-{}", self.0.lock().journal.failures.len()));
        let (small, large) = (Bytes::from(vec![1; SMALL_BYTES]), Bytes::from(vec![2; LARGE_BYTES]));
        limited(connection.create(&key)).await?;
        let mut chores_due = Duration::ZERO;
        loop {
            let (phase, is_stopping) = {
                let shared = self.0.lock();
                (shared.phase, shared.is_stopping)
            };
            if phase != Phase::Silence {
                let start = clock.elapsed();
                limited(connection.put(&key, small.clone())).await?;
                self.0.lock().journal.puts.push((
                    api,
                    phase,
                    clock.elapsed().saturating_sub(start),
                ));
            }
            if is_stopping || clock.elapsed() >= chores_due {
                if !limited(connection.renew()).await? {
                    self.0.lock().journal.sessions_lost += 1;
                    return Err(io::Error::other("the session has expired"));
                }
                if phase != Phase::Silence {
                    limited(connection.put(&key, large.clone())).await?;
                    let read =
                        async { Connection::open(api, addr, has_users).await?.get(&key).await };
                    if limited(read).await? < LARGE_BYTES {
                        return Err(io::Error::other("a new client has read an old value"));
                    }
                }
                chores_due = clock.elapsed() + CHORE_INTERVAL;
            }
            if is_stopping {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }
}

impl Stop {
    /// Lets each client check its session once more, and returns the journal.
    pub(super) async fn finish(self) -> Journal {
        let Stop(QuietClients(shared), finished) = self;
        shared.lock().is_stopping = true;
        finished.await.expect("the quiet clients do not panic");
        mem::take(&mut shared.lock().journal)
    }
}

impl Connection {
    async fn open(api: Api, addr: &str, has_users: bool) -> io::Result<Connection> {
        match api {
            Api::Native => {
                let mut options = ClientOptions::default();
                options.login = has_users
                    .then(|| Login::Password { user: QUIET.into(), password: PASSWORD.into() });
                let client =
                    Client::connect(&[addr.to_owned()], options).map_err(io::Error::other)?;
                let session = client.session(SESSION_TIMEOUT, QUIET).await;
                Ok(Connection::Native(client, session.map_err(io::Error::other)?))
            }
            Api::Etcd | Api::Gateway => {
                let mut channel = users::channel(dial(addr).await?).await?;
                if has_users {
                    channel = users::log_in(channel, QUIET).await?;
                }
                let grant =
                    LeaseGrantRequest { ttl: SESSION_TIMEOUT.as_secs().cast_signed(), id: 0 };
                let lease: LeaseGrantResponse = channel.call(method::LEASE_GRANT, &grant).await?;
                Ok(Connection::Etcd(channel, lease.id))
            }
            Api::Zookeeper => {
                let login = has_users.then_some((QUIET, PASSWORD));
                let wire = Wire::open(api, dial(addr).await?, SESSION_TIMEOUT_MS, login).await?;
                Ok(Connection::Zookeeper(wire))
            }
        }
    }

    /// Prepares `key` for puts.
    async fn create(&mut self, key: &Bytes) -> io::Result<()> {
        let Connection::Zookeeper(wire) = self else { return Ok(()) };
        wire.call(Op::Zookeeper(Request::create(key, b"", flags::EPHEMERAL))).await.map(drop)
    }

    async fn put(&mut self, key: &Bytes, value: Bytes) -> io::Result<()> {
        let key = key.clone();
        match self {
            Connection::Native(client, _) => {
                client.put(key, value).await.map(drop).map_err(io::Error::other)
            }
            Connection::Etcd(channel, _) => {
                Ok(channel.call(method::PUT, &PutRequest::new(key, value)).await?)
            }
            Connection::Zookeeper(wire) => wire.call(Op::Put(key, value)).await.map(drop),
        }
    }

    /// Reads a key, and returns about the size of its value.
    async fn get(&mut self, key: &Bytes) -> io::Result<usize> {
        let key = key.clone();
        match self {
            Connection::Native(client, _) => {
                Ok(client.get(key).await.map_err(io::Error::other)?.value().map_or(0, <[u8]>::len))
            }
            Connection::Etcd(channel, _) => {
                let request = RangeRequest::new(key, "");
                let response: RangeResponse = channel.call(method::RANGE, &request).await?;
                Ok(response.kvs.first().map_or(0, |item| item.value.len()))
            }
            Connection::Zookeeper(wire) => Ok(wire.call(Op::Get(key)).await?.len()),
        }
    }

    /// Renews the session. Returns whether it is alive. A ZooKeeper session that has ended shows as
    /// a closed connection, which is an error.
    async fn renew(&mut self) -> io::Result<bool> {
        match self {
            Connection::Native(_, session) => Ok(!session.is_lost()),
            Connection::Etcd(channel, id) => {
                let request = LeaseKeepAliveRequest { id: *id };
                let response: LeaseKeepAliveResponse =
                    channel.call(method::LEASE_KEEP_ALIVE, &request).await?;
                Ok(response.ttl > 0)
            }
            Connection::Zookeeper(wire) => {
                wire.call(Op::Zookeeper(Request::ping())).await.map(|_| true)
            }
        }
    }
}

async fn limited<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_TIMEOUT, Box::pin(step)).await?
}
