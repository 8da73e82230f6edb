//! Tests reading values by disk location: where values are stored, how reads verify them, and what
//! keeps their log files (slots) from being reused.

use std::io::ErrorKind;

use bytes::Bytes;
use engine::disk::simulated::OpKind;
use engine::format::slot_path;
use engine::fuzzing::World;
use engine::{
    Check, CheckpointError, CheckpointOrigin, Entry, Event, Location, OpenError, Position,
    ReadError, ValueBatch, ValueRequest,
};

const INSTALLED: CheckpointOrigin = CheckpointOrigin::Installed;
const KEY_BYTES: usize = 16;

/// A read request that treats the payload's first `KEY_BYTES` as the key and the rest as the value.
fn wanted_of(location: Location, payload: &Bytes) -> ValueRequest {
    let value = payload.slice(KEY_BYTES..);
    ValueRequest {
        location,
        key: payload.slice(..KEY_BYTES),
        value_bytes: u32::try_from(value.len()).unwrap(),
        checksum: crc32fast::hash(&value),
    }
}

/// A read request and the expected value for every entry after the newest checkpoint.
pub(crate) fn all_wanted(world: &mut World) -> Vec<(ValueRequest, Bytes)> {
    let start = world.checkpoint.map_or(0, |info| info.at.index);
    let entries: Vec<Entry> = world.oracle.certain().entries.values().cloned().collect();
    let entries = entries.into_iter().filter(|entry| entry.index > start);
    let engine = world.engine();
    let wanted = entries.map(|Entry { index, payload, .. }| {
        let place = engine.location(index).expect("an entry in a frame has a location");
        (wanted_of(place, &payload), payload.slice(KEY_BYTES..))
    });
    wanted.collect()
}

fn assert_readable(world: &mut World, what: &str) -> usize {
    let (wanted, expected): (Vec<ValueRequest>, Vec<Bytes>) = all_wanted(world).into_iter().unzip();
    let results = world.read_values(wanted);
    let values: Vec<Bytes> = results.into_iter().map(Result::unwrap).collect();
    assert!(values == expected, "{what}");
    values.len()
}

/// Appends until the log file `slot` is full and sealed. Returns a read request for one value in
/// that file, and the value.
fn fill_slot(world: &mut World, slot: u32) -> (ValueRequest, Bytes) {
    let mut kept = None;
    loop {
        world.append_entries(1, 4, 50_000);
        world.settle();
        let last = world.engine().status().last.index;
        let place = world.engine().location(last).unwrap();
        if place.slot() == slot {
            let payload = world.oracle.certain().entries[&last].payload.clone();
            kept = Some((wanted_of(place, &payload), payload.slice(KEY_BYTES..)));
        } else if let Some(kept) = kept {
            return kept;
        }
    }
}

/// Takes two checkpoints, which frees the log files that neither of them needs.
fn two_checkpoints(world: &mut World) {
    for _ in 0..2 {
        world.append_entries(1, 1, 100);
        world.checkpoint_here();
    }
    world.settle();
}

/// Writes and checkpoints enough data to reuse every free log file.
fn churn(world: &mut World) {
    for _ in 0..12 {
        world.append_entries(1, 4, 60_000);
        world.settle();
        two_checkpoints(world);
    }
}

#[test]
fn values_are_readable_from_memory_from_disk_and_after_restart() {
    let mut world = World::opened(61);
    world.append_entries(1, 3, 2_000);
    world.settle();
    let read_before = world.engine().status().values_read;
    assert_readable(&mut world, "from memory");
    assert_eq!(world.engine().status().values_read, read_before);
    world.append_entries(1, 40, 9_000);
    world.settle();
    assert_readable(&mut world, "from the disk");
    assert!(world.engine().status().values_read > read_before);
    world.disk.crash();
    world.open_and_check("reopen");
    assert_eq!(assert_readable(&mut world, "after a start"), 43);
}

