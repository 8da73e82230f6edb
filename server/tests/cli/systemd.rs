//! Tests of the systemd notifications and the Debian package.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use kit::{Capability, require};

use crate::support::{BINARY, Cluster, layout, run};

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

/// Starts node 1, and returns the socket that receives its notifications.
fn start_under_systemd(cluster: &mut Cluster) -> UnixDatagram {
    let socket = cluster.files.path("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    let mut serve = cluster.serve(1, &[]);
    cluster.spawn(1, serve.env("NOTIFY_SOCKET", socket));
    manager
}

#[test]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let mut cluster = Cluster::new(layout(1));
    let manager = start_under_systemd(&mut cluster);
    assert_eq!(next_notification(&manager), "STATUS=opening the log\n");
    assert!(wait_for_notification(&manager, "STATUS=serving").starts_with("READY=1\n"));
    assert!(cluster.stop(1).success());
    assert!(wait_for_notification(&manager, "STOPPING=1").contains("STATUS=stopping"));
}

/// Regression test: when machines were started one after another, systemd timed out waiting for the
/// first node.
#[test]
fn first_node_of_a_new_cluster_reports_ready_before_its_peers_start() {
    let mut cluster = Cluster::new(layout(3));
    let manager = start_under_systemd(&mut cluster);
    assert!(wait_for_notification(&manager, "READY=1").contains("waiting for all initial members"));
    assert!(cluster.stop(1).success());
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
    build.arg(BINARY).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    run(build.env("CARGO_TARGET_DIR", target.path())).expect(0, &[]);
    let package = fs::read_dir(target.path()).unwrap().next().unwrap().unwrap().path();
    let listed = run(Command::new("dpkg-deb").arg("--contents").arg(&package)).expect(0, &[]);
    for file in [
        "./usr/bin/holdfast",
        "./usr/share/man/man1/holdfast-backup-restore.1.gz",
        "./etc/holdfast.toml",
        "./usr/lib/systemd/system/holdfast.service",
        "./usr/lib/systemd/system/holdfast-backup.service",
    ] {
        assert!(listed.text().lines().any(|line| line.ends_with(file)), "{file}: {listed:?}");
    }
    let kept = run(Command::new("dpkg-deb").arg("--info").arg(&package).arg("conffiles"));
    assert_eq!(kept.text(), "/etc/holdfast.toml\n/etc/holdfast-backup.env\n");
}
