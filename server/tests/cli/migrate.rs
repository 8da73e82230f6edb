//! Tests of `holdfast import` and `holdfast export`. A second node plays the live etcd cluster.

use kit::cluster::Port;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    Dir, Node, Process, SNAPSHOT, dead_endpoint, holdfast, run, run_until_timeout,
};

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
pub(crate) fn start_source() -> (Node, String) {
    let (node, address) = Node::listening(Port::Etcd, &[]);
    (with_snapshot_keys(node), address)
}

/// Starts a live import, and waits until the import is following the source's changes.
pub(crate) fn follow(target: &Node, source: &str) -> Process {
    let mut import = target.spawn(&["import", "etcd", "--from", source]);
    import.wait_for_stderr("lag 0 revisions");
    import
}

#[test]
fn snapshot_is_imported_with_its_revisions_leases_and_users() {
    let node = Node::start();
    let imported = node.run(&["import", "etcd", SNAPSHOT, "-o", "json"]);
    let imported = imported.expect(0, &["now requires authentication"]).json();
    let counts = ["source_revision", "keys", "leases", "users", "roles"].map(|it| &imported[it]);
    assert_eq!(json!(counts), json!([6, 2, 1, 2, 2]));
    assert!(imported["revision"].as_u64() > Some(6));

    node.run(&["get", "city"]).expect(1, &["authenticat"]);
    node.files().write("password", "secret\n");
    let city = node.run_as("root", &["get", "city"]);
    assert_eq!(city.expect(0, &[]).text().trim_end(), "Berlin");
}

#[test]
fn leases_survive_a_backup_and_an_export() {
    let (first, dir) = (with_snapshot_keys(Node::start()), Dir::new());
    assert_eq!(describe(&first, "city"), json!(["Berlin", 2, 3, 2, false]));
    first.run(&["import", "etcd", SNAPSHOT]).expect(4, &["2 keys and 1 lease;"]);
    let (backup, export) = (dir.path("backup"), dir.path("export"));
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
    let import = follow(&target, &address);
    source.put("town", "Ulm");
    source.run(&["del", "city"]).expect(0, &[]);
    import.stop(Signal::USR1).expect(0, &[]);
    for key in ["leased", "town"] {
        assert_eq!(describe(&target, key), describe(&source, key));
    }
    target.run(&["get", "city"]).expect(3, &[]);
}

