//! A key-value workload that uses the real client library and records its history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use checker::history::{Op, Outcome, Record, Reply};
use client::{Client, Error};
use parking_lot::Mutex;
use protocol::{Certainty, Expect};
use tokio::task::JoinSet;

use crate::cluster::{WAIT_TIMEOUT, connect, until};
use crate::sim::random::Random;

/// Parameters of the workload.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The prefix of the workload's keys.
    pub name: String,
    /// Number of virtual clients. Each is a task that has one request in flight and its own client
    /// id in the history.
    pub clients: u64,
    /// How many of the `clients` only read. They stay connected to a deposed leader, so they can
    /// detect its stale reads. A writing client would soon get an error and move to another node.
    pub readers: u64,
    /// Number of keys that the clients share.
    pub keys: u64,
    /// Request timeout. A request that times out has an unknown outcome.
    pub timeout: Duration,
    /// Seed of the request sequence.
    pub seed: u64,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            name: "key".to_owned(),
            clients: 16,
            readers: 0,
            keys: 8,
            timeout: Duration::from_secs(5),
            seed: 1,
        }
    }
}

/// A workload that runs until it is stopped.
pub struct Running {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    client: Client,
    /// Endpoints to reconnect to after a failed request. If empty, clients keep their connection.
    endpoints: Vec<String>,
    workload: Workload,
    start: Instant,
    stop: AtomicBool,
    acknowledged_writes: AtomicU64,
    pauses: Mutex<Pauses>,
    history: History,
}

/// A shared, growing history of client operations.
pub type History = Arc<Mutex<Vec<Record>>>;

impl Shared {
    fn timeout(&self, id: u64) -> Duration {
        let has_full_timeout = self.endpoints.is_empty() || id == READER;
        self.workload.timeout / if has_full_timeout { 1 } else { 1 << (id % 4) }
    }
}

/// Tracks the longest gap between acknowledged writes. Times are in nanoseconds since the start.
#[derive(Debug, Default)]
struct Pauses {
    last_ns: u64,
    longest_ns: u64,
}

impl Workload {
    /// Starts the workload's concurrent tasks. They share `client`, which finds the leader
    /// automatically. The checkers require the workload's keys to be absent at first.
    pub fn start(self, client: &Client) -> Running {
        self.start_at(client, &[])
    }

    /// Like [`Workload::start`], but after a failed request a client reconnects to a random one of
    /// `endpoints`. The clients' timeouts also vary, down to an eighth of the configured timeout.
    /// Some clients then write to a new leader while others still read from the old one.
    #[expect(clippy::disallowed_methods, reason = "a history of real processes is in real time")]
    pub fn start_at(self, client: &Client, endpoints: &[String]) -> Running {
        let shared = Arc::new(Shared {
            client: client.clone(),
            endpoints: endpoints.to_vec(),
            workload: self,
            start: Instant::now(),
            stop: AtomicBool::new(false),
            acknowledged_writes: AtomicU64::new(0),
            pauses: Mutex::default(),
            history: History::default(),
        });
        let mut tasks = JoinSet::new();
        for id in 0..shared.workload.clients {
            tasks.spawn(run_client(Arc::clone(&shared), id));
        }
        Running { shared, tasks }
    }
}

impl Running {
    /// How many writes were acknowledged so far.
    pub fn acknowledged_writes(&self) -> u64 {
        self.shared.acknowledged_writes.load(Ordering::SeqCst)
    }

    /// The longest time without an acknowledged write since the last call, or since the start.
    pub fn take_longest_pause(&self) -> Duration {
        Duration::from_nanos(std::mem::take(&mut self.shared.pauses.lock().longest_ns))
    }

    /// A shared handle to the live history.
    pub fn history(&self) -> History {
        Arc::clone(&self.shared.history)
    }

    /// Waits until `count` more writes are acknowledged. Panics after [`WAIT_TIMEOUT`].
    pub async fn progress(&self, count: u64) {
        let target = self.acknowledged_writes() + count;
        until("writes are acknowledged", async || self.acknowledged_writes() >= target).await;
    }

    /// Stops the clients, reads every key a final time, and returns the history.
    pub async fn finish(self) -> Vec<Record> {
        self.stop().await.read().await
    }

    /// Stops the clients after their current requests.
    pub async fn stop(mut self) -> Finished {
        self.shared.stop.store(true, Ordering::SeqCst);
        while let Some(done) = self.tasks.join_next().await {
            done.expect("a virtual client does not panic");
        }
        Finished { reader: VirtualClient::new(&self.shared, READER) }
    }
}

/// A stopped workload. Requests with an unknown outcome may still take effect.
pub struct Finished {
    reader: VirtualClient,
}

impl Finished {
    /// A shared handle to the live history.
    pub fn history(&self) -> History {
        Arc::clone(&self.reader.shared.history)
    }

