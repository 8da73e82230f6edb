//! Checks that another node has a complete copy of the data, before `member rebuild` discards a
//! stopped node's data.
//!
//! The leader has every committed entry, but its copy may be corrupt. The stopped node may then
//! hold the only intact copy. At least one peer should therefore be up to date and report no
//! corruption. This is evidence, not proof: a node reports only the corruption that it has found
//! since it started.

use std::collections::BTreeSet;

use ctl::connect::Cluster;
use ctl::timing::POLL_INTERVAL;
use protocol::{NodeStatus, Role};
use tokio::time::{Instant, sleep};

use super::survey;

/// Whether another node is known to have a complete, intact copy of the data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The node with this id has all committed data and reports no corruption.
    Safe(u64),
    /// No other node of the cluster responded.
    NoResponse,
    /// There is no leader, so no node is known to have all committed data.
    NoLeader,
    /// Every up-to-date node reports corruption, including the leader. Holds the ids of all
    /// responding nodes that report corruption.
    Corrupt(Vec<u64>),
}

/// Polls the endpoints and their peers until one has a complete, intact copy or the deadline
/// passes.
pub(super) async fn check(
    cluster: &Cluster,
    own: u64,
    cluster_id: u128,
    until: Instant,
) -> Verdict {
    loop {
        let statuses = statuses(cluster).await;
        let mut verdict = evaluate(&statuses, own, cluster_id);
        if matches!(verdict, Verdict::Safe(_)) && !has_quorum(cluster).await {
            verdict = Verdict::NoLeader;
        }
        if matches!(verdict, Verdict::Safe(_)) || Instant::now() >= until {
            return verdict;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a quorum answers the leader now. A leader keeps its role for a while after it has lost
/// its quorum, and the rebuilt node could then not help to elect another.
async fn has_quorum(cluster: &Cluster) -> bool {
    survey(&cluster.client).await.is_ok_and(|report| report.is_none_or(|it| it.has_leader))
}

/// Fetches the status of every reachable node, starting with the leader. The order matters: a
/// caught-up follower that is queried later has already applied the commit index that the leader
/// reported.
async fn statuses(cluster: &Cluster) -> Vec<NodeStatus> {
    let mut nodes = find(cluster).await;
    nodes.sort_by_key(|(_, role)| *role != Role::Leader);
    let mut statuses = Vec::new();
    for (address, _) in nodes {
        statuses.extend(cluster.client.status(&address).await);
    }
    statuses
}

/// Discovers the reachable nodes by following the leader and peer addresses from the configured
/// endpoints.
async fn find(cluster: &Cluster) -> Vec<(String, Role)> {
    let mut next: BTreeSet<String> = cluster.endpoints.iter().cloned().collect();
    let (mut visited, mut found) = (BTreeSet::new(), Vec::new());
    while let Some(address) = next.pop_first() {
        if !visited.insert(address.clone()) {
            continue;
        }
        let Ok(status) = cluster.client.status(&address).await else { continue };
        let leader = status.leader.iter().map(|leader| leader.addr.clone());
        let peers = status.peers.iter().map(|peer| peer.addr.clone());
        next.extend(leader.chain(peers).filter(|address| !address.is_empty()));
        found.push((address, status.role));
    }
    found
}

fn evaluate(statuses: &[NodeStatus], own: u64, cluster_id: u128) -> Verdict {
    let is_other = |status: &&NodeStatus| status.node != own && status.cluster_id == cluster_id;
    let others: Vec<&NodeStatus> = statuses.iter().filter(is_other).collect();
    if others.is_empty() {
        return Verdict::NoResponse;
    }
    let leaders = others.iter().filter(|status| status.role == Role::Leader);
    let Some(leader) = leaders.max_by_key(|status| status.term) else { return Verdict::NoLeader };
    // A node has all committed data if it has applied up to the leader's commit index. The leader
    // always qualifies: its log has every committed entry, even if it has not applied them all.
    let has_all = |status: &&&NodeStatus| {
        status.node == leader.node || status.applied_index >= leader.commit_index
    };
    let mut complete = others.iter().filter(has_all);
    if let Some(status) = complete.find(|status| status.disk.damaged == 0) {
        return Verdict::Safe(status.node);
    }
    let damaged = others.iter().filter(|status| status.disk.damaged > 0);
    Verdict::Corrupt(damaged.map(|status| status.node).collect())
}

#[cfg(test)]
mod tests {
    use protocol::DiskStatus;

    use super::*;

    /// Builds a node status. In these tests node 3 is being rebuilt, and nodes 1 and 2 are its
    /// peers.
    fn status(node: u64, role: Role, applied_index: u64, damaged: u64) -> NodeStatus {
        NodeStatus {
            node,
            cluster_id: 7,
            version: String::new(),
            role,
            term: 3,
            leader: None,
            commit_index: 90,
            applied_index,
            last_index: 90,
            durable_index: 90,
            revision: 70,
            keys: 5,
            sessions: 0,
            locks: 0,
            connections: 0,
            disk: DiskStatus { backend: String::new(), direct: true, damaged },
            peers: Vec::new(),
        }
    }

    fn verdict(statuses: &[NodeStatus]) -> Verdict {
        evaluate(statuses, 3, 7)
    }

    #[test]
    fn one_intact_up_to_date_peer_is_enough() {
        let leader = |damaged| status(1, Role::Leader, 90, damaged);
        let follower = |applied, damaged| status(2, Role::Follower, applied, damaged);
        assert_eq!(verdict(&[leader(0)]), Verdict::Safe(1));
        let applies = status(1, Role::Leader, 89, 0);
        assert_eq!(verdict(&[applies, follower(80, 0)]), Verdict::Safe(1));
        assert_eq!(verdict(&[leader(2), follower(90, 0)]), Verdict::Safe(2));
        assert_eq!(verdict(&[leader(2), follower(80, 0)]), Verdict::Corrupt(vec![1]));
        assert_eq!(verdict(&[leader(2), follower(90, 1)]), Verdict::Corrupt(vec![1, 2]));
    }

    /// A response from the rebuilt node itself, or from another cluster, does not count.
    #[test]
    fn no_copy_is_known_without_a_response_or_a_leader() {
        assert_eq!(verdict(&[]), Verdict::NoResponse);
        assert_eq!(verdict(&[status(3, Role::Leader, 90, 0)]), Verdict::NoResponse);
        let stranger = NodeStatus { cluster_id: 8, ..status(1, Role::Leader, 90, 0) };
        assert_eq!(verdict(&[stranger]), Verdict::NoResponse);
        let followers = [1, 2].map(|node| status(node, Role::Follower, 90, 0));
        assert_eq!(verdict(&followers), Verdict::NoLeader);
    }
}
