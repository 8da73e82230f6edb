//! Checks the calls of a [`Wal`] that a queue or a Raft log makes often, also on a full log.

use std::fs;

use engine::Wal;
use engine::wal::{Error, Options};

use crate::wal_support::{
    append_upto, checked_indices, copy_of, corrupt, fill, limited, log_files, on_backends,
    on_default_backend,
};

#[test]
fn trim_needs_no_checkpoint_and_survives_a_kill() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        wal.trim_before(11).and(wal.trim_before(5)).and(wal.trim_before(0)).unwrap();
        assert!(matches!(wal.read(10), Err(Error::Trimmed { first: 11 })));
        assert!(matches!(wal.trim_before(22), Err(Error::Beyond { index: 21, last: 20 })));
        let copy = copy_of(dir);
        let wal = Wal::open_with(&copy, &options).unwrap();
        assert!(checked_indices(&wal).into_iter().eq(11..=20));
        assert!(wal.last_checkpoint().unwrap().is_none() && !wal.recovery_report().has_damage());
        wal.trim_before(21).unwrap();
        assert_eq!((wal.first_index(), wal.append("next").unwrap()), (21, 21));
    });
}

#[test]
fn trim_keeps_the_entries_after_a_checkpoint_with_a_state() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        wal.checkpoint(5, b"").and(wal.trim_before(8)).unwrap();
        wal.checkpoint(10, b"state").unwrap();
        let refused = wal.trim_before(12);
        assert!(matches!(refused, Err(Error::NotCheckpointed { index: 12, checkpoint: 10 })));
        assert_eq!(wal.first_index(), 8);
        wal.trim_before(11).unwrap();
        assert_eq!(wal.last_checkpoint().unwrap().unwrap().state, b"state");
    });
}

#[test]
fn no_call_returns_to_trimmed_entries() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        wal.trim_before(11).unwrap();
        for result in [wal.truncate_after(9), wal.checkpoint(9, b"state"), wal.reset(9, b"state")] {
            assert!(matches!(result, Err(Error::Trimmed { first: 11 })), "{result:?}");
        }
        assert!(checked_indices(&wal).into_iter().eq(11..=20));
        wal.reset(10, b"state").and(wal.close()).unwrap();
        let wal = Wal::open_with(dir, &options).unwrap();
        assert_eq!((wal.first_index(), wal.last_index()), (11, 10));
    });
}

#[test]
fn consumer_that_trims_runs_in_bounded_space() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 6)).unwrap();
        for _ in 0..20 {
            assert!(fill(&wal, 8) > 10);
            wal.trim_before(wal.durable_index() + 1).and(wal.sync()).unwrap();
            wal.trim_before(wal.durable_index() + 1).unwrap();
        }
    });
}

/// Regression: the open failed unless the options repeated the size.
#[test]
fn default_options_open_a_log_with_any_file_size() {
    on_default_backend(|dir, mut options| {
        append_upto(&Wal::open_with(dir, &options).unwrap(), 20);
        let wal = Wal::open_with(dir, &limited(Options::default(), 10)).unwrap();
        assert_eq!((wal.last_index(), wal.entry_bytes_max()), (20, (1 << 18) - 176));
        drop(wal);
        options.slot_bytes = 2 << 20;
        assert!(matches!(Wal::open_with(dir, &options), Err(Error::Options { .. })));
    });
}

/// Regression: five small entries held 15 MiB, until a checkpoint had passed all of them.
#[test]
fn truncation_frees_the_files_that_it_empties() {
    on_backends(|dir, options| {
        let options = limited(options, 16);
        let mut wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 10);
        for _ in 0..3 {
            assert!((150..250).contains(&fill(&wal, 100)));
            wal.truncate_after(10).unwrap();
            wal.close().unwrap();
            wal = Wal::open_with(dir, &options).unwrap();
            assert!(checked_indices(&wal).into_iter().eq(1..=10));
            assert!(fill(&wal, 100) > 150);
            wal.truncate_after(10).unwrap();
        }
    });
}

