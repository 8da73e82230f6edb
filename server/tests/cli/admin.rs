//! Tests of a node's HTTP endpoints: health checks, metrics, status and the console.

use std::io::Write;
use std::net::TcpStream;

use kit::cluster::Port;
use kit::wait;
use serde_json::{Value, json};

use crate::support::http::{get, get_console, read_to_end, send};
use crate::support::{Certificates, Node, PASSWORD, holdfast, layout, run, run_with_input};

mod console_logs;
mod foreign_data;
mod log_metrics;
mod monitors;
mod overview;
mod readiness;

/// Starts a node, and returns it with its admin address and its metrics address.
fn start_with_http() -> (Node, String, String) {
    let (node, admin) = Node::listening(Port::Admin, &[]);
    let metrics = node.address(Port::Metrics);
    (node, admin, metrics)
}

/// Regression test: 64 connections without a request made every health probe wait for their end.
#[test]
fn silent_connections_yield_to_a_health_probe() {
    let (_node, _, metrics) = start_with_http();
    let silent: Vec<_> = (0..100).map(|_| TcpStream::connect(&metrics).unwrap()).collect();
    assert_eq!(get(&metrics, "/livez").0, 200);
    let is_open = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err()
    };
    assert!(silent[..64].iter().filter(is_open).count() > 0, "the probe waited for their timeout");
}

/// Regression test: 64 connections with half a request delayed every health probe by 10 s.
#[test]
fn oldest_incomplete_requests_yield_to_a_health_probe() {
    let (_node, admin, metrics) = start_with_http();
    for (address, path) in [(&admin, "/livez"), (&metrics, "/readyz")] {
        let mut oldest: Vec<_> =
            (0..100).map(|_| send(address, "GET /livez HTTP/1.0\r\n")).collect();
        let newest = oldest.split_off(40);
        assert_eq!(get(address, path).0, 200);
        for mut stream in newest {
            stream.write_all(b"\r\n").unwrap();
            let response = read_to_end(stream);
            assert!(response.starts_with("HTTP/1.0 200"), "the probe waited for the timeout");
        }
        assert_eq!(read_to_end(oldest.remove(0)), "");
    }
}

