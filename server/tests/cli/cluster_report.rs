//! Tests that `status` and `member` report what the nodes know, and what a command has changed.

use kit::cluster::Port;
use kit::wait;
use serde_json::{Value, json};
use support::condition::Condition;

use crate::recovery::command::FakeTime;
use crate::support::http::{get, post};
use crate::support::{Cluster, Node, Process, assert_contains, layout, words};

/// Starts `count` voters, and a learner with the next ID.
fn with_learner(count: u64) -> Cluster {
    let mut cluster = Cluster::start(layout(count));
    cluster.start_joining(count + 1);
    cluster.change_members(&["member", "add", &(count + 1).to_string(), "--learner"]);
    cluster
}

/// Regression: `status` called a learner a follower. After a restart without a quorum, it listed
/// the only running node alone.
#[test]
fn status_shows_a_learner_and_lists_all_members_without_a_quorum() {
    let mut cluster = with_learner(3);
    wait::until("node 1 knows the learner, and the learner its role", || {
        let nodes = cluster.run(1, &words("status -o json")).json();
        nodes[0]["peers"].as_array().is_some_and(|peers| peers.len() == 3)
            && nodes[3]["member_role"] == "learner"
    });
    assert!(cluster.stop(1).success());
    (2..=4).for_each(|id| cluster.kill(id));
    cluster.start_node(1);

    let lost = "\nwarning: the quorum is lost: a leader needs 2 of 3 voters, but nodes 2, 3 are";
    let table = wait::until_some("status warns of the lost quorum", || {
        Some(cluster.run(1, &["status"]).text().to_owned()).filter(|text| text.contains(lost))
    });
    assert_contains(&table, &["\nmembers: voter (nodes 1, 2, 3), learner (node 4)\n"]);
    let rows = table.lines().skip(1).take_while(|line| !line.is_empty());
    let ids = rows.filter_map(|row| row.split_whitespace().next());
    assert!(ids.eq(["1", "2", "3", "4"]), "{table}");
    cluster.wait_for_metric(1, "holdfast_raft_has_leader 0");
    cluster.run(1, &words("member list --timeout 2s")).expect(5, &[lost.trim_start()]);
}

/// Regression: the command said "not applied", and the node became a voter later.
#[test]
fn member_add_that_loses_the_leader_names_the_accepted_change() {
    let mut cluster = with_learner(1);
    cluster.kill(2);
    wait::until("the leader has lost the learner", || {
        cluster.run(1, &["member", "list"]).text().contains("unreachable")
    });
    let mut add = Process::piped(&mut cluster.client(1, &words("member add 2 --timeout 8s")));
    add.wait_for_stderr("node 2 is unreachable; still waiting");
    cluster.kill(1);
    let failed = add.finish().expect(5, &["the leader accepted the addition of node 2, but"]);
    assert!(!failed.stderr.contains("not applied"), "{failed:?}");
}

/// Regression: only etcd clients saw the reservation, which blocked every later `MemberAdd`.
#[test]
fn reservation_of_an_etcd_client_is_listed_and_removed() {
    let (node, etcd) = Node::listening(Port::Etcd, &[]);
    let add = |id| {
        let urls = [format!("http://{}", node.cluster.peer_endpoint(id))];
        post(&etcd, "/v3/cluster/member/add", &json!({ "peerURLs": urls }).to_string())
    };
    let reserved = || node.run(&words("member list -o json")).json()["reserved"].clone();
    wait::until("the ID is reserved", || add(2).0 == 200 || reserved() == json!([2]));
    assert_eq!(reserved(), json!([2]));
    assert_contains(&node.text(&["member", "list"]), &["holdfast member remove 2\n"]);
    assert_contains(&add(3).1, &["not enough started members"]);

    assert_eq!(node.text(&words("member remove 2 --timeout 60s")), "removed node 2\n");
    assert_eq!(reserved(), json!([]));
    let (status, added) = add(3);
    assert_eq!(status, 200, "{added}");
    assert_eq!(serde_json::from_str::<Value>(&added).unwrap()["member"]["ID"], "3");
}

