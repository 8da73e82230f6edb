//! The slowest operations of an open loop, on a cluster that does nothing else and on one that does.
//!
//! Every run has a new cluster, so that none pays for what another has left behind.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::Args;

pub use self::event::Event;
use self::event::{NODES, Scene};
pub use self::report::{Row, Tails};
use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::figures::whole;
use crate::options::usage;
use crate::rounds::{Sample, turns};
use crate::stage::holdfast::Holdfast;
use crate::stage::{Stage, output_file, program};
use crate::work::Work;

mod event;
mod report;

/// How much of the measured time passes before the event.
const LEAD_SHARE: f64 = 0.1;

/// Options of `tail`.
#[derive(Debug, Clone, Args)]
pub struct TailOptions {
    /// The load, as for `compare`; a rate is taken for its peak, which is measured otherwise
    #[arg(long, value_name = "OP:CxP[@PEAK]", default_value = "put:4x256")]
    work: Work,

    /// The rates of the open loop, in percent of the peak
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "50,70", value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: Vec<u8>,

    /// What happens beside the load; a run with nothing is always made
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "checkpoint,snapshot,compaction,expiry,transfer,failover"
    )]
    event: Vec<Event>,

    /// Rounds; each has every event at every rate once
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// The server [default: beside this program]
    #[arg(long, value_name = "PATH", value_parser = program)]
    holdfast: Option<PathBuf>,

    /// Draw the quantiles to this file
    #[arg(long, value_name = "FILE", value_parser = output_file)]
    pub svg: Option<PathBuf>,

    /// Where and how long.
    #[command(flatten)]
    pub stage: Stage,
}

/// One run.
#[derive(Debug, Clone, Copy)]
struct Trial {
    sample: Sample,
    /// Whether the event was seen to be done before the load was.
    is_covered: bool,
    /// Checkpoints that the leader took meanwhile.
    checkpoints: u64,
}

/// Measures the tails.
pub fn run(options: &TailOptions) -> Result<Tails, Error> {
    let TailOptions { work, stage, .. } = options;
    stage.check()?;
    if work.op.has_inserts() && options.event.contains(&Event::Expiry) {
        return Err(usage(format!(
            "{} adds keys, which hides that others expire; choose another --event",
            work.op
        )));
    }
    let (peak_ops_per_s, setup) = find_peak(options)?;
    let mut events = vec![Event::Nothing];
    events.extend(options.event.iter().filter(|event| **event != Event::Nothing));
    let mut rows = Vec::new();
    for &percent in &options.percent {
        let work =
            Work { rate: Some((peak_ops_per_s * u64::from(percent)).div_ceil(100)), ..*work };
        let mut trials = vec![Vec::new(); events.len()];
        for round in 0..usize::from(options.rounds) {
            for turn in turns(round, events.len()) {
                let trial = measure(options, work, events[turn])?;
                trial.sample.announce(round, &format!("{work}, {}", events[turn]));
                trials[turn].push(trial);
            }
        }
        rows.extend(
            events
                .iter()
                .zip(&trials)
                .map(|(event, with)| Row::new(percent, *event, with, &trials[0])),
        );
    }
    let mut notes = vec![stage.method(), setup];
    notes.extend(events.iter().map(|event| event.describe()));
    Ok(Tails { work: Work { rate: None, ..*work }, peak_ops_per_s, rows, notes })
}

fn start(options: &TailOptions, event: Event) -> Result<Holdfast, Error> {
    Holdfast::start(&options.stage, options.holdfast.as_deref(), NODES, event.flags())
}

/// The rate of the closed loop, and how the cluster is set up.
fn find_peak(options: &TailOptions) -> Result<(u64, String), Error> {
    let mut servers = start(options, Event::Nothing)?.servers;
    options.stage.settle();
    let peak = match options.work.rate {
        Some(peak) => peak,
        None => whole(servers.measure(options.work)?.ops_per_s).max(1),
    };
    Ok((peak, servers.setup))
}

fn measure(options: &TailOptions, work: Work, event: Event) -> Result<Trial, Error> {
    let Stage { warmup, seconds, keys, .. } = options.stage;
    let lead = Duration::from_secs_f64(warmup + LEAD_SHARE * seconds);
    let mut scene = Scene::new(start(options, event)?, keys)?;
    scene.prepare(event, lead)?;
    // Keys that expire do not wait.
    if event != Event::Expiry {
        options.stage.settle();
    }
    let (plan, before) = (scene.cluster.servers.plan(work), scene.checkpoints()?);
    let (report, done_after) = thread::scope(|scope| {
        let (clock, running) = (Clock::start(), scope.spawn(|| crate::run::run(plan)));
        pause(lead);
        let done_after = scene.cause(event).map(|()| clock.elapsed());
        (running.join().expect("a load does not panic"), done_after)
    });
    scene.cluster.servers.site.require_alive()?;
    let is_in_time = done_after?.as_secs_f64() < warmup + seconds;
    let checkpoints = scene.checkpoints()?.saturating_sub(before);
    let is_covered = is_in_time && (event != Event::Checkpoint || checkpoints > 0);
    Ok(Trial { sample: Sample::of(report)?, is_covered, checkpoints })
}
