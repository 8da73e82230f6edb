//! Tests the return of log files to the file system, and the record of the log's end.

use std::io::ErrorKind;

use engine::disk::simulated::{OpKind, SimFaults};
use engine::format::{
    FEATURE_ENCRYPTED, FEATURE_TOMBSTONES, FORMAT_VERSION, slot_path, tombstone_path,
};
use engine::fuzzing::{World, small_options};
use engine::{CheckpointOrigin, OpenError, Options, Proof, SpaceLevel};

const FORMAT_VERSION_TOMBSTONES: u16 = FORMAT_VERSION + FEATURE_TOMBSTONES;
const SLOT_BYTES: u64 = 64 << 10;
/// The free files that preallocation aims for.
const TARGET: usize = 3;

fn world_of(seed: u64, is_encrypted: bool) -> World {
    let options =
        Options { slot_bytes: SLOT_BYTES, slots_to_free: 1, slots_to_keep: 1, ..small_options() };
    let mut world = World::new(seed, options, SimFaults::none()).encrypted_if(is_encrypted);
    world.open_and_check("first open");
    world
}

/// Appends entries that fill about `slots` log files.
fn fill(world: &mut World, slots: usize) {
    for _ in 0..slots {
        world.append_entries(1, 4, 12_000);
        world.turn_until("durable", |world| world.oracle.is_settled());
    }
}

fn checkpoint_twice(world: &mut World) {
    for _ in 0..2 {
        world.append_entries(1, 1, 100);
        world.checkpoint_here();
    }
    quiesce(world);
}

fn quiesce(world: &mut World) {
    world.turn_now().unwrap();
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
}

/// Returns a log with about 30 free files, which it may not return yet.
fn with_surplus(seed: u64, is_encrypted: bool) -> World {
    let mut world = world_of(seed, is_encrypted);
    fill(&mut world, 35);
    checkpoint_twice(&mut world);
    assert!(world.engine().status().slots_ready > 25);
    world
}

fn allow_returns(world: &mut World) {
    world.returns_slots = true;
    world.engine().allow_returning_slots();
}

fn await_returns(world: &mut World) {
    world.turn_until("the returns", |world| world.engine().status().slots_ready <= TARGET);
    quiesce(world);
}

fn tombstones(world: &World) -> Vec<u32> {
    (0..100).filter(|slot| world.disk.read_file(&tombstone_path(*slot)).is_some()).collect()
}

/// Regression: no log file was ever deleted, so the directory stayed at its peak size.
#[test]
fn idle_log_returns_its_surplus_and_grows_again() {
    for (is_encrypted, format) in
        [(false, FORMAT_VERSION_TOMBSTONES), (true, FORMAT_VERSION_TOMBSTONES + FEATURE_ENCRYPTED)]
    {
        let mut world = with_surplus(1, is_encrypted);
        allow_returns(&mut world);
        await_returns(&mut world);
        assert!(world.disk.now_us() < 21_000_000);
        assert!(world.engine().status().slots <= TARGET + 2);
        assert!(world.disk.used_bytes() < 7 * SLOT_BYTES, "{:?}", world.disk.files());
        world.disk.crash();
        let report = world.open_and_check("with tombstones").report;
        assert!(!report.has_damage() && report.unknown.is_empty(), "{report}");
        assert_eq!(world.engine().meta().format, format);

        fill(&mut world, 50);
        quiesce(&mut world);
        assert_eq!(tombstones(&world), [] as [u32; 0]);
        world.disk.crash();
        world.open_and_check("with new files");
    }
}

#[test]
fn log_keeps_its_files_and_its_format_until_returns_are_allowed() {
    let mut world = with_surplus(2, false);
    let files = world.disk.files();
    for _ in 0..3 {
        world.disk.advance(world.disk.now_us() + 20_000_000);
        quiesce(&mut world);
    }
    assert_eq!((world.disk.files(), world.engine().meta().format), (files, FORMAT_VERSION));
}

#[test]
fn steady_load_neither_returns_nor_creates_files() {
    let mut world = world_of(3, false);
    allow_returns(&mut world);
    let mut run = |rounds: usize| {
        for round in 0..rounds {
            for _ in 0..10 + round % 3 * 4 {
                fill(&mut world, 1);
                world.disk.advance(world.disk.now_us() + 3_000_000);
            }
            world.checkpoint_here();
        }
        let status = world.engine().status();
        (status.slots, status.slots_returned)
    };
    let warm = run(9);
    assert_eq!(run(12), warm);
}

