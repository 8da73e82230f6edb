//! The holdfast load generator: drives a cluster in a closed or open loop, measures throughput and
//! latency, and records histories.
//!
//! The crate is layered, and each layer imports only from the layers listed after it:
//!
//! - [`cli`] lists the subcommands.
//! - [`harness`] starts temporary clusters and runs experiments on them.
//! - [`load`] generates load on a running cluster.
//! - [`targets`] implements the client protocols of holdfast, etcd, ZooKeeper and Redis.
//! - [`report`] holds results, and formats them as tables and charts.

#![forbid(unsafe_code)]

mod args;
pub mod cli;
pub mod clock;
pub mod error;
pub mod harness;
pub mod load;
pub mod report;
pub mod targets;
