//! Log recovery: classifies the first invalid frame, walks back over the needed segments, and
//! replays them. It only reads, through the [`Slots`] trait, and never writes or deletes.
//!
//! Invariants:
//! - The recovered log is a prefix of the frames that were written.
//! - It includes every acknowledged frame, or recovery fails.
//! - Repeating recovery gives the same result.
//! - A corrupt acknowledged frame is included if it is certain which entries it added. Those
//!   entries are present, and faulty until a REPAIR record supplies them.
//! - A single read never causes truncation; see [`confirm`].
//! - Frames that recovery does not read change neither the log's end nor any term; see
//!   [`deferral`].
//! - Either retained checkpoint suffices; see [`released`].

use std::collections::{BTreeMap, VecDeque};

use self::open_frame::Restored;
use crate::damage::{Check, Damage, Hole, HoleFate, Proof, TornTail};
use crate::error::OpenError;
use crate::format::{BLOCK_BYTES, SEGMENT_HEADER_BYTES, TERM_UNKNOWN, slot_path};
use crate::log::index::LogIndex;
use crate::log::locations::EntryLocations;
use crate::mutant::{self, Mutant};
use crate::options::OnDamage;
use crate::segment::frame::{FrameExtent, FrameHeader, LogTag, Predecessor, Record, RecordKind};
use crate::segment::header::{FirstBlock, Segment, SegmentHeader, ValidEnd};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::open_frame::FrameVersion;
use crate::segment::reader::{has_first_frame, log_headers};
use crate::segment::scan::{
    Failure, FrameRun, Scan, ScannedFrame, ScannedHole, Scanner, StatedEnd,
};
use crate::tail::TailRecord;
use crate::types::{CheckpointInfo, Entry, HardState, Location, Position};

mod confirm;
mod copies;
mod deferral;
mod holes;
mod marked;
pub(crate) mod open_frame;
mod released;
mod search;

/// Read access to the slots, the preallocated files that store the log.
pub(crate) trait Slots {
    /// Returns the numbers of the log files (slots), ascending.
    fn numbers(&self) -> Vec<u32>;
    /// Reads `bytes` at `offset` of log file `slot` from the device, replacing the contents of
    /// `into`. Fills unreadable blocks with bytes that fail every check, and returns their offsets.
    ///
    /// Requires: `offset` and `bytes` are multiples of the block size, and within the file.
    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64>;
    /// Like [`Slots::read`] from offset 0, but reports progress. As data arrives, `on_progress` is
    /// called with all bytes read so far. The last call receives all of the data.
    fn read_streaming(
        &mut self,
        slot: u32,
        bytes: u64,
        into: &mut Vec<u8>,
        on_progress: &mut dyn FnMut(&[u8]),
    ) -> Vec<u64> {
        let unreadable = self.read(slot, 0, bytes, into);
        on_progress(into);
        unreadable
    }
    /// Offers the bytes of a segment that the caller will read again, to replay its entries.
    /// Segments are offered newest first.
    fn keep(&mut self, _slot: u32, _segment: &[u8]) {}
}

/// The inputs to log recovery other than the log files themselves.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct RecoveryInput<'a> {
    /// The directory name used in error messages.
    pub(crate) dir: &'a str,
    pub(crate) log_id: u128,
    pub(crate) slot_bytes: u64,
    /// The valid checkpoints, newest first; at most two.
    pub(crate) checkpoints: &'a [CheckpointInfo],
    /// The log files that store values of a retained checkpoint. These files have not been reused
    /// since that checkpoint became durable.
    pub(crate) held: &'a [u32],
    /// See [`crate::Meta::closed_seq`].
    pub(crate) closed_seq: u64,
    /// The newest valid record of the tail file, if the directory has one.
    pub(crate) tail: Option<&'a TailRecord>,
    /// See [`crate::Options::keeps_marks`].
    pub(crate) keeps_marks: bool,
    /// Whether log files may have been returned to the file system, and created again.
    pub(crate) has_returned: bool,
    pub(crate) on_damage: OnDamage,
    /// Entries of this kind are returned to the caller, in [`RecoveredLog::marked`].
    pub(crate) marked_kind: Option<u8>,
    /// See [`crate::Options::defers_verification`]. Requires: no checkpoint was found corrupt,
    /// because that checkpoint may have been the only evidence of a newer segment.
    pub(crate) defers_verification: bool,
    /// See [`crate::Options::defers_replay`].
    pub(crate) defers_replay: bool,
}