/// Regression: free log files could not enlarge the reserve, so an almost empty log stayed full.
#[test]
fn free_files_make_room_for_the_checkpoint_reserve() {
    let mut world = world_of(4, false);
    for _ in 0..3 {
        fill(&mut world, 30);
        world.checkpoint_here();
    }
    quiesce(&mut world);
    let before = world.engine().status();
    assert!(before.slots_ready > 25, "{before:?}");
    allow_returns(&mut world);
    // There is no space even for a new META.
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    world.engine().expect_checkpoint(4 * SLOT_BYTES);
    world.turn_until("the reserve", |world| {
        assert_eq!(world.engine().space_level(), SpaceLevel::Plenty);
        world.engine().status().spare_bytes > 4 * SLOT_BYTES
    });
    let after = world.engine().status();
    assert!(after.slots_ready + 20 > before.slots_ready, "only what is needed: {after:?}");
    quiesce(&mut world);
    assert_eq!(world.engine().meta().format, FORMAT_VERSION_TOMBSTONES);
    world.disk.crash();
    world.open_and_check("after the returns");
}

#[test]
fn snapshot_that_finds_the_disk_full_gets_the_space_of_the_free_files() {
    let mut world = world_of(5, false);
    allow_returns(&mut world);
    for _ in 0..3 {
        fill(&mut world, 30);
        world.checkpoint_here();
    }
    quiesce(&mut world);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let (at, started_us) = (engine::Position { index: 9_000, term: 2 }, world.disk.now_us());
    world.checkpoint(at, CheckpointOrigin::Installed, 600_000).unwrap_err();
    await_returns(&mut world);
    assert!(world.disk.now_us() < started_us + 5_000_000, "the log need not be idle");
    world.install(at, 600_000);
}

#[test]
fn missing_file_or_tombstone_is_corruption() {
    let mut world = with_surplus(6, false);
    let held = 1;
    world.slots = vec![held];
    fill(&mut world, 5);
    checkpoint_twice(&mut world);
    allow_returns(&mut world);
    await_returns(&mut world);
    world.engine().prepare_close();
    world.settle();
    world.engine = None;
    let intact = world.disk.snapshot();
    for path in world.disk.files().into_iter().filter(|path| path.starts_with("seg/")) {
        world.disk.remove_file(&path);
        let error = world.try_open().unwrap_err();
        assert!(matches!(error, OpenError::SlotMissing { .. }), "{path}: {error}");
        world.disk.restore(&intact);
    }
    // A tombstone does not excuse the loss of a file that a checkpoint or the log needs.
    let refused = (0..40).filter(|slot| {
        world.engine = None;
        world.disk.restore(&intact);
        if world.disk.read_file(&slot_path(*slot)).is_none() {
            return false;
        }
        world.disk.remove_file(&slot_path(*slot));
        world.disk.write_file(&tombstone_path(*slot), &[]);
        let result = world.try_open();
        assert!(result.iter().all(|it| it.last == world.oracle.certain().last()), "slot {slot}");
        result.is_err()
    });
    let refused: Vec<u32> = refused.collect();
    assert!(refused.len() >= 2 && refused.contains(&held), "{refused:?}");
}

#[test]
fn power_loss_at_any_step_of_returning_and_recreating_loses_no_entry_and_no_space() {
    let mut world = world_of(7, false);
    fill(&mut world, 5);
    checkpoint_twice(&mut world);
    let (intact, oracle, newest) = (world.disk.snapshot(), world.oracle.clone(), world.checkpoint);
    for cut in 0..2_000 {
        (world.engine, world.returns_slots) = (None, false);
        world.disk.restore(&intact);
        world.disk.reseed(cut);
        (world.oracle, world.checkpoint) = (oracle.clone(), newest);
        world.open_and_check("before the returns");
        let is_done = world.with_power_for(cut / 4, |world| {
            allow_returns(world);
            await_returns(world);
            assert!(!tombstones(world).is_empty());
            fill(world, 3);
        });
        if is_done {
            assert!(cut > 4 * 30, "{cut}");
            return;
        }
        // Release 0.1.5 must never mistake a tombstone for a lost file.
        let version = world.disk.read_file("META").unwrap()[12];
        assert!(tombstones(&world).is_empty() || u16::from(version) == FORMAT_VERSION_TOMBSTONES);
        world.returns_slots = false;
        assert!(!world.open_and_check("after a power cut").report.has_damage());
        for slot in tombstones(&world) {
            assert_eq!(world.disk.read_file(&tombstone_path(slot)).unwrap().len(), 0, "{cut}");
            assert!(world.disk.read_file(&slot_path(slot)).is_none(), "{cut}");
        }
    }
    panic!("the work never ends");
}

