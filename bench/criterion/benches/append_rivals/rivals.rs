//! Adapters for the third-party logs raft-engine and okaywal. Each log is configured as its
//! documentation advises, and reuses its files.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use okaywal::{
    Configuration, Entry, EntryId, LogManager, RecoveredSegment, Recovery, SegmentReader,
    WriteAheadLog,
};
use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, LogBatch, MessageExt, ReadableSize};

/// Size in bytes of each file of a third-party log. The log files of holdfast have the same size.
const FILE_BYTES: u32 = 64 << 20;
/// Log growth in bytes that triggers a purge of old files.
const INTERVAL_BYTES: u64 = 128 << 20;

/// A third-party log that appends batches of entries durably.
pub(crate) trait Rival: Sync {
    /// Appends `count` entries as one batch and waits until they are durable.
    fn append(&self, writer: &mut Writer, payload: &Bytes, count: usize);
}

/// Per-thread state for appending to a third-party log.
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

/// Adapter for raft-engine. Log indices are per Raft group, so each writer appends to a separate
/// group.
pub(crate) struct RaftEngine {
    engine: raft_engine::Engine,
    bytes: AtomicU64,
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
    pub(crate) fn new(dir: &Path) -> raft_engine::Result<RaftEngine> {
        let size = |bytes: u64| ReadableSize(bytes);
        let config = Config {
            dir: dir.display().to_string(),
            target_file_size: size(FILE_BYTES.into()),
            purge_threshold: size(INTERVAL_BYTES),
            // Compression is disabled because the payload is random.
            batch_compression_threshold: size(0),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            prefill_limit: Some(size(2 * INTERVAL_BYTES)),
            ..Config::default()
        };
        Ok(RaftEngine { engine: raft_engine::Engine::open(config)?, bytes: AtomicU64::new(0) })
    }

    /// Adds `written` to the total of written bytes. Each time the total crosses a multiple of
    /// `INTERVAL_BYTES`, compacts all Raft groups and purges old files.
    fn purge_if_due(&self, written: u64) {
        let before = self.bytes.fetch_add(written, Ordering::Relaxed);
        if before / INTERVAL_BYTES == (before + written) / INTERVAL_BYTES {
            return;
        }
        for group in self.engine.raft_groups() {
            if let Some(last) = self.engine.last_index(group) {
                self.engine.compact_to(group, last);
            }
        }
        self.engine.purge_expired_files().expect("disk I/O succeeds");
    }
}

impl Rival for RaftEngine {
    fn append(&self, writer: &mut Writer, payload: &Bytes, count: usize) {
        let Writer { group, index, batch, entries } = writer;
        if *index == 0 {
            *index = self.engine.last_index(*group).unwrap_or(0);
        }
        entries.resize_with(count, BytesValue::default);
        for entry in entries.iter_mut() {
            *index += 1;
            entry.value.clear();
            entry.value.extend_from_slice(&index.to_le_bytes());
            entry.value.extend_from_slice(&payload[8..]);
        }
        batch.add_entries::<Indexed>(*group, entries).expect("entries in order");
        let written = self.engine.write(batch, true).expect("disk I/O succeeds");
        self.purge_if_due(written as u64);
    }
}

/// Adapter for okaywal. A batch becomes one log entry with a chunk per payload, committed
/// atomically.
pub(crate) struct Okaywal {
    log: WriteAheadLog,
}

#[derive(Debug)]
struct DiscardManager;

impl LogManager for DiscardManager {
    fn should_recover_segment(&mut self, _: &RecoveredSegment) -> io::Result<Recovery> {
        Ok(Recovery::Abandon)
    }

    fn recover(&mut self, _: &mut Entry<'_>) -> io::Result<()> {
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
    pub(crate) fn new(dir: &Path) -> io::Result<Okaywal> {
        let config = Configuration::default_for(dir)
            .preallocate_bytes(FILE_BYTES)
            .checkpoint_after_bytes(u64::from(FILE_BYTES) - (1 << 20))
            .buffer_bytes(64 << 10);
        Ok(Okaywal { log: config.open(DiscardManager)? })
    }
}

impl Rival for Okaywal {
    fn append(&self, _: &mut Writer, payload: &Bytes, count: usize) {
        let mut entry = self.log.begin_entry().expect("disk I/O succeeds");
        for _ in 0..count {
            entry.write_chunk(payload).expect("disk I/O succeeds");
        }
        entry.commit().expect("disk I/O succeeds");
    }
}
