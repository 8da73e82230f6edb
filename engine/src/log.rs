//! The log writer. It tracks queued, in-flight and durable writes, and builds frames, but does no
//! I/O.
//!
//! Frame sequence numbers satisfy `watermark_seq <= durable_seq <= built_seq`. A frame is built and
//! submitted in one step. The durability watermark in a frame covers only completed frames, never
//! frames in flight.
//!
//! Invariants:
//! - Frames are acknowledged in order: a frame that completes early waits for all older ones.
//! - A segment is opened only when no frame is in flight, so its header is a watermark for all
//!   earlier frames.
//! - After a restart the log continues in its newest segment. If recovery truncated anything, the
//!   first frame opens a new segment instead.
//! - A slot is released only when the header of the newest segment is durable, and no live
//!   entry is stored in or before the slot.
//! - A [`Run`] is written in one frame.
//! - A block of a log frame is never rewritten during the lifetime of its segment.
//! - The open frame is the frame after `built_seq`. It only appends, and all earlier frames are
//!   durable.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};

use self::building::Joined;
use self::pace::Pace;
use self::queue::{Queued, Replacements};
use self::tail::TailWriter;
use crate::damage::Damage;
use crate::format::{BLOCK_BYTES, TERM_UNKNOWN};
use crate::latencies::Latencies;
use crate::log::index::LogIndex;
use crate::log::locations::EntryLocations;
use crate::log::recovery::RecoveredLog;
use crate::mutant::{self, Mutant};
use crate::options::Options;
use crate::random::Random;
use crate::segment::frame::{LogTag, Staged};
use crate::segment::header::Segment;
use crate::segment::kind::SegmentKind;
use crate::segment::recent::{RecentFrames, SharedFrames};
use crate::segment::row::record_bytes;
use crate::segment::run::Run;
use crate::segment::scan::{FrameRun, Scan};
use crate::segment::slots::Purpose;
use crate::segment::writer::SegmentWriter;
use crate::types::{Append, Entry, HardState, Location, Position};

pub(crate) mod building;
pub(crate) mod holes;
pub(crate) mod index;
pub(crate) mod locations;
mod marks;
pub(crate) mod pace;
pub(crate) mod queue;
pub(crate) mod recovery;
mod release;
pub(crate) mod tail;

/// What a write makes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    /// The frames up to this one, in their slot.
    Slot { seq: u64 },
    /// A version of the tail file. `open_last` is the last entry, if it is a version of the open
    /// frame.
    Tail { open_last: Option<u64> },
}

#[derive(Debug)]
struct InFlight {
    target: Target,
    submitted_us: u64,
    is_done: bool,
    /// The number of the caller's last write ([`Append::write`]) in this frame. That write becomes
    /// durable when the frame does.
    write: Option<u64>,
    /// Whether this disk write resets the log to a snapshot's position.
    resets: bool,
    /// Whether this disk write contains a replacement copy of a corrupt entry.
    repairs: bool,
}

/// The changes that have just become durable.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Acknowledged {
    /// All writes up to this number are durable.
    pub(crate) write: Option<u64>,
    /// Whether a reset of the log to a snapshot's position became durable.
    pub(crate) reset: bool,
    /// Whether a replacement copy of a corrupt entry became durable.
    pub(crate) repaired: bool,
    /// The highest latency among the completed disk writes, from submission to completion, in
    /// microseconds.
    pub(crate) slowest_us: u64,
}

impl Acknowledged {
    /// Merges the later acknowledgement `more` into this one.
    pub(crate) fn extend(&mut self, more: Acknowledged) {
        self.write = more.write.or(self.write);
        self.reset |= more.reset;
        self.repaired |= more.repaired;
        self.slowest_us = self.slowest_us.max(more.slowest_us);
    }
}

/// Log write counters since startup.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct LogCounters {
    pub(crate) frames: u64,
    pub(crate) entries: u64,
    pub(crate) payload_bytes: u64,
    pub(crate) frame_bytes: u64,
    pub(crate) padding_bytes: u64,
    /// Latency of log writes, from submission to completion.
    pub(crate) writes: Latencies,
}

/// The write side of the log.
pub(crate) struct Log {
    options: Options,
    random: Random,
    writer: SegmentWriter,

