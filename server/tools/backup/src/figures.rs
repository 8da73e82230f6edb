//! The settings and measurements that the nodes of a cluster report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Client;
use protocol::{Request, Response};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long to wait for another node, whose advertised address may be unreachable from here.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The figures of each reachable node. A node omits those that do not apply to it.
#[derive(Clone, Debug, Default)]
pub struct NodeFigures(pub Vec<BTreeMap<String, u64>>);

impl NodeFigures {
    /// Asks the client's node, and every other node that responds.
    pub async fn read(client: &Client) -> client::Result<NodeFigures> {
        let mut nodes = Vec::new();
        if let Response::Figures(figures) = client.call(Request::Figures).await? {
            nodes.push(figures.into_iter().map(|it| (it.name, it.value)).collect());
        }
        let mut others = BTreeSet::new();
        if let Response::Status(status) = client.call(Request::Status).await? {
            others.extend(status.peers.into_iter().filter(|it| it.connected).map(|it| it.addr));
        }
        let ask = |address: String| {
            let client = client.clone();
            async move { timeout(PEER_TIMEOUT, client.figures(&address)).await.ok()?.ok() }
        };
        let replies = others.into_iter().map(ask).collect::<JoinSet<_>>().join_all().await;
        nodes.extend(replies.into_iter().flatten());
        Ok(NodeFigures(nodes))
    }

    /// Returns the lowest value of a figure among the nodes that report it.
    pub fn lowest(&self, figure: &str) -> Option<u64> {
        self.values(figure).min()
    }

    /// Returns the cluster's feature level, which a follower may not have applied yet.
    pub(crate) fn feature_level(&self) -> u64 {
        self.values("feature_level").max().unwrap_or(0)
    }

    /// Estimates an upper bound of the size of a backup. A snapshot has the same values, but
    /// encodes the keys more compactly, so their size in memory is added.
    pub(crate) fn backup_bytes_max(&self) -> u64 {
        let highest = |figure| self.values(figure).max().unwrap_or(0);
        highest("data_bytes").saturating_add(highest("memory_keys_bytes").saturating_mul(2))
    }

    /// Returns whether a node sets the figure `flag`.
    pub(crate) fn any(&self, flag: &str) -> bool {
        self.values(flag).any(|value| value > 0)
    }

    /// Returns the least that any node has left of `limit`, of which it uses the sum of `uses`.
    pub(crate) fn least_free(&self, limit: &str, uses: &[&str]) -> Option<u64> {
        let free = |node: &BTreeMap<String, u64>| {
            let total = uses.iter().filter_map(|name| node.get(*name)).sum();
            Some(node.get(limit)?.saturating_sub(total))
        };
        self.0.iter().filter_map(free).min()
    }

    fn values(&self, figure: &str) -> impl Iterator<Item = u64> {
        self.0.iter().filter_map(move |node| node.get(figure).copied())
    }
}
