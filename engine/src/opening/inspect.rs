//! Read-only inspection of a data directory: reports what recovery would find, and also verifies
//! the data that recovery does not read.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use super::slot_files::{Files, SlotFiles};
use super::{Checkpoints, DiscardSink, Extent, Opening, recovered};
use crate::checkpoint::retention::CheckpointFile;
use crate::damage::{Check, Damage};
use crate::disk::Disk;
use crate::disk::encrypted::Encrypted;
use crate::disk::refusal::Refusing;
use crate::error::OpenError;
use crate::format::{
    CHECKPOINT_DIR, META_PATH, SEGMENT_HEADER_BYTES, TAIL_PATH, WAL_NODE, checkpoint_path,
    slot_path,
};
use crate::keyring::Keyring;
use crate::log::recovery::open_frame::Restored;
use crate::log::recovery::{RecoveredLog, Slots};
use crate::names::{CheckpointName, checkpoint_name};
use crate::options::Options;
use crate::report::Recovered;
use crate::scrub::segment::check_slot;
use crate::segment::frame::{LogTag, Record, RecordKind};
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::scan::{Failure, Scan, ScannedFrame, ScannedHole, Scanner};
use crate::types::{CheckpointInfo, HardState, Meta, Position};

/// The result of [`verify`].
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The directory's identity and application metadata.
    pub meta: Meta,
    /// The state that opening the directory would recover. Inspection changes nothing and collects
    /// no entries, so `report.quarantined` and `marked` are empty.
    pub recovered: Recovered,
    /// The valid checkpoints, newest first; at most two.
    pub checkpoints: Vec<CheckpointInfo>,
    /// The path and failed check of each corrupt checkpoint, and of `META` and the tail file if one
    /// of their copies is corrupt. For a [`crate::Wal`], also of each log file whose header is
    /// lost, and of a missing checkpoint.
    pub damaged: Vec<(String, Check)>,
    /// The segments that are retained only because they store values of a checkpoint. Segments with
    /// an invalid header are omitted. Log segments come before segments that hold only values, and
    /// each group is sorted by number.
    pub held: Vec<HeldSegment>,
    /// Corruption in log files that are retained only for a checkpoint's values.
    pub rotten: Vec<Damage>,
}

/// A segment that the log no longer needs, but that stores values of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HeldSegment {
    /// Whether the segment holds Raft log entries, or values stored outside log entries.
    pub kind: SegmentKind,
    /// The segment's number. Log segments and segments that hold only values are numbered
    /// separately.
    pub number: u64,
    /// The number of the log file that holds the segment.
    pub slot: u32,
}

impl Inspection {
    /// Returns the segment in log file `slot`, if that file is retained only for a checkpoint's
    /// values. Returns `None` otherwise, or if the segment header is invalid.
    pub fn held_in(&self, slot: u32) -> Option<HeldSegment> {
        self.held.iter().find(|held| held.slot == slot).copied()
    }
}

/// Verifies a data directory without modifying it. Covers everything that recovery reads, all of
/// both checkpoints, and the log files that only checkpoints need. `dir_for_messages` is the path
/// shown in errors.
///
/// A segment's end is normally recorded in the header of a later segment. If no such header exists,
/// a corrupt frame in the segment is detected only if a later frame records it as durable. The
/// values in such a segment have their own checksums.
///
/// Errors: any error for which opening would reject the directory.
pub fn verify<D: Disk>(disk: D, dir_for_messages: &Path) -> Result<Inspection, OpenError> {
    verify_with(disk, dir_for_messages, None)
}

/// Like [`verify`], with the keyring that an encrypted directory needs.
pub fn verify_with<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    keyring: Option<&dyn Keyring>,
) -> Result<Inspection, OpenError> {
    let mut disk = Refusing::new(Encrypted::new(disk));
    let (mut opening, meta) = Opening::existing(&mut disk, dir_for_messages, keyring)?;
    let files = opening.slots(&meta)?;
    let tail = opening.tail(&meta)?.map(|found| found.tail.record);
    let checkpoints = opening.checkpoints(&meta, &mut DiscardSink)?;
    let mut damaged = opening.damaged(&meta, &checkpoints)?;
    damaged.extend(opening.report.meta_damage.map(|check| (META_PATH.to_owned(), check)));
    damaged.extend(opening.report.tail_damage.map(|check| (TAIL_PATH.to_owned(), check)));
    opening.check_referenced_slots(&files, &checkpoints)?;
    let options = Options { keeps_marks: meta.node == WAL_NODE, ..Options::default() };
    let (log, _) = opening.recover(&meta, &files, tail.as_ref(), &checkpoints, &options)?;
    damaged.extend(log.lost_headers.iter().map(|slot| (slot_path(*slot), Check::HeaderChecksum)));
    damaged.extend(opening.report.missing.iter().map(|path| (path.clone(), Check::Unreadable)));
    let (held, rotten) = opening.held(&meta, &files, &checkpoints, &log)?;
    let kept: Vec<CheckpointInfo> = checkpoints.good.iter().map(CheckpointFile::info).collect();
    let recovered = recovered(false, &log, checkpoints.newest(), opening.report);
    Ok(Inspection { meta, recovered, checkpoints: kept, damaged, held, rotten })
}

