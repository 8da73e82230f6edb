//! Tests of the `user`, `role` and `can-i` commands, and of logging in.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use bytes::BytesMut;
use client::{Client, ClientOptions, Login};
use protocol::{ErrorCode, Hello, Response, frame, kind};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{Node, Process, Run, free_port, holdfast, run};

mod admins;
mod contexts;
mod ports;
mod secrets;

/// A single-node cluster with users, and a directory for their password files.
struct AuthCluster {
    node: Node,
    secrets: TempDir,
}

impl AuthCluster {
    /// Starts a node, writes `app/a`, and enables authentication by adding the administrator
    /// `root`.
    fn start() -> AuthCluster {
        let secured = AuthCluster { node: Node::start(), secrets: tempfile::tempdir().unwrap() };
        secured.node.run(&["put", "app/a", "1"]).expect(0, &[]);
        let password = secured.secret("root", "correct horse");
        let add = ["user", "add", "root", "--new-password-file", password.to_str().unwrap()];
        let added = secured.node.run(&[&add[..], &["--role", "admin"]].concat());
        added.expect(0, &["authentication is now enabled"]);
        secured
    }

    fn secret(&self, name: &str, text: &str) -> PathBuf {
        let path = self.secrets.path().join(name);
        std::fs::write(&path, format!("{text}\n")).unwrap();
        path
    }

    /// Runs a command as `user`, with the password from that user's file.
    fn run_as(&self, user: &str, arguments: &[&str]) -> Run {
        let password = self.secrets.path().join(user);
        let login = ["--user", user, "--password-file", password.to_str().unwrap()];
        // Put the login flags first, because `put -- KEY VALUE` accepts no options at the end.
        self.node.run(&[&login[..], arguments].concat())
    }

    /// Builds a command that runs a bash script in the directory of the password files. `$H` holds
    /// the path of the `holdfast` binary.
    fn shell(&self, script: &str) -> Command {
        self.wrapped("bash", &["-c", script])
    }

    /// Builds a command that runs another program with a client's environment.
    fn wrapped(&self, program: &str, arguments: &[&str]) -> Command {
        let client = self.node.client(&[]);
        let mut command = Command::new(program);
        for (name, value) in client.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.env("H", client.get_program()).current_dir(self.secrets.path());
        command.args(arguments).stdin(Stdio::null());
        command
    }

    fn add(&self, user: &str, role: &str) {
        let password = self.secret(user, "opened");
        let add = ["user", "add", user, "--role", role, "--new-password-file"];
        self.run_as("root", &[&add[..], &[password.to_str().unwrap()]].concat()).expect(0, &[]);
    }
}

#[test]
fn users_have_exactly_the_permissions_of_their_roles() {
    let secured = AuthCluster::start();
    secured.node.run(&["get", "app/a"]).expect(1, &["log in as a user", "unauthenticated"]);
    secured.add("app", "app");
    let root = |arguments: &[&str]| secured.run_as("root", arguments);
    let app = |arguments: &[&str]| secured.run_as("app", arguments);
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

#[test]
fn denied_request_is_audited_with_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let [listen, peers] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let mut serve = holdfast(&["serve", "--listen", &listen, "--peer-listen", &peers]);
    serve.args(["--slot-bytes", "8MiB", "--checkpoint-interval-bytes", "64MiB", "--data"]);
    serve.arg(dir.path().join("data")).env("HOLDFAST_LOG", "audit=warn");
    let mut node = Process::spawn(serve.stderr(Stdio::piped()));
    let ask = |arguments: &[&str]| run(holdfast(arguments).env("HOLDFAST_ENDPOINTS", &listen));
    ask(&["get", "a", "--timeout", "60s"]).expect(3, &[]);
    let password = dir.path().join("password");
    std::fs::write(&password, "opened\n").unwrap();
    let password = password.to_str().unwrap();
    ask(&["user", "add", "app", "--new-password-file", password]).expect(0, &[]);
    ask(&["user", "add", "root", "--role", "admin", "--new-password-file", password])
        .expect(0, &[]);
    ask(&["get", "a", "--user", "app", "--password-file", password]).expect(1, &["may not"]);
    node.signal(Signal::TERM);
    let log = node.read_stderr();
    let parts = ["audit", "refused: no permission to read these keys", "user=\"app\""];
    assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{log}");
}

/// Regression test: adding the first user enabled authentication and disconnected all applications.
/// There was no way to give them credentials in advance.
#[test]
fn users_can_log_in_before_authentication_is_enabled() {
    let cluster = AuthCluster { node: Node::start(), secrets: tempfile::tempdir().unwrap() };
    cluster.node.run(&["put", "app/a", "1"]).expect(0, &[]);
    cluster.node.run(&["role", "grant", "app", "read,watch", "--all"]).expect(0, &[]);
    let password = cluster.secret("app", "opened");
    let file = password.to_str().unwrap();
    let add = ["user", "add", "app", "--role", "app", "--new-password-file", file];
    cluster.node.run(&add).expect(0, &["authentication is still disabled"]);
    let login = ["--user", "app", "--password-file", file];
    let mut command = cluster.node.client(&[&login[..], &["watch", "--prefix", "app/"]].concat());
    let mut watch = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    cluster.secret("wrong", "guess");
    let guess = cluster.secrets.path().join("wrong");
    let guess = ["get", "app/a", "--user", "app", "--password-file", guess.to_str().unwrap()];
    cluster.node.run(&guess).expect(1, &["wrong user or password"]);
    cluster.run_as("app", &["put", "app/a", "2"]).expect(0, &[]);
    let grant = ["user", "grant", "app", "admin"];
    cluster.node.run(&grant).expect(0, &["authentication is now enabled"]);
    cluster.node.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    cluster.run_as("app", &["put", "app/a", "3"]).expect(0, &[]);
    watch.read_until(|line| line.ends_with('3'));
}

