//! Tests devices that silently lose or misdirect writes and reads, or fail a sync and keep
//! arbitrary pages. Also tests reused log files whose new data resembles the old.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use bytes::Bytes;
use engine::disk::simulated::{OpKind, SimFaults};
use engine::format::slot_path;
use engine::fuzzing::{Content, World, small_options};
use engine::{
    CheckpointInfo, CheckpointOrigin, Entry, Location, OnDamage, OpenError, ReadError, Recovered,
    ValueRequest,
};

const KEY: &[u8] = b"the key of all..";
const VALUE_BYTES: usize = 3_000;

fn small_slots(seed: u64) -> World {
    let mut world = World::new(seed, small_options(), SimFaults::none());
    world.options.slot_bytes = 64 << 10;
    world.options.tail_bytes_max = 0;
    world.options.cache_bytes_max = 0;
    world.open_and_check("first open");
    world
}

/// A fixed-length value that is unique for each `number`.
fn value(number: u64) -> Bytes {
    number.to_le_bytes().repeat(VALUE_BYTES / 8).into()
}

/// Appends an entry that holds `KEY` followed by `value`, waits until it is durable, and returns
/// the key's location on disk.
fn put(world: &mut World, value: &Bytes) -> Location {
    let index = world.engine().status().last.index + 1;
    let payload = [KEY, value].concat().into();
    world.append(None, None, vec![Entry { index, term: 1, kind: 1, payload }]);
    world.settle();
    world.engine().location(index).unwrap()
}

fn wanted(location: Location, value: &Bytes) -> ValueRequest {
    let checksum = crc32fast::hash(value);
    ValueRequest {
        location,
        key: KEY.into(),
        value_bytes: VALUE_BYTES.try_into().unwrap(),
        checksum,
    }
}

