//! The results of `degraded`, as data and as a table.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::journal::{ApiFigures, Elections};
use crate::report::stats::{time, to_f64};
use crate::report::table::{Table, cell, write_notes};

/// The figures of one run. Of several clusters, they are the worst times and election counts, and
/// the sums of the other counts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The system's version and configuration.
    pub setup: String,
    /// The changes of leadership.
    #[serde(flatten)]
    pub elections: Elections,
    /// The figures of each API; empty if the run could not be completed.
    pub apis: Vec<ApiFigures>,
    /// The figures that missed the target.
    pub missed: Vec<String>,
    /// Other findings, such as the exit of a node.
    pub notes: Vec<String>,
}

impl Outcome {
    /// Includes the figures of another cluster of the same system.
    pub(super) fn merge(&mut self, other: &Outcome) {
        let (own, Elections { terms, leader_changes, stable_ms }) =
            (self.elections, other.elections);
        self.elections = Elections {
            terms: own.terms.max(terms),
            leader_changes: own.leader_changes.max(leader_changes),
            stable_ms: own.stable_ms.min(stable_ms),
        };
        for (own, other) in self.apis.iter_mut().zip(&other.apis) {
            own.completed += other.completed;
            own.failed += other.failed;
            own.disconnects += other.disconnects;
            own.lost_sessions += other.lost_sessions;
            own.pause_ms = own.pause_ms.max(other.pause_ms);
            own.resume_ms = own.resume_ms.max(other.resume_ms);
            own.lock_pause_ms = own.lock_pause_ms.max(other.lock_pause_ms);
            own.watch_pause_ms = own.watch_pause_ms.max(other.watch_pause_ms);
        }
        self.missed.extend_from_slice(&other.missed);
        self.notes.extend_from_slice(&other.notes);
    }
}

/// One round of one system in one condition.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Run {
    /// The name of the condition.
    pub condition: String,
    /// `holdfast`, `etcd` or `zookeeper`.
    pub system: String,
    /// holdfast's disk backend, in a condition with a disk fault.
    pub backend: Option<String>,
    /// The round, counted from 1.
    pub round: u32,
    /// The number of new clusters that went through the condition.
    pub clusters: u32,
    /// The duration of the run, including the start of its clusters.
    pub seconds: u64,
    /// holdfast's target in this condition. The other systems are compared with it too.
    pub target: String,
    /// Whether the run was completed and met the target.
    pub met: bool,
    /// The reason why the run could not be completed.
    pub error: Option<String>,
    /// The figures.
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Run {
    fn label(&self) -> String {
        self.backend
            .as_ref()
            .map_or_else(|| self.system.clone(), |backend| format!("{} {backend}", self.system))
    }
}

/// Formats the verdict as one line.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}, round {}: ", self.condition, self.label(), self.round)?;
        match &self.error {
            Some(error) => write!(f, "error: {error}")?,
            None if self.met => f.write_str("met")?,
            None => write!(f, "missed: {}", self.outcome.missed.join(", "))?,
        }
        self.outcome.notes.iter().try_for_each(|note| write!(f, "; {note}"))
    }
}

/// The results of all runs.
#[derive(Debug, Serialize)]
pub struct DegradedReport {
    /// The runs. The rounds of one system in one condition are adjacent.
    pub runs: Vec<Run>,
}

impl DegradedReport {
    /// Whether every run was completed, and holdfast met every target.
    pub fn is_success(&self) -> bool {
        self.runs.iter().all(|run| run.met || (run.system != "holdfast" && run.error.is_none()))
    }
}

impl fmt::Display for DegradedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(
            &["condition", "target", "system", "API"],
            &[
                "met",
                "writes",
                "failed",
                "pause",
                "resume",
                "lock pause",
                "watch pause",
                "terms",
                "leader changes",
                "disconnects",
                "lost sessions",
            ],
        );
        for rounds in
            self.runs.chunk_by(|a, b| a.condition == b.condition && a.label() == b.label())
        {
            add_rows(&mut table, rounds);
        }
        writeln!(f, "{table}")?;
        let mut notes = vec![
            "Times, terms and leader changes are the worst of all rounds; the other counts are sums.".to_owned(),
        ];
        let completed = self.runs.iter().filter(|run| run.error.is_none());
        notes.extend(completed.map(|run| run.outcome.setup.clone()).collect::<BTreeSet<_>>());
        let is_notable = |run: &&Run| {
            run.error.is_some()
                || !run.outcome.notes.is_empty()
                || (!run.met && run.system == "holdfast")
        };
        notes.extend(self.runs.iter().filter(is_notable).map(Run::to_string));
        write_notes(&notes, f)
    }
}

/// Adds one row per API for the rounds of one system in one condition.
fn add_rows(table: &mut Table, rounds: &[Run]) {
    let mut outcomes = rounds.iter().filter(|run| run.error.is_none()).map(|run| &run.outcome);
    let Some(mut total) = outcomes.next().cloned() else { return };
    outcomes.for_each(|outcome| total.merge(outcome));
    let (first, Elections { terms, leader_changes, .. }) = (&rounds[0], total.elections);
    let met = format!("{}/{}", rounds.iter().filter(|run| run.met).count(), rounds.len());
    let duration = |ms: Option<u64>| cell(ms.map(|ms| to_f64(ms) * 1e3), time);
    for api in total.apis {
        let labels =
            [first.condition.clone(), first.target.clone(), first.label(), api.api, met.clone()];
        let writes = [api.completed, api.failed].map(|count| count.to_string());
        let times = [Some(api.pause_ms), api.resume_ms, api.lock_pause_ms, api.watch_pause_ms]
            .map(duration);
        let counts = [terms, leader_changes, api.disconnects, api.lost_sessions]
            .map(|count| count.to_string());
        table.push(labels.into_iter().chain(writes).chain(times).chain(counts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_miss_of_holdfast_or_an_incomplete_run_is_a_failure() {
        let is_success = |system: &str, error: Option<&str>| {
            let run =
                Run { system: system.to_owned(), error: error.map(String::from), ..Run::default() };
            DegradedReport { runs: vec![run] }.is_success()
        };
        assert!(is_success("etcd", None));
        assert!(!is_success("etcd", Some("did not start")));
        assert!(!is_success("holdfast", None));
    }
}
