//! Decides when the log writes, and builds its writes: frames for a slot, and versions of the tail
//! file.
//!
//! | The staged records | Write |
//! |---|---|
//! | Only append, and leave room in the block for the largest write so far | The open frame, to the tail file |
//! | Only append, and fit into the open frame | That frame, to its slot |
//! | Any others | The open frame as it is, and a new frame after it |
//!
//! The first row needs a tail file, and that no write is in flight.

use std::mem;

use super::tail::TailWrite;
use super::{Acknowledged, InFlight, Log, Target};
use crate::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_COUNT_MAX, SEGMENT_HEADER_BYTES};
use crate::log::queue::{Fate, Queued};
use crate::mutant::{self, Mutant};
use crate::segment::commit_mark;
use crate::segment::frame::{FrameExtent, Staged, padded_frame_bytes};
use crate::segment::header::Segment;
use crate::segment::kind::FrameKind;
use crate::segment::open_frame::{BODY_BYTES_MAX, FrameVersion, OpenFrame};
use crate::segment::writer::{
    BuiltFrame, CarriedState, FrameCache, FrameContent, body_bytes, payload_locations,
};
use crate::types::{Entry, Location, Position};

/// A write that is ready for the disk.
#[derive(Debug)]
pub(crate) enum LogWrite {
    Slot(BuiltFrame),
    Tail(TailWrite),
}

/// The frame that small writes join. Until it is closed, only the tail file holds it.
#[derive(Debug)]
pub(super) struct Joined {
    frame: OpenFrame,
    /// The newest version that was written.
    version: FrameVersion,
    /// The size of the largest write in the frame.
    write_bytes_max: usize,
    /// Whether the tail file has a second copy of `version`.
    is_confirmed: bool,
}

impl Log {
    /// Builds the next disk write, if one is due. `ready_slot` is a free log file for a new
    /// segment. An append that changes nothing needs no write. It is reported in `acknowledged` if
    /// all earlier writes are durable.
    pub(crate) fn next_write(
        &mut self,
        now_us: u64,
        ready_slot: Option<u32>,
        acknowledged: &mut Acknowledged,
        cache: &mut dyn FrameCache,
    ) -> Option<LogWrite> {
        self.skip_empty_writes(acknowledged);
        self.mark_start();
        self.mark_segment();
        // The marks wait neither for space nor for the frames in flight.
        self.next_frame(now_us, ready_slot, cache).or_else(|| {
            self.marks_due_us().filter(|due_us| *due_us <= now_us)?;
            let is_note =
                self.in_flight.is_empty() && self.lacks_note() && self.has_room(BLOCK_BYTES);
            let version = is_note.then(|| self.encode_note());
            Some(self.write_tail(version, None, now_us))
        })
    }

    fn next_frame(
        &mut self,
        now_us: u64,
        ready_slot: Option<u32>,
        cache: &mut dyn FrameCache,
    ) -> Option<LogWrite> {
        if self.should_start(now_us) {
            let frees_slots = matches!(self.queue.front(), Some(Queued::Truncate(at))
                if ready_slot.is_some() && self.sealed_after(at.index) > 0);
            let rolls = frees_slots || !self.has_room(self.first_frame_bytes() + BLOCK_BYTES);
            self.start(now_us, rolls, ready_slot, FrameKind::Data, cache)
        } else if self.must_close_frame() {
            Some(self.write_open_frame(None, now_us, cache))
        } else if self.note_is_due(now_us) {
            self.start(now_us, !self.has_room(BLOCK_BYTES), ready_slot, FrameKind::Note, cache)
        } else {
            None
        }
    }

    /// Builds a frame that opens a new segment in `slot`, although the open one may have room.
    /// Returns `None` while writes are in flight. If a frame is open, the write only closes it.
    ///
    /// Requires: the open segment is in its last quarter. Recovery expects no earlier roll.
    pub(crate) fn roll_early(
        &mut self,
        now_us: u64,
        slot: u32,
        cache: &mut dyn FrameCache,
    ) -> Option<LogWrite> {
        assert!(self.open_bytes_left() < self.options.slot_bytes / 4);
        self.keeps_frames_open = false;
        let kind = if self.queue.is_empty() { FrameKind::Note } else { FrameKind::Data };
        self.start(now_us, true, Some(slot), kind, cache)
    }

