//! Tests of `holdfast elect` against a single-node cluster.

use rustix::process::Signal;
use serde_json::Value;

use crate::support::Node;

#[test]
fn candidates_are_elected_in_order_and_observed() {
    let node = Node::start();
    let start = |arguments: &[&str]| node.spawn(&[&["elect"], arguments].concat());
    let mut first = start(&["main", "one"]);
    let token: u64 = first.read_line().parse().unwrap();
    let mut observer = start(&["--observe", "main"]);
    assert_eq!(observer.read_line(), "one");
    node.run(&["elect", "main", "none", "--try"]).expect(4, &["the leadership of `main` is held"]);
    let show = "echo $HOLDFAST_LOCK $HOLDFAST_FENCE; read line";
    let mut second = node.spawn(&["elect", "main", "two", "--", "sh", "-c", show]);
    first.stop(Signal::TERM).expect(0, &[]);
    let shown = second.read_until(|line| line.starts_with("main "));
    assert!(shown["main ".len()..].parse::<u64>().unwrap() > token);
    assert_eq!(observer.read_line(), "two");
    assert_eq!(node.text(&["get", "elections/main"]), "two\n");
    assert_eq!(second.wait().code(), Some(1));
    node.run(&["get", "elections/main"]).expect(3, &[]);
}

/// Regression test: when an election lost its leader, `elect --observe` reported the loss only on
/// stderr, where scripts did not see it.
#[test]
fn observer_prints_the_leader_or_null_as_json() {
    let node = Node::start();
    let mut observer = node.spawn(&["elect", "--observe", "main", "-o", "json"]);
    assert_eq!(observer.read_line(), "null");
    node.run(&["elect", "main", "one\ntwo", "--", "true"]).expect(0, &[]);
    let leader: Value = serde_json::from_str(&observer.read_line()).unwrap();
    assert_eq!(leader["value"], "one\ntwo");
    assert!(leader["session"].is_u64() && leader["revision"].is_u64(), "{leader}");
    assert_eq!(observer.read_line(), "null");
}

/// Regression test: the winner of an election publishes a value. If the cluster rejected that
/// value, the election's lock stayed held until the winner's session expired.
#[test]
fn leadership_is_released_if_its_value_is_rejected() {
    let node = Node::start_with(&["--value-bytes-max", "1KiB"]);
    let long = "x".repeat(2_000);
    let rejected = ["elect", "main", &long, "--ttl", "24h", "--", "echo", "ran"];
    let rejected = node.run(&rejected).expect(1, &["error: ", "--value-bytes-max"]);
    assert_eq!(rejected.text(), "");
    node.run(&["lock", "main", "--try", "--", "true"]).expect(0, &[]);
}
