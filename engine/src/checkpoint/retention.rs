//! Checkpoint retention: keeps the two newest checkpoints, and older ones that are pinned or being
//! read.
//!
//! Also tracks the parts of an incoming snapshot. Parts alone are never restored from. Their slots
//! stay allocated until their deletion is durable, because a power loss could bring the files back.
//!
//! Invariants:
//! - The log reaches back to `keeps_after` of the oldest retained checkpoint. Recovery can
//!   therefore fall back from a corrupt newest checkpoint, and a peer that receives a checkpoint
//!   can catch up from the log (pitfall P40).
//! - A newer checkpoint never retains more of the log than an older one.
//! - A slot that holds a value of a retained checkpoint is not freed.
//! - No slot is freed while a power loss could bring back a superseded checkpoint, unless the file
//!   system is too full to delete it.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use crate::checkpoint::bytes::file_bytes_of;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, RETRY_US, SHRINK_BYTES};
use crate::error::Fault;
use crate::format::{CHECKPOINT_DIR, checkpoint_path, part_path};
use crate::mutant::{self, Mutant};
use crate::types::{CheckpointInfo, Position, ValueSlots};

/// Number of checkpoints that are retained even without pins or readers.
pub(crate) const RETAINED_COUNT: usize = 2;

/// A durable, verified checkpoint, open for reading.
#[derive(Clone, Debug)]
pub(crate) struct CheckpointFile {
    info: CheckpointInfo,
    salt: u64,
    file: FileId,
    /// The numbers of the slot files that store this checkpoint's values, ascending.
    slots: Vec<u32>,
    /// A number that tells which value writes came before this checkpoint's state was captured (see
    /// [`ValueSlots`]). It is 0 if the checkpoint was written before the engine was opened.
    capture_seq: u64,
    pins: u32,
    readers: u32,
}

impl CheckpointFile {
    pub(crate) fn new(
        info: CheckpointInfo,
        salt: u64,
        file: FileId,
        slots: ValueSlots,
    ) -> CheckpointFile {
        let ValueSlots { slots, capture_seq } = slots;
        CheckpointFile { info, salt, file, slots, capture_seq, pins: 0, readers: 0 }
    }

    /// The numbers of the slot files that store this checkpoint's values.
    pub(crate) fn slots(&self) -> &[u32] {
        &self.slots
    }

    /// Returns a number that tells which value writes came before this checkpoint's state was
    /// captured; see [`ValueSlots`].
    pub(crate) fn capture_seq(&self) -> u64 {
        self.capture_seq
    }

    pub(crate) fn info(&self) -> CheckpointInfo {
        self.info
    }

    pub(crate) fn salt(&self) -> u64 {
        self.salt
    }

    pub(crate) fn file(&self) -> FileId {
        self.file
    }

    fn is_read(&self) -> bool {
        self.pins > 0 || self.readers > 0
    }
}

/// One step of deleting a checkpoint. The file is unlinked first and then truncated gradually.
#[derive(Debug)]
enum Removal {
    Remove(String),
    /// Syncs the directory after a checkpoint was unlinked.
    SyncAfterCheckpoint,
    RemovePart(String),
    /// Syncs the directory after the files of a partially received snapshot were unlinked. This
    /// makes their deletion durable.
    SyncAfterParts,
    Shrink(FileId, u64),
    Close(FileId),
}

/// The retained checkpoints, newest first, and the pending deletions.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    kept: Vec<CheckpointFile>,
    infos: Vec<CheckpointInfo>,
    /// The files (parts) received so far of one incoming snapshot, in order.
    parts: Vec<CheckpointFile>,
    /// Log files (slots) that hold values of a discarded incoming snapshot. They must not be reused
    /// until the deletion of the snapshot's files is durable.
    deleting_part_slots: BTreeSet<u32>,
    removals: VecDeque<Removal>,
    /// The deletion step in flight.
    removing: Option<Removal>,
    /// Deletion steps to retry at `retry_at_us`: unlinks that failed on a full file system, and the
    /// directory sync that must follow them.
    failed: VecDeque<Removal>,
    retry_at_us: u64,
    has_changed: bool,
    /// Whether the caller has given up the fallback for the newest checkpoint.
    is_fallback_dropped: bool,
}

