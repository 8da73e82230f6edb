//! Tests of the checks at a node's startup and in `holdfast member`: wiped or foreign data
//! directories, wrong peer lists, and quorum or voter changes with unreachable nodes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use client::{MemberChange, MemberRole, Members};
use kit::cluster::Cluster;
use tests::cluster::{Observe, WAIT_TIMEOUT};

use super::{STABLE, check_history, loaded, nodes, one_node, run, three_nodes};

#[test]
fn wiped_node_refuses_to_start_and_the_cluster_continues() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        let wiped = cluster.leader().await % 3 + 1;
        cluster.kill(wiped);
        cluster.wipe(wiped);
        cluster.start_node(wiped);
        let status = cluster.wait_for_exit(wiped);
        assert_eq!(status.code(), Some(1));
        let log = cluster.log(wiped);
        assert!(log.contains("wiped") && log.contains("member replace"), "{log}");
        load.progress(200).await;
        check_history(load).await;
    });
}

#[test]
fn directory_of_another_node_is_rejected_and_left_unchanged() {
    run(async {
        let mut cluster = three_nodes();
        cluster.formed().await;
        cluster.stop(1);
        cluster.stop(2);
        let data = cluster.data(2);
        let data = data.to_str().expect("the path is UTF-8");
        let output = cluster.serve(1, &["--data", data]).output().expect("the binary runs");
        assert_eq!(output.status.code(), Some(1));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains("node 2"), "{text}");
        cluster.start_node(1);
        cluster.start_node(2);
        cluster.leader().await;
    });
}

#[test]
fn single_node_cluster_serves_and_survives_a_crash() {
    run(async {
        let mut cluster = one_node();
        let load = loaded(&cluster).await;
        cluster.kill(1);
        cluster.start_node(1);
        load.progress(500).await;
        check_history(load).await;
    });
}

#[test]
fn node_with_peers_that_differ_from_the_members_does_not_start() {
    run(async {
        let mut cluster = three_nodes();
        cluster.formed().await;
        assert!(cluster.stop(1).success());
        let peer = |id| format!("{id}={}", cluster.peer_endpoint(id));
        for (peers, names) in [
            (vec![peer(1)], "--peers lists nodes 1,"),
            (vec![peer(1), peer(2)], "--peers lists nodes 1, 2,"),
            (vec![peer(1), peer(2), peer(3), peer(4)], "--peers lists nodes 1, 2, 3, 4,"),
        ] {
            let mut command = cluster.serve(1, &["--peers", &peers.join(",")]);
            let output = command.output().expect("the binary runs");
            let text = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{text}");
            assert!(
                text.contains(names) && text.contains("bootstrapped with nodes 1, 2, 3;"),
                "{text}"
            );
        }
        cluster.start_node(1);
        cluster.converged().await;
    });
}

/// Regression test: the idle link between two followers was closed and reopened every five seconds.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn idle_links_between_followers_stay_open() {
    run(async {
        let cluster = three_nodes();
        cluster.formed().await;
        tokio::time::sleep(Duration::from_secs(7)).await;
        for id in cluster.ids() {
            let log = cluster.log(id);
            assert!(log.contains("peer connected"), "{log}");
            assert!(!log.contains("no message from the peer"), "{log}");
        }
    });
}

/// Runs `holdfast member`, and checks its exit code and a part of its stderr.
#[track_caller]
fn member(cluster: &Cluster, line: &str, code: i32, part: &str) {
    let words: Vec<&str> =
        ["member"].into_iter().chain(line.split(' ')).chain(["--timeout=60s"]).collect();
    let output = cluster.run(&words);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(part), "{line}: {output:?}");
}

fn connected(members: &Members) -> usize {
    members.members.iter().filter(|member| member.peer.connected).count()
}

/// Regression test: `member quorum 3` succeeded with one of three nodes down, which made the next
/// election impossible.
#[test]
fn quorum_change_and_transfer_that_the_reachable_voters_cannot_meet_need_force() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(STABLE));
        let down = cluster.formed().await % 3 + 1;
        cluster.kill(down);
        cluster.members_until(|members| connected(members) == 2).await;
        member(&cluster, "quorum 3", 1, &format!("node {down} is unreachable"));
        assert_eq!(cluster.members_until(|_| true).await.election_quorum, 2);
        member(&cluster, "quorum 3 --force", 0, "warning: writes now commit on 1 of 3 disks");
        member(&cluster, "transfer", 1, "--force");
        member(&cluster, "quorum 0", 0, "");
    });
}

/// Regression test: a leader with a commit quorum of one promoted a learner, and the new majority
/// could not commit.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn promotion_waits_until_the_new_voters_can_commit() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(STABLE));
        cluster.formed().await;
        cluster.start_joining(4);
        cluster.members_until(|members| members.waiting == [4]).await;
        member(&cluster, "add 4 --learner", 0, "");
        member(&cluster, "quorum 3", 0, "warning");
        let leader = cluster.members_until(|members| connected(members) == 4).await.leader;
        let down = [leader % 3 + 1, (leader + 1) % 3 + 1];
        for id in down {
            cluster.kill(id);
        }
        cluster.members_until(|members| connected(members) == 2).await;
        for line in ["promote 4", "add 4", &format!("replace {} 4", down[0])] {
            member(&cluster, line, 1, "cannot make node 4 a voter");
        }
        let client = cluster.client().with_timeout(WAIT_TIMEOUT);
        client
            .change_members(MemberChange::Promote { node: 4 })
            .await
            .expect("the change is accepted");
        for _ in 0..200 {
            client.put("key", "value").await.expect("the leader still commits");
        }
        cluster.start_node(down[0]);
        cluster.members_until(|members| members.members[3].role == MemberRole::Voter).await;
    });
}

/// Regression test: `member add` waited forever, without a message, after the new node had died.
#[test]
fn waiting_for_a_new_voter_reports_that_it_is_unreachable_and_ends_with_its_removal() {
    run(async {
        let mut cluster = one_node();
        cluster.leader().await;
        cluster.start_joining(2);
        cluster.members_until(|members| members.waiting == [2]).await;
        member(&cluster, "add 2 --learner", 0, "");
        cluster.kill(2);
        let mut add = cluster.cli(&["member", "add", "2", "--timeout", "60s"]);
        let mut add = add.stderr(Stdio::piped()).spawn().expect("the binary runs");
        let stderr = BufReader::new(add.stderr.take().expect("stderr is piped"));
        let mut lines = stderr.lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("node 2 is unreachable")));
        member(&cluster, "remove 2", 0, "");
        assert!(lines.any(|line| line.contains("node 2 was removed")));
        assert_eq!(add.wait().expect("the command exits").code(), Some(1));
    });
}
