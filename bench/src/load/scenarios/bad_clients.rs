//! The `strain` command: measures how misbehaving clients affect the latency of a load and the
//! leader's memory.
//!
//! Each round runs the load once without the misbehaving clients and once with them.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use client::{Client, ClientOptions, KeyRange};
use protocol::{Hello, Origin, Request, Scan, encode_put_request};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::load::plan::Plan;
use crate::load::run;
use crate::load::scenarios::sessions::find_leader;
use crate::report::stats::median;

/// Value size in bytes of the put that slow clients and clients with an unfinished request start to
/// send. These misbehaving clients never complete the put.
const UPLOAD_BYTES: usize = 1 << 20;
/// Number of scan requests that a non-reading client sends. The client never reads the responses.
const UNREAD_PAGES: u64 = 64;
/// Delay before a client reconnects after its connection has closed.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// How long a non-reading client holds its connection before it reconnects.
const NON_READER_LIFETIME: Duration = Duration::from_mins(1);
/// How long to wait for the next misbehaving client to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_mins(1);

/// The validated parameters of `strain`.
#[derive(Debug, Clone)]
pub struct StrainPlan {
    /// The load whose latency is measured.
    pub load: Plan,
    /// Number of clients that send the handshake and nothing else.
    pub idle: u32,
    /// Number of clients that connect and send nothing.
    pub silent: u32,
    /// Number of clients that send one byte per second.
    pub slow: u32,
    /// Number of clients that never finish sending a request.
    pub unfinished: u32,
    /// Number of clients that never read their responses.
    pub deaf: u32,
    /// Number of rounds, each with one run without misbehaving clients and one with them.
    pub rounds: u32,
}

/// The results of `strain`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct StrainReport {
    /// Number of misbehaving clients that connected in the last round.
    pub clients: u32,
    /// p99 latency without misbehaving clients for each round, in microseconds.
    pub alone_p99_us: Vec<f64>,
    /// p99 latency with misbehaving clients for each round, in microseconds.
    pub beside_p99_us: Vec<f64>,
    /// The p99 latency with misbehaving clients divided by the p99 latency without them. The value
    /// is the median of the per-round ratios.
    pub ratio: f64,
    /// Number of operations that failed or had an unknown outcome while misbehaving clients were
    /// connected.
    pub errors: u64,
    /// The leader's memory before the first misbehaving client connected, in bytes.
    pub memory_before: u64,
    /// The leader's highest sampled memory usage while misbehaving clients were connected, in
    /// bytes.
    pub memory_beside: u64,
}

impl fmt::Display for StrainReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |all: &[f64]| {
            let all: Vec<String> = all.iter().map(|us| format!("{:.1}", us / 1000.0)).collect();
            all.join(" ")
        };
        writeln!(f, "clients     {} misbehaving", self.clients)?;
        writeln!(f, "baseline    p99 {} ms", listed(&self.alone_p99_us))?;
        writeln!(f, "with them   p99 {} ms, {} errors", listed(&self.beside_p99_us), self.errors)?;
        writeln!(f, "ratio       {:.2} (median of the rounds)", self.ratio)?;
        let [before, beside] = [self.memory_before, self.memory_beside].map(|bytes| bytes >> 20);
        write!(f, "memory      {before} MiB before, {beside} MiB with them")
    }
}

/// The way in which a client of the `strain` benchmark misbehaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Behaviour {
    /// Sends the handshake and nothing else.
    Idle,
    /// Connects and sends nothing.
    Silent,
    /// Sends one byte per second.
    Slow,
    /// Sends a large request without its last byte.
    Unfinished,
    /// Requests many pages and never reads the responses.
    NonReading,
}

/// Runs all rounds of `plan`. Each round measures the load without and then with misbehaving
/// clients.
pub fn run(plan: &StrainPlan) -> Result<StrainReport, Error> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    let mut report = StrainReport {
        clients: 0,
        alone_p99_us: Vec::new(),
        beside_p99_us: Vec::new(),
        ratio: 0.0,
        errors: 0,
        memory_before: 0,
        memory_beside: 0,
    };
    for round in 0..plan.rounds {
        let alone = run::run(plan.load.clone())?;
        let leader =
            runtime.block_on(async { find_leader(&client(plan)?, &plan.load.endpoints).await })?;
        if round == 0 {
            report.memory_before = memory(&runtime, plan, &leader)?;
        }
        let (clients, tasks) = runtime.block_on(start_clients(plan, &leader));
        report.clients = clients;
        let beside = run::run(plan.load.clone())?;
        report.memory_beside = report.memory_beside.max(memory(&runtime, plan, &leader)?);
        drop(tasks);
        report.alone_p99_us.push(alone.p99_us);
        report.beside_p99_us.push(beside.p99_us);
        report.errors += beside.errors;
    }
    let rounds = report.beside_p99_us.iter().zip(&report.alone_p99_us);
    report.ratio =
        median(rounds.map(|(beside, alone)| beside / alone)).expect("there is at least one round");
    Ok(report)
}

