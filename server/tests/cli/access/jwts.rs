//! Tests of logins with JWTs, through the ports of a real node.

use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::BytesMut;
use kit::cluster::Port;
use kit::wait;
use serde_json::json;
use service::jwt::simulated::{AUDIENCE, ISSUER, Issuer, claims};
use support::clock::Clock;
use znode::client::{Reply, Request, Session, take_packet, xid};

use crate::support::archive::Archive;
use crate::support::{Dir, Node, assert_line, http, layout};

const USER: &str = "system:serviceaccount:jobs:nightly";
const LOGIN: [&str; 2] = ["--token-file", "token"];
const CLAIMS: [&str; 4] = ["--jwt-issuer", ISSUER, "--jwt-audience", AUDIENCE];

fn now_s() -> u64 {
    Clock::start().wall_ms() / 1_000
}

/// Starts a node that trusts `issuer`, with the administrators `root` and [`USER`]. The directory
/// has the file `keys`.
fn start(issuer: &Issuer) -> (Node, Dir) {
    let keys = Dir::with(&[("keys", &issuer.pem())]);
    let ports = layout(1).listen(Port::Admin).listen(Port::Etcd).listen(Port::Zookeeper);
    let node = Node::of(ports.flags(["--jwt-keys", &keys.path("keys")]).flags(CLAIMS));
    node.put("key", "first");
    node.add_root();
    let added = node.run_as("root", &["user", "add", USER, "--role", "admin", "--no-password"]);
    assert!(!added.expect(0, &[]).stderr.contains("warning"));
    (node, keys)
}

