//! The `compare` command: runs the same workloads on holdfast and other systems in alternating
//! rounds.
//!
//! All servers start once and stay up, so a round takes little more than its measured time.

use std::path::PathBuf;

use clap::Args;

pub use self::report::{Comparison, Row};
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::harness::machine::disk_write_rate;
use crate::harness::rivals::{Programs, Rival};
use crate::harness::{Harness, Servers, parse_node_count, parse_output_file, parse_program};
use crate::load::workload::Workload;
use crate::report::rounds::{Sample, round_order};
use crate::targets::Target;

mod report;
mod yardstick;

/// Options of `compare`.
#[derive(Debug, Clone, Args)]
pub struct CompareOptions {
    /// Workload: an operation as for `run --op`, connections, requests in flight per connection
    /// and, for an open loop, a rate; may be repeated
    #[arg(
        long,
        value_name = "OP:CxP[@RATE]",
        value_delimiter = ',',
        default_value = "put:1x1,put:30x33,get:1x1,get:30x33,lock:30x33"
    )]
    work: Vec<Workload>,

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

    /// Do not run etcd, ZooKeeper or Redis
    #[arg(long, conflicts_with = "rivals")]
    no_rivals: bool,

    #[command(flatten)]
    programs: Programs,

    /// External benchmark for closed-loop puts; called as `PROGRAM DIR SECONDS CxP` with whole
    /// seconds, it must print `CxP: N puts/s`
    #[arg(long, value_name = "PROGRAM", value_parser = parse_program)]
    yardstick: Option<PathBuf>,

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
    let Participants { systems: mut participants, mut notes } = Participants::start(options)?;
    let mut samples = vec![vec![Vec::new(); participants.len()]; workloads.len()];
    let mut disk_rates = Vec::new();
    for round in 0..usize::from(*rounds) {
        harness.wait_until_idle();
        disk_rates.push(disk_write_rate(&harness.dir)?);
        for (work, samples) in workloads.iter().zip(&mut samples) {
            for index in round_order(round, participants.len()) {
                let (name, participant) = &mut participants[index];
                if participant.supports(*work) {
                    let sample = participant.measure(harness, *work, round)?;
                    sample.announce(round, &format!("{work}, {name}"));
                    samples[index].push(sample);
                }
            }
        }
    }
    let names: Vec<String> = participants.into_iter().map(|(name, _)| name).collect();
    let rows = workloads.iter().zip(&samples).flat_map(|(work, all)| Row::all(*work, &names, all));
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
        all.start_builds(options, &options.harness)?;
        if options.plain_too {
            all.start_builds(options, &Harness { tls: false, ..options.harness.clone() })?;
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

    fn start_builds(&mut self, options: &CompareOptions, harness: &Harness) -> Result<(), Error> {
        let builds = &options.holdfast;
        for index in 0..builds.len().max(1) {
            let number = if builds.len() > 1 { format!(" {}", index + 1) } else { String::new() };
            let name = format!("holdfast{number}{}", if harness.tls { " TLS" } else { "" });
            let program = builds.get(index).map(PathBuf::as_path);
            self.add(name, || Ok(Holdfast::start(harness, program, options.nodes, &[])?.servers))?;
        }
        Ok(())
    }

    fn start_rival(&mut self, options: &CompareOptions, rival: Rival) -> Result<(), Error> {
        let (CompareOptions { programs, harness, nodes, .. }, target) = (options, rival.target());
        if let Some(why) = programs.missing(rival) {
            let note = format!("{target} is skipped: {why}.");
            eprintln!("{note}");
            self.notes.push(note);
            return Ok(());
        }
        let alone = if rival == Rival::Redis && *nodes > 1 { " (1 node)" } else { "" };
        self.add(format!("{target}{alone}"), || programs.start(rival, harness, *nodes))?;
        if options.work.iter().any(|work| work.op.missing_feature(target).is_some()) {
            self.notes
                .push(format!("{target} is skipped for the workloads that it does not support."));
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
    fn supports(&self, work: Workload) -> bool {
        match self {
            Participant::Servers(servers) => work.op.missing_feature(servers.target()).is_none(),
            Participant::Yardstick(_) => yardstick::supports(work),
        }
    }

    fn measure(
        &mut self,
        harness: &Harness,
        work: Workload,
        round: usize,
    ) -> Result<Sample, Error> {
        harness.wait_until_idle();
        match self {
            Participant::Servers(servers) => {
                if round == 0 && servers.target() == Target::Zookeeper {
                    // An unmeasured first run warms up the JIT compiler of ZooKeeper's JVM.
                    Sample::of(servers.measure(work))?;
                }
                Sample::of(servers.measure(work))
            }
            Participant::Yardstick(program) => {
                yardstick::measure(program, harness, work.shape).map(Sample::of_rate)
            }
        }
    }
}
