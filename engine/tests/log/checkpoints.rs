//! Tests that checkpoints are written concurrently with the log and verified, that the newest two
//! are retained, and that a corrupt one is renamed and kept (quarantined).

use engine::disk::simulated::{Fate, OpKind, Unsynced};
use engine::fuzzing::{World, body_of};
use engine::{CheckpointError, CheckpointOrigin, Event, OpenError, Position, ReadError};
use std::io::ErrorKind;

const LOCAL: CheckpointOrigin = CheckpointOrigin::Local;

fn path_of(at: Position) -> String {
    format!("ckpt/{:016x}.ckpt", at.index)
}

/// A simulated engine with checkpoints at indices 3 and 6 and a log that ends at 9. Also returns
/// the positions of the older and the newer checkpoint.
fn with_two_checkpoints() -> (World, Position, Position) {
    let mut world = World::opened(31);
    let mut at = Vec::new();
    for _ in 0..2 {
        world.append_entries(1, 3, 500);
        at.push(world.checkpoint_here().at);
    }
    world.append_entries(1, 3, 500);
    world.settle();
    (world, at[0], at[1])
}

#[test]
fn log_starts_after_older_checkpoint() {
    let (mut world, older, newer) = with_two_checkpoints();
    assert_eq!(world.engine().status().log_start, older);
    let recovered = world.open_and_check("reopen");
    assert_eq!(recovered.log_start, older);
    assert_eq!(recovered.checkpoint.map(|info| info.at), Some(newer));
    let indices: Vec<u64> = world.engine().checkpoints().iter().map(|info| info.at.index).collect();
    assert_eq!(indices, [newer.index, older.index]);
}

#[test]
fn corrupt_newest_checkpoint_falls_back_to_older() {
    let (mut world, older, newer) = with_two_checkpoints();
    let intact = world.disk.snapshot();
    let file = world.disk.read_file(&path_of(newer)).unwrap();
    let used = (0..100).chain(4096..4096 + 5_032).chain(file.len() - 4096..file.len() - 4000);
    for byte in used.step_by(13) {
        world.disk.restore(&intact);
        world.disk.flip_bit(&path_of(newer), byte as u64 * 8 + byte as u64 % 8);
        let recovered = world.try_open().unwrap();
        assert_eq!(recovered.checkpoint.map(|info| info.at), Some(older), "byte {byte}");
        assert_eq!(recovered.last.index, 9);
        assert_eq!(recovered.report.quarantined.len(), 1);
        let aside = &recovered.report.quarantined[0].0;
        assert_eq!(world.disk.read_file(aside).map(|aside| aside.len()), Some(file.len()));
        let again = world.try_open().unwrap();
        assert_eq!(again.checkpoint, recovered.checkpoint);
        assert!(again.report.quarantined.is_empty());
    }
}

/// Regression: an installed snapshot became corrupt after recovery had used it, and the next
/// recovery restored the log that the snapshot had replaced.
#[test]
fn log_replaced_by_snapshot_is_not_resurrected() {
    let mut world = World::opened(34);
    world.append_entries(1, 5, 300);
    world.settle();
    // The snapshot conflicts with the log, whose entry 3 has term 1.
    let at = Position { index: 3, term: 4 };
    world.checkpoint(at, CheckpointOrigin::Installed, 500).unwrap();
    // Kill the process before it appends the reset record that discards the old log.
    world.disk.kill();
    assert!(world.open_and_check("after the install").report.was_reset);
    world.settle();
    world.disk.kill();
    world.disk.flip_bit(&path_of(at), 100 * 8);
    let opened = world.try_open();
    assert!(matches!(opened, Err(OpenError::Gap { .. })), "{opened:?}");
}

#[test]
fn two_corrupt_checkpoints_require_complete_log() {
    let (mut world, older, newer) = with_two_checkpoints();
    for at in [older, newer] {
        world.disk.flip_bit(&path_of(at), 100 * 8);
    }
    let files = world.disk.files();
    // Expect no checkpoint from recovery, because both are corrupt. The open may then succeed only
    // if the log still starts at index 1.
    world.checkpoint = None;
    match world.try_open() {
        Err(OpenError::Gap { .. }) => {}
        Ok(recovered) => assert_eq!(recovered.log_start, Position::default(), "{recovered:?}"),
        Err(other) => panic!("{other}"),
    }
    assert_eq!(world.disk.files().len(), files.len(), "nothing is deleted");
}

