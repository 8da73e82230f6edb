//! Tests the segment cache: which values are served from memory, and how much memory that takes.

use std::io::ErrorKind;

use bytes::Bytes;
use engine::disk::simulated::{OpKind, SimFaults};
use engine::fuzzing::{World, small_options};
use engine::{CachePolicy, Event, Options, ValueBatch, ValueRequest, crc};

use crate::values::all_wanted;

const SLOT_BYTES: u64 = 1 << 20;
const PLENTY: u64 = 1 << 30;

type Values = Vec<(ValueRequest, Bytes)>;

fn opened(tail_bytes_max: usize) -> World {
    let options = Options {
        tail_bytes_max,
        cache_bytes_max: 1 << 30,
        caches_segments: true,
        ..small_options()
    };
    let mut world = World::new(1, options, SimFaults::none());
    world.open_and_check("first open");
    world
}

fn segment_bytes(world: &mut World) -> u64 {
    world.engine().status().segment_cache_bytes
}

/// Writes values into five log files. No other cache retains them.
fn written() -> (World, Values) {
    written_with_tail(0)
}

fn written_with_tail(tail_bytes_max: usize) -> (World, Values) {
    let mut world = opened(tail_bytes_max);
    world.append_entries(1, 450, 10_000);
    world.settle();
    let values = all_wanted(&mut world);
    (world, values)
}

/// Resizes the caches, with `live` as the live values, and waits for the background reads.
fn resize(world: &mut World, bytes_max: u64, live: &[(ValueRequest, Bytes)]) {
    let live_bytes = |slot| {
        let in_slot = live.iter().filter(|(wanted, _)| wanted.location.slot() == slot);
        in_slot.map(|(wanted, _)| u64::from(wanted.value_bytes)).sum()
    };
    world.engine().resize_caches(bytes_max, &live_bytes);
    (0..200).for_each(|_| world.turn().unwrap());
}

fn cached_count(world: &mut World, values: &[(ValueRequest, Bytes)]) -> usize {
    let reader = world.engine().reader();
    let is_cached = |(wanted, value): &&(ValueRequest, Bytes)| {
        let found = reader.recent(wanted);
        assert!(found.as_ref().is_none_or(|found| found == value));
        assert_eq!(reader.has(wanted), found.is_some());
        found.is_some()
    };
    values.iter().filter(is_cached).count()
}

#[test]
fn written_values_stay_in_memory() {
    let (mut world, values) = written();
    resize(&mut world, PLENTY, &values);
    assert_eq!(cached_count(&mut world, &values), values.len());
}

#[test]
fn tail_is_read_from_the_segment_cache_and_needs_no_second_copy() {
    let (mut world, _) = written_with_tail(64 << 20);
    assert_eq!(world.engine().status().tail_bytes, 0);
    let content = world.oracle.certain();
    world.disk.fail_next(OpKind::Read, ErrorKind::Other);
    let entries = world.read(1, content.last().index, usize::MAX).unwrap();
    assert!(entries.iter().eq(content.entries.values()));
}

#[test]
fn tail_stays_without_live_values_unless_memory_is_short() {
    let (mut world, values) = written_with_tail(1_500_000);
    let (old, tail) = (&values[..100], &values[values.len() - 140..]);
    resize(&mut world, PLENTY, &[]);
    assert_eq!((cached_count(&mut world, old), cached_count(&mut world, tail)), (0, tail.len()));
    resize(&mut world, 0, &[]);
    assert_eq!(cached_count(&mut world, tail), 0);
}

#[test]
fn write_in_flight_outlives_the_eviction_of_its_segment() {
    let (mut world, _) = written();
    world.append_entries(1, 1, 10_000);
    world.engine().turn(0, &mut Vec::new()).unwrap();
    let slot = world.engine().location(451).unwrap().slot();
    world.engine().evict_segment(slot);
    world.engine().resize_caches(0, &|_| 0);
    assert_eq!(world.engine().in_flight(), 1);
    assert_eq!(world.read(451, 451, usize::MAX).unwrap()[0].payload.len(), 10_000);
    world.settle();
    assert_eq!(world.open_and_check("restart").last.index, 451);
}

#[test]
fn batch_reader_keeps_evicted_values() {
    let (mut world, values) = written();
    let reader = world.engine().reader().for_batch();
    resize(&mut world, 0, &values);
    assert_eq!(cached_count(&mut world, &values), 0);
    assert!(values.iter().all(|(wanted, _)| reader.has(wanted)));
}

#[test]
fn restarted_engine_loads_its_values_and_caches_new_ones() {
    let (mut world, values) = written();
    world.open_and_check("restart");
    assert!(cached_count(&mut world, &values) < values.len() / 2);
    world.append_entries(1, 3, 10_000);
    world.settle();
    let values = all_wanted(&mut world);
    resize(&mut world, PLENTY, &values);
    assert_eq!(cached_count(&mut world, &values), values.len());
    assert_eq!(world.engine().status().values_read, 0);
}

