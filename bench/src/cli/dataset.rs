//! The options of `fill` and `verify`.

use clap::Args;

use super::ClusterOptions;
use crate::args::{check_value_bytes, seconds_to_ns};
use crate::error::Error;
use crate::load::scenarios::dataset::{Action, DatasetPlan};

pub(super) const HELP: &str = "\
Examples:
  holdfast-bench fill --keys 20000000 --value-bytes 1024
  holdfast-bench verify --keys 20000000 --value-bytes 1024
      write 20 GB, then verify every byte; both commands print the rate for each tenth of the keys";

/// Options of `fill` and `verify`.
#[derive(Debug, Clone, Args)]
pub struct DatasetOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Number of keys in the data set
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10..=1_000_000_000_000))]
    pub keys: u64,

    /// Value size in bytes
    #[arg(long, value_name = "V", default_value_t = 1024)]
    pub value_bytes: usize,

    /// TCP connections
    #[arg(long, value_name = "C", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Requests in flight per connection [default: 256 to fill, 4 to verify]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub inflight: Option<u32>,

    /// Request timeout in seconds; a timeout also closes the connection
    #[arg(long, value_name = "S", default_value_t = 30.0)]
    pub timeout: f64,

    /// Seed from which all values are derived
    #[arg(long, default_value_t = 1)]
    pub seed: u64,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

impl DatasetOptions {
    /// Validates the options and converts them to the parameters for writing or verifying the data
    /// set.
    pub fn plan(self, action: Action) -> Result<DatasetPlan, Error> {
        let inflight = self.inflight.unwrap_or(if action == Action::Fill { 256 } else { 4 });
        Ok(DatasetPlan {
            action,
            endpoints: self.cluster.endpoints()?,
            keys: self.keys,
            value_bytes: check_value_bytes(self.value_bytes)?,
            connections: self.connections,
            inflight,
            timeout_ns: seconds_to_ns("--timeout", self.timeout, true)?,
            seed: self.seed,
            json: self.json,
        })
    }
}
