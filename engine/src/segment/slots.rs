//! Preallocates slot files and tracks their use.
//!
//! A slot is created under a temporary name, allocated, synced and renamed, and then its directory
//! is synced. A file with a slot's final name therefore has all its blocks. If the file system does
//! not reserve blocks on allocation, the slot is zero-filled before the sync; otherwise
//! [`ZeroFill`] decides later. Only the [first slot](super::first_slot) can be sparse.
//!
//! The last free slots are a reserve, so that a node with a full disk can still collect garbage and
//! vote:
//!
//! ```text
//! free slots   slots_to_keep            slots_to_free       slots_ready
//! usable for   Essential; if disk full  Entries and         Entries; Cleaning too,
//!              also Cleaning, except    Cleaning, only on   except for one slot if
//!              for the last slot        a full disk         there are two or more
//! ```
//!
//! The reserve is filled before entries can take further slots, so it exists before the disk fills.
//! In a new directory it grows by one slot for every two, so that the first entries need not wait
//! for the whole reserve. While the disk is slow, it grows no further than that, because each slot
//! takes two flushes away from the log.
//!
//! Each component reports the slots that it needs, and only [`SlotTable::free_unneeded`] decides
//! which are free:
//!
//! ```text
//!          take                  only checkpoints need it
//! Free ──────────▶ Written ────────────────────────────────▶ Held
//!  ▲                  │ nothing needs it                       │ nothing needs it
//!  ├── no reader ── Retired ◀──────────────────────────────────┘
//!  ▼ surplus
//! Absent, until preallocation creates the file again
//! ```
//!
//! Invariants:
//! - Slots are numbered densely from 0. Each has a log file or a tombstone at all times.
//! - A free slot is reused only when no reader of its previous segment remains.
//! - A new segment takes the lowest free slot. Recovery relies on that order.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::disk::health::FREE_BYTES_MIN;
use crate::disk::owner::Owner;
use crate::disk::refusal::{Refusing, is_refusal};
use crate::disk::{Class, Disk, Done, FileId, Op, OpenMode, RETRY_US};
use crate::error::Fault;
use crate::format::{SLOT_DIR, slot_path, slot_temporary_path, tombstone_path};
use crate::mutant::{self, Mutant};
use crate::options::Options;
use crate::segment::header::Segment;
use crate::segment::pins::{Pins, RetiredSlots};
use crate::segment::returning::{Progress, Returning};
use crate::segment::surplus::Demand;
use crate::segment::zero_fill::ZeroFill;

/// The reason for requesting a free log file (slot). It determines whether the request may take one
/// of the reserved files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// Log entries, repaired values, history, and the values of an incoming snapshot. On a full
    /// disk, the proposer uses [`crate::SpaceLevel`] to decide which entries to write.
    Entries,
    /// Garbage collection. The collector frees more log files than it takes, but it frees them only
    /// later. It must therefore leave one free file for the hard state.
    Cleaning,
    /// Hard state and resets, which must be written even on a full disk.
    Essential,
}

/// What keeps a slot (a log file) from being reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Usage {
    Free,
    /// The file's content is still needed by the Raft log, or by the value log, which stores values
    /// outside log entries.
    Written,
    /// The file is needed only because it stores values of a checkpoint. The number measures the
    /// file's age: it is the total of log bytes written when the writers released the file.
    Held(u64),
    /// No writer or checkpoint needs the file, but readers with an older pin may still read it.
    Retired,
}

#[derive(Debug)]
struct Slot {
    /// `None` if the file was returned to the file system, or is being returned.
    file: Option<FileId>,
    usage: Usage,
    readers: u32,
    /// A random value that identifies the file's current segment. It is 0 if the segment was opened
    /// before this process started.
    salt: u64,
    /// Describes the segment in this file. Set once the segment receives no more writes and its end
    /// is known.
    sealed: Option<Segment>,
}

/// The log files that writers and checkpoints still need, not counting readers.
#[derive(Clone, Default, Debug)]
pub(crate) struct Needs {
    /// The log files that are needed by the Raft log, or by the value log, which stores values
    /// outside log entries.
    pub(crate) writers: BTreeSet<u32>,
    pub(crate) checkpoints: BTreeSet<u32>,
}

