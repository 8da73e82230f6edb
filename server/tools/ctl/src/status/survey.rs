//! Discovers the nodes of a cluster and collects their status.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error};
use protocol::{ErrorCode, NodeStatus, PeerState, PeerStatus, Role};
use support::cluster_report::ClusterReport;
use tokio::task::JoinSet;

/// The result of querying one node: its status, or the reason why it did not respond.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    /// The node id, if the node itself or a peer reported it.
    pub(crate) id: Option<u64>,
    /// The node's client address.
    pub(crate) address: String,
    /// The node's status, or the reason why the request failed.
    pub(crate) status: Result<NodeStatus, ProbeFailure>,
    /// The node's statistics by name. Empty if the node did not answer that request.
    pub(crate) figures: BTreeMap<String, u64>,
    /// The leader's replication status for this node, including its lag. `None` if this node is the
    /// leader, or if there is no leader.
    pub(crate) seen: Option<PeerStatus>,
}

/// The reason why a node did not report its status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProbeFailure {
    /// The error message.
    pub(crate) why: String,
    /// Whether the node is reachable but rejected this client's credentials or permissions.
    pub(crate) is_access_denied: bool,
}

impl ProbeFailure {
    /// Returns the text for the role column of a table: `no access` or `unreachable`.
    pub(crate) fn word(&self) -> &'static str {
        if self.is_access_denied { "no access" } else { "unreachable" }
    }
}

impl From<String> for ProbeFailure {
    fn from(why: String) -> ProbeFailure {
        ProbeFailure { why, is_access_denied: false }
    }
}

impl From<Error> for ProbeFailure {
    fn from(error: Error) -> ProbeFailure {
        let is_access_denied =
            matches!(error.code(), ErrorCode::Unauthenticated | ErrorCode::PermissionDenied);
        // For a broken connection, keep only the cause. The full error message also says whether
        // the request may have been applied, which is irrelevant for a status request.
        let why = if let Error::Disconnected { problem, .. } = error {
            problem
        } else {
            error.to_string()
        };
        ProbeFailure { why, is_access_denied }
    }
}

/// Discovers the cluster's nodes and fetches their status. Starts with `endpoints`, and follows the
/// peer addresses in the responses until no new address appears. The result is sorted by node id,
/// with unknown ids last.
pub(crate) async fn survey(client: &Client, endpoints: &[String]) -> Vec<Node> {
    let mut visited = BTreeSet::new();
    let mut probes: Vec<Probe> = Vec::new();
    let mut next: BTreeSet<String> = endpoints.iter().cloned().collect();
    while !next.is_empty() {
        probes.extend(probe_all(client, &next).await);
        visited.append(&mut next);
        next = known_addresses(&probes).filter(|address| !visited.contains(address)).collect();
    }
    // A node that hangs has delayed the survey, so the first responses may be seconds old.
    let (answers, mut probes): (Vec<_>, Vec<_>) = probes.into_iter().partition(|it| it.1.is_ok());
    if probes.is_empty() {
        probes = answers;
    } else {
        let addresses = answers.into_iter().map(|(address, _)| address).collect();
        probes.extend(probe_all(client, &addresses).await);
    }
    let mut nodes = assemble(probes);
    fetch_stats(client, &mut nodes).await;
    nodes
}

/// Combines the reports of the nodes. The members are those of the node with the newest state.
pub(super) fn cluster_report(nodes: &[Node]) -> ClusterReport {
    let mut answers: Vec<_> =
        nodes.iter().filter_map(|node| Some((node.status.as_ref().ok()?, &node.figures))).collect();
    answers.sort_by_key(|(status, _)| Reverse(status.applied_index));
    let reports = answers.into_iter().map(|(_, stats)| ClusterReport::from_stats(stats));
    let mut reports: Vec<_> = reports.collect();
    // A node whose statistics are missing must not hide the alarms that the others report.
    reports.sort_by_key(|report| report.members.is_empty());
    reports.into_iter().reduce(ClusterReport::merged).unwrap_or_default()
}

async fn fetch_stats(client: &Client, nodes: &mut [Node]) {
    let mut requests = JoinSet::new();
    for (index, node) in nodes.iter().enumerate().filter(|(_, node)| node.status.is_ok()) {
        let (client, address) = (client.clone(), node.address.clone());
        requests.spawn(async move { (index, client.figures(&address).await) });
    }
    for (index, figures) in requests.join_all().await {
        nodes[index].figures = figures.unwrap_or_default();
    }
}

type Probe = (String, Result<NodeStatus, ProbeFailure>);