#[test]
fn blocking_load_reports_each_value_in_order_and_stops_on_request() {
    let mut world = World::opened(60);
    fill_slot(&mut world, 1);
    let (mut wanted, values): (Vec<_>, Vec<_>) = all_wanted(&mut world).into_iter().unzip();
    let mut expected: Vec<_> = values.into_iter().map(Some).collect();
    wanted[1].checksum ^= 1;
    wanted[3].location = Location::new(1_000, 0);
    (expected[1], expected[3]) = (None, None);
    for count in [5, wanted.len()] {
        let mut loaded = Vec::new();
        let result = world.engine().load_values(&wanted, |value| {
            loaded.push(value.ok());
            if loaded.len() == count { Err("enough") } else { Ok(()) }
        });
        assert_eq!(result, Err("enough"));
        assert!(loaded == expected[..count]);
    }
    assert_readable(&mut world, "after a load that stopped early");
}

#[test]
fn replacing_entry_has_new_location() {
    let mut world = World::opened(62);
    world.append_entries(1, 10, 3_000);
    world.settle();
    let replaced = world.engine().location(6).unwrap();
    world.append_after(5, 2, 3, 3_000);
    // The old entry is gone, and its replacement has no disk location while it is still queued.
    assert_eq!(world.engine().location(6), None);
    world.settle();
    assert_ne!(world.engine().location(6), Some(replaced));
    assert_eq!(world.engine().location(9), None);
    assert_eq!(assert_readable(&mut world, "after the replacement"), 8);
    world.open_and_check("reopen");
    assert_eq!(assert_readable(&mut world, "after a start"), 8);
}

/// Regression: an entry and its replacement were both queued. The old entry was written first, and
/// its location was reported for the replacement, so a committed entry was applied with the wrong
/// location.
#[test]
fn queued_replacement_never_has_location_of_replaced_entry() {
    for steps in 0..2 {
        let mut world = World::opened(71);
        world.append_after(0, 1, 60, 60_000);
        (0..steps).for_each(|_| world.turn().unwrap());
        world.append_after(20, 2, 1, 100);
        let write = world.oracle.next_write() - 1;
        let mut places = Vec::new();
        loop {
            let durable =
                |event: &Event| matches!(event, Event::Durable { write: w } if *w == write);
            let is_durable = world.events.iter().any(durable);
            places.extend(world.engine().location(21));
            assert_eq!(world.engine().location(22), None);
            if is_durable {
                break;
            }
            world.turn().unwrap();
        }
        places.dedup();
        assert_eq!(places.len(), 1, "{places:?}");
        world.settle();
        assert_eq!(assert_readable(&mut world, "after the replacement"), 21);
    }
}

#[test]
fn mismatched_request_fails_only_that_value() {
    let mut world = World::opened(63);
    world.append_entries(1, 30, 9_000);
    world.settle();
    for at in [0, 29] {
        let (right, value) = all_wanted(&mut world).swap_remove(at);
        let wrong = [
            ValueRequest { key: Bytes::from_static(b"another key here"), ..right.clone() },
            ValueRequest { value_bytes: right.value_bytes - 1, ..right.clone() },
            ValueRequest { checksum: right.checksum ^ 1, ..right.clone() },
            ValueRequest { location: right.location.plus(16), ..right.clone() },
            ValueRequest { location: Location::new(77, 4_096), ..right.clone() },
            ValueRequest { location: Location::new(0, (1 << 20) - 16), ..right.clone() },
        ];
        let results = world.read_values(wrong.into_iter().chain([right]).collect());
        let (last, wrong) = results.split_last().unwrap();
        assert_eq!(last.as_ref().unwrap(), &value);
        for result in wrong {
            assert!(matches!(result, Err(ReadError::ValueDamaged { .. })), "{result:?}");
        }
    }
}

