//! The `clients` command: measures what an application gets through the Rust client library.
//!
//! The library's speed is compared with raw connections to the same node, and with redis-rs on
//! Redis. Two further parts load the library beyond the capacity of a narrow link.

use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use self::link::Link;
pub use self::report::ClientsReport;
use self::report::{Case, LockRound, OverloadRound, Speed};
use crate::args::seconds_to_ns;
use crate::error::{Error, usage};
use crate::harness::holdfast::Holdfast;
use crate::harness::rivals::{Programs, Rival};
use crate::harness::{Harness, Servers, parse_program};
use crate::load::plan::{BATCH_DEFAULT, Driver, OpKind, Plan};
use crate::load::run::runtime;
use crate::load::scenarios::saturation::{self, LOCK_TTL, LOCKS};
use crate::load::schedule::Window;
use crate::load::workload::{Concurrency, Workload};
use crate::report::rounds::Sample;
use crate::report::stats::{round_order, round_to_u64, to_f64};
use crate::targets::library;

mod link;
mod report;

/// The most connections over which the second raw case spreads its requests.
const SPREAD_CONNECTIONS: u32 = 30;

/// The library's default timeout.
const TIMEOUT_NS: u64 = 5_000_000_000;

const OVERLOAD_BITS_PER_SECOND: u32 = 100_000_000;
const OVERLOAD_VALUE_BYTES: usize = 10_000;
const OVERLOAD_KEYS: u64 = 100;
/// The offered load, as a multiple of the link's capacity.
const OVERLOAD_FACTOR: f64 = 2.0;
/// The requests in flight that measure the link's capacity.
const CAPACITY_SHAPE: Concurrency = Concurrency { connections: 1, inflight: 64 };

const LOCKS_BITS_PER_SECOND: u32 = 10_000_000;
const LOCKS_VALUE_BYTES: usize = 100_000;

/// Options of `clients`.
#[derive(Debug, Clone, Args)]
pub struct ClientsOptions {
    /// The measurements to make
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "speed,overload,locks"
    )]
    parts: Vec<Part>,

    /// Number of rounds; in each, every case runs once
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Tasks that share the client; also the calls in flight of every other case
    #[arg(long, value_name = "N", default_value_t = 990, value_parser = clap::value_parser!(u32).range(2..=100_000))]
    tasks: u32,

    /// Calls per batch
    #[arg(long, value_name = "N", default_value_t = BATCH_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,

    /// Seconds of overload before its measurement starts
    #[arg(long, value_name = "S", default_value_t = 60.0)]
    overload_seconds: f64,

    /// Seconds for which the locks are held on the saturated link
    #[arg(long, value_name = "S", default_value_t = 20.0)]
    lock_seconds: f64,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// The Redis server binary
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    redis: PathBuf,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// One of the measurements of `clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Throughput and CPU time of tasks and batches, against raw connections and redis-rs
    Speed,
    /// Successful calls at twice the capacity of a 100 Mbit/s link
    Overload,
    /// Locks lost while their client saturates a 10 Mbit/s link
    Locks,
}

/// A node that clients reach only through a narrow link.
struct RemoteNode {
    node: Holdfast,
    /// The address of the link, which the node advertises so that no client bypasses the link.
    addr: SocketAddrV4,
}

/// Starts the servers and makes the measurements.
pub fn run(options: &ClientsOptions) -> Result<ClientsReport, Error> {
    let ClientsOptions { parts, harness, rounds, .. } = options;
    harness.check()?;
    let overload_ns = seconds_to_ns("--overload-seconds", options.overload_seconds, false)?;
    let held = Duration::from_nanos(seconds_to_ns("--lock-seconds", options.lock_seconds, true)?);
    if parts.contains(&Part::Speed) && !options.tasks.is_multiple_of(options.batch) {
        let ClientsOptions { tasks, batch, .. } = options;
        return Err(usage(format!("--tasks {tasks} is not a multiple of --batch {batch}")));
    }

    let mut report = ClientsReport::new(*rounds);
    if parts.contains(&Part::Speed) {
        measure_speed(options, &mut report)?;
    }
    if parts.contains(&Part::Overload) {
        let mut remote = RemoteNode::start(options)?;
        for round in 0..*rounds {
            let result = remote.measure_overload(harness, overload_ns)?;
            eprintln!("round {}, overload: {result}", round + 1);
            report.overload.push(result);
        }
        report.notes.push(format!(
            "Overload: gets of {OVERLOAD_VALUE_BYTES} B start at {OVERLOAD_FACTOR} times the rate \
             that a raw connection reaches on a link of {} Mbit/s; the gets that complete in the \
             {} s after the first {} s count.",
            OVERLOAD_BITS_PER_SECOND / 1_000_000,
            harness.seconds,
            options.overload_seconds
        ));
    }
    if parts.contains(&Part::Locks) {
        let mut remote = RemoteNode::start(options)?;
        for round in 0..*rounds {
            let result = remote.measure_locks(options, round, held)?;
            eprintln!("round {}, locks: {result}", round + 1);
            report.locks.push(result);
        }
        report.notes.push(format!(
            "Locks: a client holds {LOCKS} locks with a TTL of {} s for {} s, while {} of its \
             tasks get and put {LOCKS_VALUE_BYTES} B on a link of {} Mbit/s.",
            LOCK_TTL.as_secs(),
            options.lock_seconds,
            options.tasks,
            LOCKS_BITS_PER_SECOND / 1_000_000
        ));
    }
    Ok(report)
}