    queue: VecDeque<Queued>,
    /// The number of [essential](Queued::is_essential) items in `queue`.
    queued_essential: usize,
    queued_bytes: usize,
    queued_start: Position,
    queued_last: Position,
    queued_hard_state: HardState,
    /// The records for the next disk write, while it is being built. This is a field so that the
    /// allocation is reused.
    staged: Vec<Staged>,

    index: LogIndex,
    recent: SharedFrames,
    tail: Option<TailWriter>,
    joined: Option<Joined>,
    /// False while the log is closing, or is about to leave its segment.
    keeps_frames_open: bool,
    /// The last entry in the newest durable version of the open frame.
    durable_open_last: Option<u64>,
    /// Whether the queue must wait, because its space is not allocated yet.
    is_held: bool,
    locations: EntryLocations,
    replacements: Replacements,
    hard_state: HardState,
    durable_seq: u64,
    /// The highest durability watermark written so far. A watermark is a sequence number, stored in
    /// a frame or segment header, up to which all frames are known to be durable.
    watermark_seq: u64,
    /// The sequence number of the newest frame in a slot that changed the log or the hard state.
    data_seq: u64,
    /// The caller's commit index.
    committed: u64,
    /// When `committed` last rose.
    committed_at_us: u64,
    /// The highest index in a commit mark so far.
    marked_committed: u64,
    in_flight: VecDeque<InFlight>,
    idle_since_us: u64,
    pace: Pace,

    /// The finished (sealed) segments that contain records, oldest first.
    chain: VecDeque<Segment>,
    /// The log files (slots) of finished segments that contain no records. These files are released
    /// once the next segment is durable.
    retired: Vec<u32>,
    /// Segments that were closed to further writes since the last call to [`Log::take_sealed`].
    sealed: Vec<Segment>,
    /// The number of the newest segment.
    number: u64,
    /// Log file bytes used up since startup, including the unused remainder of finished segments.
    consumed_bytes: u64,
    counters: LogCounters,
}

impl Log {
    pub(crate) fn new(log_id: u128, options: Options, recovered: RecoveredLog) -> Log {
        let RecoveredLog { hard_state, index, mut chain, last_seq, prev, number, epoch, .. } =
            recovered;
        let RecoveredLog { watermark_seq, data_seq, committed, is_resumable, .. } = recovered;
        // If recovery reset the log to an installed snapshot, the log itself does not record that
        // yet. In that case, queue a write of the current hard state, so that a new segment header
        // soon records the reset.
        let reset = recovered.was_reset.then_some(Queued::HardState(hard_state));
        let recent = Arc::new(RwLock::new(RecentFrames::new(options.tail_bytes_max)));
        let open = chain.pop_back_if(|_| is_resumable);
        let (kind, shared) = (SegmentKind::Log, Arc::clone(&recent));
        let writer = SegmentWriter::new(kind, log_id, options.slot_bytes, epoch + 1, shared);
        let writer = writer.resume(last_seq, prev, open.as_ref());
        if let Some(frame) = &recovered.restored {
            recent.write().push_written(frame.header, &frame.block, 0);
        }
        let sealed = chain.iter().copied().collect();
        let retired = match chain.back() {
            Some(newest) if writer.segment().is_none() && !newest.has_records => {
                let slot = newest.slot;
                chain.pop_back();
                vec![slot]
            }
            _ => Vec::new(),
        };
        Log {
            random: Random::new(options.seed),
            writer,
            queued_essential: usize::from(reset.is_some()),
            queue: reset.into_iter().collect(),
            queued_bytes: 0,
            queued_start: index.start(),
            queued_last: index.last(),
            queued_hard_state: hard_state,
            staged: Vec::new(),
            recent,
            tail: None,
            joined: None,
            keeps_frames_open: true,
            durable_open_last: None,
            is_held: false,
            locations: recovered.locations,
            replacements: Replacements::default(),
            hard_state,
            durable_seq: last_seq,
            watermark_seq,
            data_seq,
            committed,
            marked_committed: committed,
            in_flight: VecDeque::new(),
            committed_at_us: 0,
            idle_since_us: 0,
            pace: Pace::default(),
            chain,
            retired,
            sealed,
            number,
            consumed_bytes: 0,
            counters: LogCounters::default(),
            index,
            options,
        }
    }

    // Accessors.

    pub(crate) fn index(&self) -> &LogIndex {
        &self.index
    }

