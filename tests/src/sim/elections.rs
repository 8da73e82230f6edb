//! Checks that every leader was elected by a quorum of votes of its own term.
//!
//! Counting a wrong vote rarely leads to two leaders in one term, so the oracle's check of election
//! safety alone would miss it.

use std::collections::BTreeSet;

use raft::{Membership, Message, NodeId};

use super::members::is_election_quorum;

/// The votes that nodes have sent, and the elections that have been checked.
#[derive(Debug, Default)]
pub struct ElectionChecker {
    /// Each granted vote, as its term, its candidate and its voter.
    votes: BTreeSet<(u64, NodeId, NodeId)>,
    /// Each term whose leader has been checked, with that leader.
    checked: BTreeSet<(u64, NodeId)>,
}

impl ElectionChecker {
    /// Records a Raft message that a node sends.
    pub fn sent(&mut self, from: NodeId, to: NodeId, message: &Message) {
        if let Message::VoteReply { term, granted: true } = message {
            self.votes.insert((term.0, to, from));
        }
    }

    /// Checks a leader the first time that it is seen in `term`.
    pub fn check(&mut self, leader: NodeId, term: u64, members: &Membership) -> Result<(), String> {
        if !self.checked.insert((term, leader)) {
            return Ok(());
        }
        let has_voted = |id| id == leader || self.votes.contains(&(term, leader, id));
        if is_election_quorum(members, has_voted) {
            return Ok(());
        }
        let voters: Vec<NodeId> =
            members.members().into_iter().filter(|id| has_voted(*id)).collect();
        Err(format!("node {leader} leads term {term} with only the votes of {voters:?}"))
    }
}

#[cfg(test)]
mod tests {
    use raft::Term;

    use super::*;

    #[test]
    fn vote_elects_only_its_candidate_in_its_term() {
        let members = Membership::of_voters([1, 2, 3].map(NodeId));
        let mut checker = ElectionChecker::default();
        checker.sent(NodeId(2), NodeId(1), &Message::VoteReply { term: Term(4), granted: true });
        assert_eq!(checker.check(NodeId(1), 4, &members), Ok(()));
        assert!(checker.check(NodeId(1), 5, &members).is_err());
        assert!(checker.check(NodeId(3), 4, &members).is_err());
    }
}
