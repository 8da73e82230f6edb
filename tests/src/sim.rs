//! A whole cluster in one thread from one seed.
//!
//! The replica's loop, the log, the consensus core, the state machine and the client's core are the ones that run in
//! production, down to the bytes on the wire; disk, network, time and processes are simulated. The same seed gives
//! the same schedule, event by event, which a hash of the trace shows.
//!
//! - [`world`]: the acts of a seed, and the one queue that makes time pass;
//! - [`node`], [`links`], [`edge`], [`power`]: a node's disk and its processes;
//! - [`client`], [`values`], [`book`], [`numbers`]: clients, what they write, what they were told;
//! - [`ledger`]: the requests of the profile `state`, and what their answers must be;
//! - [`chronicle`]: what became of the keys, and what those who watch were told of it;
//! - [`access`]: the users of the profile `access`, whose credentials are revoked;
//! - [`cluster_time`]: checks that TTLs, tokens and lock delays do not end early;
//! - [`network`], [`nemesis`], [`rot`], [`profile`]: what goes wrong, and how often;
//! - [`script`]: bytes in place of a seed, for the fuzz target `cluster`;
//! - [`atlas`]: what must stay whole, so that the cluster can survive it;
//! - [`operator`]: who changes the members meanwhile;
//! - [`oracle`], [`members`], [`promises`]: what must hold at every moment; [`reader`]: what the disks must hold;
//! - [`report`], [`marks`], [`trace`]: what happened, and what must have;
//! - [`mutant`], [`catches`]: deliberate bugs, by which all of this is tested.
//!
//! Nothing here reads a clock, starts a thread or depends on the order of a hash.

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