    /// See [`LogIndex::index_deferred`].
    pub(crate) fn index_deferred(&mut self, run: &FrameRun, scan: &Scan) -> Vec<Damage> {
        self.index.index_deferred(run, scan)
    }

    /// See [`LogIndex::split_deferred`].
    pub(crate) fn split_deferred(&mut self, run: &FrameRun, halves: (FrameRun, FrameRun)) {
        self.index.split_deferred(run, halves);
    }

    pub(crate) fn recent(&self) -> RwLockReadGuard<'_, RecentFrames> {
        self.recent.read()
    }

    pub(crate) fn shared_frames(&self) -> SharedFrames {
        Arc::clone(&self.recent)
    }

    /// Returns the disk location of an entry's payload. The location is known once the entry is
    /// submitted to the disk, and is forgotten when the caller reports the entry as applied.
    pub(crate) fn location(&self, index: u64) -> Option<Location> {
        self.locations.find(index)
    }

    pub(crate) fn forget_locations_upto(&mut self, index: u64) {
        self.locations.forget_upto(index);
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn tag(&self) -> LogTag {
        self.writer.tag()
    }

    pub(crate) fn counters(&self) -> LogCounters {
        self.counters
    }

    /// Returns the last durable entry that has not been replaced. This is looked up rather than
    /// cached, because later writes may replace durable entries.
    pub(crate) fn durable(&self) -> Position {
        let Some(open_last) = self.durable_open_last else {
            return self.index.last_upto_frame(self.durable_seq);
        };
        let last = self.index.last_upto_frame(self.durable_seq + 1).index;
        let index = last.min(open_last).max(self.index.start().index);
        Position { index, term: self.index.term_at(index).expect("the entry is in the log") }
    }

    /// Returns the index of the last durable entry that no queued entry or truncation removes.
    pub(crate) fn durable_index_kept(&self) -> u64 {
        let kept = self.replacements.first_replaced().map_or(u64::MAX, |index| index - 1);
        self.durable().index.min(kept)
    }

    /// Returns the sequence number up to which all frames are durable in their slots.
    pub(crate) fn durable_seq(&self) -> u64 {
        self.durable_seq
    }

    /// Returns the sequence number of the newest frame in a slot that changed the log or the hard
    /// state.
    pub(crate) fn data_seq(&self) -> u64 {
        self.data_seq
    }

    /// Returns the last entry of the log, including queued entries.
    pub(crate) fn queued_last(&self) -> Position {
        self.queued_last
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.options.entry_bytes_max()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the number of writes in flight, without one that has only marks or a NOTE.
    pub(crate) fn frames_in_flight(&self) -> usize {
        let has_frame = |write: &&InFlight| write.target != Target::Tail { open_last: None };
        self.in_flight.iter().filter(has_frame).count()
    }

    pub(crate) fn consumed_bytes(&self) -> u64 {
        self.consumed_bytes
    }

    /// Returns a new random salt, the value that distinguishes a file's current data from stale
    /// data. Checkpoints share this generator with log segments.
    pub(crate) fn next_salt(&mut self) -> u64 {
        self.random.nonzero()
    }

    /// Returns the numbers of the slot files that the log still needs.
    pub(crate) fn slots_in_use(&self) -> impl Iterator<Item = u32> {
        let sealed = self.chain.iter().map(|segment| segment.slot);
        let open = self.writer.segment().map(|segment| segment.slot);
        sealed.chain(self.retired.iter().copied()).chain(open)
    }

    /// Whether [`Log::take_sealed`] would return a segment.
    pub(crate) fn has_sealed(&self) -> bool {
        !self.sealed.is_empty()
    }

    /// Returns the segments that were closed to further writes since the last call.
    pub(crate) fn take_sealed(&mut self) -> Vec<Segment> {
        std::mem::take(&mut self.sealed)
    }

    /// Returns the log files (slots) of the finished segments whose live entries are all at or
    /// before `index`.
    pub(crate) fn sealed_upto(&self, index: u64) -> impl Iterator<Item = u32> {
        let is_upto =
            move |segment: &&Segment| self.index.last_upto_frame(segment.last_seq).index <= index;
        self.chain.iter().take_while(is_upto).map(|segment| segment.slot)
    }

    /// Returns the total size of the segments that contain writes with a sequence number above
    /// `seq`.
    pub(crate) fn bytes_after(&self, seq: u64) -> u64 {
        let sealed = self.chain.iter().filter(|segment| segment.last_seq > seq).count() as u64;
        let open = self.writer.segment().filter(|open| open.last_seq > seq);
        sealed * self.options.slot_bytes + open.map_or(0, |open| open.end)
    }

    /// Returns whether the frames in the log's segments take at least `bytes`.
    pub(crate) fn holds(&self, bytes: u64) -> bool {
        let segments = self.writer.segment().into_iter().chain(self.chain.iter().rev());
        let mut held = 0;
        segments.into_iter().any(|segment| {
            held += segment.end;
            held >= bytes
        })
    }

    /// Returns about how many bytes of segments hold the entries after `index`.
    pub(crate) fn bytes_after_entry(&self, index: u64) -> u64 {
        let Some(extent) = self.index.extent_after(index) else { return 0 };
        self.bytes_after(extent.seq.saturating_sub(1)).saturating_sub(extent.offset())
    }

    /// Returns true if the log has no work left. That requires two things:
    /// - No write is queued or in flight.
    /// - The log has recorded on disk that all its data is durable, and the commit index, or has no
    ///   space left to do so.
    pub(crate) fn is_settled(&self, has_ready_slot: bool) -> bool {
        let waits_for_note = self.needs_note() && self.can_note(has_ready_slot);
        let is_recorded =
            !waits_for_note && !self.must_close_frame() && self.marks_due_us().is_none();
        self.queue.is_empty() && self.in_flight.is_empty() && is_recorded
    }

    /// Returns whether the most recent write was slow.
    pub(crate) fn is_disk_slow(&self) -> bool {
        self.pace.is_slow()
    }

    /// Announces that no further writes are expected, so that the open frame goes to its slot and
    /// the last NOTE frame is not delayed.
    pub(crate) fn prepare_close(&mut self) {
        self.pace.prepare_close();
        self.keeps_frames_open = false;
    }

    /// Makes the queued writes wait, or lets them continue. Marks and NOTE frames do not wait.
    pub(crate) fn hold_queue(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Returns true if the queued writes are waiting only for a free log file, because the next
    /// write must start a new segment.
    pub(crate) fn waits_for_slot(&self) -> bool {
        let needed = self.first_frame_bytes() + BLOCK_BYTES;
        self.in_flight.is_empty() && !self.queue.is_empty() && !self.has_room(needed)
    }

    /// Whether a truncation could be written now, in the open segment or in a `ready_slot`.
    pub(crate) fn can_truncate(&self, last: u64, has_ready_slot: bool) -> bool {
        last >= self.index.last().index || has_ready_slot || self.has_room(2 * BLOCK_BYTES)
    }

    /// Returns whether the next frame must open a segment.
    pub(crate) fn needs_segment(&self) -> bool {
        !self.has_room(BLOCK_BYTES) || self.waits_for_slot()
    }

    /// Returns what the log needs its next file for. This decides whether the log may take one of
    /// the reserved files, which are kept for essential items. The queue is written in
    /// order, so entries queued ahead of such an item may use a reserved file too.
    pub(crate) fn purpose(&self) -> Purpose {
        if self.queued_essential > 0 { Purpose::Essential } else { Purpose::Entries }
    }

    /// Returns the segment that the log is writing, if any.
    pub(crate) fn open_segment(&self) -> Option<&Segment> {
        self.writer.segment()
    }

    /// Returns the free bytes in the open segment, after the open frame.
    pub(crate) fn open_bytes_left(&self) -> u64 {
        self.writer.bytes_left() - self.open_frame_bytes()
    }

    /// Returns the space that the open frame will take in its segment, or 0 if none is open.
    pub(crate) fn open_frame_bytes(&self) -> u64 {
        self.joined.as_ref().map_or(0, |_| BLOCK_BYTES as u64)
    }

    fn can_note(&self, has_ready_slot: bool) -> bool {
        has_ready_slot || self.has_room(BLOCK_BYTES)
    }

    // Appends and completions.

    /// Queues a write.
    ///
    /// Requires:
    /// - The entries are consecutive and within the size limit, and extend the log or replace a
    ///   suffix after the log start.
    /// - Each repair is for a corrupt entry, has that entry's term, and is not replaced by a queued
    ///   item.
    pub(crate) fn append(&mut self, append: Append) {
        let Append { write, hard_state, reset, repairs, entries } = append;
        if let Some(hard_state) = hard_state
            && hard_state != self.queued_hard_state
        {
            self.queued_hard_state = hard_state;
            self.queued_essential += 1;
            self.queue.push_back(Queued::HardState(hard_state));
        }
        if let Some(at) = reset {
            self.queued_start = at;
            self.queued_last = at;
            self.locations.truncate_from(at.index + 1);
            self.replacements.queue_replacing(0);
            self.queued_essential += 1;
            self.queue.push_back(Queued::Reset(at));
        }
        for entry in repairs {
            self.append_repair(entry);
        }
        for entry in entries {
            self.append_entry(entry);
        }
        self.queue.push_back(Queued::End(write));
    }

    /// Queues the write with the number `write`, which appends `runs`.
    ///
    /// Requires: each run continues the log, and fits the largest frame.
    pub(crate) fn append_runs(&mut self, write: u64, runs: Vec<Run>) {
        for run in runs {
            assert!(run.first().index == self.queued_last.index + 1);
            assert!(self.options.fits_frame(run.count(), run.body_bytes()));
            self.replacements.queue();
            self.queued_last = run.last();
            self.queued_bytes += run.body_bytes();
            self.queue.push_back(Queued::Run(run));
        }
        self.queue.push_back(Queued::End(write));
    }

    /// Queues the write with the number `write`, which removes the entries after `at`. Entries that
    /// are still queued are dropped unwritten, so they need no space.
    ///
    /// Requires: `at` is the log start or a later entry, and is not the last entry. No queued entry
    /// replaces another.
    pub(crate) fn truncate(&mut self, write: u64, at: Position) {
        assert!((self.queued_start.index..self.queued_last.index).contains(&at.index));
        let written_last = self.unqueue_after(at.index);
        self.queued_last = at;
        if written_last > at.index {
            self.locations.truncate_from(at.index + 1);
            self.replacements.queue_replacing(at.index + 1);
            self.queued_essential += 1;
            self.queue.push_back(Queued::Truncate(at));
        }
        self.queue.push_back(Queued::End(write));
    }

    /// Drops the queued entries after `last`, and returns the index of the last remaining entry.
    fn unqueue_after(&mut self, last: u64) -> u64 {
        let mut remaining = self.queued_last.index;
        self.queue.retain_mut(|queued| match queued {
            Queued::Entry(entry) if entry.index > last => {
                self.queued_bytes -= record_bytes(entry.payload.len());
                self.replacements.unqueue();
                remaining -= 1;
                false
            }
            Queued::Run(run) if run.first().index > last => {
                self.queued_bytes -= run.body_bytes();
                self.replacements.unqueue();
                remaining -= run.count() as u64;
                false
            }
            Queued::Run(run) if run.last().index > last => {
                remaining -= run.last().index - last;
                self.queued_bytes -= run.body_bytes();
                run.truncate_after(last);
                self.queued_bytes += run.body_bytes();
                true
            }
            Queued::HardState(_)
            | Queued::Reset(_)
            | Queued::Truncate(_)
            | Queued::Entry(_)
            | Queued::Run(_)
            | Queued::Repair(_)
            | Queued::End(_) => true,
        });
        remaining
    }

    /// Queues a write of the unchanged hard state if no segment is open. It may use a reserved
    /// slot.
    pub(crate) fn ensure_open_segment(&mut self) {
        if self.writer.segment().is_none() && self.queued_essential == 0 {
            self.queued_essential += 1;
            self.queue.push_back(Queued::HardState(self.queued_hard_state));
        }
    }

    fn append_entry(&mut self, entry: Entry) {
        let Entry { index, term, ref payload, .. } = entry;
        assert!(index <= self.queued_last.index + 1, "entry {index} leaves a gap");
        assert!(index > self.queued_start.index, "entry {index} is before the log's start");
        assert!(payload.len() <= self.options.entry_bytes_max(), "entry {index} is too large");
        assert!(term != TERM_UNKNOWN, "entry {index} has no term");
        if index <= self.queued_last.index {
            self.replacements.queue_replacing(index);
        } else {
            self.replacements.queue();
        }
        self.queued_last = Position { index, term };
        self.locations.truncate_from(index);
        self.queued_bytes += record_bytes(payload.len());
        self.queue.push_back(Queued::Entry(entry));
    }

    fn append_repair(&mut self, entry: Entry) {
        let Entry { index, term, ref payload, .. } = entry;
        let known = self.index.term_at(index);
        assert!(self.index.is_faulty(index), "entry {index} is not faulty");
        assert!(!self.replacements.will_replace(index), "entry {index} is being replaced");
        assert!(
            known == Some(term) || known == Some(TERM_UNKNOWN),
            "entry {index} has term {known:?}"
        );
        assert!(term != TERM_UNKNOWN, "entry {index} has no term");
        assert!(payload.len() <= self.options.entry_bytes_max(), "entry {index} is too large");
        self.queued_bytes += record_bytes(payload.len());
        self.queue.push_back(Queued::Repair(entry));
    }

    pub(crate) fn set_committed(&mut self, index: u64, now_us: u64) {
        if index > self.committed {
            (self.committed, self.committed_at_us) = (index, now_us);
        }
    }

    /// Advances the log start to `start`, provided that the log is durable up to there. The caller
    /// must not need the entries up to `start`. Returns whether the log start changed.
    ///
    /// A log that keeps marks also follows a checkpoint beyond its end, as far as it can. That
    /// frees the space for the reset to this checkpoint.
    pub(crate) fn maybe_purge_upto(&mut self, start: Position) -> bool {
        let start = if self.options.keeps_marks { start.min(self.durable()) } else { start };
        let advances =
            start.index > self.index.start().index && start.index <= self.durable().index;
        if advances {
            self.index.purge_upto(start);
            self.queued_start = self.queued_start.max(start);
        }
        advances
    }

    /// Handles the completion of the write that ends with frame `seq`, or else of the tail file.
    /// Writes are acknowledged in order.
    pub(crate) fn complete(&mut self, seq: Option<u64>, now_us: u64) -> Acknowledged {
        let is_completed = |write: &InFlight| match write.target {
            Target::Slot { seq: last } => seq == Some(last),
            Target::Tail { .. } => seq.is_none(),
        };
        let mut acknowledged = Acknowledged::default();
        if let Some(at) = self.in_flight.iter().position(is_completed) {
            let took_us = now_us.saturating_sub(self.in_flight[at].submitted_us);
            acknowledged.slowest_us = took_us;
            self.pace.record(took_us);
            self.counters.writes.record(took_us);
            let first = if mutant::is(Mutant::AckOutOfOrder) { 0 } else { at };
            self.in_flight.range_mut(first..=at).for_each(|write| write.is_done = true);
        } else {
            assert!(acknowledges_early(), "a write completes once");
        }
        while let Some(frame) = self.in_flight.pop_front_if(|write| write.is_done) {
            match frame.target {
                Target::Slot { seq } => (self.durable_seq, self.durable_open_last) = (seq, None),
                Target::Tail { open_last } => {
                    self.durable_open_last = open_last.or(self.durable_open_last);
                    self.tail.as_mut().expect("the log has written its tail").complete(now_us);
                }
            }
            acknowledged.write = frame.write.or(acknowledged.write);
            acknowledged.reset |= frame.resets;
            acknowledged.repaired |= frame.repairs;
        }
        if self.in_flight.is_empty() {
            self.idle_since_us = now_us;
        }
        self.recent.write().trim(self.durable_seq);
        acknowledged
    }

    /// Asserts the log's invariants:
    /// - A frame is recorded as durable only after it has become durable.
    /// - Every in-flight frame is tracked.
    /// - The log start is at or before the last entry.
    pub(crate) fn assert_invariants(&self) {
        let built_seq = self.writer.last_seq();
        assert!(self.watermark_seq <= self.durable_seq);
        let is_newest = |write: &InFlight| write.target == Target::Slot { seq: built_seq };
        assert!(self.durable_seq == built_seq || self.in_flight.iter().any(is_newest));
        assert!(self.index.start().index <= self.index.last().index);
    }
}

/// Returns true if mutation testing has enabled a deliberate bug that acknowledges writes before
/// they complete.
fn acknowledges_early() -> bool {
    mutant::is(Mutant::AckInFlight) || mutant::is(Mutant::AckOutOfOrder)
}
