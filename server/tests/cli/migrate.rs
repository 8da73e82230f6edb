//! Tests of `holdfast import` and `holdfast export`. A second node plays the live etcd cluster.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Node, Process, dead_endpoint, free_port, holdfast, run};
use crate::unfinished::as_importer;

/// A snapshot of a real etcd at revision 6. It has the keys `city` and `leased`, one lease, the
/// users `app` and `root`, and authentication enabled.
pub(crate) const SNAPSHOT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/etcd_snapshot_decode/etcd-3.7");

fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).to_str().unwrap().to_owned()
}

/// Returns a key's value, create revision, mod revision and version, and whether it has a lease.
fn describe(node: &Node, key: &str) -> Value {
    let it = node.run(&["get", key, "-o", "json"]).expect(0, &[]).json();
    let has_lease = it["session"].is_u64();
    json!([it["value"], it["create_revision"], it["mod_revision"], it["version"], has_lease])
}

fn with_snapshot_keys(node: Node) -> Node {
    node.run(&["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
    node
}

/// Starts a node with an etcd port, and returns the port's address.
pub(crate) fn start_source() -> (Node, &'static str) {
    let address: &'static str = format!("127.0.0.1:{}", free_port()).leak();
    (with_snapshot_keys(Node::start_with(vec!["--etcd-listen", address].leak())), address)
}

/// Starts a live import, and waits until the import is following the source's changes.
pub(crate) fn follow(target: &Node, source: &str) -> Process {
    let mut command = target.client(&["import", "etcd", "--from", source]);
    let mut import = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
    let mut lines = BufReader::new(import.0.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("lag 0 revisions")));
    import
}

#[test]
fn snapshot_is_imported_with_its_revisions_leases_and_users() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let imported = node.run(&["import", "etcd", SNAPSHOT, "-o", "json"]);
    let imported = imported.expect(0, &["now requires authentication"]).json();
    let counts = ["source_revision", "keys", "leases", "users", "roles"].map(|it| &imported[it]);
    assert_eq!(json!(counts), json!([6, 2, 1, 2, 2]));
    assert!(imported["revision"].as_u64() > Some(6));

    node.run(&["get", "city"]).expect(1, &["authenticat"]);
    let password = path(&dir, "password");
    std::fs::write(&password, "secret\n").unwrap();
    let city = node.run(&["get", "city", "--user", "root", "--password-file", &password]);
    assert_eq!(city.expect(0, &[]).text().trim_end(), "Berlin");
}

