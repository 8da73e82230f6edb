//! Membership changes under load. Each step reports the longest pause in writes.

use std::time::Duration;

use client::{Client, MemberChange, MemberRole, Members};
use protocol::ErrorCode;
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::workload::Running;

use super::{check_history, formed, loaded, run, three_nodes};

/// Polls the membership until `is_done` holds.
async fn members_until(client: &Client, is_done: impl Fn(&Members) -> bool) -> Members {
    let wait = async {
        loop {
            if let Ok(members) = client.members().await
                && is_done(&members)
            {
                return members;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("the members change in time")
}

/// Whether the members are exactly these voters and no change is in progress.
fn voters_are(members: &Members, voters: &[u64]) -> bool {
    let all = members.members.iter();
    let all: Vec<_> = all.map(|member| (member.peer.node, member.role)).collect();
    let wanted: Vec<_> = voters.iter().map(|node| (*node, MemberRole::Voter)).collect();
    !members.changing && all == wanted
}

/// Applies a membership change, retrying while another change is in progress.
async fn change(client: &Client, change: MemberChange, voters: &[u64]) {
    let wait = async {
        while let Err(error) = client.change_members(change).await {
            let refusals = ["cannot", "pending promotions", "is invalid for"];
            assert!(!refusals.iter().any(|it| error.to_string().contains(it)), "{error}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("the change begins");
    members_until(client, |members| voters_are(members, voters)).await;
}

async fn report(step: &str, load: &Running) {
    load.progress(300, WAIT_TIMEOUT).await;
    eprintln!("{step}: writes paused for {:?}", load.take_longest_pause());
}

async fn add_voter(cluster: &mut Cluster, client: &Client, node: u64, voters: &[u64]) {
    cluster.start_joining(node);
    members_until(client, |members| members.waiting.contains(&node)).await;
    change(client, MemberChange::Add { node, votes: true }, voters).await;
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn membership_changes_under_load_lose_no_acknowledged_write() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        let client = cluster.client();
        report("steady", &load).await;

        add_voter(&mut cluster, &client, 4, &[1, 2, 3, 4]).await;
        report("fourth node added", &load).await;
        add_voter(&mut cluster, &client, 5, &[1, 2, 3, 4, 5]).await;
        report("fifth node added", &load).await;

        let leader = cluster.leader().await;
        let rest: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
        change(&client, MemberChange::Remove { node: leader }, &rest).await;
        assert!(cluster.wait_for_exit(leader).success(), "a removed node exits");
        report("leader removed", &load).await;

        let dead = rest[0];
        cluster.kill(dead);
        cluster.wipe(dead);
        report("node killed", &load).await;
        change(&client, MemberChange::Remove { node: dead }, &rest[1..]).await;
        add_voter(&mut cluster, &client, dead, &rest).await;
        report("node replaced", &load).await;

        for id in &rest {
            assert!(cluster.stop(*id).success(), "{}", cluster.log(*id));
            report("node stopped", &load).await;
            cluster.start_node(*id);
            report("node started", &load).await;
        }
        check_history(&load.finish().await);
    });
}

/// Transfers leadership to `target`. Retries, because a disk stall of one election timeout aborts
/// an attempt.
async fn transfer_leadership(client: &Client, target: u64) {
    let wait = async {
        while client.members().await.map_or(true, |members| members.leader != target) {
            client.transfer(Some(target)).await.ok();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("leadership is transferred");
}

#[test]
fn leadership_is_transferred_to_the_requested_node() {
    run(async {
        let cluster = three_nodes();
        let load = loaded(&cluster).await;
        let client = cluster.client();
        for _ in 0..5 {
            let leader = cluster.leader().await;
            let target = leader % 3 + 1;
            load.take_longest_pause();
            transfer_leadership(&client, target).await;
            report("leadership transferred", &load).await;
        }
        check_history(&load.finish().await);
    });
}

/// Regression test: a transfer to a node that had just restarted was rejected as a bad request,
/// because the leader had no link to it yet.
#[test]
fn transfer_waits_for_a_voter_that_has_just_been_started() {
    run(async {
        let mut cluster = three_nodes();
        let target = formed(&cluster).await % 3 + 1;
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        cluster.kill(target);
        members_until(&client, |members| {
            members
                .members
                .iter()
                .any(|member| member.peer.node == target && !member.peer.connected)
        })
        .await;
        let short_timeout = client.with_timeout(Duration::from_millis(300));
        // Retry until the error names the unreachable node. On a busy machine, a request may time
        // out before the leader reports that reason.
        loop {
            let error = short_timeout.transfer(Some(target)).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::Timeout, "{error}");
            if error.to_string().contains(&format!("node {target} is unreachable")) {
                break;
            }
        }
        cluster.start_node(target);
        assert_eq!(client.transfer(Some(target)).await, Ok(target));
    });
}