#[test]
fn two_corrupt_checkpoints_with_reused_slots_fail_open_without_deleting() {
    let mut world = World::opened(32);
    let mut newest = Vec::new();
    for _ in 0..6 {
        world.append_entries(1, 4, 200_000);
        newest.push(world.checkpoint_here().at);
    }
    world.open_and_roll("a new segment records the log start");
    world.append_entries(1, 1, 10);
    world.settle();
    for at in newest.iter().rev().take(2) {
        world.disk.flip_bit(&path_of(*at), 5_000 * 8);
    }
    let files = world.disk.files();
    assert!(matches!(
        world.try_open(),
        Err(OpenError::Gap { .. } | OpenError::SegmentMissing { .. })
    ));
    assert_eq!(world.disk.files(), files);
}

/// Regression: a power loss tore the first write to a reused log file, and the newest checkpoint
/// was corrupt. The open failed, because an older header still named the file's old segment.
#[test]
fn torn_roll_into_reused_slot_with_corrupt_checkpoint_falls_back() {
    let mut world = World::opened(51);
    world.append_entries(1, 1, 10);
    let opens = |unsynced: &Unsynced| match unsynced {
        Unsynced::Sector { offset: 0, path, .. } => path.ends_with(".seg"),
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => false,
    };
    let mut newest = Position::default();
    while newest.index < 30 || !world.disk.unsynced().iter().any(opens) {
        assert!(newest.index < 60, "{:?}", world.disk.unsynced());
        newest = world.checkpoint_here().at;
        world.turn_until("the deletion", |world| world.disk.in_flight() == 0);
        world.append_entries(1, 3, 200_000);
        world.turn_now().unwrap();
    }
    world.disk.crash_with(|_| Fate::Garbage);
    let torn = world.disk.snapshot();
    assert_eq!(world.open_and_check("with an intact checkpoint").checkpoint.unwrap().at, newest);
    let (intact, older) = (world.oracle.certain(), world.engine().checkpoints()[1]);
    world.disk.restore(&torn);
    world.disk.flip_bit(&path_of(newest), 5_000 * 8);
    let recovered = world.open_degraded(&intact, "with a corrupt checkpoint");
    assert_eq!((recovered.checkpoint, recovered.log_start), (Some(older), older.at));
}

#[test]
fn corrupt_snapshot_beyond_log_end_fails_open() {
    let mut world = World::opened(33);
    world.append_entries(1, 3, 100);
    world.checkpoint_here();
    let at = Position { index: 500, term: 7 };
    world.checkpoint(at, CheckpointOrigin::Installed, 9_000).unwrap();
    world.settle();
    world.disk.flip_bit(&path_of(at), 5_000 * 8);
    let error = world.try_open().err().unwrap();
    assert!(matches!(error, OpenError::CheckpointLost { index: 500, last: 3, .. }), "{error}");
}

#[test]
fn snapshot_with_conflicting_term_replaces_log_on_open() {
    let mut world = World::opened(34);
    world.append_entries(1, 10, 100);
    world.settle();
    let at = Position { index: 5, term: 3 };
    world.checkpoint(at, CheckpointOrigin::Installed, 100).unwrap();
    let recovered = world.open_and_check("before the reset");
    assert!(recovered.report.was_reset);
    assert_eq!((recovered.log_start, recovered.last), (at, at));
    world.append_entries(3, 2, 100);
    world.settle();
    let recovered = world.open_and_check("after more writes");
    assert_eq!(recovered.last, Position { index: 7, term: 3 });
}

#[test]
fn snapshot_matching_log_keeps_suffix() {
    let mut world = World::opened(35);
    world.append_entries(1, 10, 100);
    world.settle();
    let at = Position { index: 5, term: 1 };
    world.checkpoint(at, CheckpointOrigin::Installed, 100).unwrap();
    let recovered = world.open_and_check("reopen");
    assert!(!recovered.report.was_reset);
    assert_eq!(recovered.last.index, 10);
}

