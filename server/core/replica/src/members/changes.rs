//! Computes the membership that results from a change. These functions have no side effects.

use std::collections::BTreeMap;

use protocol::MemberChange;
use raft::{Membership, NodeId, Quorums, VOTERS_MAX, Voters};

use crate::membership::{KnownNodes, MemberInfo, MemberTable};

/// Returns the membership that results from `change`, or `None` if the change is already in effect.
/// If the change is invalid, returns the reason as an error.
pub(super) fn next_membership(
    current: &Membership,
    table: &MemberTable,
    change: MemberChange,
    nodes: &KnownNodes,
) -> Result<Option<Membership>, String> {
    let table = with_addresses(table, &nodes.addresses);
    match change {
        MemberChange::Add { node, votes } => add(current, &table, NodeId(node), votes, nodes),
        MemberChange::Promote { node } => promote(current, &table, NodeId(node)),
        MemberChange::Remove { node } => remove(current, NodeId(node)),
        MemberChange::Quorum { election } => with_quorum(current, usize::from(election)),
    }
}

/// Stores the current addresses in `table`, so that nodes that join later can reach every member.
pub(super) fn with_addresses(
    table: &MemberTable,
    addresses: &BTreeMap<NodeId, String>,
) -> MemberTable {
    let updated = table.members().iter().map(|info| {
        let known = addresses.get(&info.member.id);
        MemberInfo { address: known.unwrap_or(&info.address).clone(), ..info.clone() }
    });
    updated.fold(MemberTable::default(), |table, info| table.with(info))
}

/// Carries the entries of removed members over from the member table of `current` to that of
/// `next`, so that they are not added again automatically. The table has room for [`VOTERS_MAX`] of
/// them. The lowest IDs stay, because those are the ones that a growing cluster uses.
pub(super) fn keep_removed(current: &Membership, next: Membership) -> Membership {
    let before = MemberTable::from_membership(current).unwrap_or_default();
    let mut table = MemberTable::from_membership(&next).unwrap_or_default();
    // A member that this change removes stays in any case: it still votes in the joint membership.
    table.retain(|id| current.contains(id) || next.contains(id));
    let removed = before.members().iter().filter(|info| table.get(info.member.id).is_none());
    let kept = removed.take(VOTERS_MAX).fold(table.clone(), |kept, info| kept.with(info.clone()));
    Membership { context: kept.encode(), ..next }
}

fn add(
    current: &Membership,
    table: &MemberTable,
    node: NodeId,
    votes: bool,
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
            let info = MemberInfo { becomes_voter: votes, ..info.clone() };
            add_learner(current, table, &info).map(Some)
        }
    }
}

/// Returns the membership with a new learner.
pub(super) fn add_learner(
    current: &Membership,
    table: &MemberTable,
    info: &MemberInfo,
) -> Result<Membership, String> {
    if info.becomes_voter {
        check_voter_limit(current, table)?;
    }
    Ok(with_learner(current.clone(), table, info.clone()))
}

fn with_learner(mut next: Membership, table: &MemberTable, info: MemberInfo) -> Membership {
    let at = next.learners.partition_point(|other| *other < info.member.id);
    next.learners.insert(at, info.member.id);
    Membership { context: table.with(info).encode(), ..next }
}

/// Returns the membership in which the voter `node` is a learner that awaits promotion.
pub(super) fn demoted(current: &Membership, table: &MemberTable, node: NodeId) -> Membership {
    let info = table.get(node).expect("a voter is in the member table").clone();
    let voters = Voters::by_majority(current.voters.ids.iter().copied().filter(|id| *id != node));
    let next = Membership { voters, ..current.clone() };
    with_learner(next, table, MemberInfo { becomes_voter: true, ..info })
}

/// Returns the membership in which `new` takes the place of the learner with its ID.
pub(super) fn with_incarnation(
    current: &Membership,
    table: &MemberTable,
    new: &MemberInfo,
) -> Membership {
    assert!(!current.is_voter(new.member.id), "two incarnations must never share a vote");
    let old = table.get(new.member.id).expect("a learner is in the member table");
    let info = MemberInfo { becomes_voter: old.becomes_voter, ..new.clone() };
    Membership { context: table.with(info).encode(), ..current.clone() }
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

/// Checks that the cluster can take another voter without exceeding `VOTERS_MAX`. Learners that
/// await promotion count as voters.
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
pub(super) fn with_voter(
    current: &Membership,
    table: &MemberTable,
    info: MemberInfo,
) -> Membership {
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
    // Drop the node from the learners, but keep it in the member table: a removed voter still votes
    // in the joint membership.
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
                "an election quorum of {election} is invalid for {}: it would allow two leaders in \
                 one term, or no leader; use {least} to {count}",
                support::text::counted(count, "voter")
            ));
        }
    };
    let voters = Voters { quorums, ..current.voters.clone() };
    Ok((voters != current.voters).then(|| Membership { voters, ..current.clone() }))
}

/// The nodes that are waiting to join. A node that has already been added is omitted, even if it
/// still asks to join.
pub(super) fn waiting<'a>(
    table: &'a MemberTable,
    nodes: &'a KnownNodes,
) -> impl Iterator<Item = &'a MemberInfo> {
    let is_member =
        |info: &MemberInfo| table.get(info.member.id).is_some_and(|of| of.member == info.member);
    nodes.joining.iter().filter(move |info| !is_member(info))
}

/// The learners that are to be promoted, in ID order.
pub(super) fn joining<'a>(
    membership: &'a Membership,
    table: &'a MemberTable,
) -> impl Iterator<Item = NodeId> {
    let becomes_voter = |id: &NodeId| table.get(*id).is_some_and(|info| info.becomes_voter);
    membership.learners.iter().copied().filter(becomes_voter)
}

#[cfg(test)]
mod tests {
    use raft::LogIndex;

    use super::super::member_table;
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

        // Let two nodes wait to join a cluster that has room for one more voter. The first one's
        // pending promotion counts toward the voter limit.
        let waiting = [member(10, 1), member(11, 1)];
        let next_to_full = next(&of(most - 1), add, &waiting).unwrap().unwrap();
        let eleventh = MemberChange::Add { node: 11, votes: true };
        assert!(
            next(&next_to_full, eleventh, &waiting).unwrap_err().contains("pending promotions")
        );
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
