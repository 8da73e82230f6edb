//! Election rules shared by all roles: when a node may campaign, and which candidate gets its vote.

use crate::core::Core;
use crate::{LogId, Membership, Message, NodeId, Term};

/// After this many election timeouts without a leader, a node campaigns even if its log has
/// unreadable entries.
const LAST_RESORT_TIMEOUTS: u64 = 5;

impl Core {
    /// Returns true if this node may campaign. It must be a voter in the last committed membership
    /// or a later one. An uncommitted removal does not disqualify the node, because that entry may
    /// exist only in its own log.
    ///
    /// The node must also be fit to lead: its disk works, it is not recovering from data loss, and
    /// its log has reached `stands_from` and any log that it has discarded. With unreadable
    /// entries, it campaigns only as a last resort.
    pub(crate) fn may_campaign(&self) -> bool {
        let has_vote = |membership: &Membership| membership.is_voter(self.config.id);
        self.log.memberships.since(self.commit_index).any(has_vote)
            && !self.disk_is_stalled()
            && self.recovering.is_none()
            && self.log.last_index() >= self.config.stands_from
            && (!self.is_behind_discarded() || self.bugs().campaigns_after_discard())
            && (self.log.faulty().is_empty() || self.is_last_resort())
    }

    /// Returns true if the node must not vote yet. A leader may still hold a lease that is based on
    /// this node's last heartbeat reply.
    pub(crate) fn withholds_vote(&self) -> bool {
        self.config.lease.is_some()
            && self.ticks < self.vote_withheld_until
            && !self.bugs().no_stickiness()
    }

    /// Whether this node could vote in the proposed `term` for a log that ends at `last`. A node
    /// cannot vote if its disk is stalled or it is recovering from data loss. While a vote is being
    /// written, the node protects that election by rejecting pre-votes for the next one.
    pub(crate) fn could_vote(&self, term: Term, last: LogId) -> bool {
        let is_voting = self.vote.is_some() && !self.is_hard_state_durable();
        term > self.term
            && (!is_voting || self.bugs().fixed_timeouts())
            && self.is_up_to_date(last)
            && !self.disk_is_stalled()
            && self.recovering.is_none()
    }

    /// Grants a pre-vote for the term `granted`, or rejects it.
    ///
    /// A rejection carries this node's term, and a lagging pre-candidate adopts it. Otherwise a
    /// node with a long log and a low term, and one with a short log and a high term, could block
    /// each other forever.
    pub(crate) fn reply_to_pre_vote(&mut self, to: NodeId, granted: Option<Term>) {
        let (term, granted) = (granted.unwrap_or(self.term), granted.is_some());
        self.send(to, Message::PreVoteReply { term, granted });
    }

    /// Grants one vote per term, to a candidate whose log is at least as up to date (paper, section
    /// 5.4.1). The candidate need not be a known member, because this node's log may be behind.
    pub(crate) fn handle_vote(&mut self, from: NodeId, last: LogId) {
        if self.may_vote_for(from) && self.is_up_to_date(last) {
            self.vote = Some(from);
            self.vote_reply_due = Some(from);
            self.reset_election_timer();
        } else {
            self.send(from, Message::VoteReply { term: self.term, granted: false });
        }
    }

    /// Sends the pending vote reply once the vote is durable.
    pub(super) fn maybe_grant_vote(&mut self) {
        let Some(candidate) = self.vote_reply_due else { return };
        assert!(self.vote == Some(candidate));
        if self.is_hard_state_durable() || self.bugs().vote_grant_at_once() {
            self.vote_reply_due = None;
            self.send(candidate, Message::VoteReply { term: self.term, granted: true });
        }
    }

    fn may_vote_for(&self, candidate: NodeId) -> bool {
        let is_free = self.vote.is_none_or(|vote| vote == candidate) || self.bugs().votes_twice();
        is_free && (self.recovering.is_none() || self.bugs().votes_in_doubt())
    }

    /// Whether a log that ends at `last` is at least as up-to-date as this one, and as one that
    /// this node has discarded.
    fn is_up_to_date(&self, last: LogId) -> bool {
        let bugs = self.bugs();
        let own = if bugs.votes_by_new_log() { self.log.last_id() } else { self.promised_id() };
        last >= own || bugs.votes_for_old_log()
    }

    /// Returns true if this node should campaign despite its unreadable entries, because there has
    /// been no leader for a long time. Its longer log may be stopping an intact node from winning.
    /// This node then leads, brings the intact node up to date, and transfers leadership.
    ///
    /// Two cases are excluded. A node that is a quorum on its own has no successor. A node that
    /// cannot read the latest membership would count votes by an old membership, while the others
    /// commit by the new one.
    fn is_last_resort(&self) -> bool {
        let wait_ticks = LAST_RESORT_TIMEOUTS * self.election_timeout();
        self.ticks >= self.leaderless_since + wait_ticks
            && !self.lacks_members
            && !self.log.membership().elects(&[self.config.id])
    }
}
