//! Truncates a small log at every offset and flips every bit. Each open must then do one of the
//! following:
//!
//! - Recover the original state.
//! - Reject the directory and report the location of the corruption.
//! - Truncate and report the last write (frame), if no later record proves that it was durable.

use std::ops::{ControlFlow, Range};
use std::path::Path;

use engine::disk::simulated::{SimDisk, SimFaults, SimImage};
use engine::format::slot_path;
use engine::fuzzing::{Content, World, small_options};
use engine::{
    CheckpointOrigin, Damage, Dumped, FrameView, OpenError, Position, Proof, Recovered, dump,
};

const BLOCK: u64 = 4096;
/// Size of each log file. Small files keep the many opens cheap.
const SLOT_BYTES: u64 = 64 << 10;
/// A timeout that these tests never reach.
const NEVER_US: u64 = 1 << 50;

/// An intact, closed log and the content that recovery finds in it.
struct IntactLog {
    world: World,
    image: SimImage,
    content: Content,
    checkpoint: Option<Position>,
    /// The segments, in log order.
    segments: Vec<Segment>,
}

struct Segment {
    slot: u32,
    number: u64,
    frames: Vec<FrameView>,
}

impl Segment {
    fn path(&self) -> String {
        slot_path(self.slot)
    }

    /// Offset just past the segment's last frame.
    fn end(&self) -> u64 {
        self.frames.last().map_or(BLOCK, |frame| frame.offset + frame.bytes as u64)
    }
}

impl IntactLog {
    fn of(mut world: World) -> IntactLog {
        world.disk.kill();
        let image = world.disk.snapshot();
        let segments = segments(&image);
        // On a full device the engine cannot preallocate log files, which keeps each open fast.
        world.disk.set_capacity(Some(world.disk.used_bytes()));
        let recovered = world.open_and_check("the intact log");
        assert!(recovered.report.torn.is_none());
        assert!(recovered.report.quarantined.is_empty());
        let content = world.read_content(&recovered);
        let checkpoint = recovered.checkpoint.map(|info| info.at);
        IntactLog { world, image, content, checkpoint, segments }
    }

    fn last(&self) -> &Segment {
        self.segments.last().unwrap()
    }

    /// Restores the intact image, applies `damage` and opens the directory.
    fn open_after(&mut self, damage: impl FnOnce(&SimDisk)) -> Result<Recovered, OpenError> {
        self.world.disk.restore(&self.image);
        damage(&self.world.disk);
        self.world.try_open()
    }

    /// Returns the expected log content if the last segment is cut at byte offset `upto`. Only
    /// writes (frames) that end at or before that offset survive.
    fn content_upto(&self, upto: u64) -> Content {
        let frames = &self.last().frames;
        let kept = frames.iter().take_while(|frame| frame.offset + frame.bytes as u64 <= upto);
        let before = &self.segments[self.segments.len() - 2];
        let last = kept.last().unwrap_or_else(|| before.frames.last().unwrap());
        let mut content = self.content.clone();
        content.entries.retain(|index, _| *index <= last.last.index);
        content.hard_state = last.hard_state;
        content
    }

    /// Reads back all recovered entries.
    fn content_of(&mut self, recovered: &Recovered) -> Content {
        self.world.read_content(recovered)
    }
}