    /// Returns the time at which a timer next makes [`Log::next_write`] produce a disk write.
    /// There is no deadline while the log waits for a free log file. There is also none
    /// while in-flight writes must finish before a new segment can be opened.
    pub(crate) fn next_due_us(&self, has_ready_slot: bool) -> Option<u64> {
        let frame_due_us = match self.in_flight.front() {
            Some(oldest) => {
                // A truncation may open a segment, which waits for all writes in flight.
                let may_start = self.has_queued()
                    && !matches!(self.queue.front(), Some(Queued::Truncate(_)))
                    && self.in_flight.len() < self.frames_max()
                    && self.has_room(self.first_frame_bytes() + BLOCK_BYTES);
                self.overdue_at_us(oldest).filter(|_| may_start)
            }
            None if self.must_close_frame() => Some(0),
            None if self.has_queued() => self.pace.linger_due_us(),
            None => {
                (self.needs_note() && self.can_note(has_ready_slot)).then(|| self.note_due_us())
            }
        };
        frame_due_us.into_iter().chain(self.marks_due_us()).min()
    }

    /// Whether the queue has items that may be written.
    fn has_queued(&self) -> bool {
        !self.queue.is_empty() && !self.is_held
    }

    pub(super) fn must_close_frame(&self) -> bool {
        self.joined.is_some() && !self.keeps_frames_open && self.in_flight.is_empty()
    }

    fn frames_max(&self) -> usize {
        self.options.inflight_frames_max
    }

