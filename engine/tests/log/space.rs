//! Tests a full file system: which operations continue, which wait, and how the engine recovers
//! once space is freed.

use std::io::ErrorKind;

use engine::disk::simulated::{OpKind, SimFaults};
use engine::fuzzing::{World, small_options};
use engine::{
    CheckpointError, CheckpointInfo, CheckpointOrigin, EngineError, Event, Options, SpaceLevel,
};

const LOCAL: CheckpointOrigin = CheckpointOrigin::Local;
const SPARE: &str = "ckpt/spare.tmp";
const SLOT_BYTES: u64 = 1 << 20;
/// Size of the `META` file, which is not preallocated and does not count toward `space_bytes_max`.
const META_BYTES: u64 = 2 * 4096;

/// Options with the same full-disk reserve of empty log files as in production. One more file is
/// preallocated for normal writes.
fn options() -> Options {
    Options { slots_to_free: 2, slots_to_keep: 2, ..small_options() }
}

/// Returns a simulated engine with a complete full-disk reserve of empty log files. The reserve is
/// built gradually, so this function first grows the log.
fn with_reserve(seed: u64) -> World {
    let mut world = World::new(seed, options(), SimFaults::none());
    world.open_and_check("first open");
    while world.engine().status().slots < 10 {
        world.append_entries(1, 3, 200_000);
        world.settle();
    }
    world.turn_until("the reserve", |world| world.engine().status().slots_ready == 5);
    world
}

fn full(world: &World) {
    world.disk.set_capacity(Some(world.disk.used_bytes()));
}

/// Appends entries until space is low.
fn fill(world: &mut World) {
    for _ in 0..1_000 {
        if world.engine().space_level() != SpaceLevel::Plenty {
            return;
        }
        world.append_entries(1, 1, 100_000);
        world.turn_until("durable", |world| world.oracle.is_settled());
        (0..20).for_each(|_| world.turn().unwrap());
    }
    panic!("space is not low after 100 MB");
}

fn checkpoint(world: &mut World) -> Result<CheckpointInfo, CheckpointError> {
    let at = world.oracle.certain().last();
    world.checkpoint(at, LOCAL, 5_000)
}

#[test]
fn appends_leave_reserve_intact() {
    let mut world = with_reserve(60);
    for _ in 0..20 {
        world.append_entries(1, 4, 200_000);
        world.turn_until("durable", |world| {
            assert!(world.engine().status().slots_ready >= 4);
            world.oracle.is_settled()
        });
    }
}

#[test]
fn new_directory_does_not_wait_for_full_reserve() {
    let mut world = World::new(61, options(), SimFaults::none());
    world.open_and_check("first open");
    world.append_entries(1, 8, 200_000);
    world.turn_until("durable", |world| world.oracle.is_settled());
    let status = world.engine().status();
    assert!(status.slots_ready < 4 && status.slots < 6, "{status:?}");
}

#[test]
fn entries_do_not_use_hard_state_reserve() {
    let mut world = with_reserve(62);
    full(&world);
    for _ in 0..40 {
        world.append_entries(1, 1, 200_000);
    }
    for _ in 0..200 {
        world.turn().unwrap();
    }
    let status = world.engine().status();
    assert!(!world.oracle.is_settled(), "the entries are blocked");
    assert_eq!((status.slots_ready, status.room), (2, SpaceLevel::Full), "{status:?}");
    // After each power loss, a vote still fits after the last entry.
    for term in 5..9 {
        world.disk.crash();
        world.open_and_check("after a power cut");
        world.vote(term, 1);
        world.turn_until("vote", |world| world.oracle.is_settled());
    }
    assert_eq!(world.engine().status().slots_ready, 2);
}

