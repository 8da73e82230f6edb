//! Tests of the data behind the console's overview page: the plots of recent requests, and the
//! member list.

use serde_json::{Value, json};

use super::readiness::wait_until;
use super::{get, get_console, start_with_http};
use crate::machines::Machines;
use crate::support::{Process, free_port};

/// The index of the node whose console is opened: a follower.
const VIEWER: usize = 1;

/// Three ready nodes with admin ports. Node 1 is the leader.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Process>,
    pub(super) machines: Machines,
    pub(super) admins: [String; 3],
}

impl Cluster {
    pub(super) fn start() -> Cluster {
        let machines = Machines::three();
        let admins = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let start = |index: usize| machines.start(index, &["--admin-listen", &admins[index]]);
        let nodes = (0..3).map(start).collect();
        for admin in &admins {
            wait_until("the node is ready", || {
                std::net::TcpStream::connect(admin).is_ok() && get(admin, "/readyz").0 == 200
            });
        }
        let cluster = Cluster { nodes, machines, admins };
        wait_until("node 1 is the leader", || cluster.elect_first());
        cluster
    }

    /// Transfers leadership to node 1, and returns whether that succeeded. On a busy host, node 1
    /// can lose the leadership again at any time.
    pub(super) fn elect_first(&self) -> bool {
        self.machines.run(0, &["member", "transfer", "1"]).code == Some(0)
    }

    /// Fetches the console's member list from the node at `index`. Returns where the list came from
    /// (`leader` or `local`), and `field` of every member.
    fn members(&self, index: usize, field: &str) -> (Value, Value) {
        let (_, page) = get_console(&self.admins[index], "members", "");
        let members = page["members"].as_array().into_iter().flatten();
        (page["source"].clone(), members.map(|member| member[field].clone()).collect())
    }
}

/// Regression test: the console's plots started empty, because only the browser kept samples.
#[test]
fn history_has_requests_from_before_the_console_was_opened() {
    let (node, admin, metrics) = start_with_http();
    node.run(&["put", "a", "1"]).expect(0, &[]);
    wait_until("a sample has the write", || {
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
    let (cluster, version) = (Cluster::start(), env!("CARGO_PKG_VERSION"));
    let (admin, level) = (&cluster.admins[VIEWER], state::SUPPORTED_LEVEL);
    let line = format!("\nversions: {version} (nodes 1, 2, 3); feature level {level}\n");
    wait_until("the versions and the level are shown", || {
        cluster.members(VIEWER, "version").1 == json!([version, version, version])
            && cluster.members(VIEWER, "feature_level_max").1 == json!([level, level, level])
            && cluster.machines.run(VIEWER, &["status"]).text().contains(&line)
            && get(admin, "/metrics").1.contains(&format!("\nholdfast_feature_level {level}\n"))
    });
    wait_until("a sample has a write of another node", || {
        cluster.machines.run(0, &["put", "a", "1"]);
        let (_, history) = get_console(admin, "history", "");
        let last = history["samples"].as_array().unwrap().last().cloned().unwrap_or_default();
        last["cluster"]["count"].as_u64() > Some(0) && last["write"]["count"] == 0
    });
}

/// Regression test: the console showed no role for followers, and showed lag only on the leader.
#[test]
fn members_have_a_role_and_a_lag_while_there_is_a_leader() {
    let mut cluster = Cluster::start();
    let roles = (json!("leader"), json!(["leader", "follower", "follower"]));
    wait_until("all roles are listed", || {
        cluster.elect_first() && cluster.members(VIEWER, "role") == roles
    });

    cluster.nodes.truncate(2);
    cluster.machines.run(0, &["put", "a", "1", "--timeout", "60s"]).expect(0, &[]);
    wait_until("only the stopped node lags", || {
        cluster.elect_first() && {
            let (_, lags) = cluster.members(VIEWER, "lag");
            let (_, connected) = cluster.members(VIEWER, "connected");
            lags[1] == 0 && lags[2].as_u64() > Some(0) && connected == json!([true, true, false])
        }
    });

    cluster.nodes.remove(0);
    wait_until("the isolated node lists the members without lag", || {
        cluster.members(1, "lag") == (json!("local"), json!([null, null, null]))
            && cluster.members(1, "connected").1 == json!([false, true, false])
    });
}
