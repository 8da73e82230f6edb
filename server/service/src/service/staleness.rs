//! The bound on the age of the state that stale reads see, for all APIs. The replica computes until
//! when the state is within the bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use protocol::{Error, ErrorCode};
use raft::Micros;

use super::Service;

const TOO_STALE: &str = "this node's state may be older than --stale-reads-max allows: the node is \
    partitioned, lagging or without a leader; use another node";

/// The time until which stale reads are allowed, and the clock that it refers to.
pub(super) struct Deadline {
    fresh_until: Arc<AtomicU64>,
    clock: Box<dyn Fn() -> Micros + Send + Sync>,
}

impl Service {
    /// Makes stale reads fail from the time in `fresh_until` on, which comes from
    /// [`Replica::bound_staleness`](replica::Replica::bound_staleness). `clock` must be the clock of
    /// the replica's turns. Only the first call has an effect.
    pub fn bound_stale_reads(
        &self,
        fresh_until: Arc<AtomicU64>,
        clock: impl Fn() -> Micros + Send + Sync + 'static,
    ) {
        self.stale_reads.get_or_init(|| Deadline { fresh_until, clock: Box::new(clock) });
    }

    /// Fails if the state may be older than the bound. Call this before locking the state or while
    /// holding the lock: a state that was read earlier may predate the deadline.
    #[inline]
    pub(crate) fn check_staleness(&self) -> Result<(), Error> {
        let is_past = |it: &Deadline| (it.clock)().0 >= it.fresh_until.load(Ordering::Acquire);
        if self.stale_reads.get().is_some_and(is_past) && !self.is_sole_voter() {
            return Err(Error::not_done(ErrorCode::Unavailable, TOO_STALE));
        }
        Ok(())
    }
}

/// Whether a read failed because the node's state may be older than the staleness bound.
pub fn is_too_stale(error: &Error) -> bool {
    error.message == TOO_STALE
}
