//! Exhaustive recovery tests on small in-memory logs: torn sector subsets, bit flips, and
//! completion orders of in-flight frames.

use bytes::Bytes;

use super::*;
use crate::format::BLOCK_BYTES;
use crate::log::building::LogWrite;
use crate::log::index::FrameRef;
use crate::log::{Acknowledged, Log};
use crate::options::{OnDamage, Options};
use crate::segment::writer::{BuiltFrame, NoCache};
use crate::types::{Append, Entry};

mod misreads;

const SLOT_BYTES: usize = 64 << 10;
const SLOTS: usize = 3;
const LOG_ID: u128 = 0xABCD;
const MARKED_KIND: u8 = 2;
const SECTOR_BYTES: usize = 512;

#[derive(Clone)]
struct Memory(Vec<Vec<u8>>);

impl Slots for Memory {
    fn numbers(&self) -> Vec<u32> {
        (0..).take(self.0.len()).collect()
    }

    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64> {
        let at = |offset| usize::try_from(offset).unwrap();
        into.clear();
        into.extend_from_slice(&self.0[slot as usize][at(offset)..at(offset + bytes)]);
        Vec::new()
    }

    /// Delivers the data in chunks that end at arbitrary offsets within frames and headers.
    fn read_streaming(
        &mut self,
        slot: u32,
        bytes: u64,
        into: &mut Vec<u8>,
        on_progress: &mut dyn FnMut(&[u8]),
    ) -> Vec<u64> {
        let unreadable = self.read(slot, 0, bytes, into);
        (0..into.len()).step_by(5_003).for_each(|count| on_progress(&into[..count]));
        on_progress(into);
        unreadable
    }
}

impl Memory {
    fn recover(&mut self) -> Result<RecoveredLog, OpenError> {
        self.recover_with(&[])
    }

    fn recover_with(&mut self, held: &[u32]) -> Result<RecoveredLog, OpenError> {
        self.recover_as(OnDamage::Refuse, held)
    }

    fn hand_up(&mut self) -> Result<RecoveredLog, OpenError> {
        self.recover_as(OnDamage::HandUp, &[])
    }

    fn recover_as(&mut self, on_damage: OnDamage, held: &[u32]) -> Result<RecoveredLog, OpenError> {
        let found = recover(self, &input(held, on_damage))?;
        // All test entries have the kind `MARKED_KIND`, which recovery returns in `marked`. So
        // `marked` must list every readable live entry.
        let marked = found.marked.iter().map(|entry| (entry.index, Some(entry.term)));
        let live = found.index.start().index + 1..=found.index.last().index;
        let intact = live.filter(|index| !found.index.is_faulty(*index));
        assert!(marked.eq(intact.map(|index| (index, found.index.term_at(index)))));
        Ok(found)
    }
}

fn input(held: &[u32], on_damage: OnDamage) -> RecoveryInput<'_> {
    RecoveryInput {
        dir: "data",
        log_id: LOG_ID,
        slot_bytes: SLOT_BYTES as u64,
        checkpoints: &[],
        held,
        closed_seq: 0,
        tail: None,
        keeps_marks: false,
        has_returned: false,
        on_damage,
        marked_kind: Some(MARKED_KIND),
        defers_verification: false,
        defers_replay: false,
    }
}

/// The expected state of the log after one disk write (frame).
#[derive(Clone, PartialEq, Eq, Debug)]
struct State {
    voted: HardState,
    last: Position,
    runs: Vec<(u64, u64)>,
    locations: Vec<(u64, u64, FrameExtent)>,
}

fn state_of(hard_state: HardState, index: &LogIndex) -> State {
    let frames = index.frames_from(0).map(|frame| (frame.first, frame.last, frame.extent));
    State { voted: hard_state, last: index.last(), runs: index.runs(), locations: frames.collect() }
}

/// A log writer, its in-memory log files, and its expected state after each disk write.
struct Model {
    log: Log,
    slots: Memory,
    used: Vec<bool>,
    states: BTreeMap<u64, State>,
    hard_state: HardState,
    writes: u64,
    opens: u64,
    now_us: u64,
}

impl Model {
    fn new() -> Model {
        let slots = Memory(vec![vec![0; SLOT_BYTES]; SLOTS]);
        let empty = slots.clone().recover().unwrap();
        let mut model = Model {
            log: Log::new(LOG_ID, options(1), empty.clone()),
            slots,
            used: vec![false; SLOTS],
            states: BTreeMap::new(),
            hard_state: HardState::default(),
            writes: 0,
            opens: 1,
            now_us: 0,
        };
        model.remember(empty.last_seq);
        model
    }

