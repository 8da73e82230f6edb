//! The results of `compare`, as a table and a chart.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

use super::work::Work;
use crate::load::plan::OpKind;
use crate::load::workload::Workload;
use crate::report::chart::{Chart, Panel, Ticks};
use crate::report::rounds::{Metric, Sample, ratio};
use crate::report::stats::{median, short, spread, time};
use crate::report::table::{Table, cell, write_notes};

/// The results of a comparison. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct Comparison {
    /// Nodes per cluster.
    pub nodes: usize,
    /// The names of the compared systems. Ratios compare the first system with each of the others.
    pub names: Vec<String>,
    /// One row for each combination of workload and system, except where the system does not
    /// support the workload.
    pub rows: Vec<Row>,
    /// The disk's baseline speed in each round, as sequential durable 4 KiB writes per second.
    pub disk_writes_per_s: Vec<f64>,
    /// Notes on the method, each system's configuration, and skipped systems.
    pub notes: Vec<String>,
}

/// The results of one workload on one system.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The workload.
    pub work: Work,
    /// The name of the system.
    pub name: String,
    /// The medians over all rounds.
    #[serde(flatten)]
    pub median: Sample,
    /// The throughput of the first compared system divided by that of this row's system. The value
    /// is the median of the per-round ratios.
    pub ops_ratio: Option<f64>,
    /// The p50 latency of the first compared system divided by that of this row's system. The value
    /// is the median of the per-round ratios.
    pub p50_ratio: Option<f64>,
    /// The p99 latency of the first compared system divided by that of this row's system. The value
    /// is the median of the per-round ratios.
    pub p99_ratio: Option<f64>,
    /// The results of each round.
    pub rounds: Vec<Sample>,
}

impl Row {
    /// Builds the result rows for one workload. `samples[i]` holds the per-round results of the
    /// system `names[i]`.
    pub(super) fn all(work: Work, names: &[String], samples: &[Vec<Sample>]) -> Vec<Row> {
        let rows = names.iter().zip(samples).enumerate().map(|(index, (name, rounds))| {
            let of = |metric| ratio(&samples[0], rounds, metric).filter(|_| index > 0);
            Row {
                work,
                name: name.clone(),
                median: Sample::median(rounds),
                ops_ratio: of(|round| round.ops_per_s),
                p50_ratio: of(|round| round.p50_us),
                p99_ratio: of(|round| round.p99_us),
                rounds: rounds.clone(),
            }
        });
        rows.filter(|row| !row.rounds.is_empty()).collect()
    }
}

impl Comparison {
    /// Plots latency against throughput. Each operation gets a p50 panel and a p99 panel. A panel
    /// has one line per system and one point per workload. Results without a latency, such as those
    /// of watches, are omitted.
    pub fn chart(&self) -> Chart {
        let timed = self.rows.iter().filter(|row| row.median.p50_us.is_some());
        let mut rows: Vec<(Workload, &Row)> =
            timed.filter_map(|row| Some((row.work.requests()?, row))).collect();
        rows.sort_by_key(|(work, _)| {
            (work.shape.connections * work.shape.inflight, work.rate.unwrap_or(u64::MAX))
        });
        let mut legend = self.names.clone();
        legend.retain(|name| rows.iter().any(|(_, row)| row.name == *name));
        let panel = |op: OpKind, quantile: &str, latency: Metric| {
            let line = |name: &String| {
                let rows = rows.iter().filter(|(work, row)| work.op == op && row.name == *name);
                rows.filter_map(|(_, row)| row.median.ops_per_s.zip(latency(&row.median))).collect()
            };
            Panel {
                title: format!("{op}: latency, {quantile}"),
                caption: "operations/s".to_owned(),
                x: Ticks::Counts,
                y: Ticks::Times,
                lines: legend.iter().map(line).collect(),
            }
        };
        let ops = OpKind::value_variants()
            .iter()
            .filter(|op| rows.iter().any(|(work, _)| work.op == **op));
        let panels = ops
            .flat_map(|op| [panel(*op, "p50", |of| of.p50_us), panel(*op, "p99", |of| of.p99_us)]);
        Chart { panels: panels.collect(), legend }
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers = ["ops/s ratio", "p50 ratio", "p99 ratio", "ops/s per round", "client CPU"];
        let mut table = Table::new(&["work", "target"], &[&Sample::HEADERS[..], &headers].concat());
        for row in &self.rows {
            let names = [row.work.to_string(), row.name.clone()];
            let ratios =
                [row.ops_ratio, row.p50_ratio, row.p99_ratio].map(|ratio| cell(ratio, short));
            let spread = spread(row.rounds.iter().filter_map(|round| round.ops_per_s));
            let last = [spread, cell(row.median.client_cpu_us, time)];
            table.push(names.into_iter().chain(row.median.cells()).chain(ratios).chain(last));
        }
        writeln!(f, "{table}")?;
        let disk_rates = self.disk_writes_per_s.iter().copied();
        let (rounds, nodes, first) = (disk_rates.len(), self.nodes, &self.names[0]);
        writeln!(
            f,
            "- Medians of {rounds} alternating rounds on clusters of {nodes}; errors are totals."
        )?;
        writeln!(
            f,
            "- Each ratio is the result of {first} divided by the row's result, computed per \
             round."
        )?;
        let (disk_rate, spread) = (cell(median(disk_rates.clone()), short), spread(disk_rates));
        writeln!(
            f,
            "- The disk sustained {disk_rate} durable 4 KiB writes/s at queue depth 1 ({spread})."
        )?;
        write_notes(&self.notes, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_system_has_no_row_and_system_without_latency_has_no_line() {
        let names = ["holdfast", "yardstick", "redis"].map(String::from).to_vec();
        let timed = Sample { p50_us: Some(10.0), ..Sample::of_rate(300.0) };
        let samples = [vec![timed], vec![Sample::of_rate(400.0)], vec![]];
        let rows = Row::all("put:1x1".parse().unwrap(), &names, &samples);
        assert!(rows.iter().map(|row| row.ops_ratio).eq([None, Some(0.75)]));
        let comparison =
            Comparison { nodes: 3, names, rows, disk_writes_per_s: vec![9e3], notes: vec![] };
        let text = comparison.to_string().replace(' ', "");
        assert!(text.contains("|put:1x1|yardstick|400|–|–|0|0.750|–|–|400to400|"), "{text}");
        assert_eq!(comparison.chart().panels[0].lines, [[(300.0, 10.0)]]);
    }
}
