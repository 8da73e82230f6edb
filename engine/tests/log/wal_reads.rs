//! Checks that reads of a [`Wal`] find their entries in older files, and what they cost.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{iter, thread};

use engine::Wal;
use engine::wal::{Error, Options};
use rustix::fs::{Advice, fadvise};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::wal_support::{
    drain, encrypted, fill, find, io_counter, isolated, log_files, on_backends, on_default_backend,
    overwrite,
};

mod removals;

/// A file of 32 MiB holds about 115,000 entries of [`uniform`].
const UNIFORM_COUNT: u64 = 240_000;

fn uniform(index: u64) -> Vec<u8> {
    index.to_le_bytes().repeat(32)
}

/// Reopens a log of `count` uniform entries, so that none of them is in memory.
fn reopened_uniform_log(dir: &Path, options: &Options, count: u64) -> Wal {
    let wal = Wal::open_with(dir, options).unwrap();
    for index in 1..=count {
        wal.append(uniform(index)).unwrap();
    }
    wal.close().unwrap();
    Wal::open_with(dir, options).unwrap()
}

/// Reads uniform entries, and returns the bytes that the process has read from the device.
fn device_bytes_of(wal: &Wal, indices: impl Iterator<Item = u64>) -> u64 {
    let before = io_counter("self", "read_bytes");
    for index in indices {
        assert!(wal.read(index).unwrap() == uniform(index), "{index}");
    }
    io_counter("self", "read_bytes") - before
}

/// Returns a sequence that jumps around in `1..=last`.
fn scattered(last: u64) -> impl Iterator<Item = u64> {
    (1..u64::MAX).map(move |step| (step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % last + 1)
}

/// Regression: the first read scanned its file from the start.
#[test]
fn read_in_an_older_file_does_not_scan_it() {
    isolated(|| {
        on_default_backend(|dir, mut options| {
            options.slot_bytes = 32 << 20;
            let wal = reopened_uniform_log(dir, &options, UNIFORM_COUNT);
            let first = device_bytes_of(&wal, [110_000].into_iter());
            assert!((1..3 << 20).contains(&first), "{first} bytes");
            let random = device_bytes_of(&wal, scattered(UNIFORM_COUNT).take(10));
            assert!(random < 16 << 20, "{random} bytes");
        });
    });
}

/// Regression: each read took its whole frame from the device again.
#[test]
fn neighbors_of_a_read_entry_come_from_memory() {
    isolated(|| {
        on_backends(|dir, options| {
            let wal = reopened_uniform_log(dir, &options, 10_000);
            let ascending = device_bytes_of(&wal, 1..=1_000);
            assert!((1..2 << 20).contains(&ascending), "{ascending} bytes");
            let descending = device_bytes_of(&wal, (4_001..=5_000).rev());
            assert!((1..2 << 20).contains(&descending), "{descending} bytes");
        });
    });
}

/// The position of an entry in its file says little about its index here, and some payloads contain
/// frame headers at the start of a block.
#[test]
fn random_reads_find_entries_of_very_different_sizes() {
    on_backends(|dir, mut options| {
        options.slot_bytes = 4 << 20;
        let wal = Wal::open_with(dir, &options).unwrap();
        let (mut payloads, mut edges) = (vec![Vec::new()], Vec::new());
        let runs = [(20_000, 8), (3, 900_000), (1, 8), (1, 16), (2, 300_000), (9_000, 24), (1, 0)];
        for (count, bytes) in runs.repeat(3) {
            for _ in 0..count {
                payloads.push((wal.last_index() + 1).to_le_bytes().repeat(bytes / 8));
                wal.append(payloads.last().unwrap()).unwrap();
            }
            wal.sync().unwrap();
            // The payload of a frame's only entry starts at byte 160.
            payloads.push(fs::read(&log_files(dir)[0]).unwrap()[160..300_000].to_vec());
            let index = wal.append(payloads.last().unwrap()).unwrap();
            wal.sync().unwrap();
            edges.extend([index - count, index - 1, index]);
        }
        let last = wal.last_index();
        wal.close().unwrap();

        let random: Vec<u64> = scattered(last).take(200).collect();
        let backward: Vec<u64> = edges.iter().rev().copied().collect();
        for indices in [&random[..100], &random[100..], &edges, &backward] {
            let wal = Wal::open_with(dir, &options).unwrap();
            for index in indices {
                let expected = &payloads[usize::try_from(*index).unwrap()];
                assert!(wal.read(*index).unwrap() == expected, "{index}");
            }
            assert!(wal.entries(..).map(|entry| entry.unwrap().payload).eq(&payloads[1..]));
        }
    });
}

/// Regression: a thread that waited for its sync ran the reads of other threads first.
#[test]
fn sync_beside_an_iterator_reads_nothing() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        // This is more than the log's caches hold.
        let count = fill(&wal, 16);
        let (passes, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
        let bytes = thread::scope(|scope| {
            let reader = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(wal.entries(..=count as u64).map(Result::unwrap).count(), count);
                    passes.fetch_add(1, Ordering::Relaxed);
                }
            });
            let before = io_counter("thread-self", "rchar");
            while passes.load(Ordering::Relaxed) < 32 && !reader.is_finished() {
                wal.append("entry").and_then(|_| wal.sync()).unwrap();
            }
            is_done.store(true, Ordering::Relaxed);
            io_counter("thread-self", "rchar") - before
        });
        // The counter includes the bytes of its own file.
        assert!(bytes < 4_096, "{bytes} bytes");
    });
}

