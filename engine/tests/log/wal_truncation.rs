//! Checks [`Wal::truncate_after`] and [`Wal::reset`] on a real disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use engine::Wal;
use engine::wal::{Error, Options};

use crate::wal_support::{
    append_upto, checked_indices, drain, encrypted, fill, find, limited, on_backends,
    on_default_backend, overwrite, payload, sync_each_upto,
};

fn reopen(wal: Wal, dir: &Path, options: &Options) -> Wal {
    wal.close().unwrap();
    let wal = Wal::open_with(dir, options).unwrap();
    assert!(!wal.recovery_report().has_damage(), "{}", wal.recovery_report());
    wal
}

fn assert_ends_at(wal: &Wal, last: u64) {
    assert_eq!((wal.last_index(), wal.durable_index()), (last, last));
    assert!(matches!(wal.read(last + 1), Err(Error::Beyond { .. })));
    assert!(wal.when_durable(last + 1).wait_timeout(Duration::ZERO).is_none());
}

fn assert_is_reset(wal: &Wal, index: u64, state: &[u8]) {
    assert_ends_at(wal, index);
    assert_eq!((wal.first_index(), wal.entries(..).count()), (index + 1, 0));
    assert!(matches!(wal.read(index), Err(Error::Trimmed { first }) if first == index + 1));
    let checkpoint = wal.last_checkpoint().unwrap().unwrap_or_default();
    assert_eq!((checkpoint.index, &checkpoint.state[..]), (index, state));
}

#[test]
fn truncated_entries_are_replaced_in_every_file() {
    on_backends(|dir, options| {
        let mut wal = Wal::open_with(dir, &options).unwrap();
        let mut expected = Vec::new();
        // A file holds about 250 entries.
        for (round, last) in (1..).zip([799, 790, 400, 401, 10, 600, 0]) {
            for index in wal.last_index() + 1..=800 {
                expected.push([index, round].map(u64::to_le_bytes).concat().repeat(250));
                wal.append(expected.last().unwrap()).unwrap();
            }
            if round % 2 == 0 {
                wal = reopen(wal, dir, &options);
            }
            for index in (1..=800).rev().step_by(13).chain([last + 1]) {
                assert!(wal.read(index).unwrap() == expected[usize::try_from(index - 1).unwrap()]);
            }
            wal.append("not synced").unwrap();
            wal.truncate_after(last).unwrap();
            expected.truncate(usize::try_from(last).unwrap());
            if round % 3 == 0 {
                wal = reopen(wal, dir, &options);
            }
            assert_ends_at(&wal, last);
            assert!(wal.entries(..).map(|entry| entry.unwrap().payload).eq(&expected));
        }
        assert_ends_at(&reopen(wal, dir, &options), 0);
    });
}

/// Recovery must go back to an earlier file exactly if the truncation has left an entry there.
#[test]
fn truncation_near_the_log_start_keeps_the_entries_in_older_files() {
    for last in [10, 11, 12] {
        on_default_backend(|dir, options| {
            let wal = Wal::open_with(dir, &options).unwrap();
            append_upto(&wal, 800);
            wal.checkpoint(10, b"state").unwrap();
            wal.trim().unwrap();
            wal.truncate_after(last).unwrap();
            assert!(checked_indices(&reopen(wal, dir, &options)).into_iter().eq(11..=last));
        });
    }
}

#[test]
fn truncation_stops_at_the_newest_checkpoint() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 30);
        wal.checkpoint(10, b"older").and(wal.checkpoint(20, b"newer")).unwrap();
        let error = wal.truncate_after(19).unwrap_err();
        assert!(matches!(error, Error::Checkpointed { index: 19, checkpoint: 20 }), "{error:?}");
        assert_eq!(wal.last_index(), 30);
        wal.truncate_after(20).unwrap();
        assert!(matches!(wal.checkpoint(21, b""), Err(Error::Beyond { index: 21, last: 20 })));
        let wal = reopen(wal, dir, &options);
        assert!(checked_indices(&wal).into_iter().eq(11..=20));
        wal.trim().unwrap();
        assert_is_reset(&reopen(wal, dir, &options), 20, b"newer");
    });
}

#[test]
fn iterator_ends_at_the_first_truncated_entry() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        // The iterator has read the first of these entries, is reading the second, and has not yet
        // asked for the third.
        for last in [10, 100, 700] {
            append_upto(&wal, 800);
            wal.sync().unwrap();
            let (mut entries, mut unaffected) = (wal.entries(..), wal.entries(..=last));
            entries.next().and(unaffected.next()).unwrap().unwrap();
            wal.truncate_after(last).unwrap();
            append_upto(&wal, 800);
            assert!(unaffected.map(|entry| entry.unwrap().index).eq(2..=last));
            let mut results: Vec<_> = entries.map(|entry| entry.map(|it| it.index)).collect();
            let end = results.pop();
            assert!(matches!(end, Some(Err(Error::Beyond { .. }))), "{end:?}");
            assert!(results.into_iter().map(Result::unwrap).eq(2..=last));
        }
    });
}

