//! Tests reading entries from memory and from disk.

use engine::disk::simulated::SimFaults;
use engine::format::slot_path;
use engine::fuzzing::World;
use engine::{Event, Position, ReadError};

/// A log with several segments, and an in-memory cache of recent writes limited to
/// `tail_bytes_max`.
fn world(tail_bytes_max: usize) -> World {
    let mut world = World::opened(51);
    world.options.tail_bytes_max = tail_bytes_max;
    world.open_and_check("reopen");
    for count in [1, 5, 2, 7] {
        world.append_entries(1, count, 90_000);
        world.append_entries(1, count, 200);
        world.settle();
    }
    world
}

#[test]
fn any_range_reads_back_as_appended() {
    for tail in [0, 300_000, 64 << 20] {
        let mut world = world(tail);
        let content = world.oracle.certain();
        let last = content.last().index;
        for first in 1..=last {
            for bytes in [0, 1, 100_000, 1 << 30] {
                let entries = world.read(first, last, bytes).unwrap();
                assert_eq!(entries[0].index, first);
                for (entry, index) in entries.iter().zip(first..) {
                    assert_eq!(*entry, content.entries[&index]);
                }
                let before_last: usize =
                    entries.iter().rev().skip(1).map(|entry| entry.payload.len()).sum();
                assert!(entries.len() == 1 || before_last < bytes);
                assert!(bytes < 1 << 30 || entries.len() as u64 == last - first + 1);
            }
        }
    }
}

#[test]
fn recent_frames_respect_memory_limit() {
    let held = |tail| world(tail).engine().status().tail_bytes;
    assert_eq!(held(0), 0);
    assert!((100_000..=300_000).contains(&held(300_000)));
    assert!(held(64 << 20) > 300_000);
}

#[test]
fn read_outside_log_is_an_error() {
    let mut world = world(0);
    world.checkpoint_here();
    world.append_entries(1, 2, 100);
    world.checkpoint_here();
    let start = world.engine().status().log_start;
    assert!(start.index > 0);
    let gone = world.read(start.index, start.index, 10).unwrap_err();
    assert!(matches!(gone, ReadError::Gone { log_start } if log_start == start));
    let last = world.engine().status().last;
    let beyond = world.read(last.index + 1, last.index + 9, 10).unwrap_err();
    assert!(matches!(beyond, ReadError::Beyond { last: at } if at == last));
    assert_eq!(world.read(last.index, last.index + 9, 10).unwrap().len(), 1);
}

#[test]
fn read_of_queued_entries_waits_for_their_frame() {
    let mut world = World::opened(52);
    world.append_entries(1, 3, 50);
    let entries = world.read(2, 3, 1 << 20).unwrap();
    assert_eq!(entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn read_concurrent_with_truncation_never_mixes_terms() {
    let mut world = world(0);
    let last = world.engine().status().last.index;
    for cut in 0..12 {
        world.engine().read_entries(5, 1, last, 1 << 30);
        for _ in 0..cut {
            world.turn().unwrap();
        }
        let term = world.engine().status().last.term + 1;
        world.append_after(4, term, last - 4, 90_000);
        world.turn_until("answer", |world| {
            world.events.iter().any(|event| matches!(event, Event::Entries { id: 5, .. }))
        });
        for event in world.events.drain(..) {
            if let Event::Entries { result, .. } = event {
                let terms: Vec<u64> = result.unwrap().iter().skip(4).map(|e| e.term).collect();
                assert!(terms.windows(2).all(|pair| pair[0] == pair[1]), "{terms:?}");
            }
        }
        world.settle();
    }
    assert_eq!(world.open_and_check("in the end").last, Position { index: last, term: 13 });
}

#[test]
fn slot_is_not_reused_during_read() {
    let mut world = World::opened(53);
    world.options.tail_bytes_max = 0;
    world.open_and_check("without a cache");
    for _ in 0..4 {
        world.append_entries(1, 1, 200_000);
        world.settle();
    }
    let certain = world.oracle.certain();
    // Make one read outlast the rest of the workload.
    let slow = SimFaults { read_us: 1_000_000_000..=1_000_000_000, ..SimFaults::none() };
    world.disk.set_faults(slow);
    world.engine().read_entries(9, 1, 4, 1 << 30);
    world.turn_now().unwrap();
    world.disk.set_faults(SimFaults::none());
    for _ in 0..8 {
        world.append_entries(1, 4, 200_000);
        // Submit now, so that simulated time does not jump to the read's completion.
        world.turn_now().unwrap();
        world.checkpoint_here();
    }
    assert!(world.engine().status().log_start.index > 4);
    let answer = |event: &Event| matches!(event, Event::Entries { id: 9, .. });
    assert!(!world.events.iter().any(answer), "the read is still in flight");
    world.turn_until("answer", |world| world.events.iter().any(answer));
    for event in world.events.drain(..) {
        if let Event::Entries { result, .. } = event {
            let entries = result.unwrap();
            assert!(!entries.is_empty());
            for entry in entries {
                assert_eq!(entry, certain.entries[&entry.index]);
            }
        }
    }
}

/// Returns a reopened log of `count` small entries, each in its own frame with a NOTE after it.
fn slowly_written(count: u64) -> World {
    let mut world = World::opened(54);
    for _ in 0..count {
        world.append_entries(1, 1, 50);
        world.settle();
    }
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    world.try_open().unwrap();
    world
}

/// Regression: a disk read ended at every NOTE frame, so a lightly loaded node replayed its log
/// with one read per write.
#[test]
fn slowly_written_log_takes_one_read_per_segment() {
    let mut world = slowly_written(300);
    let before = world.disk.counters().reads;
    let entries = world.read(1, 300, 1 << 20).unwrap();
    assert!(entries.iter().eq(world.oracle.certain().entries.values()));
    assert_eq!(world.disk.counters().reads - before, 3);
}

#[test]
fn unreadable_block_fails_only_the_entries_of_its_frame() {
    let mut world = slowly_written(10);
    let block = |number: u64| number * 4096;
    // Entry n is in block 2n - 1, and a NOTE in block 2n.
    world.disk.make_page_unreadable(&slot_path(0), block(4));
    assert_eq!(world.read(1, 10, 1 << 20).unwrap().len(), 10);
    world.disk.make_page_unreadable(&slot_path(0), block(11));
    assert_eq!(world.read(1, 10, 1 << 20).unwrap().len(), 5);
    assert!(matches!(world.read(6, 10, 1 << 20), Err(ReadError::Io { .. })));
    assert_eq!(world.read(7, 10, 1 << 20).unwrap().len(), 4);
}
