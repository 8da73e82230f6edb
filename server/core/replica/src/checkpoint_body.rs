//! The body of a checkpoint or snapshot: a header, then the state.

use std::sync::mpsc::{Receiver, SyncSender};
use std::thread::JoinHandle;

use engine::bytes_reader::{Malformed, Reader, length_u32};
use engine::disk::Disk;
use engine::{CheckpointInfo, CheckpointSink, Engine, Location, Recovered, ValueBatch};
use raft::{LogId, Membership, SnapshotMeta};
use state::{ReceivedPrefix, RestoreError, Restorer, State, StateTuning, WindowThread};
use thiserror::Error;

use crate::error::ReplicaError;
use crate::peer_message::{decode_snapshot_meta, encode_snapshot_meta};

/// Maximum size of the body's header: the log position plus the largest membership.
const HEAD_BYTES_MAX: usize = raft::CONTEXT_BYTES_MAX + 1024;

/// A checkpoint or snapshot body cannot be decoded.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BodyError {
    /// The header is malformed.
    #[error(transparent)]
    Head(#[from] Malformed),
    /// The state is malformed.
    #[error(transparent)]
    State(#[from] RestoreError),
    /// The body ends inside the header.
    #[error("the state is truncated after {bytes} bytes, inside its header")]
    Short {
        /// The number of bytes received.
        bytes: usize,
    },
    /// The body was captured at a different log index than the checkpoint file or the snapshot
    /// offer specifies.
    #[error("the state was captured at index {found}, but its file specifies index {wanted}")]
    OtherPosition {
        /// The index in the body.
        found: u64,
        /// The index that the file or the snapshot offer specifies.
        wanted: u64,
    },
}

/// An incremental decoder for a checkpoint or snapshot body.
pub struct BodyReader {
    head: Vec<u8>,
    meta: Option<SnapshotMeta>,
    restorer: Restorer,
}

impl BodyReader {
    /// Creates a decoder for a local checkpoint.
    pub fn new() -> BodyReader {
        BodyReader { head: Vec::new(), meta: None, restorer: Restorer::new() }
    }

    /// Creates a decoder for a peer's snapshot; see [`Restorer::for_peer`].
    pub fn of_peer(batch_bytes_max: usize) -> BodyReader {
        BodyReader { restorer: Restorer::for_peer(batch_bytes_max), ..BodyReader::new() }
    }

    /// Takes the next batch of large values from a peer's snapshot, which the caller must write to
    /// disk; see [`Restorer::take_batch`].
    pub fn take_batch(&mut self) -> Option<ValueBatch> {
        self.restorer.take_batch()
    }

    /// Records where the caller stored a batch of values from a peer's snapshot. `place` applies to
    /// the oldest batch that has no location yet; see [`Restorer::set_batch_location`].
    pub fn placed(&mut self, place: Location) {
        self.restorer.set_batch_location(place);
    }

    /// Marks the end of the input, so that the remaining values become a final batch; see
    /// [`Restorer::seal`].
    pub fn seal(&mut self) {
        self.restorer.seal();
    }

    /// The part of a peer's snapshot that is received and stored; see [`Restorer::received`].
    pub fn arrived(&mut self) -> Option<&mut ReceivedPrefix> {
        self.restorer.received()
    }

    /// Sets whether the following bytes come from a partial download that was saved before a
    /// restart; see [`Restorer::set_resuming`].
    pub fn resumes(&mut self, is_resuming: bool) {
        self.restorer.set_resuming(is_resuming);
    }

    /// See [`Restorer::is_backlogged`].
    pub(crate) fn is_backlogged(&self) -> bool {
        self.restorer.is_backlogged()
    }

    /// See [`Restorer::memory_bytes`].
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.restorer.memory_bytes()
    }

    pub(crate) fn restorer(&mut self) -> &mut Restorer {
        &mut self.restorer
    }

    /// The state's log position and membership, once the header is decoded.
    pub fn meta(&self) -> Option<&SnapshotMeta> {
        self.meta.as_ref()
    }

    /// Decodes the next bytes of the body, which may be split anywhere.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), BodyError> {
        if self.meta.is_some() {
            return Ok(self.restorer.push(bytes)?);
        }
        self.head.extend_from_slice(bytes);
        let Some(length) = self.head.first_chunk::<4>() else { return Ok(()) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > HEAD_BYTES_MAX {
            return Err(Malformed { what: "checkpoint header" }.into());
        }
        if self.head.len() < 4 + length {
            return Ok(());
        }
        let mut reader = Reader::new(&self.head[4..4 + length]);
        self.meta = Some(decode_snapshot_meta(&mut reader)?);
        reader.finish("checkpoint header")?;
        let rest = self.head.split_off(4 + length);
        self.restorer.record_raw(&std::mem::take(&mut self.head));
        Ok(self.restorer.push(&rest)?)
    }

    /// Returns the decoded state and its log position. `index` is the index that the checkpoint
    /// file or the snapshot offer specifies.
    pub fn finish(self, index: u64) -> Result<(SnapshotMeta, State), BodyError> {
        let meta = self.meta.ok_or(BodyError::Short { bytes: self.head.len() })?;
        let state = self.restorer.finish()?;
        for found in [meta.last.index.0, state.applied_index()] {
            if found != index {
                return Err(BodyError::OtherPosition { found, wanted: index });
            }
        }
        Ok((meta, state))
    }
}

