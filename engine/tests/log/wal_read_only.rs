//! Checks [`Wal::open_read_only`] on a real disk.

use std::fs;
use std::path::Path;
use std::thread;

use engine::Wal;
use engine::wal::{Error, Options, ReadOnly};
use kit::tool::USER_NAMESPACES;

use crate::wal_support::{
    append_upto, child_dir, contents, corrupt, encrypted, find, isolated, on_backends,
    on_default_backend, overwrite, payload, run_child,
};

/// Closes a log of several files, with the entries 101 to 800, two checkpoints and metadata.
fn write_log(dir: &Path, options: &Options) {
    let wal = Wal::open_with(dir, options).unwrap();
    append_upto(&wal, 900);
    wal.truncate_after(800).unwrap();
    wal.checkpoint(100, b"older state").and(wal.checkpoint(200, b"newer state")).unwrap();
    wal.set_metadata("vote").unwrap();
    wal.close().unwrap();
}

fn assert_has_entries(log: &ReadOnly, first: u64, last: u64) {
    assert_eq!((log.first_index(), log.last_index()), (first, last));
    assert!(log.read(last - 1).unwrap() == payload(last - 1));
    let found = log.entries(..).map(Result::unwrap).map(|it| (it.index, it.payload.to_vec()));
    assert!(found.eq((first..=last).map(|index| (index, payload(index)))));
    assert!(matches!(log.read(first - 1), Err(Error::Trimmed { .. })));
    assert!(matches!(log.read(last + 1), Err(Error::Beyond { .. })));
}

fn assert_is_written_log(log: &ReadOnly) {
    assert_has_entries(log, 101, 800);
    let checkpoint = log.last_checkpoint().unwrap().unwrap();
    assert!(checkpoint.index == 200 && checkpoint.state == b"newer state");
    assert_eq!(log.metadata(), b"vote");
    assert!(!log.recovery_report().has_damage(), "{}", log.recovery_report());
}

/// Passes the log to `check`, and then checks that no file has changed.
fn inspect(dir: &Path, options: &Options, check: impl FnOnce(&ReadOnly)) {
    let before = contents(dir);
    check(&Wal::open_read_only(dir, options).unwrap());
    assert!(contents(dir) == before, "a file has changed");
}

#[test]
fn reader_needs_no_options_and_changes_no_file() {
    on_backends(|dir, options| {
        write_log(dir, &options);
        let mut invalid = Options::default();
        (invalid.slot_bytes, invalid.space_bytes_max) = (1, 1);
        inspect(dir, &invalid, assert_is_written_log);
        // A copy may lack the lock file, and a crash may leave a temporary file.
        fs::remove_file(dir.join("LOCK")).unwrap();
        fs::write(dir.join("seg/000000ff.tmp"), "unfinished").unwrap();
        inspect(dir, &Options::default(), assert_is_written_log);
    });
}

#[test]
fn reader_of_an_encrypted_log_needs_its_key_and_does_not_rotate_it() {
    on_default_backend(|dir, options| {
        let with_keys = |secrets| encrypted(options.clone(), secrets);
        write_log(dir, &with_keys(&[1]));
        for secrets in [&[][..], &[2]] {
            let result = Wal::open_read_only(dir, &with_keys(secrets));
            assert!(matches!(result, Err(Error::Key { .. })), "{result:?}");
        }
        inspect(dir, &with_keys(&[2, 1]), assert_is_written_log);
    });
}

#[test]
fn reader_works_on_a_read_only_mount() {
    if let Some(dir) = child_dir() {
        assert!(matches!(Wal::open(&dir), Err(Error::Io { .. })));
        assert_is_written_log(&Wal::open_read_only(dir, &Options::default()).unwrap());
    } else if kit::require(kit::Capability::UserNamespaces) {
        on_default_backend(|dir, options| {
            write_log(dir, &options);
            let script = r#"mount --bind -o ro "$0" "$0" && exec "$@""#;
            let shell = ["sh", "-c", script, dir.to_str().unwrap()];
            run_child(&[&["unshare"], &USER_NAMESPACES[..], &shell].concat(), dir);
        });
    }
}

#[test]
fn reader_starts_no_thread() {
    let threads = || fs::read_dir("/proc/self/task").unwrap().count();
    isolated(|| {
        on_default_backend(|dir, options| {
            write_log(dir, &options);
            let before = threads();
            let log = Wal::open_read_only(dir, &options).unwrap();
            assert_is_written_log(&log);
            // A thread of the writer may still have been exiting.
            assert!(threads() <= before);
        });
    });
}

#[test]
fn readers_share_a_directory_with_each_other_but_not_with_a_writer() {
    on_default_backend(|dir, options| {
        write_log(dir, &options);
        let readers = [(); 2].map(|()| Wal::open_read_only(dir, &options).unwrap());
        thread::scope(|scope| {
            for reader in readers.iter().cycle().take(6) {
                scope.spawn(|| assert_is_written_log(reader));
            }
            assert!(matches!(Wal::open_with(dir, &options), Err(Error::Locked { .. })));
        });
        drop(readers);
        let _writer = Wal::open_with(dir, &options).unwrap();
        assert!(matches!(Wal::open_read_only(dir, &options), Err(Error::Locked { .. })));
    });
}

#[test]
fn reader_ignores_a_torn_tail_and_leaves_it() {
    on_backends(|dir, options| {
        append_upto(&Wal::open_with(dir, &options).unwrap(), 20);
        let closed = ["META", "seg/TAIL"].map(|it| (dir.join(it), fs::read(dir.join(it)).unwrap()));
        append_upto(&Wal::open_with(dir, &options).unwrap(), 60);
        // Undo the second close, and the end of the last write.
        closed.iter().try_for_each(|(path, bytes)| fs::write(path, bytes)).unwrap();
        let (path, offset) = find(&dir.join("seg"), &payload(50)).unwrap();
        overwrite(&path, offset, &vec![0; 64 << 10]);
        inspect(dir, &options, |log| {
            assert_has_entries(log, 1, 20);
            assert!(log.recovery_report().torn.is_some() && !log.recovery_report().has_damage());
        });
    });
}

#[test]
fn reader_opens_a_log_whose_last_entry_is_corrupt() {
    on_backends(|dir, options| {
        append_upto(&Wal::open_with(dir, &options).unwrap(), 20);
        corrupt(dir, "seg", &payload(20));
        inspect(dir, &options, |log| {
            assert!(log.last_index() == 20 && log.recovery_report().has_damage());
            let results: Vec<_> = log.entries(..).collect();
            assert!(matches!(results[19..], [Err(Error::Corrupt { .. })]));
            assert!(log.read(19).unwrap() == payload(19));
        });
    });
}

#[test]
fn reader_falls_back_from_a_corrupt_checkpoint_and_leaves_it() {
    on_default_backend(|dir, options| {
        write_log(dir, &options);
        corrupt(dir, "ckpt", b"newer state");
        inspect(dir, &options, |log| {
            assert_eq!(log.last_checkpoint().unwrap().unwrap().state, b"older state");
            assert!(log.recovery_report().has_damage());
            assert_has_entries(log, 101, 800);
        });
    });
}

#[test]
fn reader_creates_no_log() {
    on_default_backend(|dir, options| {
        for dir in [dir, &dir.join("absent")] {
            let result = Wal::open_read_only(dir, &options);
            assert!(matches!(result, Err(Error::Io { .. })), "{result:?}");
        }
        assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
    });
}
