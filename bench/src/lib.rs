//! The holdfast load generator: drives a cluster in a closed or open loop, measures throughput and
//! latency, and records histories.
//!
//! The crate is layered, and each layer imports only from the layers listed after it:
//!
//! - `cli` parses the command line.
//! - `harness` starts temporary clusters and runs experiments on them.
//! - `load` generates load on a running cluster.
//! - `targets` implements the client protocols of holdfast, etcd, ZooKeeper and Redis.
//! - `report` holds results, and formats them as tables and charts.
//!
//! [`shared_log`] is independent of the layers. It lets several threads append to one log, for the
//! component benchmarks.

#![forbid(unsafe_code)]

pub mod bad_clients;
pub mod chart;
pub mod checker;
pub mod clock;
pub mod compare;
pub mod cost;
pub mod counters;
pub mod data;
pub mod dataset;
pub mod error;
pub mod harness;
pub mod job;
pub mod leader_cache;
pub mod link;
pub mod load;
pub mod locks;
pub mod mix;
pub mod options;
pub mod pacer;
pub mod pending;
pub mod progress;
pub mod random;
pub mod recorder;
pub mod report;
pub mod rounds;
pub mod run;
pub mod scale;
pub mod schedule;
pub mod sessions;
pub mod shared_log;
pub mod stats;
pub mod steady;
pub mod sweep;
pub mod table;
pub mod tail;
pub mod watchers;
pub mod worker;
pub mod workload;
pub mod zipf;
