//! Renders the member list as a table or as JSON.

use client::{MemberStatus, Members};
use ctl::table::Table;
use protocol::PeerState;
use serde_json::{Value, json};
use support::cluster_report::{ClusterReport, member_role_name};

use super::priority::Priorities;

const HEADINGS: [&str; 7] = ["NODE", "ROLE", "LAG", "STATE", "CLIENTS", "PEERS", "PRIORITY"];

pub(super) fn table(members: &Members, priorities: &Priorities, report: &ClusterReport) -> String {
    let rows = members.members.iter().map(|member| row(member, members.leader, priorities).into());
    let text = Table::new(&HEADINGS).lines(rows.collect());
    let Members { election_quorum, commit_quorum, .. } = members;
    let change = if members.changing { "; a membership change is in progress" } else { "" };
    let quorums =
        format!("election quorum: {election_quorum}, commit quorum: {commit_quorum}{change}\n");
    let waiting = members.waiting.iter().map(|node| {
        // A waiting node with the id of an existing member is a replacement for that member, which
        // has lost its disk.
        let is_taken = members.members.iter().any(|member| member.peer.node == *node);
        let how = if is_taken { "replace" } else { "add" };
        format!("node {node} is waiting to join; run: holdfast member {how} {node}\n")
    });
    let backoff = priorities.preferred(members).filter(|_| priorities.backoff_ms > 0).map(|node| {
        let minutes = priorities.backoff_ms.div_ceil(60_000);
        format!(
            "leadership has moved too often, and stays for another {minutes} min; to move it now, \
             run: holdfast member transfer {node}\n"
        )
    });
    let reserved = report.with_role(None).into_iter().map(|node| {
        format!(
            "node {node} was added through the etcd API, and has not started; to cancel that, run: \
             holdfast member remove {node}\n"
        )
    });
    let warnings = report.warning_lines().into_iter().map(|line| line + "\n");
    [text, quorums]
        .into_iter()
        .chain(backoff)
        .chain(waiting)
        .chain(reserved)
        .chain(warnings)
        .collect()
}

fn row(member: &MemberStatus, leader: u64, priorities: &Priorities) -> [String; 7] {
    let peer = &member.peer;
    let role = if peer.node == leader { "leader" } else { member_role_name(Some(member.role)) };
    [
        peer.node.to_string(),
        role.to_owned(),
        peer.lag_entries.to_string(),
        state(member).to_owned(),
        peer.addr.clone(),
        member.peer_addr.clone(),
        priorities.of(peer.node).to_string(),
    ]
}

fn state(member: &MemberStatus) -> &'static str {
    match member.peer.state {
        _ if !member.peer.connected => "unreachable",
        _ if member.in_doubt => "in doubt",
        PeerState::Unknown => "unknown",
        PeerState::Probe => "probe",
        PeerState::Replicate => "replicate",
        PeerState::Snapshot => "snapshot",
    }
}

pub(super) fn json(members: &Members, priorities: &Priorities, report: &ClusterReport) -> Value {
    let member = |member: &MemberStatus| {
        json!({
            "node": member.peer.node,
            "role": member_role_name(Some(member.role)),
            "leader": member.peer.node == members.leader,
            "priority": priorities.of(member.peer.node),
            "state": state(member),
            "connected": member.peer.connected,
            "address": member.peer.addr,
            "peer_address": member.peer_addr,
            "match": member.peer.match_index,
            "lag": member.peer.lag_entries,
        })
    };
    json!({
        "members": members.members.iter().map(member).collect::<Vec<_>>(),
        "changing": members.changing,
        "election_quorum": members.election_quorum,
        "commit_quorum": members.commit_quorum,
        "priority_backoff_ms": priorities.backoff_ms,
        "waiting": members.waiting,
        "reserved": report.with_role(None),
        "warnings": report.warnings_json(),
    })
}