async fn probe_all(client: &Client, addresses: &BTreeSet<String>) -> Vec<Probe> {
    let mut requests = JoinSet::new();
    for address in addresses.iter().cloned() {
        let client = client.clone();
        requests.spawn(async move {
            let status = client.status(&address).await;
            (address, status.map_err(ProbeFailure::from))
        });
    }
    requests.join_all().await
}

fn known_addresses(probes: &[Probe]) -> impl Iterator<Item = String> {
    statuses(probes).flat_map(|status| {
        let leader = status.leader.iter().map(|leader| &leader.addr);
        let peers = status.peers.iter().map(|peer| &peer.addr);
        // Skip empty addresses. A peer that has not connected since the reporting node started has
        // no known address yet.
        leader.chain(peers).filter(|address| !address.is_empty()).cloned()
    })
}

fn statuses(probes: &[Probe]) -> impl Iterator<Item = &NodeStatus> {
    probes.iter().filter_map(|(_, status)| status.as_ref().ok())
}

fn assemble(mut probes: Vec<Probe>) -> Vec<Node> {
    probes.sort_by(|one, other| one.0.cmp(&other.0));
    let leader = statuses(&probes)
        .filter(|status| status.role == Role::Leader)
        .max_by_key(|status| status.term)
        .cloned();
    let ids: Vec<(String, u64)> = addresses_of(&probes);
    let mut seen = BTreeSet::new();
    let mut nodes: Vec<Node> = probes
        .into_iter()
        .map(|(address, status)| {
            let reported_id = ids.iter().find(|(known, _)| *known == address).map(|(_, id)| *id);
            let id = status.as_ref().map_or(reported_id, |status| Some(status.node));
            let (figures, seen) = (BTreeMap::new(), leader_view_of(id, leader.as_ref()));
            Node { id, address, status, figures, seen }
        })
        // Keep one entry for a node that is reachable at several addresses.
        .filter(|node| node.status.is_err() || seen.insert(node.id))
        .collect();
    nodes.extend(members_without_address(leader.as_ref(), &nodes));
    nodes.sort_by_key(|node| (node.id.is_none(), node.id));
    nodes
}

/// Maps client addresses to node ids, as reported by the nodes' peers.
fn addresses_of(probes: &[Probe]) -> Vec<(String, u64)> {
    let peers = statuses(probes).flat_map(|status| &status.peers);
    peers.map(|peer| (peer.addr.clone(), peer.node)).collect()
}

fn leader_view_of(id: Option<u64>, leader: Option<&NodeStatus>) -> Option<PeerStatus> {
    leader?.peers.iter().find(|peer| Some(peer.node) == id).cloned()
}

/// Creates placeholder entries for the members that are missing from `nodes`. They could not be
/// queried, because their client address is unknown. Without a leader, any node names the members.
fn members_without_address(leader: Option<&NodeStatus>, nodes: &[Node]) -> Vec<Node> {
    let mut known: BTreeSet<u64> = nodes.iter().filter_map(|node| node.id).collect();
    let others = nodes.iter().filter_map(|node| node.status.as_ref().ok());
    let reporters = leader.into_iter().chain(others.filter(|_| leader.is_none()));
    reporters
        .flat_map(|status| &status.peers)
        .filter(|peer| known.insert(peer.node))
        .map(|peer| Node {
            id: Some(peer.node),
            address: String::new(),
            status: Err("no node that has answered has had contact with it since starting"
                .to_owned()
                .into()),
            figures: BTreeMap::new(),
            seen: leader.map(|_| peer.clone()),
        })
        .collect()
}