impl Opening<'_> {
    /// Lists the corrupt checkpoints. Also verifies all of the older checkpoint, which recovery
    /// reads only partly.
    fn damaged(
        &mut self,
        meta: &Meta,
        found: &Checkpoints,
    ) -> Result<Vec<(String, Check)>, OpenError> {
        let bad = found.bad.iter().map(|(index, check)| (checkpoint_path(*index), *check));
        let mut damaged: Vec<(String, Check)> = bad.collect();
        for kept in found.good.iter().skip(1) {
            let index = kept.info().at.index;
            if let Err(check) = self.checkpoint(meta, index, Extent::Whole(&mut DiscardSink))? {
                damaged.push((checkpoint_path(index), check));
            }
        }
        Ok(damaged)
    }

    /// Verifies the log files that are retained only because they store values of a checkpoint.
    /// Returns the segments in those files and any corruption found.
    fn held(
        &mut self,
        meta: &Meta,
        files: &Files,
        checkpoints: &Checkpoints,
        log: &RecoveredLog,
    ) -> Result<(Vec<HeldSegment>, Vec<Damage>), OpenError> {
        let in_log: BTreeSet<u32> = log.chain.iter().map(|segment| segment.slot).collect();
        let referenced: BTreeSet<u32> =
            checkpoints.good.iter().flat_map(CheckpointFile::slots).copied().collect();
        let (mut segments, mut rotten) = (Vec::new(), Vec::new());
        for slot in referenced.difference(&in_log) {
            let (head, bytes, refused) = self.slot(meta, files, *slot);
            if let Some(offset) = refused.first() {
                let (dir, path, offset) = (self.dir.clone(), slot_path(*slot), *offset);
                return Err(OpenError::Unreadable { dir, path, offset });
            }
            if let FirstBlock::Segment(SegmentHeader { kind, number, slot, .. }) = head {
                segments.push(HeldSegment { kind, number, slot });
            }
            rotten.extend(check_slot(meta, *slot, &bytes));
        }
        segments.sort_unstable();
        Ok((segments, rotten))
    }

    /// Reads and classifies the first block of a log file.
    fn head(&mut self, meta: &Meta, files: &Files, slot: u32) -> FirstBlock {
        let mut block = Vec::new();
        let mut slots = SlotFiles::new(&mut self.io, files);
        slots.read(slot, 0, SEGMENT_HEADER_BYTES as u64, &mut block);
        SegmentHeader::classify(&block, meta.log_id, slot, meta.slot_bytes)
    }

    /// Reads a whole log file. Returns its header, its bytes and the offsets of unreadable blocks.
    fn slot(&mut self, meta: &Meta, files: &Files, slot: u32) -> (FirstBlock, Vec<u8>, Vec<u64>) {
        let mut bytes = Vec::new();
        let mut slots = SlotFiles::new(&mut self.io, files);
        let refused = slots.read(slot, 0, meta.slot_bytes, &mut bytes);
        let head = SegmentHeader::classify(&bytes, meta.log_id, slot, meta.slot_bytes);
        (head, bytes, refused)
    }
}

fn scan(header: &SegmentHeader, meta: &Meta, bytes: &[u8]) -> Scan {
    Scanner::new(header, LogTag::of(meta.log_id), bytes.len() as u64, None).end(bytes)
}

