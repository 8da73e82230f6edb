//! The options of `run`, which `watch` and `strain` reuse to describe their load, and the options
//! that locate a running cluster.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use client::{Client, Tls};

use crate::args::{check_value_bytes, seconds_to_ns};
use crate::error::{Error, usage};
use crate::load::plan::{BATCH_DEFAULT, Driver, OpKind, Plan};
use crate::targets::{Target, library};

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench run --op put --connections 64 --inflight 64
      closed loop: each of 64 connections keeps 64 requests in flight
  holdfast-bench run --op get --connections 8 --rate 20000 --json
      open loop: 20,000 requests/s regardless of responses; latency counts from the scheduled start
  holdfast-bench run --op get --inflight 990 --driver tasks
      990 tasks share one client of the Rust library
  holdfast-bench run --op mixed --connections 8 --inflight 4 --keys 5 --history run.jsonl
  holdfast-bench check run.jsonl
      32 clients put, get, delete and compare-and-set five keys; then the history is checked

A run writes, and with --history first deletes, the keys under `bench/`.";

/// The most calls in flight through a library. Each can have its own task.
const LIBRARY_CALLS_MAX: u32 = 1_000_000;

/// Options of `run`.
#[derive(Debug, Clone, Args)]
pub struct RunOptions {
    /// The system under test
    #[arg(long, value_enum, default_value_t = Target::Holdfast)]
    pub target: Target,

    #[command(flatten)]
    pub(super) cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// How requests are sent; with a library, --connections counts clients
    #[arg(long, value_enum, default_value_t = Driver::Raw)]
    pub driver: Driver,

    /// Calls per batch of --driver batches; must divide --inflight [default: 330, or --inflight if
    /// that is no multiple of 330]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub batch: Option<u32>,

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

impl RunOptions {
    /// Validates the options and converts them to the parameters of one benchmark run.
    pub fn plan(&self) -> Result<Plan, Error> {
        let (target, op) = (self.target, self.workload.unwrap_or(self.op));
        let is_recorded = self.history.is_some();
        if target == Target::Nats {
            return Err(usage("only `compare` supports nats; use `compare --rivals nats`"));
        }
        if target != Target::Holdfast && (is_recorded || self.tls.cacert.is_some()) {
            return Err(usage(format!(
                "--history and certificates are not supported for {target}"
            )));
        }
        if let Some(feature) = op.missing_feature(target) {
            return Err(usage(format!(
                "{target} does not support {feature}; use an --op other than {op}"
            )));
        }
        if is_recorded && !matches!(op, OpKind::Put | OpKind::Get | OpKind::Mixed | OpKind::Lock) {
            return Err(usage(
                "txn, range and YCSB workloads cannot be recorded; use another --op with --history",
            ));
        }
        let batch = self.check_driver(op)?;
        let value_bytes =
            check_value_bytes(self.value_bytes.unwrap_or(if is_recorded { 0 } else { 256 }))?;
        Ok(Plan {
            target,
            endpoints: self.cluster.endpoints()?,
            tls: self.tls.tls(),
            driver: self.driver,
            batch,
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
            history: self.history.clone(),
        })
    }

    /// Checks that `--driver` supports the other options. Returns the number of calls per batch.
    fn check_driver(&self, op: OpKind) -> Result<u32, Error> {
        let RunOptions { driver, target, inflight, .. } = *self;
        let fitting = if inflight.is_multiple_of(BATCH_DEFAULT) { BATCH_DEFAULT } else { inflight };
        let batch = self.batch.unwrap_or(fitting);
        let unsupported = match (driver, target) {
            (Driver::Raw | Driver::Tasks, _) if self.batch.is_some() => "--batch".to_owned(),
            (Driver::Raw, _) if op == OpKind::Append => {
                return Err(usage("appends need a client library; use --driver tasks"));
            }
            (Driver::Raw, _) => return Ok(batch),
            (_, Target::Etcd | Target::Zookeeper) | (Driver::Batches, Target::Redis) => {
                format!("--target {target}")
            }
            (driver, _)
                if !op.is_gets_and_puts() && (driver, op) != (Driver::Tasks, OpKind::Append) =>
            {
                format!("--op {op}")
            }
            _ if self.history.is_some() => "--history".to_owned(),
            _ if self.connections * inflight > LIBRARY_CALLS_MAX => {
                format!("more than {LIBRARY_CALLS_MAX} calls in flight")
            }
            (Driver::Batches, _) if self.rate.is_some() => "--rate".to_owned(),
            _ if !inflight.is_multiple_of(batch) => {
                format!("--inflight {inflight}, which is not a multiple of --batch {batch}")
            }
            (Driver::Tasks | Driver::Batches, _) => return Ok(batch),
        };
        Err(usage(format!("--driver {driver} does not support {unsupported}")))
    }