/// The log state that recovery rebuilt from the log files.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredLog {
    pub(crate) hard_state: HardState,
    pub(crate) index: LogIndex,
    /// The payload locations of the entries after the newest checkpoint.
    pub(crate) locations: EntryLocations,
    /// The log segments that are still needed, oldest first. The last one was being written at
    /// shutdown.
    pub(crate) chain: VecDeque<Segment>,
    /// Whether the log can keep appending to its newest segment; see [`RecoveredLog::can_resume`].
    pub(crate) is_resumable: bool,
    pub(crate) last_seq: u64,
    /// The sequence number of the newest frame that changed the log or the hard state.
    pub(crate) data_seq: u64,
    /// The highest frame sequence number that the newest segment records as durable.
    pub(crate) watermark_seq: u64,
    /// The highest index in a commit mark of the recovered frames.
    pub(crate) committed: u64,
    /// The frame that was taken from the tail file, and is not in its slot.
    pub(crate) restored: Option<FrameVersion>,
    pub(crate) prev: Predecessor,
    pub(crate) number: u64,
    /// The highest segment number among the value segments. Value segments store values outside the
    /// log.
    pub(crate) values_number: u64,
    pub(crate) epoch: u64,
    /// The slots whose first block is all zeros.
    pub(crate) blank: Vec<u32>,
    pub(crate) frames: u64,
    pub(crate) bytes_scanned: u64,
    pub(crate) torn: Option<TornTail>,
    /// The runs of corrupt frames in the recovered log, in order, each with its repair state.
    pub(crate) holes: Vec<(Hole, HoleFate)>,
    /// See [`crate::Report::lost_headers`].
    pub(crate) lost_headers: Vec<u32>,
    /// Whether a checkpoint from a peer replaced the log.
    pub(crate) was_reset: bool,
    /// See [`crate::Report::lost_segment`].
    pub(crate) lost_segment: Option<u64>,
    /// The readable entries of kind [`RecoveryInput::marked_kind`] after the newest checkpoint, in
    /// index order.
    pub(crate) marked: Vec<Entry>,
}

impl RecoveredLog {
    /// Returns whether the log can keep appending to its newest segment. There are two cases in
    /// which an existing segment cannot be continued:
    /// - After a torn write, the leftover bytes must never be read again. Only a new segment header
    ///   can record where the valid data ends.
    /// - After a peer's checkpoint replaced the log, a new segment header must record that fact.
    fn can_resume(&self) -> bool {
        !self.chain.is_empty() && self.torn.is_none() && !self.was_reset
    }
}

/// Whether the first invalid frame of the newest segment is corruption or a torn write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The invalid frame had been durable, so it is corrupt and must not be truncated.
    Corrupt(Proof),
    /// A torn write: the invalid frame, or an earlier one, was still in flight at the crash. The
    /// invalid frame and all later ones are truncated.
    Torn,
}

/// How much of each log file recovery reads first: the segment header and the first frame's header
/// block.
const START_BYTES: u64 = (SEGMENT_HEADER_BYTES + BLOCK_BYTES) as u64;

/// Classifies the invalid frame `seq` as corrupt or torn. The frame is corrupt if a durability
/// watermark on disk shows that it had been durable.
///
/// | location of the frame         | watermark `>= seq` in             | verdict         |
/// |-------------------------------|-----------------------------------|-----------------|
/// | before a segment's stated end | the next segment's header         | corrupt         |
/// | in the newest segment         | a later frame of the same segment | corrupt         |
/// | in the newest segment         | a frame in another slot           | corrupt         |
/// | in the newest segment         | the tail file                     | corrupt         |
/// | in the newest segment         | a checkpoint taken on this node   | corrupt         |
/// | in the newest segment         | `META`, since a clean close       | corrupt         |
/// | in the newest segment         | none, even if valid frames follow | torn: truncated |
///
/// A segment header is a watermark because a new segment is opened only after all earlier frames
/// are durable. It does not matter whether the header or a payload failed, because a write can tear
/// anywhere (pitfalls P10, P12, P13).
///
/// Consecutive corrupt frames form a hole under two conditions: their effect on the log is certain
/// ([`ScannedHole`]), and a watermark in their own segment or its successor covers them all. A
/// watermark in a checkpoint or another slot is not enough. The frames here may have been torn, and
/// a later segment may have reused their numbers and then lost its header. The watermark would then
/// refer to that segment's frames.
///
/// Recovery accepts a hole if REPAIR records hold all of its needed entries; otherwise [`OnDamage`]
/// decides. Any other corrupt frame makes recovery fail.
pub(crate) fn decide(seq: u64, witnesses: &[Proof]) -> Verdict {
    let covers_frame = |proof: &&Proof| match proof {
        Proof::Successor => true,
        Proof::LaterFrame { durable_seq }
        | Proof::OtherSlot { durable_seq, .. }
        | Proof::Tail { durable_seq }
        | Proof::Closed { durable_seq }
        | Proof::Checkpoint { durable_seq, .. } => *durable_seq >= seq,
    };
    match witnesses.iter().find(covers_frame) {
        Some(_) if mutant::is(Mutant::BadFrameIsEnd) => Verdict::Torn,
        Some(proof) => Verdict::Corrupt(*proof),
        None => Verdict::Torn,
    }
}

