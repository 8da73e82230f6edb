//! The `tail` command: measures open-loop tail latency with and without background work or
//! failures.
//!
//! Every run uses a new cluster, so that leftover work from one run cannot affect another.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::Args;

pub use self::event::Event;
use self::event::{NODES, Scenario};
pub use self::report::{Row, TailReport};
use crate::clock::{Clock, pause};
use crate::error::{Error, usage};
use crate::harness::holdfast::Holdfast;
use crate::harness::{Harness, parse_output_file, parse_program};
use crate::load::workload::Workload;
use crate::report::rounds::Sample;
use crate::report::stats::{round_order, round_to_u64};

pub mod catch_up;
mod event;
mod report;

/// When to trigger the disruptive event, such as a failover, as a fraction of the measurement's
/// duration.
const LEAD_SHARE: f64 = 0.1;

/// Options of `tail`.
#[derive(Debug, Clone, Args)]
pub struct TailOptions {
    /// Workload, as for `compare`; a rate gives the peak throughput, which is otherwise measured
    #[arg(long, value_name = "OP:CxP[@PEAK]", default_value = "put:4x256")]
    work: Workload,

    /// Open-loop rates, in percent of the peak throughput; above 100 they overload the cluster
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "50,70", value_parser = clap::value_parser!(u16).range(1..=1000))]
    percent: Vec<u16>,

    /// Events to trigger during the load; a baseline run without an event is always included
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "checkpoint,snapshot,compaction,expiry,delete,transfer,failover"
    )]
    event: Vec<Event>,

    /// Number of rounds; each runs every event at every rate once
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// Server binary [default: next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Write a chart of the latency percentiles to this file
    #[arg(long, value_name = "FILE", value_parser = parse_output_file)]
    pub svg: Option<PathBuf>,

    /// Options shared by all commands that start servers.
    #[command(flatten)]
    pub harness: Harness,
}

/// The results of one run that is disrupted by one event, such as a failover.
#[derive(Debug, Clone, Copy, Default)]
struct Trial {
    sample: Sample,
    /// Whether the disruptive event was observed to complete before the load ended.
    is_covered: bool,
    /// Number of checkpoints that the leader completed during the measurement.
    checkpoints: u64,
    /// The increase of the Raft term during the load.
    terms: u64,
    lost_sessions: usize,
}

/// The milestones of a run, relative to the start of its load.
#[derive(Debug, Clone, Copy)]
struct Timeline {
    /// The end of the warm-up.
    from: Duration,
    /// The time at which the disruptive event is triggered.
    lead: Duration,
    /// The end of the measurement.
    until: Duration,
}

impl Timeline {
    fn new(warmup: f64, seconds: f64) -> Timeline {
        let at = |share: f64| Duration::from_secs_f64(warmup + share * seconds);
        Timeline { from: at(0.0), lead: at(LEAD_SHARE), until: at(1.0) }
    }

    /// Triggers the disruptive event at `self.lead` by calling `trigger`, which returns the event's
    /// completion time. Returns whether the event completed within the measurement, and the number
    /// of checkpoints during the measurement.
    ///
    /// If the event outlasts the measurement, the final checkpoint count is read late. The count is
    /// still right, because such events run only on nodes that take no automatic checkpoints.
    fn observe<S>(
        self,
        scenario: &mut S,
        wait_until: impl Fn(Duration),
        checkpoints: impl Fn(&S) -> Result<u64, Error>,
        trigger: impl FnOnce(&mut S) -> Result<Duration, Error>,
    ) -> Result<(bool, u64), Error> {
        wait_until(self.from);
        let before = checkpoints(scenario)?;
        wait_until(self.lead);
        let is_in_time = trigger(scenario)? < self.until;
        wait_until(self.until);
        Ok((is_in_time, checkpoints(scenario)?.saturating_sub(before)))
    }
}

