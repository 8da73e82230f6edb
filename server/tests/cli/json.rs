//! Tests of `-o json` on the commands that change members, users, roles and certificates.

use std::path::Path;

use kit::wait;
use serde_json::json;

use crate::support::{Cluster, Node, holdfast, layout, run, words};

/// The words of `line`, followed by `-o json`.
fn with_json(line: &str) -> Vec<&str> {
    line.split(' ').chain(["-o", "json"]).collect()
}

#[test]
fn user_and_role_changes_print_json_on_request_and_nothing_otherwise() {
    let node = Node::start();
    let changes = [
        (
            "role grant r read,write --all",
            json!({ "role": "r", "verbs": ["read", "write"], "granted": true }),
        ),
        ("role revoke r write --all", json!({ "role": "r", "verbs": ["write"], "revoked": true })),
        ("user add u --no-password --role r", json!({ "user": "u", "roles": ["r"] })),
        (
            "user password u --new-password-file password",
            json!({ "user": "u", "password_changed": true }),
        ),
        ("user revoke u r", json!({ "user": "u", "role": "r", "revoked": true })),
        ("user grant u r", json!({ "user": "u", "role": "r", "granted": true })),
        ("user remove u", json!({ "user": "u", "removed": true })),
        ("role remove r", json!({ "role": "r", "removed": true })),
    ];
    for (line, expected) in &changes {
        assert_eq!(node.run(&with_json(line)).expect(0, &[]).json(), *expected, "{line}");
    }
    for (line, _) in &changes {
        assert_eq!(node.text(&words(line)), "", "{line}");
    }
}

#[test]
fn cert_prints_the_paths_of_the_new_files_as_json() {
    let dir = tempfile::tempdir().unwrap();
    for (line, name) in [("cert ca", "ca"), ("cert node db1", "db1"), ("cert user app", "app")] {
        let issued = run(holdfast(&with_json(line)).arg("--dir").arg(dir.path())).expect(0, &[]);
        let path = |extension| dir.path().join(name).with_extension(extension);
        assert_eq!(issued.json(), json!({ "cert": path("crt"), "key": path("key") }));
    }
}

#[test]
fn offline_member_commands_print_json() {
    let mut node = Node::start();
    node.put("city", "Berlin");
    node.stop();
    let offline =
        |line| run(holdfast(&with_json(line)).arg(node.directory())).expect(0, &[]).json();

    let cluster = offline("member force-new-cluster --yes");
    assert_eq!((&cluster["node"], &cluster["keys"]), (&json!(1), &json!(1)));
    assert!(cluster["cluster"].is_string(), "{cluster}");
    assert!(cluster["last_index"].is_u64() && cluster["revision"].is_u64(), "{cluster}");
    let rebuilt = offline("member rebuild --yes --force");
    assert_eq!(rebuilt["node"], 1);
    assert!(Path::new(rebuilt["old_log"].as_str().unwrap()).is_dir(), "{rebuilt}");
    assert_eq!(offline("member force-vote"), json!({ "changed": true }));
    assert_eq!(offline("member force-vote"), json!({ "changed": false }));
}

#[test]
fn membership_changes_print_json() {
    let mut cluster = Cluster::start(layout(3));
    let change = |cluster: &Cluster, line| cluster.change_members(&with_json(line)).json();
    assert_eq!(change(&cluster, "member transfer 1"), json!({ "leader": 1 }));
    let quorums = json!({ "election_quorum": 2, "commit_quorum": 2 });
    assert_eq!(change(&cluster, "member quorum 0"), quorums);

    assert_eq!(change(&cluster, "member priority 3 7"), json!({ "node": 3, "priority": 7 }));
    let priority =
        |cluster: &Cluster| change(cluster, "member list")["members"][2]["priority"].clone();
    run(&mut cluster.client(1, &["member", "transfer", "2"])).expect(0, &["member priority 3 0"]);
    run(&mut cluster.client(1, &["member", "priority", "9", "1"])).expect(3, &["not a member"]);

    cluster.rejoin(3);
    // Regression: an interrupted replacement lost the priority without notice.
    let replaced = cluster.change_members(&with_json("member replace 3"));
    let replaced = replaced.expect(0, &["`holdfast member priority 3 7`"]);
    assert_eq!(replaced.json(), json!({ "node": 3, "replaced": 3 }));
    wait::until("the replacement has the priority", || priority(&cluster) == 7);
    assert_eq!(change(&cluster, "member remove 3"), json!({ "node": 3, "removed": true }));
    cluster.rejoin(3);
    let learner = json!({ "node": 3, "role": "learner" });
    assert_eq!(change(&cluster, "member add 3 --learner"), learner);
    // Regression: replacing a learner under the same ID made it a voter.
    cluster.rejoin(3);
    assert_eq!(change(&cluster, "member replace 3"), json!({ "node": 3, "replaced": 3 }));
    assert_eq!(change(&cluster, "member list")["members"][2]["role"], "learner");
    assert_eq!(change(&cluster, "member promote 3"), json!({ "node": 3, "role": "voter" }));
}

/// Regression: the new node got the priority after the removal, so an interruption lost it.
#[test]
fn replacement_with_a_new_id_has_the_priority_before_the_old_member_is_removed() {
    let mut cluster = Cluster::start(layout(3));
    for line in ["member transfer 1", "member remove 3", "member priority 2 7"] {
        cluster.change_members(&with_json(line));
    }
    cluster.rejoin(3);
    let mut list = cluster.client(1, &with_json("member list"));
    let observer = std::thread::spawn(move || {
        wait::until_some("node 2 is removed", || {
            let listed = Some(run(&mut list)).filter(|it| it.code == Some(0))?.json();
            Some(listed["members"][1].clone()).filter(|member| member["node"] == 3)
        })
    });
    cluster.change_members(&["member", "replace", "2", "3"]);
    assert_eq!(observer.join().unwrap()["priority"], 7);
}
