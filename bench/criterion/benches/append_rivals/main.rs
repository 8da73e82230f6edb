//! Compares holdfast's log with raft-engine, okaywal and raw disk writes, using the same appends.
//!
//! Every system is opened once. A round runs each workload on all systems in succession, so that
//! they see similar host noise. The report shows holdfast's throughput relative to each other
//! system, as the median over all rounds.

use std::error::Error;
use std::io::{Write, stdout};
use std::path::PathBuf;
use std::time::Duration;

use bench_report::stats::{median, round_order, short, spread};
use bench_report::table::{Table, cell};
use clap::{Parser, ValueEnum};
use engine::disk::open::Backend;

mod rivals;
mod work;

use work::{Bench, System, Workload};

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
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    millis: u64,
    /// Parent of the temporary directory for the logs
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// I/O backend for holdfast and the raw writes
    #[arg(long, value_enum, default_value_t = Io::Auto)]
    io: Io,
    /// Workloads to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "one,together,batches")]
    only: Vec<Workload>,
    /// Skip raft-engine and okaywal
    #[arg(long)]
    alone: bool,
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

fn main() -> Result<(), Box<dyn Error>> {
    let cli = Cli::parse();
    let backend = match cli.io {
        Io::Auto => Backend::Auto,
        Io::Uring => Backend::Uring,
        Io::Syscall => Backend::Syscall,
    };
    let dir = tempfile::tempdir_in(&cli.dir)?;
    let mut bench = Bench::new(dir.path(), backend)?;
    let systems = &System::ALL[..if cli.alone { 2 } else { 4 }];
    let length = Duration::from_millis(cli.millis);
    for &work in &cli.only {
        for &system in systems {
            bench.measure(work, system, WARM_UP_LENGTHS * length)?;
        }
    }
    // Entries per second, by workload, system and round.
    let mut rates = vec![vec![Vec::new(); systems.len()]; cli.only.len()];
    for round in 0..cli.rounds {
        for (work, rates) in cli.only.iter().zip(&mut rates) {
            for index in round_order(round, systems.len()) {
                rates[index].push(bench.measure(*work, systems[index], length)?);
            }
        }
    }

    let columns = ["entries/s", "holdfast ÷ this", "ratio per round"];
    let mut table = Table::new(&["workload", "system"], &columns);
    for (work, rates) in cli.only.iter().zip(&rates) {
        for (system, own) in systems.iter().zip(rates) {
            let ratios = rates[0].iter().zip(own).map(|(holdfast, own)| holdfast / own);
            table.push([
                work.name().to_owned(),
                system.name().to_owned(),
                cell(median(own.iter().copied()), short),
                cell(median(ratios.clone()), short),
                spread(ratios),
            ]);
        }
    }
    Ok(write!(stdout(), "{table}\n- Medians of {} rounds.\n{}", cli.rounds, bench.notes())?)
}
