//! The append workloads, and the code that runs them on each system.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::disk::open::{AnyDisk, Backend};
use engine::disk::syscall::{SyscallDisk, SyscallOptions};
use engine::{Options, Status};
use shared_log::{Environment, SharedLog};

use crate::create_subdir;
use crate::rivals::{Okaywal, RaftEngine, Rival, Writer};
use crate::support::{
    Node, Raw, checkpoint_if_due, micros_since, noise, now, on_threads, open_new,
};

const ENTRY_BYTES: usize = 256;
const WRITERS: usize = 64;
const BATCHES: usize = 16;
const BATCH: usize = 64;
const FRAME_BYTES: usize = 4096;
/// Maximum size of one durable write (frame) in the `Batches` workload. The limit is half of the
/// workload's outstanding bytes, so that the engine encodes one half while the other half is in
/// flight.
const HALF_BYTES: usize = 160 << 10;
/// Number of entries that a thread appends before it checks again whether a checkpoint is due.
const CHECK_EVERY: u64 = 512;

/// An append workload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub(crate) enum Workload {
    /// One writer, one entry at a time.
    One,
    /// 64 threads, each waiting for its own entry.
    Threads,
    /// 64 entries queued at once and awaited together by one thread.
    Together,
    /// 16 outstanding batches of 64 entries; the other logs use 16 threads.
    Batches,
}

/// A system under test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum System {
    Raw,
    Holdfast,
    RaftEngine,
    Okaywal,
}

/// The throughput of one system on one workload in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) work: Workload,
    pub(crate) system: System,
    /// Entries appended per second. For the raw-write baseline, this is the write rate times the
    /// number of entries in a holdfast write of that size.
    pub(crate) rate: f64,
    /// Bytes per second written to the device, or 0 if unknown.
    pub(crate) bytes: f64,
}

impl Workload {
    pub(crate) const ALL: [Workload; 4] =
        [Workload::One, Workload::Threads, Workload::Together, Workload::Batches];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Workload::One => "one writer",
            Workload::Threads => "64 threads",
            Workload::Together => "64 together",
            Workload::Batches => "16 x 64",
        }
    }

    fn systems(self) -> &'static [System] {
        match self {
            Workload::One | Workload::Batches => {
                &[System::Raw, System::Holdfast, System::RaftEngine, System::Okaywal]
            }
            Workload::Threads => &[System::Holdfast, System::RaftEngine, System::Okaywal],
            Workload::Together => &[System::Holdfast],
        }
    }

    /// Returns the thread count and the batch size with which this workload runs on a log that has
    /// a blocking API.
    fn shape(self) -> (usize, usize) {
        match self {
            Workload::One => (1, 1),
            Workload::Threads | Workload::Together => (WRITERS, 1),
            Workload::Batches => (BATCHES, BATCH),
        }
    }
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Raw => "raw writes",
            System::Holdfast => "holdfast",
            System::RaftEngine => "raft-engine",
            System::Okaywal => "okaywal",
        }
    }
}

/// Measures the time since the log was opened.
struct Clock(Instant);

impl Environment for Clock {
    fn now_us(&mut self) -> u64 {
        micros_since(self.0)
    }
}

type Failure = Box<dyn std::error::Error>;

/// All systems under test, opened once and reused in every round.
pub(crate) struct Bench {
    length: Duration,
    payload: Bytes,
    raw: Raw,
    node: Node,
    batched: Node,
    shared: SharedLog<AnyDisk, Clock>,
    raft_engine_log: RaftEngine,
    okaywal: Okaywal,
    /// The engine's statistics from the latest run of each workload.
    stats: Vec<(Workload, EngineStats)>,
}

