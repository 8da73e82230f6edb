//! Tests of what the commands that list, limit and delete logs report and refuse.

use kit::wait;
use serde_json::json;

use super::{append_lines, log, node_with_a_log, positions, read, status};
use crate::support::{Node, assert_line};

/// Regression: a consumer that had lost messages looked like one that had read them, and a read
/// from a time skipped them without an error.
#[test]
fn lost_messages_are_reported_as_missed() {
    let (node, positions) = node_with_a_log();
    read(&node, "l --as current");
    read(&node, "l --as stopped --limit 1");
    log(&node, &format!("trim l --before {}", positions[3] + 1)).expect(0, &[]);
    let consumers = status(&node)["consumers"].clone();
    assert_eq!([&consumers[0]["missed"], &consumers[1]["missed"]], [false, true]);
    let listed = log(&node, "list");
    assert_line(listed.text(), &["current", " no"]);
    assert_line(listed.text(), &["stopped", " yes"]);
    log(&node, "append l e").expect(0, &[]);
    for line in ["l --since 2020-01-01T00:00:00Z", "l --since 2020-01-01T00:00:00Z --as new"] {
        log(&node, &format!("read {line}")).expect(1, &["messages_missed"]);
        assert_eq!(read(&node, &format!("{line} --skip-missed")), "e");
    }
}

/// Regression: no command named the producers, and `forget` succeeded for any name.
#[test]
fn named_producers_are_listed_and_only_those_can_be_forgotten() {
    let node = Node::start();
    append_lines(&node, "l --as import", "a\nb\n").expect(0, &[]);
    log(&node, "forget l --producer imprt").expect(3, &["has no producer `imprt`"]);
    assert_eq!(status(&node)["named_producers"], json!([{ "name": "import", "messages": 2 }]));
    assert_line(log(&node, "list").text(), &["l ", " import ", " 2"]);
    log(&node, "forget l --producer import").expect(0, &[]);
    assert_eq!(status(&node)["named_producers"], json!([]));
}

/// Regression: a script could not tell which position to pass to `--after` next.
#[test]
fn failed_after_shows_the_last_position() {
    let (node, positions) = node_with_a_log();
    let part = format!("it is {} ", positions[3]);
    assert_eq!(log(&node, "append l x --after 0").expect(4, &[&part]).text(), "");
    let failed = log(&node, "append l x --after 0 -o json").expect(4, &[]).json();
    assert_eq!(failed, json!({ "appended": false, "last_position": positions[3] }));
}

/// Regression: `retain --bytes 10`, with the unit forgotten, emptied a log without a word.
#[test]
fn retain_and_trim_report_what_they_discard() {
    let node = Node::start();
    for name in ["retained", "trimmed"] {
        let append = |value| positions(log(&node, &format!("append {name} {value}")))[0];
        let last = ["a", "b", "c"].map(append)[2];
        read(&node, &format!("{name} --as behind --limit 1"));
        read(&node, &format!("{name} --as current --limit 2"));
        let line = match name {
            "retained" => "retain retained --bytes 1B".to_owned(),
            _ => format!("trim trimmed --before {last}"),
        };
        let parts = ["would discard 2 messages", "1 consumer would miss messages: `behind`"];
        let preview = log(&node, &format!("{line} --dry-run -o json")).expect(0, &parts).json();
        let fields = ["discarded", "overtaken_consumers", "dry_run"].map(|field| &preview[field]);
        assert_eq!(json!(fields), json!([2, ["behind"], true]));
        assert_eq!(read(&node, name), "a b c");
        log(&node, &line)
            .expect(0, &["discarded 2 messages", "1 consumer missed messages: `behind`"]);
        assert_eq!(read(&node, name), "c");
    }
    log(&node, "retain trimmed --bytes 10").expect(2, &["needs a unit"]);
    log(&node, "trim trimmed --before 1000000 --dry-run").expect(1, &["future_revision"]);
    log(&node, "retain new --age 1h --dry-run").expect(0, &["would discard 0 messages"]);
    log(&node, "retain new").expect(3, &[]);
}

/// Regression: a delete took the unread messages of consumers with it, and they never noticed.
#[test]
fn delete_refuses_while_a_consumer_has_unread_messages() {
    let (node, _) = node_with_a_log();
    read(&node, "l --as billing --limit 1");
    log(&node, "delete l").expect(1, &["`billing` of log `l` has 3 unread messages", "--force"]);
    assert_eq!(read(&node, "l"), "a b c d");
    log(&node, "delete l --force").expect(0, &[]);
    log(&node, "append l e").expect(0, &[]);
    log(&node, "read l --as billing").expect(1, &["messages_missed"]);
    assert_eq!(read(&node, "l --as billing --skip-missed"), "e");
    log(&node, "delete l").expect(0, &[]);
}

#[test]
fn list_shows_the_age_of_the_oldest_unread_message() {
    let (node, _) = node_with_a_log();
    read(&node, "l --as current");
    read(&node, "l --as stopped --limit 1");
    wait::until("the lag has an age", || {
        status(&node)["consumers"][1]["lag_ms"].as_u64() > Some(0)
    });
    assert_eq!(status(&node)["consumers"][0]["lag_ms"], 0);
    let listed = log(&node, "list");
    assert_line(listed.text(), &["LAG", "AGE"]);
    assert_line(listed.text(), &["current", " - "]);
    assert_line(listed.text(), &["stopped", "s  "]);
}
