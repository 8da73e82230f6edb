//! Finds, checks and opens the log files of a directory, and creates the first one.
//!
//! Invariant: every slot number up to the highest has a log file or a tombstone. If a crash has
//! left both, startup keeps the log file and removes the tombstone.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::Opening;
use super::slot_files::Files;
use crate::buffer::AlignedBuf;
use crate::disk::blocking::was_refused;
use crate::disk::refusal::is_refusal;
use crate::disk::{FileId, Op, WriteBuf, WriteSync};
use crate::error::OpenError;
use crate::format::{
    BLOCK_BYTES, CHECKPOINT_DIR, SLOT_DIR, slot_path, slot_temporary_path, tombstone_path,
};
use crate::log::recovery::RecoveredLog;
use crate::mutant::{self, Mutant};
use crate::names::{SlotName, is_tail, slot_number};
use crate::options::Options;
use crate::segment::first_slot::{FirstSlot, initial_bytes};
use crate::types::Meta;

/// More missing log files than this suggest a stray file with a high number.
const MISSING_SLOTS_MAX: usize = 1_024;

impl Opening<'_> {
    /// Opens and syncs every log file.
    pub(super) fn slots(&mut self, meta: &Meta) -> Result<Files, OpenError> {
        let mut numbers = BTreeSet::new();
        for name in self.io.list(SLOT_DIR)? {
            match slot_number(&name) {
                Some((number, SlotName::Slot)) => drop(numbers.insert(number)),
                Some((number, SlotName::Tombstone)) => drop(self.tombstones.insert(number)),
                Some((number, SlotName::Temporary)) => {
                    // A log file that still has its temporary name contains only zeros and was
                    // never used, so it can be deleted.
                    self.unfinished.push(slot_temporary_path(number));
                }
                None if is_tail(&name) => self.has_tail_file = true,
                None => self.report.unknown.push(format!("{SLOT_DIR}/{name}")),
            }
        }
        let replaced = self.tombstones.extract_if(.., |slot| numbers.contains(slot));
        self.unfinished.extend(replaced.map(tombstone_path));
        self.report.slots = numbers.len();
        // A log always has a file, so tombstones alone mean that one is missing.
        let count = numbers.len().max(self.tombstones.len().min(1)) + self.tombstones.len();
        let count = u32::try_from(count).unwrap_or(u32::MAX).max(meta.slots_min);
        let end =
            numbers.iter().chain(&self.tombstones).max().map_or(0, |slot| slot.saturating_add(1));
        let files = self.open_slots(&numbers, meta.slot_bytes)?;
        self.find_missing_slots(&files, count.max(end))?;
        self.io.sync_dir(SLOT_DIR)?;
        self.io.sync_dir(CHECKPOINT_DIR)?;
        Ok(files)
    }

    /// Checks that each slot below `end` has a file or a tombstone, or else reports it.
    pub(super) fn find_missing_slots(&mut self, files: &Files, end: u32) -> Result<(), OpenError> {
        for slot in 0..end {
            let is_known = self.tombstones.contains(&slot) || self.missing_slots.contains(&slot);
            if is_known || files.contains_key(&slot) {
                continue;
            }
            if !self.accepts_missing_slots || self.missing_slots.len() == MISSING_SLOTS_MAX {
                return Err(OpenError::SlotMissing { dir: self.dir.clone(), slot });
            }
            self.missing_slots.push(slot);
            self.report.missing.push(slot_path(slot));
        }
        Ok(())
    }

    /// Gives each missing slot a tombstone. Fails instead if the log has a segment without a file,
    /// which may yet be restored.
    pub(super) fn replace_missing_slots(
        &mut self,
        files: &Files,
        log: &RecoveredLog,
    ) -> Result<(), OpenError> {
        let needed = log.chain.iter().map(|segment| segment.slot);
        let only = self.missing_slots.first().copied().filter(|_| files.is_empty());
        if let Some(slot) = needed.chain(only).find(|slot| !files.contains_key(slot)) {
            return Err(OpenError::SlotMissing { dir: self.dir.clone(), slot });
        }
        for slot in std::mem::take(&mut self.missing_slots) {
            let file = self.io.create(&tombstone_path(slot))?;
            self.io.run("close", &tombstone_path(slot), Op::Close { file })?;
            self.tombstones.insert(slot);
        }
        Ok(())
    }

    /// Finishes the returns that a crash or a full disk has interrupted: truncates the tombstones,
    /// and prepares a `META` whose format version allows them. Returns the files whose truncation
    /// was refused.
    pub(super) fn clean_up_tombstones(&mut self, meta: &Meta) -> Result<Vec<FileId>, OpenError> {
        let mut refused = Vec::new();
        for slot in &self.tombstones {
            let path = tombstone_path(*slot);
            let (file, bytes) = self.io.open(&path)?;
            let truncate = Op::Allocate { file, bytes: 0 };
            if bytes > 0 && was_refused(self.io.run("truncate", &path, truncate))? {
                refused.push(file);
            } else {
                self.io.run("close", &path, Op::Close { file })?;
            }
        }
        if !self.tombstones.is_empty() && !meta.may_have_tombstones() {
            let next = self.next_meta.take().unwrap_or_else(|| meta.clone());
            self.next_meta = Some(next.allowing_tombstones());
        }
        Ok(refused)
    }

    /// Creates the first log file of a new directory synchronously, so that the first write does
    /// not wait for preallocation.
    pub(super) fn make_first_slot(
        &mut self,
        options: &Options,
    ) -> Result<(FileId, FirstSlot), OpenError> {
        let bytes = options.slot_bytes;
        match self.create_first_slot(options) {
            Err(OpenError::Io { source, .. }) if is_refusal(&source) => {
                Err(OpenError::NoSpace { dir: self.dir.clone(), bytes, source })
            }
            created => created,
        }
    }

    /// Returns what remains to be allocated of the first log file of an existing directory.
    pub(super) fn resume_first_slot(&mut self, files: &Files, options: &Options) -> FirstSlot {
        let Some(&file) = files.get(&0) else { return FirstSlot::default() };
        let bytes = options.slot_bytes;
        let layout = self.io.layout(file);
        if !options.starts_small {
            if files.len() == 1 && layout.is_some_and(|it| !it.has_all_blocks) {
                // As for the other files of a sparse copy, a failure does not prevent the start.
                drop(self.io.run_raw(Op::Reserve { file, offset: 0, bytes }));
            }
            return FirstSlot::default();
        }
        let is_complete = files.len() > 1 || layout.is_some_and(|it| it.has_all_blocks);
        let written_end = layout.map_or(bytes, |it| it.written_end);
        FirstSlot::new(file, bytes, if is_complete { bytes } else { 0 }, written_end)
    }

    fn create_first_slot(&mut self, options: &Options) -> Result<(FileId, FirstSlot), OpenError> {
        let path = slot_temporary_path(0);
        let file = self.io.create(&path)?;
        let filled = self.fill_slot(file, options);
        let filled = filled.map_err(|source| self.io.failed("write", &path, source))?;
        self.io.run("sync", &path, Op::Sync { file })?;
        self.io.rename(&path, &slot_path(0))?;
        self.io.sync_dir(SLOT_DIR)?;
        self.report.slots = 1;
        Ok((file, FirstSlot::new(file, options.slot_bytes, filled, filled)))
    }

    fn open_slots(&mut self, numbers: &BTreeSet<u32>, expected: u64) -> Result<Files, OpenError> {
        let mut files = Files::new();
        for &slot in numbers {
            let (file, found) = self.io.open(&slot_path(slot))?;
            if found != expected {
                return Err(OpenError::SlotLength { dir: self.dir.clone(), slot, found, expected });
            }
            files.insert(slot, file);
        }
        if mutant::is(Mutant::OpenWithoutSync) {
            return Ok(files);
        }
        let syncs = files.values().map(|file| Op::Sync { file: *file }).collect();
        for (slot, result) in numbers.iter().zip(self.io.run_all(syncs)) {
            result.map_err(|source| self.io.failed("sync", &slot_path(*slot), source))?;
        }
        Ok(files)
    }

    /// Gives the first log file its length, and returns how much of it is allocated.
    fn allocate_slot(&mut self, file: FileId, options: &Options) -> io::Result<u64> {
        let (bytes, block) = (options.slot_bytes, BLOCK_BYTES as u64);
        if options.starts_small {
            match self.io.run_raw(Op::Reserve { file, offset: bytes - block, bytes: block }) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                reserved => {
                    reserved?;
                    let bytes = initial_bytes(bytes);
                    return self.io.run_raw(Op::Reserve { file, offset: 0, bytes }).map(|_| bytes);
                }
            }
        }
        self.io.run_raw(Op::Allocate { file, bytes }).map(|_| bytes)
    }

    /// Returns how much of the first log file it has allocated and zero-filled.
    fn fill_slot(&mut self, file: FileId, options: &Options) -> io::Result<u64> {
        let bytes = self.allocate_slot(file, options)?;
        let piece = usize::try_from(bytes.min(1 << 20)).expect("at most 1 MiB");
        let zeros = Arc::new(AlignedBuf::zeroed(piece));
        let writes = (0..bytes).step_by(zeros.len()).map(|offset| {
            let buf = WriteBuf::Owned(Arc::clone(&zeros));
            Op::Write { file, offset, buf, sync: WriteSync::Deferred }
        });
        self.io.run_all(writes.collect()).into_iter().try_for_each(|result| result.map(drop))?;
        Ok(bytes)
    }
}
