//! Tracks the committed membership, independently of what any single node believes.
//!
//! - Voters change only by joint consensus, and each change follows from the previous one.
//! - A node's quorum is defined by its own newest membership, whether committed or not.

use std::collections::BTreeMap;

use raft::{LogIndex, Membership, NodeId, Raft, RoleKind, Voters};
use replica::membership::{Member, MemberTable};

/// Counts of membership events, by name.
pub type Changes = BTreeMap<&'static str, u64>;

/// The newest membership in a node's log. If it changed in the last event-loop iteration, the
/// previous membership is kept too.
#[derive(Clone, Debug)]
struct NodeMembership {
    index: LogIndex,
    now: Membership,
    before: Option<Membership>,
    /// The target of the node's leadership transfer in progress, if any.
    transfer: Option<NodeId>,
}

/// A joint-consensus change of the voters that is in progress, and the term of the leader that
/// started it.
#[derive(Clone, Debug)]
struct Joint {
    index: LogIndex,
    membership: Membership,
    term: u64,
}

/// Tracks committed and per-node memberships, and checks their transitions.
#[derive(Debug, Default)]
pub struct Members {
    in_force: BTreeMap<NodeId, NodeMembership>,
    /// The newest committed membership.
    committed: Option<Membership>,
    /// The highest known commit index.
    upto: LogIndex,
    joint: Option<Joint>,
    changes: Changes,
}

impl Members {
    /// The newest committed membership.
    pub fn committed(&self) -> Option<&Membership> {
        self.committed.as_ref()
    }

    /// Whether `member` is in the committed membership. Both the node id and the incarnation (data
    /// directory id) must match. Always true before the first membership is committed.
    pub fn contains(&self, member: Member) -> bool {
        let Some(membership) = self.committed() else { return true };
        let roster = MemberTable::from_membership(membership).unwrap_or_default();
        membership.contains(member.id)
            && roster.get(member.id).is_some_and(|card| card.member == member)
    }

    /// Returns true if the membership is stable. The committed membership must not be joint, and no
    /// member's log may hold a newer one.
    pub fn is_settled(&self) -> bool {
        let Some(committed) = &self.committed else { return false };
        let is_old = |(id, of): (&NodeId, &NodeMembership)| {
            of.index <= self.upto || !committed.contains(*id)
        };
        !committed.is_joint() && self.in_force.iter().all(is_old)
    }

    /// Counts of membership events.
    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Counts a membership event.
    pub fn count(&mut self, what: &'static str) {
        *self.changes.entry(what).or_default() += 1;
    }

    /// Forgets the membership of a node that has lost its disk.
    pub fn forget(&mut self, node: NodeId) {
        self.in_force.remove(&node);
    }

    /// Records a node's membership after an event-loop iteration. Returns whether it changed.
    pub fn observe(&mut self, raft: &Raft) -> bool {
        let (index, now) = (raft.membership_index(), raft.membership());
        self.track_joint(raft);
        let Some(known) = self.in_force.get_mut(&raft.id()) else {
            let fresh = NodeMembership { index, now: now.clone(), before: None, transfer: None };
            self.in_force.insert(raft.id(), fresh);
            return true;
        };
        let transfer = std::mem::replace(&mut known.transfer, raft.transfer_target());
        let is_changed = known.index != index || known.now != *now;
        known.index = index;
        known.before = is_changed.then(|| std::mem::replace(&mut known.now, now.clone()));
        if transfer.is_some() && raft.transfer_target().is_none() {
            let leads = raft.role() == RoleKind::Leader;
            self.count(if leads { "transfers failed" } else { "transfers completed" });
        }
        is_changed
    }

    fn track_joint(&mut self, raft: &Raft) {
        let (index, membership) = (raft.membership_index(), raft.membership());
        let is_known = |joint: &Joint| joint.index == index && joint.membership == *membership;
        if raft.role() == RoleKind::Leader
            && membership.is_joint()
            && !self.joint.as_ref().is_some_and(is_known)
        {
            let (membership, term) = (membership.clone(), raft.term().0);
            self.joint = Some(Joint { index, membership, term });
        }
    }

    /// Whether the nodes for which `holds` is true form a commit quorum, according to `node`'s
    /// membership. If that membership has just changed, a quorum of the previous one also counts.
    /// `None` if `node` has not been observed.
    pub fn commits(&self, node: NodeId, holds: impl Fn(NodeId) -> bool) -> Option<bool> {
        let in_force = self.in_force.get(&node)?;
        let agrees = |membership: &Membership| {
            let mut halves = std::iter::once(&membership.voters).chain(&membership.outgoing);
            halves.all(|half| is_commit_quorum(half, &holds))
        };
        Some(agrees(&in_force.now) || in_force.before.as_ref().is_some_and(agrees))
    }

