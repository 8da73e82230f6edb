//! Tests of the commands that read or write the znode tree: `znode`, `backup`, `import zookeeper`
//! and `export`. A holdfast node stands in for ZooKeeper as the source of an import.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use client::{BulkClient, ClientOptions};
use kit::cluster::Port;
use protocol::{BulkRequest, ErrorCode};
use rustix::process::Signal;
use serde_json::json;
use znode::{AclEntry, Command, Permissions, Scheme, Write};

use crate::support::http::get_console;
use crate::support::{
    Node, Process, Run, SNAPSHOT, dead_endpoint, holdfast, layout, login, run, run_with_input,
};
use crate::znodes::session::{CONTAINER, EPHEMERAL, PERSISTENT, SEQUENTIAL, Seen, Session, TTL};

mod archive;
mod golden;
mod import;
mod restore;
pub(crate) mod session;

/// Starts a node, and returns it with the address of its ZooKeeper port.
fn start(flags: &[&str]) -> (Node, String) {
    Node::listening(Port::Zookeeper, flags)
}

fn digest_acl(world: Permissions) -> [AclEntry; 2] {
    let id = "ada:aGFzaA==".to_owned();
    [
        AclEntry::anyone(world),
        AclEntry { permissions: Permissions::ALL, scheme: Scheme::Digest, id },
    ]
}

/// Writes a znode of every kind, and returns the session that owns the ephemeral one.
fn populate(address: &str) -> Session {
    let mut session = Session::open(address, 0);
    session.set_data("/", b"root");
    session.create("/app", Some(b"one"), PERSISTENT);
    session.set_data("/app", b"two");
    session.set_acl("/app", &digest_acl(Permissions::ALL));
    session.create("/app/null", None, PERSISTENT);
    session.create("/app/empty", Some(b""), PERSISTENT);
    session.create("/app-large", Some(&vec![7; 700_000]), PERSISTENT);
    session.create("/queue", Some(&vec![8; 700_000]), CONTAINER);
    for data in [&[1; 10][..], &[2; 100], &[3; 100]] {
        session.create("/queue/item-", Some(data), SEQUENTIAL);
    }
    session.delete("/queue/item-0000000001");
    session.create("/queue/owner", Some(&[4; 100]), EPHEMERAL);
    session.create("/ttl", Some(b"t"), TTL);
    session
}

/// Returns the tree as it would be if its ephemeral znode had been deleted at the same zxid.
fn without_ephemeral(mut tree: Vec<Seen>) -> Vec<Seen> {
    tree.retain(|(path, ..)| path != "/queue/owner");
    let (_, _, stat, _) = tree.iter_mut().find(|(path, ..)| path == "/queue").unwrap();
    (stat.num_children, stat.cversion) = (stat.num_children - 1, stat.cversion + 1);
    tree
}

fn stat(node: &Node, path: &str) -> serde_json::Value {
    node.run(&["znode", "stat", path, "-o", "json"]).expect(0, &[]).json()
}

/// Returns a backup of the tree that [`populate`] writes.
fn tree_backup() -> Vec<u8> {
    let (source, address) = start(&[]);
    populate(&address);
    source.save()
}

/// Restores a truncated stream, which leaves an unfinished import.
fn interrupt_restore(node: &Node, truncated: &[u8]) {
    node.restore(truncated, &[]).expect(1, &["truncated"]);
}

/// Starts `import zookeeper`, and waits until it is following the source's changes.
fn follow(target: &Node, flags: &[&str]) -> Process {
    let mut import = Process::piped(target.client(&["import", "zookeeper"]).args(flags));
    import.wait_for_stderr("following changes");
    import
}

fn get_import_marker(node: &Node, flags: &[&str]) -> Run {
    let key = state::Record::Import.to_key();
    run(node.client(&["get", "-o", "json"]).args(flags).arg(OsStr::from_bytes(&key)))
}

#[test]
fn backup_restores_the_tree_without_its_ephemeral_znodes() {
    let ((source, from), (target, to)) = (start(&[]), start(&[]));
    source.put("city", "Berlin");
    assert_eq!(source.save()[8], 2, "a backup without a tree keeps format version 2");

    let expected = without_ephemeral(populate(&from).tree("/"));
    let backup = source.save();
    let verified = run_with_input(&mut holdfast(&["backup", "verify", "-"]), &backup);
    assert!(verified.text().starts_with("1 key, 10 bytes, 12 znodes, "), "{verified:?}");
    target.restore(&backup[..backup.len() - 1], &[]).expect(1, &["truncated", "--restart"]);
    target.run(&["import", "status"]).expect(4, &[]);
    target.restore(&backup, &[]).expect(4, &["znodes", "--restart"]);
    let restored = target.restore(&backup, &["--restart"]).expect(0, &[]);
    assert_eq!(restored.text(), "restored 1 key and 12 znodes\n");

    let mut session = Session::open(&to, 0);
    assert_eq!(session.tree("/"), expected);
    assert_eq!(session.create("/queue/item-", None, SEQUENTIAL), "/queue/item-0000000004");
    assert_eq!(stat(&target, "/queue")["mode"], "container");
    assert_eq!(stat(&target, "/ttl")["ttl_ms"], 3_600_000);

    // `--restart` deletes nothing once the restore has finished.
    target.restore(&backup, &["--restart"]).expect(4, &["9 znodes"]);
    assert_eq!(target.run(&["range"]).text(), "city\tBerlin\n");
}