    /// Like [`RunOptions::plan`], for a `command` that supports only holdfast, without a history or
    /// TLS.
    pub(super) fn plain_plan(&self, command: &str) -> Result<Plan, Error> {
        if self.target != Target::Holdfast {
            return Err(usage(format!("only `run` and `compare` support {}", self.target)));
        }
        if self.history.is_some() || self.tls.cacert.is_some() {
            return Err(usage(format!("`{command}` does not support --history or certificates")));
        }
        self.plan()
    }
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
    pub(crate) endpoints: Vec<String>,
}

impl ClusterOptions {
    /// Returns the trimmed, non-empty endpoints. Fails unless each has the form `host:port`.
    pub(super) fn endpoints(&self) -> Result<Vec<String>, Error> {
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

    /// Creates a client with default options. Requires: the caller runs within a Tokio runtime.
    pub(super) fn connect(&self, tls: Option<&Tls>) -> Result<Client, Error> {
        Ok(library::holdfast(&self.endpoints()?, tls)?)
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
    pub(super) fn tls(&self) -> Option<Tls> {
        let identity = self.cert.clone().zip(self.key.clone());
        self.cacert.clone().map(Tls::new).map(|tls| match identity {
            Some((cert, key)) => tls.with_identity(cert, key),
            None => tls,
        })
    }
}

fn parse_workload(letter: &str) -> Result<OpKind, &'static str> {
    OpKind::from_str(&format!("ycsb-{letter}"), true).map_err(|_| "the workloads are a to f")
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn plan(arguments: &[&str]) -> Result<Plan, Error> {
        let command = RunOptions::augment_args(Command::new("run").no_binary_name(true));
        RunOptions::from_arg_matches(&command.try_get_matches_from(arguments).unwrap())
            .unwrap()
            .plan()
    }

    fn error_of(arguments: &[&str]) -> String {
        plan(arguments).unwrap_err().to_string()
    }

    #[test]
    fn unsupported_option_error_names_the_target() {
        assert!(
            error_of(&["--target", "redis", "--workload", "e"])
                .starts_with("redis does not support range reads")
        );
        assert!(
            error_of(&["--target", "etcd", "--history", "x"]).ends_with("not supported for etcd")
        );
        assert!(
            error_of(&["--target", "redis", "--op", "txn"])
                .starts_with("redis does not support revision checks")
        );
        assert_eq!(plan(&["--target", "etcd", "--workload", "E"]).unwrap().op, OpKind::YcsbE);
    }

    #[test]
    fn invalid_options_are_rejected() {
        assert_eq!(error_of(&["--endpoints", "a:1,b"]), "endpoint `b` is not host:port");
        assert!(error_of(&["--endpoints", " ,"]).starts_with("no endpoints"));
        assert!(error_of(&["--seconds", "0"]).contains("--seconds 0"));
        assert!(error_of(&["--warmup", "NaN"]).contains("--warmup NaN"));
        assert!(error_of(&["--value-bytes", "8388609"]).contains("exceeds"));
        assert!(error_of(&["--op", "range", "--history", "x"]).contains("range and YCSB"));
    }

    #[test]
    fn library_drivers_reject_what_they_cannot_run() {
        for (words, unsupported) in [
            ("--driver tasks --target etcd", "--target etcd"),
            ("--driver batches --target redis", "--target redis"),
            ("--driver tasks --op lock", "--op lock"),
            ("--driver tasks --history x", "--history"),
            ("--driver batches --rate 5", "--rate"),
            ("--driver batches --inflight 10 --batch 3", "--batch 3"),
            ("--batch 3", "--batch"),
        ] {
            let error = error_of(&words.split(' ').collect::<Vec<_>>());
            assert!(error.ends_with(unsupported), "{words}: {error}");
        }
        let callers =
            |inflight| plan(&["--driver", "batches", "--inflight", inflight]).unwrap().callers();
        assert_eq!(["990", "64"].map(callers), [3, 1]);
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
