//! Tests of a node's HTTP endpoints: health checks, metrics, status and the console.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::{Node, Process, free_ports, holdfast, run};

mod compatibility;
mod foreign_data;
mod monitors;
mod overview;
pub(crate) mod readiness;

/// Starts a node, and returns it with its admin address and its metrics address.
fn start_with_http() -> (Node, String, String) {
    let port = free_ports(2);
    let [admin, metrics] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let flags = ["--admin-listen", &admin, "--metrics-listen", &metrics];
    // Leak the flags, because the node keeps them for restarts.
    let flags: Vec<&str> = flags.into_iter().map(|flag| &*flag.to_owned().leak()).collect();
    (Node::start_with(flags.leak()), admin, metrics)
}

/// Sends a GET request, and returns the status code and the body.
pub(crate) fn get(address: &str, path: &str) -> (u16, String) {
    get_with_header(address, path, "")
}

/// Sends a GET request with an extra header, and returns the status code and the body.
fn get_with_header(address: &str, path: &str, header: &str) -> (u16, String) {
    exchange(address, &format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{header}\r\n"))
}

/// Sends a POST request, and returns the status code and the body.
fn post(address: &str, path: &str, body: &str) -> (u16, String) {
    let length = body.len();
    exchange(address, &format!("POST {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}"))
}

fn exchange(address: &str, request: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, text) = answer.split_once("\r\n\r\n").expect("headers and a body");
    let status = head.split(' ').nth(1).expect("a status");
    (status.parse().unwrap(), text.to_owned())
}

#[test]
fn healthy_node_passes_health_checks_and_exports_metrics() {
    let (node, admin, metrics) = start_with_http();
    node.run(&["put", "a-secret-key", "a-secret-value"]).expect(0, &[]);
    for address in [&admin, &metrics] {
        assert_eq!(get(address, "/livez"), (200, "ok\n".to_owned()));
        assert_eq!(get(address, "/readyz"), (200, "ok\n".to_owned()));
        let (_, checks) = get(address, "/readyz?verbose");
        assert_eq!(checks, "log: ok\nrunning: ok\nmember: ok\nleader: ok\nstate: ok\ndisk: ok\n");
        let (status, text) = get(address, "/metrics");
        assert_eq!(status, 200);
        for line in [
            "holdfast_ready 1",
            "holdfast_requests_total{kind=\"put\",result=\"ok\"} 1",
            "holdfast_request_duration_seconds_count{class=\"write\"} 1",
            "holdfast_raft_role{role=\"leader\"} 1",
            "holdfast_keys 1",
            "holdfast_writes_refused 0",
        ] {
            assert!(text.lines().any(|reported| reported == line), "`{line}` is not in: {text}");
        }
        assert!(!text.contains("secret"), "{text}");
    }
    assert_eq!(get(&metrics, "/status").0, 404);
}

/// Regression test: the certificate expiry alert had a fixed threshold of 7 days, so it fired
/// permanently for short-lived certificates.
#[test]
fn certificate_renewal_time_scales_with_the_lifetime() {
    const DAY: u64 = 86_400;
    let dir = tempfile::tempdir().unwrap();
    let cert = |arguments: &[&str]| {
        run(holdfast(&["cert"]).args(arguments).current_dir(dir.path())).expect(0, &[]);
    };
    cert(&["authority"]);
    for (days, margin) in [("5", DAY..2 * DAY), ("365", 14 * DAY..14 * DAY + 1)] {
        cert(&["node", "n", "--days", days, "--force"]);
        let port = free_ports(3);
        let [listen, peers, metrics] = [0, 1, 2].map(|it| format!("127.0.0.1:{}", port + it));
        let mut serve = holdfast(&["serve", "--listen", &listen, "--peer-listen", &peers]);
        serve.args(["--metrics-listen", &metrics, "--data", days, "--slot-bytes", "8MiB"]);
        serve.args(["--tls-cert", "n.crt", "--tls-key", "n.key", "--tls-ca", "ca.crt"]);
        let _node = Process::spawn(serve.current_dir(dir.path()).stderr(Stdio::null()));
        let value = |name: &str| {
            let prefix = format!("holdfast_certificate_{name}_time_seconds ");
            let (_, text) = get(&metrics, "/metrics");
            text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<u64>().ok())
        };
        readiness::wait_until("the expiry is exported", || {
            TcpStream::connect(&metrics).is_ok() && value("end").is_some()
        });
        let seconds = value("end").unwrap() - value("renewal").unwrap();
        assert!(margin.contains(&seconds), "{days} days: {seconds} s");
    }
}

#[test]
fn http_status_matches_the_status_command() {
    let (node, admin, _) = start_with_http();
    // Wait until the node retains key history, so that `/status` and `holdfast status` both include
    // the history fields. A new cluster starts retaining history shortly after it becomes ready.
    while !get(&admin, "/status").1.contains("history_revision") {}
    let (status, text) = get(&admin, "/status");
    assert_eq!(status, 200);
    let reported: Value = serde_json::from_str(&text).unwrap();
    let printed = node.run(&["status", "-o", "json"]).expect(0, &[]).json();
    let names = |object: &Value| object.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&reported), names(&printed[0]));
    for same in ["node", "cluster_id", "role", "address", "keys", "revision", "disk"] {
        assert_eq!(reported[same], printed[0][same], "{same}");
    }
}

/// Requests a console API path, and returns the status code and the JSON body.
pub(crate) fn get_console(address: &str, path: &str, login: &str) -> (u16, Value) {
    let (status, text) = get_with_header(address, &format!("/console/{path}"), login);
    (status, serde_json::from_str(&text).expect(&text))
}

