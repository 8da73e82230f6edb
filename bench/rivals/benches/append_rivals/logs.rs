//! One interface for the blocking logs: holdfast's `Wal`, raft-engine and okaywal. Each log is
//! configured as its documentation advises.

use std::hint::black_box;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use engine::Wal;
use engine::disk::open::Backend;
use okaywal::{
    Configuration, Entry, EntryId, LogManager, LogPosition, ReadChunkResult, SegmentReader,
    WriteAheadLog,
};
use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, LogBatch, MessageExt, ReadableSize};

use crate::Result;

pub(crate) const ENTRY_BYTES: usize = 256;
/// Size in bytes of each file of a third-party log. The log files of holdfast have the same size.
const FILE_BYTES: u32 = 64 << 20;
/// Log growth in bytes that triggers a purge of old files.
pub(crate) const INTERVAL_BYTES: u64 = 128 << 20;
const BLOCK_BYTES: usize = 4096;

/// A system under test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum System {
    /// The engine's event loop.
    Holdfast,
    /// Writes of the size and concurrency of the event loop's frames. Each counts as a frame's
    /// entries.
    Raw,
    RaftEngine,
    Okaywal,
    /// `Wal` with `append_atomic`. Like the rivals, it keeps all of a batch in a crash, or none.
    WalAtomic,
    /// `Wal` with `append_batch`. A crash can keep a prefix of a batch.
    Wal,
}

impl System {
    pub(crate) const ALL: [System; 6] = [
        System::Holdfast,
        System::Raw,
        System::RaftEngine,
        System::Okaywal,
        System::WalAtomic,
        System::Wal,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Holdfast => "holdfast",
            System::Raw => "raw writes",
            System::RaftEngine => "raft-engine",
            System::Okaywal => "okaywal",
            System::WalAtomic => "Wal, atomic",
            System::Wal => "Wal",
        }
    }

    pub(crate) fn is_rival(self) -> bool {
        matches!(self, System::RaftEngine | System::Okaywal)
    }

    /// Whether the system is a [`Log`].
    pub(crate) fn is_blocking(self) -> bool {
        self.is_distinct_log() || self == System::WalAtomic
    }

    /// Whether the system is a [`Log`] that differs from the others in more than its append call.
    pub(crate) fn is_distinct_log(self) -> bool {
        self.is_rival() || self == System::Wal
    }

    /// The directory of this system's log below `dir`.
    pub(crate) fn directory(self, dir: &Path) -> PathBuf {
        dir.join(self.name())
    }

    /// Opens this system's log below `dir`.
    ///
    /// Requires: the system is blocking.
    pub(crate) fn open(self, dir: &Path, backend: Backend, mode: Mode) -> Result<Box<dyn Log>> {
        let dir = self.directory(dir);
        Ok(match self {
            System::Wal | System::WalAtomic => {
                Box::new(HoldfastWal::open(&dir, backend, mode, self == System::WalAtomic)?)
            }
            System::RaftEngine => Box::new(RaftEngine::open(&dir, mode)?),
            System::Okaywal => Box::new(Okaywal::open(&dir, mode)?),
            System::Holdfast | System::Raw => unreachable!("{self:?} has no blocking interface"),
        })
    }
}

/// How a log is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// The log purges old entries and reuses their files.
    Recycle,
    /// The log keeps all entries.
    Keep,
    /// Like `Keep`, and opening also reads and verifies every entry of the first writer.
    Replay,
    /// Like `Keep`, and opening also fills the page cache and the index, as the rivals always do.
    Preload,
    /// The log has the default configuration of its library, including the size of its files.
    Defaults,
}

/// A log with a blocking interface.
pub(crate) trait Log: Sync {
    /// Appends the payloads as one batch and waits until they are durable.
    fn append(&self, writer: &mut Writer, payloads: &[Bytes]) -> Result<()>;

    /// The number of entries that were replayed in [`Mode::Replay`].
    fn replayed(&self) -> u64;

    /// Reads and verifies the entry `index` of the first writer, counted from 1. Returns its size.
    ///
    /// Requires: the entry was appended before the log was opened.
    fn read(&self, index: u64) -> Result<usize>;
}

/// Per-thread state for appending.
pub(crate) struct Writer {
    /// The writer's Raft group in raft-engine.
    group: u64,
    index: u64,
    batch: LogBatch,
    entries: Vec<BytesValue>,
}

