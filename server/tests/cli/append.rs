//! Tests of `holdfast append`, and of records under permissions, quotas and restores.

use crate::support::{Node, run_with_input, words};

/// Appends a record, and returns its position.
fn append(node: &Node, value: &str) -> u64 {
    let key = node.text(&["append", "log/", value]);
    key.trim().strip_prefix("log/").unwrap().parse().unwrap()
}

#[test]
fn append_prints_a_key_that_get_reads() {
    let node = Node::start();
    let key = node.text(&["append", "log/", "first"]);
    assert_eq!(key, "log/00000000000000000002\n");
    assert_eq!(node.text(&["get", key.trim()]), "first\n");
    let large = vec![b'x'; 1 << 20];
    let mut command = node.client(&["append", "log/", "--ttl", "1h", "-o", "json"]);
    let reply = run_with_input(&mut command, &large).expect(0, &[]).json();
    assert_eq!((reply["position"].as_u64(), reply["revision"].as_u64()), (Some(3), Some(3)));
    assert_eq!(node.text(&["get", reply["key"].as_str().unwrap()]).trim().as_bytes(), large);
}

#[test]
fn lines_become_records_in_order_also_if_a_batch_exceeds_the_limit() {
    let node = Node::start_with(&["--value-bytes-max", "16KiB"]);
    let lines: Vec<String> = (0..2_000).map(|line| "x".repeat(line % 70)).collect();
    let mut command = node.client(&["append", "log/", "--lines"]);
    let keys = run_with_input(&mut command, lines.join("\n").as_bytes()).expect(0, &[]);
    let expected = keys.text().lines().zip(&lines).map(|(key, line)| format!("{key}\t{line}"));
    assert_eq!(keys.text().lines().count(), lines.len());
    assert!(node.text(&["range", "log/"]).lines().eq(expected));
    let long = "x".repeat(17 << 10);
    run_with_input(&mut node.client(&["append", "log/", "--lines"]), long.as_bytes())
        .expect(1, &["16384"]);
}

#[test]
fn positions_rise_across_a_trim_a_restart_and_a_restore() {
    let mut node = Node::start();
    let first = append(&node, "saved");
    let backup = node.save();
    node.text(&["del", "--prefix", "log/"]);
    node.restart();
    let lost = append(&node, "lost");
    let restored = Node::start();
    restored.restore(&backup, &[]).expect(0, &[]);
    assert!(first < lost && lost < append(&restored, "new"));
    let values = restored.text(&["range", "log/"]);
    assert!(values.lines().map(|line| line.split_once('\t').unwrap().1).eq(["saved", "new"]));
}

#[test]
fn user_needs_write_permission_for_all_positions_of_the_prefix() {
    let node = Node::start();
    node.add_root();
    for grant in ["--prefix log/", "--prefix other/0"] {
        node.run_as("root", &words(&format!("role grant app write {grant}"))).expect(0, &[]);
    }
    node.add_user("ann", "app");
    node.run_as("ann", &words("append log/ a")).expect(0, &[]);
    node.run_as("ann", &words("append other/ a")).expect(1, &["permission_denied"]);
}

#[test]
fn quota_limits_records() {
    let node = Node::start();
    node.text(&["quota", "set", "--prefix", "log/", "--keys", "1"]);
    append(&node, "a");
    let refused = node.run(&["append", "log/", "b"]);
    refused.expect(1, &["quota exceeded"]);
}
