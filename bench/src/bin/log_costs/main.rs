//! Measures the log's write amplification, and the effect of background work on append latency.
//!
//! Run `cargo run --release -p bench --bin log-costs --
//! space`, or `clean` or `latency` in place of `space`.

#![forbid(unsafe_code)]

mod clean;
mod driver;
mod latency;
mod scan;
mod space;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Measures write amplification and append latency of the log, without a server.
#[derive(Debug, Parser)]
#[command(name = "log-costs", version, max_term_width = 100)]
struct Cli {
    /// Directory for the log; deleted before and after the run
    #[arg(long, global = true, default_value = "target/log-costs")]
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
    Clean {
        /// The garbage collector's target utilization, in percent
        #[arg(long, default_value_t = 50)]
        below_percent: u8,
        /// Send 80% of the writes to 20% of the keys, instead of uniformly
        #[arg(long)]
        skewed: bool,
        /// Value size in bytes
        #[arg(long, default_value_t = 4096)]
        value_bytes: usize,
        /// Value bytes per entry; 8 entries are in flight
        #[arg(long, default_value_t = 256 << 10)]
        entry_bytes: usize,
        /// MiB of keys and values to write during the measurement
        #[arg(long, default_value_t = 4096)]
        mib: u64,
        /// Write rate in MB/s of keys and values
        #[arg(long, default_value_t = 150)]
        mb_per_second: u64,
    },
    /// Measure append latency at half of peak throughput, with and without continuous background
    /// work
    Latency {
        /// The background work
        #[arg(long, value_enum, default_value = "checkpoint")]
        beside: latency::Background,
        /// Number of rounds, each with one phase without and one with background work
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Seconds per phase
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
}

fn main() -> ExitCode {
    let Cli { dir, command } = Cli::parse();
    let table = match command {
        Command::Space { mib } => space::measure(&dir, mib << 20),
        Command::Clean { below_percent, skewed, value_bytes, entry_bytes, mib, mb_per_second } => {
            let plan = clean::Plan {
                below_percent,
                load: clean::Load { value_bytes, entry_bytes, is_skewed: skewed },
                bytes: mib << 20,
                bytes_per_second: mb_per_second * 1_000_000,
            };
            clean::measure(&dir, &plan)
        }
        Command::Latency { beside, rounds, seconds } => {
            latency::measure(&dir, rounds, seconds, beside)
        }
    };
    match table.and_then(|table| writeln!(io::stdout(), "{table}")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("log-costs: {error}");
            ExitCode::FAILURE
        }
    }
}
