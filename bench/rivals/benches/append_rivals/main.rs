//! Compares holdfast's log with raft-engine, okaywal and raw disk writes, using the same entries.
//!
//! holdfast appears both with one thread that drives its event loop for all writers, as in the
//! server, and as `Wal` with one thread per writer, like the other logs. `Wal` appends both plain
//! and atomic batches; those of the other logs are always atomic. A round runs each workload on all
//! systems in succession, so that they see similar host noise. Ratios are computed per round.

use std::error::Error;
use std::io::{Write, stdout};
use std::path::PathBuf;
use std::time::Duration;

use bench_report::stats::round_order;
use clap::{Parser, ValueEnum};
use engine::disk::open::Backend;

mod appends;
mod files;
mod flushes;
mod logs;
mod reads;
mod report;
mod space;
mod tasks;

use appends::{Appends, Shape};
use logs::System;
use reads::Reads;
use report::{Report, Row};
use tasks::{Tasks, Writers};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Length of the warm-up round, as a multiple of a measured round.
const WARM_UP_LENGTHS: u32 = 5;
/// Payload in each log of the workload `neighbors`, which fills more than two files.
const NEIGHBORS_BYTES: u64 = 128 << 20;

/// Compares holdfast's log with raft-engine, okaywal and raw durable writes.
#[derive(Debug, Parser)]
#[command(name = "append-rivals", max_term_width = 100)]
struct Cli {
    /// Measured rounds; a warm-up round five times as long runs first, so that every log recycles
    /// its files
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Milliseconds that each system runs each workload per round
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    millis: u64,
    /// Parent of the temporary directory for the logs
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// I/O backend for holdfast and the raw writes
    #[arg(long, value_enum, default_value_t = Io::Auto)]
    io: Io,
    /// Workloads to run
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "one,together,batches,recovery,neighbors,space,flushes,async"
    )]
    only: Vec<Workload>,
    /// Payload in each log of the workload `recovery`, in MiB
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=3072))]
    recovery_mib: u64,
    /// Skip raft-engine and okaywal
    #[arg(long)]
    alone: bool,
    /// Print every round as one line of JSON, in place of the tables
    #[arg(long)]
    json: bool,
    /// `cargo bench` passes this flag.
    #[arg(long = "bench", hide = true)]
    _bench: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Io {
    Auto,
    Uring,
    Syscall,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Workload {
    /// One writer, one entry at a time.
    One,
    /// 64 writers, one entry at a time.
    Together,
    /// 16 writers, 64 entries at a time.
    Batches,
    /// Opens a log, replays it, and reads entries with a cold and a warm page cache.
    Recovery,
    /// Counts the device bytes that reading 1,000 neighboring entries takes.
    Neighbors,
    /// Measures the disk space of a new log, and of a writer that pauses.
    Space,
    /// Counts the device flushes of a vote, and of a consumed and trimmed job, on `Wal`.
    Flushes,
    /// 1,000 async writers beside 64 blocking writers, on `Wal`.
    Async,
}

impl Workload {
    fn shape(self) -> Option<Shape> {
        match self {
            Workload::One => Some(Shape { name: "one writer", writers: 1, batch: 1 }),
            Workload::Together => Some(Shape { name: "64 writers", writers: 64, batch: 1 }),
            Workload::Batches => Some(Shape { name: "16 x 64", writers: 16, batch: 64 }),
            Workload::Recovery
            | Workload::Neighbors
            | Workload::Space
            | Workload::Flushes
            | Workload::Async => None,
        }
    }
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    let backend = match cli.io {
        Io::Auto => Backend::Auto,
        Io::Uring => Backend::Uring,
        Io::Syscall => Backend::Syscall,
    };
    let systems: Vec<_> =
        System::ALL.into_iter().filter(|it| !cli.alone || !it.is_rival()).collect();
    let mut report = Report { rounds: cli.rounds, ..Report::default() };
    let logs: Vec<_> = systems.iter().copied().filter(|it| it.is_distinct_log()).collect();
    // This workload runs first, so that its thread counts include no thread of an earlier one.
    if cli.only.contains(&Workload::Async) {
        measure_tasks(&cli, backend, &mut report)?;
    }
    measure_appends(&cli, backend, &systems, &mut report)?;
    if cli.only.contains(&Workload::Recovery) {
        let length = Duration::from_millis(cli.millis);
        let measure = |reads: &Reads, system| reads.measure(system, length);
        report.reads = measure_reads(&cli, backend, &logs, cli.recovery_mib << 20, measure)?;
    }
    if cli.only.contains(&Workload::Neighbors) {
        report.neighbors =
            measure_reads(&cli, backend, &logs, NEIGHBORS_BYTES, Reads::neighbor_bytes)?;
    }
    if cli.only.contains(&Workload::Space) {
        let dir = tempfile::tempdir_in(&cli.dir)?;
        let results = logs.iter().zip(space::measure(dir.path(), backend, &logs)?);
        report.space = results
            .map(|(system, space)| Row { name: system.name(), rounds: vec![space] })
            .collect();
        report.notes.push("space: one round, with the default configuration of each log".into());
    }
    if cli.only.contains(&Workload::Flushes) {
        let dir = tempfile::tempdir_in(&cli.dir)?;
        let rounds = flushes::measure(dir.path(), backend, cli.rounds)?;
        report.flushes = vec![Row { name: System::Wal.name(), rounds }];
    }
    let text = if cli.json { report.to_json() } else { report.to_string() };
    Ok(write!(stdout(), "{text}")?)
}

fn measure_appends(
    cli: &Cli,
    backend: Backend,
    systems: &[System],
    out: &mut Report,
) -> Result<()> {
    let shapes: Vec<Shape> = cli.only.iter().filter_map(|work| work.shape()).collect();
    if shapes.is_empty() {
        return Ok(());
    }
    let dir = tempfile::tempdir_in(&cli.dir)?;
    let mut appends = Appends::new(dir.path(), backend, systems)?;
    let length = Duration::from_millis(cli.millis);
    for &shape in &shapes {
        for &system in systems {
            appends.measure(shape, system, WARM_UP_LENGTHS * length)?;
        }
        out.appends.push((shape.name, systems.iter().map(|it| Row::new(it.name())).collect()));
    }
    for round in 0..cli.rounds {
        for (shape, (_, rows)) in shapes.iter().zip(&mut out.appends) {
            for index in round_order(round, systems.len()) {
                rows[index].rounds.push(appends.measure(*shape, systems[index], length)?);
            }
        }
    }
    out.notes = appends.notes();
    Ok(())
}

/// Fills a log of each system with `bytes` of payload, and runs the rounds of `measure` on them.
fn measure_reads<T>(
    cli: &Cli,
    backend: Backend,
    systems: &[System],
    bytes: u64,
    measure: impl Fn(&Reads, System) -> Result<T>,
) -> Result<Vec<Row<T>>> {
    let dir = tempfile::tempdir_in(&cli.dir)?;
    let reads = Reads::new(dir.path(), backend, systems, bytes)?;
    let mut rows: Vec<_> = systems.iter().map(|it| Row::new(it.name())).collect();
    for round in 0..cli.rounds {
        for index in round_order(round, systems.len()) {
            rows[index].rounds.push(measure(&reads, systems[index])?);
        }
    }
    Ok(rows)
}

fn measure_tasks(cli: &Cli, backend: Backend, out: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(&cli.dir)?;
    let tasks = Tasks::new(dir.path(), backend)?;
    let length = Duration::from_millis(cli.millis);
    tasks.measure(Writers::Async, WARM_UP_LENGTHS * length)?;
    out.tasks = Writers::ALL.iter().map(|it| Row::new(it.name())).collect();
    for round in 0..cli.rounds {
        for index in round_order(round, Writers::ALL.len()) {
            out.tasks[index].rounds.push(tasks.measure(Writers::ALL[index], length)?);
        }
    }
    Ok(())
}
