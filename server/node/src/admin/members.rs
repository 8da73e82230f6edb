//! `/console/members`: the role and the replication lag of every member.
//!
//! Only the leader tracks replication, so a follower forwards the request to the leader. If the
//! leader does not respond, the page lists the members that this node knows, without their lag, so
//! that an operator can still inspect an isolated node.

use std::time::Duration;

use hyper::StatusCode;
use protocol::{MemberRole, MemberStatus, Members, NodeStatus, PeerState, PeerStatus};
use serde_json::{Value, json};
use support::json::role_name;

use super::Admin;
use super::page::Page;

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// Serves `/console/members`. The page needs no login, because the leader's `/status` page
    /// already shows the replication lag without one.
    pub(super) async fn members(&self) -> Page {
        if let Some(members) = self.members_from_leader().await {
            return Page::json(StatusCode::OK, &leader_view(&members));
        }
        match self.report().await {
            Ok(report) => Page::json(StatusCode::OK, &local_view(&report.status, &self.address)),
            Err(error) => Page::json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "error": error })),
        }
    }

    async fn members_from_leader(&self) -> Option<Box<Members>> {
        let service = self.phase.read().service().ok()?;
        service.timeout(LEADER_TIMEOUT, service.members()).await?
    }
}

fn leader_view(members: &Members) -> Value {
    let member = |member: &MemberStatus| {
        let PeerStatus { node, addr, lag_entries, connected, .. } = &member.peer;
        let role = match member.role {
            _ if *node == members.leader => "leader",
            MemberRole::Voter => "follower",
            MemberRole::Joining => "joining",
            MemberRole::Learner => "learner",
            MemberRole::Leaving => "leaving",
        };
        let state = match member.peer.state {
            _ if member.in_doubt => "recovering",
            PeerState::Unknown => "unknown",
            PeerState::Probe => "probe",
            PeerState::Replicate => "replicate",
            PeerState::Snapshot => "snapshot",
        };
        json!({
            "node": node,
            "address": addr,
            "role": role,
            "connected": connected,
            "lag": lag_entries,
            "state": state,
        })
    };
    json!({ "source": "leader", "members": members.members.iter().map(member).collect::<Vec<_>>() })
}

/// Builds the member list from this node's own status, for when the leader does not respond. The
/// list has no replication lag, and `connected` refers to this node's own connections.
fn local_view(status: &NodeStatus, address: &str) -> Value {
    let leader = status.leader.as_ref().map(|leader| leader.node);
    let peers = status.peers.iter().map(|peer| {
        let role = if leader == Some(peer.node) { "leader" } else { "unknown" };
        (peer.node, peer.addr.as_str(), role, peer.connected)
    });
    let own = (status.node, address, role_name(status.role), true);
    let mut members: Vec<_> = peers.chain([own]).collect();
    members.sort_unstable();
    let members = members.into_iter().map(|(node, address, role, connected)| {
        json!({
            "node": node,
            "address": address,
            "role": role,
            "connected": connected,
            "lag": null,
            "state": "unknown",
        })
    });
    json!({ "source": "local", "members": members.collect::<Vec<_>>() })
}