/// Regression: a node with no free block could not record that it discards its data, and so never
/// caught up.
#[test]
fn meta_update_on_a_full_disk_borrows_from_the_checkpoint_reserve() {
    let mut world = with_reserve(70);
    world.engine().expect_checkpoint(1 << 20);
    world.turn_until("reserved", |world| {
        world.engine().status().spare_bytes > 1 << 20 && world.disk.in_flight() == 0
    });
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    world.engine().set_application_meta(b"new".to_vec()).unwrap();
    world.turn_until("reserved again", |world| world.engine().status().spare_bytes >= 1 << 20);
    world.disk.crash_drop_all();
    world.open_and_check("on the full disk");
    assert_eq!(world.engine().meta().application, b"new");
}

/// Regression: a device error while the reserve was truncated was reported as a lack of space.
#[test]
fn device_error_while_meta_borrows_from_the_reserve_halts() {
    let mut world = with_reserve(70);
    world.engine().expect_checkpoint(1 << 20);
    world.turn_until("reserved", |world| {
        world.engine().status().spare_bytes > 1 << 20 && world.disk.in_flight() == 0
    });
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    world.disk.fail_next(OpKind::Allocate, ErrorKind::Other);
    let error = world.engine().set_application_meta(b"new".to_vec()).unwrap_err();
    assert!(matches!(&error, EngineError::Io { what, .. } if what.contains("truncate")), "{error}");
}

/// Regression: writing `META` on a full disk halted the engine, and did so again on every start.
#[test]
fn full_disk_fails_meta_update_without_halting() {
    let mut world = with_reserve(70);
    world.engine().set_application_meta(b"old".to_vec()).unwrap();
    full(&world);
    for _ in 0..3 {
        let error = world.engine().set_application_meta(b"new".to_vec()).unwrap_err();
        assert!(matches!(error, EngineError::NoSpace), "{error}");
    }
    world.append_entries(1, 1, 3_000);
    world.turn_until("durable", |world| world.oracle.is_settled());
    world.disk.crash_drop_all();
    world.open_and_check("on the full disk");
    assert_eq!(world.engine().meta().application, b"old");
    world.disk.set_capacity(None);
    world.engine().set_application_meta(b"new".to_vec()).unwrap();
    world.open_and_check("with free space again");
    assert_eq!(world.engine().meta().application, b"new");
}

#[test]
fn low_space_limits_appends_between_checkpoints() {
    let mut world = with_reserve(63);
    checkpoint(&mut world).unwrap();
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    full(&world);
    fill(&mut world);
    let status = world.engine().status();
    assert_eq!((status.room, status.slots_ready), (SpaceLevel::Low, 4), "{status:?}");
    let has = |world: &World, room| {
        world.events.iter().any(|event| matches!(event, Event::RoomChanged(r) if *r == room))
    };
    assert!(has(&world, SpaceLevel::Low));
    // Alternate between half a log file of entries and a checkpoint. The reserve of empty log files
    // must last even if the checkpoints free no older file.
    world.slots = freeable(&mut world);
    for _ in 0..40 {
        let mut count = 0;
        while world.engine().space_level() == SpaceLevel::Low {
            count += 1;
            assert!(count < 200, "half a slot is 128 frames of 4 KiB");
            world.append_entries(1, 1, 3_000);
            world.turn_until("durable", |world| world.oracle.is_settled());
            world.turn().unwrap();
        }
        assert_eq!(world.engine().space_level(), SpaceLevel::Full);
        checkpoint(&mut world).unwrap();
        world.turn_until("removed", |world| world.disk.in_flight() == 0);
        let status = world.engine().status();
        assert!(status.slots_ready >= 2, "{status:?}");
    }
}