    fn remember(&mut self, seq: u64) {
        self.states.insert(seq, state_of(self.hard_state, self.log.index()));
    }

    fn append(&mut self, vote: Option<u64>, first: u64, count: u64, bytes: usize) {
        self.writes += 1;
        let term = self.opens;
        let hard_state = vote.map(|vote| HardState { term, vote });
        let entries = (first..first + count).map(|index| {
            let byte = u8::try_from((index * 7 + self.writes) % 250).unwrap() + 1;
            Entry { index, term, kind: MARKED_KIND, payload: Bytes::from(vec![byte; bytes]) }
        });
        let entries = entries.collect();
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        self.log.append(Append { write: self.writes, hard_state, entries, ..Append::default() });
    }

    /// Builds all log writes that can start now. If a write opens a new segment, marks its log file
    /// as used.
    fn build(&mut self) -> Vec<BuiltFrame> {
        let mut frames = Vec::new();
        loop {
            let ready = self.used.iter().position(|used| !used);
            let ready = ready.map(|slot| u32::try_from(slot).unwrap());
            let mut acknowledged = Acknowledged::default();
            let built = self.log.next_write(self.now_us, ready, &mut acknowledged, &mut NoCache);
            let Some(LogWrite::Slot(built)) = built else { return frames };
            if built.opens.is_some() {
                self.used[built.slot as usize] = true;
            }
            self.remember(built.seq);
            frames.push(built);
        }
    }

    fn write(&mut self, built: &BuiltFrame) {
        let start = usize::try_from(built.offset).unwrap();
        let bytes = built.frame.as_slice();
        self.slots.0[built.slot as usize][start..start + bytes.len()].copy_from_slice(bytes);
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            let frames = self.build();
            for built in &frames {
                self.write(built);
                self.log.complete(Some(built.seq), self.now_us);
            }
            if frames.is_empty() && self.log.is_settled(true) {
                return;
            }
            self.now_us += 10_000;
        }
        panic!("the log is stuck");
    }

    /// Recovers the log and forces a new segment, as after a startup that truncated a torn tail.
    fn reopen(&mut self) {
        let recovered = self.slots.recover().unwrap();
        self.opens += 1;
        self.used = vec![false; SLOTS];
        for segment in &recovered.chain {
            self.used[segment.slot as usize] = true;
        }
        self.log = Log::new(LOG_ID, options(self.opens), recovered);
        self.log.end_segment();
    }

    /// Checks that `slots` recovers to the state after frame `acknowledged` or a later one. Returns
    /// that frame's sequence number.
    fn check(&self, slots: &mut Memory, acknowledged: u64) -> u64 {
        let found = slots.recover().unwrap();
        assert!(found.last_seq >= acknowledged, "{} < {acknowledged}", found.last_seq);
        let state = state_of(found.hard_state, &found.index);
        assert_eq!(&state, &self.states[&found.last_seq]);
        found.last_seq
    }
}

fn options(open: u64) -> Options {
    Options {
        slot_bytes: SLOT_BYTES as u64,
        frame_bytes_max: 2 * BLOCK_BYTES,
        further_frame_bytes: 1,
        seed: [9, open],
        ..Options::default()
    }
}

/// Builds a log of three segments with a few frames each. Nothing on disk records the newest frame
/// as durable.
fn small_log() -> Model {
    let mut model = Model::new();
    model.append(Some(1), 1, 2, 20);
    model.settle();
    model.append(None, 3, 3, 300);
    model.settle();
    model.reopen();
    model.append(None, 4, 2, 100);
    model.settle();
    model.reopen();
    model.append(Some(3), 6, 1, 33);
    model.settle();
    model.append(None, 7, 1, 700);
    for built in model.build() {
        model.write(&built);
        model.log.complete(Some(built.seq), 0);
    }
    model
}

