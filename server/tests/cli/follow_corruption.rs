//! Tests of `holdfast backup follow` on a cluster that has a corrupt old value.

use std::fs;

use client::ClientOptions;
use kit::wait;

use crate::support::archive::Archive;
use crate::support::{Node, layout};

const FLAGS: [&str; 8] = [
    "--history-changes-max",
    "10",
    "--slot-bytes",
    "2MiB",
    "--value-bytes-max",
    "256KiB",
    "--checkpoint-interval-bytes",
    "2MiB",
];
const MARKER: &str = "MARKER";

/// Starts `count` nodes, archives their first revision, and then writes and overwrites [`MARKER`].
/// Returns once only the feed needs that value.
fn with_old_value(count: u64, archive: &Archive) -> Node {
    let node = Node::of(layout(count).flags(FLAGS));
    let revision = node.put("key", "first");
    let agent = archive.follow(&node, &[]);
    agent.wait_for(revision);
    agent.stop();
    node.put("key", &MARKER.repeat(100));
    for _ in 0..2 {
        let revision = node.with_client(ClientOptions::default(), async |client| {
            let client = client.with_timeout(wait::TIMEOUT);
            for _ in 0..30 {
                client.put("key", vec![7; 200_000]).await.unwrap();
            }
            client.put("key", "last").await.unwrap()
        });
        wait::until("the window is compacted", || {
            let nodes = node.run(&["status", "-o", "json"]).json();
            let is_past =
                |it: &serde_json::Value| it["history_revision"].as_u64() > Some(revision - 15);
            nodes.as_array().unwrap().iter().all(is_past)
        });
    }
    node
}

/// Corrupts every copy of [`MARKER`] on a stopped node.
fn corrupt(node: &Node, id: u64) {
    let mut count = 0;
    for file in fs::read_dir(node.cluster.data(id).join("seg")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(MARKER.len()).position(|it| it == MARKER.as_bytes()) {
            bytes[at + 50] = b'?';
            fs::write(path, bytes).unwrap();
            count += 1;
        }
    }
    assert!(count > 0, "the feed keeps the value");
}

/// Regression: the agent retried forever, and took no base.
#[test]
fn value_that_no_member_can_read_leads_to_a_base_and_a_gap() {
    let archive = Archive::new();
    let mut node = with_old_value(1, &archive);
    node.stop();
    corrupt(&node, 1);
    node.start_again();
    node.put("key", "current");
    let agent = archive.follow(&node, &["--timeout", "1s"]);
    agent.wait_for_log("the archive has a gap");
    agent.wait_for(node.put("new", "data"));
    assert_eq!([agent.metric("gaps"), agent.metric("history_losses_total")], [Some(1); 2]);
    agent.stop();
    let restored = Node::start();
    restored.run(&["backup", "restore", &archive.url()]).expect(0, &[]);
    assert_eq!(restored.text(&["range"]), "key\tcurrent\nnew\tdata\n");
}

#[test]
fn value_that_only_a_stopped_member_has_leads_to_a_base_but_no_gap() {
    let archive = Archive::new();
    let mut node = with_old_value(3, &archive);
    (1..=3).for_each(|id| assert!(node.cluster.stop(id).success()));
    for id in [1, 2] {
        corrupt(&node, id);
        node.cluster.start_node(id);
    }
    node.cluster.wait_until_serving(1);
    let revision = node.put("key", "current");
    let agent = archive.follow(&node, &["--timeout", "1s", "--base-every", "5s"]);
    agent.wait_for(revision);
    // The agent would have given up by the time of the third base.
    wait::until("more bases are taken", || agent.metric("bases_total") >= Some(3));
    node.cluster.start_node(3);
    wait::until("the archive has no gap", || archive.run("verify", &[]).code == Some(0));
    assert_eq!([agent.metric("gaps"), agent.metric("history_losses_total")], [Some(0); 2]);
}
