//! Opens, reads and continues the `Wal` directories that releases from 0.1.5 (commit 09089c1c) on
//! have written. The workspace's `tests/golden/README.md` describes them.

use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use engine::wal::{Error, Options};
use engine::{Key, Wal};
use kit::{Capability, require};
use tempfile::TempDir;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden");

#[test]
fn plain_wal_of_09089c1c_is_read_and_continued() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("09089c1c", "plain") else { return };
    check(dir.path(), &options(None), 801..=1_600);
}

#[test]
fn encrypted_wal_of_09089c1c_is_read_and_continued_only_with_its_key() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("09089c1c", "encrypted") else { return };
    check(dir.path(), &options_with_only_key(dir.path()), 41..=80);
}

#[test]
fn truncated_and_trimmed_wal_of_ae369e1f_is_read_and_continued() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("ae369e1f", "plain") else { return };
    check_trimmed(dir.path(), &options(None), 1_201..=1_600);
}

#[test]
fn encrypted_wal_of_ae369e1f_is_read_and_continued_only_with_its_key() {
    let _deadline = kit::wait::Deadline::start();
    let Some(dir) = unpack("ae369e1f", "encrypted") else { return };
    check_trimmed(dir.path(), &options_with_only_key(dir.path()), 121..=160);
}

/// Returns `None` if the test must be skipped.
fn unpack(commit: &str, name: &str) -> Option<TempDir> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let (dir, mut tar) = (kit::scratch::dir(), Command::new("tar"));
    let archive = format!("{GOLDEN}/{commit}/wal.tar.xz");
    tar.args(["-xJf", &archive, "--strip-components=1", "-C"]).arg(dir.path()).arg(name);
    kit::tool::run(&mut tar).unwrap();
    Some(dir)
}

/// Checks that the log, whose key was rotated from 1 to 2, needs key 2.
fn options_with_only_key(dir: &Path) -> Options {
    for secret in [None, Some(1)] {
        assert!(matches!(Wal::open_with(dir, &options(secret)), Err(Error::Key { .. })));
    }
    options(Some(2))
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

/// Also checks the start mark, which hides the trimmed entries of the first file, and the metadata.
fn check_trimmed(dir: &Path, options: &Options, retained: RangeInclusive<u64>) {
    let reader = Wal::open_read_only(dir, options).unwrap();
    assert_eq!(reader.first_index()..=reader.last_index(), retained);
    drop(reader);
    check(dir, options, retained);
    assert_eq!(Wal::open_with(dir, options).unwrap().metadata(), b"vote for node 2");
}

/// Checks a log that has the `retained` entries, and extends it into another file.
fn check(dir: &Path, options: &Options, retained: RangeInclusive<u64>) {
    let last = *retained.end();
    let newer = last / 4 * 3;
    let wal = Wal::open_with(dir, options).unwrap();
    check_contents(&wal, retained, newer);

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
