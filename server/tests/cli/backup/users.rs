//! Tests that a backup, a restore or an import never makes data more open than its source.

use kit::cluster::Port;
use rustix::process::Signal;

use crate::support::{Node, SNAPSHOT, words};

/// Starts a node that requires authentication, with the key `card`.
fn protected_node() -> Node {
    let node = Node::start();
    node.put("card", "4111");
    node.add_root();
    node
}

/// Starts a node that plays an etcd with authentication, whose `root` has the password `secret`.
fn protected_etcd() -> (Node, String) {
    let (node, address) = Node::listening(Port::Etcd, &[]);
    node.text(&["import", "etcd", SNAPSHOT]);
    (node, address)
}

/// Regression: a user without the `backup` permission saved a backup without users, which nothing
/// reported later, and which restored to an open cluster.
#[test]
fn partial_backup_needs_a_flag_and_is_not_restored_to_an_open_cluster() {
    let source = protected_node();
    source.add_user("app", "app");
    source.run_as("root", &words("role grant app read --all")).expect(0, &[]);
    let file = &source.files().path("backup");
    source
        .run_as("app", &["backup", "save", file])
        .expect(1, &["`backup` permission", "--partial"]);
    assert!(source.run_as("app", &words("backup save -")).expect(1, &[]).stdout.is_empty());
    source.run_as("app", &["backup", "save", file, "--partial"]).expect(0, &["is partial"]);
    assert!(source.text(&["backup", "verify", file]).contains("no users, roles, quotas or znodes"));
    assert_eq!(source.run(&["backup", "verify", file, "-o", "json"]).json()["partial"], true);

    let [open, closed] = [(); 2].map(|()| Node::start());
    open.run(&["backup", "restore", file]).expect(2, &["is partial", "--without-users"]);
    open.run(&["get", "card"]).expect(3, &[]);
    open.run(&["backup", "restore", file, "--without-users"]).expect(0, &["is partial"]);
    closed.add_root();
    closed.run_as("root", &["backup", "restore", file]).expect(0, &["is partial"]);
}

/// Regression: a restore replaced the new administrator's password with the old, leaked one.
#[test]
fn existing_user_keeps_password_and_tokens() {
    let (source, target) = (protected_node(), Node::start());
    let token = source.run_as("root", &words("user token root")).expect(0, &[]).stdout;
    let file = &source.files().path("backup");
    source.run_as("root", &["backup", "save", file]).expect(0, &[]);
    target.files().write("leaked", source.files().read("password"));
    target.files().write("token", token);
    target.files().write("password", "a fresh password\n");
    target.add_root();

    target.run_as("root", &["backup", "restore", file]).expect(0, &["password and tokens: root"]);
    target.run_as("root", &["get", "card"]).expect(0, &[]);
    for login in ["--user root --password-file leaked", "--token-file token"] {
        target.run(&words(&format!("get card {login}"))).expect(1, &["unauthenticated"]);
    }
}

/// Regression: after an interrupted restore, `import clear` served the keys without their users.
#[test]
fn clear_does_not_open_the_data_of_a_protected_source() {
    let backup = protected_node().run_as("root", &words("backup save -")).expect(0, &[]).stdout;
    let target = Node::start();
    target.restore(&backup[..backup.len() - 1], &[]).expect(1, &["truncated"]);
    target.run(&["import", "clear"]).expect(2, &["user add", "--without-users"]);
    target.run(&["import", "status"]).expect(4, &[]);
    target.add_root();
    target.run_as("root", &["import", "clear"]).expect(0, &[]);
    target.run(&["get", "card"]).expect(1, &["unauthenticated"]);
    target.run_as("root", &["get", "card"]).expect(0, &[]);
}

#[test]
fn clear_needs_no_flag_after_the_import_of_open_data() {
    let ((_source, address), target) = (crate::migrate::start_source(), Node::start());
    crate::migrate::follow(&target, &address).stop(Signal::KILL);
    target.text(&["import", "clear"]);
    assert_eq!(target.text(&["count"]), "2\n");
}

/// Regression: a live import dropped etcd's authentication, and exited with 0.
#[test]
fn import_from_a_protected_etcd_needs_users_or_a_flag() {
    let (_source, address) = protected_etcd();
    let line = format!("import etcd --from {address} --from-user root:secret --once");
    let (import, [open, closed]) = (words(&line), [(); 2].map(|()| Node::start()));
    open.run(&import).expect(2, &["etcd requires authentication", "--users-from"]);
    assert_eq!(open.text(&["count"]), "0\n");
    open.text(&[&import[..], &["--without-users"]].concat());
    closed.add_root();
    closed.run_as("root", &import).expect(0, &["the users of this cluster apply"]);
}

/// Regression: every user of the machine could read the password while the import ran.
#[test]
fn password_of_the_source_leaves_the_process_list() {
    let (_source, address) = protected_etcd();
    for login in ["--from-user root:secret", "--from-user=root:secret"] {
        let line = format!("import etcd --from {address} {login} --without-users");
        let target = Node::start();
        let mut import = target.spawn(&words(&line));
        import.wait_for_stderr("lag 0 revisions");
        let arguments =
            std::fs::read_to_string(format!("/proc/{}/cmdline", import.0.id())).unwrap();
        assert!(arguments.contains("root\0") && !arguments.contains("secret"), "{arguments}");
        import.stop(Signal::USR1).expect(0, &[]);
    }
}
