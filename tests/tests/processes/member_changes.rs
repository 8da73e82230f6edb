//! Membership changes under load. Each step reports the longest pause in writes.

use std::time::Duration;

use client::{Client, MemberChange, MemberRole, Members};
use kit::cluster::Cluster;
use protocol::{ErrorCode, MemberStatus};
use tests::cluster::{Observe, WAIT_TIMEOUT, until};
use tests::workload::Running;

use super::{STABLE, check_history, loaded, nodes, run, three_nodes};

/// Whether the members are exactly these voters and no change is in progress.
fn voters_are(members: &Members, voters: &[u64]) -> bool {
    let all = members.members.iter();
    let all: Vec<_> = all.map(|member| (member.peer.node, member.role)).collect();
    let wanted: Vec<_> = voters.iter().map(|node| (*node, MemberRole::Voter)).collect();
    !members.changing && all == wanted
}

/// Applies a membership change, retrying while another change is in progress.
async fn change(cluster: &Cluster, change: MemberChange, voters: &[u64]) {
    let client = cluster.client();
    let has_begun = async || {
        let Err(error) = client.change_members(change).await else { return true };
        let refusals = ["cannot", "pending promotions", "is invalid for"];
        assert!(!refusals.iter().any(|it| error.to_string().contains(it)), "{error}");
        false
    };
    until("the change begins", has_begun).await;
    cluster.members_until(|members| voters_are(members, voters)).await;
}

async fn report(step: &str, load: &Running) {
    load.progress(300).await;
    eprintln!("{step}: writes paused for {:?}", load.take_longest_pause());
}

async fn add_voter(cluster: &mut Cluster, node: u64, voters: &[u64]) {
    cluster.start_joining(node);
    cluster.members_until(|members| members.waiting.contains(&node)).await;
    change(cluster, MemberChange::Add { node, votes: true }, voters).await;
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn membership_changes_under_load_lose_no_acknowledged_write() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        report("steady", &load).await;

        add_voter(&mut cluster, 4, &[1, 2, 3, 4]).await;
        report("fourth node added", &load).await;
        add_voter(&mut cluster, 5, &[1, 2, 3, 4, 5]).await;
        report("fifth node added", &load).await;

        let leader = cluster.leader().await;
        let rest: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
        change(&cluster, MemberChange::Remove { node: leader }, &rest).await;
        assert!(cluster.wait_for_exit(leader).success(), "a removed node exits");
        report("leader removed", &load).await;

        let dead = rest[0];
        cluster.kill(dead);
        cluster.wipe(dead);
        report("node killed", &load).await;
        change(&cluster, MemberChange::Remove { node: dead }, &rest[1..]).await;
        add_voter(&mut cluster, dead, &rest).await;
        report("node replaced", &load).await;

        for id in &rest {
            assert!(cluster.stop(*id).success(), "{}", cluster.log(*id));
            report("node stopped", &load).await;
            cluster.start_node(*id);
            report("node started", &load).await;
        }
        check_history(load).await;
    });
}

/// Transfers leadership to `target`. Retries, because a disk stall of one election timeout aborts
/// an attempt.
async fn transfer_leadership(client: &Client, target: u64) {
    let leads = async || {
        client.transfer(Some(target)).await.ok();
        client.members().await.is_ok_and(|members| members.leader == target)
    };
    until("leadership is transferred", leads).await;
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
        check_history(load).await;
    });
}

/// Regression test: a transfer to a node that had just restarted was rejected as a bad request,
/// because the leader had no link to it yet.
#[test]
fn transfer_waits_for_a_voter_that_has_just_been_started() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(STABLE));
        let target = cluster.formed().await % 3 + 1;
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        cluster.kill(target);
        let is_down = |member: &MemberStatus| member.peer.node == target && !member.peer.connected;
        cluster.members_until(|all| all.members.iter().any(is_down)).await;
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
