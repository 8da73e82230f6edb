//! The `compare` command: runs the same workloads on holdfast and other systems in alternating
//! rounds.
//!
//! All servers start once and stay up, so a round takes little more than its measured time.

use std::path::PathBuf;

use clap::Args;

use self::report::Round;
pub use self::report::{Comparison, Row};
use self::server_cpu::Reading;
pub use self::work::Work;
use crate::error::Error;
use crate::harness::holdfast::Api;
use crate::harness::machine::disk_write_rate;
use crate::harness::rivals::{Programs, Rival, nats};
use crate::harness::{Harness, Servers, parse_node_count, parse_output_file, parse_program};
use crate::load::plan::Driver;
use crate::load::scenarios::fanout::CHANGES_DEFAULT;
use crate::report::rounds::Sample;
use crate::report::stats::round_order;
use crate::targets::Target;

mod etcd_client;
mod report;
mod server_cpu;
mod work;
mod yardstick;

/// Options of `compare`.
#[derive(Debug, Clone, Args)]
pub struct CompareOptions {
    /// Workload: an operation as for `run --op`, connections, requests in flight per connection
    /// and, for an open loop, a rate; or watch:WATCHERS for events/s as in `fanout`; may be
    /// repeated
    #[arg(
        long,
        value_name = "OP:CxP[@RATE]",
        value_delimiter = ',',
        default_value = "put:1x1,put:30x33,get:1x1,get:30x33,lock:30x33"
    )]
    work: Vec<Work>,

    /// Puts in each run of a watch workload, which ends when every watcher has received them all
    #[arg(long, value_name = "N", default_value_t = CHANGES_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    watch_changes: u32,

    /// Number of rounds; in each, every system runs every workload once
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Nodes per cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse_node_count)]
    nodes: usize,

    /// Server binary; repeat to compare builds, with ratios for the first [default: next to this
    /// program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Vec<PathBuf>,

    /// APIs through which to load holdfast, each on its own cluster, with ratios for the first
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "native")]
    api: Vec<Api>,

    /// Also measure the native API of this server binary, such as an earlier release; reported as
    /// baseline
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    baseline: Option<PathBuf>,

    /// With --tls, also run each build without TLS
    #[arg(long, requires = "tls")]
    plain_too: bool,

    /// Other systems to compare with
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "etcd,zookeeper,redis"
    )]
    rivals: Vec<Rival>,

    /// Do not run any other system
    #[arg(long, conflicts_with = "rivals")]
    no_rivals: bool,

    #[command(flatten)]
    programs: Programs,

    /// External benchmark for closed-loop puts; called as `PROGRAM DIR SECONDS CxP` with whole
    /// seconds, it must print `CxP: N puts/s`
    #[arg(long, value_name = "PROGRAM", value_parser = parse_program)]
    yardstick: Option<PathBuf>,

    /// Load the native API through the Rust client library, with one client per connection and one
    /// task per request in flight
    #[arg(long)]
    library: bool,

    /// Load etcd's API with this program, such as tests/interop/etcd/load, instead of the built-in
    /// client
    #[arg(long, value_name = "PROGRAM", value_parser = parse_program)]
    etcd_client: Option<PathBuf>,

    /// Write a chart of latency against throughput to this file
    #[arg(long, value_name = "FILE", value_parser = parse_output_file)]
    pub svg: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// A system that takes part in the comparison.
enum Participant {
    Servers(Box<Servers>),
    Yardstick(PathBuf),
}

/// The systems in a comparison, each with its name. Also holds notes for the report, on each
/// system's setup and on skipped systems.
#[derive(Default)]
struct Participants {
    systems: Vec<(String, Participant)>,
    notes: Vec<String>,
}

/// Starts all systems and runs the comparison.
pub fn run(options: &CompareOptions) -> Result<Comparison, Error> {
    let CompareOptions { work: workloads, harness, rounds, nodes, .. } = options;
    harness.check()?;
    for work in workloads {
        if options.etcd_client.is_some() {
            work.check_library("--etcd-client")?;
        }
        if options.library {
            work.check_library("--library")?;
        }
    }
    let Participants { systems: mut participants, mut notes } = Participants::start(options)?;
    let mut samples = vec![vec![Vec::new(); participants.len()]; workloads.len()];
    let mut disk_rates = Vec::new();
    for round in 0..usize::from(*rounds) {
        for (_, participant) in &mut participants {
            if let Participant::Servers(servers) = participant {
                servers.compact()?;
            }
        }
        harness.wait_until_idle();
        disk_rates.push(disk_write_rate(&harness.dir)?);
        harness.wait_until_idle();
        for (work, samples) in workloads.iter().zip(&mut samples) {
            for index in round_order(round, participants.len()) {
                let (name, participant) = &mut participants[index];
                if participant.supports(*work) {
                    let result = participant.measure(options, *work, round)?;
                    result.sample.announce(round, &format!("{work}, {name}"));
                    samples[index].push(result);
                }
            }
        }
    }
    let names: Vec<String> = participants.into_iter().map(|(name, _)| name).collect();
    let rows = workloads.iter().zip(&samples).flat_map(|(work, all)| Row::all(*work, &names, all));
    if workloads.iter().any(|work| matches!(work, Work::Watch(_))) {
        notes.push(format!(
            "A watch run delivers {} puts to each watcher; ops/s counts events, and errors counts \
             watchers that received wrong events.",
            options.watch_changes
        ));
    }
    if options.library {
        notes.push("The Rust client library generates the load on the native API.".to_owned());
    }
    notes.extend(options.etcd_client.as_deref().map(etcd_client::describe));
    notes.insert(0, harness.method());
    Ok(Comparison {
        nodes: *nodes,
        rows: rows.collect(),
        names,
        disk_writes_per_s: disk_rates,
        notes,
    })
}