impl Writer {
    /// Creates a writer. In raft-engine, `number` selects the writer's Raft group, so all writers
    /// to one log need distinct numbers.
    pub(crate) fn new(number: u64) -> Writer {
        Writer { group: number + 1, index: 0, batch: LogBatch::default(), entries: Vec::new() }
    }
}

/// Counts the written bytes of a log that the writers must purge.
struct Purges {
    mode: Mode,
    bytes: AtomicU64,
}

impl Purges {
    fn new(mode: Mode) -> Purges {
        Purges { mode, bytes: AtomicU64::new(0) }
    }

    /// Adds `written` bytes, and returns whether the total has crossed a multiple of the interval.
    fn is_due(&self, written: usize) -> bool {
        let before = self.bytes.fetch_add(written as u64, Ordering::Relaxed);
        let after = before + written as u64;
        self.mode == Mode::Recycle && before / INTERVAL_BYTES != after / INTERVAL_BYTES
    }
}

/// Opens a `Wal` with the default options.
pub(crate) fn open_wal(dir: &Path, backend: Backend) -> Result<Wal> {
    Ok(Wal::open_with(dir, &wal_options(backend))?)
}

fn wal_options(backend: Backend) -> engine::wal::Options {
    let mut options = engine::wal::Options::default();
    options.backend = backend;
    options
}

struct HoldfastWal {
    wal: Wal,
    is_atomic: bool,
    purges: Purges,
    replayed: u64,
}

impl HoldfastWal {
    fn open(dir: &Path, backend: Backend, mode: Mode, is_atomic: bool) -> Result<HoldfastWal> {
        let mut options = wal_options(backend);
        options.preload = mode == Mode::Preload;
        let wal = Wal::open_with(dir, &options)?;
        let mut replayed = 0;
        if mode == Mode::Replay {
            for entry in wal.entries(..) {
                replayed = black_box(entry?).index;
            }
        }
        Ok(HoldfastWal { wal, is_atomic, purges: Purges::new(mode), replayed })
    }
}

impl Log for HoldfastWal {
    fn append(&self, writer: &mut Writer, payloads: &[Bytes]) -> Result<()> {
        let indices = if self.is_atomic {
            self.wal.append_atomic(payloads)?
        } else {
            self.wal.append_batch(payloads)?
        };
        let last = *indices.end();
        self.wal.sync()?;
        // A writer whose indices are consecutive is alone, and each of its syncs fills a block.
        let is_alone = std::mem::replace(&mut writer.index, last) + payloads.len() as u64 == last;
        let written = (payloads.len() * ENTRY_BYTES).max(if is_alone { BLOCK_BYTES } else { 0 });
        if self.purges.is_due(written) {
            self.wal.checkpoint(last, &[])?;
        }
        Ok(())
    }

    fn replayed(&self) -> u64 {
        self.replayed
    }

    fn read(&self, index: u64) -> Result<usize> {
        Ok(self.wal.read(index)?.len())
    }
}

/// Log indices are per Raft group, so each writer appends to a separate group.
struct RaftEngine {
    engine: raft_engine::Engine,
    purges: Purges,
    replayed: u64,
}

struct Indexed;

impl MessageExt for Indexed {
    type Entry = BytesValue;

    /// Reads the entry's log index from the first eight bytes of its payload. Storing the index
    /// there keeps entries the same size as in the other logs.
    fn index(entry: &BytesValue) -> u64 {
        let first = entry.value.first_chunk().copied().unwrap_or_default();
        u64::from_le_bytes(first)
    }
}

impl RaftEngine {
    fn open(dir: &Path, mode: Mode) -> Result<RaftEngine> {
        let recycles = mode == Mode::Recycle;
        let defaults = Config { dir: dir.display().to_string(), ..Config::default() };
        let tuned = Config {
            target_file_size: ReadableSize(FILE_BYTES.into()),
            purge_threshold: ReadableSize(INTERVAL_BYTES),
            // Compression is disabled because the payload is random.
            batch_compression_threshold: ReadableSize(0),
            enable_log_recycle: true,
            prefill_for_recycle: recycles,
            prefill_limit: recycles.then_some(ReadableSize(2 * INTERVAL_BYTES)),
            ..defaults.clone()
        };
        let config = if mode == Mode::Defaults { defaults } else { tuned };
        let engine = raft_engine::Engine::open(config)?;
        let (mut replayed, last) = (0, engine.last_index(1).unwrap_or(0));
        while mode == Mode::Replay && replayed < last {
            let (end, mut entries) = (last.min(replayed + 4096) + 1, Vec::new());
            engine.fetch_entries_to::<Indexed>(1, replayed + 1, end, None, &mut entries)?;
            replayed += black_box(entries).len() as u64;
        }
        Ok(RaftEngine { engine, purges: Purges::new(mode), replayed })
    }
}