/// Recovers the log. If two reads of the same location return different data, runs recovery a
/// second time and accepts the data that verifies in that attempt.
pub(crate) fn recover(
    slots: &mut dyn Slots,
    input: &RecoveryInput<'_>,
) -> Result<RecoveredLog, OpenError> {
    match recover_attempt(slots, input, None) {
        Err(OpenError::Unsteady { slot, offset, .. }) => {
            recover_attempt(slots, input, Some((slot, offset)))
        }
        result => result,
    }
}

/// Runs one recovery attempt. Fails if two reads of the same location return different data.
/// `suspect` is the `(slot, offset)` at which that happened in the previous attempt, if any. This
/// attempt also fails unless the data at `suspect` verifies.
fn recover_attempt(
    slots: &mut dyn Slots,
    input: &RecoveryInput<'_>,
    suspect: Option<(u32, u64)>,
) -> Result<RecoveredLog, OpenError> {
    let mut recovery = Recovery::new(slots, input, suspect);
    let mut headers = recovery.headers()?;
    recovery.restore_headers(&mut headers);
    let newest = headers.last_key_value().map(|(_, header)| *header);
    let mut segments = VecDeque::new();
    if let Some(newest) = newest {
        segments.push_back(recovery.scan_segment(newest, None)?);
        recovery.walk_back(&headers, newest, &mut segments)?;
    }
    recovery.classify_tail(&mut segments, newest)?;
    if let Some(newest) = newest {
        // Look for older segments again: truncating the torn tail may have removed a record that
        // made one of them unnecessary.
        recovery.walk_back(&headers, newest, &mut segments)?;
    }
    recovery.scan_deferred_if_damaged(&mut segments)?;
    let log = recovery.replay(&segments, newest)?;
    match log.index.faulty().into_iter().find(|_| input.on_damage == OnDamage::Refuse) {
        Some(faulty) if !mutant::is(Mutant::FaultyOpened) => {
            let (dir, damage) = (input.dir.to_owned(), Box::new(faulty.hole.damage));
            Err(OpenError::Damaged { dir, damage })
        }
        _ => Ok(log),
    }
}

struct Recovery<'a> {
    slots: &'a mut dyn Slots,
    input: &'a RecoveryInput<'a>,
    tag: LogTag,
    bytes: Vec<u8>,
    bytes_scanned: u64,
    /// What each log file starts with.
    starts: BTreeMap<u32, Start>,
    /// The copies of segment headers in the valid headers of their successors.
    copies: Vec<SegmentHeader>,
    /// The highest segment number among the value segments. Value segments store values outside the
    /// log.
    values_number: u64,
    torn: Option<TornTail>,
    restored: Option<Restored>,
    /// The offsets of the unreadable blocks in the newest segment, ascending.
    unreadable: Vec<u64>,
    /// The `(slot, offset)` at which two reads returned different data in the previous recovery
    /// attempt. It is the position of a frame or a segment header.
    suspect: Option<(u32, u64)>,
    /// The scanned entries of kind [`RecoveryInput::marked_kind`], with their payload locations.
    marked: Vec<(Location, Entry)>,
    /// The log start that the tail file or the newest segment records.
    recorded_start: Position,
    /// See [`crate::Report::lost_segment`].
    lost_segment: Option<u64>,
    /// Whether no slot has a valid header for `lost_segment`, and its slot may have been returned.
    is_lost_segment_returned: bool,
}

/// The content of a log file's first two blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Start {
    /// A segment header, and the header of that segment's first frame.
    Valid,
    /// A segment header without its first frame.
    BadFrame,
    /// The first block is neither blank nor a segment header.
    BadHeader,
    Blank,
}

/// A segment's header and scan result.
struct Scanned {
    header: SegmentHeader,
    scan: Scan,
    /// For each run of corrupt frames in the segment, the proof that it had been durable.
    proofs: Vec<Proof>,
    /// The highest frame sequence number seen in this segment's log file, including frames from
    /// other uses of the file. `None` if too little of the file was read to rule out that a newer
    /// segment reused it.
    newest_seq: Option<u64>,
    /// The frames after `scan`, if they were not read.
    deferred: Option<FrameRun>,
}