#[test]
fn bit_flip_is_harmless_or_rejected_or_reported_as_torn_tail() {
    let model = small_log();
    let intact = model.slots.clone().recover().unwrap();
    let expected = state_of(intact.hard_state, &intact.index);
    let last_seq = intact.last_seq;
    assert!(intact.torn.is_none());
    let newest = intact.chain.back().unwrap();
    let (mut harmless, mut refused, mut cut) = (0u32, 0u32, 0u32);
    for slot in 0..SLOTS {
        let used = model.slots.0[slot].iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let end = (used.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES).min(SLOT_BYTES);
        let mut flipped = model.slots.clone();
        for bit in 0..end * 8 {
            // Zero bytes are mostly padding, so flip only one bit of each. After the first two
            // sectors of a block, which hold all headers, flip only both ends of each sector.
            // `engine/tests/log/damage.rs` flips every bit.
            let (byte, mask) = (bit / 8, 1u8 << (bit % 8));
            let is_sampled =
                byte % BLOCK_BYTES < 2 * SECTOR_BYTES || (byte + 8) % SECTOR_BYTES < 16;
            if model.slots.0[slot][byte] == 0 && (byte % 8 != bit % 8 || !is_sampled) {
                continue;
            }
            flipped.0[slot][byte] ^= mask;
            match flipped.recover() {
                Ok(found) if found.last_seq == last_seq => {
                    assert_eq!(state_of(found.hard_state, &found.index), expected);
                    harmless += 1;
                }
                Ok(found) => {
                    assert_eq!(found.last_seq, last_seq - 1, "slot {slot} byte {byte}");
                    let torn = found.torn.unwrap();
                    assert_eq!((torn.slot, torn.seq), (newest.slot, last_seq));
                    assert_eq!(slot, newest.slot as usize);
                    cut += 1;
                }
                Err(OpenError::Damaged { damage, .. }) => {
                    assert!(damage.proof.is_some());
                    refused += 1;
                }
                Err(OpenError::SegmentMissing { .. }) => refused += 1,
                Err(other) => panic!("slot {slot} byte {byte}: {other}"),
            }
            flipped.0[slot][byte] ^= mask;
        }
    }
    // `cut` counts the bit flips that recovery reports as a torn tail. Most of them are in the
    // newest frame, which has 128 + 32 + 700 bytes. Its headers are mostly zero bytes, and each
    // zero byte is flipped only once.
    assert!(cut > 5_000 && refused > 9_000 && harmless > 5_000, "{cut} {refused} {harmless}");
}

#[test]
fn bit_flip_in_covered_frame_identifies_frame() {
    let model = small_log();
    let frames: Vec<_> = {
        let found = model.slots.clone().recover().unwrap();
        found.index.frames_from(0).copied().collect()
    };
    let (newest, covered) = frames.split_last().unwrap();
    assert!(newest.extent.seq > covered.last().unwrap().extent.seq);
    for frame in covered {
        let offset = frame.extent.block as usize * BLOCK_BYTES;
        for byte in [4, 20, 60, 130, 170] {
            let mut flipped = model.slots.clone();
            flipped.0[frame.extent.slot as usize][offset + byte] ^= 4;
            let error = flipped.recover().unwrap_err();
            let OpenError::Damaged { damage, .. } = error else { panic!("{error}") };
            assert_eq!((damage.slot, damage.offset), (frame.extent.slot, offset as u64));
            assert_eq!(damage.seq, frame.extent.seq);
        }
    }
}

/// Returns the recovered state without its terms, which are unknown for some corrupt entries.
fn state_without_terms(
    found: &RecoveredLog,
) -> (HardState, Position, Vec<(u64, u64, FrameExtent)>) {
    let State { voted, last, locations, .. } = state_of(found.hard_state, &found.index);
    (voted, last, locations)
}

