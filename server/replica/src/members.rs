//! Cluster membership: publishes applied memberships and executes operators' changes.
//!
//! A node joins as a learner. It is promoted to voter automatically once it has caught up, so that
//! the change does not stall commits.

use engine::disk::Disk;
use protocol::{ErrorCode, MemberChange, MemberRole, MemberStatus, Members, Response};
use raft::{
    Link, LogIndex, Membership, Micros, NodeId, ProposeError, Quorums, RoleKind, TransferError,
    VOTERS_MAX, Voters,
};
use state::mutant::{self, Mutant};

use crate::KnownNodes;
use crate::input::MembersRequest;
use crate::membership::{MemberInfo, MemberTable};
use crate::{Answer, Outbox, Replica, ReplicaError, ReplyTo};

/// A learner has caught up after this many consecutive rounds that each took at most an election
/// timeout. A round replicates what was committed at its start (Raft thesis, section 4.2.1).
const QUICK_ROUNDS: u32 = 5;

/// The catch-up progress of a learner that is to be promoted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatchUp {
    node: NodeId,
    /// The index that the learner must reach within an election timeout.
    target: LogIndex,
    begun: Micros,
    quick_rounds: u32,
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Publishes the applied membership to the transport, and stops this node if it was removed.
    pub(crate) fn handle_members(&mut self) -> Result<(), ReplicaError> {
        let index = self.applied.index;
        let applied = self.raft.membership_at(index).unwrap_or(self.raft.membership());
        let is_after_admission =
            index > self.charter.admitted || mutant::is(Mutant::AdmissionForgotten);
        let is_removed = !applied.contains(self.raft.id()) && is_after_admission;
        let applied = member_table(applied, index)?;
        let in_force = member_table(self.raft.membership(), self.raft.last_index())?;
        self.out.members(index, &applied, in_force);
        if is_removed {
            tracing::warn!(%index, "this node has been removed from the cluster and is stopping");
            self.handle_stop();
        }
        Ok(())
    }

    /// Closes the links to replaced members. A replaced process may keep running, and its messages
    /// must not count for its successor with the same ID.
    pub(crate) fn part_from_namesakes(&mut self) {
        let table = MemberTable::from_membership(self.raft.membership()).unwrap_or_default();
        for (peer, link) in self.peers.stale_incarnations(&table, self.raft.membership_index()) {
            tracing::info!(%peer, "peer was replaced; closing its connection");
            self.part_from(peer, link);
        }
    }

    /// Closes the links to removed members. A node that missed its removal in the log receives no
    /// more entries, and learns of the removal from its next handshake.
    pub(crate) fn part_from_removed(&mut self) {
        let index = self.applied.index;
        let Some(applied) = self.raft.membership_at(index) else { return };
        for (peer, link) in self.peers.removed(applied, index, self.now) {
            tracing::info!(
                %peer,
                "peer was removed from the cluster but has not learned of it; closing its \
                 connection"
            );
            self.part_from(peer, link);
        }
    }

    fn part_from(&mut self, peer: NodeId, link: Link) {
        self.out.close(peer, link);
        self.peers.lost(peer, link);
        self.raft.peer_lost(peer, link);
    }

    pub(crate) fn handle_members_ask(
        &mut self,
        reply_to: ReplyTo,
        ask: MembersRequest,
        nodes: &KnownNodes,
    ) {
        let answer = match ask {
            MembersRequest::ListViaLeader if self.may_relay(protocol::IfNotLeader::Relay) => {
                return self.relay_members(reply_to);
            }
            _ if self.raft.role() != RoleKind::Leader => Err(self.not_leader()),
            MembersRequest::List | MembersRequest::ListViaLeader => {
                Ok(Response::Members(Box::new(self.members(nodes))))
            }
            MembersRequest::Change(change) => {
                self.change_members(change, nodes).map(|()| Response::ChangingMembers)
            }
            MembersRequest::Transfer(node) => self.hand_over(node),
        };
        let answer = answer.map_or_else(Answer::Error, |reply| Answer::Reply(Box::new(reply)));
        self.out.answer(reply_to, answer);
    }

    fn hand_over(&mut self, node: Option<u64>) -> Result<Response, protocol::Error> {
        // The target may have been elected while the client was retrying.
        let NodeId(own) = self.raft.id();
        if node == Some(own) && self.raft.transfer_target().is_none() {
            return Ok(Response::Transferring { node: own });
        }
        match self.raft.transfer(node.map(NodeId)) {
            Ok(NodeId(target)) => {
                if self.deadlines.has_unrenewed() {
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
                // Other errors are transient and clients retry them; for example, a voter that has
                // just started is not responding yet.
                let is_refused =
                    matches!(error, TransferError::NotEligible { .. } | TransferError::Alone);
                let code = if is_refused { ErrorCode::BadRequest } else { ErrorCode::Unavailable };
                Err(protocol::Error::not_done(code, format!("cannot transfer leadership: {error}")))
            }
        }
    }

    fn change_members(
        &mut self,
        change: MemberChange,
        nodes: &KnownNodes,
    ) -> Result<(), protocol::Error> {
        let current = self.raft.membership();
        let table = member_table(current, self.raft.last_index())
            .map_err(|error| protocol::Error::not_done(ErrorCode::Internal, error.to_string()))?;
        let next = next_membership(current, &table, change, nodes);
        let next = next.map_err(|why| protocol::Error::not_done(ErrorCode::BadRequest, why))?;
        let Some(next) = next else { return Ok(()) };
        if matches!(change, MemberChange::Remove { .. }) {
            self.check_reachable(&next, self.raft.id())
                .map_err(|why| protocol::Error::not_done(ErrorCode::BadRequest, why))?;
        }
        self.raft.propose_membership(next).map(drop).map_err(|error| {
            let is_refused = matches!(error, ProposeError::Membership(_));
            let code = if is_refused { ErrorCode::BadRequest } else { ErrorCode::Unavailable };
            protocol::Error::not_done(code, error.to_string())
        })
    }

    /// Checks that the voters of `next` can form a quorum; otherwise the change would leave the
    /// cluster permanently without a leader. This node and `known` count as reachable.
    fn check_reachable(&self, next: &Membership, known: NodeId) -> Result<(), String> {
        let Voters { ids, quorums } = &next.voters;
        let is_in_doubt =
            |id: &NodeId| self.raft.peers().any(|peer| peer.id == *id && peer.is_in_doubt);
        let is_reached = |id: &NodeId| {
            [self.raft.id(), known].contains(id)
                || (self.peers.link(*id).is_some() && !is_in_doubt(id))
        };
        let missing: Vec<String> =
            ids.iter().filter(|id| !is_reached(id)).map(ToString::to_string).collect();
        let reached = ids.len() - missing.len();
        if reached >= usize::from(quorums.election.max(quorums.commit)) {
            return Ok(());
        }
        Err(format!(
            "node {} is unreachable or cannot vote yet, and the remaining voters would have no \
             quorum without it; restart it, let it catch up, or remove it first",
            missing.join(", ")
        ))
    }

    /// Promotes joining learners to voters, one at a time, once they have caught up.
    pub(crate) fn promote_learners(&mut self) {
        let membership = self.raft.membership();
        let has_room = membership.voters.ids.len() < VOTERS_MAX;
        let can_change = self.raft.is_leader_ready() && !membership.is_joint() && has_room;
        if !can_change || membership.learners.is_empty() {
            self.catching_up = None;
            return;
        }
        let table = MemberTable::from_membership(membership).unwrap_or_default();
        let is_linked = |node: &NodeId| self.peers.link(*node).is_some();
        let joining: Vec<NodeId> = joining(membership, &table).filter(is_linked).collect();
        let timeout = self.options.raft.tick.0 * u64::from(self.options.raft.election_ticks);
        let fresh = |node| CatchUp {
            node,
            target: self.raft.commit_index(),
            begun: self.now,
            quick_rounds: 0,
        };
        let is_in_time = |round: &CatchUp| self.now.0 - round.begun.0 <= timeout;
        let round =
            self.catching_up.filter(|round| is_in_time(round) && joining.contains(&round.node));
        let round = round.or_else(|| next_learner(&joining, self.catching_up).map(fresh));
        self.catching_up = round;
        let Some(CatchUp { node, target, quick_rounds, .. }) = round else { return };
        // A recovering learner must first receive the barrier that ends its recovery. If committing
        // the barrier needed its vote, it would never recover.
        let checks_recovery = !mutant::is(Mutant::DoubtfulPromoted);
        let peer = self
            .raft
            .peers()
            .find(|peer| peer.id == node && !(checks_recovery && peer.is_in_doubt));
        if peer.is_none_or(|peer| peer.match_index < target) {
            return;
        }
        self.catching_up = Some(CatchUp { quick_rounds: quick_rounds + 1, ..fresh(node) });
        if quick_rounds + 1 < QUICK_ROUNDS {
            return;
        }
        let info = table.get(node).expect("a joining learner is in the member table");
        let next = with_voter(membership, &table, info.clone());
        // With a commit quorum below a majority, a leader may run with fewer voters than the new
        // membership needs. The promotion would then stop all commits, so it waits.
        if let Err(why) = self.check_reachable(&next, node) {
            tracing::debug!(%node, why, "promotion postponed");
            self.catching_up = None;
            return;
        }
        match self.raft.propose_membership(next) {
            Ok(_) => tracing::info!(%node, "learner has caught up; promoting it to voter"),
            Err(error) => tracing::debug!(%node, %error, "cannot promote the learner yet"),
        }
        self.catching_up = None;
    }

    pub(crate) fn members(&self, nodes: &KnownNodes) -> Members {
        let membership = self.raft.membership();
        // Include members that were just removed, so that their old join requests are not listed as
        // waiting.
        let table = MemberTable::from_membership(membership).unwrap_or_default();
        let me = self.raft.id();
        let own = protocol::PeerStatus {
            node: me.0,
            addr: self.options.advertise.clone(),
            match_index: self.raft.durable_index().0,
            lag_entries: 0,
            state: protocol::PeerState::Replicate,
            connected: true,
        };
        let mut peers = self.peer_status();
        if membership.contains(me) {
            let at = peers.partition_point(|peer| peer.node < me.0);
            peers.insert(at, own);
        }
        let in_doubt = |node| self.raft.peers().any(|peer| peer.id == node && peer.is_in_doubt);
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
        let (index, quorums) = (self.raft.membership_index(), membership.voters.quorums);
        Members {
            leader: me.0,
            changing: membership.is_joint() || index > self.raft.commit_index(),
            election_quorum: quorums.election,
            commit_quorum: quorums.commit,
            members: peers.into_iter().map(status).collect(),
            waiting: waiting(&table, nodes).map(|info| info.member.id.0).collect(),
        }
    }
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

/// The member table of a membership, without the removed nodes that its context may still list.
pub(crate) fn member_table(
    membership: &Membership,
    index: LogIndex,
) -> Result<MemberTable, ReplicaError> {
    let table = MemberTable::from_membership(membership)
        .map_err(|source| ReplicaError::Members { index, source })?;
    let ids = table.members().iter().map(|info| info.member.id);
    let gone: Vec<NodeId> = ids.filter(|id| !membership.contains(*id)).collect();
    Ok(gone.into_iter().fold(table, |table, id| table.without(id)))
}

/// The nodes that are waiting to join, except those that are already members and do not know it
/// yet.
fn waiting<'a>(
    table: &'a MemberTable,
    nodes: &'a KnownNodes,
) -> impl Iterator<Item = &'a MemberInfo> {
    let is_member =
        |info: &MemberInfo| table.get(info.member.id).is_some_and(|of| of.member == info.member);
    nodes.joining.iter().filter(move |info| !is_member(info))
}

