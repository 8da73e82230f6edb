//! Tests of what `holdfast debug bundle` includes, and what it must never include.

use std::fs;

use rustix::process::Signal;

use crate::support::{Dir, Node, assert_contains, holdfast, run};

/// A marker placed in all private data. It must never appear in a bundle.
const MARKER: &str = "Zwiebelkuchen";

fn bundle(node: &Node, settings: &str, timeout: &str) -> Vec<u8> {
    let file = node.files().write("node.toml", format!("# {MARKER}\n{settings}\n"));
    let mut command = node.client(&["debug", "bundle", "-", "--timeout", timeout, "--config"]);
    command.arg(&file).arg("--data").arg(node.directory()).env("HOLDFAST_PASSWORD", MARKER);
    run(&mut command).expect(0, &[]).stdout
}

#[test]
fn bundle_has_no_names_values_or_secrets() {
    let mut node = Node::start();
    node.run(&["put", MARKER, MARKER]).expect(0, &[]);
    node.run(&["put", "long", &MARKER.repeat(100)]).expect(0, &[]);
    let mut holder = node.spawn(&["lock", MARKER]);
    holder.read_line();
    fs::write(node.directory().join("seg").join(MARKER), MARKER).unwrap();
    let running = bundle(&node, "tick_ms = 9", "60s");
    let mistaken =
        bundle(&node, &format!("password = {MARKER}\nio = '{MARKER}'\n{MARKER} = 1"), "60s");
    holder.stop(Signal::TERM);
    node.stop();
    let stopped = bundle(&node, "tick_ms = 9", "100ms");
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
        assert_contains(&text, parts);
    }
}

#[test]
fn bundle_does_not_overwrite_an_existing_file() {
    let dir = Dir::with(&[("notes.txt", "notes")]);
    dir.run(&["debug", "bundle", "notes.txt", "--timeout", "100ms", "--data", "."])
        .expect(1, &["notes.txt", "hint: choose another file name"]);
    assert_eq!(dir.read("notes.txt"), "notes");
}

#[test]
fn bundle_does_not_quote_the_contexts_file() {
    let dir = Dir::new();
    let file = dir.write("contexts.toml", format!("[prod]\n{MARKER} = 'x'\n"));
    let mut command =
        holdfast(&["debug", "bundle", "-", "--context", "prod", "--config", "absent"]);
    let bundle = run(command.env("HOLDFAST_CONTEXTS", &file)).expect(0, &[MARKER]);
    let text = String::from_utf8_lossy(&bundle.stdout);
    assert!(text.contains("connection settings are invalid") && !text.contains(MARKER), "{text}");
}
