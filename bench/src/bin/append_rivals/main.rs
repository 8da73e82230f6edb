//! Compares holdfast's log with raft-engine, okaywal and raw disk writes, using the same appends.
//!
//! Every system is opened once. A round runs each workload on all systems in succession, so that
//! they see similar host noise. The report shows holdfast's throughput relative to each other
//! system, as the median over all rounds.

#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use engine::disk::open::Backend;

mod host;
mod rivals;
mod table;
mod work;

#[path = "../../../criterion/benches/support/mod.rs"]
mod support;

use table::Table;
use work::{Bench, Workload};

/// Length of the warm-up round, as a multiple of a measured round.
const WARM_UP_LENGTHS: u32 = 5;

/// Compares appends to holdfast's log, raft-engine and okaywal with raw durable writes.
#[derive(Debug, Parser)]
#[command(name = "append-rivals", max_term_width = 100)]
struct Cli {
    /// Measured rounds; a warm-up round five times as long runs first, so that every log recycles
    /// its files
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Milliseconds that each system runs each workload per round
    #[arg(long, default_value_t = 1000)]
    millis: u64,
    /// Parent of the temporary directory for the logs
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// I/O backend for holdfast and the raw writes
    #[arg(long, value_enum, default_value_t = Io::Auto)]
    io: Io,
    /// Workloads to run
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Workload::ALL)]
    only: Vec<Workload>,
    /// Skip raft-engine and okaywal
    #[arg(long)]
    alone: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Io {
    Auto,
    Uring,
    Syscall,
}

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("append-rivals: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<(), Box<dyn std::error::Error>> {
    let backend = match cli.io {
        Io::Auto => Backend::Auto,
        Io::Uring => Backend::Uring,
        Io::Syscall => Backend::Syscall,
    };
    let dir = tempfile::tempdir_in(&cli.dir)?;
    let mut bench = Bench::new(dir.path(), backend)?;
    let length = Duration::from_millis(cli.millis);
    print(&host::description(dir.path()));
    let mut table = Table::default();
    for round in 0..=cli.rounds {
        bench.set_length(if round == 0 { WARM_UP_LENGTHS * length } else { length });
        let works = cli.only.iter();
        let measurements = works.flat_map(|work| bench.round(*work, round, cli.alone)).collect();
        if round > 0 {
            table.add(measurements);
        }
    }
    print(&table.to_string());
    print(&bench.notes());
    Ok(())
}

#[expect(clippy::print_stdout, reason = "this is the program's output")]
fn print(text: &str) {
    println!("{text}");
}

/// Creates the subdirectory `name` in `dir`.
fn create_subdir(dir: &Path, name: &str) -> std::io::Result<PathBuf> {
    let path = dir.join(name);
    std::fs::create_dir(&path)?;
    Ok(path)
}
