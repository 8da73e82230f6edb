//! Tests logs at the limit on open files. That limit belongs to the process, so each test runs
//! in a child.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use engine::Wal;
use engine::wal::{Backend, Error, Options};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::wal_support::{drain, isolated, log_files, on_backends, small};

fn limit_descriptors(count: u64) {
    let limit = Rlimit { current: Some(count), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
}

/// Three of these payloads fill a file of [`tiny`].
fn payload(index: u64) -> Vec<u8> {
    index.to_le_bytes().repeat(2_000)
}

fn tiny(mut options: Options) -> Options {
    options.slot_bytes = 64 << 10;
    options
}

fn write(wal: &Wal) -> Result<(), Error> {
    wal.append(payload(wal.last_index() + 1)).and_then(|_| wal.sync())
}

/// Creates a log of at least `files` files, and opens it again.
fn with_files(dir: &Path, options: &Options, files: u64) -> Wal {
    let wal = Wal::open_with(dir, options).unwrap();
    (0..3 * files).for_each(|_| write(&wal).unwrap());
    wal.close().unwrap();
    assert!(log_files(dir).len() as u64 >= files);
    Wal::open_with(dir, options).unwrap()
}

fn assert_payloads(entries: engine::wal::Entries<'_>, last: u64) {
    assert!(entries.map(|it| it.unwrap().payload).eq((1..=last).map(payload)));
}

/// Regression: a log needed a descriptor for each file, so it could be neither read nor trimmed.
#[test]
fn log_with_more_files_than_descriptors_is_written_read_and_trimmed() {
    isolated(|| {
        limit_descriptors(48);
        on_backends(|dir, options| {
            let options = tiny(options);
            assert_payloads(with_files(dir, &options, 140).entries(..), 420);
            assert_payloads(Wal::open_read_only(dir, &options).unwrap().entries(..), 420);
            let wal = Wal::open_with(dir, &options).unwrap();
            std::thread::scope(|scope| {
                for first in 1..=40 {
                    let (wal, indices) = (&wal, (first..=420).step_by(40));
                    scope.spawn(move || {
                        indices
                            .for_each(|index| assert!(wal.read(index).unwrap() == payload(index)));
                    });
                }
            });
            drain(&wal, 0);
            assert!(log_files(dir).len() < 10);
            write(&wal).unwrap();
        });
    });
}

#[test]
fn log_reuses_its_own_descriptors_while_the_application_has_all_others() {
    isolated(|| {
        limit_descriptors(64);
        on_backends(|dir, options| {
            let wal = with_files(dir, &tiny(options), 40);
            wal.trim().unwrap();
            let burst: Vec<File> = std::iter::from_fn(|| File::open(dir).ok()).collect();
            assert_payloads(wal.entries(..), 120);
            (0..3).for_each(|_| write(&wal).unwrap());
            drop(burst);
        });
    });
}

/// Regression: an open that lacked the descriptor of its tail file advised to free disk space.
#[test]
fn open_without_enough_descriptors_does_not_blame_the_disk() {
    isolated(|| {
        on_backends(|dir, options| {
            let opens = |count: &u64| {
                limit_descriptors(*count);
                let opened = Wal::open_with(dir.join(count.to_string()), &options);
                limit_descriptors(128);
                let message = opened.as_ref().err().map_or_default(Error::to_string);
                assert!(!message.contains("space"), "with {count} descriptors: {message}");
                opened.is_ok()
            };
            assert!((0..40).find(opens).is_some_and(|count| count > 4));
        });
    });
}

/// A limit of 0 has the effect of an application that takes each descriptor that the log closes.
#[test]
fn log_without_any_descriptor_names_the_shortage_and_continues_after_it() {
    isolated(|| {
        on_backends(|dir, options| {
            let wal = with_files(dir, &tiny(options), 40);
            write(&wal).unwrap();
            limit_descriptors(0);
            let read = (1..=120).find_map(|index| wal.read(index).err()).unwrap();
            let written = (0..100).find_map(|_| write(&wal).err()).unwrap();
            assert!(matches!(wal.set_metadata("vote"), Ok(()) | Err(Error::Full)));
            limit_descriptors(128);
            assert!(matches!((&read, &written), (Error::Io { .. }, Error::Full)), "{read:?}");
            for error in [read, written] {
                assert!(error.to_string().contains("ulimit -n"), "{error}");
            }
            kit::wait::until("the log continues", || write(&wal).is_ok());
            assert_payloads(wal.entries(..), wal.last_index());
        });
    });
}

/// The new file is likely to get the inode number of the deleted one.
#[test]
fn replacement_of_a_closed_file_is_detected() {
    on_backends(|dir, options| {
        let wal = with_files(dir, &tiny(options), 40);
        let first = &log_files(dir)[0];
        let is_first = |fd: fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|it| it == *first);
        (4..=120).for_each(|index| drop(wal.read(index).unwrap()));
        assert!(!fs::read_dir("/proc/self/fd").unwrap().flatten().any(is_first));
        let bytes = fs::read(first).unwrap();
        fs::remove_file(first).and_then(|()| fs::write(first, bytes)).unwrap();
        let error = kit::wait::until_some("the log notices", || wal.trim().err());
        let is_missing =
            matches!(&error, Error::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        assert!(is_missing, "{error:?}");
    });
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
    // These logs take so much of the share that the other two cannot open all the files they may.
    let others = kit::scratch::dir();
    let open = |name| Wal::open_with(others.path().join(name), &options).unwrap();
    let _others = ["a", "b", "c", "d"].map(open);
    let logs = dirs.each_ref().map(|dir| Wal::open_with(dir.path(), &options).unwrap());
    // Each log needs a few files to recover from being full.
    for wal in &logs {
        for _ in 0..40 {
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
