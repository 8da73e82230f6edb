//! Tests of `holdfast log`.

use kit::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Node, Run, assert_line, run_with_input, words};

mod delivery;
mod follow;
mod manage;
mod metadata;
mod pipeline;
mod prefix;
mod resume;

/// Runs `holdfast log` with the words of `line`.
fn log(node: &Node, line: &str) -> Run {
    node.run(&words(&format!("log {line}")))
}

fn append_lines(node: &Node, line: &str, input: &str) -> Run {
    let mut command = node.client(&words(&format!("log append {line} --lines")));
    run_with_input(&mut command, input.as_bytes())
}

#[track_caller]
fn positions(appended: Run) -> Vec<u64> {
    appended.expect(0, &[]).text().lines().map(|line| line.parse().unwrap()).collect()
}

/// Runs `holdfast log read`, and returns the values, separated by spaces.
#[track_caller]
fn read(node: &Node, line: &str) -> String {
    let read = log(node, &format!("read {line}")).expect(0, &[]);
    let lines = read.text().split_terminator('\n');
    lines.map(|line| line.split_once('\t').unwrap().1).collect::<Vec<_>>().join(" ")
}

/// Returns the status of the first log.
fn status(node: &Node) -> Value {
    log(node, "list -o json").expect(0, &[]).json()["logs"][0].clone()
}

/// Starts a node whose log `l` has the messages `a` to `d`, and returns their positions.
fn node_with_a_log() -> (Node, Vec<u64>) {
    let node = Node::start();
    let positions = positions(append_lines(&node, "l", "a\nb\nc\nd\n"));
    (node, positions)
}

#[test]
fn read_prints_the_appended_messages_with_their_positions() {
    let node = Node::start();
    let first = positions(log(&node, "append l -5"))[0];
    let mut binary = node.client(&words("log append l -o json"));
    let second = run_with_input(&mut binary, b"\xff\n").expect(0, &[]).json()["position"].clone();
    assert_eq!(log(&node, "read l --limit 1").text(), format!("{first}\t-5\n"));
    let messages = log(&node, "read l -o json").expect(0, &[]).json_lines();
    assert_eq!((&messages[1]["position"], &messages[1]["value_hex"]), (&second, &json!("ff0a")));
    assert!(messages[0]["time_ms"].as_u64().unwrap() > 0 && messages.len() == 2, "{messages:?}");
}

/// Regression: once its unread messages were discarded, a stopped consumer had a lag of 0, and no
/// metric told it apart from a consumer that had read everything.
#[test]
fn metrics_count_the_consumers_that_have_missed_messages() {
    let (node, positions) = node_with_a_log();
    assert_eq!(read(&node, "l --as stopped --limit 1"), "a");
    assert_eq!(read(&node, "l --as current"), "a b c d");
    let lag_and_overtaken = || {
        let lag = r#"holdfast_log_consumer_lag_messages{log="l",consumer="stopped"}"#;
        let overtaken = r#"holdfast_log_overtaken_consumers{log="l"}"#;
        [lag, overtaken].map(|series| node.cluster.metric(1, series))
    };
    let trims = [(positions[1], 3.0, 0.0), (positions[2], 2.0, 1.0), (positions[3] + 1, 0.0, 1.0)];
    for (before, lag, overtaken) in trims {
        log(&node, &format!("trim l --before {before}")).expect(0, &[]);
        assert_eq!(lag_and_overtaken(), [Some(lag), Some(overtaken)], "trimmed before {before}");
    }
    read(&node, "l --as stopped --skip-missed");
    assert_eq!(lag_and_overtaken(), [Some(0.0); 2]);
}

#[test]
fn read_starts_at_a_position_a_time_or_the_end() {
    let (node, positions) = node_with_a_log();
    assert_eq!(read(&node, &format!("l --from {}", positions[2])), "c d");
    assert_eq!(read(&node, "l --from end"), "");
    assert_eq!(read(&node, "l --since 2020-01-01T00:00:00Z"), "a b c d");
    assert_eq!(read(&node, "l --since 2999-01-01T00:00:00Z"), "");
}

#[test]
fn append_after_requires_the_last_position() {
    let node = Node::start();
    let first = positions(log(&node, "append l a --after 0"))[0];
    log(&node, "append l lost --after 0").expect(4, &["condition_failed"]);
    log(&node, &format!("append l b --after {first}")).expect(0, &[]);
    assert_eq!(read(&node, "l"), "a b");
}

#[test]
fn many_lines_keep_their_order_and_a_closed_pipe_is_no_error() {
    let node = Node::start();
    let script = "set -eo pipefail
        seq 150000 | $H log append l --lines > positions
        $H log read l | cmp - <(seq 150000 | paste positions -)
        $H log read l --follow | head -1 | cut -f2
        $H log read l --as c | true";
    assert_eq!(node.shell(script).expect(0, &[]).text(), "1\n");
    assert_eq!(status(&node)["consumers"][0]["lag"], 150_000);
}

