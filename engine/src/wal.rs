//! A write-ahead log for any number of threads and async tasks.
//!
//! ```
//! # fn main() -> Result<(), engine::wal::Error> {
//! # let dir = tempfile::tempdir().unwrap();
//! let wal = engine::Wal::open(&dir)?;
//! let index = wal.append(b"hello")?;
//! wal.sync()?; // The entry now survives a crash or a power loss.
//! assert_eq!(wal.read(index)?, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - Entries are numbered from 1, without gaps. [`Wal::first_index`] never decreases, not even
//!   in a crash after the call that has raised it.
//! - After a crash or a power loss, the log is a prefix of the appended entries. It contains every
//!   entry that was appended before a successful [`Wal::sync`] began, and all or nothing of each
//!   [atomic batch](Wal::append_atomic).
//! - A read returns only durable entries, and verifies the checksums of those from the disk.
//! - Corruption fails only the reads of the entries that it touches, and never moves
//!   [`Wal::first_index`]. Opening fails only if a file that the log needs is missing, or if
//!   corruption hides the end of the log.
//! - Corruption gives [`Error::Corrupt`], and is never mistaken for the end of the log. The
//!   exception is the last write before a crash: for about 5 ms, until a later write confirms it,
//!   its corruption looks like a torn write. [`Wal::close`] also records the end outside the log
//!   files, so that the loss of the newest file is noticed.
//! - A failed write or sync stops the log. Every later write returns [`Error::Io`], and the next
//!   [`Wal::open`] recovers.
//! - A full disk gives [`Error::Full`]. Reads, checkpoints and trims still work. The log tries to
//!   allocate again once a second. A sync, a truncation or a blocking append that needs the space
//!   waits for an attempt in progress, so it succeeds from a second after the disk has space again.
//!
//! The guarantees assume that the device honors flushes.
//!
//! # Checkpoints
//!
//! A checkpoint stores the application's state at one index. The log keeps the two newest
//! checkpoints and the entries after the older one, so that it can recover if the newest is
//! corrupt. It reuses the files of earlier entries, and returns surplus files to the file system:
//! at once if a checkpoint needs their space, and otherwise within 20 s after the appends end.
//!
//! ```
//! # fn main() -> Result<(), engine::wal::Error> {
//! # let dir = tempfile::tempdir().unwrap();
//! let wal = engine::Wal::open(&dir)?;
//! let last = *wal.append_batch(["a", "b"])?.end();
//! wal.checkpoint(last, b"ab")?;
//! wal.append("c")?;
//! wal.close()?;
//!
//! let wal = engine::Wal::open(&dir)?;
//! let checkpoint = wal.last_checkpoint()?.unwrap_or_default();
//! let mut state = checkpoint.state;
//! for entry in wal.entries(checkpoint.index + 1..) {
//!     state.extend_from_slice(&entry?.payload);
//! }
//! assert_eq!(state, b"abc");
//! # Ok(())
//! # }
//! ```
//!
//! # Notifications
//!
//! A [`Durable`] reports that an entry is durable. A thread waits for it, and a task of any async
//! runtime awaits it. With [`Wal::try_append`], such a task never blocks its executor.
//!
//! ```
//! # use engine::{Wal, wal::Error};
//! async fn write(wal: &Wal, payload: &[u8]) -> Result<u64, Error> {
//!     let index = loop {
//!         match wal.try_append([payload]) {
//!             Err(Error::WouldBlock) => wal.start_sync().await?,
//!             result => break *result?.end(),
//!         }
//!     };
//!     wal.start_sync().await?;
//!     Ok(index)
//! }
//!
//! fn follow(wal: &Wal, mut next: u64) -> Result<(), Error> {
//!     loop {
//!         wal.when_durable(next).wait()?;
//!         for entry in wal.entries(next..=wal.durable_index()) {
//!             next = entry?.index + 1;
//!         }
//!     }
//! }
//! ```
//!
//! # A Raft log
//!
//! Keep the term and the vote in the [metadata](Wal::set_metadata), remove conflicting entries with
//! [`Wal::truncate_after`], and install a leader's snapshot with [`Wal::reset`].
//!
//! # Threads and processes
//!
//! Threads that sync at the same time share one durable write (group commit). One of them makes the
//! system call, and the others wait for it. A background thread allocates files and writes
//! checkpoints, through io_uring where that is available. A second thread, which starts on demand,
//! calls the wakers of async tasks.
//!
//! Both threads block all signals except faults, and the log interrupts no other thread. A new log
//! takes 10 descriptors, and at most 16 of its log files are open for writing. In a forked process,
//! blocking calls fail with [`Error::Io`], and dropping the log does nothing.
//!
//! This module is a stable interface: later releases keep its names, and open its directories.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::{RangeBounds, RangeInclusive};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;

