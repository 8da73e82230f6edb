//! Checks the metadata of a [`Wal`] on a real disk.

use std::thread;

use engine::Wal;
use engine::format::{TAIL_PATH, TAIL_PLACE_BYTES, TAIL_PLACES};
use engine::wal::{Backend, Error, METADATA_BYTES_MAX};
use kit::small_disk::SmallDisk;

use crate::wal_support::{
    append_upto, checked_indices, child_dir, copy_of, drain, encrypted, fill, find,
    kill_child_after, limited, on_backends, on_default_backend, overwrite, small, sync_each_upto,
    tell_parent,
};

#[test]
fn metadata_of_up_to_4000_bytes_survives_a_restart() {
    for secrets in [&[][..], &[1]] {
        on_backends(|dir, options| {
            let (options, mut earlier) = (encrypted(options, secrets), Vec::new());
            for value in [vec![1; METADATA_BYTES_MAX], vec![0; 3], Vec::new(), vec![2]] {
                let wal = Wal::open_with(dir, &options).unwrap();
                assert_eq!(wal.metadata(), earlier);
                wal.set_metadata(&value).unwrap();
                let error = wal.set_metadata([0; 4_001]).unwrap_err();
                assert!(matches!(error, Error::TooLarge { bytes: 4_001, bytes_max: 4_000 }));
                assert_eq!(wal.metadata(), value);
                earlier = value;
            }
        });
    }
}

#[test]
fn metadata_and_entries_do_not_affect_each_other() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 10);
        wal.set_metadata("vote").unwrap();
        assert_eq!(wal.durable_index(), 0);
        fill(&wal, 8);
        wal.truncate_after(100).unwrap();
        drain(&wal, 0);
        wal.reset(500, b"state").unwrap();
        assert_eq!(wal.metadata(), b"vote");
        wal.close().unwrap();
        assert_eq!(Wal::open_with(dir, &options).unwrap().metadata(), b"vote");
    });
}

#[test]
fn metadata_is_encrypted_and_survives_a_key_rotation() {
    on_backends(|dir, options| {
        let open = |secrets| Wal::open_with(dir, &encrypted(options.clone(), secrets)).unwrap();
        open(&[1]).set_metadata("a secret vote").unwrap();
        for secrets in [&[1][..], &[2, 1], &[2]] {
            assert_eq!(open(secrets).metadata(), b"a secret vote");
            assert_eq!(find(dir, b"secret"), None);
        }
    });
}

#[test]
fn log_at_its_limit_takes_metadata() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 6)).unwrap();
        wal.append_batch(vec![vec![7; 65_000]; 100]).unwrap();
        assert!(matches!(wal.sync(), Err(Error::Full)));
        for byte in 1..=3 {
            wal.set_metadata([byte; METADATA_BYTES_MAX]).unwrap();
        }
        drop(wal);
        let wal = Wal::open_with(dir, &small(Backend::Auto)).unwrap();
        assert_eq!(wal.metadata(), [3; METADATA_BYTES_MAX]);
    });
}

#[test]
fn log_on_a_full_volume_takes_metadata() {
    let _deadline = kit::wait::Deadline::start();
    let Some(disk) = SmallDisk::mount(16 << 20) else { return };
    let (dir, options) = (disk.path().join("log"), small(Backend::Auto));
    let wal = Wal::open_with(&dir, &options).unwrap();
    assert!(fill(&wal, 16) < 16 * 16);
    for byte in 1..=3 {
        disk.fill().unwrap();
        let result = wal.set_metadata([byte; METADATA_BYTES_MAX]);
        assert!(result.is_ok(), "{result:?} in round {byte}");
    }
    drop(wal);
    assert_eq!(Wal::open_with(&dir, &options).unwrap().metadata(), [3; METADATA_BYTES_MAX]);
}

/// The truncation and the close also replace the file that holds the metadata.
#[test]
fn concurrent_writers_leave_one_whole_value() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        let write = |writer: u8| {
            for round in 0..10 {
                wal.set_metadata([writer, round].repeat(1_000)).unwrap();
                let value = wal.metadata();
                assert_eq!(value, value[..2].repeat(1_000));
                assert!(value[0] != writer || value[1] == round);
            }
        };
        thread::scope(|scope| {
            for writer in 0..4 {
                scope.spawn(move || write(writer));
            }
            for last in 1..=10 {
                append_upto(&wal, last + 1);
                wal.truncate_after(last).unwrap();
            }
        });
        let value = wal.metadata();
        wal.close().unwrap();
        assert!(value[1] == 9 && Wal::open_with(dir, &options).unwrap().metadata() == value);
    });
}

#[test]
fn metadata_survives_a_kill() {
    let _deadline = kit::wait::Deadline::start();
    let options = small(Backend::Auto);
    let term_of = |wal: &Wal| wal.metadata().try_into().map_or(0, u64::from_le_bytes);
    if let Some(dir) = child_dir() {
        let wal = Wal::open_with(dir, &options).unwrap();
        loop {
            let term = term_of(&wal) + 1;
            wal.set_metadata(term.to_le_bytes()).unwrap();
            tell_parent(term);
        }
    }
    let dir = kit::scratch::dir();
    for writes in [1, 5, 2] {
        let term = kill_child_after(dir.path(), writes);
        assert!((term..=term + 1).contains(&term_of(&Wal::open_with(&dir, &options).unwrap())));
    }
}

#[test]
fn corrupt_record_does_not_undo_a_change() {
    for place in 0..TAIL_PLACES {
        on_default_backend(|dir, options| {
            let wal = Wal::open_with(dir, &options).unwrap();
            wal.set_metadata("older").and(wal.set_metadata("newer")).unwrap();
            wal.close().unwrap();
            overwrite(&dir.join(TAIL_PATH), place * TAIL_PLACE_BYTES as u64, &[0; 4_096]);
            assert_eq!(Wal::open_with(dir, &options).unwrap().metadata(), b"newer");
        });
    }
}

#[test]
fn change_keeps_the_entries_in_the_tail_file() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        sync_each_upto(&wal, 5);
        (0..3).try_for_each(|vote| wal.set_metadata([vote])).unwrap();
        let copy = copy_of(dir);
        let wal = Wal::open_with(&copy, &options).unwrap();
        assert_eq!((checked_indices(&wal), wal.metadata()), (vec![1, 2, 3, 4, 5], vec![2]));
    });
}
