//! The command line: defines the options, validates them, and converts them to plans for the lower
//! layers.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use client::Tls;

use crate::compare::CompareOptions;
use crate::cost::CostOptions;
use crate::dataset::Action;
use crate::error::Error;
use crate::scale::ScaleOptions;
use crate::tail::TailOptions;

/// Generates load on a cluster and measures its performance.
#[derive(Debug, Parser)]
#[command(name = "holdfast-bench", version, max_term_width = 100)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// A subcommand of `holdfast-bench`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a workload on a cluster and report throughput and latency
    #[command(after_help = RUN_HELP)]
    Run(RunOptions),
    /// Start holdfast, etcd, ZooKeeper and Redis, and run the same workloads in alternating rounds
    Compare(CompareOptions),
    /// Start holdfast and measure each thread's cost per operation
    Cost(CostOptions),
    /// Start holdfast and vary connections, concurrency, value size, keys or nodes
    Scale(ScaleOptions),
    /// Start holdfast and measure tail latency during background work and failures
    Tail(TailOptions),
    /// Measure the effect of many watchers on a put load, and check event delivery
    ///
    /// Exits with 0 if every active watcher received every event exactly once and in order,
    /// otherwise with 1.
    #[command(after_help = WATCH_HELP)]
    Watch(WatchOptions),
    /// Measure latency and the leader's memory with idle, slow and unresponsive clients
    #[command(after_help = STRAIN_HELP)]
    Strain(StrainOptions),
    /// Put keys until stdin closes, and report whether maintenance affected the client
    ///
    /// Exits with 0 if no put failed and no key is missing, otherwise with 1.
    Steady(SteadyOptions),
    /// Measure the leader's cost of session keep-alives, and put latency during mass session expiry
    #[command(after_help = SESSIONS_HELP)]
    Sessions(SessionsOptions),
    /// Write every key of a data set once, in order
    #[command(after_help = DATASET_HELP)]
    Fill(DatasetOptions),
    /// Read back a data set that `fill` wrote, and compare every byte
    ///
    /// Exits with 0 if the data set is intact, otherwise with 1.
    Verify(DatasetOptions),
    /// Check a history from `run --history` for linearizability and mutual exclusion
    ///
    /// Exits with 0 if the history is legal, and with 1 if it is illegal or the check is
    /// inconclusive.
    Check(CheckOptions),
}

/// Options that locate a running cluster.
#[derive(Debug, Clone, Args)]
pub struct ClusterOptions {
    /// Comma-separated host:port addresses of nodes; any node can redirect to the leader
    #[arg(
        long,
        env = "HOLDFAST_ENDPOINTS",
        value_name = "ADDR,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:7400"
    )]
    endpoints: Vec<String>,
}

impl ClusterOptions {
    /// Returns the trimmed, non-empty endpoints. Fails unless each has the form `host:port`.
    fn endpoints(&self) -> Result<Vec<String>, Error> {
        let trimmed = self.endpoints.iter().map(|endpoint| endpoint.trim().to_owned());
        let endpoints: Vec<String> = trimmed.filter(|endpoint| !endpoint.is_empty()).collect();
        let is_address = |endpoint: &String| {
            let port = endpoint.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            matches!(port, Some(Ok(_)))
        };
        if let Some(bad) = endpoints.iter().find(|endpoint| !is_address(endpoint)) {
            return Err(usage(format!("endpoint `{bad}` is not host:port")));
        }
        if endpoints.is_empty() {
            return Err(usage("no endpoints given; name at least one node as host:port"));
        }
        Ok(endpoints)
    }
}

const RUN_HELP: &str = "\
Examples:
  holdfast-bench run --op put --connections 64 --inflight 64
      closed loop: each of 64 connections keeps 64 requests in flight
  holdfast-bench run --op get --connections 8 --rate 20000 --json
      open loop: 20,000 requests/s regardless of responses; latency counts from the scheduled start
  holdfast-bench run --op mixed --connections 8 --inflight 4 --keys 5 --history run.jsonl
  holdfast-bench check run.jsonl
      32 clients put, get, delete and compare-and-set five keys; then the history is checked