impl StrainPlan {
    fn behaviours(&self) -> impl Iterator<Item = (Behaviour, u32)> {
        let StrainPlan { idle, silent, slow, unfinished, deaf, .. } = *self;
        let behaviours = [
            Behaviour::Idle,
            Behaviour::Silent,
            Behaviour::Slow,
            Behaviour::Unfinished,
            Behaviour::NonReading,
        ];
        behaviours.into_iter().zip([idle, silent, slow, unfinished, deaf])
    }
}

fn client(plan: &StrainPlan) -> Result<Client, Error> {
    Ok(Client::connect(&plan.load.endpoints, ClientOptions::default())?)
}

fn memory(runtime: &Runtime, plan: &StrainPlan, leader: &str) -> Result<u64, Error> {
    let figures =
        runtime.block_on(async { Ok::<_, Error>(client(plan)?.figures(leader).await?) })?;
    Ok(figures.get("memory_bytes").copied().unwrap_or(0))
}

/// Starts the misbehaving clients, and waits until each has sent its initial data or failed. Stops
/// waiting if no client connects within `CONNECT_TIMEOUT`. Returns the number of connected clients
/// and the set of client tasks. Dropping the set stops the clients.
async fn start_clients(plan: &StrainPlan, leader: &str) -> (u32, JoinSet<()>) {
    let (ready, mut ready_rx) = unbounded_channel();
    let mut tasks = JoinSet::new();
    for (behaviour, count) in plan.behaviours() {
        for _ in 0..count {
            tasks.spawn(misbehave(behaviour, leader.to_owned(), ready.clone()));
        }
    }
    drop(ready);
    let mut clients = 0;
    while let Ok(Some(())) = timeout(CONNECT_TIMEOUT, ready_rx.recv()).await {
        clients += 1;
    }
    (clients, tasks)
}

async fn misbehave(behaviour: Behaviour, leader: String, ready: UnboundedSender<()>) {
    let mut ready = Some(ready);
    loop {
        // The server is expected to close the connections of misbehaving clients, so errors are
        // ignored.
        connect(behaviour, &leader, &mut ready).await.ok();
        ready = None;
        sleep(RECONNECT_DELAY).await;
    }
}

/// Runs one misbehaving connection until it ends. Signals `ready` once the initial data is sent.
async fn connect(
    behaviour: Behaviour,
    leader: &str,
    ready: &mut Option<UnboundedSender<()>>,
) -> io::Result<()> {
    let mut stream = TcpStream::connect(leader).await?;
    let mut output = BytesMut::new();
    if behaviour != Behaviour::Silent {
        Hello::new("holdfast-bench").encode_into(1, &mut output);
        stream.write_all(&output.split()).await?;
    }
    match behaviour {
        Behaviour::Idle | Behaviour::Silent => {}
        Behaviour::Slow | Behaviour::Unfinished => {
            encode_put_request(
                2,
                Origin::NONE,
                b"unfinished",
                &[7].repeat(UPLOAD_BYTES),
                &mut output,
            );
            output.truncate(output.len() - 1);
        }
        Behaviour::NonReading => {
            let page = Request::Scan(Scan::new(KeyRange::all()));
            (0..UNREAD_PAGES).for_each(|number| page.encode_into(2 + number, &mut output));
        }
    }
    if behaviour != Behaviour::Slow {
        stream.write_all(&output.split()).await?;
    }
    if let Some(ready) = ready.take() {
        ready.send(()).ok();
    }
    for byte in output {
        stream.write_all(&[byte]).await?;
        sleep(Duration::from_secs(1)).await;
    }
    if behaviour == Behaviour::NonReading {
        // A client that never reads cannot see the server close the connection, so it reconnects
        // after a fixed time.
        sleep(NON_READER_LIFETIME).await;
        return Ok(());
    }
    while stream.read(&mut [0; 512]).await? > 0 {}
    Ok(())
}