fn segments(image: &SimImage) -> Vec<Segment> {
    let disk = SimDisk::new(1, SimFaults::none());
    disk.restore(image);
    let mut segments: Vec<Segment> = Vec::new();
    dump(disk.handle(), Path::new("data"), &mut |dumped| {
        match dumped {
            Dumped::Segment(view) => {
                let (slot, number) = (view.slot, view.number);
                segments.push(Segment { slot, number, frames: Vec::new() });
            }
            Dumped::Frame(frame) => segments.last_mut().unwrap().frames.push(frame),
            Dumped::Meta(_)
            | Dumped::Checkpoint(..)
            | Dumped::NoSegment(..)
            | Dumped::Record(_)
            | Dumped::Hole(_)
            | Dumped::End { .. } => {}
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    segments
}

/// The kind of the newest frame (one durable write) in a test log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    /// The newest write holds entries. No later write proves that it was durable.
    Data,
    /// A NOTE frame, which has no entries and only records that all earlier frames are durable.
    Note,
}

/// A log of three segments with one or two entries per frame, votes and two checkpoints.
fn three_segments(last: Last) -> IntactLog {
    let mut world = World::new(81, small_options(), SimFaults::none());
    world.options.slot_bytes = SLOT_BYTES;
    world.options.note_after_us = NEVER_US;
    world.open_and_check("without notes");
    let ready = |world: &mut World| {
        world.turn_until("a slot", |world| world.engine().status().slots_ready > 0);
    };
    let append = |world: &mut World, term, count, bytes| {
        world.append_entries(term, count, bytes);
        world.turn_until("durable", |world| world.oracle.is_settled());
    };
    for _ in 0..2 {
        append(&mut world, 1, 1, 200);
        let at = world.oracle.certain().last();
        world.checkpoint(at, CheckpointOrigin::Local, 300).unwrap();
        ready(&mut world);
    }
    world.vote(2, 3);
    append(&mut world, 2, 2, 70);
    world.open_and_roll("a new segment");
    append(&mut world, 2, 1, 500);
    ready(&mut world);
    if last == Last::Note {
        world.options.note_after_us = 5_000;
    }
    world.open_and_roll("another new segment");
    append(&mut world, 2, 1, 600);
    world.vote(3, 1);
    append(&mut world, 3, 2, 300);
    if last == Last::Note {
        world.settle();
    }
    let intact = IntactLog::of(world);
    assert_eq!(intact.segments.len(), 3);
    assert_eq!(intact.content.entries.len(), 7, "the older checkpoint is at 1");
    let note = intact.last().frames.last().unwrap().is_note;
    assert_eq!(note, last == Last::Note);
    intact
}

/// A log of two segments in 1 MiB files. The last segment has writes (frames) of one block and of
/// several blocks.
fn several_frames() -> IntactLog {
    let mut world = World::opened(82);
    world.append_entries(1, 2, 200);
    world.settle();
    world.turn_until("a slot", |world| world.engine().status().slots_ready > 0);
    world.open_and_roll("a new segment");
    for (term, count, bytes) in [(1, 1, 300), (1, 3, 1_500), (2, 2, 40)] {
        world.vote(term, 7 - term);
        world.append_entries(term, count, bytes);
        world.turn_until("durable", |world| world.oracle.is_settled());
    }
    world.settle();
    let intact = IntactLog::of(world);
    assert_eq!(intact.last().frames.len(), 4);
    intact
}

#[test]
fn slot_with_wrong_length_fails_open() {
    let mut intact = several_frames();
    let slot_bytes = intact.world.options.slot_bytes;
    let slots = intact.world.disk.files().iter().filter(|path| path.starts_with("seg/")).count();
    assert!(slots >= 2);
    let near = (0..3 * BLOCK).chain(slot_bytes - BLOCK..slot_bytes);
    let lengths: Vec<u64> = near.chain((0..slot_bytes).step_by(4093)).collect();
    for slot in 0..u32::try_from(slots).unwrap() {
        for length in lengths.iter().copied().chain([slot_bytes + 1, 2 * slot_bytes]) {
            let cut = |disk: &SimDisk| disk.set_len(&slot_path(slot), length);
            let Err(OpenError::SlotLength { slot: named, found, expected, .. }) =
                intact.open_after(cut)
            else {
                panic!("slot {slot} of {length} bytes is opened")
            };
            assert_eq!((named, found, expected), (slot, length, slot_bytes));
        }
    }
}

/// Zeroes a file from offset `x` on, as if those bytes had never been written.
fn zero_from(disk: &SimDisk, path: &str, x: u64) {
    let bytes = disk.read_file(path).unwrap().len() as u64;
    disk.set_len(path, x);
    disk.set_len(path, bytes);
}

/// Offset just past the last non-zero byte in the range `bytes`.
fn used_upto(file: &[u8], bytes: Range<u64>) -> u64 {
    let [start, end] = [bytes.start, bytes.end].map(|at| usize::try_from(at).unwrap());
    let last = file[start..end].iter().rposition(|byte| *byte != 0).unwrap();
    bytes.start + last as u64 + 1
}

/// Offset just past the last non-zero byte of `frame`.
fn content_end(file: &[u8], frame: &FrameView) -> u64 {
    used_upto(file, frame.offset..frame.offset + frame.bytes as u64)
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn zeroed_tail_keeps_earlier_frames() {
    let mut intact = several_frames();
    let (path, end) = (intact.last().path(), intact.last().end());
    let file = intact.world.disk.read_file(&path).unwrap();
    let header_end = used_upto(&file, 0..BLOCK);
    let frames = intact.last().frames.clone();
    let everywhere = (0..end + BLOCK).chain((end..intact.world.options.slot_bytes).step_by(4_099));
    let mut torn_count = 0;
    for x in everywhere {
        let recovered =
            intact.open_after(|disk| zero_from(disk, &path, x)).unwrap_or_else(|error| {
                panic!("zeros from {x}: {error}");
            });
        // Find the first frame whose content the zeros reach. Zeroing only a frame's padding leaves
        // the frame intact.
        let cut = frames.iter().find(|frame| content_end(&file, frame) > x);
        let kept_upto = cut.map_or(end, |frame| frame.offset);
        let content = intact.content_of(&recovered);
        assert_eq!(content, intact.content_upto(kept_upto), "zeros from {x}");
        let torn = recovered.report.torn.map(|torn| (torn.slot, torn.offset, torn.seq));
        // Recovery must report a torn write if part of the first damaged frame remains. For the
        // segment's first frame, an intact segment header is enough, because the two are written
        // together.
        let expected = cut
            .filter(|frame| if frame.offset == BLOCK { header_end <= x } else { frame.offset < x });
        let expected = expected.map(|frame| (intact.last().slot, frame.offset, frame.seq));
        assert_eq!(torn, expected, "zeros from {x}");
        torn_count += u32::from(torn.is_some());
    }
    assert!(torn_count > 2_000, "{torn_count} cuts tore a frame");
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn zeroed_frames_covered_by_watermark_fail_open() {
    let mut world = World::opened(83);
    world.options.note_after_us = NEVER_US;
    world.open_and_check("without notes");
    for bytes in [100, 900, 2_000] {
        world.append_entries(1, 1, bytes);
        world.turn_until("durable", |world| world.oracle.is_settled());
    }
    let at = Position { index: 2, term: 1 };
    let info = world.checkpoint(at, CheckpointOrigin::Local, 10).unwrap();
    assert_eq!(info.durable_seq, 3, "everything that was durable when the checkpoint started");
    let mut intact = IntactLog::of(world);
    let (path, end) = (intact.last().path(), intact.last().end());
    let file = intact.world.disk.read_file(&path).unwrap();
    let covered_end = content_end(&file, intact.last().frames.last().unwrap());
    for x in (0..covered_end).chain([covered_end, end]) {
        match intact.open_after(|disk| zero_from(disk, &path, x)) {
            Ok(recovered) => {
                assert!(x >= covered_end, "zeros from {x}");
                assert_eq!(intact.content_of(&recovered), intact.content, "zeros from {x}");
            }
            Err(OpenError::Damaged { damage, .. }) => {
                assert!(x < covered_end);
                assert!(matches!(damage.proof, Some(Proof::Checkpoint { index: 2, .. })));
                assert!(
                    damage.offset <= x.next_multiple_of(BLOCK).max(BLOCK),
                    "zeros from {x}: {damage}"
                );
            }
            Err(other) => panic!("zeros from {x}: {other}"),
        }
    }
}

/// Returns true if `error` locates the corruption at offset `byte` of `segment`. The error must
/// name the write (frame) that contains the byte. If the byte is in the segment header, the error
/// must name the segment or its file (slot).
fn identifies(error: &OpenError, segment: &Segment, byte: u64) -> bool {
    if let OpenError::SegmentMissing { number, .. } = error {
        return byte < BLOCK && *number == segment.number;
    }
    let OpenError::Damaged { damage, .. } = error else { return false };
    let Damage { slot, offset, proof, .. } = &**damage;
    let frame = segment.frames.iter().find(|frame| frame.offset == *offset);
    let is_in_it = frame.is_some_and(|frame| {
        (*offset..*offset + frame.bytes as u64).contains(&byte) && *slot == segment.slot
    });
    let lost_header = byte < BLOCK
        && matches!(proof, Some(Proof::OtherSlot { slot, .. }) if *slot == segment.slot);
    is_in_it || lost_header
}

/// Flips each bit in `bytes` of segment `at`, one at a time. Returns how many opens failed and how
/// many truncated the last frame.
fn flip_segment(intact: &mut IntactLog, at: usize, bytes: Range<u64>) -> (u32, u32) {
    let is_last = at + 1 == intact.segments.len();
    let path = intact.segments[at].path();
    let last_frame = intact.segments[at].frames.last().unwrap().offset;
    let without_last = intact.content_upto(intact.last().frames.last().unwrap().offset);
    let (mut refused, mut cut) = (0, 0);
    for bit in bytes.start * 8..bytes.end * 8 {
        let byte = bit / 8;
        match intact.open_after(|disk| disk.flip_bit(&path, bit)) {
            Err(error) => {
                refused += 1;
                assert!(
                    identifies(&error, &intact.segments[at], byte),
                    "bit {bit} of {path}: {error}"
                );
            }
            Ok(recovered) => {
                let content = intact.content_of(&recovered);
                assert_eq!(recovered.checkpoint.map(|info| info.at), intact.checkpoint);
                let Some(torn) = recovered.report.torn else {
                    assert_eq!(content, intact.content, "bit {bit} of {path}");
                    continue;
                };
                cut += 1;
                let place = (torn.slot, torn.offset);
                assert_eq!(place, (intact.segments[at].slot, last_frame), "bit {bit} of {path}");
                assert!(is_last && byte >= last_frame, "bit {bit} of {path}");
                assert_eq!(content, without_last, "bit {bit} of {path}");
            }
        }
    }
    (refused, cut)
}

/// Counts the bits of segment `at` in which recovery must detect a flip. These are the header,
/// record table (the list of a frame's records) and payloads of each write (frame). Padding does
/// not count, nor do NOTE frames, which hold no data.
fn content_bits(intact: &IntactLog, at: usize) -> u32 {
    intact.world.disk.restore(&intact.image);
    let file = intact.world.disk.read_file(&intact.segments[at].path()).unwrap();
    let frames = intact.segments[at].frames.iter().filter(|frame| !frame.is_note);
    let bytes = frames.map(|frame| content_end(&file, frame) - frame.offset).sum::<u64>();
    u32::try_from(bytes * 8).unwrap()
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn bit_flip_in_first_segment_is_harmless_or_located() {
    let mut intact = three_segments(Last::Note);
    let end = intact.segments[0].end();
    let (refused, cut) = flip_segment(&mut intact, 0, 0..end);
    assert!(refused >= content_bits(&intact, 0), "{refused} were rejected");
    assert_eq!(cut, 0);
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn bit_flip_in_middle_segment_is_harmless_or_located() {
    let mut intact = three_segments(Last::Note);
    let end = intact.segments[1].end();
    let (refused, cut) = flip_segment(&mut intact, 1, 0..end);
    assert!(refused >= 8 * 512 + content_bits(&intact, 1), "{refused} were rejected");
    assert_eq!(cut, 0);
}

/// An idle log ends with a NOTE frame, which holds no data and records that all earlier frames are
/// durable. Corruption of an earlier frame is therefore never mistaken for a torn write.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn bit_flip_in_idle_log_tail_loses_nothing_silently() {
    let mut intact = three_segments(Last::Note);
    let frames = intact.last().frames.clone();
    let [.., data, note] = &frames[..] else { panic!("{frames:?}") };
    assert!(!data.is_note && note.is_note);
    let (refused, cut) = flip_segment(&mut intact, 2, 0..note.offset);
    assert!(refused >= 8 * 512, "{refused} were rejected");
    assert_eq!(cut, 0);
    let (refused, cut) = flip_segment(&mut intact, 2, note.offset..note.offset + BLOCK);
    assert_eq!(
        (refused, cut),
        (0, 128 * 8),
        "a flip in the NOTE's header truncates it, and its padding is ignored"
    );
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn bit_flip_in_uncovered_last_frame_truncates_only_that_frame() {
    let mut intact = three_segments(Last::Data);
    let file = intact.world.disk.read_file(&intact.last().path()).unwrap();
    let last = *intact.last().frames.last().unwrap();
    let used = content_end(&file, &last) - last.offset;
    let (refused, cut) = flip_segment(&mut intact, 2, last.offset..last.offset + BLOCK);
    assert_eq!(refused, 0);
    assert!(u64::from(cut) >= (used - 16) * 8, "{cut} of {used} bytes");
    // Flip bits after the last frame. Recovery must ignore those bytes.
    let unwritten = last.offset + BLOCK;
    assert_eq!(flip_segment(&mut intact, 2, unwritten..unwritten + 64), (0, 0));
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn bit_flip_in_checkpoint_is_reported_and_keeps_log() {
    let mut intact = three_segments(Last::Note);
    let older = "ckpt/0000000000000001.ckpt";
    let newest = "ckpt/0000000000000002.ckpt";
    for (path, left) in [(newest, 1), (older, 2)] {
        let bytes = intact.world.disk.read_file(path).unwrap().len() as u64;
        let mut reported = 0;
        for bit in 0..bytes * 8 {
            let recovered = intact.open_after(|disk| disk.flip_bit(path, bit)).unwrap();
            let content = intact.content_of(&recovered);
            assert!(content.start <= intact.content.start);
            assert_eq!(content.last(), intact.content.last(), "bit {bit} of {path}");
            assert_eq!(content.hard_state, intact.content.hard_state, "bit {bit} of {path}");
            assert!(
                intact
                    .content
                    .entries
                    .iter()
                    .all(|(index, entry)| content.entries[index] == *entry)
            );
            match &recovered.report.quarantined[..] {
                [] => assert_eq!(recovered.checkpoint.map(|info| info.at), intact.checkpoint),
                [(aside, _)] => {
                    reported += 1;
                    assert!(aside.starts_with(path), "{aside}");
                    assert_eq!(recovered.checkpoint.map(|info| info.at.index), Some(left));
                }
                more => panic!("bit {bit} of {path}: {more:?}"),
            }
        }
        // At least every bit flip in the 4 KiB header and footer must be reported. An open reads
        // those blocks of both checkpoints, but the body of only the newest one.
        assert!(reported >= 2 * 4096 * 8, "{reported} of {bytes} bytes of {path}");
    }
}

/// Flips every 61st bit of the `META` file. The unit tests of that file's format flip every bit.
#[test]
fn bit_flip_in_meta_is_reported_and_keeps_log() {
    let mut intact = three_segments(Last::Note);
    let bytes = intact.world.disk.read_file("META").unwrap().len() as u64;
    for bit in (0..bytes * 8).step_by(61) {
        let recovered = intact.open_after(|disk| disk.flip_bit("META", bit)).unwrap();
        assert!(recovered.report.meta_damage.is_some(), "bit {bit}");
        assert_eq!(intact.content_of(&recovered).last(), intact.content.last(), "bit {bit}");
    }
}
