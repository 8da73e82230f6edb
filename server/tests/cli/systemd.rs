//! Tests of the systemd notifications and the Debian package.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use kit::{Capability, require};
use rustix::process::Signal;

use crate::support::{Process, free_port, free_ports, holdfast, run};

/// Receives the next `sd_notify` message.
fn next_notification(manager: &UnixDatagram) -> String {
    let mut bytes = [0; 1024];
    let length = manager.recv(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

fn wait_for_notification(manager: &UnixDatagram, part: &str) -> String {
    loop {
        let message = next_notification(manager);
        if message.contains(part) {
            return message;
        }
    }
}

fn spawn_under_systemd(command: &mut Command, dir: &Path) -> (Process, UnixDatagram) {
    let socket = dir.join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    let data = dir.join("data");
    command.args(["--slot-bytes", "8MiB", "--checkpoint-interval-bytes", "64MiB", "--data"]);
    command.arg(data).env("NOTIFY_SOCKET", &socket).env("HOLDFAST_LOG", "warn");
    (Process::spawn(command), manager)
}

#[test]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports(2);
    let [listen, peers] = [ports, ports + 1].map(|port| format!("127.0.0.1:{port}"));
    let mut command = holdfast(&["serve", "--listen", &listen, "--peer-listen", &peers]);
    let (mut node, manager) = spawn_under_systemd(&mut command, dir.path());
    assert_eq!(next_notification(&manager), "STATUS=opening the log\n");
    assert!(wait_for_notification(&manager, "STATUS=serving").starts_with("READY=1\n"));
    node.signal(Signal::TERM);
    assert!(wait_for_notification(&manager, "STOPPING=1").contains("STATUS=stopping"));
    assert!(node.wait().success());
}

/// Regression test: when machines were started one after another, systemd timed out waiting for the
/// first node.
#[test]
fn first_node_of_a_new_cluster_reports_ready_before_its_peers_start() {
    let dir = tempfile::tempdir().unwrap();
    let listen = format!("127.0.0.1:{}", free_port());
    let first = free_ports(3);
    let peers: Vec<String> =
        (0..3).map(|at| format!("{}=127.0.0.1:{}", at + 1, first + at)).collect();
    let peers = peers.join(",");
    let mut command = holdfast(&["serve", "--id", "1", "--listen", &listen, "--peers", &peers]);
    let (mut node, manager) = spawn_under_systemd(&mut command, dir.path());
    assert!(wait_for_notification(&manager, "READY=1").contains("waiting for all initial members"));
    node.signal(Signal::TERM);
    assert!(node.wait().success());
}

/// The Debian package collects files from across the repository, so moving any of those files can
/// break its build.
#[test]
fn debian_package_builds_with_all_its_files() {
    if !require(Capability::Program("dpkg-deb")) {
        return;
    }
    let target = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/deb");
    let mut build = Command::new(script);
    build.arg(env!("CARGO_BIN_EXE_holdfast")).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    run(build.env("CARGO_TARGET_DIR", target.path())).expect(0, &[]);
    let package = fs::read_dir(target.path()).unwrap().next().unwrap().unwrap().path();
    let listed = run(Command::new("dpkg-deb").arg("--contents").arg(&package)).expect(0, &[]);
    for file in [
        "./usr/bin/holdfast",
        "./etc/holdfast.toml",
        "./usr/lib/systemd/system/holdfast.service",
        "./usr/lib/systemd/system/holdfast-backup.service",
    ] {
        assert!(listed.text().lines().any(|line| line.ends_with(file)), "{file}: {listed:?}");
    }
    let kept = run(Command::new("dpkg-deb").arg("--info").arg(&package).arg("conffiles"));
    assert_eq!(kept.text(), "/etc/holdfast.toml\n/etc/holdfast-backup.env\n");
}