#[test]
fn leases_survive_a_backup_and_an_export() {
    let (first, dir) = (with_snapshot_keys(Node::start()), tempfile::tempdir().unwrap());
    assert_eq!(describe(&first, "city"), json!(["Berlin", 2, 3, 2, false]));
    first.run(&["import", "etcd", SNAPSHOT]).expect(4, &["2 keys and 1 lease;"]);
    let (backup, export) = (path(&dir, "backup"), path(&dir, "export"));
    first.run(&["backup", "save", &backup]).expect(0, &[]);

    let restored = Node::start();
    let summary = restored.run(&["backup", "restore", &backup, "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&summary["keys"], &summary["leases"]), (&json!(2), &json!(1)));
    restored.run(&["import", "status"]).expect(0, &[]);
    restored.run(&["export", "etcd", &export]).expect(0, &[]);

    let last = Node::start();
    last.run(&["import", "etcd", &export]).expect(0, &[]);
    assert_eq!(describe(&last, "leased"), json!(["x", 5, 5, 1, true]));
    assert_eq!(describe(&last, "city"), describe(&restored, "city"));
}

#[test]
fn live_import_follows_the_source_until_the_switch() {
    let ((source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    source.run(&["put", "town", "Ulm"]).expect(0, &[]);
    source.run(&["del", "city"]).expect(0, &[]);
    import.signal(Signal::USR1);
    assert!(import.wait().success(), "{}", import.read_stderr());
    for key in ["leased", "town"] {
        assert_eq!(describe(&target, key), describe(&source, key));
    }
    target.run(&["get", "city"]).expect(3, &[]);
}

/// Regression: every import jumped to a revision of 16 digits, which Lua's JSON library rounds.
#[test]
fn revision_continues_after_a_live_switch_and_follows_the_clock_otherwise() {
    let address: &'static str = format!("127.0.0.1:{}", free_port()).leak();
    let source = Node::start_with(vec!["--etcd-listen", address].leak());
    let write = |node: &Node| {
        node.run(&["put", "city", "Ulm"]).expect(0, &[]);
        describe(node, "city")[2].as_u64().unwrap()
    };
    let (target, first) = (Node::start(), write(&source));
    let mut import = follow(&target, address);
    let last = (0..20).map(|_| write(&source)).max().unwrap();
    import.signal(Signal::USR1);
    assert!(import.wait().success(), "{}", import.read_stderr());
    assert!((last + 1..last + 1_000).contains(&write(&target)));
    // Fencing tokens do not restart at 1.
    let lock = target.run(&["lock", "job", "--", "sh", "-c", "echo $HOLDFAST_FENCE"]);
    assert!(lock.expect(0, &[]).text().trim().parse::<u64>().unwrap() > first);

    let file = ["import", "etcd", SNAPSHOT, "--without-users"];
    for (command, flags, expected) in [
        (&["import", "etcd", "--from", address][..], &["--once"][..], 1 << 50..1 << 53),
        (&file, &[], 1 << 50..1 << 53),
        (&file, &["--first-revision", "source"], 7..100),
        (&file, &["--first-revision", "source", "--counter-floor", "5000"], 5_001..5_100),
    ] {
        let target = Node::start();
        target.run(&[command, flags].concat()).expect(0, &[]);
        assert!(expected.contains(&write(&target)), "{flags:?}");
    }
}

/// Regression: an import accepted data that etcd's clients could not write afterward.
#[test]
fn import_names_the_request_limit_and_the_quota_that_the_keys_exceed() {
    let (source, dir) = (Node::start(), tempfile::tempdir().unwrap());
    source.run(&["put", "large", &"v".repeat(5_000)]).expect(0, &[]);
    let file = path(&dir, "export");
    source.run(&["export", "etcd", &file]).expect(0, &[]);
    let dry_run = |request, quota| {
        let address: &'static str = format!("127.0.0.1:{}", free_port()).leak();
        let flags = vec![
            "--etcd-listen",
            address,
            "--etcd-request-bytes-max",
            request,
            "--etcd-quota-bytes",
            quota,
        ];
        Node::start_with(flags.leak()).run(&["import", "etcd", &file, "--dry-run"])
    };
    let request =
        "key `large` again: the request has 5010 bytes, and --etcd-request-bytes-max is 5009";
    dry_run("5009", "4096").expect(0, &[request, "--etcd-quota-bytes is 4096"]);
    assert_eq!(dry_run("5010", "0").expect(0, &[]).stderr, "");
}

/// Regression: the import compared only the numbers of keys, so it missed an overwritten key.
#[test]
fn write_to_the_target_during_a_live_import_fails_the_switch() {
    let ((_source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    // A node of an earlier release accepts this write from any client.
    as_importer(&target, async |client| client.put("city", "Ulm").await.unwrap());
    import.signal(Signal::USR1);
    assert_eq!(import.wait().code(), Some(1));
    let stderr = import.read_stderr();
    assert!(stderr.contains("key `city` differs from revision"), "{stderr}");
    target.run(&["import", "status"]).expect(4, &[]);
}

/// Regression: the switch succeeded while a client was still writing to etcd, and lost its writes.
#[test]
fn switch_waits_until_the_clients_of_the_source_have_stopped() {
    let ((source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    // Pause the target, so that the next write falls into the final checks.
    target.process.signal(Signal::STOP);
    import.signal(Signal::USR1);
    let mut lines = BufReader::new(import.0.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("comparing the keys")));
    source.run(&["put", "late", "x"]).expect(0, &[]);
    target.process.signal(Signal::CONT);
    assert!(import.wait().success(), "{}", import.read_stderr());
    assert_eq!(describe(&target, "late"), describe(&source, "late"));
}

/// Regression: an imported user replaced the password of an existing user of the same name, and
/// inherited that user's roles.
#[test]
fn users_whose_names_exist_in_the_target_are_not_imported() {
    let (target, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let password = path(&dir, "password");
    std::fs::write(&password, "native secret\n").unwrap();
    let add = ["user", "add", "app", "--role", "admin", "--new-password-file", &password];
    target.run(&add).expect(0, &[]);
    let login = ["--user", "app", "--password-file", &password];
    let import = [&["import", "etcd", SNAPSHOT][..], &login].concat();
    target.run(&import).expect(1, &["already has a user named `app`", "--without-users"]);
    target.run(&[&import[..], &["--without-users"]].concat()).expect(0, &[]);
}

/// Regression: a restore of a backup without leases left the marker of an interrupted import.
#[test]
fn restore_clears_an_interrupted_import() {
    let ((_source, address), target) = (start_source(), Node::start());
    let (empty, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let backup = path(&dir, "backup");
    empty.run(&["backup", "save", &backup]).expect(0, &[]);
    let mut import = follow(&target, address);
    import.signal(Signal::KILL);
    import.wait();
    target.run(&["backup", "restore", &backup, "--restart"]).expect(0, &[]);
    target.run(&["import", "status"]).expect(0, &[]);
}

/// Regression: a backup copied the incomplete data of an import, and its marker.
#[test]
fn backup_of_an_unfinished_import_is_refused() {
    let ((_source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    import.signal(Signal::KILL);
    import.wait();
    let refused = target.run(&["backup", "save", "-"]).expect(4, &["incomplete", "--restart"]);
    assert!(refused.stdout.is_empty());
}

/// Regression: users from an outdated snapshot were imported, with permissions that etcd had
/// revoked since.
#[test]
fn users_from_a_snapshot_must_match_the_live_source() {
    let ((_source, address), target) = (start_source(), Node::start());
    let import = ["import", "etcd", "--from", address, "--once", "--users-from", SNAPSHOT];
    target.run(&import).expect(1, &["users or roles differ", "save a new snapshot"]);
    assert_eq!(target.run(&["range"]).text(), "");
}

#[test]
fn interrupted_import_is_recognized_and_repeated_only_on_request() {
    let ((source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, address);
    import.signal(Signal::KILL);
    import.wait();
    target.run(&["import", "status"]).expect(4, &[]);
    source.run(&["del", "city"]).expect(0, &[]);

    target.run(&["import", "etcd", "--from", address, "--once"]).expect(4, &["hint: --restart"]);
    target.run(&["import", "etcd", "--from", address, "--once", "--restart"]).expect(0, &[]);
    target.run(&["import", "status"]).expect(0, &[]);
    assert_eq!(target.run(&["range"]).text(), "leased\tx\n");
}

#[test]
fn keys_that_do_not_fit_are_listed_before_anything_is_copied() {
    let (source, dir) = (Node::start(), tempfile::tempdir().unwrap());
    source.run(&["put", "large", &"v".repeat(5_000)]).expect(0, &[]);
    source.run(&["put", "small", "v"]).expect(0, &[]);
    let file = path(&dir, "export");
    source.run(&["export", "etcd", &file]).expect(0, &[]);

    let target = Node::start_with(&["--value-bytes-max", "4096"]);
    let listed = "does not fit: key `large`: the value has 5000 bytes";
    target.run(&["import", "etcd", &file]).expect(1, &[listed, "--skip-incompatible"]);
    assert_eq!(target.run(&["range"]).text(), "");
    target.run(&["import", "etcd", &file, "--skip-incompatible"]).expect(0, &[listed]);
    assert_eq!(target.run(&["range"]).text(), "small\tv\n");
}

/// Regression: a self-signed source failed with `CaUsedAsEndEntity`, and a rejected client
/// certificate with a broken pipe.
#[test]
fn import_trusts_a_self_signed_source_and_explains_a_rejected_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let [source, stranger] = ["source", "stranger"].map(|name| {
        let (key, file) = (rcgen::KeyPair::generate().unwrap(), path(&dir, name));
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        std::fs::write(&file, params.self_signed(&key).unwrap().pem() + &key.serialize_pem())
            .unwrap();
        &*file.leak()
    });
    let address: &'static str = format!("127.0.0.1:{}", free_port()).leak();
    let tls = ["--etcd-tls-cert", source, "--etcd-tls-key", source, "--etcd-tls-ca", source];
    let _source = Node::start_with([&["--etcd-listen", address][..], &tls].concat().leak());
    let target = Node::start();
    let import = |identity| {
        let tls = ["--from-cacert", source, "--from-cert", identity, "--from-key", identity];
        target.run(&[&["import", "etcd", "--dry-run", "--from", address][..], &tls].concat())
    };
    import(source).expect(0, &[]);
    import(stranger).expect(5, &["rejected the local certificate"]);
}

#[test]
fn corrupt_snapshot_is_rejected_without_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (file, mut bytes) = (path(&dir, "snapshot"), std::fs::read(SNAPSHOT).unwrap());
    let import = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        run(&mut holdfast(&["import", "etcd", &file, "--endpoints", &dead_endpoint()]))
    };
    import(b"hfbackup").expect(1, &["not an etcd snapshot", "backup restore"]);
    import(&bytes[..10_000]).expect(1, &["truncated"]);
    import(&bytes[..bytes.len() - 32]).expect(1, &["no SHA-256 digest", "--skip-hash-check"]);
    bytes[10_000] ^= 1;
    import(&bytes).expect(1, &["digest does not match"]);
}
