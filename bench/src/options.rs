//! The command line, and what it means together.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use client::Tls;

use crate::compare::CompareOptions;
use crate::cost::CostOptions;
use crate::error::Error;
use crate::scale::ScaleOptions;
use crate::tail::TailOptions;
use crate::whole::Act;

/// Drives a cluster and measures it.
#[derive(Debug, Parser)]
#[command(name = "holdfast-bench", version, max_term_width = 100)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Put a load on a cluster and report throughput and latency
    #[command(after_help = RUN_HELP)]
    Run(RunOptions),
    /// Start holdfast, etcd, ZooKeeper and Redis, and give them the same work in alternating rounds
    Compare(CompareOptions),
    /// Start holdfast: what does one operation cost each of its threads?
    Cost(CostOptions),
    /// Start holdfast: how fast is it with more connections, requests in flight, bytes, keys or nodes?
    Scale(ScaleOptions),
    /// Start holdfast: how slow are the slowest operations while it has other things to do?
    Tail(TailOptions),
    /// Have many watch beside a load of puts: what does that cost, and is everybody told everything?
    ///
    /// Exits with 0 when every follower was told every change, once and in order, with 1 when not.
    #[command(after_help = WATCH_HELP)]
    Watch(CrowdOptions),
    /// Have clients beside a load that behave badly: how much slower does it get, and how much memory does the node take?
    #[command(after_help = STRAIN_HELP)]
    Strain(StrainOptions),
    /// Put keys until stdin ends, as a program does: did it notice that somebody worked on the cluster?
    ///
    /// Exits with 0 when no put failed and all of them are there, with 1 when not.
    Steady(SteadyOptions),
    /// Have many sessions: what do they cost the leader, and how long does a put take while many end at once?
    #[command(after_help = SESSIONS_HELP)]
    Sessions(SessionsOptions),
    /// Write every key of a data set once, in order
    #[command(after_help = WHOLE_HELP)]
    Fill(WholeOptions),
    /// Read a data set back that `fill` wrote, in order, and compare every byte
    ///
    /// Exits with 0 when all of it is there, with 1 when not.
    Verify(WholeOptions),
    /// Check a history that `run --history` wrote: is it linearizable, do its locks exclude each other?
    ///
    /// Exits with 0 when it is, with 1 when it is not or when nothing could be shown.
    Check(CheckOptions),
}

/// Where the cluster is.
#[derive(Debug, Clone, Args)]
pub struct ClusterOptions {
    /// Nodes to begin with, host:port, separated by commas; the leader is found from any of them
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
    /// The endpoints without blanks; each must be `host:port`.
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
      open loop: 20,000 requests a second, whatever the cluster does; latency counts from when a request
      should have started
  holdfast-bench run --op mixed --connections 8 --inflight 4 --keys 5 --history run.jsonl
  holdfast-bench check run.jsonl
      32 clients put, get, delete and compare-and-set five keys; then the history is judged

A run writes, and with --history first deletes, the keys under `bench/`.";

/// What the nodes are spoken to with.
#[derive(Debug, Clone, Args)]
pub struct TlsOptions {
    /// The authorities that sign for the nodes, as PEM: the load speaks TLS
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// The certificate that is shown to the nodes, as PEM
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    cert: Option<PathBuf>,

    /// Its private key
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

    /// Tasks, each with one put at a time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tasks: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// Options of `steady`, checked.
#[derive(Debug, Clone)]
pub struct SteadyPlan {
    /// Nodes to begin with.
    pub endpoints: Vec<String>,
    /// What they are spoken to with.
    pub tls: Option<Tls>,
    /// Tasks.
    pub tasks: u32,
}

impl SteadyOptions {
    /// Checks the options together.
    pub fn plan(self) -> Result<SteadyPlan, Error> {
        let SteadyOptions { cluster, tls, tasks, .. } = self;
        Ok(SteadyPlan { endpoints: cluster.endpoints()?, tls: tls.tls(), tasks })
    }
}

/// Options of `run`.
#[derive(Debug, Clone, Args)]
pub struct RunOptions {
    /// What to drive
    #[arg(long, value_enum, default_value_t = Target::Holdfast)]
    pub target: Target,

    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// The operation
    #[arg(long, value_enum, default_value_t = OpKind::Put)]
    pub op: OpKind,