/// The learners that are to be promoted, in ID order.
fn joining<'a>(membership: &'a Membership, table: &'a MemberTable) -> impl Iterator<Item = NodeId> {
    let becomes_voter = |id: &NodeId| table.get(*id).is_some_and(|info| info.becomes_voter);
    membership.learners.iter().copied().filter(becomes_voter)
}

/// Picks the next learner after `last`, round-robin, so that a slow or full learner does not block
/// the others.
fn next_learner(joining: &[NodeId], last: Option<CatchUp>) -> Option<NodeId> {
    let last = last.map_or(NodeId(0), |round| round.node);
    joining.iter().find(|node| **node > last).or(joining.first()).copied()
}

/// Returns the membership after `change`, `None` if the change is already in effect, or the reason
/// why it is invalid.
fn next_membership(
    current: &Membership,
    table: &MemberTable,
    change: MemberChange,
    nodes: &KnownNodes,
) -> Result<Option<Membership>, String> {
    // Store the current addresses, so that nodes that join later can reach every member.
    let addressed = table.members().iter().map(|info| {
        let known = nodes.addresses.get(&info.member.id);
        MemberInfo { address: known.unwrap_or(&info.address).clone(), ..info.clone() }
    });
    let table = addressed.fold(MemberTable::default(), |table, info| table.with(info));
    match change {
        MemberChange::Add { node, votes } => add(current, &table, (NodeId(node), votes), nodes),
        MemberChange::Promote { node } => promote(current, &table, NodeId(node)),
        MemberChange::Remove { node } => remove(current, NodeId(node)),
        MemberChange::Quorum { election } => with_quorum(current, usize::from(election)),
    }
}

