//! The engine's methods for reading and writing values by location, and for garbage collection.

use bytes::Bytes;

use super::Engine;
use crate::disk::blocking::Blocking;
use crate::disk::owner::Owner;
use crate::disk::region::Prefault;
use crate::disk::{Class, Disk, Done};
use crate::error::{Fault, ReadError};
use crate::event::Event;
use crate::mutant;
use crate::mutant::Mutant;
use crate::segment::slots::Purpose;
use crate::segment::writer::{FrameCache, NoCache};
use crate::types::{ValueRequest, ValueSlots, ValuesOwner};
use crate::values::batch::ValueBatch;
use crate::values::cleaner::ValueIndex;
use crate::values::cleaner::schedule::CleanContext;
use crate::values::read::{CachePolicy, Reader};
use crate::values::writer::PlacedValues;

impl<D: Disk> Engine<D> {
    /// Returns a handle for other threads. With it, a thread can look up values, and can prevent
    /// the log files that store them from being reused.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Limits the value cache and the segment cache to `bytes_max` together, and chooses the
    /// segments to keep in memory. `live_bytes` returns the bytes of the current values in a log
    /// file that are worth caching.
    ///
    /// The value cache holds values that clients have read, so it has priority. Each call evicts a
    /// bounded amount from it. Call this about ten times a second.
    pub fn resize_caches(&mut self, bytes_max: u64, live_bytes: &dyn Fn(u32) -> u64) {
        let bytes_max = bytes_max.min(self.log.options().cache_bytes_max as u64);
        let live_total = (0..self.slots.end()).map(live_bytes).sum();
        self.reader.resize_value_cache(bytes_max, live_total);
        let left = bytes_max.saturating_sub(self.reader.cached_bytes());
        self.warming.plan(&self.slots, left, live_total, live_bytes);
        // Scans may displace padding and dead values, but get at most half, so that new segments
        // still find room.
        self.reader.allow_scans(left.saturating_sub(live_total.max(bytes_max / 2)));
    }

    /// Returns a job for another thread, if the log is about to write into memory of the segment
    /// cache that is not resident yet.
    pub fn take_prefault(&mut self) -> Option<Prefault> {
        self.warming.take_prefault()
    }

    /// Evicts a log file from the segment cache, so that reads detect corruption in the file.
    pub fn evict_segment(&mut self, slot: u32) {
        self.warming.evict(slot);
    }

    /// Requests values from memory or disk. [`Event::Values`] delivers the results with `id`.
    ///
    /// Requires: the caller took a [`crate::Pin`] before it looked up the locations, and still
    /// holds it. The pin may be dropped after this call, because a log file is not reused while a
    /// read of it is in flight.
    pub fn read_values(&mut self, id: u64, wanted: Vec<ValueRequest>, reading: CachePolicy) {
        let (reads, mut context) = self.reads_with_context();
        reads.begin_values(id, wanted, reading, Class::Read, &mut context);
    }

    /// Like [`Engine::read_values`], for a bulk reader: it yields the disk to other reads, and
    /// caches nothing.
    pub fn read_history_values(&mut self, id: u64, wanted: Vec<ValueRequest>) {
        let (reads, mut context) = self.reads_with_context();
        reads.begin_values(id, wanted, CachePolicy::Once, Class::CatchUp, &mut context);
    }