/// Regression test: a password change stopped a job that held a lock, although its password file
/// had the new password.
#[test]
fn running_command_reloads_its_password_file() {
    let secured = AuthCluster::start();
    secured.add("job", "admin");
    let file = secured.secrets.path().join("job");
    let login = ["--user", "job", "--password-file", file.to_str().unwrap()];
    let run = ["lock", "job", "--ttl", "2s", "--", "sh", "-c", "echo held; read line; echo done"];
    let mut command = secured.node.client(&[&login[..], &run].concat());
    let mut holder = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    holder.read_until(|line| line == "held");
    let watch = [&login[..], &["watch", "app/a", "--now"]].concat();
    let mut watch = Process::spawn(secured.node.client(&watch).stdout(Stdio::piped()));
    watch.read_until(|line| line.contains("app/a"));
    let next = secured.secret("next", "changed");
    let set = ["user", "password", "job", "--new-password-file", next.to_str().unwrap()];
    secured.run_as("root", &set).expect(0, &[]);
    std::fs::copy(next, &file).unwrap();
    // Wait 4 s for the lock, which is longer than the holder's 2 s session TTL. The wait would
    // succeed if the holder's keep-alives had stopped.
    let wait = ["lock", "job", "--wait", "4s", "--", "true"];
    secured.run_as("root", &wait).expect(4, &[]);
    holder.0.stdin.take().unwrap().write_all(b"go\n").unwrap();
    holder.read_until(|line| line == "done");
    assert!(holder.wait().success());
    secured.run_as("root", &["put", "app/a", "after"]).expect(0, &[]);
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
    let secured = AuthCluster::start();
    secured.add("app", "admin");
    let token = secured.run_as("root", &["user", "token", "app", "--ttl", "1h"]).expect(0, &[]);
    let file = secured.secret("token", token.text().trim());
    let get = ["get", "app/a", "--token-file", file.to_str().unwrap()];
    secured.node.run(&get).expect(0, &[]);
    // A login on the command line takes precedence over the environment.
    run(secured.node.client(&get).env("HOLDFAST_USER", "nobody")).expect(0, &[]);
    let show = || secured.run_as("root", &["user", "show", "app"]).text().to_owned();
    let shown = show();
    let listed = shown.lines().last().unwrap();
    let (id, _) = listed.strip_prefix("token ").unwrap().split_once(", expires ").unwrap();
    secured.run_as("root", &["user", "token", "app", "--revoke", "0"]).expect(3, &["no token 0"]);
    secured.run_as("root", &["user", "token", "app", "--revoke", id]).expect(0, &[]);
    assert!(!show().contains("token"));
    secured.node.run(&get).expect(1, &["the token is unknown, expired or revoked"]);
    let token = secured.run_as("root", &["user", "token", "app"]).expect(0, &[]);
    secured.secret("token", token.text().trim());
    secured.node.run(&get).expect(0, &[]);
    secured.run_as("root", &["user", "remove", "app"]).expect(0, &[]);
    secured.node.run(&get).expect(1, &["the token is unknown, expired or revoked"]);
}

/// A watch is a long poll of up to 30 s, and the user's permission can be revoked while the request
/// waits.
#[test]
fn watch_ends_when_its_permission_is_revoked() {
    let secured = AuthCluster::start();
    secured.add("app", "app");
    let grant = ["role", "grant", "app", "read,watch", "--all"];
    secured.run_as("root", &grant).expect(0, &[]);
    let password = secured.secrets.path().join("app");
    let login = ["--user", "app", "--password-file", password.to_str().unwrap()];
    let mut command = secured.node.client(&[&login[..], &["watch", "app/a", "--now"]].concat());
    let mut watch = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    watch.read_until(|line| line.contains("app/a"));
    secured.run_as("root", &["role", "revoke", "app", "read,watch", "--all"]).expect(0, &[]);
    secured.run_as("root", &["put", "app/a", "secret"]).expect(0, &[]);
    assert!(!watch.wait().success());
    assert!(watch.read_stderr().contains("may not watch these keys"));
}