/// An item reported by [`dump`].
#[derive(Clone, Copy, Debug)]
pub enum Dumped<'a> {
    /// The directory's `META`. Reported first.
    Meta(&'a Meta),
    /// A checkpoint's path, with its description or the check that it fails. Reported newest first,
    /// before all log files.
    Checkpoint(&'a str, Result<CheckpointInfo, Check>),
    /// A log file without a valid segment header. The fields are the file's number and the failed
    /// check, which is `None` if the file was never used. Reported before all segments.
    NoSegment(u32, Option<Check>),
    /// A segment header. The segment's frames are reported next. Log segments come before segments
    /// that hold only values, and each group is sorted by number.
    Segment(SegmentView),
    /// The header of a frame (one log write). The frame's records are reported next.
    Frame(FrameView),
    /// A record of the most recently reported frame, valid or corrupt.
    Record(RecordView<'a>),
    /// A run of consecutive corrupt frames. If the run is a single frame, its readable records are
    /// reported next. The segment's next valid frame or its end comes after that.
    Hole(HoleView),
    /// The end of a segment's frames.
    End {
        /// The number of the log file that holds the segment.
        slot: u32,
        /// The first byte after the last frame.
        offset: u64,
        /// Why the bytes at `offset` are not a valid frame. `None` if the segment fills its file.
        check: Option<Check>,
    },
}

/// Consecutive corrupt frames. Only [`verify`] determines whether they had been durable.
#[derive(Clone, Copy, Debug)]
pub struct HoleView {
    /// The number of the log file that contains the corrupt frames.
    pub slot: u32,
    /// Offset of the first corrupt frame.
    pub offset: u64,
    /// Offset just past the last corrupt frame.
    pub end: u64,
    /// Sequence number of the first corrupt frame.
    pub first_seq: u64,
    /// Sequence number of the last corrupt frame.
    pub last_seq: u64,
    /// The check that the first corrupt frame fails.
    pub check: Check,
    /// First and last index of the lost entries; (0, 0) if there are none.
    pub indices: (u64, u64),
}

/// The header of a segment.
#[derive(Clone, Copy, Debug)]
pub struct SegmentView {
    /// The number of the log file that holds the segment.
    pub slot: u32,
    /// Whether the segment holds Raft log entries, or values stored outside log entries.
    pub kind: SegmentKind,
    /// The segment's number. Log segments and segments that hold only values are numbered
    /// separately.
    pub number: u64,
    /// Random value that distinguishes this segment's frames from stale frames left by an earlier
    /// use of the file.
    pub salt: u64,
    /// The number of engine runs that had written a segment when this one was opened, including the
    /// run that opened it.
    pub epoch: u64,
    /// Sequence number of the segment's first frame.
    pub first_seq: u64,
    /// The log start when the segment was opened.
    pub log_start: Position,
    /// The last entry of the log when the segment was opened.
    pub last: Position,
    /// Term and vote when the segment was opened.
    pub hard_state: HardState,
}

/// The header of a frame, which is one durable write to the log.
#[derive(Clone, Copy, Debug)]
pub struct FrameView {
    /// The frame's byte offset in its log file.
    pub offset: u64,
    /// The frame's length, including padding.
    pub bytes: usize,
    /// The frame's sequence number.
    pub seq: u64,
    /// Every frame up to this sequence number was durable when this frame was written.
    pub durable_seq: u64,
    /// Whether this is a NOTE frame. A NOTE frame contains no records, and only states that earlier
    /// frames are durable.
    pub is_note: bool,
    /// Term and vote as of this frame.
    pub hard_state: HardState,
    /// Index of the frame's first entry; 0 if it has none.
    pub first_index: u64,
    /// The last entry of the log as of this frame.
    pub last: Position,
    /// Number of records in the frame.
    pub records: usize,
}

/// A row of a frame's record table, and its payload.
#[derive(Clone, Copy, Debug)]
pub struct RecordView<'a> {
    /// The record's type: `entry`, `repair`, `reset` or `values`.
    pub kind: &'static str,
    /// The entry's kind for an entry or repair record, otherwise 0.
    pub entry_kind: u8,
    /// The record's index and term.
    pub at: Position,
    /// The payload's byte offset in the log file.
    pub offset: u64,
    /// The payload, verified.
    pub payload: &'a [u8],
}

/// Passes every readable checkpoint, segment, frame and record to `show`, including data that the
/// log no longer needs. Stops early if `show` returns `Break`. Unlike [`verify`], it does not
/// decide whether the directory is valid. Unreadable bytes appear as failed checks. Modifies
/// nothing.
///
/// Errors: a failure that prevents the dump, such as a corrupt `META`.
pub fn dump<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    show: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<(), OpenError> {
    dump_with(disk, dir_for_messages, None, show)
}

/// Like [`dump`], with the keyring that an encrypted directory needs.
pub fn dump_with<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    keyring: Option<&dyn Keyring>,
    show: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<(), OpenError> {
    let mut disk = Refusing::new(Encrypted::new(disk));
    let (mut opening, meta) = Opening::existing(&mut disk, dir_for_messages, keyring)?;
    let mut show = |dumped: Dumped<'_>| match show(dumped) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(()) => Err(Stop::Enough),
    };
    match opening.dump(&meta, &mut show) {
        Ok(()) | Err(Stop::Enough) => Ok(()),
        Err(Stop::Failed(error)) => Err(error),
    }
}

/// Why a dump ended early.
enum Stop {
    Enough,
    Failed(OpenError),
}

impl From<OpenError> for Stop {
    fn from(error: OpenError) -> Stop {
        Stop::Failed(error)
    }
}

type Show<'a> = dyn FnMut(Dumped<'_>) -> Result<(), Stop> + 'a;