impl Node {
    /// Returns this node's replication lag in entries, as reported by the leader. The second value
    /// is a remark such as `disconnected`, present if replication is not running normally.
    pub(crate) fn lag(&self) -> Option<(u64, Option<&'static str>)> {
        let seen = self.seen.as_ref()?;
        let remark = match seen.state {
            _ if !seen.connected => Some("disconnected"),
            PeerState::Probe => Some("probing"),
            PeerState::Snapshot => Some("snapshot"),
            PeerState::Unknown | PeerState::Replicate => None,
        };
        Some((seen.lag_entries, remark))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use protocol::{DiskStatus, LeaderHint};

    use super::*;

    pub(in super::super) fn peer(node: u64, addr: &str, lag_entries: u64) -> PeerStatus {
        PeerStatus {
            node,
            addr: addr.to_owned(),
            match_index: 90 - lag_entries,
            lag_entries,
            state: PeerState::Replicate,
            connected: true,
        }
    }

    pub(in super::super) fn status(node: u64, role: Role, peers: Vec<PeerStatus>) -> NodeStatus {
        NodeStatus {
            node,
            cluster_id: 0xabc,
            version: "0.1.0".to_owned(),
            role,
            term: 3,
            leader: Some(LeaderHint { node: 1, addr: "a:1".to_owned() }),
            commit_index: 90,
            applied_index: 89,
            last_index: 91,
            durable_index: 88,
            revision: 70,
            keys: 5,
            sessions: 1,
            locks: 0,
            connections: 2,
            disk: DiskStatus { backend: "uring".to_owned(), direct: true, damaged: node - 1 },
            peers,
        }
    }

    /// Sample status responses from a three-node cluster. Node 1 is the leader, node 2 lags by
    /// three entries and has two addresses, and node 3 is down.
    pub(in super::super) fn probes() -> Vec<Probe> {
        let down = PeerStatus { connected: false, ..peer(3, "c:1", 9) };
        let leader = status(1, Role::Leader, vec![peer(2, "b:1", 3), down.clone()]);
        let follower = status(2, Role::Follower, vec![peer(1, "a:1", 0), down]);
        vec![
            ("c:1".to_owned(), Err("c:1 refused".to_owned().into())),
            ("a:1".to_owned(), Ok(leader)),
            ("b:1".to_owned(), Ok(follower.clone())),
            ("b-too:1".to_owned(), Ok(follower)),
        ]
    }

    /// Sample status results for three nodes. Node 1 is the leader, node 2 has sent no
    /// statistics, and node 3 is down.
    pub(crate) fn nodes() -> Vec<Node> {
        let mut nodes = assemble(probes());
        let figures = [("history_revision", 12), ("history_ms", 150_000), ("history_changes", 60)];
        nodes[0].figures = figures.map(|(name, value)| (name.to_owned(), value)).into();
        nodes
    }

    #[test]
    fn every_node_is_listed_once_even_if_unreachable() {
        let ids: Vec<Option<u64>> = nodes().iter().map(|node| node.id).collect();
        assert_eq!(ids, [Some(1), Some(2), Some(3)]);
        assert_eq!(nodes()[2].status, Err("c:1 refused".to_owned().into()));
    }

    #[test]
    fn lag_comes_from_the_leader() {
        let lags: Vec<_> = nodes().iter().map(Node::lag).collect();
        assert_eq!(lags, [None, Some((3, None)), Some((9, Some("disconnected")))]);
    }

    #[test]
    fn addresses_of_peers_and_leaders_are_followed() {
        let all: BTreeSet<String> = known_addresses(&probes()).collect();
        assert_eq!(all, ["a:1", "b:1", "c:1"].map(str::to_owned).into());
    }

    #[test]
    fn member_without_an_address_is_still_shown() {
        let silent = PeerStatus { connected: false, ..peer(3, "", 90) };
        let leader = status(1, Role::Leader, vec![silent]);
        let nodes = assemble(vec![("a:1".to_owned(), Ok(leader))]);
        assert_eq!(nodes[1].id, Some(3));
        assert!(nodes[1].status.is_err());
    }

    /// Regression: after a restart without a quorum, the only running node was listed alone.
    #[test]
    fn members_are_shown_without_a_leader() {
        let silent = |node| PeerStatus { connected: false, ..peer(node, "", 0) };
        let alone = status(2, Role::Candidate, vec![silent(1), silent(3)]);
        let nodes = assemble(vec![("b:1".to_owned(), Ok(alone))]);
        assert!(nodes.iter().map(|node| node.id).eq([1, 2, 3].map(Some)));
    }

    /// Regression: a node without statistics came first, and hid the alarm that another reported.
    #[test]
    fn alarm_is_reported_beside_a_node_without_statistics() {
        let mut nodes = nodes();
        let stats = [("member_2", 0), ("conditions_2", 1 << 7)];
        nodes[1].figures = stats.map(|(name, value)| (name.to_owned(), value)).into();
        assert!(cluster_report(&nodes).warnings().iter().any(|it| it.name == "nospace_alarm"));
    }

    #[test]
    fn wrong_endpoint_is_shown_last() {
        let leader = status(1, Role::Leader, Vec::new());
        let wrong = ("0:9".to_owned(), Err("refused".to_owned().into()));
        let nodes = assemble(vec![wrong, ("a:1".to_owned(), Ok(leader))]);
        assert_eq!((nodes[0].id, nodes[1].id), (Some(1), None));
    }
}
