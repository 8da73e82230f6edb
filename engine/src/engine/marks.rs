//! The engine's tail file, and the marks that a [`crate::Wal`] keeps in it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::Engine;
use crate::checkpoint::bytes::file_bytes_of;
use crate::disk::blocking::Blocking;
use crate::disk::{Disk, FILE_METADATA_BYTES};
use crate::error::{Fault, OpenError};
use crate::format::{FEATURE_TAIL, TAIL_BYTES};
use crate::meta::private;
use crate::meta::update::Update;
use crate::segment::slots::Purpose;
use crate::tail::{Marks, TailRecord};
use crate::types::Position;

impl<D: Disk> Engine<D> {
    /// Starts to add a tail file, with which small writes take no padding. That raises the
    /// directory's format version, so that release 0.1.6 cannot open it any more.
    ///
    /// The call does nothing if the directory has the file, or is short of space. Repeat it
    /// regularly.
    pub fn add_tail_file(&mut self, now_us: u64) {
        if !self.meta.has_tail_file() && !self.is_short_of_slots() && self.may_update_meta(now_us) {
            self.begin_tail_file();
        }
    }

    /// Adds a tail file, and blocks. On a full disk, it borrows space from the reserve for the next
    /// checkpoint.
    pub(crate) fn add_tail_file_now(&mut self) -> Result<(), OpenError> {
        if self.try_tail_file()? {
            return Ok(());
        }
        let mut io = Blocking::new(&mut self.disk, &self.dir);
        if self.spare.shrink(FILE_METADATA_BYTES, &mut io)? && self.try_tail_file()? {
            return Ok(());
        }
        let (kind, shortage) = (io::ErrorKind::StorageFull, self.health().shortage);
        let source = Arc::new(shortage.map_or(kind.into(), |it| it.error(kind, "no new file")));
        Err(OpenError::NoSpace { dir: self.dir.clone(), bytes: TAIL_BYTES as u64, source })
    }

    /// Returns the durable metadata of a [`crate::Wal`].
    pub(crate) fn metadata(&mut self) -> Vec<u8> {
        if let Some(marks) = self.log.durable_marks() {
            return marks.metadata.to_vec();
        }
        let mut stored = self.meta.application.clone();
        self.disk.inner().decrypt_meta(&mut stored);
        private::decode(&stored).to_vec()
    }

    /// Requires: the engine [keeps marks](crate::Options::keeps_marks), and `metadata` has at most
    /// [`crate::format::METADATA_BYTES_MAX`] bytes.
    pub(crate) fn set_metadata(&mut self, metadata: Bytes) {
        self.log.set_metadata(metadata);
    }

    /// Discards the entries up to `start`, whether or not a checkpoint contains them.
    ///
    /// Requires: the engine keeps marks, and `start` is durable.
    pub(crate) fn trim_upto(&mut self, start: Position) {
        self.log.maybe_purge_upto(start);
    }

    /// Returns whether there is space to record a truncation after entry `last`, or `None` while
    /// that depends on a new log file.
    pub(crate) fn can_truncate(&self, last: u64) -> Option<bool> {
        let can = self.log.can_truncate(last, self.slots.ready_for(Purpose::Essential).is_some());
        let may_get_slot = !self.slots.is_starved()
            || self.slots.ready_count() > 0
            || self.is_retrying_allocation();
        (can || !may_get_slot).then_some(can)
    }

    /// Returns whether a checkpoint with a body of `bytes` may fit, once the entries after `last`
    /// are removed.
    pub(crate) fn checkpoint_may_fit(&self, bytes: u64, last: u64) -> bool {
        let emptied =
            if last < self.log.index().last().index { self.log.sealed_after(last) } else { 0 };
        let slots = (self.slots.ready_count() + emptied).saturating_sub(self.slots.reserve());
        let own_bytes = self.spare.bytes() + slots as u64 * self.meta.slot_bytes;
        let room = self.unused_bytes().map_or(u64::MAX, |it| it.saturating_add(own_bytes));
        file_bytes_of(bytes).is_some_and(|needed| needed <= room)
    }

    /// Returns the index of a checkpoint that is corrupt or missing, and has no fallback.
    pub(crate) fn lost_checkpoint(&self) -> Option<u64> {
        self.log.lost_checkpoint(self.newest_checkpoint_index())
    }

    /// Returns a number for [`Engine::are_marks_durable`], which stands for the current log start,
    /// newest checkpoint and metadata.
    pub(crate) fn marks_version(&mut self) -> u64 {
        self.log.marks_version()
    }

    pub(crate) fn are_marks_durable(&self, version: u64) -> bool {
        self.log.is_version_durable(version)
    }

    /// Returns the index of the newest checkpoint, or 0.
    pub(crate) fn newest_checkpoint_index(&self) -> u64 {
        self.retained.newest().map_or(0, |newest| newest.at.index)
    }

    fn try_tail_file(&mut self) -> Result<bool, OpenError> {
        self.begin_tail_file();
        let failed = |Fault { what, source }| OpenError::Io { what, source: Arc::new(source) };
        self.await_meta_update().map_err(failed)?;
        Ok(self.meta.has_tail_file())
    }

    fn begin_tail_file(&mut self) {
        let mut meta = self.meta.clone().with_feature(FEATURE_TAIL, true);
        let mut record =
            TailRecord { durable_seq: self.log.durable_seq(), ..TailRecord::default() };
        if self.log.options().keeps_marks {
            // Without a tail file, only a checkpoint has moved the log start.
            let start = self.log_start();
            let checkpoint = self.newest_checkpoint_index().max(start.index);
            record.marks =
                Marks { start, checkpoint, segment: None, metadata: self.metadata().into() };
            meta.application.clear();
        }
        let update = Update::begin_with_tail(meta, record, &mut self.disk);
        self.meta_updates.begin(update);
    }
}
