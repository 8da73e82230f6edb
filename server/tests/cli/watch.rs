//! Tests of `holdfast watch` and `holdfast tail` against a single-node cluster.

use std::io::Read;

use kit::wait;
use rustix::process::Signal;
use serde_json::{Value, json};
use support::clock::Clock;

use crate::support::{Node, Process, run_with_input, words};

#[test]
fn watch_reports_past_and_new_changes() {
    let node = Node::with_history();
    let past = node.run(&["watch", "city", "--revision", "2", "--limit", "3"]).expect(0, &[]);
    assert_eq!(past.text(), "2\tcreated\tcity\tBonn\n3\tset\tcity\tBerlin\n4\tdeleted\tcity\n");

    let arguments = ["watch", "--from", "c", "--now", "--keys-only"];
    let mut watch = node.spawn(&arguments);
    assert_eq!(watch.read_line(), "5\tcreated\ttown");
    node.put("city", "Rome");
    assert_eq!(watch.read_line(), "6\tcreated\tcity");

    let arguments = words("watch --only deleted --previous --revision 1 --limit 1 -o json");
    let deleted = node.run(&arguments).expect(0, &[]).json();
    assert_eq!((&deleted["revision"], &deleted["change"]), (&json!(4), &json!("deleted")));
    assert_eq!(deleted["previous"]["value"], "Berlin");
}

/// Regression test: a watch from a mistyped future revision printed nothing for 30 s.
#[test]
fn watch_from_a_future_revision_fails_immediately() {
    let node = Node::with_history();
    let begun = Clock::start();
    node.run(&["watch", "--revision", "70"])
        .expect(1, &["is in the future", "current revision is 5"]);
    assert!(begun.now().0 < 20_000_000, "{:?}", begun.now());
}

/// `watch` runs its child command once per revision, in order. If the command fails, the error
/// names the revision at which to resume.
#[test]
fn command_runs_for_each_revision_until_it_fails() {
    let node = Node::with_history();
    let script = "echo at $HOLDFAST_REVISION; cat; test $HOLDFAST_REVISION != 4 || exit 7";
    let arguments = ["watch", "city", "--revision", "3", "--", "sh", "-c", script];
    let run = node
        .run(&arguments)
        .expect(7, &["exited with code 7 at revision 4", "hint: `--revision 4`"]);
    let lines: Vec<&str> = run.text().lines().collect();
    assert_eq!((lines.len(), lines[0], lines[2]), (4, "at 3", "at 4"));
    let change: Value = serde_json::from_str(lines[1]).unwrap();
    assert_eq!((&change["key"], &change["value"]), (&json!("city"), &json!("Berlin")));
}

#[test]
fn command_runs_immediately_for_the_initial_state() {
    let node = Node::with_history();
    let arguments = ["watch", "--now", "--limit", "1", "--", "sh", "-c", "cat"];
    let run = node.run(&arguments).expect(0, &[]);
    assert_eq!((&run.json()["key"], &run.json()["value"]), (&json!("town"), &json!("Ulm")));
}

fn revisions(node: &Node, arguments: &[&str]) -> Vec<u64> {
    let run = node.run(&[&["tail"], arguments].concat()).expect(0, &[]);
    run.json_lines().iter().map(|line| line["revision"].as_u64().unwrap()).collect()
}

#[test]
fn tail_resumes_at_the_saved_position() {
    let node = Node::with_history();
    assert_eq!(revisions(&node, &["--from", "1", "--no-wait"]), [2, 3, 4, 5]);
    assert_eq!(revisions(&node, &["--from", "1", "--no-wait", "-o", "json"]), [2, 3, 4, 5]);
    assert_eq!(revisions(&node, &["--from", "2", "--limit", "2", "--as", "index"]), [2, 3]);
    let place = node.run(&["tail", "--readers"]).expect(0, &[]).json();
    assert_eq!(place, json!({ "reader": "index", "revision": 3 }));
    assert_eq!(revisions(&node, &["--as", "index", "--no-wait"]), [4, 5]);
    assert_eq!(revisions(&node, &["--as", "index", "--no-wait"]), [0; 0]);

    let mut tail = node.spawn(&["tail", "--as", "index"]);
    node.put("city", "Rome");
    let line: Value = serde_json::from_str(&tail.read_line()).unwrap();
    assert_eq!(line["changes"][0]["value"], "Rome");
    tail.signal(Signal::TERM);
    assert_eq!(tail.wait().code(), Some(143));
    assert_eq!(revisions(&node, &["--as", "index", "--no-wait"]), [0; 0]);

    // With `--from`, `tail` saves the reader's position even if there are no new changes.
    assert_eq!(revisions(&node, &["--from", "7", "--as", "late", "--no-wait"]), [0; 0]);
    node.put("city", "Oslo");
    assert_eq!(revisions(&node, &["--as", "late", "--no-wait"]), [7]);

    node.run(&["tail", "--forget", "late"]).expect(0, &[]);
    node.run(&["tail", "--forget", "index"]).expect(0, &[]);
    node.run(&["tail", "--forget", "index"]).expect(3, &["reader `index` does not exist"]);
    node.run(&["compact", "6"]).expect(0, &[]);
    node.run(&["tail", "--from", "3", "--no-wait"])
        .expect(1, &["has been compacted", "hint: resynchronize"]);
}

