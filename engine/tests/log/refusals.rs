//! Refuses each disk operation in turn for lack of space: during startup, and while the engine
//! creates, renames and removes every kind of file.

use std::io::ErrorKind;

use engine::disk::simulated::{OpKind, Refused, SimFaults};
use engine::format::{SPARE_PATH, checkpoint_path, part_path, slot_temporary_path, tombstone_path};
use engine::fuzzing::{World, body_of, small_options};
use engine::{CheckpointOrigin, EngineError, Options, Position, SpaceLevel};

const LOCAL: CheckpointOrigin = CheckpointOrigin::Local;

/// Returns a stopped, encrypted directory with every kind of file that startup must clean up.
fn after_crash(is_corrupt: bool) -> World {
    let options =
        Options { slot_bytes: 64 << 10, slots_to_free: 1, slots_to_keep: 1, ..small_options() };
    let mut world = World::new(1, options, SimFaults::none()).encrypted_if(true);
    world.open_and_check("first open");
    let mut checkpoints = Vec::new();
    for _ in 0..3 {
        world.append_entries(1, 1, 100);
        let info = world.checkpoint_here();
        let path = checkpoint_path(info.at.index);
        checkpoints.push((info, world.disk.read_file(&path).unwrap(), path));
    }
    turn_until_quiet(&mut world).unwrap();
    let slots = u32::try_from(world.engine().status().slots).unwrap();
    world.engine = None;
    world.disk.crash_keep_all();
    world.disk.write_file(&checkpoints[0].2, &checkpoints[0].1);
    for path in [tombstone_path(0), tombstone_path(slots), slot_temporary_path(slots)] {
        world.disk.write_file(&path, &[0; 4096]);
    }
    world.disk.write_file(&part_path(9, 1), &[0; 4096]);
    if is_corrupt {
        world.disk.flip_bit(&checkpoints[2].2, 100);
        world.checkpoint = Some(checkpoints[1].0);
    }
    world.returns_slots = true;
    world.adds_tail_file = true;
    world
}

/// Runs the engine until no operation is in flight.
fn turn_until_quiet(world: &mut World) -> Result<(), EngineError> {
    world.turn_now()?;
    while world.disk.in_flight() > 0 {
        world.turn()?;
    }
    Ok(())
}

fn begin_checkpoint(world: &mut World, at: Position, origin: CheckpointOrigin) {
    if world.checkpoint_begin(at, origin).is_ok() {
        world.engine().checkpoint_push(origin, &body_of(at, 100));
        world.engine().checkpoint_finish(origin);
    }
}

fn append(world: &mut World, count: u64, bytes: usize) -> Result<Position, EngineError> {
    world.append_entries(1, count, bytes);
    turn_until_quiet(world)?;
    Ok(world.oracle.certain().last())
}

/// Makes the engine use every kind of operation. Waits for nothing that needs space.
fn work(world: &mut World) -> Result<(), EngineError> {
    for _ in 0..4 {
        append(world, 4, 12_000)?;
    }
    for is_aborted in [true, false, false] {
        let at = append(world, 1, 100)?;
        begin_checkpoint(world, at, LOCAL);
        let is_named = |world: &World| world.disk.read_file(&checkpoint_path(at.index)).is_some();
        while is_aborted && world.disk.in_flight() > 0 && !is_named(world) {
            world.turn()?;
        }
        if is_aborted {
            world.engine().checkpoint_abort(LOCAL);
        }
        turn_until_quiet(world)?;
    }
    begin_checkpoint(world, Position { index: 99, term: 1 }, CheckpointOrigin::Part);
    turn_until_quiet(world)?;
    world.engine().drop_parts();
    match world.engine().set_application_meta(b"new".to_vec()) {
        Ok(()) | Err(EngineError::NoSpace) => {}
        Err(error) => return Err(error),
    }
    idle(world, 40)?;
    for _ in 0..2 {
        append(world, 4, 12_000)?;
    }
    Ok(())
}

