//! What tests and benchmarks need from the machine that they run on: clusters of real processes,
//! ports, disks and networks with faults, terminals, and probes for all of these.
//!
//! This crate depends on no other crate of the workspace. Any crate's tests can use it, and a bug
//! in the code under test cannot change what it reports.

#![forbid(unsafe_code)]

mod binary;
mod capability;
pub mod cluster;
pub mod disk;
mod error;
pub mod http;
pub mod limit;
pub mod namespaces;
pub mod network;
pub mod ports;
pub mod sandbox;
pub mod scratch;
pub mod small_disk;
pub mod terminal;
pub mod tool;
pub mod wait;

pub use binary::server_binary;
pub use capability::{Capability, NO_SKIPS, require};
pub use error::Error;
