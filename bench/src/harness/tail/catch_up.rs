//! The `catch-up` command: measures what it takes to bring an empty or lagging follower up to date.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kit::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tokio::time::timeout;

use self::relay::{Relay, Shape};
use super::event::Scenario;
use super::{Event, NODES, TailReport, measure_on};
use crate::clock::{Clock, pause};
use crate::error::{Error, usage};
use crate::harness::holdfast::{Holdfast, default_program};
use crate::harness::placement::host;
use crate::harness::rivals::{Programs, Rival};
use crate::harness::{Harness, Servers, parse_program};
use crate::load::data::key;
use crate::load::plan::{OpKind, Plan};
use crate::load::run::{runtime, write_keys};
use crate::load::workload::{Concurrency, Workload};
use crate::report::stats::{round_order, round_to_u64, short, to_f64};
use crate::report::table::{Table, write_notes};
use crate::targets::etcd::storage::Storage;
use crate::targets::{Target, library};

mod relay;

/// The rate of the link on which bytes are counted. It is low, so that little arrives between the
/// moment that the follower has caught up and the next poll.
const COUNTED_BYTES_PER_SECOND: u32 = 10_000_000;
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Server flags with which a follower soon needs a snapshot that has little history.
const SHORT_LOG_FLAGS: [&str; 3] =
    ["--slot-bytes=16MiB", "--checkpoint-interval-bytes=16MiB", "--history=1s"];

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(10);

/// Options of `catch-up`.
#[derive(Debug, Clone, Args)]
pub struct CatchUpOptions {
    /// What to measure
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "bytes,long-link,latency"
    )]
    case: Vec<Case>,

    /// Number of keys in the case `bytes`; the other cases use --keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    live_keys: u64,

    /// Writes to each key in the case `bytes`
    #[arg(long, value_name = "N", default_value_t = 42, value_parser = clap::value_parser!(u16).range(1..))]
    versions: u16,

    /// Rounds of the case `latency`
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// The etcd server binary, for the case `etcd`
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Case {
    /// The bytes between the nodes until an empty follower has the current revision
    Bytes,
    /// The duration of a snapshot on loopback, and with a round trip of 100 ms
    LongLink,
    /// The p99 of puts at half load, during a snapshot and on an equally prepared cluster without one
    Latency,
    /// The time that a follower of holdfast and of etcd needs after missing the writes of all keys
    Etcd,
}

/// The results of `catch-up`. Serialized as the JSON output.
#[derive(Debug, Default, Serialize)]
pub struct CatchUpReport {
    rows: Vec<Row>,
    /// The rounds of the case `latency`.
    latency: Option<TailReport>,
    notes: Vec<String>,
}

/// A measurement, and what it is compared with.
#[derive(Debug, Serialize)]
struct Row {
    name: &'static str,
    value: f64,
    baseline_name: &'static str,
    baseline: f64,
}

/// Measures each case on a new cluster.
pub fn run(options: &CatchUpOptions) -> Result<CatchUpReport, Error> {
    options.harness.check()?;
    if options.harness.tls {
        return Err(usage("catch-up does not support --tls"));
    }
    let mut report = CatchUpReport::default();
    for case in &options.case {
        let row = match case {
            Case::Bytes => bytes(options)?,
            Case::LongLink => long_link(options)?,
            Case::Latency => latency(options, &mut report)?,
            Case::Etcd => beside_etcd(options, &mut report.notes)?,
        };
        report.rows.push(row);
    }
    Ok(report)
}

fn bytes(options: &CatchUpOptions) -> Result<Row, Error> {
    let mut proxied = Proxied::start(options, &[])?;
    let plan = Plan { keys: options.live_keys, ..proxied.cluster.servers.common.clone() };
    (0..options.versions).try_for_each(|_| write_keys(plan.clone()))?;
    options.harness.wait_until_idle();
    let (leader, follower) = proxied.empty_follower()?;
    let wanted = revision(&proxied.cluster.servers, leader)?;
    let bytes_per_second = Some(COUNTED_BYTES_PER_SECOND);
    proxied.relay.set_shape(Shape { bytes_per_second, ..Shape::default() });
    let before = proxied.relay.delivered_bytes();
    proxied.restart(follower)?;
    await_revision(&mut proxied.cluster.servers, follower, wanted)?;
    let live = options.live_keys * (key(0).len() + options.harness.value_bytes) as u64;
    Ok(Row {
        name: "MB until an empty follower replicates",
        value: to_f64(proxied.relay.delivered_bytes() - before) / 1e6,
        baseline_name: "live keys and values",
        baseline: to_f64(live) / 1e6,
    })
}