/// Regression: a read allocated the requested length, up to 4 GiB, before validating it.
#[test]
fn value_past_slot_end_is_rejected_without_reading() {
    for tail_bytes_max in [0, 64 << 20] {
        let mut world = World::opened(71);
        world.options.tail_bytes_max = tail_bytes_max;
        world.open_and_check("with another tail");
        world.append_entries(1, 3, 5_000);
        world.settle();
        let (right, value) = all_wanted(&mut world).swap_remove(1);
        let slot = right.location.slot();
        let wrong = [
            ValueRequest { value_bytes: u32::MAX, ..right.clone() },
            ValueRequest { location: Location::new(slot, (1 << 20) - 16), ..right.clone() },
            ValueRequest { location: Location::new(slot, (1 << 30) - 16), ..right.clone() },
        ];
        let read_before = world.disk.counters().bytes_read;
        let results = world.read_values(wrong.to_vec());
        for result in results {
            let refused =
                matches!(result, Err(ReadError::ValueDamaged { check: Check::Range, .. }));
            assert!(refused, "{result:?}");
        }
        assert_eq!(world.disk.counters().bytes_read, read_before);
        assert_eq!(world.read_values(vec![right]).remove(0).unwrap(), value);
    }
}

/// Regression: the open panicked when a checkpoint referenced values in a log file (slot) that did
/// not exist.
#[test]
fn missing_slot_referenced_by_checkpoint_fails_open_without_deleting() {
    let mut world = World::opened(72);
    world.append_entries(1, 3, 5_000);
    world.settle();
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    // Pick the highest-numbered log file (slot), which holds no entry. Deleting that file leaves no
    // gap in the numbering.
    let last = u32::try_from(world.engine().status().slots).unwrap() - 1;
    world.slots = vec![0, last];
    world.checkpoint_here();
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    world.engine = None;
    world.disk.remove_file(&slot_path(last));
    let files = world.disk.files();
    let error = world.try_open().err().unwrap();
    assert!(matches!(error, OpenError::SlotMissing { slot, .. } if slot == last), "{error}");
    assert_eq!(world.disk.files(), files);
}

#[test]
fn failed_value_read_can_be_retried() {
    let mut world = World::opened(64);
    world.append_entries(1, 40, 9_000);
    world.settle();
    let (wanted, value) = all_wanted(&mut world).swap_remove(0);
    world.disk.fail_next(OpKind::Read, ErrorKind::Other);
    let refused = world.read_values(vec![wanted.clone()]).remove(0);
    assert!(matches!(refused, Err(ReadError::Io { .. })), "{refused:?}");
    assert_eq!(world.read_values(vec![wanted]).remove(0).unwrap(), value);
    world.append_entries(1, 1, 100);
    world.settle();
}

#[test]
fn value_is_cached_until_its_slot_is_reused() {
    let mut world = World::opened(68);
    world.append_entries(1, 40, 2_000);
    world.settle();
    let (wanted, value) = all_wanted(&mut world).swap_remove(0);
    let (_, last) = fill_slot(&mut world, 0);
    assert!(last.len() > 2_000, "the first value's frame was evicted");
    for disk_reads in [1, 0, 0] {
        let before = world.engine().status().values_read;
        assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), value);
        assert_eq!(world.engine().status().values_read - before, disk_reads);
        assert_eq!(world.engine().reader().recent(&wanted).as_ref(), Some(&value));
    }
    assert!(world.engine().status().cached_bytes > 2_000);
    churn(&mut world);
    assert_eq!(world.engine().reader().recent(&wanted), None);
    assert!(world.read_values(vec![wanted]).remove(0).is_err());
}

#[test]
fn slot_is_retained_while_a_checkpoint_references_it() {
    let mut world = World::opened(65);
    let (wanted, value) = fill_slot(&mut world, 0);
    world.slots = vec![0];
    world.checkpoint_here();
    churn(&mut world);
    assert!(world.engine().status().slots_held > 0);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), value);
    world.disk.crash();
    world.open_and_check("reopen");
    assert!(world.engine().status().slots_held > 0);
    churn(&mut world);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), value);
    // Simulate overwriting the value: later checkpoints do not reference its slot.
    world.slots.clear();
    world.append_entries(1, 1, 100);
    world.checkpoint_here();
    assert!(
        world.engine().status().slots_held > 0,
        "the older checkpoint still references the slot"
    );
    churn(&mut world);
    assert_eq!(world.engine().status().slots_held, 0);
    let result = world.read_values(vec![wanted]).remove(0);
    assert!(matches!(result, Err(ReadError::ValueDamaged { .. })), "{result:?}");
}

