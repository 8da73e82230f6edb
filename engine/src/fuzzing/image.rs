//! Fuzzes log recovery by patching the files of a small valid log, optionally with recomputed
//! checksums.

use std::sync::OnceLock;

use crate::codec::crc;
use crate::disk::simulated::SimFaults;
use crate::format::{
    BLOCK_BYTES, FRAME_HEADER_BYTES, TAIL_HEADER_BYTES, TAIL_PATH, TAIL_PLACES, slot_path,
};
use crate::log::recovery::{RecoveryInput, Slots, recover};
use crate::options::OnDamage;
use crate::segment::frame::LogTag;
use crate::segment::scan::Scanner;
use crate::tail::TailRecord;
use crate::types::{CheckpointInfo, Position};

use super::oracle::MARKED_KIND;
use super::world::{IDENTITY, World, small_options};

const SLOTS: usize = 3;
const SLOT_BYTES: usize = 1 << 20;
/// The size of a patch descriptor in the fuzz input. A descriptor selects a log file, a block, an
/// offset in the block (2 bytes), a length and an action.
const PATCH_HEAD_BYTES: usize = 6;
const INPUT: RecoveryInput<'_> = RecoveryInput {
    dir: "data",
    log_id: IDENTITY.log_id,
    slot_bytes: SLOT_BYTES as u64,
    checkpoints: &[],
    held: &[],
    closed_seq: 0,
    tail: None,
    keeps_marks: false,
    has_returned: false,
    on_damage: OnDamage::Refuse,
    marked_kind: Some(MARKED_KIND),
    defers_verification: false,
    defers_replay: false,
};

/// Runs recovery on log files patched as `data` describes. Recovery may fail but must not panic.
pub(super) fn recover_patched(data: &[u8]) {
    let Some((flags, patches)) = data.split_first() else { return };
    let mut slots = Patched::of(base(flags & 1 == 0), patches);
    let at = Position { index: u64::from(flags >> 2), term: 1 };
    let info = CheckpointInfo {
        at,
        installed: flags & 2 != 0,
        keeps_after: at,
        body_bytes: 0,
        durable_seq: 0,
        slots_count: 0,
    };
    let checkpoints = if flags >> 2 == 0 { &[][..] } else { &[info] };
    let known = RecoveryInput { checkpoints, ..INPUT };
    recover_both_ways(&mut slots, &known);
    let defers_replay = checkpoints.is_empty();
    let known = RecoveryInput { on_damage: OnDamage::HandUp, defers_replay, ..known };
    recover_deferring(&mut Patched::of(segmented(), patches), &known);
}

/// Like [`recover_patched`], for a log whose newest entries are only in its tail file. That file
/// follows the log files in the descriptors.
pub(super) fn recover_patched_tail(data: &[u8]) {
    let Some((flags, patches)) = data.split_first() else { return };
    let mut slots = Patched::of(with_open_frame(), patches);
    let file = slots.0.pop().expect("the tail file is the last");
    let decode = |place| TailRecord::decode(LogTag::of(IDENTITY.log_id), &file, place).ok();
    let newest = (0..TAIL_PLACES).filter_map(decode).max_by_key(|record| record.version);
    let known = RecoveryInput { tail: newest.as_ref(), keeps_marks: flags & 1 != 0, ..INPUT };
    recover_both_ways(&mut slots, &known);
}

/// Recovers first with `OnDamage::Refuse`, which fails on corrupt entries. `OnDamage::HandUp`, which
/// reports them for repair, must then accept the same log with the same result.
fn recover_both_ways(slots: &mut Patched, known: &RecoveryInput<'_>) {
    let refusing = recover(slots, known);
    let known = RecoveryInput { on_damage: OnDamage::HandUp, ..*known };
    if let Ok(log) = &refusing {
        let handed_up = recover(slots, &known).expect("nothing is faulty");
        assert_eq!(log.index.last(), handed_up.index.last());
        assert!(log.index.faulty().is_empty() && handed_up.index.faulty().is_empty());
    }
    if let Ok(log) = recover(slots, &known) {
        let faulty: u64 = log.index.faulty().iter().map(|range| range.last + 1 - range.first).sum();
        assert!(faulty == 0 || refusing.is_err());
        assert!(faulty <= log.index.last().index - log.index.start().index);
        let again = recover(slots, &known).expect("recovery is repeatable");
        assert_eq!(log.index.last(), again.index.last());
        assert!(log.index.start().index <= log.index.last().index);
    }
}

/// Recovers without reading old log, and then indexes that log. No entry may appear or vanish
/// meanwhile, and the log must end where a complete recovery ends it.
fn recover_deferring(slots: &mut Patched, known: &RecoveryInput<'_>) {
    let Ok(mut log) = recover(slots, &RecoveryInput { defers_verification: true, ..*known }) else {
        return;
    };
    if let Ok(whole) = recover(slots, known) {
        assert_eq!((whole.index.last(), whole.hard_state), (log.index.last(), log.hard_state));
    }
    for run in log.index.deferred_runs().copied().collect::<Vec<_>>() {
        let mut bytes = Vec::new();
        slots.read(run.slot, 0, run.end.end, &mut bytes);
        log.index
            .index_deferred(&run, &Scanner::of_run(&run, LogTag::of(known.log_id)).end(&bytes));
    }
    let mut next = log.index.start().index + 1;
    for frame in log.index.frames_from(0) {
        assert_eq!(frame.first, next);
        next = frame.last + 1;
    }
    assert_eq!(next, log.index.last().index + 1);
}

