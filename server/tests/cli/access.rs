//! Tests of the `user`, `role` and `can-i` commands, and of logging in.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use client::{ClientOptions, Login};
use protocol::{ErrorCode, Hello, Response, frame, kind};

use crate::lock::{BEYOND_TTL, SHORT_TTL};
use crate::support::{Node, PASSWORD, Process, holdfast, login, run};

mod admins;
mod contexts;
mod hints;
mod jwts;
mod logs;
mod ports;
mod scram;
mod secrets;

/// Starts a node, writes `app/a`, and enables authentication by adding the administrator `root`.
fn start() -> Node {
    let node = Node::start();
    node.put("app/a", "1");
    node.add_root();
    node
}

#[test]
fn users_have_exactly_the_permissions_of_their_roles() {
    let node = start();
    node.run(&["get", "app/a"]).expect(1, &["log in as a user", "unauthenticated"]);
    node.add_user("app", "app");
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    let app = |arguments: &[&str]| node.run_as("app", arguments);
    app(&["get", "app/a"]).expect(1, &["user app may not read these keys"]);
    root(&["role", "grant", "app", "read,write", "--prefix", "app/"]).expect(0, &[]);
    assert_eq!(app(&["get", "app/a"]).expect(0, &[]).text(), "1\n");
    app(&["put", "app/b", "2"]).expect(0, &[]);
    app(&["put", "other", "2"]).expect(1, &["may not write these keys", "can-i"]);
    app(&["range", "--prefix", "app"]).expect(1, &["may not read these keys"]);
    app(&["member", "list"]).expect(0, &[]);
    app(&["compact", "2"]).expect(1, &["administrative operations"]);
    for (asked, code) in [
        (&["can-i", "write", "--prefix", "app/"][..], 0),
        (&["can-i", "write", "--prefix", "app"], 4),
        (&["can-i", "read", "--name", "app/x"], 0),
        (&["can-i", "watch", "--name", "app/x"], 4),
        (&["can-i", "write", "--locks", "--name", "app/x"], 4),
        (&["can-i", "read", "--locks", "--all"], 4),
        (&["can-i", "tail"], 4),
        (&["can-i", "backup"], 4),
        (&["can-i", "admin"], 4),
    ] {
        assert_eq!(app(asked).code, Some(code), "{asked:?}");
        assert_eq!(root(asked).code, Some(0), "{asked:?}");
    }
    assert_eq!(root(&["range", "--keys-only"]).expect(0, &[]).text(), "app/a\napp/b\n");
    let changes = root(&["tail", "--from", "1", "--no-wait"]).expect(0, &[]);
    let changes = changes.text();
    let last = changes.lines().last().unwrap();
    assert!(last.contains("app/b") && last.contains("\"user\":\"app\""), "{changes}");
    app(&["user", "list"]).expect(1, &["requires the `admin` or `backup` permission"]);
    app(&["backup", "save", "-"]).expect(1, &["requires the `backup` permission"]);
    let shown = root(&["user", "show", "app"]).expect(0, &[]);
    assert_eq!(shown.text(), "roles app\nread,write keys with prefix app/\n");
    root(&["role", "grant", "app", "write", "--locks", "--name", "app/x"]).expect(0, &[]);
    app(&["can-i", "write", "--locks", "--name", "app/x"]).expect(0, &[]);
    root(&["role", "revoke", "app", "write", "--prefix", "app/"]).expect(0, &[]);
    app(&["put", "app/b", "3"]).expect(1, &["may not"]);
    root(&["user", "remove", "app"]).expect(0, &[]);
    app(&["get", "app/a"]).expect(1, &["wrong user or password"]);
    assert_eq!(root(&["user", "list"]).expect(0, &[]).text(), "root admin\n");
}

/// Regression test: adding the first user enabled authentication and disconnected all applications.
/// There was no way to give them credentials in advance.
#[test]
fn users_can_log_in_before_authentication_is_enabled() {
    let node = Node::start();
    node.put("app/a", "1");
    node.run(&["role", "grant", "app", "read,watch", "--all"]).expect(0, &[]);
    let add = ["user", "add", "app", "--role", "app", "--new-password-file", "password"];
    node.run(&add).expect(0, &["authentication is still disabled"]);
    let mut watch = Process::piped(node.client(&["watch", "app/a", "--now"]).args(login("app")));
    watch.read_line();
    node.files().write("wrong", "guess\n");
    node.run(&["get", "app/a", "--user", "app", "--password-file", "wrong"])
        .expect(1, &["wrong user or password"]);
    node.run_as("app", &["put", "app/a", "2"]).expect(0, &[]);
    node.run(&["user", "grant", "app", "admin"]).expect(0, &["authentication is now enabled"]);
    node.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    node.run_as("app", &["put", "app/a", "3"]).expect(0, &[]);
    watch.read_until(|line| line.ends_with('3'));
}

