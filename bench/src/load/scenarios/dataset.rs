//! The `fill` and `verify` commands. `fill` derives a data set from a seed and writes it in key
//! order. `verify` reads the data set back and compares it.
//!
//! Unlike a load on random keys, these commands show whether every byte is intact, and whether
//! throughput drops as the data set grows.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use clap::{Args, value_parser};
use protocol::{Consistency, KeyRange, RangeItem, Request, Response};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::{check_value_bytes, seconds_to_ns};
use crate::error::{Error, Failure};
use crate::load::data::{key, value_of};
use crate::load::options::ClusterOptions;
use crate::load::progress;
use crate::load::run::{join, runtime};
use crate::load::worker::job::{Completed, Job, Next};
use crate::load::worker::{Shared, Worker};
use crate::report::stats::to_f64;
use crate::targets::{Link, Target};

/// A worker fails if it makes no progress for this many seconds.
const STUCK_SECONDS: u64 = 60;

/// Number of consecutive keys in one unit of work for `verify`, which reads them with paginated
/// range requests. `fill` takes one key at a time, so that keys are written in order.
const SPAN_KEYS: u64 = 4_096;

/// The operation to perform on the data set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Writes every key.
    Fill,
    /// Reads every key and compares its value.
    Verify,
}

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench fill --keys 20000000 --value-bytes 1024
  holdfast-bench verify --keys 20000000 --value-bytes 1024
      write 20 GB, then verify every byte; both commands print the rate for each tenth of the keys";

/// Options of `fill` and `verify`.
#[derive(Debug, Clone, Args)]
pub struct DatasetOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Number of keys in the data set
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(10..=1_000_000_000_000))]
    keys: u64,

    /// Value size in bytes
    #[arg(long, value_name = "V", default_value_t = 1024)]
    value_bytes: usize,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 4, value_parser = value_parser!(u32).range(1..=10_000))]
    connections: u32,

    /// Requests in flight per connection [default: 256 to fill, 4 to verify]
    #[arg(long, value_name = "P", value_parser = value_parser!(u32).range(1..=100_000))]
    inflight: Option<u32>,

    /// Request timeout in seconds; a timeout also closes the connection
    #[arg(long, value_name = "S", default_value_t = 30.0)]
    timeout: f64,

    /// Seed from which all values are derived
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The results of `fill` or `verify`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct DatasetReport {
    /// Number of keys that were written, or read back with the expected value.
    pub keys: u64,
    /// Value size in bytes.
    pub value_bytes: usize,
    /// Number of keys that are missing or have an unexpected value.
    pub wrong: u64,
    /// The lowest key number that is missing or has an unexpected value.
    pub first_wrong: Option<u64>,
    /// Elapsed time in seconds.
    pub seconds: f64,
    /// Keys processed per second.
    pub keys_per_s: f64,
    /// MiB of keys and values processed per second.
    pub mib_per_s: f64,
    /// The rate in keys per second, measured separately for each tenth of the data set.
    pub tenths: Vec<f64>,
}

impl fmt::Display for DatasetReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DatasetReport { keys, value_bytes, wrong, seconds, keys_per_s, mib_per_s, .. } = self;
        writeln!(f, "keys        {keys} of {value_bytes} bytes, {wrong} wrong")?;
        if let Some(first) = self.first_wrong {
            writeln!(f, "first wrong {}", String::from_utf8_lossy(&key(first)))?;
        }
        writeln!(f, "took        {seconds:.1} s: {keys_per_s:.0} keys/s, {mib_per_s:.0} MiB/s")?;
        let tenths: Vec<String> = self.tenths.iter().map(|rate| format!("{rate:.0}")).collect();
        write!(f, "per tenth   {} keys/s", tenths.join(" "))
    }
}

/// The data set's parameters and the progress through it, shared by all workers.
#[derive(Debug)]
struct Dataset {
    action: Action,
    keys: u64,
    value_bytes: usize,
    seed: u64,
    /// The first key number that no worker has started to write or verify yet.
    next: AtomicU64,
    wrong: AtomicU64,
    first_wrong: AtomicU64,
}