    /// A workload of YCSB, a to f: short for --op ycsb-a and so on
    #[arg(long, value_name = "LETTER", conflicts_with = "op", value_parser = workload)]
    pub workload: Option<OpKind>,

    /// Do not write the keys before they are read: they are there
    #[arg(long)]
    pub no_fill: bool,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Requests in flight per connection
    #[arg(long, value_name = "P", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub inflight: u32,

    /// Bytes of a value [default: 256; with --history as many as make it unique]
    #[arg(long, value_name = "V")]
    pub value_bytes: Option<usize>,

    /// Different keys (or locks), chosen uniformly but by YCSB [default: 100000; with --history 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: Option<u64>,

    /// Seconds that are measured
    #[arg(long, value_name = "S", default_value_t = 10.0)]
    pub seconds: f64,

    /// Seconds before that, which are not [default: 1; with --history 0]
    #[arg(long, value_name = "S")]
    pub warmup: Option<f64>,

    /// Operations a second of all connections together (open loop); without it, as many as are answered
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub rate: Option<u64>,

    /// Items of a range at most
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub range_limit: u32,

    /// Seconds after which a request without an answer is given up, and its connection with it
    #[arg(long, value_name = "S", default_value_t = 5.0)]
    pub timeout: f64,

    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Threads of the load generator
    #[arg(long, value_name = "T", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,

    /// Write every operation to this file, as one JSON object a line, for `check`
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
}

const WATCH_HELP: &str = "\
Examples:
  holdfast-bench watch --connections 8 --inflight 64 --seconds 4
      rounds with 10,000 watchers, 100 of which are told 200 changes a second, and rounds without
  holdfast-bench watch --connections 1 --idle 0 --deaf 10 --transfer 3
      beside clients that read nothing, while another node comes to lead every three seconds";

/// Options of `watch`: those of `run`, for the load of puts, and these.
#[derive(Debug, Clone, Args)]
pub struct CrowdOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Watchers each of a range of its own, where nothing happens
    #[arg(long, value_name = "N", default_value_t = 9_900)]
    pub idle: u32,

    /// Watchers that all follow the same keys
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub followers: u32,

    /// Clients that ask for every change of all keys and read nothing
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub deaf: u32,

    /// Clients that the watchers share
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,

    /// Changes of the followed keys a second
    #[arg(long, value_name = "R", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub changes: u32,

    /// Rounds, each once without watchers and once with them
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,

    /// Let another node lead every so many seconds
    #[arg(long, value_name = "S")]
    pub transfer: Option<f64>,
}

/// Options of `watch`, checked.
#[derive(Debug, Clone)]
pub struct CrowdPlan {
    /// The load of puts.
    pub load: Plan,
    /// Watchers of ranges where nothing happens.
    pub idle: u32,
    /// Watchers that are told every change of the followed keys.
    pub followers: u32,
    /// Clients that read nothing.
    pub deaf: u32,
    /// Clients that the watchers share.
    pub clients: u32,
    /// Changes a second.
    pub changes: u32,
    /// Rounds.
    pub rounds: u32,
    /// How often another node comes to lead.
    pub transfer: Option<Duration>,
}

impl CrowdOptions {
    /// Checks the options together.
    pub fn plan(self) -> Result<CrowdPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.workload.unwrap_or(self.load.op) != OpKind::Put
            || self.load.history.is_some()
            || self.load.tls.cacert.is_some()
        {
            let message =
                "the load beside watchers is one of puts, without --history and certificates";
            return Err(usage(message));
        }
        let every = self.transfer.map(|every| ns("--transfer", every, true)).transpose()?;
        let CrowdOptions { load, idle, followers, deaf, clients, changes, rounds, .. } = self;
        let (load, transfer) = (load.plan()?, every.map(Duration::from_nanos));
        Ok(CrowdPlan { load, idle, followers, deaf, clients, changes, rounds, transfer })
    }
}

const STRAIN_HELP: &str = "\
Examples:
  holdfast-bench strain --connections 8 --rate 5000 --seconds 20
      beside clients that say nothing, send a byte a second, do not finish, or do not read
  holdfast-bench strain --idle 10000 --silent 0 --slow 0 --unfinished 0 --deaf 0
      beside 10,000 that only are there

The nodes must let so many in (--connections-max), and both sides have as many files open (ulimit -n). \
Strain only clusters of your own.";

