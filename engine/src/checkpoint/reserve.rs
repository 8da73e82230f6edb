//! Reserves disk space for the next checkpoint in a spare file. On a full file system only a
//! checkpoint frees slots (preallocated log files), so a checkpoint must never wait for free space.
//!
//! ```text
//! missing ── allocated ──▶ ready ── taken by a checkpoint ──▶ lent ── checkpoint ends ──▶ missing
//! ```
//!
//! The spare file has the size that [`Forecast`] computes, and a margin of 25% unless the disk is
//! too full for that. Its content is irrelevant: the checkpoint that takes it overwrites and
//! verifies it. Startup finds the file by name.
//!
//! Invariant: no slot is created while the spare file is too small, because the slot would take the
//! space that the next checkpoint needs. On a full disk, the same holds while the file is lent: the
//! writer truncates it, and the next spare file needs the freed space.
//!
//! On a copy-on-write file system, overwriting a slot also takes space, so free space is part of
//! the reserve. Free space is polled once a second, and a shortage is treated like a failure to
//! create a slot.

use std::io;

use crate::checkpoint::bytes::file_bytes_of;
use crate::checkpoint::retention::RETAINED_COUNT;
use crate::disk::blocking::{Blocking, was_refused};
use crate::disk::health::is_low_on_free_space;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, OpenMode, RETRY_US};
use crate::error::{Fault, OpenError};
use crate::format::SPARE_PATH;
use crate::mutant::{self, Mutant};
use crate::types::CheckpointInfo;

/// Predicts the space that the next checkpoints need.
///
/// The caller knows only an upper bound on a checkpoint's size, which may be several times too
/// high. The next checkpoint gets space for that bound. The later ones are expected to be as large
/// as the newest, plus the full growth of the bound since then. They can use the space of the
/// checkpoints that they replace.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The caller's bound on the body size of the next checkpoint.
    bound: u64,
    /// The value of `bound` for the newest checkpoint; `None` until the caller has stated a bound
    /// for that checkpoint's state.
    bound_of_newest: Option<u64>,
    /// The value of `bound` when the running local checkpoint began.
    bound_of_running: u64,
}

impl Forecast {
    pub(crate) fn expect(&mut self, body_bytes: u64) {
        self.bound = body_bytes;
        self.bound_of_newest.get_or_insert(body_bytes);
    }

    pub(crate) fn local_checkpoint_began(&mut self) {
        self.bound_of_running = self.bound;
    }

    /// Records that `info` is now the newest checkpoint.
    pub(crate) fn published(&mut self, info: &CheckpointInfo) {
        self.bound_of_newest = (!info.installed).then_some(self.bound_of_running);
    }

    /// Returns the file size that the next checkpoint may need, given the `kept` ones, newest
    /// first. Without a bound, that is the size of the newest.
    pub(crate) fn next_bytes(&self, kept: &[CheckpointInfo]) -> u64 {
        file_bytes(match kept.first() {
            Some(newest) if self.bound == 0 => newest.stored_bytes(),
            newest => self.bound.saturating_add(newest.map_or(0, CheckpointInfo::table_bytes)),
        })
    }

    /// Returns by how many bytes the `kept` checkpoints exceed the bound.
    pub(crate) fn oversize_bytes(&self, kept: &[CheckpointInfo]) -> u64 {
        let next = self.next_bytes(kept);
        // Ignore a third checkpoint: it is kept only for a reader, so new checkpoints do not free
        // it.
        let sizes = kept.iter().take(RETAINED_COUNT).map(|info| file_bytes(info.stored_bytes()));
        sizes.map(|bytes| bytes.saturating_sub(next)).sum()
    }

    /// Returns the bytes to reserve, so that `retained` checkpoints and one more fit.
    pub(crate) fn reserve_bytes(&self, kept: &[CheckpointInfo], retained: usize) -> u64 {
        let next = self.next_bytes(kept);
        let growth = self.bound.saturating_sub(self.bound_of_newest.unwrap_or(self.bound));
        let likely = kept.first().map_or(next, |newest| {
            file_bytes(newest.stored_bytes().saturating_add(growth)).min(next)
        });
        let held: u64 = kept.iter().take(retained).map(|it| file_bytes(it.stored_bytes())).sum();
        likely.saturating_mul(retained as u64 + 1).saturating_sub(held).max(next)
    }
}

