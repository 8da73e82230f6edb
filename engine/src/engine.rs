//! The engine's event-loop interface. `append` and the `begin` methods queue work, and `turn`
//! advances it.
//!
//! In each iteration the caller appends any number of writes, calls `turn`, handles the events and
//! calls `wait`. A caller with many iterations calls `turn_foreground` in most of them.
//!
//! Invariants:
//! - Only `wait` and the methods documented as blocking wait for the device.
//! - A failed write, sync, rename or directory sync is fatal: nothing more is acknowledged (pitfall
//!   P4). The exception is a [refusal](crate::disk::refusal) for lack of space.
//! - A background job does one small step per completion, so that `turn` stays short.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::entries::Placement;
use self::meta::MetaUpdates;
use crate::checkpoint::reserve::{Forecast, Spare};
use crate::checkpoint::retention::Retained;
use crate::checkpoint::writer::CheckpointWriter;
use crate::damage::FaultyRange;
use crate::disk::encrypted::Encrypted;
use crate::disk::limited::Limited;
use crate::disk::owner::Owner;
use crate::disk::refusal::Refusing;
use crate::disk::region::RegionWriter;
use crate::disk::reopening::Reopening;
use crate::disk::{Class, Completion, Disk, Done, Op, Wake, WriteBuf, WriteSync};
use crate::error::{EngineError, Fault};
use crate::event::{Event, Status};
use crate::format::{TAIL_PATH, slot_path};
use crate::log::building::LogWrite;
use crate::log::tail::TailWrite;
use crate::log::{Acknowledged, Log};
use crate::mutant::{self, Mutant};
use crate::reads::{self, Reads};
use crate::scrub::{self, Scrub};
use crate::segment::first_slot::FirstSlot;
use crate::segment::slots::{Purpose, SlotTable};
use crate::segment::writer::BuiltFrame;
use crate::space_level::SpaceGauge;
use crate::types::{CheckpointOrigin, Location, Meta, Position, SpaceLevel};
use crate::values::cleaner::schedule::Cleaning;
use crate::values::read::Reader;
use crate::values::warming::Warming;
use crate::values::writer::ValueLog;

mod appends;
mod checkpoints;
mod entries;
mod growth;
mod marks;
mod meta;
mod room;
mod space;
mod values;

/// A backend within the wrappers through which the engine uses it.
type Layered<D> = Refusing<Encrypted<Limited<Reopening<D>>>>;

/// The log and checkpoints of one data directory.
pub struct Engine<D: Disk> {
    disk: Layered<D>,
    /// The directory's path, for error messages.
    dir: String,
    meta: Meta,
    meta_updates: MetaUpdates,
    log: Log,
    slots: SlotTable,
    first_slot: FirstSlot,
    retained: Retained,
    values: ValueLog,
    /// The number of times that the caller has captured its state for a checkpoint since the engine
    /// was opened; see [`Engine::value_slots`].
    capture_seq: u64,
    cleaning: Cleaning,
    spare: Spare,
    /// Which kind of checkpoint is being written into the spare file, if any. The spare file is
    /// preallocated to reserve space for the next checkpoint.
    spare_lent_to: Option<CheckpointOrigin>,
    forecast: Forecast,
    returns: space::Returns,
    /// See [`Engine::expect_relief`].
    relief_bytes: u64,
    /// The log is not purged beyond this index, although no checkpoint needs it.
    keeps_log_after: Option<u64>,
    reader: Reader,
    warming: Warming,
    reads: Reads,
    scrub: Scrub,
    /// The checkpoints being written, indexed by [`CheckpointOrigin`]: a local checkpoint, a peer's
    /// snapshot, and one part of a peer's snapshot.
    writers: [Option<CheckpointWriter>; 3],
    /// The ID of the last batch of values received with the peer's snapshot that is being
    /// installed.
    installed_upto: u64,
    /// Set if a `drop_snapshot_values` call was deferred because a file of an incoming snapshot was
    /// still being written. When no such write remains, the value batches up to this ID are
    /// dropped.
    drop_after: Option<u64>,
    attempts: u64,
    checkpoint_bytes: u64,
    /// Baseline for [`Engine::log_bytes_since_checkpoint`].
    log_bytes_at_checkpoint: LogBytes,
    /// For each checkpoint in progress, the log bytes that had been written when it began. Counted
    /// since the engine was opened, and indexed like `writers`.
    log_bytes_at_begin: [u64; 3],
    completions: Vec<Completion>,
    /// Events produced between two calls to `turn`, which the next call delivers.
    pending_events: Vec<Event>,
    gauge: SpaceGauge,
    halted: Option<EngineError>,
    /// Whether turns only serve reads.
    is_read_only: bool,
}