#[test]
fn lost_checkpoint_write_fails_verification() {
    let (mut world, _, newer) = with_two_checkpoints();
    world.checkpoint_begin(world.oracle.certain().last(), LOCAL).unwrap();
    let at = world.oracle.certain().last();
    world.disk.lose_next_write();
    let (mut pushed, mut is_complete) = (0, false);
    let error = loop {
        is_complete = is_complete || world.checkpoint_push(at, LOCAL, &mut pushed, 5_000);
        world.turn().unwrap();
        let failed = world.events.iter().find_map(|event| {
            let Event::CheckpointFailed { error, .. } = event else { return None };
            Some(error.clone())
        });
        if let Some(error) = failed {
            break error;
        }
        assert_ne!(
            world.checkpoint.map(|info| info.at),
            Some(at),
            "an unverified checkpoint became durable"
        );
    };
    assert!(matches!(error, CheckpointError::Unverified { .. }), "{error}");
    assert_eq!(world.checkpoint.map(|info| info.at), Some(newer));
    world.events.clear();
    world.checkpoint(at, LOCAL, 5_000).unwrap();
    world.open_and_check("after another attempt");
}

#[test]
fn checkpoint_without_space_fails_cleanly_and_can_be_retried() {
    let (mut world, _, _) = with_two_checkpoints();
    let at = world.oracle.certain().last();
    let files = world.disk.files();
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let error = world.checkpoint(at, LOCAL, 900_000).unwrap_err();
    assert!(matches!(error, CheckpointError::NoSpace { .. }), "{error}");
    world.turn_until("space for the next checkpoint", |world| world.disk.in_flight() == 0);
    assert_eq!(world.disk.files(), files);
    // The checkpoint needs no space beyond what it writes.
    world.disk.set_capacity(Some(world.disk.used_bytes() + 950_000));
    world.checkpoint(at, LOCAL, 900_000).unwrap();
}

/// A failed sync may drop the dirty pages, so its file is never used, whatever the cause.
#[test]
fn error_at_any_step_never_makes_checkpoint_durable() {
    // Each step: the operation, how many of its kind precede it, and whether the engine halts on a
    // full disk and on another error. Otherwise only the checkpoint fails.
    let steps = [
        (OpKind::Open, 0, [false, true]),
        (OpKind::Allocate, 0, [false, true]),
        (OpKind::Write, 0, [false, true]),
        (OpKind::Write, 1, [false, true]),
        (OpKind::Write, 2, [false, true]),
        (OpKind::Allocate, 1, [false, true]),
        (OpKind::Sync, 0, [false, true]),
        (OpKind::Read, 0, [false, false]),
        (OpKind::Read, 1, [false, false]),
        (OpKind::Read, 2, [false, false]),
        (OpKind::Rename, 0, [false, true]),
        (OpKind::SyncDir, 0, [true, true]),
    ];
    for origin in [LOCAL, CheckpointOrigin::Installed, CheckpointOrigin::Part] {
        for (kind, skip, [on_full, on_other]) in steps {
            for (error, halts) in [(ErrorKind::StorageFull, on_full), (ErrorKind::Other, on_other)]
            {
                let what = format!("{origin:?}: {error:?} at {kind:?} {skip}");
                if (kind, skip, halts) == (OpKind::Allocate, 0, false) {
                    // A checkpoint does not need its announced size.
                    continue;
                }
                let mut world = World::opened(40);
                world.append_entries(1, 3, 100);
                world.settle();
                world.turn_until("quiet", |world| {
                    world.engine().status().slots_ready > 0 && world.disk.in_flight() == 0
                });
                world.disk.fail_after(kind, skip, error);
                begin_small(&mut world, Position { index: 3, term: 1 }, origin);
                world.engine().checkpoint_finish(origin);
                let has_halted = (0..100).any(|_| world.turn().is_err());
                assert_eq!(has_halted, halts, "{what}");
                let is_durable = |event: &Event| matches!(event, Event::CheckpointDurable { .. });
                let is_failed = |event: &Event| matches!(event, Event::CheckpointFailed { .. });
                assert!(!world.events.iter().any(is_durable), "{what}");
                assert_eq!(world.events.iter().any(is_failed), !halts, "{what}");
                assert!(world.engine().checkpoints().is_empty(), "{what}");
                world.disk.crash_drop_all();
                assert_eq!(world.open_and_check(&what).last.index, 3);
            }
        }
    }
}