fn file_bytes(stored_bytes: u64) -> u64 {
    if stored_bytes == 0 { 0 } else { file_bytes_of(stored_bytes).unwrap_or(u64::MAX) }
}

/// The space that was unavailable in the last attempt to extend the spare file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lack {
    /// Space for the margin. The needed size may still fit.
    Margin,
    /// Space for the needed size.
    Needed,
}

/// A preallocated file that reserves disk space for the next checkpoint, which overwrites it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SpareFile {
    pub(crate) file: FileId,
    /// The file's allocated size in bytes.
    pub(crate) bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Missing,
    Creating,
    Ready(SpareFile),
    /// The file `from`, which reserves space for the next checkpoint, is being resized to `bytes`.
    Growing {
        from: SpareFile,
        bytes: u64,
    },
    Lent,
}

/// When to poll the file system's free space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FreeSpacePoll {
    /// Free space has never been polled; poll at the first opportunity.
    First,
    At(u64),
    /// The file system overwrites in place, so polling is unnecessary.
    Never,
}

/// Manages the spare file that reserves space for the next checkpoint.
#[derive(Debug)]
pub(crate) struct Spare {
    state: State,
    /// File size that the next checkpoint may need; 0 if no spare file is needed.
    needed_bytes: u64,
    /// Whether the disk had no space for the last slot, and more slots are wanted.
    are_slots_starved: bool,
    /// Set if the last attempt has failed: what it lacked, and when to try again.
    failure: Option<(Lack, u64)>,
    /// Whether the file had to do without its margin when it was last extended.
    is_tight: bool,
    poll: FreeSpacePoll,
    /// Whether a copy-on-write file system has too little free space for overwrites.
    is_low_for_overwrites: bool,
}

impl Spare {
    /// Creates the checkpoint space reserve. `found` is the spare file that existed at startup, if
    /// any.
    pub(crate) fn new(found: Option<SpareFile>) -> Spare {
        let state = found.map_or(State::Missing, State::Ready);
        Spare {
            state,
            needed_bytes: 0,
            are_slots_starved: false,
            failure: None,
            is_tight: false,
            poll: FreeSpacePoll::First,
            is_low_for_overwrites: false,
        }
    }

    /// Sets the file size to reserve for the next checkpoint.
    pub(crate) fn set_needed_bytes(&mut self, bytes: u64) {
        self.needed_bytes = bytes;
    }

    /// Records whether a slot would take any space that becomes free.
    pub(crate) fn set_slots_starved(&mut self, are_starved: bool) {
        self.are_slots_starved = are_starved;
    }

    /// Hands the preallocated spare file to a checkpoint writer, if the file is ready.
    pub(crate) fn take(&mut self) -> Option<SpareFile> {
        let State::Ready(file) = self.state else { return None };
        self.state = State::Lent;
        Some(file)
    }

    /// Records that the spare file, which reserves space for the next checkpoint, is used up: the
    /// checkpoint writer that took the file has renamed or deleted it.
    pub(crate) fn end_loan(&mut self) {
        assert!(self.state == State::Lent);
        self.state = State::Missing;
    }

    /// Size of the file that reserves space for the next checkpoint, or 0 if that file is not
    /// ready.
    pub(crate) fn bytes(&self) -> u64 {
        match self.state {
            State::Ready(file) => file.bytes,
            State::Missing | State::Creating | State::Growing { .. } | State::Lent => 0,
        }
    }

    /// Frees up to `bytes` of the file until it is next extended. Blocks, and returns whether it
    /// has freed any.
    pub(crate) fn shrink(&mut self, bytes: u64, io: &mut Blocking<'_>) -> Result<bool, OpenError> {
        let State::Ready(spare @ SpareFile { bytes: 1.., .. }) = &mut self.state else {
            return Ok(false);
        };
        let bytes = spare.bytes.saturating_sub(bytes);
        if was_refused(io.run("truncate", SPARE_PATH, Op::Allocate { file: spare.file, bytes }))? {
            return Ok(false);
        }
        spare.bytes = bytes;
        Ok(true)
    }

