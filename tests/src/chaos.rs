//! Chaos testing: seeded fault injection into a cluster of real processes under load.
//!
//! Every node runs in its own network namespace, behind a switch that can cut each direction of
//! each link. Clients write, read and lock from another namespace. The seed selects the faults (see
//! [`fault::Fault`]). After each round all faults are healed, the nodes must converge, and the
//! client history must be linearizable with no acknowledged write lost.
//!
//! - [`run`]: the main loop and its coverage thresholds;
//! - [`nemesis`], [`fault`]: fault injection; [`hosts`]: the per-node setup that faults need;
//! - [`strace`], [`wall_clock`]: wrappers for the system tools;
//! - [`locks`], [`appends`]: two workloads (the key workload is in [`crate::workload`]);
//! - [`power`]: a separate run that cuts the power of the nodes' disks;
//! - [`journal`]: diagnostics of a failed run.
//!
//! Runs use real time and real scheduling, so a seed reproduces the faults but not the history.

pub mod appends;
pub mod fault;
pub mod hosts;
pub mod journal;
pub mod locks;
pub mod nemesis;
pub mod power;
pub mod run;
pub mod strace;
pub mod wall_clock;
