//! Cluster membership: publishes applied memberships, and executes operators' changes and
//! automatic ones.
//!
//! A node joins as a learner. It is promoted to voter automatically once it has caught up, so that
//! the change does not stall commits.

use std::task::Poll;

use bytes::Bytes;
use engine::disk::Disk;
use protocol::{ErrorCode, MemberChange, MemberRole, MemberStatus, Members, Response};
use raft::{
    Link, LogIndex, Membership, Micros, NodeId, ProposeError, Raft, RoleKind, TransferError, Voters,
};
use state::mutant::{self, Mutant};
use state::{Command, MetadataChange, MetadataKey, MetadataKind, State};
use support::quorum::{Election, Shortfall};

use self::changes::{keep_removed, next_membership, waiting};
use crate::context::Context;
use crate::error::ReplicaError;
use crate::input::Outbox;
use crate::membership::{KnownNodes, Member, MemberTable};
use crate::peers::Peers;
use crate::report::MemberReport;
use crate::sessions::Deadlines;
use crate::snapshots::SnapshotTransfer;
use crate::survey::Survey;
use crate::timing::PEER_RESPONSE;

mod automatic;
mod changes;
mod placement;
mod promotion;

pub use self::automatic::MemberPolicy;
pub(crate) use self::automatic::{AutomaticChanges, awaits_promotion};
pub(crate) use self::placement::Placement;
pub(crate) use self::promotion::Promoter;

/// The node that a change gives a new role.
#[derive(Clone, Copy, Debug)]
enum Chosen {
    Voter(NodeId),
    Leader(NodeId),
}

/// Publishes the membership at the applied `index` to the peer transport. Returns whether this node
/// has been removed.
///
/// `admitted` is the index of the entry that added this node. Absence from a membership up to that
/// index is not a removal.
pub(crate) fn publish(
    cx: &mut Context<'_, impl Disk, impl Outbox>,
    index: LogIndex,
    admitted: LogIndex,
) -> Result<bool, ReplicaError> {
    let applied = cx.raft.membership_at(index).unwrap_or(cx.raft.membership());
    let is_after_admission = index > admitted || mutant::is(Mutant::AdmissionForgotten);
    let is_removed = !applied.contains(cx.raft.id()) && is_after_admission;
    let applied = member_table(applied, index)?;
    let in_force = member_table(cx.raft.membership(), cx.raft.last_index())?;
    cx.out.members(index, &applied, in_force);
    if is_removed {
        tracing::warn!(%index, "this node has been removed from the cluster and is stopping");
    }
    Ok(is_removed)
}

/// Closes the links to members that have been replaced. The old process may keep running, and its
/// messages must not be attributed to the new member with the same ID.
///
/// A follower keeps its link to a learner while the membership is uncommitted. A learner's
/// replacement can still be truncated, and the old incarnation may then have become the leader.
pub(crate) fn disconnect_replaced(cx: &mut Context<'_, impl Disk, impl Outbox>) {
    let table = MemberTable::from_membership(cx.raft.membership()).unwrap_or_default();
    let index = cx.raft.membership_index();
    let is_tentative = cx.raft.role() != RoleKind::Leader && index > cx.raft.commit_index();
    for (peer, link) in cx.peers.stale_incarnations(&table, index) {
        if is_tentative && !cx.raft.membership().is_voter(peer) {
            continue;
        }
        tracing::info!(%peer, "peer was replaced; closing its connection");
        disconnect(cx, peer, link);
    }
}

/// Closes the links to removed members. A removed node receives no more entries, so it may never
/// see its removal in the log. It learns of the removal from the handshake when it reconnects.
pub(crate) fn disconnect_removed(cx: &mut Context<'_, impl Disk, impl Outbox>, index: LogIndex) {
    let Some(applied) = cx.raft.membership_at(index) else { return };
    for (peer, link) in cx.peers.removed(applied, index, cx.now, cx.timing.limit_us(PEER_RESPONSE))
    {
        tracing::info!(
            %peer,
            "peer was removed from the cluster but has not learned of it; closing its \
             connection"
        );
        disconnect(cx, peer, link);
    }
}

/// Stops this node from campaigning if one of its corrupt entries may be a membership change.
pub(crate) fn check_corrupt_entries(cx: &mut Context<'_, impl Disk, impl Outbox>) {
    let Context { raft, peers, .. } = cx;
    let members_at = |index| member_table(raft.membership_at(index)?, index).ok();
    let lacks_members = !raft.faulty().is_empty() && peers.reports_other_members(members_at);
    if lacks_members && !raft.lacks_members() {
        tracing::warn!(
            "the membership entry is corrupt on this node; it will not campaign until the \
                 entry is repaired from a peer"
        );
    }
    raft.set_lacks_members(lacks_members);
}

