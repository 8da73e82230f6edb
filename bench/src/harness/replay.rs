//! The `replay` command: fills one node with a long history, and measures its restart, a replay of
//! the whole history, and the effect of replays on another client.
//!
//! A second node with a short history is the baseline for restarts and for the peak put rate, so
//! that each figure can alternate with its baseline.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Args;
use tokio::task::JoinSet;

use self::history::History;
pub use self::report::ReplayReport;
use self::report::Row;
use crate::clock::Clock;
use crate::error::{Error, usage};
use crate::harness::holdfast::Holdfast;
use crate::harness::single_node::{NODE, Node, resident_mib_max};
use crate::harness::{Harness, Servers, parse_program};
use crate::load::plan::{Driver, OpKind, Plan};
use crate::load::run::{background_runtime, runtime};
use crate::load::workload::Workload;
use crate::report::Report;
use crate::report::stats::{round_order, short, to_f64};

mod history;
mod report;

/// The nodes' settings, unless `--serve-flag` has others.
const SETTINGS: [(&str, &str); 3] =
    [("--memory-max", "1GiB"), ("--history", "24h"), ("--history-bytes-max", "1024GiB")];

/// Options of `replay`.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("value_bytes", |arg| arg.default_value("64")))]
#[command(mut_arg("seconds", |arg| arg.default_value("8")))]
pub struct ReplayOptions {
    /// Changes in the history
    #[arg(long, value_name = "N", default_value_t = 100_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000_000))]
    changes: u64,

    /// Changes in the history of the baseline node
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000_000))]
    baseline_changes: u64,

    /// The workload that measures the peak put rate
    #[arg(long, value_name = "put:CxP", default_value = "put:64x64")]
    peak: Workload,

    /// The workload of the quiet client
    #[arg(long, value_name = "put:CxP[@RATE]", default_value = "put:1x1@200")]
    quiet: Workload,

    /// Readers beside the quiet client
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    readers: u8,

    /// Rounds of each measurement
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// The side of a comparison that a run measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Figure,
    Baseline,
}

/// Fills both nodes, and takes all measurements.
pub fn run(options: &ReplayOptions) -> Result<ReplayReport, Error> {
    let ReplayOptions { changes, baseline_changes, peak, quiet, readers, harness, .. } = options;
    harness.check()?;
    if peak.op != OpKind::Put || quiet.op != OpKind::Put {
        return Err(usage("--peak and --quiet must be workloads of puts, such as put:1x1"));
    }
    let (mut baseline, ..) = options.fill(*baseline_changes)?;
    let (mut node, history, fill_changes_per_s) = options.fill(*changes)?;
    let fill_resident_mib_max = resident_mib_max(node.servers())?;

    // The restarts come first, so that no replay finds its data in the node's caches.
    let clean = options.alternate("restart-clean", "restart after a clean stop, s", |side| {
        let node = if side == Side::Figure { &mut node } else { &mut baseline };
        node.terminate()?;
        Ok(node.start()?.seconds)
    })?;
    // A clean stop has left a checkpoint, so both nodes now get the same log to replay.
    for node in [&mut node, &mut baseline] {
        options.write(node.servers(), baseline_changes.div_ceil(2))?;
    }
    let crash = options.alternate("restart-crash", "restart after a crash, s", |side| {
        let node = if side == Side::Figure { &mut node } else { &mut baseline };
        node.servers().sandbox.kill(NODE);
        Ok(node.start()?.seconds)
    })?;
    let replay =
        options.alternate("replay", "replayed events/s ÷ peak puts/s", |side| match side {
            Side::Figure => Ok(to_f64(*changes) / replay_seconds(node.servers(), &history)?),
            Side::Baseline => Ok(baseline.servers().measure(*peak)?.ops_per_s),
        })?;
    // Deleting the baseline's files now could stall the disk during the next measurement.
    baseline.terminate()?;
    let mut readers_events_per_s = Vec::new();
    let isolation = options.alternate("quiet", "put p99 beside readers ÷ alone, ms", |side| {
        if side == Side::Baseline {
            return Ok(put_quietly(node.servers(), *quiet)?.p99_us / 1e3);
        }
        let (report, events_per_s) = put_beside_readers(node.servers(), options, &history)?;
        readers_events_per_s.push(events_per_s);
        Ok(report.p99_us / 1e3)
    })?;

    let method = format!(
        "The baseline node restarts with {baseline_changes} changes, and then runs {peak}. Before \
         the crashes, both nodes get half as many more after a checkpoint. The quiet client runs \
         {quiet} beside {readers} readers, which share one thread."
    );
    Ok(ReplayReport {
        changes: *changes,
        value_bytes: harness.value_bytes,
        fill_changes_per_s,
        fill_resident_mib_max,
        replay_resident_mib_max: resident_mib_max(node.servers())?,
        readers_events_per_s,
        rows: vec![crash, clean, replay, isolation],
        notes: vec![method, harness.method(), node.servers().setup.clone()],
    })
}

