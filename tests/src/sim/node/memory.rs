//! What a process may hold in memory of its log, however long it runs and whatever it waits for.

use engine::Options;

use super::Node;
use crate::sim::ground::Ground;

/// What a frame takes in memory beside its entries: headers, its own and a segment's, and padding.
const FRAME_EXTRA_BYTES: u64 = 16 << 10;

/// What its buffer takes beside what it holds, to be aligned.
const ALIGNMENT_BYTES: u64 = 4 << 10;

/// One of so many turns is looked at: counting takes time.
const TURNS: u64 = 64;

/// How its log was opened, as far as it bounds that.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    /// Recent frames, in bytes.
    tail: u64,
    /// Values that were read, in bytes.
    values: u64,
    /// Frames that are being written, in bytes.
    in_flight: u64,
}

impl Bounds {
    pub(super) fn of(options: &Options) -> Bounds {
        // Buffers are powers of two, for the sake of whoever takes them next.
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
    /// Each part of the process keeps its bound. What is not durable yet has to be held in any case.
    pub(super) fn look_at_memory(&self, ground: &mut Ground) {
        let is_due = ground.counters.turns.is_multiple_of(TURNS);
        let Some(replica) = self.replica().filter(|_| is_due) else { return };
        let (status, raft, bounds) = (replica.engine().status(), replica.raft(), &self.bounds);
        // What the disk has just finished is not yet known to be durable.
        let undurable = status.queued_bytes as u64 + 2 * bounds.in_flight;
        let config = raft.config();
        let entries = config.cache_bytes_max + config.uncommitted_bytes_max + undurable;
        for (what, bytes, bytes_max) in [
            ("recent frames", status.tail_bytes as u64, bounds.tail + bounds.in_flight),
            ("values", status.cached_bytes, bounds.values),
            ("entries", raft.cached_bytes(), entries),
        ] {
            ground.oracle.expect(bytes <= bytes_max, || {
                format!("node {} holds {bytes} bytes of {what} in memory", self.id)
            });
        }
    }
}
