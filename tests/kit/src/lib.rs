//! What tests and benchmarks need from the machine that they run on.
//!
//! This crate depends on no other crate of the workspace. Any crate's tests can use it, and a bug
//! in the code under test cannot change what it reports.

#![forbid(unsafe_code)]

mod capability;
pub mod cluster;
pub mod disk;
pub mod namespaces;
pub mod network;
pub mod scratch;
pub mod small_disk;
pub mod terminal;
pub mod tool;

pub use capability::{Capability, NO_SKIPS, require};
