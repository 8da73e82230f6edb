//! The command-line options of `holdfast-bench strain`, which measures the effect of misbehaving
//! clients.

use clap::Args;

use super::run::RunOptions;
use crate::error::{Error, usage};
use crate::load::scenarios::bad_clients::StrainPlan;

pub(super) const HELP: &str = "\
Examples:
  holdfast-bench strain --connections 8 --rate 5000 --seconds 20
      with clients that are silent, send one byte per second, leave a request unfinished or never read
  holdfast-bench strain --idle 10000 --silent 0 --slow 0 --unfinished 0 --deaf 0
      with 10,000 idle clients only

The connection limit (--connections-max) and both sides' file limits (ulimit -n) must be high enough. \
Run this only against your own clusters.";

/// Options of `strain`, which include the options of `run` for the measured load.
#[derive(Debug, Clone, Args)]
pub struct StrainOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Clients that send the handshake and nothing else
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub idle: u32,

    /// Clients that connect and send nothing
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub silent: u32,

    /// Clients that send one byte per second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub slow: u32,

    /// Clients that never finish sending a 1 MiB put
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub unfinished: u32,

    /// Clients that repeatedly scan all keys and never read the responses
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub deaf: u32,

    /// Number of rounds, each with one run without misbehaving clients and one with them
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
}

impl StrainOptions {
    /// Validates the options and converts them to the parameters of the `strain` command.
    pub fn plan(self) -> Result<StrainPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.history.is_some() || self.load.uses_tls() {
            return Err(usage("`strain` does not support --history or certificates"));
        }
        let StrainOptions { load, idle, silent, slow, unfinished, deaf, rounds } = self;
        Ok(StrainPlan { load: load.plan()?, idle, silent, slow, unfinished, deaf, rounds })
    }
}