    /// Like [`Spare::shrink`], but does not block. The file counts as
    /// [growing](Spare::is_growing) until the space is free.
    fn begin_shrink(&mut self, bytes: u64, disk: &mut dyn Disk) -> bool {
        let State::Ready(from @ SpareFile { bytes: 1.., .. }) = self.state else { return false };
        let bytes = from.bytes.saturating_sub(bytes);
        self.state = State::Growing { from, bytes };
        submit(disk, Op::Allocate { file: from.file, bytes });
        true
    }

    /// Gives up `slot_bytes` of the file's margin, if it has that much. After a refusal, it
    /// skips a turn, so that the completion does not start the next attempt.
    pub(crate) fn yield_margin(&mut self, slot_bytes: u64, disk: &mut dyn Disk) {
        let has_margin = self.bytes() >= self.needed_bytes.saturating_add(slot_bytes);
        if has_margin && self.failure.is_none() {
            self.begin_shrink(slot_bytes, disk);
        }
    }

    /// Whether the file is missing or smaller than needed.
    pub(crate) fn is_too_small(&self) -> bool {
        match self.state {
            State::Missing | State::Creating => self.needed_bytes > 0,
            State::Ready(file) | State::Growing { from: file, .. } => {
                file.bytes < self.needed_bytes
            }
            State::Lent => false,
        }
    }

    /// Whether free space may be the unused part of the spare file.
    fn is_exposed(&self) -> bool {
        self.state == State::Lent && self.are_slots_starved
    }

    /// Returns true if the disk is too full to reserve space for the next checkpoint. Either the
    /// last allocation of the reserve file failed, or a copy-on-write file system is low on space
    /// for overwrites.
    ///
    /// Lending a file that was too small does not end the shortage. Otherwise the state would grow
    /// during each checkpoint, until no checkpoint fits.
    pub(crate) fn is_starved(&self) -> bool {
        let has_failed = matches!(self.failure, Some((Lack::Needed, _)));
        self.is_low_for_overwrites
            || has_failed && (self.is_too_small() || self.state == State::Lent)
    }

    /// Returns what the file lacks, if an attempt to extend it has failed.
    pub(crate) fn lack(&self) -> Option<Lack> {
        self.failure.map(|(lack, _)| lack).filter(|_| self.is_too_small())
    }

