//! The garbage collector, named *cleaner* as in log-structured file systems. It copies the live
//! values of mostly dead slots into value segments and updates their locations in the caller's
//! state.
//!
//! A run chooses victim slots, reads them completely and collects the values that the caller
//! reports as live. It writes them in batches, sorted by key, so that cold key ranges become
//! contiguous. Once a batch is durable, it relocates each value that is still at its old location.
//!
//! Invariants:
//! - A value is relocated only after its copy is durable, and only from the location that it was
//!   copied from.
//! - A victim is not reused during its run, so a location cannot come to refer to another value.
//! - This module frees nothing. Later checkpoints do not reference an emptied victim, so it is
//!   freed with the last checkpoint that does.
//! - A corrupt record is skipped, and a corrupt frame header or record table ends the scan of its
//!   slot. The affected live values stay in place, and the slot is retained.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::buffer::AlignedBuf;
use crate::disk::Done;
use crate::format::RECORD_ALIGN_BYTES;
use crate::segment::frame::RecordKind;
use crate::segment::walk::{Step, Walk, WalkedFrame};
use crate::types::Location;
use crate::values::batch::{StoredValue, ValueBatch, value_footprint, values_in};

mod choice;
mod rate_limiter;
pub(crate) mod schedule;

pub(crate) use choice::{Candidate, choose, is_worth_cleaning};
pub(crate) use rate_limiter::{RateLimiter, Urgency};

/// Size of one read from a log file that is being garbage-collected.
const READ_BYTES: u64 = 512 << 10;
/// The garbage collector's read-ahead limit. It submits another read whenever fewer than this many
/// bytes are buffered.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// How many bytes of records the garbage collector scans for live values in one step.
const SCAN_BYTES: usize = 128 << 10;
/// How many moved values the garbage collector relocates in the caller's state in one step.
const MOVE_COUNT: usize = 256;
/// Target size of one write of the live values that the garbage collector copies.
const BATCH_BYTES: usize = 512 << 10;

/// The garbage collector's view of the caller's state.
pub trait ValueIndex {
    /// Total size of the live values in log file `slot`, each counted as
    /// [`crate::value_footprint`].
    fn live_bytes(&self, slot: u32) -> u64;

    /// Total size of the values in log file `slot` that are not live, but that the caller still
    /// reads. They are not moved.
    fn superseded_bytes(&self, _slot: u32) -> u64 {
        0
    }

    /// Whether the caller would keep log file `slot` even without live values. Such a file is
    /// collected only on a full disk.
    fn is_retained(&self, _slot: u32) -> bool {
        false
    }

    /// Parses the `payload` of a log entry of the given `kind`, and calls `show` for each value in
    /// it that could be live.
    fn values_of<'a>(&self, kind: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>));

    /// Whether the value with this key and checksum is live at location `at`.
    fn is_live(&self, key: &[u8], at: Location, checksum: u32) -> bool;

    /// Removes the dead values from `values`, which come from the record at `place`. Override this
    /// if a batched lookup is faster.
    fn retain_live(&self, place: Location, values: &mut Vec<StoredValue<'_>>) {
        values.retain(|value| self.is_live(value.key, place.plus(value.start), value.checksum));
    }

    /// Changes the value's location to `to`, if it is still live at `from`.
    fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32);
}

/// Live values by key and location. A key can be live at several locations.
type LiveValues = BTreeMap<(Box<[u8]>, Location), LiveValue>;

/// A live value read from a log file that is being garbage-collected.
#[derive(Debug)]
struct LiveValue {
    value: Box<[u8]>,
    checksum: u32,
}

/// A value that the garbage collector has copied into a batch. The caller's state still points to
/// the old location.
#[derive(Debug)]
struct CopiedValue {
    key: Box<[u8]>,
    from: Location,
    /// Offset of the key in the batch.
    start: usize,
    checksum: u32,
}

/// A batch of values that the garbage collector has copied. The batch is first written to disk, and
/// then the caller's state is updated to point to it.
#[derive(Debug)]
struct Batch {
    id: u64,
    /// The batch's location, once it is durable.
    place: Option<Location>,
    values: VecDeque<CopiedValue>,
}

