//! Automatic replacement and growth with real processes that all get the same settings, like the
//! pods of a `StatefulSet`.

use kit::cluster::Port;
use kit::wait;

use crate::support::{Certificates, Cluster, Run, layout, run};

/// Nodes that replace and add members automatically.
struct Pods {
    cluster: Cluster,
    /// With TLS, each node has its own certificate.
    certificates: Option<Certificates>,
}

impl Pods {
    /// Bootstraps three nodes, and writes one key.
    fn three(certificates: Option<Certificates>) -> Pods {
        let layout = layout(3);
        let template = format!("127.0.0.{{id}}:{}", layout.address(1, Port::Peer).port());
        let layout = layout.flags(["--replace-wiped-after", "1s", "--auto-add-address", &template]);
        let mut pods = Pods { cluster: Cluster::new(layout), certificates };
        if let Some(certificates) = &pods.certificates {
            certificates.issue("user admin");
            (1..=3).for_each(|id| certificates.issue(&format!("node 127.0.0.{id}")));
        }
        (1..=3).for_each(|id| pods.start(id));
        (1..=3).for_each(|id| pods.cluster.wait_until_serving(id));
        pods.run(1, &["put", "key", "value"]).expect(0, &[]);
        pods
    }

    fn start(&mut self, id: u64) {
        let mut serve = self.cluster.serve(id, &[]);
        // The manifests set the variable even if the operator has given no ID.
        serve.env("HOLDFAST_CLUSTER_ID", "");
        if let Some(certificates) = &self.certificates {
            serve.args(certificates.of_host(&format!("127.0.0.{id}")));
        }
        self.cluster.spawn(id, &mut serve);
    }

    /// Kills a node, and starts it again without its data.
    fn lose_volume(&mut self, id: u64) {
        if self.cluster.is_running(id) {
            self.cluster.kill(id);
        }
        self.cluster.wipe(id);
        self.start(id);
    }

    fn run(&self, id: u64, arguments: &[&str]) -> Run {
        let tls = self.certificates.iter().flat_map(|it| it.of_client("admin"));
        run(self.cluster.client(id, arguments).args(["--timeout", "60s"]).args(tls))
    }

    /// Waits until any node exports `line`, and returns that node.
    fn wait_for_metric(&self, line: &str) -> u64 {
        let has_line = |id: &u64| self.cluster.has_metric(*id, line);
        wait::until_some(line, || self.cluster.ids().into_iter().find(has_line))
    }

    fn voters(&self) -> usize {
        let list = self.run(1, &["member", "list", "-o", "json"]).expect(0, &[]).json();
        let members = list["members"].as_array().unwrap();
        members.iter().filter(|member| member["role"] == "voter").count()
    }
}

/// Waits until node 1 gives `reason` for not being ready.
fn wait_for_reason(cluster: &Cluster, reason: &str) {
    wait::until(reason, || cluster.page(1, "/readyz").is_some_and(|page| page.contains(reason)));
}

/// Loses the volume of node 1, the only node that may bootstrap a cluster.
fn replace_first_node(certificates: Option<Certificates>) -> Pods {
    let mut pods = Pods::three(certificates);
    pods.lose_volume(1);
    pods.cluster.wait_until_ready(1);
    assert_eq!(pods.voters(), 3, "a node is ready only once it is a voter");
    assert_eq!(pods.run(1, &["get", "key"]).expect(0, &[]).text(), "value\n");
    pods.wait_for_metric("holdfast_member_replacements_total 1");
    pods
}

#[test]
fn lost_volume_is_replaced_with_tls() {
    replace_first_node(Some(Certificates::new()));
}

#[test]
fn second_lost_volume_within_an_hour_waits_for_the_operator() {
    let mut pods = replace_first_node(None);
    pods.lose_volume(1);
    let leader = pods.wait_for_metric(r#"holdfast_member_waiting{peer="1",reason="rate_limit"} 1"#);
    pods.cluster.wait_for_log(leader, "was replaced less than an hour ago");
    wait_for_reason(&pods.cluster, "waiting for the leader to replace member 1");
    pods.run(2, &["member", "replace", "1"]).expect(0, &[]);
    pods.cluster.wait_until_ready(1);
}

#[test]
fn cluster_grows_from_three_to_five_and_a_removed_member_stays_out() {
    let mut pods = Pods::three(None);
    // Node 3 restarts with the longer peer list before the new nodes start. Nodes 1 and 2 never
    // get that list.
    (4..=5).for_each(|id| pods.cluster.layout_mut().add_member(id));
    assert!(pods.cluster.stop(3).success());
    pods.start(3);
    pods.cluster.wait_until_ready(3);
    (4..=5).for_each(|id| pods.start(id));
    (4..=5).for_each(|id| pods.cluster.wait_until_ready(id));
    assert_eq!(pods.voters(), 5);

    pods.run(1, &["member", "remove", "5"]).expect(0, &[]);
    pods.lose_volume(5);
    pods.wait_for_metric(r#"holdfast_member_waiting{peer="5",reason="removed"} 1"#);
    pods.run(1, &["member", "add", "5"]).expect(0, &[]);
    pods.cluster.wait_until_ready(5);
}

#[test]
fn cluster_that_lost_all_volumes_does_not_come_back_empty_under_its_id() {
    let mut pods = Pods::three(None);
    let status = pods.run(1, &["status", "-o", "json"]).expect(0, &[]).json();
    let cluster_id = status[0]["cluster_id"].as_str().unwrap().to_owned();
    let cluster = &mut pods.cluster;
    cluster.kill_all();
    let mut serve = cluster.serve(1, &[]);
    serve.env("HOLDFAST_CLUSTER_ID", "a".repeat(32));
    run(&mut serve).expect(2, &[&format!("belongs to cluster {cluster_id}")]);

    for id in 1..=3 {
        cluster.wipe(id);
        cluster.start_with(id, &["--cluster-id", &cluster_id]);
    }
    let refusal = format!("member of cluster {cluster_id}; nodes 2, 3 have no data either");
    cluster.wait_for_log(1, &refusal);
    wait_for_reason(cluster, &refusal);

    cluster.kill_all();
    let alone = format!("1={}", cluster.peer_endpoint(1));
    let mut serve = cluster.serve(1, &["--cluster-id", &cluster_id, "--peers", &alone]);
    run(&mut serve).expect(1, &["lists no other node", "restore a backup"]);
}
