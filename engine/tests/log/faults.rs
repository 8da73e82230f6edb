//! Tests I/O errors and silent corruption.

use std::io::ErrorKind;

use engine::disk::simulated::{OpKind, SimFaults};
use engine::format::slot_path;
use engine::fuzzing::{Content, World};
use engine::{Damage, EngineError, Event, OpenError, Proof, ReadError};

#[test]
fn failed_write_halts_engine_and_stops_acknowledgements() {
    // Each seed completes the writes in flight in a different order.
    (0..20).for_each(fail_a_write);
}

fn fail_a_write(seed: u64) {
    let mut world = World::opened(seed);
    world.append_entries(1, 2, 100);
    world.settle();
    let acknowledged = world.oracle.certain().last();
    world.turn_until("a slot ahead", |world| world.engine().status().slots_ready == 1);
    world.disk.fail_next(OpKind::Write, ErrorKind::Other);
    for _ in 0..4 {
        world.append_entries(1, 1, 70_000);
        world.turn_now().unwrap();
    }
    world.events.clear();
    let error = loop {
        match world.turn() {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    assert!(matches!(error, EngineError::Io { .. }));
    for _ in 0..20 {
        world.disk.advance(world.disk.now_us() + 1_000);
        assert_eq!(world.turn_now().unwrap_err().to_string(), error.to_string());
    }
    let is_ack = |event: &Event| matches!(event, Event::Durable { .. });
    assert!(!world.events.iter().any(is_ack), "seed {seed}: {:?}", world.events);
    let recovered = world.open_and_check("after the fault");
    assert!(recovered.last >= acknowledged);
}

#[test]
fn any_io_error_halts_engine_and_loses_nothing() {
    let kinds = [
        OpKind::Write,
        OpKind::Sync,
        OpKind::SyncDir,
        OpKind::Rename,
        OpKind::Allocate,
        OpKind::Open,
        OpKind::Remove,
        OpKind::Close,
    ];
    for kind in kinds {
        let mut met = 0;
        for skip in 0..6 {
            let mut world = World::opened(skip);
            let before = world.disk.counters().errors_injected;
            world.disk.fail_after(kind, skip, ErrorKind::Other);
            let acknowledged = work_until_halted(&mut world);
            let is_met = world.disk.counters().errors_injected > before;
            assert_eq!(acknowledged.is_some(), is_met, "{kind:?} {skip}");
            if let Some(acknowledged) = acknowledged {
                met += 1;
                for _ in 0..20 {
                    world.disk.advance(world.disk.now_us() + 1_000);
                    assert!(world.turn_now().is_err());
                }
                assert_eq!(world.oracle.certain(), acknowledged, "{kind:?} {skip}");
            } else {
                world.settle();
            }
            world.disk.crash();
            open_with_retries(&mut world);
        }
        assert!(met > 0, "{kind:?} never failed");
    }
}

/// Appends entries across several log files, with periodic checkpoints. Returns the acknowledged
/// content if the engine halted.
fn work_until_halted(world: &mut World) -> Option<Content> {
    let origin = engine::CheckpointOrigin::Local;
    for _ in 0..8 {
        let at = world.oracle.certain().last();
        let mut is_complete = world.checkpoint_begin(at, origin).is_err();
        let mut pushed = 0;
        world.append_entries(1, 3, 100_000);
        for _ in 0..60 {
            is_complete = is_complete || world.checkpoint_push(at, origin, &mut pushed, 5_000);
            let acknowledged = world.oracle.certain();
            if world.turn().is_err() {
                return Some(acknowledged);
            }
        }
    }
    None
}

/// Opens and checks the directory. An injected fault may still be pending after the workload, so an
/// open that fails with an I/O error is retried.
fn open_with_retries(world: &mut World) {
    for _ in 0..3 {
        match world.try_open() {
            Ok(recovered) => return world.check(&recovered, "after a fault and a crash"),
            Err(OpenError::Io { .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
    panic!("one fault failed three opens");
}

#[test]
fn completions_in_same_turn_as_failure_are_not_reported() {
    let mut world = World::opened(49);
    world.append_entries(1, 2, 100);
    world.settle();
    let at = world.oracle.certain().last();
    world.checkpoint_begin(at, engine::CheckpointOrigin::Local).unwrap();
    let (mut pushed, mut is_complete) = (0, false);
    let path = format!("ckpt/{:016x}.ckpt", at.index);
    while !world.disk.files().contains(&path) {
        is_complete = is_complete
            || world.checkpoint_push(at, engine::CheckpointOrigin::Local, &mut pushed, 100);
        world.turn().unwrap();
    }
    // Make the checkpoint's last sync and a failing log write complete in the same event-loop
    // iteration.
    world.disk.fail_next(OpKind::Write, ErrorKind::Other);
    world.disk.set_faults(SimFaults { write_us: 10_000..=10_000, ..SimFaults::none() });
    world.append_entries(1, 1, 100);
    world.turn_now().unwrap();
    assert!(world.checkpoint.is_none());
    world.events.clear();
    world.disk.advance(world.disk.now_us() + 100_000);
    assert!(world.turn_now().is_err());
    assert!(world.events.is_empty(), "{:?}", world.events);
    let recovered = world.open_and_check("after the fault");
    assert_eq!(recovered.checkpoint.map(|info| info.at), Some(at), "the checkpoint survived");
}

/// Flips a bit in the payload of the newest entry.
fn corrupt_newest(world: &mut World) {
    let path = "seg/00000000.seg";
    let file = world.disk.read_file(path).unwrap();
    let pattern = world.oracle.certain().entries.last_key_value().unwrap().1.payload.clone();
    let at = file.windows(pattern.len()).position(|window| *window == pattern[..]).unwrap();
    world.disk.flip_bit(path, at as u64 * 8);
}

#[test]
fn corrupt_frame_covered_by_watermark_fails_open() {
    let mut world = World::opened(42);
    world.append_entries(1, 4, 100);
    world.settle();
    corrupt_newest(&mut world);
    let files = world.disk.files();
    let error = world.try_open().err().unwrap();
    let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
    let Damage { slot, offset, indices, ref proof, .. } = **damage;
    assert_eq!((slot, offset, indices), (0, 4096, Some((4, 4))));
    assert!(matches!(proof, Some(Proof::LaterFrame { .. })), "{damage}");
    assert_eq!(world.disk.files(), files);
}

#[test]
fn corrupt_uncovered_last_frame_is_truncated_and_reported() {
    let mut world = World::opened(43);
    world.append_entries(1, 4, 100);
    world.turn_until("durable", |world| world.oracle.is_settled());
    corrupt_newest(&mut world);
    let recovered = world.try_open().unwrap();
    assert_eq!(recovered.last.index, 0);
    let torn = recovered.report.torn.unwrap();
    assert_eq!((torn.slot, torn.offset, torn.seq), (0, 4096, 1));
    assert!(recovered.report.to_string().contains("torn tail"));
}

#[test]
fn corrupt_frame_covered_by_checkpoint_fails_open() {
    let mut world = World::opened(44);
    world.options.note_after_us = u64::MAX;
    world.open_and_check("without notes");
    world.append_entries(1, 4, 100);
    world.turn_until("durable", |world| world.oracle.is_settled());
    let at = world.oracle.certain().last();
    world.checkpoint(at, engine::CheckpointOrigin::Local, 10).unwrap();
    corrupt_newest(&mut world);
    let error = world.try_open().err().unwrap();
    let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
    assert!(matches!(damage.proof, Some(Proof::Checkpoint { .. })), "{damage}");
}

#[test]
fn lost_write_is_detected_by_later_frame() {
    let mut world = World::opened(45);
    world.append_entries(1, 1, 100);
    world.settle();
    world.disk.lose_next_write();
    world.append_entries(1, 1, 100);
    world.settle();
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
}

#[test]
fn lost_first_write_of_segment_is_detected() {
    let mut world = World::opened(46);
    world.append_entries(1, 1, 100);
    world.settle();
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    world.open_and_roll("a new segment");
    world.disk.lose_next_write();
    world.append_entries(1, 1, 100);
    world.settle();
    world.append_entries(1, 1, 100);
    world.settle();
    let error = world.try_open().err().unwrap();
    let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
    assert!(matches!(damage.proof, Some(Proof::OtherSlot { .. })), "{damage}");
}

#[test]
fn lost_first_write_in_reused_slot_is_detected() {
    let mut world = World::opened(46);
    for _ in 0..3 {
        world.append_entries(1, 8, 200_000);
        world.checkpoint_here();
    }
    world.turn_until("slots", |world| world.disk.in_flight() == 0);
    world.open_and_roll("a new segment");
    world.disk.lose_next_write();
    world.append_entries(1, 1, 60_000);
    world.settle();
    world.append_entries(1, 1, 100);
    world.settle();
    let error = world.try_open().err().unwrap();
    let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
    let Some(Proof::OtherSlot { slot, .. }) = damage.proof else { panic!("{damage}") };
    let file = world.disk.read_file(&slot_path(slot)).unwrap();
    assert!(file.starts_with(b"HFSEG"), "the slot's previous header remains");
}

#[test]
fn misdirected_write_is_detected() {
    let mut found = 0;
    for seed in 0..20 {
        let mut world = World::opened(seed);
        world.append_entries(1, 3, 100);
        world.settle();
        world.disk.misdirect_next_write();
        world.append_entries(1, 3, 100);
        world.settle();
        world.append_entries(1, 3, 100);
        world.settle();
        found += u32::from(world.try_open().is_err());
    }
    assert_eq!(found, 20);
}

#[test]
fn unreadable_block_is_not_treated_as_log_end() {
    let mut world = World::opened(47);
    world.append_entries(1, 3, 100);
    world.settle();
    let intact = world.disk.snapshot();
    let faults = SimFaults { read_error_ppm: 200_000, ..SimFaults::none() };
    let mut refused = 0;
    for seed in 0..30 {
        world.disk.restore(&intact);
        world.disk.reseed(seed);
        world.disk.set_faults(faults.clone());
        match world.try_open() {
            Ok(recovered) => assert_eq!(recovered.last.index, 3),
            Err(
                OpenError::Damaged { .. }
                | OpenError::Unreadable { .. }
                | OpenError::Unsteady { .. },
            ) => refused += 1,
            Err(other) => panic!("{other}"),
        }
        world.disk.set_faults(SimFaults::none());
    }
    assert!(refused > 0);
}

/// Regression: a read error was treated as corruption, so an intact newest checkpoint was renamed
/// as corrupt (quarantined) and the node fell back to the older one.
#[test]
fn unreadable_checkpoint_or_meta_fails_open_without_quarantine() {
    let mut world = World::opened(40);
    for _ in 0..3 {
        world.append_entries(1, 3, 100);
        world.checkpoint_here();
    }
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    let (intact, files) = (world.disk.snapshot(), world.disk.files());
    let mut unreadable = std::collections::BTreeSet::new();
    for seed in 0..200 {
        world.disk.restore(&intact);
        world.disk.reseed(seed);
        world.disk.set_faults(SimFaults { read_error_ppm: 300_000, ..SimFaults::none() });
        match world.try_open() {
            Ok(recovered) => assert!(recovered.report.quarantined.is_empty()),
            Err(OpenError::Unreadable { path, .. }) => {
                unreadable.insert(path);
            }
            Err(OpenError::Damaged { .. } | OpenError::Unsteady { .. }) => {}
            Err(other) => panic!("{other}"),
        }
        world.disk.set_faults(SimFaults::none());
        assert_eq!(world.disk.files(), files);
        world.open_and_check("once it can be read");
    }
    let expected =
        ["META", "ckpt/0000000000000006.ckpt", "ckpt/0000000000000009.ckpt", "seg/00000000.seg"];
    assert!(expected.iter().all(|path| unreadable.contains(*path)), "{unreadable:?}");
}

#[test]
fn read_of_corrupt_entry_reports_its_index() {
    let mut world = World::opened(48);
    world.options.tail_bytes_max = 0;
    world.open_and_check("without a cache");
    world.append_entries(1, 1, 3_000);
    world.settle();
    world.append_entries(1, 1, 3_000);
    world.settle();
    corrupt_newest(&mut world);
    assert_eq!(world.read(1, 1, 1).unwrap().len(), 1);
    assert_eq!(world.read(1, 2, 1 << 20).unwrap().len(), 1, "the intact prefix is returned");
    let error = world.read(2, 2, 1).unwrap_err();
    let ReadError::Damaged(damage) = &error else { panic!("{error}") };
    assert_eq!(damage.indices, Some((2, 2)));
}