/// Returns how many checkpoints have succeeded or been aborted, and whether the last of them
/// succeeded.
fn ends(world: &World) -> (usize, bool) {
    let ends = world.events.iter().filter_map(|event| match event {
        Event::CheckpointDurable { .. } => Some(true),
        Event::CheckpointFailed { error: CheckpointError::Aborted, .. } => Some(false),
        Event::CheckpointFailed { error, .. } => panic!("{error}"),
        Event::Durable { .. }
        | Event::Entries { .. }
        | Event::Values { .. }
        | Event::ValuesPlaced { .. }
        | Event::CheckpointBytes { .. }
        | Event::LogStart { .. }
        | Event::Repaired { .. }
        | Event::RoomChanged(_)
        | Event::Damaged(_)
        | Event::SlowWrite { .. } => None,
    });
    let ends: Vec<bool> = ends.collect();
    (ends.len(), ends.last() == Some(&true))
}

/// Waits until the disk is idle, then begins a checkpoint with a small body.
fn begin_small(world: &mut World, at: Position, origin: CheckpointOrigin) {
    world.turn_until("quiet", |world| world.disk.in_flight() == 0);
    world.events.clear();
    world.checkpoint_begin(at, origin).unwrap();
    world.engine().checkpoint_push(origin, &body_of(at, 100));
}

/// Aborts the checkpoint in progress, then checks that exactly `files` remain and that the newest
/// durable checkpoint is unchanged.
fn abort(world: &mut World, origin: CheckpointOrigin, files: &[String]) {
    let newest = world.engine().checkpoints()[0];
    world.engine().checkpoint_abort(origin);
    world.turn_until("abort", |world| !world.engine().status().checkpoint_in_progress);
    world.turn_until("space for the next checkpoint", |world| world.disk.in_flight() == 0);
    assert_eq!(ends(world), (1, false));
    assert_eq!(world.disk.files(), files);
    assert_eq!(world.engine().checkpoints()[0], newest);
    world.events.clear();
}

#[test]
fn aborted_checkpoint_leaves_no_file() {
    for is_complete in [false, true] {
        let (mut world, ..) = with_two_checkpoints();
        let (at, files) = (world.oracle.certain().last(), world.disk.files());
        for turns in 0..12 {
            begin_small(&mut world, at, LOCAL);
            if is_complete {
                world.engine().checkpoint_finish(LOCAL);
            }
            (0..turns).for_each(|_| world.turn().unwrap());
            if ends(&world).0 == 0 {
                abort(&mut world, LOCAL, &files);
            } else {
                assert_eq!((ends(&world), is_complete), ((1, true), true));
                break;
            }
        }
    }
}

/// Regression: aborting a checkpoint had no effect once the engine had begun to rename its file.
/// The aborted checkpoint became durable, and checkpoints at lower indices were then rejected.
#[test]
fn checkpoint_aborted_after_rename_can_be_retried() {
    for origin in [LOCAL, CheckpointOrigin::Installed] {
        let (mut world, ..) = with_two_checkpoints();
        let (at, files) = (world.oracle.certain().last(), world.disk.files());
        begin_small(&mut world, at, origin);
        world.engine().checkpoint_finish(origin);
        world.turn_until("rename", |world| world.disk.files().contains(&path_of(at)));
        abort(&mut world, origin, &files);
        assert_eq!(world.checkpoint(at, origin, 100).unwrap().at, at);
        world.turn_until("quiet", |world| world.disk.in_flight() == 0);
        assert!(world.disk.files().contains(&path_of(at)));
    }
}

#[test]
fn power_loss_after_abort_leaves_log_or_valid_checkpoint() {
    for origin in [LOCAL, CheckpointOrigin::Installed] {
        for (turns, then) in (0..12).flat_map(|turns| [(turns, 0), (turns, 1), (turns, 9)]) {
            for fate in [Fate::Old, Fate::New] {
                let (mut world, ..) = with_two_checkpoints();
                let last = world.oracle.certain().last();
                let ahead = Position { index: last.index + 5, term: 2 };
                let at = if origin == LOCAL { last } else { ahead };
                begin_small(&mut world, at, origin);
                world.engine().checkpoint_finish(origin);
                (0..turns).for_each(|_| world.turn().unwrap());
                world.engine().checkpoint_abort(origin);
                (0..then).for_each(|_| world.turn().unwrap());
                world.disk.crash_with(|_| fate);
                let recovered = world.open_and_check("after an abort and a cut");
                assert!(recovered.last == last || recovered.checkpoint.unwrap().at == at);
            }
        }
    }
}

