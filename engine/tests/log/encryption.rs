//! Tests encrypted directories: what the files reveal, wrong keys and key rotation. The crash
//! images and the random scripts also run encrypted.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use engine::disk::simulated::{Fate, OpKind, SimDisk, SimFaults};
use engine::fuzzing::{TestKeyring, World, body_of, small_options};
use engine::keyring::{KeyId, KeyMismatch};
use engine::{CheckpointOrigin, Dumped, Entry, OpenError, Options, Position, ValueBatch};

const SECRET: &[u8] = b"a secret of exactly 32 bytes....";

fn opened(keys: Option<&[u8]>) -> World {
    let keyring = keys.map(TestKeyring::of);
    let options =
        Options { slot_bytes: 64 << 10, frame_bytes_max: 12 << 10, keyring, ..small_options() };
    let mut world = World::new(7, options, SimFaults::none());
    world.open_and_check("first open");
    world
}

/// The position of the snapshot of which [`filled`] stores a part.
const PART_AT: Position = Position { index: 100, term: 1 };

/// Returns a directory with every kind of file. The first checkpoint is written to a new file, and
/// the second to the spare file.
fn filled(keys: Option<&[u8]>) -> World {
    let mut world = opened(keys);
    for index in 1..=20 {
        let payload = Bytes::from(SECRET.repeat(300));
        world.append(None, None, vec![Entry { index, term: 1, kind: 1, payload }]);
        world.settle();
        if index == 1 || index == 20 {
            world.checkpoint_here();
        }
    }
    let (mut batch, value) = (ValueBatch::default(), b"a value from a peer".repeat(10));
    batch.push(b"key", &value, engine::crc(&value));
    world.place_values(batch);
    let checkpoint = world.checkpoint;
    world.checkpoint(PART_AT, CheckpointOrigin::Part, 5_000).unwrap();
    assert_eq!(world.checkpoint, checkpoint);
    world
}

fn contents(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    disk.files().into_iter().map(|path| (path.clone(), disk.read_file(&path).unwrap())).collect()
}

fn key_id(world: &World) -> KeyId {
    engine::read_meta(world.disk.handle(), Path::new("data")).unwrap().data_key.unwrap().id
}

#[test]
fn no_file_contains_plaintext() {
    let body = |index| body_of(Position { index, term: 1 }, 32);
    let known = [SECRET, b"a value from a peer", &body(1), &body(20), &body(PART_AT.index)];
    for keys in [None, Some(&[1][..])] {
        let files = contents(&filled(keys).disk);
        for text in known {
            let has_text = |content: &[u8]| content.windows(text.len()).any(|it| it == text);
            let is_found = files.iter().any(|(_, content)| has_text(content));
            assert_eq!(is_found, keys.is_none(), "{}", text.escape_ascii());
        }
    }
}

/// The files have equal plaintext at equal offsets, such as the padding of their headers.
#[test]
fn equal_data_never_has_equal_ciphertext() {
    let mut seen = BTreeSet::new();
    for (path, content) in contents(&filled(Some(&[1])).disk) {
        let written = content.chunks(4096).filter(|block| block.iter().any(|byte| *byte != 0));
        for unit in written.flat_map(|block| block.chunks(16)).filter(|_| path != "META") {
            assert!(seen.insert(unit.to_vec()), "{path} repeats {unit:02x?}");
        }
    }
    assert!(seen.len() > 10_000);
}

#[test]
fn every_kind_of_file_is_read_back_after_a_restart() {
    let mut world = filled(Some(&[1]));
    let report = world.open_and_check("second open").report;
    assert!(!report.has_damage(), "{report}");
    let mut parts = Vec::new();
    world.engine().load_parts(&mut |body| parts.push(body.to_vec())).unwrap();
    assert_eq!(parts, [body_of(PART_AT, 5_000)]);
    let keyring = world.options.keyring.as_deref();
    let found = engine::verify_with(world.disk.handle(), Path::new("data"), keyring).unwrap();
    assert_eq!((found.checkpoints.len(), found.damaged, found.rotten.len()), (2, vec![], 0));
}

