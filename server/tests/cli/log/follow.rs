//! Tests of `holdfast log append --follow`. The unit tests of the follower cover more rotations.

use std::fmt::Write;

use client::{Client, ClientOptions};
use kit::wait;
use kit::{Capability, require};
use rustix::process::Signal;

use super::{append_lines, log, read};
use crate::support::{Node, Process, words};

const FOLLOW: &str = "append l --follow app.log --as p";

fn shipper(node: &Node, flags: &str) -> Process {
    node.spawn(&words(&format!("log {FOLLOW}{flags}")))
}

#[track_caller]
fn wait_for_line(node: &Node, line: &str) {
    let ending = format!("\t{line}\n");
    wait::until("the line is stored", || log(node, "read l").text().contains(&ending));
}

/// Regression: no form of the command shipped a rotating file without losing lines.
#[test]
fn file_is_shipped_exactly_once_under_logrotate() {
    if !require(Capability::Program("logrotate")) {
        return;
    }
    for options in ["create", "nocreate", "copytruncate", "create\ncompress\ndelaycompress"] {
        let node = Node::start();
        let path = node.files().path("app.log");
        node.files().write("rotation", format!("{path} {{\nrotate 9\n{options}\n}}\n"));
        let mut written = Vec::new();
        let mut write_and_rotate = |rotations: usize| {
            let mut script = String::new();
            for rotation in 0..=rotations {
                let rotate = if rotation > 0 { "logrotate -f -s state rotation" } else { ":" };
                written.push(written.len().to_string());
                writeln!(script, "{rotate} && echo {} >> app.log || exit", written.len() - 1)
                    .unwrap();
            }
            node.shell(&script).expect(0, &[]);
            written.last().unwrap().clone()
        };
        let mut running = shipper(&node, "");
        running.wait_for_stderr("does not exist yet");
        for rotations in [0, 1, 1] {
            wait_for_line(&node, &write_and_rotate(rotations));
        }
        running.stop(Signal::KILL);
        let last = write_and_rotate(if options.contains("compress") { 1 } else { 3 });
        let running = shipper(&node, "");
        wait_for_line(&node, &last);
        assert_eq!(running.stop(Signal::TERM).expect(143, &[]).text(), "");
        assert_eq!(read(&node, "l"), written.join(" "), "{options}");
    }
}

#[test]
fn files_that_are_deleted_during_an_outage_are_shipped_after_it() {
    let mut node = Node::start();
    node.files().write("app.log", "a\n");
    let mut running = shipper(&node, " --timeout 1s");
    wait_for_line(&node, "a");
    node.kill();
    node.shell("echo b >> app.log").expect(0, &[]);
    running.wait_for_stderr("still waiting");
    let descriptors = format!("ls -l /proc/{}/fd | grep -c app.log", running.0.id());
    for (line, open_files) in [("c", "2\n"), ("d", "3\n")] {
        node.shell(&format!("rm app.log; echo {line} > app.log")).expect(0, &[]);
        wait::until("the new file is open", || node.shell(&descriptors).text() == open_files);
    }
    node.start_again();
    wait_for_line(&node, "d");
    assert_eq!(read(&node, "l"), "a b c d");
}

#[test]
fn producer_without_a_line_ships_the_files_that_were_rotated_since_its_first_run() {
    let node = Node::start();
    node.files().write("app.log.1", "old\n");
    let running = shipper(&node, "");
    wait::until("the start is stored", || {
        let producers = async |client: Client| client.log("l").producers().await.unwrap();
        let producers = node.with_client(ClientOptions::default(), producers);
        producers.iter().filter_map(|it| it.fingerprint.as_ref()).any(|it| !it.source.is_empty())
    });
    drop(running);
    node.shell("mv app.log.1 app.log.2; echo a > app.log.1; echo b > app.log").expect(0, &[]);
    let _running = shipper(&node, "");
    wait_for_line(&node, "b");
    assert_eq!(read(&node, "l"), "a b");
}

#[test]
fn lost_lines_end_the_command_unless_they_are_accepted() {
    let node = Node::start();
    node.files().write("app.log", "a\n");
    let running = shipper(&node, "");
    wait_for_line(&node, "a");
    drop(running);
    node.shell("echo lost >> app.log; mv app.log app.log.1; gzip app.log.1; echo b > app.log")
        .expect(0, &[]);
    log(&node, FOLLOW).expect(1, &["lines may be missing", "up to byte 2", "--skip-missed"]);
    assert_eq!(read(&node, "l"), "a");
    let running = shipper(&node, " --skip-missed");
    wait_for_line(&node, "b");
    running.stop(Signal::TERM).expect(143, &["warning: lines may be missing"]);
}

#[test]
fn producer_either_follows_a_file_or_reads_stdin() {
    let node = Node::start();
    node.files().write("app.log", "a\n");
    let running = shipper(&node, "");
    wait_for_line(&node, "a");
    log(&node, "append l x --as p").expect(1, &["follows a file"]);
    append_lines(&node, "l --as p", "a\nx\n").expect(1, &["follows a file"]);
    // The refused commands have not fenced the shipper.
    node.shell("echo a2 >> app.log").expect(0, &[]);
    wait_for_line(&node, "a2");
    drop(running);
    log(&node, "append l b --as q").expect(0, &[]);
    log(&node, "append l --follow app.log --as q").expect(1, &["but not with --follow"]);
    log(&node, "append l --follow app.log").expect(2, &["--as"]);
    log(&node, "append l --follow . --as r").expect(2, &["not a regular file"]);
    log(&node, &format!("{FOLLOW} --rotated */app.log")).expect(2, &["one *"]);
    assert_eq!(read(&node, "l"), "a a2 b");
}
