//! Tests frequent restarts: each process continues the log in the space that the previous process
//! left unused.

use std::path::Path;

use engine::disk::simulated::{Fate, SimDisk, SimFaults, Unsynced};
use engine::format::slot_path;
use engine::fuzzing::{IDENTITY, World};
use engine::{Append, HardState, Options};

/// Writes a vote and one entry, like a node that starts and immediately becomes leader.
fn lead_term(world: &mut World, term: u64) {
    world.append(Some(HardState { term, vote: 1 }), None, Vec::new());
    world.append_entries(term, 1, 30);
    world.settle();
}

#[test]
fn commit_index_is_recorded_by_the_next_frame_or_by_a_late_note() {
    let mut world = World::opened(92);
    let restart = |world: &mut World| {
        world.disk.crash_drop_all();
        world.open_and_check("after a power loss").committed
    };
    world.vote(1, 1);
    world.append_entries(1, 3, 30);
    world.settle();
    world.engine().set_committed(1, 0);
    world.append_entries(1, 1, 30);
    world.turn_until("the write", |world| world.engine().durable().0.index == 4);
    assert_eq!(restart(&mut world), 1);

    // A NOTE frame that records only the commit index must not occupy the disk between two writes.
    lead_term(&mut world, 2);
    world.turn_until("idle", |world| world.engine().is_idle());
    // On a long round trip, the commit arrives when the disk has been idle for a while.
    let committed_us = world.disk.now_us() + 100_000;
    world.disk.advance(committed_us);
    world.engine().set_committed(5, committed_us);
    world.turn_until("the note", |world| world.engine().is_idle());
    assert!(world.disk.now_us() >= committed_us + 40_000);
    assert_eq!(restart(&mut world), 5);

    // A new segment keeps the index, although the caller does not repeat it.
    world.roll();
    lead_term(&mut world, 3);
    assert_eq!(restart(&mut world), 5);
}

/// A restart must continue in the current log file. If each open began a new file, every such file
/// would be retained for two more checkpoints. A small disk would fill up after a few restarts, and
/// the node could never lead again.
#[test]
fn restarts_do_not_grow_directory() {
    for is_killed in [false, true] {
        let mut world = World::opened(91);
        lead_term(&mut world, 1);
        world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
        world.turn_until("quiet", |world| world.disk.in_flight() == 0);
        let (files, live_slots) = (world.disk.files(), world.engine().status().slots_live);
        for term in 2..=100 {
            if is_killed {
                world.disk.crash();
            }
            world.open_and_check("after a restart");
            lead_term(&mut world, term);
        }
        assert_eq!(world.disk.files(), files);
        assert_eq!(world.engine().status().slots_live, live_slots);
    }
}

/// An earlier release began a new log file on every open, and filled disks with files of one or two
/// entries. Such a directory must still accept writes.
#[test]
fn full_directory_continues_in_newest_segment() {
    let mut world = World::opened(92);
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    let slots = world.engine().status().slots;
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    lead_term(&mut world, 1);
    for term in 2..=slots as u64 {
        world.open_and_roll("a slot for each open");
        lead_term(&mut world, term);
    }
    assert_eq!(world.engine().status().slots_ready, 0);
    for term in 100..110 {
        world.open_and_check("nothing is free");
        lead_term(&mut world, term);
    }
}

/// The remains of a torn write must never become part of the log, whatever is written later.
#[test]
fn new_segment_begins_after_torn_write() {
    let mut world = World::opened(93);
    lead_term(&mut world, 1);
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    world.append_entries(1, 1, 9_000);
    world.turn_now().unwrap();
    let mut left = 4;
    world.disk.crash_with(|unsynced| match unsynced {
        Unsynced::Sector { path, .. } if path.ends_with("00000000.seg") => {
            left -= 1;
            if left >= 0 { Fate::New } else { Fate::Old }
        }
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::New,
    });
    let recovered = world.open_and_check("cut");
    assert!(recovered.report.torn.is_some());
    lead_term(&mut world, 2);
    assert_eq!(world.engine().status().slots_live, 2);
    let again = world.open_and_check("after the cut");
    assert_eq!((again.report.segments, again.report.torn), (2, None));
}

/// Regression: the default seed was a constant, so a restarted engine repeated its salts, and could
/// have taken stale frames for current ones.
#[test]
fn default_options_never_repeat_a_salt() {
    let _deadline = kit::wait::Deadline::start();
    let options = Options { slot_bytes: 1 << 20, ..Options::default() };
    let first_header = || {
        let disk = SimDisk::new(1, SimFaults::none());
        let opened = engine::open(disk.handle(), Path::new("data"), options.clone(), IDENTITY);
        let mut engine = opened.unwrap().engine;
        let hard_state = Some(HardState { term: 1, vote: 1 });
        engine.append(Append { write: 1, hard_state, ..Append::default() });
        while !engine.is_idle() {
            disk.advance(disk.now_us() + 1_000);
            engine.turn(disk.now_us(), &mut Vec::new()).unwrap();
        }
        disk.read_file(&slot_path(0)).unwrap()[..64].to_vec()
    };
    assert_ne!(first_header(), first_header());
}