#[test]
fn corrupt_header_of_a_truncation_brings_no_entry_back() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        sync_each_upto(&wal, 10);
        wal.truncate_after(5).unwrap();
        sync_each_upto(&wal, 7);
        wal.close().unwrap();
        // A frame header has `last_index` at byte 80, and `prev_last_index` at byte 104.
        let (path, _) = find(&dir.join("seg"), &payload(10)).unwrap();
        let is_truncation = |block: &[u8]| block.starts_with(b"HFRM") && block[80] < block[104];
        let block = fs::read(&path).unwrap().chunks(4_096).position(is_truncation).unwrap();
        overwrite(&path, 4_096 * block as u64, b"lost");
        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(wal.recovery_report().has_damage() && checked_indices(&wal).into_iter().eq(1..=7));
    });
}

#[test]
fn reset_continues_the_log_at_any_index() {
    on_backends(|dir, options| {
        let options = encrypted(options, &[1]);
        let mut wal = Wal::open_with(dir, &options).unwrap();
        // The index is beyond an empty log, inside the log, at its end, and beyond it.
        for index in [500, 600, 900, 1 << 40, 1 << 61] {
            let state = u64::to_le_bytes(index);
            wal.reset(index, &state).and_then(|()| wal.when_durable(index).wait()).unwrap();
            assert_is_reset(&wal, index, &state);
            wal = reopen(wal, dir, &options);
            assert_is_reset(&wal, index, &state);
            append_upto(&wal, index + 290);
            wal = reopen(wal, dir, &options);
            assert!(checked_indices(&wal).into_iter().eq(index + 1..=index + 290));
            append_upto(&wal, index + 300);
        }
    });
}

#[test]
fn reset_checks_its_index_and_can_be_repeated() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 5);
        wal.reset(0, b"").unwrap();
        assert_is_reset(&wal, 0, b"");
        append_upto(&wal, 30);
        wal.checkpoint(20, b"first").unwrap();
        let error = wal.reset(19, b"").unwrap_err();
        assert!(matches!(error, Error::StaleCheckpoint { index: 19, newest: 20 }), "{error:?}");
        let error = wal.reset((1 << 61) + 1, b"").unwrap_err();
        assert!(
            matches!(error, Error::IndexTooLarge { index, index_max }
                if index_max == 1 << 61 && index == index_max + 1),
            "{error:?}"
        );
        assert!(checked_indices(&wal).into_iter().eq(1..=30));
        for _ in 0..2 {
            wal.reset(20, b"second").unwrap();
            assert_is_reset(&wal, 20, b"first");
        }
        assert_is_reset(&reopen(wal, dir, &options), 20, b"first");
    });
}

#[test]
fn full_log_can_be_truncated_and_reset() {
    on_backends(|dir, options| {
        let options = limited(options, 6);
        let wal = Wal::open_with(dir, &options).unwrap();
        let fill_up = || assert!((16..6 * 16).contains(&fill(&wal, 6)));
        for _ in 0..2 {
            fill_up();
            let last = wal.last_index() - 10;
            wal.truncate_after(last).unwrap();
            assert_ends_at(&wal, last);
            drain(&wal, 0);
            for beyond in [false, true] {
                fill_up();
                let index = if beyond { wal.last_index() + 10 } else { wal.last_index() - 10 };
                wal.reset(index, b"state").unwrap();
                assert_is_reset(&wal, index, b"state");
            }
        }
        let last = wal.last_index();
        assert_is_reset(&reopen(wal, dir, &options), last, b"state");
    });
}

#[test]
fn truncation_and_reset_drop_entries_that_a_full_log_cannot_sync() {
    on_backends(|dir, options| {
        let options = limited(options, 6);
        let overfill = |wal: &Wal| {
            let batch: Vec<_> = (wal.last_index() + 1..).take(2_000).map(payload).collect();
            wal.append_batch(batch).unwrap();
            assert!(matches!(wal.sync(), Err(Error::Full)));
        };
        let wal = Wal::open_with(dir, &options).unwrap();
        overfill(&wal);
        let durable = wal.durable_index();
        wal.truncate_after(durable).unwrap();
        assert_ends_at(&wal, durable);
        let wal = reopen(wal, dir, &options);
        assert!(checked_indices(&wal).into_iter().eq(1..=durable));
        drain(&wal, 0);

        overfill(&wal);
        wal.reset(9_000, b"state").unwrap();
        assert_is_reset(&wal, 9_000, b"state");
        append_upto(&wal, 9_100);
        assert!(checked_indices(&reopen(wal, dir, &options)).into_iter().eq(9_001..=9_100));
    });
}

type SyncCall = fn(&Wal) -> Result<(), Error>;

