//! `grpc.health.v1`, `/version`, `/health`, `/livez` and `/readyz`.

use std::time::Duration;

use etcd::Code;
use etcd_api::alarm_request::AlarmAction;
use etcd_api::health_check_response::ServingStatus;
use etcd_api::{
    AlarmType, HealthCheckRequest, HealthCheckResponse, HealthListEntry, HealthListResponse,
};

use crate::harness::Cluster;

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

async fn assert_page(cluster: &Cluster, node: u64, path: &str, (status, body): (u16, &str)) {
    assert_eq!(cluster.http(node, "GET", path, "").await, (status, body.to_owned()), "{path}");
}

#[tokio::test]
async fn healthy_node_passes_every_check() {
    let cluster = Cluster::start(1).await;
    let version = r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    for (path, expected) in [
        ("/version", (200, version)),
        ("/health", (200, HEALTHY)),
        ("/readyz", (200, "ok\n")),
        ("/livez?verbose", (200, "[+]serializable_read ok\nok\n")),
        ("/readyz/non_learner?verbose=1", (200, "[+]non_learner ok\nok\n")),
        ("/livez/non_learner", (404, "404 page not found\n")),
    ] {
        assert_page(&cluster, 1, path, expected).await;
    }
    assert_eq!(cluster.http(1, "POST", "/health", "").await.0, 405);

    let client = cluster.client(1).await;
    let check = |service: &str| {
        let request = HealthCheckRequest { service: service.to_owned() };
        client.call::<HealthCheckResponse>("/grpc.health.v1.Health/Check", request)
    };
    assert_eq!(check("").await.unwrap().status(), ServingStatus::Serving);
    assert_eq!(check("other").await.unwrap_err().code(), Code::NotFound);
    let list: HealthListResponse = client.call("/grpc.health.v1.Health/List", ()).await.unwrap();
    let entry = HealthListEntry { key: String::new(), value: check("").await.ok() };
    assert_eq!(list.statuses, [entry]);
}

#[tokio::test]
async fn isolated_node_is_live_but_not_ready() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    cluster.simulated().isolate(node);
    cluster.advance(Duration::from_secs(10)).await;
    let no_leader = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
    let no_read = "[-]linearizable_read failed: etcdserver: no leader\n\n";
    for (path, expected) in [
        ("/health", (503, no_leader)),
        ("/health?serializable=true", (200, HEALTHY)),
        ("/livez", (200, "ok\n")),
        ("/readyz/linearizable_read", (503, no_read)),
        ("/readyz?exclude=linearizable_read", (200, "ok\n")),
    ] {
        assert_page(&cluster, node, path, expected).await;
    }
}

#[tokio::test]
async fn alarm_fails_the_checks_that_do_not_exclude_it() {
    let cluster = Cluster::start(1).await;
    cluster.client(1).await.alarm(AlarmAction::Activate, AlarmType::Corrupt).await;
    let corrupt = "[-]data_corruption failed: alarm activated: CORRUPT\n\n";
    for (path, expected) in [
        ("/health", (503, "{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n")),
        ("/health?exclude=NOSPACE&exclude=CORRUPT", (200, HEALTHY)),
        ("/readyz/data_corruption", (503, corrupt)),
    ] {
        assert_page(&cluster, 1, path, expected).await;
    }
}

/// Regression test: percent-encoded paths were not found, and such parameters were ignored.
#[tokio::test]
async fn path_and_query_are_percent_decoded() {
    let cluster = Cluster::start(1).await;
    for (path, expected) in [
        ("/%68ealth", (200, HEALTHY)),
        ("/readyz/non%5Flearner?%76erbose", (200, "[+]non_learner ok\nok\n")),
        ("/livez?verbose&exclude=serializable%5Fread", (200, "ok\n")),
        ("/readyz%2Fnon_learner", (404, "404 page not found\n")),
    ] {
        assert_page(&cluster, 1, path, expected).await;
    }
}

/// Regression test: a load balancer that checks with `OPTIONS` or `HEAD` marked every node down.
#[tokio::test]
async fn options_and_head_are_answered_without_a_body() {
    let cluster = Cluster::start(1).await;
    for (method, path, status) in [
        ("OPTIONS", "/health", 200),
        ("OPTIONS", "/", 200),
        ("OPTIONS", "/v3/kv/put", 200),
        ("HEAD", "/health", 200),
        ("HEAD", "/", 404),
    ] {
        let response = cluster.http(1, method, path, "").await;
        assert_eq!(response, (status, String::new()), "{method} {path}");
    }
    cluster.client(1).await.alarm(AlarmAction::Activate, AlarmType::Corrupt).await;
    assert_eq!(cluster.http(1, "HEAD", "/health", "").await.0, 503);
}