/// An action that a garbage collection step requests from the engine.
#[derive(Debug)]
pub(crate) enum Request {
    /// Read from a log file that is being garbage-collected.
    Read { slot: u32, offset: u64, buf: AlignedBuf },
    /// Write this batch of copied values to a value segment, which stores values outside log
    /// entries.
    Append(ValueBatch),
    /// Record that the caller's state now points to the copied values in the batch with this ID.
    Commit(u64),
    /// Charge this many scanned bytes to the rate limiter.
    Scanned(usize),
    /// End the garbage collection run, and allow the collected log files (`victims`) to be reused.
    End { victims: Vec<u32> },
}

/// The kind of the next garbage collection step, for rate limiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    /// Read or scan a log file that is being garbage-collected.
    Scan,
    /// Write a batch of about this many bytes of copied values.
    Copy(usize),
    /// Update the locations of a durable batch, or end the garbage collection run. Neither is
    /// rate-limited.
    Unlimited,
}

/// A garbage collection run in progress.
#[derive(Debug)]
struct GcRun {
    victims: Vec<u32>,
    /// The log files that this garbage collection run has yet to start scanning.
    unread: VecDeque<u32>,
    walk: Option<Walk>,
    /// The log write (frame) that is being scanned for live values, and the index of its next
    /// record.
    frame: Option<(WalkedFrame, usize)>,
    is_reading: bool,
    /// Whether the scan is blocked on the read in flight.
    needs_read: bool,
    live: LiveValues,
    /// Total on-disk size of the values in `live`, including headers and padding.
    live_bytes: usize,
    batch: Option<Batch>,
}

/// The garbage collector of one directory.
#[derive(Debug)]
pub(crate) struct Cleaner {
    log_id: u128,
    slot_bytes: u64,
    batch_bytes: usize,
    run: Option<GcRun>,
    /// Log files in which a live value could not be read. The garbage collector skips these files
    /// until the next restart.
    skipped: BTreeSet<u32>,
    moved_values: u64,
    moved_bytes: u64,
}

impl Cleaner {
    /// Creates an idle garbage collector. `record_bytes_max` is the maximum payload size of a
    /// record, which limits a batch of copied values.
    pub(crate) fn new(log_id: u128, slot_bytes: u64, record_bytes_max: usize) -> Cleaner {
        Cleaner {
            log_id,
            slot_bytes,
            batch_bytes: BATCH_BYTES.min(record_bytes_max),
            run: None,
            skipped: BTreeSet::new(),
            moved_values: 0,
            moved_bytes: 0,
        }
    }

    /// Whether a garbage collection run is in progress.
    pub(crate) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Whether the garbage collector skips log file `slot` because a live value in it could not be
    /// read.
    pub(crate) fn skips(&self, slot: u32) -> bool {
        self.skipped.contains(&slot)
    }

    /// Number of log files that the garbage collector skips because of an unreadable live value.
    pub(crate) fn skipped_count(&self) -> usize {
        self.skipped.len()
    }

    /// The number and total size of the values moved since the engine was opened.
    pub(crate) fn moved(&self) -> (u64, u64) {
        (self.moved_values, self.moved_bytes)
    }

    /// Begins a garbage collection run over the log files `victims`.
    ///
    /// Requires: no run is in progress, and these files are not reused until the run ends.
    pub(crate) fn begin(&mut self, victims: Vec<u32>) {
        assert!(self.run.is_none(), "one run at a time");
        self.run = Some(GcRun {
            unread: victims.iter().copied().collect(),
            victims,
            walk: None,
            frame: None,
            is_reading: false,
            needs_read: false,
            live: BTreeMap::new(),
            live_bytes: 0,
            batch: None,
        });
    }

    /// The kind of the next garbage collection step, or `None` if the collector is idle or waiting
    /// for the disk.
    pub(crate) fn next_step(&self) -> Option<Next> {
        let run = self.run.as_ref()?;
        match &run.batch {
            Some(batch) => batch.place.map(|_| Next::Unlimited),
            None if !run.is_read() => (!run.needs_read).then_some(Next::Scan),
            None if run.live.is_empty() => Some(Next::Unlimited),
            None => Some(Next::Copy(run.live_bytes.min(self.batch_bytes))),
        }
    }

