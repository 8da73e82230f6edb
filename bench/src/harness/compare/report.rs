//! The results of `compare`, as a table and a chart.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

use super::server_cpu::ThreadTimes;
use super::work::Work;
use crate::load::plan::OpKind;
use crate::load::workload::Workload;
use crate::report::chart::{Chart, Panel, Ticks};
use crate::report::rounds::{Metric, Sample, ratio};
use crate::report::stats::{median, short, spread, time};
use crate::report::table::{Table, cell, write_notes};

/// The table omits threads with less than this share of the servers' CPU time.
const THREAD_SHARE_MIN: f64 = 0.005;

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
    /// The servers' CPU time per operation of the first compared system divided by that of this
    /// row's system. The value is the median of the per-round ratios.
    pub server_cpu_ratio: Option<f64>,
    /// The servers' median CPU time per operation in microseconds, by thread name.
    pub server_cpu_us_by_thread: BTreeMap<String, f64>,
    /// The results of each round.
    pub rounds: Vec<Sample>,
}

/// The results of one workload on one system in one round.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) sample: Sample,
    pub(super) threads: ThreadTimes,
}

impl From<Sample> for Round {
    fn from(sample: Sample) -> Round {
        Round { sample, threads: ThreadTimes::new() }
    }
}

impl Row {
    /// Builds the result rows for one workload. `results[i]` holds the per-round results of the
    /// system `names[i]`.
    pub(super) fn all(work: Work, names: &[String], results: &[Vec<Round>]) -> Vec<Row> {
        let samples = results.iter().map(|rounds| rounds.iter().map(|it| it.sample).collect());
        let samples: Vec<Vec<Sample>> = samples.collect();
        let rows = names.iter().zip(&samples).enumerate().map(|(index, (name, rounds))| {
            let of = |metric| ratio(&samples[0], rounds, metric).filter(|_| index > 0);
            Row {
                work,
                name: name.clone(),
                median: Sample::median(rounds),
                ops_ratio: of(|round| round.ops_per_s),
                p50_ratio: of(|round| round.p50_us),
                p99_ratio: of(|round| round.p99_us),
                server_cpu_ratio: of(|round| round.server_cpu_us),
                server_cpu_us_by_thread: thread_medians(&results[index]),
                rounds: rounds.clone(),
            }
        });
        rows.filter(|row| !row.rounds.is_empty()).collect()
    }
}

/// The median time of each thread name. A thread that a round lacks has used no time in it.
fn thread_medians(rounds: &[Round]) -> ThreadTimes {
    let names = rounds.iter().flat_map(|round| round.threads.keys());
    let medians = names.filter_map(|name| {
        let times = rounds.iter().map(|round| round.threads.get(name).copied().unwrap_or(0.0));
        Some((name.clone(), median(times)?))
    });
    medians.collect()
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

    /// The servers' CPU time per operation: each row's total, and then its busiest threads.
    fn server_cpu_table(&self) -> Table {
        let headers = ["server CPU per op", "share", "ratio"];
        let mut table = Table::new(&["work", "target", "threads"], &headers);
        for row in &self.rows {
            let Some(total_us) = row.median.server_cpu_us.filter(|us| *us > 0.0) else { continue };
            let mut push = |threads: &str, us: f64, ratio| {
                let (work, share) =
                    (row.work.to_string(), format!("{:.0}%", us / total_us * 100.0));
                let (name, ratio) = (row.name.clone(), cell(ratio, short));
                table.push([work, name, threads.to_owned(), time(us), share, ratio]);
            };
            push("all", total_us, row.server_cpu_ratio);
            let mut threads: Vec<_> = row.server_cpu_us_by_thread.iter().collect();
            threads.retain(|(_, us)| **us >= total_us * THREAD_SHARE_MIN);
            threads.sort_by(|a, b| b.1.total_cmp(a.1));
            for (name, us) in threads {
                push(name, *us, None);
            }
        }
        table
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
        writeln!(f, "{table}\n{}", self.server_cpu_table())?;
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
        let samples = [vec![timed.into()], vec![Sample::of_rate(400.0).into()], vec![]];
        let rows = Row::all("put:1x1".parse().unwrap(), &names, &samples);
        assert!(rows.iter().map(|row| row.ops_ratio).eq([None, Some(0.75)]));
        let comparison =
            Comparison { nodes: 3, names, rows, disk_writes_per_s: vec![9e3], notes: vec![] };
        let text = comparison.to_string().replace(' ', "");
        assert!(text.contains("|put:1x1|yardstick|400|–|–|0|0.750|–|–|400to400|"), "{text}");
        assert_eq!(comparison.chart().panels[0].lines, [[(300.0, 10.0)]]);
    }

    #[test]
    fn server_cpu_time_has_a_ratio_and_a_line_for_each_busy_thread() {
        let names = ["holdfast", "baseline"].map(String::from).to_vec();
        let round = |total_us, worker_us| Round {
            sample: Sample { server_cpu_us: Some(total_us), ..Sample::of_rate(1.0) },
            threads: [("worker".to_owned(), worker_us), ("idle".to_owned(), 0.001)].into(),
        };
        let results = [vec![round(8.0, 1.0), round(8.0, 3.0)], vec![round(10.0, 5.0); 2]];
        let rows = Row::all("put:1x1".parse().unwrap(), &names, &results);
        let comparison =
            Comparison { nodes: 3, names, rows, disk_writes_per_s: vec![], notes: vec![] };
        let text = comparison.server_cpu_table().to_string().replace(' ', "");
        assert!(text.contains("|holdfast|worker|2.00µs|25%|–|"), "{text}");
        assert!(text.contains("|baseline|all|10.0µs|100%|0.800|"), "{text}");
        assert!(!text.contains("idle"), "{text}");
    }
}