fn add(
    current: &Membership,
    table: &MemberTable,
    (node, votes): (NodeId, bool),
    nodes: &KnownNodes,
) -> Result<Option<Membership>, String> {
    let waiting = waiting(table, nodes).find(|info| info.member.id == node);
    match (table.get(node), waiting) {
        (Some(_), Some(_)) => Err(format!(
            "node {node} is already a member, with a different data directory than the node \
             {node} that is waiting to join; run `holdfast member replace {node}` to replace the \
             old node with the new one"
        )),
        (Some(_), None) if votes => promote(current, table, node),
        (Some(_), None) => Ok(None),
        (None, None) => Err(format!(
            "no node {node} is waiting to join; start it with --join, --id {node} and the --peers \
             of this cluster"
        )),
        (None, Some(info)) => {
            if votes {
                check_voter_limit(current, table)?;
            }
            let mut next = current.clone();
            let at = next.learners.partition_point(|other| *other < node);
            next.learners.insert(at, node);
            next.context = table.with(MemberInfo { becomes_voter: votes, ..info.clone() }).encode();
            Ok(Some(next))
        }
    }
}

fn promote(
    current: &Membership,
    table: &MemberTable,
    node: NodeId,
) -> Result<Option<Membership>, String> {
    let info = table.get(node).ok_or_else(|| format!("node {node} is not a member"))?;
    if info.becomes_voter || current.voters.ids.contains(&node) {
        return Ok(None);
    }
    check_voter_limit(current, table)?;
    let context = table.with(MemberInfo { becomes_voter: true, ..info.clone() }).encode();
    Ok(Some(Membership { context, ..current.clone() }))
}