    /// Records the ID that the value writer assigned to the batch of copied values just appended.
    pub(crate) fn appended(&mut self, id: u64) {
        let batch = self.run.as_mut().and_then(|run| run.batch.as_mut());
        batch.expect("a batch was just appended").id = id;
    }

    /// Records that batch `id`, a write of values copied by the garbage collector, is durable at
    /// `place`.
    pub(crate) fn placed(&mut self, id: u64, place: Location) {
        let batch = self.run.as_mut().and_then(|run| run.batch.as_mut());
        let batch = batch.expect("a run lasts until its batch is durable");
        assert_eq!(batch.id, id);
        batch.place = Some(place);
    }

    /// Handles the completion of a read from a log file that is being garbage-collected.
    pub(crate) fn complete_read(&mut self, result: std::io::Result<Done>) {
        let run = self.run.as_mut().expect("a run outlasts its reads");
        (run.is_reading, run.needs_read) = (false, false);
        let walk = run.walk.as_mut().expect("a slot scan outlasts its read");
        match result {
            Ok(Done::Read { buf, read }) if read > 0 => {
                walk.push(buf.as_slice().get(..read).unwrap_or_default());
            }
            // The read failed or returned nothing, so abandon this log file. `Cleaner::end` detects
            // any live values that were missed.
            Ok(_) | Err(_) => (run.walk, run.frame) = (None, None),
        }
    }

    /// Runs one bounded step of garbage collection, and returns the action that the engine must
    /// perform, if any.
    pub(crate) fn step(&mut self, index: &mut dyn ValueIndex) -> Option<Request> {
        let run = self.run.as_mut()?;
        if let Some(batch) = &mut run.batch {
            let place = batch.place?;
            for _ in 0..MOVE_COUNT {
                let Some(moved) = batch.values.pop_front() else {
                    let id = batch.id;
                    run.batch = None;
                    return Some(Request::Commit(id));
                };
                let to = place.plus(moved.start);
                index.relocate(&moved.key, moved.from, to, moved.checksum);
            }
            return None;
        }
        if !run.is_read() {
            return run.scan(index, self.log_id, self.slot_bytes);
        }
        if run.live.is_empty() {
            return Some(self.end(index));
        }
        let batch = self.next_batch(index);
        (!batch.is_empty()).then_some(Request::Append(batch))
    }

    /// Builds the next write batch from the values that the scan collected and that are still live.
    /// The batch is empty if none remain.
    fn next_batch(&mut self, index: &dyn ValueIndex) -> ValueBatch {
        let run = self.run.as_mut().expect("a run is in progress");
        let (mut batch, mut values) = (ValueBatch::default(), VecDeque::new());
        while let Some(first) = run.live.first_entry() {
            let footprint = value_footprint(first.key().0.len(), first.get().value.len());
            if !batch.is_empty() && batch.len() + footprint > self.batch_bytes {
                break;
            }
            run.live_bytes -= footprint;
            let ((key, from), LiveValue { value, checksum }) = first.remove_entry();
            if !index.is_live(&key, from, checksum) {
                continue;
            }
            let start = batch.push(&key, &value, checksum);
            values.push_back(CopiedValue { key, from, start, checksum });
        }
        self.moved_values += values.len() as u64;
        self.moved_bytes += batch.len() as u64;
        run.batch = (!batch.is_empty()).then_some(Batch { id: 0, place: None, values });
        batch
    }

    /// Ends the garbage collection run. If a collected log file still has live bytes, one of its
    /// values was unreadable. The collector skips that file from now on.
    fn end(&mut self, index: &dyn ValueIndex) -> Request {
        let run = self.run.take().expect("a run is in progress");
        assert!(!run.is_reading && run.batch.is_none(), "a run ends with no I/O in flight");
        assert_eq!(run.live_bytes, 0, "a run ends with no value left to copy");
        self.skipped.extend(run.victims.iter().filter(|slot| index.live_bytes(**slot) > 0));
        Request::End { victims: run.victims }
    }
}

