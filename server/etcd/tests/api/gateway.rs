//! The JSON gateway.

use serde_json::{Value, json};

use crate::harness::Cluster;

/// Posts to the gateway, and returns the status and the JSON of each line of the response.
async fn post(cluster: &Cluster, path: &str, body: &str) -> (u16, Vec<Value>) {
    let (status, body) = cluster.http(1, "POST", path, body).await;
    (status, body.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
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
    let request = b"POST /v3/lease/leases HTTP/1.0\r\nOrigin: https://example.org\r\n\r\n";
    assert!(cluster.exchange(1, request).await.starts_with(b"HTTP/1.0 403"));
}
