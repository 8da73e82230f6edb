//! The command line of `holdfast-bench`. Defines and validates the options, and converts them to
//! plans: the parameter structs that the rest of the crate takes.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use client::Tls;

pub use self::check::CheckOptions;
pub use self::dataset::DatasetOptions;
pub use self::fanout::FanoutOptions;
pub use self::run::RunOptions;
pub use self::sessions::SessionsOptions;
pub use self::steady::SteadyOptions;
pub use self::strain::StrainOptions;
pub use self::watch::WatchOptions;
use crate::error::{Error, usage};
use crate::harness::clients::ClientsOptions;
use crate::harness::compare::CompareOptions;
use crate::harness::cost::CostOptions;
use crate::harness::degraded::{self, DegradedOptions};
use crate::harness::kubernetes::{self, KubernetesOptions};
use crate::harness::scale::ScaleOptions;
use crate::harness::tail::TailOptions;

mod check;
mod dataset;
mod fanout;
mod run;
mod sessions;
mod steady;
mod strain;
mod watch;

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
    #[command(after_help = run::HELP)]
    Run(RunOptions),
    /// Start holdfast, etcd, ZooKeeper and Redis, and run the same workloads in alternating rounds
    Compare(CompareOptions),
    /// Start holdfast and Redis, and measure the Rust client library: speed, overload and locks
    Clients(ClientsOptions),
    /// Start holdfast and measure each thread's cost per operation
    Cost(CostOptions),
    /// Start holdfast and vary connections, concurrency, value size, keys or nodes
    Scale(ScaleOptions),
    /// Start holdfast and measure tail latency during background work and failures
    Tail(TailOptions),
    /// Run holdfast, etcd and ZooKeeper with slow disks, bad networks and failing nodes
    ///
    /// Needs root. Exits with 1 if holdfast missed a target or a run could not be completed.
    #[command(after_help = degraded::HELP)]
    Degraded(DegradedOptions),
    /// Serve one disk of `degraded`
    #[command(hide = true)]
    DegradedDisk,
    /// Find the largest simulated Kubernetes cluster that holdfast and etcd support
    ///
    /// Exits with 1 if a store returned a wrong result.
    #[command(after_help = kubernetes::HELP)]
    Kubernetes(KubernetesOptions),
    /// Measure the effect of many watchers on a put load, and check event delivery
    ///
    /// Exits with 0 if every active watcher received every event exactly once and in order,
    /// otherwise with 1.
    #[command(after_help = watch::HELP)]
    Watch(WatchOptions),
    /// Measure latency and the leader's memory with idle, slow and unresponsive clients
    #[command(after_help = strain::HELP)]
    Strain(StrainOptions),
    /// Put keys until stdin closes, and report whether maintenance affected the client
    ///
    /// Exits with 0 if no put failed and no key is missing, otherwise with 1.
    Steady(SteadyOptions),
    /// Measure the rate of events to many watchers of one prefix
    ///
    /// Exits with 1 if a watcher lost, duplicated or reordered an event.
    #[command(after_help = fanout::HELP)]
    Fanout(FanoutOptions),
    /// Measure the leader's cost of session keep-alives, and put latency during mass session expiry
    #[command(after_help = sessions::HELP)]
    Sessions(SessionsOptions),
    /// Write every key of a data set once, in order
    #[command(after_help = dataset::HELP)]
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
    /// Comma-separated host:port addresses of nodes; only the native API redirects to the leader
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