#[test]
fn pin_prevents_slot_reuse() {
    let mut world = World::opened(66);
    let (wanted, value) = fill_slot(&mut world, 0);
    let pin = world.engine().reader().pin();
    two_checkpoints(&mut world);
    churn(&mut world);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), value);
    drop(pin);
    churn(&mut world);
    assert!(world.read_values(vec![wanted]).remove(0).is_err());
}

/// A key and a value for `append_values`.
fn pair() -> Bytes {
    let mut pair = vec![b'k'; KEY_BYTES];
    pair.extend_from_slice(&[7; 5_000]);
    Bytes::from(pair)
}

fn batch_of(pair: &Bytes) -> ValueBatch {
    let (key, value) = pair.split_at(KEY_BYTES);
    let mut batch = ValueBatch::default();
    batch.push(key, value, crc32fast::hash(value));
    batch
}

/// A batch with one 200 kB filler value that no test reads back.
fn large_batch() -> ValueBatch {
    let mut batch = ValueBatch::default();
    batch.push(b"nobody's", &vec![9; 200_000], 0);
    batch
}

/// Writes filler values outside the Raft log, enough to fill the current log file of values and
/// open a new one.
fn fill_segment_of_values(world: &mut World) {
    for _ in 0..6 {
        world.place_values(large_batch());
    }
}

fn place_values(world: &mut World, pair: &Bytes) -> ValueRequest {
    let location = world.place_values(batch_of(pair));
    wanted_of(location.plus(16), pair)
}

#[test]
fn value_locations_are_reported_only_when_durable() {
    let mut world = World::opened(73);
    world.append_entries(1, 1, 100);
    world.settle();
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    for _ in 0..3 {
        let location = place_values(&mut world, &pair()).location;
        let file = world.disk.read_durable(&format!("seg/{:08x}.seg", location.slot())).unwrap();
        let start = usize::try_from(location.offset()).unwrap();
        assert_eq!(file[start..start + pair().len()], pair());
    }
}

#[test]
fn installed_checkpoint_retains_its_value_slots() {
    let mut world = World::opened(67);
    world.append_entries(1, 5, 100);
    world.settle();
    let wanted = place_values(&mut world, &pair());
    let at = Position { index: 100, term: 2 };
    world.slots = vec![wanted.location.slot()];
    world.install(at, 500);
    world.settle();
    churn(&mut world);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), pair().slice(16..));
    world.disk.crash();
    world.open_and_check("reopen");
    assert_eq!(world.read_values(vec![wanted]).remove(0).unwrap(), pair().slice(16..));
}

/// A resumed download relies on the values of every stored part, although no checkpoint references
/// their slots.
#[test]
fn partial_snapshot_retains_its_value_slots_until_dropped() {
    for restarts in 0..3 {
        let mut world = World::opened(77);
        two_checkpoints(&mut world);
        let mut wanted = Vec::new();
        // Store two parts, each with two slots of its own.
        for _ in 0..2 {
            for _ in 0..2 {
                let value = place_values(&mut world, &pair());
                world.slots.push(value.location.slot());
                wanted.push(value);
                fill_segment_of_values(&mut world);
            }
            world.slots.sort_unstable();
            let at = Position { index: 1_000, term: 2 };
            world.checkpoint(at, CheckpointOrigin::Part, 100).unwrap();
            world.slots.clear();
        }
        for _ in 0..restarts {
            world.disk.crash_drop_all();
            world.open_and_check("during the download");
        }
        world.engine().drop_snapshot_values();
        two_checkpoints(&mut world);
        // Overwrite every free slot.
        for _ in 0..world.engine().status().slots {
            fill_segment_of_values(&mut world);
        }
        for result in world.read_values(wanted) {
            assert_eq!(result.unwrap(), pair().slice(KEY_BYTES..), "{restarts} restarts");
        }
        world.engine().drop_snapshot_values();
        world.turn_until("only the parts' slots", |world| world.engine().status().slots_held == 4);
        world.engine().drop_parts();
        world.turn_until("free slots", |world| world.engine().status().slots_held == 0);
    }
}

