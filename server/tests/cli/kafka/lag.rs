//! Tests of how `log list`, the console and the metrics show consumer groups.

use kit::cluster::Port;
use kit::wait;
use serde_json::{Value, json};

use super::start;
use super::wire::{batch, commit, metadata, produce};
use crate::support::http::get_console;
use crate::support::{Node, words};

const PARTITION: (&str, i32) = ("orders", 0);
const LAG: &str = r#"holdfast_log_consumer_lag_messages{log="orders/0",consumer="@group/billing"}"#;

/// Starts a node whose partition has five messages, of which the group `billing` has committed two.
fn node_with_a_group() -> (Node, String) {
    let (node, address) = start(&[]);
    assert_eq!(metadata(&address, "orders").error, 0);
    for offset in 0..5 {
        assert_eq!(produce(&address, PARTITION, &batch(0, b"paid")), Ok(offset));
    }
    wait::until("the group commits", || commit(&address, "billing", PARTITION, 2).is_ok());
    (node, address)
}

fn list(node: &Node) -> Value {
    node.run(&words("log list --prefix orders/ -o json")).expect(0, &[]).json()
}

fn progress(group: &Value) -> Value {
    ["name", "offset", "lag", "missed"].into_iter().map(|field| group[field].clone()).collect()
}

#[test]
fn list_and_console_show_groups_beside_consumers() {
    let (node, _) = node_with_a_group();
    node.text(&words("log read orders/0 --as audit --limit 1"));
    let (expected, log) = (json!(["billing", 2, 3, false]), &list(&node)["logs"][0]);
    assert_eq!(progress(&log["groups"][0]), expected);
    assert_eq!(log["groups"][0]["id"], state::log_name_id(b"@group/billing"));
    assert_eq!(log["consumers"].as_array().unwrap().len(), 1, "{log}");
    let text = node.text(&words("log list"));
    let is_row = |line: &str| line.split_whitespace().take(4).eq(["orders/0", "billing", "2", "3"]);
    assert!(text.lines().any(is_row), "{text}");

    let console = |path| get_console(&node.address(Port::Admin), path, "").1;
    assert_eq!(progress(&console("log?name=orders/0")["log"]["groups"][0]), expected);
    let page = console("logs?prefix=orders/");
    assert_eq!(progress(&page["logs"][0]["groups"][0]), expected);
    assert_eq!(page["omits_groups"], false);
}

#[test]
fn metrics_follow_a_group_and_need_no_kafka_client_after_a_restart() {
    let (mut node, address) = node_with_a_group();
    let metrics = |node: &Node| {
        [LAG, "holdfast_overtaken_consumers", "holdfast_omitted_groups"]
            .map(|it| node.cluster.metric(1, it))
    };
    assert_eq!(metrics(&node), [3.0, 0.0, 0.0].map(Some));
    commit(&address, "billing", PARTITION, 3).unwrap();
    assert_eq!(metrics(&node), [2.0, 0.0, 0.0].map(Some));

    let last = list(&node)["logs"][0]["last"].to_string();
    node.text(&["log", "trim", "orders/0", "--before", &last]);
    node.restart();
    assert_eq!(metrics(&node), [2.0, 1.0, 0.0].map(Some));

    node.text(&words("log delete @group/billing"));
    assert_eq!(metrics(&node), [None, Some(0.0), Some(0.0)]);
}

#[test]
fn corrupt_group_is_reported_and_hides_no_other() {
    let (node, _) = node_with_a_group();
    node.text(&words("log append @group/audit garbage"));
    node.run(&words("log list")).expect(0, &["offsets of group `audit` are missing"]);
    assert_eq!(list(&node)["unreadable_groups"], json!(["audit"]));
    assert_eq!(get_console(&node.address(Port::Admin), "logs", "").1["omits_groups"], true);
    assert_eq!(node.cluster.metric(1, "holdfast_omitted_groups"), Some(1.0));
    assert_eq!(node.cluster.metric(1, LAG), Some(3.0));
}

#[test]
fn user_sees_only_permitted_groups_and_metrics_hide_their_names() {
    let (node, address) = node_with_a_group();
    for group in ["audit", "payroll"] {
        commit(&address, group, PARTITION, 1).unwrap();
    }
    node.add_root();
    for line in [
        "role grant app read --prefix orders/",
        "role grant app read --prefix @group/audit",
        "role grant app write --prefix @group/billing",
    ] {
        node.run_as("root", &words(line)).expect(0, &[]);
    }
    node.add_user("app", "app");
    let list =
        node.run_as("app", &words("log list --prefix orders/ -o json")).expect(0, &[]).json();
    let groups = list["logs"][0]["groups"].as_array().unwrap();
    assert_eq!(groups.iter().map(|it| &it["name"]).collect::<Vec<_>>(), ["audit", "billing"]);

    let page = node.cluster.page(1, "/metrics").unwrap();
    assert!(page.contains(&format!("consumer={}}} 3", groups[1]["id"])), "{page}");
    assert!(!page.contains("billing"), "{page}");
}

#[test]
fn consumer_near_a_retention_limit_is_counted_until_it_catches_up() {
    let (node, address) = node_with_a_group();
    let lagging = || node.cluster.metric(1, "holdfast_lagging_consumers");
    let bytes = format!("{}B", list(&node)["logs"][0]["bytes"]);
    node.text(&["log", "retain", "orders/0", "--bytes", &bytes]);
    for (offset, expected) in [(2, 0.0), (1, 1.0), (5, 0.0)] {
        commit(&address, "billing", PARTITION, offset).unwrap();
        assert_eq!(lagging(), Some(expected), "{offset}");
    }
}

/// Regression: these commands considered only native consumers.
#[test]
fn commands_that_discard_unread_messages_name_the_group() {
    let (node, address) = node_with_a_group();
    let last = list(&node)["logs"][0]["last"].to_string();
    let trim = ["log", "trim", "orders/0", "--before", &last, "--dry-run"];
    node.run(&trim).expect(0, &["`@group/billing`"]);
    node.run(&words("log retain orders/0 --bytes 1B --dry-run")).expect(0, &["`@group/billing`"]);
    node.text(&words("log append events first"));
    commit(&address, "billing", ("events", 0), 0).unwrap();
    node.run(&words("log delete events")).expect(1, &["`@group/billing`", "1 unread message"]);
}
