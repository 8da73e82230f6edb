//! Deterministic simulation of a whole cluster in one thread from one seed.
//!
//! The replica loop, the log, the consensus core, the state machine and the client core are the
//! production code, down to the bytes on the wire. Disk, network, time and processes are simulated.
//! The same seed gives the same sequence of events, which the trace hash verifies.
//!
//! - [`world`]: the phases of a run and the event loop;
//! - [`node`], [`links`], [`edge`], [`power`]: a node's disk and processes;
//! - [`client`], [`values`], [`book`], [`numbers`]: clients, their values, and their history;
//! - [`ledger`]: the workload and the model of the `state` profile;
//! - [`chronicle`]: checks watch events against the applied changes;
//! - [`access`]: the credential rotation workload of the `access` profile;
//! - [`cluster_time`]: checks that TTLs, tokens and lock delays do not expire early;
//! - [`network`], [`nemesis`], [`rot`], [`profile`]: faults and their rates;
//! - [`script`]: fuzzer input in place of a seed, for the fuzz target `cluster`;
//! - [`atlas`]: limits disk corruption to what the cluster can survive;
//! - [`operator`]: membership changes;
//! - [`oracle`], [`members`], [`promises`]: invariant checks; [`reader`]: checks of disk contents;
//! - [`report`], [`marks`], [`trace`]: statistics, coverage requirements and the event trace;
//! - [`mutant`], [`catches`]: deliberate bugs that test the simulator itself.
//!
//! The simulator never reads a clock, starts a thread or depends on hash iteration order.

pub mod access;
pub mod atlas;
pub mod book;
pub mod catches;
pub mod chronicle;
pub mod client;
pub mod cluster_time;
pub mod edge;
pub mod ground;
pub mod ledger;
pub mod links;
pub mod marks;
pub mod members;
pub mod mutant;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod numbers;
pub mod operator;
pub mod oracle;
pub mod power;
pub mod profile;
pub mod promises;
pub mod random;
pub mod reader;
pub mod report;
pub mod rot;
pub mod schedule;
pub mod script;
pub mod trace;
pub mod values;
pub mod world;

pub use mutant::Mutant;
pub use profile::Profile;
pub use report::{Report, Summary};
pub use world::{Failure, Options, run, run_script};
