//! Tests that an open returns exactly the marked entries after the newest checkpoint. An entry is
//! marked if its kind is `Options::marked_kind`.

use bytes::Bytes;
use engine::fuzzing::{MARKED_KIND, World};
use engine::{CheckpointOrigin, Entry, OnDamage, Position, Recovered};

const PLAIN: u8 = 1;

/// Appends one entry per (kind, payload) after index `after`.
fn append(world: &mut World, after: u64, term: u64, entries: &[(u8, &'static str)]) {
    let entries = (after + 1..).zip(entries).map(|(index, (kind, payload))| {
        let payload = Bytes::from_static(payload.as_bytes());
        Entry { index, term, kind: *kind, payload }
    });
    world.append(None, None, entries.collect());
}

/// Returns the index, term and payload of each marked entry. Marked entries have the kind
/// `MARKED_KIND`, and recovery returns them in full.
fn marked(recovered: &Recovered) -> Vec<(u64, u64, &str)> {
    assert!(recovered.marked.iter().all(|entry| entry.kind == MARKED_KIND));
    let shown = recovered.marked.iter().map(|entry| {
        let payload = std::str::from_utf8(&entry.payload).unwrap();
        (entry.index, entry.term, payload)
    });
    shown.collect()
}

/// A log with entries 1 to 6 of term 1, of which entries 2, 4 and 6 have the kind `MARKED_KIND`.
fn every_second() -> World {
    let mut world = World::opened(101);
    append(&mut world, 0, 1, &[(PLAIN, "a"), (MARKED_KIND, "b"), (PLAIN, "c")]);
    world.settle();
    append(&mut world, 3, 1, &[(MARKED_KIND, "d"), (PLAIN, "e"), (MARKED_KIND, "f")]);
    world.settle();
    world
}

#[test]
fn marked_entries_are_returned_unless_replaced_or_truncated() {
    let mut world = every_second();
    let recovered = world.open_and_check("as they were appended");
    assert_eq!(marked(&recovered), [(2, 1, "b"), (4, 1, "d"), (6, 1, "f")]);
    append(&mut world, 3, 2, &[(PLAIN, "d, again"), (MARKED_KIND, "e, again")]);
    world.settle();
    let recovered = world.open_and_check("replaced in another segment");
    assert_eq!(marked(&recovered), [(2, 1, "b"), (5, 2, "e, again")]);
    append(&mut world, 5, 2, &[(MARKED_KIND, "never durable")]);
    world.turn_until("in flight", |world| world.engine().in_flight() > 0);
    world.disk.crash_drop_all();
    let recovered = world.open_and_check("cut");
    assert_eq!(marked(&recovered), [(2, 1, "b"), (5, 2, "e, again")]);
    world.options.marked_kind = None;
    assert!(world.try_open().unwrap().marked.is_empty(), "no marked kind is set");
}

#[test]
fn marked_entries_in_newest_checkpoint_are_not_returned() {
    let mut world = every_second();
    for (upto, left) in [(3, 2), (4, 1), (5, 1), (6, 0)] {
        let at = Position { index: upto, term: 1 };
        world.checkpoint(at, CheckpointOrigin::Local, 100).unwrap();
        let recovered = world.open_and_check("after a checkpoint");
        let expected = [(4, 1, "d"), (6, 1, "f")];
        assert_eq!(marked(&recovered), expected[2 - left..], "a checkpoint at {upto}");
    }
}

#[test]
fn marked_entries_replaced_by_snapshot_are_not_returned() {
    let at = Position { index: 3, term: 7 };
    for is_told in [false, true] {
        let mut world = every_second();
        // Install a snapshot whose term conflicts with the log. A reset record normally follows and
        // discards the old log. A power loss may prevent that record, so test with and without it.
        world.checkpoint(at, CheckpointOrigin::Installed, 100).unwrap();
        if is_told {
            world.append(None, Some(at), Vec::new());
            world.settle();
        }
        let recovered = world.open_and_check("after the snapshot");
        assert_eq!((recovered.last, marked(&recovered)), (at, vec![]), "{is_told}");
        append(&mut world, 3, 7, &[(PLAIN, "new"), (MARKED_KIND, "new, too")]);
        world.settle();
        let recovered = world.open_and_check("the log continues");
        assert_eq!(marked(&recovered), [(5, 7, "new, too")]);
    }
}

/// An entry is replaced, appended again and then corrupted. Its first copy is no longer part of the
/// log and must not be returned.
#[test]
fn faulty_marked_entry_is_not_returned_from_older_frame() {
    let mut world = every_second();
    append(&mut world, 5, 2, &[(PLAIN, "another")]);
    world.settle();
    append(&mut world, 5, 1, &[(MARKED_KIND, "f")]);
    world.settle();
    let recovered = world.open_and_check("the marked entry is restored");
    assert_eq!(marked(&recovered), [(2, 1, "b"), (4, 1, "d"), (6, 1, "f")]);
    world.disk.kill();
    let path = "seg/00000000.seg";
    let written = world.disk.read_file(path).unwrap();
    let byte = written.iter().rposition(|byte| *byte == b'f').unwrap();
    world.disk.flip_bit(path, byte as u64 * 8);
    world.options.on_damage = OnDamage::HandUp;
    let recovered = world.try_open().unwrap();
    assert_eq!((recovered.faulty[0].first, recovered.faulty[0].last), (6, 6));
    assert_eq!(marked(&recovered), [(2, 1, "b"), (4, 1, "d")]);
}

/// An empty payload has the same disk location as the next entry's payload, and that next entry may
/// be its replacement. Recovery must not identify entries by location alone.
#[test]
fn empty_marked_entry_is_distinguished_from_its_replacement() {
    let mut world = World::opened(102);
    append(&mut world, 0, 1, &[(MARKED_KIND, ""), (MARKED_KIND, "")]);
    append(&mut world, 1, 2, &[(PLAIN, "b"), (MARKED_KIND, "c")]);
    world.settle();
    assert_eq!(world.engine().status().entries, 4);
    let recovered = world.open_and_check("replaced in its own frame");
    assert_eq!(marked(&recovered), [(1, 1, ""), (3, 2, "c")]);
}