#[test]
fn two_checkpoints_free_unneeded_slots_on_full_disk() {
    let mut world = with_reserve(64);
    checkpoint(&mut world).unwrap();
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    full(&world);
    fill(&mut world);
    // Treat every log file as holding live values.
    let mut live = freeable(&mut world);
    world.slots.clone_from(&live);
    let at = world.oracle.certain().last();
    assert_eq!(freeable_bytes(&mut world, at.index, &live), 0);
    checkpoint(&mut world).unwrap();
    world.open_and_check("full");
    full(&world);
    // Half of the log files no longer hold live values.
    live.truncate(live.len() / 2);
    world.slots.clone_from(&live);
    for is_last in [false, true] {
        world.append_entries(1, 1, 100);
        world.turn_until("durable", |world| world.oracle.is_settled());
        let at = world.oracle.certain().last();
        assert!(freeable_bytes(&mut world, at.index, &live) > 0);
        assert_ne!(world.engine().space_level(), SpaceLevel::Plenty);
        checkpoint(&mut world).unwrap();
        world.turn_until("removed", |world| world.disk.in_flight() == 0);
        let is_free = world.engine().space_level() == SpaceLevel::Plenty;
        assert_eq!(is_free, is_last, "{:?}", world.engine().status());
    }
    let at = world.oracle.certain().last();
    assert_eq!(freeable_bytes(&mut world, at.index, &live), 0);
    world.append_entries(1, 6, 100_000);
    world.settle();
    world.disk.crash_drop_all();
    world.open_and_check("with free space again");
}

/// Regression: only a lack of slots made the engine notice new space, so it was short of slots
/// again before that, and the server discarded its history.
#[test]
fn enlarged_disk_is_not_short_of_slots() {
    let mut world = with_reserve(1);
    checkpoint(&mut world).unwrap();
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    full(&world);
    fill(&mut world);
    // The checkpoints free one file, which restores the target but not the margin.
    world.slots = freeable(&mut world).split_off(1);
    for _ in 0..2 {
        world.append_entries(1, 1, 100);
        world.turn_until("durable", |world| world.oracle.is_settled());
        checkpoint(&mut world).unwrap();
    }
    world.turn_until("space", |world| world.engine().space_level() == SpaceLevel::Plenty);
    assert_eq!(world.engine().shortfall_bytes(), SLOT_BYTES);
    world.disk.set_capacity(None);
    world.disk.advance(world.disk.now_us() + 10_000_000);
    world.turn_until("a new slot", |world| !world.engine().is_short_of_slots());
}

/// Returns how many bytes checkpointing at index `at` would free. Assumes that only the log files
/// (slots) in `live` hold live values.
fn freeable_bytes(world: &mut World, at: u64, live: &[u32]) -> u64 {
    let live_bytes = |slot| if live.contains(&slot) { SLOT_BYTES } else { 0 };
    world.engine().freeable_bytes(at, &live_bytes)
}

/// The log files (slots) that checkpoints would free if those files held no live values.
fn freeable(world: &mut World) -> Vec<u32> {
    let at = world.oracle.certain().last().index;
    let count = u32::try_from(world.engine().status().slots).unwrap();
    let all_but = |slot| move |other| if other == slot { 0 } else { SLOT_BYTES };
    (0..count).filter(|slot| world.engine().freeable_bytes(at, &all_but(*slot)) > 0).collect()
}

#[test]
fn log_after_pinned_checkpoint_is_not_freeable() {
    let mut world = with_reserve(65);
    let older = checkpoint(&mut world).unwrap().at.index;
    world.append_entries(1, 8, 200_000);
    world.settle();
    let free = freeable(&mut world);
    world.engine().pin_checkpoint(older).unwrap();
    let with_pin = freeable(&mut world);
    assert!(!with_pin.is_empty(), "slots before the pinned checkpoint are freeable");
    assert!(with_pin.len() < free.len(), "the log after it stays: {with_pin:?} of {free:?}");
    assert!(with_pin.iter().all(|slot| free.contains(slot)));
    world.engine().unpin_checkpoint(older);
    assert_eq!(freeable(&mut world), free);
}

