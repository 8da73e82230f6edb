//! A holdfast node as a process: configuration, threads, listeners, peer links and the admin port.
//!
//! This crate supplies the sockets, threads and clocks that the `replica` and `service` crates
//! need. It does not parse the command line.

mod admin;
mod alarm;
pub mod config;
pub mod descriptors;
pub mod encryption;
mod insecure_check;
mod jwt_keys;
mod lifecycle;
pub mod log_output;
mod memory_monitor;
mod metrics;
mod notify;
mod outbox;
mod peer;
pub mod ports;
mod revocation;
pub mod shutdown;
mod system_memory;
pub mod translate;

pub use lifecycle::{Ids, NodeError, force_new_cluster, preflight, run_with};
