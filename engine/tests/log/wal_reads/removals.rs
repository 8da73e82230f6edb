//! Checks that no read returns an entry that a truncation, a reset or a trim has removed.
//!
//! All payloads have the same length and checksum, so a checksum cannot hide a missing check.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use engine::Wal;
use engine::wal::Error;
use parking_lot::RwLock;

use crate::wal_support::{encrypted, on_backends, on_default_backend};

const PAYLOAD_BYTES: usize = 2_000;
/// This many entries take more than the 4 MiB that a log keeps in memory.
const BEYOND_MEMORY: u64 = 3_000;

/// Returns the payload of entry `index` after `version` truncations. It ends with its CRC-32.
fn payload(index: u64, version: usize) -> Vec<u8> {
    let mut payload = [index.to_le_bytes(), (version as u64).to_le_bytes()].concat().repeat(125);
    let (body, checksum) = payload.split_at_mut(PAYLOAD_BYTES - 4);
    checksum.copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    payload
}

fn append(wal: &Wal, count: u64, version: usize) {
    let first = wal.last_index() + 1;
    let payloads: Vec<_> = (first..first + count).map(|index| payload(index, version)).collect();
    for batch in payloads.chunks(100) {
        wal.append_batch(batch).unwrap();
    }
    wal.sync().unwrap();
}

fn assert_reads(wal: &Wal, indices: impl IntoIterator<Item = u64>, version: usize) {
    for index in indices {
        assert!(wal.read(index).unwrap() == payload(index, version), "{index}");
    }
}

#[test]
fn truncation_removes_indexed_entries_and_batched_neighbors() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append(&wal, 500 + BEYOND_MEMORY, 0);
        assert_eq!(wal.entries(..).count() as u64, wal.last_index());
        assert_reads(&wal, 1..=100, 0);
        wal.truncate_after(100).unwrap();
        append(&wal, 400 + BEYOND_MEMORY, 1);
        assert_reads(&wal, (101..=110).chain([400, 101]), 1);
        assert_reads(&wal, [100, 1], 0);
    });
}

#[test]
fn trim_and_reset_remove_indexed_entries_and_batched_neighbors() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        let assert_trimmed = |indices: [u64; 2]| {
            for result in indices.map(|index| wal.read(index)) {
                assert!(matches!(result, Err(Error::Trimmed { .. })), "{:?}", result.map(drop));
            }
        };
        append(&wal, 500 + BEYOND_MEMORY, 0);
        assert_reads(&wal, 1..=100, 0);
        wal.checkpoint(110, b"").and_then(|()| wal.trim()).unwrap();
        assert_trimmed([101, 110]);
        assert_reads(&wal, 111..=200, 0);
        wal.reset(10_000, b"").unwrap();
        assert_trimmed([201, 150]);
    });
}

/// Regression: a file that was opened by its path belonged to the other log.
#[test]
#[expect(clippy::disallowed_methods, reason = "the rename need not be durable")]
fn read_after_a_move_returns_no_entry_of_the_log_at_the_old_path() {
    on_default_backend(|dir, mut options| {
        for (version, name) in ["log", "twin"].into_iter().enumerate() {
            let wal = Wal::open_with(dir.join(name), &options).unwrap();
            for _ in 0..BEYOND_MEMORY / 100 {
                append(&wal, 100, version);
            }
        }
        options.preload = true;
        let wal = Wal::open_read_only(dir.join("log"), &options).unwrap();
        fs::rename(dir.join("log"), dir.join("moved")).unwrap();
        fs::rename(dir.join("twin"), dir.join("log")).unwrap();
        for index in (1..BEYOND_MEMORY).step_by(7) {
            assert!(wal.read(index).unwrap() == payload(index, 0), "{index}");
        }
    });
}

#[test]
fn concurrent_reads_return_no_removed_entry() {
    for (seed, secrets) in [(1, &[][..]), (2, &[]), (3, &[7])] {
        on_default_backend(|dir, options| {
            let wal = Wal::open_with(dir, &encrypted(options, secrets)).unwrap();
            let race =
                Race { wal, kept: RwLock::default(), reads: 0.into(), is_done: false.into() };
            thread::scope(|scope| {
                let race = &race;
                for reader in 1..=3 {
                    scope.spawn(move || race.read(&mut Random(seed << 8 | reader)));
                }
                let writer = scope.spawn(move || race.write(&mut Random(seed))).join();
                race.is_done.store(true, Ordering::Relaxed);
                writer.unwrap();
            });
            assert!(race.reads.into_inner() > 0, "seed {seed}");
        });
    }
}

struct Race {
    wal: Wal,
    /// The last index that each completed truncation or reset has kept.
    kept: RwLock<Vec<u64>>,
    reads: AtomicU64,
    is_done: AtomicBool,
}

impl Race {
    /// Removes entries at both ends, which makes the log reuse and return its files.
    fn write(&self, random: &mut Random) {
        let wal = &self.wal;
        for _ in 0..40 {
            let version = self.kept.read().len();
            append(wal, BEYOND_MEMORY / 2 + random.below(BEYOND_MEMORY), version);
            let (first, last) = (wal.first_index(), wal.last_index());
            let index = first + random.below(last - first);
            match random.below(8) {
                0..=2 => {
                    wal.truncate_after(index).unwrap();
                    self.kept.write().push(index);
                }
                3 => {
                    wal.reset(index, b"").unwrap();
                    self.kept.write().push(0);
                }
                _ => wal.checkpoint(index, b"").and_then(|()| wal.trim()).unwrap(),
            }
        }
    }

    fn read(&self, random: &mut Random) {
        while !self.is_done.load(Ordering::Relaxed) {
            let first = self.wal.first_index();
            let start = first + random.below(self.wal.durable_index().saturating_sub(first) + 1);
            let indices = start..=start + random.below(2) * random.below(300);
            let before = || (self.kept.read().len(), self.wal.first_index());
            if random.below(4) == 0 {
                let before = before();
                for (entry, index) in self.wal.entries(indices.clone()).zip(indices) {
                    self.check(index, entry.map(|entry| entry.payload), before);
                }
            } else {
                for index in indices {
                    let before = before();
                    self.check(index, self.wal.read(index), before);
                }
            }
        }
    }

    /// Checks a read that began after `truncations` truncations, when the log started at `first`.
    fn check(
        &self,
        index: u64,
        result: Result<bytes::Bytes, Error>,
        (truncations, first): (usize, u64),
    ) {
        let found = match result {
            Ok(found) => found,
            Err(Error::Trimmed { .. } | Error::Beyond { .. }) => return,
            Err(error) => panic!("entry {index}: {error}"),
        };
        let version = usize::from(found[8]);
        assert!(found == payload(index, version), "entry {index} has another entry's payload");
        assert!(index >= first, "entry {index} was trimmed");
        let kept = self.kept.read();
        let mut later = kept.get(version..truncations).unwrap_or_default().iter();
        assert!(later.all(|last| index <= *last), "entry {index} was truncated");
        self.reads.fetch_add(1, Ordering::Relaxed);
    }
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % end
    }
}