/// Decodes the checkpoint at startup. If created with threads, it decodes concurrently with log
/// recovery.
pub struct Loader {
    /// The number of key-decoding threads; `None` to decode on the calling thread.
    threads: Option<usize>,
    index: u64,
    /// Checkpoint bytes that are not yet passed to the decoder.
    piece: Vec<u8>,
    reading: Reading,
}

enum Reading {
    Nothing,
    Inline(Box<BodyReader>, Result<(), BodyError>),
    Worker { pieces: SyncSender<Vec<u8>>, thread: JoinHandle<Result<BodyReader, BodyError>> },
}

/// Checkpoint bytes passed to the decoding thread at a time.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of checkpoint buffers queued for the decoding thread. A long queue lets log
/// recovery proceed while the checkpoint is being decoded; both take about as long. The memory is
/// available because the caches are still empty at startup.
const PIECES_MAX: usize = 128;

impl Loader {
    /// Creates a loader with one reader thread, and `threads` more that decode keys.
    pub fn on_threads(threads: usize) -> Loader {
        Loader { threads: Some(threads), ..Loader::inline() }
    }

    /// Creates a loader that starts no thread.
    pub fn inline() -> Loader {
        Loader { threads: None, index: 0, piece: Vec::new(), reading: Reading::Nothing }
    }

    /// Returns the thread on which [`load_window`] may complete this loader's state.
    pub fn window_thread(&self) -> WindowThread {
        if self.threads.is_some() { WindowThread::Separate } else { WindowThread::Caller }
    }

    /// Returns the loaded state with its log position and membership.
    ///
    /// The engine must have streamed the checkpoint at `index` into this loader.
    pub fn finish(mut self, index: u64) -> Result<(SnapshotMeta, State), BodyError> {
        assert_eq!(self.index, index, "the engine loaded a different checkpoint");
        self.flush();
        let body = match self.reading {
            Reading::Nothing => unreachable!("the engine has started the checkpoint"),
            Reading::Inline(body, result) => {
                result?;
                *body
            }
            Reading::Worker { pieces, thread } => {
                drop(pieces);
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?
            }
        };
        body.finish(index)
    }

    fn flush(&mut self) {
        let piece = std::mem::take(&mut self.piece);
        match &mut self.reading {
            Reading::Nothing => {}
            Reading::Inline(body, result) => {
                if result.is_ok() {
                    *result = body.push(&piece);
                }
            }
            // The send fails if the decoding thread stopped on an error, which `finish` reports.
            Reading::Worker { pieces, .. } => drop(pieces.send(piece)),
        }
    }
}

impl CheckpointSink for Loader {
    fn begin(&mut self, info: &CheckpointInfo) {
        self.index = info.at.index;
        self.piece.clear();
        self.reading = if let Some(threads) = self.threads {
            let (pieces, arrived) = std::sync::mpsc::sync_channel(PIECES_MAX);
            let thread = std::thread::spawn(move || read_pieces(&arrived, threads));
            Reading::Worker { pieces, thread }
        } else {
            Reading::Inline(Box::default(), Ok(()))
        };
    }

    fn push(&mut self, body: &[u8]) {
        self.piece.extend_from_slice(body);
        if self.piece.len() >= PIECE_BYTES {
            self.flush();
        }
    }
}

fn read_pieces(arrived: &Receiver<Vec<u8>>, threads: usize) -> Result<BodyReader, BodyError> {
    let restorer = Restorer::with_threads(threads);
    let mut body = BodyReader { restorer, ..BodyReader::new() };
    for piece in arrived {
        body.push(&piece)?;
    }
    Ok(body)
}

impl Default for BodyReader {
    fn default() -> BodyReader {
        BodyReader::new()
    }
}
/// Appends the header of a checkpoint body: a u32 length, then the position and the membership.
pub(crate) fn encode_head(meta: &SnapshotMeta, out: &mut Vec<u8>) {
    let mut encoded = Vec::new();
    encode_snapshot_meta(meta, &mut encoded);
    out.extend_from_slice(&length_u32(encoded.len()).to_le_bytes());
    out.extend_from_slice(&encoded);
}

/// Completes a state from a checkpoint with the part of its window that runs hold. Blocks. If a run
/// is corrupt, the state lacks that part, as it does after a snapshot, and the result is `false`.
pub fn load_window(
    state: &mut State,
    engine: &mut Engine<impl Disk>,
    thread: WindowThread,
) -> bool {
    let restored = state::restore_window(state, thread, |runs, sink| {
        engine.load_values(runs, |run| sink(run.ok()))
    });
    if let Err(error) = restored {
        tracing::error!(%error, "starting without the older revisions, which a peer must supply");
    }
    restored.is_ok()
}

/// Returns the state that `loader` has decoded, or an empty one if there is no checkpoint.
pub(crate) fn load_state(
    loader: Loader,
    recovered: &Recovered,
    membership: Membership,
    tuning: StateTuning,
) -> Result<(SnapshotMeta, State), ReplicaError> {
    let Some(info) = &recovered.checkpoint else {
        let meta = SnapshotMeta { last: LogId::default(), membership };
        return Ok((meta, State::new().with_tuning(tuning)));
    };
    let index = info.at.index;
    let failed = |error: BodyError| ReplicaError::Checkpoint { index, reason: error.to_string() };
    let (meta, state) = loader.finish(index).map_err(failed)?;
    Ok((meta, state.with_tuning(tuning)))
}
