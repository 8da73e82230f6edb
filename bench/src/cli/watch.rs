//! The options of `watch`.

use std::time::Duration;

use clap::Args;

use super::run::RunOptions;
use crate::args::seconds_to_ns;
use crate::error::{Error, usage};
use crate::load::plan::OpKind;
use crate::load::scenarios::watchers::WatchPlan;

pub(super) const HELP: &str = "\
Examples:
  holdfast-bench watch --connections 8 --inflight 64 --seconds 4
      compare runs without and with 10,000 watchers, 100 of which receive 200 events/s
  holdfast-bench watch --connections 1 --idle 0 --deaf 10 --transfer 3
      add clients that never read, and transfer leadership every 3 s";

/// Options of `watch`, which include the options of `run` for the put load.
#[derive(Debug, Clone, Args)]
pub struct WatchOptions {
    #[command(flatten)]
    load: RunOptions,

    /// Watchers that each watch a separate range that never changes
    #[arg(long, value_name = "N", default_value_t = 9_900)]
    pub idle: u32,

    /// Active watchers, which all watch the same changing keys
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub followers: u32,

    /// Clients that watch all keys and never read
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub deaf: u32,

    /// Number of clients over which the watchers are spread
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,

    /// Writes per second to the watched keys
    #[arg(long, value_name = "R", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub changes: u32,

    /// Number of rounds, each with one run without watchers and one with them
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,

    /// Transfer leadership every S seconds
    #[arg(long, value_name = "S")]
    pub transfer: Option<f64>,
}

impl WatchOptions {
    /// Validates the options and converts them to the parameters of the watch benchmark.
    pub fn plan(self) -> Result<WatchPlan, Error> {
        self.load.require_holdfast()?;
        if self.load.workload.unwrap_or(self.load.op) != OpKind::Put
            || self.load.history.is_some()
            || self.load.uses_tls()
        {
            let message = "`watch` supports only puts, without --history or certificates";
            return Err(usage(message));
        }
        let every =
            self.transfer.map(|every| seconds_to_ns("--transfer", every, true)).transpose()?;
        let WatchOptions { load, idle, followers, deaf, clients, changes, rounds, .. } = self;
        let (load, transfer) = (load.plan()?, every.map(Duration::from_nanos));
        Ok(WatchPlan { load, idle, followers, deaf, clients, changes, rounds, transfer })
    }
}