/// Checks that another voter fits, counting the learners that are already due for promotion.
fn check_voter_limit(current: &Membership, table: &MemberTable) -> Result<(), String> {
    if current.voters.ids.len() + joining(current, table).count() < VOTERS_MAX {
        return Ok(());
    }
    Err(format!(
        "the cluster has reached its limit of {VOTERS_MAX} voters, including pending promotions; \
         remove one first, or add the node with --learner"
    ))
}

/// Returns the membership with the learner promoted. Quorums are reset to a majority.
fn with_voter(current: &Membership, table: &MemberTable, info: MemberInfo) -> Membership {
    let node = info.member.id;
    let voters = current.voters.ids.iter().copied().chain([node]);
    Membership {
        voters: Voters::by_majority(voters),
        learners: current.learners.iter().copied().filter(|id| *id != node).collect(),
        context: table.with(MemberInfo { becomes_voter: false, ..info }).encode(),
        ..current.clone()
    }
}

fn remove(current: &Membership, node: NodeId) -> Result<Option<Membership>, String> {
    if !current.contains(node) {
        return Ok(None);
    }
    // Keep the node in the member table: it still votes in the joint membership.
    let learners = current.learners.iter().copied().filter(|id| *id != node).collect();
    if !current.voters.ids.contains(&node) {
        return Ok(Some(Membership { learners, ..current.clone() }));
    }
    let voters: Vec<NodeId> = current.voters.ids.iter().copied().filter(|id| *id != node).collect();
    if voters.is_empty() {
        return Err(format!("node {node} is the only voter; add another voter first"));
    }
    Ok(Some(Membership { voters: Voters::by_majority(voters), learners, ..current.clone() }))
}

