//! Starts temporary clusters and runs experiments on them: `clients`, `compare`, `cost`,
//! `degraded`, `kubernetes`, `replay`, `restart`, `scale`, `strain --cases` and `tail`.
//!
//! The servers and their files are removed when the load generator exits.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use clap::Args;
use client::{Client, Tls};
use kit::sandbox::Sandbox;

use self::placement::Placement;
use crate::args::{check_value_bytes, parse_number, seconds_to_ns};
use crate::error::Error;
use crate::load::options::ClusterOptions;
use crate::load::plan::{BATCH_DEFAULT, Driver, OpKind, Plan};
use crate::load::run;
use crate::load::scenarios::fanout::{self, FanoutOptions, FanoutReport};
use crate::load::workload::{Concurrency, Workload};
use crate::report::Report;
use crate::targets::etcd::storage::Storage;
use crate::targets::{self, Connected, Target, library};

pub mod clients;
pub mod compare;
pub mod cost;
pub mod degraded;
pub mod holdfast;
pub mod kubernetes;
pub mod machine;
pub mod placement;
pub mod replay;
pub mod restart;
pub mod rivals;
pub mod scale;
mod single_node;
pub mod strain;
pub mod tail;
mod threads;

/// Timeout for checking whether one server is the leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const COMPACTION_TIMEOUT: Duration = Duration::from_mins(10);
const RANGE_LIMIT_DEFAULT: u32 = 100;
const REQUEST_TIMEOUT_NS: u64 = 15_000_000_000;

/// The options shared by all commands that start servers: data directory, TLS, server flags, run
/// parameters and output format.
#[derive(Debug, Clone, Args)]
pub struct Harness {
    /// Directory on the disk under test; files created in it are removed afterwards
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,

    /// Enable TLS for holdfast's client and peer connections
    #[arg(long)]
    pub tls: bool,

    /// Extra argument for `holdfast serve`, such as --serve-flag=--io=syscall; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    pub serve_flag: Vec<String>,

    /// Value size in bytes
    #[arg(long, value_name = "V", default_value_t = 256)]
    pub value_bytes: usize,

    /// Number of keys or locks; all keys are written before the first run
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: u64,

    /// Keys per range read
    #[arg(long, value_name = "N", default_value_t = RANGE_LIMIT_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub range_limit: u32,

    /// Seconds to measure each run
    #[arg(long, value_name = "S", default_value_t = 3.0)]
    pub seconds: f64,

    /// Seconds of warm-up before each measurement
    #[arg(long, value_name = "S", default_value_t = 0.5)]
    pub warmup: f64,

    /// Seconds of puts before a new cluster's first run; a cluster is slower until its memory and
    /// files stop growing
    #[arg(long, value_name = "S", default_value_t = 0.0)]
    pub age: f64,

    /// Maximum seconds to wait for idle CPUs and disks before each run
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub settle: f64,

    /// Threads of the load generator
    #[arg(long, value_name = "T", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,

    /// The hosts and disks of the nodes.
    #[command(flatten)]
    pub placement: Placement,
}

impl Harness {
    /// Creates the options of a command that generates its own load, and needs only new servers.
    fn for_own_load(dir: PathBuf, serve_flag: Vec<String>) -> Harness {
        Harness {
            dir,
            serve_flag,
            tls: false,
            value_bytes: 256,
            keys: 1,
            range_limit: RANGE_LIMIT_DEFAULT,
            seconds: 1.0,
            warmup: 0.0,
            age: 0.0,
            settle: 1.0,
            threads: 1,
            json: false,
            placement: Placement::default(),
        }
    }

    /// Validates the options. Call this before starting any server.
    pub fn check(&self) -> Result<(), Error> {
        seconds_to_ns("--settle", self.settle, false)?;
        seconds_to_ns("--age", self.age, false)?;
        self.plan(Target::Holdfast, Vec::new(), None).map(drop)
    }

    /// Waits up to `--settle` seconds for background work from the previous run to finish.
    pub fn wait_until_idle(&self) {
        machine::wait_until_idle(Duration::from_secs_f64(self.settle));
    }

    /// Describes the measurement method in one sentence, for reports.
    pub fn method(&self) -> String {
        let Harness { seconds, warmup, keys, value_bytes, age, .. } = self;
        let aged = if *age > 0.0 {
            format!(", on servers aged by {age} s of puts")
        } else {
            String::new()
        };
        let wrapper = self.placement.wrapper.as_ref();
        let wrapper = wrapper.map_or_else(String::new, |it| format!(", which run under `{it}`"));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        format!(
            "Runs of {seconds} s after {warmup} s of warm-up, {keys} keys, values of {value_bytes} B{aged}; \
             the load goes to the leader and shares {cores} cores with the servers{wrapper}."
        )
    }

