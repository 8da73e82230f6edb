//! Tests that a cluster with an unfinished restore or import serves no data through any API, and
//! that one command starts it again.

use std::io::{BufRead, BufReader};
use std::path::Path;

use client::{Client, KeyRange};
use kit::cluster::Port;
use kit::wait;
use rustix::process::Signal;
use state::ImportMarker;

use crate::migrate::{follow, start_source};
use crate::support::archive::Archive;
use crate::support::http::{get, post, post_request, send};
use crate::support::{
    Cluster, Node, Process, SNAPSHOT, assert_contains, dead_endpoint, layout, login,
    run_until_timeout, words,
};
use crate::znodes::session::Session;

const REASON: &str = "unfinished restore or import";

/// Starts a node with all APIs.
fn start_target() -> Node {
    Node::of(layout(1).listen(Port::Etcd).listen(Port::Zookeeper))
}

/// Checks every route to the key `city`, whose name is `Y2l0eQ==` in base64.
fn assert_serves_no_data(node: &Node) {
    for line in ["get city", "get city --stale", "range", "put town Ulm", "del --all", "znode ls"] {
        let refused = run_until_timeout(|| node.client(&words(line)), &[REASON, "--restart"]);
        assert!(refused.stdout.is_empty());
    }
    for arguments in [&["backup", "save", "-"], &["export", "etcd", "-"]] {
        let refused = node.run(arguments).expect(4, &[REASON, "incomplete", "--restart"]);
        assert!(refused.stdout.is_empty());
    }
    let status = node.run(&["import", "status", "-o", "json"]).expect(4, &[]).json();
    assert_eq!(status["blocking"], true);

    let [etcd, metrics] = [Port::Etcd, Port::Metrics].map(|port| node.address(port));
    for path in ["kv/range", "kv/put", "maintenance/snapshot", "maintenance/hashkv"] {
        let body = if path.starts_with("kv") { r#"{"key":"Y2l0eQ=="}"# } else { "{}" };
        assert_contains(&post(&etcd, &format!("/v3/{path}"), body).1, &[REASON, r#""code":14"#]);
    }
    // A live import is a gRPC client.
    let other = Node::start();
    run_until_timeout(
        || other.client(&["import", "etcd", "--from", &etcd, "--dry-run"]),
        &[REASON],
    );
    assert!(Session::try_open(&node.address(Port::Zookeeper), 0).is_none());

    assert_eq!(get(&etcd, "/health").0, 503);
    assert_eq!(get(&metrics, "/readyz").0, 503);
    assert_eq!(get(&metrics, "/livez").0, 200);
}

/// Returns a backup with the keys `city` and `country`, and without leases or znodes.
fn backup() -> Vec<u8> {
    let source = Node::start();
    source.put("city", "Berlin");
    source.put("country", "Germany");
    source.save()
}

/// Starts a restore from a pipe that holds only `input`, and waits until the node `has_progress`.
fn partial_restore(
    node: &Node,
    input: &[u8],
    has_progress: impl AsyncFn(Client) -> bool,
) -> Process {
    let mut restore = node.spawn(&["backup", "restore", "-"]);
    restore.write(input);
    wait::until("the restore has progressed", || node.as_importer(&has_progress));
    restore
}

/// Starts a restore, and waits until it has written both keys. The last byte of the backup is held
/// back.
fn stalled_restore(node: &Node, backup: &[u8]) -> Process {
    partial_restore(node, &backup[..backup.len() - 1], async |client| {
        client.count(0, KeyRange::all()).await.unwrap().count == 2
    })
}

/// Regression: a restore of plain keys set no marker and caught no signal, so its fragment was
/// served and archived.
#[test]
fn interrupted_restore_is_not_served_and_restarts_with_one_command() {
    let (backup, mut target, archive) = (backup(), start_target(), Archive::new());
    let agent = archive.follow(&target, &[]);
    let stalled = stalled_restore(&target, &backup);
    stalled.stop(Signal::TERM).expect(143, &["about 2 keys", "--restart"]);
    assert_serves_no_data(&target);
    assert_contains(&target.text(&["status"]), &["\nnode 1 is restoring: ", REASON, "--restart"]);
    target.cluster.wait_for_metric(1, r#"holdfast_availability{state="restoring"} 1"#);
    target.cluster.wait_for_metric(1, "holdfast_ready 0");
    target.kill();
    target.start_without_waiting();
    target.run(&["import", "status", "--timeout", "60s"]).expect(4, &[]);
    run_until_timeout(|| target.client(&["get", "city"]), &[REASON]);
    assert!(!Path::new(&archive.url()).exists(), "the agent has archived the fragment");

    target.restore(&backup, &[]).expect(4, &["--restart"]);
    target.restore(&backup, &["--restart"]).expect(0, &[]);
    assert_eq!(target.run(&["range"]).text(), "city\tBerlin\ncountry\tGermany\n");
    target.cluster.wait_until_ready(1);
    Session::open(&target.address(Port::Zookeeper), 0);
    agent.wait_for(target.put("town", "Ulm"));
}

/// Regression: a half-imported cluster was ready, served keys before it had their users, and
/// acknowledged writes that the restart then deleted.
#[test]
fn running_or_killed_import_is_not_served() {
    let ((_source, address), target) = (start_source(), start_target());
    let request = post_request("/v3/watch", r#"{"create_request":{"key":"Y2l0eQ=="}}"#);
    let mut watch = BufReader::new(send(&target.address(Port::Etcd), &request)).lines();
    assert!(watch.any(|line| line.unwrap().contains("created")));
    let import = follow(&target, &address);
    assert_serves_no_data(&target);
    let end = watch.map(Result::unwrap).find(|line| line.contains('{')).unwrap();
    assert!(end.contains(REASON), "{end}");
    import.stop(Signal::KILL);
    assert_serves_no_data(&target);

    target.run(&["import", "etcd", SNAPSHOT, "--restart"]).expect(0, &[]);
    target.run(&["get", "city"]).expect(1, &["authenticat"]);
}

#[test]
fn terminated_import_reports_what_it_has_written() {
    let ((_source, address), target) = (start_source(), Node::start());
    follow(&target, &address).stop(Signal::TERM).expect(143, &["about 2 keys", "--restart"]);
}

/// Regression: the lock of an agent blocked the restore into an emptied cluster.
#[test]
fn restore_and_import_take_the_lock_from_backup_agents() {
    let (backup, node, archive) = (backup(), Node::start(), Archive::new());
    let first = node.put("old", "x");
    let active = archive.follow(&node, &[]);
    active.wait_for(first);
    let spare = archive.follow(&node, &[]);
    spare.wait_for_log("waiting as a spare");
    node.run(&["del", "--all"]).expect(0, &[]);
    node.restore(&backup, &[]).expect(0, &[]);
    node.run(&["del", "--all"]).expect(0, &[]);
    drop(spare);
    node.run(&["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
    active.wait_for(node.put("town", "Ulm"));
}

/// Regression: hints suggested `--restart`, which would delete what clients have written since.
#[test]
fn no_hint_suggests_a_restart_while_the_cluster_serves_its_data() {
    let (backup, node) = (backup(), Node::start());
    let marker = ImportMarker { import: 1, sequence: 1 }.to_bytes().to_vec();
    node.as_importer(async |client| {
        client.put(state::Record::Import.to_key(), marker).await.unwrap();
    });
    node.put("live", "data");
    for refused in [node.restore(&backup, &[]), node.run(&["backup", "save", "-"])] {
        let refused = refused.expect(4, &["hint: "]);
        assert!(!refused.stderr.contains("--restart"), "{refused:?}");
    }
}

#[test]
fn clear_serves_the_partial_data_and_stops_the_restore() {
    let (backup, node) = (backup(), Node::start());
    let mut stalled = stalled_restore(&node, &backup);
    node.run(&["import", "clear", "--without-users"]).expect(0, &["may be missing"]);
    node.run(&["import", "status"]).expect(0, &[]);
    assert_eq!(node.run(&["count"]).text(), "2\n");
    stalled.write(&backup[backup.len() - 1..]);
    assert!(!stalled.wait().success());
    assert_eq!(node.text(&["import", "clear"]), "no unfinished import\n");
}

#[test]
fn replaced_restore_writes_no_more_keys() {
    let (backup, node) = (backup(), Node::start());
    // These bytes hold the header, but no complete block.
    let (header, rest) = backup.split_at(60);
    let has_begun = async |client: Client| client.get("absent").await.unwrap().revision > 1 << 40;
    let mut stalled = partial_restore(&node, header, has_begun);
    let empty = Node::start().save();
    node.restore(&empty, &["--restart"]).expect(0, &[]);
    stalled.write(rest);
    assert!(!stalled.wait().success());
    assert_eq!(node.run(&["count"]).text(), "0\n");
}

#[test]
fn restore_passes_authentication_on_every_node() {
    // Clients cannot reach the advertised address, so an agent forwards their requests.
    let cluster = Cluster::start(layout(3).flags(["--advertise", &dead_endpoint()]));
    let file = &cluster.files.write("backup", backup());
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", "password"];
    cluster.run(1, &add).expect(0, &[]);
    for id in 1..=3 {
        let run = |arguments: &[&str]| {
            cluster.run(id, &[arguments, &login("root"), &["--timeout", "60s"]].concat())
        };
        run(&["backup", "restore", file]).expect(0, &[]);
        assert_eq!(run(&["get", "city"]).text(), "Berlin\n");
        run(&["del", "--all"]).expect(0, &[]);
    }
}
