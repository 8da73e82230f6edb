//! The command-line options of `holdfast-bench check`, which checks a recorded history.

use std::path::PathBuf;

use clap::Args;

use crate::load::checker::CheckPlan;

/// Options of `check`.
#[derive(Debug, Clone, Args)]
pub struct CheckOptions {
    /// The history file
    pub file: PathBuf,

    /// Minimum number of successful operations that the history must contain
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub ops_min: usize,

    /// Accept keys that are not read after their last write
    #[arg(long)]
    pub no_final_reads: bool,
}

impl CheckOptions {
    /// Converts the command-line options to the parameters of the history check.
    pub fn plan(&self) -> CheckPlan {
        CheckPlan {
            file: self.file.clone(),
            ops_min: self.ops_min,
            final_reads: !self.no_final_reads,
        }
    }
}
