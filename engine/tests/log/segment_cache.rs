//! Tests the segment cache: which values are served from memory, and how much memory that takes.

use std::io::ErrorKind;

use bytes::Bytes;
use engine::disk::simulated::{OpKind, SimFaults};
use engine::fuzzing::{World, small_options};
use engine::{Options, ValueRequest};

use crate::values::all_wanted;

const SLOT_BYTES: u64 = 1 << 20;
const PLENTY: u64 = 1 << 30;

type Values = Vec<(ValueRequest, Bytes)>;

/// Writes values into five log files. No other cache retains them.
fn written() -> (World, Values) {
    written_with_tail(0)
}

fn written_with_tail(tail_bytes_max: usize) -> (World, Values) {
    let options = Options {
        tail_bytes_max,
        cache_bytes_max: 1 << 30,
        caches_segments: true,
        ..small_options()
    };
    let mut world = World::new(1, options, SimFaults::none());
    world.open_and_check("first open");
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
fn small_store_stays_small() {
    let (mut world, values) = written();
    let live: Values = values.into_iter().step_by(100).collect();
    // The cache keeps the memory of one evicted segment for a few resizes.
    (0..25).for_each(|_| resize(&mut world, PLENTY, &live));
    assert!(world.engine().status().segment_cache_bytes <= SLOT_BYTES + 4 * 50_000);
    resize(&mut world, 0, &live);
    assert_eq!(world.engine().status().segment_cache_bytes, 0);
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
