//! Chaos testing with real processes and real faults: `holdfast-chaos --seconds 120 --seed 1`.
//!
//! Requires root, `ip` and `unshare`. If the program cannot create namespaces, it prints the reason
//! and skips the run. With `serve` as the first argument the program runs a node, so no other
//! binary has to be built first.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tests::chaos::journal::Journal;
use tests::chaos::run::{Options, run};
use tests::chaos::sandbox;
use tokio::signal::unix::{SignalKind, signal};

/// Injects faults into a cluster of real processes and checks the client history. On failure,
/// prints the seed and exits with code 1.
#[derive(Clone, Debug, Parser)]
#[command(name = "holdfast-chaos", version)]
struct Args {
    /// Seed of the fault schedule and the workload.
    #[arg(long)]
    seed: u64,
    /// Approximate duration of the run; the last round always completes.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: u64,
}

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|first| first == "serve") {
        return server::cli::main();
    }
    let args = Args::parse();
    if !sandbox::is_inside() {
        let reason = sandbox::enter();
        print_line(&format!("skipped: cannot create namespaces on this machine: {reason}"));
        return ExitCode::SUCCESS;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("a runtime can be built").block_on(run_until_signal(&args))
}

async fn run_until_signal(args: &Args) -> ExitCode {
    let journal = Journal::new(args.seed);
    journal.exit_on_panic();
    let program = std::env::current_exe().expect("the running executable has a path");
    let length = Duration::from_secs(args.seconds);
    let options = Options { program, seed: args.seed, nodes: args.nodes, length };
    // This process is PID 1 of its namespace, and PID 1 ignores any signal for which it has no
    // handler.
    let mut terminate = signal(SignalKind::terminate()).expect("signal handlers can be installed");
    tokio::select! {
        ran = run(options, journal) => match ran {
            Ok(report) => {
                print_line(&format!("seed       {}\n{report}", args.seed));
                ExitCode::SUCCESS
            }
            Err(reason) => {
                print_line(&format!("skipped: cannot create the virtual hosts: {reason}"));
                ExitCode::SUCCESS
            }
        },
        _ = tokio::signal::ctrl_c() => ExitCode::from(130),
        _ = terminate.recv() => ExitCode::from(143),
    }
}

/// Prints a line to standard output, ignoring write errors such as a closed pipe.
fn print_line(text: &str) {
    writeln!(std::io::stdout().lock(), "{text}").ok();
}