    /// Whether the nodes for which `holds` is true form an election quorum, according to `node`'s
    /// membership. `None` if `node` has not been observed.
    pub fn elects(&self, node: NodeId, holds: impl Fn(NodeId) -> bool) -> Option<bool> {
        Some(is_election_quorum(&self.in_force.get(&node)?.now, holds))
    }

    /// Checks the membership changes that are committed when the cluster's commit index advances
    /// from `from` to `upto`. `raft` is the first node whose commit index reached `upto`.
    pub fn committing(&mut self, raft: &Raft, from: u64, upto: u64) -> Result<(), String> {
        for index in (from..=upto).map(LogIndex) {
            let Some(next) = raft.membership_at(index) else { continue };
            if self.committed.as_ref() == Some(next) {
                continue;
            }
            let Some(known) = self.committed.replace(next.clone()) else { continue };
            if !follows(&known, next) {
                return Err(format!(
                    "at index {index} the membership changed to {next:?} from {known:?}"
                ));
            }
            self.count_change(&known, next, raft);
        }
        self.upto = LogIndex(upto);
        Ok(())
    }

    fn count_change(&mut self, known: &Membership, next: &Membership, raft: &Raft) {
        let (was, is) = (known.members(), next.members());
        if is.iter().any(|id| !was.contains(id)) {
            self.count("members added");
        }
        let gone: Vec<NodeId> = was.into_iter().filter(|id| !is.contains(id)).collect();
        if !gone.is_empty() {
            self.count("members removed");
        }
        if next.learners.len() >= 2 {
            self.count("changes with two learners");
        }
        if next.is_joint() {
            let voters = |membership: &Membership| membership.voters.ids.len();
            if voters(next) > voters(known) {
                self.count("members promoted");
            }
            if !next.voters.ids.contains(&raft.id()) {
                self.count("leaders removed");
            }
        }
        let began = self.joint.take_if(|joint| joint.membership == *known);
        if began.is_some_and(|joint| joint.term != raft.term().0) {
            self.count("changes completed by another leader");
        }
    }
}

/// Whether `next` may come after `known`: the same voters, or a step into or out of a joint
/// membership.
fn follows(known: &Membership, next: &Membership) -> bool {
    match (&known.outgoing, &next.outgoing) {
        (None, Some(outgoing)) => *outgoing == known.voters,
        (None | Some(_), None) => known.voters == next.voters,
        (Some(_), Some(_)) => false,
    }
}

/// Whether the nodes for which `holds` is true form an election quorum of `members`.
pub fn is_election_quorum(members: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    std::iter::once(&members.voters).chain(&members.outgoing).all(|half| {
        half.ids.iter().filter(|id| holds(**id)).count() >= usize::from(half.quorums.election)
    })
}

fn is_commit_quorum(voters: &Voters, holds: &impl Fn(NodeId) -> bool) -> bool {
    let count = voters.ids.iter().filter(|id| holds(**id)).count();
    count >= usize::from(voters.quorums.commit)
}

#[cfg(test)]
mod tests {
    use raft::Quorums;

    use super::*;

    fn of(voters: &[u64]) -> Membership {
        Membership::of_voters(voters.iter().copied().map(NodeId))
    }

    fn joint(voters: &[u64], outgoing: &[u64]) -> Membership {
        Membership { outgoing: Some(of(outgoing).voters), ..of(voters) }
    }

    #[test]
    fn voter_change_without_joint_consensus_is_detected() {
        let learner = Membership { learners: vec![NodeId(4)], ..of(&[1, 2, 3]) };
        assert!(follows(&of(&[1, 2, 3]), &learner));
        assert!(follows(&learner, &joint(&[1, 2, 3, 4], &[1, 2, 3])));
        assert!(follows(&joint(&[1, 2, 3, 4], &[1, 2, 3]), &of(&[1, 2, 3, 4])));

        assert!(!follows(&learner, &of(&[1, 2, 3, 4])));
        assert!(!follows(&learner, &joint(&[1, 2, 3, 4], &[1, 2])));
        assert!(!follows(&joint(&[1, 2, 3, 4], &[1, 2, 3]), &of(&[1, 2, 3])));
    }

    #[test]
    fn joint_commit_needs_a_quorum_of_each_voter_set() {
        let commits = |now: Membership, holds: &[u64]| {
            let mut members = Members::default();
            let in_force = NodeMembership { index: LogIndex(1), now, before: None, transfer: None };
            members.in_force.insert(NodeId(1), in_force);
            members.commits(NodeId(1), |id| holds.contains(&id.0)).unwrap()
        };
        let change = joint(&[1, 4, 5], &[1, 2, 3]);
        assert!(commits(change.clone(), &[1, 2, 4]));
        assert!(!commits(change.clone(), &[1, 4, 5]) && !commits(change, &[1, 2, 3]));
        let mut flexible = of(&[1, 2, 3, 4]);
        assert!(!commits(flexible.clone(), &[1, 2]));
        flexible.voters.quorums = Quorums { election: 3, commit: 2 };
        assert!(commits(flexible, &[1, 2]));
    }
}
