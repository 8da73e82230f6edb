//! Tests of commands that run as process 1 of a container, which has no default signal actions.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use kit::tool::USER_NAMESPACES;
use kit::{Capability, require, wait};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{BINARY, Dir, Node, Process, Run, program, words};

/// Runs `holdfast` with the arguments `line` through `unshare`.
fn start(mut unshare: Command, line: &str) -> Process {
    Process::piped(unshare.args(["--kill-child", BINARY]).args(words(line)))
}

/// Signals process 1 of a container, and waits for its exit.
fn stop(mut container: Process, signal: Signal) -> Run {
    let unshare = container.0.id();
    let is_child = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains(&format!("\nPPid:\t{unshare}\n"))
    };
    let names = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().file_name());
    let child = names.filter_map(|name| name.to_str()?.parse().ok()).find(is_child).unwrap();
    kill_process(Pid::from_raw(child).unwrap(), signal).unwrap();
    wait::until("process 1 exits", || container.0.try_wait().unwrap().is_some());
    container.finish()
}

/// Regression test: these commands ignored SIGTERM, so their pods stopped only after the grace
/// period.
#[test]
fn command_without_a_handler_exits_on_a_signal() {
    if !require(Capability::UserNamespaces) {
        return;
    }
    for (line, signal, code) in [
        ("status --ready", Signal::TERM, 143),
        ("user list", Signal::HUP, 129),
        ("watch city", Signal::INT, 130),
    ] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = format!("{line} --timeout 1h --endpoints {}", silent.local_addr().unwrap());
        let container = start(program("unshare", &USER_NAMESPACES), &line);
        let _connection = silent.accept().unwrap();
        stop(container, signal).expect(code, &[]);
    }
}

#[test]
fn command_with_a_handler_keeps_its_signals() {
    if !require(Capability::UserNamespaces) {
        return;
    }
    let (node, dir) = (Node::start(), Dir::new());
    let script = dir.write("job", "trap 'exit 7' TERM; echo runs; while :; do sleep 0.1; done");
    let line = format!("lock job -- sh {script}");
    let mut container = start(node.program("unshare", &USER_NAMESPACES), &line);
    container.read_until(|line| line == "runs");
    stop(container, Signal::TERM).expect(7, &[]);
}

#[test]
fn node_stops_gracefully() {
    if !require(Capability::UserNamespaces) {
        return;
    }
    let mut node = Node::start();
    node.stop();
    let serve = node.cluster.serve(1, &[]);
    let mut unshare = program("unshare", &USER_NAMESPACES);
    unshare.args(["--kill-child", BINARY]).args(serve.get_args());
    unshare.envs(serve.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let container = Process::piped(&mut unshare);
    node.run(&["status", "--ready", "--timeout", "10m"]).expect(0, &[]);
    stop(container, Signal::TERM).expect(0, &["shutdown requested"]);
}