#[test]
fn full_disk_delays_a_return_and_other_errors_halt() {
    for (kind, skip) in
        [(OpKind::Rename, 0), (OpKind::Rename, 1), (OpKind::Allocate, 0), (OpKind::SyncDir, 1)]
    {
        for error in [ErrorKind::StorageFull, ErrorKind::Other] {
            let mut world = with_surplus(8, false);
            allow_returns(&mut world);
            world.disk.fail_after(kind, skip, error);
            let has_halted = (0..500).any(|_| world.turn().is_err());
            let is_fatal = error == ErrorKind::Other || kind == OpKind::SyncDir;
            assert_eq!(has_halted, is_fatal, "{kind:?} {error:?}");
            if !has_halted {
                assert_eq!(world.engine().status().slots_ready, TARGET);
            }
            world.disk.crash();
            world.open_and_check("after the error");
        }
    }
}

#[test]
fn application_metadata_waits_for_the_new_format_and_keeps_it() {
    for turns in 1..8 {
        let mut world = with_surplus(9, false);
        allow_returns(&mut world);
        (0..turns).for_each(|_| world.turn().unwrap());
        world.engine().set_application_meta(b"new".to_vec()).unwrap();
        await_returns(&mut world);
        world.disk.crash_drop_all();
        assert_eq!(u16::from(world.disk.read_file("META").unwrap()[12]), FORMAT_VERSION_TOMBSTONES);
        world.open_and_check("after both updates");
        assert_eq!(world.engine().meta().application, b"new");
    }
}

/// Regression: a closed log opened without its last writes if the end of its newest file was lost.
#[test]
fn damaged_end_of_a_closed_log_is_corruption() {
    let mut world = world_of(10, false);
    for _ in 0..2 {
        world.append_entries(1, 3, 100);
        world.settle();
    }
    world.engine().prepare_close();
    world.settle();
    world.engine = None;
    let intact = world.disk.read_file(&slot_path(0)).unwrap();
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(4096);
    let mut open_without = |bytes: usize| {
        let mut file = intact.clone();
        file[end - bytes..end].fill(0);
        world.disk.write_file(&slot_path(0), &file);
        world.try_open()
    };
    for bytes in [2 * 4096, end] {
        let Err(OpenError::Damaged { damage, .. }) = open_without(bytes) else { panic!("{bytes}") };
        assert!(matches!(damage.proof, Some(Proof::Closed { .. })), "{damage}");
    }
    assert_eq!(open_without(4096).unwrap().last.index, 6, "the last block has only a NOTE frame");
}

/// The writer takes the lowest free slot, but lower ones may be created again afterwards.
#[test]
fn lost_start_of_a_segment_is_corruption_behind_recreated_files() {
    let mut world = with_surplus(12, false);
    (world.engine, world.options.defers_verification) = (None, true);
    world.disk.crash_keep_all();
    let (returned, taken) = ([0, 1], slot_path(2));
    let blank = vec![0; usize::try_from(SLOT_BYTES).unwrap()];
    for slot in returned {
        world.disk.remove_file(&slot_path(slot));
        world.disk.write_file(&tombstone_path(slot), &[]);
    }
    world.disk.write_file(&taken, &blank);
    world.open_and_check("with tombstones");
    while world.disk.read_file(&taken).unwrap()[40 << 10..] == blank[40 << 10..] {
        world.append_entries(1, 1, 100);
        world.settle();
    }
    world.engine = None;
    world.disk.crash_keep_all();

    for slot in returned {
        world.disk.write_file(&slot_path(slot), &blank);
    }
    let mut file = world.disk.read_file(&taken).unwrap();
    file[..24 << 10].fill(0);
    world.disk.write_file(&taken, &file);
    let error = world.try_open().unwrap_err();
    let OpenError::Damaged { damage, .. } = error else { panic!("{error}") };
    assert!(matches!(damage.proof, Some(Proof::OtherSlot { slot: 2, .. })), "{damage}");
}

#[test]
fn log_closes_on_a_disk_that_is_too_full_for_the_record_of_its_end() {
    let mut world = with_surplus(11, false);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    world.engine().prepare_close();
    world.settle();
    world.disk.crash_drop_all();
    world.open_and_check("on the full disk");
}
