//! The `restart` command: measures the time from the start of a single node to its first
//! linearizable read, after a crash and after a clean stop.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, thread};

use clap::{Args, ValueEnum};
use kit::wait;
use serde::Serialize;

use self::moment::{Checkpoints, Moment};
use crate::args::{display_as_name, seconds_to_ns};
use crate::clock::{Clock, pause};
use crate::error::{Error, usage};
use crate::harness::holdfast::Holdfast;
use crate::harness::single_node::{NODE, Node, Start, TIMEOUT, resident_mib_max, stuck};
use crate::harness::{Harness, Servers, parse_program};
use crate::load::plan::{OpKind, Plan};
use crate::load::run;
use crate::load::workload::{Concurrency, Workload};
use crate::report::stats::{median, round_to_u64, short, spread, to_f64};
use crate::report::table::{Table, cell, write_notes};

mod moment;

/// The load of the puts that lead to a checkpoint, and of the measured gets.
const SHAPE: Concurrency = Concurrency { connections: 30, inflight: 33 };
/// The duration of one burst of puts. The node is restarted when the current burst has ended.
const BURST_NS: u64 = 1_000_000_000;

/// Options of `restart`.
#[derive(Debug, Clone, Args)]
pub struct RestartOptions {
    /// The ways to stop the node [default: before-checkpoint,after-checkpoint,clean; for etcd
    /// crash,clean]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    stop: Vec<Stop>,

    /// Puts of existing keys before the first stop
    #[arg(long, value_name = "N", default_value_t = 0)]
    puts: u64,

    /// The workload of --puts; put:1x1@50 writes a log slowly
    #[arg(long, value_name = "put:CxP[@RATE]", default_value = "put:30x33")]
    work: Workload,