use self::background::Background;
use self::cursor::Cursor;
use self::log::SharedLog;
use self::read_only::ReadOnlyDisk;
use crate::disk::relay::RelayedDisk;
use crate::format::WAL_NODE;
use crate::{DirLock, Identity, Report};

mod background;
mod commit;
pub(crate) mod cursor;
mod driver;
mod durable;
mod error;
pub(crate) mod log;
mod options;
mod process;
mod read_only;
mod reader;
mod wakers;

pub use self::durable::Durable;
pub use self::error::Error;
pub use self::options::Options;
pub use self::read_only::ReadOnly;
pub use crate::disk::open::Backend;

/// The maximum size of the value of [`Wal::set_metadata`]: 4,000 bytes.
pub const METADATA_BYTES_MAX: usize = crate::format::METADATA_BYTES_MAX;

/// A write-ahead log in one directory. See the [module documentation](self).
///
/// Dropping it has the effect of [`Wal::close`], but ignores errors.
pub struct Wal {
    log: Arc<SharedLog<RelayedDisk>>,
    report: Report,
    /// `None` only while the log is dropped.
    background: Option<Background>,
}

/// An entry of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The index that [`Wal::append`] returned.
    pub index: u64,
    /// The appended bytes. They can share an allocation of up to 256 KiB with adjacent entries, so
    /// copy them to keep only a few.
    pub payload: Bytes,
}

/// The application's state after one entry. The default stands for the start of the log.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The last entry that the state contains.
    pub index: u64,
    /// The bytes that were passed to [`Wal::checkpoint`].
    pub state: Vec<u8>,
}

/// The size of a log and its remaining room, from [`Wal::space`].
///
/// Both count an entry as it is stored: 32 bytes and its payload, padded to a multiple of 16.
/// Writes add headers and padding, and an entry that does not fit the rest of a file leaves that
/// unused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Space {
    /// The size of the entries from [`Wal::first_index`] on, synced or not. The directory is
    /// larger, because it also holds checkpoints and preallocated files.
    pub used_bytes: u64,
    /// An estimate of how much the log can grow before appends give [`Error::Full`]. It allows for
    /// [`space_bytes_max`](Options::space_bytes_max), the free space of the file system, and the
    /// log's reserves. It is `None` if the log has no limit and the file system reports no size.
    pub free_bytes: Option<u64>,
}

/// The iterator of [`Wal::entries`]. It ends after an error.
pub struct Entries<'a>(AnyCursor<'a>);

