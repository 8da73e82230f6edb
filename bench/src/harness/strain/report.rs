//! The results of `strain --cases`, and their comparison with the targets.

use std::fmt;

use serde::Serialize;

use super::cases::{Case, Goal};
use super::quiet::{Journal, Phase};
use super::scene::Tally;
use super::wire::Api;
use crate::report::stats::{median, short, to_f64};
use crate::report::table::Table;

const P99_MS_MAX: f64 = 250.0;
/// The limit beside a transaction that loads 128 MB from disk.
const ONE_STEP_P99_MS_MAX: f64 = 1_000.0;
/// The limit on resident memory, divided by `--memory-max`.
const RESIDENT_RATIO_MAX: f64 = 1.15;
const BULK_MEDIAN_MS_MAX: f64 = 25.0;
const BULK_THROUGHPUT_RATIO_MIN: f64 = 0.9;
const ADDED_PAUSE_MS_MAX: f64 = 100.0;

/// The observations of one round.
pub(super) struct Round {
    /// Why the round could not be completed.
    pub(super) error: Option<String>,
    /// The highest peak of any node.
    pub(super) resident_mib: u64,
    pub(super) tally: Tally,
    pub(super) journal: Journal,
}

/// The results of `strain --cases`. Serialized as the JSON output.
#[derive(Debug, Serialize)]
pub struct CasesReport {
    pub(super) rows: Vec<Row>,
}

/// The results of one case through one API. Latencies and ratios are medians of the rounds, and
/// latencies are those of the slowest quiet client. Counts are totals.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    case: &'static str,
    api: String,
    quiet_p50_ms: Option<f64>,
    quiet_p99_ms: Option<f64>,
    quiet_failures: usize,
    sessions_lost: usize,
    /// The longest quiet put, minus the longest in the control phase.
    added_pause_ms: Option<f64>,
    throughput_ratio: Option<f64>,
    resident_mib: u64,
    served: u64,
    refused: u64,
    first_refusal: Option<String>,
    /// The targets that were missed.
    misses: Vec<String>,
}

impl Round {
    /// The highest latency quantile of any quiet client in `phase`, in milliseconds.
    fn quantile_ms(&self, phase: Phase, percent: usize) -> Option<f64> {
        let of = |client| {
            let puts = self.journal.puts.iter().filter(|put| (put.0, put.1) == (client, phase));
            let mut latencies: Vec<_> = puts.map(|put| put.2).collect();
            latencies.sort_unstable();
            latencies.get((latencies.len() * percent).div_ceil(100).checked_sub(1)?).copied()
        };
        let highest = [Api::Native, Api::Etcd, Api::Zookeeper].into_iter().filter_map(of).max()?;
        Some(highest.as_secs_f64() * 1e3)
    }

    fn added_pause_ms(&self) -> Option<f64> {
        Some(self.quantile_ms(Phase::Strain, 100)? - self.quantile_ms(Phase::Control, 100)?)
    }
}

impl Row {
    pub(super) fn new(case: &Case, api: Api, rounds: &[Round]) -> Row {
        let middle = |figure: fn(&Round) -> Option<f64>| median(rounds.iter().filter_map(figure));
        let mut row = Row {
            case: case.name,
            api: api.to_string(),
            quiet_p50_ms: middle(|it| it.quantile_ms(Phase::Strain, 50)),
            quiet_p99_ms: middle(|it| it.quantile_ms(Phase::Strain, 99)),
            quiet_failures: rounds.iter().map(|it| it.journal.failures.len()).sum(),
            sessions_lost: rounds.iter().map(|it| it.journal.sessions_lost).sum(),
            added_pause_ms: middle(Round::added_pause_ms),
            throughput_ratio: middle(|it| it.tally.throughput_ratio),
            resident_mib: rounds.iter().map(|it| it.resident_mib).max().unwrap_or(0),
            served: rounds.iter().map(|it| it.tally.served).sum(),
            refused: rounds.iter().map(|it| it.tally.refused).sum(),
            first_refusal: rounds.iter().find_map(|it| it.tally.first_refusal.clone()),
            misses: Vec::new(),
        };
        row.misses.extend(rounds.iter().find_map(|it| it.error.clone()));
        let failure = rounds.iter().find_map(|it| it.journal.failures.first());
        row.misses.extend(failure.map(|it| format!("a quiet request failed ({it})")));
        row.check_figures(case);
        row
    }