/// The members, with their roles and replication status as the leader sees them.
pub(crate) fn list(cx: &Context<'_, impl Disk, impl Outbox>, nodes: &KnownNodes) -> Members {
    let membership = cx.raft.membership();
    // Decode the member table without dropping members that were just removed. Their old join
    // requests are then not shown as waiting.
    let table = MemberTable::from_membership(membership).unwrap_or_default();
    let me = cx.raft.id();
    let own = protocol::PeerStatus {
        node: me.0,
        addr: cx.peers.own_address().to_owned(),
        match_index: cx.raft.durable_index().0,
        lag_entries: 0,
        state: protocol::PeerState::Replicate,
        connected: true,
    };
    let mut peers = cx.peers.status(cx.raft);
    if membership.contains(me) {
        let at = peers.partition_point(|peer| peer.node < me.0);
        peers.insert(at, own);
    }
    let in_doubt = |node| cx.raft.peers().any(|peer| peer.id == node && peer.is_in_doubt);
    let status = |peer: protocol::PeerStatus| {
        let id = NodeId(peer.node);
        let address = || table.get(id).map(|info| info.address.clone());
        MemberStatus {
            peer_addr: nodes.addresses.get(&id).cloned().or_else(address).unwrap_or_default(),
            role: role_of(membership, &table, id),
            in_doubt: in_doubt(id),
            peer,
        }
    };
    let (index, quorums) = (cx.raft.membership_index(), membership.voters.quorums);
    Members {
        leader: me.0,
        changing: membership.is_joint() || index > cx.raft.commit_index(),
        election_quorum: quorums.election,
        commit_quorum: quorums.commit,
        members: peers.into_iter().map(status).collect(),
        waiting: waiting(&table, nodes).map(|info| info.member.id.0).collect(),
    }
}

/// The members as of the applied `index`. Unlike [`list`], this works on every node.
pub(crate) fn report(
    raft: &Raft,
    peers: &Peers,
    index: LogIndex,
    now: Micros,
) -> Vec<MemberReport> {
    let membership = raft.membership_at(index).unwrap_or(raft.membership());
    let table = member_table(membership, index).unwrap_or_default();
    let report = |member: Member| MemberReport {
        member,
        role: role_of(membership, &table, member.id),
        connected_for: peers.linked_since(member.id).map(|since| Micros(now.since(since))),
        level_max: peers.level(member.id),
    };
    table.members().iter().map(|info| report(info.member)).collect()
}

fn disconnect(cx: &mut Context<'_, impl Disk, impl Outbox>, peer: NodeId, link: Link) {
    cx.out.close(peer, link);
    cx.peers.lost(peer, link);
    cx.raft.peer_lost(peer, link);
}

/// Starts the transfer that an operator has requested. Requires: this node is the leader.
pub(crate) fn transfer_leadership(
    cx: &mut Context<'_, impl Disk, impl Outbox>,
    node: Option<u64>,
    deadlines: &Deadlines,
) -> Result<Response, protocol::Error> {
    // A transfer to this node itself succeeds at once, unless another transfer is in progress. The
    // client may be retrying a transfer that has already completed.
    let NodeId(own) = cx.raft.id();
    if node == Some(own) && cx.raft.transfer_target().is_none() {
        return Ok(Response::Transferring { node: own });
    }
    match cx.raft.transfer(node.map(NodeId)) {
        Ok(NodeId(target)) => {
            if deadlines.has_unrenewed() {
                tracing::warn!(
                    "leadership is being transferred again before every session has sent a \
                         keep-alive or expired: each transfer restarts the session TTLs, so a \
                         dead client's locks are held longer"
                );
            }
            Ok(Response::Transferring { node: target })
        }
        Err(TransferError::Pending { target: NodeId(target) })
            if node.is_none_or(|node| node == target) =>
        {
            Ok(Response::Transferring { node: target })
        }
        Err(error) => {
            // Two errors are permanent: the target is not eligible, or there is no other voter.
            // Clients retry all other errors. For example, a voter that has just started may not be
            // responding yet.
            let is_refused =
                matches!(error, TransferError::NotEligible { .. } | TransferError::Alone);
            let code = if is_refused { ErrorCode::BadRequest } else { ErrorCode::Unavailable };
            Err(protocol::Error::not_done(code, format!("cannot transfer leadership: {error}")))
        }
    }
}