/// Regression test: a password change stopped a job that held a lock, although its password file
/// had the new password.
#[test]
fn running_command_reloads_its_password_file() {
    let node = start();
    node.add_user("job", "admin");
    node.files().write("job", PASSWORD);
    let spawn = |arguments: &[&str]| {
        node.spawn(&[&["--user", "job", "--password-file", "job"], arguments].concat())
    };
    let script = "echo held; read line; echo done";
    let mut holder = spawn(&["lock", "job", "--ttl", SHORT_TTL, "--", "sh", "-c", script]);
    holder.read_until(|line| line == "held");
    let mut watch = spawn(&["watch", "app/a", "--now"]);
    watch.read_until(|line| line.contains("app/a"));
    node.files().write("job", "changed\n");
    node.run_as("root", &["user", "password", "job", "--new-password-file", "job"]).expect(0, &[]);
    // The wait would succeed if the holder's keep-alives had stopped.
    node.run_as("root", &["lock", "job", "--wait", BEYOND_TTL, "--", "true"]).expect(4, &[]);
    holder.write(b"go\n");
    holder.read_until(|line| line == "done");
    assert!(holder.wait().success());
    node.run_as("root", &["put", "app/a", "after"]).expect(0, &[]);
    watch.read_until(|line| line.ends_with("after"));
}

/// Regression test: a handshake with malformed credentials was treated as one without credentials,
/// so the client was told to log in.
#[test]
fn malformed_login_is_distinguished_from_a_missing_login() {
    let node = Node::start();
    let mut hello = BytesMut::new();
    protocol::Login::Token("x".to_owned()).encode_into(&Hello::new("test"), 1, &mut hello);
    let mut body = frame::decode(&mut hello, u32::MAX).unwrap().unwrap().body.to_vec();
    *body.last_mut().unwrap() = 0xff;
    frame::encode(kind::HELLO, 1, &mut hello, |hello| hello.extend_from_slice(&body));
    let mut stream = TcpStream::connect(&node.endpoint).unwrap();
    stream.write_all(&hello).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let reply = frame::decode(&mut BytesMut::from(&answer[..]), u32::MAX).unwrap().unwrap();
    let reply = Response::decode(reply.header.kind, reply.body).unwrap();
    let Response::Error(error) = reply else { panic!("{reply:?}") };
    assert!(error.code == ErrorCode::BadRequest && error.message.contains("token"), "{error:?}");
}

#[test]
fn token_authenticates_until_it_is_revoked_or_its_user_is_removed() {
    let node = start();
    node.add_user("app", "admin");
    let token = node.run_as("root", &["user", "token", "app", "--ttl", "1h"]).expect(0, &[]);
    node.files().write("token", token.text());
    let get = ["get", "app/a", "--token-file", "token"];
    node.run(&get).expect(0, &[]);
    // A login on the command line takes precedence over the environment.
    run(node.client(&get).env("HOLDFAST_USER", "nobody")).expect(0, &[]);
    let show = || node.run_as("root", &["user", "show", "app"]).text().to_owned();
    let shown = show();
    let listed = shown.lines().last().unwrap();
    let (id, _) = listed.strip_prefix("token ").unwrap().split_once(", expires ").unwrap();
    node.run_as("root", &["user", "token", "app", "--revoke", "0"]).expect(3, &["no token 0"]);
    node.run_as("root", &["user", "token", "app", "--revoke", id]).expect(0, &[]);
    assert!(!show().contains("token"));
    node.run(&get).expect(1, &["the token is unknown, expired or revoked"]);
    let token = node.run_as("root", &["user", "token", "app"]).expect(0, &[]);
    node.files().write("token", token.text());
    node.run(&get).expect(0, &[]);
    node.run_as("root", &["user", "remove", "app"]).expect(0, &[]);
    node.run(&get).expect(1, &["the token is unknown, expired or revoked"]);
}