/// Regression: all etcd puts failed, while `status` and the metrics showed a healthy node.
#[test]
fn etcd_alarms_are_shown_until_disarmed_and_leave_the_node_ready() {
    let (node, etcd) = Node::listening(Port::Etcd, &["--etcd-quota-bytes", "64KiB"]);
    let put = |value: &str| {
        post(&etcd, "/v3/kv/put", &json!({ "key": "YQ==", "value": value }).to_string())
    };
    let alarm = |action: &str, kind: &str| {
        let request = json!({ "action": action, "memberID": "1", "alarm": kind });
        let (status, body) = post(&etcd, "/v3/maintenance/alarm", &request.to_string());
        assert_eq!(status, 200, "{body}");
    };
    let check_and_disarm = |condition, kind| {
        assert_ne!(put("").0, 200);
        wait::until("the alarm is shown", || node.cluster.shows(1, condition));
        assert_eq!(get(&node.address(Port::Metrics), "/readyz"), (200, "ok\n".to_owned()));
        alarm("DEACTIVATE", kind);
        node.cluster.wait_for_metric(1, "holdfast_writes_refused 0");
        assert!(!node.text(&["status"]).contains("warning"));
    };
    let large = "AAAA".repeat(32 << 10);
    wait::until("the quota is exceeded", || put(&large).1.contains("database space exceeded"));
    check_and_disarm(Condition::NoSpaceAlarm, "NOSPACE");
    alarm("ACTIVATE", "CORRUPT");
    check_and_disarm(Condition::CorruptAlarm, "CORRUPT");
}

/// Regression: a node whose clock was 30 days ahead led for a moment. All nodes then discarded
/// messages and keys, the cluster time stayed ahead, and `status` had no warning.
#[test]
fn leader_with_a_wrong_clock_is_named_and_expires_nothing() {
    let Some(fake_time) = FakeTime::find() else { return };
    let mut cluster = Cluster::start(layout(3));
    let append = |cluster: &Cluster, message| {
        cluster.run(1, &["log", "append", "orders", message]).expect(0, &[]);
    };
    append(&cluster, "before");
    cluster.run(1, &words("log retain orders --age 7d")).expect(0, &[]);
    cluster.run(1, &words("put voucher x --ttl 7d")).expect(0, &[]);
    cluster.kill(1);
    let mut serve = cluster.serve(1, &[]);
    fake_time.apply(&mut serve, "+30d");
    cluster.spawn(1, &mut serve);
    wait::until("node 1 leads", || cluster.elect_first());
    append(&cluster, "after");
    // The expiry of this key shows that the leader has looked for what is due.
    cluster.run(1, &words("put marker x --ttl 1s")).expect(0, &[]);
    wait::until("the marker expires", || cluster.run(1, &words("get marker")).code != Some(0));
    cluster.run(2, &words("get voucher")).expect(0, &[]);
    assert_contains(cluster.run(2, &words("log read orders")).text(), &["before", "after"]);
    wait::until("the clock is reported", || cluster.shows(1, Condition::ClockSkew));
    let status = cluster.run(1, &["status"]);
    assert_contains(status.text(), &["on node 1, the clock"]);
    assert!(!status.text().contains("cluster time"), "{status:?}");
    let doctor = cluster.run(1, &["doctor", "--data", ".", "--endpoints", &cluster.endpoint(1)]);
    assert_contains(doctor.text(), &["ahead of the local clock"]);
}

/// Regression: a node that had just fallen silent counted as reachable until its link timed out.
#[test]
fn quorum_is_raised_only_if_the_voters_answer_after_the_command() {
    let cluster = Cluster::start(layout(3));
    wait::until("node 1 leads", || cluster.elect_first());
    cluster.pause(3);
    cluster.run(1, &words("member quorum 3")).expect(1, &["node 3 is unreachable"]);
    cluster.resume(3);
    cluster.change_members(&words("member quorum 3"));
}

/// Regression: the hint blamed `--endpoints` and the quorum, although the leader had answered.
#[test]
fn transfer_to_a_stopped_node_points_to_the_member_list() {
    let mut cluster = Cluster::start(layout(3));
    wait::until("node 1 leads", || cluster.elect_first());
    cluster.kill(3);
    wait::until("the leader refuses the transfer", || {
        let refused = cluster.run(1, &words("member transfer 3 --timeout 2s"));
        refused.stderr.contains("node 3 is unreachable")
            && refused.expect(5, &[]).stderr.contains("hint: the new leader must be a running")
    });
}