#[test]
fn checkpoint_succeeds_on_full_disk_after_restart() {
    let mut world = with_reserve(66);
    // Space is reserved for the first checkpoint too, if its size is known.
    world.engine().expect_checkpoint(5_000);
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    for round in 0..4 {
        full(&world);
        world.append_entries(1, 1, 100);
        world.settle();
        checkpoint(&mut world).unwrap();
        if round < 2 {
            // A spare file reserves space for the next checkpoint. No older checkpoint has been
            // deleted yet, so the spare file needs new disk space.
            world.disk.set_capacity(None);
        }
        world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
        full(&world);
        world.open_and_check("full");
        assert!(world.engine().status().spare_bytes > 5_000, "the open found the spare file");
    }
}

/// Returns a full disk with two checkpoints, and a spare file of 5 MiB.
fn full_with_large_spare(seed: u64) -> World {
    let mut world = with_reserve(seed);
    for _ in 0..2 {
        world.append_entries(1, 1, 100);
        world.checkpoint_here();
    }
    world.engine().expect_checkpoint(4 << 20);
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 5 << 20);
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    full(&world);
    world
}

/// Regression test: a checkpoint that was smaller than its spare file freed the rest, new slots
/// took that space, and the next spare file never fit again.
#[test]
fn slots_do_not_take_the_unused_part_of_the_spare_file() {
    let mut world = full_with_large_spare(90);
    fill(&mut world);
    let (at, used) = (world.oracle.certain().last(), world.disk.used_bytes());
    world.checkpoint_begin(at, LOCAL).unwrap();
    assert!(world.checkpoint_push(at, LOCAL, &mut 0, 5_000));
    world.turn_until("truncation", |world| world.disk.used_bytes() + (4 << 20) < used);
    // The next attempt to create a slot falls due while the checkpoint is being verified.
    let slots = world.engine().status().slots;
    world.disk.stall(2_000_000);
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 4 << 20);
    assert_eq!(world.engine().status().slots, slots);
}

/// Regression test: the margin of the spare file took the space of the last slot, so the disk
/// counted as full.
#[test]
fn spare_file_gives_only_its_margin_to_the_slots() {
    let mut world = full_with_large_spare(92);
    let before = world.engine().status();
    fill(&mut world);
    world.disk.stall(2_000_000);
    world.turn_until("a new slot", |world| world.engine().status().slots > before.slots);
    let bytes = world.engine().status().spare_bytes;
    assert!((before.spare_bytes / 5 * 4..before.spare_bytes).contains(&bytes), "{bytes}");
}

#[test]
fn checkpoint_that_announces_a_large_size_uses_large_chunks_and_fits_in_the_spare_file() {
    let mut world = full_with_large_spare(91);
    world.append_entries(1, 1, 100);
    world.settle();
    let (at, slots) = (world.oracle.certain().last(), world.engine().value_slots(Vec::new()));
    world.engine().checkpoint_begin(at, LOCAL, 1 << 30, slots).unwrap();
    assert!(world.engine().checkpoint_room(LOCAL) > 1_000_000);
    let mut pushed = 0;
    while !world.checkpoint_push(at, LOCAL, &mut pushed, 2_200_000) {
        world.turn_until("room", |world| world.engine().checkpoint_room(LOCAL) > 0);
    }
    world.turn_until("durable", |world| world.checkpoint.is_some_and(|info| info.at == at));
    world.open_and_check("large chunks");
}

#[test]
fn checkpoint_space_is_reserved_before_slots() {
    let mut world = with_reserve(67);
    checkpoint(&mut world).unwrap();
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    // Leave enough disk space for a new log file, but not for the checkpoint.
    world.disk.set_capacity(Some(world.disk.used_bytes() + (3 << 20)));
    world.engine().expect_checkpoint(4 << 20);
    world.turn_until("low space", |world| world.engine().space_level() == SpaceLevel::Low);
    let slots = world.engine().status().slots;
    world.append_entries(1, 16, 100_000);
    world.turn_until("durable", |world| world.oracle.is_settled());
    for _ in 0..200 {
        world.turn().unwrap();
    }
    assert_eq!(world.engine().status().slots, slots);
    world.disk.set_capacity(None);
    world.turn_until("room", |world| world.engine().space_level() == SpaceLevel::Plenty);
    assert!(world.engine().status().spare_bytes > 4 << 20);
}

