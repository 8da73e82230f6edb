//! Tests holes: corrupt writes (frames) in the middle of the log. Covers which entries recovery
//! reports as faulty, that all other entries are unaffected, and how faulty entries are repaired.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::Path;

use engine::disk::simulated::{Fate, SimDisk, SimFaults, SimImage, Unsynced};
use engine::format::{TERM_UNKNOWN, slot_path};
use engine::fuzzing::{Content, World};
use engine::{
    Dumped, Entry, Event, HoleFate, OnDamage, OpenError, Position, ReadError, Recovered, dump,
    verify,
};

/// The location and content of one durable log write (a frame) on disk.
#[derive(Clone, Debug)]
struct DiskFrame {
    slot: u32,
    offset: u64,
    bytes: u64,
    seq: u64,
    durable_seq: u64,
    entries: Vec<Position>,
    /// The byte range of each entry's payload, relative to the frame's start.
    payloads: Vec<Range<u64>>,
    /// The end of the last payload, relative to the frame's start.
    used: u64,
    replaces: bool,
}

/// A log under test, with its uncorrupted disk image, its entries and the locations of its writes
/// (frames).
struct TestLog {
    world: World,
    intact: SimImage,
    content: Content,
    hard_state: engine::HardState,
    frames: Vec<DiskFrame>,
    /// For each entry index in the log, the sequence number of the frame that stores the entry.
    owners: BTreeMap<u64, u64>,
    /// Indices of the log entries that the test has corrupted since it last restored the intact
    /// disk image. Replaced entries are excluded.
    lost: RefCell<BTreeSet<u64>>,
}