/// A local checkpoint is in progress when a peer's snapshot at a higher index finishes first.
#[test]
fn overtaken_checkpoint_fails_as_not_newer() {
    let (mut world, _, newer) = with_two_checkpoints();
    let at = world.oracle.certain().last();
    begin_small(&mut world, at, LOCAL);
    let ahead = Position { index: at.index + 5, term: 2 };
    world.checkpoint(ahead, CheckpointOrigin::Installed, 100).unwrap();
    world.events.clear();
    world.engine().checkpoint_finish(LOCAL);
    world.turn_until("end", |world| !world.engine().status().checkpoint_in_progress);
    let [Event::CheckpointFailed { error, .. }] = &world.events[..] else {
        panic!("{:?}", world.events)
    };
    assert!(matches!(error, CheckpointError::NotNewer { newest, .. } if *newest == ahead));
    let kept: Vec<_> = world.engine().checkpoints().iter().map(|info| info.at).collect();
    assert_eq!(kept, [ahead, newer]);
    world.turn_until("removal", |world| !world.disk.files().contains(&path_of(at)));
}

#[test]
fn undurable_stale_or_concurrent_checkpoint_is_rejected() {
    let (mut world, _, newer) = with_two_checkpoints();
    let durable = world.engine().status().durable;
    let ahead = Position { index: durable.index + 1, ..durable };
    let begin = |world: &mut World, at| world.checkpoint_begin(at, LOCAL).unwrap_err();
    assert!(matches!(begin(&mut world, ahead), CheckpointError::NotDurable { .. }));
    assert!(matches!(begin(&mut world, newer), CheckpointError::NotNewer { .. }));
    world.checkpoint_begin(durable, LOCAL).unwrap();
    assert!(matches!(begin(&mut world, durable), CheckpointError::InProgress));
}

/// Regression: the log was durable up to index 12 in term 1, and entries 10 and 11 of term 2
/// replaced its suffix. Other nodes had committed them, so they were applied while their frame was
/// in flight. A checkpoint at 11 was accepted because 11 was below the old durable index. After a
/// power loss that kept the checkpoint but not the frame, the log would have contradicted the
/// checkpoint.
#[test]
fn checkpoint_at_in_flight_replacement_is_rejected() {
    let mut world = World::opened(38);
    world.append_entries(1, 12, 100);
    world.settle();
    world.disk.stall(1_000_000);
    world.append_after(9, 2, 2, 100);
    world.turn_now().unwrap();
    let at = Position { index: 11, term: 2 };
    let error = world.checkpoint_begin(at, LOCAL).unwrap_err();
    let durable = Position { index: 9, term: 1 };
    assert!(matches!(error, CheckpointError::NotDurable { durable: d, .. } if d == durable));
    assert_eq!(world.engine().status().durable, durable);
    assert!(!world.survives_power_loss(at));
    world.settle();
    assert_eq!(world.engine().status().durable, at);
    world.checkpoint(at, LOCAL, 100).unwrap();
}

#[test]
fn late_frame_of_replaced_entries_does_not_make_replacements_durable() {
    let mut world = World::opened(39);
    world.append_entries(1, 2, 9_000);
    world.turn_now().unwrap();
    world.append_after(1, 2, 2, 9_000);
    world.turn_now().unwrap();
    assert_eq!(world.engine().status().in_flight, 2);
    world.turn_until("the first frame", |world| world.engine().status().durable_seq == 1);
    assert_eq!(world.engine().status().durable, Position { index: 1, term: 1 });
    world.settle();
    assert_eq!(world.engine().status().durable, Position { index: 3, term: 2 });
}