/// Regression: both resets failed, and removed the entries from 20 on.
#[test]
fn reset_of_a_full_log_succeeds_or_changes_nothing() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 32)).unwrap();
        fill(&wal, 100);
        let last = wal.last_index();
        assert!(matches!(wal.reset(20, &vec![1; 40 << 20]), Err(Error::Full)));
        assert_eq!(wal.last_index(), last);
        wal.reset(20, &vec![1; 4 << 20]).unwrap();
        assert_eq!((wal.first_index(), fill(&wal, 4)), (21, 64));
    });
}

/// Fills a log to its last block.
fn fill_with_one_batch(wal: &Wal) {
    wal.append_batch(vec![[1; 100]; 200_000]).unwrap();
    assert!(matches!(wal.sync(), Err(Error::Full)));
}

/// Regression: the trims failed, but moved the first index until the next restart.
#[test]
fn trims_and_votes_need_no_space() {
    on_default_backend(|dir, options| {
        let options = limited(options, 16);
        let wal = Wal::open_with(dir, &options).unwrap();
        fill_with_one_batch(&wal);
        for index in [10, 20, 30, 40] {
            wal.checkpoint(index, b"").and(wal.trim()).and(wal.set_metadata("vote")).unwrap();
        }
        drop(wal);
        let wal = Wal::open_with(dir, &options).unwrap();
        assert_eq!((wal.first_index(), wal.metadata()), (41, b"vote".to_vec()));
    });
}

/// Regression: the failed call had lowered the last index until the next restart.
#[test]
fn truncation_without_space_changes_nothing() {
    on_default_backend(|dir, options| {
        let options = limited(options, 16);
        let wal = Wal::open_with(dir, &options).unwrap();
        fill_with_one_batch(&wal);
        let lasts = (0..wal.durable_index()).rev().take(1_000);
        let refused = { lasts }.find(|last| wal.truncate_after(*last).is_err()).unwrap();
        assert!(matches!(wal.truncate_after(refused), Err(Error::Full)));
        assert_eq!(wal.last_index(), refused + 1);
        wal.close().unwrap();
        assert_eq!(Wal::open_with(dir, &options).unwrap().last_index(), refused + 1);
    });
}

/// Regression: no call could remove the entry, because the log did not open.
#[test]
fn truncation_removes_a_corrupt_last_entry() {
    on_default_backend(|dir, options| {
        append_upto(&Wal::open_with(dir, &options).unwrap(), 200);
        corrupt(dir, "seg", &200_u64.to_le_bytes().repeat(4));
        let wal = Wal::open_with(dir, &options).unwrap();
        let Err(Error::Corrupt { entries: Some(entries), .. }) = wal.read(wal.last_index()) else {
            panic!("the last entry is not reported as corrupt");
        };
        assert_eq!(entries, 200..=200);
        wal.truncate_after(199).unwrap();
        append_upto(&wal, 210);
        drop(wal);
        assert!(checked_indices(&Wal::open_with(dir, &options).unwrap()).into_iter().eq(1..=210));
    });
}

#[test]
fn lost_checkpoint_is_reported_until_the_next_one() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        wal.checkpoint(10, b"state").and(wal.trim()).and(wal.close()).unwrap();
        fs::remove_file(dir.join("ckpt/000000000000000a.ckpt")).unwrap();
        for _ in 0..2 {
            let wal = Wal::open_with(dir, &options).unwrap();
            assert!(wal.recovery_report().has_damage());
            assert!(matches!(wal.last_checkpoint(), Err(Error::Corrupt { .. })));
            assert!(checked_indices(&wal).into_iter().eq(11..=20));
        }
        let wal = Wal::open_with(dir, &options).unwrap();
        wal.checkpoint(15, b"state").unwrap();
        assert_eq!(wal.last_checkpoint().unwrap().unwrap().index, 15);
    });
}

/// Regression: the log did not open, although it needed nothing from the file.
#[test]
fn missing_free_file_is_reported_once() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        fill(&wal, 2);
        wal.trim_before(wal.last_index()).and(wal.close()).unwrap();
        fs::remove_file(&log_files(dir)[0]).unwrap();
        for is_reported in [true, false] {
            let wal = Wal::open_with(dir, &options).unwrap();
            assert_eq!(wal.recovery_report().has_damage(), is_reported);
            assert_eq!(fill(&wal, 4), 64);
        }
    });
}
