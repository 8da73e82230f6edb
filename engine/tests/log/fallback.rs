//! Tests that either checkpoint suffices once the log before the older one has been released.

use engine::disk::simulated::{Fate, SimFaults, Unsynced};
use engine::format::{checkpoint_path, slot_path, tombstone_path};
use engine::fuzzing::{World, small_options};
use engine::{CheckpointOrigin, OpenError, Options, Position, ValueBatch};

/// Returns an engine with 12 entries in three segments, which occupy slots 0 to 2.
fn with_three_segments() -> World {
    let options = Options { defers_verification: true, ..small_options() };
    let mut world = World::new(1, options, SimFaults::none());
    world.open_and_check("first open");
    for segment in 0..3 {
        if segment > 0 {
            world.roll();
        }
        write(&mut world, 4);
    }
    world
}

fn write(world: &mut World, count: u64) {
    world.append_entries(1, count, 2_000);
    world.settle();
    wait_for_disk(world);
}

fn wait_for_disk(world: &mut World) {
    world.turn_now().unwrap();
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
}

fn values() -> ValueBatch {
    let (mut batch, value) = (ValueBatch::default(), [7; 5_000]);
    batch.push(b"key", &value, crc32fast::hash(&value));
    batch
}

/// Returns an engine with checkpoints at 12 and 13, which have released slots 0 and 1. The newest
/// segment header is older than both, and says that the log starts at 0.
fn with_released_slots() -> World {
    let mut world = with_three_segments();
    world.checkpoint_here();
    write(&mut world, 1);
    world.checkpoint_here();
    write(&mut world, 1);
    world
}

/// Opens the stopped directory with each checkpoint corrupt or missing, twice each.
fn assert_either_checkpoint_suffices(world: &mut World, lost_segment: Option<u64>) {
    let image = world.disk.snapshot();
    world.open_and_check("intact");
    let intact = world.oracle.certain();
    for (lost, left) in [(13, 12), (12, 13)] {
        for is_missing in [false, true] {
            let what = format!("checkpoint {lost}, missing: {is_missing}");
            world.disk.restore(&image);
            if is_missing {
                world.disk.remove_file(&checkpoint_path(lost));
            } else {
                world.disk.flip_bit(&checkpoint_path(lost), 100 * 8);
            }
            for _ in 0..2 {
                let found = world.open_degraded(&intact, &what);
                assert_eq!(found.checkpoint.unwrap().at.index, left, "{what}");
                assert_eq!(found.report.lost_segment, lost_segment, "{what}");
                assert_eq!(found.log_start.index, lost_segment.map_or(0, |_| left), "{what}");
            }
        }
    }
}

/// Regression: with one checkpoint, recovery took the log start from the newest segment header, and
/// demanded a segment whose slot held values by then.
#[test]
fn either_checkpoint_suffices_after_slot_reuse() {
    let mut world = with_released_slots();
    assert_eq!(world.place_values(values()).slot(), 0);
    world.disk.kill();
    assert_either_checkpoint_suffices(&mut world, Some(1));
}

#[test]
fn either_checkpoint_suffices_after_a_torn_reuse_that_keeps_the_old_header() {
    let mut world = with_released_slots();
    world.engine().append_values(values());
    world.turn_now().unwrap();
    world.disk.crash_with(|unsynced| match unsynced {
        Unsynced::Sector { offset: 4096.., .. } => Fate::New,
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::Old,
    });
    assert_either_checkpoint_suffices(&mut world, Some(1));
}

#[test]
fn intact_log_before_a_sole_checkpoint_remains_its_fallback() {
    let mut world = with_released_slots();
    world.disk.kill();
    assert_either_checkpoint_suffices(&mut world, None);
}

#[test]
fn one_bad_read_does_not_drop_the_log_before_a_sole_checkpoint() {
    let mut world = with_three_segments();
    world.checkpoint_here();
    wait_for_disk(&mut world);
    world.disk.kill();
    let (image, before) = (world.disk.snapshot(), world.disk.counters().reads);
    world.try_open().unwrap();
    for skip in 0..world.disk.counters().reads - before {
        world.disk.restore(&image);
        world.disk.misdirect_read_after(skip);
        let log_start = world.try_open().map(|found| found.log_start.index);
        assert!(!matches!(log_start, Ok(1..)), "read {skip}");
        world.disk.clear_pending_faults();
    }
}