#[test]
fn large_body_is_readable_at_any_offset() {
    let mut world = World::opened(36);
    world.append_entries(1, 1, 10);
    world.settle();
    let at = world.oracle.certain().last();
    let bytes = 5_300_000;
    let info = world.checkpoint(at, LOCAL, bytes).unwrap();
    assert_eq!(info.body_bytes, bytes as u64);
    let body = body_of(at, bytes);
    for (offset, count) in [(0, 10), (65_500, 10), (65_504, 65_504), (1, 1 << 20), (bytes - 3, 99)]
    {
        let read = world.read_body(at.index, offset as u64, count).unwrap();
        assert_eq!(read[..], body[offset..(offset + count).min(bytes)], "{offset} {count}");
    }
    assert!(world.read_body(at.index, bytes as u64, 10).unwrap().is_empty());
    let missing = world.read_body(at.index + 1, 0, 10).unwrap_err();
    assert!(matches!(missing, ReadError::NoCheckpoint { .. }));
    world.disk.flip_bit(&path_of(at), 200_000 * 8);
    let damaged = world.read_body(at.index, 190_000, 100).unwrap_err();
    assert!(matches!(damaged, ReadError::CheckpointDamaged { block: 2, .. }), "{damaged}");
}

#[test]
fn pinned_checkpoint_is_retained_until_unpinned() {
    let (mut world, older, _) = with_two_checkpoints();
    assert!(world.engine().pin_checkpoint(older.index).is_some());
    world.append_entries(1, 1, 10);
    world.checkpoint_here();
    assert_eq!(world.engine().checkpoints().len(), 3);
    assert_eq!(world.read_body(older.index, 0, 100).unwrap().len(), 100);
    world.engine().unpin_checkpoint(older.index);
    assert_eq!(world.engine().checkpoints().len(), 2);
    world.turn_until("removal", |world| !world.disk.files().contains(&path_of(older)));
}

/// Regression: the engine purged the log up to the second-newest checkpoint, although an older
/// checkpoint was pinned for transfer to a peer. The peer then lacked the entries after that
/// checkpoint, so a slow peer needed one snapshot after another.
#[test]
fn log_after_pinned_checkpoint_is_retained_until_unpinned() {
    let (mut world, older, newer) = with_two_checkpoints();
    world.engine().pin_checkpoint(older.index).unwrap();
    for _ in 0..4 {
        world.append_entries(1, 4, 200_000);
        world.checkpoint_here();
    }
    assert_eq!(world.engine().status().log_start, older);
    let second = world.engine().checkpoints()[1].at;
    let held = world.engine().status().slots_live;
    assert!(second > newer && held >= 4, "{held} slots");
    let mut next = older.index + 1;
    while next <= second.index {
        next = world.read(next, second.index, 1 << 20).unwrap().last().unwrap().index + 1;
    }
    world.events.clear();
    // A read in flight retains the checkpoint briefly after the unpin.
    world.engine().read_checkpoint(5, older.index, 0, 100);
    world.engine().unpin_checkpoint(older.index);
    let is_start = |event: &Event| matches!(event, Event::LogStart { .. });
    world.turn_until("purge", |world| world.events.iter().any(is_start));
    assert_eq!(world.engine().status().log_start, second);
    world.turn_until("slots", |world| world.engine().status().slots_live < held);
    world.settle();
    assert_eq!(world.open_and_check("reopen").log_start, second);
}

#[test]
fn appends_continue_during_checkpoint() {
    let mut world = World::opened(37);
    world.append_entries(1, 1, 10);
    world.settle();
    let at = world.oracle.certain().last();
    world.checkpoint_begin(at, LOCAL).unwrap();
    let (mut pushed, bytes) = (0, 3_000_000);
    let mut is_complete = false;
    while world.checkpoint.is_none() {
        is_complete = is_complete || world.checkpoint_push(at, LOCAL, &mut pushed, bytes);
        world.append_entries(1, 1, 100);
        world.turn().unwrap();
    }
    assert!(world.oracle.certain().last().index > at.index);
    world.disk.crash_drop_all();
    world.open_and_check("after it");
}

#[test]
fn load_rejected_by_sink_leaves_nothing_in_flight() {
    let mut world = World::opened(32);
    world.append_entries(1, 3, 500);
    world.settle();
    let at = world.oracle.certain().last();
    let info = world.checkpoint(at, LOCAL, 12 << 20).unwrap();
    let mut seen = 0;
    let error = world.engine().load_checkpoint(&info, &mut |bytes| {
        seen += bytes.len();
        if seen > 3 << 20 { Err("enough".to_owned()) } else { Ok(()) }
    });
    assert!(error.unwrap_err().to_string().contains("enough"));
    assert_eq!(world.disk.in_flight(), 0);
    world.append_entries(1, 3, 500);
    world.settle();
    world.open_and_check("after a rejected load");
}
