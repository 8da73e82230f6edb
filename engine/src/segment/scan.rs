//! Scans a segment or a run of its frames, for recovery, indexing, `wal verify` and `wal dump`.
//!
//! The scan continues after invalid frames if their effect on the log is certain; see
//! [`ScannedHole`]. The caller decides whether the invalid frames had been durable. If they had
//! not, the caller must discard the frames after them.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;

use crate::damage::Check;
use crate::format::{BLOCK_BYTES, RECORD_HEADER_BYTES};
use crate::mutant::{self, Mutant};
use crate::segment::frame::{FrameHeader, LogTag, Predecessor, Record};
use crate::segment::header::SegmentHeader;
use crate::segment::reader::{BadFrames, FrameAt, SegmentReader, Step, corrupt_range};
use crate::types::Position;

/// A frame that passed every check.
#[derive(Clone, Debug)]
pub(crate) struct ScannedFrame {
    pub(crate) offset: u64,
    pub(crate) header: FrameHeader,
    /// See [`FrameAt::committed`].
    pub(crate) committed: u64,
    /// See [`FrameAt::start`].
    pub(crate) start: Option<Position>,
    /// The range of the frame's records in `Scan::records`.
    records: Range<usize>,
}

/// A frame that failed a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    pub(crate) offset: u64,
    /// The sequence number expected at this offset.
    pub(crate) seq: u64,
    pub(crate) check: Check,
    /// The first and last entry index of the invalid frame. Known only if its own header or the
    /// next frame's header is readable.
    pub(crate) indices: Option<(u64, u64)>,
    /// Whether the failure looks like an interrupted write, because data from this segment exists
    /// at or after `offset`.
    pub(crate) has_remnants: bool,
}

/// A hole: a run of invalid frames whose effect on the log is certain, so the scan can continue
/// after it. The section "Holes" in `docs/internals/durability.md` lists these cases. Any other
/// invalid frame ends the scan.
#[derive(Clone, Debug)]
pub(crate) struct ScannedHole {
    /// The position and failed check of the first invalid frame.
    pub(crate) failure: Failure,
    /// The byte offset just past the last invalid frame.
    pub(crate) end: u64,
    pub(crate) last_seq: u64,
    /// `before` describes the last frame before this run of invalid frames. `after` describes the
    /// last frame of the run.
    pub(crate) before: Predecessor,
    pub(crate) after: Predecessor,
    /// The last entry that the invalid frames have certainly neither written nor removed.
    pub(crate) kept: u64,
    /// The header of the invalid frame. Set only if this run is a single frame and its header is
    /// intact.
    pub(crate) header: Option<FrameHeader>,
    /// Where the invalid frame's records are in `Scan::records`. Set only if this run is a single
    /// frame, and its header and record table are intact.
    records: Option<Range<usize>>,
}

/// A segment's valid end, as recorded in its successor's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StatedEnd {
    pub(crate) end: u64,
    pub(crate) last_seq: u64,
    pub(crate) last: Predecessor,
}

/// Consecutive frames of a sealed log segment, with all that is needed to verify them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameRun {
    pub(crate) slot: u32,
    pub(crate) salt: u64,
    /// The byte offset of the first frame.
    pub(crate) offset: u64,
    /// The sequence number and the description of the frame before the run.
    pub(crate) before_seq: u64,
    pub(crate) before: Predecessor,
    pub(crate) end: StatedEnd,
}

impl FrameRun {
    /// Splits the run after the frames that `scan` has found so far. Returns `None` unless they are
    /// all valid, and both parts have entries of the run's term.
    pub(crate) fn split_after(&self, scan: &Scan) -> Option<(FrameRun, FrameRun)> {
        let Scan { end, last_seq, last, .. } = *scan;
        self.split_at(StatedEnd { end, last_seq, last }).filter(|_| scan.first_failure().is_none())
    }

