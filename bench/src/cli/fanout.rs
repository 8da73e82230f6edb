//! The options of `fanout`.

use clap::Args;

use super::ClusterOptions;
use crate::error::{Error, usage};
use crate::load::scenarios::fanout::{
    CHANGES_DEFAULT, CLIENTS_DEFAULT, FanoutPlan, INFLIGHT_DEFAULT, WATCHERS_MAX,
};
use crate::targets::Target;

pub(super) const HELP: &str = "\
Examples:
  holdfast-bench fanout
      deliver 5,000 changes to each of 1,000 watchers on 100 connections
  holdfast-bench fanout --clients 1000 --inflight 1 --changes 1000
      use one connection per watcher, and write one key at a time
  holdfast-bench fanout --target etcd --endpoints 127.0.0.1:2379
      use etcd's API, on etcd or on holdfast's etcd port";

/// Options of `fanout`.
#[derive(Debug, Clone, Args)]
pub struct FanoutOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// API to use: holdfast or etcd
    #[arg(long, value_name = "NAME", default_value_t = Target::Holdfast, hide_possible_values = true)]
    target: Target,

    /// Watchers, which all watch the same prefix
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=i64::from(WATCHERS_MAX)))]
    watchers: u32,

    /// Number of clients over which the watchers are spread
    #[arg(long, value_name = "N", default_value_t = CLIENTS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,

    /// Puts to the prefix
    #[arg(long, value_name = "N", default_value_t = CHANGES_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    changes: u32,

    /// Concurrent puts
    #[arg(long, value_name = "N", default_value_t = INFLIGHT_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=4_096))]
    inflight: u32,

    /// Size of each value, in bytes
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(..=1 << 20))]
    value_bytes: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    json: bool,
}

impl FanoutOptions {
    /// Validates the options and converts them to the parameters of the watch fan-out benchmark.
    pub fn plan(self) -> Result<FanoutPlan, Error> {
        let endpoints = self.cluster.endpoints()?;
        if !self.target.supports_watches() {
            return Err(usage(format!("`fanout` is not supported for {}", self.target)));
        }
        let FanoutOptions {
            target, watchers, clients, changes, inflight, value_bytes, json, ..
        } = self;
        let value_bytes = value_bytes as usize;
        Ok(FanoutPlan {
            target,
            endpoints,
            tls: None,
            watchers,
            clients,
            changes,
            inflight,
            value_bytes,
            json,
        })
    }
}
