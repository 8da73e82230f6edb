//! Real processes on loopback under load, and what they survive.

// As programs outside of this workspace call it.
extern crate client as holdfast_client;

use std::time::Duration;

use parking_lot::Mutex;
use tests::check::linearizable;
use tests::cluster::{Cluster, PATIENCE};
use tests::history::Record;
use tests::workload::{Running, Workload};

mod backup;
mod bad_input;
mod bad_locks;
mod changes;
mod crashes;
mod damage;
mod elections;
mod etcd;
mod large_deletes;
mod late_writes;
mod limits;
mod locks;
mod membership;
mod mortal;
mod recipes;
mod relays;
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

/// The leader, once every node is a member and has its log. A majority elects one while the last node is still starting.
async fn formed(cluster: &Cluster) -> u64 {
    cluster.leader().await;
    while cluster.converged().await == 0 {}
    cluster.leader().await
}

async fn loaded(cluster: &Cluster) -> Running {
    formed(cluster).await;
    let load = Workload::default().start(&cluster.client());
    load.progress(200, PATIENCE).await;
    load
}

/// Enough was done, and what was done is linearizable.
fn judge(history: &[Record]) {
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

/// One cluster at a time: two would take the processor from each other, and a test that waits would fail by chance.
static ALONE: Mutex<()> = Mutex::new(());

fn run(test: impl Future<Output = ()>) {
    let _alone = ALONE.lock();
    // A hang is a failure with a name, not a build that never ends.
    let bounded = async { tokio::time::timeout(Duration::from_mins(3), test).await };
    assert!(runtime().block_on(bounded).is_ok(), "the test did not end in three minutes");
}
