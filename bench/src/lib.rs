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

pub mod chart;
pub mod clock;
pub mod compare;
pub mod cost;
pub mod crowd;
pub mod directory;
pub mod error;
pub mod figures;
pub mod job;
pub mod judge;
pub mod lane;
pub mod link;
pub mod load;
pub mod locks;
pub mod material;
pub mod mix;
pub mod options;
pub mod pace;
pub mod pacer;
pub mod pending;
pub mod progress;
pub mod random;
pub mod report;
pub mod rounds;
pub mod run;
pub mod scale;
pub mod scribe;
pub mod sessions;
pub mod shared_log;
pub mod stage;
pub mod steady;
pub mod strain;
pub mod sweep;
pub mod table;
pub mod tail;
pub mod tally;
pub mod whole;
pub mod work;
pub mod zipf;
