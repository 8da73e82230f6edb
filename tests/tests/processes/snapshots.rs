//! Followers that lag behind the log.

use kit::cluster::Cluster;
use tests::cluster::{Observe, WAIT_TIMEOUT, bytes_below};
use tests::workload::Workload;

use super::{STABLE, check_history, nodes, run};

/// Flags for 1 MiB log files and a checkpoint every 2 MiB. The log is then recycled quickly, so an
/// absent follower soon needs a snapshot.
pub(super) const SMALL: [&str; 6] =
    ["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB", "--checkpoint-interval-bytes", "2MiB"];

#[test]
fn follower_behind_the_recycled_log_installs_a_snapshot_under_load() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(SMALL).flags(STABLE));
        let leader = cluster.formed().await;
        let load = Workload::default().start(&cluster.client());
        let follower = leader % 3 + 1;
        cluster.kill(follower);
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        // Write about 20 MB in 100 KiB values, far more than two checkpoint intervals. The entries
        // that the follower is missing are then gone from the log.
        for round in 0..200_u8 {
            let value = vec![round; 100 << 10];
            client.put(format!("large-{}", round % 7), value).await.expect("a majority is running");
        }
        cluster.start_node(follower);
        load.progress(300).await;
        check_history(load).await;
        cluster.converged().await;
        assert!(cluster.log(follower).contains("snapshot installed"), "{}", cluster.log(follower));
        let bytes = bytes_below(&cluster.data(follower)).expect("the directory exists");
        assert!(bytes < 64 << 20, "{bytes} bytes after 20 MB of log with 2 MiB checkpoints");
    });
}
