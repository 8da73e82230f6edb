//! Black-box testing of holdfast: workloads and chaos testing for clusters of real processes, and a
//! deterministic single-threaded cluster simulator.

#![forbid(unsafe_code)]

pub mod chaos;
pub mod cluster;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod packages;
pub mod sim;
pub mod workload;
