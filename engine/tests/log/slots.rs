//! Tests that slots (fixed-size log files) are preallocated and reused, and are freed only when no
//! longer needed.

use std::io::ErrorKind;

use engine::disk::simulated::{OpKind, SimFaults};
use engine::fuzzing::{World, small_options};
use engine::{CheckpointOrigin, Event, HardState, Options, Position, SpaceLevel};

#[test]
fn reused_slots_never_resurrect_old_data() {
    let mut world = World::opened(2);
    for round in 0..60 {
        world.append_entries(1, 4, 200_000);
        world.checkpoint_here();
        if round % 5 == 4 {
            world.disk.crash();
            world.open_and_check("after a crash");
        }
    }
    let status = world.engine().status();
    assert!(status.slots <= 8, "{status:?}");
}

#[test]
fn hard_state_survives_slot_reuse() {
    let mut world = World::opened(3);
    let hard_state = HardState { term: 9, vote: 2 };
    world.vote(9, 2);
    for _ in 0..12 {
        world.append_entries(9, 4, 200_000);
        world.checkpoint_here();
    }
    assert_eq!(world.open_and_check("after recycling").hard_state, hard_state);
    world.disk.crash_drop_all();
    assert_eq!(world.open_and_check("again").hard_state, hard_state);
}

#[test]
fn opens_without_entries_consume_no_slots() {
    let mut world = World::opened(4);
    world.append_entries(1, 3, 100);
    world.settle();
    for round in 0..30 {
        world.open_and_check("an idle open");
        world.vote(10 + round, 1);
        world.settle();
    }
    let status = world.engine().status();
    assert!(status.slots <= 4, "{status:?}");
}

#[test]
fn reset_frees_all_earlier_slots() {
    let mut world = World::opened(5);
    world.append_entries(1, 20, 200_000);
    world.settle();
    let before = world.engine().status().slots_live;
    assert!(before > 3);
    let at = Position { index: 1_000, term: 3 };
    world.install(at, 100);
    world.settle();
    world.append_entries(3, 1, 10);
    world.settle();
    let started = world
        .events
        .iter()
        .any(|event| matches!(event, Event::LogStart { log_start } if *log_start == at));
    assert!(started, "the new start is reported");
    let status = world.engine().status();
    assert_eq!(status.log_start, at);
    assert_eq!(status.slots_live, 1, "{status:?}");
    assert_eq!(world.open_and_check("after the reset").log_start, at);
}

#[test]
fn full_disk_lowers_space_level_and_keeps_acknowledged_writes() {
    let mut world = World::opened(6);
    world.options.slots_ready = 2;
    world.open_and_check("with a reserve");
    world.turn_until("slots", |world| world.engine().status().slots_ready == 2);
    world.disk.set_capacity(Some(0));
    world.append_entries(1, 1, 100_000);
    world.turn_until("low space", |world| world.engine().space_level() == SpaceLevel::Low);
    assert_eq!(world.engine().status().slots_ready, 1, "the reserve");
    assert!(world.events.iter().any(|event| matches!(event, Event::RoomChanged(SpaceLevel::Low))));
    // Votes can still be written to the remaining space.
    world.vote(5, 1);
    world.turn_until("vote", |world| world.oracle.is_settled());
    // On a completely full disk, writes wait without being acknowledged or lost.
    for _ in 0..30 {
        world.append_entries(1, 1, 100_000);
    }
    for _ in 0..200 {
        world.turn().unwrap();
    }
    assert!(!world.oracle.is_settled());
    world.disk.crash();
    world.open_and_check("with a full disk");
    world.disk.set_capacity(None);
    world.append_entries(1, 12, 100_000);
    world.settle();
    world.turn_until("room", |world| world.engine().space_level() == SpaceLevel::Plenty);
}

#[test]
fn checkpoints_free_space_in_full_directory() {
    let mut world = World::opened(8);
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    world.disk.set_capacity(Some(6 << 20));
    for _ in 0..30 {
        world.append_entries(1, 3, 200_000);
        world.turn_until("durable", |world| world.oracle.is_settled());
        let at = world.oracle.certain().last();
        world.checkpoint(at, CheckpointOrigin::Local, 1_000).unwrap();
    }
    world.open_and_check("after much recycling");
}