/// A watch is a long poll of up to 30 s, and the user's permission can be revoked while the request
/// waits.
#[test]
fn watch_ends_when_its_permission_is_revoked() {
    let node = start();
    node.add_user("app", "app");
    let grant = ["role", "grant", "app", "read,watch", "--all"];
    node.run_as("root", &grant).expect(0, &[]);
    let mut watch = Process::piped(node.client(&["watch", "app/a", "--now"]).args(login("app")));
    watch.read_until(|line| line.contains("app/a"));
    node.run_as("root", &["role", "revoke", "app", "read,watch", "--all"]).expect(0, &[]);
    node.run_as("root", &["put", "app/a", "secret"]).expect(0, &[]);
    watch.finish().expect(1, &["may not watch these keys"]);
}

#[test]
fn wrong_passwords_are_throttled_and_usage_errors_are_explained() {
    let node = start();
    node.run_as("root", &["get", "app/a"]).expect(0, &[]);
    let guess = |number: u32, timeout: &str| {
        node.files().write("password", format!("guess {number}"));
        node.run_as("root", &["get", "app/a", "--timeout", timeout])
    };
    (0..4).for_each(|number| drop(guess(number, "60s").expect(1, &["wrong user or password"])));
    // The client reports the throttling if it times out in the second between the refusal and its
    // retry. The timeout grows, because the refusal comes later on a slow machine.
    let mut guesses = (4..40).map(|number| guess(number, &format!("{}ms", number * 200)));
    let throttled =
        guesses.find(|run| run.stderr.contains("too many wrong passwords for this user"));
    throttled.expect("a throttled guess").expect(5, &[]);
    // Throttling does not affect the right password.
    node.files().write("password", PASSWORD);
    node.run_as("root", &["get", "app/a"]).expect(0, &[]);
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    let glob = ["role", "grant", "glob", "read", "--prefix", "app/*"];
    root(&glob).expect(0, &["* is a literal character"]);
    let range = ["role", "grant", "r", "read", "--from", "b", "--to", "a"];
    root(&range).expect(2, &["the range from `b` to `a` is empty"]);
    root(&["role", "grant", "r", "read"]).expect(2, &["no keys or locks are selected"]);
    root(&["role", "grant", "r", "watch", "--all", "--locks"])
        .expect(2, &["watch permission does not apply to locks"]);
    root(&["role", "grant", "r", "tail", "--prefix", "a"])
        .expect(2, &["tail permission applies to the whole cluster", "without --name"]);
    root(&["user", "revoke", "root", "admin"]).expect(1, &["the last administrator (root)"]);
    root(&["user", "revoke", "root", "other"]).expect(3, &["root has no role other"]);
    root(&["role", "grant", "a b", "read", "--all"]).expect(2, &["not a valid role name"]);
    root(&["user", "grant", "nobody", "admin"]).expect(3, &["user nobody does not exist"]);
    root(&["user", "add", "root", "--no-password"]).expect(1, &["user root already exists"]);
    // The commands below still log in with the old password.
    root(&["user", "add", "root", "--no-password", "--if-absent"]).expect(0, &["was not changed"]);
    // `setsid` starts a new Unix session, which has no terminal for the password prompt, even if
    // the tests run in a terminal.
    node.shell("setsid --wait $H get app/a --user root").expect(2, &["--password-file"]);
    // With an unauthenticated client, `status` must blame the credentials and not report
    // unreachable nodes.
    node.run(&["status"]).expect(1, &["accepts this client's credentials", "--password-file"]);
    let add = ["user", "add", "typo", "--role", "raeder", "--no-password"];
    root(&add).expect(0, &["role raeder does not exist yet"]);
}

/// Regression test: backups contained all keys, but not the users and roles.
#[test]
fn backup_restores_users_and_roles() {
    let (node, fresh) = (start(), Node::start());
    node.add_user("app", "app");
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    root(&["role", "grant", "app", "read", "--all"]).expect(0, &[]);
    let backup = &node.files().path("backup");
    node.run_as("app", &["backup", "save", backup]).expect(1, &["would omit users, roles"]);
    root(&["role", "grant", "app", "backup"]).expect(0, &[]);
    node.run_as("app", &["backup", "save", "--force", backup]).expect(0, &[]);
    let without = Node::start();
    without.run(&["backup", "restore", backup, "--without-users"]).expect(0, &[]);
    assert_eq!(without.run(&["get", "app/a"]).expect(0, &[]).text(), "1\n");
    let restored = fresh.run(&["backup", "restore", backup]);
    restored.expect(0, &["tokens of the backup; administrators: root"]);
    fresh.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    assert_eq!(fresh.run_as("app", &["get", "app/a"]).expect(0, &[]).text(), "1\n");
    fresh.run_as("app", &["put", "app/a", "2"]).expect(1, &["may not write"]);
    fresh.run_as("root", &["put", "app/a", "2"]).expect(0, &[]);
}