/// Loses each sector of a write in turn, and compares all that recovery and a dump report.
#[test]
fn power_loss_has_same_outcome_as_in_plaintext() {
    let outcome = |keys, lost: usize, fate| {
        let mut world = opened(keys);
        world.turn_until("a blank log file", |world| world.engine().status().slots_ready > 0);
        world.append_entries(1, 1, 700);
        world.turn_now().unwrap();
        let mut sectors = 0..;
        world.disk.crash_with(|_| if sectors.next() == Some(lost) { fate } else { Fate::New });
        let (mut lines, keyring) = (Vec::new(), world.options.keyring.as_deref());
        engine::dump_with(world.disk.handle(), Path::new("data"), keyring, &mut |dumped| {
            if !matches!(dumped, Dumped::Meta(_)) {
                lines.push(format!("{dumped:?}"));
            }
            ControlFlow::Continue(())
        })
        .unwrap();
        let recovered = world.open_and_check("after the power loss");
        (recovered.last.index, recovered.report.torn, lines)
    };
    let mut survivals = BTreeSet::new();
    for lost in 0..16 {
        for fate in [Fate::Old, Fate::Zero] {
            let expected = outcome(None, lost, fate);
            assert_eq!(outcome(Some(&[1]), lost, fate), expected, "sector {lost}");
            survivals.insert(expected.0);
        }
    }
    assert_eq!(survivals, BTreeSet::from([0, 1]));
}

#[test]
fn missing_wrong_or_needless_key_is_rejected_and_changes_nothing() {
    let (id, available) = (KeyId([1; 8]), vec![KeyId([2; 8]), KeyId([3; 8])]);
    let cases = [
        (Some(&[1][..]), None, KeyMismatch::NoKeyring { id }),
        (Some(&[1]), Some(&[2, 3][..]), KeyMismatch::UnknownKey { id, available }),
        (None, Some(&[1]), KeyMismatch::NotEncrypted),
    ];
    for (created_with, opened_with, expected) in cases {
        let mut world = filled(created_with);
        world.disk.kill();
        // An open with the right key would delete this file.
        world.disk.write_file("seg/000000ff.tmp", &[0; 4096]);
        let (before, dir) = (contents(&world.disk), Path::new("data"));
        let keyring = opened_with.map(TestKeyring::of);
        let right = std::mem::replace(&mut world.options.keyring, keyring.clone());
        let (keyring, show) = (keyring.as_deref(), &mut |_: Dumped<'_>| ControlFlow::Continue(()));
        for error in [
            world.try_open().unwrap_err(),
            engine::verify_with(world.disk.handle(), dir, keyring).unwrap_err(),
            engine::dump_with(world.disk.handle(), dir, keyring, show).unwrap_err(),
        ] {
            let OpenError::Key { mismatch, .. } = error else { panic!("{error}") };
            assert_eq!(mismatch, expected);
        }
        assert!(contents(&world.disk) == before);
        world.options.keyring = right;
        world.open_and_check("with the right key");
    }
}

#[test]
fn altered_data_key_is_rejected() {
    let mut world = opened(Some(&[1]));
    engine::change_meta(world.disk.handle(), Path::new("data"), |meta| {
        meta.data_key.as_mut().unwrap().bytes[0] ^= 1;
    })
    .unwrap();
    let error = world.try_open().unwrap_err();
    assert!(matches!(error, OpenError::Key { mismatch: KeyMismatch::Altered { .. }, .. }));
}

#[test]
fn power_loss_at_any_step_of_a_rotation_leaves_a_directory_that_opens() {
    let mut world = opened(Some(&[1]));
    world.append_entries(1, 3, 500);
    world.settle();
    world.disk.crash();
    let (image, mut ids) = (world.disk.snapshot(), BTreeSet::new());
    for operations in 0.. {
        world.disk.restore(&image);
        world.disk.reseed(operations);
        world.options.keyring = Some(TestKeyring::of(&[2, 1]));
        if world.with_power_for(operations, |world| drop(world.try_open().unwrap())) {
            break;
        }
        ids.insert(key_id(&world).0);
        world.open_and_check("with both keys");
    }
    assert!(ids.contains(&[1; 8]) && ids.len() <= 2);
    // The operator may discard the old key as soon as the engine reports the new one.
    assert_eq!(world.engine().meta().data_key.unwrap().id, KeyId([2; 8]));
    world.disk.crash_drop_all();
    world.options.keyring = Some(TestKeyring::of(&[2]));
    assert_eq!(world.open_and_check("with only the new key").last.index, 3);
}

#[test]
fn full_disk_postpones_a_rotation_and_the_engine_reports_the_old_key() {
    let mut world = opened(Some(&[1]));
    world.options.keyring = Some(TestKeyring::of(&[2, 1]));
    world.disk.crash();
    world.disk.fail_next(OpKind::Write, ErrorKind::StorageFull);
    for expected in [KeyId([1; 8]), KeyId([2; 8])] {
        world.open_and_check("with both keys");
        assert_eq!(world.engine().meta().data_key.unwrap().id, expected);
        world.engine().set_application_meta(b"later".to_vec()).unwrap();
        assert_eq!(key_id(&world), expected);
    }
}

#[test]
fn either_copy_of_meta_has_the_data_key() {
    let mut world = filled(Some(&[1]));
    for byte in [90, 4096 + 90] {
        world.disk.flip_bit("META", byte * 8);
        assert!(world.open_and_check("from one copy").report.meta_damage.is_some());
    }
}