impl Participants {
    fn start(options: &CompareOptions) -> Result<Participants, Error> {
        let mut all = Participants::default();
        let plain = Harness { tls: false, ..options.harness.clone() };
        for &api in &options.api {
            if api == Api::Native {
                all.start_builds(options, api, &options.harness)?;
            }
            if api != Api::Native || options.plain_too {
                all.start_builds(options, api, &plain)?;
            }
        }
        if let Some(program) = &options.baseline {
            let start = || Api::Native.start(&options.harness, Some(program), options.nodes);
            all.add("baseline".to_owned(), start)?;
        }
        if let Some(program) = &options.yardstick {
            all.notes.push(yardstick::describe(program, &options.harness));
            all.systems.push(("yardstick".to_owned(), Participant::Yardstick(program.clone())));
        }
        if !options.no_rivals {
            options.rivals.iter().try_for_each(|rival| all.start_rival(options, *rival))?;
        }
        Ok(all)
    }

    fn start_builds(
        &mut self,
        options: &CompareOptions,
        api: Api,
        harness: &Harness,
    ) -> Result<(), Error> {
        let (builds, nodes) = (&options.holdfast, options.nodes);
        let system = match api {
            Api::Native => "holdfast",
            Api::Etcd => "holdfast-etcd",
            Api::Zookeeper => "holdfast-zookeeper",
        };
        for index in 0..builds.len().max(1) {
            let number = if builds.len() > 1 { format!(" {}", index + 1) } else { String::new() };
            let name = format!("{system}{number}{}", if harness.tls { " TLS" } else { "" });
            let program = builds.get(index).map(PathBuf::as_path);
            self.add(name, || api.start(harness, program, nodes))?;
        }
        Ok(())
    }

    fn start_rival(&mut self, options: &CompareOptions, rival: Rival) -> Result<(), Error> {
        let (CompareOptions { programs, harness, nodes, .. }, target) = (options, rival.target());
        if let Some(why) = programs.missing(rival) {
            let note = format!("{rival} is skipped: {why}.");
            eprintln!("{note}");
            self.notes.push(note);
            return Ok(());
        }
        let alone = if rival.is_single_node() && *nodes > 1 { " (1 node)" } else { "" };
        self.add(format!("{rival}{alone}"), || programs.start(rival, harness, *nodes))?;
        if rival == Rival::Etcd {
            self.notes.push("etcd's history is compacted before each round.".to_owned());
        }
        for work in &options.work {
            if let Some(feature) = work.missing_feature(target) {
                self.notes.push(format!("{rival} does not support {feature} and skips {work}."));
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        name: String,
        start: impl FnOnce() -> Result<Servers, Error>,
    ) -> Result<(), Error> {
        eprintln!("starting {name} and preloading its keys");
        let servers = start()?;
        self.notes.push(format!("{name}: {}", servers.setup));
        self.systems.push((name, Participant::Servers(Box::new(servers))));
        Ok(())
    }
}

impl Participant {
    fn supports(&self, work: Work) -> bool {
        match self {
            Participant::Servers(servers) => work.missing_feature(servers.target()).is_none(),
            Participant::Yardstick(_) => work.requests().is_some_and(yardstick::supports),
        }
    }

    fn measure(
        &mut self,
        options: &CompareOptions,
        work: Work,
        round: usize,
    ) -> Result<Round, Error> {
        let harness = &options.harness;
        let servers = match (self, work) {
            (Participant::Servers(servers), _) => servers,
            (Participant::Yardstick(program), Work::Requests(work)) => {
                let rate = yardstick::measure(program, harness, work.shape)?;
                harness.wait_until_idle();
                return Ok(Sample::of_rate(rate).into());
            }
            (Participant::Yardstick(_), Work::Watch(_)) => unreachable!("the yardstick only puts"),
        };
        if round == 0 && servers.target() == Target::Zookeeper {
            // An unmeasured first run warms up the JIT compiler of ZooKeeper's JVM.
            load(servers, options, work)?;
        }
        let before = Reading::take(servers)?;
        let (sample, ops) = load(servers, options, work)?;
        // Background work that outlasts the load, such as a checkpoint, is part of its cost.
        harness.wait_until_idle();
        if ops == 0 {
            return Ok(sample.into());
        }
        let (total_us, threads) = Reading::take(servers)?.per_operation(&before, ops);
        Ok(Round { sample: Sample { server_cpu_us: Some(total_us), ..sample }, threads })
    }
}

/// Runs `work` once. Also returns the number of successful operations including the warm-up, or 0
/// if an external client ran them.
fn load(
    servers: &mut Servers,
    options: &CompareOptions,
    work: Work,
) -> Result<(Sample, u64), Error> {
    let work = match work {
        Work::Requests(work) => work,
        Work::Watch(watchers) => {
            let report = servers.measure_fanout(watchers, options.watch_changes)?;
            let errors = report.failed as u64;
            return Ok((Sample { errors, ..Sample::of_rate(report.events_per_s) }, report.events));
        }
    };
    if let (Some(program), Target::Etcd) = (&options.etcd_client, servers.target()) {
        return Ok((etcd_client::measure(program, &options.harness, servers, work)?, 0));
    }
    let mut plan = servers.plan(work);
    if options.library && servers.target() == Target::Holdfast {
        plan.driver = Driver::Tasks;
    }
    let is_nats = servers.target() == Target::Nats;
    let report = if is_nats { nats::run_verified(servers, plan) } else { servers.run(plan) };
    let ops = report.as_ref().map_or(0, |report| report.ops_in_all);
    Ok((Sample::of(report)?, ops))
}