/// After a log file is reused, a stale value location can point to another value with the same key
/// and length. A read must not return that other value.
#[test]
fn stale_location_never_returns_another_value() {
    let mut world = small_slots(91);
    let mut known = Vec::new();
    let (mut gone, mut at_same_place) = (0, 0);
    for number in 0..120 {
        let value = value(number);
        let location = put(&mut world, &value);
        at_same_place += usize::from(known.iter().any(|(old, _)| *old == location));
        known.push((location, value));
        if number % 8 == 7 {
            world.checkpoint_here();
        }
    }
    let all = known.iter().map(|(location, value)| wanted(*location, value)).collect();
    for (result, (location, value)) in world.read_values(all).into_iter().zip(&known) {
        match result {
            Ok(found) => assert!(found == *value, "{location} returns a different value"),
            Err(ReadError::ValueDamaged { .. }) => gone += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(at_same_place > 20, "{at_same_place} values reuse a location");
    assert!(gone >= at_same_place, "{gone} of {at_same_place}");
}

/// The device reverts a log file (slot) to older content, possibly from an earlier use of the file.
/// The open fails because a later segment refers to the missing data. The newest segment is
/// excluded: nothing refers to it, so its loss is undetectable.
#[test]
fn slot_reverted_to_older_content_fails_open() {
    let mut world = small_slots(92);
    let mut versions = Vec::new();
    let mut newest = String::new();
    for number in 0..60 {
        let place = put(&mut world, &value(number));
        newest = format!("seg/{:08x}.seg", place.slot());
        if number % 8 == 7 {
            world.checkpoint_here();
        }
        let files = world.disk.files().into_iter().filter(|path| path.starts_with("seg/"));
        let files = files.map(|path| (world.disk.read_file(&path).unwrap(), path));
        versions.push(files.collect::<Vec<_>>());
    }
    world.settle();
    world.disk.kill();
    let (image, intact) = (world.disk.snapshot(), world.oracle.certain());
    let (mut refused, mut harmless) = (0, 0);
    for old in versions.iter().flatten() {
        let (bytes, path) = old;
        world.disk.restore(&image);
        if *path == newest || world.disk.read_file(path).as_ref() == Some(bytes) {
            continue;
        }
        world.disk.write_file(path, bytes);
        match world.try_open() {
            Ok(recovered) => {
                harmless += 1;
                assert_eq!(recovered.last, intact.last(), "{path}");
                let found = world.read_content(&recovered);
                assert!(found.entries.values().all(|entry| intact.entries[&entry.index] == *entry));
            }
            Err(
                OpenError::Damaged { .. }
                | OpenError::SegmentMissing { .. }
                | OpenError::SegmentTwice { .. },
            ) => refused += 1,
            Err(other) => panic!("{path}: {other}"),
        }
    }
    assert!(refused > 50, "{refused} rejected, {harmless} harmless");
}

#[test]
fn lost_or_misdirected_write_is_always_detected() {
    let mut found = 0;
    for seed in 0..60 {
        let mut world = small_slots(9_300 + seed);
        for number in 0..=seed % 14 {
            put(&mut world, &value(number));
        }
        if seed % 2 == 0 {
            world.disk.lose_next_write();
        } else {
            world.disk.misdirect_next_write();
        }
        // Each write is durable before the next starts, so the second write proves that the lost
        // first write was durable.
        put(&mut world, &value(1_000));
        put(&mut world, &value(1_001));
        let intact = world.oracle.certain();
        match world.try_open() {
            // The open may succeed if the fault hit the preallocation of a log file instead of a
            // write of entries.
            Ok(recovered) => {
                let content = world.read_content(&recovered);
                assert!(content.entries == intact.entries, "seed {seed}");
            }
            Err(OpenError::Io { what, .. }) => panic!("seed {seed}: {what}"),
            Err(_) => found += 1,
        }
    }
    assert!(found > 40, "{found} were rejected");
}

/// The recovered state: the whole log, read back, and the checkpoint.
fn found(world: &mut World, recovered: &Recovered) -> (Content, Option<CheckpointInfo>) {
    (world.read_content(recovered), recovered.checkpoint)
}

/// During an open, one read returns misdirected or bit-flipped data without an error. The disk is
/// intact, so nothing may be truncated. Only a second read distinguishes such a fault from a torn
/// tail.
#[test]
fn one_bad_read_during_open_loses_nothing() {
    let (mut same, mut refused) = (0, 0);
    for seed in 0..24 {
        let mut world = small_slots(9_800 + seed);
        // Disable NOTE frames, which record that earlier writes are durable. Nothing then proves
        // that the newest write was durable. That write may be the only one in its segment.
        world.options.note_after_us = 1 << 50;
        world.open_and_check("without notes");
        for number in 0..seed % 12 {
            put_durable(&mut world, &value(number));
            if number % 5 == 4 {
                world.checkpoint_here();
            }
        }
        if seed % 3 == 0 {
            world.open_and_check("the next frame opens a segment");
        }
        put_durable(&mut world, &value(1_000));
        world.disk.kill();
        let image = world.disk.snapshot();
        let before = world.disk.counters().reads;
        let recovered = world.try_open().unwrap();
        let reads = world.disk.counters().reads - before;
        world.check(&recovered, "sound");
        let intact = found(&mut world, &recovered);
        for draw in 0..8 * reads {
            world.disk.restore(&image);
            world.disk.reseed(draw);
            if draw % 8 == 0 {
                world.disk.flip_read_after(draw / 8);
            } else {
                world.disk.misdirect_read_after(draw / 8);
            }
            match world.try_open() {
                Ok(recovered) => {
                    assert!(recovered.report.quarantined.is_empty());
                    assert_eq!(recovered.report.torn, None, "seed {seed}, draw {draw}");
                    assert!(found(&mut world, &recovered) == intact, "seed {seed}, draw {draw}");
                    same += 1;
                }
                Err(_) => refused += 1,
            }
        }
    }
    assert!(same > 1_000 && refused < same, "{same} are identical, {refused} were rejected");
}

/// Regression: recovery correctly rejected a directory with a corrupt segment header. On a later
/// start, recovery searched that segment's file for proof of durable writes. One of those reads was
/// misdirected, and the log opened without the segment.
#[test]
fn one_bad_read_does_not_hide_segment_with_corrupt_header() {
    let mut world = small_slots(9_900);
    for number in 0..3 {
        put(&mut world, &value(number));
    }
    world.disk.kill();
    (0..8).for_each(|bit| world.disk.flip_bit("seg/00000000.seg", bit));
    let image = world.disk.snapshot();
    let before = world.disk.counters().reads;
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
    let reads = world.disk.counters().reads - before;
    for draw in 0..8 * reads {
        world.disk.restore(&image);
        world.disk.reseed(draw);
        if draw % 8 == 0 {
            world.disk.flip_read_after(draw / 8);
        } else {
            world.disk.misdirect_read_after(draw / 8);
        }
        let opened = world.try_open();
        assert!(opened.is_err(), "draw {draw}: {opened:?}");
        world.disk.clear_pending_faults();
    }
}

/// Regression: the device lost the first write to a reused log file, so the file still began with
/// its old segment. Recovery normally detected the loss. But if the older checkpoint was also
/// corrupt, the log start moved back into the old segment. The log then silently ended before the
/// lost segment.
#[test]
fn lost_first_write_is_detected_despite_other_corruption() {
    let mut world = small_slots(9_901);
    world.options.on_damage = OnDamage::HandUp;
    let (mut slots, mut noticed) = (BTreeMap::new(), 0);
    for number in 1..300 {
        match number % 10 {
            0..=3 => drop(world.open_and_check("a start")),
            5 | 8 => drop(world.checkpoint_here()),
            _ => drop(put(&mut world, &value(number))),
        }
        world.settle();
        for slot in 0..world.engine().status().slots {
            let path = slot_path(slot.try_into().unwrap());
            let first_write = world.disk.read_file(&path).unwrap()[..FIRST_WRITE_BYTES].to_vec();
            let Some(old) = slots.insert(slot, first_write.clone()) else { continue };
            if old != first_write && number > 100 {
                noticed += open_without_first_write(&mut world, &path, &old);
            }
        }
    }
    assert!(noticed > 100, "{noticed}");
}

/// Size of a segment's first write: its header and a frame with one value.
const FIRST_WRITE_BYTES: usize = 2 * 4096;

/// Appends three values and reverts the first write of the log file at `path` to `old`. Then opens
/// the directory with each other file corrupted in turn, and returns how many opens failed.
fn open_without_first_write(world: &mut World, path: &str, old: &[u8]) -> u64 {
    for number in 0..3 {
        put(world, &value(number));
    }
    let (image, last) = (world.disk.snapshot(), world.engine().status().last);
    let undone = [old, &world.disk.read_file(path).unwrap()[FIRST_WRITE_BYTES..]].concat();
    let others = world.disk.files().into_iter().filter(|other| other != path && other != "META");
    let mut noticed = 0;
    for corrupt_path in others.map(Some).chain([None]) {
        world.disk.restore(&image);
        world.disk.write_file(path, &undone);
        if let Some(corrupt_path) = &corrupt_path {
            (0..8).for_each(|bit| world.disk.flip_bit(corrupt_path, bit));
        }
        let opened = world.try_open();
        let is_whole = opened.as_ref().is_ok_and(|recovered| recovered.last == last);
        assert!(
            is_whole || opened.is_err(),
            "{path}, {corrupt_path:?}: {last:?} became {opened:?}"
        );
        noticed += u64::from(opened.is_err());
    }
    world.disk.restore(&image);
    world.open_and_check("nothing was lost");
    noticed
}

/// Writes a value and returns as soon as it is durable. No later log write has recorded that
/// durability yet.
fn put_durable(world: &mut World, value: &Bytes) {
    let index = world.engine().status().last.index + 1;
    let payload = [KEY, value].concat().into();
    world.append(None, None, vec![Entry { index, term: 1, kind: 1, payload }]);
    world.turn_until("durable", |world| world.oracle.is_settled());
}

/// After a failed sync, each page may be durable or lost, and reads may return old or new data. In
/// every case the engine halts and acknowledges nothing more, and the next open finds all
/// acknowledged writes.
#[test]
fn failed_sync_halts_engine_and_loses_nothing() {
    let mut halted = 0;
    for seed in 0..200 {
        let mut world = small_slots(9_500 + seed);
        for number in 0..6 {
            put(&mut world, &value(number));
        }
        world.disk.fail_after(OpKind::Sync, seed % 4, ErrorKind::Other);
        let at = world.oracle.certain().last();
        let origin = CheckpointOrigin::Local;
        let (mut pushed, mut is_complete) = (0, world.checkpoint_begin(at, origin).is_err());
        for number in 0..40 {
            is_complete = is_complete || world.checkpoint_push(at, origin, &mut pushed, 9_000);
            if number % 4 == 0 {
                world.append_entries(1, 1, 9_000);
            }
            if world.turn().is_err() {
                halted += 1;
                assert!(world.turn_now().is_err());
                break;
            }
        }
        let known = world.oracle.certain();
        world.disk.crash();
        // If the injected fault has not fired yet, the first open hits it.
        let recovered = world.try_open().or_else(|_| world.try_open()).unwrap();
        world.check(&recovered, "after a failed sync and a power cut");
        assert!(recovered.last >= known.last());
    }
    assert!(halted > 100, "{halted}");
}