/// The components that [`crate::open`] builds an engine from.
pub(crate) struct Parts {
    pub(crate) meta: Meta,
    pub(crate) slots: SlotTable,
    pub(crate) first_slot: FirstSlot,
    pub(crate) log: Log,
    pub(crate) values: ValueLog,
    pub(crate) cleaning: Cleaning,
    pub(crate) retained: Retained,
    pub(crate) spare: Spare,
    /// The segments that recovery has kept in memory, by slot.
    pub(crate) copies: BTreeMap<u32, RegionWriter>,
    pub(crate) is_read_only: bool,
}

#[derive(Clone, Copy, Debug)]
struct LogBytes {
    /// Bytes of log that already followed the newest checkpoint at startup. Reset to 0 once a newer
    /// checkpoint is durable.
    before: u64,
    /// Log bytes written between opening the engine and the start of the newest checkpoint.
    consumed: u64,
}

impl<D: Disk> std::fmt::Debug for Engine<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl<D: Disk> Engine<D> {
    pub(crate) fn new(disk: Layered<D>, dir: String, parts: Parts) -> Engine<D> {
        let Parts {
            meta,
            mut slots,
            log,
            values,
            cleaning,
            retained,
            spare,
            copies,
            is_read_only,
            ..
        } = parts;
        let needs = space::needs(&log, &values, &retained);
        for slot in needs.writers.union(&needs.checkpoints) {
            // A read-only log can have a segment whose file is missing.
            if slots.exists(*slot) || !is_read_only {
                slots.take(*slot, 0);
            }
        }
        slots.free_unneeded(&needs, 0);
        let cache_bytes_max = log.options().cache_bytes_max;
        let reader = Reader::new(log.shared_frames(), cache_bytes_max, slots.pins());
        let mut warming = Warming::new(reader.shared_segments(), log.options(), log.open_segment());
        for (slot, copy) in copies {
            warming.adopt(slot, copy);
        }
        let seq = retained.newest().map_or(0, |newest| newest.durable_seq);
        let before = log.bytes_after(seq);
        let unverified = log.index().deferred_runs().map(|run| run.slot).collect();
        let scrub = Scrub::new(log.options().scrub_bytes_per_second, unverified);
        let gauge = SpaceGauge::new(meta.slot_bytes);
        Engine {
            disk,
            dir,
            meta,
            meta_updates: MetaUpdates::default(),
            log,
            slots,
            first_slot: parts.first_slot,
            retained,
            values,
            capture_seq: 0,
            cleaning,
            spare,
            spare_lent_to: None,
            forecast: Forecast::default(),
            returns: space::Returns::Forbidden,
            relief_bytes: 0,
            keeps_log_after: None,
            reader,
            warming,
            reads: Reads::default(),
            scrub,
            writers: [None, None, None],
            installed_upto: 0,
            drop_after: None,
            attempts: 0,
            checkpoint_bytes: 0,
            log_bytes_at_checkpoint: LogBytes { before, consumed: 0 },
            log_bytes_at_begin: [0; 3],
            completions: Vec::new(),
            pending_events: Vec::new(),
            gauge,
            halted: None,
            is_read_only,
        }
    }