/// A new log file being preallocated. Each step is submitted after the previous one completes.
#[derive(Debug)]
struct Preallocation {
    slot: u32,
    file: Option<FileId>,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Creating,
    Allocating,
    Zeroing {
        offset: u64,
    },
    Syncing,
    Renaming,
    SyncingDir,
    /// Removes the tombstone that the new file replaces.
    RemovingTombstone,
    /// Cleanup after a full disk: the temporary file is closed and then removed.
    Closing,
    Removing,
}

/// The state of all slots (preallocated, reusable log files) in a data directory.
#[derive(Debug)]
pub(crate) struct SlotTable {
    slots: Vec<Slot>,
    /// The log files that are free and have no reads in flight.
    ready: BTreeSet<u32>,
    /// The log files that are no longer needed, but cannot be reused until readers drop their pins.
    retired: RetiredSlots,
    /// The slots that have a tombstone instead of a log file.
    tombstones: BTreeSet<u32>,
    demand: Demand,
    returning: Option<Returning>,
    /// Backoff deadline after the file system was too full for a return.
    return_at_us: Option<u64>,
    returned_count: u64,
    preallocation: Option<Preallocation>,
    /// The next operation of `preallocation`, if it has not been submitted yet.
    postponed: Option<Op>,
    slot_bytes: u64,
    /// The number of free log files that preallocation aims for.
    ready_target: usize,
    to_free: usize,
    to_keep: usize,
    /// On a full disk, the caller should free this many log files beyond `ready_target`, so that
    /// writes continue while checkpoints free the next ones.
    margin: usize,
    /// The number of free log files that the garbage collector must leave for log entries, so that
    /// appends need not wait for preallocation.
    kept_for_entries: usize,
    zero_fill: ZeroFill,
    /// Backoff deadline after preallocation found the disk full.
    retry_at_us: Option<u64>,
    /// The time of the last call of [`SlotTable::observe`].
    observed_us: u64,
    /// True if the disk is too full to reserve space for the next checkpoint. That reservation has
    /// priority over new log files.
    is_spare_starved: bool,
}

impl SlotTable {
    /// Creates the table from the existing slot files and tombstones. All files start out free.
    pub(crate) fn new(
        files: &BTreeMap<u32, FileId>,
        tombstones: BTreeSet<u32>,
        options: &Options,
    ) -> SlotTable {
        let numbers = (0..).take(files.len() + tombstones.len());
        let Options { slot_bytes, slots_ready, slots_to_free, slots_to_keep, .. } = *options;
        SlotTable {
            ready: files.keys().copied().collect(),
            slots: numbers.map(|slot| Slot::free(files.get(&slot).copied())).collect(),
            tombstones,
            demand: Demand::new(slot_bytes),
            returning: None,
            return_at_us: None,
            returned_count: 0,
            margin: slots_ready,
            retired: RetiredSlots::default(),
            preallocation: None,
            postponed: None,
            slot_bytes,
            ready_target: slots_ready + slots_to_free + slots_to_keep,
            to_free: slots_to_free,
            to_keep: slots_to_keep,
            kept_for_entries: (slots_ready - 1).min(1),
            zero_fill: ZeroFill::new(options),
            retry_at_us: None,
            observed_us: 0,
            is_spare_starved: false,
        }
    }

    /// Returns the number of log files.
    pub(crate) fn count(&self) -> usize {
        self.slots.len() - self.tombstones.len()
    }

    /// Returns the highest slot number plus one. Returned slots count too.
    pub(crate) fn end(&self) -> u32 {
        u32::try_from(self.slots.len()).expect("slots are numbered in 32 bits")
    }

    /// Returns whether `slot` has a log file.
    pub(crate) fn exists(&self, slot: u32) -> bool {
        self.slots.get(slot as usize).is_some_and(|slot| slot.file.is_some())
    }

    pub(crate) fn slot_bytes(&self) -> u64 {
        self.slot_bytes
    }

    pub(crate) fn zeroed_bytes(&self) -> u64 {
        self.zero_fill.zeroed_bytes()
    }

    pub(crate) fn file(&self, slot: u32) -> FileId {
        self.slots[slot as usize].file.expect("the slot has a log file")
    }

