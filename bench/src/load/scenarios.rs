//! Special-purpose measurements on a running cluster, each with its own options and report.

pub mod bad_clients;
pub mod dataset;
pub mod fanout;
pub mod kubernetes;
pub mod log;
pub mod saturation;
pub mod sessions;
pub mod steady;
pub mod watchers;
