//! Replicas on simulated disks, in one thread and with a clock that the caller advances.
//!
//! A [`Cluster`] serves directed tests of the replica and of the layers above it. It is generic
//! over its outbox: a [`Recorder`] for tests of the replica, or an outbox that delivers to clients.

mod cluster;
mod locations;
mod node;
mod recorder;

pub use cluster::{Cluster, PeerQueue, STEP_US};
pub use locations::LocationChecker;
pub use node::{Node, Settings, charter, member};
pub use recorder::Recorder;
