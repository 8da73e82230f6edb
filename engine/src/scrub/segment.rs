//! Incrementally verifies one sealed (no longer written) segment, continuing after corruption.
//!
//! Invalid frames are classified as in recovery; see [`crate::log::recovery::decide`]. If the
//! segment's end is known, any invalid frame before it is corrupt. Otherwise, an invalid frame is
//! corrupt only if a later frame records it as durable. If none does, it marks the segment's end or
//! an unacknowledged write.
//!
//! Invariants: at most one frame and one chunk are buffered, and each location is reported once.

#![deny(clippy::indexing_slicing)]

use crate::damage::{Check, Damage, Proof};
use crate::format::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use crate::log::recovery::{Verdict, decide};
use crate::mutant::{self, Mutant};
use crate::scrub::{CHUNK_BYTES, ReadBytes, has_unreadable_block};
use crate::segment::frame::{FrameHeader, LogTag, Record};
use crate::segment::header::{FirstBlock, Segment, SegmentHeader};
use crate::segment::read_buffer::ReadBuffer;
use crate::segment::reader::{BadFrames, FrameAt, SegmentReader, Step, block_of, corrupt_range};
use crate::types::Meta;

/// The state of the incremental verification of the segment in one log file.
#[derive(Debug)]
pub(super) struct SegmentCheck {
    tag: LogTag,
    log_id: u128,
    slot: u32,
    slot_bytes: u64,
    /// The segment's in-memory description, including its end, if available.
    known: Option<Segment>,
    state: State,
    /// Bytes that were read but not yet verified.
    buffer: ReadBuffer,
    /// Offset of the last frame with a valid header.
    last_start: u64,
    /// Offsets of unreadable blocks.
    unreadable: Vec<u64>,
    /// Invalid frames that are not reported yet, because they may be unacknowledged writes. They
    /// count as corruption once a later frame records them as durable.
    unproven: Vec<Damage>,
    /// The current frame's records. The vector is reused to avoid allocations.
    records: Vec<Record>,
}

#[derive(Debug)]
enum State {
    /// The segment's header is next.
    Header,
    /// The segment header is corrupt, so the first frame is read next. It supplies the salt, the
    /// random value that identifies this segment's frames.
    FirstFrame,
    Frames(Box<SegmentReader>),
    Ended,
}