impl Retained {
    /// Takes over the files found at startup.
    ///
    /// Requires: `kept` is sorted newest first. `parts` are the received pieces of one incoming
    /// snapshot, in order, and that snapshot is newer than every checkpoint.
    pub(crate) fn new(kept: Vec<CheckpointFile>, parts: Vec<CheckpointFile>) -> Retained {
        let mut retained = Retained { kept, parts, ..Retained::default() };
        retained.refresh_infos();
        retained
    }

    /// Schedules the deletions that the file system has refused at startup.
    pub(crate) fn remove_again(&mut self, checkpoints: Vec<String>, parts: Vec<String>) {
        let sync = (!parts.is_empty()).then_some(Removal::SyncAfterParts);
        self.removals.extend(checkpoints.into_iter().map(Removal::Remove));
        self.removals.extend(parts.into_iter().map(Removal::RemovePart).chain(sync));
    }

    pub(crate) fn infos(&self) -> &[CheckpointInfo] {
        &self.infos
    }

    pub(crate) fn newest(&self) -> Option<CheckpointInfo> {
        self.infos.first().copied()
    }

    /// Returns the position up to which the log can be purged. No retained checkpoint needs the
    /// entries up to that position. Returns `None` if the whole log is the fallback for a sole
    /// checkpoint, or if there is none.
    pub(crate) fn purgeable_upto(&self) -> Option<Position> {
        if mutant::is(Mutant::SlotFreedEarly) {
            return self.newest().map(|info| info.keeps_after);
        }
        self.infos
            .last()
            .filter(|_| self.infos.len() >= self.retained_count())
            .map(|info| info.keeps_after)
    }

    /// Returns how many checkpoints are retained without pins or readers.
    pub(crate) fn retained_count(&self) -> usize {
        if self.is_fallback_dropped { 1 } else { RETAINED_COUNT }
    }

    /// Retains only the newest checkpoint, until the next one is published.
    pub(crate) fn drop_fallback(&mut self) {
        self.is_fallback_dropped = true;
        self.remove_superseded();
    }

    /// Identifies the oldest state that recovery may load: returns the lowest `capture_seq` (see
    /// [`ValueSlots`]) of any retained checkpoint. Returns `None` if there are fewer than two
    /// checkpoints.
    pub(crate) fn oldest_capture_seq(&self) -> Option<u64> {
        let oldest = self.kept.iter().map(|kept| kept.capture_seq).min();
        oldest.filter(|_| self.kept.len() >= RETAINED_COUNT)
    }

    /// The slot files that store values of a retained checkpoint or of a partially received
    /// snapshot.
    pub(crate) fn slots(&self) -> BTreeSet<u32> {
        let referenced =
            self.kept.iter().chain(&self.parts).flat_map(|kept| kept.slots.iter().copied());
        referenced.chain(self.deleting_part_slots.iter().copied()).collect()
    }

    /// The files (parts) received so far of an incoming snapshot, in order.
    pub(crate) fn parts(&self) -> &[CheckpointFile] {
        &self.parts
    }

    /// Records the next file (part) of an incoming snapshot, after that file has become durable.
    pub(crate) fn add_part(&mut self, part: CheckpointFile) {
        assert!(self.parts.first().is_none_or(|first| first.info.at == part.info.at));
        self.parts.push(part);
    }

    /// Whether the files of a partially received snapshot are being deleted. Their names must not
    /// be reused until the deletion finishes.
    pub(crate) fn is_deleting_parts(&self) -> bool {
        let mut steps = self.removals.iter().chain(&self.failed).chain(&self.removing);
        steps.any(|removal| matches!(removal, Removal::SyncAfterParts))
    }