    fn check_figures(&mut self, case: &Case) {
        let mut at_most = |name: &str, figure: Option<f64>, limit: f64| match figure {
            Some(figure) if figure <= limit => {}
            Some(figure) => {
                self.misses.push(format!("{name} is {}, above {}", short(figure), short(limit)));
            }
            None => self.misses.push(format!("{name} was not measured")),
        };
        let p99_ms_max =
            if matches!(case.goal, Goal::OneStep) { ONE_STEP_P99_MS_MAX } else { P99_MS_MAX };
        at_most("the p99 latency in ms", self.quiet_p99_ms, p99_ms_max);
        if let Some(limit) = case.setup.memory_mib_max() {
            let resident = Some(to_f64(self.resident_mib));
            at_most("the resident memory in MiB", resident, to_f64(limit) * RESIDENT_RATIO_MAX);
        }
        match case.goal {
            Goal::Isolation | Goal::OneStep => {}
            Goal::Served => at_most("the number of refusals", Some(to_f64(self.refused)), 0.0),
            Goal::Pause => {
                at_most("the added pause in ms", self.added_pause_ms, ADDED_PAUSE_MS_MAX);
            }
            Goal::Bulk => {
                at_most("the median latency in ms", self.quiet_p50_ms, BULK_MEDIAN_MS_MAX);
                let loss = self.throughput_ratio.map(|ratio| 1.0 - ratio);
                at_most("the lost share of throughput", loss, 1.0 - BULK_THROUGHPUT_RATIO_MIN);
            }
        }
    }

    pub(super) fn verdict(&self) -> String {
        if self.misses.is_empty() { "ok".to_owned() } else { self.misses.join("; ") }
    }
}

impl CasesReport {
    /// Whether every case has met its targets.
    pub fn is_success(&self) -> bool {
        self.rows.iter().all(|row| row.misses.is_empty())
    }
}

impl fmt::Display for CasesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = [
            "quiet p50 (ms)",
            "p99 (ms)",
            "failures",
            "added pause (ms)",
            "throughput kept",
            "resident (MiB)",
            "served",
            "refused",
        ];
        let mut table = Table::new(&["case", "API"], &figures);
        let cell = |figure: Option<f64>| figure.map_or_else(String::new, |it| format!("{it:.2}"));
        for row in &self.rows {
            table.push([
                row.case.to_owned(),
                row.api.clone(),
                cell(row.quiet_p50_ms),
                cell(row.quiet_p99_ms),
                row.quiet_failures.to_string(),
                cell(row.added_pause_ms),
                cell(row.throughput_ratio),
                row.resident_mib.to_string(),
                row.served.to_string(),
                row.refused.to_string(),
            ]);
        }
        writeln!(f, "{table}")?;
        for row in self.rows.iter().filter(|row| !row.misses.is_empty()) {
            writeln!(f, "Missed: {} through {}: {}", row.case, row.api, row.verdict())?;
        }
        Ok(())
    }
}

/// Describes the cases.
pub(super) fn list(cases: &[Case]) -> Table {
    let mut table = Table::new(&["case", "misbehavior", "APIs", "nodes"], &[]);
    for case in cases {
        let apis: Vec<String> = case.apis.iter().map(Api::to_string).collect();
        let (name, about) = (case.name.to_owned(), case.about.to_owned());
        table.push([name, about, apis.join(", "), case.setup.to_string()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::cases::CASES;
    use super::*;

    fn verdict(case: &str, resident_mib: u64, puts: &[(Api, Phase, u64)]) -> String {
        let puts = puts.iter().map(|&(api, phase, ms)| (api, phase, Duration::from_millis(ms)));
        let journal = Journal { puts: puts.collect(), ..Journal::default() };
        let round = Round { error: None, resident_mib, tally: Tally::default(), journal };
        let case = CASES.iter().find(|it| it.name == case).unwrap();
        Row::new(case, Api::Native, &[round]).verdict()
    }

    #[test]
    fn slowest_quiet_client_decides() {
        let mut puts = vec![(Api::Native, Phase::Strain, 1); 1000];
        puts.push((Api::Etcd, Phase::Preparation, 900));
        assert_eq!(verdict("list-storm", 294, &puts), "ok");
        puts.push((Api::Etcd, Phase::Strain, 251));
        assert_eq!(verdict("list-storm", 294, &puts), "the p99 latency in ms is 251, above 250");
    }

    #[test]
    fn missing_figures_and_excess_memory_are_misses() {
        let puts = [(Api::Native, Phase::Strain, 1)];
        assert_eq!(verdict("refill", 0, &puts), "the added pause in ms was not measured");
        assert!(verdict("list-storm", 295, &puts).starts_with("the resident memory in MiB is 295"));
    }
}