A run writes, and with --history first deletes, the keys under `bench/`.";

/// Client TLS options.
#[derive(Debug, Clone, Args)]
pub struct TlsOptions {
    /// CA certificates that verify the nodes, in PEM; enables TLS
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    cert: Option<PathBuf>,

    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl TlsOptions {
    fn tls(self) -> Option<Tls> {
        let identity = self.cert.zip(self.key);
        self.cacert.map(Tls::new).map(|tls| match identity {
            Some((cert, key)) => tls.with_identity(cert, key),
            None => tls,
        })
    }
}

/// Options of `steady`.
#[derive(Debug, Clone, Args)]
pub struct SteadyOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// Concurrent tasks, each with one put in flight
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tasks: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The validated parameters of `steady`.
#[derive(Debug, Clone)]
pub struct SteadyPlan {
    /// The addresses used to find the cluster.
    pub endpoints: Vec<String>,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// Number of concurrent tasks, each with one put in flight.
    pub tasks: u32,
}

impl SteadyOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self) -> Result<SteadyPlan, Error> {
        let SteadyOptions { cluster, tls, tasks, .. } = self;
        Ok(SteadyPlan { endpoints: cluster.endpoints()?, tls: tls.tls(), tasks })
    }
}

/// Options of `run`.
#[derive(Debug, Clone, Args)]
pub struct RunOptions {
    /// The system under test
    #[arg(long, value_enum, default_value_t = Target::Holdfast)]
    pub target: Target,

    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// The operation to run
    #[arg(long, value_enum, default_value_t = OpKind::Put)]
    pub op: OpKind,

    /// YCSB workload, a to f; short for --op ycsb-a and so on
    #[arg(long, value_name = "LETTER", conflicts_with = "op", value_parser = parse_workload)]
    pub workload: Option<OpKind>,

    /// Skip writing the keys before a read workload, because they already exist
    #[arg(long)]
    pub no_fill: bool,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Requests in flight per connection
    #[arg(long, value_name = "P", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub inflight: u32,

    /// Value size in bytes [default: 256; with --history, just long enough to be unique]
    #[arg(long, value_name = "V")]
    pub value_bytes: Option<usize>,

    /// Number of keys or locks, chosen uniformly except in YCSB workloads [default: 100000; with
    /// --history 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: Option<u64>,

    /// Seconds to measure
    #[arg(long, value_name = "S", default_value_t = 10.0)]
    pub seconds: f64,

    /// Seconds of warm-up before the measurement [default: 1; with --history 0]
    #[arg(long, value_name = "S")]
    pub warmup: Option<f64>,

    /// Total operations per second, for an open loop; without this option the loop is closed
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub rate: Option<u64>,

    /// Maximum items per range read
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub range_limit: u32,

    /// Request timeout in seconds; a timeout also closes the connection
    #[arg(long, value_name = "S", default_value_t = 5.0)]
    pub timeout: f64,

    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Threads of the load generator
    #[arg(long, value_name = "T", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,

    /// Record every operation in this file, one JSON object per line, for `check`
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
}

const WATCH_HELP: &str = "\
Examples:
  holdfast-bench watch --connections 8 --inflight 64 --seconds 4
      compare runs without and with 10,000 watchers, 100 of which receive 200 events/s
  holdfast-bench watch --connections 1 --idle 0 --deaf 10 --transfer 3
      add clients that never read, and transfer leadership every 3 s";

/// Options of `watch`, which include the options of `run` for the put load.
#[derive(Debug, Clone, Args)]
pub struct WatchOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Watchers that each watch a separate range that never changes
    #[arg(long, value_name = "N", default_value_t = 9_900)]
    pub idle: u32,

    /// Active watchers, which all watch the same changing keys
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub followers: u32,

    /// Clients that watch all keys and never read
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub deaf: u32,

    /// Number of clients over which the watchers are spread
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,

    /// Writes per second to the watched keys
    #[arg(long, value_name = "R", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub changes: u32,

    /// Number of rounds, each with one run without watchers and one with them
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,

    /// Transfer leadership every S seconds
    #[arg(long, value_name = "S")]
    pub transfer: Option<f64>,
}

