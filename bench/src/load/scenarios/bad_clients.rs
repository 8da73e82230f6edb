//! The `strain` command: measures how misbehaving clients affect the latency of a load and the
//! leader's memory.
//!
//! Each round runs the load once without the misbehaving clients and once with them.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use clap::{Args, value_parser};
use client::KeyRange;
use protocol::{Hello, Origin, Request, Scan, encode_put_request};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::load::options::RunOptions;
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

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench strain --cases all --seconds 3 --rounds 1
      every kind of misbehaving client through every API, each on a new cluster
  holdfast-bench strain --connections 8 --rate 5000 --seconds 20
      on a running cluster, with clients that are silent, send one byte per second, leave a request unfinished or never read
  holdfast-bench strain --idle 10000 --silent 0 --slow 0 --unfinished 0 --deaf 0
      with 10,000 idle clients only

The connection limit (--connections-max) and both sides' file limits (ulimit -n) must be high enough. \
Run this only against your own clusters.";

/// Options of `strain`, which include the options of `run` for the measured load.
#[derive(Debug, Clone, Args)]
pub struct StrainOptions {
    /// The load whose latency is measured.
    #[command(flatten)]
    pub load: RunOptions,

    /// Clients that send the handshake and nothing else
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = value_parser!(u32).range(0..=100_000))]
    idle: u32,

    /// Clients that connect and send nothing
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = value_parser!(u32).range(0..=100_000))]
    silent: u32,

    /// Clients that send one byte per second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = value_parser!(u32).range(0..=100_000))]
    slow: u32,

    /// Clients that never finish sending a 1 MiB put
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = value_parser!(u32).range(0..=100_000))]
    unfinished: u32,

    /// Clients that repeatedly scan all keys and never read the responses
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(0..=100_000))]
    deaf: u32,

    /// Number of rounds of the load, or of each case
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: u32,
}

/// The results of `strain`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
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

/// Runs all rounds. Each round measures the load without and then with misbehaving clients.
pub fn run(options: &StrainOptions) -> Result<StrainReport, Error> {
    let (load, runtime) = (options.load.plain_plan("strain")?, run::background_runtime()?);
    let client = runtime.block_on(async { options.load.cluster.connect(None) })?;
    let memory = |leader: &str| {
        let figures = runtime.block_on(client.figures(leader));
        figures.map(|figures| figures.get("memory_bytes").copied().unwrap_or(0))
    };
    let mut report = StrainReport::default();
    for round in 0..options.rounds {
        let alone = run::run(load.clone())?;
        let leader = runtime.block_on(find_leader(&client, &load.endpoints))?;
        if round == 0 {
            report.memory_before = memory(&leader)?;
        }
        let (clients, tasks) = runtime.block_on(start_clients(options, &leader));
        report.clients = clients;
        let beside = run::run(load.clone())?;
        report.memory_beside = report.memory_beside.max(memory(&leader)?);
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

/// Starts the misbehaving clients, and waits until each has sent its initial data or failed. Stops
/// waiting if no client connects within `CONNECT_TIMEOUT`. Returns the number of connected clients
/// and the set of client tasks. Dropping the set stops the clients.
async fn start_clients(options: &StrainOptions, leader: &str) -> (u32, JoinSet<()>) {
    let (ready, mut ready_rx) = unbounded_channel();
    let mut tasks = JoinSet::new();
    for (behaviour, count) in [
        (Behaviour::Idle, options.idle),
        (Behaviour::Silent, options.silent),
        (Behaviour::Slow, options.slow),
        (Behaviour::Unfinished, options.unfinished),
        (Behaviour::NonReading, options.deaf),
    ] {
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
