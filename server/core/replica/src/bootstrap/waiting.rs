//! Explains to an operator what a node that is not a member yet is waiting for.

use raft::NodeId;

use super::MembershipGate;

impl MembershipGate {
    /// Describes what this node is waiting for, or returns `None` if it is a member. The text
    /// appears in the log, in the readiness check and in errors for clients.
    pub fn waiting_for(&self) -> Option<String> {
        if self.view.is_some() {
            return None;
        }
        Some(if self.is_joining() { self.waiting_to_join() } else { self.waiting_to_bootstrap() })
    }

    fn waiting_to_bootstrap(&self) -> String {
        let missing = self.missing_peers();
        match self.bootstrapping_node().filter(|id| *id != self.local.me.id) {
            Some(first) => format!(
                "the cluster is bootstrapping: waiting for node {first}, which needs an answer \
                 from every node in its --peers"
            ),
            None if missing.is_empty() => "the cluster is bootstrapping".to_owned(),
            None => format!("the cluster is bootstrapping: waiting for nodes {}", list(&missing)),
        }
    }

    fn waiting_to_join(&self) -> String {
        let id = self.local.me.id;
        let empty: Vec<NodeId> = self.empty.iter().copied().collect();
        let also_empty = match empty[..] {
            [] => String::new(),
            [only] => format!("; node {only} has no data either"),
            _ => format!("; nodes {} have no data either", list(&empty)),
        };
        match self.policy.cluster_id {
            Some(cluster) if !self.has_seen_cluster() => format!(
                "this node has no data, and --cluster-id forbids bootstrapping: waiting for a \
                 member of cluster {cluster}{also_empty}; check that the members are reachable; \
                 only if all data is lost, restart all nodes without --cluster-id and restore a \
                 backup"
            ),
            None if !self.has_seen_cluster() && !empty.is_empty() => format!(
                "this node is waiting to join the cluster: no member has answered{also_empty}; \
                 check that the members are reachable; only if all data is lost, restart all \
                 nodes without --join and restore a backup"
            ),
            _ if !self.policy.is_automatic || !self.has_seen_cluster() => format!(
                "this node is waiting to join the cluster: run `holdfast member add {id}`, or \
                 `member replace {id}` if it replaces a member with that ID"
            ),
            _ if self.latest.get(id).is_some() => format!(
                "this node has lost its data: waiting for the leader to replace member {id}, \
                 which takes --replace-wiped-after and a quorum of the other voters{also_empty}; \
                 the leader logs the reason for any delay; if a majority has lost its data, run \
                 `holdfast member force-new-cluster` on a survivor or, without one, restart all \
                 nodes without --cluster-id and restore a backup"
            ),
            _ => format!(
                "this node is new: waiting for the leader to add it, which takes \
                 --auto-add-address or `holdfast member add {id}`; the leader logs the reason for \
                 any delay"
            ),
        }
    }
}

fn list(ids: &[NodeId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