/// The validated parameters of `watch`.
#[derive(Debug, Clone)]
pub struct WatchPlan {
    /// The put load whose throughput is measured.
    pub load: Plan,
    /// Number of watchers on ranges that never change.
    pub idle: u32,
    /// Number of watchers that receive every change of the watched keys.
    pub followers: u32,
    /// Number of clients that watch all keys and never read.
    pub deaf: u32,
    /// Number of clients over which the watchers are spread.
    pub clients: u32,
    /// Writes per second to the watched keys.
    pub changes: u32,
    /// Number of rounds, each with one run without watchers and one with them.
    pub rounds: u32,
    /// Interval between leadership transfers, if any.
    pub transfer: Option<Duration>,
}

impl WatchOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self) -> Result<WatchPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.workload.unwrap_or(self.load.op) != OpKind::Put
            || self.load.history.is_some()
            || self.load.tls.cacert.is_some()
        {
            let message =
                "the load beside watchers is one of puts, without --history and certificates";
            return Err(usage(message));
        }
        let every =
            self.transfer.map(|every| seconds_to_ns("--transfer", every, true)).transpose()?;
        let WatchOptions { load, idle, followers, deaf, clients, changes, rounds, .. } = self;
        let (load, transfer) = (load.plan()?, every.map(Duration::from_nanos));
        Ok(WatchPlan { load, idle, followers, deaf, clients, changes, rounds, transfer })
    }
}

const STRAIN_HELP: &str = "\
Examples:
  holdfast-bench strain --connections 8 --rate 5000 --seconds 20
      with clients that are silent, send one byte per second, leave a request unfinished or never read
  holdfast-bench strain --idle 10000 --silent 0 --slow 0 --unfinished 0 --deaf 0
      with 10,000 idle clients only

The connection limit (--connections-max) and both sides' file limits (ulimit -n) must be high enough. \
Run this only against your own clusters.";

/// Options of `strain`, which include the options of `run` for the measured load.
#[derive(Debug, Clone, Args)]
pub struct StrainOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Clients that send the handshake and nothing else
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub idle: u32,

    /// Clients that connect and send nothing
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub silent: u32,

    /// Clients that send one byte per second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub slow: u32,

    /// Clients that never finish sending a 1 MiB put
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub unfinished: u32,

    /// Clients that repeatedly scan all keys and never read the responses
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub deaf: u32,

    /// Number of rounds, each with one run without misbehaving clients and one with them
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
}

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

impl StrainOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self) -> Result<StrainPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.history.is_some() || self.load.tls.cacert.is_some() {
            return Err(usage("a load under strain has neither --history nor certificates"));
        }
        let StrainOptions { load, idle, silent, slow, unfinished, deaf, rounds } = self;
        Ok(StrainPlan { load: load.plan()?, idle, silent, slow, unfinished, deaf, rounds })
    }
}

const DATASET_HELP: &str = "\
Examples:
  holdfast-bench fill --keys 20000000 --value-bytes 1024
  holdfast-bench verify --keys 20000000 --value-bytes 1024
      write 20 GB, then verify every byte; both commands print the rate for each tenth of the keys";