/// Regression test: after a holder's permission on a lock was revoked, the holder could not release
/// the lock until its session ended.
#[test]
fn lock_can_be_released_after_its_permission_is_revoked() {
    let node = start();
    node.add_user("app", "app");
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    root(&["role", "grant", "app", "write", "--locks", "--all"]).expect(0, &[]);
    let lock = ["lock", "job", "--ttl", "24h", "--", "sh", "-c", "echo held; read line"];
    let mut holder = node.spawn(&[&login("app")[..], &lock].concat());
    holder.read_until(|line| line == "held");
    root(&["role", "revoke", "app", "write", "--locks", "--all"]).expect(0, &[]);
    holder.wait();
    root(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
}

/// Regression test: after its password was set again, a running client could no longer send
/// requests and lost its session.
#[test]
fn client_logs_in_again_after_its_login_is_invalidated() {
    let node = start();
    let mut options = ClientOptions::default();
    options.login = Some(Login::Password { user: "root".into(), password: PASSWORD.into() });
    node.with_client(options, async |client| {
        client.get("app/a").await.unwrap().item.unwrap();
        let set = ["user", "password", "root", "--new-password-file", "password"];
        node.run_as("root", &set).expect(0, &[]);
        let rejected = client.get("app/a").await.unwrap_err();
        assert!(rejected.to_string().contains("log in again"), "{rejected}");
        client.get("app/a").await.unwrap().item.unwrap();
    });
}

/// Regression test: `role grant team read,write --prefix "$UNSET"` granted all keys.
#[test]
fn empty_argument_never_selects_all_keys_or_locks() {
    let commands = [&["role", "grant", "r"][..], &["role", "revoke", "r"], &["can-i"]];
    for command in commands {
        for names in [
            &["--prefix", ""][..],
            &["--prefix", "", "--locks"],
            &["--name", ""],
            &["--from", "", "--to", "m"],
            &["--to", "", "--from", "a"],
        ] {
            run(holdfast(command).arg("read").args(names)).expect(2, &[names[0], "empty", "--all"]);
        }
    }
    for arguments in [
        &["user", "remove", ""][..],
        &["user", "revoke", "app", ""],
        &["user", "token", "app", "--revoke", ""],
        &["role", "remove", ""],
        &["role", "revoke", "", "read", "--all"],
        &["get", "k", "--user", ""],
        &["get", "k", "--context", ""],
    ] {
        run(&mut holdfast(arguments)).expect(2, &["must not be empty"]);
    }
}

/// Regression test: `role grant r read --from m --all` ignored `--from` and granted all keys.
#[test]
fn from_is_never_ignored() {
    for names in [&["--all"][..], &["--prefix", "a"], &["--name", "a"]] {
        run(holdfast(&["role", "grant", "r", "read", "--from", "m"]).args(names))
            .expect(2, &["cannot be used with"]);
    }
}

#[test]
fn range_without_from_starts_at_the_first_key() {
    let node = Node::start();
    node.run(&["role", "grant", "r", "read", "--to", "m"]).expect(0, &[]);
    assert!(node.run(&["role", "show", "r"]).text().ends_with(", m)\n"));
    node.run(&["role", "revoke", "r", "read", "--to", "m"]).expect(0, &[]);
    node.run(&["role", "grant", "r", "backup", "--to", "m"]).expect(2, &["without --name"]);
}

/// Regression test: after a restore, the output listed only the administrators from the backup. It
/// omitted the cluster's existing administrators, who remain.
#[test]
fn restore_reports_the_administrators_of_the_merged_users() {
    let node = start();
    let root = |arguments: &[&str]| node.run_as("root", arguments).expect(0, &[]);
    let backup = &node.files().path("backup");
    root(&["user", "add", "app", "--no-password"]);
    root(&["backup", "save", backup]);
    root(&["user", "grant", "app", "admin"]);
    root(&["role", "grant", "ops", "admin"]);
    root(&["user", "add", "oncall", "--role", "ops", "--no-password"]);
    root(&["del", "app/a"]);
    root(&["backup", "restore", backup])
        .expect(0, &["were merged", "administrators: app, oncall, root\n"]);
}