impl SegmentCheck {
    pub(super) fn new(meta: &Meta, slot: u32, known: Option<&Segment>) -> SegmentCheck {
        let known = known.copied().filter(|_| !mutant::is(Mutant::ScrubTakesBadFrameForEnd));
        SegmentCheck {
            tag: LogTag::of(meta.log_id),
            log_id: meta.log_id,
            slot,
            slot_bytes: meta.slot_bytes,
            known,
            state: State::Header,
            buffer: ReadBuffer::default(),
            last_start: 0,
            unreadable: Vec::new(),
            unproven: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Offset at which reading stops: the segment's end if known, otherwise the end of the file.
    fn limit(&self) -> u64 {
        self.known.map_or(self.slot_bytes, |segment| segment.end)
    }

    /// Offset of the next byte to read.
    pub(super) fn offset(&self) -> u64 {
        self.buffer.end()
    }

    /// The (offset, length) of the next chunk to read, or `None` at the end.
    pub(super) fn next_chunk(&self) -> Option<(u64, usize)> {
        let left = self.limit().saturating_sub(self.offset());
        let bytes = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let is_needed = bytes > 0 && !matches!(self.state, State::Ended);
        is_needed.then(|| (self.offset(), bytes))
    }

    /// Verifies the requested chunk and adds the corruption that is now confirmed to `found`.
    pub(super) fn take(&mut self, chunk: &ReadBytes, found: &mut Vec<Damage>) {
        self.buffer.push(&chunk.bytes);
        self.unreadable.extend_from_slice(&chunk.unreadable);
        while self.step(found) {}
        if self.next_chunk().is_none() {
            self.end(found);
        }
    }

    /// Verifies the next header or frame. Returns `false` at the end or if more input is needed.
    fn step(&mut self, found: &mut Vec<Damage>) -> bool {
        let next = match &mut self.state {
            State::Header => self.header(found),
            State::FirstFrame => self.first_frame(),
            State::Frames(reader) => {
                self.records.clear();
                let step = reader.step(self.buffer.rest(), &mut self.records);
                self.buffer.skip_to(reader.offset());
                match step {
                    Step::Frame(frame) => self.frame(&frame, found),
                    Step::Bad(bad) => self.bad_frames(&bad, found),
                    Step::Wait | Step::End => return false,
                }
                return true;
            }
            State::Ended => return false,
        };
        self.state = next;
        true
    }

    /// Verifies the segment header.
    fn header(&mut self, found: &mut Vec<Damage>) -> State {
        let rest = self.buffer.rest();
        let head = SegmentHeader::classify(rest, self.log_id, self.slot, self.slot_bytes);
        self.buffer.skip(SEGMENT_HEADER_BYTES);
        let check = match head {
            FirstBlock::Segment(header) if self.is_known_as(&header) => {
                let reader = SegmentReader::new(self.tag, &header, self.limit());
                return State::Frames(Box::new(reader));
            }
            // The header is from an earlier use of the log file, so the write that opened this
            // segment was lost.
            FirstBlock::Segment(_) => Check::Salt,
            FirstBlock::Blank => Check::Magic,
            FirstBlock::Bad(check) => check,
        };
        let seq = self.known.map_or(0, |segment| segment.first_seq);
        found.push(self.damage((0, SEGMENT_HEADER_BYTES), seq, None, check));
        if mutant::is(Mutant::ScrubStopsAtDamage) { State::Ended } else { State::FirstFrame }
    }

    fn is_known_as(&self, header: &SegmentHeader) -> bool {
        let is_it = |segment: Segment| {
            (segment.number, segment.first_seq) == (header.number, header.first_seq)
        };
        self.known.is_none_or(is_it)
    }

    /// Recovers the segment's salt (the random value that identifies its frames) from the first
    /// frame. That frame was written together with the corrupt segment header, so it belongs to the
    /// same segment.
    fn first_frame(&mut self) -> State {
        let is_it = |header: &FrameHeader| {
            header.seq > 0
                && header.slot == self.slot
                && header.block == block_of(SEGMENT_HEADER_BYTES as u64)
                && self.known.is_none_or(|segment| segment.first_seq == header.seq)
        };
        match FrameHeader::decode(self.tag, self.buffer.rest()) {
            Ok((header, _)) if is_it(&header) => {
                let reader = SegmentReader::without_header(self.tag, &header, self.limit());
                State::Frames(Box::new(reader))
            }
            _ => State::Ended,
        }
    }

    fn frame(&mut self, frame: &FrameAt, found: &mut Vec<Damage>) {
        let FrameAt { offset, header, .. } = *frame;
        self.prove(&header, offset, found);
        if let Some(damaged) = corrupt_range(&self.records) {
            let (place, check) = ((offset, header.frame_bytes()), Check::RecordChecksum);
            self.report(self.damage(place, header.seq, Some(damaged), check), found);
        }
    }

    fn bad_frames(&mut self, bad: &BadFrames, found: &mut Vec<Damage>) {
        if let Some(header) = &bad.header {
            self.prove(header, bad.offset, found);
        }
        let bytes = bad.header.map_or(BLOCK_BYTES, |header| header.frame_bytes());
        self.report(self.damage((bad.offset, bytes), bad.seq, bad.indices(), bad.check), found);
        if bad.last.is_none() {
            self.state = State::Ended;
        }
    }

    /// Reports an invalid frame. If the segment's end is unknown, defers it until a later frame
    /// proves that it had been durable.
    fn report(&mut self, damage: Damage, found: &mut Vec<Damage>) {
        if self.known.is_some() {
            found.push(damage);
        } else {
            self.unproven.push(damage);
        }
        if mutant::is(Mutant::ScrubStopsAtDamage) {
            self.state = State::Ended;
        }
    }

    /// Uses the valid frame `header` at `offset` as evidence. Earlier invalid frames that it
    /// records as durable are corrupt, and are added to `found`.
    fn prove(&mut self, header: &FrameHeader, offset: u64, found: &mut Vec<Damage>) {
        self.last_start = offset;
        let proof = Proof::LaterFrame { durable_seq: header.durable_seq };
        let is_certain = |damage: &&Damage| decide(damage.seq, &[proof]) != Verdict::Torn;
        let certain = self.unproven.iter().take_while(is_certain).count();
        let certain = self.unproven.drain(..certain);
        found.extend(certain.map(|damage| Damage { proof: Some(proof), ..damage }));
    }

    /// Runs the final checks once the whole segment has been read.
    fn end(&mut self, found: &mut Vec<Damage>) {
        match self.known {
            Some(segment) => found.extend(self.wrong_end(&segment)),
            // The segment's end is unknown, so the invalid frames still pending are not proven to
            // have been durable and are not reported. Report only an unreadable block at or after
            // them, which might hide the proof.
            None => found.extend(self.unreadable_end()),
        }
        self.unproven.clear();
        self.state = State::Ended;
    }

    /// Checks that `segment` ends on disk with the frame that the engine last wrote to it. Returns
    /// the corruption if it does not.
    fn wrong_end(&self, segment: &Segment) -> Option<Damage> {
        let State::Frames(reader) = &self.state else { return None };
        let (last_seq, last) = reader.last();
        let is_right = (last_seq, last.crc) == (segment.last_seq, segment.last.crc);
        (!is_right).then(|| self.damage((self.last_start, 0), segment.last_seq, None, Check::Chain))
    }

    fn unreadable_end(&self) -> Option<Damage> {
        let first = self.unproven.first()?;
        let offset = *self.unreadable.iter().find(|offset| **offset >= first.offset)?;
        Some(Damage { offset, check: Check::Unreadable, ..first.clone() })
    }

    /// Describes corruption at `place` (offset, length). If the range has an unreadable block, the
    /// failed check is `Check::Unreadable`.
    fn damage(
        &self,
        place: (u64, usize),
        seq: u64,
        indices: Option<(u64, u64)>,
        check: Check,
    ) -> Damage {
        let (offset, bytes) = place;
        let has_unreadable_block = has_unreadable_block(&self.unreadable, offset, bytes);
        let check = if has_unreadable_block { Check::Unreadable } else { check };
        Damage { slot: self.slot, offset, seq, indices, check, proof: None }
    }
}

/// Verifies the complete content of a log file whose segment end is unknown, and returns any
/// corruption.
pub(crate) fn check_slot(meta: &Meta, slot: u32, bytes: &[u8]) -> Vec<Damage> {
    let (mut check, mut found) = (SegmentCheck::new(meta, slot, None), Vec::new());
    for chunk in bytes.chunks(CHUNK_BYTES) {
        check.take(&ReadBytes { bytes: chunk.to_vec(), unreadable: Vec::new() }, &mut found);
    }
    found
}