impl<'a> Recovery<'a> {
    fn new(
        slots: &'a mut dyn Slots,
        input: &'a RecoveryInput<'a>,
        suspect: Option<(u32, u64)>,
    ) -> Recovery<'a> {
        let tag = LogTag::of(input.log_id);
        Recovery {
            slots,
            input,
            tag,
            bytes: Vec::new(),
            bytes_scanned: 0,
            starts: BTreeMap::new(),
            copies: Vec::new(),
            values_number: 0,
            torn: None,
            restored: None,
            unreadable: Vec::new(),
            suspect,
            marked: Vec::new(),
            recorded_start: Position::default(),
            lost_segment: None,
            is_lost_segment_returned: false,
        }
    }

    /// Reads the first `bytes` of log file `slot` into `self.bytes`. Returns the offsets of
    /// unreadable blocks.
    fn read(&mut self, slot: u32, bytes: u64) -> Vec<u64> {
        self.bytes_scanned += bytes;
        self.slots.read(slot, 0, bytes, &mut self.bytes)
    }

    /// Reads the start of every log file, and returns the log segment headers by segment number.
    fn headers(&mut self) -> Result<BTreeMap<u64, SegmentHeader>, OpenError> {
        let mut headers: BTreeMap<u64, SegmentHeader> = BTreeMap::new();
        for slot in self.slots.numbers() {
            if self.read(slot, START_BYTES).contains(&0) {
                return Err(self.unreadable(slot, 0));
            }
            let head = SegmentHeader::classify(
                &self.bytes,
                self.input.log_id,
                slot,
                self.input.slot_bytes,
            );
            let start = match &head {
                FirstBlock::Segment(header) if has_first_frame(&self.bytes, header, self.tag) => {
                    Start::Valid
                }
                FirstBlock::Segment(_) => Start::BadFrame,
                FirstBlock::Bad(_) => Start::BadHeader,
                FirstBlock::Blank => Start::Blank,
            };
            self.starts.insert(slot, start);
            let FirstBlock::Segment(header) = head else { continue };
            if header.kind == SegmentKind::Values {
                self.values_number = self.values_number.max(header.number);
                continue;
            }
            self.copies.extend(SegmentHeader::copy_in(&self.bytes));
            if let Some(other) = headers.insert(header.number, header) {
                return Err(OpenError::SegmentTwice {
                    dir: self.input.dir.to_owned(),
                    number: header.number,
                    first: other.slot,
                    second: slot,
                });
            }
        }
        Ok(headers)
    }

    /// Prepends older segments to `segments` until they contain every needed entry.
    fn walk_back(
        &mut self,
        headers: &BTreeMap<u64, SegmentHeader>,
        newest: SegmentHeader,
        segments: &mut VecDeque<Scanned>,
    ) -> Result<(), OpenError> {
        self.lost_segment = None;
        let marked = segments.back().map_or_default(|it| it.scan.marked_start());
        self.recorded_start = self.input.tail.map_or(marked, |it| it.marks.start.max(marked));
        self.recorded_start = self.recorded_start.max(newest.log_start);
        let log_start = self.log_start();
        let mut may_be_released = segments.iter().any(|it| self.reaches_sole_checkpoint(it));
        while let Some(oldest) = segments.front()
            && !oldest.covers(log_start)
        {
            may_be_released = may_be_released || self.reaches_sole_checkpoint(oldest);
            let successor = oldest.header;
            let ValidEnd { number, .. } = successor.before;
            let scanned = match headers.get(&number).copied() {
                header if may_be_released => self.scan_if_retained(header, successor)?,
                Some(header) => Some(self.scan_sealed(header, successor)?),
                None => {
                    let (dir, successor) = (self.input.dir.to_owned(), successor.number);
                    return Err(OpenError::SegmentMissing { dir, number, successor, log_start });
                }
            };
            let Some(scanned) = scanned else {
                self.lost_segment = Some(number);
                // A corrupt header may be that of the lost segment.
                let may_exist = headers.contains_key(&number)
                    || self.starts.values().any(|start| *start == Start::BadHeader);
                self.is_lost_segment_returned = self.input.has_returned && !may_exist;
                break;
            };
            segments.push_front(scanned);
        }
        Ok(())
    }

    /// Scans as much of the predecessor of `successor` as cannot be deferred.
    fn scan_sealed(
        &mut self,
        header: SegmentHeader,
        successor: SegmentHeader,
    ) -> Result<Scanned, OpenError> {
        let is_deferrable = !self.is_header_lost(header.slot);
        match is_deferrable.then(|| self.scan_start(header, &successor)).flatten() {
            Some(scanned) => Ok(scanned),
            None => self.scan_segment(header, Some(successor)),
        }
    }

    /// Returns the log start: only the entries after this position are still needed. The earlier
    /// entries were either dropped by a reset, or are no longer needed by any retained checkpoint.
    fn log_start(&self) -> Position {
        let stated = self.recorded_start;
        match self.input.checkpoints {
            [_, older] if older.keeps_after.index > stated.index => older.keeps_after,
            [only] if self.lost_segment.is_some() => only.keeps_after,
            _ => stated,
        }
    }

    /// Reads and scans a segment. The header of the next segment, `successor`, records where this
    /// one ends. If a successor is given, the frames found here (valid or corrupt) must reach
    /// exactly that end.
    fn scan_segment(
        &mut self,
        header: SegmentHeader,
        successor: Option<SegmentHeader>,
    ) -> Result<Scanned, OpenError> {
        let stated = successor.as_ref().map(stated_end);
        let read_bytes = stated.map_or(self.input.slot_bytes, |stated| stated.end);
        self.bytes_scanned += read_bytes;
        let mut scanner = Scanner::new(&header, self.tag, read_bytes, stated)
            .accepting_replacements(self.input.keeps_marks);
        let is_newest = stated.is_none();
        let settled = if is_newest { self.bytes_before_open_frame(&header) } else { usize::MAX };
        let mut advance = |bytes: &[u8]| scanner.advance(&bytes[..settled.min(bytes.len())]);
        let unreadable =
            self.slots.read_streaming(header.slot, read_bytes, &mut self.bytes, &mut advance);
        if is_newest {
            self.restore_open_frame(&header, &unreadable)?;
        }
        let scan = scanner.end(&self.bytes);
        self.copy_marked(header.slot, &scan);
        let failures = scan.holes.iter().map(|hole| hole.failure).chain(scan.failure);
        failures.into_iter().try_for_each(|failure| self.confirm_bad(&header, failure))?;
        if is_newest || scan.last.last.index > self.applied() {
            let end = usize::try_from(scan.end).expect("a slot is at most 1 GiB");
            self.slots.keep(header.slot, self.bytes.get(..end).unwrap_or_default());
        }
        let Some(stated) = stated else {
            self.unreadable = unreadable;
            let (proofs, newest_seq) = (Vec::new(), None);
            return Ok(Scanned { header, scan, proofs, newest_seq, deferred: None });
        };
        if let Some(failure) = scan.failure {
            return Err(self.damaged(header.slot, failure, Proof::Successor));
        }
        if (scan.last_seq, scan.last.crc) != (stated.last_seq, stated.last.crc) {
            let failure = Failure {
                offset: scan.frames.last().map_or(scan.end, |frame| frame.offset),
                seq: stated.last_seq,
                check: Check::Chain,
                indices: None,
                has_remnants: true,
            };
            return Err(self.damaged(header.slot, failure, Proof::Successor));
        }
        let proofs = vec![Proof::Successor; scan.holes.len()];
        let shows_all = read_bytes >= self.second_frame_bytes() && unreadable.is_empty();
        let seqs = log_headers(&self.bytes, header.slot, self.tag).map(|frame| frame.seq);
        let newest_seq = seqs.max().filter(|_| shows_all);
        Ok(Scanned { header, scan, proofs, newest_seq, deferred: None })
    }

    /// Classifies each invalid frame of the newest segment as corrupt or torn, in order, to find
    /// the end of the log.
    fn classify_tail(
        &mut self,
        segments: &mut VecDeque<Scanned>,
        newest: Option<SegmentHeader>,
    ) -> Result<(), OpenError> {
        let (first, watermark_seq) = match segments.back() {
            Some(Scanned { scan, .. }) => {
                (scan.first_failure().unwrap_or(end_of(scan)), scan.watermark_seq)
            }
            None => (Failure { seq: 1, ..BLANK_FAILURE }, 0),
        };
        let witnesses = self.witnesses(segments, newest, first.seq, watermark_seq)?;
        let Some(Scanned { header, scan, proofs, .. }) = segments.back_mut() else {
            return self.classify_end(0, first, &witnesses);
        };
        let own =
            if mutant::is(Mutant::HoleProvenElsewhere) { &witnesses } else { &witnesses[..1] };
        for hole in 0..scan.holes.len() {
            let ScannedHole { failure, last_seq, .. } = &scan.holes[hole];
            let proven_upto =
                if mutant::is(Mutant::HoleUnproven) { failure.seq } else { *last_seq };
            match decide(proven_upto, own) {
                Verdict::Corrupt(proof) => proofs.push(proof),
                Verdict::Torn => {
                    scan.cut_before(hole);
                    break;
                }
            }
        }
        let failure = scan.failure.unwrap_or(end_of(scan));
        self.classify_end(header.slot, failure, &witnesses)?;
        self.classify_restored(&witnesses)
    }

    /// Decides what the first invalid frame after the last recovered one means. If the frame is
    /// torn, records the torn tail. Fails if the frame is corrupt, or if unreadable blocks follow
    /// it.
    fn classify_end(
        &mut self,
        slot: u32,
        failure: Failure,
        witnesses: &[Proof],
    ) -> Result<(), OpenError> {
        if let Verdict::Corrupt(proof) = decide(failure.seq, witnesses) {
            return Err(self.damaged(slot, failure, proof));
        }
        let Failure { offset, seq, check, has_remnants, .. } = failure;
        if let Some(unreadable) = self.unreadable.iter().find(|unreadable| **unreadable >= offset) {
            return Err(self.unreadable(slot, *unreadable));
        }
        self.torn = has_remnants.then_some(TornTail { slot, offset, seq, check });
        Ok(())
    }

    /// Collects evidence that the first invalid frame, `first_seq`, had been durable. The first
    /// item returned comes from the frame's own segment: `watermark_seq` is the highest sequence
    /// number that this segment records as durable.
    fn witnesses(
        &mut self,
        segments: &VecDeque<Scanned>,
        newest: Option<SegmentHeader>,
        first_seq: u64,
        watermark_seq: u64,
    ) -> Result<Vec<Proof>, OpenError> {
        let mut witnesses = vec![Proof::LaterFrame { durable_seq: watermark_seq }];
        for checkpoint in self.input.checkpoints {
            if mutant::is(Mutant::CheckpointProvesNothing) {
                break;
            }
            let CheckpointInfo { at, durable_seq, .. } = *checkpoint;
            witnesses.push(Proof::Checkpoint { index: at.index, durable_seq });
        }
        if !mutant::is(Mutant::OtherSlotProvesNothing) {
            self.collect_slot_watermarks(segments, newest, first_seq, &mut witnesses)?;
        }
        witnesses.extend(self.input.tail.map(|it| Proof::Tail { durable_seq: it.durable_seq }));
        witnesses.push(Proof::Closed { durable_seq: self.input.closed_seq });
        Ok(witnesses)
    }

    /// Builds the error for an unreadable block. Recovery must not treat such a block as a torn
    /// write.
    fn unreadable(&self, slot: u32, offset: u64) -> OpenError {
        let (dir, path) = (self.input.dir.to_owned(), slot_path(slot));
        OpenError::Unreadable { dir, path, offset }
    }

    fn damaged(&self, slot: u32, failure: Failure, proof: Proof) -> OpenError {
        let Failure { offset, seq, check, indices, .. } = failure;
        let proof = Some(proof);
        let damage = Box::new(Damage { slot, offset, seq, indices, check, proof });
        OpenError::Damaged { dir: self.input.dir.to_owned(), damage }
    }

    /// Applies every record in order, then reconciles the log with the checkpoints.
    fn replay(
        self,
        segments: &VecDeque<Scanned>,
        newest: Option<SegmentHeader>,
    ) -> Result<RecoveredLog, OpenError> {
        let blank = self.starts.iter().filter(|(_, start)| **start == Start::Blank);
        let mut log = RecoveredLog {
            hard_state: newest.map_or_default(|header| header.hard_state),
            index: LogIndex::default(),
            locations: EntryLocations::starting_after(self.applied()),
            chain: VecDeque::new(),
            is_resumable: false,
            lost_headers: self.lost_headers(segments),
            last_seq: newest.map_or(0, |header| header.first_seq - 1),
            data_seq: 0,
            watermark_seq: 0,
            committed: 0,
            restored: self.restored.as_ref().map(|it| it.frame.clone()),
            prev: newest.map_or_default(|header| header.prev),
            number: newest.map_or(0, |header| header.number),
            values_number: self.values_number,
            epoch: newest.map_or(0, |header| header.epoch),
            blank: blank.map(|(slot, _)| *slot).collect(),
            frames: 0,
            bytes_scanned: self.bytes_scanned,
            torn: self.torn,
            holes: Vec::new(),
            was_reset: false,
            lost_segment: self.lost_segment.filter(|_| !self.is_lost_segment_returned),
            marked: Vec::new(),
        };
        if let Some(oldest) = segments.front() {
            log.index = LogIndex::starting_after(oldest.header.prev.last);
        }
        for segment in segments {
            self.replay_segment(segment, &mut log)?;
        }
        self.resolve_start(&mut log)?;
        for (hole, fate) in &mut log.holes {
            *fate = log.index.hole_repair_state(hole.last_seq);
        }
        log.is_resumable = log.can_resume();
        log.marked = self.live_marked(&log);
        Ok(log)
    }

    fn replay_segment(&self, segment: &Scanned, log: &mut RecoveredLog) -> Result<(), OpenError> {
        let Scanned { header, scan, proofs, deferred, .. } = segment;
        if header.prev.last != log.index.last() {
            // The segment header's last entry differs from that of the log replayed so far. That is
            // valid if the header records a truncation, or an empty log, which happens when an earlier
            // startup found a newer checkpoint from a peer. Any other difference is corruption.
            let mismatch =
                || self.index_mismatch(header.slot, SEGMENT_HEADER_BYTES as u64, header.first_seq);
            if header.log_start == header.prev.last {
                log.index.restart_after(header.log_start);
            } else if header.before.truncated.is_some() {
                log.index.cut_after(header.prev.last).map_err(|_| mismatch())?;
            } else {
                return Err(mismatch());
            }
        }
        log.hard_state = header.hard_state;
        log.watermark_seq = header.first_seq - 1;
        // A segment with corrupt frames counts as having records, because the content of those
        // frames is unknown.
        let mut has_records = !scan.holes.is_empty();
        let mut holes = scan.holes.iter().zip(proofs).peekable();
        for frame in &scan.frames {
            while let Some((hole, proof)) =
                holes.next_if(|(hole, _)| hole.last_seq < frame.header.seq)
            {
                self.replay_hole(header, scan, hole, *proof, log)?;
            }
            let records = scan.records_of(frame);
            has_records |= !records.is_empty();
            replay_frame(frame, records, &mut log.index, &mut log.locations)
                .map_err(|_| self.index_mismatch(header.slot, frame.offset, frame.header.seq))?;
            log.hard_state = frame.header.hard_state;
            log.watermark_seq = log.watermark_seq.max(frame.header.durable_seq);
            log.committed = log.committed.max(frame.committed);
            if frame.header.kind == FrameKind::Data {
                log.data_seq = frame.header.seq;
            }
            log.frames += 1;
        }
        for (hole, proof) in holes {
            self.replay_hole(header, scan, hole, *proof, log)?;
        }
        let mut end = StatedEnd { end: scan.end, last_seq: scan.last_seq, last: scan.last };
        if let Some(run) = deferred {
            log.index.append_deferred(*run);
            (end, has_records) = (run.end, true);
        }
        log.last_seq = end.last_seq;
        log.prev = end.last;
        log.chain.push_back(Segment {
            last_seq: end.last_seq,
            last: end.last,
            end: end.end,
            has_records,
            ..Segment::empty(*header)
        });
        Ok(())
    }

    fn index_mismatch(&self, slot: u32, offset: u64, seq: u64) -> OpenError {
        let failure = Failure { offset, seq, check: Check::Indices, ..BLANK_FAILURE };
        self.damaged(slot, failure, Proof::Successor)
    }

    /// Sets the log start, and checks that the newest checkpoint and the log connect without a gap.
    fn resolve_start(&self, log: &mut RecoveredLog) -> Result<(), OpenError> {
        let checkpoint = self.input.checkpoints.first().copied();
        let log_start = self.log_start();
        let stored = log.index.start().index..=log.index.last().index;
        // If the log starts at a peer's checkpoint, purging would replace the log's own term there,
        // and so hide a conflict (pitfall P32).
        let may_conflict = self.lost_segment.is_some()
            && checkpoint.is_some_and(|info| info.installed)
            && log.index.term_at(log_start.index) != Some(log_start.term);
        if stored.contains(&log_start.index) && !may_conflict {
            log.index.purge_upto(log_start);
        }
        if let Some(CheckpointInfo { at, installed: true, .. }) = checkpoint
            && log.index.term_at(at.index) == Some(TERM_UNKNOWN)
        {
            // The checkpoint came from a peer, and the log entry at its index is corrupt and has
            // lost its term. Recovery therefore cannot tell whether the checkpoint matches the log
            // or replaces it.
            let faulty = log.index.faulty_in(&log.index.frame_of(at.index));
            let (dir, damage) = (self.input.dir.to_owned(), Box::new(faulty.hole.damage));
            return Err(OpenError::Damaged { dir, damage });
        }
        if let Some(CheckpointInfo { at, installed: true, .. }) = checkpoint
            && at.index >= log.index.start().index
            && log.index.term_at(at.index) != Some(at.term)
        {
            log.index.restart_after(at);
            log.prev.last = at;
            log.was_reset = true;
            return Ok(());
        }
        let (start, last) = (log.index.start().index, log.index.last().index);
        let reached = checkpoint.map_or(0, |info| info.at.index);
        let is_trimmed = self.input.keeps_marks && start == log_start.index;
        if (start > reached && !is_trimmed) || start < log_start.index {
            return Err(self.gap(start.max(log_start.index)));
        }
        if reached > last {
            let dir = self.input.dir.to_owned();
            return Err(OpenError::Short { dir, last, checkpoint: reached });
        }
        Ok(())
    }

    /// Returns the newest checkpoint's index. Entries up to it need not be applied again.
    fn applied(&self) -> u64 {
        self.input.checkpoints.first().map_or(0, |info| info.at.index)
    }

    fn gap(&self, log_start: u64) -> OpenError {
        let checkpoint = self.input.checkpoints.first().map_or(0, |info| info.at.index);
        OpenError::Gap { dir: self.input.dir.to_owned(), log_start, checkpoint }
    }
}