    /// Reads every key again and returns the history so far.
    pub async fn read(&mut self) -> Vec<Record> {
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.reader.read_all()).await;
        assert!(read.is_ok(), "the final reads did not complete in {WAIT_TIMEOUT:?}");
        self.reader.shared.history.lock().clone()
    }
}

/// The client id under which the history records the final reads, which check every key after the
/// workload has stopped.
const READER: u64 = u64::MAX;
/// Backoff after a failed request, so that clients do not flood a cluster without a leader.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

async fn run_client(shared: Arc<Shared>, id: u64) {
    let stream = shared.workload.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (id << 32 | 1);
    let mut random = Random::new(stream);
    let mut client = VirtualClient::new(&shared, id);
    let mut seen: Option<String> = None;
    while !shared.stop.load(Ordering::SeqCst) {
        let key = client.key(random.below(shared.workload.keys));
        let value = format!("value-{id}-{}", client.seq);
        let op = match random.below(10) {
            _ if id < shared.workload.readers => Op::Get,
            0..=3 => Op::Put { value },
            4..=6 => Op::Get,
            7 => Op::Del,
            _ => Op::Cas { expect: seen.take(), value },
        };
        match client.call(key, op).await {
            Some(Reply::Get { value }) => seen = value,
            Some(_) => {}
            None => {
                client.reconnect(&mut random);
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

struct VirtualClient {
    shared: Arc<Shared>,
    client: Client,
    id: u64,
    seq: u64,
}

impl VirtualClient {
    fn new(shared: &Arc<Shared>, id: u64) -> VirtualClient {
        VirtualClient {
            shared: Arc::clone(shared),
            client: shared.client.with_timeout(shared.timeout(id)),
            id,
            seq: 0,
        }
    }

    /// Reconnects to a random endpoint, like a new process taking over.
    fn reconnect(&mut self, random: &mut Random) {
        let endpoints = &self.shared.endpoints;
        if !endpoints.is_empty() {
            let endpoint = std::slice::from_ref(random.pick(endpoints));
            self.client = connect(endpoint).with_timeout(self.shared.timeout(self.id));
        }
    }

    fn key(&self, number: u64) -> String {
        format!("{}-{number}", self.shared.workload.name)
    }

    async fn read_all(&mut self) {
        for key in 0..self.shared.workload.keys {
            let key = self.key(key);
            while self.call(key.clone(), Op::Get).await.is_none() {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Sends one request and records it in the history.
    async fn call(&mut self, key: String, op: Op) -> Option<Reply> {
        let call_ns = self.now_ns();
        let answer = send(&self.client, &key, &op).await;
        let return_ns = self.now_ns();
        let mut record = Record::called(self.id, self.seq, key, op, call_ns);
        self.seq += 1;
        let reply = match answer {
            Ok((reply, revision)) => {
                record.revision = Some(revision);
                record.outcome = Outcome::Ok { return_ns, reply: reply.clone() };
                Some(reply)
            }
            Err(error) => {
                if error.certainty() == Certainty::NotDone {
                    record.outcome = Outcome::Fail { return_ns: Some(return_ns) };
                }
                record.error = Some(error.to_string());
                None
            }
        };
        if matches!(reply, Some(Reply::Put | Reply::Cas { swapped: true })) {
            self.shared.acknowledged_writes.fetch_add(1, Ordering::SeqCst);
            let mut pauses = self.shared.pauses.lock();
            let pause_ns = return_ns.saturating_sub(pauses.last_ns);
            pauses.longest_ns = pauses.longest_ns.max(pause_ns);
            pauses.last_ns = pauses.last_ns.max(return_ns);
        }
        self.shared.history.lock().push(record);
        reply
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.shared.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

async fn send(client: &Client, key: &str, op: &Op) -> Result<(Reply, u64), Error> {
    let key = key.to_owned();
    match op {
        Op::Put { value } => Ok((Reply::Put, client.put(key, value.clone()).await?)),
        Op::Get => {
            let got = client.get(key).await?;
            let value = got.item.map(|item| String::from_utf8_lossy(&item.value).into_owned());
            Ok((Reply::Get { value }, got.revision))
        }
        Op::Del => {
            let deleted = client.delete(key).await?;
            Ok((Reply::Del { deleted: deleted.deleted }, deleted.revision))
        }
        Op::Cas { expect, value } => {
            let expect = match expect {
                Some(expect) => Expect::Value(Bytes::from(expect.clone())),
                None => Expect::Absent,
            };
            let compared = client.compare_and_set(key, expect, Some(value.clone().into())).await?;
            Ok((Reply::Cas { swapped: compared.swapped }, compared.revision))
        }
        Op::Lock(_) | Op::Unlock { .. } | Op::Txn { .. } => unreachable!("not in this workload"),
    }
}