impl Log for RaftEngine {
    fn append(&self, writer: &mut Writer, payloads: &[Bytes]) -> Result<()> {
        let Writer { group, index, batch, entries } = writer;
        if *index == 0 {
            *index = self.engine.last_index(*group).unwrap_or(0);
        }
        entries.resize_with(payloads.len(), BytesValue::default);
        for (entry, payload) in entries.iter_mut().zip(payloads) {
            *index += 1;
            entry.value.clear();
            entry.value.extend_from_slice(&index.to_le_bytes());
            entry.value.extend_from_slice(&payload[8..]);
        }
        batch.add_entries::<Indexed>(*group, entries)?;
        if self.purges.is_due(self.engine.write(batch, true)?) {
            for group in self.engine.raft_groups() {
                if let Some(last) = self.engine.last_index(group) {
                    self.engine.compact_to(group, last);
                }
            }
            self.engine.purge_expired_files()?;
        }
        Ok(())
    }

    fn replayed(&self) -> u64 {
        self.replayed
    }

    fn read(&self, index: u64) -> Result<usize> {
        Ok(self.engine.get_entry::<Indexed>(1, index)?.ok_or("an entry is missing")?.value.len())
    }
}

/// A batch becomes one log entry with a chunk per payload, committed atomically. The log has no
/// index and always replays when it opens, so the replay collects the position of each chunk.
struct Okaywal {
    log: Option<WriteAheadLog>,
    positions: Vec<LogPosition>,
}

#[derive(Debug)]
struct Manager {
    positions: Arc<Mutex<Vec<LogPosition>>>,
}

impl LogManager for Manager {
    fn recover(&mut self, entry: &mut Entry<'_>) -> io::Result<()> {
        let mut positions = self.positions.lock().expect("no thread panics");
        let mut payload = [0; ENTRY_BYTES];
        while let ReadChunkResult::Chunk(mut chunk) = entry.read_chunk()? {
            positions.push(chunk.log_position());
            chunk.read_exact(&mut payload)?;
            assert!(chunk.check_crc()?);
        }
        Ok(())
    }

    fn checkpoint_to(
        &mut self,
        _: EntryId,
        _: &mut SegmentReader,
        _: &WriteAheadLog,
    ) -> io::Result<()> {
        Ok(())
    }
}

impl Okaywal {
    fn open(dir: &Path, mode: Mode) -> Result<Okaywal> {
        // A checkpoint discards a file, so a log that keeps its entries has only one.
        let checkpoint_bytes =
            if mode == Mode::Recycle { u64::from(FILE_BYTES) - (1 << 20) } else { u64::MAX };
        let mut config = Configuration::default_for(dir);
        if mode != Mode::Defaults {
            config = config
                .preallocate_bytes(FILE_BYTES)
                .checkpoint_after_bytes(checkpoint_bytes)
                .buffer_bytes(64 << 10);
        }
        let positions = Arc::default();
        let manager = Manager { positions: Arc::clone(&positions) };
        let log = Some(config.open(manager)?);
        let positions = std::mem::take(&mut *positions.lock().expect("no thread panics"));
        Ok(Okaywal { log, positions })
    }

    fn log(&self) -> &WriteAheadLog {
        self.log.as_ref().expect("the log is open")
    }
}

impl Log for Okaywal {
    fn append(&self, _: &mut Writer, payloads: &[Bytes]) -> Result<()> {
        let mut entry = self.log().begin_entry()?;
        for payload in payloads {
            entry.write_chunk(payload)?;
        }
        entry.commit()?;
        Ok(())
    }

    fn replayed(&self) -> u64 {
        self.positions.len() as u64
    }

    fn read(&self, index: u64) -> Result<usize> {
        let mut chunk = self.log().read_at(self.positions[usize::try_from(index - 1)?])?;
        let bytes = chunk.read_to_end(&mut Vec::with_capacity(ENTRY_BYTES))?;
        assert!(chunk.crc_is_valid()?);
        Ok(bytes)
    }
}

impl Drop for Okaywal {
    /// Waits for the log's thread, which would otherwise use files that are being deleted.
    fn drop(&mut self) {
        drop(self.log.take().map(WriteAheadLog::shutdown));
    }
}