/// Options of `strain`: those of `run`, for the load, and these.
#[derive(Debug, Clone, Args)]
pub struct StrainOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Clients that say hello, and nothing more
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub idle: u32,

    /// Clients that connect, and say nothing
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub silent: u32,

    /// Clients that send a byte a second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub slow: u32,

    /// Clients that do not finish a put of 1 MiB
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub unfinished: u32,

    /// Clients that ask for all keys again and again, and read nothing
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub deaf: u32,

    /// Rounds, each once alone and once beside them
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
}

/// Options of `strain`, checked.
#[derive(Debug, Clone)]
pub struct StrainPlan {
    /// The load that is measured.
    pub load: Plan,
    /// Clients that say hello, and nothing more.
    pub idle: u32,
    /// Clients that say nothing.
    pub silent: u32,
    /// Clients that send a byte a second.
    pub slow: u32,
    /// Clients that do not finish a request.
    pub unfinished: u32,
    /// Clients that read nothing.
    pub deaf: u32,
    /// Rounds.
    pub rounds: u32,
}

impl StrainOptions {
    /// Checks the options together.
    pub fn plan(self) -> Result<StrainPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.history.is_some() || self.load.tls.cacert.is_some() {
            return Err(usage("a load under strain has neither --history nor certificates"));
        }
        let StrainOptions { load, idle, silent, slow, unfinished, deaf, rounds } = self;
        Ok(StrainPlan { load: load.plan()?, idle, silent, slow, unfinished, deaf, rounds })
    }
}

const WHOLE_HELP: &str = "\
Examples:
  holdfast-bench fill --keys 20000000 --value-bytes 1024
  holdfast-bench verify --keys 20000000 --value-bytes 1024
      20 GB, and whether each byte of it is there; both print the rate of every tenth";

/// Options of `fill` and `verify`.
#[derive(Debug, Clone, Args)]
pub struct WholeOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Keys of the data set
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10..=1_000_000_000_000))]
    pub keys: u64,

    /// Bytes of a value
    #[arg(long, value_name = "V", default_value_t = 1024)]
    pub value_bytes: usize,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Requests in flight per connection [default: 256 to fill, 4 to verify]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub inflight: Option<u32>,

    /// Seconds after which a request without an answer is given up, and its connection with it
    #[arg(long, value_name = "S", default_value_t = 30.0)]
    pub timeout: f64,

    /// Seed of all values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// Options of `fill` or `verify`, checked.
#[derive(Debug, Clone)]
pub struct WholePlan {
    /// What to do.
    pub act: Act,
    /// Nodes to begin with.
    pub endpoints: Vec<String>,
    /// Keys of the data set.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Connections.
    pub lanes: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
    /// Nanoseconds after which a request is given up.
    pub timeout_ns: u64,
    /// Seed of all values.
    pub seed: u64,
    /// Print one JSON line instead of a table.
    pub json: bool,
}

impl WholeOptions {
    /// Checks the options together.
    pub fn plan(self, act: Act) -> Result<WholePlan, Error> {
        let inflight = self.inflight.unwrap_or(if act == Act::Fill { 256 } else { 4 });
        Ok(WholePlan {
            act,
            endpoints: self.cluster.endpoints()?,
            keys: self.keys,
            value_bytes: value_bytes(self.value_bytes)?,
            lanes: self.connections,
            inflight,
            timeout_ns: ns("--timeout", self.timeout, true)?,
            seed: self.seed,
            json: self.json,
        })
    }
}

const SESSIONS_HELP: &str = "\
Examples:
  holdfast-bench sessions --sessions 1000000 --leader-pid PID
      what a million sessions cost; `dev` shows the number of each node's process
  holdfast-bench sessions --sessions 1000 --ending 100000
      how long a put takes while 100,000 sessions end at once";

/// Options of `sessions`.
#[derive(Debug, Clone, Args)]
pub struct SessionsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Sessions that are kept alive, each every 30 seconds
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    sessions: u32,

    /// Further sessions that end at once
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    ending: u32,

    /// The leader's process on this machine, to tell what keeping sessions alive takes of its processor time
    #[arg(long, value_name = "PID")]
    leader_pid: Option<u32>,

    /// Seconds for which that is measured, once with keep-alives and once without
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    json: bool,
}