impl Dataset {
    fn claim_span(&self) -> Option<KeySpan> {
        let length = match self.action {
            Action::Fill => 1,
            Action::Verify => SPAN_KEYS,
        };
        let first = self.next.fetch_add(length, Ordering::Relaxed);
        let end = first.saturating_add(length).min(self.keys);
        (first < end).then_some(KeySpan { at: first, end })
    }

    fn record_mismatch(&self, index: u64) {
        self.wrong.fetch_add(1, Ordering::Relaxed);
        self.first_wrong.fetch_min(index, Ordering::Relaxed);
    }
}

/// The consecutive key numbers `at..end`: one unit of work, which is written or verified one
/// request at a time.
#[derive(Clone, Copy, Debug)]
struct KeySpan {
    at: u64,
    end: u64,
}

/// One worker's job of writing or verifying the data set.
struct DatasetJob {
    dataset: Arc<Dataset>,
    slots: Vec<Option<KeySpan>>,
    value: Vec<u8>,
    progress_ns: u64,
    problem: String,
    is_stuck: bool,
}

impl DatasetJob {
    fn new(dataset: Arc<Dataset>, inflight: u32, now: u64) -> DatasetJob {
        let slots = vec![None; inflight as usize];
        let (value, problem) = (Vec::new(), "none".to_owned());
        DatasetJob { dataset, slots, value, progress_ns: now, problem, is_stuck: false }
    }

    fn is_stuck(&self, now: u64) -> bool {
        now.saturating_sub(self.progress_ns) > STUCK_SECONDS * 1_000_000_000
    }

    fn finish(self) -> Result<(), Error> {
        let what = match self.dataset.action {
            Action::Fill => "writing the keys",
            Action::Verify => "reading the keys",
        };
        if self.is_stuck {
            return Err(Error::Stuck { what, seconds: STUCK_SECONDS, problem: self.problem });
        }
        Ok(())
    }

    /// Compares one page of a range read with the expected keys and values of `span`. Returns the
    /// first key number that the page does not cover.
    fn compare(&mut self, span: KeySpan, items: &[RangeItem], more: bool) -> u64 {
        let mut items = items.iter().peekable();
        let mut index = span.at;
        while index < span.end {
            let expected = key(index);
            // Skip keys that are not part of the data set.
            while items.next_if(|found| found.key[..] < expected[..]).is_some() {}
            if items.peek().is_none() && more {
                return index;
            }
            let found = items.next_if(|found| found.key[..] == expected[..]);
            value_of(index, self.dataset.seed, self.dataset.value_bytes, &mut self.value);
            if found.is_none_or(|found| found.item.value != self.value[..]) {
                self.dataset.record_mismatch(index);
            }
            index += 1;
        }
        index
    }

    fn handle_response(&mut self, span: KeySpan, response: &Response) -> Result<u64, Failure> {
        if let Response::Put { .. } = response {
            return Ok(span.at + 1);
        }
        let Response::Range { items, more, .. } = response else {
            return Err(Failure::unexpected(response));
        };
        Ok(self.compare(span, items, *more))
    }
}

impl Job for DatasetJob {
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next {
        if self.is_stuck(now) {
            self.is_stuck = true;
            return Next::AllIdle;
        }
        let claimed = &mut self.slots[slot as usize];
        if claimed.is_none() {
            *claimed = self.dataset.claim_span();
        }
        let Some(KeySpan { at, end }) = *claimed else { return Next::Idle };
        let id = match self.dataset.action {
            Action::Fill => {
                value_of(at, self.dataset.seed, self.dataset.value_bytes, &mut self.value);
                link.submit_put(&key(at), &self.value)
            }
            Action::Verify => {
                let (start, end) = (Bytes::copy_from_slice(&key(at)), key(end));
                let range = KeyRange { start, end: Some(Bytes::copy_from_slice(&end)) };
                let consistency = Consistency::Linearizable;
                let request = Request::Range { consistency, range, limit: 0, keys_only: false };
                link.submit(&request)
            }
        };
        Next::Sent { id, start_ns: now }
    }

