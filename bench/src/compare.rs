//! The `compare` command: runs the same workloads on holdfast and other systems in alternating
//! rounds.
//!
//! All servers start once and stay up, so a round takes little more than its measured time.

use std::path::PathBuf;

use clap::Args;

pub use self::report::{Comparison, Row};
use crate::error::Error;
use crate::options::Target;
use crate::rounds::{Sample, turns};
use crate::stage::holdfast::Holdfast;
use crate::stage::machine::disk_floor;
use crate::stage::rivals::{Programs, Rival};
use crate::stage::{Servers, Stage, nodes_count, output_file, program};
use crate::work::Work;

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
    work: Vec<Work>,

    /// Number of rounds; in each, every system runs every workload once
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Nodes per cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = nodes_count)]
    nodes: usize,

    /// Server binary; repeat to compare builds, with ratios for the first [default: next to this
    /// program]
    #[arg(long, value_name = "PATH", value_parser = program)]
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
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    yardstick: Option<PathBuf>,

    /// Write a chart of latency against throughput to this file
    #[arg(long, value_name = "FILE", value_parser = output_file)]
    pub svg: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub stage: Stage,
}

/// A system that takes part in the comparison.
enum Entrant {
    Servers(Box<Servers>),
    Yardstick(PathBuf),
}

/// The named systems in a comparison, with report notes on their setup.
#[derive(Default)]
struct Field {
    entrants: Vec<(String, Entrant)>,
    notes: Vec<String>,
}

/// Starts all systems and runs the comparison.
pub fn run(options: &CompareOptions) -> Result<Comparison, Error> {
    let CompareOptions { work: works, stage, rounds, nodes, .. } = options;
    stage.check()?;
    let Field { mut entrants, mut notes } = Field::start(options)?;
    let mut samples = vec![vec![Vec::new(); entrants.len()]; works.len()];
    let mut floors = Vec::new();
    for round in 0..usize::from(*rounds) {
        stage.settle();
        floors.push(disk_floor(&stage.dir)?);
        for (work, samples) in works.iter().zip(&mut samples) {
            for turn in turns(round, entrants.len()) {
                let (name, entrant) = &mut entrants[turn];
                if entrant.can_do(*work) {
                    let sample = entrant.measure(stage, *work, round)?;
                    sample.announce(round, &format!("{work}, {name}"));
                    samples[turn].push(sample);
                }
            }
        }
    }
    let names: Vec<String> = entrants.into_iter().map(|(name, _)| name).collect();
    let rows = works.iter().zip(&samples).flat_map(|(work, all)| Row::all(*work, &names, all));
    notes.insert(0, stage.method());
    Ok(Comparison { nodes: *nodes, rows: rows.collect(), names, disk_writes_per_s: floors, notes })
}

impl Field {
    fn start(options: &CompareOptions) -> Result<Field, Error> {
        let mut field = Field::default();
        field.start_builds(options, &options.stage)?;
        if options.plain_too {
            field.start_builds(options, &Stage { tls: false, ..options.stage.clone() })?;
        }
        if let Some(program) = &options.yardstick {
            field.notes.push(yardstick::describe(program, &options.stage));
            field.entrants.push(("yardstick".to_owned(), Entrant::Yardstick(program.clone())));
        }
        if !options.no_rivals {
            options.rivals.iter().try_for_each(|rival| field.start_rival(options, *rival))?;
        }
        Ok(field)
    }

    fn start_builds(&mut self, options: &CompareOptions, stage: &Stage) -> Result<(), Error> {
        let builds = &options.holdfast;
        for index in 0..builds.len().max(1) {
            let number = if builds.len() > 1 { format!(" {}", index + 1) } else { String::new() };
            let name = format!("holdfast{number}{}", if stage.tls { " TLS" } else { "" });
            let program = builds.get(index).map(PathBuf::as_path);
            self.enter(name, || Ok(Holdfast::start(stage, program, options.nodes, &[])?.servers))?;
        }
        Ok(())
    }

    fn start_rival(&mut self, options: &CompareOptions, rival: Rival) -> Result<(), Error> {
        let (CompareOptions { programs, stage, nodes, .. }, target) = (options, rival.target());
        if let Some(why) = programs.missing(rival) {
            let note = format!("{target} is left out: {why}.");
            eprintln!("{note}");
            self.notes.push(note);
            return Ok(());
        }
        let alone = if rival == Rival::Redis && *nodes > 1 { " (1 node)" } else { "" };
        self.enter(format!("{target}{alone}"), || programs.start(rival, stage, *nodes))?;
        if options.work.iter().any(|work| !target.has(work.op)) {
            self.notes.push(format!("{target} has no ranges, and is left out of works with them."));
        }
        Ok(())
    }

    fn enter(
        &mut self,
        name: String,
        start: impl FnOnce() -> Result<Servers, Error>,
    ) -> Result<(), Error> {
        eprintln!("starting {name} and writing its keys");
        let servers = start()?;
        self.notes.push(format!("{name}: {}", servers.setup));
        self.entrants.push((name, Entrant::Servers(Box::new(servers))));
        Ok(())
    }
}

impl Entrant {
    fn can_do(&self, work: Work) -> bool {
        match self {
            Entrant::Servers(servers) => servers.target().has(work.op),
            Entrant::Yardstick(_) => yardstick::can_do(work),
        }
    }

    fn measure(&mut self, stage: &Stage, work: Work, round: usize) -> Result<Sample, Error> {
        stage.settle();
        match self {
            Entrant::Servers(servers) => {
                if round == 0 && servers.target() == Target::Zookeeper {
                    // An unmeasured first run warms up the JIT compiler.
                    Sample::of(servers.measure(work))?;
                }
                Sample::of(servers.measure(work))
            }
            Entrant::Yardstick(program) => {
                yardstick::measure(program, stage, work.shape).map(Sample::of_rate)
            }
        }
    }
}
