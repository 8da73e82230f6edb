//! Measures open-loop append latency with and without background work: checkpoints, cold scans or
//! garbage collection.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::Duration;

use bench_report::stats::{median, short, time, to_f64};
use bench_report::table::{Table, cell};
use bytes::Bytes;
use clap::{Args, ValueEnum, value_parser};
use engine::Options;
use engine::disk::open::Backend;
use hdrhistogram::Histogram;
use log_driver::{Driver, noise};

use crate::clean;
use crate::scan::{Scan, Shape};
use crate::store::{Order, Store};

const COMMANDS: u64 = 64;
/// The size of an entry of `COMMANDS` puts of 256 bytes, with their keys and headers.
const ENTRY_BYTES: usize = 64 * 300;
/// The value size of the overwrites that create garbage.
const CLEAN_VALUE_BYTES: usize = 1024;
/// Size of a background checkpoint. When one completes, the next begins immediately.
const CHECKPOINT_BYTES: u64 = 512 << 20;
/// Entries in flight while peak throughput is measured.
const PEAK_INFLIGHT: u64 = 64;
const PEAK_US: u64 = 2_000_000;

#[derive(Debug, Args)]
pub(crate) struct LatencyOptions {
    /// The background work
    #[arg(long, value_enum, default_value = "checkpoint")]
    beside: Background,
    /// Number of rounds, each with one phase without and one with background work
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per phase
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

/// The background work that runs during the second phase of each round.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Background {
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

/// The state of the background work.
enum Task {
    Checkpoint,
    Scan(Scan),
    /// The measured appends overwrite the keys of this store, which creates the garbage.
    Clean(Box<Store>),
}

/// A log, and the work that competes with its measured appends.
struct Log {
    driver: Driver,
    task: Task,
    payload: Bytes,
}

/// Measures append latency in rounds of one phase without background work and one with it.
pub(crate) fn measure(dir: &Path, options: &LatencyOptions) -> io::Result<Table> {
    let LatencyOptions { beside, rounds, seconds } = *options;
    let mut log = Log::create(dir, beside)?;
    let rate = log.peak()?.div_ceil(2);
    eprintln!("appending {rate} entries/s of {COMMANDS} commands, which is half of the peak");
    let mut rows = Vec::new();
    for round in 1..=rounds {
        let alone = log.open_loop(rate, seconds, false)?;
        let before = log.progress();
        let with = log.open_loop(rate, seconds, true)?;
        let after = log.progress();
        let [values, bytes] = [0, 1].map(|at| to_f64(after[at] - before[at]) / to_f64(seconds));
        let rest = [with[2] / alone[2], values, bytes / f64::from(1 << 20)];
        rows.push((
            round.to_string(),
            [alone, with, rest].concat().into_iter().map(Some).collect(),
        ));
    }
    let of_all =
        |column: usize| median(rows.iter().filter_map(|(_, row): &(_, Vec<_>)| row[column]));
    let columns = [
        ["p50 alone", "p99 alone", "p99.9 alone"],
        ["p50 beside", "p99 beside", "p99.9 beside"],
        ["p99.9 ratio", "background values/s", "background MiB/s"],
    ];
    let medians = (0..columns.as_flattened().len()).map(of_all).collect();
    rows.push(("median".to_owned(), medians));
    let mut table = Table::new(&["round"], columns.as_flattened());
    for (name, row) in rows {
        let (latencies, rest) = row.split_at(6);
        let latencies = latencies.iter().map(|us| cell(*us, time));
        table.push(
            [name].into_iter().chain(latencies).chain(rest.iter().map(|it| cell(*it, short))),
        );
    }
    Ok(table)
}

impl Log {
    fn create(dir: &Path, beside: Background) -> io::Result<Log> {
        let options = Options { clean_bytes_per_second: 1 << 32, ..Options::default() };
        let mut driver = Driver::create(dir, Backend::Auto, &options)?;
        let task = match beside {
            Background::Checkpoint => Task::Checkpoint,
            Background::Scan => Task::Scan(Scan::prepare(&mut driver, Shape::Ordered)?),
            Background::Scattered => Task::Scan(Scan::prepare(&mut driver, Shape::Scattered)?),
            Background::Large => Task::Scan(Scan::prepare(&mut driver, Shape::Large)?),
            Background::Clean => {
                let keys = clean::LIVE_BYTES / CLEAN_VALUE_BYTES as u64;
                let mut store = Store::new(keys, CLEAN_VALUE_BYTES, Order::Uniform);
                clean::write(&mut driver, &mut store, 2 * keys, COMMANDS, None)?;
                Task::Clean(Box::new(store))
            }
        };
        Ok(Log { driver, task, payload: noise(ENTRY_BYTES) })
    }