    fn plan(
        &self,
        target: Target,
        endpoints: Vec<String>,
        tls: Option<Tls>,
    ) -> Result<Plan, Error> {
        Ok(Plan {
            target,
            endpoints,
            tls,
            driver: Driver::Raw,
            batch: BATCH_DEFAULT,
            op: OpKind::Put,
            connections: 1,
            inflight: 1,
            value_bytes: check_value_bytes(self.value_bytes)?,
            keys: self.keys,
            is_filled: true,
            measured_ns: seconds_to_ns("--seconds", self.seconds, true)?,
            warmup_ns: seconds_to_ns("--warmup", self.warmup, false)?,
            rate: None,
            range_limit: self.range_limit,
            timeout_ns: REQUEST_TIMEOUT_NS,
            seed: 0,
            threads: self.threads,
            history: None,
        })
    }
}

/// The running nodes of one system under test, numbered from 0. Dropping this value kills the nodes
/// and removes their files.
#[derive(Debug)]
pub struct Servers {
    /// The nodes' processes and files.
    pub sandbox: Sandbox,
    /// A description of the nodes' version and configuration, for reports.
    pub setup: String,
    /// The template for the parameters of every run on these nodes.
    common: Plan,
    /// Number of keys that earlier runs have inserted.
    inserted: u64,
    /// The revision of the last compaction, or `None` if the system needs no compaction requests.
    compacted: Option<i64>,
}

impl Servers {
    /// Waits until the nodes in `sandbox` have elected a leader, then preloads the benchmark's
    /// keys.
    fn fill(sandbox: Sandbox, setup: String, common: Plan) -> Result<Servers, Error> {
        let mut servers = Servers { sandbox, setup, common, inserted: 0, compacted: None };
        servers.leader()?;
        run::write_keys(servers.common.clone())?;
        Ok(servers)
    }

    /// Warms up a new cluster with `--age` seconds of puts.
    fn aged(mut self, harness: &Harness) -> Result<Servers, Error> {
        let measured_ns = seconds_to_ns("--age", harness.age, false)?;
        if measured_ns > 0 {
            self.put_for(Concurrency { connections: 16, inflight: 128 }, measured_ns)?;
        }
        Ok(self)
    }

    /// The system that these nodes run.
    pub fn target(&self) -> Target {
        self.common.target
    }

    /// The nodes' addresses for the API of [`Servers::target`].
    pub fn endpoints(&self) -> &[String] {
        &self.common.endpoints
    }

    /// Creates a client of the native API. Requires: the caller runs within a Tokio runtime.
    fn client(&self) -> Result<Client, Error> {
        Ok(library::holdfast(&self.common.endpoints, self.common.tls.as_ref())?)
    }

    /// Waits for a leader and returns its node number.
    pub fn leader(&mut self) -> Result<usize, Error> {
        self.leader_other_than(None)
    }

    /// Waits for a leader other than `former` and returns its node number.
    pub fn leader_other_than(&mut self, former: Option<usize>) -> Result<usize, Error> {
        let (runtime, Plan { target, endpoints, tls, .. }) = (run::runtime(1)?, &self.common);
        let leads = async |addr: &str| {
            let connect = Box::pin(targets::connect(*target, addr, tls.as_ref()));
            matches!(
                tokio::time::timeout(PROBE_TIMEOUT, connect).await,
                Ok(Ok(Connected::Leader(_)))
            )
        };
        let nodes = (0..endpoints.len()).filter(|node| Some(*node) != former);
        self.sandbox.wait_for("a leader", |_| {
            Ok(nodes.clone().find(|node| runtime.block_on(leads(&endpoints[*node]))))
        })
    }

    /// Builds the parameters of the next run. Each run gets a new random seed, so that it does not
    /// simply repeat the accesses that the previous run has cached.
    pub fn plan(&mut self, work: Workload) -> Plan {
        let Workload { op, shape: Concurrency { connections, inflight }, rate } = work;
        let keys = self.common.keys + if op.has_inserts() { self.inserted } else { 0 };
        self.common.seed += 1;
        let (op, driver) = match (op, self.target()) {
            // A raw connection to NATS sends each put as an append.
            (OpKind::Append, Target::Nats) => (OpKind::Put, Driver::Raw),
            // The other systems take appends only from their client libraries.
            (OpKind::Append, _) => (op, Driver::Tasks),
            _ => (op, self.common.driver),
        };
        Plan { driver, op, connections, inflight, keys, rate, ..self.common.clone() }
    }

