//! Servers that the generator starts itself, and loads on them: what the commands share that need no cluster to be there.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use clap::Args;
use client::Tls;

use self::site::Site;
use crate::error::Error;
use crate::link::{self, Found};
use crate::options::{OpKind, Plan, Target, ns, value_bytes};
use crate::report::Report;
use crate::run;
use crate::work::{Shape, Work};

pub mod holdfast;
pub mod machine;
pub mod rivals;
pub mod site;

/// How long a server may take to say whether it leads.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT_NS: u64 = 15_000_000_000;

/// Where servers are started, and what is common to all loads on them.
#[derive(Debug, Clone, Args)]
pub struct Stage {
    /// A directory on the disk under test; what is made in it is removed again
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,

    /// holdfast speaks TLS, to clients and between its nodes
    #[arg(long)]
    pub tls: bool,

    /// One more word for `holdfast serve`, such as --serve-flag=--io=syscall; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    pub serve_flag: Vec<String>,

    /// Bytes of a value
    #[arg(long, value_name = "V", default_value_t = 256)]
    pub value_bytes: usize,

    /// Different keys (or locks); all are written before the first run
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    pub keys: u64,

    /// Seconds that each run is measured
    #[arg(long, value_name = "S", default_value_t = 3.0)]
    pub seconds: f64,

    /// Seconds before that, which are not
    #[arg(long, value_name = "S", default_value_t = 0.5)]
    pub warmup: f64,

    /// Seconds of puts that a new cluster gets before its first run: until its memory and its files have stopped growing it is slower
    #[arg(long, value_name = "S", default_value_t = 0.0)]
    pub age: f64,

    /// Seconds at most that a run waits for processors and disks to fall idle after the one before
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub settle: f64,

    /// Threads of the load generator
    #[arg(long, value_name = "T", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

impl Stage {
    /// Refuses options that make no sense, before anything is started.
    pub fn check(&self) -> Result<(), Error> {
        ns("--settle", self.settle, false)?;
        ns("--age", self.age, false)?;
        self.plan(Target::Holdfast, Vec::new(), None).map(drop)
    }

    /// Waits until what the last run has left to do is done.
    pub fn settle(&self) {
        machine::wait_until_idle(Duration::from_secs_f64(self.settle));
    }

    /// How figures were made, in a sentence.
    pub fn method(&self) -> String {
        let Stage { seconds, warmup, keys, value_bytes, age, .. } = self;
        let aged = if *age > 0.0 {
            format!(", on servers that had {age} s of puts")
        } else {
            String::new()
        };
        let cores = thread::available_parallelism().map_or(1, usize::from);
        format!(
            "Runs of {seconds} s after {warmup} s of warm-up, {keys} keys, values of {value_bytes} B{aged}; \
             the load goes to the leader and shares {cores} cores with the servers."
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
            op: OpKind::Put,
            lanes: 1,
            inflight: 1,
            value_bytes: value_bytes(self.value_bytes)?,
            keys: self.keys,
            is_filled: true,
            measured_ns: ns("--seconds", self.seconds, true)?,
            warmup_ns: ns("--warmup", self.warmup, false)?,
            rate: None,
            range_limit: 100,
            timeout_ns: REQUEST_TIMEOUT_NS,
            seed: 0,
            threads: self.threads,
            json: self.json,
            history: None,
        })
    }
}

/// The nodes of one target, counted from 0. They run until this is dropped.
#[derive(Debug)]
pub struct Servers {
    /// Their processes and files.
    pub site: Site,
    /// How they are set up, for a report.
    pub setup: String,
    /// What all runs against them share.
    common: Plan,
    /// Keys that runs have added.
    inserted: u64,
}

impl Servers {
    /// Waits for a leader among the nodes that were started at `site`, and writes the keys.
    fn fill(site: Site, setup: String, common: Plan) -> Result<Servers, Error> {
        let mut servers = Servers { site, setup, common, inserted: 0 };
        servers.leader()?;
        run::write_keys(servers.common.clone())?;
        Ok(servers)
    }

    /// Gives them the puts that the stage asks for.
    fn aged(mut self, stage: &Stage) -> Result<Servers, Error> {
        let measured_ns = ns("--age", stage.age, false)?;
        if measured_ns > 0 {
            self.put_for(Shape { connections: 16, inflight: 128 }, measured_ns)?;
        }
        Ok(self)
    }

    /// What they are.
    pub fn target(&self) -> Target {
        self.common.target
    }

    /// Waits until a node leads; answers which.
    pub fn leader(&mut self) -> Result<usize, Error> {
        self.leader_but(None)
    }

    /// Waits until a node leads that is not `former`; answers which.
    pub fn leader_but(&mut self, former: Option<usize>) -> Result<usize, Error> {
        let (runtime, Plan { target, endpoints, tls, .. }) = (run::runtime(1)?, &self.common);
        let leads = async |addr: &str| {
            let connect = Box::pin(link::connect(*target, addr, tls.as_ref()));
            matches!(tokio::time::timeout(PROBE_TIMEOUT, connect).await, Ok(Ok(Found::Leader(_))))
        };
        let nodes = (0..endpoints.len()).filter(|node| Some(*node) != former);
        self.site.wait_for("a leader", |_| {
            Ok(nodes.clone().find(|node| runtime.block_on(leads(&endpoints[*node]))))
        })
    }

    /// The plan of the next run. Each has another seed, or it would find in a cache just what the last has read.
    pub fn plan(&mut self, work: Work) -> Plan {
        let Work { op, shape: Shape { connections: lanes, inflight }, rate } = work;
        let keys = self.common.keys + if op.has_inserts() { self.inserted } else { 0 };
        self.common.seed += 1;
        Plan { op, lanes, inflight, keys, rate, ..self.common.clone() }
    }

    /// Makes one run of `work`.
    pub fn measure(&mut self, work: Work) -> Result<Report, Error> {
        let plan = self.plan(work);
        self.run(plan)
    }

    /// Makes a closed loop of puts for so many nanoseconds, without a warm-up.
    pub fn put_for(&mut self, shape: Shape, measured_ns: u64) -> Result<Report, Error> {
        let plan = self.plan(Work { op: OpKind::Put, shape, rate: None });
        self.run(Plan { warmup_ns: 0, measured_ns, ..plan })
    }

    /// Makes a run, which counts only if all nodes have survived it.
    pub fn run(&mut self, plan: Plan) -> Result<Report, Error> {
        let report = run::run(plan);
        self.site.require_alive()?;
        report.inspect(|report| self.inserted += report.inserted)
    }
}

/// Where a program is: a bare name is looked for in `PATH`.
pub fn locate(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    env::split_paths(&env::var_os("PATH")?).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Reads an option that names a program.
pub fn program(text: &str) -> Result<PathBuf, &'static str> {
    locate(Path::new(text)).ok_or("there is no such program")
}

/// Reads an option that names a file to be written, so that no measurement is made in vain.
pub fn output_file(text: &str) -> Result<PathBuf, &'static str> {
    let path = std::path::absolute(text).ok().filter(|path| !path.is_dir());
    path.filter(|path| path.parent().is_some_and(Path::is_dir))
        .ok_or("expected a file in a directory that is there")
}

/// Reads an option that counts nodes.
pub fn nodes_count(text: &str) -> Result<usize, String> {
    crate::work::number(text, &(1..=7))
}
