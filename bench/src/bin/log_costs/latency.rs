//! Measures open-loop append latency with and without background work: checkpoints, cold scans or
//! garbage collection.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use engine::Options;
use hdrhistogram::Histogram;

use crate::clean::{Load, Store};
use crate::driver::{Driver, entry};
use crate::scan::{Scan, Shape};

const COMMANDS: u64 = 64;
const VALUE_BYTES: usize = 256;
/// Size of a background checkpoint. When one completes, the next begins immediately.
const CHECKPOINT_BYTES: u64 = 512 << 20;
/// Entries in flight while peak throughput is measured.
const PEAK_INFLIGHT: u64 = 64;
const PEAK_US: u64 = 2_000_000;
/// The overwrite workload for measuring garbage collection.
const CLEAN_LOAD: Load = Load { value_bytes: 1_024, entry_bytes: 64 << 10, is_skewed: false };
/// Log growth in bytes that triggers a small checkpoint of 4 KiB. Small checkpoints let the engine
/// reuse log files while the benchmark is not writing its large background checkpoints.
const INTERVAL_BYTES: u64 = 256 << 20;

/// Latency percentiles in microseconds.
#[derive(Clone, Copy)]
struct Latency {
    p50: u64,
    p99: u64,
    p999: u64,
}

/// The background work that runs during the second phase of each round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Background {
    /// Back-to-back checkpoints of 512 MiB
    Checkpoint,
    /// A cold scan at full speed: uncached 256-byte values, read by location in log order
    Scan,
    /// A cold scan of 256-byte values in random order
    Scattered,
    /// A cold scan of 1 MiB values
    Large,
    /// Garbage collection at full speed; both phases of a round use random overwrites
    Clean,
}

impl Background {
    fn shape(self) -> Option<Shape> {
        match self {
            Background::Checkpoint | Background::Clean => None,
            Background::Scan => Some(Shape::Ordered),
            Background::Scattered => Some(Shape::Scattered),
            Background::Large => Some(Shape::Large),
        }
    }
}

/// The phase of a round: without or with background work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Baseline,
    Background,
}

/// Measures append latency in `rounds` rounds. Each round has one phase without background work and
/// one with it. Returns a table of the rounds and their medians.
pub(crate) fn measure(
    dir: &Path,
    rounds: usize,
    seconds: u64,
    beside: Background,
) -> io::Result<String> {
    let options = Options { clean_bytes_per_second: 1 << 32, ..Options::default() };
    let mut driver = Driver::with(dir, &options)?;
    let payload = entry(0, COMMANDS, u64::MAX, VALUE_BYTES);
    let scan = beside.shape().map(|shape| Scan::prepare(&mut driver, shape)).transpose()?;
    let mut store = (beside == Background::Clean).then(|| Store::new(CLEAN_LOAD));
    if let Some(store) = &mut store {
        store.fill(&mut driver, 1)?;
    }
    let mut work = BackgroundWork { scan, store };
    let peak = peak(&mut driver, &payload, &mut work)?;
    let rate = peak / 2;
    let mut table = format!(
        "peak {peak} entries/s ({COMMANDS} commands of {VALUE_BYTES} bytes each); running at half \
         that rate\n"
    );
    table.push_str(
        "round | baseline: p50, p99, p99.9 us | with background task | p99.9 ratio | background \
         throughput\n",
    );
    let mut pairs = Vec::new();
    for round in 1..=rounds {
        let alone = open_loop(&mut driver, &payload, (rate, seconds), Phase::Baseline, &mut work)?;
        let before = work.read(&driver);
        let beside =
            open_loop(&mut driver, &payload, (rate, seconds), Phase::Background, &mut work)?;
        let after = work.read(&driver);
        let (values, bytes) = (after.0 - before.0, after.1 - before.1);
        line(&mut table, &round.to_string(), alone, beside, ratio(&(alone, beside)));
        let (values, mib) = (values / seconds, (bytes / seconds) >> 20);
        writeln!(table, " | {values} values/s, {mib} MiB/s")
            .expect("writing to a String cannot fail");
        pairs.push((alone, beside));
    }
    let median = |value: &dyn Fn(&Latency) -> u64| {
        let of = |phase: &dyn Fn(&(Latency, Latency)) -> Latency| {
            let mut values: Vec<u64> = pairs.iter().map(|pair| value(&phase(pair))).collect();
            values.sort_unstable();
            values[values.len() / 2]
        };
        (of(&|pair| pair.0), of(&|pair| pair.1))
    };
    let (p50, p99, p999) = (median(&|l| l.p50), median(&|l| l.p99), median(&|l| l.p999));
    let alone = Latency { p50: p50.0, p99: p99.0, p999: p999.0 };
    let beside = Latency { p50: p50.1, p99: p99.1, p999: p999.1 };
    line(&mut table, "median", alone, beside, ratio(&(alone, beside)));
    let mut ratios: Vec<f64> = pairs.iter().map(ratio).collect();
    ratios.sort_unstable_by(f64::total_cmp);
    let middle = ratios[ratios.len() / 2];
    writeln!(table, "\nmedian ratio: {middle:.2}").expect("writing to a String cannot fail");
    Ok(table)
}

/// The state of the background work, which competes with the measured appends. The work is a scan,
/// garbage collection or checkpoints.
struct BackgroundWork {
    /// The scan to run. If `scan` and `store` are both `None`, the background work is checkpoints.
    scan: Option<Scan>,
    /// The key-value store that creates garbage: the measured appends overwrite its keys. `None`
    /// unless the background work is garbage collection.
    store: Option<Store>,
}