fn long_link(options: &CatchUpOptions) -> Result<Row, Error> {
    let mut proxied = Proxied::start(options, &SHORT_LOG_FLAGS)?;
    let servers = &mut proxied.cluster.servers;
    let leader = servers.leader()?;
    let plan = Plan { keys: options.harness.keys, ..servers.common.clone() };
    // With two checkpoints, the log no longer has its first entries.
    while proxied.cluster.checkpoints(leader)? < 2 {
        write_keys(plan.clone())?;
    }
    let mut seconds = |round_trip| {
        proxied.relay.set_shape(Shape::default());
        options.harness.wait_until_idle();
        let (leader, follower) = proxied.empty_follower()?;
        proxied.relay.set_shape(Shape { round_trip, ..Shape::default() });
        proxied.restart(follower)?;
        let servers = &mut proxied.cluster.servers;
        await_log(servers, follower, "receiving a snapshot")?;
        let clock = Clock::start();
        await_log(servers, follower, "snapshot installed")?;
        let seconds = clock.elapsed().as_secs_f64();
        await_revision(servers, follower, revision(servers, leader)?)?;
        await_log(servers, follower, "can vote").map(|()| seconds)
    };
    let baseline = seconds(Duration::ZERO)?;
    let name = "seconds for a snapshot with a round trip of 100 ms";
    Ok(Row { name, value: seconds(ROUND_TRIP)?, baseline_name: "loopback", baseline })
}

/// Every run has a new cluster with the same flags, history and warm-up.
fn latency(options: &CatchUpOptions, report: &mut CatchUpReport) -> Result<Row, Error> {
    let (harness, shape) = (&options.harness, Concurrency { connections: 4, inflight: 256 });
    let work = Workload { op: OpKind::Put, shape, rate: None };
    let peak = prepare_baseline(options)?.cluster.servers.measure(work)?;
    let peak_ops_per_s = round_to_u64(peak.ops_per_s).max(1);
    let half = Workload { rate: Some(peak_ops_per_s.div_ceil(2)), ..work };
    let (events, mut trials) = ([Event::Nothing, Event::Snapshot], [Vec::new(), Vec::new()]);
    for round in 0..usize::from(options.rounds) {
        for index in round_order(round, events.len()) {
            let event = events[index];
            let mut scenario = if event == Event::Snapshot {
                super::prepare(harness, options.holdfast.as_deref(), event)?
            } else {
                prepare_baseline(options)?
            };
            let trial = measure_on(&mut scenario, harness, half, event)?;
            trial.sample.announce(round, &format!("{half}, {event}"));
            trials[index].push(trial);
        }
    }
    let [without, with] = trials;
    let rows = vec![
        super::Row::new(50, Event::Nothing, &without, &without),
        super::Row::new(50, Event::Snapshot, &with, &without),
    ];
    let [baseline, value] = [0, 1].map(|row| rows[row].median.p99_us.unwrap_or(f64::NAN) / 1e3);
    let rounds = TailReport { work, peak_ops_per_s, rows, notes: vec![harness.method()] };
    report.notes.push(rounds.to_string());
    report.latency = Some(rounds);
    let name = "put p99 in ms at half load during a snapshot";
    Ok(Row { name, value, baseline_name: "no snapshot", baseline })
}

/// Starts a cluster as for a snapshot, but with all nodes up to date and idle.
fn prepare_baseline(options: &CatchUpOptions) -> Result<Scenario, Error> {
    let (harness, program) = (&options.harness, options.holdfast.as_deref());
    let cluster = Holdfast::start(harness, program, NODES, Event::Snapshot.flags())?;
    let mut scenario = Scenario::new(cluster, harness.keys)?;
    scenario.prepare_snapshot_baseline()?;
    let servers = &mut scenario.cluster.servers;
    let leader = servers.leader()?;
    let wanted = revision(servers, leader)?;
    (0..NODES).try_for_each(|node| await_revision(servers, node, wanted))?;
    harness.wait_until_idle();
    Ok(scenario)
}

fn beside_etcd(options: &CatchUpOptions, notes: &mut Vec<String>) -> Result<Row, Error> {
    let programs = Programs::with_etcd(options.etcd.clone());
    if let Some(missing) = programs.missing(Rival::Etcd) {
        return Err(usage(missing));
    }
    let empty = Harness { keys: 1, ..options.harness.clone() };
    let mut seconds = |mut servers: Servers| {
        let leader = servers.leader()?;
        let follower = (leader + 1) % NODES;
        signal(&servers, follower, Signal::STOP)?;
        let endpoints = vec![servers.endpoints()[leader].clone()];
        write_keys(Plan { keys: options.harness.keys, endpoints, ..servers.common.clone() })?;
        options.harness.wait_until_idle();
        let (wanted, clock) = (revision(&servers, leader)?, Clock::start());
        signal(&servers, follower, Signal::CONT)?;
        await_revision(&mut servers, follower, wanted)?;
        notes.push(servers.setup.clone());
        Ok::<_, Error>(clock.elapsed().as_secs_f64())
    };
    let value = seconds(Holdfast::start(&empty, options.holdfast.as_deref(), NODES, &[])?.servers)?;
    let baseline = seconds(programs.start(Rival::Etcd, &empty, NODES)?)?;
    let name = "seconds until a paused follower has all keys";
    Ok(Row { name, value, baseline_name: "etcd", baseline })
}

