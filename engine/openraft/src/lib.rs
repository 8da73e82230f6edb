//! The log storage of openraft, directly on [`Wal`].
//!
//! | openraft | `Wal` |
//! | --- | --- |
//! | The entry at index `i` | The entry at index `i + 1` |
//! | The vote | The metadata |
//! | The last purged log ID | The state of the newest checkpoint |
//!
//! Each value is a zero byte followed by CBOR; release 0.1.6 stored JSON, which is still read. The
//! `Wal` starts directly after its newest checkpoint. Blocking calls run on Tokio's blocking pool.

#![cfg(feature = "openraft")]

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use engine::Wal;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// `Wal::append_batch` blocks if more than 4 MiB are queued. The store awaits a sync well before.
const QUEUED_BYTES_MAX: usize = 2 << 20;
/// An upper bound on the bytes that the `Wal` adds to a payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The most indices that the first entry of an empty log can skip.
const PLACEHOLDERS_MAX: u64 = 1024;
/// The first byte of a value in CBOR. No JSON text starts with it.
const CBOR_MARK: u8 = 0;
/// The room that [`check_request`] leaves in an entry for its log ID and its field names.
const ENVELOPE_BYTES: usize = 1024;

/// Fails if a [`LogStore`] on `wal` cannot store an entry with this request, because it is too
/// large or cannot be decoded again.
///
/// Call this before `Raft::client_write`: openraft stops a node whose log refuses an entry.
pub fn check_request<D: Serialize + DeserializeOwned>(wal: &Wal, request: &D) -> io::Result<()> {
    let (bytes, bytes_max) = (encode(request)?.len(), wal.entry_bytes_max() - ENVELOPE_BYTES);
    if bytes > bytes_max {
        let error = engine::wal::Error::TooLarge { bytes, bytes_max };
        return Err(io::Error::new(io::ErrorKind::InvalidInput, error));
    }
    Ok(())
}

/// An implementation of [`RaftLogStorage`].
#[derive(Debug)]
pub struct LogStore<C> {
    log: LogReader<C>,
    /// The bytes appended since the last sync that `append` awaited.
    queued_bytes: usize,
}

/// The [`RaftLogReader`] of a [`LogStore`].
#[derive(Clone, Debug)]
pub struct LogReader<C> {
    wal: Arc<Wal>,
    /// Makes reads atomic: a read shares the lock, and a removal of entries holds it exclusively.
    removal: Arc<RwLock<()>>,
    config: PhantomData<C>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Stores the Raft log in `wal`, which must have no other writer.
    ///
    /// Dropping a `Wal` blocks, so keep a clone of `wal` and drop it last, outside the executor.
    pub async fn new(wal: Arc<Wal>) -> io::Result<LogStore<C>> {
        let log = LogReader { wal, removal: Arc::default(), config: PhantomData };
        // A crash may have interrupted a purge between its checkpoint and its trim.
        log.blocking(|log| log.wal.trim().map_err(io::Error::other)).await?;
        Ok(LogStore { log, queued_bytes: 0 })
    }

    /// Encodes entries that continue the log.
    ///
    /// The storage test suite starts empty logs at indices above 0 without a purge. Empty payloads
    /// fill that gap, and reads skip them.
    fn payloads(&self, entries: impl IntoIterator<Item = C::Entry>) -> io::Result<Vec<Vec<u8>>> {
        let mut next = self.log.wal.last_index();
        let mut payloads = Vec::new();
        for entry in entries {
            let index = entry.index();
            if next == 0 && index <= PLACEHOLDERS_MAX {
                payloads.extend((0..index).map(|_| Vec::new()));
            } else if index != next {
                let what = format!("cannot append entry {index}; the next index is {next}");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            }
            payloads.push(encode(&entry)?);
            next = index + 1;
        }
        Ok(payloads)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let state = |log: &LogReader<C>| {
            let checkpoint = log.wal.last_checkpoint().map_err(io::Error::other)?;
            let last_purged_log_id = decode(&checkpoint.unwrap_or_default().state)?;
            let last = log.read(log.wal.last_index(), u64::MAX)?.pop();
            let last_log_id = last.map(|last| last.log_id()).or_else(|| last_purged_log_id.clone());
            Ok(LogState { last_purged_log_id, last_log_id })
        };
        self.log.blocking(state).await
    }