impl BackgroundWork {
    /// Returns the next payload to append: the store's next entry, or else the fixed `payload`.
    fn payload(&mut self, payload: &Bytes) -> Bytes {
        self.store.as_mut().map_or_else(|| payload.clone(), Store::entry)
    }

    /// Applies durable entries to `store`, which exists only when garbage collection is measured.
    /// Both phases of a round call this method, with and without background work.
    fn apply(&mut self, driver: &mut Driver) -> io::Result<()> {
        self.store.as_mut().map_or(Ok(()), |store| store.advance(driver))
    }

    /// Begins a 4 KiB checkpoint if the log has grown by more than `INTERVAL_BYTES`, so that the
    /// engine can reuse log files. Does nothing if `store` is set, because the store takes its own
    /// checkpoints.
    fn recycle(&self, driver: &mut Driver) {
        if self.store.is_none() && driver.engine.log_bytes_since_checkpoint() > INTERVAL_BYTES {
            driver.begin_checkpoint(4_096, self.slots());
        }
    }

    fn slots(&self) -> Vec<u32> {
        self.scan.as_ref().map(Scan::slots).unwrap_or_default()
    }

    fn advance(&mut self, driver: &mut Driver) -> io::Result<()> {
        match (&mut self.scan, &mut self.store) {
            (Some(scan), _) => scan.advance(driver)?,
            (None, Some(store)) => store.clean(driver),
            (None, None) => driver.begin_checkpoint(CHECKPOINT_BYTES, Vec::new()),
        }
        self.recycle(driver);
        Ok(())
    }

    fn end(&mut self, driver: &mut Driver) -> io::Result<()> {
        self.scan.as_mut().map_or(Ok(()), |scan| scan.end(driver))
    }

    /// Returns the progress of the background work as `(values, bytes)`. With a scan, these count
    /// what the scan has read. Otherwise they count what garbage collection has moved.
    fn read(&self, driver: &Driver) -> (u64, u64) {
        let moved = (driver.status().values_moved, driver.status().moved_bytes);
        self.scan.as_ref().map_or(moved, |scan| (scan.values, scan.bytes))
    }
}

#[expect(clippy::cast_precision_loss, reason = "ratios are approximate")]
fn ratio((alone, beside): &(Latency, Latency)) -> f64 {
    beside.p999 as f64 / alone.p999 as f64
}

/// Appends a table row without its last column and newline.
fn line(table: &mut String, name: &str, alone: Latency, beside: Latency, ratio: f64) {
    let cell = |latency: Latency| format!("{}, {}, {}", latency.p50, latency.p99, latency.p999);
    let (alone, beside) = (cell(alone), cell(beside));
    write!(table, "{name} | {alone} | {beside} | {ratio:.2}")
        .expect("writing to a String cannot fail");
}

/// Measures closed-loop throughput in entries/s. Only the last of three passes counts; the first
/// two allocate the log files.
fn peak(driver: &mut Driver, payload: &Bytes, work: &mut BackgroundWork) -> io::Result<u64> {
    let mut counted = (0, 0);
    for _ in 0..3 {
        let (from_us, from) = (driver.now_us(), driver.durable);
        let mut sent = driver.durable;
        while driver.now_us() < from_us + PEAK_US {
            while sent < driver.durable + PEAK_INFLIGHT {
                sent = driver.append(&work.payload(payload));
            }
            work.recycle(driver);
            driver.turn()?;
            work.apply(driver)?;
            driver.wait(Duration::from_millis(10));
        }
        driver.wait_for(sent)?;
        counted = (driver.durable - from, driver.now_us() - from_us);
    }
    Ok(counted.0 * 1_000_000 / counted.1)
}

/// Appends at a fixed rate regardless of completions. Latency counts from each append's scheduled
/// start.
fn open_loop(
    driver: &mut Driver,
    payload: &Bytes,
    (rate, seconds): (u64, u64),
    phase: Phase,
    work: &mut BackgroundWork,
) -> io::Result<Latency> {
    let mut histogram: Histogram<u64> = Histogram::new(3).expect("three digits are allowed");
    let mut due = VecDeque::new();
    let from_us = driver.now_us();
    let until_us = from_us + seconds * 1_000_000;
    let mut sent = 0;
    loop {
        let now_us = driver.now_us();
        let due_us = |number: u64| from_us + number * 1_000_000 / rate;
        while due_us(sent) <= now_us && now_us < until_us {
            due.push_back((driver.append(&work.payload(payload)), due_us(sent)));
            sent += 1;
        }
        if due.is_empty() && now_us >= until_us {
            break;
        }
        match phase {
            Phase::Baseline => work.recycle(driver),
            Phase::Background => work.advance(driver)?,
        }
        driver.turn()?;
        work.apply(driver)?;
        let now_us = driver.now_us();
        while due.front().is_some_and(|(write, _)| *write <= driver.durable) {
            let (_, due_us) = due.pop_front().expect("the queue is not empty");
            histogram.record(now_us - due_us).expect("the histogram resizes automatically");
        }
        driver.wait(Duration::from_micros(due_us(sent).saturating_sub(driver.now_us())));
    }
    work.end(driver)?;
    while driver.is_checkpointing() {
        driver.wait(Duration::from_millis(10));
        driver.turn()?;
    }
    let at = |quantile| histogram.value_at_quantile(quantile);
    Ok(Latency { p50: at(0.5), p99: at(0.99), p999: at(0.999) })
}
