//! Tests of the data behind the console's overview page: the plots of recent requests, and the
//! member list.

use kit::cluster::Port;
use kit::wait;
use serde_json::{Value, json};

use super::start_with_http;
use crate::support::http::{get, get_console};
use crate::support::{Cluster, layout};

/// The node whose console is opened: a follower.
const VIEWER: u64 = 2;

/// Starts three nodes, of which node 1 is the leader. Returns them with the viewer's admin address.
fn start() -> (Cluster, String) {
    let cluster = Cluster::start(layout(3).listen(Port::Admin));
    wait::until("node 1 is the leader", || cluster.elect_first());
    let admin = cluster.address(VIEWER, Port::Admin).to_string();
    (cluster, admin)
}

/// Fetches the console's member list. Returns where the list came from (`leader` or `local`), and
/// `field` of every member.
fn members(admin: &str, field: &str) -> (Value, Value) {
    let (_, page) = get_console(admin, "members", "");
    let members = page["members"].as_array().into_iter().flatten();
    (page["source"].clone(), members.map(|member| member[field].clone()).collect())
}

/// Regression test: the console's plots started empty, because only the browser kept samples.
#[test]
fn history_has_requests_from_before_the_console_was_opened() {
    let (node, admin, metrics) = start_with_http();
    node.put("a", "1");
    wait::until("a sample has the write", || {
        let (_, history) = get_console(&admin, "history", "");
        history["samples"].as_array().unwrap().iter().any(|sample| {
            let is_timed = sample["duration_ms"].as_u64() > Some(0) && sample["age_ms"].is_u64();
            is_timed && sample["write"]["count"] == 1 && sample["write"]["p99_us"].is_u64()
        })
    });
    assert_eq!(get(&metrics, "/console/history").0, 404);
    assert_eq!(get(&metrics, "/console/members").0, 404);
}

/// Regression test: no page or command showed the versions of a cluster or its feature level, and
/// a follower's plots hid the writes that other nodes served.
#[test]
fn follower_shows_all_versions_the_feature_level_and_the_writes_of_the_cluster() {
    let (cluster, admin) = start();
    let (version, level) = (env!("CARGO_PKG_VERSION"), state::SUPPORTED_LEVEL);
    let line = format!("\nversions: {version} (nodes 1, 2, 3); feature level {level}\n");
    wait::until("the versions and the level are shown", || {
        members(&admin, "version").1 == json!([version, version, version])
            && members(&admin, "feature_level_max").1 == json!([level, level, level])
            && cluster.run(VIEWER, &["status"]).text().contains(&line)
    });
    wait::until("a sample has a write of another node", || {
        cluster.run(1, &["put", "a", "1"]);
        let (_, history) = get_console(&admin, "history", "");
        let last = history["samples"].as_array().unwrap().last().cloned().unwrap_or_default();
        last["cluster"]["count"].as_u64() > Some(0) && last["write"]["count"] == 0
    });
}

/// Regression test: the console showed no role for followers, and showed lag only on the leader.
#[test]
fn members_have_a_role_and_a_lag_while_there_is_a_leader() {
    let (mut cluster, admin) = start();
    let roles = (json!("leader"), json!(["leader", "follower", "follower"]));
    wait::until("all roles are listed", || {
        cluster.elect_first() && members(&admin, "role") == roles
    });

    cluster.kill(3);
    cluster.run(1, &["put", "a", "1", "--timeout", "60s"]).expect(0, &[]);
    wait::until("only the stopped node lags", || {
        cluster.elect_first() && {
            let (_, lags) = members(&admin, "lag");
            let (_, connected) = members(&admin, "connected");
            lags[1] == 0 && lags[2].as_u64() > Some(0) && connected == json!([true, true, false])
        }
    });

    cluster.kill(1);
    wait::until("the isolated node lists the members without lag", || {
        members(&admin, "lag") == (json!("local"), json!([null, null, null]))
            && members(&admin, "connected").1 == json!([false, true, false])
    });
}
