//! Fault tolerance tests with real processes on loopback, mostly under load.

// Use the crate name that external applications use.
extern crate client as holdfast_client;

use std::time::Duration;

use parking_lot::Mutex;
use tests::check::linearizable;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::history::Record;
use tests::workload::{Running, Workload};

mod backup;
mod bad_input;
mod bad_locks;
mod corruption;
mod crashes;
mod elections;
mod etcd;
mod expiry;
mod forwarding;
mod large_deletes;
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

/// Three nodes with small slots, so that a test's disk use stays small.
fn three_nodes() -> Cluster {
    Cluster::start(PROGRAM, 3, &["--slot-bytes", "8MiB"])
}

/// Waits until every node is a member and has the log, and returns the leader. A majority can elect
/// a leader while the last node is still starting.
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

/// Runs one cluster at a time, because CPU contention would cause spurious timeouts.
static SERIAL: Mutex<()> = Mutex::new(());

fn run(test: impl Future<Output = ()>) {
    let _serial = SERIAL.lock();
    // Turn a hang into a failure of a named test.
    let bounded = async { tokio::time::timeout(Duration::from_mins(3), test).await };
    assert!(runtime().block_on(bounded).is_ok(), "the test did not finish within three minutes");
}
