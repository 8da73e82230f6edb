//! A holdfast node as a process: configuration, threads, listeners, peer links and the admin port.
//!
//! This crate supplies the sockets, threads and clocks that the `replica` and `service` crates
//! leave out. It does not know the command line.

pub mod admin;
pub mod config;
pub mod descriptors;
pub mod exposure;
pub mod log_output;
mod metrics;
mod node;
mod notify;
pub mod outbox;
pub mod peer;
pub mod ports;
pub mod shutdown;
pub mod survivor;

pub use self::node::{Ids, NodeError, preflight, run, run_with};
