//! The results of `cost`, as tables.

use std::fmt;

use serde::Serialize;

use super::LOAD;
use crate::load::workload::Workload;
use crate::report::stats::{short, time};
use crate::report::table::{Table, cell, write_notes};

/// A thread needs at least this share of its process's CPU time to get a table row.
const SHARE_MIN: f64 = 0.01;

const LIMITS: &str = "- Results are per operation; `all` includes threads with less than 1% of the CPU time, which have no row.
- The bound is one second divided by the CPU time of the busiest thread on any node; it applies to this batch size, if disk and network keep up.
- Bytes to the device include the log files that are preallocated as the log grows.
- Kernel threads and threads that exit during a run are not measured; on loopback, the sender also pays for delivery.";

/// The results of `cost`. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct Costs {
    /// The measured costs, with one element for each combination of workload and cluster size.
    pub cases: Vec<Case>,
    /// Notes on the method and the server configuration, and the reasons for missing measurements.
    pub notes: Vec<String>,
}

/// The costs of one workload on one cluster.
#[derive(Debug, Serialize)]
pub struct Case {
    /// The workload whose costs were measured.
    pub work: Workload,
    /// The number of nodes in the cluster.
    pub nodes: usize,
    /// Operations per second, measured in the run without `perf` tracing.
    pub ops_per_s: f64,
    /// The server thread that used the most CPU time.
    pub busiest: Option<String>,
    /// The throughput limit in operations per second. At this rate, the busiest server thread would
    /// saturate one core.
    pub bound_ops_per_s: Option<f64>,
    /// The costs of all threads, grouped by process.
    pub threads: Vec<ThreadCost>,
}

/// One thread's cost per operation. A field is `None` if it could not be measured.
#[derive(Debug, Default, Serialize)]
pub struct ThreadCost {
    /// The role of the thread's process: load generator, leader or follower.
    pub process: String,
    /// The name of the thread.
    pub thread: String,
    /// User and system CPU time per operation, in microseconds.
    pub processor_us: Option<f64>,
    /// System calls per operation.
    pub system_calls: Option<f64>,
    /// Heap allocations and reallocations per operation. Only the leader's are counted.
    pub allocations: Option<f64>,
    /// Voluntary and involuntary context switches per operation.
    pub switches: Option<f64>,
    /// Bytes written to the block device per operation.
    pub device_bytes: Option<f64>,
    /// Bytes written to sockets per operation.
    pub sent_bytes: Option<f64>,
    /// Bytes read from sockets per operation.
    pub received_bytes: Option<f64>,
}

impl Costs {
    /// Adds a note unless the report already contains it.
    pub(super) fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bounds =
            Table::new(&["work", "nodes", "busiest thread"], &["ops/s", "bound, ops/s"]);
        for case in &self.cases {
            let Case { work, nodes, .. } = case;
            writeln!(f, "{work} on a cluster of {nodes}:\n\n{}", case.table())?;
            let (busiest, bound) =
                (case.busiest.clone().unwrap_or_default(), cell(case.bound_ops_per_s, short));
            bounds.push([
                work.to_string(),
                nodes.to_string(),
                busiest,
                short(case.ops_per_s),
                bound,
            ]);
        }
        writeln!(f, "{bounds}\n{LIMITS}")?;
        write_notes(&self.notes, f)
    }
}

impl Case {
    pub(super) fn new(
        work: Workload,
        nodes: usize,
        ops_per_s: f64,
        mut threads: Vec<ThreadCost>,
    ) -> Case {
        threads.sort_by(|a, b| b.weight().total_cmp(&a.weight()));
        let busiest = threads.iter().find(|cost| cost.process != LOAD && cost.weight() > 0.0);
        let bound_ops_per_s = busiest.map(|cost| 1e6 / cost.weight());
        let busiest = busiest.map(|cost| format!("{}: {}", cost.process, cost.thread));
        // Sorting process names in reverse alphabetical order follows the path of a request: load,
        // leader, followers.
        threads.sort_by(|a, b| b.process.cmp(&a.process));
        Case { work, nodes, ops_per_s, busiest, bound_ops_per_s, threads }
    }

    fn table(&self) -> Table {
        let figures = [
            "processor",
            "system calls",
            "allocations",
            "switches",
            "B to device",
            "B sent",
            "B received",
        ];
        let mut table = Table::new(&["process", "thread"], &figures);
        for process in self.threads.chunk_by(|a, b| a.process == b.process) {
            let weight_min = SHARE_MIN * process.iter().map(ThreadCost::weight).sum::<f64>();
            for cost in process.iter().filter(|cost| cost.weight() >= weight_min) {
                table.push(row(&cost.thread, std::slice::from_ref(cost)));
            }
            if process.len() > 1 {
                table.push(row("all", process));
            }
        }
        table
    }
}

impl ThreadCost {
    fn weight(&self) -> f64 {
        self.processor_us.unwrap_or(0.0)
    }
}

/// Formats a table row with the summed costs of `threads`, which belong to one process.
fn row(name: &str, threads: &[ThreadCost]) -> [String; 9] {
    let sum = |figure: fn(&ThreadCost) -> Option<f64>| threads.iter().map(figure).sum();
    [
        threads[0].process.clone(),
        name.to_owned(),
        cell(sum(|cost| cost.processor_us), time),
        cell(sum(|cost| cost.system_calls), short),
        cell(sum(|cost| cost.allocations), short),
        cell(sum(|cost| cost.switches), short),
        cell(sum(|cost| cost.device_bytes), short),
        cell(sum(|cost| cost.sent_bytes), short),
        cell(sum(|cost| cost.received_bytes), short),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_bound_ignores_load_generator_threads() {
        let threads = [("leader", "a", 1.0), (LOAD, "b", 9.0), ("leader", "c", 2.0)];
        let threads = threads.map(|(process, thread, us)| ThreadCost {
            process: process.to_owned(),
            thread: thread.to_owned(),
            processor_us: Some(us),
            ..ThreadCost::default()
        });
        let case = Case::new("put:1x1".parse().unwrap(), 1, 1.0, threads.into());
        assert_eq!((case.busiest.as_deref(), case.bound_ops_per_s), (Some("leader: c"), Some(5e5)));
        assert!(case.table().to_string().replace(' ', "").contains("|leader|all|3.00µs|–|"));
    }
}