    /// Returns the slot that a new segment can take now. A write of zeros to that slot must
    /// complete first.
    pub(crate) fn ready_for(&self, purpose: Purpose) -> Option<u32> {
        let is_busy = |slot| self.zero_fill.is_writing(slot) && !mutant::is(Mutant::ZerosOverFrame);
        self.free_for(purpose).filter(|slot| !is_busy(*slot))
    }

    /// Returns the lowest free slot, unless the free ones are reserved and `purpose` may not use
    /// them.
    fn free_for(&self, purpose: Purpose) -> Option<u32> {
        let is_reserved = self.ready_count() <= self.reserved_from(purpose);
        let is_free = !is_reserved || mutant::is(Mutant::ReserveTaken);
        self.ready.first().copied().filter(|_| is_free)
    }

    /// Returns how many free log files are reserved and therefore unavailable for `purpose`.
    fn reserved_from(&self, purpose: Purpose) -> usize {
        let reserved = match purpose {
            Purpose::Essential => 0,
            Purpose::Cleaning if self.is_starved() => self.to_keep.min(1),
            Purpose::Entries if self.is_starved() => self.to_keep,
            Purpose::Entries => self.to_keep + self.to_free,
            Purpose::Cleaning => self.to_keep + self.to_free + self.kept_for_entries,
        };
        reserved.min(self.count().saturating_sub(1) / 2)
    }

    /// Returns how many free log files are still available for log entries if the disk is full.
    pub(crate) fn ready_for_entries(&self) -> usize {
        let kept = self.to_keep.min(self.count().saturating_sub(1) / 2);
        self.ready_count().saturating_sub(kept)
    }