/// Proposes a membership change. A removal needs a `survey`, and is pending until that confirms the
/// remaining members. Requires: this node is the leader.
pub(crate) fn propose_change(
    cx: &mut Context<'_, impl Disk, impl Outbox>,
    (change, survey): (MemberChange, Option<Survey>),
    nodes: &KnownNodes,
    automatic: &AutomaticChanges,
    snapshots: &SnapshotTransfer,
) -> Result<Poll<()>, protocol::Error> {
    let current = cx.raft.membership();
    let table = member_table(current, cx.raft.last_index())
        .map_err(|error| protocol::Error::not_done(ErrorCode::Internal, error.to_string()))?;
    let next = next_membership(current, &table, change, nodes);
    let next = next.map_err(|why| protocol::Error::not_done(ErrorCode::BadRequest, why))?;
    let Some(next) = next else { return Ok(Poll::Ready(())) };
    let next = if automatic.is_enabled() { keep_removed(current, next) } else { next };
    if let MemberChange::Remove { node } = change {
        let Some(survey) = survey else { return Ok(Poll::Pending) };
        let quorum = confirm_quorum(cx, &next.voters, None, survey)?;
        snapshots.check_other_copy(cx, NodeId(node), None)?;
        let copy = snapshots.check_other_copy(cx, NodeId(node), Some(survey.call));
        if quorum.is_pending() || (copy.is_err() && !survey.is_over(cx)) {
            return Ok(Poll::Pending);
        }
        copy?;
    }
    cx.raft.propose_membership(next).map(|_| Poll::Ready(())).map_err(|error| {
        let is_refused = matches!(error, ProposeError::Membership(_));
        let code = if is_refused { ErrorCode::BadRequest } else { ErrorCode::Unavailable };
        protocol::Error::not_done(code, error.to_string())
    })
}

/// Returns the commands that cancel the reservation of `node`, if there is one. They retire the ID,
/// so that no later reservation reuses it.
pub(crate) fn cancel_reservation(state: &State, node: u64) -> Vec<Command> {
    if state.metadata().get(MetadataKind::Reservation, node).is_none() {
        return Vec::new();
    }
    let set = |kind, change| Command::SetMetadata {
        key: MetadataKey { kind, node },
        change,
        by_node: true,
    };
    vec![
        set(MetadataKind::Retired, MetadataChange::Put(Bytes::new())),
        set(MetadataKind::Reservation, MetadataChange::Delete),
    ]
}

/// Returns the role of each member.
pub(crate) fn roles(membership: &Membership) -> Vec<(NodeId, MemberRole)> {
    let table = MemberTable::from_membership(membership).unwrap_or_default();
    membership.members().into_iter().map(|id| (id, role_of(membership, &table, id))).collect()
}

/// Checks that `voters` could elect a leader, according to `survey`. Otherwise a change would leave
/// the cluster without one. A `chosen` node, such as a new voter, must have answered, and the
/// caller checks that it is not recovering.
///
/// Fails at once for a failure that is already known, and otherwise when the survey is over.
fn confirm_quorum(
    cx: &Context<'_, impl Disk, impl Outbox>,
    Voters { ids, quorums }: &Voters,
    chosen: Option<Chosen>,
    survey: Survey,
) -> Result<Poll<()>, protocol::Error> {
    let voters: Vec<u64> = ids.iter().map(|id| id.0).collect();
    let (node, candidates) = match chosen {
        Some(Chosen::Leader(id)) => (Some(id), vec![id.0]),
        Some(Chosen::Voter(id)) => (Some(id), voters.clone()),
        None => (None, voters.clone()),
    };
    let quorum = quorums.election.max(quorums.commit).into();
    let election = Election { voters: &voters, quorum, candidates: &candidates };
    let is_up = |id| {
        let is_in_doubt = cx.raft.peers().any(|peer| peer.id == id && peer.is_in_doubt);
        id == cx.raft.id() || node == Some(id) || (cx.peers.link(id).is_some() && !is_in_doubt)
    };
    let is_broken = |one, other, age_us_min| {
        let since = cx.peers.broken_since(NodeId(one), NodeId(other));
        since.is_some_and(|since| cx.now.since(since) >= age_us_min)
    };
    let reported = |age_us_min| {
        election.check(|id| is_up(NodeId(id)), |one, other| is_broken(one, other, age_us_min))
    };
    if let Err(shortfall) = reported(0) {
        // The client retries while a node that has just started may still be connecting.
        let is_final = reported(cx.timing.limit_us(PEER_RESPONSE)).is_err();
        let code = if is_final { ErrorCode::BadRequest } else { ErrorCode::Unavailable };
        return Err(no_quorum(code, &shortfall));
    }
    let confirmed = match node.filter(|id| !survey.has_answered(cx, *id)) {
        Some(silent) => Err(Shortfall::Down(vec![silent.0])),
        None => election.check(
            |id| is_up(NodeId(id)) && survey.has_answered(cx, NodeId(id)),
            |one, other| {
                is_broken(one, other, 0) || !survey.has_crossed(cx, NodeId(one), NodeId(other))
            },
        ),
    };
    match confirmed {
        Ok(()) => Ok(Poll::Ready(())),
        // The answers may merely be slow, so the client retries.
        Err(shortfall) if survey.is_over(cx) => Err(no_quorum(ErrorCode::Unavailable, &shortfall)),
        Err(_) => Ok(Poll::Pending),
    }
}