    /// Whether a power loss could bring back a checkpoint that is being deleted. Recovery would use
    /// it if a newer one were missing, so its log and its values must stay intact.
    pub(crate) fn is_deleting_checkpoint(&self) -> bool {
        let mut steps = self.removals.iter().chain(&self.failed).chain(&self.removing);
        steps.any(|removal| matches!(removal, Removal::SyncAfterCheckpoint))
            && !mutant::is(Mutant::FreedBeforeDeletion)
    }

    /// Schedules the deletion of all files received so far of an incoming snapshot.
    pub(crate) fn drop_parts(&mut self) {
        let parts = std::mem::take(&mut self.parts);
        if parts.is_empty() {
            return;
        }
        for (number, part) in (0..).zip(&parts) {
            self.removals.push_back(Removal::RemovePart(part_path(part.info.at.index, number)));
            self.deleting_part_slots.extend(&part.slots);
        }
        self.removals.push_back(Removal::SyncAfterParts);
        for CheckpointFile { info, file, .. } in parts {
            self.schedule_truncation(info, file);
        }
    }

    pub(crate) fn find(&self, index: u64) -> Option<&CheckpointFile> {
        self.kept.iter().find(|kept| kept.info.at.index == index)
    }

    /// The oldest checkpoint at or after `index`.
    pub(crate) fn first_from(&self, index: u64) -> Option<&CheckpointFile> {
        self.kept.iter().rev().find(|kept| kept.info.at.index >= index)
    }

    fn find_mut(&mut self, index: u64) -> Option<&mut CheckpointFile> {
        self.kept.iter_mut().find(|kept| kept.info.at.index == index)
    }

    /// Adds a durable checkpoint and deletes those that it supersedes.
    ///
    /// Requires: the checkpoint is newer than all others.
    pub(crate) fn publish(&mut self, kept: CheckpointFile) {
        assert!(self.newest().is_none_or(|newest| newest.at.index < kept.info.at.index));
        // A newer checkpoint must not need earlier log entries than an older checkpoint does,
        // because the oldest checkpoint determines the log start.
        assert!(self.newest().is_none_or(|newest| newest.keeps_after <= kept.info.keeps_after));
        self.kept.insert(0, kept);
        self.is_fallback_dropped = false;
        self.remove_superseded();
    }

    pub(crate) fn pin(&mut self, index: u64) -> Option<CheckpointInfo> {
        let kept = self.find_mut(index)?;
        kept.pins += 1;
        Some(kept.info)
    }

    pub(crate) fn unpin(&mut self, index: u64) {
        if let Some(kept) = self.find_mut(index) {
            assert!(kept.pins > 0, "checkpoint {index} is not pinned");
            kept.pins -= 1;
        }
        self.remove_superseded();
    }

    /// The oldest pinned checkpoint. The log entries and slot files that it needs are not freed
    /// until it is unpinned.
    pub(crate) fn pinned(&self) -> Option<&CheckpointFile> {
        self.kept.iter().rev().find(|kept| kept.pins > 0)
    }

    /// Whether slot file `slot` stores values of a pinned checkpoint or of a partially received
    /// snapshot.
    pub(crate) fn is_pinned(&self, slot: u32) -> bool {
        let mut pinned = self.kept.iter().filter(|kept| kept.pins > 0).chain(&self.parts);
        pinned.any(|kept| kept.slots.binary_search(&slot).is_ok())
    }

    pub(crate) fn begin_read(&mut self, index: u64) {
        self.find_mut(index).expect("only a retained checkpoint is read").readers += 1;
    }

    pub(crate) fn end_read(&mut self, index: u64) {
        self.find_mut(index).expect("a checkpoint is retained during a read").readers -= 1;
        self.remove_superseded();
    }

    /// Deletes a finished checkpoint that was never added to the retained set.
    pub(crate) fn discard(&mut self, kept: &CheckpointFile) {
        self.remove(kept.info, kept.file);
    }