    /// Returns whether the group commit policy starts a disk write now. If no write is in flight,
    /// one starts immediately, unless the disk is slow. Otherwise, one starts only if enough bytes
    /// are queued or the oldest write is overdue.
    fn should_start(&mut self, now_us: u64) -> bool {
        if !self.has_queued() || self.in_flight.len() >= self.frames_max() {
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

    pub(super) fn needs_note(&self) -> bool {
        !self.has_queued() && self.in_flight.is_empty() && self.lacks_note()
    }

    fn lacks_note(&self) -> bool {
        self.lacks_watermark() || self.marked_committed != self.committed
    }

    /// Whether no later write shows that the newest data is durable.
    fn lacks_watermark(&self) -> bool {
        let is_unconfirmed = self.joined.as_ref().is_some_and(|joined| !joined.is_confirmed);
        (self.watermark_seq < self.data_seq || is_unconfirmed) && !mutant::is(Mutant::NoNote)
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

    /// Returns the size of the smallest frame that holds the first queued record or run.
    pub(super) fn first_frame_bytes(&self) -> usize {
        let first = self.queue.iter().find_map(Queued::records);
        padded_frame_bytes(first.map_or(0, |(_, bytes)| bytes))
    }

    /// Returns whether a segment is open and has at least `bytes` free.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.writer.segment().is_some() && bytes as u64 <= self.open_bytes_left()
    }

    fn start(
        &mut self,
        now_us: u64,
        rolls: bool,
        ready_slot: Option<u32>,
        kind: FrameKind,
        cache: &mut dyn FrameCache,
    ) -> Option<LogWrite> {
        if rolls {
            if !self.in_flight.is_empty() && !mutant::is(Mutant::RollInFlight) {
                return None;
            }
            let slot = ready_slot?;
            if self.joined.is_some() {
                return Some(self.write_open_frame(None, now_us, cache));
            }
            self.roll(slot);
        }
        let may_use_tail = self.tail.is_some() && self.in_flight.is_empty() && !rolls;
        if kind == FrameKind::Note && may_use_tail {
            let version = self.encode_note();
            return Some(self.write_tail(Some(version), None, now_us));
        }
        let write = if kind == FrameKind::Data { self.stage() } else { None };
        let bytes = body_bytes(&self.staged);
        let (room, write_bytes_max) = match &self.joined {
            Some(joined) => (joined.frame.room(), joined.write_bytes_max.max(bytes)),
            None => (BODY_BYTES_MAX, bytes),
        };
        let fits = bytes <= room && self.only_appends();
        let stays_open =
            fits && may_use_tail && self.keeps_frames_open && room - bytes >= write_bytes_max;
        Some(if stays_open {
            let version = self.join(write_bytes_max);
            self.write_tail(Some(version), write, now_us)
        } else if fits && self.joined.is_some() {
            self.join(write_bytes_max);
            self.write_open_frame(write, now_us, cache)
        } else {
            self.write_frame(kind, write, now_us, cache)
        })
    }

    /// Whether the staged records are entries that replace no others.
    fn only_appends(&self) -> bool {
        let append = |next: u64, record: &Staged| match record {
            Staged::Entry(entry) if entry.index == next => Some(next + 1),
            Staged::Run(run) if run.first().index == next => Some(run.last().index + 1),
            Staged::Entry(_)
            | Staged::Run(_)
            | Staged::Repair(_)
            | Staged::Reset(_)
            | Staged::Truncate(_)
            | Staged::Values(_) => None,
        };
        self.staged.iter().try_fold(self.index.last().index + 1, append).is_some()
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
        self.keeps_frames_open = !self.pace.is_closing();
        let mut before = self.chain.back().map_or_default(Segment::valid_end);
        if self.options.keeps_marks {
            before = self.leave_removed_segments();
        }
        let carried = CarriedState {
            before,
            copy: self.chain.back().filter(|_| self.options.keeps_marks).map(|it| it.header),
            hard_state: self.hard_state,
            log_start: self.index.start(),
        };
        self.writer.open(slot, self.number, self.random.nonzero(), &carried);
        self.consumed_bytes += SEGMENT_HEADER_BYTES as u64;
    }

    fn seal(&mut self) {
        assert!(self.in_flight.is_empty() || mutant::is(Mutant::RollInFlight));
        assert!(self.joined.is_none());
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
        let mut accepted = 0;
        while let Some(queued) = self.queue.front() {
            let (count, bytes) = queued.records().unwrap_or_default();
            if count > 0 {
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
                Queued::Run(run) => {
                    self.queued_bytes -= bytes;
                    self.staged.push(Staged::Run(run));
                }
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
        let left = self.open_bytes_left() - BLOCK_BYTES as u64;
        usize::try_from(left).expect("a slot is at most 1 GiB").min(self.options.batch_limit())
    }

    /// Adds the `staged` records, which are stored in `frame`, to the log index.
    /// Also records the `locations` of their payloads.
    fn update_index(
        &mut self,
        staged: &[Staged],
        frame: FrameExtent,
        locations: impl Iterator<Item = Location>,
    ) {
        for (record, location) in staged.iter().zip(locations) {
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
                Staged::Run(run) => {
                    self.replacements.stage(run.first().index);
                    self.index.entries(run.first(), run.last()).expect("the run continues the log");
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

    /// Builds a frame of the staged records, which follows the open frame if there is one.
    fn write_frame(
        &mut self,
        kind: FrameKind,
        write: Option<u64>,
        now_us: u64,
        cache: &mut dyn FrameCache,
    ) -> LogWrite {
        self.close_frame();
        let staged = mem::take(&mut self.staged);
        let body_bytes = body_bytes(&staged);
        let extent = self.writer.next_extent(body_bytes);
        self.update_index(&staged, extent, payload_locations(extent, &staged));
        let content = self.content(kind, self.index.open_first_index(), body_bytes);
        let built = self.writer.write(content, &staged, cache);
        self.index.end_frame(extent);
        self.staged = staged;
        self.count_placed(kind, extent, body_bytes);
        self.track_in_flight(Target::Slot { seq: built.seq }, write, now_us);
        LogWrite::Slot(built)
    }

    /// Adds the staged records to the open frame, or opens one. Returns its new version.
    fn join(&mut self, write_bytes_max: usize) -> FrameVersion {
        let earlier = self.joined.take();
        let first = earlier.as_ref().map(|it| it.version.header.first_index).filter(|it| *it > 0);
        let mut frame = earlier.map_or_default(|joined| joined.frame);
        let (staged, extent) = (mem::take(&mut self.staged), self.writer.next_extent(0));
        let start = Location::new(extent.slot, extent.offset());
        self.update_index(&staged, extent, staged.iter().map(|it| start.plus(frame.push(it))));
        let first_index = first.unwrap_or(self.index.open_first_index());
        let content = self.content(FrameKind::Data, first_index, BODY_BYTES_MAX - frame.room());
        self.index.end_frame(extent);
        self.staged = staged;
        let version = self.writer.encode_version(content, &frame);
        let (copy, is_confirmed) = (version.clone(), false);
        self.joined = Some(Joined { frame, version, write_bytes_max, is_confirmed });
        copy
    }

    /// Encodes a NOTE for the tail file. If a frame is open, a second copy of it is the NOTE.
    fn encode_note(&mut self) -> FrameVersion {
        let Some(write_bytes_max) = self.joined.as_ref().map(|joined| joined.write_bytes_max)
        else {
            let content = self.content(FrameKind::Note, 0, 0);
            return self.writer.encode_version(content, &OpenFrame::default());
        };
        let version = self.join(write_bytes_max);
        self.joined.as_mut().expect("the frame is still open").is_confirmed = true;
        version
    }

    /// Builds a write of the tail file, with the marks and a new `version` of the next frame.
    fn write_tail(
        &mut self,
        version: Option<FrameVersion>,
        write: Option<u64>,
        now_us: u64,
    ) -> LogWrite {
        let open = version.as_ref().filter(|version| version.header.kind == FrameKind::Data);
        let open_last = open.map(|version| version.header.last.index);
        let tail = self.tail.as_mut().expect("the log has a tail file");
        let built = tail.write(self.writer.tag(), self.durable_seq, version);
        self.track_in_flight(Target::Tail { open_last }, write, now_us);
        LogWrite::Tail(built)
    }

    /// Closes the open frame, and builds the write that takes it to its slot.
    fn write_open_frame(
        &mut self,
        write: Option<u64>,
        now_us: u64,
        cache: &mut dyn FrameCache,
    ) -> LogWrite {
        self.close_frame();
        let built = self.writer.write_closed(cache);
        self.track_in_flight(Target::Slot { seq: built.seq }, write, now_us);
        LogWrite::Slot(built)
    }

    /// Makes the newest version of the open frame its last one, if a frame is open.
    fn close_frame(&mut self) {
        if let Some(Joined { version, .. }) = self.joined.take() {
            let header = &version.header;
            self.count_placed(header.kind, header.extent(), header.body_bytes as usize);
            self.writer.close_frame(version);
        }
    }

    /// Describes the log for the header of a frame with `body_bytes`, and notes what that frame
    /// records about earlier ones.
    fn content(&mut self, kind: FrameKind, first_index: u64, body_bytes: usize) -> FrameContent {
        self.watermark_seq = self.watermark();
        if commit_mark::fits(body_bytes, padded_frame_bytes(body_bytes)) {
            self.marked_committed = self.committed;
        }
        FrameContent {
            kind,
            durable_seq: self.watermark_seq,
            replaces: self.index.open_replaces(),
            hard_state: self.hard_state,
            first_index,
            last: self.index.last(),
            committed: self.committed,
        }
    }

    /// Returns the durability watermark for a new frame. The new frame declares all frames up to
    /// this sequence number durable.
    fn watermark(&self) -> u64 {
        let is_mutant = mutant::is(Mutant::PromiseInFlight);
        if is_mutant { self.writer.last_seq() } else { self.durable_seq }
    }

    /// Accounts for a frame that takes its place in a slot.
    fn count_placed(&mut self, kind: FrameKind, extent: FrameExtent, body_bytes: usize) {
        if kind == FrameKind::Data {
            self.data_seq = extent.seq;
        }
        let bytes = u64::from(extent.bytes);
        self.counters.frame_bytes += bytes;
        self.counters.padding_bytes += bytes - (FRAME_HEADER_BYTES + body_bytes) as u64;
        self.consumed_bytes += bytes;
    }

    /// Tracks a new disk write as in flight, and clears `self.staged`, the list of its new records.
    fn track_in_flight(&mut self, target: Target, write: Option<u64>, submitted_us: u64) {
        let (mut resets, mut repairs) = (false, false);
        self.counters.frames += 1;
        for record in self.staged.drain(..) {
            match record {
                Staged::Entry(entry) => {
                    self.counters.entries += 1;
                    self.counters.payload_bytes += entry.payload.len() as u64;
                }
                Staged::Run(run) => {
                    self.counters.entries += run.count() as u64;
                    self.counters.payload_bytes += run.payload_bytes() as u64;
                }
                Staged::Reset(_) => resets = true,
                Staged::Repair(_) => repairs = true,
                Staged::Values(_) | Staged::Truncate(_) => {}
            }
        }
        let is_done = mutant::is(Mutant::AckInFlight);
        self.in_flight.push_back(InFlight {
            target,
            submitted_us,
            is_done,
            write,
            resets,
            repairs,
        });
    }
}