/// Returns log files with one segment of five entries each, all in term 1.
fn segmented() -> Vec<Vec<u8>> {
    static SEGMENTED: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    let write = || {
        let mut world = World::opened(4);
        for _ in 0..SLOTS {
            for (count, bytes) in [(3, 100), (2, 3_000)] {
                world.append_entries(1, count, bytes);
                world.settle();
            }
            world.roll();
        }
        files_of(&world)
    };
    SEGMENTED.get_or_init(write).clone()
}

/// Returns log files with two segments, followed by a tail file with an open frame.
fn with_open_frame() -> Vec<Vec<u8>> {
    static FILES: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    let write = || {
        let mut world = World::new(5, small_options(), SimFaults::none());
        world.adds_tail_file = true;
        world.open_and_check("first open");
        for round in 0..8 {
            world.append_entries(1, 1, if round % 4 == 1 { 3_000 } else { 100 });
            world.settle();
            if round == 1 {
                world.roll();
            }
        }
        let mut tail = world.disk.read_file(TAIL_PATH).expect("the log has a tail file");
        tail.resize(SLOT_BYTES, 0);
        [files_of(&world), vec![tail]].concat()
    };
    FILES.get_or_init(write).clone()
}

/// Returns the contents of the log files to patch: all zeros, or a small valid log that was written
/// across several restarts.
fn base(is_blank: bool) -> Vec<Vec<u8>> {
    static INTACT: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    if is_blank {
        return vec![vec![0; SLOT_BYTES]; SLOTS];
    }
    INTACT.get_or_init(intact).clone()
}

fn intact() -> Vec<Vec<u8>> {
    let mut world = World::new(3, small_options(), SimFaults::none());
    world.open_and_check("first open");
    for round in 0..2 {
        world.vote(round + 1, 1);
        world.append_entries(round + 1, 3, 100);
        world.settle();
        world.append_entries(round + 1, 2, 3_000);
        world.settle();
        world.open_and_check("another open");
    }
    files_of(&world)
}

fn files_of(world: &World) -> Vec<Vec<u8>> {
    let slot = |slot| {
        let path = slot_path(u32::try_from(slot).expect("few slots"));
        world.disk.read_file(&path).unwrap_or_else(|| vec![0; SLOT_BYTES])
    };
    (0..SLOTS).map(slot).collect()
}

struct Patched(Vec<Vec<u8>>);

impl Patched {
    fn of(files: Vec<Vec<u8>>, mut patches: &[u8]) -> Patched {
        let mut slots = Patched(files);
        while let Some((head, rest)) = patches.split_first_chunk::<PATCH_HEAD_BYTES>() {
            let (bytes, rest) = rest.split_at(rest.len().min(usize::from(head[4])));
            slots.patch(*head, bytes);
            patches = rest;
        }
        slots
    }

    fn patch(&mut self, head: [u8; PATCH_HEAD_BYTES], bytes: &[u8]) {
        let [slot, block, low, high, _, action] = head;
        let offset = usize::from(u16::from_le_bytes([low, high])) % BLOCK_BYTES;
        let start = usize::from(block) * BLOCK_BYTES;
        let files = self.0.len();
        let slot = &mut self.0[usize::from(slot) % files];
        let at = start + offset;
        let end = (at + bytes.len()).min(slot.len());
        slot[at..end].copy_from_slice(&bytes[..end - at]);
        match action % 4 {
            1 => seal_frame(&mut slot[start..start + BLOCK_BYTES]),
            2 => seal_segment(&mut slot[start..start + BLOCK_BYTES]),
            3 => seal_tail_record(&mut slot[start..]),
            _ => {}
        }
    }
}

/// Recomputes the checksums of a record of the tail file, and of the frame header in it.
fn seal_tail_record(bytes: &mut [u8]) {
    let length = |at: usize| usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
    let frame = TAIL_HEADER_BYTES + length(48);
    let end = frame + length(50) + length(52);
    let Some(record) = bytes.get_mut(..end) else { return };
    if let Some(header) = record.get_mut(frame..frame + FRAME_HEADER_BYTES) {
        seal_frame(header);
    }
    let checksum = LogTag::of(IDENTITY.log_id).checksum(&record[8..]);
    record[4..8].copy_from_slice(&checksum.to_le_bytes());
}

/// Recomputes the checksum of a frame header.
fn seal_frame(block: &mut [u8]) {
    let checksum = LogTag::of(IDENTITY.log_id).checksum(&block[8..FRAME_HEADER_BYTES]);
    block[4..8].copy_from_slice(&checksum.to_le_bytes());
}

/// Recomputes the checksum of a segment header.
fn seal_segment(block: &mut [u8]) {
    let checksum = crc(&block[12..]);
    block[8..12].copy_from_slice(&checksum.to_le_bytes());
}

impl Slots for Patched {
    fn numbers(&self) -> Vec<u32> {
        (0..).take(self.0.len()).collect()
    }

    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64> {
        let at = |offset| usize::try_from(offset).expect("at most a slot");
        into.clear();
        into.extend_from_slice(&self.0[slot as usize][at(offset)..at(offset + bytes)]);
        Vec::new()
    }
}
