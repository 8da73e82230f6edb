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
//! - An [`AtomicBatch`] is written in one frame.
//! - A block of a log frame is never rewritten during the lifetime of its segment.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};

use self::pace::Pace;
use self::queue::{AtomicBatch, Fate, Queued, Replacements};
use crate::damage::Damage;
use crate::format::{
    BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_COUNT_MAX, SEGMENT_HEADER_BYTES, TERM_UNKNOWN,
};
use crate::latencies::Latencies;
use crate::log::index::LogIndex;
use crate::log::locations::EntryLocations;
use crate::log::recovery::RecoveredLog;
use crate::mutant::{self, Mutant};
use crate::options::Options;
use crate::random::Random;
use crate::segment::commit_mark;
use crate::segment::frame::{FrameExtent, LogTag, Staged, padded_frame_bytes, record_bytes};
use crate::segment::header::{Segment, ValidEnd};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::recent::{RecentFrames, SharedFrames};
use crate::segment::scan::{FrameRun, Scan};
use crate::segment::slots::Purpose;
use crate::segment::writer::{
    BuiltFrame, CarriedState, FrameCache, FrameContent, SegmentWriter, body_bytes,
    payload_locations,
};
use crate::types::{Append, Entry, HardState, Location, Position};

pub(crate) mod holes;
pub(crate) mod index;
pub(crate) mod locations;
pub(crate) mod pace;
pub(crate) mod queue;
pub(crate) mod recovery;

