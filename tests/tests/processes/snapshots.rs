//! Followers that lag behind the log.

use std::time::Duration;

use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::workload::Workload;

use super::{PROGRAM, check_history, formed, run};

/// Flags for 1 MiB log files and a checkpoint every 2 MiB. The log is then recycled quickly, so an
/// absent follower soon needs a snapshot.
const SMALL: [&str; 6] =
    ["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB", "--checkpoint-interval-bytes", "2MiB"];

#[test]
fn follower_behind_the_recycled_log_installs_a_snapshot_under_load() {
    run(async {
        let mut cluster = Cluster::start(PROGRAM, 3, &SMALL);
        let leader = formed(&cluster).await;
        let load = Workload::default().start(&cluster.client());
        let follower = leader % 3 + 1;
        cluster.kill(follower);
        let client = cluster.client().with_timeout(Duration::from_secs(10));
        // Write about 20 MB in 100 KiB values, far more than two checkpoint intervals. The entries
        // that the follower is missing are then gone from the log.
        for round in 0..200_u8 {
            let value = vec![round; 100 << 10];
            client.put(format!("large-{}", round % 7), value).await.expect("a majority is running");
        }
        cluster.start_node(follower);
        load.progress(300, WAIT_TIMEOUT).await;
        check_history(&load.finish().await);
        cluster.converged().await;
        assert!(cluster.log(follower).contains("snapshot installed"), "{}", cluster.log(follower));
        let bytes = cluster.data_bytes(follower).expect("the directory exists");
        assert!(bytes < 64 << 20, "{bytes} bytes after 20 MB of log with 2 MiB checkpoints");
    });
}
