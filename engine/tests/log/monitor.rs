//! Tests the monitor of a real data directory, and the engine's response to missing files.

#![expect(clippy::disallowed_methods, reason = "the tests move files as an operator would")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use engine::disk::monitor::{Monitor, Notice};
use engine::disk::open::{AnyDisk, Backend, capacity, open_disk};
use engine::{Append, Engine, Entry, Event, HardState, Identity, Options, open};
use kit::wait::Deadline;
use tempfile::TempDir;

const SLOT: &str = "seg/00000000.seg";

type Change = fn(&Path);

/// An engine in the subdirectory `data`.
struct Fixture {
    engine: Engine<AnyDisk>,
    monitor: Monitor,
    dir: TempDir,
    _deadline: Deadline,
}

impl Fixture {
    fn new(backend: Backend) -> Fixture {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        let (disk, _) = open_disk(&data, backend).unwrap();
        let options = Options { slot_bytes: 1 << 20, seed: [1, 1], ..Options::default() };
        let monitor = disk.monitor(&options);
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        Fixture {
            engine: open(disk, &data, options, identity).unwrap().engine,
            monitor,
            dir,
            _deadline: Deadline::start(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn check(&mut self) -> Vec<Notice> {
        let mut notices = Vec::new();
        self.monitor.check(&mut |notice| notices.push(notice)).unwrap();
        notices
    }

    /// Runs at most `turns` turns, and returns whether a write became durable.
    fn acknowledges(&mut self, turns: usize) -> bool {
        let mut events = Vec::new();
        (0..turns).any(|_| {
            self.engine.wait(Some(Duration::from_millis(10)));
            self.engine.turn(0, &mut events).unwrap();
            events.iter().any(|event| matches!(event, Event::Durable { .. }))
        })
    }
}

fn replace(file: &Path) {
    let copy = file.with_extension("copy");
    fs::copy(file, &copy).unwrap();
    fs::rename(copy, file).unwrap();
}

/// Regression: an open descriptor was taken as proof that the next start finds its file.
#[test]
fn deleted_moved_or_replaced_file_is_reported_by_the_second_check() {
    let changes: [(&str, Change); 6] = [
        ("", |path| fs::remove_dir_all(path).unwrap()),
        ("ckpt", |path| fs::remove_dir(path).unwrap()),
        ("META", |path| fs::remove_file(path).unwrap()),
        (SLOT, |path| fs::remove_file(path).unwrap()),
        (SLOT, replace),
        ("seg", |path| {
            fs::rename(path, path.with_file_name("moved")).unwrap();
            symlink("moved", path).unwrap();
        }),
    ];
    for backend in [Backend::Auto, Backend::Syscall] {
        for (name, change) in changes {
            let mut fixture = Fixture::new(backend);
            assert!(fixture.check().is_empty() && fixture.check().is_empty());
            let path = fixture.path("data").join(name);
            change(&path);
            assert!(fixture.check().is_empty() && !fixture.engine.health().is_missing_files);
            let notices = fixture.check();
            assert!(matches!(&notices[..], [Notice::Missing(it)] if *it == path), "{notices:?}");
            assert!(fixture.engine.health().is_missing_files);
        }
    }
}

#[test]
fn engine_acknowledges_nothing_until_its_files_are_back() {
    let mut fixture = Fixture::new(Backend::Auto);
    let (data, moved) = (fixture.path("data"), fixture.path("moved"));
    fs::rename(&data, &moved).unwrap();
    assert_eq!(fixture.check().len() + fixture.check().len(), 1);
    let entries = vec![Entry { index: 1, term: 1, kind: 0, payload: Bytes::from_static(b"v") }];
    let hard_state = Some(HardState { term: 1, vote: 1 });
    fixture.engine.append(Append { write: 1, hard_state, entries, ..Append::default() });
    assert!(!fixture.acknowledges(50) && fixture.engine.is_stuck());
    fs::rename(moved, data).unwrap();
    assert!(matches!(fixture.check()[..], [Notice::Restored]));
    assert!(fixture.acknowledges(usize::MAX));
}

/// Regression: an engine that created a file before the next check halted, which closed the only
/// copy of the data.
#[test]
fn creating_a_file_in_a_deleted_directory_suspends_the_engine() {
    for backend in [Backend::Auto, Backend::Syscall] {
        let mut fixture = Fixture::new(backend);
        fs::remove_dir_all(fixture.path("data")).unwrap();
        // The first turn begins to create the second slot.
        while !fixture.engine.health().is_missing_files {
            fixture.acknowledges(1);
        }
        assert!(!fixture.acknowledges(10));
        assert!(matches!(fixture.check()[..], [Notice::Missing(_)]));
    }
}

#[test]
fn failing_check_or_brief_absence_does_not_stop_the_engine() {
    let mut fixture = Fixture::new(Backend::Auto);
    let (data, moved) = (fixture.path("data"), fixture.path("moved"));
    fs::rename(&data, &moved).unwrap();
    assert!(fixture.check().is_empty());
    // A link to itself makes each lookup fail with ELOOP.
    symlink("data", &data).unwrap();
    assert!(matches!(fixture.check()[..], [Notice::Unchecked(_)]));
    assert!(fixture.check().is_empty());
    fs::remove_file(&data).unwrap();
    fs::rename(moved, data).unwrap();
    assert!(fixture.check().is_empty() && !fixture.engine.health().is_missing_files);
}

/// Regression: a node whose `seg` was a full mount reported the free space of the data directory.
#[test]
fn capacity_has_the_least_free_space_and_the_size_for_log_files() {
    let Some(small) = kit::small_disk::SmallDisk::mount(16 << 20) else { return };
    for name in ["seg", "ckpt"] {
        let dir = tempfile::tempdir().unwrap();
        assert!(capacity(dir.path()).unwrap().free_bytes > 16 << 20);
        // `statvfs` treats the link like a mount point.
        symlink(small.path(), dir.path().join(name)).unwrap();
        let storage = capacity(dir.path()).unwrap();
        assert!(storage.free_bytes < 16 << 20, "{storage:?}");
        assert_eq!(storage.total_bytes <= 16 << 20, name == "seg", "{storage:?}");
    }
}