/// A log whose end one thread cuts off, while others append and read. Each payload is unique.
struct Race {
    wal: Wal,
    last_id: AtomicU64,
    cuts_begun: AtomicUsize,
    cuts_ended: AtomicUsize,
    is_done: AtomicBool,
}

/// An entry that was in the log at some time between two cuts.
struct Sighting {
    id: u64,
    index: u64,
    /// For an append, at most this many cuts preceded it. For a read, at least this many did.
    cuts: usize,
}

impl Race {
    /// Returns the number of entries that each cut has kept at most.
    fn cut(&self) -> Vec<u64> {
        let cut = |round: u64| {
            self.wal.when_durable(self.wal.last_index() + 10).wait().unwrap();
            let index = self.wal.last_index() - 5;
            self.cuts_begun.fetch_add(1, Ordering::SeqCst);
            let kept = match round % 10 {
                4 => self.wal.reset(index, b"state").map(|()| 0),
                8 => self.wal.reset(index + 50, b"state").map(|()| 0),
                _ => self.wal.truncate_after(index).map(|()| index),
            };
            self.cuts_ended.fetch_add(1, Ordering::SeqCst);
            kept.unwrap()
        };
        (0..100).map(cut).collect()
    }

    fn write(&self, sync: SyncCall) -> Vec<Sighting> {
        let mut appended = Vec::new();
        while !self.is_done.load(Ordering::SeqCst) {
            let id = self.last_id.fetch_add(1, Ordering::SeqCst);
            let (payload, ended) = (id.to_le_bytes().repeat(500), self.ended());
            let index = self.wal.append(&payload).unwrap();
            appended.push(Sighting { id, index, cuts: self.cuts_begun.load(Ordering::SeqCst) });
            sync(&self.wal).unwrap();
            let (durable, read) = (self.wal.durable_index(), self.wal.read(index));
            if self.cuts_begun.load(Ordering::SeqCst) == ended {
                assert!(durable >= index, "entry {index} is acknowledged, but not durable");
                assert!(read.unwrap() == payload, "entry {index} is stale");
            }
        }
        appended
    }

    fn read_tail(&self) -> Vec<Sighting> {
        let (cuts, start) = (self.ended(), self.wal.last_index().saturating_sub(100));
        let entries = self.wal.entries(start.max(self.wal.first_index())..);
        let entries = entries.filter_map(|entry| match entry {
            Err(Error::Beyond { .. } | Error::Trimmed { .. }) => {
                assert!(self.cuts_begun.load(Ordering::SeqCst) > cuts, "{entry:?} without a cut");
                None
            }
            _ => Some(entry.unwrap()),
        });
        let id_of = |payload: &[u8]| u64::from_le_bytes(*payload.first_chunk().unwrap());
        entries.map(|it| Sighting { id: id_of(&it.payload), index: it.index, cuts }).collect()
    }

    fn ended(&self) -> usize {
        self.cuts_ended.load(Ordering::SeqCst)
    }
}

#[test]
fn cuts_beside_other_threads_leave_no_stale_entry() {
    on_backends(|dir, options| {
        let (last_id, cuts_begun, cuts_ended, is_done) = Default::default();
        let wal = Wal::open_with(dir, &options).unwrap();
        let race = Race { wal, last_id, cuts_begun, cuts_ended, is_done };
        let syncs: [SyncCall; 2] = [Wal::sync, |wal| wal.start_sync().wait()];
        let (kept, appended, mut read) = thread::scope(|scope| {
            let race = &race;
            let spawn_writer = |sync| scope.spawn(move || race.write(sync));
            let writers: Vec<_> = syncs.repeat(3).into_iter().map(spawn_writer).collect();
            let reader = scope.spawn(|| {
                let passes = (0..u64::MAX).take_while(|_| !race.is_done.load(Ordering::SeqCst));
                passes.flat_map(|_| race.read_tail()).collect::<Vec<_>>()
            });
            let kept = scope.spawn(|| race.cut()).join();
            race.is_done.store(true, Ordering::SeqCst);
            let appended = writers.into_iter().map(ScopedJoinHandle::join).flat_map(Result::unwrap);
            let appended: BTreeMap<u64, Sighting> = appended.map(|it| (it.id, it)).collect();
            (kept.unwrap(), appended, reader.join().unwrap())
        });
        read.extend(race.read_tail());
        for Sighting { id, index, cuts } in read {
            let mut later_cuts = kept[..cuts].iter().skip(appended[&id].cuts);
            assert_eq!(index, appended[&id].index);
            assert!(later_cuts.all(|kept| index <= *kept), "entry {index} is stale");
        }
        let before: Vec<_> = race.wal.entries(..).map(Result::unwrap).collect();
        let wal = reopen(race.wal, dir, &options);
        assert!(!before.is_empty() && wal.entries(..).map(Result::unwrap).eq(before));
    });
}