impl ReplayOptions {
    /// Starts a node, and writes `changes` changes. Also returns the changes per second.
    fn fill(&self, changes: u64) -> Result<(Node, Arc<History>, f64), Error> {
        let mut harness = self.harness.clone();
        for (flag, value) in SETTINGS {
            if !harness.serve_flag.iter().any(|given| given.split('=').next() == Some(flag)) {
                harness.serve_flag.push(format!("{flag}={value}"));
            }
        }
        eprintln!("starting a node and writing {changes} changes");
        let node = Holdfast::start(&harness, self.holdfast.as_deref(), 1, &[])?;
        let clock = Clock::start();
        let history = self.write(&node.servers, changes)?;
        let changes_per_s = to_f64(changes) / clock.elapsed().as_secs_f64();
        Ok((Node::Holdfast(node), Arc::new(history), changes_per_s))
    }

    fn write(&self, servers: &Servers, changes: u64) -> Result<History, Error> {
        let Harness { keys, value_bytes, .. } = self.harness;
        runtime(1)?.block_on(async {
            History::write(&servers.client()?, changes, keys, value_bytes).await
        })
    }

    /// Measures a figure and its baseline in alternating rounds.
    fn alternate(
        &self,
        name: &'static str,
        label: &'static str,
        mut measure: impl FnMut(Side) -> Result<f64, Error>,
    ) -> Result<Row, Error> {
        let mut results = [Vec::new(), Vec::new()];
        for round in 0..usize::from(self.rounds) {
            for index in round_order(round, results.len()) {
                self.harness.wait_until_idle();
                results[index].push(measure([Side::Figure, Side::Baseline][index])?);
            }
            let [figure, baseline] = results.each_ref().map(|all| short(all[round]));
            eprintln!("round {}, {label}: {figure}, baseline {baseline}", round + 1);
        }
        Ok(Row::new(name, label, results))
    }
}

fn replay_seconds(servers: &Servers, history: &History) -> Result<f64, Error> {
    let clock = Clock::start();
    runtime(1)?
        .block_on(async { history.replay(&servers.client()?, 0, &AtomicU64::new(0)).await })?;
    Ok(clock.elapsed().as_secs_f64())
}

/// Runs the quiet client. A failed put is an error, because the p99 would omit it.
fn put_quietly(servers: &mut Servers, work: Workload) -> Result<Report, Error> {
    let plan = Plan { driver: Driver::Tasks, ..servers.plan(work) };
    let report = servers.run(plan)?;
    if report.errors > 0 {
        let problem = format!("puts failed: {:?}", report.errors_by_code);
        return Err(Error::program("the quiet client")(problem));
    }
    Ok(report)
}

/// Runs the quiet client while readers replay the history repeatedly. Also returns their events/s.
fn put_beside_readers(
    servers: &mut Servers,
    options: &ReplayOptions,
    history: &Arc<History>,
) -> Result<(Report, f64), Error> {
    let (background, received) = (background_runtime()?, Arc::new(AtomicU64::new(0)));
    let (count, clock) = (usize::from(options.readers), Clock::start());
    let mut readers = JoinSet::<Error>::new();
    for reader in 0..count {
        let _context = background.enter();
        let (client, history) = (servers.client()?, Arc::clone(history));
        let received = Arc::clone(&received);
        // Readers at the same position would share the node's reads and encoded pages.
        let mut skipped = history.transactions() * reader / count;
        readers.spawn(async move {
            loop {
                match history.replay(&client, skipped, &received).await {
                    Ok(()) => skipped = 0,
                    Err(error) => return error,
                }
            }
        });
    }
    let report = put_quietly(servers, options.quiet)?;
    if let Some(error) = readers.try_join_next() {
        return Err(error.expect("a reader does not panic"));
    }
    Ok((report, to_f64(received.load(Ordering::Relaxed)) / clock.elapsed().as_secs_f64()))
}