/// Regression: the spare file waits for the deletion, but its timer stayed due, so the caller spun.
#[test]
fn no_timer_stays_due_while_an_old_checkpoint_is_deleted() {
    let mut world = with_reserve(69);
    // The spare file never fits, so the engine retries it every second.
    world.disk.set_capacity(Some(world.disk.used_bytes() + 8 * SLOT_BYTES));
    world.engine().expect_checkpoint(1 << 30);
    for _ in 0..4 {
        world.append_entries(1, 1, 100);
        world.settle();
        checkpoint(&mut world).unwrap();
        let end_us = world.disk.now_us() + 3_000_000;
        world.disk.stall(3_000_000);
        world.turn_until("the end of the stall", |world| world.disk.now_us() >= end_us);
    }
}

#[test]
fn spare_file_is_recreated_after_aborted_checkpoint() {
    let mut world = with_reserve(68);
    checkpoint(&mut world).unwrap();
    world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    full(&world);
    for _ in 0..3 {
        world.append_entries(1, 1, 100);
        world.settle();
        let at = world.oracle.certain().last();
        world.checkpoint_begin(at, LOCAL).unwrap();
        world.turn().unwrap();
        world.engine().checkpoint_abort(LOCAL);
        world.turn_until("aborted", |world| !world.engine().status().checkpoint_in_progress);
        world.events.clear();
        world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    }
    world.checkpoint(world.oracle.certain().last(), LOCAL, 5_000).unwrap();
}

#[test]
fn power_loss_during_checkpoints_on_full_disk_keeps_spare_space() {
    let mut world = with_reserve(72);
    for _ in 0..2 {
        world.append_entries(1, 1, 100);
        world.settle();
        checkpoint(&mut world).unwrap();
    }
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    full(&world);
    let (intact, oracle, newest) = (world.disk.snapshot(), world.oracle.clone(), world.checkpoint);
    let work = |world: &mut World| {
        for _ in 0..2 {
            world.append_entries(1, 1, 100);
            world.settle();
            checkpoint(world).unwrap();
        }
        world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
    };
    let mut operations = 0;
    for cut in 0..1_000 {
        world.disk.restore(&intact);
        world.disk.reseed(cut);
        (world.oracle, world.checkpoint) = (oracle.clone(), newest);
        world.open_and_check("full");
        let is_done = world.with_power_for(operations, work);
        if is_done {
            assert!(operations > 25, "{operations} operations are too few for two checkpoints");
            return;
        }
        // Move the power loss to the next disk operation after every eighth iteration, so that each
        // operation is tried with eight seeds.
        operations += u64::from(cut % 8 == 7);
        world.open_and_check("after a power cut");
        world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
        work(&mut world);
    }
    panic!("two checkpoints take more than a thousand operations");
}

#[test]
fn space_limit_behaves_like_full_disk() {
    let limit = 14 << 20;
    let options = Options { space_bytes_max: limit, ..options() };
    assert!(options.space_bytes_min() <= limit);
    let mut world = World::new(69, options, SimFaults::none());
    for open in 0..3 {
        world.open_and_check("an open with a limit");
        world.engine().expect_checkpoint(5_000);
        world.turn_until("spare", |world| world.engine().status().spare_bytes > 0);
        fill(&mut world);
        assert!(world.disk.used_bytes() <= limit + META_BYTES, "{open}");
        assert!(world.disk.used_bytes() > limit - (3 << 20));
        for _ in 0..3 {
            world.append_entries(1, 1, 100);
            world.turn_until("durable", |world| world.oracle.is_settled());
            checkpoint(&mut world).unwrap();
            world.turn_until("removed", |world| world.disk.in_flight() == 0);
            assert!(world.disk.used_bytes() <= limit + META_BYTES);
        }
        assert_eq!(world.engine().space_level(), SpaceLevel::Plenty);
    }
}

