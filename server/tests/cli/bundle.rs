//! Tests of what `holdfast debug bundle` includes, and what it must never include.

use std::fs;
use std::process::Stdio;

use rustix::process::Signal;

use crate::support::{Node, Process, holdfast, run};

/// A marker placed in all private data. It must never appear in a bundle.
const MARKER: &str = "Zwiebelkuchen";

fn bundle(node: &Node, settings: &str) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, format!("# {MARKER}\n{settings}\n")).unwrap();
    let mut command = node.client(&["debug", "bundle", "-", "--timeout", "2s", "--config"]);
    command.arg(&file).arg("--data").arg(node.directory()).env("HOLDFAST_PASSWORD", MARKER);
    run(&mut command).expect(0, &[]).stdout
}

#[test]
fn bundle_has_no_names_values_or_secrets() {
    let mut node = Node::start();
    node.run(&["put", MARKER, MARKER]).expect(0, &[]);
    node.run(&["put", "long", &MARKER.repeat(100)]).expect(0, &[]);
    let mut holder = Process::spawn(node.client(&["lock", MARKER]).stdout(Stdio::piped()));
    holder.read_until(|_| true);
    fs::write(node.directory().join("seg").join(MARKER), MARKER).unwrap();
    let running = bundle(&node, "tick_ms = 9");
    let mistaken = bundle(&node, &format!("password = {MARKER}\nio = '{MARKER}'\n{MARKER} = 1"));
    holder.signal(Signal::TERM);
    holder.wait();
    node.process.signal(Signal::TERM);
    assert!(node.process.wait().success());
    let stopped = bundle(&node, "tick_ms = 9");
    for (archive, parts) in [
        (
            &running,
            &["tick_ms = 9 # ", "\"role\": \"leader\"", "\"fencing_token\": ", "in use"][..],
        ),
        (&mistaken, &["The configuration is invalid", "\"role\": \"leader\""]),
        (&stopped, &["\"state\": \"sound\"", "\"unknown_files\": 1", "\"error\": "]),
    ] {
        let text = String::from_utf8_lossy(archive);
        assert!(!text.contains(MARKER), "{text}");
        for part in parts {
            assert!(text.contains(part), "`{part}` is not in: {text}");
        }
    }
}

#[test]
fn bundle_does_not_overwrite_an_existing_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("notes.txt");
    fs::write(&file, "notes").unwrap();
    let mut command = holdfast(&["debug", "bundle", "--timeout", "100ms", "--data"]);
    run(command.arg(dir.path()).arg(&file))
        .expect(1, &["notes.txt", "hint: choose another file name"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "notes");
}

#[test]
fn bundle_does_not_quote_the_contexts_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("contexts.toml");
    fs::write(&file, format!("[prod]\n{MARKER} = 'x'\n")).unwrap();
    let mut command =
        holdfast(&["debug", "bundle", "-", "--context", "prod", "--config", "absent"]);
    let bundle = run(command.env("HOLDFAST_CONTEXTS", &file)).expect(0, &[MARKER]);
    let text = String::from_utf8_lossy(&bundle.stdout);
    assert!(text.contains("connection settings are invalid") && !text.contains(MARKER), "{text}");
}
