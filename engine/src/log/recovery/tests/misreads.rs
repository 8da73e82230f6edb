//! Tests recovery against a device that returns wrong data for a single read. The test tries each
//! read in turn, and varies the block at which the wrong data starts.

use super::*;

/// In-memory log files that return wrong data for the single read numbered `at`.
struct MisreadOnce<'a> {
    truth: &'a Memory,
    /// The source of the wrong data. The faulty read returns it from block `from` of the read
    /// onward.
    wrong_data: &'a Memory,
    at: usize,
    from: usize,
    reads: usize,
}

impl Slots for MisreadOnce<'_> {
    fn numbers(&self) -> Vec<u32> {
        self.truth.numbers()
    }

    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64> {
        self.truth.clone().read(slot, offset, bytes, into);
        if self.reads == self.at {
            let mut wrong_data = Vec::new();
            self.wrong_data.clone().read(slot, offset, bytes, &mut wrong_data);
            let from = (self.from * BLOCK_BYTES).min(wrong_data.len());
            into[from..].copy_from_slice(&wrong_data[from..]);
        }
        self.reads += 1;
        Vec::new()
    }
}

/// In-memory log files that return different data on each read of one block.
struct Unsteady {
    slots: Memory,
    target: (u32, usize),
    /// The number of remaining reads that return wrong data.
    wrong: u8,
}

impl Slots for Unsteady {
    fn numbers(&self) -> Vec<u32> {
        self.slots.numbers()
    }

    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64> {
        self.slots.read(slot, offset, bytes, into);
        let (target, at) = self.target;
        let start = usize::try_from(offset).unwrap();
        if self.wrong > 0 && slot == target && (start..start + into.len()).contains(&at) {
            into[at - start..at - start + BLOCK_BYTES].fill(0x80 + self.wrong);
            self.wrong -= 1;
        }
        Vec::new()
    }
}

fn recover_from(slots: &mut dyn Slots, on_damage: OnDamage) -> Result<RecoveredLog, OpenError> {
    recover(slots, &input(&[], on_damage))
}

/// Returns test logs whose last write is not recorded as durable anywhere on disk. Each log comes
/// with earlier versions of its files, which the tests return as stale reads.
fn logs() -> Vec<(Model, Vec<Memory>)> {
    let mut logs = Vec::new();
    // A log with a single frame.
    let mut model = Model::new();
    let empty = model.slots.clone();
    write_uncovered(&mut model, 1, 20);
    logs.push((model, vec![empty]));
    // Logs whose newest segment has one frame, in a blank log file or in a reused one.
    for mut model in [small_log(), log_with_a_used_slot()] {
        let before = model.slots.clone();
        let next = model.log.index().last().index + 1;
        model.reopen();
        write_uncovered(&mut model, next, 6_000);
        logs.push((model, vec![before]));
    }
    // A log whose newest segment has several frames.
    let mut model = small_log();
    let mut before = Vec::new();
    for (index, bytes) in [(8, 40), (9, 9_000), (10, 40)] {
        before.push(model.slots.clone());
        write_uncovered(&mut model, index, bytes);
    }
    logs.push((model, before));
    logs
}

/// Appends an entry and acknowledges its write. No later write records the entry as durable.
fn write_uncovered(model: &mut Model, index: u64, bytes: usize) {
    model.append(None, index, 1, bytes);
    for built in model.build() {
        model.write(&built);
        model.log.complete(Some(built.seq), 0);
    }
}

#[test]
fn single_misread_recovers_same_log_or_fails() {
    let (mut same, mut refused) = (0, 0);
    for (model, mut wrong_images) in logs() {
        let truth = &model.slots;
        let intact = truth.clone().recover().unwrap();
        let of_all = |fill| Memory(vec![vec![fill; SLOT_BYTES]; truth.0.len()]);
        let mut rotated = truth.clone();
        rotated.0.rotate_left(1);
        wrong_images.extend([of_all(0), of_all(0x5A), rotated]);
        for wrong_data in &wrong_images {
            let mut at = 0;
            loop {
                let mut reads = 0;
                for from in 0..8 {
                    for on_damage in [OnDamage::Refuse, OnDamage::HandUp] {
                        let mut slots = MisreadOnce { truth, wrong_data, at, from, reads: 0 };
                        let found = recover_from(&mut slots, on_damage);
                        reads = slots.reads;
                        let Ok(found) = found else {
                            refused += 1;
                            continue;
                        };
                        let state = |log: &RecoveredLog| state_of(log.hard_state, &log.index);
                        assert_eq!(state(&found), state(&intact), "read {at} from block {from}");
                        assert_eq!(found.last_seq, intact.last_seq);
                        assert_eq!((&found.chain, found.torn), (&intact.chain, intact.torn));
                        assert!(found.holes.is_empty());
                        same += 1;
                    }
                }
                at += 1;
                if at >= reads {
                    break;
                }
            }
        }
    }
    assert!(same > 1_500 && refused < same / 10, "{same} identical, {refused} rejected");
}

#[test]
fn repeatedly_inconsistent_reads_fail_recovery() {
    let mut model = small_log();
    write_uncovered(&mut model, 8, 40);
    let newest = model.log.slots_in_use().last().unwrap();
    let intact = model.slots.clone().recover().unwrap();
    let frame = intact.index.frames_from(0).last().unwrap();
    let offset = u64::from(frame.extent.block) * BLOCK_BYTES as u64;
    let at = usize::try_from(offset).unwrap();
    let open = |target, wrong| {
        let mut slots = Unsteady { slots: model.slots.clone(), target, wrong };
        recover_from(&mut slots, OnDamage::Refuse)
    };
    // If only the first read of the last frame is wrong, recovery still finds the whole log.
    assert_eq!(open((newest, at), 1).unwrap().last_seq, intact.last_seq);
    for wrong in 2..=4 {
        match open((newest, at), wrong) {
            Ok(found) => assert_eq!((wrong, found.last_seq), (2, intact.last_seq)),
            Err(OpenError::Unsteady { slot, offset: reported, .. }) => {
                assert_eq!((slot, reported), (newest, offset));
            }
            Err(other) => panic!("{other}"),
        }
    }
    // Now target the block just past the end of the log: its first one to four reads each return
    // different wrong data.
    let end = usize::try_from(intact.chain.back().unwrap().end).unwrap();
    for wrong in 1..=4 {
        let Err(OpenError::Unsteady { slot, offset, .. }) = open((newest, end), wrong) else {
            panic!("inconsistent reads at the end of the log must fail recovery");
        };
        assert_eq!((slot, offset), (newest, end as u64));
    }
}

/// Stale frames of any length, from an earlier use of the log file, can follow the end of the log.
/// Rereading one block is enough to identify them.
#[test]
fn end_of_log_is_confirmed_by_rereading_one_block() {
    let mut model = Model::new();
    (1..=4).for_each(|index| write_uncovered(&mut model, index, 6_000));
    for _ in 0..2 {
        model.reopen();
        write_uncovered(&mut model, 1, 6_000);
    }
    let found = model.slots.clone().recover().unwrap();
    let newest = found.chain.back().unwrap();
    let end = usize::try_from(newest.end).unwrap();
    let slot = &model.slots.0[newest.slot as usize];
    let (left, _) = FrameHeader::decode(LogTag::of(LOG_ID), &slot[end..]).unwrap();
    assert_eq!(left.frame_bytes(), 2 * BLOCK_BYTES);
    let mut blank = model.slots.clone();
    blank.0[newest.slot as usize][end..].fill(0);
    assert_eq!(blank.recover().unwrap().bytes_scanned, found.bytes_scanned);
}