    /// Reads values from disk with read-ahead, and passes each result to `take`, until that fails.
    /// Blocks, so call it only before the event loop starts.
    pub fn load_values<E>(
        &mut self,
        wanted: &[ValueRequest],
        mut take: impl FnMut(Result<Bytes, ReadError>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut io = Blocking::new(&mut self.disk, &self.dir);
        let result = ValueRequest::load_all(wanted, &mut io, &self.slots, &mut take);
        self.completions.extend(io.into_other_completions());
        result
    }

    /// Queues a batch of the caller's history, and returns the batch's ID. [`Event::ValuesPlaced`]
    /// reports the location once the batch is durable. History has log files of its own, because
    /// it expires in order, and gets no new one unless [`Engine::has_space_to_grow`].
    ///
    /// Requires: the batch is at most [`crate::Options::entry_bytes_max`] bytes.
    pub fn append_history_values(&mut self, mut batch: ValueBatch) -> u64 {
        assert!(batch.len() <= self.entry_bytes_max(), "values are too large");
        self.values.append(ValuesOwner::History, batch.take())
    }

    /// Records that the caller's state points to the batches of history up to `id`, or never will.
    /// Those that are still queued are not written.
    pub fn commit_history_values(&mut self, id: u64) {
        self.values.commit(ValuesOwner::History, id, self.capture_seq);
    }

    /// Like [`Engine::append_history_values`], for values that replace many smaller ones. They have
    /// log files of their own, and the lowest priority.
    pub fn append_packed_values(&mut self, mut batch: ValueBatch) -> u64 {
        assert!(batch.len() <= self.entry_bytes_max(), "values are too large");
        self.values.append(ValuesOwner::Packing, batch.take())
    }

    /// Records that the caller's state points to the packed values up to `id`, or never will.
    pub fn commit_packed_values(&mut self, id: u64) {
        self.values.commit(ValuesOwner::Packing, id, self.capture_seq);
    }

    /// Returns how often the caller has captured its state with [`Engine::value_slots`]. While this
    /// number stays the same, no log file that the state has pointed to meanwhile is freed.
    pub fn captures(&self) -> u64 {
        self.capture_seq
    }

    /// Queues a batch of values from an incoming snapshot and returns the batch's ID.
    /// [`Event::ValuesPlaced`] reports the location once the batch is durable.
    ///
    /// The values belong to the next snapshot that is installed. They are retained until that
    /// snapshot is durable or `drop_snapshot_values` is called.
    ///
    /// Requires: the batch is at most [`crate::Options::entry_bytes_max`] bytes.
    pub fn append_values(&mut self, mut batch: ValueBatch) -> u64 {
        assert!(batch.len() <= self.entry_bytes_max(), "values are too large");
        self.values.append(ValuesOwner::Snapshot, batch.take())
    }

    /// Queues a batch of values that replace corrupt ones, and returns the batch's ID.
    /// [`Event::ValuesPlaced`] reports the location once the batch is durable.
    ///
    /// Requires: the batch is at most [`crate::Options::entry_bytes_max`] bytes.
    pub fn append_repaired_values(&mut self, mut batch: ValueBatch) -> u64 {
        assert!(batch.len() <= self.entry_bytes_max(), "values are too large");
        self.values.append(ValuesOwner::Repair, batch.take())
    }

    /// Records that the caller has switched to the repaired values in batch `id`, which
    /// [`Engine::append_repaired_values`] returned. The caller's state must now point to the new
    /// copy of each value that is still live.
    ///
    /// Requires: batches are passed in the order of their [`Event::ValuesPlaced`] events.
    pub fn commit_repaired_values(&mut self, id: u64) {
        self.values.commit(ValuesOwner::Repair, id, self.capture_seq);
    }

    /// Records that the caller has captured its state for a checkpoint. `slots` are the log files
    /// that store the values of the captured state. If the garbage collector moves a value later,
    /// the captured state still points to the old location.
    pub fn value_slots(&mut self, slots: Vec<u32>) -> ValueSlots {
        self.capture_seq += 1;
        ValueSlots { slots, capture_seq: self.capture_seq }
    }

    /// Drops the values received so far with a peer's snapshot, and frees their log files
    /// immediately. Values that belong to a durable checkpoint are kept.
    ///
    /// The file of an aborted snapshot, or a file that recorded its download progress, may still be
    /// awaiting deletion. In that case the values are retained until the deletion is durable,
    /// because a power loss could bring the file back.
    pub fn drop_snapshot_values(&mut self) {
        let upto = self.values.newest_id();
        if self.is_receiving() && !mutant::is(Mutant::DroppedBeforeItsFile) {
            self.drop_after = Some(upto);
        } else {
            self.values.drop_values(ValuesOwner::Snapshot, upto, self.capture_seq);
        }
    }

    /// Returns true if the values of an incoming snapshot are waiting for disk space. They can be
    /// written only after a log file is freed or created.
    pub fn snapshot_values_are_blocked(&self) -> bool {
        self.values.needs_slot(ValuesOwner::Snapshot) && self.slots.is_exhausted()
    }

    /// Handles the completion of a write to the value log, which stores values outside Raft log
    /// entries.
    pub(super) fn complete_value_write(
        &mut self,
        result: std::io::Result<Done>,
        events: &mut Vec<Event>,
    ) -> Result<(), Fault> {
        if let Err(source) = result {
            return Err(Fault { what: "write values".to_owned(), source });
        }
        self.report_placed_values(events);
        Ok(())
    }

    fn report_placed_values(&mut self, events: &mut Vec<Event>) {
        for PlacedValues { id, owner, location } in self.values.complete() {
            match owner {
                ValuesOwner::Snapshot
                | ValuesOwner::Repair
                | ValuesOwner::History
                | ValuesOwner::Packing => {
                    events.push(Event::ValuesPlaced { id, location });
                }
                ValuesOwner::Cleaner => self.cleaning.placed(id, location),
            }
        }
    }

    /// Submits the next write to the value log, which stores values outside Raft log entries.
    /// Returns whether a write was submitted. The garbage collector's values go first, because
    /// moving them frees log files. Repaired values, a snapshot's values and history follow.
    pub(super) fn send_values(&mut self, now_us: u64, events: &mut Vec<Event>) -> bool {
        let waits_behind_snapshot = mutant::is(Mutant::CleanerBehindSnapshot)
            && self.values.has_waiting(ValuesOwner::Snapshot);
        let mut send = |owner| self.send_values_of(owner, now_us, events);
        (!waits_behind_snapshot && send(ValuesOwner::Cleaner))
            || send(ValuesOwner::Repair)
            || send(ValuesOwner::Snapshot)
            || send(ValuesOwner::History)
            || send(ValuesOwner::Packing)
    }

    fn send_values_of(&mut self, owner: ValuesOwner, now_us: u64, events: &mut Vec<Event>) -> bool {
        if !self.values.has_waiting(owner) {
            return false;
        }
        let purpose = match owner {
            ValuesOwner::Cleaner => Purpose::Cleaning,
            ValuesOwner::Snapshot
            | ValuesOwner::Repair
            | ValuesOwner::History
            | ValuesOwner::Packing => Purpose::Entries,
        };
        let may_grow = !matches!(owner, ValuesOwner::History | ValuesOwner::Packing)
            || self.has_space_to_grow();
        let ready_slot = self.slots.ready_for(purpose).filter(|_| may_grow);
        if let Some(slot) = ready_slot.filter(|_| self.would_block_log(owner)) {
            return self.roll_early(now_us, slot);
        }
        // History holds few current values, and its newest changes are in the caller's memory.
        let is_history = owner == ValuesOwner::History;
        let cache: &mut dyn FrameCache = if is_history { &mut NoCache } else { &mut self.warming };
        let Some(built) = self.values.next_frame(owner, ready_slot, self.capture_seq, cache) else {
            return false;
        };
        if is_history && built.opens.is_some() {
            self.warming.evict(built.slot);
        }
        self.submit_frame(Class::Cleaning, Owner::Values, built);
        if mutant::is(Mutant::ValuesAnnouncedInFlight) {
            self.report_placed_values(events);
        }
        true
    }

    /// Whether `owner` is about to take the last slot that entries may use, although the log needs
    /// it. Only checkpoints free slots, and each checkpoint needs a new entry. A snapshot is
    /// exempt, because dropping its values frees their slots without a checkpoint.
    fn would_block_log(&self, owner: ValuesOwner) -> bool {
        owner != ValuesOwner::Snapshot
            && self.slots.is_starved()
            && self.slots.ready_for_entries() == 1
            && self.gauge.is_in_raft_reserve(self.log.open_bytes_left())
            && self.values.needs_slot(owner)
    }

    /// Whether the garbage collector has work to do. Call this before each [`Engine::clean`].
    pub fn is_cleaning_due(&mut self, now_us: u64) -> bool {
        let is_starved = self.slots.is_starved();
        self.halted.is_none() && self.cleaning.is_due(now_us, self.log.consumed_bytes(), is_starved)
    }

    /// Runs one step of garbage collection. `index` tells the collector which values are live, and
    /// learns their new locations.
    pub fn clean(&mut self, index: &mut dyn ValueIndex) {
        let mut context = CleanContext {
            slots: &mut self.slots,
            values: &mut self.values,
            written_bytes: self.log.consumed_bytes(),
            capture_seq: self.capture_seq,
            disk: &mut self.disk,
        };
        self.cleaning.work(index, &mut context);
    }

    /// Whether the garbage collector can run another step immediately, so the caller should not
    /// wait.
    pub fn is_cleaning_busy(&self) -> bool {
        self.cleaning.is_busy()
    }
}