#[test]
fn sparsest_segment_is_evicted_first_and_loaded_again() {
    let (mut world, mut live) = written();
    let is_sparse = |(wanted, _): &(ValueRequest, Bytes)| wanted.location.slot() == 1;
    let sparse: Values = live.extract_if(.., |value| is_sparse(value)).take(80).collect();
    let full = world.engine().status().segment_cache_bytes;
    resize(&mut world, full - 1, &live);
    assert_eq!(cached_count(&mut world, &sparse), 0);
    live.iter().filter(|value| !is_sparse(value)).for_each(|(wanted, _)| {
        assert!(world.engine().reader().has(wanted));
    });
    resize(&mut world, PLENTY, &live);
    assert_eq!(cached_count(&mut world, &live), live.len());
}

#[test]
fn completion_of_a_load_starts_the_next_in_a_foreground_turn() {
    let (mut world, mut values) = written();
    // The open segment cannot be loaded.
    let open = values[values.len() - 1].0.location.slot();
    values.retain(|(wanted, _)| wanted.location.slot() != open);
    resize(&mut world, 0, &values);
    assert_eq!(cached_count(&mut world, &values), 0);
    world.engine().resize_caches(PLENTY, &|_| SLOT_BYTES);
    world.turn_now().unwrap();
    while let Some(due_us) = world.disk.next_due() {
        world.disk.advance(due_us);
        world.engine().turn_foreground(due_us, &mut Vec::new()).unwrap();
    }
    assert_eq!(cached_count(&mut world, &values), values.len());
}

#[test]
fn cache_shrinks_and_grows_with_the_store() {
    let (mut world, values) = written();
    let full = segment_bytes(&mut world);
    let few: Values = values.iter().step_by(100).cloned().collect();
    resize(&mut world, PLENTY, &few);
    // The open segment stays, and so does the memory for the next one.
    assert!(segment_bytes(&mut world) <= full - 3 * (SLOT_BYTES - 100_000));
    resize(&mut world, PLENTY, &values);
    assert_eq!(cached_count(&mut world, &values), values.len());
    assert_eq!(segment_bytes(&mut world), full);
    resize(&mut world, 0, &values);
    assert_eq!(segment_bytes(&mut world), 0);
}

/// Regression: beside a large store, one live value kept a whole segment in memory.
#[test]
fn nearly_dead_segment_leaves_although_the_cache_has_room() {
    let (mut world, mut live) = written();
    let dead: Values = live.extract_if(.., |it| it.0.location.slot() == 1).collect();
    live.push(dead[0].clone());
    resize(&mut world, PLENTY, &live);
    assert_eq!(cached_count(&mut world, &dead), 0);
    assert_eq!(cached_count(&mut world, &live), live.len() - 1);
}

/// Writes about eight segments, of which only the newest `live_count` values are live. Returns the
/// size of the cache at each step of the last two segments.
fn overwrite(bytes_max: u64, live_count: usize) -> Vec<u64> {
    let (mut world, mut sizes) = (opened(0), Vec::new());
    for _ in 0..80 {
        world.append_entries(1, 10, 10_000);
        world.settle();
        sizes.push(segment_bytes(&mut world));
        let values = all_wanted(&mut world);
        let live = &values[values.len().saturating_sub(live_count)..];
        // Slow writers reuse memory too: several plans pass between two writes.
        (0..5).for_each(|_| resize(&mut world, bytes_max, live));
        sizes.push(segment_bytes(&mut world));
    }
    sizes.split_off(120)
}

/// Regression: a segment was loaded into the space that the tail needed after the next roll, and so
/// was evicted and read again for every log file.
#[test]
fn segment_is_not_loaded_into_the_space_of_the_next_tail() {
    let (mut world, values) = written_with_tail(512 << 10);
    let live = &values[..34];
    let is_cached = |_| {
        world.append_entries(1, 10, 10_000);
        world.settle();
        resize(&mut world, PLENTY, live);
        cached_count(&mut world, live) > 0
    };
    let steps: Vec<bool> = (0..30).map(is_cached).collect();
    assert!(!steps.windows(2).any(|pair| pair == [false, true]), "{steps:?}");
}

/// Regression: the memory of an evicted segment was unmapped before the next segment began.
#[test]
fn overwrites_reuse_the_memory_of_evicted_segments() {
    let tight = 7 * SLOT_BYTES / 2;
    for (bytes_max, live_count, slots) in [(PLENTY, 40, 2), (tight, usize::MAX, 3)] {
        // Memory that is unmapped and mapped again would show as a dip.
        let expected = slots * (SLOT_BYTES - 100_000)..=slots * SLOT_BYTES;
        let sizes = overwrite(bytes_max, live_count);
        assert!(sizes.iter().all(|bytes| expected.contains(bytes)), "{sizes:?}");
    }
}

