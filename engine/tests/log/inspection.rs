//! Tests that offline inspection finds everything that recovery finds, and more, without modifying
//! the directory.

use std::ops::ControlFlow;
use std::path::Path;

use engine::disk::simulated::{SimDisk, SimFaults};
use engine::fuzzing::World;
use engine::{Dumped, Inspection, OpenError, Position, dump, verify};

/// An independent copy of the simulated disk in its current state.
fn copy(world: &World) -> SimDisk {
    let copy = SimDisk::new(1, SimFaults::none());
    copy.restore(&world.disk.snapshot());
    copy
}

fn inspect(disk: &SimDisk) -> Result<Inspection, OpenError> {
    verify(disk.handle(), Path::new("data"))
}

/// Verifies a copy of the disk, then opens the original, and checks that the results agree.
fn assert_finds_what_an_open_finds(world: &mut World, what: &str) -> Option<Inspection> {
    let looked_at = copy(world);
    let before: Vec<_> = looked_at.files().iter().map(|path| looked_at.read_file(path)).collect();
    let found = inspect(&looked_at);
    let after: Vec<_> = looked_at.files().iter().map(|path| looked_at.read_file(path)).collect();
    assert!(before == after, "{what}: verify modified the directory");
    match (found, world.try_open()) {
        (Ok(found), Ok(opened)) => {
            let recovered = &found.recovered;
            assert_eq!(recovered.last, opened.last, "{what}");
            assert_eq!(recovered.log_start, opened.log_start, "{what}");
            assert_eq!(recovered.terms, opened.terms, "{what}");
            assert_eq!(recovered.checkpoint, opened.checkpoint, "{what}");
            assert_eq!(recovered.report.torn, opened.report.torn, "{what}");
            assert_eq!(found.damaged.len(), opened.report.quarantined.len(), "{what}");
            Some(found)
        }
        (Err(found), Err(refused)) => {
            assert_eq!(found.to_string(), refused.to_string(), "{what}");
            None
        }
        (found, opened) => panic!("{what}: {found:?} but {:?}", opened.map(|opened| opened.last)),
    }
}

#[test]
fn verify_matches_open_after_bit_flips() {
    let mut world = World::opened(71);
    world.append_entries(1, 6, 3_000);
    world.settle();
    world.append_entries(2, 2, 100);
    world.settle();
    world.disk.kill();
    let intact = world.disk.snapshot();
    let bytes = 2 * 4096 + 8 * 4096;
    let (mut refused, mut torn) = (0, 0);
    for byte in (0..bytes).step_by(61) {
        world.disk.restore(&intact);
        world.disk.flip_bit("seg/00000000.seg", byte * 8 + byte % 8);
        match assert_finds_what_an_open_finds(&mut world, &format!("byte {byte}")) {
            None => refused += 1,
            Some(found) => torn += u32::from(found.recovered.report.torn.is_some()),
        }
        world.disk.kill();
    }
    assert!(refused > 100, "{refused} flips were in frames covered by a watermark");
    assert!(torn > 0, "none was in the last frame");
}

#[test]
fn verify_matches_open_after_crashes() {
    for seed in 0..60 {
        let mut world = World::opened(7_100 + seed);
        world.append_entries(1, 4 + seed % 7, 9_000);
        if seed % 3 == 0 {
            world.checkpoint_here();
            world.append_entries(1, 3, 500);
        }
        for _ in 0..seed % 11 {
            world.turn().unwrap();
        }
        world.disk.crash();
        assert_finds_what_an_open_finds(&mut world, &format!("seed {seed}"));
    }
}

/// An open does not read the body of the older checkpoint, so only `verify` finds corruption there.
#[test]
fn verify_reports_corrupt_older_checkpoint() {
    let mut world = World::opened(72);
    world.append_entries(1, 2, 100);
    world.checkpoint_here();
    world.append_entries(1, 2, 100);
    world.checkpoint_here();
    world.settle();
    world.disk.flip_bit("ckpt/0000000000000002.ckpt", 4_200 * 8);
    let found = inspect(&copy(&world)).unwrap();
    let [(path, _)] = &found.damaged[..] else { panic!("{:?}", found.damaged) };
    assert_eq!(path, "ckpt/0000000000000002.ckpt");
    assert_eq!(found.checkpoints.len(), 2);
}

/// Some log files are kept only because a checkpoint references values in them. An open reads just
/// the first two blocks of such a file, so only `verify` finds corruption further in.
#[test]
fn verify_reports_corruption_in_checkpoint_only_slot() {
    let mut world = World::opened(73);
    world.append_entries(1, 4, 50_000);
    world.settle();
    world.slots = vec![0];
    for _ in 0..16 {
        world.append_entries(1, 4, 60_000);
        world.settle();
        world.checkpoint_here();
    }
    world.settle();
    assert!(world.engine().status().slots_held > 0);
    let intact = copy(&world);
    assert!(inspect(&intact).unwrap().rotten.is_empty());
    intact.flip_bit("seg/00000000.seg", 20_000 * 8);
    let found = inspect(&intact).unwrap();
    let [damage] = &found.rotten[..] else { panic!("{:?}", found.rotten) };
    assert_eq!((damage.slot, damage.offset), (0, 4_096));
    world.disk.restore(&intact.snapshot());
    world.open_and_check("an open does not read that far");
}

#[test]
fn dump_shows_each_entry_once_and_stops_on_break() {
    let mut world = World::opened(74);
    world.append_entries(3, 20, 700);
    world.settle();
    let (mut entries, mut ends) = (Vec::new(), 0);
    let disk = copy(&world);
    dump(disk.handle(), Path::new("data"), &mut |dumped| {
        match dumped {
            Dumped::Record(record) => entries.push((record.at, record.payload.to_vec())),
            Dumped::End { .. } => ends += 1,
            Dumped::Meta(_)
            | Dumped::Checkpoint(..)
            | Dumped::NoSegment(..)
            | Dumped::Segment(_)
            | Dumped::Frame(_)
            | Dumped::Hole(_) => {}
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    let certain = world.oracle.certain();
    let expected = certain
        .entries
        .values()
        .map(|entry| (Position { index: entry.index, term: entry.term }, entry.payload.to_vec()));
    assert!(entries == expected.collect::<Vec<_>>());
    assert_eq!(ends, 1);
    let mut shown = 0;
    dump(disk.handle(), Path::new("data"), &mut |_| {
        shown += 1;
        if shown < 3 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })
    .unwrap();
    assert_eq!(shown, 3);
}
