//! The parameters of one run.

use std::path::PathBuf;

use clap::ValueEnum;
use client::Tls;

use crate::args::display_as_name;
use crate::targets::Target;

/// The default number of calls per batch.
pub const BATCH_DEFAULT: u32 = 330;

/// The validated parameters of one run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The system under test.
    pub target: Target,
    /// The addresses used to find the leader.
    pub endpoints: Vec<String>,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// How the requests reach the server.
    pub driver: Driver,
    /// Calls per batch of [`Driver::Batches`]. It divides `inflight`.
    pub batch: u32,
    /// The operation or mix of operations to run.
    pub op: OpKind,
    /// Number of connections, each driven by one worker; with a library, the number of clients.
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
    /// The file in which to record every operation, if any.
    pub history: Option<PathBuf>,
}

/// How a run sends its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Driver {
    /// Pipelined connections without a client library
    Raw,
    /// One task per request in flight, through holdfast-client or redis-rs
    Tasks,
    /// Batches of holdfast-client
    Batches,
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
    /// Update a key as Kubernetes does: put if its mod revision is unchanged, else get and retry
    Txn,
    /// Put a numbered key under one prefix, or append to one Redis stream; needs a client library
    Append,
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

impl Plan {
    /// Number of workers or tasks that generate the load.
    pub fn callers(&self) -> u32 {
        match self.driver {
            Driver::Raw => self.connections,
            Driver::Tasks => self.connections * self.inflight,
            Driver::Batches => self.connections * self.inflight / self.batch,
        }
    }
}

impl OpKind {
    /// Names the feature that the workload needs and `target` lacks, if any.
    pub fn missing_feature(self, target: Target) -> Option<&'static str> {
        if target == Target::Nats {
            (self != OpKind::Append).then_some("keys or locks")
        } else if self.has_ranges() && !target.supports_ranges() {
            Some("range reads")
        } else if self == OpKind::Txn && !target.supports_revisions() {
            Some("revision checks")
        } else if self == OpKind::Append && matches!(target, Target::Etcd | Target::Zookeeper) {
            Some("appends")
        } else {
            None
        }
    }

    /// Whether the workload consists of independent gets and puts of existing keys.
    pub fn is_gets_and_puts(self) -> bool {
        use OpKind::{Get, Mixed, Put, YcsbA, YcsbB, YcsbC};
        matches!(self, Put | Get | Mixed | YcsbA | YcsbB | YcsbC)
    }

    /// Whether the workload includes range reads.
    pub fn has_ranges(self) -> bool {
        matches!(self, OpKind::Range | OpKind::YcsbE)
    }

    /// Whether the workload inserts new keys.
    pub fn has_inserts(self) -> bool {
        matches!(self, OpKind::YcsbD | OpKind::YcsbE)
    }
}

display_as_name!(Driver, OpKind);