    /// Splits the run at the frame boundary `at`. Returns `None` unless both parts have entries of
    /// the run's term.
    pub(crate) fn split_at(&self, at: StatedEnd) -> Option<(FrameRun, FrameRun)> {
        let StatedEnd { end, last_seq, last } = at;
        let is_within = (self.before.last.index + 1..self.end.last.last.index)
            .contains(&last.last.index)
            && last.last.term == self.end.last.last.term
            && (self.before_seq + 1..self.end.last_seq).contains(&last_seq)
            && (self.offset + 1..self.end.end).contains(&end);
        let head = FrameRun { end: at, ..*self };
        let rest = FrameRun { offset: end, before_seq: last_seq, before: last, ..*self };
        is_within.then_some((head, rest))
    }

    /// Returns how far into the run entry `index` would begin if all entries had the same size.
    pub(crate) fn estimated_bytes_before(&self, index: u64) -> u64 {
        let count = self.end.last.last.index - self.before.last.index;
        let before = index.saturating_sub(self.before.last.index + 1).min(count);
        let bytes = u128::from(self.end.end - self.offset) * u128::from(before);
        u64::try_from(bytes / u128::from(count)).expect("at most the size of the run")
    }
}

/// The valid frames, runs of invalid frames (holes) and records found in a segment.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) frames: Vec<ScannedFrame>,
    /// The runs of invalid frames that the scan could continue past, in order.
    pub(crate) holes: Vec<ScannedHole>,
    /// The records of all frames, concatenated in order.
    records: Vec<Record>,
    /// The byte offset just past the last frame that the scan accepted, valid or invalid.
    pub(crate) end: u64,
    pub(crate) last_seq: u64,
    /// Describes the last scanned frame or, if the segment has none, the frame that precedes the
    /// segment.
    pub(crate) last: Predecessor,
    /// The highest durability watermark in the segment, even in frames after `end`. A watermark is
    /// the last sequence number that a frame records as durable.
    pub(crate) watermark_seq: u64,
    /// The invalid data at `end`. `None` if the segment is full or reaches its recorded end.
    pub(crate) failure: Option<Failure>,
    /// See [`Scanner::accepting_replacements`].
    accepts_replacements: bool,
}

/// Scans a segment incrementally as its bytes arrive.
#[derive(Debug)]
pub(crate) struct Scanner {
    reader: SegmentReader,
    stated: Option<StatedEnd>,
    scan: Scan,
}

impl Scanner {
    /// Creates a scanner for the first `bytes` of a segment. `stated` is the segment's end
    /// according to the next segment's header, if known. In that case, `bytes` must equal that end.
    pub(crate) fn new(
        segment: &SegmentHeader,
        tag: LogTag,
        bytes: u64,
        stated: Option<StatedEnd>,
    ) -> Scanner {
        Scanner::of(SegmentReader::new(tag, segment, bytes), stated)
    }

    /// Creates a scanner for the frames of `run`.
    pub(crate) fn of_run(run: &FrameRun, tag: LogTag) -> Scanner {
        let FrameRun { slot, salt, offset, before_seq, before, end } = *run;
        let reader = SegmentReader::within(tag, slot, salt, before_seq, before, offset..end.end);
        Scanner::of(reader, Some(end))
    }

    fn of(reader: SegmentReader, stated: Option<StatedEnd>) -> Scanner {
        let (last_seq, last) = reader.last();
        let scan = Scan {
            frames: Vec::new(),
            holes: Vec::new(),
            records: Vec::new(),
            end: reader.offset(),
            last_seq,
            last,
            watermark_seq: 0,
            failure: None,
            accepts_replacements: false,
        };
        Scanner { reader, stated, scan }
    }

    /// If `accepts`, invalid frames that have replaced entries or reset the log are a hole too.
    /// That suits a log whose terms are all equal, so that no lost entry can change a later one.
    pub(crate) fn accepting_replacements(mut self, accepts: bool) -> Scanner {
        self.scan.accepts_replacements = accepts;
        self
    }

    /// Returns the offset of the first byte that the scanner has not consumed.
    pub(crate) fn offset(&self) -> u64 {
        self.reader.offset()
    }