    /// Returns true if the disk is full and no log file is available for new entries. Entries must
    /// then wait until a file is freed or preallocated.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_starved() && self.free_for(Purpose::Entries).is_none()
    }

    pub(crate) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Marks the free log file `slot` as used by a new segment. `salt` is the random value that
    /// identifies the segment.
    pub(crate) fn take(&mut self, slot: u32, salt: u64) {
        self.zero_fill.remove(slot);
        self.demand.slot_taken();
        self.change(slot, |slot| {
            assert!(slot.usage == Usage::Free && slot.file.is_some());
            *slot = Slot { usage: Usage::Written, salt, sealed: None, ..*slot };
        });
    }

    /// Records the size of a write, which determines whether new log files are zero-filled.
    pub(crate) fn record_write(&mut self, bytes: usize) {
        self.zero_fill.record_frame(bytes);
    }

    /// See [`ZeroFill::has_small_frames`].
    pub(crate) fn has_small_frames(&self) -> bool {
        self.zero_fill.has_small_frames()
    }

    /// Records the slots in which recovery found no segment, so that they can be zero-filled.
    ///
    /// Requires: no slot has been taken yet.
    pub(crate) fn set_blank(&mut self, slots: &[u32]) {
        for slot in slots {
            self.zero_fill.add_blank(*slot);
        }
    }

    /// Continues to zero-fill the slot that is taken next. `open_bytes` of the log's open segment
    /// are used.
    pub(crate) fn zero_fill(&mut self, open_bytes: u64, disk: &mut dyn Disk) {
        if let Some(&slot) = self.ready.first().filter(|_| !self.is_starved()) {
            self.zero_fill.advance(slot, self.file(slot), open_bytes, disk);
        }
    }

    pub(crate) fn complete_zero_fill(&mut self, result: io::Result<Done>) -> Result<(), Fault> {
        self.zero_fill.complete(result)
    }

    /// Records that `segment` will receive no more writes.
    pub(crate) fn seal(&mut self, segment: &Segment) {
        self.slots[segment.slot as usize].sealed = Some(*segment);
    }

    /// Returns the segment in log file `slot`, if that segment receives no more writes and its end
    /// is known.
    pub(crate) fn sealed_in(&self, slot: u32) -> Option<Segment> {
        self.slots[slot as usize].sealed
    }

    /// Returns the salt of the current segment in log file `slot`. A salt is a random value that
    /// distinguishes successive uses of the file.
    pub(crate) fn salt(&self, slot: u32) -> u64 {
        self.slots[slot as usize].salt
    }

    /// Returns whether log file `slot` is still needed but no longer written to.
    pub(crate) fn is_immutable(&self, slot: u32) -> bool {
        let slot = &self.slots[slot as usize];
        match slot.usage {
            Usage::Written => slot.sealed.is_some(),
            Usage::Held(_) => true,
            Usage::Free | Usage::Retired => false,
        }
    }

    /// Returns whether log file `slot` holds a segment that is still being written.
    pub(crate) fn is_open(&self, slot: u32) -> bool {
        let slot = &self.slots[slot as usize];
        slot.usage == Usage::Written && slot.sealed.is_none()
    }

    /// Yields each log file that is retained only for the values of a checkpoint. The second
    /// element is the total of log bytes written when the writers released the file, from which its
    /// age follows.
    pub(crate) fn held(&self) -> impl Iterator<Item = (u32, u64)> {
        (0..).zip(&self.slots).filter_map(|(number, slot)| match slot.usage {
            Usage::Held(since) => Some((number, since)),
            Usage::Free | Usage::Written | Usage::Retired => None,
        })
    }

    /// Returns the number of log files that are no longer needed, but cannot be reused until
    /// readers drop their pins.
    pub(crate) fn retired_count(&self) -> usize {
        self.retired.count()
    }

    /// Returns the source of pins for readers. A reader holds a pin to keep log files from being
    /// reused.
    pub(crate) fn pins(&self) -> Arc<Pins> {
        self.retired.pins()
    }

    /// Releases the log files that are in use but no longer needed by any writer or checkpoint. No
    /// other condition frees a file. Readers with an older pin may still use a released file; see
    /// [`SlotTable::free_unpinned`].
    ///
    /// This is safe because all live data is in one of two places: in the files of the oldest
    /// checkpoint, or in a file that was written later and that a writer still needs.
    pub(crate) fn free_unneeded(&mut self, needs: &Needs, written_bytes: u64) {
        let mut unneeded = Vec::new();
        for (number, slot) in (0..).zip(&mut self.slots) {
            let is_held = needs.checkpoints.contains(&number) && !mutant::is(Mutant::HeldSlotFreed);
            slot.usage = match slot.usage {
                Usage::Free | Usage::Retired => continue,
                Usage::Written | Usage::Held(_) if needs.writers.contains(&number) => {
                    Usage::Written
                }
                Usage::Written if is_held => Usage::Held(written_bytes),
                Usage::Held(since) if is_held => Usage::Held(since),
                Usage::Written | Usage::Held(_) => {
                    unneeded.push(number);
                    Usage::Retired
                }
            };
        }
        if !unneeded.is_empty() {
            self.retired.retire(unneeded);
        }
    }

    /// Makes released log files reusable once no reader's pin protects them.
    pub(crate) fn free_unpinned(&mut self) {
        for slot in self.retired.take_free() {
            self.change(slot, |slot| {
                assert!(slot.usage == Usage::Retired);
                slot.usage = Usage::Free;
            });
        }
    }

    pub(crate) fn begin_read(&mut self, slot: u32) {
        self.change(slot, |slot| slot.readers += 1);
    }

    pub(crate) fn end_read(&mut self, slot: u32) {
        self.change(slot, |slot| {
            assert!(slot.readers > 0);
            slot.readers -= 1;
        });
    }

    fn change(&mut self, number: u32, change: impl FnOnce(&mut Slot)) {
        let slot = &mut self.slots[number as usize];
        change(slot);
        if slot.is_ready() {
            self.ready.insert(number);
        } else {
            self.ready.remove(&number);
        }
    }

    /// Returns whether the disk counts as full. That is the case if either of these holds:
    /// - The last preallocation ran out of space, and too few log files are free.
    /// - The space for the next checkpoint cannot be reserved.
    pub(crate) fn is_starved(&self) -> bool {
        self.is_spare_starved || self.is_short()
    }

    fn is_short(&self) -> bool {
        self.retry_at_us.is_some() && !self.has_enough_ready()
    }

    fn has_enough_ready(&self) -> bool {
        self.ready_count() >= self.ready_target
    }

    /// Returns the number of free log files that preallocation aims for.
    pub(crate) fn ready_target(&self) -> usize {
        self.ready_target
    }

    /// Returns the number of free log files that are reserved for a full disk; at least one.
    pub(crate) fn reserve(&self) -> usize {
        (self.to_free + self.to_keep).max(1)
    }

    /// Returns whether the last preallocation ran out of space.
    pub(crate) fn has_failed(&self) -> bool {
        self.retry_at_us.is_some()
    }

    /// Whether the backoff after a failed preallocation has ended, and the next attempt is in
    /// progress or only waits for the cleanup of the failed one.
    pub(crate) fn is_retrying(&self) -> bool {
        self.preallocation.is_some() && self.retry_at_us.is_some_and(|at| at <= self.observed_us)
    }

    /// Returns how many more log files should be freed, because the disk has no space for new ones.
    /// A starved checkpoint reserve adds one file, because its exact shortfall is unknown.
    pub(crate) fn shortfall(&self) -> usize {
        if !self.has_failed() && !self.is_spare_starved {
            return 0;
        }
        let wanted = self.ready_target + self.margin + usize::from(self.is_spare_starved);
        wanted.saturating_sub(self.ready_count())
    }

    /// Records the log's growth; see [`Demand::observe`].
    pub(crate) fn observe(&mut self, now_us: u64, consumed_bytes: u64) {
        self.observed_us = now_us;
        self.demand.observe(now_us, consumed_bytes);
        self.return_at_us.take_if(|at_us| *at_us <= now_us);
    }

    pub(crate) fn checkpoint_ended(&mut self) {
        self.demand.checkpoint_ended();
    }

    /// Whether the log has hardly grown for a while.
    pub(crate) fn is_log_idle(&self) -> bool {
        self.demand.is_idle()
    }

    /// Returns how many free log files the log's recent demand justifies.
    pub(crate) fn in_demand(&self) -> usize {
        self.demand.slots_to_keep(self.ready_target)
    }

    /// Returns the next deadline for a return: the log may become idle, or a backoff ends.
    pub(crate) fn next_return_us(&self) -> Option<u64> {
        let idle_us = self.demand.next_due_us().filter(|_| self.ready_count() > self.ready_target);
        idle_us.into_iter().chain(self.return_at_us).min()
    }

    /// Whether more than `keep` log files are free, and no backoff delays the next return.
    pub(crate) fn has_more_than(&self, keep: usize) -> bool {
        self.ready_count() > keep && self.return_at_us.is_none()
    }

    pub(crate) fn is_returning(&self) -> bool {
        self.returning.is_some()
    }

    /// Returns the number of log files that were returned since the engine was opened.
    pub(crate) fn returned_count(&self) -> u64 {
        self.returned_count
    }

    /// Starts to return the highest free log file to the file system, unless a return is in
    /// progress. The file of the slot `scrubbed` stays, because a read of it may be in flight.
    pub(crate) fn begin_return(&mut self, scrubbed: Option<u32>, disk: &mut dyn Disk) {
        // A preallocation may still have to remove the previous tombstone of its slot.
        let is_created = |slot| self.preallocation.as_ref().is_some_and(|it| it.slot == slot);
        let is_unused = |slot: &u32| {
            !self.zero_fill.is_using(*slot) && !is_created(*slot) && scrubbed != Some(*slot)
        };
        let highest = self.ready.iter().copied().rfind(is_unused);
        let Some(slot) = highest.filter(|_| self.returning.is_none()) else { return };
        self.returning = Some(Returning::begin(slot, self.file(slot), self.slot_bytes, disk));
        self.zero_fill.remove(slot);
        self.change(slot, |slot| *slot = Slot::free(None));
    }

    /// Handles the completion of a step of the return. Returns whether it has freed the file's
    /// space.
    pub(crate) fn complete_return(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
        disk: &mut Refusing<impl Disk>,
    ) -> Result<bool, Fault> {
        let mut returning = self.returning.take().expect("a slot is being returned");
        let progress = returning.complete(result, disk)?;
        match progress {
            Progress::Continuing => self.returning = Some(returning),
            Progress::Refused => {
                self.change(returning.slot, |slot| slot.file = Some(returning.file));
                self.return_at_us = Some(now_us.saturating_add(RETRY_US));
            }
            Progress::Returned => {
                self.tombstones.insert(returning.slot);
                self.returned_count += 1;
                self.retry_at_us = None;
            }
        }
        Ok(progress == Progress::Returned)
    }

    /// Records whether the disk is too full for a reservation that has priority over new log files:
    /// that for the next checkpoint, for overwrites or for the first log file.
    pub(crate) fn set_spare_starved(&mut self, is_spare_starved: bool) {
        self.is_spare_starved = is_spare_starved;
    }

    /// Returns when to retry preallocation, if a retry is needed.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        self.retry_at_us.filter(|_| self.preallocation.is_none() && self.is_short())
    }

    /// Continues a postponed preallocation that can wait no longer.
    pub(crate) fn resume(&mut self, is_disk_slow: bool, disk: &mut dyn Disk) {
        if self.postponed.is_some()
            && !self.can_postpone(is_disk_slow)
            && let Some(op) = self.postponed.take()
        {
            self.submit(disk, op);
        }
    }

    /// Starts preallocating a log file if too few are free. After the disk was full, it starts
    /// earlier, so that a disk with new space has no shortfall.
    pub(crate) fn replenish(&mut self, now_us: u64, is_disk_slow: bool, disk: &mut dyn Disk) {
        if self.can_postpone(is_disk_slow) {
            return;
        }
        let is_early = self.retry_at_us.is_some_and(|at| now_us < at);
        let wanted = self.ready_target + if self.has_failed() { 2 * self.margin } else { 0 };
        if self.preallocation.is_some() || is_early || self.ready_count() >= wanted {
            return;
        }
        // On a copy-on-write file system, the log files need free space for their overwrites.
        if disk.free_bytes().is_some_and(|free| free < FREE_BYTES_MIN + self.slot_bytes) {
            self.retry_at_us = Some(now_us.saturating_add(RETRY_US));
            return;
        }
        let slot = self.tombstones.first().copied().unwrap_or(self.end());
        self.preallocation = Some(Preallocation { slot, file: None, step: Step::Creating });
        let mode = OpenMode::CreateNew;
        self.submit(disk, Op::Open { path: slot_temporary_path(slot), mode });
    }

    /// Handles the completion of the current preallocation step.
    pub(crate) fn complete(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
        is_disk_slow: bool,
        disk: &mut dyn Disk,
    ) -> Result<(), Fault> {
        let mut preallocation = self.preallocation.take().expect("a slot is being preallocated");
        match result {
            Ok(done) => self.proceed(preallocation, &done, is_disk_slow, disk),
            Err(_)
                if preallocation.step == Step::Syncing && mutant::is(Mutant::SyncErrorIgnored) =>
            {
                self.proceed(preallocation, &Done::Nothing, is_disk_slow, disk);
            }
            // The next start or the next return of this slot replaces the tombstone.
            Err(error) if preallocation.step == Step::RemovingTombstone && is_refusal(&error) => {}
            Err(error) if is_refusal(&error) => {
                self.retry_at_us = Some(now_us.saturating_add(RETRY_US));
                preallocation.step = match preallocation.file {
                    Some(_) => Step::Closing,
                    None => return Ok(()),
                };
                self.submit(disk, preallocation.op());
                self.preallocation = Some(preallocation);
            }
            Err(source) => {
                let what = format!("{} {}", preallocation.verb(), slot_path(preallocation.slot));
                return Err(Fault { what, source });
            }
        }
        Ok(())
    }

    fn proceed(
        &mut self,
        mut preallocation: Preallocation,
        done: &Done,
        is_disk_slow: bool,
        disk: &mut dyn Disk,
    ) {
        if let Done::Opened { file, .. } = done {
            preallocation.file = Some(*file);
        }
        let next = match preallocation.step {
            Step::Creating => Step::Allocating,
            Step::Allocating if disk.is_preallocated(preallocation.open_file()) => Step::Syncing,
            Step::Allocating => Step::Zeroing { offset: 0 },
            Step::Zeroing { offset } => {
                let offset = offset + self.zero_fill.count_write();
                if offset < self.slot_bytes { Step::Zeroing { offset } } else { Step::Syncing }
            }
            Step::Syncing => Step::Renaming,
            Step::Renaming if !mutant::is(Mutant::SlotDirNotSynced) => Step::SyncingDir,
            Step::Renaming | Step::SyncingDir => {
                if !self.add(preallocation.slot, preallocation.open_file(), disk) {
                    return;
                }
                Step::RemovingTombstone
            }
            Step::Closing => Step::Removing,
            Step::RemovingTombstone | Step::Removing => return,
        };
        preallocation.step = next;
        let op = match next {
            Step::Allocating => {
                Op::Allocate { file: preallocation.open_file(), bytes: self.slot_bytes }
            }
            Step::Zeroing { offset } => self.zero_fill.write_op(preallocation.open_file(), offset),
            Step::Creating
            | Step::Syncing
            | Step::Renaming
            | Step::SyncingDir
            | Step::RemovingTombstone
            | Step::Closing
            | Step::Removing => preallocation.op(),
        };
        if self.can_postpone(is_disk_slow) {
            self.postponed = Some(op);
        } else {
            self.submit(disk, op);
        }
        self.preallocation = Some(preallocation);
    }

    /// Adds a new log file, whose name is durable. Returns whether the slot has a tombstone.
    fn add(&mut self, slot: u32, file: FileId, disk: &dyn Disk) -> bool {
        let has_tombstone = self.tombstones.remove(&slot);
        if !has_tombstone {
            assert!(slot == self.end(), "slot numbers are dense");
            self.slots.push(Slot::free(None));
        }
        self.change(slot, |slot| slot.file = Some(file));
        if disk.is_preallocated(file) {
            self.zero_fill.add_blank(slot);
        }
        self.retry_at_us = None;
        has_tombstone
    }

    /// Whether preallocation waits for a faster disk, because a slot is free for every purpose.
    fn can_postpone(&self, is_disk_slow: bool) -> bool {
        is_disk_slow && self.retry_at_us.is_none() && self.free_for(Purpose::Cleaning).is_some()
    }

    /// Submits one step of preallocating a log file. If no free file is available for entries,
    /// appends will stall when the open segment fills. The step then gets priority over background
    /// I/O.
    fn submit(&self, disk: &mut dyn Disk, op: Op) {
        let is_needed = self.free_for(Purpose::Entries).is_none();
        let class = if is_needed { Class::Growth } else { Class::Background };
        disk.submit(class, Owner::Slot.tag(), op);
    }
}

