//! The command-line options of `holdfast-bench steady`, which writes continuously during cluster
//! maintenance.

use clap::Args;

use super::{ClusterOptions, TlsOptions};
use crate::error::Error;
use crate::load::scenarios::steady::SteadyPlan;

/// Options of `steady`.
#[derive(Debug, Clone, Args)]
pub struct SteadyOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    #[command(flatten)]
    tls: TlsOptions,

    /// Concurrent tasks, each with one put in flight
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tasks: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

impl SteadyOptions {
    /// Validates the options and converts them to the parameters of the `steady` command.
    pub fn plan(self) -> Result<SteadyPlan, Error> {
        let SteadyOptions { cluster, tls, tasks, .. } = self;
        Ok(SteadyPlan { endpoints: cluster.endpoints()?, tls: tls.tls(), tasks })
    }
}