/// Returns the read system calls of this thread during `action`, and the bytes that they returned.
fn system_calls_of(action: impl FnOnce()) -> (u64, u64) {
    let counters = || (io_counter("thread-self", "syscr"), io_counter("thread-self", "rchar"));
    let before = counters();
    action();
    let after = counters();
    (after.0 - before.0, after.1 - before.1)
}

/// Returns the number of this process's descriptors.
fn descriptors() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

/// Regression: each read took a whole frame from the device.
#[test]
fn read_of_an_indexed_entry_is_one_small_system_call() {
    for (preload, secrets, bytes_max) in
        [(false, &[][..], 300), (true, &[], 300), (true, &[1], 8_192)]
    {
        on_default_backend(|dir, options| {
            let mut options = encrypted(options, secrets);
            options.preload = preload;
            let check = |read: &dyn Fn(u64) -> bytes::Bytes| {
                // The newest entries may be in memory.
                let reads = || {
                    scattered(19_000).take(1_000).for_each(|it| assert!(read(it) == uniform(it)));
                };
                let (calls, bytes) = system_calls_of(reads);
                assert!((990..1_050).contains(&calls), "{calls} calls");
                assert!(bytes < 1_000 * bytes_max, "{bytes} bytes");
            };
            let wal = reopened_uniform_log(dir, &options, 20_000);
            assert!(preload || wal.entries(..).map(Result::unwrap).count() == 20_000);
            check(&|index| wal.read(index).unwrap());
            wal.close().unwrap();
            let wal = Wal::open_read_only(dir, &options).unwrap();
            assert!(preload || wal.entries(..).map(Result::unwrap).count() == 20_000);
            check(&|index| wal.read(index).unwrap());
        });
    }
}

#[test]
fn consecutive_reads_share_their_system_calls() {
    on_default_backend(|dir, options| {
        let wal = reopened_uniform_log(dir, &options, 20_000);
        for _pass in 0..2 {
            let (calls, _) = system_calls_of(|| {
                (1..=20_000).for_each(|index| assert!(wal.read(index).unwrap() == uniform(index)));
            });
            assert!((20..200).contains(&calls), "{calls} calls");
        }
    });
}

