//! Parallel decoding of a checkpoint's keys. The caller's thread splits the input into chunks at
//! record boundaries, each worker builds tree leaves from one chunk at a time, and the caller
//! appends the results in order.
#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::OUT_OF_ORDER;
use super::items::decode_keys;
use crate::keys::KeysChunk;
use crate::snapshot::records::{Kind, Problem, RecordExtent};
use engine::bytes_reader::{Cursor, length_u32};

/// The size of the chunk that a worker decodes at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// A chunk of key records, each after a byte that marks a block, and its length. `first_key` is the
/// position of its first key in the checkpoint.
struct Job {
    number: u64,
    first_key: u64,
    bounds: Bounds,
    bytes: Vec<u8>,
}

/// The revision bounds from the snapshot header. They are needed to validate each decoded key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The store's revision, which no item may exceed.
    pub(super) revision: u64,
    /// Keys modified at or after this revision are summed, to validate the history.
    pub(super) recent_from: u64,
}

/// A decoded chunk, or the position of an invalid key and the reason.
type DecodedChunk = Result<KeysChunk, (u64, Problem)>;

/// The worker threads and their outstanding chunks.
pub(super) struct Decoders {
    jobs: SyncSender<Job>,
    decoded: Receiver<(u64, DecodedChunk)>,
    threads: Vec<JoinHandle<()>>,
    /// The chunk that is being filled.
    bytes: Vec<u8>,
    keys_in_bytes: u64,
    /// The number of keys received so far.
    keys: u64,
    dispatched: u64,
    taken: u64,
    early: BTreeMap<u64, DecodedChunk>,
}

impl Decoders {
    /// Starts the workers.
    ///
    /// Requires: `threads` is not 0.
    pub(super) fn start(threads: usize) -> Decoders {
        assert!(threads > 0);
        let (jobs, waiting) = sync_channel(2 * threads);
        let (done, decoded) = channel();
        let waiting = Arc::new(Mutex::new(waiting));
        let threads = (0..threads).map(|_| {
            let (waiting, done) = (Arc::clone(&waiting), done.clone());
            std::thread::spawn(move || work(&waiting, &done))
        });
        Decoders {
            jobs,
            decoded,
            threads: threads.collect(),
            bytes: Vec::new(),
            keys_in_bytes: 0,
            keys: 0,
            dispatched: 0,
            taken: 0,
            early: BTreeMap::new(),
        }
    }

    /// Appends a key or a block to the current chunk, and dispatches the chunk when it is full.
    pub(super) fn take(&mut self, record: &[u8], extent: RecordExtent, bounds: Bounds) {
        self.bytes.push(extent.kind.is_block().into());
        let length = length_u32(record.len());
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(record);
        self.keys += extent.count;
        self.keys_in_bytes += extent.count;
        if self.bytes.len() >= CHUNK_BYTES {
            self.dispatch(bounds);
        }
    }

    fn dispatch(&mut self, bounds: Bounds) {
        let (number, first_key) = (self.dispatched, self.keys - self.keys_in_bytes);
        let bytes = std::mem::take(&mut self.bytes);
        self.dispatched += 1;
        self.keys_in_bytes = 0;
        let job = Job { number, first_key, bounds, bytes };
        self.jobs.send(job).expect("the workers run until the sender is dropped");
    }

    /// Dispatches the last, partially filled chunk.
    pub(super) fn end(&mut self, bounds: Bounds) {
        if !self.bytes.is_empty() {
            self.dispatch(bounds);
        }
    }

    /// Returns the next chunk in order. Returns `None` if no chunk is outstanding, or if the next
    /// one is unfinished and `wait` is `Wait::No`.
    pub(super) fn next(&mut self, wait: Wait) -> Option<DecodedChunk> {
        while self.taken < self.dispatched {
            if let Some(decoded) = self.early.remove(&self.taken) {
                self.taken += 1;
                return Some(decoded);
            }
            let (number, decoded) = match wait {
                Wait::Yes => self.decoded.recv().expect("a worker returns a result for every job"),
                Wait::No => self.decoded.try_recv().ok()?,
            };
            self.early.insert(number, decoded);
        }
        None
    }
}

/// Whether to block until an unfinished chunk is decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    Yes,
    No,
}

impl Drop for Decoders {
    fn drop(&mut self) {
        // Dropping the sender makes the workers exit.
        let (none, _) = sync_channel(0);
        drop(std::mem::replace(&mut self.jobs, none));
        for thread in self.threads.drain(..) {
            // A worker that panicked has already printed its message.
            drop(thread.join());
        }
    }
}

/// The main loop of a worker thread.
fn work(waiting: &Mutex<Receiver<Job>>, done: &Sender<(u64, DecodedChunk)>) {
    loop {
        let next = waiting.lock().recv();
        let Ok(job) = next else { return };
        if done.send((job.number, decode(&job))).is_err() {
            return;
        }
    }
}

fn decode(job: &Job) -> DecodedChunk {
    let mut chunk = KeysChunk::new(job.first_key, job.bounds.recent_from);
    let mut reader = Cursor::new(&job.bytes);
    while let Some((is_block, length)) = reader.u8().zip(reader.u32()) {
        let kind = if is_block == 0 { Kind::Key } else { Kind::KeyBlock };
        let record = reader.take(length as usize).expect("a chunk contains only complete records");
        let decoded = decode_keys(kind, record, job.bounds.revision, |key, item| {
            chunk.accepts(key).then(|| chunk.push(key, item)).ok_or(OUT_OF_ORDER)
        });
        decoded.map_err(|problem| (job.first_key + chunk.count, problem))?;
    }
    Ok(chunk)
}
