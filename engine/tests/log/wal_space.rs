//! Checks that a [`Wal`] on a real disk recovers from being full, and returns its space.

use std::fs;
use std::path::Path;

use engine::Wal;
use engine::wal::{Error, Options};

use crate::wal::on_backends;

fn limited(mut options: Options, mebibytes: u64) -> Options {
    options.space_bytes_max = mebibytes << 20;
    options
}

/// Appends up to `mebibytes` MiB, and returns the number of entries that were accepted.
fn fill(wal: &Wal, mebibytes: usize) -> usize {
    let count = (0..16 * mebibytes).take_while(|_| wal.append(vec![7; 65_000]).is_ok()).count();
    assert!(matches!(wal.sync(), Ok(()) | Err(Error::Full)));
    count
}

fn drain(wal: &Wal, state_bytes: usize) {
    wal.checkpoint(wal.durable_index(), &vec![1; state_bytes]).unwrap();
    wal.trim().unwrap();
}

fn log_files(dir: &Path) -> Vec<std::path::PathBuf> {
    let paths = fs::read_dir(dir.join("seg")).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = paths.filter(|path| path.extension().unwrap() == "seg").collect();
    files.sort();
    files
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

/// Regression: a closed log opened with a prefix of its entries after its newest files were lost.
#[test]
fn closed_log_without_its_newest_files_is_corrupt() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        fill(&wal, 6);
        wal.close().unwrap();
        log_files(dir)[4..].iter().for_each(|path| fs::remove_file(path).unwrap());
        assert!(matches!(Wal::open_with(dir, &options), Err(Error::Corrupt { .. })));
    });
}