/// Options of `fill` and `verify`.
#[derive(Debug, Clone, Args)]
pub struct DatasetOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Number of keys in the data set
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10..=1_000_000_000_000))]
    pub keys: u64,

    /// Value size in bytes
    #[arg(long, value_name = "V", default_value_t = 1024)]
    pub value_bytes: usize,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Requests in flight per connection [default: 256 to fill, 4 to verify]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub inflight: Option<u32>,

    /// Request timeout in seconds; a timeout also closes the connection
    #[arg(long, value_name = "S", default_value_t = 30.0)]
    pub timeout: f64,

    /// Seed from which all values are derived
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The validated parameters of `fill` or `verify`.
#[derive(Debug, Clone)]
pub struct DatasetPlan {
    /// Whether to write or verify the data set.
    pub action: Action,
    /// The addresses used to find the leader.
    pub endpoints: Vec<String>,
    /// Number of keys in the data set.
    pub keys: u64,
    /// Value size in bytes.
    pub value_bytes: usize,
    /// Number of connections.
    pub connections: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
    /// Request timeout in nanoseconds.
    pub timeout_ns: u64,
    /// The seed from which all values are derived.
    pub seed: u64,
    /// Whether to print one JSON line instead of a table.
    pub json: bool,
}

impl DatasetOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self, action: Action) -> Result<DatasetPlan, Error> {
        let inflight = self.inflight.unwrap_or(if action == Action::Fill { 256 } else { 4 });
        Ok(DatasetPlan {
            action,
            endpoints: self.cluster.endpoints()?,
            keys: self.keys,
            value_bytes: check_value_bytes(self.value_bytes)?,
            connections: self.connections,
            inflight,
            timeout_ns: seconds_to_ns("--timeout", self.timeout, true)?,
            seed: self.seed,
            json: self.json,
        })
    }
}

const SESSIONS_HELP: &str = "\
Examples:
  holdfast-bench sessions --sessions 1000000 --leader-pid PID
      measure the cost of a million sessions; `holdfast dev` shows each node's PID
  holdfast-bench sessions --sessions 1000 --ending 100000
      measure put latency while 100,000 sessions expire together";

/// Options of `sessions`.
#[derive(Debug, Clone, Args)]
pub struct SessionsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Long-lived sessions, each with a keep-alive every 30 seconds
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    sessions: u32,

    /// Additional sessions that expire together
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    ending: u32,

    /// PID of the leader on this machine, to measure the CPU time of keep-alives
    #[arg(long, value_name = "PID")]
    leader_pid: Option<u32>,

    /// Seconds to measure the leader's CPU time, once with keep-alives and once without
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    json: bool,
}

/// The validated parameters of `sessions`.
#[derive(Debug, Clone)]
pub struct SessionsPlan {
    /// The addresses used to find the leader.
    pub endpoints: Vec<String>,
    /// Number of long-lived sessions.
    pub sessions: u32,
    /// Number of additional sessions that expire together.
    pub ending: u32,
    /// The leader's PID, if its CPU time is to be measured.
    pub leader_pid: Option<u32>,
    /// Seconds for which the leader's CPU time is measured.
    pub seconds: u32,
    /// Whether to print one JSON line instead of a table.
    pub json: bool,
}

impl SessionsOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self) -> Result<SessionsPlan, Error> {
        let endpoints = self.cluster.endpoints()?;
        let SessionsOptions { sessions, ending, leader_pid, seconds, json, .. } = self;
        Ok(SessionsPlan { endpoints, sessions, ending, leader_pid, seconds, json })
    }
}

/// Options of `check`.
#[derive(Debug, Clone, Args)]
pub struct CheckOptions {
    /// The history file
    pub file: PathBuf,

    /// Minimum number of successful operations that the history must contain
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub ops_min: usize,

    /// Accept keys that are not read after their last write
    #[arg(long)]
    pub no_final_reads: bool,
}

/// A system that the load generator can drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// A holdfast cluster
    Holdfast,
    /// etcd over gRPC, with linearizable reads
    Etcd,
    /// ZooKeeper; reads do not consult a quorum, so they are not linearizable
    Zookeeper,
    /// Redis; durable only if it runs with `appendfsync always`
    Redis,
}