/// A cluster whose peer connections pass through a [`Relay`].
struct Proxied {
    cluster: Holdfast,
    relay: Relay,
    program: PathBuf,
    /// The flags of each node.
    flags: Vec<Vec<String>>,
}

impl Proxied {
    fn start(options: &CatchUpOptions, flags: &[&str]) -> Result<Proxied, Error> {
        let empty = Harness { keys: 1, ..options.harness.clone() };
        let program = options.holdfast.clone().map_or_else(default_program, Ok)?;
        let cluster = Holdfast::start(&empty, Some(&program), NODES, flags)?;
        let (fronts, ports) =
            (empty.placement.addresses(NODES)?, empty.placement.addresses(NODES)?);
        let relay = Relay::start(fronts.iter().copied().zip(ports.iter().copied()))?;
        let peers: Vec<_> = (1..).zip(&fronts).map(|(id, front)| format!("{id}={front}")).collect();
        let of_node = |port| {
            let own = [format!("--peers={}", peers.join(",")), format!("--peer-listen={port}")];
            flags.iter().map(ToString::to_string).chain(own).collect()
        };
        let mut proxied =
            Proxied { cluster, relay, program, flags: ports.iter().map(of_node).collect() };
        proxied.cluster.servers.sandbox.kill_all();
        (0..NODES).try_for_each(|node| proxied.restart(node))?;
        proxied.cluster.servers.leader()?;
        Ok(proxied)
    }

    fn restart(&mut self, node: usize) -> Result<(), Error> {
        let flags: Vec<&str> = self.flags[node].iter().map(String::as_str).collect();
        self.cluster.restart(node, &flags)
    }

    /// Stops a follower and resets its data. Returns the leader and the follower.
    fn empty_follower(&mut self) -> Result<(usize, usize), Error> {
        let leader = self.cluster.servers.leader()?;
        let (follower, sandbox) = ((leader + 1) % NODES, &mut self.cluster.servers.sandbox);
        sandbox.kill(follower);
        let mut rebuild = Command::new(&self.program);
        rebuild.args(["member", "rebuild", "--yes", "--force"]);
        rebuild.arg(sandbox.dir().join(host(follower).to_string()));
        sandbox.run(&mut rebuild, Duration::ZERO)?;
        Ok((leader, follower))
    }
}

fn signal(servers: &Servers, node: usize, signal: Signal) -> Result<(), Error> {
    let process = servers.sandbox.pids().find(|(number, _)| *number == node);
    let pid = process.and_then(|(_, pid)| Pid::from_raw(pid.cast_signed()));
    kill_process(pid.expect("the node is running"), signal).map_err(Error::program("a signal"))
}

/// Returns the revision that a node has applied.
fn revision(servers: &Servers, node: usize) -> Result<u64, Error> {
    let endpoint = &servers.endpoints()[node];
    let ask = async {
        if servers.target() == Target::Etcd {
            let revision = async { Storage::connect(endpoint).await?.revision("bench/").await };
            return revision.await.map(i64::unsigned_abs).map_err(Error::Etcd);
        }
        // A client backs off after a refused connection, which would add to the measured time.
        std::net::TcpStream::connect(endpoint).map_err(Error::program("the node"))?;
        Ok(library::holdfast(std::slice::from_ref(endpoint), None)?
            .status(endpoint)
            .await?
            .revision)
    };
    let answer = runtime(1)?.block_on(async { timeout(PROBE_TIMEOUT, Box::pin(ask)).await });
    answer.map_err(Error::program("the node"))?
}

fn await_revision(servers: &mut Servers, node: usize, wanted: u64) -> Result<(), Error> {
    let clock = Clock::start();
    while !revision(servers, node).is_ok_and(|revision| revision >= wanted) {
        servers.sandbox.require_alive()?;
        if clock.elapsed() > CATCH_UP_TIMEOUT {
            let problem = format!("the follower has not reached revision {wanted}");
            return Err(Error::Stuck {
                what: "catching up",
                seconds: CATCH_UP_TIMEOUT.as_secs(),
                problem,
            });
        }
        pause(wait::POLL);
    }
    Ok(())
}

fn await_log(servers: &mut Servers, node: usize, message: &str) -> Result<(), Error> {
    servers
        .sandbox
        .wait_for(message, |sandbox| Ok(sandbox.log(node).contains(message).then_some(())))
}

impl fmt::Display for CatchUpReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table =
            Table::new(&["measurement", "baseline"], &["result", "of the baseline", "ratio"]);
        for &Row { name, value, baseline_name, baseline } in &self.rows {
            let [value, baseline, ratio] = [value, baseline, value / baseline].map(short);
            table.push([name.to_owned(), baseline_name.to_owned(), value, baseline, ratio]);
        }
        writeln!(f, "{table}")?;
        write_notes(&self.notes, f)
    }
}