    /// Returns what was found so far.
    pub(crate) fn scan(&self) -> &Scan {
        &self.scan
    }

    pub(crate) fn into_scan(self) -> Scan {
        self.scan
    }

    /// Scans one frame or one run of invalid frames. `rest` is the available bytes from
    /// [`Scanner::offset`] on. Returns false at the end, or if more bytes are needed.
    pub(crate) fn step(&mut self, rest: &[u8]) -> bool {
        let first = self.scan.records.len();
        match self.reader.step(rest, &mut self.scan.records) {
            Step::Frame(frame) => self.scan.take_frame(&frame, first),
            Step::Bad(bad) => self.scan.take_bad(&bad, self.stated),
            Step::Wait | Step::End => return false,
        }
        true
    }

    /// Scans as far as possible. `bytes` is the prefix of the segment that has arrived so far.
    pub(crate) fn advance(&mut self, bytes: &[u8]) {
        loop {
            let offset = usize::try_from(self.offset()).expect("a slot is at most 1 GiB");
            if !self.step(bytes.get(offset..).unwrap_or_default()) {
                return;
            }
        }
    }

    /// Completes the scan. `bytes` is the whole segment.
    pub(crate) fn end(mut self, bytes: &[u8]) -> Scan {
        self.advance(bytes);
        self.scan
    }
}

impl Scan {
    /// Returns the records of a frame from this scan.
    pub(crate) fn records_of(&self, frame: &ScannedFrame) -> &[Record] {
        self.records.get(frame.records.clone()).unwrap_or_default()
    }

    /// Returns the records of a run of invalid frames, if its record table is intact.
    pub(crate) fn records_in(&self, hole: &ScannedHole) -> Option<&[Record]> {
        self.records.get(hole.records.clone()?)
    }

    /// Returns all records, in order.
    pub(crate) fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns the log start in the newest start mark, or the default if no frame has one.
    pub(crate) fn marked_start(&self) -> Position {
        self.frames.iter().rev().find_map(|frame| frame.start).unwrap_or_default()
    }

    /// Returns the first failure, or `None` if the segment is intact up to its end.
    pub(crate) fn first_failure(&self) -> Option<Failure> {
        self.holes.first().map(|hole| hole.failure).or(self.failure)
    }

    /// Truncates the scan at the run of invalid frames `self.holes[hole]`, discarding that run and
    /// everything after it.
    pub(crate) fn cut_before(&mut self, hole: usize) {
        let Some(cut) = self.holes.get(hole).cloned() else { return };
        self.holes.truncate(hole);
        self.frames.retain(|frame| frame.header.seq < cut.failure.seq);
        let of_frames = self.frames.last().map_or(0, |frame| frame.records.end);
        let of_holes = self.holes.iter().filter_map(|hole| hole.records.as_ref());
        let end = of_holes.map(|records| records.end).max().unwrap_or(0).max(of_frames);
        self.records.truncate(end);
        self.end = cut.failure.offset;
        self.last_seq = cut.failure.seq - 1;
        self.last = cut.before;
        self.failure = Some(cut.failure);
    }

    /// Adds a frame whose records start at `self.records[first]`.
    fn take_frame(&mut self, frame: &FrameAt, first: usize) {
        let FrameAt { offset, header, crc, committed, start } = *frame;
        self.watermark_seq = self.watermark_seq.max(header.durable_seq);
        if let Some(failure) = &mut self.failure {
            failure.has_remnants = true;
            return self.records.truncate(first);
        }
        let records = first..self.records.len();
        let (end, after) = (offset + header.frame_bytes() as u64, header.as_predecessor(crc));
        if let Some(damaged) = corrupt_range(self.records.get(records.clone()).unwrap_or_default())
        {
            let (seq, check, indices) = (header.seq, Check::RecordChecksum, Some(damaged));
            let failure = Failure { offset, seq, check, indices, has_remnants: true };
            let (before, last_seq) = (self.last, header.seq);
            let (header, records, kept) = (Some(header), Some(records), before.last.index);
            self.holes.push(ScannedHole {
                failure,
                end,
                last_seq,
                before,
                after,
                kept,
                header,
                records,
            });
        } else {
            self.frames.push(ScannedFrame { offset, header, committed, start, records });
        }
        (self.end, self.last_seq, self.last) = (end, header.seq, after);
    }

