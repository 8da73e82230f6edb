//! The options of `sessions`.

use clap::Args;

use super::ClusterOptions;
use crate::error::Error;
use crate::load::scenarios::sessions::SessionsPlan;

pub(super) const HELP: &str = "\
Examples:
  holdfast-bench sessions --sessions 1000000 --leader-pid PID
      measure the cost of a million sessions; `holdfast dev` shows each node's PID
  holdfast-bench sessions --sessions 1000 --ending 100000
      measure put latency while 100,000 sessions expire together";

/// Options of `sessions`.
#[derive(Debug, Clone, Args)]
pub struct SessionsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Long-lived sessions, each with a keep-alive every 30 seconds
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    sessions: u32,

    /// Additional sessions that expire together
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    ending: u32,

    /// PID of the leader on this machine, to measure the CPU time of keep-alives
    #[arg(long, value_name = "PID")]
    leader_pid: Option<u32>,

    /// Seconds to measure the leader's CPU time, once with keep-alives and once without
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    json: bool,
}

impl SessionsOptions {
    /// Validates the options and converts them to the parameters of the session benchmark.
    pub fn plan(self) -> Result<SessionsPlan, Error> {
        let endpoints = self.cluster.endpoints()?;
        let SessionsOptions { sessions, ending, leader_pid, seconds, json, .. } = self;
        Ok(SessionsPlan { endpoints, sessions, ending, leader_pid, seconds, json })
    }
}
