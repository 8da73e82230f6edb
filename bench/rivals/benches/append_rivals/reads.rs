//! Measures recovery and reads. Every log has the same entries and no checkpoint, and is opened
//! with a cold page cache, as after a reboot.

use std::fs;
use std::iter::repeat_with;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bench_report::stats::to_f64;
use engine::disk::open::Backend;
use log_driver::{noise, now};

use crate::Result;
use crate::files::evict;
use crate::logs::{ENTRY_BYTES, Log, Mode, System, Writer};

/// The entries per durable write in the logs that are read.
const BATCH: usize = 64;
/// The number of entries that are read as neighbors, and the number that are read repeatedly.
const SAMPLE_ENTRIES: u64 = 1000;
/// The reads between two looks at the clock, which takes a large part of the fastest read's time.
const READS_PER_CLOCK: usize = 64;

/// The result of one run. One thread reads, one entry at a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recovered {
    /// The time until the log accepts appends.
    pub(crate) open_us: f64,
    /// The time to open the log, and to read and verify every entry.
    pub(crate) replay_us: f64,
    /// The time of the first read of a random entry after opening.
    pub(crate) first_read_us: f64,
    /// Random reads after the first one, without a replay. The page cache holds what opening read.
    pub(crate) opened_reads_per_s: f64,
    /// Like `open_us`, with a preload. The rivals always preload.
    pub(crate) preload_us: f64,
    /// Like `opened_reads_per_s`, with a preload.
    pub(crate) preloaded_reads_per_s: f64,
    /// Random reads after a replay, with a cold page cache.
    pub(crate) reads_per_s: f64,
    /// Reads of consecutive entries after a replay, which has filled the page cache.
    pub(crate) warm_neighbors_per_s: f64,
    /// Repeated reads of 1,000 random entries after a replay.
    pub(crate) warm_reads_per_s: f64,
}

/// The filled logs.
pub(crate) struct Reads {
    dir: PathBuf,
    backend: Backend,
    entries: u64,
}

impl Reads {
    /// Fills a log of each system with `bytes` of payload.
    pub(crate) fn new(
        dir: &Path,
        backend: Backend,
        systems: &[System],
        bytes: u64,
    ) -> Result<Reads> {
        let payloads = vec![noise(ENTRY_BYTES); BATCH];
        let batches = bytes / (BATCH * ENTRY_BYTES) as u64;
        for system in systems {
            let (log, mut writer) = (system.open(dir, backend, Mode::Keep)?, Writer::new(0));
            (0..batches).try_for_each(|_| log.append(&mut writer, &payloads))?;
        }
        Ok(Reads { dir: dir.to_owned(), backend, entries: batches * BATCH as u64 })
    }

    /// Opens the log of `system` plainly, with a preload and with a replay. The random reads with a
    /// cold page cache take the duration `length`, and each other kind of read a quarter of it.
    pub(crate) fn measure(&self, system: System, length: Duration) -> Result<Recovered> {
        let random = || fastrand::u64(1..=self.entries);
        let (log, open_us) = self.open(system, Mode::Keep)?;
        let started = now();
        read(&*log, random())?;
        let first_read_us = started.elapsed().as_secs_f64() * 1e6;
        let opened_reads_per_s = rate(&*log, length / 4, repeat_with(random))?;
        drop(log);

        let (preload_us, preloaded_reads_per_s) = if system.is_rival() {
            (open_us, opened_reads_per_s)
        } else {
            let (log, preload_us) = self.open(system, Mode::Preload)?;
            (preload_us, rate(&*log, length / 4, repeat_with(random))?)
        };

        let (log, replay_us) = self.open(system, Mode::Replay)?;
        assert_eq!(log.replayed(), self.entries, "{system:?} replays every entry");
        let neighbors = (random()..).map(|position| position % self.entries + 1);
        let warm_neighbors_per_s = rate(&*log, length / 4, neighbors)?;
        let sample: Vec<u64> = (0..SAMPLE_ENTRIES).map(|_| random()).collect();
        sample.iter().try_for_each(|&index| read(&*log, index))?;
        let repeated = repeat_with(|| sample[fastrand::usize(..sample.len())]);
        let warm_reads_per_s = rate(&*log, length / 4, repeated)?;

        evict(&self.dir)?;
        let reads_per_s = rate(&*log, length, repeat_with(random))?;
        Ok(Recovered {
            open_us,
            replay_us,
            first_read_us,
            opened_reads_per_s,
            preload_us,
            preloaded_reads_per_s,
            reads_per_s,
            warm_neighbors_per_s,
            warm_reads_per_s,
        })
    }

    /// Opens the log of `system`, and reads 1,000 consecutive entries with a cold page cache.
    /// Returns the bytes that the device read for them, if the kernel counts those bytes.
    pub(crate) fn neighbor_bytes(&self, system: System) -> Result<Option<u64>> {
        let (log, _) = self.open(system, Mode::Keep)?;
        evict(&self.dir)?;
        // The older half, because opening may have indexed the newest file.
        let first = fastrand::u64(1..=self.entries / 2 - SAMPLE_ENTRIES);
        let before = read_bytes();
        (first..first + SAMPLE_ENTRIES).try_for_each(|index| read(&*log, index))?;
        Ok(read_bytes().zip(before).map(|(after, before)| after - before))
    }

    /// Opens a log with a cold page cache. Returns it with the time to open it, in microseconds.
    fn open(&self, system: System, mode: Mode) -> Result<(Box<dyn Log>, f64)> {
        evict(&self.dir)?;
        let started = now();
        let log = system.open(&self.dir, self.backend, mode)?;
        Ok((log, started.elapsed().as_secs_f64() * 1e6))
    }
}

fn read(log: &dyn Log, index: u64) -> Result<()> {
    assert_eq!(log.read(index)?, ENTRY_BYTES);
    Ok(())
}

/// Reads the entries at `indices` for the duration `length`, and returns the reads per second.
fn rate(log: &dyn Log, length: Duration, mut indices: impl Iterator<Item = u64>) -> Result<f64> {
    let (started, mut reads) = (now(), 0);
    while started.elapsed() < length {
        indices.by_ref().take(READS_PER_CLOCK).try_for_each(|index| read(log, index))?;
        reads += READS_PER_CLOCK as u64;
    }
    Ok(to_f64(reads) / started.elapsed().as_secs_f64())
}

/// The bytes that devices have read for this process, including the kernel's readahead.
fn read_bytes() -> Option<u64> {
    let counters = fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}