impl Bench {
    pub(crate) fn new(dir: &Path, backend: Backend) -> Result<Bench, Failure> {
        let missing = "the backend is unavailable on this machine";
        let batched = Options { frame_bytes_max: HALF_BYTES, ..Options::default() };
        let shared = create_subdir(dir, "shared")?;
        // Let the calling thread perform each write inline, because that thread must wait for its
        // batch to become durable anyway. The shared log uses the system call backend, which
        // permits a different thread to write each batch.
        let syscalls = SyscallOptions { inline_commits: true, ..SyscallOptions::default() };
        let disk = AnyDisk::Syscall(SyscallDisk::open(&shared, syscalls)?);
        let opened = open_new(disk, &shared, Options::default());
        Ok(Bench {
            length: Duration::ZERO,
            payload: noise(ENTRY_BYTES),
            raw: Raw::new(&create_subdir(dir, "raw")?, backend, FRAME_BYTES).ok_or(missing)?,
            node: Node::new(&create_subdir(dir, "log")?, backend, Options::default())
                .ok_or(missing)?,
            batched: Node::new(&create_subdir(dir, "halves")?, backend, batched).ok_or(missing)?,
            shared: SharedLog::new(opened, 1, Clock(now())),
            raft_engine_log: RaftEngine::new(&create_subdir(dir, "raft-engine")?)?,
            okaywal: Okaywal::new(&create_subdir(dir, "okaywal")?)?,
            stats: Vec::new(),
        })
    }

    /// Sets how long each system runs each workload in later rounds.
    pub(crate) fn set_length(&mut self, length: Duration) {
        self.length = length;
    }

    /// Runs a workload on every system that supports it. The order of systems rotates with `round`.
    pub(crate) fn round(
        &mut self,
        work: Workload,
        round: usize,
        is_alone: bool,
    ) -> Vec<Measurement> {
        let mut systems = work.systems().to_vec();
        systems.retain(|system| !is_alone || *system <= System::Holdfast);
        let system_count = systems.len();
        systems.rotate_left(round % system_count);
        systems.into_iter().map(|system| self.measure(work, system)).collect()
    }

    fn measure(&mut self, work: Workload, system: System) -> Measurement {
        let (rate, bytes) = match system {
            System::Raw => self.raw(work),
            System::Holdfast => self.holdfast(work),
            System::RaftEngine => (self.measure_rival(work, &self.raft_engine_log), 0.0),
            System::Okaywal => (self.measure_rival(work, &self.okaywal), 0.0),
        };
        Measurement { work, system, rate, bytes }
    }

    /// Formats the engine's statistics from the last round.
    pub(crate) fn notes(&self) -> String {
        let notes = self.stats.iter().map(|(work, stats)| format!("{}: {stats}\n", work.name()));
        notes.collect()
    }

    /// Measures the raw-write baseline for `work`. The size and concurrency of the writes match
    /// holdfast's latest run of that workload. Returns the equivalent entries/s, and bytes/s.
    fn raw(&mut self, work: Workload) -> (f64, f64) {
        let (bytes, in_flight, entries) = match self.stats.iter().find(|(of, _)| *of == work) {
            Some((_, stats)) => (stats.frame_bytes(), stats.in_flight(), stats.entries_per_frame()),
            None => (FRAME_BYTES, 1, 1.0),
        };
        let raw = &mut self.raw;
        raw.resize(bytes);
        let mut missing = in_flight;
        let writes = repeat(self.length, || {
            missing = raw.write(missing);
            missing as u64
        });
        while missing < in_flight {
            missing += raw.write(0);
        }
        #[expect(clippy::cast_precision_loss, reason = "rates are approximate")]
        (writes * entries, writes * bytes as f64)
    }

    /// Measures holdfast's log. Returns entries/s and bytes/s written to the log.
    fn holdfast(&mut self, work: Workload) -> (f64, f64) {
        let before = self.status(work);
        let mut samples = InFlightSamples::default();
        let rate = match work {
            Workload::One => self.queued_together(1),
            Workload::Together => self.queued_together(WRITERS),
            Workload::Threads => self.threads(),
            Workload::Batches => self.batches(&mut samples),
        };
        let stats = EngineStats { before, after: self.status(work), samples };
        let bytes_per_entry = stats.bytes_per_entry();
        self.stats.retain(|(of, _)| *of != work);
        self.stats.push((work, stats));
        (rate, rate * bytes_per_entry)
    }

    fn status(&self, work: Workload) -> Status {
        match work {
            Workload::One | Workload::Together => self.node.engine.status(),
            Workload::Threads => self.shared.with_engine(|engine| engine.status()),
            Workload::Batches => self.batched.engine.status(),
        }
    }

    /// Repeatedly queues `count` entries and waits until all are durable. Returns entries/s.
    fn queued_together(&mut self, count: usize) -> f64 {
        let (node, payload) = (&mut self.node, &self.payload);
        repeat(self.length, || {
            (0..count).for_each(|_| node.append(payload, 1));
            node.wait_until_durable();
            count as u64
        })
    }