    async fn get_log_reader(&mut self) -> LogReader<C> {
        self.log.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let vote = encode(vote)?;
        // Writes must become durable in order, and `set_metadata` does not sync entries.
        self.log.wal.start_sync().await.map_err(io::Error::other)?;
        self.log.blocking(|log| log.wal.set_metadata(vote).map_err(io::Error::other)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let wal = &self.log.wal;
        if self.queued_bytes > QUEUED_BYTES_MAX {
            wal.start_sync().await.map_err(io::Error::other)?;
            self.queued_bytes = 0;
        }
        let payloads = self.payloads(entries)?;
        wal.append_batch(&payloads).map_err(io::Error::other)?;
        for payload in payloads {
            self.queued_bytes += payload.len() + ENTRY_OVERHEAD_BYTES;
        }
        let durable = wal.start_sync();
        tokio::spawn(async move { callback.io_completed(durable.await.map_err(io::Error::other)) });
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        let last = last_log_id.next_index();
        let truncate = move |log: &LogReader<C>| {
            let _exclusive = log.removal.write();
            // Purged entries are already gone, so an earlier `last` removes all that remain.
            log.wal.truncate_after(last.max(log.wal.first_index() - 1)).map_err(io::Error::other)
        };
        self.log.blocking(truncate).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        let (index, state) = (log_id.index().saturating_add(1), encode(&log_id)?);
        self.log.blocking(move |log| log.purge(index, &state).map_err(io::Error::other)).await
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogReader<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let first = match range.start_bound() {
            Bound::Included(first) => first.saturating_add(1),
            Bound::Excluded(before) => before.saturating_add(2),
            Bound::Unbounded => 1,
        };
        let last = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.blocking(move |log| log.read(first, last)).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        decode(&self.wal.metadata())
    }
}

impl<C: RaftTypeConfig> LogReader<C> {
    async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&LogReader<C>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let log = self.clone();
        // The `spawn_blocking` of openraft's runtime would start a thread for each call.
        tokio::task::spawn_blocking(move || call(&log)).await?
    }

    /// Returns the stored entries among the `Wal` indices `first..=last`.
    fn read(&self, first: u64, last: u64) -> io::Result<Vec<C::Entry>> {
        let _shared = self.removal.read();
        let range = first.max(self.wal.first_index())..=last.min(self.wal.last_index());
        let mut entries = Vec::new();
        if !range.is_empty() {
            for entry in self.wal.entries(range) {
                entries.extend(decode::<C::Entry>(&entry.map_err(io::Error::other)?.payload)?);
            }
        }
        Ok(entries)
    }

    /// Discards the entries up to the `Wal` index `index`, and stores `state` in their place.
    fn purge(&self, index: u64, state: &[u8]) -> Result<(), engine::wal::Error> {
        if index < self.wal.first_index() {
            return Ok(());
        }
        if index > self.wal.last_index() {
            let _exclusive = self.removal.write();
            return self.wal.reset(index, state);
        }
        // A checkpoint discards only entries that are already purged, so reads can continue.
        self.wal.checkpoint(index, state)?;
        let _exclusive = self.removal.write();
        self.wal.trim()
    }
}

/// Encodes a value. Refuses one that cannot be decoded, which would make the log unreadable.
fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = vec![CBOR_MARK];
    ciborium::into_writer(value, &mut bytes).map_err(io::Error::other)?;
    decode::<T>(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    Ok(bytes)
}

/// Decodes a value. No bytes stand for no value.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<Option<T>> {
    match bytes {
        [] => Ok(None),
        [CBOR_MARK, cbor @ ..] => ciborium::from_reader(cbor).map(Some).map_err(io::Error::other),
        json => Ok(Some(serde_json::from_slice(json)?)),
    }
}