    /// Returns the ranges of corrupt entries that have no repair yet, in log order.
    /// [`Event::Repaired`] reports when a repair is durable.
    pub fn faulty(&self) -> Vec<FaultyRange> {
        self.log.index().faulty()
    }

    /// Runs one event-loop iteration: handles disk completions, submits pending log and value
    /// writes, and advances each background job by one step. Appends the resulting events to
    /// `events`. `now_us` must be monotonic.
    ///
    /// Errors: fatal. Every later call returns the same error.
    pub fn turn(&mut self, now_us: u64, events: &mut Vec<Event>) -> Result<(), EngineError> {
        self.run_turn(now_us, events, true)
    }

    /// Like [`Engine::turn`], but advances the background jobs only if a completion, a deadline or
    /// the log's need for space makes one due.
    ///
    /// Requires: since the last turn, the caller has only appended entries and requested reads. It
    /// also calls [`Engine::turn`] regularly, which notices slower changes such as released pins.
    pub fn turn_foreground(
        &mut self,
        now_us: u64,
        events: &mut Vec<Event>,
    ) -> Result<(), EngineError> {
        self.run_turn(now_us, events, false)
    }

    fn run_turn(
        &mut self,
        now_us: u64,
        events: &mut Vec<Event>,
        runs_jobs: bool,
    ) -> Result<(), EngineError> {
        self.check()?;
        let before = events.len();
        events.append(&mut self.pending_events);
        self.disk.poll(&mut self.completions);
        let runs_jobs = runs_jobs || self.has_due_job(now_us);
        if let Err(fault) = self.handle_completions(now_us, events) {
            // An I/O operation failed. Discard the events of this call, so that writes that
            // completed in the same batch are not acknowledged.
            events.truncate(before);
            return Err(self.halt(fault.into()));
        }
        if self.is_read_only {
            self.advance_reads(events);
        } else if self.send(now_us, events, runs_jobs) {
            // Submit the new log frames to the device now. The next call to `turn` handles any
            // completions that this poll returns.
            self.disk.poll(&mut self.completions);
        }
        self.log.assert_invariants();
        Ok(())
    }

    /// Blocks until a disk operation completes, the waker is called or `timeout` expires. Returns
    /// immediately if `turn` has pending work.
    pub fn wait(&mut self, timeout: Option<Duration>) {
        if self.completions.is_empty() && self.pending_events.is_empty() && self.halted.is_none() {
            self.disk.wait(timeout);
        }
    }

    /// Submits queued operations to the device, like [`Engine::wait`], but does not block. The
    /// caller then waits for [`Engine::next_due_us`] or the disk's
    /// [signal](crate::disk::open::AnyDisk::completion_signal).
    pub fn poll(&mut self) {
        if self.halted.is_none() {
            self.disk.poll(&mut self.completions);
        }
    }

    /// Whether the engine can be moved to another thread now; see [`Disk::may_move`].
    pub fn may_move(&self) -> bool {
        self.disk.may_move()
    }

    /// Number of log writes (frames) that are submitted to the disk and not yet acknowledged.
    pub fn in_flight(&self) -> usize {
        self.log.in_flight()
    }

    /// See [`Log::frames_in_flight`].
    pub(crate) fn frames_in_flight(&self) -> usize {
        self.log.frames_in_flight()
    }

    /// Maximum size of an entry's payload.
    pub fn entry_bytes_max(&self) -> usize {
        self.log.entry_bytes_max()
    }

    /// Returns a handle that interrupts `wait` from any thread.
    pub fn waker(&self) -> Arc<dyn Wake> {
        self.disk.waker()
    }

    /// The next timer deadline, on the clock passed to `turn`. The caller must call `turn` by then.
    pub fn next_due_us(&self) -> Option<u64> {
        let has_work = !self.completions.is_empty() || !self.pending_events.is_empty();
        if has_work || self.is_meta_update_due() {
            return Some(0);
        }
        let has_ready_slot = self.slots.ready_for(Purpose::Entries).is_some();
        let dues = [self.log.next_due_us(has_ready_slot), self.cleaning.next_due_us()];
        Some(earliest(&dues).min(self.jobs_due_us())).filter(|due_us| *due_us < u64::MAX)
    }