/// The disk operations to fail with `ENOSPC`. Each row has an operation kind and a count N: tests
/// fail each of its first N occurrences in turn.
const STEPS: [(OpKind, u64); 3] = [(OpKind::Open, 3), (OpKind::Allocate, 3), (OpKind::Write, 3)];

#[test]
fn slot_creation_is_retried_after_full_disk_at_any_step() {
    for (kind, count) in STEPS {
        for skip in 0..count {
            let mut world = World::new(skip, options(), SimFaults::none());
            world.preallocates = kind != OpKind::Write;
            world.try_open().unwrap();
            world.disk.fail_after(kind, skip, ErrorKind::StorageFull);
            world.turn_until("low space", |world| world.engine().space_level() == SpaceLevel::Low);
            world.turn_until("no operation in flight", |world| world.disk.in_flight() == 0);
            let slots = world.engine().status().slots;
            let files = world.disk.files();
            assert_eq!(files.len(), 1 + slots, "{kind:?} {skip}: META and the slots: {files:?}");
            world.turn_until("room", |world| world.engine().space_level() == SpaceLevel::Plenty);
            world.turn_until("slots", |world| world.engine().status().slots_ready == 5);
            world.append_entries(1, 12, 200_000);
            world.settle();
            world.disk.crash();
            world.open_and_check("after a power cut");
        }
    }
}

#[test]
fn full_disk_at_any_checkpoint_step_fails_only_that_checkpoint() {
    // Test two cases: the checkpoint creates a new file, or it reuses a preallocated spare file
    // that is too short.
    for with_spare in [false, true] {
        for (kind, count) in STEPS {
            let mut failed = 0;
            for skip in 0..count {
                let mut world = with_reserve(70);
                if with_spare {
                    checkpoint(&mut world).unwrap();
                    world.append_entries(1, 1, 100);
                    world.settle();
                }
                world.turn_until("quiet", |world| world.disk.in_flight() == 0);
                let (at, files) = (world.oracle.certain().last(), world.disk.files());
                assert_eq!(files.contains(&SPARE.to_owned()), with_spare);
                let before = world.disk.counters().errors_injected;
                world.disk.fail_after(kind, skip, ErrorKind::StorageFull);
                let ended = world.checkpoint(at, LOCAL, 2_500_000);
                if world.disk.counters().errors_injected == before {
                    break;
                }
                world.turn_until("no operation in flight", |world| world.disk.in_flight() == 0);
                if let Err(error) = ended {
                    failed += 1;
                    assert!(matches!(error, CheckpointError::NoSpace { .. }), "{error}");
                    assert_eq!(world.disk.files(), files, "{kind:?} {skip}");
                    assert_eq!(world.checkpoint(at, LOCAL, 2_500_000).unwrap().at, at);
                }
                world.disk.crash();
                world.open_and_check("after a power cut");
            }
            assert_eq!(failed > 0, !(with_spare && kind == OpKind::Open), "{with_spare} {kind:?}");
        }
    }
}

#[test]
fn full_disk_error_from_a_directory_sync_is_fatal() {
    let mut world = World::new(71, options(), SimFaults::none());
    world.try_open().unwrap();
    world.disk.fail_next(OpKind::SyncDir, ErrorKind::StorageFull);
    assert!((0..500).any(|_| world.turn().is_err()));
}

/// Regression: one wrapper of the disk did not forward the query, so the unused space was always
/// unknown.
#[test]
fn engine_reports_the_space_below_its_size_limit() {
    let space_bytes_max = 64 * SLOT_BYTES;
    let mut world = World::new(72, Options { space_bytes_max, ..options() }, SimFaults::none());
    world.open_and_check("first open");
    world.append_entries(1, 1, 100_000);
    world.settle();
    let unused_bytes = world.engine().unused_bytes().expect("the directory has a size limit");
    assert!((1..space_bytes_max).contains(&unused_bytes), "{unused_bytes} bytes");
}
