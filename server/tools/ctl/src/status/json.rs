//! Renders node status as JSON, for `holdfast status -o json`.

use serde_json::Value;
use support::json::node_json;

use super::survey::{Node, cluster_report};

/// Converts each node's status to a JSON object. All objects get the warnings of the whole cluster,
/// because one node may see only its side of a partition.
pub(super) fn nodes(nodes: &[Node]) -> Vec<Value> {
    let warnings = cluster_report(nodes).warnings_json();
    let object = |it| {
        let mut object = node(it);
        object["warnings"] = warnings.clone();
        object
    };
    nodes.iter().map(object).collect()
}

/// Converts one node's status to a JSON object, and adds the node's replication lag.
fn node(node: &Node) -> Value {
    let status = node.status.as_ref().map_err(|failure| failure.why.as_str());
    let mut object = node_json(node.id, &node.address, status, &node.figures);
    object["lag"] = Value::from(node.lag().map(|(entries, _)| entries));
    object
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::nodes;

    #[test]
    fn json_describes_leader_follower_and_unreachable_node() {
        let [leader, follower, down] =
            nodes().iter().map(super::node).collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(leader["role"], "leader");
        assert_eq!(leader["cluster_id"], "00000000000000000000000000000abc");
        assert!(leader["lag"].is_null());
        assert_eq!(leader["peers"][1]["connected"], false);
        assert_eq!(
            (&leader["history_revision"], &leader["history_ms"]),
            (&12.into(), &150_000.into())
        );
        assert!(follower["history_revision"].is_null());
        assert_eq!(follower["lag"], 3);
        assert_eq!(follower["durable"], 88);
        assert_eq!(down["reachable"], false);
        assert_eq!(down["node"], 3);
        assert_eq!(down["error"], "c:1 refused");
    }
}
