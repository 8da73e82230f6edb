//! Reads and sets the members' leader priorities.

use std::collections::BTreeMap;

use client::{Client, MemberRole, Members};
use ctl::connect::ConnectArgs;
use ctl::outcome::Failure;
use protocol::BulkRequest;

use super::leader_stats;

/// The leader priorities, as the leader reports them.
#[derive(Debug, Default)]
pub(super) struct Priorities {
    by_node: BTreeMap<u64, u32>,
    /// How long priorities will not move leadership, because they have moved it too often.
    pub(super) backoff_ms: u64,
}

impl Priorities {
    /// Asks the leader.
    pub(super) async fn read(client: &Client) -> Result<Priorities, Failure> {
        Ok(Priorities::from_stats(&leader_stats(client).await?))
    }

    pub(super) fn from_stats(stats: &BTreeMap<String, u64>) -> Priorities {
        let priority = |(name, value): (&String, &u64)| {
            Some((name.strip_prefix("priority_")?.parse().ok()?, u32::try_from(*value).ok()?))
        };
        Priorities {
            by_node: stats.iter().filter_map(priority).collect(),
            backoff_ms: stats.get("priority_backoff_ms").copied().unwrap_or(0),
        }
    }

    pub(super) fn of(&self, node: u64) -> u32 {
        self.by_node.get(&node).copied().unwrap_or(0)
    }

    /// Returns the voter with the highest priority, if that exceeds the leader's.
    pub(super) fn preferred(&self, members: &Members) -> Option<u64> {
        let voters = members.members.iter().filter(|member| member.role == MemberRole::Voter);
        let best = voters.map(|member| member.peer.node).max_by_key(|node| self.of(*node));
        best.filter(|node| self.of(*node) > self.of(members.leader))
    }
}

/// Stores the priority of `node`.
pub(super) async fn set(connect: &ConnectArgs, node: u64, priority: u32) -> Result<(), Failure> {
    let mut client = connect.target()?.bulk_client(connect.timeout);
    client.call_all(&[BulkRequest::SetPriority { node, priority }]).await?;
    ctl::steps::record(format!("node {node} got priority {priority}"));
    Ok(())
}
