//! Reads and sets the members' leader priorities.

use std::collections::BTreeMap;

use client::{Client, MemberRole, Members};
use ctl::connect::{ConnectArgs, unexpected};
use ctl::outcome::Failure;
use protocol::{BulkRequest, Request, Response, Stat};

/// The leader priorities, as the leader reports them.
#[derive(Debug, Default)]
pub(super) struct Priorities {
    by_node: BTreeMap<u64, u32>,
    /// How long priorities will not move leadership, because they have moved it too often.
    pub(super) backoff_ms: u64,
}

impl Priorities {
    /// Asks the leader. A release without priorities reports none.
    pub(super) async fn read(client: &Client) -> Result<Priorities, Failure> {
        match client.call(Request::Figures).await {
            Ok(Response::Figures(figures)) => Ok(Priorities::from_figures(&figures)),
            Ok(other) => Err(unexpected(&other)),
            Err(error) if ctl::connect::needs_upgrade(&error) => Ok(Priorities::default()),
            Err(error) => Err(error.into()),
        }
    }

    fn from_figures(figures: &[Stat]) -> Priorities {
        let priority = |Stat { name, value }: &Stat| {
            Some((name.strip_prefix("priority_")?.parse().ok()?, u32::try_from(*value).ok()?))
        };
        let backoff = figures.iter().find(|it| it.name == "priority_backoff_ms");
        Priorities {
            by_node: figures.iter().filter_map(priority).collect(),
            backoff_ms: backoff.map_or(0, |it| it.value),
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
    Ok(())
}
