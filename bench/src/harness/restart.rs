//! The `restart` command: measures the time from the start of a single node to its first
//! linearizable read, after a crash and after a clean stop.

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, thread};

use clap::{Args, ValueEnum};
use kit::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use crate::args::{display_as_name, seconds_to_ns};
use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::harness::{Harness, parse_program};
use crate::load::data::key;
use crate::load::plan::{OpKind, Plan};
use crate::load::run::{self, runtime};
use crate::load::workload::{Concurrency, Workload};
use crate::report::stats::{median, short, spread};
use crate::report::table::{Table, cell, write_notes};

const NODE: usize = 0;
/// The load of the puts that lead to a checkpoint, and of the measured gets.
const SHAPE: Concurrency = Concurrency { connections: 30, inflight: 33 };
/// The duration of one burst of puts. The node is restarted when the current burst has ended.
const BURST_NS: u64 = 1_000_000_000;
/// The time limit for reaching a checkpoint, for stopping and for starting.
const TIMEOUT: Duration = Duration::from_mins(10);

/// Options of `restart`.
#[derive(Debug, Clone, Args)]
pub struct RestartOptions {
    /// The ways to stop the node
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "before-checkpoint,after-checkpoint,clean"
    )]
    stop: Vec<Stop>,

    /// Restarts after each way to stop
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Also measure random gets, this many seconds after each start
    #[arg(long, value_name = "S")]
    gets_after: Option<f64>,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Stop {
    /// SIGKILL as a checkpoint begins, which leaves the most log to replay
    BeforeCheckpoint,
    /// SIGKILL as soon as a checkpoint is durable
    AfterCheckpoint,
    /// SIGTERM
    Clean,
}

display_as_name!(Stop);

/// The results of `restart`. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct RestartReport {
    rows: Vec<Row>,
    notes: Vec<String>,
}

/// The results of each round with one way to stop.
#[derive(Debug, Serialize)]
struct Row {
    stop: Stop,
    seconds: Vec<f64>,
    /// Empty without `--gets-after`.
    gets_per_s: Vec<f64>,
}

/// Starts a node, writes its keys, and restarts it repeatedly.
pub fn run(options: &RestartOptions) -> Result<RestartReport, Error> {
    let harness = &options.harness;
    harness.check()?;
    let gets_after = options.gets_after.map(|after| seconds_to_ns("--gets-after", after, false));
    let gets_after = gets_after.transpose()?.map(Duration::from_nanos);
    let mut node = Holdfast::start(harness, options.holdfast.as_deref(), 1, &[])?;
    let mut rows = Vec::new();
    for &stop in &options.stop {
        let mut row = Row { stop, seconds: Vec::new(), gets_per_s: Vec::new() };
        for round in 1..=options.rounds {
            match stop {
                Stop::BeforeCheckpoint => kill_at(&mut node, "checkpoint started")?,
                Stop::AfterCheckpoint => kill_at(&mut node, "checkpoint durable")?,
                Stop::Clean => terminate(&mut node)?,
            }
            let clock = Clock::start();
            start(&mut node)?;
            let seconds = clock.elapsed().as_secs_f64();
            eprintln!("round {round}, {stop}: serving after {} s", short(seconds));
            row.seconds.push(seconds);
            if let Some(after) = gets_after {
                pause(after.saturating_sub(clock.elapsed()));
                let gets = Workload { op: OpKind::Get, shape: SHAPE, rate: None };
                row.gets_per_s.push(node.servers.measure(gets)?.ops_per_s);
            }
        }
        rows.push(row);
    }
    Ok(RestartReport { rows, notes: vec![harness.method(), node.servers.setup] })
}

/// Overwrites keys until the node logs `message` again, and kills the node at that moment.
fn kill_at(node: &mut Holdfast, message: &str) -> Result<(), Error> {
    let servers = &mut node.servers;
    let (logged, clock) = (servers.sandbox.log(NODE).len(), Clock::start());
    while clock.elapsed() < TIMEOUT {
        let plan = servers.plan(Workload { op: OpKind::Put, shape: SHAPE, rate: None });
        let sandbox = &mut servers.sandbox;
        let is_killed = thread::scope(|scope| {
            // The kill fails the puts, so their result does not matter.
            let burst =
                scope.spawn(|| run::run(Plan { warmup_ns: 0, measured_ns: BURST_NS, ..plan }));
            while !burst.is_finished() {
                pause(wait::POLL);
                if sandbox.log(NODE).get(logged..).is_some_and(|new| new.contains(message)) {
                    sandbox.kill(NODE);
                    return true;
                }
            }
            false
        });
        if is_killed {
            return Ok(());
        }
        sandbox.require_alive()?;
    }
    Err(stuck("waiting for a checkpoint", format!("the node did not log `{message}`")))
}

fn terminate(node: &mut Holdfast) -> Result<(), Error> {
    let sandbox = &mut node.servers.sandbox;
    sandbox.require_alive()?;
    for pid in sandbox.pids().filter_map(|(_, pid)| Pid::from_raw(pid.cast_signed())) {
        kill_process(pid, Signal::TERM).map_err(Error::program("SIGTERM"))?;
    }
    let status = wait::within(TIMEOUT, || sandbox.reap(NODE));
    status.map(drop).ok_or_else(|| stuck("stopping", "the node is still running".to_owned()))
}

/// Starts the node, and waits until it has served a read.
fn start(node: &mut Holdfast) -> Result<(), Error> {
    node.restart(NODE, &[])?;
    let (runtime, clock) = (runtime(1)?, Clock::start());
    loop {
        node.servers.sandbox.require_alive()?;
        // A client backs off after a refused connection, which would add to the measured time.
        let read = TcpStream::connect(node.endpoint(NODE)).map_err(Error::program("the node"));
        let read = read.and_then(|_| {
            runtime.block_on(async { Ok(node.client()?.get(key(0).to_vec()).await?) })
        });
        match read {
            Ok(_) => return Ok(()),
            Err(error) if clock.elapsed() > TIMEOUT => {
                return Err(stuck("starting", error.to_string()));
            }
            Err(_) => pause(wait::POLL),
        }
    }
}

fn stuck(what: &'static str, problem: String) -> Error {
    Error::Stuck { what, seconds: TIMEOUT.as_secs(), problem }
}

impl fmt::Display for RestartReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(&["stop"], &["median, s", "per round, s", "gets/s"]);
        for Row { stop, seconds, gets_per_s } in &self.rows {
            let [time, gets] = [seconds, gets_per_s].map(|all| cell(median(all.clone()), short));
            table.push([stop.to_string(), time, spread(seconds.iter().copied()), gets]);
        }
        writeln!(f, "{table}")?;
        write_notes(&self.notes, f)
    }
}
