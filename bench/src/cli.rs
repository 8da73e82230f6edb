//! The subcommands of `holdfast-bench`. The options of each stand beside the code that runs it.

use clap::{Parser, Subcommand};

use crate::harness::clients::ClientsOptions;
use crate::harness::compare::CompareOptions;
use crate::harness::cost::CostOptions;
use crate::harness::degraded::{self, DegradedOptions};
use crate::harness::kubernetes::{self, KubernetesOptions};
use crate::harness::replay::ReplayOptions;
use crate::harness::restart::RestartOptions;
use crate::harness::scale::ScaleOptions;
use crate::harness::strain::CasesOptions;
use crate::harness::tail::TailOptions;
use crate::harness::tail::catch_up::CatchUpOptions;
use crate::load::checker::CheckOptions;
use crate::load::options::{self, RunOptions};
use crate::load::scenarios::bad_clients::{self, StrainOptions};
use crate::load::scenarios::dataset::{self, DatasetOptions};
use crate::load::scenarios::fanout::{self, FanoutOptions};
use crate::load::scenarios::log::{self, LogCommand};
use crate::load::scenarios::sessions::{self, SessionsOptions};
use crate::load::scenarios::steady::SteadyOptions;
use crate::load::scenarios::watchers::{self, WatchOptions};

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
    #[command(after_help = options::HELP)]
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
    /// Start holdfast and measure how a follower catches up: bytes, time and its cost to clients
    CatchUp(CatchUpOptions),
    /// Start one node and measure its restart time after a crash and after a clean stop
    Restart(RestartOptions),
    /// Start one node with a long history, and measure its restart, its replay and other clients
    ///
    /// Exits with 1 unless every replay delivers each change once and in order.
    Replay(ReplayOptions),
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
    #[command(after_help = watchers::HELP)]
    Watch(WatchOptions),
    /// Measure latency and memory beside misbehaving clients
    ///
    /// With --cases, starts its own clusters, and exits with 1 if a case misses a target.
    #[command(after_help = bad_clients::HELP)]
    Strain {
        /// The load and the misbehaving clients for a running cluster.
        #[command(flatten)]
        options: StrainOptions,
        /// The cases for new clusters.
        #[command(flatten)]
        cases: CasesOptions,
    },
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
    /// Write, read and follow logs through the client library
    #[command(subcommand, after_help = log::HELP)]
    Log(LogCommand),
    /// Check a history from `run --history` for linearizability and mutual exclusion
    ///
    /// Exits with 0 if the history is legal, and with 1 if it is illegal or the check is
    /// inconclusive.
    Check(CheckOptions),
}
