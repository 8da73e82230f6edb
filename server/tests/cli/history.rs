//! Tests of reads at past revisions, `history` and `compact` against a single-node cluster.

use std::io::Read;

use client::{ClientOptions, ErrorCode, KeyRange, Watch};
use kit::wait;
use serde_json::json;

use crate::support::{Node, Process, run_with_input};

#[test]
fn keys_are_read_and_counted_at_past_revisions() {
    let node = Node::with_history();
    assert_eq!(node.text(&["get", "city", "--revision", "2"]), "Bonn\n");
    assert_eq!(node.text(&["range", "--revision", "3"]), "city\tBerlin\n");
    assert_eq!(node.text(&["get", "--prefix", "ci", "--revision", "2"]), "city\tBonn\n");
    assert_eq!(node.text(&["count", "--revision", "4"]), "0\n");
    assert_eq!(node.text(&["count", "t"]), "1\n");
    node.run(&["get", "city", "--revision", "4"])
        .expect(3, &["key `city` does not exist at revision 4"]);

    node.put("city", "Rome");
    assert_eq!(node.text(&["range", "--reverse", "--keys-only"]), "town\ncity\n");
    assert_eq!(node.text(&["range", "--reverse", "--limit", "1"]), "town\tUlm\n");
}

#[test]
fn history_lists_the_newest_change_first() {
    let node = Node::with_history();
    let all = node.run(&["history", "city"]).expect(0, &[]);
    assert_eq!(all.text(), "4\tdeleted\n3\tset\tBerlin\n2\tcreated\tBonn\n");
    let last = node.run(&["history", "city", "--limit", "1", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(last["changes"], json!([{ "key": "city", "revision": 4, "change": "deleted" }]));
    assert_eq!((&last["more"], &last["revision"]), (&json!(true), &json!(5)));
    node.run(&["history", "village"]).expect(3, &["key `village` does not exist"]);
}

/// Regression: `history` escaped every value in a pipe, so that JSON did not reach `jq`.
#[test]
fn history_writes_a_value_without_a_line_break_to_a_pipe_unchanged() {
    let node = Node::with_history();
    node.put("path", r#"{"dir": "C:\\data"}"#);
    node.put("path", "two\nlines");
    let values = node.text(&["history", "path"]);
    let values: Vec<_> = values.lines().filter_map(|line| line.split('\t').nth(2)).collect();
    assert_eq!(values, [r"two\nlines", r#"{"dir": "C:\\data"}"#]);
}

/// Regression: `compact` left a gap in the archive of a backup agent, and warned only afterwards.
#[test]
fn compaction_that_discards_changes_of_a_reader_must_be_forced() {
    let node = Node::with_history();
    for (reader, position) in [("holdfast/backup/0a", "2"), ("search", "3")] {
        node.run(&["tail", "--as", reader, "--from", position, "--limit", "1"]).expect(0, &[]);
    }
    assert_eq!(node.run(&["compact", "3"]).expect(0, &[]).stderr, "");
    let agent = "`holdfast/backup/0a` still needs the changes from revision 3";
    node.run(&["compact", "5"]).expect(4, &[agent, "--force"]);
    let refused =
        node.with_client(ClientOptions::default(), async |client| client.compact(4).await);
    assert_eq!(refused.unwrap_err().code(), ErrorCode::ConditionFailed);
    assert_eq!(node.text(&["get", "city", "--revision", "3"]), "Berlin\n");

    assert_eq!(node.text(&["compact", "4", "--force"]), "revision 4\n");
    // The agent has nothing more to lose, but the other reader has.
    node.run(&["compact", "4"]).expect(0, &[]);
    node.run(&["compact", "5"]).expect(4, &["`search`"]);
    node.run(&["tail", "--forget", "search"]).expect(0, &[]);
    node.run(&["compact", "5"]).expect(0, &["`holdfast compact 6` discards them too"]);
    assert_eq!(node.text(&["compact", "6"]), "revision 5\n");
}

/// Regression: after a compaction between two pages, `range` went on at the latest revision and
/// `history` ended early, both with exit code 0.
#[test]
fn listing_fails_if_a_compaction_overtakes_it() {
    let node = Node::start();
    for command in [&["range"][..], &["get", "--prefix", "k"], &["history", "k1"]] {
        // Each value takes a page of its own, and is larger than the pipe.
        for key in ["k1", "k1", "k2"] {
            run_with_input(&mut node.client(&["put", key, "-"]), &vec![b'v'; 700_000])
                .expect(0, &[]);
        }
        let mut listing = Process::piped(&mut node.client(command));
        listing.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        node.run(&["compact", &node.put("k2", "newer").to_string()]).expect(0, &[]);
        let ended = listing.finish().expect(1, &["(compacted", "the output is incomplete"]);
        assert!(!ended.text().contains("newer"));
    }
}

#[test]
fn compacted_and_future_revisions_are_rejected_with_the_valid_range() {
    let node = Node::with_history();
    let compacted = node.run(&["compact", "3"]).expect(0, &[]);
    assert_eq!(compacted.text(), "revision 3\n");
    node.run(&["compact", "3"]).expect(0, &[]);
    for command in [&["get", "city"][..], &["range"], &["count"]] {
        let run = |revision| node.run(&[command, &["--revision", revision]].concat());
        run("2").expect(1, &["error: ", "3", "(compacted", "hint: `holdfast status`"]);
        run("9").expect(1, &["error: ", "5", "(future_revision", "hint: `holdfast status`"]);
    }
    node.run(&["compact", "9"]).expect(1, &["5", "(future_revision"]);

    let status = node.run(&["status", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(status[0]["history_revision"], 3);
    assert!(status[0]["history_ms"].is_u64() && status[0]["history_changes"].is_u64());
    assert!(node.run(&["status"]).text().contains("oldest readable revision 3"));
}

#[test]
fn tail_replays_from_disk_what_has_left_the_memory() {
    let mut node = Node::start_with(&["--history-changes-max", "2"]);
    let values: Vec<String> =
        (0..8).map(|number| number.to_string().repeat(30 * number + 1)).collect();
    for value in &values {
        node.put("key", value);
    }
    let read = |node: &Node| node.run(&["get", "key", "--revision", "2"]);
    let status = |node: &Node| node.run(&["status", "-o", "json"]).json()[0].clone();
    wait::until("the window is compacted", || status(&node)["history_revision"] == 8);
    read(&node).expect(1, &["is 8 for reads and previous values, and 1 for other watches"]);
    assert!(node.text(&["status"]).contains("watches can replay"));
    for _ in 0..2 {
        let tail = node.run(&["tail", "--from", "2", "--limit", "8", "-o", "json"]).expect(0, &[]);
        let replayed =
            tail.json_lines().into_iter().map(|line| line["changes"][0]["value"].clone());
        assert_eq!(replayed.collect::<Vec<_>>(), values);
        node.restart();
    }
    // Regression: the command printed only the start of the window.
    let compacted = node.text(&["compact", "5"]);
    assert_eq!(compacted, "revision 5 for watches; reads at past revisions start at 8\n");
    let repeated = node.run(&["compact", "3", "-o", "json"]).json();
    assert_eq!(repeated, json!({ "revision": 8, "feed_revision": 5 }));
    assert_eq!(status(&node)["feed_revision"], 5);
    node.run(&["tail", "--from", "2", "--limit", "1"]).expect(1, &["and 5 for other watches"]);
}

/// Regression: a run without a matching change ended a watch that does not wait.
#[test]
fn watch_that_does_not_wait_reads_past_runs_without_events() {
    let node = Node::start_with(&["--history-changes-max", "1"]);
    for key in ["other", "wanted"] {
        let revision = node.put(key, "1");
        node.put("other", "2");
        wait::until("the change has left the window", || {
            node.run(&["status", "-o", "json"]).json()[0]["history_revision"] == revision + 1
        });
    }
    let events = node.with_client(ClientOptions::default(), async |client| {
        let range = KeyRange::prefix("wanted");
        client.watch(Watch { wait: false, ..Watch::after(range, 1) }).await?.next().await
    });
    assert_eq!(events.unwrap().iter().map(|event| event.revision).collect::<Vec<_>>(), [4]);
}
