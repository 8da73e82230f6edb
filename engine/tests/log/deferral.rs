//! Tests the recovery of a node: it reads only the log after the newest checkpoint, and older log
//! is verified when it is read or scrubbed.

use engine::disk::simulated::SimFaults;
use engine::format::{checkpoint_path, slot_path};
use engine::fuzzing::{World, small_options};
use engine::{
    CheckpointOrigin, Corruption, Event, Location, OnDamage, OpenError, Options, Position, Proof,
    ReadError, ScrubPlace,
};

const SLOT_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
/// The offset of the payload in a frame with one entry.
const PAYLOAD_AT: u64 = 160;

fn deferring() -> World {
    let options = Options {
        defers_verification: true,
        caches_segments: true,
        cache_bytes_max: 16 << 20,
        replay_bytes_max: 16 << 20,
        zero_fill_below_bytes: 0,
        ..small_options()
    };
    let mut world = World::new(1, options, SimFaults::none());
    world.open_and_check("first open");
    world
}

/// Appends `count` entries in a frame each, and returns their locations. 42 of them fill a slot.
fn write(world: &mut World, term: u64, count: u64) -> Vec<Location> {
    let write_one = |_| {
        world.append_entries(term, 1, 20_000);
        world.settle();
        let last = world.engine().status().last.index;
        world.engine().location(last).unwrap()
    };
    (0..count).map(write_one).collect()
}

fn wait_for_disk(world: &mut World) {
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
}

/// Returns 190 entries in five segments, with their locations, and a checkpoint at entry 130. The
/// first three segments end before the checkpoint, which has values in them.
fn checkpointed() -> (World, Vec<Location>) {
    checkpointed_with(vec![0, 1, 2])
}

/// Like [`checkpointed`], with the checkpoint's values in `slots`.
fn checkpointed_with(slots: Vec<u32>) -> (World, Vec<Location>) {
    let mut world = deferring();
    world.slots = slots;
    let mut locations = write(&mut world, 1, 130);
    world.checkpoint_here();
    locations.extend(write(&mut world, 1, 60));
    wait_for_disk(&mut world);
    (world, locations)
}

/// Returns how many disk reads it takes to read the entries `first..=last`.
fn reads_for(world: &mut World, first: u64, last: u64) -> u64 {
    let before = world.disk.counters().reads;
    let entries = world.read(first, last, usize::MAX).unwrap();
    let expected = world.oracle.certain().entries;
    assert!(entries.iter().eq(expected.range(first..=last).map(|(_, entry)| entry)));
    world.disk.counters().reads - before
}

/// Regression: a start verified all log after the older checkpoint, searched every free slot, and
/// then read the log after the newest checkpoint again.
#[test]
fn open_reads_only_the_log_after_the_checkpoint() {
    let (mut world, _) = checkpointed();
    let before = world.disk.counters().bytes_read;
    let recovered = world.try_open().unwrap();
    let (report, read_bytes) = (&recovered.report, world.disk.counters().bytes_read - before);
    assert!(report.bytes_deferred > 3 * SLOT_BYTES - 100_000, "{report}");
    assert!(read_bytes < 2 * SLOT_BYTES + SLOT_BYTES / 4, "{read_bytes}: {report}");
    assert_eq!((recovered.log_start.index, &recovered.terms[..]), (0, &[(1, 1)][..]));
    assert_eq!(reads_for(&mut world, 131, 190), 0, "the replay");
    assert_eq!(reads_for(&mut world, 50, 80), 1, "one read indexes and returns the entries");
    assert_eq!(reads_for(&mut world, 50, 80), 1);
    world.check(&recovered, "the whole log");
}

/// Regression: a read of deferred entries scanned their whole segment, and then read them again.
#[test]
fn deferred_segments_are_read_once_and_only_as_far_as_needed() {
    const ENTRIES: u64 = 440;
    let options = Options { slot_bytes: 4 << 20, defers_replay: true, ..deferring().options };
    let mut world = World::new(1, options, SimFaults::none());
    world.open_and_check("first open");
    write(&mut world, 1, ENTRIES);
    wait_for_disk(&mut world);
    assert!(world.try_open().unwrap().report.bytes_deferred > 7 << 20);
    for (first, last) in [(20, 30), (100, 100), (300, 300)] {
        let before = world.disk.counters().bytes_read;
        assert_eq!(reads_for(&mut world, first, last), 2, "one finds the frame, and one reads it");
        assert!(world.disk.counters().bytes_read - before < 512 << 10);
    }

    let deferred = world.try_open().unwrap().report.bytes_deferred;
    let before = world.disk.counters().bytes_read;
    reads_for(&mut world, 1, ENTRIES);
    assert!(world.disk.counters().bytes_read - before < deferred + deferred / 10);
}