/// Regression: an open read every log file (slot) completely, so a directory with hundreds of files
/// that held only values took minutes to open.
#[test]
fn open_reads_little_of_slots_outside_log() {
    const HELD: u32 = 10;
    let mut world = World::opened(9);
    world.append_entries(1, 80, 200_000);
    for _ in 0..2 {
        world.append_entries(1, 1, 10);
        world.settle();
        let (at, origin) = (world.oracle.certain().last(), CheckpointOrigin::Local);
        let slots = world.engine().value_slots((0..HELD).collect());
        world.engine().checkpoint_begin(at, origin, 10, slots).unwrap();
        world.engine().checkpoint_push(origin, &engine::fuzzing::body_of(at, 10));
        world.engine().checkpoint_finish(origin);
        world.turn_until("checkpoint", |world| world.checkpoint.is_some_and(|info| info.at == at));
    }
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    let report = world.open_and_check("with slots that hold values").report;
    assert!(report.slots > 16 && report.segments == 1, "{report}");
    // The open is expected to read:
    // - the first two blocks of every log file (slot);
    // - each unneeded file, up to where its second write (frame) could start;
    // - all of the log's current file and of the unused file;
    // - one block at the end of the log, a second time.
    let (slot, start) = (1 << 20, 2 * 4096);
    let unneeded = report.slots as u64 - u64::from(HELD) - 2;
    let expected = report.slots as u64 * start + unneeded * (slot / 4 + start) + 2 * slot + 4096;
    assert_eq!(report.bytes_scanned, expected, "{report}");
}

#[test]
fn new_slots_are_zero_filled_only_while_frames_are_small() {
    let mut world = World::opened(6);
    let mut zeroed_during = |count, bytes| {
        let before = world.engine().status().prewrite_bytes;
        for _ in 0..count {
            world.append_entries(1, 1, bytes);
            world.settle();
        }
        world.engine().status().prewrite_bytes - before
    };
    assert!(zeroed_during(400, 100) >= 1 << 20);
    zeroed_during(40, 200_000);
    assert_eq!(zeroed_during(40, 200_000), 0);
    assert!(zeroed_during(600, 100) >= 1 << 20);
    world.disk.crash_drop_all();
    world.open_and_check("after a power loss");
}

/// Returns a new directory whose six free slots exist.
fn with_free_slots() -> World {
    let options = Options { slots_ready: 2, slots_to_free: 2, slots_to_keep: 2, ..small_options() };
    let mut world = World::new(7, options, SimFaults::none());
    world.open_and_check("first open");
    world.vote(1, 1);
    world.settle();
    world.turn_until("slots", |world| world.engine().status().slots_ready == 6);
    world
}

/// Regression: a new node zero-filled all its free slots while it was idle, which added half to the
/// bytes that it wrote in its first 20 s under full load.
#[test]
fn new_directory_with_large_frames_zero_fills_only_its_first_slot() {
    let mut world = with_free_slots();
    let idle_bytes = world.disk.counters().bytes_written;
    assert!(idle_bytes < (1 << 20) + (64 << 10), "{idle_bytes}");
    // The mean frame size must rise within an eighth of a slot, so scale the threshold with the slot.
    world.options.zero_fill_below_bytes = 2 << 10;
    world.open_and_check("with a lower threshold");
    for _ in 0..40 {
        world.append_entries(1, 1, 200_000);
        world.settle();
    }
    let status = world.engine().status();
    assert_eq!(status.prewrite_bytes, 0);
    assert!(world.disk.counters().bytes_written * 4 <= status.frame_bytes * 5);
}

#[test]
fn small_frames_are_written_only_to_zero_filled_slots() {
    let mut world = with_free_slots();
    world.open_and_check("a restart forgets which slots are zero-filled");
    for slots in 1..=3 {
        while world.engine().status().slots_live == slots {
            world.append_entries(1, 1, 100);
            world.settle();
        }
        assert_eq!(world.engine().status().prewrite_bytes, (slots as u64) << 20);
    }
}

#[test]
fn segment_waits_for_the_zeros_in_flight_to_its_slot() {
    let mut world = with_free_slots();
    world.append_entries(1, 1, 200_000);
    world.turn_now().unwrap();
    world.turn_until("zeros", |world| world.engine().status().prewrite_bytes > 0);
    // Delay one write of zeros until after the next frames would be durable.
    world.disk.set_faults(SimFaults { write_us: 50_000..=50_000, ..SimFaults::none() });
    world.turn_until("slow zeros", |world| world.engine().status().prewrite_bytes > 256 << 10);
    world.disk.set_faults(SimFaults::none());
    world.append_entries(1, 9, 200_000);
    world.turn_now().unwrap();
    world.settle();
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    world.open_and_check("after the zeros");
}

#[test]
fn only_a_full_disk_ends_zero_filling_without_halting() {
    for (kind, error, halts) in [
        (OpKind::Write, ErrorKind::StorageFull, false),
        (OpKind::Write, ErrorKind::Other, true),
        (OpKind::Sync, ErrorKind::StorageFull, true),
    ] {
        let mut world = with_free_slots();
        world.options.note_after_us = 60_000_000;
        world.open_and_check("without notes");
        world.append_entries(1, 1, 200_000);
        world.turn_until("zeros", |world| {
            world.oracle.is_settled() && world.engine().status().prewrite_bytes > 0
        });
        world.disk.fail_next(kind, error);
        while world.disk.in_flight() > 0 && world.turn().is_ok() {}
        assert!(!world.disk.is_fault_waiting(kind));
        assert_eq!(world.turn_now().is_err(), halts, "{kind:?} {error}");
        world.open_and_check("after the error");
    }
}