/// Regression: the revision rose first, so clients of the old cluster connected to the empty tree.
#[test]
fn restore_sets_the_import_marker_before_it_raises_the_revision() {
    let (backup, target) = (tree_backup(), Node::start());
    interrupt_restore(&target, &backup[..100]);
    let marker = get_import_marker(&target, &[]).expect(0, &[]).json();
    assert!(marker["mod_revision"].as_u64().unwrap() < 1 << 40, "{marker}");
}

#[test]
fn refused_restore_leaves_no_import_marker() {
    let (backup, (target, address)) = (tree_backup(), start(&[]));
    Session::open(&address, 0).create("/kept", None, PERSISTENT);
    target.restore(&backup[..100], &[]).expect(4, &["1 znode;"]);
    target.run(&["import", "status"]).expect(0, &[]);
}

/// Regression: the marker was deleted first, so a restore without its users looked complete.
#[test]
fn restore_keeps_the_import_marker_until_it_writes_the_users() {
    let ((source, address), target) = (start(&[]), Node::start());
    populate(&address);
    source.add_root();
    let backup = source.run_as("root", &["backup", "save", "-"]).expect(0, &[]).stdout;

    let (summary, login) =
        (target.restore(&backup, &["-o", "json"]).expect(0, &[]).json(), login("root"));
    let before_users = (summary["revision"].as_u64().unwrap() - 1).to_string();
    get_import_marker(&target, &[&login[..], &["--revision", &before_users]].concat())
        .expect(0, &[]);
    get_import_marker(&target, &login).expect(3, &[]);
}

/// Regression: `--restart` deleted the data before it found that a file or a stream was corrupt.
#[test]
fn restart_with_a_corrupt_backup_deletes_nothing() {
    let (backup, target) = (tree_backup(), Node::start());
    let truncated = &backup[..backup.len() - 1];
    interrupt_restore(&target, truncated);
    let before = get_import_marker(&target, &[]).expect(0, &[]).json();
    let file = target.files().write("backup", truncated);
    target.run(&["backup", "restore", "--restart", &file]).expect(1, &["truncated"]);
    target.restore(truncated, &["--restart"]).expect(1, &["truncated"]);
    assert_eq!(get_import_marker(&target, &[]).json(), before);
    target.run(&["import", "clear", "--without-users"]).expect(0, &[]);
    stat(&target, "/app");
}

/// Regression: `import etcd --restart` marked an incomplete tree as finished.
#[test]
fn etcd_import_does_not_restart_an_unfinished_import_of_znodes() {
    let ((_source, from), restored, imported) = (start(&[]), Node::start(), Node::start());
    let backup = tree_backup();
    interrupt_restore(&restored, &backup[..backup.len() - 1]);
    populate(&from);
    follow(&imported, &["--from", &from]).stop(Signal::KILL);
    for target in [restored, imported] {
        let commands = ["import zookeeper --restart", "backup restore --restart"];
        target.run(&["import", "etcd", SNAPSHOT, "--restart"]).expect(4, &commands);
        target.run(&["import", "status"]).expect(4, &[]);
    }
}

/// Regression: a znode that became unreadable after the first survey was omitted without its path.
#[test]
fn import_names_a_znode_that_stops_fitting_while_it_follows() {
    let ((_source, from), target) = (start(&[]), Node::start());
    let mut writer = populate(&from);
    let import = follow(&target, &["--from", &from, "--skip-incompatible"]);
    writer.set_acl("/app", &digest_acl(Permissions::WRITE));
    import.stop(Signal::USR1).expect(0, &["`/app`: its ACL does not permit reading"]);
}