/// Options of `sessions`, checked.
#[derive(Debug, Clone)]
pub struct SessionsPlan {
    /// Nodes to begin with.
    pub endpoints: Vec<String>,
    /// Sessions that are kept alive.
    pub sessions: u32,
    /// Sessions that end at once.
    pub ending: u32,
    /// The leader's process.
    pub leader_pid: Option<u32>,
    /// How long its processor time is measured.
    pub seconds: u32,
    /// Print one JSON line instead of a table.
    pub json: bool,
}

impl SessionsOptions {
    /// Checks the options together.
    pub fn plan(self) -> Result<SessionsPlan, Error> {
        let endpoints = self.cluster.endpoints()?;
        let SessionsOptions { sessions, ending, leader_pid, seconds, json, .. } = self;
        Ok(SessionsPlan { endpoints, sessions, ending, leader_pid, seconds, json })
    }
}

/// Options of `check`.
#[derive(Debug, Clone, Args)]
pub struct CheckOptions {
    /// The history
    pub file: PathBuf,

    /// The least number of operations that must have been done
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub ops_min: usize,

    /// Pass keys that are not read after their last write
    #[arg(long)]
    pub no_final_reads: bool,
}

/// What can be driven.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// A holdfast cluster
    Holdfast,
    /// etcd, by gRPC; linearizable reads
    Etcd,
    /// ZooKeeper; its reads ask no majority, so they are not linearizable
    Zookeeper,
    /// Redis; durable only if it runs with `appendfsync always`
    Redis,
}

impl Target {
    /// Whether it can do operations of this kind.
    pub fn has(self, op: OpKind) -> bool {
        matches!(self, Target::Holdfast | Target::Etcd) || !op.has_ranges()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

/// What one operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OpKind {
    /// Write a key
    Put,
    /// Read a key (linearizable)
    Get,
    /// Read the keys from a random one on (linearizable)
    Range,
    /// Half puts, half gets; with --history puts, gets, deletes and compare-and-sets
    Mixed,
    /// Acquire a lock and release it, each request in flight with a session of its own
    Lock,
    /// Half gets, half puts, of popular keys
    #[value(alias = "a")]
    YcsbA,
    /// 95 % gets, 5 % puts, of popular keys
    #[value(alias = "b")]
    YcsbB,
    /// Gets of popular keys
    #[value(alias = "c")]
    YcsbC,
    /// 95 % gets of the latest keys, 5 % new keys
    #[value(alias = "d")]
    YcsbD,
    /// 95 % short ranges from popular keys on, 5 % new keys
    #[value(alias = "e")]
    YcsbE,
    /// Half gets, half a get and then a put, of popular keys
    #[value(alias = "f")]
    YcsbF,
}

impl OpKind {
    /// Whether it reads ranges.
    pub fn has_ranges(self) -> bool {
        matches!(self, OpKind::Range | OpKind::YcsbE)
    }