    fn remove(&mut self, info: CheckpointInfo, file: FileId) {
        self.removals.push_back(Removal::Remove(checkpoint_path(info.at.index)));
        self.removals.push_back(Removal::SyncAfterCheckpoint);
        self.schedule_truncation(info, file);
    }

    /// Schedules the gradual truncation and closing of an unlinked file.
    fn schedule_truncation(&mut self, info: CheckpointInfo, file: FileId) {
        let mut bytes = file_bytes_of(info.stored_bytes()).unwrap_or(0);
        while bytes > SHRINK_BYTES {
            bytes = (bytes - 1) / SHRINK_BYTES * SHRINK_BYTES;
            self.removals.push_back(Removal::Shrink(file, bytes));
        }
        self.removals.push_back(Removal::Close(file));
    }

    fn remove_superseded(&mut self) {
        let count = self.retained_count();
        let (kept, gone): (Vec<_>, Vec<_>) = std::mem::take(&mut self.kept)
            .into_iter()
            .enumerate()
            .partition(|(at, kept)| *at < count || kept.is_read());
        self.kept = kept.into_iter().map(|(_, kept)| kept).collect();
        for (_, CheckpointFile { info, file, .. }) in gone {
            self.remove(info, file);
        }
        self.refresh_infos();
    }

