//! Fault tolerance tests with real processes on loopback, mostly under load.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use checker::linearizable;
use client::Client;
use kit::cluster::{Cluster, Layout, Site};
use tests::cluster::{Observe, WAIT_TIMEOUT, until};
use tests::workload::{Running, Workload};

mod appends;
mod backup;
mod bad_input;
mod bad_locks;
mod corruption;
mod crashes;
mod elections;
mod etcd_members;
mod expiry;
mod file_systems;
mod forwarding;
mod handshake;
mod late_writes;
mod limits;
mod locks;
mod log_client;
mod logs;
mod member_changes;
mod membership;
mod recipes;
mod released;
mod sessions;
mod snapshots;
mod space;
mod transactions;
mod watches;

/// An election timeout that a busy machine does not reach, for tests that need a stable leader.
const STABLE: [&str; 2] = ["--election-timeout-ms", "1500"];

/// The layout of `count` nodes. Their log files are small, so that a test's disk use stays small.
fn nodes(count: u64) -> Layout {
    let layout = Layout::new(kit::server_binary(), count).expect("there are free ports");
    layout.env("HOLDFAST_SLOT_BYTES", "8MiB")
}

/// Starts a single node, whose leadership cannot change.
fn one_node() -> Cluster {
    Cluster::start(nodes(1))
}

/// Starts three nodes with the default timeouts.
fn three_nodes() -> Cluster {
    Cluster::start(nodes(3))
}

/// A site that starts each node through a shell script, in which `"$0" "$@"` is the node's command.
struct Shell(&'static str);

impl Site for Shell {
    fn command(&self, _id: u64, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", self.0]).arg(program);
        command
    }
}

/// Waits until the cluster has enabled transactions, which happens shortly after the first
/// election. Returns a client with a long timeout.
async fn ready(cluster: &Cluster) -> Client {
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    cluster.leader().await;
    until("transactions are enabled", async || client.transaction([]).await.is_ok()).await;
    client
}

/// Starts the default workload, and waits until it makes progress.
async fn loaded(cluster: &Cluster) -> Running {
    cluster.formed().await;
    let load = Workload::default().start(&cluster.client());
    load.progress(200).await;
    load
}

/// Stops the workload, and asserts that its history is long enough and linearizable.
async fn check_history(load: Running) {
    let options = linearizable::Options { ops_min: 1_000, ..linearizable::Options::default() };
    linearizable::check(&load.finish().await, &options).expect_ok();
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be built")
}

fn run(test: impl Future<Output = ()>) {
    // A timeout makes a hanging test fail under its own name instead of blocking the whole run.
    let bounded = async { tokio::time::timeout(Duration::from_mins(3), test).await };
    assert!(runtime().block_on(bounded).is_ok(), "the test did not finish within three minutes");
}
