//! Checks what a [`Wal`] on a real disk finds after a restart: its start, its end, and damage.

use std::fs;
use std::path::Path;

use engine::Wal;
use engine::wal::{Backend, Error, Options};

use crate::wal_support::{
    BLOCK_BYTES, append_upto, checked_indices, child_dir, contents, corrupt, corrupt_frame_header,
    find, kill_child_after, log_files, on_backends, on_default_backend, overwrite, payload, small,
    tell_parent,
};

/// Closes a log of three files, passes the newest one to `lose`, and expects that the last entry
/// is reported as corrupt.
fn assert_lost_end_is_corrupt(lose: impl Fn(&Path, &Path)) {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 800);
        wal.close().unwrap();
        lose(dir, &find(&dir.join("seg"), &payload(800)).unwrap().0);
        let before = contents(&dir.join("seg"));
        let opened = Wal::open_with(dir, &options);
        assert!(opened.is_ok() || contents(&dir.join("seg")) == before, "a refusal has changed it");
        let result = opened.and_then(|wal| wal.read(800));
        assert!(matches!(result, Err(Error::Corrupt { .. })), "{result:?}");
    });
}

/// Regression: the log opened without its last write, which it reported as torn.
#[test]
fn closed_log_with_a_zeroed_end_is_corrupt() {
    assert_lost_end_is_corrupt(|_, newest| {
        let last = fs::read(newest).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
        overwrite(newest, (last / BLOCK_BYTES - 1) * BLOCK_BYTES, &[0; 8 << 10]);
    });
}

/// Regression: the log opened without the entries of that file, and reported nothing.
#[test]
fn closed_log_with_a_zeroed_newest_file_is_corrupt() {
    assert_lost_end_is_corrupt(|_, newest| overwrite(newest, 0, &vec![0; 1 << 20]));
}

/// Regression: a closed log opened with a prefix of its entries after its newest files were lost.
#[test]
fn closed_log_without_its_newest_files_is_corrupt() {
    assert_lost_end_is_corrupt(|dir, newest| {
        for path in log_files(dir).iter().filter(|path| *path >= newest) {
            fs::remove_file(path).unwrap();
        }
    });
}

/// Regression: discarded entries reappeared until their file was reused.
#[test]
fn discarded_entries_stay_discarded_after_a_close() {
    on_backends(|dir, options| {
        let mut wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 100);
        for (checkpoint, trims, first) in
            [(20, false, 1), (40, false, 21), (40, true, 41), (100, true, 101)]
        {
            wal.checkpoint(checkpoint, b"state").unwrap();
            if trims {
                wal.trim().unwrap();
            }
            wal.close().unwrap();
            wal = Wal::open_with(dir, &options).unwrap();
            assert_eq!((wal.first_index(), wal.last_index()), (first, 100));
            assert!(checked_indices(&wal).into_iter().eq(first..=100));
            assert!(matches!(wal.read(first - 1), Err(Error::Trimmed { .. })));
            assert!(!wal.recovery_report().has_damage(), "{}", wal.recovery_report());
        }
    });
}

/// Regression: a trim changed only the log's memory.
#[test]
fn trim_survives_a_kill() {
    let _deadline = kit::wait::Deadline::start();
    let options = small(Backend::Auto);
    if let Some(dir) = child_dir() {
        let wal = Wal::open_with(dir, &options).unwrap();
        loop {
            append_upto(&wal, wal.last_index() + 5);
            wal.checkpoint(wal.last_index() - 2, b"").unwrap();
            wal.trim().unwrap();
            tell_parent(wal.first_index());
        }
    }
    let dir = kit::scratch::dir();
    for trims in [1, 4, 2] {
        let first = kill_child_after(dir.path(), trims);
        let wal = Wal::open_with(&dir, &options).unwrap();
        assert!(first > 1 && wal.first_index() >= first, "{} < {first}", wal.first_index());
        assert!(checked_indices(&wal).len() >= 2);
    }
}

