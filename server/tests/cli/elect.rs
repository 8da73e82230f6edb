//! Tests of `holdfast elect` against a single-node cluster.

use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Node, Process};

#[test]
fn candidates_are_elected_in_order_and_observed() {
    let node = Node::start();
    let start = |arguments: &[&str]| {
        Process::spawn(node.client(&["elect"]).args(arguments).stdout(Stdio::piped()))
    };
    let mut first = start(&["main", "one"]);
    let token: u64 = first.read_until(|_| true).parse().unwrap();
    let mut observer = start(&["--observe", "main"]);
    assert_eq!(observer.read_until(|_| true), "one");
    node.run(&["elect", "main", "none", "--try"]).expect(4, &["the leadership of `main` is held"]);
    let show = "echo $HOLDFAST_LOCK $HOLDFAST_FENCE; read line";
    let mut second = node.client(&["elect", "main", "two", "--", "sh", "-c", show]);
    let mut second = Process::spawn(second.stdin(Stdio::piped()).stdout(Stdio::piped()));
    first.signal(Signal::TERM);
    assert_eq!(first.wait().code(), Some(0));
    let shown = second.read_until(|line| line.starts_with("main "));
    assert!(shown["main ".len()..].parse::<u64>().unwrap() > token);
    assert_eq!(observer.read_until(|_| true), "two");
    assert_eq!(node.run(&["get", "elections/main"]).expect(0, &[]).text(), "two\n");
    drop(second.0.stdin.take());
    assert_eq!(second.wait().code(), Some(1));
    node.run(&["get", "elections/main"]).expect(3, &[]);
}

/// Regression test: when an election lost its leader, `elect --observe` reported the loss only on
/// stderr, where scripts did not see it.
#[test]
fn observer_prints_the_leader_or_null_as_json() {
    let node = Node::start();
    let mut observer = node.client(&["elect", "--observe", "main", "-o", "json"]);
    let mut observer = Process::spawn(observer.stdout(Stdio::piped()));
    assert_eq!(observer.read_until(|_| true), "null");
    node.run(&["elect", "main", "one\ntwo", "--", "true"]).expect(0, &[]);
    let leader: Value = serde_json::from_str(&observer.read_until(|_| true)).unwrap();
    assert_eq!(leader["value"], "one\ntwo");
    assert!(leader["session"].is_u64() && leader["revision"].is_u64(), "{leader}");
    assert_eq!(observer.read_until(|_| true), "null");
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
