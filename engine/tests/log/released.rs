//! Opens, reads and continues the `Wal` directories that release 0.1.5 (commit 09089c1c) has
//! written. The workspace's `tests/golden/README.md` describes them.

use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use engine::wal::{Error, Options};
use engine::{Key, Wal};
use kit::{Capability, require};
use tempfile::TempDir;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/09089c1c/wal.tar.xz");

#[test]
fn plain_wal_of_09089c1c_is_read_and_continued() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("plain") else { return };
    check(dir.path(), &options(None), 1_600);
}

#[test]
fn encrypted_wal_of_09089c1c_is_read_and_continued_only_with_its_key() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("encrypted") else { return };
    // The key was rotated from 1 to 2.
    for secret in [None, Some(1)] {
        assert!(matches!(Wal::open_with(&dir, &options(secret)), Err(Error::Key { .. })));
    }
    check(dir.path(), &options(Some(2)), 80);
}

/// Returns `None` if the test must be skipped.
fn unpack(name: &str) -> Option<TempDir> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let (dir, mut tar) = (kit::scratch::dir(), Command::new("tar"));
    tar.args(["-xJf", ARCHIVE, "--strip-components=1", "-C"]).arg(dir.path()).arg(name);
    kit::tool::run(&mut tar).unwrap();
    Some(dir)
}

fn options(secret: Option<u8>) -> Options {
    let mut options = Options::default();
    (options.slot_bytes, options.checkpoint_bytes) = (1 << 20, 64 << 10);
    options.keyring = secret.map(|secret| Arc::new(vec![Key::new([secret; 32])]) as _);
    options
}

fn payload(index: u64) -> Vec<u8> {
    index.to_le_bytes().repeat(usize::try_from(index % 1_000).unwrap())
}

fn state(index: u64) -> Vec<u8> {
    format!("state at {index}\n").repeat(500).into_bytes()
}

/// Checks a log that ends at `last`, and extends it into another file.
fn check(dir: &Path, options: &Options, last: u64) {
    let (older, newer) = (last / 2, last / 4 * 3);
    let wal = Wal::open_with(dir, options).unwrap();
    check_contents(&wal, older + 1..=last, newer);

    let added = last + 1..=last + 500;
    assert_eq!(wal.append_batch(added.clone().map(payload).collect::<Vec<_>>()).unwrap(), added);
    wal.checkpoint(last + 1, &state(last + 1)).unwrap();
    wal.close().unwrap();
    check_contents(&Wal::open_with(dir, options).unwrap(), newer + 1..=*added.end(), last + 1);
}

/// Discarded entries may precede the `retained` ones, until their file is reused.
fn check_contents(wal: &Wal, retained: RangeInclusive<u64>, checkpoint: u64) {
    let report = wal.recovery_report();
    assert!(!report.has_damage() && report.torn.is_none(), "{report}");
    let found = wal.last_checkpoint().unwrap().unwrap();
    assert_eq!((found.index, found.state), (checkpoint, state(checkpoint)));
    let (first, last) = retained.into_inner();
    assert!(wal.first_index() <= first, "the log starts at {}", wal.first_index());
    assert_eq!(wal.read(first).unwrap(), payload(first));
    let entries = wal.entries(..).map(Result::unwrap).map(|it| (it.index, it.payload.to_vec()));
    assert!(entries.eq((wal.first_index()..=last).map(|index| (index, payload(index)))));
}
