//! The results of `tail`, as a table and a chart.

use std::fmt;

use serde::Serialize;

use super::{Event, NODES, Trial};
use crate::load::workload::Workload;
use crate::report::chart::{Chart, Panel, Ticks};
use crate::report::rounds::{Metric, Sample, ratio};
use crate::report::stats::{short, time, to_f64};
use crate::report::table::{Table, cell, write_notes};

const LEGEND: &str = "- Latency is measured from each operation's scheduled start, so the maximum is the longest pause that any client saw in any round.
- Results are medians of the rounds; errors, leader checkpoints, new terms and lost sessions are totals; the ratio is relative to the p99.9 of `nothing` in the same round.
- A round is covered if the event completed within the run; only covered rounds count toward the p99.9 and its ratio. A longer `--seconds` covers more rounds.";

/// The latency percentiles to plot, as `(x position, label, accessor)`. The x positions are evenly
/// spaced on a logarithmic axis.
const QUANTILES: [(f64, &str, Metric); 4] = [
    (1.0, "p50", |of| of.p50_us),
    (2.0, "p99", |of| of.p99_us),
    (4.0, "p99.9", |of| of.p999_us),
    (8.0, "max", |of| of.max_us),
];

/// The results of `tail`. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct TailReport {
    /// The workload.
    pub work: Workload,
    /// The workload's peak throughput in a closed loop.
    pub peak_ops_per_s: u64,
    /// One row for each combination of request rate and disruptive event.
    pub rows: Vec<Row>,
    /// Notes on the method, the server configuration and the events.
    pub notes: Vec<String>,
}

/// The latency results of one disruptive event, such as a failover, at one request rate.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The open-loop rate, in percent of the peak throughput.
    pub percent: u16,
    /// The event that occurred during the runs.
    pub event: Event,
    /// The medians over all rounds. The p99.9 latency is an exception: it omits rounds in which the
    /// disruptive event outlasted the load.
    #[serde(flatten)]
    pub median: Sample,
    /// The p99.9 latency with the disruptive event divided by the p99.9 latency without it. The
    /// value is the median of the per-round ratios. Rounds in which the event outlasted the load
    /// are omitted.
    pub p999_ratio: Option<f64>,
    /// Number of checkpoints that the leader completed during the measurement, summed over all
    /// rounds.
    pub checkpoints: u64,
    /// The increase of the Raft term, summed over all rounds.
    pub terms: u64,
    /// Number of idle sessions that ended, summed over all rounds.
    pub lost_sessions: usize,
    /// Number of rounds in which the disruptive event completed before the load ended.
    pub covered: usize,
    /// The results of each round.
    pub rounds: Vec<Sample>,
}

impl Row {
    pub(super) fn new(percent: u16, event: Event, with: &[Trial], without: &[Trial]) -> Row {
        let rounds: Vec<Sample> = with.iter().map(|trial| trial.sample).collect();
        let pairs = with.iter().zip(without).filter(|(trial, _)| trial.is_covered);
        let (covered, baseline): (Vec<_>, Vec<_>) =
            pairs.map(|(trial, baseline)| (trial.sample, baseline.sample)).unzip();
        Row {
            percent,
            event,
            median: Sample { p999_us: Sample::median(&covered).p999_us, ..Sample::median(&rounds) },
            p999_ratio: ratio(&covered, &baseline, |round| round.p999_us),
            checkpoints: with.iter().map(|trial| trial.checkpoints).sum(),
            terms: with.iter().map(|trial| trial.terms).sum(),
            lost_sessions: with.iter().map(|trial| trial.lost_sessions).sum(),
            covered: covered.len(),
            rounds,
        }
    }
}

impl TailReport {
    /// Plots latency by percentile, with one panel per request rate and one line per disruptive
    /// event.
    pub fn chart(&self) -> Chart {
        let rates: Vec<&[Row]> = self.rows.chunk_by(|a, b| a.percent == b.percent).collect();
        let line = |row: &Row| {
            QUANTILES.iter().filter_map(|(x, _, metric)| Some((*x, metric(&row.median)?))).collect()
        };
        let panels = rates.iter().map(|rows| Panel {
            title: format!("{}: latency at {} % of the peak", self.work, rows[0].percent),
            caption: "quantile".to_owned(),
            x: Ticks::Named(QUANTILES.map(|(x, name, _)| (x, name.to_owned())).into()),
            y: Ticks::Times,
            lines: rows.iter().map(line).collect(),
        });
        Chart {
            legend: rates[0].iter().map(|row| row.event.to_string()).collect(),
            panels: panels.collect(),
        }
    }
}

impl fmt::Display for TailReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let own = ["p99.9", "ratio", "max", "checkpoints", "terms", "lost sessions", "covered"];
        let headers = [&Sample::HEADERS[..], &own];
        let mut table = Table::new(&["of the peak", "event"], &headers.concat());
        for row in &self.rows {
            let names = [format!("{} %", row.percent), row.event.to_string()];
            table.push(names.into_iter().chain(row.median.cells()).chain([
                cell(row.median.p999_us, time),
                cell(row.p999_ratio, short),
                cell(row.median.max_us, time),
                row.checkpoints.to_string(),
                row.terms.to_string(),
                row.lost_sessions.to_string(),
                format!("{} of {}", row.covered, row.rounds.len()),
            ]));
        }
        let (work, peak) = (self.work, short(to_f64(self.peak_ops_per_s)));
        writeln!(
            f,
            "{table}\n- Open loop of {work} on {NODES} nodes; peak throughput {peak} ops/s.\n{LEGEND}"
        )?;
        write_notes(&self.notes, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(us: f64, is_covered: bool) -> Trial {
        let sample = Sample { p999_us: Some(us), max_us: Some(us), ..Sample::default() };
        Trial { sample, is_covered, ..Trial::default() }
    }

    #[test]
    fn round_that_missed_its_event_counts_for_max_but_not_p999() {
        let figures = |is_covered| {
            let with = [trial(90.0, false), trial(8.0, is_covered)];
            let row = Row::new(50, Event::Snapshot, &with, &[trial(1.0, true), trial(2.0, true)]);
            (row.covered, row.median.p999_us, row.p999_ratio, row.median.max_us)
        };
        assert_eq!(figures(true), (1, Some(8.0), Some(4.0), Some(90.0)));
        assert_eq!(figures(false), (0, None, None, Some(90.0)));
    }
}