impl Scanned {
    /// Returns true if recovery needs no earlier segment: this segment and its successors contain
    /// every live entry after `log_start`.
    fn covers(&self, log_start: Position) -> bool {
        self.header.prev.last.index <= log_start.index
            || self.header.log_start == self.header.prev.last
            || self.scan.holes.iter().any(|hole| hole.kept <= log_start.index)
            || self.scan.records().iter().any(|record| match record.kind {
                RecordKind::Entry(_) => record.at.index <= log_start.index + 1,
                RecordKind::Reset => true,
                RecordKind::Truncate => record.at.index <= log_start.index,
                RecordKind::Repair(_) | RecordKind::Values => false,
            })
    }
}

fn replay_frame(
    frame: &ScannedFrame,
    records: &[Record],
    index: &mut LogIndex,
    locations: &mut EntryLocations,
) -> Result<(), Check> {
    let extent = frame.header.extent();
    records.iter().try_for_each(|record| replay_record(record, extent, index, locations))?;
    check_frame(&frame.header, index)?;
    index.end_frame(extent);
    Ok(())
}

/// Applies a record from `frame` whose payload is intact.
fn replay_record(
    record: &Record,
    frame: FrameExtent,
    index: &mut LogIndex,
    locations: &mut EntryLocations,
) -> Result<(), Check> {
    let location = record_location(frame.slot, frame.offset(), record);
    match record.kind {
        RecordKind::Entry(_) => {
            index.entry(record.at)?;
            locations.push(record.at.index, location);
        }
        RecordKind::Repair(_) if mutant::is(Mutant::RepairForgotten) => {}
        RecordKind::Repair(_) => {
            if index.repair(record.at, frame)? {
                locations.repair(record.at.index, location);
            }
        }
        RecordKind::Reset => index.reset(record.at),
        RecordKind::Truncate => {
            index.truncate_after(record.at)?;
            locations.truncate_from(record.at.index + 1);
        }
        RecordKind::Values => unreachable!("the log has no VALUES frames"),
    }
    Ok(())
}

