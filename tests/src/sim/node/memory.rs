//! Checks that a process's memory use for its log stays bounded, regardless of uptime and stalls.

use engine::Options;

use super::Node;
use crate::sim::context::Context;

/// Memory overhead of a log write (frame) beyond its entries: frame and segment headers, and
/// padding.
const FRAME_EXTRA_BYTES: u64 = 16 << 10;

/// Extra bytes that the buffer of a log write (frame) needs for alignment.
const ALIGNMENT_BYTES: u64 = 4 << 10;

/// Memory is checked once per this many event-loop iterations, because measuring it is slow.
const TURNS: u64 = 64;

/// Memory limits derived from the engine's options.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    /// Limit for the in-memory cache of recent log writes (frames), in bytes.
    tail: u64,
    /// Limit for cached values, in bytes.
    values: u64,
    /// Limit for the buffers of log writes (frames) in flight, in bytes.
    in_flight: u64,
}

impl Bounds {
    pub(super) fn of(options: &Options) -> Bounds {
        // The buffer size for the largest log write. It is rounded up to a power of two, as the
        // engine does so that it can reuse buffers.
        let frame_bytes =
            (options.entry_bytes_max() as u64 + FRAME_EXTRA_BYTES).next_power_of_two();
        Bounds {
            tail: options.tail_bytes_max as u64,
            values: options.cache_bytes_max as u64,
            in_flight: options.inflight_frames_max as u64 * (frame_bytes + ALIGNMENT_BYTES),
        }
    }
}

impl Node {
    /// Checks the size of each in-memory cache against its limit. The limits allow for entries that
    /// are not durable yet, which cannot be evicted.
    pub(super) fn check_memory(&self, ctx: &mut Context) {
        let is_due = ctx.counters.turns.is_multiple_of(TURNS);
        let Some(replica) = self.replica().filter(|_| is_due) else { return };
        let (status, raft, bounds) = (replica.engine().status(), replica.raft(), &self.bounds);
        // Upper bound on the bytes that the replica does not know to be durable. The in-flight
        // limit counts twice, because the disk may just have completed one batch of writes without
        // the replica noticing yet.
        let undurable = status.queued_bytes as u64 + 2 * bounds.in_flight;
        let config = raft.config();
        let entries = config.cache_bytes_max + config.uncommitted_bytes_max + undurable;
        for (what, bytes, bytes_max) in [
            ("recent frames", status.tail_bytes as u64, bounds.tail + bounds.in_flight),
            ("values", status.cached_bytes, bounds.values),
            ("entries", raft.cached_bytes(), entries),
        ] {
            ctx.oracle.expect(bytes <= bytes_max, || {
                format!("node {} holds {bytes} bytes of {what} in memory", self.id)
            });
        }
    }
}