#[test]
fn log_beyond_the_replay_limit_is_read_again() {
    let (mut world, _) = checkpointed();
    world.options.replay_bytes_max = 1 << 20;
    world.try_open().unwrap();
    assert!((1..=SLOT_BYTES).contains(&world.engine().status().segment_cache_bytes));
    assert_eq!(reads_for(&mut world, 131, 190), 1);
}

#[test]
fn segment_is_read_up_to_its_last_replacement_or_term_change() {
    let mut world = deferring();
    write(&mut world, 1, 5);
    world.roll();
    world.append_after(3, 1, 4, 100);
    write(&mut world, 1, 3);
    world.roll();
    write(&mut world, 1, 2);
    write(&mut world, 2, 4);
    world.roll();
    // This replaces the last of the entries that recovery defers.
    world.append_after(15, 3, 2, 100);
    world.slots = vec![0, 1, 2];
    world.checkpoint_here();
    let recovered = world.open_and_check("deferred");
    assert_eq!(recovered.terms, [(1, 1), (2, 13), (3, 16)]);
    assert!(recovered.report.bytes_deferred >= 9 * 6 * BLOCK_BYTES, "{}", recovered.report);
}

#[test]
fn corruption_in_deferred_log_fails_only_its_entries() {
    let (mut world, locations) = checkpointed();
    let (slot, frame) = (locations[59].slot(), locations[59].offset() - PAYLOAD_AT);
    let (path, intact) = (slot_path(slot), world.disk.snapshot());
    world.options.scrub_bytes_per_second = 1 << 30;
    // Flip a bit in the header, the record table or the payload, or make the header unreadable.
    for byte in [Some(20), Some(140), Some(5_000), None] {
        world.engine = None;
        world.disk.restore(&intact);
        match byte {
            Some(byte) => world.disk.flip_bit(&path, (frame + byte) * 8),
            None => world.disk.make_page_unreadable(&path, frame),
        }
        assert_eq!(world.try_open().unwrap().last.index, 190);
        let error = world.read(60, 190, usize::MAX).unwrap_err();
        let ReadError::Damaged(damage) = &error else { panic!("{byte:?}: {error}") };
        assert_eq!((damage.slot, damage.offset, damage.indices), (slot, frame, Some((60, 60))));
        assert_eq!(world.read(50, 190, usize::MAX).unwrap().len(), 10);
        reads_for(&mut world, 61, 90);

        let is_report = |event: &Event| matches!(event, Event::Damaged(Corruption::Segment(it)) if (it.slot, it.offset) == (slot, frame));
        world.turn_until("the scrubber", |world| world.events.iter().any(is_report));
        assert!(world.engine().holds_fallback_log(slot));
        assert!(!world.engine().holds_fallback_log(locations[150].slot()));

        // The error may have been transient.
        byte.inspect(|byte| world.disk.flip_bit(&path, (frame + byte) * 8));
        world.disk.clear_unreadable_pages();
        reads_for(&mut world, 50, 90);
    }
}

#[test]
fn fallback_to_an_older_state_verifies_all_its_log() {
    let (mut world, locations) = checkpointed();
    world.disk.flip_bit(&slot_path(locations[59].slot()), locations[59].offset() * 8);
    world.disk.flip_bit(&checkpoint_path(130), 100);
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
    world.options.on_damage = OnDamage::HandUp;
    let faulty = world.try_open().unwrap().faulty;
    assert!(faulty.iter().map(|range| (range.first, range.last)).eq([(60, 60)]));
}

/// Without the newest checkpoint, the log seems to start in a slot that the writer has reused.
#[test]
fn fallback_detects_a_lost_first_write_to_a_reused_slot() {
    let (mut world, _) = checkpointed_with(Vec::new());
    write(&mut world, 1, 15);
    world.checkpoint_here();
    world.turn_until("the purge", |world| world.engine().status().log_start.index == 130);
    wait_for_disk(&mut world);
    world.disk.lose_next_write();
    world.append_entries(1, 1, 250_000);
    world.settle();
    assert_eq!(world.engine().location(206).unwrap().slot(), 0);
    world.disk.flip_bit(&checkpoint_path(205), 100);
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
    world.disk.remove_file(&checkpoint_path(205));
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
}