impl Opening<'_> {
    fn dump(&mut self, meta: &Meta, show: &mut Show<'_>) -> Result<(), Stop> {
        show(Dumped::Meta(meta))?;
        self.dump_checkpoints(meta, show)?;
        let files = self.slots(meta)?;
        let mut segments = Vec::new();
        for &slot in files.keys() {
            match self.head(meta, &files, slot) {
                FirstBlock::Blank => show(Dumped::NoSegment(slot, None))?,
                FirstBlock::Bad(check) => show(Dumped::NoSegment(slot, Some(check)))?,
                FirstBlock::Segment(header) => segments.push(header),
            }
        }
        segments.sort_by_key(|header| (header.kind, header.number));
        let open_frame = self.tail(meta).ok().flatten().and_then(|found| found.tail.record.frame);
        for header in segments {
            let (_, mut bytes, _) = self.slot(meta, &files, header.slot);
            let restore = |frame| Restored::of(frame, &header, &bytes, LogTag::of(meta.log_id));
            if let Some(restored) = open_frame.as_ref().and_then(restore) {
                restored.copy_into(&mut bytes);
            }
            dump_segment(&header, &scan(&header, meta, &bytes), &bytes, show)?;
        }
        Ok(())
    }

    fn dump_checkpoints(&mut self, meta: &Meta, show: &mut Show<'_>) -> Result<(), Stop> {
        let names = self.io.list(CHECKPOINT_DIR)?;
        for name in names.iter().rev() {
            let Some(CheckpointName::Durable(index)) = checkpoint_name(name) else { continue };
            let found = self.checkpoint(meta, index, Extent::Whole(&mut DiscardSink))?;
            let path = checkpoint_path(index);
            show(Dumped::Checkpoint(&path, found.map(|kept| kept.info())))?;
        }
        Ok(())
    }
}

fn dump_segment(
    header: &SegmentHeader,
    scan: &Scan,
    bytes: &[u8],
    show: &mut Show<'_>,
) -> Result<(), Stop> {
    show(Dumped::Segment(view_of(header)))?;
    let mut holes = scan.holes.iter().peekable();
    let show_hole = |hole: &ScannedHole, show: &mut Show<'_>| {
        show(Dumped::Hole(hole_view_of(header.slot, hole)))?;
        let records = scan.records_in(hole).unwrap_or_default();
        let mut sound = records.iter().filter(|record| record.is_intact);
        sound.try_for_each(|record| {
            show(Dumped::Record(record_view_of(hole.failure.offset, record, bytes)))
        })
    };
    for frame in &scan.frames {
        while let Some(hole) = holes.next_if(|hole| hole.last_seq < frame.header.seq) {
            show_hole(hole, show)?;
        }
        let records = scan.records_of(frame);
        show(Dumped::Frame(frame_view_of(frame, records.len())))?;
        for record in records {
            show(Dumped::Record(record_view_of(frame.offset, record, bytes)))?;
        }
    }
    holes.try_for_each(|hole| show_hole(hole, show))?;
    let check = scan.failure.map(|failure| failure.check);
    show(Dumped::End { slot: header.slot, offset: scan.end, check })
}

fn hole_view_of(slot: u32, hole: &ScannedHole) -> HoleView {
    let Failure { offset, seq: first_seq, check, .. } = hole.failure;
    let ScannedHole { end, last_seq, .. } = *hole;
    HoleView { slot, offset, end, first_seq, last_seq, check, indices: hole.indices() }
}

fn record_view_of<'a>(frame_offset: u64, record: &Record, bytes: &'a [u8]) -> RecordView<'a> {
    let offset = frame_offset + record.start as u64;
    let start = usize::try_from(offset).expect("a slot is at most 1 GiB");
    let (kind, entry_kind) = match record.kind {
        RecordKind::Entry(kind) => ("entry", kind),
        RecordKind::Repair(kind) => ("repair", kind),
        RecordKind::Reset => ("reset", 0),
        RecordKind::Truncate => ("truncate", 0),
        RecordKind::Values => ("values", 0),
    };
    let payload = &bytes[start..start + record.bytes];
    RecordView { kind, entry_kind, at: record.at, offset, payload }
}

fn view_of(header: &SegmentHeader) -> SegmentView {
    let SegmentHeader { slot, kind, number, salt, epoch, first_seq, .. } = *header;
    let SegmentHeader { log_start, hard_state, .. } = *header;
    let last = header.prev.last;
    SegmentView { slot, kind, number, salt, epoch, first_seq, log_start, last, hard_state }
}

fn frame_view_of(frame: &ScannedFrame, records: usize) -> FrameView {
    let header = &frame.header;
    FrameView {
        offset: frame.offset,
        bytes: header.frame_bytes(),
        seq: header.seq,
        durable_seq: header.durable_seq,
        is_note: header.kind == FrameKind::Note,
        hard_state: header.hard_state,
        first_index: header.first_index,
        last: header.last,
        records,
    }
}
