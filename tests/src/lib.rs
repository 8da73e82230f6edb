//! Black-box testing of holdfast: client workloads and histories, history checkers, clusters of
//! real processes, chaos testing, and a deterministic single-threaded cluster simulator.

#![forbid(unsafe_code)]

pub mod chaos;
pub mod cluster;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod packages;
pub mod sim;
pub mod workload;