/// Regression: after a restore, a named reader started as a new one and silently missed changes.
#[test]
fn reader_of_a_restored_cluster_fails_until_its_start_is_named() {
    let (source, node) = (Node::with_history(), Node::start());
    assert_eq!(revisions(&source, &["--from", "2", "--limit", "1", "--as", "index"]), [2]);
    node.restore(&source.save(), &[]).expect(0, &[]);
    let revision = node.put("city", "Rome");
    let next = format!("--from {}", revision + 1);
    for _ in 0..2 {
        node.run(&["tail", "--as", "index", "--no-wait"]).expect(1, &["was restored", &next]);
    }
    node.run(&["tail", "--as", "index", "--from", "2", "--no-wait"]).expect(1, &["compacted"]);
    let from = revision.to_string();
    assert_eq!(revisions(&node, &["--as", "index", "--from", &from, "--no-wait"]), [revision]);
    assert_eq!(revisions(&node, &["--as", "index", "--no-wait"]), [0; 0]);

    // The marker neither holds the history back nor counts as a reader that has lost changes.
    node.run(&["compact", &from]).expect(0, &[]);
    let figures = node.with_client(client::ClientOptions::default(), async |client| {
        client.figures(&node.endpoint).await.unwrap()
    });
    assert_eq!(figures["history_readers_overtaken"], 0);
    node.run(&["tail", "--forget", "holdfast/restored"]).expect(0, &[]);
    node.run(&["tail", "--as", "other", "--no-wait"]).expect(0, &["is new"]);
}

/// Regression test: `holdfast watch KEY | head -1` kept running until the key changed a second
/// time.
#[test]
fn watch_exits_when_stdout_is_closed() {
    let node = Node::with_history();
    let mut watch = node.spawn(&["watch", "--revision", "5"]);
    watch.read_until(|line| line.contains("town"));
    drop(watch.0.stdout.take());
    assert!(watch.wait().success());
}

