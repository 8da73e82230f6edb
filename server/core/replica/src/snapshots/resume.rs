//! Persists the progress of a snapshot download, so that the download can resume after a restart.
//!
//! The progress files, which the engine calls parts, hold keys and value locations. The values
//! themselves are written only once, when they arrive. Progress files are only an optimization: if
//! writing one fails, the download continues without any more of them. A download that follows a
//! lack of space writes none.

use engine::disk::Disk;
use engine::{CheckpointOrigin, Engine, Position};
use state::ReceivedPrefix;

/// The files that record the progress of a snapshot download grow so that their number stays small.
/// Each new file covers at least this fraction (1/N) of the bytes recorded so far. It also covers
/// at least half the size of a log file.
const PART_DIVISOR: u64 = 16;

#[derive(Debug)]
enum Phase {
    Waiting,
    /// A file that records the progress of the snapshot download is being written. Holds its bytes,
    /// and how many of them the engine has accepted.
    Writing(Vec<u8>, usize),
    /// The engine is verifying a file that records the progress of the snapshot download.
    Ending,
    /// Writing a file that records the download's progress failed, so no more are written.
    Off,
}

/// Records the progress of a snapshot download on disk, so that the download can resume after a
/// restart.
#[derive(Debug)]
pub(super) struct ResumeWriter {
    /// The snapshot offset up to which the download's progress is saved on disk, for resuming after
    /// a restart.
    persisted: u64,
    phase: Phase,
    /// Whether the next file's records are complete, and wait in memory for the previous file.
    is_lagging: bool,
}

impl ResumeWriter {
    /// Creates a writer for the files that record a download's progress. The existing files cover
    /// the snapshot up to offset `persisted`.
    pub(super) fn new(persisted: u64) -> ResumeWriter {
        ResumeWriter { persisted, phase: Phase::Waiting, is_lagging: false }
    }

    /// Persists more of the download's progress. Starts a new progress file once enough data has
    /// arrived, and writes as many bytes as the engine accepts.
    pub(super) fn advance<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        at: Position,
        arrived: &mut ReceivedPrefix,
    ) {
        let part_bytes = (engine.meta().slot_bytes / 2).max(self.persisted / PART_DIVISOR);
        if matches!(self.phase, Phase::Waiting) && arrived.upto - self.persisted >= part_bytes {
            self.begin(engine, at, arrived.take());
        }
        self.is_lagging = arrived.bytes.len() as u64 >= part_bytes;
        let Phase::Writing(bytes, written) = &mut self.phase else { return };
        let room = engine.checkpoint_room(CheckpointOrigin::Part);
        let end = bytes.len().min(*written + room);
        engine.checkpoint_push(CheckpointOrigin::Part, &bytes[*written..end]);
        *written = end;
        if end == bytes.len() {
            engine.checkpoint_finish(CheckpointOrigin::Part);
            self.phase = Phase::Ending;
        }
    }

    fn begin<D: Disk>(&mut self, engine: &mut Engine<D>, at: Position, arrived: ReceivedPrefix) {
        let ReceivedPrefix { bytes, slots, upto } = arrived;
        let slots = engine.value_slots(slots.into_iter().collect());
        let begun = engine.checkpoint_begin(at, CheckpointOrigin::Part, bytes.len() as u64, slots);
        self.persisted = upto;
        self.phase = if begun.is_ok() { Phase::Writing(bytes, 0) } else { Phase::Off };
    }

    /// Records whether the download progress file that was being written became durable or failed.
    pub(super) fn ended(&mut self, is_durable: bool) {
        if matches!(self.phase, Phase::Ending | Phase::Writing(..)) {
            self.phase = if is_durable { Phase::Waiting } else { Phase::Off };
        }
    }

    /// Begins no further file. Requires: no file is being written.
    pub(super) fn stop(&mut self) {
        self.phase = Phase::Off;
    }

    /// Whether the download's progress is still being persisted. Returns `false` once writing a
    /// progress file has failed.
    pub(super) fn is_on(&self) -> bool {
        !matches!(self.phase, Phase::Off)
    }

    /// Whether the download must pause, so that its unsaved records do not fill the memory.
    pub(super) fn is_lagging(&self) -> bool {
        self.is_lagging && self.is_on()
    }

    /// Whether a download progress file is being written, and the engine can accept more of it now.
    pub(super) fn is_busy<D: Disk>(&self, engine: &Engine<D>) -> bool {
        matches!(self.phase, Phase::Writing(..))
            && engine.checkpoint_room(CheckpointOrigin::Part) > 0
    }
}