    /// Whether the disk was too full for the file's margin.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_tight
    }

    /// Whether the file is being created or extended.
    pub(crate) fn is_growing(&self) -> bool {
        matches!(self.state, State::Creating | State::Growing { .. })
    }

    /// Records that space was freed, so that the next attempt need not wait.
    pub(crate) fn space_freed(&mut self) {
        self.failure = match self.failure {
            Some((Lack::Needed, _)) => Some((Lack::Needed, 0)),
            Some((Lack::Margin, _)) | None => None,
        };
    }

    pub(crate) fn is_low_for_overwrites(&self) -> bool {
        self.is_low_for_overwrites
    }

    /// Whether new slot files may be created without taking disk space from the next checkpoint.
    pub(crate) fn allows_new_slots(&self) -> bool {
        !self.is_starved() && !self.is_too_small() && !self.is_exposed()
            || mutant::is(Mutant::SlotsBeforeSpare)
    }

    /// When the next allocation retry or free-space poll is due, if any.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        let is_idle = matches!(self.state, State::Missing | State::Ready(_));
        let retry_at_us = self.failure.map(|(_, at_us)| at_us);
        let retry_at_us = retry_at_us.filter(|_| is_idle && self.is_too_small());
        let poll_at_us = if let FreeSpacePoll::At(at_us) = self.poll { Some(at_us) } else { None };
        retry_at_us.into_iter().chain(poll_at_us).min()
    }

    /// Polls free space when due. Creates or extends the file that reserves space for the next
    /// checkpoint, if that file is too small.
    pub(crate) fn advance(&mut self, now_us: u64, disk: &mut dyn Disk) {
        if self.poll == FreeSpacePoll::First
            || matches!(self.poll, FreeSpacePoll::At(at_us) if at_us <= now_us)
        {
            self.poll(now_us, disk.free_bytes());
        }
        if !self.is_too_small() && self.state != State::Lent {
            self.failure = None;
        }
        if self.failure.is_some_and(|(_, at_us)| now_us < at_us) || !self.is_too_small() {
            return;
        }
        match self.state {
            State::Missing => {
                self.state = State::Creating;
                let mode = OpenMode::CreateNew;
                submit(disk, Op::Open { path: SPARE_PATH.to_owned(), mode });
            }
            State::Ready(file) => self.grow(file, disk),
            State::Creating | State::Growing { .. } | State::Lent => {}
        }
    }

    fn poll(&mut self, now_us: u64, free_bytes: Option<u64>) {
        self.is_low_for_overwrites = is_low_on_free_space(self.is_low_for_overwrites, free_bytes);
        let next = FreeSpacePoll::At(now_us.saturating_add(RETRY_US));
        self.poll = if free_bytes.is_some() { next } else { FreeSpacePoll::Never };
    }

    /// Extends the file that reserves space for checkpoints to the needed size. The first attempt
    /// adds the margin.
    fn grow(&mut self, from: SpareFile, disk: &mut dyn Disk) {
        self.is_tight = self.failure.is_some();
        let bytes = if self.is_tight { self.needed_bytes } else { with_margin(self.needed_bytes) };
        self.state = State::Growing { from, bytes };
        submit(disk, Op::Allocate { file: from.file, bytes });
    }

    /// Handles the completion of creating or extending the file that reserves space for the next
    /// checkpoint. On a full file system, keeps the current size and schedules a retry.
    pub(crate) fn complete(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
        disk: &mut dyn Disk,
    ) -> Result<(), Fault> {
        let is_refused = result.as_ref().is_err_and(is_refusal);
        if is_refused {
            self.failure = Some(match self.failure {
                None => (Lack::Margin, now_us),
                Some(_) => (Lack::Needed, now_us.saturating_add(RETRY_US)),
            });
        }
        match (self.state, result) {
            (State::Creating, Ok(Done::Opened { file, .. })) => {
                self.grow(SpareFile { file, bytes: 0 }, disk);
            }
            (State::Creating, Err(_)) if is_refused => self.state = State::Missing,
            (State::Growing { from, .. }, Err(_)) if is_refused => self.state = State::Ready(from),
            (State::Growing { from, bytes }, Ok(_)) => {
                // If the file was shrunk to lend space, the earlier failure to extend it still
                // holds.
                self.failure.take_if(|_| bytes >= from.bytes);
                self.state = State::Ready(SpareFile { file: from.file, bytes });
            }
            (_, Ok(_)) => unreachable!("one step is in progress, and opening is the first"),
            (_, Err(source)) => {
                return Err(Fault { what: format!("allocate {SPARE_PATH}"), source });
            }
        }
        Ok(())
    }
}

/// Returns the size of a spare file for `bytes`, on a disk with enough space.
pub(crate) fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 4)
}

fn submit(disk: &mut dyn Disk, op: Op) {
    disk.submit(Class::Background, Owner::Spare.tag(), op);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::health::FREE_BYTES_MIN;

    /// On a btrfs that another process has filled, even overwriting an existing log file can fail,
    /// which would stop the node.
    #[test]
    fn copy_on_write_file_system_is_low_before_it_is_full() {
        let mut spare = Spare::new(None);
        let mut is_low = |free| {
            spare.poll(0, Some(free));
            assert_eq!(spare.next_due_us(), Some(RETRY_US));
            (spare.is_starved(), !spare.allows_new_slots())
        };
        assert_eq!(is_low(FREE_BYTES_MIN), (false, false));
        assert_eq!(is_low(FREE_BYTES_MIN - 1), (true, true));
        assert_eq!(is_low(2 * FREE_BYTES_MIN - 1), (true, true));
        assert_eq!(is_low(2 * FREE_BYTES_MIN), (false, false));
    }

    /// Regression: during each checkpoint on a full disk, the engine created and returned a log
    /// file a hundred times per second.
    #[test]
    fn no_slot_is_created_while_a_file_that_was_too_small_is_lent() {
        let mut spare = Spare::new(Some(SpareFile { file: FileId(1), bytes: 0 }));
        spare.set_needed_bytes(1 << 20);
        spare.failure = Some((Lack::Needed, RETRY_US));
        assert!(spare.take().is_some());
        assert!(spare.is_starved() && !spare.allows_new_slots());
    }

    #[test]
    fn in_place_file_system_is_polled_only_once() {
        let mut spare = Spare::new(None);
        spare.poll(0, None);
        assert_eq!((spare.is_starved(), spare.next_due_us()), (false, None));
    }
}