/// Regression: without a login, `holdfast znode` showed every znode, whatever its ACL.
#[test]
fn acls_hide_znodes_until_a_user_logs_in() {
    let (node, address) = start(&[]);
    let mut session = Session::open(&address, 0);
    for path in ["/a", "/a/secret", "/a/secret/dir", "/a/secret/dir/leaf", "/a/shared"] {
        session.create(path, Some(b"4111"), PERSISTENT);
    }
    let before = node.put("key", "value").to_string();
    session.set_acl("/a/secret", &digest_acl(Permissions::WRITE));
    session.set_data("/a/secret", b"4112");
    session.set_acl("/a/shared", &digest_acl(Permissions::READ));
    for command in ["get", "stat", "ls", "watch"] {
        for revision in [&[][..], &["--revision", &before]] {
            let arguments = [&["znode", command, "/a/secret"], revision].concat();
            assert_eq!(node.run(&arguments).expect(1, &["ACL of znode `/a/secret`"]).text(), "");
        }
    }
    let listing = node.run(&["znode", "ls", "-R", "/a"]).expect(1, &["`/a/secret`"]);
    assert_eq!(listing.text(), "/a/secret\n/a/shared\n");
    let children = node.text(&["znode", "ls", "/a", "-o", "json"]);
    let first: serde_json::Value = serde_json::from_str(children.lines().next().unwrap()).unwrap();
    assert_eq!(first, json!({ "path": "/a/secret", "is_protected": true }));
    assert_eq!(stat(&node, "/a/shared")["acl"][1], "digest:ada:x:cdrwa");
    let change = node.text(&["znode", "watch", "-R", "/a", "--revision", &before, "--limit", "1"]);
    assert!(change.ends_with("\tacl\t/a/shared\n"), "{change}");

    node.add_root();
    assert_eq!(node.run_as("root", &["znode", "get", "/a/secret"]).text(), "4112\n");
}

#[test]
fn reading_the_tree_needs_the_backup_permission() {
    let (node, address) = start(&[]);
    let _owner = populate(&address);
    node.add_root();
    node.add_user("app", "app");
    node.run_as("root", &["role", "grant", "app", "read", "--all"]).expect(0, &[]);

    node.run_as("app", &["znode", "get", "/app"]).expect(1, &["`backup` permission"]);
    let partial =
        node.run_as("app", &["backup", "save", "-", "--partial"]).expect(0, &["or znodes"]);
    assert!(!partial.stdout.windows(5).any(|bytes| bytes == b"queue"));

    node.run_as("root", &["role", "grant", "app", "backup"]).expect(0, &[]);
    node.run_as("app", &["znode", "watch", "-R", "--revision", "2", "--limit", "1"]).expect(0, &[]);
    let (backup, fresh) = (node.run_as("app", &["backup", "save", "-"]).stdout, Node::start());
    let restored = fresh.restore(&backup, &[]);
    assert!(restored.expect(0, &["administrators: root"]).text().ends_with("and 12 znodes\n"));
}

#[test]
fn import_follows_its_source_until_the_switchover() {
    let ((_source, from), (target, to)) = (start(&[]), start(&[]));
    let mut writer = populate(&from);
    let mut import = target.spawn(&["import", "zookeeper", "--from", &from]);
    import.wait_for_stderr("copied 10 znodes");
    target.run(&["import", "zookeeper", "--from", &from]).expect(4, &["--restart"]);

    for path in ["/app/null", "/app/empty", "/app"] {
        writer.delete(path);
    }
    writer.create("/app", Some(b"again"), PERSISTENT);
    writer.set_acl("/ttl", &digest_acl(Permissions::ALL));
    import.signal(Signal::USR1);
    writer.set_data("/queue/item-0000000002", b"last");
    let imported = import.finish().expect(0, &["do not move (1 ephemeral znode of 1 session)"]);
    assert!(imported.text().starts_with("imported 8 znodes"));

    // A client is accepted even if it has seen ZooKeeper's next epoch.
    assert_eq!(Session::open(&to, 1 << 32).tree("/"), without_ephemeral(writer.tree("/")));
    target.run(&["import", "zookeeper", "--from", &from, "--restart"]).expect(4, &["6 znodes"]);
}

#[test]
fn import_lists_what_does_not_fit_before_it_copies() {
    let ((_source, from), (target, _)) = (start(&[]), start(&["--value-bytes-max", "65536"]));
    let mut writer = populate(&from);
    writer.set_acl("/app", &digest_acl(Permissions::READ));
    writer.set_acl("/ttl", &digest_acl(Permissions::WRITE));
    let problems = [
        "`/app`: ZooKeeper hides the password hashes",
        "`/app-large`: its data has 700000 bytes",
        "`/ttl`: its ACL does not permit reading",
        "4 znodes do not fit",
    ];
    target.run(&["import", "zookeeper", "--from", &from]).expect(1, &problems);
    let checked = ["import", "zookeeper", "--from", &from, "--dry-run", "--skip-incompatible"];
    assert!(target.run(&checked).expect(0, &[]).text().starts_with("2 znodes at zxid 0x"));
    target.run(&["import", "zookeeper", "--from", &dead_endpoint()]).expect(5, &["ZooKeeper at"]);
    target.run(&["import", "status"]).expect(0, &[]);
    target.run(&["znode", "ls"]).expect(3, &["no znode tree"]);
}

