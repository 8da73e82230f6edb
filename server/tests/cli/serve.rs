//! Tests of `holdfast serve` as a process: logging, signals and startup.

use std::io::{ErrorKind, PipeReader, PipeWriter, Read, Write, pipe};
use std::process::{Command, Stdio};

use rustix::io::ioctl_fionbio;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Process, free_port, holdfast, run};

mod foreign;
mod listeners;
mod sources;

/// A running single-node cluster.
struct RunningNode {
    process: Process,
    endpoint: String,
    _data: TempDir,
}

impl RunningNode {
    /// Starts a node and waits until it accepts writes.
    fn start(stderr: impl Into<Stdio>, change: impl FnOnce(&mut Command)) -> RunningNode {
        let data = tempfile::tempdir().unwrap();
        let endpoint = format!("127.0.0.1:{}", free_port());
        let peers = format!("127.0.0.1:{}", free_port());
        let mut command = holdfast(&["serve", "--listen", &endpoint, "--peer-listen", &peers]);
        command.args(["--slot-bytes", "8MiB", "--checkpoint-interval-bytes", "64MiB", "--data"]);
        change(command.arg(data.path()).stderr(stderr));
        let process = Process::spawn(&mut command);
        let node = RunningNode { process, endpoint, _data: data };
        node.put("served");
        node
    }

    fn put(&self, key: &str) {
        let put = ["put", key, "v", "--timeout", "60s", "--endpoints", &self.endpoint];
        run(&mut holdfast(&put)).expect(0, &[]);
    }

    /// Stops the node with SIGTERM and checks that it exits successfully.
    fn stop(mut self) {
        self.process.signal(Signal::TERM);
        assert_eq!(self.process.wait().code(), Some(0));
    }
}

/// Creates a full pipe, so that any further write blocks until the pipe is read.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    let full = writer.write_all(&vec![b'\n'; 1 << 20]).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

/// Regression test: a log write to a full pipe blocked the replica thread, which stopped
/// heartbeats, votes and responses.
#[test]
fn blocked_stderr_does_not_stall_the_node() {
    let (_reader, writer) = full_pipe();
    let node = RunningNode::start(writer, |_| {});
    node.stop();
}

/// Regression test: SIGHUP, which `systemctl reload` and log rotation send, killed the node
/// silently.
#[test]
fn reload_signals_are_logged_and_do_not_stop_the_node() {
    let (mut reader, writer) = pipe().unwrap();
    let node = RunningNode::start(writer, |_| {});
    for (signal, name) in [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1")] {
        node.process.signal(signal);
        read_until(&mut reader, name);
    }
    node.put("after");
    node.stop();
}

/// Reads a node's log until a line contains `part`, and returns that line.
fn read_until(log: &mut PipeReader, part: &str) -> String {
    let mut line = Vec::new();
    loop {
        let mut byte = [0];
        log.read_exact(&mut byte).expect("the node still logs");
        line.extend(byte);
        if byte == *b"\n" {
            let text = String::from_utf8_lossy(&line).into_owned();
            if text.contains(part) {
                return text;
            }
            line.clear();
        }
    }
}

#[test]
fn force_released_lock_is_logged() {
    let (mut reader, writer) = pipe().unwrap();
    let node = RunningNode::start(writer, |_| {});
    let client = |arguments: &[&str]| {
        let mut command = holdfast(arguments);
        command.env("HOLDFAST_ENDPOINTS", &node.endpoint);
        command
    };
    let mut holder = Process::spawn(client(&["lock", "job"]).stdout(Stdio::piped()));
    let token = holder.read_until(|_| true);
    run(&mut client(&["locks", "release", "job", "--token", &token])).expect(0, &[]);
    let line = read_until(&mut reader, "force-released by a client");
    for part in ["name=job".to_owned(), format!("token={token}"), "session=".to_owned()] {
        assert!(line.contains(&part), "{part}: {line}");
    }
    node.stop();
}

/// Regression test: the first log line was a dump of a Rust struct, and no line named the bound
/// addresses.
#[test]
fn log_starts_with_the_settings_as_fields_and_names_each_bound_address() {
    let (mut reader, writer) = pipe().unwrap();
    let node = RunningNode::start(writer, |command| {
        command.args(["--log-format", "json"]);
    });
    let mut next = |part| serde_json::from_str::<Value>(&read_until(&mut reader, part)).unwrap();
    let first = next("");
    assert_eq!((&first["message"], &first["node"]), (&json!("starting"), &json!(1)));
    assert!(first["listen"] == node.endpoint && first["data"].is_string(), "{first}");
    let settings = first["settings"].as_str().unwrap();
    assert!(settings.contains("slot_bytes=8MiB") && !settings.contains("tick_ms"), "{first}");
    assert_eq!(next("listening")["address"], node.endpoint);
    assert_eq!(next("listening")["listener"], "peer-listen");
    node.stop();
}

/// Regression test: every line had the priority `info` in the journal, so `journalctl -p warning`
/// showed nothing.
#[test]
fn lines_have_a_priority_only_if_stderr_is_the_journal() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let prefixes = |flags: &[&str], is_journal: bool| {
        let (mut reader, writer) = pipe().unwrap();
        let stat = rustix::fs::fstat(&writer).unwrap();
        let stream = format!("{}:{}", stat.st_dev, stat.st_ino + u64::from(!is_journal));
        let mut command = holdfast(&["serve", "--listen", &taken]);
        command.args(flags).env("JOURNAL_STREAM", stream).env("HOLDFAST_UNKNOWN", "1");
        assert!(!command.stderr(writer).status().unwrap().success());
        drop(command);
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        log.lines().filter(|line| line.starts_with('<')).map(|line| &line[..3]).collect::<String>()
    };
    assert_eq!(prefixes(&[], true), "<6><4><3><3>");
    assert_eq!(prefixes(&["--log-format", "json"], true), "<6><4><3>");
    assert_eq!(prefixes(&["--id", "0"], true), "<3><3>");
    assert_eq!(prefixes(&[], false), "");
}

/// Regression test: `serve` rejected the three-node example of its own help, which had no TLS.
#[test]
fn examples_of_the_help_pass_validation() {
    let dir = tempfile::tempdir().unwrap();
    let run_there = |arguments: &[&str]| run(holdfast(arguments).current_dir(&dir)).expect(0, &[]);
    for kind in [&["authority"][..], &["node", "10.0.0.1"], &["node", "10.0.0.4"]] {
        run_there(&[&["cert"], kind].concat());
    }
    let help = run_there(&["serve", "--help"]).text().replace("\\\n", "");
    let help = help.replace("/var/lib/holdfast", "data");
    let examples = help.lines().filter_map(|line| line.strip_prefix("  holdfast serve "));
    let examples: Vec<&str> = examples.filter(|flags| !flags.contains("--config")).collect();
    assert_eq!(examples.len(), 3, "{help}");
    for flags in examples {
        run_there(
            &["config", "check"].into_iter().chain(flags.split_whitespace()).collect::<Vec<_>>(),
        );
    }
}

/// Regression test: `serve -h` had 289 lines without groups.
#[test]
fn short_help_is_grouped_and_fits_one_screen() {
    let help = run(&mut holdfast(&["serve", "-h"])).expect(0, &[]);
    let help = help.text();
    assert!(help.lines().count() <= 50, "{help}");
    for part in ["\nAddresses:\n", "\nSecurity:\n", "--etcd-listen", "holdfast serve --help"] {
        assert!(help.contains(part), "`{part}` is not in: {help}");
    }
}
