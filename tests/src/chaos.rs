//! Chaos with real processes: a cluster on hosts of its own, under load, from a seed.
//!
//! Every node runs in a network namespace, behind a switch that can cut each direction of each link; clients write, read
//! and lock from one more. The seed draws faults; [`fault::Fault`] says what each does. After some of them all is healed,
//! the nodes must come level, and what the clients were told must be linearizable, with nothing acknowledged lost.
//!
//! - [`run`]: the course of a run, and what it must have done to count;
//! - [`nemesis`], [`fault`]: what goes wrong; [`hosts`]: what it takes;
//! - [`network`], [`strace`], [`wall_clock`]: by which tools;
//! - [`locks`]: clients of locks (those of keys are in [`crate::workload`]);
//! - [`journal`]: what a failed run leaves; [`sandbox`]: why a run leaves nothing else.
//!
//! Time is real here, and so is what the machine does meanwhile: a seed gives the same faults, not the same history.

pub mod fault;
pub mod hosts;
pub mod journal;
pub mod locks;
pub mod nemesis;
pub mod network;
pub mod run;
pub mod sandbox;
pub mod strace;
pub mod wall_clock;
