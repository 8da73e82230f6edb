//! Nodes that are killed, stopped and paused under load.

use std::time::Duration;

use super::{check_history, loaded, run, three_nodes};
use tests::cluster::Observe;

#[test]
fn killing_a_follower_the_leader_or_all_nodes_loses_no_acknowledged_write() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        for is_leader in [false, true] {
            let leader = cluster.leader().await;
            let victim = if is_leader { leader } else { leader % 3 + 1 };
            cluster.kill(victim);
            load.progress(500).await;
            cluster.start_node(victim);
            load.progress(500).await;
        }
        for _ in 0..3 {
            cluster.kill_all();
            cluster.start_all();
            load.progress(300).await;
        }
        check_history(load).await;
        cluster.converged().await;
    });
}

/// A paused leader keeps its connections and still believes that it is the leader when it resumes.
/// It must not serve stale reads.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn leader_paused_past_an_election_serves_no_stale_read() {
    run(async {
        let cluster = three_nodes();
        let load = loaded(&cluster).await;
        for _ in 0..3 {
            let leader = cluster.leader().await;
            cluster.pause(leader);
            load.progress(300).await;
            cluster.resume(leader);
            load.progress(300).await;
        }
        check_history(load).await;
        cluster.converged().await;
    });
}

#[test]
fn stopped_node_exits_cleanly_and_restarts_with_its_data() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        for id in cluster.ids() {
            assert!(cluster.stop(id).success(), "{}", cluster.log(id));
            load.progress(200).await;
            cluster.start_node(id);
            load.progress(200).await;
        }
        check_history(load).await;
        cluster.converged().await;
    });
}

#[test]
fn quorum_loss_blocks_writes_and_loses_no_data() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        let leader = cluster.leader().await;
        let followers: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        for id in &followers {
            cluster.kill(*id);
        }
        // Two seconds are enough for the next write to fail, because the leader detects the lost
        // quorum within two election timeouts.
        let client = cluster.client().with_timeout(Duration::from_secs(2));
        assert!(client.put("lonely", "write").await.is_err());
        for id in &followers {
            cluster.start_node(*id);
        }
        load.progress(300).await;
        check_history(load).await;
        cluster.converged().await;
    });
}