    /// Whether it adds keys.
    pub fn has_inserts(self) -> bool {
        matches!(self, OpKind::YcsbD | OpKind::YcsbE)
    }
}

impl fmt::Display for OpKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

/// A run's options, checked.
#[derive(Debug, Clone)]
pub struct Plan {
    /// What is driven.
    pub target: Target,
    /// Nodes to begin with.
    pub endpoints: Vec<String>,
    /// What they are spoken to with.
    pub tls: Option<Tls>,
    /// What one operation is.
    pub op: OpKind,
    /// Connections.
    pub lanes: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Different keys.
    pub keys: u64,
    /// Whether they have been written already.
    pub is_filled: bool,
    /// Nanoseconds measured.
    pub measured_ns: u64,
    /// Nanoseconds before that.
    pub warmup_ns: u64,
    /// Operations a second, in an open loop.
    pub rate: Option<u64>,
    /// Items of a range at most.
    pub range_limit: u32,
    /// Nanoseconds after which a request is given up.
    pub timeout_ns: u64,
    /// Seed of all random choices.
    pub seed: u64,
    /// Threads of the load generator.
    pub threads: u32,
    /// Print one JSON line instead of a table.
    pub json: bool,
    /// Where every operation goes.
    pub history: Option<PathBuf>,
}

impl RunOptions {
    /// Checks the options together.
    pub fn plan(self) -> Result<Plan, Error> {
        let (target, op) = (self.target, self.workload.unwrap_or(self.op));
        let is_recorded = self.history.is_some();
        if target != Target::Holdfast && (is_recorded || self.tls.cacert.is_some()) {
            return Err(usage(format!("{target} is driven without --history and certificates")));
        }
        if !target.has(op) {
            return Err(usage(format!("{target} has no ranges; use another --op than {op}")));
        }
        if is_recorded && !matches!(op, OpKind::Put | OpKind::Get | OpKind::Mixed | OpKind::Lock) {
            return Err(usage(
                "ranges and YCSB cannot be recorded; use another --op with --history",
            ));
        }
        let value_bytes =
            value_bytes(self.value_bytes.unwrap_or(if is_recorded { 0 } else { 256 }))?;
        Ok(Plan {
            target,
            endpoints: self.cluster.endpoints()?,
            tls: self.tls.tls(),
            op,
            lanes: self.connections,
            inflight: self.inflight,
            value_bytes,
            keys: self.keys.unwrap_or(if is_recorded { 5 } else { 100_000 }),
            is_filled: self.no_fill,
            measured_ns: ns("--seconds", self.seconds, true)?,
            warmup_ns: ns(
                "--warmup",
                self.warmup.unwrap_or(if is_recorded { 0.0 } else { 1.0 }),
                false,
            )?,
            rate: self.rate,
            range_limit: self.range_limit,
            timeout_ns: ns("--timeout", self.timeout, true)?,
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

fn workload(letter: &str) -> Result<OpKind, &'static str> {
    OpKind::from_str(&format!("ycsb-{letter}"), true).map_err(|_| "the workloads are a to f")
}

/// Writes a value as it is called on the command line.
pub(crate) fn write_name(value: &impl ValueEnum, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(value.to_possible_value().expect("no value is hidden").get_name())
}

pub(crate) fn usage(message: impl Into<String>) -> Error {
    Error::Usage(message.into())
}

/// A length that the protocol takes.
pub(crate) fn value_bytes(given: usize) -> Result<usize, Error> {
    let max = protocol::VALUE_BYTES_MAX;
    if given > max {
        return Err(usage(format!("--value-bytes {given} exceeds the limit of {max}")));
    }
    Ok(given)
}

/// Seconds as nanoseconds; at most a hundred days.
#[expect(clippy::cast_possible_truncation, reason = "the range was checked")]
#[expect(clippy::cast_sign_loss, reason = "the range was checked")]
pub(crate) fn ns(option: &str, seconds: f64, must_be_positive: bool) -> Result<u64, Error> {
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
            unreachable!("the word was run")
        };
        options.plan()
    }

    fn refusal(arguments: &[&str]) -> String {
        plan(arguments).unwrap_err().to_string()
    }

    #[test]
    fn what_a_rival_cannot_do_is_refused_by_name() {
        assert!(
            refusal(&["--target", "redis", "--workload", "e"]).starts_with("redis has no ranges")
        );
        assert!(refusal(&["--target", "etcd", "--history", "x"]).starts_with("etcd is driven"));
        assert_eq!(plan(&["--target", "etcd", "--workload", "E"]).unwrap().op, OpKind::YcsbE);
    }

    #[test]
    fn bad_options_are_refused() {
        assert_eq!(refusal(&["--endpoints", "a:1,b"]), "endpoint `b` is not host:port");
        assert!(refusal(&["--endpoints", " ,"]).starts_with("no endpoints"));
        assert!(refusal(&["--seconds", "0"]).contains("--seconds 0"));
        assert!(refusal(&["--warmup", "NaN"]).contains("--warmup NaN"));
        assert!(refusal(&["--value-bytes", "8388609"]).contains("exceeds"));
        assert!(refusal(&["--op", "range", "--history", "x"]).contains("ranges"));
    }

    #[test]
    fn a_history_has_few_keys_and_no_warmup_unless_told() {
        let recorded = plan(&["--history", "x"]).unwrap();
        assert_eq!((recorded.keys, recorded.warmup_ns, recorded.value_bytes), (5, 0, 0));
        let told = plan(&["--history", "x", "--keys", "9", "--warmup", "2"]).unwrap();
        assert_eq!((told.keys, told.warmup_ns), (9, 2_000_000_000));
        let plain = plan(&[]).unwrap();
        assert_eq!((plain.keys, plain.warmup_ns, plain.value_bytes), (100_000, 1_000_000_000, 256));
    }
}
