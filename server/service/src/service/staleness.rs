//! The bound on the age of the state that stale reads see, for all APIs. The replica computes until
//! when the state is within the bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use protocol::{Error, ErrorCode};
use raft::Micros;

const TOO_STALE: &str = "this node's state may be older than --stale-reads-max allows: the node is \
    partitioned, lagging or without a leader; use another node";

/// The time until which stale reads are allowed, and the clock that it refers to.
pub(super) struct Deadline {
    pub(super) fresh_until: Arc<AtomicU64>,
    pub(super) clock: Box<dyn Fn() -> Micros + Send + Sync>,
}

impl Deadline {
    /// Fails if the deadline has passed.
    pub(super) fn check(&self) -> Result<(), Error> {
        if (self.clock)().0 < self.fresh_until.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(Error::not_done(ErrorCode::Unavailable, TOO_STALE))
    }
}

/// Whether a read failed because the node's state may be older than the staleness bound.
pub fn is_too_stale(error: &Error) -> bool {
    error.message == TOO_STALE
}