impl Target {
    /// Whether the target supports the operations of `op`.
    pub fn supports(self, op: OpKind) -> bool {
        matches!(self, Target::Holdfast | Target::Etcd) || !op.has_ranges()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

/// The operation, or mix of operations, that a run performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OpKind {
    /// Write a key
    Put,
    /// Read a key (linearizable)
    Get,
    /// Read a range that starts at a random key (linearizable)
    Range,
    /// Half puts, half gets; with --history puts, gets, deletes and compare-and-sets
    Mixed,
    /// Acquire and release a lock, with one session per request in flight
    Lock,
    /// 50% gets and 50% puts, on Zipfian keys
    #[value(alias = "a")]
    YcsbA,
    /// 95% gets and 5% puts, on Zipfian keys
    #[value(alias = "b")]
    YcsbB,
    /// Only gets, on Zipfian keys
    #[value(alias = "c")]
    YcsbC,
    /// 95% gets of the latest keys and 5% inserts
    #[value(alias = "d")]
    YcsbD,
    /// 95% short ranges that start at Zipfian keys, and 5% inserts
    #[value(alias = "e")]
    YcsbE,
    /// 50% gets and 50% read-modify-writes, on Zipfian keys
    #[value(alias = "f")]
    YcsbF,
}

impl OpKind {
    /// Whether the workload includes range reads.
    pub fn has_ranges(self) -> bool {
        matches!(self, OpKind::Range | OpKind::YcsbE)
    }

    /// Whether the workload inserts new keys.
    pub fn has_inserts(self) -> bool {
        matches!(self, OpKind::YcsbD | OpKind::YcsbE)
    }
}

impl fmt::Display for OpKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

/// The validated parameters of one run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The system under test.
    pub target: Target,
    /// The addresses used to find the leader.
    pub endpoints: Vec<String>,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// The operation or mix of operations to run.
    pub op: OpKind,
    /// Number of connections, each driven by one worker.
    pub connections: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
    /// Value size in bytes.
    pub value_bytes: usize,
    /// Number of distinct keys or locks.
    pub keys: u64,
    /// Whether the keys already exist, so that the run need not write them first.
    pub is_filled: bool,
    /// Duration of the measurement in nanoseconds.
    pub measured_ns: u64,
    /// Duration of the warm-up in nanoseconds.
    pub warmup_ns: u64,
    /// Operations per second for an open loop, or `None` for a closed loop.
    pub rate: Option<u64>,
    /// Maximum items per range read.
    pub range_limit: u32,
    /// Request timeout in nanoseconds.
    pub timeout_ns: u64,
    /// The seed for all random choices.
    pub seed: u64,
    /// Number of load generator threads.
    pub threads: u32,
    /// Whether to print one JSON line instead of a table.
    pub json: bool,
    /// The file in which to record every operation, if any.
    pub history: Option<PathBuf>,
}

impl RunOptions {
    /// Validates the options and converts them to a plan.
    pub fn plan(self) -> Result<Plan, Error> {
        let (target, op) = (self.target, self.workload.unwrap_or(self.op));
        let is_recorded = self.history.is_some();
        if target != Target::Holdfast && (is_recorded || self.tls.cacert.is_some()) {
            return Err(usage(format!("{target} is driven without --history and certificates")));
        }
        if !target.supports(op) {
            return Err(usage(format!("{target} has no ranges; use another --op than {op}")));
        }
        if is_recorded && !matches!(op, OpKind::Put | OpKind::Get | OpKind::Mixed | OpKind::Lock) {
            return Err(usage(
                "ranges and YCSB cannot be recorded; use another --op with --history",
            ));
        }
        let value_bytes =
            check_value_bytes(self.value_bytes.unwrap_or(if is_recorded { 0 } else { 256 }))?;
        Ok(Plan {
            target,
            endpoints: self.cluster.endpoints()?,
            tls: self.tls.tls(),
            op,
            connections: self.connections,
            inflight: self.inflight,
            value_bytes,
            keys: self.keys.unwrap_or(if is_recorded { 5 } else { 100_000 }),
            is_filled: self.no_fill,
            measured_ns: seconds_to_ns("--seconds", self.seconds, true)?,
            warmup_ns: seconds_to_ns(
                "--warmup",
                self.warmup.unwrap_or(if is_recorded { 0.0 } else { 1.0 }),
                false,
            )?,
            rate: self.rate,
            range_limit: self.range_limit,
            timeout_ns: seconds_to_ns("--timeout", self.timeout, true)?,
            seed: self.seed,
            threads: self.threads,
            json: self.json,
            history: self.history,
        })
    }

