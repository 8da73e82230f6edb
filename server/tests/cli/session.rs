//! Tests of `holdfast session` and ephemeral keys against a single-node cluster.

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Node, Process};

#[test]
fn ephemeral_keys_are_deleted_when_the_command_exits() {
    let node = Node::start();
    let script = "$H put up yes --session $HOLDFAST_SESSION && $H get up; exit 7";
    let ended = node.run(&["session", "--", "sh", "-c", script]);
    assert!(ended.expect(7, &[]).text().ends_with("\nyes\n"));
    node.run(&["get", "up"]).expect(3, &[]);
}

/// The session's supervisor finds its command's descendants by these variables.
#[test]
fn lock_inside_a_session_keeps_the_variables_of_the_session() {
    let show = "echo $HOLDFAST_SESSION $HOLDFAST_SESSION_KEEPER_PID";
    let script = format!("{show}; $H lock job -- sh -c '{show}'");
    let ended = Node::start().run(&["session", "--", "sh", "-c", &script]);
    let text = ended.expect(0, &[]).text().to_owned();
    let words: Vec<&str> = text.split_whitespace().collect();
    assert_eq!((words.len(), &words[..2]), (4, &words[2..]), "{text}");
}

#[test]
fn session_without_a_command_lives_until_a_signal() {
    let node = Node::start();
    let mut session = node.spawn(&["session", "--label", "x"]);
    let number = session.read_line();
    let put = ["put", "up", "yes", "--session", &number];
    node.run(&put).expect(0, &[]);
    node.run(&[&put[..], &["--if-value", "yes"]].concat()).expect(0, &[]);
    let item = node.run(&["get", "up", "-o", "json"]).expect(0, &[]).json();
    assert_eq!(item["session"].to_string(), number);
    session.stop(Signal::TERM).expect(0, &[]);
    node.run(&["get", "up"]).expect(3, &[]);
    // A put with an ended session exits with code 3, not 4. A script that loops on `--if-absent`
    // would take code 4 to mean that the key exists.
    node.run(&put).expect(3, &["is closed, expired or unknown"]);
    node.run(&[&put[..], &["--if-absent"]].concat()).expect(3, &["is closed, expired or unknown"]);
}

#[test]
fn session_lock_and_elect_print_their_number_as_json() {
    let node = Node::start();
    let commands: [(&[&str], &str); 3] = [
        (&["session"], "session"),
        (&["lock", "job"], "token"),
        (&["elect", "boss", "a"], "token"),
    ];
    for (command, field) in commands {
        let mut holder = Process::piped(node.client(command).args(["-o", "json"]));
        let line: Value = serde_json::from_str(&holder.read_line()).unwrap();
        let number = line[field].as_u64().expect(field).to_string();
        if field == "session" {
            node.run(&["put", "up", "yes", "--session", &number]).expect(0, &[]);
        } else {
            let lock = node.run(&["locks", "why", command[1], "-o", "json"]).expect(0, &[]).json();
            assert_eq!(lock["holders"][0]["token"], line[field]);
        }
        holder.stop(Signal::TERM).expect(0, &[]);
    }
}
