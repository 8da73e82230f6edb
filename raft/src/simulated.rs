//! The harness shared by the scripted tests, the randomized tests and the fuzz target: nodes on a
//! simulated disk and network, with every invariant checked at every step. It uses only the public
//! interface of the crate. Requires the `simulated` feature.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

pub mod arbitrary_peers;
pub mod checker;
pub mod disk;
pub mod messages;
pub mod model;
pub mod random;
pub mod scripted;
pub mod timed;
pub mod world;

use crate::{LogId, LogIndex, Term};

/// Shorthand for a [`LogId`].
pub fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: LogIndex(index) }
}
