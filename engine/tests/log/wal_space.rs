//! Checks how much space a [`Wal`] on a real disk takes, that it recovers from being full, and that
//! it returns its space.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use engine::Wal;
use engine::wal::{Backend, Error, Options};
use kit::small_disk::SmallDisk;

use crate::wal_support::{
    checked_indices, drain, fill, io_counter, isolated, limited, log_files, on_backends,
    on_default_backend, payload, small, sync_each_upto,
};

fn allocated_kibibytes(dir: &Path) -> u64 {
    let output = Command::new("du").arg("-sk").arg(dir).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().next().unwrap().parse().unwrap()
}

/// Checks that a log with room for two files or more is not full early, and can reuse its files.
fn assert_cycles(dir: &Path, options: &Options) {
    let wal = Wal::open_with(dir, options).unwrap();
    let write = || wal.append("entry").and_then(|_| wal.sync()).err();
    let error = kit::wait::within(Duration::from_millis(300), write);
    assert!(error.is_none(), "{error:?}");
    for round in 0..4 {
        let bytes = fill(&wal, 64) as u64 * 65_000;
        assert!((options.slot_bytes / 2..48 << 20).contains(&bytes), "{bytes} in round {round}");
        drain(&wal, 1_000);
    }
    let last = wal.last_index();
    wal.close().unwrap();
    let wal = Wal::open_with(dir, options).unwrap();
    assert_eq!(wal.append("entry").unwrap(), last + 1);
    wal.close().unwrap();
}

fn assert_stays_small(dir: &Path, options: &Options) {
    for _ in 0..2 {
        let wal = Wal::open_with(dir, options).unwrap();
        wal.append("entry").and_then(|_| wal.sync()).unwrap();
        let excess = || Some(allocated_kibibytes(dir)).filter(|kibibytes| *kibibytes > 512);
        assert_eq!(kit::wait::within(Duration::from_millis(300), excess), None);
    }
    assert_eq!(log_files(dir).len(), 1);
}

fn default_on(backend: Backend) -> Options {
    let mut options = Options::default();
    options.backend = backend;
    options
}

/// Regression: a log of one entry took 68 MiB.
#[test]
fn new_default_log_takes_half_a_mebibyte() {
    on_backends(|dir, options| assert_stays_small(dir, &default_on(options.backend)));
}

/// Regression: the reserve for overwrites took another 128 MiB.
#[test]
fn new_default_log_takes_half_a_mebibyte_on_xfs() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::format(1 << 30, ("mkfs.xfs", &[]), &[]) else { return };
    assert_stays_small(&disk.path().join("log"), &Options::default());
}

#[test]
fn first_file_that_cannot_grow_makes_the_log_full() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::mount(16 << 20) else { return };
    for backend in [Backend::Auto, Backend::Syscall] {
        let (dir, mut options) = (disk.path().join(format!("{backend:?}")), default_on(backend));
        options.slot_bytes = 32 << 20;
        let wal = Wal::open_with(&dir, &options).unwrap();
        sync_each_upto(&wal, 100);
        // This waits for the checkpoint's reserve.
        wal.trim().unwrap();
        disk.fill().unwrap();
        let write = |index| wal.append(payload(index)).and_then(|_| wal.sync()).err();
        assert!(matches!((101..).find_map(write), Some(Error::Full)));
        let durable = wal.durable_index();
        wal.checkpoint(50, b"state").and_then(|()| wal.trim()).unwrap();
        drop(wal);

        let wal = Wal::open_with(&dir, &options).unwrap();
        assert!(checked_indices(&wal).into_iter().eq(51..=durable));
        disk.free().unwrap();
        // An allocation that began on the full disk can fail after an entry has been accepted.
        for index in durable + 1..=durable + 100 {
            kit::wait::until("the log accepts an entry", || wal.append(payload(index)).is_ok());
            kit::wait::until("the log has space", || wal.sync().is_ok());
        }
        assert!(checked_indices(&wal).into_iter().eq(51..=durable + 100));
    }
}

#[test]
fn entry_beyond_the_allocated_part_waits_for_space() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::mount(16 << 20) else { return };
    let (dir, large) = (disk.path().join("log"), vec![7; 1 << 20]);
    let mut options = Options::default();
    options.slot_bytes = 32 << 20;
    let wal = Wal::open_with(&dir, &options).unwrap();
    sync_each_upto(&wal, 3);
    disk.fill().unwrap();
    assert!(matches!(wal.append(&large).and_then(|_| wal.sync()), Err(Error::Full)));
    wal.set_metadata("vote").and_then(|()| wal.trim_before(2)).unwrap();
    wal.truncate_after(2).and_then(|()| wal.close()).unwrap();

    let wal = Wal::open(&dir).unwrap();
    sync_each_upto(&wal, 3);
    assert!(matches!(wal.append(&large).and_then(|_| wal.sync()), Err(Error::Full)));
    disk.free().unwrap();
    kit::wait::until("the log has space", || wal.sync().is_ok());
    assert!(wal.read(4).unwrap() == large);
}

