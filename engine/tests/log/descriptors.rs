//! Tests logs at the limit on open files. That limit belongs to the process, so each test runs
//! in a child.

use std::fs::File;

use engine::Wal;
use engine::wal::{Backend, Error};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::wal_support::{isolated, small};

fn limit_descriptors(count: u64) {
    setrlimit(Resource::Nofile, Rlimit { current: Some(count), maximum: Some(count) }).unwrap();
}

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
    isolated(fill_two_logs);
}

/// Regression: a new log took 13 descriptors, so the 79th one failed to open.
#[test]
fn hundred_logs_fit_into_the_usual_limit() {
    isolated(|| {
        limit_descriptors(1_024);
        let dir = kit::scratch::dir();
        let open = |number: u32| {
            let wal = Wal::open_with(dir.path().join(number.to_string()), &small(Backend::Auto))?;
            wal.append("entry").and_then(|_| wal.sync()).map(|()| wal)
        };
        let logs: Vec<Wal> = (0..100).map(open).map(Result::unwrap).collect();
        let application: Result<Vec<_>, _> = (0..16).map(|_| File::open(&dir)).collect();
        assert!(application.is_ok(), "{application:?}");
        for wal in logs {
            wal.checkpoint(1, b"state").and_then(|()| wal.close()).unwrap();
        }
    });
}

fn fill_two_logs() {
    limit_descriptors(128);
    let options = small(Backend::Auto);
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