fn with_quorum(current: &Membership, election: usize) -> Result<Option<Membership>, String> {
    let count = current.voters.ids.len();
    let quorums = match election {
        0 => Quorums::majority(count),
        _ if 2 * election > count && election <= count => Quorums::with_election(election, count),
        _ => {
            let least = count / 2 + 1;
            return Err(format!(
                "an election quorum of {election} is invalid for {count} voters: it would allow \
                 two leaders in one term, or no leader; use {least} to {count}"
            ));
        }
    };
    let voters = Voters { quorums, ..current.voters.clone() };
    Ok((voters != current.voters).then(|| Membership { voters, ..current.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{InitialMembership, Member};

    fn member(id: u64, incarnation: u128) -> Member {
        Member { id: NodeId(id), incarnation }
    }

    fn three_voters() -> Membership {
        InitialMembership::new((1..=3).map(|id| member(id, 1)).collect()).unwrap().membership()
    }

    fn nodes(joining: &[Member]) -> KnownNodes {
        let info = |member: &Member| MemberInfo {
            member: *member,
            address: format!("n{}:1", member.id),
            becomes_voter: true,
        };
        let addresses = (1..=3).map(|id| (NodeId(id), format!("n{id}:1"))).collect();
        KnownNodes { addresses, joining: joining.iter().map(info).collect() }
    }

    fn next(
        current: &Membership,
        change: MemberChange,
        joining: &[Member],
    ) -> Result<Option<Membership>, String> {
        let table = member_table(current, LogIndex(0)).unwrap();
        next_membership(current, &table, change, &nodes(joining))
    }

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn waiting_node_is_added_as_a_learner_and_addresses_are_stored() {
        let change = MemberChange::Add { node: 4, votes: true };
        let next = next(&three_voters(), change, &[member(4, 9)]).unwrap().unwrap();
        assert_eq!((&next.learners, &next.voters.ids), (&ids(&[4]), &ids(&[1, 2, 3])));
        let table = MemberTable::from_membership(&next).unwrap();
        assert!(table.get(NodeId(4)).unwrap().becomes_voter);
        assert!(
            table.members().iter().all(|info| info.address == format!("n{}:1", info.member.id))
        );

        let voting = with_voter(&next, &table, table.get(NodeId(4)).unwrap().clone());
        assert_eq!((voting.learners, voting.voters.ids), (ids(&[]), ids(&[1, 2, 3, 4])));
        assert_eq!(voting.voters.quorums, Quorums::majority(4));
    }

    #[test]
    fn membership_changes_are_idempotent() {
        let current = three_voters();
        let add = MemberChange::Add { node: 2, votes: true };
        assert_eq!(next(&current, add, &[]), Ok(None));
        assert_eq!(next(&current, add, &[member(2, 1)]), Ok(None), "a stale join request");
        assert_eq!(next(&current, MemberChange::Promote { node: 2 }, &[]), Ok(None));
        assert_eq!(next(&current, MemberChange::Remove { node: 9 }, &[]), Ok(None));
        assert_eq!(next(&current, MemberChange::Quorum { election: 0 }, &[]), Ok(None));
    }

    #[test]
    fn invalid_change_suggests_a_remedy() {
        let current = three_voters();
        let refused = |change, joining: &[Member]| next(&current, change, joining).unwrap_err();
        let add = |node| MemberChange::Add { node, votes: false };
        assert!(refused(add(4), &[]).contains("--join"));
        assert!(refused(add(2), &[member(2, 9)]).contains("member replace 2"));
        assert!(refused(MemberChange::Promote { node: 4 }, &[]).contains("not a member"));
        assert!(refused(MemberChange::Quorum { election: 1 }, &[]).contains("use 2 to 3"));
        let alone = InitialMembership::new(vec![member(1, 1)]).unwrap().membership();
        let last = next(&alone, MemberChange::Remove { node: 1 }, &[]).unwrap_err();
        assert!(last.contains("only voter"));
    }

    /// Regression: a tenth voter was admitted, and every leader crashed when it had caught up.
    #[test]
    fn voter_limit_is_enforced() {
        let of = |voters| {
            InitialMembership::new((1..=voters).map(|id| member(id, 1)).collect())
                .unwrap()
                .membership()
        };
        let most = VOTERS_MAX as u64;
        let full = of(most);
        let (add, waiting) = (MemberChange::Add { node: 10, votes: true }, [member(10, 1)]);
        assert!(next(&full, add, &waiting).unwrap_err().contains("remove one first"));
        let learner = MemberChange::Add { node: 10, votes: false };
        let with_learner = next(&full, learner, &waiting).unwrap().unwrap();
        let promote = MemberChange::Promote { node: 10 };
        assert!(next(&with_learner, promote, &[]).unwrap_err().contains("remove one first"));

        // Pending promotions count toward the limit.
        let waiting = [member(10, 1), member(11, 1)];
        let next_to_full = next(&of(most - 1), add, &waiting).unwrap().unwrap();
        let eleventh = MemberChange::Add { node: 11, votes: true };
        assert!(
            next(&next_to_full, eleventh, &waiting).unwrap_err().contains("pending promotions")
        );
    }

    #[test]
    fn slow_learner_does_not_block_the_others() {
        let last = |node| {
            let (target, begun) = (LogIndex(9), Micros(0));
            Some(CatchUp { node: NodeId(node), target, begun, quick_rounds: 0 })
        };
        let joining = ids(&[4, 7]);
        assert_eq!(next_learner(&joining, None), Some(NodeId(4)));
        assert_eq!(next_learner(&joining, last(4)), Some(NodeId(7)));
        assert_eq!(next_learner(&joining, last(7)), Some(NodeId(4)));
        assert_eq!(next_learner(&ids(&[4]), last(4)), Some(NodeId(4)));
        assert_eq!(next_learner(&[], last(4)), None);
    }

    #[test]
    fn removed_member_leaves_the_table_after_the_joint_phase() {
        let next = next(&three_voters(), MemberChange::Remove { node: 2 }, &[]).unwrap().unwrap();
        assert_eq!(next.voters.ids, ids(&[1, 3]));
        let table = member_table(&next, LogIndex(5)).unwrap();
        assert_eq!(table.get(NodeId(2)), None);
        let joint = Membership { outgoing: Some(three_voters().voters), ..next };
        assert!(member_table(&joint, LogIndex(5)).unwrap().get(NodeId(2)).is_some());
    }
}
