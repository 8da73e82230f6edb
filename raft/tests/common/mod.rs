//! The test harness shared by scripted and randomized tests: nodes on a simulated disk and network,
//! with every invariant checked at every step.
#![allow(dead_code, reason = "each test binary uses only part of the harness")]
#![allow(clippy::unwrap_used, reason = "test code outside #[test] functions")]

pub(crate) mod arbitrary_peers;
pub(crate) mod checker;
pub(crate) mod disk;
pub(crate) mod messages;
pub(crate) mod model;
pub(crate) mod random;
pub(crate) mod scripted;
pub(crate) mod timed;
pub(crate) mod world;

use raft::{LogId, LogIndex, Term};

/// Shorthand for a [`LogId`].
pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: LogIndex(index) }
}