/// Regression: every import jumped to a revision of 16 digits, which Lua's JSON library rounds.
#[test]
fn revision_continues_after_a_live_switch_and_follows_the_clock_otherwise() {
    let (source, address) = Node::listening(Port::Etcd, &[]);
    let write = |node: &Node| {
        node.put("city", "Ulm");
        describe(node, "city")[2].as_u64().unwrap()
    };
    let (target, first) = (Node::start(), write(&source));
    let import = follow(&target, &address);
    let last = (0..20).map(|_| write(&source)).max().unwrap();
    import.stop(Signal::USR1).expect(0, &[]);
    assert!((last + 1..last + 1_000).contains(&write(&target)));
    // Fencing tokens do not restart at 1.
    assert!(target.fencing_token() > first);

    let file = ["import", "etcd", SNAPSHOT, "--without-users"];
    for (command, flags, expected) in [
        (&["import", "etcd", "--from", &address][..], &["--once"][..], 1 << 50..1 << 53),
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
    let (source, dir) = (Node::start(), Dir::new());
    source.run(&["put", "large", &"v".repeat(5_000)]).expect(0, &[]);
    let file = dir.path("export");
    source.run(&["export", "etcd", &file]).expect(0, &[]);
    let dry_run = |request: &str, quota: &str| {
        let flags = ["--etcd-request-bytes-max", request, "--etcd-quota-bytes", quota];
        Node::listening(Port::Etcd, &flags).0.run(&["import", "etcd", &file, "--dry-run"])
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
    let import = follow(&target, &address);
    // A node of an earlier release accepts this write from any client.
    target.as_importer(async |client| client.put("city", "Ulm").await.unwrap());
    import.stop(Signal::USR1).expect(1, &["key `city` differs from revision"]);
    target.run(&["import", "status"]).expect(4, &[]);
}

/// Regression: the switch succeeded while a client was still writing to etcd, and lost its writes.
#[test]
fn switch_waits_until_the_clients_of_the_source_have_stopped() {
    let ((source, address), target) = (start_source(), Node::start());
    let mut import = follow(&target, &address);
    // Pause the target, so that the next write falls into the final checks.
    target.signal(Signal::STOP);
    import.signal(Signal::USR1);
    import.wait_for_stderr("comparing the keys");
    source.put("late", "x");
    target.signal(Signal::CONT);
    import.finish().expect(0, &[]);
    assert_eq!(describe(&target, "late"), describe(&source, "late"));
}

/// Regression: an imported user replaced the password of an existing user of the same name, and
/// inherited that user's roles.
#[test]
fn users_whose_names_exist_in_the_target_are_not_imported() {
    let target = Node::start();
    target
        .run(&["user", "add", "app", "--role", "admin", "--new-password-file", "password"])
        .expect(0, &[]);
    target
        .run_as("app", &["import", "etcd", SNAPSHOT])
        .expect(1, &["already has a user named `app`", "--without-users"]);
    target.run_as("app", &["import", "etcd", SNAPSHOT, "--without-users"]).expect(0, &[]);
}

/// Regression: a restore of a backup without leases left the marker of an interrupted import.
#[test]
fn restore_clears_an_interrupted_import() {
    let ((_source, address), target) = (start_source(), Node::start());
    follow(&target, &address).stop(Signal::KILL);
    target.restore(&Node::start().save(), &["--restart"]).expect(0, &[]);
    target.run(&["import", "status"]).expect(0, &[]);
}

/// Regression: users from an outdated snapshot were imported, with permissions that etcd had
/// revoked since.
#[test]
fn users_from_a_snapshot_must_match_the_live_source() {
    let ((_source, address), target) = (start_source(), Node::start());
    let import = ["import", "etcd", "--from", &address, "--once", "--users-from", SNAPSHOT];
    target.run(&import).expect(1, &["users or roles differ", "save a new snapshot"]);
    assert_eq!(target.run(&["range"]).text(), "");
}

#[test]
fn interrupted_import_is_recognized_and_repeated_only_on_request() {
    let ((source, address), target) = (start_source(), Node::start());
    follow(&target, &address).stop(Signal::KILL);
    target.run(&["import", "status"]).expect(4, &[]);
    source.run(&["del", "city"]).expect(0, &[]);

    target.run(&["import", "etcd", "--from", &address, "--once"]).expect(4, &["hint: --restart"]);
    target.run(&["import", "etcd", "--from", &address, "--once", "--restart"]).expect(0, &[]);
    target.run(&["import", "status"]).expect(0, &[]);
    assert_eq!(target.run(&["range"]).text(), "leased\tx\n");
}

#[test]
fn keys_that_do_not_fit_are_listed_before_anything_is_copied() {
    let (source, dir) = (Node::start(), Dir::new());
    source.run(&["put", "large", &"v".repeat(5_000)]).expect(0, &[]);
    source.put("small", "v");
    let file = dir.path("export");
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
    let dir = Dir::new();
    let [source, stranger] = ["source", "stranger"].map(|name| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        dir.write(name, params.self_signed(&key).unwrap().pem() + &key.serialize_pem())
    });
    let (source, stranger) = (source.as_str(), stranger.as_str());
    let tls = ["--etcd-tls-cert", source, "--etcd-tls-key", source, "--etcd-tls-ca", source];
    let (_source, address) = Node::listening(Port::Etcd, &tls);
    let target = Node::start();
    let import = |identity| {
        let tls = ["--from-cacert", source, "--from-cert", identity, "--from-key", identity];
        target.client(&[&["import", "etcd", "--dry-run", "--from", &address][..], &tls].concat())
    };
    run(import(source).args(["--timeout", "60s"])).expect(0, &[]);
    run_until_timeout(|| import(stranger), &["rejected the local certificate"]);
}

#[test]
fn corrupt_snapshot_is_rejected_without_a_cluster() {
    let dir = Dir::new();
    let mut bytes = std::fs::read(SNAPSHOT).unwrap();
    let import = |bytes: &[u8]| {
        let file = dir.write("snapshot", bytes);
        run(&mut holdfast(&["import", "etcd", &file, "--endpoints", &dead_endpoint()]))
    };
    import(b"hfbackup").expect(1, &["not an etcd snapshot", "backup restore"]);
    import(&bytes[..10_000]).expect(1, &["truncated"]);
    import(&bytes[..bytes.len() - 32]).expect(1, &["no SHA-256 digest", "--skip-hash-check"]);
    bytes[10_000] ^= 1;
    import(&bytes).expect(1, &["digest does not match"]);
}