#[test]
fn index_without_a_budget_finds_every_entry_again() {
    on_default_backend(|dir, mut options| {
        (options.index_bytes_max, options.preload) = (0, true);
        let wal = reopened_uniform_log(dir, &options, 30_000);
        let payloads = wal.entries(..).map(|entry| entry.unwrap().payload);
        assert!(payloads.eq((1..=30_000).map(uniform)));
        let (_, bytes) = system_calls_of(|| {
            for index in scattered(30_000).take(300) {
                assert!(wal.read(index).unwrap() == uniform(index));
            }
        });
        assert!(bytes > 300 * 4_096, "most reads need a frame, but they took {bytes} bytes");
    });
}

#[test]
fn payload_that_is_corrupted_after_its_indexing_fails_only_its_own_read() {
    on_backends(|dir, mut options| {
        options.preload = true;
        let wal = reopened_uniform_log(dir, &options, 10_000);
        let (path, offset) = find(&dir.join("seg"), &uniform(501)).unwrap();
        overwrite(&path, offset + 100, &[0xff]);
        for index in (490..=510).chain([501, 7, 501]) {
            match wal.read(index) {
                Ok(payload) => assert!(index != 501 && payload == uniform(index), "{index}"),
                Err(error) => assert!(index == 501 && matches!(error, Error::Corrupt { .. })),
            }
        }
        let results: Vec<_> = wal.entries(..).collect();
        assert!(results.len() == 501 && matches!(results[500], Err(Error::Corrupt { .. })));
        overwrite(&path, offset, &uniform(501));
        assert!(wal.read(501).unwrap() == uniform(501));
    });
}

#[test]
fn reads_take_few_descriptors_and_work_without_any() {
    isolated(|| {
        on_default_backend(|dir, options| {
            let wal = reopened_uniform_log(dir, &options, 80_000);
            let read = |step| {
                for index in (1..80_000).step_by(step).flat_map(|index| index..index + 3) {
                    assert!(wal.read(index).unwrap() == uniform(index), "{index}");
                }
            };
            setrlimit(Resource::Nofile, Rlimit { current: Some(128), maximum: Some(128) }).unwrap();
            let before = descriptors();
            let taken: Vec<File> = iter::from_fn(|| File::open(dir).ok()).collect();
            read(1_009);
            drop(taken);
            read(997);
            assert_eq!(descriptors(), before + 128 / 16);
            drain(&wal, 0);
            assert!(descriptors() <= before + 3, "only a checkpoint and the newest file are added");
        });
    });
}

/// A direct write has to invalidate a cached page, and cannot while that page is being read.
#[test]
fn page_cache_holds_no_block_that_is_still_to_be_written() {
    isolated(|| {
        on_default_backend(|dir, mut options| {
            options.slot_bytes = 16 << 20;
            let wal = Wal::open_with(dir, &options).unwrap();
            // This entry displaces all frames from memory.
            let large = vec![7; wal.entry_bytes_max()];
            (1..=10_000).for_each(|index| assert_eq!(wal.append(uniform(index)).unwrap(), index));
            wal.append(&large).and_then(|_| wal.sync()).unwrap();
            let file = File::open(&log_files(dir)[0]).unwrap();
            fadvise(&file, 0, None, Advice::Random).unwrap();
            let is_cached = |offset| {
                let before = io_counter("thread-self", "read_bytes");
                file.read_exact_at(&mut [0], offset).unwrap();
                io_counter("thread-self", "read_bytes") == before
            };

            let before = io_counter("thread-self", "read_bytes");
            assert_eq!(wal.entries(..=5_000).map(Result::unwrap).count(), 5_000);
            let bytes = io_counter("thread-self", "read_bytes") - before;
            assert!(bytes < 2 << 20, "the kernel has read ahead in the open file: {bytes} bytes");
            assert!(is_cached(8_192));
            fill(&wal, 12);
            drain(&wal, 0);
            assert!(!is_cached(8_192), "a free file has kept its pages");
        });
    });
}