#[test]
fn windows_file_gives_the_same_messages_as_a_clean_file() {
    let node = Node::start();
    append_lines(&node, "l", "\u{feff}a\r\nb\r\n").expect(0, &[]);
    assert_eq!(read(&node, "l"), "a b");
}

#[test]
fn named_producer_skips_its_stored_lines_but_no_single_value() {
    let node = Node::start();
    append_lines(&node, "l --as p", "a\nb\n").expect(0, &[]);
    let resumed = append_lines(&node, "l --as p", "a\nb\nc\n").expect(0, &["skipping 2 lines"]);
    assert_eq!(positions(resumed).len(), 1);
    append_lines(&node, "l --as p", "other\n").expect(1, &["only 1 line"]);
    log(&node, "append l d --as p").expect(0, &[]);
    log(&node, "forget l --producer p").expect(0, &[]);
    append_lines(&node, "l --as p", "e\n").expect(0, &[]);
    assert_eq!(read(&node, "l"), "a b c d e");
}

#[test]
fn lines_continue_exactly_once_after_an_outage() {
    let mut node = Node::start();
    let mut lines = node.spawn(&words("log append l --lines --timeout 10m"));
    let mut follower = node.spawn(&words("log read l --follow --as c --timeout 2s"));
    lines.write(b"a\n");
    assert_eq!(follower.read_line(), format!("{}\ta", lines.read_line()));
    node.kill();
    lines.write(b"b\n");
    follower.wait_for_stderr("still waiting");
    node.start_again();
    assert_eq!(follower.read_line(), format!("{}\tb", lines.read_line()));
    wait::until("the consumer commits", || status(&node)["consumers"][0]["lag"] == 0);
    follower.stop(Signal::TERM).expect(143, &[]);
    lines.stop(Signal::INT).expect(130, &["lines 1 to 2 are stored, and no later line is stored"]);
    assert_eq!(read(&node, "l"), "a b");
}

#[test]
fn oversized_line_is_named_after_the_earlier_lines_are_stored() {
    let node = Node::start_with(&["--value-bytes-max", "16KiB"]);
    let failed = append_lines(&node, "l", &format!("a\nb\n{}\nc\n", "x".repeat(17 << 10))).expect(
        1,
        &["line 3 exceeds the limit", "lines 1 to 2 are stored, and no later line is stored"],
    );
    assert_eq!((failed.text().lines().count(), read(&node, "l").as_str()), (2, "a b"));
}

#[test]
fn timeout_names_the_line_in_doubt() {
    let node = Node::start();
    let mut lines = node.spawn(&words("log append l --lines --timeout 3s"));
    lines.write(b"a\n");
    lines.read_line();
    node.signal(Signal::STOP);
    // Let the signal take effect before the next line is sent.
    node.run(&words("status --ready --timeout 100ms")).expect(5, &[]);
    lines.write(b"b\n");
    lines.finish().expect(5, &["line 1 is stored, line 2 is in doubt"]);
    node.signal(Signal::CONT);
}

#[test]
fn newer_producer_and_move_fence_the_running_commands() {
    let node = Node::start();
    let mut lines = node.spawn(&words("log append l --lines --as p"));
    let mut follower = node.spawn(&words("log read l --follow --as c"));
    lines.write(b"a\n");
    lines.read_line();
    follower.read_line();
    log(&node, "move l c --to end").expect(0, &[]);
    log(&node, "append l b --as p").expect(0, &[]);
    lines.write(b"lost\n");
    lines.finish().expect(4, &["fenced", "line 1 is stored, and no later line is stored"]);
    follower.finish().expect(4, &["fenced"]);
    assert_eq!(read(&node, "l --as c"), "b");
}

#[test]
fn consumer_commits_only_what_it_has_printed() {
    let (node, positions) = node_with_a_log();
    node.shell("$H log read l --as c > /dev/full").expect(1, &["cannot write to stdout"]);
    assert_eq!(read(&node, "l --as c --limit 1"), "a");
    assert_eq!(read(&node, "l --as c --limit 2"), "b c");
    assert_line(log(&node, "list").text(), &["l ", " c ", &format!(" {} ", positions[3]), " 1"]);
    assert_eq!(read(&node, "l --as c"), "d");
    assert_eq!(read(&node, "l --as c"), "");
    assert_eq!(read(&node, &format!("l --as new --from {}", positions[2])), "c d");
    log(&node, "move l c --to beginning").expect(0, &[]);
    assert_eq!(read(&node, "l --as c --limit 1"), "a");
    log(&node, "forget l --consumer c").expect(0, &[]);
    log(&node, "forget l --consumer c").expect(3, &["has no consumer `c`"]);
}