    /// Whether the set of retained checkpoints or of stored pieces of an incoming snapshot may have
    /// changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    fn refresh_infos(&mut self) {
        self.has_changed = true;
        self.infos = self.kept.iter().map(|kept| kept.info).collect();
    }

    /// Whether a deletion is in progress, which will free space.
    pub(crate) fn is_removing(&self) -> bool {
        self.removing.is_some() || !self.removals.is_empty()
    }

    /// When [`Retained::advance`] should retry failed deletions; `None` while a deletion is in
    /// progress.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        (!self.is_removing() && !self.failed.is_empty()).then_some(self.retry_at_us)
    }

    /// Submits the next deletion step.
    pub(crate) fn advance(&mut self, now_us: u64, disk: &mut dyn Disk) {
        if self.next_due_us().is_some_and(|due_us| due_us <= now_us) {
            self.removals = std::mem::take(&mut self.failed);
        }
        if self.removing.is_some() {
            return;
        }
        self.removing = self.removals.pop_front();
        let op = match &self.removing {
            Some(Removal::Remove(path) | Removal::RemovePart(path)) => {
                Op::Remove { path: path.clone() }
            }
            Some(Removal::SyncAfterCheckpoint | Removal::SyncAfterParts) => {
                Op::SyncDir { path: CHECKPOINT_DIR.to_owned() }
            }
            Some(Removal::Shrink(file, bytes)) => Op::Allocate { file: *file, bytes: *bytes },
            Some(Removal::Close(file)) => Op::Close { file: *file },
            None => return,
        };
        disk.submit(Class::Background, Owner::Removal.tag(), op);
    }

    /// Handles the completion of a deletion step. A missing file counts as deleted.
    ///
    /// Some file systems need free space to unlink or truncate a file. A failed unlink is retried
    /// later, which also frees the blocks.
    pub(crate) fn complete(&mut self, now_us: u64, result: io::Result<Done>) -> Result<(), Fault> {
        let removal = self.removing.take().expect("a deletion step is in flight");
        let is_part = |removal: &Removal| matches!(removal, Removal::RemovePart(_));
        let is_checkpoint = |removal: &Removal| matches!(removal, Removal::Remove(_));
        match (removal, result) {
            // The unlink of a snapshot file failed, so the file would reappear after a restart. The
            // log files that store its values must not be reused yet.
            (removal @ Removal::SyncAfterParts, Ok(_)) if self.failed.iter().any(is_part) => {
                self.retry_later(now_us, removal);
            }
            // A deletion that was refused at startup can overlap with that of the other parts.
            (Removal::SyncAfterParts, Ok(_)) if !self.is_deleting_parts() => {
                self.deleting_part_slots.clear();
                self.has_changed = true;
            }
            // Recovery would use the file that remains as the fallback, so the log must stay.
            (removal @ Removal::SyncAfterCheckpoint, Ok(_))
                if self.is_fallback_dropped && self.failed.iter().any(is_checkpoint) =>
            {
                self.retry_later(now_us, removal);
            }
            (Removal::SyncAfterCheckpoint, Ok(_)) => self.has_changed = true,
            (removal @ (Removal::Remove(_) | Removal::RemovePart(_)), Err(error))
                if is_refusal(&error) =>
            {
                self.retry_later(now_us, removal);
            }
            (Removal::Remove(_) | Removal::RemovePart(_), Err(error))
                if error.kind() == io::ErrorKind::NotFound => {}
            (Removal::Shrink(..), Err(error)) if is_refusal(&error) => {}
            (_, Ok(_)) => {}
            (_, Err(source)) => {
                return Err(Fault { what: "remove an old checkpoint".to_owned(), source });
            }
        }
        Ok(())
    }

    fn retry_later(&mut self, now_us: u64, removal: Removal) {
        self.failed.push_back(removal);
        self.retry_at_us = now_us.saturating_add(RETRY_US);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::simulated::{SimDisk, SimFaults};

    fn part(slots: Vec<u32>) -> CheckpointFile {
        let at = Position { index: 9, term: 1 };
        let (keeps_after, slots_count) = (at, 1);
        let info = CheckpointInfo {
            at,
            installed: false,
            keeps_after,
            body_bytes: 9,
            durable_seq: 1,
            slots_count,
        };
        CheckpointFile::new(info, 0, FileId(7), ValueSlots { slots, capture_seq: 0 })
    }

    /// Starts the next deletion step, if one is due. Returns whether that step unlinks a file of an
    /// incoming snapshot.
    fn step(retained: &mut Retained, now_us: u64) -> Option<bool> {
        retained.advance(now_us, &mut SimDisk::new(1, SimFaults::none()).handle());
        retained.removing.as_ref().map(|removal| matches!(removal, Removal::RemovePart(_)))
    }

    /// Regression: a file of an incoming snapshot could not be unlinked, but the log files with its
    /// values were reused. After a restart, the snapshot file referenced overwritten data.
    #[test]
    fn part_slots_are_retained_until_unlink_succeeds_on_full_disk() {
        let mut retained = Retained::new(Vec::new(), vec![part(vec![4]), part(vec![])]);
        retained.drop_parts();
        while let Some(is_name) = step(&mut retained, 0) {
            let full = || Err(io::ErrorKind::StorageFull.into());
            let result = if is_name { full() } else { Ok(Done::Nothing) };
            retained.complete(0, result).unwrap();
        }
        assert!(retained.is_deleting_parts());
        assert_eq!(retained.slots(), BTreeSet::from([4]));
        assert_eq!(retained.next_due_us(), Some(RETRY_US));
        while step(&mut retained, RETRY_US).is_some() {
            retained.complete(RETRY_US, Ok(Done::Nothing)).unwrap();
        }
        assert!(!retained.is_deleting_parts());
        assert_eq!((retained.slots(), retained.next_due_us()), (BTreeSet::new(), None));
    }

    /// Regression: the deletion of a stale part, which a full disk had refused at startup, released
    /// the log files of parts that still existed.
    #[test]
    fn part_slots_are_retained_beyond_the_deletion_of_a_stale_part() {
        let mut retained = Retained::new(Vec::new(), vec![part(vec![4])]);
        retained.remove_again(Vec::new(), vec![part_path(9, 2)]);
        retained.drop_parts();
        for is_name in [true, false, true, false] {
            assert_eq!(retained.slots(), BTreeSet::from([4]));
            assert_eq!(step(&mut retained, 0), Some(is_name));
            retained.complete(0, Ok(Done::Nothing)).unwrap();
        }
        assert_eq!(retained.slots(), BTreeSet::new());
    }
}
