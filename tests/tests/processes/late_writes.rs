//! Writes that are still pending at a slow device when a node is killed or stopped.

use std::sync::Arc;
use std::time::Duration;

use kit::cluster::Cluster;
use kit::small_disk::SmallDisk;
use kit::{Capability, require};
use tests::chaos::strace::{Injection, Tracer};
use tests::cluster::{Observe, until};
use tokio::net::TcpStream;

use super::{nodes, run};

const FLAGS: [&str; 6] = ["--slot-bytes", "1MiB", "--value-bytes-max", "192KiB", "--io", "uring"];
/// Sizes of the first values written, chosen to leave too little space in the first log file for
/// another large value.
const FIRST_BYTES: [usize; 5] = [LARGE_BYTES, LARGE_BYTES, LARGE_BYTES, LARGE_BYTES, 60_000];
const LARGE_BYTES: usize = 190_000;

/// Regression test: a node was killed while its first write to a new log file was still queued at
/// the device. The next process reused that file and acknowledged writes to it. The old write then
/// arrived and overwrote them.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn late_write_of_a_killed_node_never_overwrites_acknowledged_data() {
    if !(require(Capability::IoUring) && require(Capability::IoThrottling)) {
        return;
    }
    let Some(disk) = SmallDisk::mount(200 << 20).map(Arc::new) else { return };
    run(async {
        let mut cluster = Cluster::start(nodes(1).at(disk.clone()).flags(FLAGS));
        cluster.leader().await;
        let client = cluster.client();
        for (number, bytes) in FIRST_BYTES.into_iter().enumerate() {
            client.put(format!("first-{number}"), vec![1; bytes]).await.expect("the put succeeds");
        }
        let pid = cluster.pid(1).expect("the node is running");
        let held = disk.hold_writes(pid);
        // The disk blocks this put, so it ends with an error when the leader steps down, or with
        // the timeout.
        let put = client.put("last", vec![2; LARGE_BYTES]);
        let ended = tokio::time::timeout(Duration::from_secs(1), put).await;
        assert!(!matches!(ended, Ok(Ok(_))), "the write has reached the disk");
        cluster.kill(1);

        cluster.start_node(1);
        let is_waiting = |cluster: &Cluster| cluster.log(1).contains("has been locked for");
        let has_started = async || is_waiting(&cluster) || cluster.current_leader().await.is_some();
        until("the node waits or serves", has_started).await;
        let has_waited = is_waiting(&cluster);
        let client = cluster.client();
        let puts = async {
            for number in 0..20 {
                client.put(format!("new-{number}"), "value").await.expect("the put succeeds");
            }
        };
        if has_waited {
            drop(held);
            puts.await;
        } else {
            puts.await;
            drop(held);
        }

        cluster.kill(1);
        cluster.start_node(1);
        cluster.leader().await;
        let client = cluster.client();
        for number in 0..20 {
            let found = client.get(format!("new-{number}")).await.expect("reads still succeed");
            assert!(found.item.is_some(), "new-{number} was acknowledged and is lost");
        }
        assert!(has_waited, "the new process did not wait for the old process's write");
    });
}

/// Regression test: a stopping node gave up on its final checkpoint but still waited for the disk.
/// Its client port stayed open meanwhile, so new clients hung.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn stopped_node_that_waits_for_its_disk_takes_no_connections() {
    if !require(Capability::Strace) {
        return;
    }
    run(async {
        let flags = [&FLAGS[..4], &["--io", "syscall", "--checkpoint-interval-bytes", "8MiB"]];
        let mut cluster = Cluster::start(nodes(1).flags(flags.concat()));
        cluster.leader().await;
        let client = cluster.client();
        for number in 0..4 {
            client.put(format!("{number}"), vec![1; LARGE_BYTES]).await.expect("the put succeeds");
        }
        let pid = cluster.pid(1).expect("the node is running");
        let tracer = Tracer::attach(pid, Injection::StalledRenames)
            .await
            .expect("the node is a child process");
        cluster.request_stop(1);
        until("the port closes", async || TcpStream::connect(cluster.endpoint(1)).await.is_err())
            .await;
        assert!(
            cluster.log(1).contains("shutting down without a checkpoint"),
            "{}",
            cluster.log(1)
        );

        drop(tracer);
        assert!(cluster.wait_for_exit(1).success());
        cluster.start_node(1);
        cluster.leader().await;
        assert!(client.get("3").await.expect("reads still succeed").item.is_some());
    });
}