/// Returns all readable log writes (frames) on the simulated disk, in sequence order.
fn frames_of(world: &World) -> Vec<DiskFrame> {
    let copy = SimDisk::new(1, SimFaults::none());
    copy.restore(&world.disk.snapshot());
    let mut frames: Vec<DiskFrame> = Vec::new();
    let mut slot = 0;
    let mut last = 0;
    dump(copy.handle(), Path::new("data"), &mut |dumped| {
        match dumped {
            Dumped::Segment(segment) => slot = segment.slot,
            Dumped::Frame(frame) => {
                let (offset, bytes) = (frame.offset, frame.bytes as u64);
                let (seq, durable_seq) = (frame.seq, frame.durable_seq);
                let (entries, payloads) = (Vec::new(), Vec::new());
                let (used, replaces) = (128, false);
                frames.push(DiskFrame {
                    slot,
                    offset,
                    bytes,
                    seq,
                    durable_seq,
                    entries,
                    payloads,
                    used,
                    replaces,
                });
            }
            Dumped::Record(record) => {
                let frame = frames.last_mut().unwrap();
                frame.used = record.offset + record.payload.len() as u64 - frame.offset;
                if record.kind == "entry" {
                    frame.replaces |= record.at.index <= last;
                    last = record.at.index;
                    frame.entries.push(record.at);
                    let start = record.offset - frame.offset;
                    frame.payloads.push(start..frame.used);
                }
            }
            Dumped::Meta(_)
            | Dumped::Checkpoint(..)
            | Dumped::NoSegment(..)
            | Dumped::Hole(_)
            | Dumped::End { .. } => {}
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    frames.sort_by_key(|frame| frame.seq);
    frames
}

impl TestLog {
    /// Kills the process of `world`, whose writes must all be durable, and records its intact disk
    /// image, content and frames.
    fn new(mut world: World) -> TestLog {
        world.options.tail_bytes_max = 0;
        world.options.on_damage = OnDamage::HandUp;
        world.disk.kill();
        let found = world.open_and_check("sound");
        world.disk.kill();
        let content = world.oracle.certain();
        let frames = frames_of(&world);
        let mut owners = BTreeMap::new();
        for frame in &frames {
            for at in &frame.entries {
                owners.split_off(&at.index);
                owners.insert(at.index, frame.seq);
            }
        }
        let owners = owners.split_off(&(found.log_start.index + 1));
        let intact = world.disk.snapshot();
        let (hard_state, lost) = (found.hard_state, RefCell::default());
        TestLog { world, intact, content, hard_state, frames, owners, lost }
    }

    fn frame(&self, seq: u64) -> &DiskFrame {
        self.frames.iter().find(|frame| frame.seq == seq).unwrap()
    }

    /// Flips a bit in `byte` of frame `seq`. A flip in a payload corrupts that entry; a flip
    /// elsewhere corrupts all of the frame's entries.
    fn flip(&self, seq: u64, byte: u64) {
        let frame = self.frame(seq);
        let hit = frame.payloads.iter().position(|payload| payload.contains(&byte));
        let lost = self.entries_of(&[seq]).into_iter();
        let is_hit = |index: &u64| hit.is_none_or(|hit| frame.entries[hit].index == *index);
        self.lost.borrow_mut().extend(lost.filter(is_hit));
        let path = slot_path(frame.slot);
        self.world.disk.flip_bit(&path, (frame.offset + byte) * 8 + byte % 8);
    }

    /// Zeroes a frame, as if its write had been lost.
    fn lose(&self, seq: u64) {
        self.lost.borrow_mut().extend(self.entries_of(&[seq]));
        let frame = self.frame(seq);
        let path = slot_path(frame.slot);
        let mut bytes = self.world.disk.read_file(&path).unwrap();
        let start = usize::try_from(frame.offset).unwrap();
        bytes[start..start + usize::try_from(frame.bytes).unwrap()].fill(0);
        self.world.disk.write_file(&path, &bytes);
    }

    fn lost(&self) -> Vec<u64> {
        self.lost.borrow().iter().copied().collect()
    }

    fn restore(&self) {
        self.lost.borrow_mut().clear();
        self.world.disk.restore(&self.intact);
    }

    /// Returns the indices of the entries stored in the log writes (frames) with the sequence
    /// numbers `seqs`. Replaced entries are excluded.
    fn entries_of(&self, seqs: &[u64]) -> Vec<u64> {
        let of_these = self.owners.iter().filter(|(_, seq)| seqs.contains(seq));
        of_these.map(|(index, _)| *index).collect()
    }

    fn entry(&self, index: u64) -> Entry {
        self.content.entries[&index].clone()
    }

    /// Opens the directory and checks that recovery reports exactly the corrupted entries as
    /// faulty, and that all other entries and the hard state are unchanged.
    fn open_with_faulty(&mut self, what: &str) -> Recovered {
        let recovered = match self.world.try_open() {
            Ok(recovered) => recovered,
            Err(error) => panic!("{what}: {error}"),
        };
        let expected = self.lost();
        assert_eq!(indices(&recovered), expected, "{what}: {:?}", recovered.faulty);
        let Content { start, .. } = self.content;
        assert_eq!((recovered.log_start, recovered.last), (start, self.content.last()), "{what}");
        assert_eq!(recovered.hard_state, self.hard_state, "{what}");
        for index in start.index + 1..=recovered.last.index {
            let read = self.world.read(index, index, 1);
            if expected.contains(&index) {
                let is_faulty = matches!(&read, Err(ReadError::Faulty(range))
                    if (range.first..=range.last).contains(&index));
                assert!(is_faulty, "{what}: {index}: {read:?}");
                let term = self.entry(index).term;
                let found = term_of(&recovered, index);
                assert!(found == term || found == TERM_UNKNOWN, "{what}: {index}");
            } else {
                assert_eq!(read.unwrap(), [self.entry(index)], "{what}");
                assert_eq!(term_of(&recovered, index), self.entry(index).term, "{what}");
            }
        }
        for range in &recovered.faulty {
            let known = |at: Position| self.content.term_at(at.index) == Some(at.term);
            assert!(known(range.before) && known(range.after), "{what}: {range:?}");
            assert!(range.before.index < range.first && range.after.index >= range.last);
        }
        let applied = recovered.checkpoint.map_or(0, |info| info.at.index);
        let mut marked = self.content.marked_after(applied);
        marked.retain(|entry| !expected.contains(&entry.index));
        assert_eq!(recovered.marked, marked, "{what}");
        assert_eq!(self.world.engine().status().faulty, expected.len() as u64);
        recovered
    }

    /// Opens the directory, expects `OpenError::Damaged` and returns the corruption.
    fn expect_rejected(&mut self, what: &str) -> engine::Damage {
        match self.world.try_open() {
            Err(OpenError::Damaged { damage, .. }) => *damage,
            Err(error) => panic!("{what}: {error}"),
            Ok(recovered) => panic!("{what}: opened with {:?}", recovered.faulty),
        }
    }
}

fn indices(recovered: &Recovered) -> Vec<u64> {
    recovered.faulty.iter().flat_map(|range| range.first..=range.last).collect()
}

fn term_of(recovered: &Recovered, index: u64) -> u64 {
    let run = recovered.terms.iter().rev().find(|run| run.1 <= index);
    run.unwrap().0
}

/// A log of three segments in which no entry is replaced. Its writes (frames) vary in entry count
/// and size, with votes and watermark-only NOTE frames in between.
fn append_only_log() -> TestLog {
    let mut world = World::opened(81);
    for (segment, term) in [1, 2, 4].into_iter().enumerate() {
        world.vote(term, 2);
        world.append_entries(term, 3, 700);
        world.settle();
        world.append_entries(term, 1, 9_000);
        world.settle();
        world.append_entries(term + 1, 2, 0);
        world.append_entries(term + 1, 40, 30);
        world.settle();
        if segment < 2 {
            world.open_and_roll("a new segment");
        }
    }
    TestLog::new(world)
}

/// Returns byte offsets at which to corrupt a log write (frame). They cover each header field, the
/// record table and the payloads.
fn regions(frame: &DiskFrame) -> Vec<u64> {
    let header =
        [0, 4, 9, 17, 25, 33, 37, 41, 45, 49, 52, 54, 55, 57, 65, 73, 81, 89, 97, 105, 113];
    let mut regions: Vec<u64> = header.into_iter().chain([121]).collect();
    regions.extend([128, 133, 137, 145, 152, frame.used - 1]);
    regions.retain(|byte| *byte < frame.used);
    regions
}

fn data_seqs(log: &TestLog) -> Vec<u64> {
    let has_entries = |frame: &&DiskFrame| !frame.entries.is_empty();
    log.frames.iter().filter(has_entries).map(|frame| frame.seq).collect()
}

#[test]
fn corruption_in_any_frame_region_marks_only_its_entries_faulty() {
    let mut log = append_only_log();
    let seqs = data_seqs(&log);
    assert!(seqs.len() >= 9, "{}", seqs.len());
    for seq in seqs {
        let frame = log.frame(seq).clone();
        for byte in regions(&frame) {
            log.restore();
            log.flip(seq, byte);
            let what = format!("frame {seq} byte {byte}");
            let recovered = log.open_with_faulty(&what);
            let [range] = &recovered.faulty[..] else { panic!("{what}: {:?}", recovered.faulty) };
            let damage = &range.hole.damage;
            assert_eq!((damage.slot, damage.offset, damage.seq), (frame.slot, frame.offset, seq));
            assert_eq!((range.hole.end, range.hole.last_seq), (frame.offset + frame.bytes, seq));
            assert_eq!(damage.indices, Some((range.first, range.last)));
            assert!(damage.proof.is_some());
            // If the flipped byte is in the last payload, the frame's record table, which lists the
            // terms, is intact, so every term must still be known.
            if byte == frame.used - 1 && !frame.entries.is_empty() && frame.used > 200 {
                assert!(range.terms.iter().all(|run| run.0 != TERM_UNKNOWN), "{what}");
            }
            log.world.disk.kill();
        }
    }
}

#[test]
fn faulty_entries_fail_open_unless_requested() {
    let mut log = append_only_log();
    log.world.options.on_damage = OnDamage::Refuse;
    for seq in data_seqs(&log) {
        let frame = log.frame(seq).clone();
        for byte in [4, 130, frame.used - 1] {
            log.restore();
            log.flip(seq, byte);
            let damage = log.expect_rejected(&format!("frame {seq} byte {byte}"));
            assert_eq!((damage.slot, damage.offset, damage.seq), (frame.slot, frame.offset, seq));
            let (first, last) = damage.indices.unwrap();
            let held: Vec<u64> = (first..=last).collect();
            assert_eq!(held, log.lost());
        }
    }
}

#[test]
fn consecutive_corrupt_frames_form_one_hole_per_segment() {
    let mut log = append_only_log();
    let all: Vec<u64> = log.frames.iter().map(|frame| frame.seq).collect();
    let mut borders = 0;
    for count in 2..=6 {
        for row in all.windows(count) {
            if row.contains(all.last().unwrap()) {
                // Skip ranges that include the final NOTE frame, which is the only proof that the
                // last entries were durable. Without that proof, recovery would truncate those
                // entries as a torn tail.
                continue;
            }
            for lose in [false, true] {
                log.restore();
                for seq in row {
                    if lose { log.lose(*seq) } else { log.flip(*seq, 4) }
                }
                let what = format!("frames {row:?}, {lose}");
                let recovered = log.open_with_faulty(&what);
                let slots: std::collections::BTreeSet<u32> =
                    row.iter().map(|seq| log.frame(*seq).slot).collect();
                assert_eq!(recovered.report.holes.len(), slots.len(), "{what}");
                borders += u32::from(slots.len() > 1);
                log.world.disk.kill();
            }
        }
    }
    assert!(borders >= 20, "{borders}");
}

#[test]
fn separate_corrupt_frames_form_separate_holes() {
    let mut log = append_only_log();
    let all = data_seqs(&log);
    for (at, first) in all.iter().enumerate() {
        for second in &all[at + 1..] {
            log.restore();
            log.flip(*first, 20);
            log.lose(*second);
            let what = format!("frames {first} and {second}");
            let recovered = log.open_with_faulty(&what);
            assert_eq!(recovered.report.holes.len(), 2, "{what}");
            log.world.disk.kill();
        }
    }
}

/// A log in which a second leader replaces some of the first leader's entries and then appends
/// more.
fn replacing_log() -> TestLog {
    let mut world = World::opened(82);
    world.append_entries(1, 6, 300);
    world.settle();
    world.append_entries(1, 4, 300);
    world.settle();
    world.append_after(7, 2, 2, 300);
    world.settle();
    world.append_entries(2, 3, 300);
    world.settle();
    TestLog::new(world)
}

#[test]
fn hole_that_replaced_entries_requires_intact_record_table() {
    let mut log = replacing_log();
    let replacing = log.frames.iter().find(|frame| frame.replaces).unwrap().clone();
    log.flip(replacing.seq, replacing.used - 1);
    log.open_with_faulty("its payload");
    log.world.disk.kill();
    for byte in [4, 76, 130] {
        log.restore();
        log.flip(replacing.seq, byte);
        let damage = log.expect_rejected(&format!("byte {byte}"));
        assert_eq!((damage.offset, damage.seq), (replacing.offset, replacing.seq));
    }
    // Corrupt the frame that replaced entries and the two frames after it. If recovery skipped
    // these frames, it would resurrect the first leader's entry 8.
    let after: Vec<u64> =
        log.frames.iter().map(|frame| frame.seq).filter(|seq| *seq > replacing.seq).collect();
    log.restore();
    log.flip(replacing.seq, 4);
    log.flip(after[0], 4);
    log.flip(after[1], 4);
    assert_eq!(log.expect_rejected("consecutive frames").seq, replacing.seq);
}

#[test]
fn hole_with_only_replaced_entries_loses_nothing() {
    let mut world = World::opened(83);
    world.append_entries(1, 5, 100);
    world.settle();
    world.append_entries(1, 3, 100);
    world.settle();
    world.append_after(5, 2, 4, 100);
    world.settle();
    let mut log = TestLog::new(world);
    let replaced = data_seqs(&log)[1];
    for on_damage in [OnDamage::HandUp, OnDamage::Refuse] {
        log.world.options.on_damage = on_damage;
        for byte in [4, 130] {
            log.restore();
            log.flip(replaced, byte);
            let recovered = log.open_with_faulty("replaced");
            let [(hole, fate)] = &recovered.report.holes[..] else { panic!("{recovered:?}") };
            assert_eq!((hole.damage.seq, *fate), (replaced, HoleFate::Unneeded));
            assert!(recovered.report.to_string().contains("no required entries were lost"));
            log.world.disk.kill();
        }
    }
    // If only some of a corrupt frame's entries were replaced, the others are faulty.
    let mut world = World::opened(84);
    world.append_entries(1, 5, 100);
    world.settle();
    world.append_after(3, 2, 4, 100);
    world.settle();
    let mut log = TestLog::new(world);
    let half = data_seqs(&log)[0];
    log.flip(half, 4);
    let recovered = log.open_with_faulty("half of it");
    assert_eq!(indices(&recovered), [1, 2, 3]);
    assert_eq!(recovered.terms, [(TERM_UNKNOWN, 1), (2, 4)]);
}

#[test]
fn corrupt_note_or_vote_inside_log_loses_nothing() {
    let mut log = append_only_log();
    log.world.options.on_damage = OnDamage::Refuse;
    let last = log.frames.last().unwrap().seq;
    let empty: Vec<u64> = log
        .frames
        .iter()
        .filter(|frame| frame.entries.is_empty() && frame.seq != last)
        .map(|frame| frame.seq)
        .collect();
    assert!(empty.len() >= 6);
    for seq in empty {
        log.restore();
        log.flip(seq, 4);
        let recovered = log.open_with_faulty("a NOTE frame or a vote");
        assert_eq!(recovered.report.holes.len(), 1);
        log.world.disk.kill();
    }
}

#[test]
fn corruption_without_later_description_fails_open() {
    let mut world = World::opened(85);
    world.options.note_after_us = 1 << 40;
    world.open_and_check("without notes");
    world.append_entries(1, 4, 100);
    world.turn_until("durable", |world| world.oracle.is_settled());
    let at = world.oracle.certain().last();
    world.checkpoint(at, engine::CheckpointOrigin::Local, 10).unwrap();
    let image = world.disk.snapshot();
    let mut log = TestLog::new(world);
    // Use the disk image from before the reopen. That image has no NOTE frame, the empty write that
    // would prove that the entries were durable.
    log.intact = image;
    log.restore();
    let [seq] = data_seqs(&log)[..] else { panic!("one frame") };
    // Only the checkpoint proves that a frame with this sequence number was durable. But that could
    // have been a different frame, in a segment that is now lost, so the open must fail.
    for byte in [4, 20, 130, 200] {
        log.restore();
        log.flip(seq, byte);
        let damage = log.expect_rejected("covered by a checkpoint's watermark");
        assert!(matches!(damage.proof, Some(engine::Proof::Checkpoint { .. })), "{damage}");
    }
    // With a corrupt segment header, the frames cannot be attributed to a segment.
    log.restore();
    log.world.disk.flip_bit("seg/00000000.seg", 100 * 8);
    assert!(log.world.try_open().is_err());
}

/// The log has three consecutive writes (frames). The first was durable and is now corrupt, the
/// second is torn, and the third is intact. The third proves that the first was durable, but not
/// the second. Recovery therefore cannot treat the first two as one repairable gap (a hole).
#[test]
fn partly_covered_hole_fails_open() {
    let mut world = World::opened(86);
    world.options.note_after_us = 1 << 40;
    world.open_and_check("without notes");
    world.append_entries(1, 1, 500);
    world.turn_until("durable", |world| world.oracle.is_settled());
    for _ in 0..2 {
        world.append_entries(1, 1, 9_000);
        world.turn_now().unwrap();
    }
    assert_eq!(world.engine().in_flight(), 2);
    let torn = 4096 + 4096;
    world.disk.crash_with(|unsynced| match unsynced {
        Unsynced::Sector { offset, .. } if (torn..torn + 4096).contains(offset) => Fate::Old,
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::New,
    });
    let image = world.disk.snapshot();
    world.options.on_damage = OnDamage::HandUp;
    for byte in [4, 20, 100] {
        world.disk.restore(&image);
        world.disk.flip_bit("seg/00000000.seg", (4096 + byte) * 8);
        match world.try_open() {
            Err(OpenError::Damaged { damage, .. }) => assert_eq!(damage.seq, 1, "byte {byte}"),
            other => panic!("byte {byte}: {:?}", other.map(|recovered| recovered.faulty)),
        }
    }
    // If the corrupt frame's header is intact, recovery knows where the frame ends. It reports that
    // frame's entry as faulty and truncates the torn tail after it.
    world.disk.restore(&image);
    world.disk.flip_bit("seg/00000000.seg", (4096 + 300) * 8);
    let recovered = world.try_open().unwrap();
    assert_eq!((indices(&recovered), recovered.last.index), (vec![1], 1));
    assert_eq!(recovered.report.torn.map(|torn| torn.seq), Some(2));
}

/// Recovery truncates a torn write (frame) and the intact frame after it. The first frame of the
/// next segment reuses the torn frame's sequence number, and the device loses that new frame. Later
/// records prove that a frame with this number was durable. Recovery must not apply that proof to
/// the old torn frame, or it would resurrect the truncated frames.
#[test]
fn watermark_of_other_segment_does_not_turn_torn_tail_into_hole() {
    for (votes, checkpoint) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut world = World::opened(88);
        world.options.note_after_us = 1 << 40;
        world.options.on_damage = OnDamage::HandUp;
        world.open_and_check("without notes");
        world.append_entries(1, 1, 500);
        world.turn_until("durable", |world| world.oracle.is_settled());
        world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
        if votes {
            world.vote(2, 1);
        } else {
            world.append_entries(2, 1, 100);
        }
        world.turn_now().unwrap();
        world.append_entries(2, 1, 9_000);
        world.turn_now().unwrap();
        assert_eq!(world.engine().in_flight(), 2);
        world.disk.crash_with(|unsynced| match unsynced {
            Unsynced::Sector { offset: 8_192, .. } => Fate::Old,
            Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::New,
        });
        let image = world.disk.snapshot();
        let recovered = world.open_and_check("cut");
        assert_eq!(
            (recovered.last.index, recovered.report.torn.map(|torn| torn.seq)),
            (1, Some(2))
        );
        // Go back to the disk image from just after the crash. The previous open has since written
        // a NOTE frame, an empty write that records earlier writes as durable.
        world.disk.restore(&image);
        world.options.note_after_us = 1 << 50;
        world.try_open().unwrap();
        world.turn_now().unwrap();
        world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
        world.turn_until("quiet", |world| world.disk.in_flight() == 0);
        world.disk.lose_next_write();
        world.append_entries(3, 1, 100);
        world.turn_until("durable", |world| world.oracle.is_settled());
        if checkpoint {
            let at = world.oracle.certain().last();
            world.checkpoint(at, engine::CheckpointOrigin::Local, 10).unwrap();
        } else {
            world.append_entries(3, 1, 100);
            world.turn_until("durable", |world| world.oracle.is_settled());
        }
        for on_damage in [OnDamage::Refuse, OnDamage::HandUp] {
            world.options.on_damage = on_damage;
            match world.try_open() {
                Err(OpenError::Damaged { damage, .. }) => {
                    let what = format!("{votes} {checkpoint}: {damage}");
                    assert_eq!(damage.seq, 2, "{what}");
                }
                other => panic!("{votes} {checkpoint}: {:?}", other.map(|opened| opened.last)),
            }
        }
    }
}

/// Regression: one flipped bit made all entries of the same log write (frame) faulty. With a flip
/// in a different entry on each of three nodes, all these entries were lost, although each was
/// intact on two nodes.
#[test]
fn corrupt_payload_affects_only_its_entry() {
    let mut log = append_only_log();
    let frame = log.frames.iter().max_by_key(|frame| frame.entries.len()).unwrap().clone();
    let last = log.content.last().index;
    assert!(frame.entries.len() > 40);
    for (at, payload) in frame.entries.iter().zip(&frame.payloads) {
        if payload.is_empty() {
            continue;
        }
        log.restore();
        log.flip(frame.seq, payload.start);
        let recovered = log.open_with_faulty("one payload");
        assert_eq!(indices(&recovered), [at.index]);
        let before = log.world.read(1, last, 1 << 20).unwrap();
        assert_eq!(before.last().map(|entry| entry.index), Some(at.index - 1));
        if at.index < last {
            let behind = log.world.read(at.index + 1, last, 1 << 20).unwrap();
            assert_eq!(behind.last().map(|entry| entry.index), Some(last));
            assert!(log.world.engine().location(at.index + 1).is_some());
        }
        log.world.disk.kill();
    }
}

/// Opens a log that has corrupt writes (frames) in all three segments. Returns the log and the
/// indices of the lost (faulty) entries.
fn damaged() -> (TestLog, Vec<u64>) {
    let mut log = append_only_log();
    let all = data_seqs(&log);
    let hit = [all[0], all[1], all[4], all[8]];
    log.flip(hit[0], 4);
    log.lose(hit[1]);
    let used = log.frame(hit[2]).used;
    log.flip(hit[2], used - 1);
    log.flip(hit[3], 140);
    log.intact = log.world.disk.snapshot();
    log.open_with_faulty("damaged");
    let faulty = log.lost();
    (log, faulty)
}

fn repair(log: &mut TestLog, faulty: &[u64]) {
    let entries = faulty.iter().map(|index| log.entry(*index)).collect();
    log.world.repair(entries);
}

#[test]
fn repaired_entries_are_readable_before_and_after_restart() {
    let (mut log, faulty) = damaged();
    repair(&mut log, &faulty);
    log.world.settle();
    let told = log.world.events.iter().any(|event| matches!(event, Event::Repaired { faulty: 0 }));
    assert!(told, "{:?}", log.world.events);
    assert!(log.world.engine().faulty().is_empty());
    let last = log.content.last().index;
    for first in 1..=last {
        let entries = log.world.read(first, last, 1 << 20).unwrap();
        for (entry, index) in entries.iter().zip(first..) {
            assert_eq!(*entry, log.content.entries[&index]);
        }
    }
    log.world.options.on_damage = OnDamage::Refuse;
    for _ in 0..3 {
        let recovered = log.world.open_and_check("repaired");
        assert_eq!(recovered.report.holes.len(), 4, "{}", recovered.report);
        let is_repaired = |(_, fate): &(_, HoleFate)| *fate == HoleFate::Repaired;
        assert!(recovered.report.holes.iter().all(is_repaired));
        assert!(recovered.marked.iter().any(|entry| faulty.contains(&entry.index)));
        let term = recovered.last.term;
        log.world.append_entries(term, 1, 100);
        log.world.settle();
    }
    let inspected = verify(log.world.disk.handle(), Path::new("data")).unwrap();
    assert_eq!(inspected.recovered.report.holes.len(), 4);
    assert!(inspected.rotten.is_empty());
}

/// A repaired entry is readable before the repair is durable, so a caller that needs durability
/// must wait for `Event::Repaired`.
#[test]
fn repair_is_readable_early_and_reported_when_durable() {
    let (mut log, faulty) = damaged();
    let (first, rest) = faulty.split_at(3);
    let repaired = |world: &mut World| {
        let count = |event: &_| {
            if let Event::Repaired { faulty } = event { Some(*faulty) } else { None }
        };
        world.events.iter().filter_map(count).collect::<Vec<u64>>()
    };
    let listed = |world: &mut World| {
        let ranges = world.engine().faulty().into_iter();
        ranges.flat_map(|range| range.first..=range.last).collect::<Vec<u64>>()
    };
    repair(&mut log, first);
    let entry = log.entry(first[0]);
    let world = &mut log.world;
    assert_eq!(listed(world), faulty, "the repair is still queued");
    world.turn_until("in flight", |world| world.engine().in_flight() > 0);
    assert_eq!(listed(world), rest, "an entry must not be repaired twice");
    assert_eq!(world.engine().status().faulty, faulty.len() as u64);
    assert_eq!(repaired(world), []);
    world.engine().read_entries(5, first[0], first[0], 1);
    world.turn_now().unwrap();
    let is_answer = |event: &Event| matches!(event, Event::Entries { id: 5, result: Ok(entries) } if entries[..] == [entry.clone()]);
    assert!(world.events.iter().any(is_answer), "{:?}", world.events);
    assert_eq!(world.engine().in_flight(), 1);
    world.settle();
    let left = rest.len() as u64;
    assert_eq!((repaired(world), world.engine().status().faulty), (vec![left], left));
    repair(&mut log, rest);
    log.world.settle();
    assert_eq!(repaired(&mut log.world), [left, 0]);
    assert_eq!(listed(&mut log.world), []);
}

#[test]
fn read_stops_before_first_faulty_entry() {
    for tail_bytes_max in [0, 1 << 20] {
        let (mut log, mut faulty) = damaged();
        log.world.options.tail_bytes_max = tail_bytes_max;
        log.world.try_open().unwrap();
        // Select two of every three corrupt entries for repair, so that intact, repaired and
        // corrupt entries are interleaved.
        let repaired: Vec<u64> = faulty.extract_if(.., |index| *index % 3 > 0).collect();
        repair(&mut log, &repaired);
        log.world.settle();
        let last = log.content.last().index;
        let mut answers = 0;
        for first in 1..=last {
            let end = faulty.iter().copied().find(|index| *index >= first).unwrap_or(last + 1);
            let read = log.world.read(first, last, 1 << 20);
            if first < end {
                let expected: Vec<Entry> = (first..end).map(|at| log.entry(at)).collect();
                assert_eq!(read.unwrap(), expected);
                answers += 1;
            } else {
                let Err(ReadError::Faulty(range)) = read else { panic!("{first}: {read:?}") };
                assert_eq!((range.first, range.last), (first, first));
            }
        }
        assert!(answers > 20 && faulty.len() > 10, "{answers} results, {} faulty", faulty.len());
    }
}

#[test]
fn crash_during_repair_keeps_acknowledged_repairs() {
    let mut repaired = 0;
    let mut operations = 0;
    loop {
        let (mut log, faulty) = damaged();
        let entries: Vec<Entry> = faulty.iter().map(|index| log.entry(*index)).collect();
        let half = entries.len() / 2;
        let ended = log.world.with_power_for(operations, |world| {
            world.repair(entries[..half].to_vec());
            world.settle();
            world.repair(entries[half..].to_vec());
            world.settle();
        });
        let acknowledged = log.world.oracle.is_settled() && ended;
        log.world.options.on_damage = OnDamage::Refuse;
        match log.world.try_open() {
            Ok(recovered) => {
                log.world.check(&recovered, "repaired");
                repaired += 1;
            }
            Err(OpenError::Damaged { .. }) if !acknowledged => {
                log.world.options.on_damage = OnDamage::HandUp;
                let recovered = log.world.try_open().unwrap();
                let left = indices(&recovered);
                assert!(left.iter().all(|index| faulty.contains(index)));
                // Repair the remaining entries, which makes the log complete.
                repair(&mut log, &left);
                log.world.settle();
                log.world.options.on_damage = OnDamage::Refuse;
                log.world.open_and_check("repaired in the second attempt");
            }
            Err(error) => panic!("operation {operations}: {error}"),
        }
        if ended {
            break;
        }
        operations += 1;
    }
    assert!(operations >= 3 && repaired > 0, "{operations} {repaired}");
}

#[test]
fn torn_repair_leaves_entries_faulty() {
    let (mut log, faulty) = damaged();
    let image = log.world.disk.snapshot();
    for sector in 0..16u64 {
        log.world.disk.kill();
        log.world.disk.restore(&image);
        log.world.options.on_damage = OnDamage::HandUp;
        log.world.try_open().unwrap();
        repair(&mut log, &faulty);
        log.world.turn_now().unwrap();
        let mut number = 0;
        log.world.disk.crash_with(|unsynced| match unsynced {
            Unsynced::Sector { .. } => {
                number += 1;
                if number == sector + 9 { Fate::Garbage } else { Fate::New }
            }
            Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::New,
        });
        let recovered = log.world.try_open().unwrap();
        let left = indices(&recovered);
        assert!(left.is_empty() || left == faulty, "sector {sector}: {left:?}");
    }
}

#[test]
fn repaired_entry_is_located_in_its_repair_record() {
    let (mut log, faulty) = damaged();
    let intact = (1..=log.content.last().index).find(|index| !faulty.contains(index)).unwrap();
    let place_of_sound = log.world.engine().location(intact);
    assert!(place_of_sound.is_some());
    assert!(faulty.iter().all(|index| log.world.engine().location(*index).is_none()));
    repair(&mut log, &faulty);
    log.world.settle();
    log.world.options.on_damage = OnDamage::Refuse;
    for _ in 0..2 {
        for index in 1..=log.content.last().index {
            let place = log.world.engine().location(index).unwrap();
            let payload = log.entry(index).payload;
            let path = format!("seg/{:08x}.seg", place.slot());
            let file = log.world.disk.read_file(&path).unwrap();
            let start = usize::try_from(place.offset()).unwrap();
            assert!(file[start..].starts_with(&payload), "entry {index} at {place}");
        }
        assert_eq!(log.world.engine().location(intact), place_of_sound);
        log.world.open_and_check("repaired");
    }
}

#[test]
fn corrupt_repair_can_be_repaired_again() {
    let (mut log, faulty) = damaged();
    repair(&mut log, &faulty);
    log.world.settle();
    log.world.disk.kill();
    let newest = frames_of(&log.world);
    let repair_frame = newest.iter().rev().find(|frame| frame.used > 128).unwrap();
    let path = slot_path(repair_frame.slot);
    for byte in [4, 130, repair_frame.used - 1] {
        let image = log.world.disk.snapshot();
        log.world.disk.flip_bit(&path, (repair_frame.offset + byte) * 8);
        let recovered = log.world.try_open().unwrap();
        let is_payload = byte == repair_frame.used - 1;
        let damaged = if is_payload { &faulty[faulty.len() - 1..] } else { &faulty[..] };
        assert_eq!(indices(&recovered), damaged, "byte {byte}");
        repair(&mut log, damaged);
        log.world.settle();
        log.world.options.on_damage = OnDamage::Refuse;
        log.world.open_and_check("repaired again");
        log.world.options.on_damage = OnDamage::HandUp;
        log.world.disk.kill();
        log.world.disk.restore(&image);
    }
}

#[test]
fn faulty_entries_can_be_replaced() {
    for repaired in [false, true] {
        let (mut log, faulty) = damaged();
        if repaired {
            repair(&mut log, &faulty);
        }
        let middle = faulty[faulty.len() / 2];
        log.world.append_after(middle - 1, 9, 3, 100);
        log.world.settle();
        let left: Vec<u64> =
            faulty.iter().copied().filter(|index| *index < middle && !repaired).collect();
        assert_eq!(log.world.engine().status().faulty, left.len() as u64);
        let recovered = log.world.try_open().unwrap();
        assert_eq!(indices(&recovered), left, "{repaired}");
        assert_eq!(recovered.last, Position { index: middle + 2, term: 9 });
        if repaired {
            log.world.check(&recovered, "replaced");
        }
        // Replace every entry.
        log.world.append_after(0, 10, 1, 100);
        log.world.settle();
        log.world.options.on_damage = OnDamage::Refuse;
        log.world.open_and_check("everything is replaced");
    }
}

#[test]
fn checkpoints_purge_faulty_and_repaired_entries() {
    for repaired in [false, true] {
        let (mut log, faulty) = damaged();
        if repaired {
            repair(&mut log, &faulty);
        }
        let world = &mut log.world;
        world.options.on_damage = OnDamage::Refuse;
        for round in 0..4 {
            world.append_entries(9, 2, 200_000);
            world.checkpoint_here();
            let status = world.engine().status();
            assert_eq!(status.faulty == 0, repaired || round > 0, "round {round}");
        }
        world.append_entries(9, 6, 200_000);
        world.checkpoint_here();
        world.append_entries(9, 1, 100);
        world.checkpoint_here();
        world.settle();
        let recovered = world.open_and_check("purged");
        assert!(recovered.log_start.index > *faulty.last().unwrap());
        assert!(recovered.report.segments <= 3, "{}", recovered.report);
        assert!(world.engine().status().slots_live <= 3);
    }
}

/// A corrupt disk block reads correctly again after its entries have been repaired. Recovery must
/// use the original entries.
#[test]
fn repair_is_ignored_if_original_is_intact() {
    let mut log = append_only_log();
    let seq = data_seqs(&log)[1];
    log.flip(seq, 4);
    log.open_with_faulty("damaged");
    let faulty = log.entries_of(&[seq]);
    repair(&mut log, &faulty);
    log.world.settle();
    log.world.disk.kill();
    log.flip(seq, 4);
    log.world.options.on_damage = OnDamage::Refuse;
    let recovered = log.world.open_and_check("intact again");
    assert!(recovered.report.holes.is_empty());
    let place = log.world.engine().location(faulty[0]).unwrap();
    let frame = log.frame(seq);
    assert_eq!(place.slot(), frame.slot);
    assert!((frame.offset..frame.offset + frame.bytes).contains(&place.offset()));
}

/// Repairs many large entries out of order, with new entries appended in between. The repairs need
/// several log writes.
#[test]
fn repairs_are_batched_in_any_order() {
    let mut world = World::opened(87);
    for _ in 0..4 {
        world.append_entries(1, 20, 9_000);
        world.settle();
    }
    let mut log = TestLog::new(world);
    let hit: Vec<u64> = data_seqs(&log).into_iter().step_by(2).collect();
    for seq in &hit {
        log.flip(*seq, 140);
    }
    log.open_with_faulty("damaged");
    let mut faulty = log.entries_of(&hit);
    assert!(faulty.len() > 20, "{}", faulty.len());
    faulty.reverse();
    let (one, other) = faulty.split_at(faulty.len() / 3);
    repair(&mut log, other);
    log.world.append_entries(1, 3, 9_000);
    repair(&mut log, one);
    log.world.settle();
    let frames = frames_of(&log.world);
    assert!(frames.iter().all(|frame| frame.bytes <= 64 << 10));
    assert!(log.world.engine().faulty().is_empty());
    log.world.options.on_damage = OnDamage::Refuse;
    log.world.open_and_check("repaired");
}

/// Recovery must not mistake a block that fails with a read error for a block that was never
/// written.
#[test]
fn unreadable_blocks_make_entries_faulty() {
    let mut log = append_only_log();
    let blocks: Vec<(u32, u64)> = log
        .frames
        .iter()
        .flat_map(|frame| {
            (frame.offset..frame.offset + frame.bytes).step_by(4096).map(|at| (frame.slot, at))
        })
        .collect();
    let (mut faulty, mut refused) = (0, 0);
    for seed in 0..2 * blocks.len() {
        log.restore();
        for (slot, offset) in [blocks[seed % blocks.len()], blocks[seed * 7 % blocks.len()]] {
            log.world.disk.make_page_unreadable(&slot_path(slot), offset);
        }
        match log.world.try_open() {
            Ok(recovered) => {
                assert_eq!(recovered.last, log.content.last(), "seed {seed}");
                let found = indices(&recovered);
                faulty += u32::from(!found.is_empty());
                for index in 1..=recovered.last.index {
                    let read = log.world.read(index, index, 1);
                    assert_eq!(read.is_err(), found.contains(&index), "seed {seed}: {read:?}");
                }
                repair(&mut log, &found);
                log.world.settle();
                log.world.options.on_damage = OnDamage::Refuse;
                log.world.open_and_check("the unreadable entries were repaired");
                log.world.disk.clear_unreadable_pages();
                log.world.open_and_check("the entries are readable again");
                log.world.options.on_damage = OnDamage::HandUp;
            }
            Err(OpenError::Damaged { .. } | OpenError::Unreadable { .. }) => refused += 1,
            Err(error) => panic!("seed {seed}: {error}"),
        }
        log.world.disk.clear_unreadable_pages();
        log.world.disk.kill();
    }
    assert!(faulty > 20 && refused > 2, "{faulty} {refused}");
}

/// A transient read error either has no effect or fails the open. It never makes an entry faulty.
#[test]
fn transient_read_error_makes_no_entry_faulty() {
    let mut log = append_only_log();
    let (mut opened, mut refused) = (0, 0);
    for seed in 0..200 {
        log.restore();
        log.world.disk.reseed(seed);
        let errors = SimFaults { read_error_ppm: 60_000, ..SimFaults::none() };
        log.world.disk.set_faults(errors);
        let result = log.world.try_open();
        log.world.disk.set_faults(SimFaults::none());
        match result {
            Ok(recovered) => {
                assert_eq!(recovered.last, log.content.last(), "seed {seed}");
                assert!(recovered.faulty.is_empty(), "seed {seed}");
                opened += 1;
            }
            Err(
                OpenError::Damaged { .. }
                | OpenError::Unreadable { .. }
                | OpenError::Unsteady { .. },
            ) => refused += 1,
            Err(error) => panic!("seed {seed}: {error}"),
        }
        log.world.disk.kill();
    }
    assert!(opened > 100 && refused > 5, "{opened} {refused}");
}

/// Corrupts a durable log write (frame) after a power loss has torn the later writes that were in
/// flight.
#[test]
fn corruption_before_torn_tail_does_not_change_log_end() {
    let (mut opened, mut refused) = (0, 0);
    for seed in 0..300u64 {
        let mut world = World::opened(9_000 + seed);
        world.append_entries(1, 3, 200);
        world.settle();
        for round in 0..3 + seed % 6 {
            world.append_entries(1, 1 + round % 3, 4_000);
            world.turn_now().unwrap();
            if (seed + round) % 3 == 0 {
                world.turn().unwrap();
            }
        }
        world.disk.crash();
        world.options.on_damage = OnDamage::HandUp;
        let image = world.disk.snapshot();
        let frames = frames_of(&world);
        let intact = world.try_open().unwrap();
        let content = world.read_content(&intact);
        world.disk.kill();
        // Select only frames whose entries are in the recovered log. Frames after the torn one are
        // not part of the log.
        let is_in_log = |frame: &&DiskFrame| {
            frame.entries.last().is_some_and(|at| at.index <= intact.last.index)
        };
        for frame in
            frames.iter().rev().filter(is_in_log).take(1 + usize::try_from(seed % 3).unwrap())
        {
            world.disk.restore(&image);
            let path = slot_path(frame.slot);
            let byte = [4, 130, frame.used - 1][usize::try_from(seed % 3).unwrap()];
            world.disk.flip_bit(&path, (frame.offset + byte) * 8);
            match world.try_open() {
                Ok(found) if found.last == intact.last => {
                    let mut held: Vec<u64> = frame.entries.iter().map(|at| at.index).collect();
                    if byte == frame.used - 1 {
                        held.drain(..held.len() - 1);
                    }
                    assert_eq!(indices(&found), held, "seed {seed}");
                    for entry in content.entries.values() {
                        let read = world.read(entry.index, entry.index, 1);
                        match read {
                            Ok(entries) => assert_eq!(entries, std::slice::from_ref(entry)),
                            Err(_) => assert!(held.contains(&entry.index), "seed {seed}"),
                        }
                    }
                    opened += 1;
                }
                // Recovery truncated the corrupt frame as a torn tail. Only a later frame could
                // have proved it durable, and that frame was still in flight at the power loss.
                Ok(found) => {
                    assert!(found.last.index < frame.entries[0].index, "seed {seed}");
                    assert!(frames.iter().all(|other| other.durable_seq < frame.seq));
                }
                Err(OpenError::Damaged { damage, .. }) => {
                    assert_eq!(damage.seq, frame.seq, "seed {seed}");
                    refused += 1;
                }
                Err(error) => panic!("seed {seed}: {error}"),
            }
            world.disk.kill();
        }
    }
    assert!(opened > 100 && refused > 0, "{opened} {refused}");
}

#[test]
#[should_panic(expected = "is not faulty")]
fn repair_of_intact_entry_panics() {
    let (mut log, faulty) = damaged();
    let last = log.content.last().index;
    let intact = (1..=last).find(|index| !faulty.contains(index)).unwrap();
    repair(&mut log, &[intact]);
}

#[test]
#[should_panic(expected = "is being replaced")]
fn repair_of_entry_being_replaced_panics() {
    let (mut log, faulty) = damaged();
    log.world.append_after(faulty[0] - 1, 9, 1, 10);
    repair(&mut log, &faulty);
}

/// Corrupts random writes (frames) of random logs. If the open succeeds, the log must differ from
/// the intact one in exactly the corrupted entries.
#[test]
fn random_corruption_is_reported_exactly_or_fails_open() {
    let (mut opened, mut refused) = (0, 0);
    for seed in 0..60u64 {
        let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let mut draw = |below: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 20) % below
        };
        let mut world = World::opened(8_000 + seed);
        let mut term = 1;
        for _ in 0..4 + draw(10) {
            match draw(8) {
                0 => {
                    world.open_and_roll("a new segment");
                }
                1 => {
                    term += 1;
                    world.vote(term, 1 + draw(3));
                }
                2 => {
                    term += 1;
                    let kept = world.checkpoint.map_or(0, |info| info.at.index);
                    let last = world.engine().status().last.index;
                    let after = last.saturating_sub(1 + draw(3)).max(kept);
                    world.append_after(after, term, 1 + draw(3), 200);
                }
                3 if world.checkpoint.is_none_or(|info| info.at < world.oracle.newest().last()) => {
                    if world.oracle.newest().last().index > 0 {
                        // A sole checkpoint vouches for the earlier log only by its list of slots.
                        let is_first = world.checkpoint.is_none();
                        let count = if is_first { world.engine().status().slots_live } else { 0 };
                        world.slots = (0..).take(count).collect();
                        world.checkpoint_here();
                    }
                }
                _ => {
                    let bytes = [0, 60, 5_000, 20_000][usize::try_from(draw(4)).unwrap()];
                    world.append_entries(term, 1 + draw(4), bytes);
                }
            }
            if draw(3) > 0 {
                world.settle();
            }
        }
        world.settle();
        let mut log = TestLog::new(world);
        let all: Vec<DiskFrame> = log.frames.clone();
        let Some((_, promised)) = all.split_last() else { continue };
        if promised.is_empty() {
            continue;
        }
        for _ in 0..12 {
            log.restore();
            let mut hit = Vec::new();
            for _ in 0..=draw(3) {
                let frame = &promised[usize::try_from(draw(promised.len() as u64)).unwrap()];
                if hit.contains(&frame.seq) {
                    continue;
                }
                match draw(3) {
                    0 => log.lose(frame.seq),
                    1 => log.flip(frame.seq, draw(128)),
                    _ => {
                        let regions = regions(frame);
                        let at = usize::try_from(draw(regions.len() as u64)).unwrap();
                        log.flip(frame.seq, regions[at]);
                    }
                }
                hit.push(frame.seq);
            }
            let what = format!("seed {seed}, frames {hit:?}");
            match log.world.try_open() {
                Ok(_) => {
                    log.world.disk.kill();
                    log.open_with_faulty(&what);
                    opened += 1;
                }
                Err(OpenError::Damaged { .. }) => {
                    let replaces = |seq: &u64| log.frame(*seq).replaces;
                    assert!(hit.iter().any(replaces), "{what}: rejected unnecessarily");
                    refused += 1;
                }
                Err(error) => panic!("{what}: {error}"),
            }
            log.world.disk.kill();
        }
    }
    assert!(opened > 300 && refused > 10, "{opened} opened, {refused} rejected");
}
