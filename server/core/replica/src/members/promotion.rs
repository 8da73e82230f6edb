//! Promotes learners to voters once they have caught up.

use std::task::Poll;

use engine::disk::Disk;
use raft::{LogIndex, Micros, NodeId, VOTERS_MAX};
use state::mutant::{self, Mutant};

use super::changes::{joining, with_voter};
use super::{Chosen, confirm_quorum};
use crate::context::Context;
use crate::input::Outbox;
use crate::membership::MemberTable;
use crate::survey::Survey;
use crate::timing::REQUEST_FLUSHES;

/// The number of consecutive catch-up rounds that a learner must complete before it is promoted. In
/// each round, the learner has one election timeout to reach the commit index from the start of the
/// round (Raft thesis, section 4.2.1).
const QUICK_ROUNDS: u32 = 5;

/// The catch-up progress of a learner that is to be promoted. Progress is measured in rounds, each
/// of which must reach a target index within one election timeout.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    node: NodeId,
    /// The index that the learner must reach within an election timeout.
    target: LogIndex,
    begun: Micros,
    quick_rounds: u32,
    /// The survey that must confirm the new quorum, once the learner has caught up.
    survey: Option<Survey>,
}

/// On the leader, tracks the catch-up progress of one learner at a time, and promotes it to voter.
#[derive(Debug)]
pub(crate) struct Promoter {
    /// The configured election timeout. In each catch-up round, a learner has this long to reach
    /// the commit index from the start of the round, and longer while the cluster is slow.
    round_us_max: u64,
    catching_up: Option<CatchUp>,
}

impl Promoter {
    pub(crate) fn new(config: &raft::Config) -> Promoter {
        Promoter {
            round_us_max: config.tick.0 * u64::from(config.election_ticks),
            catching_up: None,
        }
    }

    /// Promotes joining learners to voters, one at a time, once they have caught up.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let membership = cx.raft.membership();
        let has_room = membership.voters.ids.len() < VOTERS_MAX;
        let can_change = cx.raft.is_leader_ready() && !membership.is_joint() && has_room;
        if !can_change || membership.learners.is_empty() {
            self.catching_up = None;
            return;
        }
        let table = MemberTable::from_membership(membership).unwrap_or_default();
        let is_linked = |node: &NodeId| cx.peers.link(*node).is_some();
        let joining: Vec<NodeId> = joining(membership, &table).filter(is_linked).collect();

        let fresh = |node| CatchUp {
            node,
            target: cx.raft.commit_index(),
            begun: cx.now,
            quick_rounds: 0,
            survey: None,
        };
        let round_us_max = self.round_us_max + cx.timing.allowance_us(REQUEST_FLUSHES);
        let is_in_time = |round: &CatchUp| cx.now.since(round.begun) <= round_us_max;
        let round =
            self.catching_up.filter(|round| is_in_time(round) && joining.contains(&round.node));
        let round = round.or_else(|| next_learner(&joining, self.catching_up).map(fresh));
        self.catching_up = round;
        let Some(CatchUp { node, target, quick_rounds, survey, .. }) = round else { return };
        // Require that the learner is no longer recovering; only a mutation test disables this
        // check. Recovery ends when a special barrier entry is committed. If that commit needed the
        // acknowledgement of the recovering node, the node would never recover.
        let checks_recovery = !mutant::is(Mutant::DoubtfulPromoted);
        let peer =
            cx.raft.peers().find(|peer| peer.id == node && !(checks_recovery && peer.is_in_doubt));
        if peer.is_none_or(|peer| peer.match_index < target) {
            return;
        }
        let next_round = CatchUp { quick_rounds: quick_rounds + 1, ..fresh(node) };
        self.catching_up = Some(next_round);
        if quick_rounds + 1 < QUICK_ROUNDS {
            return;
        }
        let info = table.get(node).expect("a joining learner is in the member table");
        let next = with_voter(membership, &table, info.clone());
        let survey = survey.unwrap_or_else(|| Survey::begin(cx));
        // Postpone the promotion if too few voters are reachable for the new quorum, because it
        // would stop all commits. This can happen when the current commit quorum is smaller than a
        // majority.
        match confirm_quorum(cx, &next.voters, Some(Chosen::Voter(node)), survey) {
            Ok(Poll::Pending) => {
                self.catching_up = Some(CatchUp { survey: Some(survey), ..next_round });
                return;
            }
            Ok(Poll::Ready(())) => match cx.raft.propose_membership(next) {
                Ok(_) => tracing::info!(%node, "learner has caught up; promoting it to voter"),
                Err(error) => tracing::debug!(%node, %error, "cannot promote the learner yet"),
            },
            Err(why) => tracing::debug!(%node, %why, "promotion postponed"),
        }
        self.catching_up = None;
    }
}

/// Picks the next learner after `last`, round-robin. A learner that is slow or out of disk space
/// therefore does not block the promotion of the others.
fn next_learner(joining: &[NodeId], last: Option<CatchUp>) -> Option<NodeId> {
    let last = last.map_or(NodeId(0), |round| round.node);
    joining.iter().find(|node| **node > last).or(joining.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn slow_learner_does_not_block_the_others() {
        let last = |node| {
            let (target, begun) = (LogIndex(9), Micros(0));
            Some(CatchUp { node: NodeId(node), target, begun, quick_rounds: 0, survey: None })
        };
        let joining = ids(&[4, 7]);
        assert_eq!(next_learner(&joining, None), Some(NodeId(4)));
        assert_eq!(next_learner(&joining, last(4)), Some(NodeId(7)));
        assert_eq!(next_learner(&joining, last(7)), Some(NodeId(4)));
        assert_eq!(next_learner(&ids(&[4]), last(4)), Some(NodeId(4)));
        assert_eq!(next_learner(&[], last(4)), None);
    }
}
