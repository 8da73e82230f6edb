//! Tests of how `holdfast log read` and `holdfast tail` deliver lines and commit positions.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use kit::wait;
use rustix::process::Signal;

use super::{append_lines, log, node_with_a_log, read, status};
use crate::support::{Node, Process, run_with_input, words};

/// Regression: the consumer committed what it had written, so the messages in the pipe of a failed
/// worker were never delivered.
#[test]
fn messages_in_a_closed_pipe_are_delivered_again() {
    let (node, _) = node_with_a_log();
    for (consumer, flags) in [("once", ""), ("following", " --follow"), ("some", " --limit 3")] {
        let mut reader = node.spawn(&words(&format!("log read l --as {consumer}{flags}")));
        reader.read_line();
        drop(reader.0.stdout.take());
        assert!(reader.wait().success());
        assert_eq!(read(&node, &format!("l --as {consumer}")), "b c d");
    }
}

/// Regression: only pipes were checked for unread output, but Node.js gives its children sockets.
#[test]
fn lines_in_a_closed_socket_are_delivered_again() {
    let (node, _) = node_with_a_log();
    node.put("key", "value");
    for line in ["log read l --as c", "tail --as c --from 2 --no-wait"] {
        let spawn = || {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let mut command = node.client(&words(line));
            (ours, Process::spawn(command.stdout(OwnedFd::from(theirs)).stderr(Stdio::null())))
        };
        let (mut socket, mut reader) = spawn();
        socket.read_exact(&mut [0]).unwrap();
        drop(socket);
        assert!(reader.wait().success());
        let (socket, mut reader) = spawn();
        assert_ne!(std::io::read_to_string(socket).unwrap(), "", "{line}");
        assert!(reader.wait().success());
        assert_eq!(node.text(&words(line)), "");
    }
}

/// Regression: a reader that was stopped while its worker was busy had committed the whole pipe.
#[test]
fn signal_loses_no_message_that_waits_in_the_pipe() {
    let (node, positions) = node_with_a_log();
    for (consumer, signal) in [("a", Signal::TERM), ("b", Signal::KILL)] {
        let mut reader = node.spawn(&words(&format!("log read l --follow --as {consumer}")));
        reader.read_line();
        wait::until("the consumer commits", || {
            let consumers = status(&node)["consumers"].clone();
            consumers.as_array().unwrap().last().unwrap()["position"].as_u64() >= Some(positions[1])
        });
        reader.signal(signal);
        if signal == Signal::TERM {
            reader.wait_for_stderr("waiting for the reader");
            reader.signal(signal);
        }
        reader.wait();
        assert_eq!(read(&node, &format!("l --as {consumer}")), "b c d");
    }
}

#[test]
fn killed_reader_leaves_only_whole_lines_in_a_full_pipe() {
    let node = Node::start();
    node.shell("seq -f %0500g 1000 | $H log append l --lines").expect(0, &[]);
    let mut reader = node.spawn(&words("log read l --as c"));
    reader.read_line();
    wait::until("the consumer commits", || status(&node)["consumers"][0]["lag"] == 999);
    reader.signal(Signal::KILL);
    reader.wait();
    assert!(reader.finish().text().ends_with('\n'));
}

#[test]
fn failed_command_ends_the_read_and_gets_its_batch_again() {
    let (node, positions) = node_with_a_log();
    let script = "lines=$(cut -f2); echo $lines; test \"$lines\" != c || exit 7";
    let run = |flags: &str| {
        let line = format!("log read l --as c{flags} -- sh -c");
        node.run(&[&words(&line)[..], &[script]].concat())
    };
    let failure = format!("exited with code 7 for position {}", positions[2]);
    assert_eq!(run(" --follow").expect(7, &[&failure]).text(), "a\nb\nc\n");
    assert_eq!(run("").expect(7, &[&failure]).text(), "c\n");
    log(&node, "read l --as c -- ./missing").expect(127, &["cannot run ./missing"]);
    append_lines(&node, "l", "e\nf\ng\n").expect(0, &[]);
    assert_eq!(run(" --batch 3 --limit 4").expect(0, &[]).text(), "c d e\nf\n");
    assert_eq!(read(&node, "l --as c"), "g");
    log(&node, "read l --batch 3").expect(2, &["COMMAND"]);
}

