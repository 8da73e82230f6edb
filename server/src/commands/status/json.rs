//! Renders node status as JSON.

use protocol::{NodeStatus, PeerState, PeerStatus};
use serde_json::{Value, json};

use super::survey::Node;
use super::table::role_name;

/// The node statistics that are copied into the JSON object under their own names.
const FIGURES: [&str; 5] =
    ["history_revision", "history_ms", "history_changes", "state_passes", "state_renewals"];

/// Converts one node to a JSON object. The `reachable` field determines which other fields are
/// present.
pub(super) fn node(node: &Node) -> Value {
    let mut object = match &node.status {
        Ok(status) => answered(status),
        Err(silence) => json!({ "reachable": false, "node": node.id, "error": silence.why }),
    };
    for name in FIGURES {
        if let Some(value) = node.figures.get(name) {
            object[name] = Value::from(*value);
        }
    }
    object["address"] = Value::from(node.address.as_str());
    object["lag"] = Value::from(node.lag().map(|(entries, _)| entries));
    object
}

fn answered(status: &NodeStatus) -> Value {
    json!({
        "reachable": true,
        "node": status.node,
        "cluster_id": format!("{:032x}", status.cluster_id),
        "version": status.version,
        "role": role_name(status.role),
        "term": status.term,
        "leader": status.leader.as_ref().map(|leader| leader.node),
        "leader_address": status.leader.as_ref().map(|leader| leader.addr.as_str()),
        "commit": status.commit_index,
        "applied": status.applied_index,
        "last": status.last_index,
        "durable": status.durable_index,
        "revision": status.revision,
        "keys": status.keys,
        "sessions": status.sessions,
        "locks": status.locks,
        "connections": status.connections,
        "disk": {
            "backend": status.disk.backend,
            "direct": status.disk.direct,
            "damaged": status.disk.damaged,
        },
        "peers": status.peers.iter().map(peer).collect::<Vec<Value>>(),
    })
}

fn peer(peer: &PeerStatus) -> Value {
    let state = match peer.state {
        PeerState::Unknown => "unknown",
        PeerState::Probe => "probe",
        PeerState::Replicate => "replicate",
        PeerState::Snapshot => "snapshot",
    };
    json!({
        "node": peer.node,
        "address": peer.addr,
        "match": peer.match_index,
        "lag": peer.lag_entries,
        "state": state,
        "connected": peer.connected,
    })
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::nodes;

    #[test]
    fn objects_say_what_the_table_says() {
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
