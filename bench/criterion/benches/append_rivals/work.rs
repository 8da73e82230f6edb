//! The append workloads, and the code that runs them on each system.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{fmt, fs, io, thread};

use bench_report::stats::to_f64;
use bytes::Bytes;
use engine::disk::open::Backend;
use engine::{Options, Status};
use log_driver::{Driver, RawWriter, noise, now};

use crate::rivals::{Okaywal, RaftEngine, Rival, Writer};

const ENTRY_BYTES: usize = 256;
const BLOCK_BYTES: usize = 4096;
/// Maximum size of one durable write (frame) in the `Batches` workload. The limit is half of the
/// workload's outstanding bytes, so that the engine encodes one half while the other half is in
/// flight.
const HALF_BYTES: usize = 160 << 10;

/// An append workload. One thread serves all of holdfast's writers, as in the server. The other
/// logs block, so they need one thread per writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub(crate) enum Workload {
    /// One writer, one entry at a time.
    One,
    /// 64 writers, one entry at a time.
    Together,
    /// 16 writers, 64 entries at a time.
    Batches,
}

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Workload::One => "one writer",
            Workload::Together => "64 writers",
            Workload::Batches => "16 x 64",
        }
    }

    /// The number of writers, and the number of entries that each appends at a time.
    fn shape(self) -> (u64, u64) {
        match self {
            Workload::One => (1, 1),
            Workload::Together => (64, 1),
            Workload::Batches => (16, 64),
        }
    }
}

/// A system under test.
#[derive(Clone, Copy, Debug)]
pub(crate) enum System {
    Holdfast,
    /// Writes of the size and concurrency of holdfast's frames. Each counts as a frame's entries.
    Raw,
    RaftEngine,
    Okaywal,
}

impl System {
    pub(crate) const ALL: [System; 4] =
        [System::Holdfast, System::Raw, System::RaftEngine, System::Okaywal];

    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Holdfast => "holdfast",
            System::Raw => "raw writes",
            System::RaftEngine => "raft-engine",
            System::Okaywal => "okaywal",
        }
    }
}

/// All systems under test, opened once and reused in every round.
pub(crate) struct Bench {
    payload: Bytes,
    raw: RawWriter,
    log: Driver,
    /// The log of the `Batches` workload, which has smaller frames.
    halves: Driver,
    raft_engine: RaftEngine,
    okaywal: Okaywal,
    /// holdfast's frames in the latest run of each workload.
    frames: BTreeMap<Workload, Frames>,
}

impl Bench {
    pub(crate) fn new(dir: &Path, backend: Backend) -> Result<Bench, Box<dyn Error>> {
        let subdir = |name| fs::create_dir(dir.join(name)).map(|()| dir.join(name));
        let halves = Options { frame_bytes_max: HALF_BYTES, ..Options::default() };
        Ok(Bench {
            payload: noise(ENTRY_BYTES),
            raw: RawWriter::create(&subdir("raw")?, backend)?,
            log: Driver::create(&subdir("log")?, backend, &Options::default())?,
            halves: Driver::create(&subdir("halves")?, backend, &halves)?,
            raft_engine: RaftEngine::new(&subdir("raft-engine")?)?,
            okaywal: Okaywal::new(&subdir("okaywal")?)?,
            frames: BTreeMap::new(),
        })
    }

    /// Runs `work` for the duration `length`, and returns the durable entries per second.
    /// Requires: holdfast has run `work` before the raw writes do.
    pub(crate) fn measure(
        &mut self,
        work: Workload,
        system: System,
        length: Duration,
    ) -> io::Result<f64> {
        match system {
            System::Holdfast => self.holdfast(work, length),
            System::Raw => self.raw(work, length),
            System::RaftEngine => self.rival(&self.raft_engine, work, length),
            System::Okaywal => self.rival(&self.okaywal, work, length),
        }
    }