#[test]
fn healthy_node_passes_health_checks_and_exports_metrics() {
    let (node, admin, metrics) = start_with_http();
    node.put("a-secret-key", "a-secret-value");
    for address in [&admin, &metrics] {
        assert_eq!(get(address, "/livez"), (200, "ok\n".to_owned()));
        assert_eq!(get(address, "/readyz"), (200, "ok\n".to_owned()));
        let (_, checks) = get(address, "/readyz?verbose");
        assert_eq!(
            checks,
            "log: ok\nrunning: ok\nmember: ok\nleader: ok\nstate: ok\nhistory: ok\ndisk: ok\n"
        );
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
    const DAY: f64 = 86_400.0;
    let certificates = Certificates::new();
    for (days, margin) in [(5, DAY..2.0 * DAY), (365, 14.0 * DAY..14.0 * DAY + 1.0)] {
        certificates.issue(&format!("node node --days {days} --force"));
        let node = Node::of(layout(1).flags(certificates.of_node()));
        let [end, renewal] = ["end", "renewal"].map(|name| {
            let series = format!("holdfast_certificate_{name}_time_seconds ");
            wait::until_some(&series, || node.cluster.metric(1, &series))
        });
        assert!(margin.contains(&(end - renewal)), "{days} days: {} s", end - renewal);
    }
}

#[test]
fn http_status_matches_the_status_command() {
    let (node, admin, _) = start_with_http();
    // Wait until the node retains key history, so that `/status` and `holdfast status` both include
    // the history fields. A new cluster starts retaining history shortly after it becomes ready.
    wait::until("history is retained", || get(&admin, "/status").1.contains("history_revision"));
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

#[test]
fn console_shows_keys_locks_sessions_and_watches() {
    let (node, admin, metrics) = start_with_http();
    let (status, page) = get(&admin, "/");
    assert!(status == 200 && page.contains("<title>holdfast</title>"), "{page}");
    assert_eq!(get(&metrics, "/").0, 404);
    assert_eq!(get(&metrics, "/console/keys").0, 404);
    let put = |key| json!({ "put": { "key": format!("a/{key:03}"), "value": "v".repeat(key) } });
    let puts = (0..101).map(put).collect::<Value>().to_string();
    run_with_input(&mut node.client(&["txn"]), puts.as_bytes()).expect(0, &[]);
    let mut holder = node.spawn(&["lock", "a/lock"]);
    holder.read_line();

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
}

#[test]
fn console_enforces_permissions() {
    let (node, admin, _) = start_with_http();
    node.put("app/a", "1");
    node.add_root();
    node.add_user("app", "app");
    node.run_as("root", &["role", "grant", "app", "read", "--prefix", "app/"]).expect(0, &[]);

    let (root, app) = (&format!("root:{PASSWORD}"), &format!("app:{PASSWORD}"));
    let status = |path, login: &str| get_console(&admin, path, login).0;
    for (path, anonymous, user) in [
        ("keys?prefix=app/", 401, 200),
        ("key?key=app/a", 401, 200),
        ("keys", 401, 403),
        ("key?key=other", 401, 403),
        ("logs?prefix=app/", 401, 200),
        ("log?name=app/a", 401, 200),
        ("message?log=app/a&position=1", 401, 200),
        ("logs", 401, 403),
        ("log?name=other", 401, 403),
        ("message?log=other&position=1", 401, 403),
        ("locks", 401, 403),
        ("sessions", 401, 403),
        ("leases", 401, 403),
        ("watches", 401, 403),
    ] {
        let seen = [status(path, ""), status(path, app), status(path, root)];
        assert_eq!(seen, [anonymous, user, 200], "{path}");
    }
    assert_eq!(status("keys", "root:x"), 401);
}

/// Regression test: the console named no user, and the browser's prompt hid why a login had failed.
#[test]
fn console_names_its_user_and_asks_only_other_clients_for_basic_authentication() {
    let (node, admin, _) = start_with_http();
    let user = |login: &str| get_console(&admin, "user", login);
    assert_eq!(user("").1["requires_login"], false);
    node.add_root();
    assert_eq!(user(""), (200, json!({ "user": null, "method": null, "requires_login": true })));
    let root = json!({ "user": "root", "method": "password", "requires_login": true });
    assert_eq!(user(&format!("root:{PASSWORD}")), (200, root));
    assert_eq!(user("root:x"), (401, json!({ "error": "wrong user or password" })));
    for (header, scheme) in [("", "Basic"), ("X-Requested-With: console\r\n", "Bearer")] {
        let request = format!("GET /console/keys HTTP/1.0\r\n{header}\r\n");
        let response = read_to_end(send(&admin, &request));
        assert!(response.contains(&format!("www-authenticate: {scheme} ")), "{response}");
    }
}

/// Regression test: the console cut a value at 64 KiB, with no way to the rest.
#[test]
fn console_serves_a_long_value_in_parts() {
    let (node, admin, _) = start_with_http();
    node.put("long", &format!("{}tail", "v".repeat(64 << 10)));
    let (_, first) = get_console(&admin, "key?key=long", "");
    assert_eq!((&first["value_bytes"], &first["is_whole"]), (&json!(65_540), &json!(false)));
    let (_, rest) = get_console(&admin, "key?key=long&offset=65536", "");
    assert_eq!((&rest["value"], &rest["offset"]), (&json!("tail"), &json!(65_536)));
    assert_eq!(get_console(&admin, "key?key=long&offset=-1", "").0, 400);
}

#[test]
fn top_shows_every_node_once_for_scripts() {
    let node = Node::start();
    let table = node.text(&["top", "--once"]);
    assert!(table.starts_with("1 of 1 node reachable, leader: node 1; "), "{table}");
    let json = node.run(&["top", "--once", "-o", "json"]).expect(0, &[]).json();
    assert_eq!((&json[0]["role"], &json[0]["reachable"]), (&"leader".into(), &true.into()));
    assert!(json[0]["memory_bytes"].as_u64().unwrap() > 0, "{json}");
    run(&mut holdfast(&["top", "--once", "--timeout", "200ms"]))
        .expect(5, &["no node is available"]);
}