#[test]
fn tolerated_bit_flip_affects_only_entries_of_its_frame() {
    let model = small_log();
    let intact = model.slots.clone().recover().unwrap();
    let frames: Vec<_> = intact.index.frames_from(0).copied().collect();
    let terms = intact.index.runs();
    let term_of = |runs: &[(u64, u64)], index| {
        runs.iter().rev().find(|run| run.1 <= index).map_or(0, |run| run.0)
    };
    let (mut handed_up, mut harmless, mut refused, mut cut) = (0u32, 0u32, 0u32, 0u32);
    let mut flipped = model.slots.clone();
    for slot in 0..SLOTS {
        for bit in (0..SLOT_BYTES * 8).step_by(11) {
            let (byte, mask) = (bit / 8, 1u8 << (bit % 8));
            if model.slots.0[slot][byte] == 0 && byte % BLOCK_BYTES > 256 {
                continue;
            }
            flipped.0[slot][byte] ^= mask;
            match flipped.hand_up() {
                Ok(found) if found.last_seq == intact.last_seq => {
                    assert_eq!(state_without_terms(&found), state_without_terms(&intact));
                    for faulty in found.index.faulty() {
                        let hit = |frame: &&FrameRef| {
                            let start = frame.extent.block as usize * BLOCK_BYTES;
                            frame.extent.slot as usize == slot
                                && (start..start + frame.extent.bytes as usize).contains(&byte)
                        };
                        let frame = frames.iter().find(hit).unwrap();
                        let (entries, hit) =
                            ((frame.first, frame.last), (faulty.first, faulty.last));
                        let is_one = faulty.first == faulty.last && frame.first <= hit.0;
                        assert!(hit == entries || (is_one && hit.1 <= frame.last), "{hit:?}");
                        handed_up += 1;
                    }
                    harmless += u32::from(found.index.faulty().is_empty());
                    let last = found.index.last().index;
                    for index in (1..=last).filter(|index| !found.index.is_faulty(*index)) {
                        assert_eq!(term_of(&found.index.runs(), index), term_of(&terms, index));
                        assert!(found.locations.find(index).is_some());
                    }
                }
                Ok(found) => {
                    assert_eq!(found.last_seq, intact.last_seq - 1);
                    cut += 1;
                }
                Err(OpenError::Damaged { .. } | OpenError::SegmentMissing { .. }) => refused += 1,
                Err(other) => panic!("slot {slot} byte {byte}: {other}"),
            }
            flipped.0[slot][byte] ^= mask;
        }
    }
    let counts = (handed_up, harmless, refused, cut);
    assert!(handed_up > 500 && harmless > 500 && refused > 500 && cut > 100, "{counts:?}");
}

/// Simulates torn writes of `frames`. For each sector, `fate` selects old data (0), new data (1),
/// zeros (2) or garbage.
fn tear(before: &Memory, frames: &[BuiltFrame], mut fate: impl FnMut(usize) -> u8) -> Memory {
    let mut slots = before.clone();
    let mut number = 0;
    for built in frames {
        let start = usize::try_from(built.offset).unwrap();
        let slot = &mut slots.0[built.slot as usize];
        for (at, sector) in built.frame.as_slice().chunks(SECTOR_BYTES).enumerate() {
            let extent = start + at * SECTOR_BYTES..start + (at + 1) * SECTOR_BYTES;
            match fate(number) {
                0 => {}
                1 => slot[extent].copy_from_slice(sector),
                2 => slot[extent].fill(0),
                _ => slot[extent].fill(0x5A),
            }
            number += 1;
        }
    }
    slots
}

#[test]
fn torn_frame_is_truncated_for_all_sector_fates() {
    let mut model = small_log();
    let acknowledged = model.log.durable_seq();
    model.append(Some(2), 8, 1, 1_500);
    let frames = model.build();
    let [built] = &frames[..] else { panic!("one entry makes one frame") };
    let (start, new) = (usize::try_from(built.offset).unwrap(), built.frame.as_slice());
    // The frame overwrites zeros, and its last four sectors are zero padding. A data sector thus has
    // three distinct fates, and a padding sector has two.
    assert_eq!(model.slots.0[built.slot as usize][start..start + new.len()], [0; 8 * SECTOR_BYTES]);
    assert_eq!(new[4 * SECTOR_BYTES..], [0; 4 * SECTOR_BYTES]);
    let mut whole = 0;
    for mut draw in 0..3usize.pow(4) * 2usize.pow(4) {
        let fate = |sector: usize| {
            let fates: &[u8] = if sector < 4 { &[0, 1, 3] } else { &[0, 3] };
            let fate = fates[draw % fates.len()];
            draw /= fates.len();
            fate
        };
        let mut slots = tear(&model.slots, &frames, fate);
        whole += u64::from(model.check(&mut slots, acknowledged) > acknowledged);
    }
    // The frame survives only if all of its data sectors survive, whatever happens to its padding.
    assert_eq!(whole, 2u64.pow(4));
}

