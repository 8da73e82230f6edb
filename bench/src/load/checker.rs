//! The `check` command: checks a recorded history for linearizability and mutual exclusion.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use checker::history::{self, Op, Record};
use checker::{Verdict, linearizable, lock};
use clap::Args;

use crate::error::Error;

/// Options of `check`.
#[derive(Debug, Clone, Args)]
pub struct CheckOptions {
    /// The history file
    pub file: PathBuf,

    /// Minimum number of successful operations that the history must contain
    #[arg(long, value_name = "N", default_value_t = 1)]
    ops_min: usize,

    /// Accept keys that are not read after their last write
    #[arg(long)]
    no_final_reads: bool,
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

/// Reads the history in `options.file`, and checks its key operations and its lock operations.
pub fn check_history(options: &CheckOptions) -> Result<CheckResult, Error> {
    let path = options.file.clone();
    let file = File::open(&path).map_err(Error::file(&path))?;
    let history = history::read(BufReader::new(file));
    let history = history.map_err(|source| Error::BadHistory { path, source })?;
    let unknown = history.iter().filter(|record| record.outcome == history::Outcome::Unknown);
    Ok(CheckResult {
        operations: history.len(),
        unknown: unknown.count(),
        verdict: verdict(&history, options),
    })
}

fn verdict(history: &[Record], options: &CheckOptions) -> Verdict {
    let is_lock = |record: &Record| matches!(record.op, Op::Lock(_) | Op::Unlock { .. });
    if history.iter().any(is_lock) {
        let locks = lock::check(history, options.ops_min);
        if !locks.is_ok() || history.iter().all(is_lock) {
            return locks;
        }
    }
    let rules = linearizable::Options {
        ops_min: options.ops_min,
        final_reads: !options.no_final_reads,
        ..linearizable::Options::default()
    };
    linearizable::check(history, &rules)
}