    /// Runs a workload once and returns its report.
    pub fn measure(&mut self, work: Workload) -> Result<Report, Error> {
        let plan = self.plan(work);
        self.run(plan)
    }

    /// Delivers `changes` puts to each of `watchers` watchers, all connected to the leader.
    pub fn measure_fanout(&mut self, watchers: u32, changes: u32) -> Result<FanoutReport, Error> {
        let report = fanout::run(&FanoutOptions {
            cluster: ClusterOptions { endpoints: vec![self.leader_endpoint()?] },
            target: self.common.target,
            tls: self.common.tls.clone(),
            watchers,
            clients: fanout::CLIENTS_DEFAULT,
            changes,
            inflight: fanout::INFLIGHT_DEFAULT,
            value_bytes: self.common.value_bytes,
            json: false,
        });
        self.sandbox.require_alive()?;
        report
    }

    /// Runs a closed loop of puts for `measured_ns` nanoseconds, without a warm-up.
    pub fn put_for(&mut self, shape: Concurrency, measured_ns: u64) -> Result<Report, Error> {
        let plan = self.plan(Workload { op: OpKind::Put, shape, rate: None });
        self.run(Plan { warmup_ns: 0, measured_ns, ..plan })
    }

    /// The current and the peak resident memory of the leader, in MiB.
    pub fn leader_memory_mib(&mut self) -> Result<[u64; 2], Error> {
        let leader = self.leader()?;
        let process = self.sandbox.pids().find(|(node, _)| *node == leader);
        machine::resident_mib(process.expect("the leader is running").1)
    }

    /// Runs `plan`. Fails if a node has exited by the end of the run.
    pub fn run(&mut self, plan: Plan) -> Result<Report, Error> {
        let report = run::run(plan);
        self.sandbox.require_alive()?;
        report.inspect(|report| self.inserted += report.inserted)
    }

    /// Like [`Servers::run`], with the phases of [`run::run_counted`].
    pub fn run_counted<T>(
        &mut self,
        plan: Plan,
        start_counting: impl FnOnce() -> T,
    ) -> Result<(Report, T), Error> {
        let result = run::run_counted(plan, start_counting);
        self.sandbox.require_alive()?;
        result.inspect(|(report, _)| self.inserted += report.inserted)
    }

    /// Compacts the whole history of etcd, and waits until the leader has finished. Does nothing
    /// for the other systems, which limit their history themselves or keep none.
    pub fn compact(&mut self) -> Result<(), Error> {
        let Some(compacted) = self.compacted else { return Ok(()) };
        let leader = self.leader_endpoint()?;
        let compact = async {
            let storage = Storage::connect(&leader).await?;
            let revision = storage.revision("bench/").await?;
            // etcd rejects a second compaction at the same revision.
            if revision > compacted {
                storage.compact(revision, true).await?;
            }
            Ok(revision)
        };
        let limited = async { tokio::time::timeout(COMPACTION_TIMEOUT, compact).await? };
        self.compacted = Some(run::runtime(1)?.block_on(limited).map_err(Error::Etcd)?);
        Ok(())
    }

    fn leader_endpoint(&mut self) -> Result<String, Error> {
        self.leader().map(|node| self.common.endpoints[node].clone())
    }
}

/// Resolves the path of a program. A bare name is searched for in `PATH`.
pub fn locate(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    env::split_paths(&env::var_os("PATH")?).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Parses an option that names an existing program.
pub fn parse_program(text: &str) -> Result<PathBuf, &'static str> {
    locate(Path::new(text)).ok_or("program not found")
}

/// Parses an option that names an output file. Checks up front that the file's directory exists, so
/// that a bad path does not waste a measurement.
pub fn parse_output_file(text: &str) -> Result<PathBuf, &'static str> {
    let path = std::path::absolute(text).ok().filter(|path| !path.is_dir());
    path.filter(|path| path.parent().is_some_and(Path::is_dir))
        .ok_or("expected a file in an existing directory")
}

/// Parses a node count from 1 to 7.
pub fn parse_node_count(text: &str) -> Result<usize, String> {
    parse_number(text, &(1..=7))
}
