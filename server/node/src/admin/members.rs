//! `/console/members`: the role, the replication lag and the version of every member.
//!
//! Only the leader tracks replication, so a follower forwards the request to the leader. If the
//! leader does not respond, the page lists the members that this node knows, without their lag, so
//! that an operator can still inspect an isolated node.

use hyper::StatusCode;
use protocol::{MemberRole, MemberStatus, Members, NodeStatus, PeerState, PeerStatus};
use raft::NodeId;
use replica::Report;
use serde_json::{Value, json};
use support::json::role_name;

use super::Admin;
use super::page::Page;

impl Admin {
    /// Serves `/console/members`. The page needs no login, because the leader's `/status` page
    /// already shows the replication lag without one.
    pub(super) async fn members(&self) -> Page {
        let (members, report) = tokio::join!(self.members_from_leader(), self.report());
        let mut view = match (members, &report) {
            (Some(members), _) => leader_view(&members),
            (None, Ok(report)) => local_view(&report.status, &self.address),
            (None, Err(error)) => {
                return Page::json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "error": error }));
            }
        };
        for member in view["members"].as_array_mut().into_iter().flatten() {
            let id = NodeId(member["node"].as_u64().expect("a member has an ID"));
            member["version"] = self.version_of(id).into();
            member["priority"] = report.as_ref().ok().map(|it| priority(it, id)).into();
            member["feature_level_max"] =
                report.as_ref().ok().and_then(|it| level_max(it, id)).into();
        }
        Page::json(StatusCode::OK, &view)
    }

    /// The version that a member last announced to this node.
    fn version_of(&self, member: NodeId) -> Option<String> {
        if member.0 == self.id {
            return Some(env!("CARGO_PKG_VERSION").to_owned());
        }
        let release = *self.node.peer_traffic.all().get(&member)?.release.lock();
        release.map(|release| release.to_string())
    }

    async fn members_from_leader(&self) -> Option<Box<Members>> {
        let service = self.phase.read().service().ok()?;
        service.timeout(super::PROBE_TIMEOUT, service.members()).await?
    }
}

/// The highest feature level that a member supports, if it is this node or is connected to it.
fn level_max(report: &Report, member: NodeId) -> Option<u16> {
    if member.0 == report.status.node {
        return Some(state::SUPPORTED_LEVEL);
    }
    report.members.iter().find(|it| it.member.id == member)?.level_max
}

/// A member's leader priority, as far as this node has applied it.
fn priority(report: &Report, member: NodeId) -> u64 {
    let name = format!("priority_{member}");
    report.figures.iter().find(|it| it.name == name).map_or(0, |it| it.value)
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
