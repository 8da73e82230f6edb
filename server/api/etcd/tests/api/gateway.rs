//! The JSON gateway.

use etcd::Options;
use serde_json::{Value, json};

use crate::auth::{self, PASSWORD};
use crate::harness::Cluster;
use crate::raw::RawClient;

/// A put of the key `k`.
const PUT: &str = r#"{"key":"aw=="}"#;

/// Posts to the gateway, and returns the status and the JSON of each line of the response.
async fn post(cluster: &Cluster, path: &str, body: &str) -> (u16, Vec<Value>) {
    post_with(cluster, path, &[], body).await
}

/// Like [`post`], with further header lines.
async fn post_with(
    cluster: &Cluster,
    path: &str,
    headers: &[&str],
    body: &str,
) -> (u16, Vec<Value>) {
    let (head, body) = exchange(cluster, path, headers, body).await;
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

/// Posts with further header lines, and returns the head and the body of the response.
async fn exchange(cluster: &Cluster, path: &str, headers: &[&str], body: &str) -> (String, String) {
    let first = format!("POST {path} HTTP/1.0\r\nContent-Length: {}", body.len());
    let request = [&[first.as_str()], headers, &["", body]].concat().join("\r\n");
    let response = String::from_utf8(cluster.exchange(1, request.as_bytes()).await).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (format!("{head}\r\n"), body.to_owned())
}

#[tokio::test]
async fn method_is_served_under_each_of_its_paths() {
    let cluster = Cluster::start(1).await;
    let (status, granted) = post(&cluster, "/v3/lease/grant", r#"{"ID":7,"TTL":"600"}"#).await;
    assert_eq!((status, &granted[0]["ID"], &granted[0]["TTL"]), (200, &json!("7"), &json!("600")));
    for path in ["/v3/lease/leases", "/v3/kv/lease/leases", "/v3beta/lease/leases"] {
        assert_eq!(post(&cluster, path, "").await.1[0]["leases"], json!([{"ID": "7"}]), "{path}");
    }
    let defragmented = cluster.http(1, "POST", "/v3/maintenance/defragment", "{}").await;
    assert_eq!(defragmented, (200, "{}".to_owned()));
}

#[tokio::test]
async fn stream_has_one_line_per_message_and_ends_with_its_error() {
    let cluster = Cluster::start(1).await;
    let (status, lines) = post(&cluster, "/v3/lease/keepalive", r#"{"ID":1} {"ID":2}"#).await;
    let ids: Vec<&Value> = lines.iter().map(|line| &line["result"]["ID"]).collect();
    assert_eq!((status, ids), (200, vec![&json!("1"), &json!("2")]));
    let (status, lines) = post(&cluster, "/v3/lease/keepalive", r#"{"ID":true}"#).await;
    assert_eq!((status, &lines[0]["error"]["code"]), (400, &json!(3)));
}

#[tokio::test]
async fn error_has_etcds_body_and_http_status() {
    let cluster = Cluster::start(1).await;
    for (method, path, body, status, code, message) in [
        (
            "POST",
            "/v3/lease/revoke",
            r#"{"ID":1}"#,
            404,
            5,
            "etcdserver: requested lease not found",
        ),
        ("POST", "/v3/lease/revoke", r#"{"ID"#, 400, 3, "unexpected EOF"),
        ("POST", "/v3/lease/other", "{}", 404, 5, "Not Found"),
        ("GET", "/v3/lease/leases", "", 501, 12, "Method Not Allowed"),
    ] {
        let expected = format!(r#"{{"code":{code},"message":"{message}"}}"#);
        assert_eq!(cluster.http(1, method, path, body).await, (status, expected));
    }
}

#[tokio::test]
async fn request_from_a_web_page_is_rejected() {
    let cluster = Cluster::start(1).await;
    let origin = ["Origin: https://example.org"];
    assert_eq!(post_with(&cluster, "/v3/lease/leases", &origin, "").await.0, 403);
}

/// Regression test: a percent-encoded path was not found.
#[tokio::test]
async fn path_is_percent_decoded_once() {
    let cluster = Cluster::start(1).await;
    for (path, status) in
        [("/v3/kv/%72ange", 200), ("/%763/kv%2Frange?a=1", 200), ("/v3/kv/%2572ange", 404)]
    {
        assert_eq!(post(&cluster, path, PUT).await.0, status, "{path}");
    }
}

/// Regression test: a client whose endpoint ends with a slash got 404 for every call.
#[tokio::test]
async fn path_with_empty_or_dot_segments_is_redirected_within_the_host() {
    let cluster = Cluster::start(1).await;
    for (path, location) in [
        ("//v3/kv/put?a=//", "/v3/kv/put?a=//"),
        ("/../v3/./lease/../kv//", "/v3/kv/"),
        ("//\\example.org", "/%5Cexample.org"),
        ("/v3/..", "/"),
    ] {
        let (head, _) = exchange(&cluster, path, &[], "").await;
        assert!(head.starts_with("HTTP/1.0 307"), "{head}");
        assert!(head.contains(&format!("location: {location}\r\n")), "{head}");
    }
}

/// Regression test: a token in a `Grpc-Metadata-` header was ignored, and 401 had no challenge.
#[tokio::test]
async fn token_is_read_from_each_of_its_headers() {
    let cluster = Cluster::start(1).await;
    auth::enable(&cluster).await;
    let login = json!({"name": "root", "password": PASSWORD}).to_string();
    let (_, login) = post(&cluster, "/v3/auth/authenticate", &login).await;
    let token = login[0]["token"].as_str().unwrap();
    for name in ["Authorization", "Token", "Grpc-Metadata-Authorization", "Grpc-Metadata-Token"] {
        let (valid, forged) = (format!("{name}: {token}"), format!("{name}: forged.1"));
        assert_eq!(post_with(&cluster, "/v3/kv/put", &[&valid], PUT).await.0, 200, "{name}");
        let (head, _) = exchange(&cluster, "/v3/kv/put", &[&forged, &valid], PUT).await;
        assert!(head.starts_with("HTTP/1.0 401"), "{head}");
        assert!(head.contains("www-authenticate: etcdserver: invalid auth token"), "{head}");
    }
    // A proxy's own credentials do not hide the token.
    let both = ["Authorization: Basic YTpi", &format!("Grpc-Metadata-Token: {token}")];
    assert_eq!(post_with(&cluster, "/v3/kv/put", &both, PUT).await.0, 200);
}

/// Regression test: `Grpc-Timeout` was ignored, so these calls waited forever.
#[tokio::test]
async fn waiting_call_ends_at_its_timeout() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(1).await;
    for lease in [1, 2] {
        client.grant(lease, 600).await.unwrap();
    }
    assert_eq!(post(&cluster, "/v3/lock/lock", r#"{"name":"bA==","lease":1}"#).await.0, 200);
    let expired = json!({"code": 4, "message": "context deadline exceeded"});
    let timeout = ["Grpc-Timeout: 50m"];
    let lock = post_with(&cluster, "/v3/lock/lock", &timeout, r#"{"name":"bA==","lease":2}"#).await;
    assert_eq!(lock, (504, vec![expired.clone()]));
    let watch = r#"{"create_request":{"key":"aw=="}}"#;
    let (_, lines) = post_with(&cluster, "/v3/watch", &timeout, watch).await;
    assert_eq!(lines.last(), Some(&json!({"error": expired})));
}

/// Regression test: a write with an invalid or expired `Grpc-Timeout` was applied.
#[tokio::test]
async fn write_is_applied_only_with_a_valid_timeout() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(1).await;
    for (timeout, status) in [
        ("5", 400),
        ("5x", 400),
        ("1.5S", 400),
        ("-1S", 504),
        ("", 200),
        ("0S", 200),
        ("+600S", 200),
        ("9223372036854775807H", 200),
    ] {
        let header = format!("Grpc-Timeout: {timeout}");
        assert_eq!(post_with(&cluster, "/v3/kv/put", &[&header], PUT).await.0, status, "{timeout}");
        assert_eq!(client.get("k").await.unwrap().count, i64::from(status == 200), "{timeout}");
    }
}

/// Regression test: a request with large tracing headers, or with many, got the status 431.
#[tokio::test]
async fn request_may_have_large_or_many_headers() {
    let cluster = Cluster::start(1).await;
    let large = format!("Trace: {}", "x".repeat(60_000));
    for headers in [&[large.as_str()][..], &["Trace: x"; 1_000]] {
        assert_eq!(post_with(&cluster, "/v3/kv/put", headers, PUT).await.0, 200);
    }
}

/// Regression test: a request above gRPC's message limit had another error than in etcd.
#[tokio::test]
async fn large_request_gets_the_error_of_the_highest_limit_that_it_exceeds() {
    let options = Options { request_bytes_max: 1 << 10, ..Options::default() };
    let cluster = Cluster::with_options(1, options).await;
    for (base64_bytes, status, code) in [(4 << 10, 400, 3), (700 << 10, 429, 8)] {
        let put = format!(r#"{{"key":"aw==","value":"{}"}}"#, "A".repeat(base64_bytes));
        let (actual, lines) = post(&cluster, "/v3/kv/put", &put).await;
        assert_eq!((actual, &lines[0]["code"]), (status, &json!(code)));
    }
}

/// Regression test: an error ended an HTTP/2 upload early, so curl discarded the response.
#[tokio::test]
async fn error_follows_the_end_of_the_request() {
    let cluster = Cluster::start(1).await;
    let mut raw = RawClient::connect(cluster.address(1)).await;
    let json = [(":path", "/v3/kv/put"), ("content-type", "application/json")];
    let stream = raw.open("Put", &json);
    raw.send(stream, b"[", false);
    raw.call("Put", &json, b"[").await;
    assert!(raw.until(stream, |_| true).await.fields.is_empty());
    raw.send(stream, b"]", true);
    assert_eq!(raw.until(stream, |response| response.is_ended).await.fields[":status"], "400");
}
