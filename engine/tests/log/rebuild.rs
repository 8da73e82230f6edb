//! Tests that a directory opens as an empty log after a rebuild assigns it a new log ID, whatever
//! it contained before.

use std::path::Path;

use engine::fuzzing::World;
use engine::{OpenError, Position, change_meta};

/// A killed simulated engine whose directory has two checkpoints and at least two log files.
fn with_checkpoints(seed: u64) -> World {
    let mut world = World::opened(seed);
    for _ in 0..3 {
        world.append_entries(1, 4, 200_000);
        world.checkpoint_here();
    }
    world.settle();
    world.disk.kill();
    world
}

fn rebuild(world: &World) {
    change_meta(world.disk.handle(), Path::new("given up"), |meta| meta.log_id += 1).unwrap();
}

/// Regression: after a rebuild, the old log's checkpoints were treated as lost checkpoints of the
/// new log, so a node that had ever taken a checkpoint could not be rebuilt.
#[test]
fn directory_with_checkpoints_is_empty_after_log_id_change() {
    let mut world = with_checkpoints(71);
    rebuild(&world);
    let recovered = world.try_open().unwrap();
    assert_eq!((recovered.last, recovered.checkpoint), (Position::default(), None));
    world.settle();
    assert_eq!(world.try_open().unwrap().last, Position::default());
}

/// Each injected fault fails the open with the advice to rebuild the node, so the rebuild must
/// succeed despite the fault.
#[test]
fn rejected_directory_opens_after_log_id_change() {
    type Fault = fn(&World);
    let slot = "seg/00000000.seg";
    let faults: [(&str, Fault); 4] = [
        ("a missing slot", |world| world.disk.remove_file("seg/00000000.seg")),
        ("a truncated slot", |world| world.disk.set_len("seg/00000000.seg", 4096)),
        ("a lost block", |world| world.disk.make_page_unreadable("seg/00000000.seg", 0)),
        ("corrupt checkpoints", |world| {
            let files = world.disk.files().into_iter();
            let is_checkpoint =
                |path: &String| Path::new(path).extension() == Some("ckpt".as_ref());
            files.filter(is_checkpoint).for_each(|path| {
                world.disk.flip_bit(&path, 100 * 8);
            });
        }),
    ];
    for (name, fault) in faults {
        let mut world = with_checkpoints(72);
        assert!(world.disk.files().iter().any(|path| path == slot));
        fault(&world);
        let refused: Result<_, OpenError> = world.try_open();
        assert!(refused.is_err(), "{name}: {refused:?}");
        world.disk.kill();
        rebuild(&world);
        let opened = world.try_open();
        assert_eq!(opened.map(|found| found.last).unwrap(), Position::default(), "{name}");
    }
}