#[test]
fn snapshot_values_are_retained_for_two_more_checkpoints() {
    let mut world = World::opened(68);
    world.append_entries(1, 5, 100);
    world.settle();
    let wanted = place_values(&mut world, &pair());
    churn(&mut world);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), pair().slice(16..));
    fill_segment_of_values(&mut world);
    churn(&mut world);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), pair().slice(16..));
    // Make the next checkpoint, an installed snapshot, reference none of the snapshot values
    // written above. Its state is captured before those values are committed, so freeing them still
    // takes two more checkpoints.
    world.slots.clear();
    let last = world.engine().status().last;
    world.install(Position { index: last.index + 100, ..last }, 500);
    let slots = world.engine().status().slots_values;
    world.append_entries(1, 1, 100);
    world.settle();
    assert_eq!(world.engine().status().slots_values, slots);
    two_checkpoints(&mut world);
    assert!(world.engine().status().slots_values < slots);
    churn(&mut world);
    assert!(world.read_values(vec![wanted]).remove(0).is_err());
}

/// A newer local checkpoint supersedes a snapshot install. A power loss could restore the
/// snapshot's file while it is being deleted, so the snapshot's values must be retained.
#[test]
fn superseded_install_does_not_free_values_immediately() {
    let mut world = World::opened(76);
    world.append_entries(1, 20, 100);
    world.settle();
    let wanted = place_values(&mut world, &pair());
    world.slots = vec![wanted.location.slot()];
    let at = Position { index: 10, term: 1 };
    world.checkpoint_begin(at, INSTALLED).unwrap();
    world.slots.clear();
    world.checkpoint_here();
    let mut pushed = 0;
    while !world.checkpoint_push(at, INSTALLED, &mut pushed, 500) {
        world.turn().unwrap();
    }
    world.turn_until("the checkpoint's outcome", |world| {
        let is_match = |event: &Event| {
            let Event::CheckpointFailed { error, .. } = event else { return false };
            matches!(error, CheckpointError::NotNewer { .. })
        };
        world.events.iter().any(is_match)
    });
    world.events.clear();
    world.engine().drop_snapshot_values();
    world.settle();
    world.turn().unwrap();
    assert_eq!(world.engine().status().slots_values, 1);
    churn(&mut world);
    assert_eq!(world.engine().status().slots_values, 0);
}

/// Regression: a snapshot install was aborted while its last values were still queued. The log file
/// (slot) for those values, and all later files, were then retained until a restart.
#[test]
fn values_dropped_while_queued_retain_no_slot() {
    let mut world = World::opened(70);
    world.append_entries(1, 5, 100);
    world.settle();
    world.engine().append_values(batch_of(&pair()));
    world.engine().drop_snapshot_values();
    world.settle();
    churn(&mut world);
    let slots = world.engine().status().slots;
    for _ in 0..4 {
        churn(&mut world);
    }
    assert_eq!(world.engine().status().slots, slots);
}

/// Regression: the values of an aborted snapshot transfer were retained for two checkpoints. A node
/// that needs a snapshot may be unable to take checkpoints, so every failed transfer leaked log
/// files.
#[test]
fn dropped_values_free_their_slots_immediately() {
    let mut world = World::opened(74);
    world.append_entries(1, 5, 100);
    world.settle();
    for _ in 0..6 {
        let before = world.engine().status();
        place_values(&mut world, &pair());
        fill_segment_of_values(&mut world);
        assert_eq!(world.engine().status().slots_values, 2);
        world.engine().drop_snapshot_values();
        world.turn().unwrap();
        let after = world.engine().status();
        assert_eq!((after.slots_values, after.slots_held), (0, before.slots_held));
        assert!(after.slots <= 4, "{after:?}");
    }
}