impl Slot {
    fn free(file: Option<FileId>) -> Slot {
        Slot { file, usage: Usage::Free, readers: 0, salt: 0, sealed: None }
    }

    fn is_ready(&self) -> bool {
        self.usage == Usage::Free && self.readers == 0 && self.file.is_some()
    }
}

impl Preallocation {
    fn open_file(&self) -> FileId {
        self.file.expect("the first step opened the file")
    }

    fn verb(&self) -> &'static str {
        match self.step {
            Step::Creating => "create",
            Step::Allocating => "allocate",
            Step::Zeroing { .. } => "write",
            Step::Syncing => "sync",
            Step::Renaming => "rename",
            Step::SyncingDir => "sync directory of",
            Step::Closing => "close",
            Step::RemovingTombstone => "remove the tombstone of",
            Step::Removing => "remove",
        }
    }

    /// Builds the disk operation for the current preallocation step. Handles only the steps that
    /// need nothing but the log file's number and handle.
    fn op(&self) -> Op {
        match self.step {
            Step::Syncing => Op::Sync { file: self.open_file() },
            Step::Renaming => {
                Op::Rename { from: slot_temporary_path(self.slot), to: slot_path(self.slot) }
            }
            Step::SyncingDir => Op::SyncDir { path: SLOT_DIR.to_owned() },
            Step::RemovingTombstone => Op::Remove { path: tombstone_path(self.slot) },
            Step::Closing => Op::Close { file: self.open_file() },
            Step::Removing => Op::Remove { path: slot_temporary_path(self.slot) },
            Step::Creating | Step::Allocating | Step::Zeroing { .. } => {
                unreachable!("the caller builds the operations of these steps")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::simulated::{SimDisk, SimFaults};
    use crate::segment::pins::Pin;

    /// A reference model of log file use: the needed files, the reads in flight, and the pins with
    /// which readers keep files from being reused.
    #[derive(Default)]
    struct Model {
        needs: Needs,
        reads: Vec<u32>,
        /// The readers' pins, each with the number of the test step in which it was taken.
        pins: Vec<(usize, Pin)>,
        /// The test step at which each log file stopped being needed.
        left: BTreeMap<u32, usize>,
    }

    impl Model {
        fn needs(&self, slot: u32) -> bool {
            self.needs.writers.contains(&slot) || self.needs.checkpoints.contains(&slot)
        }

        fn is_free(&self, slot: u32) -> bool {
            let left = self.left.get(&slot).copied().unwrap_or(0);
            let is_pinned = self.pins.iter().any(|(taken, _)| *taken < left);
            !self.needs(slot) && !self.reads.contains(&slot) && !is_pinned
        }
    }

    fn table_of(count: u32, options: &Options) -> SlotTable {
        let files = (0..count).map(|slot| (slot, FileId(slot))).collect();
        SlotTable::new(&files, BTreeSet::new(), options)
    }

    /// Picks one of `slots`, using `number` modulo their count.
    fn one_of(slots: impl IntoIterator<Item = u32>, number: usize) -> Option<u32> {
        let slots: Vec<u32> = slots.into_iter().collect();
        (!slots.is_empty()).then(|| slots[number % slots.len()])
    }

    fn act(table: &mut SlotTable, model: &mut Model, step: usize, what: u8, number: usize) {
        let Needs { writers, checkpoints } = &mut model.needs;
        match what {
            0 | 1 => {
                let Some(slot) = table.ready_for(Purpose::Essential) else { return };
                assert!(model.is_free(slot), "slot {slot} is still needed");
                table.take(slot, step as u64);
                model.needs.writers.insert(slot);
            }
            2 => checkpoints.extend(one_of(writers.iter().copied(), number)),
            3 => drop(one_of(writers.iter().copied(), number).map(|slot| writers.remove(&slot))),
            4 => drop(
                one_of(checkpoints.iter().copied(), number).map(|slot| checkpoints.remove(&slot)),
            ),
            5 => model.pins.push((step, table.pins().pin())),
            6 if !model.pins.is_empty() => drop(model.pins.swap_remove(number % model.pins.len())),
            7 => {
                let in_use = writers.union(checkpoints).copied();
                let Some(slot) = one_of(in_use, number) else { return };
                table.begin_read(slot);
                model.reads.push(slot);
            }
            8 if !model.reads.is_empty() => {
                table.end_read(model.reads.swap_remove(number % model.reads.len()));
            }
            _ => {}
        }
    }

    proptest! {
        #[test]
        fn slots_are_free_when_neither_writer_nor_checkpoint_nor_reader_needs_them(
            acts in vec((0_u8..9, any::<usize>()), 1..300)
        ) {
            const COUNT: u32 = 6;
            let options = Options { slots_ready: 1, ..Options::default() };
            let mut table = table_of(COUNT, &options);
            let mut model = Model::default();
            for (step, (what, number)) in (1..).zip(acts) {
                let before: Vec<u32> = (0..COUNT).filter(|slot| model.needs(*slot)).collect();
                act(&mut table, &mut model, step, what, number);
                let left = before.into_iter().filter(|slot| !model.needs(*slot));
                let left: Vec<(u32, usize)> = left.map(|slot| (slot, step)).collect();
                model.left.extend(left);
                table.free_unneeded(&model.needs, 0);
                table.free_unpinned();
                for slot in 0..COUNT {
                    let is_free = table.ready.contains(&slot);
                    prop_assert_eq!(is_free, model.is_free(slot), "slot {} after {}", slot, step);
                }
            }
        }
    }

    /// The io_uring backend fails to close a file with a read in flight, which stops the engine.
    #[test]
    fn slot_that_the_scrubber_reads_is_not_returned() {
        let mut slots = table_of(4, &Options::default());
        slots.begin_return(Some(3), &mut SimDisk::new(1, SimFaults::none()).handle());
        assert_eq!([1, 2, 3].map(|slot| slots.exists(slot)), [true, false, true]);
    }

    /// Regression: the garbage collector took the last free log file, and the next append waited
    /// for preallocation.
    #[test]
    fn each_purpose_respects_its_reserve() {
        let options =
            Options { slots_ready: 2, slots_to_free: 2, slots_to_keep: 2, ..Options::default() };
        let mut slots = table_of(14, &options);
        let mut left_by = |purpose| {
            while let Some(slot) = slots.ready_for(purpose) {
                slots.take(slot, 1);
            }
            slots.ready_count()
        };
        let order = [Purpose::Cleaning, Purpose::Entries, Purpose::Essential];
        assert_eq!(order.map(&mut left_by), [5, 4, 0]);
    }
}
