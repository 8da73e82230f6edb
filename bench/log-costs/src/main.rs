//! Measures the log's write amplification, and the effect of background work on append latency.

#![forbid(unsafe_code)]

mod clean;
mod latency;
mod scan;
mod space;
mod store;

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Measures write amplification and append latency of the log, without a server.
#[derive(Debug, Parser)]
#[command(name = "log-costs", version, max_term_width = 100)]
struct Cli {
    /// Parent of the temporary directory for the log
    #[arg(long, global = true, default_value = "target")]
    dir: PathBuf,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure bytes of frames, padding, pre-writes and checkpoints per user byte, and compare with
    /// the device's counters
    Space {
        /// MiB of keys and values to write for each frame size
        #[arg(long, default_value_t = 1024)]
        mib: u64,
    },
    /// Measure the write amplification of garbage collection at a given space utilization
    Clean(clean::CleanOptions),
    /// Measure append latency at half of peak throughput, with and without continuous background
    /// work
    Latency(latency::LatencyOptions),
}

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("log-costs: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> io::Result<()> {
    fs::create_dir_all(&cli.dir)?;
    let dir = tempfile::Builder::new().prefix("log-costs-").tempdir_in(&cli.dir)?;
    let table = match &cli.command {
        Command::Space { mib } => space::measure(dir.path(), mib << 20),
        Command::Clean(options) => clean::measure(dir.path(), options),
        Command::Latency(options) => latency::measure(dir.path(), options),
    };
    write!(io::stdout(), "{}", table?)
}