#[test]
fn history_takes_no_memory() {
    let (mut world, mut batch) = (opened(0), ValueBatch::default());
    let before = segment_bytes(&mut world);
    batch.push(b"run", &[7; 10_000], crc(&[7; 10_000]));
    world.engine().append_history_values(batch);
    world.turn_until("history", |world| {
        world.events.iter().any(|event| matches!(event, Event::ValuesPlaced { .. }))
    });
    assert_eq!(segment_bytes(&mut world), before);
}

#[test]
fn failed_load_leaves_values_readable() {
    let (mut world, values) = written();
    resize(&mut world, 0, &values);
    world.disk.fail_next(OpKind::Read, ErrorKind::Other);
    resize(&mut world, PLENTY, &values);
    assert!((1..values.len()).contains(&cached_count(&mut world, &values)));
    let (wanted, expected): (Vec<_>, Vec<_>) = values.into_iter().unzip();
    let read: Vec<Bytes> = world.read_values(wanted).into_iter().map(Result::unwrap).collect();
    assert_eq!(read, expected);
}

#[test]
fn reused_slot_does_not_serve_its_previous_values() {
    let (mut world, values) = written();
    let first = &values[..1];
    for _ in 0..20 {
        world.append_entries(1, 4, 200_000);
        world.checkpoint_here();
    }
    assert_eq!(cached_count(&mut world, first), 0);
}

/// Regression: a segment was loaded while the open segment was short, and evicted as that grew.
#[test]
fn segment_is_not_loaded_into_the_space_of_the_open_segment() {
    let (mut world, values) = written();
    let live = &values[..30];
    resize(&mut world, 0, live);
    world.roll();
    resize(&mut world, SLOT_BYTES, live);
    world.append_entries(1, 1, 100);
    world.settle();
    resize(&mut world, PLENTY, live);
    assert_eq!(cached_count(&mut world, live), 0);
}

/// Writes 1,000 values of `bytes`, each in its own frame, and maintains the caches meanwhile.
fn slowly_written(bytes: usize) -> (World, Values) {
    let mut world = opened(0);
    for number in 1..=1_000 {
        world.append_entries(1, 1, bytes);
        world.settle();
        if number % 100 == 0 {
            let values = all_wanted(&mut world);
            resize(&mut world, PLENTY, &values);
        }
    }
    let values = all_wanted(&mut world);
    (world, values)
}

/// Reads all `values` as a list does, and returns how many came from disk.
fn scan(world: &mut World, values: &[(ValueRequest, Bytes)]) -> u64 {
    let before = world.engine().status().values_read;
    let wanted = values.iter().map(|(wanted, _)| wanted.clone()).collect();
    let read = world.read_values_with(wanted, CachePolicy::Scan);
    assert!(read.into_iter().map(Result::unwrap).eq(values.iter().map(|it| it.1.clone())));
    world.engine().status().values_read - before
}

/// Regression: the cache held mostly padding, so each list read most values from disk.
#[test]
fn slowly_written_values_are_listed_from_memory_also_after_a_restart() {
    let (mut world, values) = slowly_written(256);
    for _ in 0..2 {
        resize(&mut world, PLENTY, &values);
        assert!(scan(&mut world, &values) > 500);
        resize(&mut world, PLENTY, &values);
        assert_eq!(scan(&mut world, &values), 0);
        assert!(segment_bytes(&mut world) <= 3 * SLOT_BYTES);
        assert!(world.engine().status().cached_bytes <= 2 * 1_000 * 256);
        world.open_and_check("restart");
    }
}

#[test]
fn scan_is_cached_only_in_free_memory() {
    let (mut world, values) = slowly_written(256);
    resize(&mut world, 0, &values);
    assert_eq!(world.engine().status().segment_cache_bytes, 0);
    for (bytes_max, missed) in [(200_000, 1_000..=1_000), (500_000, 300..=400), (900_000, 0..=0)] {
        resize(&mut world, bytes_max, &values);
        scan(&mut world, &values);
        let from_disk = scan(&mut world, &values);
        assert!(missed.contains(&from_disk), "{from_disk} with {bytes_max} bytes");
        assert!(world.engine().status().cached_bytes <= bytes_max / 2);
    }
}

#[test]
fn scans_displace_padding_when_the_budget_is_full() {
    let (mut world, values) = slowly_written(1_000);
    let from_disk = [(); 5].map(|()| {
        resize(&mut world, 4 * SLOT_BYTES, &values);
        assert!(segment_bytes(&mut world) + world.engine().status().cached_bytes <= 4 * SLOT_BYTES);
        scan(&mut world, &values)
    });
    assert!(from_disk[0] > 0 && from_disk[4] == 0, "{from_disk:?}");
}