#[test]
fn read_of_a_growing_log_stops_at_the_position_that_was_last_at_its_start() {
    let node = Node::start();
    node.shell("seq -f %0500g 6000 | $H log append l --lines").expect(0, &[]);
    // The full pipe blocks the reader before it has requested the last page.
    let mut reader = node.spawn(&words("log read l --as c"));
    reader.read_line();
    log(&node, "append l later").expect(0, &[]);
    assert_eq!(reader.finish().expect(0, &[]).text().lines().count(), 5_999);
    assert_eq!(read(&node, "l --as c"), "later");
}

/// Regression: a reader of trimmed records continued at a later one without an error.
#[test]
fn reader_of_trimmed_messages_fails_unless_it_skips_them() {
    let (node, positions) = node_with_a_log();
    assert_eq!(read(&node, "l --as c --limit 1"), "a");
    log(&node, &format!("trim l --before {}", positions[2])).expect(0, &[]);
    for start in [format!("--from {}", positions[1]), "--as c".to_owned()] {
        let missed = log(&node, &format!("read l {start}"));
        assert_eq!(missed.expect(1, &["messages_missed", "--skip-missed"]).text(), "");
        assert_eq!(read(&node, &format!("l {start} --skip-missed")), "c d");
    }
    assert_eq!(read(&node, "l --as c"), "");
    assert_eq!(read(&node, "l"), "c d");
    // Regression: the move of a consumer skipped messages without an error.
    log(&node, &format!("read l --as d --from {}", positions[0])).expect(1, &["messages_missed"]);
    for line in ["read l --from", "read l --as e --from", "move l c --to", "trim l --before"] {
        log(&node, &format!("{line} 1000000")).expect(1, &["future_revision"]);
    }
}

/// Regression: the command printed the messages of the new log, and only then failed.
#[test]
fn consumer_that_skips_missed_messages_ends_with_its_log() {
    let (node, _) = node_with_a_log();
    let mut follower = node.spawn(&words("log read l --follow --as c --skip-missed"));
    follower.read_until(|line| line.ends_with('d'));
    wait::until("the consumer commits", || status(&node)["consumers"][0]["lag"] == 0);
    log(&node, "delete l").expect(0, &[]);
    follower.finish().expect(4, &["fenced"]);
}

#[test]
fn retain_changes_only_the_given_limits() {
    let (node, positions) = node_with_a_log();
    let retain = |flags: &str| node.text(&words(&format!("log retain l{flags}")));
    assert_eq!(retain(""), "age none\nbytes none\n");
    assert_eq!(retain(" --age 36h"), "age 1d12h\nbytes none\n");
    retain(" --bytes 1MiB");
    assert_eq!(retain(""), "age 1d12h\nbytes 1 MiB\n");
    assert_line(log(&node, "list").text(), &[&format!(" {} ", positions[3]), "1d12h, 1 MiB"]);
    retain(" --age none");
    assert_eq!(status(&node)["retention"], json!({ "age_ms": null, "bytes": 1 << 20 }));
    assert_eq!(retain(" --bytes 0 --age 1s"), "age 1s\nbytes none\n");
    wait::until("the messages expire", || status(&node)["messages"] == 0);
}

#[test]
fn list_selects_logs_by_prefix() {
    let (node, positions) = node_with_a_log();
    log(&node, "append other x").expect(0, &[]);
    let logs = log(&node, "list --prefix l -o json").expect(0, &[]).json()["logs"].clone();
    let fields = ["name", "first", "last", "messages"].map(|field| &logs[0][field]);
    assert_eq!(json!(fields), json!(["l", positions[0], positions[3], 4]));
    assert_eq!(logs.as_array().unwrap().len(), 1);
    assert_eq!(log(&node, "list").text().lines().count(), 3);
}

#[test]
fn commands_on_a_deleted_log_exit_with_3_and_do_not_create_it() {
    let (node, _) = node_with_a_log();
    let deleted = log(&node, "delete l -o json").expect(0, &[]).json();
    assert_eq!(deleted, json!({ "log": "l", "deleted": true }));
    for line in [
        "read l",
        "read l --as c",
        "trim l --before 3",
        "retain l",
        "move l c --to end",
        "forget l --consumer c",
        "delete l",
    ] {
        log(&node, line).expect(3, &["log `l` does not exist"]);
    }
    assert_eq!(log(&node, "list").expect(0, &[]).text(), "");
}

