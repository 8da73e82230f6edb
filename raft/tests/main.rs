//! Tests of the Raft core through its public interface, on the harness in `raft::simulated`.

mod barriers;
mod catch_up;
mod degraded;
mod discard;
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
mod topologies;
