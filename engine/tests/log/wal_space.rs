//! Checks how much space a [`Wal`] on a real disk takes, that it recovers from being full, and that
//! it returns its space.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use engine::Wal;
use engine::wal::{Backend, Options};
use kit::small_disk::SmallDisk;

use crate::wal_support::{drain, fill, limited, log_files, on_backends, on_default_backend, small};

fn allocated_mebibytes(dir: &Path) -> u64 {
    let output = Command::new("du").arg("-sm").arg(dir).output().unwrap();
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

/// Regression: a log of one entry took 260 MiB.
#[test]
fn new_default_log_has_one_file() {
    on_default_backend(|dir, _| {
        for _ in 0..2 {
            let wal = Wal::open(dir).unwrap();
            wal.append("entry").and_then(|_| wal.sync()).unwrap();
            let excess = || Some(allocated_mebibytes(dir)).filter(|mebibytes| *mebibytes > 72);
            assert_eq!(kit::wait::within(Duration::from_millis(300), excess), None);
        }
        assert_eq!(log_files(dir).len(), 1);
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