    fn finished(&mut self, done: Completed) -> u64 {
        let slot = done.slot as usize;
        let span = self.slots[slot].expect("the slot has claimed a key range");
        let reached = done.result.and_then(|response| self.handle_response(span, &response));
        match reached {
            Ok(reached) => {
                self.progress_ns = done.end_ns;
                let rest = KeySpan { at: reached, ..span };
                self.slots[slot] = (rest.at < rest.end).then_some(rest);
                reached - span.at
            }
            Err(failure) => {
                // Remember the error, to report it if the job stalls. The failed request's keys
                // stay in `self.slots`, so the request is retried. Retrying a put is safe, because
                // it writes the same value.
                self.problem = format!("{}: {}", failure.code, failure.message);
                0
            }
        }
    }

    fn is_over(&self, now: u64) -> bool {
        let is_done = self.dataset.next.load(Ordering::Relaxed) >= self.dataset.keys
            && self.slots.iter().all(Option::is_none);
        self.is_stuck || self.is_stuck(now) || is_done
    }
}

/// Writes or verifies the whole data set on a new runtime.
pub fn run(options: &DatasetOptions, action: Action) -> Result<DatasetReport, Error> {
    runtime(1)?.block_on(process(options, action))
}

async fn process(options: &DatasetOptions, action: Action) -> Result<DatasetReport, Error> {
    let timeout_ns = seconds_to_ns("--timeout", options.timeout, true)?;
    let endpoints = options.cluster.endpoints()?;
    let shared = Arc::new(Shared::new(Target::Holdfast, endpoints, None, timeout_ns));
    let inflight = options.inflight.unwrap_or(if action == Action::Fill { 256 } else { 4 });
    let dataset = Arc::new(Dataset {
        action,
        keys: options.keys,
        value_bytes: check_value_bytes(options.value_bytes)?,
        seed: options.seed,
        next: AtomicU64::new(0),
        wrong: AtomicU64::new(0),
        first_wrong: AtomicU64::new(u64::MAX),
    });
    let began = shared.clock.now_ns();
    let mut tasks = JoinSet::new();
    for _ in 0..options.connections {
        let mut worker = Worker::new(Arc::clone(&shared), None, inflight);
        let mut job = DatasetJob::new(Arc::clone(&dataset), inflight, began);
        tasks.spawn(async move {
            worker.run(&mut job).await?;
            job.finish()
        });
    }
    let what = if action == Action::Fill { "writing" } else { "reading" };
    let keys = tokio::spawn(progress::show_keys(Arc::clone(&shared), what, options.keys));
    let tenths = tokio::spawn(progress::tenths(Arc::clone(&shared), options.keys));
    join(tasks).await?;
    keys.abort();
    let ended = shared.clock.now_ns();
    let tenths = tenths.await.expect("the progress task does not panic");
    Ok(report(&dataset, began, ended, &tenths))
}

fn report(dataset: &Dataset, began: u64, ended: u64, tenths: &[u64]) -> DatasetReport {
    let (keys, seconds) = (to_f64(dataset.keys), to_f64(ended - began) / 1e9);
    let wrong = dataset.wrong.load(Ordering::Relaxed);
    let bytes = keys * to_f64((key(0).len() + dataset.value_bytes) as u64);
    let starts = std::iter::once(began).chain(tenths.iter().copied());
    let rate = |(from, to): (u64, &u64)| keys / 10.0 / (to_f64((*to - from).max(1)) / 1e9);
    DatasetReport {
        keys: dataset.keys - wrong,
        value_bytes: dataset.value_bytes,
        wrong,
        first_wrong: (wrong > 0).then(|| dataset.first_wrong.load(Ordering::Relaxed)),
        seconds,
        keys_per_s: keys / seconds,
        mib_per_s: bytes / seconds / f64::from(1 << 20),
        tenths: starts.zip(tenths).map(rate).collect(),
    }
}