#[derive(Debug)]
struct InFlight {
    seq: u64,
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
    tail: SharedFrames,
    locations: EntryLocations,
    replacements: Replacements,
    hard_state: HardState,
    durable_seq: u64,
    /// The highest durability watermark written so far. A watermark is a sequence number, stored in
    /// a frame or segment header, up to which all frames are known to be durable.
    watermark_seq: u64,
    /// The sequence number of the newest frame that changed the log, its start or the hard state.
    data_seq: u64,
    /// The caller's commit index.
    committed: u64,
    /// When `committed` last rose.
    committed_at_us: u64,
    /// The highest index in a commit mark so far.
    marked_committed: u64,
    /// Whether each change of the log start is written at once, in a start mark.
    marks_start: bool,
    /// The newest log start that a start mark or a segment header records.
    marked_start: u64,
    /// The sequence number of the frame that makes `marked_start` durable.
    marked_start_seq: u64,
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
        let RecoveredLog { watermark_seq, data_seq, committed, salt, .. } = recovered;
        // If recovery reset the log to an installed snapshot, the log itself does not record that
        // yet. In that case, queue a write of the current hard state, so that a new segment header
        // soon records the reset.
        let reset = recovered.was_reset.then_some(Queued::HardState(hard_state));
        let tail = Arc::new(RwLock::new(RecentFrames::new(options.tail_bytes_max)));
        let open = salt
            .map(|salt| (chain.pop_back().expect("the log continues in its newest segment"), salt));
        let (kind, shared) = (SegmentKind::Log, Arc::clone(&tail));
        let writer = SegmentWriter::new(kind, log_id, options.slot_bytes, epoch + 1, shared);
        let writer = writer.resume(last_seq, prev, open);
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
            tail,
            locations: recovered.locations,
            replacements: Replacements::default(),
            hard_state,
            durable_seq: last_seq,
            watermark_seq,
            data_seq,
            committed,
            marked_committed: committed,
            marks_start: false,
            marked_start: recovered.recorded_start,
            marked_start_seq: last_seq,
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
        self.tail.read()
    }

    pub(crate) fn shared_frames(&self) -> SharedFrames {
        Arc::clone(&self.tail)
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
        self.index.last_upto_frame(self.durable_seq)
    }

    /// Returns the index of the last durable entry that no queued entry or truncation removes.
    pub(crate) fn durable_index_kept(&self) -> u64 {
        let kept = self.replacements.first_replaced().map_or(u64::MAX, |index| index - 1);
        self.durable().index.min(kept)
    }

    pub(crate) fn durable_seq(&self) -> u64 {
        self.durable_seq
    }

    /// Returns the sequence number of the newest frame that changed the log, its start or the hard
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
        let segments = self.writer.segment().into_iter().chain(self.chain.iter().rev().copied());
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
        self.queue.is_empty() && self.in_flight.is_empty() && !waits_for_note
    }

    /// Returns whether the most recent write was slow.
    pub(crate) fn is_disk_slow(&self) -> bool {
        self.pace.is_slow()
    }

    /// Announces that no further writes are expected, so that the last NOTE frame is not delayed.
    pub(crate) fn prepare_close(&mut self) {
        self.pace.prepare_close();
    }

    /// Returns true if the queued writes are waiting only for a free log file, because the next
    /// write must start a new segment.
    pub(crate) fn waits_for_slot(&self) -> bool {
        let needed = self.first_frame_bytes() + BLOCK_BYTES;
        self.in_flight.is_empty() && !self.queue.is_empty() && !self.has_room(needed)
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
    pub(crate) fn open_segment(&self) -> Option<Segment> {
        self.writer.segment()
    }

    /// Returns the free bytes in the open segment.
    pub(crate) fn open_bytes_left(&self) -> u64 {
        self.writer.bytes_left()
    }

    fn can_note(&self, has_ready_slot: bool) -> bool {
        has_ready_slot || self.has_room(BLOCK_BYTES)
    }

    // Appends and completions.

    /// Queues a write.
    ///
    /// Requires:
    /// - The `batches` are ascending ranges of the entries, and each fits the largest frame.
    /// - The entries are consecutive and within the size limit, and extend the log or replace a
    ///   suffix after the log start.
    /// - Each repair is for a corrupt entry, has that entry's term, and is not replaced by a queued
    ///   item.
    pub(crate) fn append(&mut self, append: Append, batches: &[AtomicBatch]) {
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
        let mut batches = batches.iter().peekable();
        for entry in entries {
            if let Some(batch) = batches.next_if(|batch| batch.first == entry.index) {
                assert!(self.options.fits_frame(batch.count, batch.bytes));
                self.queue.push_back(Queued::Batch(*batch));
            }
            self.append_entry(entry);
        }
        assert!(batches.next().is_none());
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
            Queued::Batch(batch) => batch.keep_upto(last),
            Queued::HardState(_)
            | Queued::Reset(_)
            | Queued::Truncate(_)
            | Queued::Entry(_)
            | Queued::Repair(_)
            | Queued::End(_) => true,
        });
        remaining
    }

    /// Makes the log record each change of its start at once, and not only in the next segment
    /// header.
    pub(crate) fn mark_start(&mut self) {
        self.marks_start = true;
    }

    /// Returns whether a start mark is still to be written.
    pub(crate) fn lacks_start_mark(&self) -> bool {
        self.marks_start && self.marked_start < self.index.start().index
    }

    /// Returns whether the newest start mark is still in flight.
    pub(crate) fn is_marking_start(&self) -> bool {
        self.marked_start_seq > self.durable_seq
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

    /// Advances the log start to `start`, provided that the log is durable up to there. The entries
    /// up to `start` must be in checkpoints. Returns whether the log start changed.
    ///
    /// A log that marks its start also follows a checkpoint beyond its end, as far as it can. That
    /// frees the space for the reset to this checkpoint.
    pub(crate) fn maybe_purge_upto(&mut self, start: Position) -> bool {
        let start = if self.marks_start { start.min(self.durable()) } else { start };
        let advances =
            start.index > self.index.start().index && start.index <= self.durable().index;
        if advances {
            self.index.purge_upto(start);
            self.queued_start = self.queued_start.max(start);
        }
        advances
    }

    /// Handles the write completion of frame `seq`. Frames are acknowledged in order.
    pub(crate) fn complete(&mut self, seq: u64, now_us: u64) -> Acknowledged {
        let frame = self.in_flight.iter_mut().find(|frame| frame.seq == seq);
        let mut acknowledged = Acknowledged::default();
        match frame {
            Some(frame) => {
                frame.is_done = true;
                let took_us = now_us.saturating_sub(frame.submitted_us);
                acknowledged.slowest_us = took_us;
                self.pace.record(took_us);
                self.counters.writes.record(took_us);
            }
            None => assert!(acknowledges_early(), "a frame completes once"),
        }
        let is_done = |frame: &InFlight| {
            frame.is_done || (frame.seq < seq && mutant::is(Mutant::AckOutOfOrder))
        };
        while self.in_flight.front().is_some_and(is_done) {
            let frame = self.in_flight.pop_front().expect("the queue is not empty");
            assert!(frame.seq == self.durable_seq + 1);
            self.durable_seq = frame.seq;
            acknowledged.write = frame.write.or(acknowledged.write);
            acknowledged.reset |= frame.resets;
            acknowledged.repaired |= frame.repairs;
        }
        if self.in_flight.is_empty() {
            self.idle_since_us = now_us;
        }
        self.tail.write().trim(self.durable_seq);
        acknowledged
    }

    // Frame building.

    /// Builds the next disk write (frame), if one should be written now. `ready_slot` is a free log
    /// file for a new segment. An append that changes nothing needs no frame. It is reported in
    /// `acknowledged` if all earlier frames are durable.
    pub(crate) fn next_frame(
        &mut self,
        now_us: u64,
        ready_slot: Option<u32>,
        acknowledged: &mut Acknowledged,
        cache: &mut dyn FrameCache,
    ) -> Option<BuiltFrame> {
        self.skip_empty_writes(acknowledged);
        // Write the start mark ahead of the queued items, which may be waiting for space.
        if self.lacks_start_mark() && self.in_flight.len() < self.frames_max() {
            let rolls = !self.has_room(BLOCK_BYTES);
            return self.start(now_us, rolls, ready_slot, FrameKind::Note, cache);
        }
        if self.should_start(now_us) {
            let needed = self.first_frame_bytes();
            let rolls = !self.has_room(needed + BLOCK_BYTES);
            return self.start(now_us, rolls, ready_slot, FrameKind::Data, cache);
        }
        if self.note_is_due(now_us) {
            let rolls = !self.has_room(BLOCK_BYTES);
            return self.start(now_us, rolls, ready_slot, FrameKind::Note, cache);
        }
        None
    }

    /// Builds a frame that opens a new segment in `slot`, although the open one may have room.
    /// Returns `None` while writes are in flight.
    ///
    /// Requires: the open segment is in its last quarter. Recovery expects no earlier roll.
    pub(crate) fn roll_early(
        &mut self,
        now_us: u64,
        slot: u32,
        cache: &mut dyn FrameCache,
    ) -> Option<BuiltFrame> {
        assert!(self.open_bytes_left() < self.options.slot_bytes / 4);
        let kind = if self.queue.is_empty() { FrameKind::Note } else { FrameKind::Data };
        self.start(now_us, true, Some(slot), kind, cache)
    }

    /// Returns the time at which a timer next makes [`Log::next_frame`] produce a disk write
    /// (frame). There is no deadline while the log waits for a free log file. There is also none
    /// while in-flight writes must finish before a new segment can be opened.
    pub(crate) fn next_due_us(&self, has_ready_slot: bool) -> Option<u64> {
        match self.in_flight.front() {
            Some(oldest) => {
                let may_start = !self.queue.is_empty()
                    && self.in_flight.len() < self.frames_max()
                    && self.has_room(self.first_frame_bytes() + BLOCK_BYTES);
                self.overdue_at_us(oldest).filter(|_| may_start)
            }
            None if !self.queue.is_empty() => self.pace.linger_due_us(),
            None => {
                (self.needs_note() && self.can_note(has_ready_slot)).then(|| self.note_due_us())
            }
        }
    }

    fn frames_max(&self) -> usize {
        self.options.inflight_frames_max
    }

    /// Returns whether the group commit policy starts a disk write now. If no write is in flight,
    /// one starts immediately, unless the disk is slow. Otherwise, one starts only if enough bytes
    /// are queued or the oldest write is overdue.
    fn should_start(&mut self, now_us: u64) -> bool {
        if self.queue.is_empty() || self.in_flight.len() >= self.frames_max() {
            return false;
        }
        let Some(oldest) = self.in_flight.front() else {
            return !self.pace.lingers(&self.options, self.queued_bytes, now_us);
        };
        self.queued_bytes >= self.pace.further_frame_bytes(&self.options)
            || self.overdue_at_us(oldest).is_some_and(|due_us| now_us >= due_us)
    }

    /// When a small write may start beside `oldest`.
    fn overdue_at_us(&self, oldest: &InFlight) -> Option<u64> {
        self.pace.overdue_us(&self.options).map(|us| oldest.submitted_us.saturating_add(us))
    }

    fn needs_note(&self) -> bool {
        let is_current = !self.lacks_watermark() && self.marked_committed == self.committed;
        self.queue.is_empty() && self.in_flight.is_empty() && !is_current
    }

    fn lacks_watermark(&self) -> bool {
        self.watermark_seq < self.data_seq && !mutant::is(Mutant::NoNote)
    }

    fn note_due_us(&self) -> u64 {
        // A commit can arrive long after its write, and the client's next write follows it.
        let commit_us = self.idle_since_us.max(self.committed_at_us);
        let since_us = if self.lacks_watermark() {
            self.idle_since_us
        } else {
            commit_us.saturating_add(self.pace.commit_note_delay_us())
        };
        since_us.saturating_add(self.pace.note_after_us(&self.options))
    }

    fn note_is_due(&self, now_us: u64) -> bool {
        self.needs_note() && now_us >= self.note_due_us()
    }

    /// Removes no-op appends from the front of the queue. They complete together with the newest
    /// in-flight disk write, or immediately if none is in flight.
    fn skip_empty_writes(&mut self, acknowledged: &mut Acknowledged) {
        while let Some(Queued::End(write)) = self.queue.front() {
            match self.in_flight.back_mut() {
                Some(frame) => frame.write = Some(*write),
                None => acknowledged.write = Some(*write),
            }
            self.queue.pop_front();
        }
    }

    /// Returns the size of the smallest frame that holds the first queued record or batch.
    fn first_frame_bytes(&self) -> usize {
        let first = self.queue.iter().find_map(Queued::records);
        padded_frame_bytes(first.map_or(0, |(_, bytes)| bytes))
    }

    /// Returns whether a segment is open and has at least `bytes` free.
    fn has_room(&self, bytes: usize) -> bool {
        self.writer.segment().is_some() && bytes as u64 <= self.writer.bytes_left()
    }

    fn start(
        &mut self,
        now_us: u64,
        rolls: bool,
        ready_slot: Option<u32>,
        kind: FrameKind,
        cache: &mut dyn FrameCache,
    ) -> Option<BuiltFrame> {
        if rolls {
            if !self.in_flight.is_empty() && !mutant::is(Mutant::RollInFlight) {
                return None;
            }
            self.roll(ready_slot?);
        }
        let write = if kind == FrameKind::Data { self.stage() } else { None };
        Some(self.build(kind, write, now_us, cache))
    }

    /// Forces the next frame to open a new segment. Only for tests that need several segments.
    #[cfg(feature = "simulated")]
    pub(crate) fn end_segment(&mut self) {
        self.seal();
    }

    /// Finishes the current segment and opens a new one in the log file `slot`.
    fn roll(&mut self, slot: u32) {
        self.seal();
        self.number += 1;
        let carried = CarriedState {
            before: self.chain.back().map_or(ValidEnd::default(), Segment::valid_end),
            hard_state: self.hard_state,
            log_start: self.index.start(),
        };
        self.writer.open(slot, self.number, self.random.nonzero(), carried);
        self.consumed_bytes += SEGMENT_HEADER_BYTES as u64;
    }

    fn seal(&mut self) {
        assert!(self.in_flight.is_empty() || mutant::is(Mutant::RollInFlight));
        self.consumed_bytes += self.writer.bytes_left();
        let Some(segment) = self.writer.seal() else { return };
        self.sealed.push(segment);
        if segment.has_records {
            self.chain.push_back(segment);
        } else {
            self.retired.push(segment.slot);
        }
    }

    /// Moves as many queued items to `staged` as fit in one disk write. Returns the number of the
    /// last append that is completed by this disk write, if any.
    fn stage(&mut self) -> Option<u64> {
        assert!(self.staged.is_empty());
        let limit = self.stage_limit();
        let mut body_bytes = 0;
        let mut write = None;
        // The number of records that this frame has accepted, including all of a batch.
        let mut accepted = 0;
        while let Some(queued) = self.queue.front() {
            let (count, bytes) = queued.records().unwrap_or_default();
            if count > 0 && self.staged.len() == accepted {
                let fits = padded_frame_bytes(body_bytes + bytes) <= limit
                    && accepted + count <= RECORD_COUNT_MAX;
                if !fits && accepted > 0 {
                    break;
                }
                (accepted, body_bytes) = (accepted + count, body_bytes + bytes);
            }
            self.queued_essential -= usize::from(queued.is_essential());
            match self.queue.pop_front().expect("the queue is not empty") {
                Queued::HardState(_) if mutant::is(Mutant::HardStateLost) => {}
                Queued::HardState(hard_state) => self.hard_state = hard_state,
                Queued::Reset(at) => self.staged.push(Staged::Reset(at)),
                Queued::Truncate(at) => self.staged.push(Staged::Truncate(at)),
                Queued::Batch(_) => {}
                Queued::Entry(entry) => {
                    self.queued_bytes -= bytes;
                    self.staged.push(Staged::Entry(entry));
                }
                Queued::Repair(entry) => {
                    self.queued_bytes -= bytes;
                    self.staged.push(Staged::Repair(entry));
                }
                Queued::End(number) => write = Some(number),
            }
        }
        write
    }

    /// Returns the size limit for the next disk write. This is the batch limit or the segment's
    /// free space minus one block, whichever is smaller. The last block is reserved for a NOTE
    /// frame, which records that the earlier writes are durable.
    fn stage_limit(&self) -> usize {
        let left = self.writer.bytes_left() - BLOCK_BYTES as u64;
        usize::try_from(left).expect("a slot is at most 1 GiB").min(self.options.batch_limit())
    }

    /// Adds the records in `self.staged`, which make up the disk write `frame`, to the log index.
    /// Also records the location of each payload.
    fn update_index(&mut self, frame: FrameExtent) {
        for (record, location) in self.staged.iter().zip(payload_locations(frame, &self.staged)) {
            match record {
                Staged::Entry(Entry { index, term, .. }) => {
                    let at = Position { index: *index, term: *term };
                    self.index.entry(at).expect("append has checked the indices");
                    if self.replacements.stage(*index) == Fate::Stays {
                        self.locations.push(*index, location);
                    }
                }
                Staged::Repair(Entry { index, term, .. }) => {
                    let at = Position { index: *index, term: *term };
                    if self.index.repair(at, frame).expect("append has checked the term") {
                        self.locations.repair(*index, location);
                    }
                }
                Staged::Values(_) => unreachable!("values are stored in value segments"),
                Staged::Reset(at) => {
                    self.replacements.stage(at.index);
                    self.index.reset(*at);
                }
                Staged::Truncate(at) => {
                    self.replacements.stage(at.index);
                    self.index.truncate_after(*at).expect("truncate has checked the index");
                }
            }
        }
    }

    fn build(
        &mut self,
        kind: FrameKind,
        write: Option<u64>,
        now_us: u64,
        cache: &mut dyn FrameCache,
    ) -> BuiltFrame {
        let body_bytes = body_bytes(&self.staged);
        let extent = self.writer.next_extent(body_bytes);
        self.update_index(extent);
        let content = FrameContent {
            kind,
            durable_seq: self.watermark(),
            replaces: self.index.open_replaces(),
            hard_state: self.hard_state,
            first_index: self.index.open_first_index(),
            last: self.index.last(),
            committed: self.committed,
            start: if self.marks_start { self.index.start() } else { Position::default() },
        };
        let built = self.writer.write(content, &self.staged, cache);
        self.index.end_frame(extent);
        self.watermark_seq = content.durable_seq;
        if commit_mark::fits(body_bytes, extent.bytes as usize) {
            self.marked_committed = self.committed;
        }
        if kind == FrameKind::Data {
            self.data_seq = extent.seq;
        } else if self.lacks_start_mark() {
            (self.marked_start, self.marked_start_seq) = (content.start.index, extent.seq);
            // A later NOTE confirms and repeats the mark, and a clean close records this frame.
            self.data_seq = extent.seq;
        }
        self.count(body_bytes, extent.bytes as usize);
        self.track_in_flight(extent.seq, write, now_us);
        built
    }

    /// Returns the durability watermark for a new frame. The new frame declares all frames up to
    /// this sequence number durable.
    fn watermark(&self) -> u64 {
        let is_mutant = mutant::is(Mutant::PromiseInFlight);
        if is_mutant { self.writer.last_seq() } else { self.durable_seq }
    }

    fn count(&mut self, body_bytes: usize, bytes: usize) {
        let payloads = self.staged.iter().filter_map(|record| match record {
            Staged::Entry(entry) => Some(entry.payload.len() as u64),
            Staged::Repair(_) | Staged::Values(_) | Staged::Reset(_) | Staged::Truncate(_) => None,
        });
        let counters = &mut self.counters;
        counters.frames += 1;
        counters.frame_bytes += bytes as u64;
        counters.padding_bytes += (bytes - FRAME_HEADER_BYTES - body_bytes) as u64;
        for payload_bytes in payloads {
            counters.entries += 1;
            counters.payload_bytes += payload_bytes;
        }
        self.consumed_bytes += bytes as u64;
    }

    /// Tracks the new disk write (frame) `seq` as in flight, and clears `self.staged`, the list of
    /// its records.
    fn track_in_flight(&mut self, seq: u64, write: Option<u64>, now_us: u64) {
        let is_done = mutant::is(Mutant::AckInFlight);
        let resets = self.staged.iter().any(|record| matches!(record, Staged::Reset(_)));
        let repairs = self.staged.iter().any(|record| matches!(record, Staged::Repair(_)));
        let submitted_us = now_us;
        let frame = InFlight { seq, submitted_us, is_done, write, resets, repairs };
        self.in_flight.push_back(frame);
        self.staged.clear();
    }

    /// Asserts the log's invariants:
    /// - A frame is recorded as durable only after it has become durable.
    /// - Every in-flight frame is tracked.
    /// - The log start is at or before the last entry.
    pub(crate) fn assert_invariants(&self) {
        let built_seq = self.writer.last_seq();
        assert!(self.watermark_seq <= self.durable_seq);
        assert!(self.durable_seq + self.in_flight.len() as u64 == built_seq);
        assert!(self.index.start().index <= self.index.last().index);
    }

    // Segment release.

    /// Whether the log releases segments once the writes in flight end, because it has no entries or
    /// has yet to record its start.
    pub(crate) fn awaits_release(&self) -> bool {
        (self.index.first_frame().is_none() || !self.is_start_recorded())
            && !self.in_flight.is_empty()
    }

    fn is_start_recorded(&self) -> bool {
        !self.lacks_start_mark() && !self.is_marking_start()
    }

    /// Releases the segments that the log no longer needs. Returns whether there were any.
    ///
    /// Normally the log first waits until it has an open segment and, if it marks its start, until
    /// the start mark is durable. Both may need a free slot, so a log that marks its start does not
    /// wait if it `lacks_slot`. Without an open segment, it then keeps the newest segment, and
    /// releases the earlier ones only if it `has_sole_checkpoint`, because only then does recovery
    /// accept their loss.
    pub(crate) fn release_segments(&mut self, lacks_slot: bool, has_sole_checkpoint: bool) -> bool {
        let may_release = match self.writer.segment() {
            Some(open) => {
                self.durable_seq >= open.first_seq && (self.is_start_recorded() || lacks_slot)
            }
            None => self.marks_start && lacks_slot && has_sole_checkpoint,
        };
        if !may_release {
            return false;
        }
        let needed_from = match self.index.first_frame() {
            Some(frame) if frame.extent.seq <= self.durable_seq => frame.extent.seq,
            None if self.in_flight.is_empty() => u64::MAX,
            Some(_) | None => 0,
        };
        let mut unneeded = self.chain.partition_point(|segment| segment.last_seq < needed_from);
        let mut retired = 0;
        if self.writer.segment().is_some() {
            retired = self.retired.drain(..).count();
        } else if self.retired.is_empty() {
            unneeded = unneeded.min(self.chain.len().saturating_sub(1));
        }
        retired + self.chain.drain(..unneeded).count() > 0
    }
}

/// Returns true if mutation testing has enabled a deliberate bug that acknowledges writes before
/// they complete.
fn acknowledges_early() -> bool {
    mutant::is(Mutant::AckInFlight) || mutant::is(Mutant::AckOutOfOrder)
}