/// Checks a frame's header against the log index, after the frame's records were applied. The last
/// entry, the first index and the `replaces` flag must match.
fn check_frame(header: &FrameHeader, index: &LogIndex) -> Result<(), Check> {
    let actual = (index.last(), index.open_first_index(), index.open_replaces());
    if actual == (header.last, header.first_index, header.replaces) {
        Ok(())
    } else {
        Err(Check::Indices)
    }
}

/// Returns the location of a record's payload, for the frame at `offset`.
fn record_location(slot: u32, offset: u64, record: &Record) -> Location {
    Location::new(slot, offset + record.start as u64)
}

/// Returns the end of the segment before `successor`. Any segments between the two held no records,
/// so that header describes the log as of this end, unless it records a truncation.
fn stated_end(successor: &SegmentHeader) -> StatedEnd {
    let ValidEnd { end, last_seq, last_crc, truncated, .. } = successor.before;
    let (last, replaced_seq) =
        truncated.unwrap_or((successor.prev.last, successor.prev.replaced_seq));
    StatedEnd {
        end,
        last_seq,
        last: Predecessor { crc: last_crc, last, replaced_seq, ..successor.prev },
    }
}

const BLANK_FAILURE: Failure = Failure {
    offset: SEGMENT_HEADER_BYTES as u64,
    seq: 0,
    check: Check::Magic,
    indices: None,
    has_remnants: false,
};

fn end_of(scan: &Scan) -> Failure {
    Failure { offset: scan.end, seq: scan.last_seq + 1, check: Check::Length, ..BLANK_FAILURE }
}

#[cfg(test)]
mod tests;