    /// Measures closed-loop throughput in entries/s. Only the last of three passes counts; the first
    /// two allocate the log files.
    fn peak(&mut self) -> io::Result<u64> {
        let mut rate = 0;
        for _ in 0..3 {
            let (from_us, from) = (self.driver.now_us(), self.driver.durable());
            while self.driver.now_us() < from_us + PEAK_US {
                while self.driver.outstanding() < PEAK_INFLIGHT {
                    self.append();
                }
                self.turn(false)?;
                self.driver.wait(Some(Duration::from_millis(10)));
            }
            self.driver.flush()?;
            rate = (self.driver.durable() - from) * 1_000_000 / (self.driver.now_us() - from_us);
        }
        Ok(rate)
    }

    /// Appends `rate` entries per second regardless of completions. Returns the p50, p99 and p99.9
    /// latency in microseconds, which counts from each append's scheduled start.
    fn open_loop(&mut self, rate: u64, seconds: u64, runs_task: bool) -> io::Result<[f64; 3]> {
        let mut histogram: Histogram<u64> = Histogram::new(3).expect("three digits are allowed");
        let (from_us, mut sent, mut pending) = (self.driver.now_us(), 0, VecDeque::new());
        let due_us = |number: u64| from_us + number * 1_000_000 / rate;
        while sent < rate * seconds || !pending.is_empty() {
            let now_us = self.driver.now_us();
            while sent < rate * seconds && due_us(sent) <= now_us {
                pending.push_back((self.append(), due_us(sent)));
                sent += 1;
            }
            self.turn(runs_task)?;
            let (now_us, durable) = (self.driver.now_us(), self.driver.durable());
            while let Some((_, due_us)) = pending.pop_front_if(|(write, _)| *write <= durable) {
                histogram.record(now_us - due_us).expect("the histogram resizes automatically");
            }
            self.driver.wait(Some(Duration::from_micros(due_us(sent).saturating_sub(now_us))));
        }
        if let Task::Scan(scan) = &mut self.task {
            scan.end(&mut self.driver)?;
        }
        self.driver.finish_checkpoint()?;
        Ok([0.5, 0.99, 0.999].map(|quantile| to_f64(histogram.value_at_quantile(quantile))))
    }

    /// Queues one entry, and returns the number of its write.
    fn append(&mut self) -> u64 {
        match &mut self.task {
            Task::Checkpoint | Task::Scan(_) => self.driver.append(&self.payload, 1),
            Task::Clean(store) => store.append(&mut self.driver, COMMANDS),
        }
    }

    /// Runs one turn. Even without the task, checkpoints let the engine reuse its log files.
    fn turn(&mut self, runs_task: bool) -> io::Result<()> {
        let Log { driver, task, .. } = self;
        match task {
            _ if !runs_task => {}
            Task::Checkpoint => driver.begin_checkpoint(CHECKPOINT_BYTES, &[]),
            Task::Scan(scan) => scan.advance(driver)?,
            Task::Clean(store) => store.clean(driver),
        }
        driver.turn()?;
        match task {
            Task::Checkpoint => driver.recycle(&[]),
            Task::Scan(scan) => driver.recycle(&scan.slots),
            Task::Clean(store) => store.apply(driver)?,
        }
        Ok(())
    }

    /// The values and bytes that the scan has read, or that garbage collection has moved.
    fn progress(&self) -> [u64; 2] {
        let status = self.driver.engine.status();
        match &self.task {
            Task::Scan(scan) => [scan.values, scan.bytes],
            Task::Checkpoint | Task::Clean(_) => [status.values_moved, status.moved_bytes],
        }
    }
}