#[test]
fn wrong_passwords_are_throttled_and_usage_errors_are_explained() {
    let secured = AuthCluster::start();
    let right = secured.secrets.path().join("root");
    let kept = std::fs::read(&right).unwrap();
    secured.run_as("root", &["get", "app/a"]).expect(0, &[]);
    let guess = |number: u32| {
        secured.secret("root", &format!("guess {number}"));
        secured.run_as("root", &["get", "app/a", "--timeout", "900ms"])
    };
    (0..4).for_each(|number| drop(guess(number).expect(1, &["wrong user or password"])));
    // Keep guessing until the client is throttled.
    let paused = (4..24).map(guess).find(|run| run.code != Some(1));
    paused.expect("a throttled guess").expect(5, &["too many wrong passwords for root"]);
    // Throttling does not affect the right password.
    std::fs::write(&right, kept).unwrap();
    secured.run_as("root", &["get", "app/a"]).expect(0, &[]);
    let root = |arguments: &[&str]| secured.run_as("root", arguments);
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
    run(&mut secured.shell("setsid --wait $H get app/a --user root"))
        .expect(2, &["--password-file"]);
    // With an unauthenticated client, `status` must blame the credentials and not report
    // unreachable nodes.
    secured
        .node
        .run(&["status"])
        .expect(1, &["accepts this client's credentials", "--password-file"]);
    let add = ["user", "add", "typo", "--role", "raeder", "--no-password"];
    root(&add).expect(0, &["role raeder does not exist yet"]);
}

/// Regression test: backups contained all keys, but not the users and roles.
#[test]
fn backup_restores_users_and_roles() {
    let (secured, fresh) = (AuthCluster::start(), Node::start());
    secured.add("app", "app");
    let root = |arguments: &[&str]| secured.run_as("root", arguments);
    root(&["role", "grant", "app", "read", "--all"]).expect(0, &[]);
    let backup = secured.secrets.path().join("backup");
    let backup = backup.to_str().unwrap();
    secured
        .run_as("app", &["backup", "save", "--force", backup])
        .expect(0, &["users and roles are not in the backup"]);
    root(&["role", "grant", "app", "backup"]).expect(0, &[]);
    secured.run_as("app", &["backup", "save", "--force", backup]).expect(0, &[]);
    let without = Node::start();
    without.run(&["backup", "restore", backup, "--without-users"]).expect(0, &[]);
    assert_eq!(without.run(&["get", "app/a"]).expect(0, &[]).text(), "1\n");
    let restored = fresh.run(&["backup", "restore", backup]);
    restored.expect(0, &["tokens of the backup; administrators: root"]);
    fresh.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    let restored = AuthCluster { node: fresh, secrets: secured.secrets };
    assert_eq!(restored.run_as("app", &["get", "app/a"]).expect(0, &[]).text(), "1\n");
    restored.run_as("app", &["put", "app/a", "2"]).expect(1, &["may not write"]);
    restored.run_as("root", &["put", "app/a", "2"]).expect(0, &[]);
}

/// Regression test: after a holder's permission on a lock was revoked, the holder could not release
/// the lock until its session ended.
#[test]
fn lock_can_be_released_after_its_permission_is_revoked() {
    let secured = AuthCluster::start();
    secured.add("app", "app");
    let root = |arguments: &[&str]| secured.run_as("root", arguments);
    root(&["role", "grant", "app", "write", "--locks", "--all"]).expect(0, &[]);
    let password = secured.secrets.path().join("app");
    let login = ["--user", "app", "--password-file", password.to_str().unwrap()];
    let run = ["lock", "job", "--", "sh", "-c", "echo held; read line"];
    let mut command = secured.node.client(&[&login[..], &run].concat());
    let mut holder = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    holder.read_until(|line| line == "held");
    root(&["role", "revoke", "app", "write", "--locks", "--all"]).expect(0, &[]);
    drop(holder.0.stdin.take());
    holder.wait();
    root(&["lock", "job", "--timeout", "1s", "--", "true"]).expect(0, &[]);
}

/// Regression test: after its password was set again, a running client could no longer send
/// requests and lost its session.
#[test]
fn client_logs_in_again_after_its_login_is_invalidated() {
    let secured = AuthCluster::start();
    let file = secured.secrets.path().join("root");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut options = ClientOptions::default();
        let (user, password) = ("root".to_owned(), "correct horse".to_owned());
        options.login = Some(Login::Password { user, password });
        let client =
            Client::connect(std::slice::from_ref(&secured.node.endpoint), options).unwrap();
        client.get("app/a").await.unwrap().item.unwrap();
        let set = ["user", "password", "root", "--new-password-file", file.to_str().unwrap()];
        secured.run_as("root", &set).expect(0, &[]);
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
    let secured = AuthCluster::start();
    let root = |arguments: &[&str]| secured.run_as("root", arguments).expect(0, &[]);
    let backup = secured.secrets.path().join("backup");
    let backup = backup.to_str().unwrap();
    root(&["user", "add", "app", "--no-password"]);
    root(&["backup", "save", backup]);
    root(&["user", "grant", "app", "admin"]);
    root(&["role", "grant", "ops", "admin"]);
    root(&["user", "add", "oncall", "--role", "ops", "--no-password"]);
    root(&["del", "app/a"]);
    root(&["backup", "restore", backup])
        .expect(0, &["were merged", "administrators: app, oncall, root\n"]);
}
