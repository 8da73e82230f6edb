//! Checks that reads of a [`Wal`] find their entries in older files, and what they cost.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use engine::Wal;
use engine::wal::Options;

use crate::wal_support::{fill, io_counter, isolated, log_files, on_backends, on_default_backend};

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
