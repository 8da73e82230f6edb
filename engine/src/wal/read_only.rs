//! Reads a closed log without modifying its directory.

use std::fmt;
use std::ops::RangeBounds;
use std::path::Path;

use bytes::Bytes;

use super::cursor::Cursor;
use super::log::SharedLog;
use super::{AnyCursor, Checkpoint, Entries, Error, Options};
use crate::disk::offline::OfflineDisk;
use crate::{InspectLock, Report};

pub(super) type ReadOnlyDisk = OfflineDisk<fn(u64)>;

/// A log that is open for reading; see [`Wal::open_read_only`](super::Wal::open_read_only).
pub struct ReadOnly {
    log: SharedLog<ReadOnlyDisk>,
    report: Report,
    _lock: InspectLock,
}

impl ReadOnly {
    pub(super) fn open(dir: &Path, options: &Options) -> Result<ReadOnly, Error> {
        let lock = InspectLock::acquire(dir)?;
        let disk = OfflineDisk::for_lookups(dir)
            .map_err(|source| Error::io(&format!("open {}", dir.display()), source))?;
        let (log, report) = SharedLog::read_only(disk, dir, options)?;
        log.use_page_cache(dir, options);
        Ok(ReadOnly { log, report, _lock: lock })
    }

    /// Returns the payload of one entry.
    pub fn read(&self, index: u64) -> Result<Bytes, Error> {
        self.log.read(index)
    }

    /// Iterates over a range of entries in order, like [`Wal::entries`](super::Wal::entries).
    pub fn entries(&self, range: impl RangeBounds<u64>) -> Entries<'_> {
        Entries(AnyCursor::ReadOnly(Cursor::new(&self.log, range)))
    }

    /// Returns the index of the oldest stored entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.log.first_index()
    }

    /// Returns the index of the last entry, or 0 if there has been none.
    pub fn last_index(&self) -> u64 {
        self.log.last_index()
    }

    /// Returns the newest intact checkpoint, if there is one.
    pub fn last_checkpoint(&self) -> Result<Option<Checkpoint>, Error> {
        self.log.last_checkpoint()
    }

    /// Returns the value of the last [`Wal::set_metadata`](super::Wal::set_metadata).
    pub fn metadata(&self) -> Vec<u8> {
        self.log.metadata()
    }

    /// Returns what recovery found. A torn write and a corrupt checkpoint are only skipped.
    pub fn recovery_report(&self) -> &Report {
        &self.report
    }
}

impl fmt::Debug for ReadOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadOnly").field("last_index", &self.last_index()).finish_non_exhaustive()
    }
}