#[test]
fn slot_with_write_in_flight_is_not_freed() {
    let mut world = World::opened(75);
    world.append_entries(1, 1, 100);
    world.settle();
    world.turn_until("slots", |world| {
        world.engine().status().slots_ready > 0 && world.disk.in_flight() == 0
    });
    let free = world.engine().status().slots_ready;
    world.engine().append_values(large_batch());
    world.turn_now().unwrap();
    world.engine().drop_snapshot_values();
    world.turn_now().unwrap();
    assert!(world.engine().status().slots_ready < free, "a write to the slot is in flight");
    world.turn_until("free again", |world| world.engine().status().slots_ready >= free);
}

#[test]
fn crash_during_install_leaves_readable_values() {
    let mut operations = 0;
    let mut installed = 0;
    loop {
        operations += 1;
        let mut world = World::opened(69);
        world.append_entries(1, 20, 3_000);
        world.settle();
        let mut place = None;
        let at = Position { index: 100, term: 2 };
        let ended = world.with_power_for(operations, |world| {
            let wanted = place_values(world, &pair());
            world.settle();
            world.slots = vec![wanted.location.slot()];
            place = Some(wanted);
            world.install(at, 500);
            world.settle();
        });
        world.disk.crash();
        let recovered = world.open_and_check(&format!("power for {operations} operations"));
        if recovered.checkpoint.is_some_and(|info| info.at == at) {
            installed += 1;
            let value = world.read_values(vec![place.unwrap()]).remove(0);
            assert_eq!(value.unwrap(), pair().slice(16..), "{operations}");
        } else {
            assert_eq!(assert_readable(&mut world, "the old log"), 20, "{operations}");
        }
        if ended {
            break;
        }
    }
    assert!(installed > 1 && operations > installed + 5, "{installed} of {operations}");
}

/// Aborts a snapshot install after `turns` event-loop iterations, then writes and drops enough
/// snapshot values to reuse several log files.
fn abort_and_reuse_slots(world: &mut World, at: Position, turns: usize) {
    assert!(world.checkpoint_begin(at, INSTALLED).is_ok());
    let mut pushed = 0;
    while !world.checkpoint_push(at, INSTALLED, &mut pushed, 500) {
        world.turn().unwrap();
    }
    (0..turns).for_each(|_| world.turn().unwrap());
    world.engine().checkpoint_abort(INSTALLED);
    world.engine().drop_snapshot_values();
    for _ in 0..30 {
        world.engine().append_values(large_batch());
        (0..6).for_each(|_| world.turn().unwrap());
        world.engine().drop_snapshot_values();
    }
}

/// Regression: the values of an aborted snapshot install were freed while its checkpoint file was
/// still being deleted. A power loss restored the file without its values.
#[test]
fn aborted_install_restored_by_power_loss_keeps_its_values() {
    let mut brought_back = 0;
    for (turns, operations) in
        (8..24).flat_map(|turns| (1..120).step_by(3).map(move |n| (turns, n)))
    {
        let mut world = World::opened(72);
        let wanted = place_values(&mut world, &pair());
        world.settle();
        // Fill the log file that holds the value, so that the file receives no more writes and can
        // be reused.
        fill_segment_of_values(&mut world);
        world.slots = vec![wanted.location.slot()];
        let at = Position { index: 100, term: 2 };
        world.with_power_for(operations, |world| abort_and_reuse_slots(world, at, turns));
        world.disk.crash_drop_all();
        let recovered = world.open_and_check(&format!("{turns} turns, {operations} operations"));
        if recovered.checkpoint.is_some_and(|info| info.at == at) {
            brought_back += 1;
            let value = world.read_values(vec![wanted]).remove(0);
            assert_eq!(
                value.unwrap(),
                pair().slice(16..),
                "{turns} turns, {operations} operations"
            );
        }
    }
    assert!(brought_back > 0);
}
