//! Checks the background thread and the release of resources, on a real disk.

use std::time::Duration;
use std::{fs, thread};

use kit::wait::{self, Deadline};

use super::*;
use crate::disk::open::open_disk;
use crate::disk::relay::Relay;
use crate::fuzzing::IDENTITY;

fn small() -> Options {
    Options { slot_bytes: 1 << 20, checkpoint_bytes: 4096, ..Options::default() }
}

/// Waits until `log` refuses entries, without waking its background thread.
fn refusal(log: &SharedLog<RelayedDisk>) -> String {
    wait::until_some("the log refuses entries", || log.append(&[""; 0]).err()).to_string()
}

#[test]
fn background_thread_is_woken_to_start_and_end_and_its_panic_stops_the_log() {
    let (dir, options, _deadline) = (kit::scratch::dir(), small(), Deadline::start());
    let lock = DirLock::acquire(dir.path()).unwrap();
    let (mut background, disk) = Background::start(dir.path(), &options, lock).unwrap();
    // A second relay diverts the wakeups to this test.
    let (diverted, _, mut wakeups) = Relay::to(open_disk(dir.path(), Backend::Syscall).unwrap().0);
    let relay = std::mem::replace(&mut background.relay, diverted);
    let engine = crate::open(disk, dir.path(), options.for_engine(), IDENTITY).unwrap().engine;
    let log = Arc::new(SharedLog::new(engine, &options, None, Box::new(|| panic!("clock"))));
    background.drive(&log);
    wakeups.wait(Duration::MAX);
    relay.wake_backend();
    assert!(refusal(&log).contains("panicked"));
    drop(background);
    wakeups.wait(Duration::MAX);
}

#[test]
fn idle_log_notices_a_deleted_file() {
    let (dir, _deadline) = (kit::scratch::dir(), Deadline::start());
    let wal = Wal::open_with(&dir, &small()).unwrap();
    fs::remove_file(dir.path().join(crate::format::META_PATH)).unwrap();
    assert!(refusal(&wal.log).contains("deleted or moved"));
}

#[test]
fn log_that_a_panic_drops_writes_nothing() {
    let (dir, _deadline) = (kit::scratch::dir(), Deadline::start());
    let wal = Wal::open_with(&dir, &small()).unwrap();
    wal.append("unsynced").unwrap();
    let owner = thread::spawn(move || panic!("while it owns {wal:?}"));
    assert!(owner.join().is_err());
    assert_eq!(Wal::open_with(&dir, &small()).unwrap().last_index(), 0);
}

#[test]
fn deleted_checkpoints_and_closed_logs_keep_no_file_open() {
    let (dir, _deadline) = (kit::scratch::dir(), Deadline::start());
    let root = dir.path().canonicalize().unwrap();
    let open_files = || {
        let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let paths = descriptors.filter_map(|it| fs::read_link(it.path()).ok());
        paths.filter(|path| path.starts_with(&root)).collect::<Vec<_>>()
    };
    let wal = Wal::open_with(&dir, &small()).unwrap();
    for _ in 0..3 {
        wal.checkpoint(wal.append("entry").unwrap(), b"state").unwrap();
    }
    wal.trim().unwrap();
    let is_deleted = |path: &Path| path.starts_with(root.join("ckpt")) && !path.exists();
    wait::until("deleted files are closed", || !open_files().iter().any(|it| is_deleted(it)));
    let log = Arc::downgrade(&wal.log);
    wal.close().unwrap();
    assert_eq!((log.strong_count(), open_files()), (0, Vec::new()));
}
