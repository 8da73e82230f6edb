//! Tests logs at the limit on open files. That limit belongs to the process, so the test executes
//! this binary again.

use std::fs::File;
use std::process::Command;

use engine::Wal;
use engine::wal::{Error, Options};
use rustix::process::{Resource, Rlimit, setrlimit};

const LIMIT: u64 = 128;

/// Appends until the log fails, and returns the error.
fn fill(wal: &Wal) -> Error {
    let payload = vec![7; 100_000];
    std::iter::repeat_with(|| wal.append(&payload).and_then(|_| wal.sync()))
        .find_map(Result::err)
        .unwrap()
}

/// Regression: each log took seven eighths of the limit, and then advised to free disk space.
#[test]
fn logs_share_the_descriptors_and_name_their_shortage() {
    let _deadline = kit::wait::Deadline::start();
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "descriptors::fill_two_logs", "--ignored"])
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&child.stdout);
    assert!(child.status.success() && report.contains("1 passed"), "{report}");
}

#[test]
#[ignore = "it lowers the limit of its process, so another test runs it in a child"]
fn fill_two_logs() {
    setrlimit(Resource::Nofile, Rlimit { current: Some(LIMIT), maximum: Some(LIMIT) }).unwrap();
    let mut options = Options::default();
    (options.slot_bytes, options.checkpoint_bytes) = (1 << 20, 64 << 10);
    let dirs = [kit::scratch::dir(), kit::scratch::dir()];
    let logs = dirs.each_ref().map(|dir| Wal::open_with(dir.path(), &options).unwrap());
    // Each log needs a few files to recover from being full.
    for wal in &logs {
        for _ in 0..100 {
            wal.append(vec![7; 100_000]).unwrap();
        }
        wal.sync().unwrap();
    }
    for wal in &logs {
        let error = fill(wal);
        assert!(matches!(error, Error::Full), "{error}");
        assert!(error.to_string().contains("limit on open files"), "{error}");
    }
    let application: Result<Vec<_>, _> = (0..16).map(|_| File::open(dirs[0].path())).collect();
    assert!(application.is_ok(), "{application:?}");
    for wal in &logs {
        wal.checkpoint(wal.durable_index(), b"state").unwrap();
        let error = fill(wal);
        assert!(error.to_string().contains("limit on open files"), "{error}");
        wal.checkpoint(wal.durable_index(), b"state").unwrap();
        wal.trim().unwrap();
        wal.append(b"entry").and_then(|_| wal.sync()).unwrap();
    }
}