#[test]
fn torn_roll_is_truncated_for_all_sector_subsets() {
    let mut model = small_log();
    model.slots.0.push(vec![0x77; SLOT_BYTES]);
    model.used.push(false);
    // Fill the open segment until a frame opens the next one.
    let mut rolls = Vec::new();
    let mut next = model.log.index().last().index;
    while rolls.is_empty() {
        next += 1;
        assert!(next < 40);
        model.append(None, next, 1, 3_900);
        let frames = model.build();
        if frames.iter().any(|built| built.opens.is_some()) {
            rolls = frames;
        } else {
            for built in frames {
                model.write(&built);
                model.log.complete(Some(built.seq), 0);
            }
        }
    }
    let acknowledged = model.log.durable_seq();
    let mut found = BTreeMap::<u64, u32>::new();
    for mask in 0..1u32 << 16 {
        if mask.count_ones() % 3 != 0 && mask & 0xFF00 != 0xFF00 {
            continue;
        }
        let fate = |sector: usize| u8::from(mask >> sector & 1 == 1);
        let mut slots = tear(&model.slots, &rolls, fate);
        *found.entry(model.check(&mut slots, acknowledged)).or_default() += 1;
    }
    assert_eq!(found.len(), 2, "{found:?}");
}

#[test]
fn segment_header_preserves_hard_state_of_skipped_segment() {
    let mut model = Model::new();
    model.append(Some(1), 1, 2, 20);
    model.settle();
    model.reopen();
    // Write a segment that contains only a vote. Later segment headers do not link to such a
    // segment.
    model.append(Some(7), 3, 0, 0);
    model.settle();
    model.reopen();
    let voted = model.hard_state;
    model.append(Some(2), 3, 1, 20);
    let frames = model.build();
    assert!(frames[0].opens.is_some());
    // The header of the new segment survives, its first frame does not.
    let mut slots = tear(&model.slots, &frames, |sector| u8::from(sector < 8));
    let found = slots.recover().unwrap();
    assert_eq!(found.chain.len(), 2, "the segment that holds only votes is not needed");
    assert_eq!(found.chain.back().unwrap().last_seq, frames[0].seq - 1);
    assert_eq!((found.hard_state, found.index.last().index), (voted, 2));
}

#[test]
fn stale_frame_of_torn_roll_is_not_resurrected() {
    let mut model = Model::new();
    model.append(Some(1), 1, 2, 20);
    model.settle();
    let before = model.slots.clone();
    let roll = |model: &mut Model, entries: u64| {
        model.reopen();
        // Fix the two counters from which the test derives terms and payloads. Both attempts to
        // open the new segment then write identical entries, as when a leader resends them.
        (model.opens, model.writes) = (9, 9);
        let mut frames = Vec::new();
        for index in 3..3 + entries {
            model.append(None, index, 1, 20);
            model.writes = 9;
            frames.extend(model.build());
        }
        assert_eq!(frames.len() as u64, entries);
        model.opens = 2;
        frames
    };
    let first = roll(&mut model, 2);
    // The write that opens the segment is lost, but the following frame survives.
    model.slots = tear(&before, &first, |sector| u8::from(sector >= 16));
    model.opens = 3;
    let second = roll(&mut model, 1);
    assert_eq!((first[0].slot, first[0].seq), (second[0].slot, second[0].seq));
    let mut slots = tear(&model.slots, &second, |_| 1);
    let found = slots.recover().unwrap();
    assert_eq!((found.last_seq, found.index.last().index), (second[0].seq, 3));
}

#[test]
fn log_ends_before_first_incomplete_in_flight_frame() {
    let mut model = small_log();
    let acknowledged = model.log.durable_seq();
    let mut frames = Vec::new();
    for index in 8..12 {
        model.append(None, index, 1, 100);
        frames.extend(model.build());
    }
    assert_eq!(frames.len(), 4);
    for kept in 0..16u32 {
        let mut slots =
            tear(&model.slots, &frames, |sector| u8::from(kept >> (sector / 8) & 1 == 1));
        let end = acknowledged + u64::from(kept.trailing_ones());
        assert_eq!(model.check(&mut slots, acknowledged), end);
    }
    // Let any subset of the four in-flight writes complete. The writes before the first incomplete
    // one are acknowledged and must be recovered.
    for done in 0..16u32 {
        let prefix = done.trailing_ones();
        for draw in 0..300u32 {
            let word = draw.wrapping_mul(0x9E37_79B9) ^ done;
            let fate = |sector: usize| {
                let is_done = done >> (sector / 8) & 1 == 1;
                if is_done { 1 } else { u8::try_from(word >> (sector % 30) & 3).unwrap() }
            };
            let mut slots = tear(&model.slots, &frames, fate);
            model.check(&mut slots, acknowledged + u64::from(prefix));
        }
    }
}