    /// Describes holdfast's frames in the last round, with one line per workload.
    pub(crate) fn notes(&self) -> String {
        let note = |(work, frames): (&Workload, _)| format!("- {}: {frames}\n", work.name());
        self.frames.iter().map(note).collect()
    }

    fn holdfast(&mut self, work: Workload, length: Duration) -> io::Result<f64> {
        let log = if work == Workload::Batches { &mut self.halves } else { &mut self.log };
        let (before, (writers, batch)) = (log.engine.status(), work.shape());
        let (mut in_flight, mut waits) = (0, 0);
        let rate = repeat(length, || {
            while log.outstanding() < writers {
                log.append(&self.payload, batch);
            }
            log.recycle(&[]);
            log.turn_until(|log| {
                let must_wait = log.outstanding() == writers;
                if must_wait {
                    in_flight += log.engine.in_flight();
                    waits += 1;
                }
                !must_wait
            })?;
            Ok((writers - log.outstanding()) * batch)
        })?;
        log.flush()?;
        let in_flight = in_flight.div_ceil(waits.max(1)).max(1);
        self.frames.insert(work, Frames { before, after: log.engine.status(), in_flight });
        Ok(rate)
    }

    fn raw(&mut self, work: Workload, length: Duration) -> io::Result<f64> {
        let frames = &self.frames[&work];
        self.raw.resize(frames.bytes());
        let writes = repeat(length, || self.raw.write(frames.in_flight).map(|()| 1))?;
        self.raw.flush()?;
        Ok(writes * frames.entries())
    }

    fn rival(&self, rival: &dyn Rival, work: Workload, length: Duration) -> io::Result<f64> {
        let (writers, batch) = work.shape();
        let count = usize::try_from(batch).expect("a batch is small");
        let write = |mut writer| {
            repeat(length, || {
                rival.append(&mut writer, &self.payload, count);
                Ok(batch)
            })
        };
        thread::scope(|scope| {
            let spawn = |number| scope.spawn(move || write(Writer::new(number)));
            let threads: Vec<_> = (0..writers).map(spawn).collect();
            threads.into_iter().map(|thread| thread.join().expect("a writer does not panic")).sum()
        })
    }
}

/// Calls `once` repeatedly for the duration `length`. Each call returns how many operations it
/// completed. Returns operations per second.
fn repeat(length: Duration, mut once: impl FnMut() -> io::Result<u64>) -> io::Result<f64> {
    let (started, mut count) = (now(), 0);
    while started.elapsed() < length {
        count += once()?;
    }
    Ok(to_f64(count) / started.elapsed().as_secs_f64())
}

/// The durable writes (frames) of one run of holdfast's log.
struct Frames {
    before: Status,
    after: Status,
    /// Mean number of frames in flight, rounded up.
    in_flight: usize,
}

impl Frames {
    fn count(&self) -> u64 {
        (self.after.frames - self.before.frames).max(1)
    }

    /// Mean number of entries per frame.
    fn entries(&self) -> f64 {
        to_f64(self.after.entries - self.before.entries) / to_f64(self.count())
    }

    /// Mean size of a frame, rounded up to whole blocks.
    fn bytes(&self) -> usize {
        let bytes = (self.after.frame_bytes - self.before.frame_bytes) / self.count();
        usize::try_from(bytes).expect("a frame fits in memory").next_multiple_of(BLOCK_BYTES)
    }
}

impl fmt::Display for Frames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Status { backend, direct, .. } = self.after;
        let sync = if direct { "O_DIRECT and RWF_DSYNC" } else { "buffered and fdatasync" };
        let (entries, bytes, in_flight) = (self.entries(), self.bytes(), self.in_flight);
        write!(
            f,
            "{backend}, {sync}, {entries:.1} entries and {bytes} bytes per frame, at most \
             {in_flight} in flight on average"
        )?;
        match self.after.prewrite_bytes - self.before.prewrite_bytes {
            0 => Ok(()),
            zeros => write!(f, ", still warming up: {zeros} bytes pre-written"),
        }
    }
}
