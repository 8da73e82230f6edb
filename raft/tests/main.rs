//! All tests form one binary, because the shared harness takes longer to compile than to run.

mod common;
mod degraded;
mod explore;
mod failover;
mod model;
#[cfg(feature = "mutants")]
mod mutants;
mod paper;
mod player;
mod scenario_files;
mod scenarios;
mod stale_terms;
