//! Tests of numbered keys under permissions, quotas and restores.

use crate::support::{Dir, Node, Run, login, run_with_input, words};

/// Puts one numbered key, and returns its number.
fn put(node: &Node, value: &str) -> u64 {
    node.put_numbered("log/", value, 1)
}

fn try_put(node: &Node, prefix: &str, flags: &[&str]) -> Run {
    run_with_input(node.client(&["txn"]).args(flags), &Node::numbered_puts(prefix, "v", 1))
}

#[test]
fn number_is_part_of_a_key_that_get_reads() {
    let (node, large) = (Node::start(), "x".repeat(1 << 20));
    assert_eq!((put(&node, "first"), put(&node, &large)), (2, 3));
    assert_eq!(node.text(&["get", "log/00000000000000000002"]), "first\n");
    assert!(node.text(&["get", "log/00000000000000000003"]).trim() == large);
}

#[test]
fn numbers_rise_across_a_delete_a_restart_and_a_restore() {
    let mut node = Node::start();
    let first = put(&node, "saved");
    let backup = node.save();
    node.text(&["del", "--prefix", "log/"]);
    node.restart();
    let lost = put(&node, "lost");
    let restored = Node::start();
    restored.restore(&backup, &[]).expect(0, &[]);
    assert!(first < lost && lost < put(&restored, "new"));
    let values = restored.text(&["range", "log/"]);
    assert!(values.lines().map(|line| line.split_once('\t').unwrap().1).eq(["saved", "new"]));
}

/// Starts a node whose numbers are far ahead of its revision, and returns the last one.
fn node_with_a_batch() -> (Node, u64) {
    let node = Node::start();
    node.put_numbered("log/", "earlier", 500);
    let last = put(&node, "last");
    (node, last)
}

/// Regression: an import or a restore into a running cluster left the counter behind the copied
/// keys, so numbered puts failed, and repeated numbers once the keys were deleted.
#[test]
fn numbers_continue_after_copied_keys_that_were_deleted() {
    let ((source, last), dir) = (node_with_a_batch(), Dir::new());
    let (backup, export) = (dir.path("backup"), dir.path("export"));
    source.text(&["backup", "save", &backup]);
    source.text(&["export", "etcd", &export]);
    let restore = ["backup", "restore", &backup, "--into-live", "--prefix", "log/", "--yes"];
    for copy in [
        vec!["import", "etcd", &export, "--first-revision", "source"],
        [&restore[..], &["--other-cluster"]].concat(),
        [&restore[..], &["--only-missing"]].concat(),
    ] {
        let target = Node::start();
        target.run(&copy).expect(0, &[]);
        assert_eq!(target.text(&["range"]), source.text(&["range"]), "{copy:?}");
        target.text(&["del", "--prefix", "log/"]);
        assert!(put(&target, "new") > last, "{copy:?}");
    }
}

/// Regression: a numbered key that a put had copied made all numbered puts to its prefix fail.
#[test]
fn number_follows_a_key_that_was_put_unless_it_is_ahead_of_the_clock() {
    let node = Node::start();
    node.text(&["put", "log/00000000000000005000", "copied"]);
    node.text(&["put", "log/00000000000000005000/note", "not numbered"]);
    assert_eq!(put(&node, "next"), 5_001);
    node.text(&["put", "log/09000000000000000000", "would exhaust the counter"]);
    assert!(!try_put(&node, "log/", &[]).text().contains("log/"));
    node.text(&["del", "log/09000000000000000000"]);
    assert!((5_002..5_010).contains(&put(&node, "later")));
}

#[test]
fn user_needs_write_permission_for_all_numbers_of_the_prefix() {
    let node = Node::start();
    node.add_root();
    for grant in ["--prefix log/", "--prefix other/0"] {
        node.run_as("root", &words(&format!("role grant app write {grant}"))).expect(0, &[]);
    }
    node.add_user("ann", "app");
    try_put(&node, "log/", &login("ann")).expect(0, &[]);
    try_put(&node, "other/", &login("ann")).expect(1, &["permission_denied"]);
}

#[test]
fn quota_limits_numbered_keys() {
    let node = Node::start();
    node.text(&["quota", "set", "--prefix", "log/", "--keys", "1"]);
    put(&node, "a");
    try_put(&node, "log/", &[]).expect(1, &["quota exceeded"]);
}