fn measure_speed(options: &ClientsOptions, report: &mut ClientsReport) -> Result<(), Error> {
    let ClientsOptions { harness, tasks, batch, .. } = options;
    eprintln!("starting the servers and preloading their keys");
    let mut holdfast = Holdfast::start(harness, options.holdfast.as_deref(), 1, &[])?.servers;
    report.notes.extend([harness.method(), format!("holdfast: {}", holdfast.setup)]);
    let mut redis = start_redis(options, &mut report.notes)?;

    let single = Concurrency { connections: 1, inflight: *tasks };
    let connections = (1..=SPREAD_CONNECTIONS).rfind(|count| tasks.is_multiple_of(*count));
    let connections = connections.expect("1 divides every number");
    let spread = Concurrency { connections, inflight: tasks / connections };
    let cases = [Case::Raw, Case::RawSpread, Case::Tasks, Case::Batches, Case::RedisRs];
    let cases = cases.into_iter().filter(|case| *case != Case::RedisRs || redis.is_some());
    let cases: Vec<Case> = cases.collect();
    for op in [OpKind::Get, OpKind::Put] {
        report.speed.extend(cases.iter().map(|case| {
            let shape = if *case == Case::RawSpread { spread } else { single };
            Speed { work: Workload { op, shape, rate: None }, case: *case, rounds: Vec::new() }
        }));
    }
    for round in 0..usize::from(options.rounds) {
        for rows in report.speed.chunks_mut(cases.len()) {
            for index in round_order(round, rows.len()) {
                let Speed { work, case, rounds } = &mut rows[index];
                let (servers, driver) = match case {
                    Case::Raw | Case::RawSpread => (&mut holdfast, Driver::Raw),
                    Case::Tasks => (&mut holdfast, Driver::Tasks),
                    Case::Batches => (&mut holdfast, Driver::Batches),
                    Case::RedisRs => (redis.as_mut().expect("Redis is running"), Driver::Tasks),
                };
                harness.wait_until_idle();
                let plan =
                    Plan { driver, batch: *batch, timeout_ns: TIMEOUT_NS, ..servers.plan(*work) };
                let sample = Sample::of(servers.run(plan))?;
                sample.announce(round, &format!("{work}, {case}"));
                rounds.push(sample);
            }
        }
    }
    report.notes.push(format!("A batch has {batch} calls, which all have its latency."));
    Ok(())
}

/// Starts Redis if it is installed, and says in `notes` how it runs or why it does not.
fn start_redis(
    options: &ClientsOptions,
    notes: &mut Vec<String>,
) -> Result<Option<Servers>, Error> {
    let programs = Programs::with_redis(options.redis.clone());
    if let Some(why) = programs.missing(Rival::Redis) {
        let note = format!("redis is skipped: {why}.");
        eprintln!("{note}");
        notes.push(note);
        return Ok(None);
    }
    let servers = programs.start(Rival::Redis, &options.harness, 1)?;
    notes.push(format!("redis: {}", servers.setup));
    notes.push("redis-rs: one multiplexed connection with TCP_NODELAY and no timeout.".to_owned());
    Ok(Some(servers))
}

impl RemoteNode {
    fn start(options: &ClientsOptions) -> Result<RemoteNode, Error> {
        let (keys, value_bytes) = (OVERLOAD_KEYS, OVERLOAD_VALUE_BYTES);
        let harness = Harness { keys, value_bytes, age: 0.0, ..options.harness.clone() };
        let addr = harness.placement.addresses(1)?[0];
        let advertise = format!("--advertise={addr}");
        let node = Holdfast::start(&harness, options.holdfast.as_deref(), 1, &[&advertise])?;
        Ok(RemoteNode { node, addr })
    }

    fn measure_overload(&mut self, harness: &Harness, from: u64) -> Result<OverloadRound, Error> {
        let _link = Link::start(self.addr, self.node.endpoint(0), OVERLOAD_BITS_PER_SECOND)?;
        let work = Workload { op: OpKind::Get, shape: CAPACITY_SHAPE, rate: None };
        let plan = Plan { endpoints: vec![self.addr.to_string()], ..self.node.servers.plan(work) };
        let capacity_per_s = self.node.servers.run(plan.clone())?.ops_per_s;

        let rate = round_to_u64(OVERLOAD_FACTOR * capacity_per_s).max(1);
        let until = from + plan.measured_ns;
        let window = Window { from, until, deadline: until };
        let counters = runtime(harness.threads)?.block_on(async {
            let client = library::holdfast(&plan.endpoints, plan.tls.as_ref())?;
            Ok::<_, Error>(saturation::overload(&client, OVERLOAD_KEYS, rate, window).await)
        })?;
        self.node.servers.sandbox.require_alive()?;
        Ok(OverloadRound {
            capacity_per_s,
            ops_per_s: to_f64(counters.ops()) / harness.seconds,
            p50_us: counters.quantile_us(0.5),
            errors_by_code: counters.errors,
        })
    }

    fn measure_locks(
        &mut self,
        options: &ClientsOptions,
        round: u16,
        held: Duration,
    ) -> Result<LockRound, Error> {
        let link = Link::start(self.addr, self.node.endpoint(0), LOCKS_BITS_PER_SECOND)?;
        let (prefix, tasks) = (format!("bench/{round}/"), options.tasks);
        let outcome = runtime(options.harness.threads)?.block_on(async {
            let tls = self.node.servers.common.tls.as_ref();
            let client = library::holdfast(&[self.addr.to_string()], tls)?;
            let observer = self.node.client()?;
            saturation::hold_locks(&client, &observer, &prefix, tasks, LOCKS_VALUE_BYTES, held)
                .await
        })?;
        self.node.servers.sandbox.require_alive()?;
        Ok(LockRound {
            held: LOCKS,
            lost: outcome.lost,
            free_locks_failed: outcome.probes_failed,
            free_lock_us_max: outcome.probe_max.as_secs_f64() * 1e6,
            ops_per_s: outcome.calls_per_s,
            utilization: link.utilization(),
        })
    }
}
