//! Tests of `holdfast serve` as a process: logging, signals and startup.

use std::io::{ErrorKind, PipeReader, PipeWriter, Read, Write, pipe};

use kit::cluster::Port;
use rustix::io::ioctl_fionbio;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    Cluster, Dir, Node, Process, assert_contains, assert_line, dead_endpoint, holdfast, layout, run,
};

mod foreign;
mod listeners;
mod sources;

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
    let ((_reader, writer), cluster) = (full_pipe(), Cluster::new(layout(1)));
    let node = Process::spawn(cluster.serve(1, &[]).stderr(writer));
    cluster.run(1, &["put", "k", "v", "--timeout", "60s"]).expect(0, &[]);
    node.stop(Signal::TERM).expect(0, &[]);
}

/// Regression test: SIGHUP, which `systemctl reload` and log rotation send, killed the node
/// silently.
#[test]
fn reload_signals_are_logged_and_do_not_stop_the_node() {
    let mut node = Node::start();
    for (signal, name) in [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1")] {
        node.signal(signal);
        node.cluster.wait_for_log(1, name);
    }
    node.put("after", "v");
    node.stop();
}

#[test]
fn force_released_lock_is_logged() {
    let mut node = Node::start();
    let mut holder = node.spawn(&["lock", "job"]);
    let token = holder.read_line();
    node.run(&["locks", "release", "job", "--token", &token]).expect(0, &[]);
    let parts = ["force-released by a client", "name=job", &format!("token={token}"), "session="];
    assert_line(&node.stop(), &parts);
}

/// Regression test: the first log line was a dump of a Rust struct, and no line named the bound
/// addresses.
#[test]
fn log_starts_with_the_settings_as_fields_and_names_each_bound_address() {
    let mut node = Node::start_with(&["--log-format", "json"]);
    let lines = json_log(&node.stop());
    let first = &lines[0];
    assert_eq!((&first["message"], &first["node"]), (&json!("starting"), &json!(1)));
    assert!(first["listen"] == node.endpoint && first["data"].is_string(), "{first}");
    let settings = first["settings"].as_str().unwrap();
    assert!(settings.contains("slot_bytes=8MiB") && !settings.contains("tick_ms"), "{first}");
    let bound: Vec<_> = lines.iter().filter(|line| line["message"] == "listening").collect();
    assert_eq!(bound[0]["address"], node.endpoint);
    assert_eq!(bound[1]["listener"], "peer-listen");
}

fn json_log(log: &str) -> Vec<Value> {
    log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn json_log_has_one_object_per_line_including_the_fatal_error() {
    let taken = dead_endpoint();
    let rejected = Dir::new().run(&["serve", "--log-format", "json", "--listen", &taken]);
    let lines = json_log(&rejected.expect(1, &[]).stderr);
    let [first, .., last] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!((&first["message"], &last["level"]), (&json!("starting"), &json!("ERROR")));
    assert_contains(last["message"].as_str().unwrap(), &[&format!("cannot listen on {taken}")]);
}

#[test]
fn second_node_is_refused_a_port_or_a_directory_in_use_and_writes_nothing() {
    let ((node, admin), dir) = (Node::listening(Port::Admin, &[]), Dir::new());
    let (second, data) = (layout(1), node.directory().display().to_string());
    let serve = |flags: &[&str]| run(&mut second.command(dir.root(), 1, flags));
    for (flag, address) in [("--listen", &node.endpoint), ("--admin-listen", &admin)] {
        serve(&[flag, address])
            .expect(1, &[&format!("error: cannot listen on {address} ({flag})")]);
    }
    serve(&["--data", &data]).expect(1, &["error: ", &data, "in use"]);
    assert!(dir.is_empty());
    node.put("still", "served");
}

/// Regression test: every line had the priority `info` in the journal, so `journalctl -p warning`
/// showed nothing.
#[test]
fn lines_have_a_priority_only_if_stderr_is_the_journal() {
    let taken = dead_endpoint();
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
    let dir = Dir::new();
    let run_there = |arguments: &[&str]| dir.run(arguments).expect(0, &[]);
    for kind in [&["ca"][..], &["node", "10.0.0.1"], &["node", "10.0.0.4"]] {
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
    assert_contains(
        help,
        &["\nAddresses:\n", "\nSecurity:\n", "--etcd-listen", "holdfast serve --help"],
    );
}

/// Regression test: huge pages took a small node 80 MiB beyond its memory limit.
#[test]
fn small_node_uses_no_transparent_huge_pages() {
    if !kit::require(kit::Capability::HugePages) {
        return;
    }
    let node = Node::start_with(&["--memory-max", "2GiB"]);
    let status = format!("/proc/{}/status", node.cluster.pid(1).unwrap());
    assert_contains(&std::fs::read_to_string(status).unwrap(), &["THP_enabled:\t0"]);
}

/// Regression: on a small volume, an empty node had a full disk, and no setting could shrink its
/// log files any more.
#[test]
fn default_log_files_fit_a_small_volume() {
    let Some(disk) = kit::small_disk::SmallDisk::mount(200 << 20) else { return };
    let printed = run(holdfast(&["config", "print", "--data"]).arg(disk.path().join("new/data")));
    assert_contains(printed.expect(0, &[]).text(), &["slot_bytes = \"8MiB\""]);
}