    fn threads(&self) -> f64 {
        repeat_on_threads(self.length, WRITERS, |_| {
            let mut appended = 0;
            move || {
                self.shared.append(0, self.payload.clone()).expect("disk I/O succeeds");
                appended += 1;
                if appended % CHECK_EVERY == 0 {
                    self.shared.with_engine(checkpoint_if_due);
                }
                1
            }
        })
    }

    fn batches(&mut self, samples: &mut InFlightSamples) -> f64 {
        let (node, payload) = (&mut self.batched, &self.payload);
        let rate = repeat(self.length, || {
            while node.outstanding() < BATCHES as u64 {
                node.append(payload, BATCH);
            }
            node.turn();
            samples.add(node.engine.in_flight());
            if node.outstanding() == BATCHES as u64 {
                node.wait();
                node.turn();
            }
            checkpoint_if_due(&mut node.engine);
            (BATCHES as u64 - node.outstanding()) * BATCH as u64
        });
        node.wait_until_durable();
        rate
    }

    fn measure_rival(&self, work: Workload, rival: &dyn Rival) -> f64 {
        let (threads, batch) = work.shape();
        repeat_on_threads(self.length, threads, |number| {
            let mut writer = Writer::new(number as u64);
            move || {
                rival.append(&mut writer, &self.payload, batch);
                batch as u64
            }
        })
    }
}

/// Calls `once` repeatedly for the duration `length`. Each call returns how many operations it
/// completed. Returns operations per second.
#[expect(clippy::cast_precision_loss, reason = "rates are approximate")]
fn repeat(length: Duration, mut once: impl FnMut() -> u64) -> f64 {
    let (started, mut count) = (now(), 0);
    while started.elapsed() < length {
        count += once();
    }
    count as f64 / started.elapsed().as_secs_f64()
}

/// Runs `repeat` on `threads` threads, each with its own closure, and sums their rates.
fn repeat_on_threads<F: FnMut() -> u64>(
    length: Duration,
    threads: usize,
    writer: impl Fn(usize) -> F + Sync,
) -> f64 {
    on_threads(threads, |number| repeat(length, writer(number))).into_iter().sum()
}

/// Samples of how many log writes (frames) are in flight.
#[derive(Clone, Copy, Default)]
struct InFlightSamples {
    frames: usize,
    count: usize,
}

impl InFlightSamples {
    fn add(&mut self, in_flight: usize) {
        self.frames += in_flight;
        self.count += 1;
    }
}

/// The engine's counters before and after one workload.
struct EngineStats {
    before: Status,
    after: Status,
    samples: InFlightSamples,
}

#[expect(clippy::cast_precision_loss, reason = "rates are approximate")]
impl EngineStats {
    fn frames(&self) -> u64 {
        (self.after.frames - self.before.frames).max(1)
    }

    fn bytes(&self) -> u64 {
        self.after.frame_bytes - self.before.frame_bytes
    }

    fn entries(&self) -> u64 {
        (self.after.entries - self.before.entries).max(1)
    }

    fn bytes_per_entry(&self) -> f64 {
        self.bytes() as f64 / self.entries() as f64
    }

    fn entries_per_frame(&self) -> f64 {
        self.entries() as f64 / self.frames() as f64
    }

    /// Mean size of a log write (frame) in bytes, rounded up to whole blocks.
    fn frame_bytes(&self) -> usize {
        let bytes = usize::try_from(self.bytes() / self.frames()).expect("a frame fits in memory");
        bytes.next_multiple_of(FRAME_BYTES)
    }

    /// Mean number of log writes (frames) in flight, rounded up.
    fn in_flight(&self) -> usize {
        self.samples.frames.div_ceil(self.samples.count.max(1)).max(1)
    }
}

impl std::fmt::Display for EngineStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Status { backend, direct, .. } = self.after;
        let sync = if direct { "O_DIRECT and RWF_DSYNC" } else { "buffered and fdatasync" };
        let (entries, bytes) = (self.entries_per_frame(), self.frame_bytes());
        let (in_flight, zeros) =
            (self.in_flight(), self.after.prewrite_bytes - self.before.prewrite_bytes);
        write!(
            f,
            "{backend}, {sync}, {entries:.1} entries and {bytes} bytes per frame, at most \
             {in_flight} in flight on average"
        )?;
        if zeros > 0 {
            write!(f, ", still warming up: {zeros} bytes pre-written")?;
        }
        Ok(())
    }
}