/// Measures tail latency for every combination of disruptive event and request rate.
pub fn run(options: &TailOptions) -> Result<TailReport, Error> {
    let TailOptions { work, harness, .. } = options;
    harness.check()?;
    if work.op.has_inserts() && options.event.contains(&Event::Expiry) {
        return Err(usage(format!(
            "{} adds keys, which masks the expiry of other keys; choose another --event",
            work.op
        )));
    }
    let (peak_ops_per_s, setup) = find_peak(options)?;
    let mut events = vec![Event::Nothing];
    events.extend(options.event.iter().filter(|event| **event != Event::Nothing));
    let mut rows = Vec::new();
    for &percent in &options.percent {
        let work =
            Workload { rate: Some((peak_ops_per_s * u64::from(percent)).div_ceil(100)), ..*work };
        let mut trials = vec![Vec::new(); events.len()];
        for round in 0..usize::from(options.rounds) {
            for index in round_order(round, events.len()) {
                let trial = measure(options, work, events[index])?;
                trial.sample.announce(round, &format!("{work}, {}", events[index]));
                trials[index].push(trial);
            }
        }
        rows.extend(
            events
                .iter()
                .zip(&trials)
                .map(|(event, with)| Row::new(percent, *event, with, &trials[0])),
        );
    }
    let mut notes = vec![harness.method(), setup];
    notes.extend(events.iter().map(|event| event.describe()));
    Ok(TailReport { work: Workload { rate: None, ..*work }, peak_ops_per_s, rows, notes })
}

/// Returns the peak closed-loop throughput and a description of the cluster's configuration.
/// Measures the peak unless `--work` specifies it.
fn find_peak(options: &TailOptions) -> Result<(u64, String), Error> {
    let (program, flags) = (options.holdfast.as_deref(), Event::Nothing.flags());
    let mut servers = Holdfast::start(&options.harness, program, NODES, flags)?.servers;
    options.harness.wait_until_idle();
    let peak = match options.work.rate {
        Some(peak) => peak,
        None => round_to_u64(servers.measure(options.work)?.ops_per_s).max(1),
    };
    Ok((peak, servers.setup))
}

fn measure(options: &TailOptions, work: Workload, event: Event) -> Result<Trial, Error> {
    let mut scenario = prepare(&options.harness, options.holdfast.as_deref(), event)?;
    measure_on(&mut scenario, &options.harness, work, event)
}

/// Starts a cluster that is ready for `event`.
fn prepare(harness: &Harness, program: Option<&Path>, event: Event) -> Result<Scenario, Error> {
    let cluster = Holdfast::start(harness, program, NODES, event.flags())?;
    let mut scenario = Scenario::new(cluster, harness.keys)?;
    scenario.prepare(event, Timeline::new(harness.warmup, harness.seconds).lead)?;
    Ok(scenario)
}

fn measure_on(
    scenario: &mut Scenario,
    harness: &Harness,
    work: Workload,
    event: Event,
) -> Result<Trial, Error> {
    let timeline = Timeline::new(harness.warmup, harness.seconds);
    scenario.open_sessions()?;
    // Wait for an idle machine, except in the run that measures key expiry. For that run, `prepare`
    // has already written the expiring keys, and their TTLs are running.
    if event != Event::Expiry {
        harness.wait_until_idle();
    }
    let (plan, term) = (scenario.cluster.servers.plan(work), scenario.term()?);
    let (report, seen) = thread::scope(|scope| {
        let (clock, running) = (Clock::start(), scope.spawn(|| crate::load::run::run(plan)));
        let wait_until = |at: Duration| pause(at.saturating_sub(clock.elapsed()));
        let trigger = |scenario: &mut Scenario| scenario.trigger(event).map(|()| clock.elapsed());
        let seen = timeline.observe(&mut *scenario, wait_until, Scenario::checkpoints, trigger);
        (running.join().expect("a load does not panic"), seen)
    });
    scenario.cluster.servers.sandbox.require_alive()?;
    let (is_in_time, checkpoints) = seen?;
    let is_covered = is_in_time && (event != Event::Checkpoint || checkpoints > 0);
    let (terms, lost_sessions) = (scenario.term()? - term, scenario.lost_sessions());
    Ok(Trial { sample: Sample::of(report)?, is_covered, checkpoints, terms, lost_sessions })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_checkpoints_of_the_measured_time_are_counted() {
        let now = Cell::new(Duration::ZERO);
        let one_a_second = |(): &()| Ok(now.get().as_secs());
        let seen = Timeline::new(5.0, 20.0).observe(
            &mut (),
            |at| now.set(at),
            one_a_second,
            |()| Ok(now.get()),
        );
        assert_eq!(seen.unwrap(), (true, 20));
    }
}
