//! Tests that a cluster with an unfinished restore or import serves no data through any API, and
//! that one command starts it again.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use client::{Client, ClientOptions, KeyRange};
use rustix::process::Signal;
use state::ImportMarker;

use crate::admin::get;
use crate::follow::{Archive, put};
use crate::machines::Machines;
use crate::migrate::{SNAPSHOT, follow, start_source};
use crate::support::{Node, Process, Run, dead_endpoint, free_port, run_with_input};
use crate::znodes::session::Session;

const REASON: &str = "unfinished restore or import";

/// A node with the addresses of its other ports.
struct Target {
    node: Node,
    etcd: &'static str,
    zookeeper: &'static str,
    admin: &'static str,
}

impl Target {
    fn start() -> Target {
        let [etcd, zookeeper, admin] =
            [(); 3].map(|()| &*format!("127.0.0.1:{}", free_port()).leak());
        let flags =
            ["--etcd-listen", etcd, "--zookeeper-listen", zookeeper, "--metrics-listen", admin];
        Target { node: Node::start_with(flags.to_vec().leak()), etcd, zookeeper, admin }
    }

    /// Calls etcd's JSON gateway, and returns the connection with the response.
    fn post(&self, path: &str, body: &str) -> BufReader<TcpStream> {
        let (mut stream, bytes) = (TcpStream::connect(self.etcd).unwrap(), body.len());
        let head = format!("Host: node\r\nConnection: close\r\nContent-Length: {bytes}");
        write!(stream, "POST /v3/{path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
        BufReader::new(stream)
    }

    /// Checks every route to the key `city`, whose name is `Y2l0eQ==` in base64.
    fn assert_serves_no_data(&self) {
        let node = &self.node;
        for arguments in [
            &["get", "city"][..],
            &["get", "city", "--stale"],
            &["range"],
            &["put", "town", "Ulm"],
            &["del", "--all"],
            &["znode", "ls"],
        ] {
            let refused = node.run(&[arguments, &["--timeout", "2s"]].concat());
            assert!(refused.expect(5, &[REASON, "--restart"]).stdout.is_empty());
        }
        for arguments in [&["backup", "save", "-"], &["export", "etcd", "-"]] {
            assert!(node.run(arguments).expect(4, &[REASON, "--restart"]).stdout.is_empty());
        }
        let status = node.run(&["import", "status", "-o", "json"]).expect(4, &[]).json();
        assert_eq!(status["blocking"], true);

        for path in ["kv/range", "kv/put", "maintenance/snapshot", "maintenance/hashkv"] {
            let (mut response, has_key) = (String::new(), path.starts_with("kv"));
            let body = if has_key { r#"{"key":"Y2l0eQ=="}"# } else { "{}" };
            self.post(path, body).read_to_string(&mut response).unwrap();
            assert!(response.contains(REASON) && response.contains(r#""code":14"#), "{response}");
        }
        // A live import is a gRPC client.
        let over_grpc = ["import", "etcd", "--from", self.etcd, "--dry-run", "--timeout", "2s"];
        Node::start().run(&over_grpc).expect(5, &[REASON]);
        assert!(Session::try_open(self.zookeeper, 0).is_none());

        let mut health = TcpStream::connect(self.etcd).unwrap();
        health.write_all(b"GET /health HTTP/1.1\r\nHost: node\r\n\r\n").unwrap();
        let status_line = BufReader::new(health).lines().next().unwrap().unwrap();
        assert!(status_line.contains("503"), "{status_line}");
        assert_eq!(get(self.admin, "/readyz").0, 503);
        assert_eq!(get(self.admin, "/livez").0, 200);
    }
}

/// Returns a backup with the keys `city` and `country`, and without leases or znodes.
fn backup() -> Vec<u8> {
    let source = Node::start();
    put(&source, "city", "Berlin");
    put(&source, "country", "Germany");
    source.run(&["backup", "save", "-"]).expect(0, &[]).stdout
}

/// Starts a restore from a pipe, and waits until it has written both keys. The last byte of the
/// backup is held back.
fn stalled_restore(node: &Node, backup: &[u8]) -> Process {
    let mut command = node.client(&["backup", "restore", "-"]);
    let mut restore = Process::spawn(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    restore.0.stdin.as_mut().unwrap().write_all(&backup[..backup.len() - 1]).unwrap();
    while !as_importer(node, async |client| {
        client.count(0, KeyRange::all()).await.unwrap().count == 2
    }) {
        assert!(restore.0.try_wait().unwrap().is_none(), "{}", restore.read_stderr());
    }
    restore
}

/// Runs `work` with a client that an unfinished import lets through.
pub(crate) fn as_importer<T>(node: &Node, work: impl AsyncFnOnce(Client) -> T) -> T {
    let mut options = ClientOptions::default();
    ImportMarker::IMPORTER_NAME.clone_into(&mut options.name);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        work(Client::connect(std::slice::from_ref(&node.endpoint), options).unwrap()).await
    })
}

fn restore(node: &Node, flags: &[&str], backup: &[u8]) -> Run {
    run_with_input(node.client(&["backup", "restore", "-"]).args(flags), backup)
}

/// Regression: a restore of plain keys set no marker and caught no signal, so its fragment was
/// served and archived.
#[test]
fn interrupted_restore_is_not_served_and_restarts_with_one_command() {
    let (backup, mut target, archive) = (backup(), Target::start(), Archive::new());
    let agent = archive.follow(&target.node, &[]);
    let mut stalled = stalled_restore(&target.node, &backup);
    stalled.signal(Signal::TERM);
    let report = stalled.read_stderr();
    assert!(report.contains("about 2 keys") && report.contains("--restart"), "{report}");
    assert_eq!(stalled.wait().code(), Some(143));
    target.assert_serves_no_data();
    target.node.process.signal(Signal::KILL);
    target.node.process.wait();
    target.node.start_without_waiting();
    target.node.run(&["import", "status", "--timeout", "60s"]).expect(4, &[]);
    target.node.run(&["get", "city", "--timeout", "2s"]).expect(5, &[REASON]);
    assert!(!Path::new(&archive.url()).exists(), "the agent has archived the fragment");

    restore(&target.node, &[], &backup).expect(4, &["--restart"]);
    restore(&target.node, &["--restart"], &backup).expect(0, &[]);
    assert_eq!(target.node.run(&["range"]).text(), "city\tBerlin\ncountry\tGermany\n");
    assert_eq!(get(target.admin, "/readyz").0, 200);
    Session::open(target.zookeeper, 0);
    agent.wait_for(put(&target.node, "town", "Ulm"));
}

/// Regression: a half-imported cluster was ready, served keys before it had their users, and
/// acknowledged writes that the restart then deleted.
#[test]
fn running_or_killed_import_is_not_served() {
    let ((_source, address), target) = (start_source(), Target::start());
    let mut watch = target.post("watch", r#"{"create_request":{"key":"Y2l0eQ=="}}"#).lines();
    assert!(watch.any(|line| line.unwrap().contains("created")));
    let mut import = follow(&target.node, address);
    target.assert_serves_no_data();
    let end = watch.map(Result::unwrap).find(|line| line.contains('{')).unwrap();
    assert!(end.contains(REASON), "{end}");
    import.signal(Signal::KILL);
    import.wait();
    target.assert_serves_no_data();

    target.node.run(&["import", "etcd", SNAPSHOT, "--restart"]).expect(0, &[]);
    target.node.run(&["get", "city"]).expect(1, &["authenticat"]);
}

#[test]
fn terminated_import_reports_what_it_has_written() {
    let ((_source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    import.signal(Signal::TERM);
    let report = import.read_stderr();
    assert!(report.contains("about 2 keys") && report.contains("--restart"), "{report}");
    assert_eq!(import.wait().code(), Some(143));
}

/// Regression: the lock of an agent blocked the restore into an emptied cluster.
#[test]
fn restore_and_import_take_the_lock_from_backup_agents() {
    let (backup, node, archive) = (backup(), Node::start(), Archive::new());
    let first = put(&node, "old", "x");
    let active = archive.follow(&node, &[]);
    active.wait_for(first);
    let spare = archive.follow(&node, &[]);
    spare.wait_for_log("waiting as a spare");
    node.run(&["del", "--all"]).expect(0, &[]);
    restore(&node, &[], &backup).expect(0, &[]);
    node.run(&["del", "--all"]).expect(0, &[]);
    drop(spare);
    node.run(&["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
    active.wait_for(put(&node, "town", "Ulm"));
}

/// Regression: hints suggested `--restart`, which would delete what clients have written since.
#[test]
fn no_hint_suggests_a_restart_while_the_cluster_serves_its_data() {
    let (backup, node) = (backup(), Node::start());
    let marker = ImportMarker { import: 1, sequence: 1 }.to_bytes().to_vec();
    as_importer(&node, async |client| {
        client.put(state::Record::Import.to_key(), marker).await.unwrap();
    });
    put(&node, "live", "data");
    for refused in [restore(&node, &[], &backup), node.run(&["backup", "save", "-"])] {
        let refused = refused.expect(4, &["hint: "]);
        assert!(!refused.stderr.contains("--restart"), "{refused:?}");
    }
}

#[test]
fn clear_serves_the_partial_data_and_stops_the_restore() {
    let (backup, node) = (backup(), Node::start());
    let mut stalled = stalled_restore(&node, &backup);
    node.run(&["import", "clear"]).expect(0, &["may be missing"]);
    node.run(&["import", "status"]).expect(0, &[]);
    assert_eq!(node.run(&["count"]).text(), "2\n");
    stalled.0.stdin.take().unwrap().write_all(&backup[backup.len() - 1..]).unwrap();
    assert!(!stalled.wait().success());
    assert_eq!(node.run(&["import", "clear"]).expect(0, &[]).text(), "no unfinished import\n");
}

#[test]
fn replaced_restore_writes_no_more_keys() {
    let (backup, node) = (backup(), Node::start());
    let mut command = node.client(&["backup", "restore", "-"]);
    let mut stalled = Process::spawn(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    // These bytes hold the header, but no complete block.
    let (header, rest) = backup.split_at(60);
    stalled.0.stdin.as_mut().unwrap().write_all(header).unwrap();
    let has_begun = async |client: Client| client.get("absent").await.unwrap().revision > 1 << 40;
    while !as_importer(&node, has_begun) {
        assert!(stalled.0.try_wait().unwrap().is_none(), "{}", stalled.read_stderr());
    }
    let empty = Node::start().run(&["backup", "save", "-"]).stdout;
    restore(&node, &["--restart"], &empty).expect(0, &[]);
    stalled.0.stdin.take().unwrap().write_all(rest).unwrap();
    assert!(!stalled.wait().success());
    assert_eq!(node.run(&["count"]).text(), "0\n");
}

#[test]
fn restore_passes_authentication_on_every_node() {
    let (backup, machines, dir) = (backup(), Machines::three(), tempfile::tempdir().unwrap());
    let [file, password] = ["backup", "password"].map(|name| dir.path().join(name));
    std::fs::write(&file, backup).unwrap();
    std::fs::write(&password, "correct horse\n").unwrap();
    let [file, password] = [&file, &password].map(|path| path.to_str().unwrap());
    // Clients cannot reach the advertised address, so an agent forwards their requests.
    let unreachable = dead_endpoint();
    let _nodes = [0, 1, 2].map(|index| machines.start(index, &["--advertise", &unreachable]));
    machines.run(0, &["status", "--ready", "--timeout", "60s"]).expect(0, &[]);
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", password];
    machines.run(0, &add).expect(0, &[]);
    for index in 0..3 {
        let login = ["--user", "root", "--password-file", password, "--timeout", "60s"];
        let run = |arguments: &[&str]| machines.run(index, &[arguments, &login].concat());
        run(&["backup", "restore", file]).expect(0, &[]);
        assert_eq!(run(&["get", "city"]).text(), "Berlin\n");
        run(&["del", "--all"]).expect(0, &[]);
    }
}