/// Regression: in a directory with a tombstone, a segment with a corrupt header counted as
/// returned.
#[test]
fn corrupt_header_before_a_sole_checkpoint_is_reported_beside_a_tombstone() {
    let mut world = with_three_segments();
    world.checkpoint(Position { index: 7, term: 1 }, CheckpointOrigin::Local, 100).unwrap();
    world.disk.kill();
    let end = (0..100).find(|slot| world.disk.read_file(&slot_path(*slot)).is_none()).unwrap();
    world.disk.write_file(&tombstone_path(end), &[]);
    world.disk.flip_bit(&slot_path(0), 50 * 8);
    assert_eq!(world.try_open().unwrap().report.lost_segment, Some(1));
}

#[test]
fn segment_that_a_sole_checkpoint_needs_is_never_dropped() {
    let mut world = with_three_segments();
    world.checkpoint(Position { index: 7, term: 1 }, CheckpointOrigin::Local, 100).unwrap();
    world.disk.kill();
    let image = world.disk.snapshot();
    world.disk.flip_bit(&slot_path(1), 50 * 8);
    assert!(matches!(world.try_open(), Err(OpenError::SegmentMissing { number: 2, .. })));
    world.disk.restore(&image);
    world.disk.flip_bit(&slot_path(0), 50 * 8);
    let found = world.open_and_check("without the first segment");
    assert!(found.report.has_damage() && found.log_start.index == 7, "{found:?}");
}

#[test]
fn sole_snapshot_replaces_only_a_conflicting_log_after_slot_reuse() {
    for (term, last) in [(1, 14), (2, 13)] {
        let mut world = with_three_segments();
        world.checkpoint_here();
        write(&mut world, 2);
        let at = Position { index: 13, term };
        world.checkpoint(at, CheckpointOrigin::Installed, 100).unwrap();
        wait_for_disk(&mut world);
        assert_eq!(world.place_values(values()).slot(), 0);
        world.disk.kill();
        world.disk.remove_file(&checkpoint_path(12));
        let found = world.open_and_check("without the older checkpoint");
        assert_eq!((found.log_start, found.last), (at, Position { index: last, term }));
    }
}

/// Returns an engine with checkpoints at 4 and 12, and a log that ends at 13.
fn before_third_checkpoint() -> World {
    let mut world = with_three_segments();
    world.checkpoint(Position { index: 4, term: 1 }, CheckpointOrigin::Local, 100).unwrap();
    world.checkpoint_here();
    write(&mut world, 1);
    assert_eq!(world.place_values(values()).slot(), 0);
    world
}

/// Queues values that no slot in use has room for.
fn queue_repair(world: &mut World) {
    world.engine().append_repaired_values(values());
}

/// Regression: a power loss brought back a deleted checkpoint whose slots had been reused. With a
/// newer checkpoint missing, recovery then demanded the log after the deleted one.
#[test]
fn superseded_checkpoint_keeps_its_log_until_its_deletion_is_durable() {
    for turns in 0..8 {
        let mut world = before_third_checkpoint();
        world.checkpoint_here();
        queue_repair(&mut world);
        (0..turns).for_each(|_| world.turn().unwrap());
        world.disk.crash_with(|unsynced| match unsynced {
            Unsynced::Sector { .. } | Unsynced::Size { .. } => Fate::New,
            Unsynced::Entry { .. } => Fate::Old,
        });
        world.disk.remove_file(&checkpoint_path(13));
        let found = world.open_degraded(&world.oracle.certain(), &format!("{turns} turns"));
        assert_eq!(found.checkpoint.unwrap().at.index, 12);
    }
}

/// Release 0.1.4 reused slots before it had deleted the third checkpoint, and a full disk can delay
/// the deletion.
#[test]
fn superseded_checkpoint_does_not_replace_a_corrupt_one() {
    let mut world = before_third_checkpoint();
    let superseded = world.disk.read_file(&checkpoint_path(4)).unwrap();
    world.checkpoint_here();
    wait_for_disk(&mut world);
    queue_repair(&mut world);
    wait_for_disk(&mut world);
    world.disk.kill();
    world.disk.write_file(&checkpoint_path(4), &superseded);
    world.disk.flip_bit(&checkpoint_path(13), 100 * 8);
    let found = world.open_degraded(&world.oracle.certain(), "with three checkpoints");
    assert_eq!((found.checkpoint.unwrap().at.index, found.report.lost_segment), (12, Some(2)));
}