/// Returns whether the etcd, admin and ZooKeeper ports serve a read with `token`, and all that they
/// have answered.
fn read_on_other_ports(node: &Node, token: &str) -> ([bool; 3], String) {
    let exchange = |port, line: &str, body: &str| {
        let (address, length) = (node.address(port), body.len());
        let headers = format!("Authorization: bearer {token}\r\nContent-Length: {length}");
        let request = format!("{line} HTTP/1.0\r\nHost: {address}\r\n{headers}\r\n\r\n{body}");
        kit::http::exchange(&address, &request).unwrap()
    };
    let etcd = exchange(Port::Etcd, "POST /v3/kv/range", r#"{"key":"a2V5"}"#);
    let admin = exchange(Port::Admin, "GET /console/keys", "");
    let mut out = BytesMut::new();
    Session::new(30_000).encode(0, &mut out);
    // A token that comes from a file often ends with a line break.
    Request::auth("token", &format!("{token}\n")).encode(xid::AUTH, &mut out);
    Request::exists("/", false).encode(1, &mut out);
    Request::close().encode(2, &mut out);
    let (mut stream, mut input) = (http::send(&node.address(Port::Zookeeper), ""), Vec::new());
    stream.write_all(&out).unwrap();
    std::io::copy(&mut stream, &mut input).ok();
    let mut input = BytesMut::from(&input[..]);
    let packets = std::iter::from_fn(|| take_packet(&mut input).unwrap()).skip(1);
    let zookeeper =
        packets.map(|it| Reply::decode(it).unwrap()).any(|it| (it.xid, it.code) == (1, 0));
    ([etcd.0 == 200, admin.0 == 200, zookeeper], etcd.1 + &admin.1)
}

/// Regression test: until authentication was enabled, any subject of the issuer had full access.
#[test]
fn jwt_needs_its_user_before_authentication_is_enabled() {
    let issuer = Issuer::new(1);
    let keys = Dir::with(&[("keys", &issuer.pem())]);
    let node = Node::of(layout(1).flags(["--jwt-keys", &keys.path("keys")]).flags(CLAIMS));
    node.files().write("token", issuer.token(USER, now_s() + 3_600));
    node.run(&[&LOGIN[..], &["put", "key", "value"]].concat()).expect(1, &["does not exist"]);
}

/// Regression test: a JWT with the subject `root` became the administrator who has a password.
#[test]
fn jwt_names_a_user_with_a_password_only_if_the_node_allows_that() {
    let issuer = Issuer::new(1);
    let (mut node, keys) = start(&issuer);
    let token = issuer.token("root", now_s() + 3_600);
    let get = |node: &Node| {
        node.files().write("token", &token);
        node.run(&[&LOGIN[..], &["get", "key"]].concat())
    };
    get(&node).expect(1, &["root has a password", "--jwt-password-users"]);
    assert_eq!(read_on_other_ports(&node, &token).0, [false; 3]);
    assert_line(&node.stop(), &["audit", "etcd", "the JWT's user has a password"]);

    let flags = ["--jwt-keys", &keys.path("keys"), "--jwt-password-users"];
    let lenient = Node::of(layout(1).flags(flags).flags(CLAIMS));
    lenient.add_root();
    get(&lenient).expect(3, &[]);
}

/// Regression test: the chart's `root` and `backup` have no password, so a JWT could name them.
#[test]
fn jwt_cannot_name_the_users_of_the_chart() {
    let issuer = Issuer::new(1);
    let keys = Dir::with(&[("keys", &issuer.pem())]);
    let ports = layout(1).listen(Port::Admin).listen(Port::Etcd).listen(Port::Zookeeper);
    let node = Node::of(ports.flags(["--jwt-keys", &keys.path("keys")]).flags(CLAIMS));
    node.put("key", "first");
    node.run(&["user", "add", USER, "--role", "admin", "--no-password"]).expect(0, &[]);
    let run_as = |user: &str, arguments: &[&str]| {
        node.files().write("token", issuer.token(user, now_s() + 3_600));
        node.run(&[&LOGIN[..], arguments].concat())
    };
    for name in ["root", "backup"] {
        run_as(USER, &["user", "add", name, "--role", "admin", "--no-password"]).expect(0, &[]);
        run_as(name, &["get", "key"]).expect(1, &["reserved name", "--jwt-password-users"]);
        assert_eq!(read_on_other_ports(&node, &issuer.token(name, now_s() + 3_600)).0, [false; 3]);
    }

    let flags = ["--jwt-keys", &keys.path("keys"), "--jwt-password-users"];
    let lenient = Node::of(layout(1).flags(flags).flags(CLAIMS));
    lenient.run(&["user", "add", "root", "--role", "admin", "--no-password"]).expect(0, &[]);
    lenient.files().write("token", issuer.token("root", now_s() + 3_600));
    lenient.run(&[&LOGIN[..], &["get", "key"]].concat()).expect(3, &[]);
}

#[test]
fn every_port_admits_only_valid_jwts_and_no_output_contains_one() {
    let issuer = Issuer::new(1);
    let (mut node, _keys) = start(&issuer);
    let padded = |bytes: usize| {
        let mut claims = claims(USER, now_s() + 3_600);
        claims["groups"] = json!("g".repeat(bytes));
        issuer.sign(&claims)
    };
    let mut tokens = issuer.invalid_tokens(USER, now_s()).to_vec();
    tokens.push(("user admin does not exist", issuer.token("admin", now_s() + 3_600)));
    tokens.push(("malformed", "eyJhbGciOi-truncated".to_owned()));
    tokens.push(("exceeds the limit of 14336 bytes", padded(11_000)));
    // Regression: a token with the 200 group IDs that Entra ID includes was too large.
    tokens.extend([("", padded(0)), ("", padded(200 * 39))]);
    node.files().write("token", padded(13_000));
    let get = node.run(&[&LOGIN[..], &["get", "key"]].concat());
    let mut output = get.expect(1, &["token must fit in the handshake"]).stderr.clone();
    for (error, token) in &tokens {
        node.files().write("token", token);
        let get = node.run(&[&LOGIN[..], &["get", "key"]].concat());
        output += &get.expect(i32::from(!error.is_empty()), &[error]).stderr;
        let (served, answers) = read_on_other_ports(&node, token);
        assert_eq!(served, [error.is_empty(); 3], "{error}: {answers}");
        output += &answers;
    }
    assert!(node.cluster.metric(1, "holdfast_jwt_checks_total{result=\"expired\"}") >= Some(4.0));
    let log = node.stop();
    for api in ["native", "etcd", "zookeeper", "admin"] {
        assert_line(&log, &["audit", api, "audience (aud)"]);
    }
    output += &log;
    for part in tokens.iter().flat_map(|(_, token)| token.split('.')).filter(|it| !it.is_empty()) {
        assert!(!output.contains(part), "{part}");
    }
}

#[test]
fn lock_waiter_watch_and_backup_agent_survive_a_late_renewal_of_token_and_key() {
    let (old, new) = (Issuer::new(1), Issuer::new(2));
    let (node, keys) = start(&old);
    let renew = |issuer: &Issuer, seconds| {
        node.files().write("token", issuer.token(USER, now_s() + seconds));
    };
    let spawn = |arguments: &[&str]| node.spawn(&[&LOGIN[..], arguments].concat());
    let root = |arguments: &[&str]| node.run_as("root", arguments).expect(0, &[]);
    let waiters = || root(&["locks", "waiters", "job", "-o", "json"]).json()["waiter_count"].take();
    let checks = |result: &str| {
        node.cluster.metric(1, &format!("holdfast_jwt_checks_total{{result=\"{result}\"}}"))
    };
    renew(&old, 3_600);
    let script = "echo held; read line; echo done";
    let mut holder = spawn(&["lock", "job", "--ttl", "60s", "--", "sh", "-c", script]);
    holder.read_until(|line| line == "held");
    let mut waiter = spawn(&["lock", "job", "--ttl", "60s", "--", "echo", "next"]);
    wait::until("a session waits for the lock", || waiters() == 1);
    let mut watch = spawn(&["watch", "key", "--now"]);
    watch.read_until(|line| line.ends_with("first"));
    let archive = Archive::new();
    let agent = archive.follow(&node, &LOGIN);
    let mut assert_all_work = |value: &str| {
        let revision = root(&["put", "key", value, "-o", "json"]).json()["revision"].as_u64();
        watch.read_until(|line| line.ends_with(value));
        agent.wait_for(revision.unwrap());
        assert_eq!(waiters(), 1);
    };
    assert_all_work("before");

    // The removal of the key closes the connections, and the clients retry with their old token.
    keys.write("keys", new.pem());
    wait::until("the old key is refused", || checks("rejected") >= Some(8.0));
    // The clients reconnect with a short token, which expires before it is renewed.
    renew(&new, 3);
    wait::until("the token has expired", || checks("expired") >= Some(8.0));
    renew(&new, 3_600);
    assert_all_work("after");

    holder.write(b"go\n");
    holder.read_until(|line| line == "done");
    waiter.read_until(|line| line == "next");
    assert!(holder.wait().success() && waiter.wait().success());
    agent.stop();
}

/// Regression: clients exited if the issuer's new key reached the node after their new token.
#[test]
#[expect(clippy::disallowed_methods, reason = "a client must never read half a token")]
fn watch_and_backup_agent_survive_a_key_that_arrives_after_its_token() {
    let (old, new) = (Issuer::new(1), Issuer::new(2));
    let (node, keys) = start(&old);
    let (files, archive) = (node.files(), Archive::new());
    let renew = |issuer: &Issuer, seconds| {
        files.write("next", issuer.token(USER, now_s() + seconds));
        std::fs::rename(files.path("next"), files.path("token")).unwrap();
    };
    renew(&old, 4);
    let (mut watch, agent) = std::thread::scope(|scope| {
        // Short tokens make the clients reconnect soon, without the removal of a key.
        let (_running, stopped) = mpsc::channel::<()>();
        let (renew, old) = (&renew, &old);
        scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                renew(old, 4);
            }
        });
        let mut watch = node.spawn(&[&LOGIN[..], &["watch", "key", "--now"]].concat());
        watch.read_until(|line| line.ends_with("first"));
        let agent = archive.follow(&node, &LOGIN);
        let put = node.run_as("root", &["put", "key", "before", "-o", "json"]).expect(0, &[]);
        agent.wait_for(put.json()["revision"].as_u64().unwrap());
        (watch, agent)
    });
    renew(&new, 3_600);
    let rejected = || node.cluster.metric(1, "holdfast_jwt_checks_total{result=\"rejected\"}");
    wait::until("the new token is refused repeatedly", || rejected() >= Some(16.0));
    keys.write("keys", [old.pem(), new.pem()].concat());
    let put = node.run_as("root", &["put", "key", "after", "-o", "json"]).expect(0, &[]);
    watch.read_until(|line| line.ends_with("after"));
    agent.wait_for(put.json()["revision"].as_u64().unwrap());
    agent.stop();
}

#[test]
fn invalid_key_file_prevents_a_start_and_keeps_the_keys_of_a_running_node() {
    let issuer = Issuer::new(1);
    let (node, keys) = start(&issuer);
    keys.write("keys", issuer.pem().replace("PUBLIC", "PRIVATE"));
    node.cluster.wait_for_log(1, "cannot reload the JWT keys");
    node.cluster.wait_for_metric(1, "holdfast_jwt_keys_reload_failed 1");
    node.files().write("token", issuer.token(USER, now_s() + 3_600));
    node.run(&[&LOGIN[..], &["get", "key"]].concat()).expect(0, &[]);
    for command in [&["serve"][..], &["config", "check"]] {
        let command = [command, &["--jwt-keys", "keys"]].concat();
        keys.run(&command).expect(2, &["requires --jwt-issuer and --jwt-audience"]);
        keys.run(&[&command[..], &CLAIMS].concat())
            .expect(2, &["keys: line 1: expected a public key"]);
    }
    keys.write("keys", issuer.pem());
    node.cluster.wait_for_metric(1, "holdfast_jwt_keys_reload_failed 0");
}