enum AnyCursor<'a> {
    Writable(Cursor<'a, RelayedDisk>),
    ReadOnly(Cursor<'a, ReadOnlyDisk>),
}

impl Wal {
    /// Opens the log in `dir` and recovers it, or creates both. Only one `Wal` can have a directory
    /// open.
    pub fn open(dir: impl AsRef<Path>) -> Result<Wal, Error> {
        Wal::open_with(dir, &Options::default())
    }

    /// Like [`Wal::open`], with other options than the default.
    pub fn open_with(dir: impl AsRef<Path>, options: &Options) -> Result<Wal, Error> {
        let dir = dir.as_ref();
        let options = &options.for_directory(dir);
        options.validate()?;
        let (background, disk) = Background::start(dir, options, DirLock::acquire(dir)?)?;
        let identity = Identity { node: WAL_NODE, incarnation: random(), log_id: random() };
        let opened = crate::open(disk, dir, options.for_engine(), identity)?;
        let relay = Some(Arc::clone(&background.relay));
        let log = Arc::new(SharedLog::new(opened.engine, options, relay, background::clock()));
        background.drive(&log);
        log.use_page_cache(dir, options);
        Ok(Wal { log, report: opened.recovered.report, background: Some(background) })
    }

    /// Opens an existing log for reading. The call modifies nothing, so it works on a read-only
    /// mount, and it also opens a log that lacks one of its files. Of the `options`, it uses only
    /// the keyring and those of the entry index.
    ///
    /// Several readers can have a directory open, but not together with a `Wal`.
    pub fn open_read_only(dir: impl AsRef<Path>, options: &Options) -> Result<ReadOnly, Error> {
        ReadOnly::open(dir.as_ref(), options)
    }

    /// Appends an entry and returns its index. The entry is durable after the next [`Wal::sync`].
    ///
    /// The call blocks only to sync earlier entries if more than 4 MiB or a quarter of a file are
    /// waiting, during another thread's truncation or reset, and while a full log tries to allocate
    /// space. After an error, the entry is not appended.
    pub fn append(&self, payload: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.log.append(&[payload]).map(|indices| *indices.end())
    }

    /// Appends entries with consecutive indices, and returns those indices. After an error, none is
    /// appended. A crash before the next sync can keep a prefix of the batch.
    pub fn append_batch<P: AsRef<[u8]>>(
        &self,
        payloads: impl AsRef<[P]>,
    ) -> Result<RangeInclusive<u64>, Error> {
        self.log.append(payloads.as_ref())
    }

    /// Like [`Wal::append_batch`], but a crash keeps all of the entries or none.
    ///
    /// The batch is one write. It can have 65,535 entries, and a quarter of
    /// [`slot_bytes`](Options::slot_bytes) less 128 bytes. An entry takes 32 bytes and its payload,
    /// padded to a multiple of 16.
    pub fn append_atomic<P: AsRef<[u8]>>(
        &self,
        payloads: impl AsRef<[P]>,
    ) -> Result<RangeInclusive<u64>, Error> {
        self.log.append_atomic(payloads.as_ref())
    }

    /// Like [`Wal::append_atomic`], but never blocks. Pass `[payload]` for a single entry.
    ///
    /// Where an append would block, the call appends nothing, starts a sync, and returns
    /// [`Error::WouldBlock`]. Try again after [`Wal::start_sync`] has completed, which then also
    /// waits for another thread's truncation or reset. See [Notifications](self#notifications).
    /// A full log gives [`Error::Full`] until an allocation has succeeded.
    pub fn try_append<P: AsRef<[u8]>>(
        &self,
        payloads: impl AsRef<[P]>,
    ) -> Result<RangeInclusive<u64>, Error> {
        self.log.try_append(payloads.as_ref())
    }

    /// Waits until every entry that any thread has appended so far is durable.
    ///
    /// After [`Error::Full`], the entries stay queued. Discard durable entries with
    /// [`Wal::trim_before`], or with a checkpoint and a trim, and sync again.
    pub fn sync(&self) -> Result<(), Error> {
        self.own_log()?.sync()
    }

    /// Like [`Wal::sync`], but returns at once. The sync continues if the result is dropped.
    pub fn start_sync(&self) -> Durable {
        self.log.start_sync()
    }

    /// Returns a notification that [`Wal::durable_index`] has reached `index`. The call starts no
    /// sync, and the entry need not exist yet.
    ///
    /// A pending notification fails if the log stops or is closed. It also fails, with
    /// [`Error::Beyond`] or [`Error::Trimmed`], if the log is truncated before `index` or is reset.
    pub fn when_durable(&self, index: u64) -> Durable {
        self.log.when_durable(index)
    }

    /// Returns the payload of one entry. If the entry is not durable yet, this syncs first.
    ///
    /// The newest entries come from memory, and the others through the page cache. Reads with
    /// consecutive indices are served in batches, so their payloads can share an allocation, like
    /// those of an [`Entry`].
    pub fn read(&self, index: u64) -> Result<Bytes, Error> {
        self.own_log()?.read(index)
    }

    /// Iterates over a range of entries in order, and reads ahead. Entries that are not durable yet
    /// are synced first.
    ///
    /// The iterator ends at the entry that is the last at the time of this call. A range without a
    /// start begins at [`Wal::first_index`]; a start before that gives [`Error::Trimmed`]. An
    /// entry that is truncated before the iterator reaches it gives [`Error::Beyond`].
    pub fn entries(&self, range: impl RangeBounds<u64>) -> Entries<'_> {
        Entries(AnyCursor::Writable(Cursor::new(&self.log, range)))
    }

    /// Returns the size limit of an entry, which follows from [`slot_bytes`](Options::slot_bytes).
    pub fn entry_bytes_max(&self) -> usize {
        self.log.entry_bytes_max()
    }

    /// Returns the index of the oldest stored entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.log.first_index()
    }

    /// Returns the index of the last appended entry, or 0 if there has been none.
    pub fn last_index(&self) -> u64 {
        self.log.last_index()
    }

    /// Returns the index of the last durable entry, or 0 if there has been none.
    pub fn durable_index(&self) -> u64 {
        self.log.durable_index()
    }

    /// Returns the size of the log and its remaining room. The call asks the file system, so it
    /// suits a periodic check better than each append.
    pub fn space(&self) -> Space {
        self.log.space()
    }

    /// Durably stores `state`, which contains the entries up to `index`, and discards the entries
    /// that the previous checkpoint contains. Other threads can append and sync meanwhile.
    ///
    /// An application that keeps its state elsewhere passes an empty `state`. If the newest
    /// checkpoint is already at `index`, the call does nothing. Index 0 can have only an empty
    /// state.
    pub fn checkpoint(&self, index: u64, state: &[u8]) -> Result<(), Error> {
        self.own_log()?.checkpoint(index, state)
    }

    /// Returns the newest intact checkpoint, if there is one. If the log has lost every checkpoint
    /// from which it could continue, the call gives [`Error::Corrupt`] until the next checkpoint.
    pub fn last_checkpoint(&self) -> Result<Option<Checkpoint>, Error> {
        self.own_log()?.last_checkpoint()
    }

    /// Durably discards all entries that the newest checkpoint contains, and the checkpoint before
    /// it. This makes room in a full log, but leaves the newest checkpoint without a fallback.
    ///
    /// The log keeps the freed files that a steady load would need again, and returns the others to
    /// the file system.
    pub fn trim(&self) -> Result<(), Error> {
        self.own_log()?.trim()
    }

    /// Durably discards the entries before `first`, which needs no checkpoint. If those entries are
    /// not durable yet, this syncs first. The call does nothing if they are already discarded.
    ///
    /// It takes one write, which it shares with other threads, and also works on a full log. If the
    /// newest checkpoint has a state, the entries after it stay, and the call gives
    /// [`Error::NotCheckpointed`].
    pub fn trim_before(&self, first: u64) -> Result<(), Error> {
        self.own_log()?.trim_before(first)
    }

    /// Syncs, and then durably removes the entries after `last`. The next entry gets the index
    /// `last + 1`. The call does nothing if there are no such entries, and fails if a checkpoint
    /// contains one of them.
    ///
    /// The call also works on a full log of at least three files, where it drops the entries that
    /// could not be synced. It frees the files that hold only removed entries. After
    /// [`Error::Full`], either nothing has changed, or the truncation is queued and every sync fails
    /// until it is durable.
    pub fn truncate_after(&self, last: u64) -> Result<(), Error> {
        self.own_log()?.truncate_after(last)
    }

    /// Durably replaces all entries and checkpoints with a checkpoint of `state` at `index`, which
    /// may be beyond the last entry. The next entry gets the index `index + 1`.
    ///
    /// An error or a crash leaves either the new log, or the old one, possibly without its entries
    /// from `index` on and those that a full log could not sync. The call can be repeated: if the
    /// newest checkpoint is already at `index`, its state stays. An earlier `index` gives
    /// [`Error::StaleCheckpoint`].
    pub fn reset(&self, index: u64, state: &[u8]) -> Result<(), Error> {
        self.own_log()?.reset(index, state)
    }

    /// Atomically and durably replaces the metadata: one value of up to [`METADATA_BYTES_MAX`]
    /// bytes that no other call changes, such as a vote or a consumer's position.
    ///
    /// The call takes one write, which it shares with other threads, and also works on a full log.
    /// It syncs no entries, so sync first if the value must not become durable before them.
    pub fn set_metadata(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.own_log()?.set_metadata(value.as_ref())
    }

    /// Returns the value of the last [`Wal::set_metadata`]. It is empty in a new log.
    pub fn metadata(&self) -> Vec<u8> {
        self.log.metadata()
    }

    /// Returns what recovery found when the log was opened, such as a torn write that it truncated,
    /// or a corrupt checkpoint that it replaced with the previous one.
    pub fn recovery_report(&self) -> &Report {
        &self.report
    }

    /// Syncs, and releases the directory.
    pub fn close(self) -> Result<(), Error> {
        self.own_log()?.finish()
    }

    /// Fails in a forked process, where a thread that no longer exists may hold the log's locks.
    fn own_log(&self) -> Result<&SharedLog<RelayedDisk>, Error> {
        self.log.check_process().map(|()| &*self.log)
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if self.log.check_process().is_err() {
            return;
        }
        // A panic may have left the log inconsistent, and the next open recovers as after a crash.
        if !thread::panicking() {
            drop(self.log.finish());
        }
        self.log.stop(Error::Closed);
        drop(self.background.take());
        self.log.close_wakers();
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal").field("last_index", &self.last_index()).finish_non_exhaustive()
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            AnyCursor::Writable(cursor) => cursor.next(),
            AnyCursor::ReadOnly(cursor) => cursor.next(),
        }
    }
}

impl fmt::Debug for Entries<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries").finish_non_exhaustive()
    }
}

fn random() -> u128 {
    let keys = RandomState::new();
    u128::from(keys.hash_one(0)) << 64 | u128::from(keys.hash_one(1))
}

#[cfg(test)]
mod tests;