/// Regression: with one checkpoint left, the log started at the beginning of its file again.
#[test]
fn first_index_does_not_decrease_when_a_checkpoint_is_corrupt() {
    for (lost, left) in [("older state", 20), ("newer state", 10)] {
        on_default_backend(|dir, options| {
            let wal = Wal::open_with(dir, &options).unwrap();
            append_upto(&wal, 30);
            wal.checkpoint(10, b"older state").unwrap();
            wal.checkpoint(20, b"newer state").unwrap();
            let mut first = wal.first_index();
            drop(wal);
            corrupt(dir, "ckpt", lost.as_bytes());
            for _ in 0..2 {
                let wal = Wal::open_with(dir, &options).unwrap();
                assert_eq!(wal.last_checkpoint().unwrap().unwrap().index, left);
                assert!((first..=left + 1).contains(&wal.first_index()), "{}", wal.first_index());
                first = wal.first_index();
                assert!(checked_indices(&wal).into_iter().eq(first..=30));
            }
        });
    }
}

/// Closes a log that has discarded the entries up to 50. Frames end with the entries 9, 10,
/// 19, 20 and so on up to 80, and the entries up to 100 share one.
fn write_trimmed_log(dir: &Path, options: &Options) {
    for last in (1..=80).filter(|last| matches!(last % 10, 9 | 0)) {
        append_upto(&Wal::open_with(dir, options).unwrap(), last);
    }
    let wal = Wal::open_with(dir, options).unwrap();
    append_upto(&wal, 100);
    wal.checkpoint(50, b"state").unwrap();
    wal.trim().unwrap();
    wal.close().unwrap();
}

/// Regression: the open failed if the discarded entry was in the newest file.
#[test]
fn damage_in_discarded_entries_is_harmless() {
    on_backends(|dir, options| {
        write_trimmed_log(dir, &options);
        let damages: [&dyn Fn(); 3] = [
            &|| corrupt(dir, "seg", &payload(10)),
            &|| corrupt_frame_header(dir, &payload(20)),
            &|| corrupt_frame_header(dir, &payload(50)),
        ];
        for damage in damages {
            damage();
            let wal = Wal::open_with(dir, &options).unwrap();
            assert!(checked_indices(&wal).into_iter().eq(51..=100));
        }
    });
}

/// Regression: the open failed, although the same damage in an older file failed only a read.
#[test]
fn corrupt_entry_in_the_newest_file_fails_only_its_read() {
    on_backends(|dir, options| {
        write_trimmed_log(dir, &options);
        corrupt(dir, "seg", &payload(60));
        corrupt_frame_header(dir, &payload(70));
        corrupt(dir, "seg", &payload(90));
        // The second open finds the damage in an older file.
        for last in [100, 700] {
            let wal = Wal::open_with(dir, &options).unwrap();
            assert_eq!(wal.last_index(), last);
            assert!(last > 100 || wal.recovery_report().has_damage());
            for index in 51..=last {
                match (index, wal.read(index)) {
                    (60 | 90, read) => assert!(matches!(read, Err(Error::Corrupt { .. }))),
                    (_, read) => assert!(read.expect("it is intact") == payload(index), "{index}"),
                }
            }
            let results: Vec<_> = wal.entries(88..).collect();
            assert!(matches!(results[..], [Ok(_), Ok(_), Err(Error::Corrupt { .. })]));
            append_upto(&wal, 700);
            wal.close().unwrap();
        }
        let wal = Wal::open_with(dir, &options).unwrap();
        wal.checkpoint(90, b"state").unwrap();
        wal.trim().unwrap();
        assert!(checked_indices(&wal).into_iter().eq(91..=700));
    });
}

/// Regression: the trim was recorded only in the last block, whose loss went unnoticed.
#[test]
fn damaged_end_of_a_closed_log_does_not_undo_a_trim() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        wal.checkpoint(10, b"state").unwrap();
        wal.trim().unwrap();
        wal.close().unwrap();
        let path = &log_files(dir)[0];
        overwrite(path, BLOCK_BYTES, &[0; 8 << 10]);
        assert_eq!(Wal::open_read_only(dir, &options).unwrap().first_index(), 11);
    });
}