    fn require_holdfast(&self) -> Result<(), Error> {
        if self.target != Target::Holdfast {
            return Err(usage(format!("only `run` and `compare` drive {}", self.target)));
        }
        Ok(())
    }
}

fn parse_workload(letter: &str) -> Result<OpKind, &'static str> {
    OpKind::from_str(&format!("ycsb-{letter}"), true).map_err(|_| "the workloads are a to f")
}

/// Writes the command-line name of an enum value.
pub(crate) fn write_name(value: &impl ValueEnum, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(value.to_possible_value().expect("no value is hidden").get_name())
}

pub(crate) fn usage(message: impl Into<String>) -> Error {
    Error::Usage(message.into())
}

/// Checks a value size against the protocol's limit.
pub(crate) fn check_value_bytes(given: usize) -> Result<usize, Error> {
    let max = protocol::VALUE_BYTES_MAX;
    if given > max {
        return Err(usage(format!("--value-bytes {given} exceeds the limit of {max}")));
    }
    Ok(given)
}

/// Converts the value of `option` from seconds to nanoseconds. Rejects negative values and more
/// than 100 days.
#[expect(clippy::cast_possible_truncation, reason = "the range was checked")]
#[expect(clippy::cast_sign_loss, reason = "the range was checked")]
pub(crate) fn seconds_to_ns(
    option: &str,
    seconds: f64,
    must_be_positive: bool,
) -> Result<u64, Error> {
    let is_good = (0.0..=8_640_000.0).contains(&seconds) && (seconds > 0.0 || !must_be_positive);
    if !is_good {
        return Err(usage(format!("{option} {seconds} is not a sensible number of seconds")));
    }
    Ok((seconds * 1e9) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(arguments: &[&str]) -> Result<Plan, Error> {
        let words = ["holdfast-bench", "run"].iter().chain(arguments);
        let Command::Run(options) = Cli::try_parse_from(words).unwrap().command else {
            unreachable!("the subcommand is run")
        };
        options.plan()
    }

    fn error_of(arguments: &[&str]) -> String {
        plan(arguments).unwrap_err().to_string()
    }

    #[test]
    fn unsupported_option_error_names_the_target() {
        assert!(
            error_of(&["--target", "redis", "--workload", "e"]).starts_with("redis has no ranges")
        );
        assert!(error_of(&["--target", "etcd", "--history", "x"]).starts_with("etcd is driven"));
        assert_eq!(plan(&["--target", "etcd", "--workload", "E"]).unwrap().op, OpKind::YcsbE);
    }

    #[test]
    fn invalid_options_are_rejected() {
        assert_eq!(error_of(&["--endpoints", "a:1,b"]), "endpoint `b` is not host:port");
        assert!(error_of(&["--endpoints", " ,"]).starts_with("no endpoints"));
        assert!(error_of(&["--seconds", "0"]).contains("--seconds 0"));
        assert!(error_of(&["--warmup", "NaN"]).contains("--warmup NaN"));
        assert!(error_of(&["--value-bytes", "8388609"]).contains("exceeds"));
        assert!(error_of(&["--op", "range", "--history", "x"]).contains("ranges"));
    }

    #[test]
    fn recorded_run_defaults_to_few_keys_and_no_warmup() {
        let recorded = plan(&["--history", "x"]).unwrap();
        assert_eq!((recorded.keys, recorded.warmup_ns, recorded.value_bytes), (5, 0, 0));
        let explicit = plan(&["--history", "x", "--keys", "9", "--warmup", "2"]).unwrap();
        assert_eq!((explicit.keys, explicit.warmup_ns), (9, 2_000_000_000));
        let plain = plan(&[]).unwrap();
        assert_eq!((plain.keys, plain.warmup_ns, plain.value_bytes), (100_000, 1_000_000_000, 256));
    }
}