/// Lets time pass, in which the engine retries and returns its surplus log files.
fn idle(world: &mut World, seconds: u64) -> Result<(), EngineError> {
    for _ in 0..seconds {
        world.disk.advance(world.disk.now_us() + 1_000_000);
        turn_until_quiet(world)?;
    }
    Ok(())
}

/// Checks that an engine whose disk has space again works, and has left nothing behind.
fn check_recovery(world: &mut World, is_corrupt: impl Fn(&str) -> bool, what: &str) {
    idle(world, 15).unwrap();
    assert_eq!(world.engine().space_level(), SpaceLevel::Plenty, "{what}");
    world.events.clear();
    world.append_entries(1, 1, 100);
    world.checkpoint_here();
    turn_until_quiet(world).unwrap();
    let kept = world.engine().checkpoints().iter().map(|info| checkpoint_path(info.at.index));
    let kept: Vec<String> = kept.chain([SPARE_PATH.to_owned()]).collect();
    for path in world.disk.files() {
        let (name, kind) = path.rsplit_once('.').unwrap_or((&path, ""));
        let is_wanted = match kind {
            "" | "seg" => true,
            "del" => {
                world.disk.read_file(&path).unwrap().is_empty()
                    || world.disk.read_file(&format!("{name}.seg")).is_some()
            }
            _ => name == "META" || kept.contains(&path) || is_corrupt(&path),
        };
        assert!(is_wanted, "{what}: {path} remains");
    }
}

/// Refuses each operation in turn, and the `count - 1` operations after it. Returns the first
/// refusal of each run in which the engine kept running.
fn refuse_each(is_corrupt: bool, count: u64, error: ErrorKind) -> Vec<Refused> {
    let (mut survived, corrupt) = (Vec::new(), checkpoint_path(3));
    for skip in 0.. {
        let mut world = after_crash(is_corrupt);
        world.disk.refuse_after(skip, count, error);
        let ended = match world.try_open() {
            Ok(_) => work(&mut world).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let Some(refused) = world.disk.end_refusals() else { break };
        let what = format!("{skip}: {refused:?}");
        match ended {
            Ok(()) => {
                assert_ne!(refused.kind, OpKind::SyncDir, "{what}");
                check_recovery(&mut world, |path| is_corrupt && path.starts_with(&corrupt), &what);
                survived.push(refused);
            }
            Err(error) => assert!(refused.is_preallocated, "{what}: {error}"),
        }
        world.disk.crash();
        world.open_and_check(&what);
    }
    survived
}

/// Regression: a full disk at the rename of a new log file stopped the node, and its restart too.
#[test]
fn only_a_refused_log_write_or_directory_sync_stops_the_engine() {
    let survived = refuse_each(false, 1, ErrorKind::StorageFull);
    for kind in [
        OpKind::Open,
        OpKind::Allocate,
        OpKind::Write,
        OpKind::Sync,
        OpKind::Rename,
        OpKind::Remove,
        OpKind::MakeDir,
        OpKind::Close,
    ] {
        assert!(survived.iter().any(|refused| refused.kind == kind), "{kind:?}");
    }
    // A sync of a log file may cover frames.
    assert!(!survived.iter().any(|it| it.kind == OpKind::Sync && it.is_preallocated));
}

/// Regression: the engine stopped if the disk also refused to remove a temporary file.
#[test]
fn engine_outlasts_a_disk_that_refuses_the_cleanup_too() {
    for count in [3, u64::MAX] {
        assert!(refuse_each(false, count, ErrorKind::QuotaExceeded).len() > 100);
    }
}

/// Regression: a node could not start if its full disk refused to rename a corrupt checkpoint.
#[test]
fn corrupt_checkpoint_does_not_keep_a_full_disk_from_starting() {
    assert!(refuse_each(true, u64::MAX, ErrorKind::StorageFull).len() > 100);
}
