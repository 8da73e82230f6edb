//! Compares async writers with blocking writers on one `Wal`. The rivals have no async interface.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bench_report::stats::to_f64;
use bytes::Bytes;
use engine::Wal;
use engine::disk::open::Backend;
use log_driver::{noise, now};
use tokio::runtime::Runtime;

use crate::Result;
use crate::appends::p99_us;
use crate::logs::{ENTRY_BYTES, INTERVAL_BYTES, open_wal};

const THREADS: usize = 64;
const TASKS: usize = 1000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The kind of the writers. Each writer appends one entry, and waits until it is durable.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Writers {
    Blocking,
    Async,
}

impl Writers {
    pub(crate) const ALL: [Writers; 2] = [Writers::Blocking, Writers::Async];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Writers::Blocking => "Wal, 64 threads",
            Writers::Async => "Wal, 1,000 tasks",
        }
    }
}

/// The result of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    pub(crate) entries_per_s: f64,
    pub(crate) p99_us: Option<f64>,
    /// The peak number of threads beyond those that existed before the log was opened. It includes
    /// the blocking writers and the kernel's io_uring workers, but not the runtime's workers.
    pub(crate) extra_threads: f64,
}

/// The log and the runtime, reused in every round.
pub(crate) struct Tasks {
    runtime: Runtime,
    threads_before: u64,
    wal: Arc<Wal>,
    payload: Bytes,
    /// The index of the newest checkpoint.
    checkpoint: Cell<u64>,
}

impl Tasks {
    pub(crate) fn new(dir: &Path, backend: Backend) -> Result<Tasks> {
        let runtime = Runtime::new()?;
        let threads_before = thread_count()?;
        let wal = Arc::new(open_wal(dir, backend)?);
        Ok(Tasks {
            runtime,
            threads_before,
            wal,
            payload: noise(ENTRY_BYTES),
            checkpoint: Cell::new(0),
        })
    }

    /// Runs the writers for the duration `length`.
    pub(crate) fn measure(&self, writers: Writers, length: Duration) -> Result<Served> {
        let started = now();
        let (threads, latencies) = match writers {
            Writers::Blocking => self.run_threads(started + length)?,
            Writers::Async => self.run_tasks(started + length)?,
        };
        let elapsed = started.elapsed();
        let mut latencies = latencies.concat();
        Ok(Served {
            entries_per_s: to_f64(latencies.len() as u64) / elapsed.as_secs_f64(),
            p99_us: p99_us(&mut latencies),
            extra_threads: to_f64(threads - self.threads_before),
        })
    }

    /// Returns the peak number of threads, and the latencies of each writer.
    fn run_threads(&self, end: Instant) -> Result<(u64, Vec<Vec<Duration>>)> {
        let (wal, payload) = (&self.wal, &self.payload);
        let write = || -> Result<Vec<Duration>> {
            let (mut time, mut latencies) = (now(), Vec::new());
            while time < end {
                wal.append(payload)?;
                wal.sync()?;
                let before = std::mem::replace(&mut time, now());
                latencies.push(time - before);
            }
            Ok(latencies)
        };
        thread::scope(|scope| {
            let writers: Vec<_> = (0..THREADS).map(|_| scope.spawn(write)).collect();
            let threads = self.supervise(end)?;
            let results = writers.into_iter().map(|it| it.join().expect("a writer does not panic"));
            Ok((threads, results.collect::<Result<_>>()?))
        })
    }

    /// Returns the peak number of threads, and the latencies of each writer.
    fn run_tasks(&self, end: Instant) -> Result<(u64, Vec<Vec<Duration>>)> {
        let spawn =
            |_| self.runtime.spawn(write_async(Arc::clone(&self.wal), self.payload.clone(), end));
        let writers: Vec<_> = (0..TASKS).map(spawn).collect();
        let threads = self.supervise(end)?;
        let results = writers.into_iter().map(|it| self.runtime.block_on(it)?);
        Ok((threads, results.collect::<Result<_>>()?))
    }

    /// Takes checkpoints until `end`, so that the log recycles its files, and returns the peak
    /// number of threads. A checkpoint blocks, so an async writer must not take it.
    #[expect(clippy::disallowed_methods, reason = "the thread count can only be sampled")]
    fn supervise(&self, end: Instant) -> Result<u64> {
        let mut peak = self.threads_before;
        while let Some(left) = end.checked_duration_since(now()) {
            thread::sleep(left.min(SAMPLE_INTERVAL));
            let durable = self.wal.durable_index();
            if (durable - self.checkpoint.get()) * ENTRY_BYTES as u64 >= INTERVAL_BYTES {
                self.wal.checkpoint(durable, &[])?;
                self.checkpoint.set(durable);
            }
            peak = peak.max(thread_count()?);
        }
        Ok(peak)
    }
}

/// Appends until `end`, and returns the latency of each entry.
async fn write_async(wal: Arc<Wal>, payload: Bytes, end: Instant) -> Result<Vec<Duration>> {
    let (mut time, mut latencies) = (now(), Vec::new());
    while time < end {
        wal.append(&payload)?;
        wal.start_sync().await?;
        let before = std::mem::replace(&mut time, now());
        latencies.push(time - before);
    }
    Ok(latencies)
}

fn thread_count() -> Result<u64> {
    Ok(fs::read_dir("/proc/self/task")?.count() as u64)
}