#[test]
fn repair_in_old_log_is_found_for_its_hole() {
    let mut world = deferring();
    let lost = write(&mut world, 1, 2)[1];
    write(&mut world, 2, 1);
    world.disk.flip_bit(&slot_path(lost.slot()), lost.offset() * 8);
    world.options.on_damage = OnDamage::HandUp;
    world.try_open().unwrap();
    world.roll();
    world.repair(vec![world.oracle.certain().entries[&2].clone()]);
    write(&mut world, 2, 2);
    world.roll();
    write(&mut world, 2, 1);
    world.slots = vec![0, 1];
    world.checkpoint_here();
    world.options.on_damage = OnDamage::Refuse;
    world.open_and_check("repaired");
}

#[test]
fn scrubber_begins_with_the_deferred_log() {
    let mut world = deferring();
    world.slots = vec![0];
    write(&mut world, 1, 50);
    world.checkpoint_here();
    write(&mut world, 1, 50);
    world.checkpoint_here();
    world.options.scrub_bytes_per_second = 1 << 20;
    world.try_open().unwrap();
    world.turn_now().unwrap();
    let at = world.engine().status().scrub.at;
    assert_eq!(at, Some(ScrubPlace::Slot { slot: 1, offset: 0 }), "slot 0 holds only values");
}

#[test]
fn deferred_log_is_purged_during_its_read() {
    let (mut world, _) = checkpointed();
    world.try_open().unwrap();
    let slow = SimFaults { read_us: 1_000_000_000..=1_000_000_000, ..SimFaults::none() };
    world.disk.set_faults(slow);
    world.engine().read_entries(9, 50, 60, usize::MAX);
    world.turn_now().unwrap();
    world.disk.set_faults(SimFaults::none());
    world.checkpoint_here();
    world.turn_until("the purge", |world| world.engine().status().log_start.index == 130);
    let is_gone =
        |event: &Event| matches!(event, Event::Entries { result: Err(ReadError::Gone { .. }), .. });
    world.turn_until("the result", |world| world.events.iter().any(is_gone));
    world.open_and_check("purged");
}

#[test]
fn free_slots_are_searched_only_if_the_log_may_have_reached_them() {
    let mut world = deferring();
    world.options.slots_ready = 6;
    world.open_and_check("with more slots");
    let mut searched_after = |count| {
        write(&mut world, 1, count);
        wait_for_disk(&mut world);
        // Leave out the start of each slot, the newest segment and the second read of its end.
        world.try_open().unwrap().report.bytes_scanned - SLOT_BYTES - (7 * 2 + 1) * BLOCK_BYTES
    };
    let probe = 2 * BLOCK_BYTES + SLOT_BYTES / 64;
    assert_eq!(searched_after(30), 6 * probe);
    assert_eq!(searched_after(3), SLOT_BYTES + (2 * BLOCK_BYTES + SLOT_BYTES / 4) + 4 * probe);
}

#[test]
fn lost_first_write_is_detected_after_each_reason_for_a_new_segment() {
    let is_full: fn(&mut World) = |world| drop(write(world, 1, 33));
    let is_torn: fn(&mut World) = |world| {
        world.append_entries(1, 1, 100);
        world.turn_until("durable", |world| world.oracle.is_settled());
        let last = world.engine().location(2).unwrap();
        world.disk.flip_bit(&slot_path(last.slot()), last.offset() * 8);
        assert!(world.try_open().unwrap().report.torn.is_some());
    };
    let is_reset: fn(&mut World) = |world| {
        let at = Position { index: 1_000, term: 1 };
        world.checkpoint(at, CheckpointOrigin::Installed, 100).unwrap();
        assert!(world.try_open().unwrap().report.was_reset);
    };
    // Release 0.1.0 also began a segment at every start, whose first frame was small.
    for (reason, bytes) in
        [(is_full, 250_000), (is_torn, 250_000), (is_reset, 250_000), (World::roll, 100)]
    {
        let mut world = deferring();
        write(&mut world, 1, 1);
        wait_for_disk(&mut world);
        reason(&mut world);
        world.disk.lose_next_write();
        world.append_entries(1, 1, bytes);
        world.settle();
        let error = world.try_open().err().unwrap();
        let OpenError::Damaged { damage, .. } = &error else { panic!("{error}") };
        assert!(matches!(damage.proof, Some(Proof::OtherSlot { slot: 1, .. })), "{damage}");
    }
}
