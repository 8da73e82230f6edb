//! The results of `clients`.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::load::workload::Workload;
use crate::report::rounds::{Sample, ratio};
use crate::report::stats::{median, min_max, short, spread, time};
use crate::report::table::{Table, cell, write_notes};

/// The results of `clients`, round by round. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct ClientsReport {
    rounds: u16,
    pub(super) speed: Vec<Speed>,
    pub(super) overload: Vec<OverloadRound>,
    pub(super) locks: Vec<LockRound>,
    pub(super) notes: Vec<String>,
}

/// A way to keep the same number of calls in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Case {
    /// One raw connection.
    Raw,
    /// Several raw connections.
    RawSpread,
    /// Tasks that share one `Client`.
    Tasks,
    /// Batches of one `Client`.
    Batches,
    /// Tasks that share one connection of redis-rs.
    RedisRs,
}

/// The results of one workload in one case.
#[derive(Debug, Serialize)]
pub(super) struct Speed {
    pub(super) work: Workload,
    pub(super) case: Case,
    pub(super) rounds: Vec<Sample>,
}

/// One run at more than the link's capacity.
#[derive(Debug, Serialize)]
pub(super) struct OverloadRound {
    /// The gets per second of a raw connection on the same link.
    pub(super) capacity_per_s: f64,
    pub(super) ops_per_s: f64,
    pub(super) p50_us: f64,
    pub(super) errors_by_code: BTreeMap<String, u64>,
}

/// One run with locks on a saturated link.
#[derive(Debug, Serialize)]
pub(super) struct LockRound {
    pub(super) held: u64,
    pub(super) lost: u64,
    /// Number of failed attempts to acquire and release a free lock.
    pub(super) free_locks_failed: u64,
    pub(super) free_lock_us_max: f64,
    /// Successful gets and puts per second.
    pub(super) ops_per_s: f64,
    /// The share of the time in which the link was sending.
    pub(super) utilization: f64,
}

impl ClientsReport {
    pub(super) fn new(rounds: u16) -> ClientsReport {
        let (speed, overload, locks, notes) = Default::default();
        ClientsReport { rounds, speed, overload, locks, notes }
    }

    /// Divides the throughput of `row` by that of the fastest of the `baselines` with the same
    /// operation. Returns `None` for a row that is not of holdfast's library.
    fn ratio(&self, row: &Speed, baselines: &[Case]) -> Option<f64> {
        if !matches!(row.case, Case::Tasks | Case::Batches) {
            return None;
        }
        let rate = |row: &Speed| Sample::median(&row.rounds).ops_per_s.unwrap_or(0.0);
        let rows = self.speed.iter();
        let rows = rows.filter(|it| it.work.op == row.work.op && baselines.contains(&it.case));
        let fastest = rows.max_by(|one, other| rate(one).total_cmp(&rate(other)))?;
        ratio(&row.rounds, &fastest.rounds, |round| round.ops_per_s)
    }

    fn speed_table(&self) -> Table {
        let headers = [Sample::HEADERS, ["CPU per call", "÷ raw", "÷ redis-rs", "ops/s per round"]];
        let mut table = Table::new(&["work", "client"], headers.as_flattened());
        for row in &self.speed {
            let median = Sample::median(&row.rounds);
            let names = [row.work.to_string(), row.case.to_string()];
            table.push(names.into_iter().chain(median.cells()).chain([
                cell(median.client_cpu_us, time),
                cell(self.ratio(row, &[Case::Raw, Case::RawSpread]), short),
                cell(self.ratio(row, &[Case::RedisRs]), short),
                spread(row.rounds.iter().filter_map(|round| round.ops_per_s)),
            ]));
        }
        table
    }

    fn overload_table(&self) -> Table {
        let of = |metric: fn(&OverloadRound) -> f64| median(self.overload.iter().map(metric));
        let mut table = Table::new(&["part"], &["capacity, ops/s", "ops/s", "÷ capacity", "p50"]);
        table.push([
            "overload".to_owned(),
            cell(of(|round| round.capacity_per_s), short),
            cell(of(|round| round.ops_per_s), short),
            cell(of(|round| round.ops_per_s / round.capacity_per_s), short),
            cell(of(|round| round.p50_us).filter(|us| *us > 0.0), time),
        ]);
        table
    }

    fn lock_table(&self) -> Table {
        let of = |metric: fn(&LockRound) -> f64| median(self.locks.iter().map(metric));
        let sum = |count: fn(&LockRound) -> u64| self.locks.iter().map(count).sum::<u64>();
        let headers =
            ["lost", "free locks failed", "slowest free lock", "ops/s", "link utilization"];
        let mut table = Table::new(&["part"], &headers);
        table.push([
            "locks".to_owned(),
            format!("{} of {}", sum(|round| round.lost), sum(|round| round.held)),
            sum(|round| round.free_locks_failed).to_string(),
            time(min_max(self.locks.iter().map(|round| round.free_lock_us_max)).1),
            cell(of(|round| round.ops_per_s), short),
            cell(of(|round| round.utilization), short),
        ]);
        table
    }
}

impl fmt::Display for ClientsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.speed.is_empty() {
            writeln!(f, "{}", self.speed_table())?;
        }
        if !self.overload.is_empty() {
            writeln!(f, "{}", self.overload_table())?;
        }
        if !self.locks.is_empty() {
            writeln!(f, "{}", self.lock_table())?;
        }
        writeln!(f, "- Medians of {} rounds on one node; counts are totals.", self.rounds)?;
        if !self.speed.is_empty() {
            writeln!(f, "- Ratios are computed per round; ÷ raw refers to the faster raw row.")?;
        }
        write_notes(&self.notes, f)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Case::Raw | Case::RawSpread => "raw",
            Case::Tasks => "Client, tasks",
            Case::Batches => "Client, batches",
            Case::RedisRs => "redis-rs, tasks",
        })
    }
}

impl fmt::Display for OverloadRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, capacity) = (short(self.ops_per_s), short(self.capacity_per_s));
        write!(f, "{done} of {capacity} ops/s, errors {:?}", self.errors_by_code)
    }
}

impl fmt::Display for LockRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} lost", self.lost, self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_is_compared_with_the_faster_raw_case_of_the_same_operation() {
        let mut report = ClientsReport::new(1);
        for (work, case, rate) in [
            ("get:1x4", Case::Tasks, 100.0),
            ("get:1x4", Case::Raw, 200.0),
            ("get:2x2", Case::RawSpread, 400.0),
            ("put:1x4", Case::Raw, 800.0),
        ] {
            let rounds = vec![Sample::of_rate(rate)];
            report.speed.push(Speed { work: work.parse().unwrap(), case, rounds });
        }
        let text = report.to_string().replace(' ', "");
        assert!(text.contains("|get:1x4|Client,tasks|100|–|–|0|–|0.250|–|100to100|"), "{text}");
    }
}