impl GcRun {
    /// Whether every log file chosen for this run has been read and scanned.
    fn is_read(&self) -> bool {
        self.unread.is_empty() && self.walk.is_none()
    }

    /// Scans some records of the current frame for live values, or advances to the next frame or
    /// log file.
    fn scan(&mut self, index: &dyn ValueIndex, log_id: u128, slot_bytes: u64) -> Option<Request> {
        if self.walk.is_none() {
            let slot = self.unread.pop_front()?;
            self.walk = Some(Walk::new(log_id, slot, slot_bytes));
        }
        let walk = self.walk.as_mut()?;
        if !self.is_reading && index.live_bytes(walk.slot()) == 0 {
            // The log file's last live values were overwritten during the run, so stop scanning it.
            (self.walk, self.frame) = (None, None);
            return None;
        }
        if !self.is_reading && walk.needs_more(READ_AHEAD_BYTES) {
            self.is_reading = true;
            return Some(read_of(walk, slot_bytes));
        }
        if self.frame.is_none() {
            match walk.step() {
                Step::Frame(frame) => self.frame = Some((frame, 0)),
                // Wait for the read in flight before moving on, because its data belongs to the
                // current log file.
                Step::Read | Step::End if self.is_reading => {
                    self.needs_read = true;
                    return None;
                }
                // The next frame is longer than `READ_AHEAD_BYTES`, so keep reading.
                Step::Read => {
                    self.is_reading = true;
                    return Some(read_of(walk, slot_bytes));
                }
                Step::End => {
                    self.walk = None;
                    return None;
                }
            }
        }
        Some(Request::Scanned(self.scan_frame(index)))
    }

    /// Collects the live values from the next records of the current frame. Returns the bytes
    /// scanned.
    fn scan_frame(&mut self, index: &dyn ValueIndex) -> usize {
        let (Some(walk), Some((frame, next))) = (&mut self.walk, &mut self.frame) else { return 0 };
        let mut bytes = 0;
        while let Some(record) = frame.records.get(*next)
            && bytes < SCAN_BYTES
        {
            let payload = walk.payload(record);
            let place = Location::new(walk.slot(), frame.offset).plus(record.start);
            let mut values = Vec::new();
            match record.kind {
                RecordKind::Entry(kind) | RecordKind::Repair(kind) => {
                    index.values_of(kind, payload, &mut |value| values.push(value));
                }
                RecordKind::Reset | RecordKind::Truncate => {}
                RecordKind::Values => values.extend(values_in(payload).filter_map(Result::ok)),
            }
            index.retain_live(place, &mut values);
            for value in values {
                self.live_bytes += collect_live(&mut self.live, place, value);
            }
            bytes += record.bytes;
            *next += 1;
        }
        if *next == frame.records.len() {
            walk.consume_frame();
            self.frame = None;
        }
        bytes
    }
}

fn read_of(walk: &Walk, slot_bytes: u64) -> Request {
    let (slot, offset) = (walk.slot(), walk.read_offset());
    let bytes = READ_BYTES.min(slot_bytes - offset);
    let bytes = usize::try_from(bytes).expect("at most 512 KiB");
    Request::Read { slot, offset, buf: AlignedBuf::zeroed(bytes) }
}

/// Adds a copy of `value` to `live` and returns its on-disk size, including header and padding.
fn collect_live(live: &mut LiveValues, place: Location, value: StoredValue<'_>) -> usize {
    assert!(value.start.is_multiple_of(RECORD_ALIGN_BYTES));
    let from = place.plus(value.start);
    let StoredValue { key, value, checksum, .. } = value;
    let replaced = live.insert((key.into(), from), LiveValue { value: value.into(), checksum });
    assert!(replaced.is_none(), "a run scans each location once");
    value_footprint(key.len(), value.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the collector panicked on a deleted log and its restored copy, which share keys.
    #[test]
    fn key_can_be_live_at_two_locations() {
        let mut live = LiveValues::new();
        for slot in [1, 2] {
            let value = StoredValue { start: 0, key: b"key", value: b"value", checksum: 7 };
            collect_live(&mut live, Location::new(slot, 4_096), value);
        }
        assert!(live.keys().map(|(_, from)| from.slot()).eq([1, 2]));
    }
}