    /// The earliest deadline of the background jobs that a turn advances.
    fn jobs_due_us(&self) -> u64 {
        earliest(&[
            self.slots.next_due_us().filter(|_| self.allows_new_slots()),
            self.spare.next_due_us().filter(|_| !self.is_freeing_space()),
            self.first_slot.next_due_us(),
            self.next_return_us(),
            self.scrub.next_due_us(),
            self.retained.next_due_us(),
            self.disk.next_due_us(),
        ])
    }

    fn has_due_job(&self, now_us: u64) -> bool {
        let is_job = |it: &Completion| !matches!(Owner::of(it.tag), Owner::Frame(_) | Owner::Tail);
        self.completions.iter().any(is_job)
            || self.log.has_sealed()
            || self.slots.ready_for(Purpose::Entries).is_none()
            || self.space_level() != SpaceLevel::Plenty
            || self.jobs_due_us() <= now_us
    }

    /// Records that the entries up to `index` are committed, for [`crate::Recovered::committed`].
    /// The next frame carries the index, and no write waits for it. A lower index is ignored.
    ///
    /// Requires: those entries are durable, and will never be replaced.
    pub fn set_committed(&mut self, index: u64, now_us: u64) {
        self.log.set_committed(index, now_us);
    }

    /// Announces a shutdown, so that [`Engine::is_idle`] holds as early as possible.
    pub fn prepare_close(&mut self) {
        self.log.prepare_close();
        self.meta_updates.prepare_close();
    }

    /// Returns true if the engine can shut down cleanly: every write is durable, and the log has
    /// recorded that fact on disk (or has no space to record it). After
    /// [`Engine::prepare_close`], `META` has recorded it too.
    pub fn is_idle(&self) -> bool {
        self.is_log_settled() && !self.awaits_meta()
    }

    fn is_log_settled(&self) -> bool {
        self.log.is_settled(self.slots.ready_for(Purpose::Entries).is_some())
    }

    /// Whether queued writes are waiting for a free log file on a full file system, for a
    /// descriptor or for missing files. The writes are unacknowledged and may wait forever, so a
    /// shutdown should not wait for them.
    pub fn is_stuck(&self) -> bool {
        let lacks_slot = self.log.waits_for_slot()
            && self.slots.is_starved()
            && self.slots.ready_for(self.log.purpose()).is_none();
        let health = self.health();
        lacks_slot || self.lacks_blocks() || health.is_missing_files || health.awaits_descriptor
    }

    /// Ends the current log segment early, for tests; see [`Log::end_segment`].
    #[cfg(feature = "simulated")]
    pub(crate) fn end_segment(&mut self) {
        self.log.end_segment();
    }

    /// Closes the engine. Writes that are not durable have an unknown outcome. For a clean
    /// shutdown, first call `turn` until `is_idle`.
    pub fn close(self) {
        drop(self);
    }

    /// Whether log file `slot` holds log that only a fallback to the older checkpoint would replay.
    /// One more checkpoint makes corruption there harmless for recovery.
    pub fn holds_fallback_log(&self, slot: u32) -> bool {
        let mut is_covered = (self.retained.infos().iter())
            .map(|info| self.log.sealed_upto(info.at.index).any(|it| it == slot));
        is_covered.next() == Some(true) && is_covered.next() != Some(true)
    }

    /// Returns the disk location of an entry's payload. Returns `None` before the entry is
    /// submitted to the disk, and after `forget_locations_upto` has covered it. For an entry after
    /// the newest checkpoint, the location is known by the time the entry is first read back.
    pub fn location(&self, index: u64) -> Option<Location> {
        self.log.location(index)
    }

