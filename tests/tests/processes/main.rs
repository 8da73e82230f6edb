//! Fault tolerance tests with real processes on loopback, mostly under load.

// The example programs that these tests include refer to the client crate by its published name.
extern crate client as holdfast_client;

use std::time::Duration;

use checker::history::Record;
use checker::linearizable;
use parking_lot::Mutex;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::workload::{Running, Workload};

mod backup;
mod bad_input;
mod bad_locks;
mod corruption;
mod crashes;
mod elections;
mod etcd_members;
mod expiry;
mod forwarding;
mod late_writes;
mod limits;
mod locks;
mod member_changes;
mod membership;
mod recipes;
mod released;
mod sessions;
mod snapshots;
mod space;
mod transactions;
mod watches;

const PROGRAM: &str = env!("CARGO_BIN_EXE_holdfast-node");

/// Starts three nodes with small log files, so that a test's disk use stays small.
fn three_nodes() -> Cluster {
    Cluster::start(PROGRAM, 3, &["--slot-bytes", "8MiB"])
}

/// Waits until every node is a member and has applied the log, and returns the leader. Waiting only
/// for a leader is not enough, because a majority can elect one while the last node is still
/// starting.
async fn formed(cluster: &Cluster) -> u64 {
    cluster.leader().await;
    while cluster.converged().await == 0 {}
    cluster.leader().await
}

async fn loaded(cluster: &Cluster) -> Running {
    formed(cluster).await;
    let load = Workload::default().start(&cluster.client());
    load.progress(200, WAIT_TIMEOUT).await;
    load
}

/// Asserts that the history has enough operations and is linearizable.
fn check_history(history: &[Record]) {
    let options = linearizable::Options { ops_min: 1_000, ..linearizable::Options::default() };
    linearizable::check(history, &options).expect_ok();
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be built")
}

/// Held by each test, so that only one cluster runs at a time. CPU contention would cause spurious
/// timeouts.
static SERIAL: Mutex<()> = Mutex::new(());

fn run(test: impl Future<Output = ()>) {
    let _serial = SERIAL.lock();
    // A timeout makes a hanging test fail under its own name instead of blocking the whole run.
    let bounded = async { tokio::time::timeout(Duration::from_mins(3), test).await };
    assert!(runtime().block_on(bounded).is_ok(), "the test did not finish within three minutes");
}
