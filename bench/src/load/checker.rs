//! The `check` command: checks a recorded history for linearizability and mutual exclusion.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use checker::history::{self, Op, Record};
use checker::{Verdict, linearizable, lock};

use crate::error::Error;

/// The parameters of `check`.
#[derive(Debug, Clone)]
pub struct CheckPlan {
    /// The path of the history file.
    pub file: PathBuf,
    /// The minimum number of successful operations that the history must contain.
    pub ops_min: usize,
    /// Whether every key must be read after its last write.
    pub final_reads: bool,
}

/// The result of checking a history.
#[derive(Debug)]
pub struct CheckResult {
    /// Number of operations in the history.
    pub operations: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
    /// The checker's verdict: the history is legal, is illegal, or could not be decided.
    pub verdict: Verdict,
}

/// Reads the history in `plan.file`, and checks its key operations and its lock operations.
pub fn check_history(plan: &CheckPlan) -> Result<CheckResult, Error> {
    let path = plan.file.clone();
    let file = File::open(&path).map_err(|source| Error::History { path: path.clone(), source })?;
    let history = history::read(BufReader::new(file));
    let history = history.map_err(|source| Error::BadHistory { path, source })?;
    let unknown = history.iter().filter(|record| record.outcome == history::Outcome::Unknown);
    Ok(CheckResult {
        operations: history.len(),
        unknown: unknown.count(),
        verdict: verdict(&history, plan),
    })
}

fn verdict(history: &[Record], plan: &CheckPlan) -> Verdict {
    let is_lock = |record: &Record| matches!(record.op, Op::Lock(_) | Op::Unlock { .. });
    if history.iter().any(is_lock) {
        let locks = lock::check(history, plan.ops_min);
        if !locks.is_ok() || history.iter().all(is_lock) {
            return locks;
        }
    }
    let options = linearizable::Options {
        ops_min: plan.ops_min,
        final_reads: plan.final_reads,
        ..linearizable::Options::default()
    };
    linearizable::check(history, &options)
}