fn no_quorum(code: ErrorCode, shortfall: &Shortfall) -> protocol::Error {
    let remedy = match shortfall {
        Shortfall::Down(_) => "restart or reconnect it, let it catch up, or remove it first",
        Shortfall::Unlinked(_) => "repair the connection first",
    };
    let why = format!("{shortfall}, and the remaining voters would have no quorum; {remedy}");
    protocol::Error::not_done(code, why)
}

fn role_of(membership: &Membership, table: &MemberTable, id: NodeId) -> MemberRole {
    let becomes_voter = table.get(id).is_some_and(|info| info.becomes_voter);
    if membership.voters.ids.contains(&id) {
        MemberRole::Voter
    } else if membership.is_voter(id) {
        MemberRole::Leaving
    } else if becomes_voter {
        MemberRole::Joining
    } else {
        MemberRole::Learner
    }
}

/// Decodes the member table of a Raft membership. The encoded table may still list removed nodes,
/// which this function drops.
fn member_table(membership: &Membership, index: LogIndex) -> Result<MemberTable, ReplicaError> {
    let mut table = MemberTable::from_membership(membership)
        .map_err(|source| ReplicaError::Members { index, source })?;
    table.retain(|id| membership.contains(id));
    Ok(table)
}

#[cfg(test)]
mod tests {
    use raft::{Batch, Kind, LogId, Message, Term};

    use super::changes::{demoted, with_incarnation, with_voter};
    use super::*;
    use crate::membership::MemberInfo;
    use crate::testing::{Fixture, LINK};

    /// Lets a follower append `membership` at index 1, and returns whether it then keeps its link
    /// to the old incarnation of node 3.
    fn keeps_link(membership: &Membership, commit: LogIndex) -> bool {
        let (mut node, term) = (Fixture::follower(), Term(1));
        let prev = LogId { term: Term(0), index: LogIndex(0) };
        let batches = vec![Batch::new(term, LogIndex(1), Kind::Membership, &[membership.encode()])];
        node.raft.step(NodeId(2), LINK, Message::Append { term, prev, commit, batches }).unwrap();
        assert_eq!((node.raft.membership(), node.raft.commit_index()), (membership, commit));
        disconnect_replaced(&mut node.cx());
        node.peers.link(NodeId(3)).is_some()
    }

    #[test]
    fn follower_keeps_the_old_incarnation_only_while_it_is_a_learner_in_an_uncommitted_entry() {
        let table = |membership: &Membership| MemberTable::from_membership(membership).unwrap();
        let member = Member { id: NodeId(3), incarnation: 99 };
        let new = MemberInfo { member, address: String::new(), becomes_voter: true };
        let initial = Fixture::follower().raft.membership().clone();
        let learner = demoted(&initial, &table(&initial), member.id);
        let replaced = with_incarnation(&learner, &table(&learner), &new);
        let promoted = with_voter(&replaced, &table(&replaced), new);

        assert!(keeps_link(&learner, LogIndex(1)), "the old incarnation can be promoted again");
        assert!(keeps_link(&replaced, LogIndex(0)), "the entry can be truncated");
        assert!(!keeps_link(&replaced, LogIndex(1)));
        assert!(!keeps_link(&promoted, LogIndex(0)), "its votes would count for the new node");
    }
}