/// Each copy has holes where the original has reserved blocks or zeros, also within its last entry.
#[test]
fn sparse_copies_of_a_small_log_keep_their_entries_and_grow() {
    on_backends(|dir, mut options| {
        options.slot_bytes = 8 << 20;
        let wal = Wal::open_with(dir.join("log"), &options).unwrap();
        sync_each_upto(&wal, 30);
        wal.append(vec![0; 100_000]).and_then(|_| wal.close()).unwrap();
        let script = "cp -r --sparse=always log sparse && cp -r --sparse=never log dense \
                      && mkdir tar && tar -cS -C log . | tar -x -C tar";
        assert!(
            Command::new("sh").args(["-c", script]).current_dir(dir).status().unwrap().success()
        );
        for copy in ["log", "sparse", "dense", "tar"].map(|name| dir.join(name)) {
            for last in [200, 600] {
                sync_each_upto(&Wal::open_with(&copy, &options).unwrap(), last);
            }
            let wal = Wal::open_with(&copy, &options).unwrap();
            let expected = |index| if index == 31 { vec![0; 100_000] } else { payload(index) };
            assert!(wal.entries(..).map(|it| it.unwrap().payload).eq((1..=600).map(expected)));
            assert!(allocated_kibibytes(&log_files(&copy)[0]) >= 8 << 10, "{}", copy.display());
        }
    });
}

#[test]
fn reopening_a_small_log_does_not_read_its_holes() {
    isolated(|| {
        let dir = kit::scratch::dir();
        let open = || Wal::open_with(dir.path(), &default_on(Backend::Syscall)).unwrap();
        sync_each_upto(&open(), 100);
        let before = io_counter("self", "rchar");
        assert_eq!(open().last_index(), 100);
        assert!(io_counter("self", "rchar") - before < 4 << 20);
    });
}

#[test]
fn log_preallocates_a_file_for_each_eighth_that_it_holds_up_to_three() {
    on_default_backend(|dir, mut options| {
        options.slot_bytes = 8 << 20;
        let wal = Wal::open_with(dir, &options).unwrap();
        for files in [2, 3, 4, 4] {
            wal.append(vec![7; 1_200_000]).and_then(|_| wal.sync()).unwrap();
            kit::wait::until("the log has grown", || log_files(dir).len() >= files);
            let excess = || Some(log_files(dir).len()).filter(|found| *found > files);
            assert_eq!(kit::wait::within(Duration::from_millis(100), excess), None);
        }
    });
}

/// Regression: an empty queue stayed full, because its volume had no room for a second file.
#[test]
fn default_log_cycles_on_a_small_volume() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::mount(24 << 20) else { return };
    let wal = Wal::open(disk.path().join("log")).unwrap();
    for _ in 0..300 {
        let index = wal.append(vec![1; 200_000]).unwrap();
        wal.trim_before(index + 1).unwrap();
    }
}

/// Regression: a log was full from its second entry on, unless its volume had room for four files.
#[test]
fn log_cycles_on_a_volume_with_room_for_two_files() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::mount(52 << 20) else { return };
    let mut options = small(Backend::Auto);
    options.slot_bytes = 16 << 20;
    let volume = rustix::fs::statvfs(disk.path()).unwrap();
    assert_eq!(volume.f_bavail * volume.f_frsize / options.slot_bytes, 2);
    assert_cycles(&disk.path().join("log"), &options);
}

#[test]
fn log_cycles_under_the_smallest_limit() {
    on_backends(|dir, mut options| {
        options.space_bytes_max = 5 * (options.slot_bytes + options.checkpoint_bytes);
        assert_cycles(dir, &options);
    });
}

/// Regression: once the state had outgrown its first reserve, every checkpoint and append failed.
#[test]
fn full_log_takes_checkpoints_of_a_growing_state() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 16)).unwrap();
        for kibibytes in (256..=1_536).step_by(64) {
            assert!((100..16 * 16).contains(&fill(&wal, 16)), "{kibibytes} KiB");
            drain(&wal, kibibytes << 10);
        }
    });
}

/// Regression: a log of one entry kept all its files, and refused a checkpoint of an eighth of
/// their size.
#[test]
fn trimmed_log_returns_its_files_and_reopens_without_damage() {
    on_backends(|dir, options| {
        let options = limited(options, 32);
        let wal = Wal::open_with(dir, &options).unwrap();
        fill(&wal, 26);
        drain(&wal, 0);
        assert!(log_files(dir).len() <= 7, "{:?}", log_files(dir));
        wal.close().unwrap();
        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(!wal.recovery_report().has_damage(), "{}", wal.recovery_report());
        fill(&wal, 1);
        drain(&wal, 8 << 20);
    });
}

/// Regression: the reserve was withheld while the reopened log tried to enlarge it.
#[test]
fn reopened_full_log_takes_a_checkpoint_at_once() {
    on_backends(|dir, options| {
        let options = limited(options, 8);
        for _ in 0..8 {
            fill(&Wal::open_with(dir, &options).unwrap(), 8);
            drain(&Wal::open_with(dir, &options).unwrap(), 64 << 10);
        }
    });
}
