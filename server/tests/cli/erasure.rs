//! Follows the section "Erase deleted data" of the manual, and searches the files for the data.

use std::fs;
use std::path::Path;

use client::ClientOptions;
use kit::wait;

use crate::support::archive::Archive;
use crate::support::{Node, layout};

const FLAGS: [&str; 6] =
    ["--slot-bytes", "1MiB", "--value-bytes-max", "160KiB", "--checkpoint-interval-bytes", "2MiB"];
/// Every secret key and value contains this text, and nothing else does.
const SECRET: &str = "7f3a-secret";

fn is_found(path: &Path) -> bool {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().any(|entry| is_found(&entry.unwrap().path()));
    }
    // A running node may have renamed the file.
    fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET))
}

/// Stores secrets among values that stay live, deletes them, and compacts the history. A small
/// value is also stored in checkpoints and runs.
fn write_delete_and_compact(node: &mut Node) {
    node.put("kept/before", &"k".repeat(500));
    node.put("gone/small", SECRET);
    node.put("gone/large", &SECRET.repeat(100));
    node.put(&format!("gone/{SECRET}"), "value");
    node.put("overwritten", &SECRET.repeat(100));
    node.with_client(ClientOptions::default(), async |client| {
        for number in 0..20 {
            client.put(format!("kept/{number}"), vec![b'k'; 100_000]).await.unwrap();
        }
    });
    node.put("overwritten", "public");
    node.run(&["del", "--prefix", "gone/"]).expect(0, &[]);
    let revision = node.put("erased", "1");
    node.run(&["compact", "--force", &revision.to_string()]).expect(0, &[]);
}

/// Without this step, a new member receives the old log or an old checkpoint.
fn write_two_checkpoints(node: &Node) {
    let counts = || {
        [1, 2, 3].map(|id| {
            node.cluster.metric(id, r#"holdfast_checkpoints_total{result="ok"}"#).unwrap()
        })
    };
    let (before, filler) = (counts(), "f".repeat(100_000));
    wait::until("every node has written two checkpoints", || {
        (0..3).for_each(|_| drop(node.run(&["put", "filler", &filler])));
        counts().into_iter().zip(before).all(|(now, before)| now >= before + 2.0)
    });
}

#[test]
fn replacing_each_member_erases_deleted_data() {
    let mut node = Node::of(layout(3).flags(FLAGS));
    write_delete_and_compact(&mut node);
    write_two_checkpoints(&node);
    for id in [2, 3, 1] {
        assert!(is_found(&node.cluster.data(id)), "node {id}");
        node.cluster.rejoin(id);
        let endpoints = node.cluster.endpoints().join(",");
        node.cluster.change_members(&[
            "member",
            "replace",
            &id.to_string(),
            "--endpoints",
            &endpoints,
        ]);
        node.cluster.wait_until_serving(id);
    }
    assert_eq!(node.text(&["count", "kept/"]), "21\n");
    for id in 1..=3 {
        assert!(node.cluster.stop(id).success());
        assert!(!is_found(&node.cluster.data(id)), "node {id}");
    }
}

#[test]
fn restoring_a_new_backup_erases_deleted_data() {
    let (mut node, old, new) = (Node::of(layout(1).flags(FLAGS)), Archive::new(), Archive::new());
    let agent = old.follow(&node, &[]);
    agent.wait_for(node.put("gone/archived", SECRET));
    agent.stop();
    write_delete_and_compact(&mut node);
    assert!(is_found(&node.directory()) && is_found(old.0.root()));

    let backup = node.save();
    node.stop();
    node.cluster.wipe(1);
    node.start_again();
    node.restore(&backup, &[]).expect(0, &[]);
    let agent = new.follow(&node, &[]);
    agent.wait_for(node.put("restored", "1"));
    agent.stop();
    assert_eq!(node.text(&["count", "kept/"]), "21\n");
    node.stop();
    assert!(!is_found(&node.directory()) && !is_found(new.0.root()));
    assert!(!String::from_utf8_lossy(&backup).contains(SECRET));
}