/// Regression test: while blocked on a full pipe, `tail` neither saved its position nor exited on
/// SIGTERM.
#[test]
fn tail_saves_its_position_and_handles_signals_while_its_pipe_is_full() {
    let node = Node::with_history();
    let mut tail = blocked_tail(&node, &[]);
    let is_saved = || node.text(&["tail", "--readers"]).contains(r#""revision":5"#);
    wait::until("the position is saved", is_saved);
    tail.signal(Signal::TERM);
    tail.wait_for_stderr("waiting for the reader");
    tail.signal(Signal::TERM);
    assert_eq!(tail.wait().code(), Some(143));
    tail.wait_for_stderr("repeats the rest");
    assert_eq!(revisions(&node, &["--as", "slow", "--no-wait"]), [6]);
}

/// Regression test: `tail` advanced its saved position as soon as it wrote a line. If the consumer
/// crashed, the lines still in the pipe were never delivered. With `--no-wait` or `--limit`, it
/// saved its position after the last line, even if the consumer exited without reading that line.
#[test]
fn tail_repeats_lines_left_unread_in_the_pipe() {
    let node = Node::with_history();
    for (reader, end) in [("endless", ""), ("all", " --no-wait"), ("some", " --limit=3")] {
        let mut tail = node.spawn(&words(&format!("tail --as {reader} --from 2{end}")));
        tail.read_until(|line| line.contains("Bonn"));
        drop(tail.0.stdout.take());
        assert!(tail.wait().success());
        assert_eq!(revisions(&node, &["--as", reader, "--no-wait"]), [3, 4, 5]);
    }
}

/// Regression test: a restored cluster has no saved `tail` positions. `tail --as NAME` therefore
/// restarted at the current revision, and did not tell the user.
#[test]
fn tail_reports_the_start_revision_of_a_new_reader() {
    let node = Node::with_history();
    let arguments = ["tail", "--as", "index", "--no-wait"];
    node.run(&arguments).expect(0, &["reader `index` is new", "revision 6"]);
    let again = node.run(&arguments).expect(0, &[]);
    assert!(!again.stderr.contains("is new"), "{again:?}");
}

/// Regression test: when the first run of `watch --now -- COMMAND` failed, the hint suggested
/// restarting at the revision of the newest key. Such a restart delivered only that key instead of
/// all keys.
#[test]
fn failed_initial_run_suggests_restarting_with_now() {
    let node = Node::with_history();
    node.run(&["watch", "--now", "--", "sh", "-c", "exit 3"]).expect(3, &["hint: `--now`"]);
}

/// Regression test: `watch --now` did not run its command if the range had no keys. The command
/// thus missed the deletion of the last key, and kept stale state.
#[test]
fn command_runs_for_an_empty_initial_state() {
    let node = Node::with_history();
    let script = "echo at $HOLDFAST_REVISION; cat";
    let arguments = ["watch", "--prefix", "e/", "--now", "--limit", "1", "--", "sh", "-c", script];
    assert_eq!(node.run(&arguments).expect(0, &[]).text(), "at 5\n");
}

/// Regression test: SIGTERM ended `watch` immediately, and the kernel killed the command in the
/// middle of its work.
#[test]
fn watch_forwards_a_signal_and_waits_for_the_command() {
    let node = Node::with_history();
    let script = "trap 'echo tidied; exit 0' TERM; echo begun; while :; do sleep 0.1; done";
    let mut watch = node.spawn(&["watch", "--now", "--", "sh", "-c", script]);
    watch.read_until(|line| line == "begun");
    assert_eq!(watch.stop(Signal::TERM).expect(143, &[]).text(), "tidied\n");
}

/// Regression test: `watch --now` passed its command the revision of the newest existing key
/// instead of the revision of the read. Keys that had since been deleted still existed at that
/// older revision.
#[test]
fn command_for_the_initial_state_gets_the_revision_of_the_read() {
    let node = Node::with_history();
    node.put("tower", "Pisa");
    node.run(&["del", "tower"]).expect(0, &[]);
    let script = "echo $HOLDFAST_REVISION";
    let arguments = ["watch", "--prefix", "t", "--now", "--limit", "1", "--", "sh", "-c", script];
    assert_eq!(node.run(&arguments).expect(0, &[]).text(), "7\n");
}

/// Starts `tail` at revision 5, and returns once `tail` is blocked on a full pipe while writing the
/// 1 MiB value of revision 6.
fn blocked_tail(node: &Node, flags: &[&str]) -> Process {
    run_with_input(&mut node.client(&["put", "long", "-"]), &vec![b'v'; 1 << 20]).expect(0, &[]);
    let mut tail = node.client(&["tail", "--as", "slow", "--from", "5"]);
    let mut tail = Process::piped(tail.args(flags));
    tail.read_until(|line| line.contains("town"));
    tail.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    tail
}

/// Regression test: `tail --no-wait` exited only on an empty reply, so a steady stream of writes
/// could keep it running forever.
#[test]
fn tail_without_waiting_ends_at_the_revision_that_was_newest_at_its_start() {
    let node = Node::with_history();
    let tail = blocked_tail(&node, &["--no-wait"]);
    node.put("later", "v");
    assert_eq!(tail.finish().expect(0, &[]).text().lines().count(), 1);
    assert_eq!(revisions(&node, &["--as", "slow", "--no-wait"]), [7]);
}

/// Regression test: after SIGTERM, `tail` saved its position immediately, and the next run repeated
/// the lines in the pipe.
#[test]
fn tail_finishes_its_line_and_waits_for_its_reader_after_a_signal() {
    let node = Node::with_history();
    let mut tail = blocked_tail(&node, &[]);
    tail.signal(Signal::TERM);
    tail.wait_for_stderr("waiting for the reader");
    assert!(tail.finish().expect(143, &[]).text().ends_with("}\n"));
    assert_eq!(revisions(&node, &["--as", "slow", "--no-wait"]), [0; 0]);
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn tail_gives_up_on_a_stalled_reader_after_a_signal() {
    let node = Node::with_history();
    let mut tail = blocked_tail(&node, &[]);
    tail.signal(Signal::TERM);
    tail.wait_for_stderr("waiting for the reader");
    assert_eq!(tail.wait().code(), Some(143));
    assert_eq!(revisions(&node, &["--as", "slow", "--no-wait"]), [6]);
}