#[test]
fn tail_commits_only_the_revisions_whose_command_succeeded() {
    let node = Node::with_history();
    let line = words("tail --as c --from 2 --no-wait -- grep -qv deleted");
    node.run(&line).expect(1, &["exited with code 1 for revision 4"]);
    let rest = node.run(&words("tail --as c --no-wait --batch 9 -- cat")).expect(0, &[]);
    assert_eq!(rest.json_lines().iter().map(|line| &line["revision"]).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(node.text(&words("tail --as c --no-wait")), "");
}

#[test]
fn interrupted_command_gets_its_batch_again_even_if_it_exits_with_0() {
    let (node, _) = node_with_a_log();
    let script = "trap 'exit 0' TERM; cut -f2; while :; do sleep 0.1; done";
    for signal in [Signal::TERM, Signal::KILL] {
        let mut reader =
            node.spawn(&[&words("log read l --as c -- sh -c")[..], &[script]].concat());
        assert_eq!(reader.read_line(), "a");
        reader.stop(signal);
    }
    assert_eq!(read(&node, "l --as c"), "a b c d");
}

/// Regression: `--from` and `--since` moved a named reader at every start, past unread data.
#[test]
fn start_applies_only_to_a_new_reader() {
    let (node, _) = node_with_a_log();
    for (consumer, start) in [("a", "--from end"), ("b", "--since 2999-01-01T00:00:00Z")] {
        let line = format!("l --as {consumer} {start}");
        assert_eq!(read(&node, &line), "");
        log(&node, "append l missed").expect(0, &[]);
        assert_eq!(read(&node, &line), "missed");
        log(&node, &format!("read {line}")).expect(0, &["only to a new consumer"]);
    }
    let first = node.put("first", "v");
    let tail = |from: u64| node.run(&words(&format!("tail --as t --no-wait --from {from}")));
    tail(first).expect(0, &[]);
    let second = node.put("second", "v");
    let resumed = tail(second + 1).expect(0, &["only to a new reader"]);
    assert_eq!(resumed.json_lines().len(), 1);
}

/// Regression: a moved consumer kept waiting on a quiet log.
#[test]
fn waiting_consumer_ends_when_it_is_moved() {
    let (node, _) = node_with_a_log();
    let mut follower = node.spawn(&words("log read l --follow --as c"));
    follower.read_until(|line| line.ends_with('d'));
    wait::until("the consumer commits", || status(&node)["consumers"][0]["lag"] == 0);
    log(&node, "move l c --to beginning").expect(0, &[]);
    assert_eq!(follower.finish().expect(4, &["fenced"]).text(), "");
}

/// Regression: a consumer of a mistyped name created that log.
#[test]
fn consumer_waits_for_its_log_without_creating_it() {
    let node = Node::start();
    let before = node.put("key", "v");
    let mut follower = node.spawn(&words("log read l --follow --as c"));
    wait::until("the consumer is open", || {
        node.run(&words("range -o json")).json()["revision"].as_u64() > Some(before)
    });
    assert_eq!(log(&node, "list").expect(0, &[]).text(), "");
    log(&node, "append l a").expect(0, &[]);
    assert!(follower.read_line().ends_with("\ta"));
}

/// Regression: a line break in a message or a key forged another line of output.
#[test]
fn item_is_one_line_and_keeps_its_bytes_unless_it_has_a_line_break() {
    let node = Node::start();
    let json = r#"{"a":"\"b\"\n"}"#;
    for (value, line) in [("x\n9\ty", r"x\n9\ty"), ("x\r9", r"x\r9"), (json, json)] {
        log(&node, "delete l");
        node.run(&["log", "append", "l", value]).expect(0, &[]);
        let revision = node.put(value, value);
        assert_eq!(read(&node, "l"), line);
        assert_eq!(log(&node, "read l -- cut -f2").text(), format!("{line}\n"));
        assert_eq!(log(&node, "read l -o json").json()["value"], value);
        assert_eq!(node.text(&["range"]), format!("{line}\t{line}\n"));
        assert_eq!(node.text(&["range", "--keys-only"]), format!("{line}\n"));
        let watched = node.text(&words(&format!("watch --limit 1 --revision {revision}")));
        assert_eq!(watched, format!("{revision}\tcreated\t{line}\t{line}\n"));
        let script = format!("\nget \"{}\" --prefix\n", &value[..1]);
        let txn = run_with_input(&mut node.client(&["txn"]), script.as_bytes());
        assert!(txn.expect(0, &[]).text().ends_with(&format!("\n{line}\t{line}\n")));
        node.run(&["del", value]).expect(0, &[]);
    }
}