#[tokio::test]
async fn tree_batch_needs_a_valid_import_command_and_the_current_marker() {
    let (node, address) = start(&[]);
    Session::open(&address, 0).create("/kept", None, PERSISTENT);
    let mut client =
        BulkClient::new(std::slice::from_ref(&node.endpoint), ClientOptions::default());
    let encode = |command: Command<'_, &[Write]>| {
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        encoded
    };
    let guard = Write::Require { key: "marker".into(), value: "old".into() };
    let stale = encode(Command::Import(&[guard, Write::Remove { path: "/kept".into() }]));
    let open = encode(Command::Open { password: 1, timeout_ms: 10_000, label: b"" });
    for (command, code) in [
        (stale[..stale.len() - 1].to_vec(), ErrorCode::BadRequest),
        (open, ErrorCode::BadRequest),
        (stale, ErrorCode::ConditionFailed),
    ] {
        let request = BulkRequest::ImportTree { command: command.into() };
        assert_eq!(client.call_all(&[request]).await.unwrap_err().code(), code);
    }
    stat(&node, "/kept");
}

#[test]
fn znodes_are_listed_read_and_watched() {
    let (node, address) = start(&[]);
    let mut session = populate(&address);
    assert_eq!(node.text(&["znode", "ls"]), "/app\n/app-large\n/queue\n/ttl\n/zookeeper\n");
    assert_eq!(node.text(&["znode", "ls", "-R", "/app"]), "/app/empty\n/app/null\n");
    assert_eq!(node.text(&["znode", "get", "/app"]), "two\n");
    assert_eq!(node.text(&["znode", "get", "/queue/item-0000000002"]), "\u{3}".repeat(100) + "\n");
    let null = node.run(&["znode", "get", "/app/null", "-o", "json"]).json();
    assert_eq!(null.get("data"), Some(&json!(null)));
    let app = stat(&node, "/app");
    assert_eq!(app["acl"], json!(["world:anyone:cdrwa", "digest:ada:aGFzaA==:cdrwa"]));
    assert_eq!(
        node.text(&["znode", "get", "/app", "--revision", &app["czxid"].to_string()]),
        "one\n"
    );
    assert!(
        node.text(&["znode", "stat", "/queue/owner"]).starts_with("mode             ephemeral\n")
    );
    node.run(&["znode", "get", "/missing"]).expect(3, &["`/missing` does not exist"]);
    node.run(&["znode", "get", "app/"]).expect(2, &["absolute path"]);

    session.delete("/app/null");
    let changes = |flags: &[&str]| -> Vec<String> {
        let from = app["czxid"].to_string();
        let lines = node.text(&[&["znode", "watch", "/app", "--revision", &from], flags].concat());
        lines.lines().map(|line| line.split_once('\t').unwrap().1.replace('\t', " ")).collect()
    };
    let own = ["created /app", "set /app", "acl /app"];
    assert_eq!(changes(&["--limit", "4"]), [&own[..], &["children /app"]].concat());
    let below = ["created /app/null", "created /app/empty", "deleted /app/null"];
    assert_eq!(changes(&["-R", "--limit", "6"]), [own, below].concat());
}

#[test]
fn commands_for_all_keys_neither_show_nor_delete_znodes() {
    let (node, address) = start(&[]);
    let mut session = populate(&address);
    let before = session.tree("/");
    assert_eq!(node.text(&["range"]), "");
    node.run(&["export", "etcd", "-"]).expect(1, &["would omit 9 znodes", "--partial"]);
    let exported =
        node.run(&["export", "etcd", "-", "--partial"]).expect(0, &["omits 9 znodes"]).stdout;
    assert!(!exported.windows(5).any(|bytes| bytes == b"queue"));
    node.run(&["del", "--all"]);
    assert_eq!(session.tree("/"), before);
}

#[test]
fn console_shows_a_znode_with_its_children() {
    let node = Node::of(layout(1).listen(Port::Zookeeper).listen(Port::Admin));
    let (address, http) = (node.address(Port::Zookeeper), node.address(Port::Admin));
    let _owner = populate(&address);
    let get = |query: &str| get_console(&http, &format!("znodes?{query}"), "");
    let (status, page) = get("path=/app&after=/app/empty");
    assert_eq!((status, &page["znode"]["data"]), (200, &json!("two")), "{page}");
    assert_eq!(page["znode"]["acl"][1], "digest:ada:x:cdrwa");
    assert_eq!(page["children"].as_array().unwrap().len(), 1);
    assert_eq!(page["children"][0]["path"], "/app/null");
    assert_eq!(get("path=/queue/item-0000000002").1["znode"]["data"], "\u{3}".repeat(100));
    assert_eq!((&get("path=/missing").1["znode"], get("path=app").0), (&json!(null), 400));
}