#[test]
fn exceeded_quota_names_the_stored_lines_and_permits_trim_and_delete() {
    let node = Node::start();
    let mut lines = node.spawn(&words("log append l --lines"));
    lines.write(b"a\n");
    let first: u64 = lines.read_line().parse().unwrap();
    node.text(&words("quota set --prefix l --bytes 1"));
    lines.write(b"b\n");
    let parts = ["quota exceeded", "line 1 is stored, and no later line", "`holdfast log trim`"];
    lines.finish().expect(1, &parts);
    log(&node, &format!("trim l --before {}", first + 1)).expect(0, &[]);
    assert_eq!(read(&node, "l"), "");
    log(&node, "delete l").expect(0, &[]);
}

#[test]
fn read_stops_before_a_position_or_a_time_and_a_consumer_resumes_there() {
    let (node, positions) = node_with_a_log();
    assert_eq!(read(&node, &format!("l --before {}", positions[0])), "");
    assert_eq!(read(&node, &format!("l --as c --before {}", positions[2])), "a b");
    assert_eq!(read(&node, "l --as c"), "c d");
    let last_ms = || {
        let messages = log(&node, "read l -o json").json_lines();
        messages.last().unwrap()["time_ms"].as_i64().unwrap()
    };
    let earlier_ms = last_ms();
    while last_ms() == earlier_ms {
        log(&node, "append l late").expect(0, &[]);
    }
    let until = jiff::Timestamp::from_millisecond(last_ms()).unwrap();
    let count = log(&node, "read l").text().lines().count();
    assert_eq!(read(&node, &format!("l --until {until}")).split(' ').count(), count - 1);
    log(&node, "read l --follow --before 9").expect(2, &["--before", "--follow"]);
}

#[test]
fn json_copies_any_bytes_and_resumes() {
    let node = Node::start();
    let controls = vec![1; 900_000];
    let values: [&[u8]; 6] =
        [b"", b"a\r\n\"\\", b"\xff\0", "\u{feff}größe\u{9b}".as_bytes(), b"x\r", &controls];
    for value in values {
        run_with_input(&mut node.client(&words("log append a")), value).expect(0, &[]);
    }
    let lines = log(&node, "read a -o json").expect(0, &[]).text().to_owned();
    let start: String = lines.split_inclusive('\n').take(3).collect();
    for (input, count) in [(&start, 3), (&lines, 3), (&lines, 0)] {
        assert_eq!(positions(append_lines(&node, "b --from-json --as copier", input)).len(), count);
    }
    let copied = log(&node, "read b -o json").json_lines();
    let bytes_of = |it: &Value| match it["value"].as_str() {
        Some(text) => text.as_bytes().to_vec(),
        None => {
            data_encoding::HEXLOWER.decode(it["value_hex"].as_str().unwrap().as_bytes()).unwrap()
        }
    };
    assert!(copied.iter().map(bytes_of).eq(values), "the copy differs");
}

#[test]
fn malformed_json_names_its_line_and_keeps_the_earlier_ones() {
    let node = Node::start();
    for (line, problem) in [
        ("", "not a JSON object"),
        ("[\"a\", null]", "not a JSON object"),
        ("{\"value\": 7}", "expected a string"),
        ("{\"value_hex\": \"f\"}", "not hexadecimal"),
        ("{\"value\": \"a\", \"value_hex\": \"61\"}", "either `value` or `value_hex`"),
    ] {
        append_lines(&node, "l --from-json --linger 1h", &format!("{{\"value\":\"a\"}}\n{line}\n"))
            .expect(1, &["line 2 is not a message", problem, "line 1 is stored"]);
    }
    assert_eq!(read(&node, "l"), "a a a a a");
}

#[test]
fn neither_many_short_lines_nor_the_end_of_the_input_wait_for_the_linger_time() {
    let node = Node::start();
    let appended = append_lines(
        &node,
        "l --linger 1h",
        &"y
"
        .repeat(150_000),
    );
    assert_eq!(positions(appended).len(), 150_000);
}

/// Regression: a single value was stored without being decoded.
#[test]
fn flags_for_lines_refuse_a_single_value() {
    let node = Node::start();
    for flags in ["x --from-json", "--after 0 --from-json", "x --as p --linger 1h"] {
        log(&node, &format!("append l {flags}")).expect(2, &[]);
    }
}

#[test]
fn last_messages_are_a_start_for_readers_and_new_consumers() {
    let (node, positions) = node_with_a_log();
    for (count, expected) in [(0, ""), (2, "c d"), (9, "a b c d")] {
        assert_eq!(read(&node, &format!("l --last {count}")), expected);
    }
    assert_eq!(read(&node, &format!("l --last 3 --before {}", positions[3])), "b c");
    assert_eq!(read(&node, "l --last 2 --as c --limit 1"), "c");
    assert_eq!(read(&node, "l --last 4 --as c"), "d");
    log(&node, "read l --last 1 --from 1").expect(2, &["--last"]);
}
