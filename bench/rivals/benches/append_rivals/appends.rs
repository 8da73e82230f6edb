//! Runs the append workloads on each system.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;
use std::{fmt, fs, thread};

use bench_report::stats::to_f64;
use bytes::Bytes;
use engine::disk::open::Backend;
use engine::{Options, Status};
use log_driver::{Driver, RawWriter, noise, now};

use crate::Result;
use crate::files::Device;
use crate::logs::{ENTRY_BYTES, Log, Mode, System, Writer};

const BLOCK_BYTES: usize = 4096;
/// Maximum size of one durable write (frame) in a workload with batches. The limit is half of the
/// workload's outstanding bytes, so that the engine encodes one half while the other half is in
/// flight.
const HALF_BYTES: usize = 160 << 10;

/// An append workload: each writer appends `batch` entries, and waits until they are durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    pub(crate) writers: u64,
    pub(crate) batch: u64,
}

/// The result of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Appended {
    pub(crate) entries_per_s: f64,
    /// The p99 of the time from an append until it is durable. Raw writes have none.
    pub(crate) p99_us: Option<f64>,
    /// The bytes that the block device wrote per byte of payload, if it reports them.
    pub(crate) amplification: Option<f64>,
}

/// All systems under test, opened once and reused in every round.
pub(crate) struct Appends {
    payload: Bytes,
    device: Device,
    raw: RawWriter,
    log: Driver,
    /// The log for batches, which has smaller frames.
    halves: Driver,
    blocking: BTreeMap<System, Box<dyn Log>>,
    /// The event loop's frames in the latest run of each workload.
    frames: BTreeMap<&'static str, Frames>,
}

impl Appends {
    pub(crate) fn new(dir: &Path, backend: Backend, systems: &[System]) -> Result<Appends> {
        let subdir = |name| fs::create_dir(dir.join(name)).map(|()| dir.join(name));
        let halves = Options { frame_bytes_max: HALF_BYTES, ..Options::default() };
        let open = |system: &System| Ok((*system, system.open(dir, backend, Mode::Recycle)?));
        Ok(Appends {
            payload: noise(ENTRY_BYTES),
            device: Device::of(dir)?,
            raw: RawWriter::create(&subdir("raw")?, backend)?,
            log: Driver::create(&subdir("log")?, backend, &Options::default())?,
            halves: Driver::create(&subdir("halves")?, backend, &halves)?,
            blocking: systems
                .iter()
                .filter(|it| it.is_blocking())
                .map(open)
                .collect::<Result<_>>()?,
            frames: BTreeMap::new(),
        })
    }

    /// Runs a workload for the duration `length`.
    ///
    /// Requires: the event loop has run the workload before the raw writes do.
    pub(crate) fn measure(
        &mut self,
        shape: Shape,
        system: System,
        length: Duration,
    ) -> Result<Appended> {
        let (device_bytes, started) = (self.device.written_bytes(), now());
        let (entries, mut latencies) = match system {
            System::Raw => (self.raw(shape, length)?, Vec::new()),
            System::Holdfast
            | System::RaftEngine
            | System::Okaywal
            | System::WalAtomic
            | System::Wal => {
                let latencies = match self.blocking.get(&system) {
                    Some(log) => threads(&**log, &self.payload, shape, length)?,
                    None => self.event_loop(shape, length)?,
                };
                (to_f64(latencies.len() as u64 * shape.batch), latencies)
            }
        };
        let entries_per_s = entries / started.elapsed().as_secs_f64();
        let written =
            self.device.written_bytes().zip(device_bytes).map(|(after, before)| after - before);
        Ok(Appended {
            entries_per_s,
            p99_us: p99_us(&mut latencies),
            amplification: written.map(|it| to_f64(it) / (entries * to_f64(ENTRY_BYTES as u64))),
        })
    }

    /// Describes the event loop's frames in the last round, with one line per workload.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.frames.iter().map(|(name, frames)| format!("{name}: {frames}")).collect()
    }

    /// Serves all writers on this thread, and returns the latency of each batch.
    fn event_loop(&mut self, shape: Shape, length: Duration) -> Result<Vec<Duration>> {
        let Shape { name, writers, batch } = shape;
        let log = if batch > 1 { &mut self.halves } else { &mut self.log };
        let (before, started) = (log.engine.status(), now());
        let (mut in_flight, mut waits) = (0, 0);
        let (mut appended_at, mut latencies) = (VecDeque::new(), Vec::new());
        loop {
            let time = now();
            let done = appended_at.len() - usize::try_from(log.outstanding())?;
            latencies.extend(appended_at.drain(..done).map(|at| time - at));
            if time - started >= length {
                if appended_at.is_empty() {
                    break;
                }
                log.flush()?;
                continue;
            }
            while log.outstanding() < writers {
                log.append(&self.payload, batch);
                appended_at.push_back(time);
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
        }
        let in_flight = ((in_flight + waits / 2) / waits.max(1)).max(1);
        self.frames.insert(name, Frames { before, after: log.engine.status(), in_flight });
        Ok(latencies)
    }

    /// Returns the number of entries that the writes stand for.
    fn raw(&mut self, shape: Shape, length: Duration) -> Result<f64> {
        let frames = &self.frames[shape.name];
        self.raw.resize(frames.bytes());
        let (started, mut writes) = (now(), 0);
        while started.elapsed() < length {
            self.raw.write(frames.in_flight)?;
            writes += 1;
        }
        self.raw.flush()?;
        Ok(to_f64(writes) * frames.entries())
    }
}

/// Returns the p99 of `latencies`, unless there are none.
pub(crate) fn p99_us(latencies: &mut [Duration]) -> Option<f64> {
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).map(|it| it.as_secs_f64() * 1e6)
}

/// Runs each writer on its own thread, and returns the latency of each batch.
fn threads(
    log: &dyn Log,
    payload: &Bytes,
    shape: Shape,
    length: Duration,
) -> Result<Vec<Duration>> {
    let (payloads, started) = (vec![payload.clone(); usize::try_from(shape.batch)?], now());
    let write = |mut writer| -> Result<Vec<Duration>> {
        let (mut time, mut latencies) = (now(), Vec::new());
        while time - started < length {
            log.append(&mut writer, &payloads)?;
            let before = std::mem::replace(&mut time, now());
            latencies.push(time - before);
        }
        Ok(latencies)
    };
    thread::scope(|scope| {
        let spawn = |number| scope.spawn(move || write(Writer::new(number)));
        let threads: Vec<_> = (0..shape.writers).map(spawn).collect();
        let results = threads.into_iter().map(|it| it.join().expect("a writer does not panic"));
        Ok(results.collect::<Result<Vec<_>>>()?.concat())
    })
}

/// The durable writes (frames) of one run of holdfast's log.
struct Frames {
    before: Status,
    after: Status,
    /// Mean number of frames in flight, rounded to the nearest. Rounding up would give the raw
    /// writes more entries in flight than the workload has.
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
            "{backend}, {sync}, {entries:.1} entries and {bytes} bytes per frame, {in_flight} \
             in flight on average"
        )?;
        match self.after.prewrite_bytes - self.before.prewrite_bytes {
            0 => Ok(()),
            zeros => write!(f, ", still warming up: {zeros} bytes pre-written"),
        }
    }
}