    /// Discards the locations of entries up to `index`, which the caller has applied.
    pub fn forget_locations_upto(&mut self, index: u64) {
        self.log.forget_locations_upto(index);
    }

    /// Returns the position of the last durable entry, and the sequence number of the last frame
    /// that is durable in its slot.
    pub fn durable(&self) -> (Position, u64) {
        (self.log.durable(), self.log.durable_seq())
    }

    /// See [`Log::durable_index_kept`].
    pub(crate) fn durable_index_kept(&self) -> u64 {
        self.log.durable_index_kept()
    }

    /// The size of the entries that are queued, but not yet in a frame.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.log.queued_bytes()
    }

    /// Returns the position before the first stored entry.
    pub(crate) fn log_start(&self) -> Position {
        self.log.index().start()
    }

    /// Returns the log's positions and the engine's counters, for status output and metrics.
    pub fn status(&self) -> Status {
        let counters = self.log.counters();
        let slots_live = self.log.slots_in_use().count();
        let writing = self.writers.iter().flatten().map(CheckpointWriter::written_bytes);
        Status {
            backend: self.disk.backend(),
            direct: self.disk.is_direct(),
            log_start: self.log.index().start(),
            last: self.log.queued_last(),
            durable: self.log.durable(),
            durable_seq: self.log.durable_seq(),
            in_flight: self.log.in_flight(),
            queued_bytes: self.log.queued_bytes(),
            slots_live,
            slots_held: self.slots.held().count()
                + self.slots.retired_count()
                + self.values.segments_count(),
            slots_returned: self.slots.returned_count(),
            slots_values: self.values.segments_count(),
            slots_spared: self.cleaning.skipped_count(),
            value_bytes: self.values.frame_bytes(),
            values_moved: self.cleaning.moved().0,
            moved_bytes: self.cleaning.moved().1,
            values_read: self.reads.values_read(),
            slots_ready: self.slots.ready_count(),
            slots: self.slots.count(),
            log_bytes: slots_live as u64 * self.meta.slot_bytes,
            tail_bytes: self.log.recent().held_bytes(),
            cached_bytes: self.reader.cached_bytes(),
            segment_cache_bytes: self.warming.cached_bytes(),
            frames: counters.frames,
            entries: counters.entries,
            payload_bytes: counters.payload_bytes,
            frame_bytes: counters.frame_bytes,
            padding_bytes: counters.padding_bytes,
            writes: counters.writes,
            prewrite_bytes: self.slots.zeroed_bytes(),
            checkpoint_bytes: self.checkpoint_bytes + writing.sum::<u64>(),
            spare_bytes: self.spare.bytes(),
            checkpoint_in_progress: self.writers.iter().any(Option::is_some),
            scrub: self.scrub.status(),
            room: self.gauge.room(),
            faulty: self.log.index().unrepaired(self.log.durable_seq()),
        }
    }

    fn check(&self) -> Result<(), EngineError> {
        match &self.halted {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn halt(&mut self, error: EngineError) -> EngineError {
        self.halted.get_or_insert(error).clone()
    }

    fn handle_completions(&mut self, now_us: u64, events: &mut Vec<Event>) -> Result<(), Fault> {
        let mut completions = std::mem::take(&mut self.completions);
        let mut acknowledged = Acknowledged::default();
        for completion in completions.drain(..) {
            self.handle_completion(completion, now_us, &mut acknowledged, events)?;
        }
        self.completions = completions;
        events.append(&mut self.pending_events);
        self.report(acknowledged, events);
        Ok(())
    }

    fn handle_completion(
        &mut self,
        completion: Completion,
        now_us: u64,
        acknowledged: &mut Acknowledged,
        events: &mut Vec<Event>,
    ) -> Result<(), Fault> {
        let Completion { tag, result } = completion;
        match Owner::of(tag) {
            Owner::Frame(seq) => self.complete_write(Some(seq), result, now_us, acknowledged),
            Owner::Tail => self.complete_write(None, result, now_us, acknowledged),
            Owner::Slot => {
                self.slots.complete(now_us, result, self.log.is_disk_slow(), &mut self.disk)
            }
            Owner::ZeroFill => self.slots.complete_zero_fill(result),
            Owner::FirstSlot => self.first_slot.complete(now_us, result, &mut self.disk),
            Owner::Returning => self.complete_return(now_us, result),
            Owner::Meta => self.complete_meta_update(now_us, result),
            Owner::Removal => self.retained.complete(now_us, result),
            Owner::Cleanup => match self.disk.complete_cleanup(result)? {
                Some(awaited) => self.handle_completion(awaited, now_us, acknowledged, events),
                None => Ok(()),
            },
            Owner::Spare => self.spare.complete(now_us, result, &mut self.disk),
            Owner::Checkpoint(origin, _) => {
                let writer = self.writers[checkpoints::writer_of(origin)].as_mut();
                let writer = writer.expect("a writer outlasts its operations");
                if let Some(outcome) = writer.complete(result, &mut self.disk)? {
                    self.end_checkpoint(origin, outcome, events);
                }
                Ok(())
            }
            Owner::Read(number) => {
                let (reads, mut context) = self.reads_with_context();
                reads.complete(number, result, &mut context);
                Ok(())
            }
            Owner::Values => self.complete_value_write(result, events),
            Owner::Cleaner(slot) => {
                self.slots.end_read(slot);
                self.cleaning.complete_read(result);
                Ok(())
            }
            Owner::Scrub => {
                let (scrub, mut context) = self.scrub_with_context();
                scrub.complete(result, &mut context, events);
                Ok(())
            }
            Owner::Warming => {
                self.warming.complete(result, &mut self.slots);
                Ok(())
            }
            Owner::Blocking(_) => unreachable!("a blocking call takes its own completions"),
        }
    }

    /// Handles the completion of the log write that ends with frame `seq`, or of the tail file.
    fn complete_write(
        &mut self,
        seq: Option<u64>,
        result: io::Result<Done>,
        now_us: u64,
        acknowledged: &mut Acknowledged,
    ) -> Result<(), Fault> {
        if let Err(source) = result
            && !mutant::is(Mutant::WriteErrorIgnored)
        {
            let slot = self.log.slots_in_use().last().map_or_default(slot_path);
            let what = match seq {
                Some(seq) => format!("write frame {seq} to {slot}"),
                None => format!("write {TAIL_PATH}"),
            };
            return Err(Fault { what, source });
        }
        acknowledged.extend(self.log.complete(seq, now_us));
        Ok(())
    }

    fn report(&mut self, acknowledged: Acknowledged, events: &mut Vec<Event>) {
        if let Some(write) = acknowledged.write {
            events.push(Event::Durable { write });
        }
        if acknowledged.reset {
            events.push(Event::LogStart { log_start: self.log.index().start() });
        }
        if acknowledged.repaired {
            let faulty = self.log.index().unrepaired(self.log.durable_seq());
            events.push(Event::Repaired { faulty });
        }
        if acknowledged.slowest_us >= crate::log::pace::SLOW_WRITE_US {
            events.push(Event::SlowWrite { latency_us: acknowledged.slowest_us });
        }
    }

    /// Submits pending log writes and reads, and advances the background jobs if `runs_jobs`.
    /// Returns whether a write was submitted.
    fn send(&mut self, now_us: u64, events: &mut Vec<Event>, runs_jobs: bool) -> bool {
        if runs_jobs {
            // Purge the log entries that no retained checkpoint needs. More entries can be purged
            // after a checkpoint becomes durable or an old one loses its last reader.
            if self.purgeable_upto().is_some_and(|covered| self.log.maybe_purge_upto(covered)) {
                events.push(Event::LogStart { log_start: self.log.index().start() });
            }
            self.log.mark_checkpoint(self.newest_checkpoint_index());
            self.free_slots();
        }
        let has_sent =
            self.send_frames(now_us, events) | (runs_jobs && self.send_values(now_us, events));
        self.grow_first_slot(now_us);
        self.advance_reads(events);
        if runs_jobs {
            self.advance_jobs(now_us);
        }
        self.cleaning.observe(now_us, self.log.consumed_bytes());
        self.update_space_level(events);
        has_sent
    }

    fn advance_jobs(&mut self, now_us: u64) {
        self.retained.advance(now_us, &mut self.disk);
        self.disk.clean_up(now_us);
        let (scrub, mut context) = self.scrub_with_context();
        scrub.advance(now_us, &mut context);
        self.reserve_space(now_us);
        self.record_end(now_us);
        // This follows the writers, so that a writer that waits for the slot takes it first.
        if let Some(open) = self.log.open_segment().filter(|_| !self.log.is_disk_slow()) {
            self.slots.zero_fill(open.end, &mut self.disk);
        }
        self.warming.advance(&mut self.slots, &mut self.disk);
    }

    fn advance_reads(&mut self, events: &mut Vec<Event>) {
        let (reads, mut context) = self.reads_with_context();
        reads.advance(&mut context);
        events.append(&mut self.pending_events);
    }

    /// Splits the engine into its pending reads and the state that those reads need, so that both
    /// can be borrowed at once. The current or next call to `turn` delivers the read results.
    fn reads_with_context(&mut self) -> (&mut Reads, reads::Context<'_>) {
        let Engine { log, reader, slots, retained, disk, pending_events: events, reads, .. } = self;
        (reads, reads::Context { log, reader, slots, retained, disk, events })
    }

    fn scrub_with_context(&mut self) -> (&mut Scrub, scrub::Context<'_>) {
        let Engine { disk, meta, slots, retained, scrub, .. } = self;
        (scrub, scrub::Context { meta, slots, retained, disk })
    }

    fn send_frames(&mut self, now_us: u64, events: &mut Vec<Event>) -> bool {
        let mut has_sent = false;
        loop {
            self.log.hold_queue(self.awaits_first_slot());
            let mut acknowledged = Acknowledged::default();
            let ready_slot = self.slots.ready_for(self.log.purpose());
            let built =
                self.log.next_write(now_us, ready_slot, &mut acknowledged, &mut self.warming);
            self.report(acknowledged, events);
            let Some(built) = built else { return has_sent };
            self.submit_log_write(built);
            has_sent = true;
        }
    }

    fn submit_log_write(&mut self, write: LogWrite) {
        match write {
            LogWrite::Slot(built) => {
                self.submit_frame(Class::Commit, Owner::Frame(built.seq), built);
            }
            LogWrite::Tail(TailWrite { file, offset, record }) => {
                let (buf, sync) = (WriteBuf::Frame(record), WriteSync::Durable);
                self.disk.submit(
                    Class::Commit,
                    Owner::Tail.tag(),
                    Op::Write { file, offset, buf, sync },
                );
            }
        }
    }

    /// Submits a durable write to a log segment or a value segment.
    fn submit_frame(&mut self, class: Class, owner: Owner, built: BuiltFrame) {
        let BuiltFrame { slot, offset, frame, opens, .. } = built;
        if let Some(salt) = opens {
            self.slots.take(slot, salt);
        }
        assert!(
            slot > 0 || offset + frame.as_slice().len() as u64 <= self.first_slot.writable_end()
        );
        self.slots.record_write(frame.as_slice().len());
        let (file, buf) = (self.slots.file(slot), WriteBuf::Frame(frame));
        let op = Op::Write { file, offset, buf, sync: WriteSync::Durable };
        self.disk.submit(class, owner.tag(), op);
    }
}

/// Returns the earliest of the deadlines, or `u64::MAX` if there is none.
fn earliest(dues_us: &[Option<u64>]) -> u64 {
    dues_us.iter().fold(u64::MAX, |earliest, due_us| earliest.min(due_us.unwrap_or(u64::MAX)))
}