#[test]
fn obsolete_segment_may_be_missing() {
    let mut model = Model::new();
    model.append(None, 1, 3, 20);
    model.settle();
    model.reopen();
    // Replace every entry, so that nothing in the first segment is live.
    model.append(None, 1, 2, 20);
    model.settle();
    let first = model.log.slots_in_use().next().unwrap();
    let before = model.slots.clone().recover().unwrap();
    model.slots.0[first as usize].fill(0);
    let after = model.slots.recover().unwrap();
    assert_eq!(before.index.last(), after.index.last());
    assert_eq!(before.index.runs(), after.index.runs());
}

/// Builds a log whose only live segment is in log file 1. File 0 holds an obsolete earlier segment.
fn log_with_a_used_slot() -> Model {
    let mut model = Model::new();
    model.append(None, 1, 3, 20);
    model.settle();
    model.reopen();
    model.append(None, 1, 2, 20);
    model.settle();
    model.reopen();
    assert_eq!(model.used, [false, true, false]);
    model
}

/// Regression: the first write to a reused log file was acknowledged but lost. The file's first two
/// blocks therefore still formed a valid old segment. Recovery read no further, and truncated
/// acknowledged entries.
#[test]
fn lost_write_that_reopened_slot_is_detected_at_any_length() {
    for bytes in [20, 5_000, 10_000, 16_000] {
        let mut model = log_with_a_used_slot();
        model.append(None, 3, 1, bytes);
        let lost = model.build();
        assert_eq!((lost.len(), lost[0].slot, lost[0].opens.is_some()), (1, 0, true));
        model.log.complete(Some(lost[0].seq), 0);
        model.append(None, 4, 1, 20);
        for built in model.build() {
            model.write(&built);
        }
        let error = model.slots.recover().unwrap_err();
        let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
        let proof = Proof::OtherSlot { slot: 0, durable_seq: lost[0].seq };
        assert_eq!((damage.seq, damage.proof), (lost[0].seq, Some(proof)), "{bytes} bytes");
    }
}

#[test]
fn slot_outside_chain_is_read_only_as_far_as_needed() {
    let mut model = log_with_a_used_slot();
    let (start, slot) = (START_BYTES, SLOT_BYTES as u64);
    let second = START_BYTES + slot / 4;
    let scanned = |slots: &mut Memory, held| slots.recover_with(held).unwrap().bytes_scanned;
    // Recovery should read:
    // - the start of each of the three log files;
    // - all of the live file, plus the block at the log's end a second time;
    // - the first quarter of the obsolete file;
    // - all of the blank file.
    let chain = slot + BLOCK_BYTES as u64;
    let each = [3 * start, chain, second, slot];
    assert_eq!(scanned(&mut model.slots, &[]), each.iter().sum());
    assert_eq!(scanned(&mut model.slots, &[0]), 3 * start + chain + slot);
    // Recovery reads all of a log file whose segment header or first frame is corrupt. With a
    // corrupt header, it reads the file twice unless the first read proves that a lost write had
    // been durable.
    for (byte, readings) in [(20, 2), (BLOCK_BYTES + 20, 1)] {
        let mut slots = model.slots.clone();
        slots.0[0][byte] ^= 1;
        assert_eq!(scanned(&mut slots, &[]), 3 * start + chain + (1 + readings) * slot);
        assert_eq!(scanned(&mut slots, &[0]), 3 * start + chain + (1 + readings) * slot);
    }
}

#[test]
fn watermark_alone_distinguishes_torn_from_corrupt() {
    let later = |durable_seq| Proof::LaterFrame { durable_seq };
    assert_eq!(decide(9, &[]), Verdict::Torn);
    assert_eq!(decide(9, &[later(8)]), Verdict::Torn);
    assert_eq!(decide(9, &[later(8), later(9)]), Verdict::Corrupt(later(9)));
    assert_eq!(decide(9, &[Proof::Successor]), Verdict::Corrupt(Proof::Successor));
    let slot = Proof::OtherSlot { slot: 1, durable_seq: 30 };
    assert_eq!(decide(9, &[later(0), slot]), Verdict::Corrupt(slot));
    let checkpoint = Proof::Checkpoint { index: 4, durable_seq: 9 };
    assert_eq!(decide(9, &[checkpoint]), Verdict::Corrupt(checkpoint));
}