#[test]
fn console_shows_keys_locks_sessions_and_watches() {
    let (node, admin, metrics) = start_with_http();
    let (status, page) = get(&admin, "/");
    assert!(status == 200 && page.contains("<title>holdfast</title>"), "{page}");
    assert_eq!(get(&metrics, "/").0, 404);
    assert_eq!(get(&metrics, "/console/keys").0, 404);
    (0..101).for_each(|number| {
        let value = "v".repeat(number);
        node.run(&["put", &format!("a/{number:03}"), &value]).expect(0, &[]);
    });
    let mut holder = node.client(&["lock", "a/lock"]);
    let mut holder = holder.stdout(Stdio::piped()).spawn().unwrap();
    // Wait until `holdfast lock` holds the lock: it then prints its fencing token. It exits later,
    // when the test closes its stdout.
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

    let (_, first) = get_console(&admin, "keys?prefix=a%2F", "");
    assert_eq!((first["items"].as_array().unwrap().len(), &first["more"]), (100, &true.into()));
    let (_, rest) = get_console(&admin, "keys?prefix=a/&after=a/099", "");
    assert_eq!((&rest["items"][0]["key"], &rest["more"]), (&"a/100".into(), &false.into()));
    // The 100-byte value of `a/100` is too long to be kept in memory, so the node reads it from
    // disk.
    let (_, item) = get_console(&admin, "key?key=a/100", "");
    assert_eq!((&item["value"], &item["value_bytes"]), (&"v".repeat(100).into(), &100.into()));
    assert_eq!(get_console(&admin, "key?key=none", ""), (200, Value::Null));
    let (_, locks) = get_console(&admin, "locks", "");
    assert_eq!(locks["locks"][0]["name"], "a/lock");
    let (_, sessions) = get_console(&admin, "sessions", "");
    assert_eq!(sessions["sessions"][0]["session"], locks["locks"][0]["holders"][0]["session"]);
    let watches = json!({ "watches": [], "more": false, "znodes": [], "more_znodes": false });
    assert_eq!(get_console(&admin, "watches", ""), (200, watches));
    drop(holder.stdout.take());
    holder.wait().unwrap();
}

#[test]
fn console_enforces_permissions() {
    let (node, admin, _) = start_with_http();
    node.run(&["put", "app/a", "1"]).expect(0, &[]);
    let dir = tempfile::tempdir().unwrap();
    let password = dir.path().join("password");
    std::fs::write(&password, "pass").unwrap();
    let password = password.to_str().unwrap();
    let login = ["--user", "root", "--password-file", password];
    let root = |arguments: &[&str]| node.run(&[&login[..], arguments].concat()).expect(0, &[]);
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", password];
    node.run(&add).expect(0, &[]);
    root(&["user", "add", "app", "--role", "app", "--new-password-file", password]);
    root(&["role", "grant", "app", "read", "--prefix", "app/"]);

    // Basic authentication for `root:pass` and `app:pass`.
    let (root, app) =
        ("Authorization: Basic cm9vdDpwYXNz\r\n", "Authorization: Basic YXBwOnBhc3M=\r\n");
    let status = |path, login| get_console(&admin, path, login).0;
    for (path, anonymous, user) in [
        ("keys?prefix=app/", 401, 200),
        ("key?key=app/a", 401, 200),
        ("keys", 401, 403),
        ("key?key=other", 401, 403),
        ("locks", 401, 403),
        ("sessions", 401, 403),
        ("leases", 401, 403),
        ("watches", 401, 403),
    ] {
        let seen = [status(path, ""), status(path, app), status(path, root)];
        assert_eq!(seen, [anonymous, user, 200], "{path}");
    }
    assert_eq!(status("keys", "Authorization: Basic cm9vdDp4\r\n"), 401);
}

#[test]
fn admin_port_in_use_is_named_before_anything_is_written() {
    let (_node, admin, _) = start_with_http();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = free_ports(2);
    let [listen, peers] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let mut other = holdfast(&["serve", "--listen", &listen, "--peer-listen", &peers]);
    other.args(["--admin-listen", &admin, "--data"]).arg(&data);
    run(&mut other).expect(1, &[&format!("cannot listen on {admin} (--admin-listen)")]);
    assert!(!data.exists());
}

#[test]
fn json_log_has_one_object_per_line_including_the_fatal_error() {
    let (_node, admin, _) = start_with_http();
    let dir = tempfile::tempdir().unwrap();
    let mut rejected = holdfast(&["serve", "--log-format", "json", "--listen", &admin, "--data"]);
    let run = run(rejected.arg(dir.path().join("data"))).expect(1, &[]);
    let lines = run.stderr.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
    let lines: Vec<Value> = lines.collect();
    assert_eq!(lines.first().unwrap()["message"], "starting");
    let last = lines.last().unwrap();
    assert_eq!(last["level"], "ERROR");
    assert!(
        last["message"].as_str().unwrap().contains(&format!("cannot listen on {admin}")),
        "{last}"
    );
}

#[test]
fn top_shows_every_node_once_for_scripts() {
    let node = Node::start();
    let table = node.run(&["top", "--once"]).expect(0, &[]);
    assert!(
        table.text().starts_with("1 of 1 node reachable, leader: node 1; "),
        "{}",
        table.text()
    );
    let json = node.run(&["top", "--once", "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&json[0]["role"], &json[0]["reachable"]), (&"leader".into(), &true.into()));
    assert!(json[0]["memory_bytes"].as_u64().unwrap() > 0, "{json}");
    run(&mut holdfast(&["top", "--once", "--timeout", "1s"])).expect(5, &["no node is available"]);
}
