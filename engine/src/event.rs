//! The events and status that the engine reports to its caller.

use bytes::Bytes;

use crate::damage::Corruption;
use crate::error::{CheckpointError, ReadError};
use crate::latencies::Latencies;
use crate::types::{CheckpointInfo, CheckpointOrigin, Entry, Location, Position, SpaceLevel};

/// An event reported by [`crate::Engine::turn`].
#[derive(Debug)]
pub enum Event {
    /// Every write up to and including this one is durable.
    Durable {
        /// The write's number; see [`Append::write`](crate::Append::write).
        write: u64,
    },
    /// The result of `read_entries`.
    Entries {
        /// The request ID that the caller passed.
        id: u64,
        /// Consecutive entries, starting at the first requested index; never empty.
        result: Result<Vec<Entry>, ReadError>,
    },
    /// A checkpoint is verified and durable under its final name.
    CheckpointDurable {
        /// The origin that the checkpoint was begun with.
        origin: CheckpointOrigin,
        /// The checkpoint's position and size.
        info: CheckpointInfo,
    },
    /// A checkpoint failed and its file is deleted. The caller may begin it again.
    CheckpointFailed {
        /// The origin that the checkpoint was begun with.
        origin: CheckpointOrigin,
        /// The cause of the failure.
        error: CheckpointError,
    },
    /// The result of `read_checkpoint`.
    CheckpointBytes {
        /// The request ID that the caller passed.
        id: u64,
        /// Verified body bytes; fewer than requested only at the end of the body or the 1 MiB
        /// limit.
        result: Result<Bytes, ReadError>,
    },
    /// The result of `read_values`.
    Values {
        /// The request ID that the caller passed.
        id: u64,
        /// One verified value or error per requested value, in request order.
        results: Vec<Result<Bytes, ReadError>>,
    },
    /// A batch from `append_values` or `append_repaired_values` is durable and readable.
    ValuesPlaced {
        /// The batch ID returned when the batch was queued.
        id: u64,
        /// The location of the batch's first byte.
        location: Location,
    },
    /// The log start has advanced, because a reset is durable or every retained checkpoint contains
    /// the earlier entries.
    LogStart {
        /// The entry before the first retained one.
        log_start: Position,
    },
    /// A frame with repairs of faulty entries is durable.
    Repaired {
        /// Number of faulty entries that still have no durable repair.
        faulty: u64,
    },
    /// The space level ([`crate::Engine::space_level`]) has changed.
    RoomChanged(SpaceLevel),
    /// The scrubber found corruption. The engine modifies nothing and keeps running. Each pass
    /// reports a location once.
    Damaged(Corruption),
    /// A frame write took 100 ms or more from submission to completion.
    SlowWrite {
        /// The write's latency.
        latency_us: u64,
    },
}

/// Counters and watermarks for status output and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Status {
    /// Name of the disk's I/O backend.
    pub backend: &'static str,
    /// Whether disk I/O bypasses the page cache.
    pub direct: bool,
    /// The entry before the first stored one.
    pub log_start: Position,
    /// The last entry that is queued or written.
    pub last: Position,
    /// The last durable entry that no pending write replaces.
    pub durable: Position,
    /// Sequence number of the last durable frame.
    pub durable_seq: u64,
    /// Number of frames in flight.
    pub in_flight: usize,
    /// Bytes that are queued but not yet in a frame.
    pub queued_bytes: usize,
    /// Number of slots that hold needed entries, including the active segment's slot.
    pub slots_live: usize,
    /// Number of free, pre-written slots.
    pub slots_ready: usize,
    /// Total number of slots.
    pub slots: usize,
    /// Total size of the slots that hold needed entries.
    pub log_bytes: u64,
    /// Bytes of recent frames cached in memory for readers.
    pub tail_bytes: usize,
    /// Bytes in the value cache, including per-entry overhead.
    pub cached_bytes: u64,
    /// Frames written since the open.
    pub frames: u64,
    /// Entries written since the open.
    pub entries: u64,
    /// Payload bytes of the entries written since the open.
    pub payload_bytes: u64,
    /// Bytes of the frames written since the open, including headers and padding.
    pub frame_bytes: u64,
    /// Padding bytes in the frames written since the open.
    pub padding_bytes: u64,
    /// Latencies of frame writes, from submission to completion, since the open.
    pub writes: Latencies,
    /// Bytes of zeros written to new slots since the open.
    pub prewrite_bytes: u64,
    /// Number of slots without live entries that are retained for their values or for a reader.
    pub slots_held: usize,
    /// Number of `slots_held` that are value segments not yet handed over to the checkpoints.
    pub slots_values: usize,
    /// Number of slots that the garbage collector skips because a live value in them is unreadable.
    pub slots_spared: usize,
    /// Bytes of value frames written since the open, including headers and padding.
    pub value_bytes: u64,
    /// Values moved by the garbage collector since the open.
    pub values_moved: u64,
    /// Bytes moved by the garbage collector since the open.
    pub moved_bytes: u64,
    /// Values read from the disk since the open.
    pub values_read: u64,
    /// Bytes written to checkpoints since the open.
    pub checkpoint_bytes: u64,
    /// Bytes reserved on disk for the next checkpoint.
    pub spare_bytes: u64,
    /// Whether a checkpoint is being written.
    pub checkpoint_in_progress: bool,
    /// Number of corrupt entries without a durable repair.
    pub faulty: u64,
    /// The current space level.
    pub room: SpaceLevel,
    /// The scrubber's progress.
    pub scrub: ScrubStatus,
}

/// The scrubber's current position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubPlace {
    /// The scrubber is verifying a slot.
    Slot {
        /// The slot's number.
        slot: u32,
        /// Offset of the next byte to read.
        offset: u64,
    },
    /// The scrubber is verifying a checkpoint.
    Checkpoint {
        /// The checkpoint's index.
        index: u64,
    },
}

/// The scrubber's progress since the open.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ScrubStatus {
    /// Number of completed passes.
    pub passes: u64,
    /// Bytes read by the scrubber.
    pub bytes: u64,
    /// Number of corrupt locations reported. A location counts once per pass.
    pub damaged: u64,
    /// Position of the current pass; `None` between passes.
    pub at: Option<ScrubPlace>,
}