    /// Restarts after each way to stop
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Also measure random gets, this many seconds after each start
    #[arg(long, value_name = "S")]
    gets_after: Option<f64>,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Measure this etcd binary instead of holdfast
    #[arg(long, value_name = "PATH", value_parser = parse_program, conflicts_with = "holdfast")]
    etcd: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Stop {
    /// SIGKILL at once, without further puts
    Crash,
    /// SIGKILL as a checkpoint begins
    BeforeCheckpoint,
    /// SIGKILL just before a checkpoint is durable, which leaves the most log to replay
    Worst,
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
    /// The megabytes that the node read from storage before it served.
    read_mb: Vec<f64>,
    /// The reads of the whole block device during that time. Empty if there is no such device.
    device_reads: Vec<f64>,
    /// The node's peak resident memory before the stop.
    resident_mib_max: Vec<f64>,
    /// The rate over whole checkpoint cycles before the stop. Empty except for [`Stop::Worst`].
    puts_per_s: Vec<f64>,
    /// Empty without `--gets-after`.
    gets_per_s: Vec<f64>,
}

/// Starts a node, writes its keys, and restarts it repeatedly.
pub fn run(options: &RestartOptions) -> Result<RestartReport, Error> {
    let harness = &options.harness;
    harness.check()?;
    let gets_after = options.gets_after.map(|after| seconds_to_ns("--gets-after", after, false));
    let gets_after = gets_after.transpose()?.map(Duration::from_nanos);
    let stops = options.stops()?;
    if options.work.op != OpKind::Put {
        return Err(usage("--work must be a workload of puts, such as put:1x1@50"));
    }
    let mut node = match &options.etcd {
        Some(program) => Node::etcd(harness, program)?,
        None => Node::Holdfast(Holdfast::start(harness, options.holdfast.as_deref(), 1, &[])?),
    };
    put(node.servers(), options.work, options.puts)?;
    let mut rows = Vec::new();
    for &stop in stops {
        let mut row = Row::new(stop);
        for round in 1..=options.rounds {
            stop_node(&mut node, Duration::from_secs_f64(harness.seconds), &mut row)?;
            let (clock, Start { seconds, read_bytes, device_reads }) =
                (Clock::start(), node.start()?);
            eprintln!("round {round}, {stop}: serving after {} s", short(seconds));
            row.seconds.push(seconds);
            row.read_mb.extend(read_bytes.map(|bytes| to_f64(bytes) / 1e6));
            row.device_reads.extend(device_reads.map(to_f64));
            if let Some(after) = gets_after {
                pause(after.saturating_sub(clock.elapsed()));
                let gets = Workload { op: OpKind::Get, shape: SHAPE, rate: None };
                row.gets_per_s.push(node.servers().measure(gets)?.ops_per_s);
            }
        }
        rows.push(row);
    }
    Ok(RestartReport { rows, notes: vec![harness.method(), node.servers().setup.clone()] })
}

impl RestartOptions {
    fn stops(&self) -> Result<&[Stop], Error> {
        let suits_etcd = |stop: &Stop| matches!(stop, Stop::Crash | Stop::Clean);
        match (self.stop.as_slice(), self.etcd.is_some()) {
            ([], false) => Ok(&[Stop::BeforeCheckpoint, Stop::AfterCheckpoint, Stop::Clean]),
            ([], true) => Ok(&[Stop::Crash, Stop::Clean]),
            (stops, true) if !stops.iter().all(suits_etcd) => {
                Err(usage("etcd has no checkpoints; use --stop crash or clean"))
            }
            (stops, _) => Ok(stops),
        }
    }
}

impl Row {
    fn new(stop: Stop) -> Row {
        let [seconds, read_mb, device_reads, resident_mib_max, puts_per_s, gets_per_s] =
            <[Vec<f64>; 6]>::default();
        Row { stop, seconds, read_mb, device_reads, resident_mib_max, puts_per_s, gets_per_s }
    }
}

/// Runs `work` until about `puts` puts have succeeded.
fn put(servers: &mut Servers, work: Workload, puts: u64) -> Result<(), Error> {
    let (mut done, mut per_s) = (0, work.rate.map(to_f64));
    while done < puts {
        // A closed loop's rate is unknown until its first burst.
        let left_s = per_s.map_or(0.0, |per_s| to_f64(puts - done) / per_s);
        let measured_ns = round_to_u64(left_s * 1e9).clamp(BURST_NS / 20, BURST_NS);
        let plan = servers.plan(work);
        let report = servers.run(Plan { warmup_ns: 0, measured_ns, ..plan })?;
        if report.ops_in_all == 0 && report.errors > 0 {
            return Err(Error::program("--puts")(format!("all {} puts failed", report.errors)));
        }
        done += report.ops_in_all;
        per_s = Some(report.ops_per_s.max(1.0));
    }
    Ok(())
}

/// Stops the node in the row's way, and records what was measured before. `cycles` is the least
/// time over which [`Stop::Worst`] measures the puts.
fn stop_node(node: &mut Node, cycles: Duration, row: &mut Row) -> Result<(), Error> {
    let moment = match row.stop {
        Stop::BeforeCheckpoint => Moment::Started,
        Stop::Worst => Moment::AlmostDurable(cycles),
        Stop::AfterCheckpoint => Moment::Durable,
        Stop::Crash => return kill(node.servers(), row),
        Stop::Clean => {
            row.resident_mib_max.push(to_f64(resident_mib_max(node.servers())?));
            return node.terminate();
        }
    };
    kill_at(node.servers(), moment, row)
}

fn kill(servers: &mut Servers, row: &mut Row) -> Result<(), Error> {
    row.resident_mib_max.push(to_f64(resident_mib_max(servers)?));
    servers.sandbox.kill(NODE);
    Ok(())
}

/// Overwrites keys until `moment`, and kills the node then.
fn kill_at(servers: &mut Servers, moment: Moment, row: &mut Row) -> Result<(), Error> {
    let (mut seen, clock) = (Checkpoints::after(&servers.sandbox.log(NODE)), Clock::start());
    // The puts and seconds of each burst, with the number of checkpoints started by its end.
    let mut bursts = Vec::<(u32, u64, f64)>::new();
    while clock.elapsed() < TIMEOUT {
        let plan = servers.plan(Workload { op: OpKind::Put, shape: SHAPE, rate: None });
        let report = thread::scope(|scope| {
            let burst =
                scope.spawn(|| run::run(Plan { warmup_ns: 0, measured_ns: BURST_NS, ..plan }));
            while !burst.is_finished() {
                pause(wait::POLL);
                seen.observe(&servers.sandbox.log(NODE), clock.elapsed());
                if seen.is_at(moment, clock.elapsed()) {
                    // The kill fails the puts, so their result does not matter.
                    return kill(servers, row).map(|()| None);
                }
            }
            burst.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(Some)
        });
        let Some(report) = report? else {
            bursts.retain(|(starts, ..)| (1..seen.starts()).contains(starts));
            let (puts, seconds) = bursts
                .iter()
                .fold((0, 0.0), |sum, (_, puts, seconds)| (sum.0 + puts, sum.1 + seconds));
            row.puts_per_s.extend((seconds > 0.0).then(|| to_f64(puts) / seconds));
            return Ok(());
        };
        bursts.push((seen.starts(), report.ops, report.seconds));
        servers.sandbox.require_alive()?;
    }
    Err(stuck("waiting for a checkpoint", "the node logged too few checkpoints".to_owned()))
}

impl fmt::Display for RestartReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = [
            "median, s",
            "per round, s",
            "read, MB",
            "device reads",
            "peak MiB",
            "puts/s",
            "gets/s",
        ];
        let mut table = Table::new(&["stop"], &columns);
        for row in &self.rows {
            let middle = |all: &Vec<f64>| cell(median(all.iter().copied()), short);
            let times = [middle(&row.seconds), spread(row.seconds.iter().copied())];
            let Row { read_mb, device_reads, resident_mib_max, puts_per_s, gets_per_s, .. } = row;
            let others = [read_mb, device_reads, resident_mib_max, puts_per_s, gets_per_s];
            table.push([row.stop.to_string()].into_iter().chain(times).chain(others.map(middle)));
        }
        writeln!(f, "{table}")?;
        write_notes(&self.notes, f)
    }
}