    fn take_bad(&mut self, bad: &BadFrames, stated: Option<StatedEnd>) {
        let BadFrames { offset, seq, check, end, last, header, has_remnant } = *bad;
        let watermark_seq = header.map_or(0, |header| header.durable_seq);
        self.watermark_seq = self.watermark_seq.max(watermark_seq);
        if let Some(failure) = &mut self.failure {
            failure.has_remnants |= has_remnant;
            return;
        }
        // The invalid frame counts as an interrupted write in three cases: part of its header
        // exists, a later frame exists, or no valid frame precedes it in the segment. In the last
        // case, the segment header exists without the first frame, although the two are written
        // together.
        let has_remnants = has_remnant || last.is_some() || self.frames.is_empty();
        let failure = Failure { offset, seq, check, indices: bad.indices(), has_remnants };
        let is_one_frame = last.is_some_and(|(last_seq, _)| last_seq == seq);
        let last = last.or(stated.map(|stated| (stated.last_seq, stated.last)));
        let hole = last.map(|(last_seq, after)| {
            let (before, kept, records) = (self.last, self.last.last.index, None);
            ScannedHole { failure, end, last_seq, before, after, kept, header, records }
        });
        let hole = hole.filter(ScannedHole::has_room_for_frames).and_then(|hole| {
            if replaces(&hole) {
                let kept = hole.kept_despite_replacement(is_one_frame);
                self.accepts_replacements.then_some(ScannedHole { kept, ..hole })
            } else {
                hole.has_room_for_entries().then_some(hole)
            }
        });
        if let Some(hole) = hole {
            (self.end, self.last_seq, self.last) = (hole.end, hole.last_seq, hole.after);
            self.holes.push(hole);
        } else {
            self.failure = Some(failure);
        }
    }
}

impl ScannedHole {
    /// Returns the first entry index that these invalid frames can contain.
    pub(crate) fn first_index(&self) -> u64 {
        self.kept + 1
    }

    /// Returns the first and last lost entry index for reports, or `(0, 0)` if there are none.
    pub(crate) fn indices(&self) -> (u64, u64) {
        match self.header {
            Some(header) => self.failure.indices.unwrap_or(header.indices()),
            None if self.after.last.index < self.first_index() => (0, 0),
            None => (self.first_index(), self.after.last.index),
        }
    }

    fn has_room_for_frames(&self) -> bool {
        let frames = (self.last_seq + 1).saturating_sub(self.failure.seq);
        (1..=(self.end - self.failure.offset) / BLOCK_BYTES as u64).contains(&frames)
    }

    /// Returns whether these invalid frames can have appended the entries between `before` and
    /// `after`.
    fn has_room_for_entries(&self) -> bool {
        let (before, after) = (self.before.last, self.after.last);
        match after.index.checked_sub(before.index) {
            Some(0) => after == before,
            added => added.is_some_and(|added| added <= self.entries_max()),
        }
    }

    /// Returns the last entry before those that these invalid frames can hold. That is exact if
    /// `after` describes the only frame.
    fn kept_despite_replacement(&self, is_one_frame: bool) -> u64 {
        match (is_one_frame, self.after.first_index) {
            (true, 0) => self.after.last.index,
            (true, first) => self.after.last.index.min(first - 1),
            (false, _) => self.after.last.index.saturating_sub(self.entries_max()),
        }
    }

    fn entries_max(&self) -> u64 {
        (self.end - self.failure.offset) / RECORD_HEADER_BYTES as u64
    }
}

/// Returns whether one of the invalid frames in `hole` replaced entries or reset the log.
fn replaces(hole: &ScannedHole) -> bool {
    hole.after.replaced_seq >= hole.failure.seq && !mutant::is(Mutant::ReplacementOverlooked)
}
