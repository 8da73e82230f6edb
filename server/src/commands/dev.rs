//! `holdfast dev`: runs a local cluster for development.

use std::path::PathBuf;

use ctl::connect::block_on;
use ctl::outcome::{Exit, Failure};
use node::config::IoBackend;

use crate::dev;

const LONG_ABOUT: &str = "\
Starts a local cluster with one server process per node. When the cluster accepts requests, it \
prints `ready ADDR,ADDR,…` and some commands to try. Client ports start at --base-port, peer ports \
10 higher, admin HTTP ports (console, metrics and health checks) 20 higher, etcd ports 30 \
higher, ZooKeeper ports 40 higher, and Kafka ports 50 higher.

The cluster has the same guarantees as in production: a write is acknowledged only after it is \
durable on a majority of the nodes. A node that exits is reported but not restarted, so you can \
kill one to test failover. Ctrl-C stops all nodes. Environment variables such as \
HOLDFAST_ELECTION_TIMEOUT_MS apply to every node.";

const AFTER_HELP: &str = "\
Examples:
  holdfast dev                        run three nodes in a temporary directory
  holdfast dev --dir ./cluster        keep the data; run it again to restart the cluster
  holdfast dev --nodes 5 --base-port 8400
  holdfast dev --base-port 0          pick free ports, for example in a test";

/// Run a local cluster for development
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// Number of nodes, 1 to 9 [default: 3, or the size of the existing cluster in --dir]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Directory for data and logs [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Client port of the first node; 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 7400)]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=65506))]
    base_port: u16,
    /// I/O backend for the log: auto, uring or syscall
    #[arg(long, value_name = "BACKEND", default_value_t, value_parser = io_arg)]
    io: IoBackend,
}

fn io_arg(text: &str) -> Result<IoBackend, String> {
    text.parse().map_err(|allowed| format!("expected {allowed}"))
}

/// Runs `holdfast dev`.
pub(crate) fn run(args: Args) -> Result<Exit, Failure> {
    let Args { nodes, dir, base_port, io } = args;
    block_on(dev::run(dev::Options { nodes: nodes.map(usize::from), dir, base_port, io }))
}
