//! Clients that can reach only one node, which forwards their requests to the leader.

use std::time::Duration;

use client::{Client, Wait};
use kit::cluster::Cluster;
use protocol::ErrorCode;
use tests::cluster::{Observe, connect};
use tests::workload::Workload;
use tokio::net::TcpListener;

use super::{STABLE, check_history, nodes, run};

/// How the nodes' advertised client address behaves when a client connects to it.
#[derive(Clone, Copy)]
enum Firewall {
    /// Closes every connection immediately.
    Closes,
    /// Accepts connections and never responds.
    Hangs,
}

/// Starts three nodes that advertise an unusable address to clients, so that clients cannot follow
/// redirects to the leader.
async fn cluster_behind(firewall: Firewall, flags: &[&str]) -> Cluster {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("there is a free port");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            match firewall {
                Firewall::Closes => drop(stream),
                Firewall::Hangs => held.push(stream),
            }
        }
    });
    Cluster::start(nodes(3).flags(["--advertise", &address]).flags(flags))
}

/// Waits until the cluster has formed and returns a follower's id.
async fn follower(cluster: &Cluster) -> u64 {
    cluster.formed().await % 3 + 1
}

fn client_of(cluster: &Cluster, id: u64) -> Client {
    connect(&[cluster.endpoint(id)])
}

/// Returns a leader other than node `own`, which is the only node that the client can reach. If
/// `own` is the leader, transfers leadership first.
async fn leader_other_than(cluster: &Cluster, own: u64) -> u64 {
    let client = client_of(cluster, own).with_timeout(Duration::from_secs(1));
    loop {
        let leader = cluster.leader().await;
        if leader != own {
            return leader;
        }
        // A timeout is acceptable: node `own` may have stepped down already, and a follower does
        // not forward transfer requests.
        if let Err(error) = client.transfer(Some(own % 3 + 1)).await {
            assert_eq!(error.code(), ErrorCode::Timeout, "{error}");
        }
    }
}

#[test]
fn forwarded_requests_survive_repeated_leader_crashes() {
    run(async {
        let mut cluster = cluster_behind(Firewall::Closes, &[]).await;
        let own = follower(&cluster).await;
        let client = client_of(&cluster, own);
        let load = Workload::default().start_at(&client, &[cluster.endpoint(own)]);
        load.progress(200).await;
        for _ in 0..3 {
            let leader = leader_other_than(&cluster, own).await;
            cluster.kill(leader);
            load.progress(200).await;
            cluster.start_node(leader);
            load.progress(200).await;
        }
        check_history(load).await;
        cluster.converged().await;
    });
}

#[test]
fn locks_and_keep_alives_work_through_a_follower() {
    run(async {
        const TTL: Duration = Duration::from_secs(1);
        let cluster = cluster_behind(Firewall::Closes, &STABLE).await;
        let client = client_of(&cluster, follower(&cluster).await);
        let holder = client.session(TTL, "holder").await.unwrap();
        let waiter = client.session(TTL, "waiter").await.unwrap();
        let held = holder.lock("job", Wait::Try).await.unwrap().expect("the lock is free");
        // Wait for longer than the TTL, so that the sessions depend on forwarded keep-alives.
        let timed_out = waiter.lock("job", Wait::Millis(2_500)).await.unwrap();
        assert!(timed_out.is_none() && !held.is_lost());
        assert_eq!(client.lock_state("job").await.unwrap().waiters, 0);
        let token = held.token();
        let (next, released) = tokio::join!(waiter.lock("job", Wait::Forever), held.release());
        released.unwrap();
        assert!(next.unwrap().expect("the wait has no timeout").token() > token);
    });
}

#[test]
fn client_works_through_a_follower_when_the_leader_address_hangs() {
    run(async {
        let cluster = cluster_behind(Firewall::Hangs, &STABLE).await;
        let client = client_of(&cluster, follower(&cluster).await);
        let revision = client.put("city", "Berlin").await.unwrap();
        let got = client.get("city").await.unwrap();
        assert!(got.revision >= revision && got.item.is_some());
    });
}
