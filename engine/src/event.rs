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
        /// Whether the checkpoint is local, a peer's snapshot, or a part of such a snapshot.
        origin: CheckpointOrigin,
        /// The checkpoint's position and size.
        info: CheckpointInfo,
    },
    /// A checkpoint failed and its file is deleted. The caller may begin it again.
    CheckpointFailed {
        /// Whether the checkpoint was local, a peer's snapshot, or a part of such a snapshot.
        origin: CheckpointOrigin,
        /// The cause of the failure.
        error: CheckpointError,
    },
    /// The result of `read_checkpoint`.
    CheckpointBytes {
        /// The request ID that the caller passed.
        id: u64,
        /// The verified bytes of the checkpoint's body. There are fewer than requested only if the
        /// body ends or the 1 MiB limit is reached.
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
    /// The log start has advanced. Either a log reset after a snapshot install became durable, or
    /// every retained checkpoint now covers the discarded entries.
    LogStart {
        /// The entry before the first retained one.
        log_start: Position,
    },
    /// Replacement copies of corrupt log entries have become durable.
    Repaired {
        /// Number of corrupt entries that still have no durable repair.
        faulty: u64,
    },
    /// Disk space has become scarcer or more plentiful; see [`crate::Engine::space_level`].
    RoomChanged(SpaceLevel),
    /// The scrubber found corruption. The engine modifies nothing and keeps running. Each scrub
    /// pass reports a corrupt location once.
    Damaged(Corruption),
    /// A log write took 100 ms or more from submission to completion.
    SlowWrite {
        /// The write's latency.
        latency_us: u64,
    },
}

/// The engine's counters and log positions, for status output and metrics.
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
    /// The last entry that is durable and is not being replaced by a pending write.
    pub durable: Position,
    /// Sequence number of the last durable log write (frame).
    pub durable_seq: u64,
    /// Number of log writes (frames) that are submitted to the disk and not yet acknowledged.
    pub in_flight: usize,
    /// Bytes that are appended but not yet submitted to the disk.
    pub queued_bytes: usize,
    /// Number of log files that hold needed entries, including the file being written.
    pub slots_live: usize,
    /// Number of free log files that are new or recycled, and ready for use.
    pub slots_ready: usize,
    /// Total number of log files (slots), used or free.
    pub slots: usize,
    /// Total size of the log files that hold needed entries, in bytes.
    pub log_bytes: u64,
    /// Bytes of recent log writes cached in memory for readers.
    pub tail_bytes: usize,
    /// Bytes in the value cache, including per-entry overhead.
    pub cached_bytes: u64,
    /// Bytes in the segment cache.
    pub segment_cache_bytes: u64,
    /// Log writes (frames) since the engine was opened.
    pub frames: u64,
    /// Entries written since the engine was opened.
    pub entries: u64,
    /// Payload bytes of the entries written since the engine was opened.
    pub payload_bytes: u64,
    /// Bytes of all log writes since the engine was opened, including headers and padding.
    pub frame_bytes: u64,
    /// Padding bytes in all log writes since the engine was opened.
    pub padding_bytes: u64,
    /// Latencies of log writes, from submission to completion, since the engine was opened.
    pub writes: Latencies,
    /// Bytes of zeros written to preallocate new log files since the engine was opened.
    pub prewrite_bytes: u64,
    /// Number of log files that the Raft log does not need but that cannot be reused yet, because
    /// they store values or are being read.
    pub slots_held: usize,
    /// Log files returned to the file system since the engine was opened.
    pub slots_returned: u64,
    /// Number of log files used by the value log, which stores values outside Raft log entries. It
    /// releases a file once every retained checkpoint reflects the values written there. These
    /// files also count in `slots_held`.
    pub slots_values: usize,
    /// Number of log files that the garbage collector skips because a live value in them is
    /// unreadable.
    pub slots_spared: usize,
    /// Bytes written to the value log, which stores values outside Raft log entries. Counted since
    /// the engine was opened, including headers and padding.
    pub value_bytes: u64,
    /// Values moved by the garbage collector since the engine was opened.
    pub values_moved: u64,
    /// Bytes moved by the garbage collector since the engine was opened.
    pub moved_bytes: u64,
    /// Values read from the disk since the engine was opened.
    pub values_read: u64,
    /// Bytes written to checkpoints since the engine was opened.
    pub checkpoint_bytes: u64,
    /// Bytes reserved on disk for the next checkpoint.
    pub spare_bytes: u64,
    /// Whether a checkpoint is being written.
    pub checkpoint_in_progress: bool,
    /// Number of corrupt entries without a durable repair.
    pub faulty: u64,
    /// How scarce disk space currently is.
    pub room: SpaceLevel,
    /// The scrubber's progress.
    pub scrub: ScrubStatus,
}

/// The scrubber's current position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubPlace {
    /// The scrubber is verifying a log file.
    Slot {
        /// The log file's number.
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

/// The scrubber's progress since the engine was opened.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ScrubStatus {
    /// Number of completed scrub passes over all log files and checkpoints.
    pub passes: u64,
    /// Bytes read by the scrubber.
    pub bytes: u64,
    /// Number of corrupt locations reported. A location counts once per scrub pass.
    pub damaged: u64,
    /// Position of the current scrub pass; `None` between passes.
    pub at: Option<ScrubPlace>,
}
