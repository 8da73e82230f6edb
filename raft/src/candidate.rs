//! Elections: pre-vote (thesis, section 9.6), then vote.
//!
//! A pre-vote changes no state. A candidate requests votes, and counts its own, only once its term
//! and its vote for itself are durable. Writes form one ordered stream, so its whole log is durable
//! by then too.
//!
//! A candidate whose timer expires starts a pre-vote for the next term, but keeps counting the votes
//! of its current term. A late vote therefore still wins the election, however slow the voter is.
//!
//! Two candidates in one term can split the vote, so a node gives way to the first rival whose
//! pre-vote it grants. It does so once per term; `docs/internals/raft.md` argues why that is live.

use std::collections::BTreeSet;

use crate::core::{Core, Next};
use crate::{LogId, Message, NodeId, Term};

/// A node that is collecting pre-votes. It has no known leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct PreCandidate {
    /// The tick of the first of this node's consecutive attempts.
    pub(crate) since: u64,
    granted: Vec<NodeId>,
    /// Whether this node has given way to a rival. It asks again when its timer expires.
    is_withdrawn: bool,
    /// The rivals that this node has asked to give way, and that have not granted its request yet.
    rivals: BTreeSet<NodeId>,
    /// This node's undecided election in the current term, if it was a candidate.
    pub(crate) election: Option<Candidate>,
}

impl PreCandidate {
    pub(crate) fn new(since: u64, election: Option<Candidate>) -> PreCandidate {
        let (granted, rivals) = (Vec::new(), BTreeSet::new());
        PreCandidate { since, granted, is_withdrawn: false, rivals, election }
    }

    /// Whether this node goes before `rival`, whose request for `term` has crossed its own. The
    /// longer log goes first, and then the lower ID. The order no longer applies once either node
    /// has let the other go first.
    pub(crate) fn precedes(&self, core: &Core, rival: NodeId, term: Term, last: LogId) -> bool {
        let is_crossing =
            term == core.term().next() && !core.has_given_way && !self.granted.contains(&rival);
        is_crossing
            && (core.log.last_id(), rival) > (last, core.config.id)
            && !core.bugs().fixed_timeouts()
    }

    /// Rejects a rival that this node [precedes](Self::precedes), and asks it to give way. The
    /// rival no longer hears a leader, but may have rejected this node while it did.
    pub(crate) fn go_first(&mut self, core: &mut Core, rival: NodeId) {
        core.reply_to_pre_vote(rival, None);
        core.send(rival, pre_vote(core));
        self.rivals.insert(rival);
    }

    /// Abandons this attempt for a rival, unless this node [has done so before](Core::give_way).
    pub(crate) fn give_way(&mut self, core: &mut Core) {
        self.is_withdrawn |= core.give_way(core.ticks() - self.since);
    }

    pub(crate) fn peer_up(&self, core: &mut Core, peer: NodeId) {
        if !self.is_withdrawn {
            core.send(peer, pre_vote(core));
        }
    }

    /// Sends a pre-vote request to every member and counts the node's own pre-vote, which may
    /// already be a quorum.
    pub(crate) fn begin(&mut self, core: &mut Core) -> Option<Next> {
        core.send_to_all(&pre_vote(core));
        self.count(core, core.config.id)
    }

    pub(crate) fn handle_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        term: Term,
        granted: bool,
    ) -> Option<Next> {
        if granted && term == core.term().next() {
            let next = self.count(core, from);
            if self.is_withdrawn {
                return None;
            }
            if self.rivals.remove(&from) && self.rivals.is_empty() && next.is_none() {
                self.ask_again(core);
            }
            return next;
        }
        (!granted && term > core.term()).then_some(Next::Follower { term })
    }

    /// Repeats the request to the members that have not granted it, since they too may have stopped
    /// hearing the leader. Before each rival's grant, that could make two nodes candidates.
    fn ask_again(&self, core: &mut Core) {
        for member in core.log.membership().members() {
            if !self.granted.contains(&member) {
                core.send(member, pre_vote(core));
            }
        }
    }

    fn count(&mut self, core: &Core, from: NodeId) -> Option<Next> {
        elects(core, &mut self.granted, from).then_some(Next::Candidate { transfer: false })
    }
}

fn pre_vote(core: &Core) -> Message {
    Message::PreVote { term: core.term().next(), last: core.log.last_id() }
}

/// A node that is collecting votes, or waiting for its own vote to become durable.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Candidate {
    /// The tick at which this node requested votes; `None` until its own vote is durable.
    requested_at: Option<u64>,
    /// Whether this election is a leadership transfer. Voters then grant their vote even though the
    /// leader is alive.
    transfer: bool,
    granted: Vec<NodeId>,
}

impl Candidate {
    pub(crate) fn new(transfer: bool) -> Candidate {
        Candidate { requested_at: None, transfer, granted: Vec::new() }
    }

    /// Requests votes once the candidate's own vote is durable. If it requested them earlier, it
    /// could win, crash, forget the term, and campaign in the same term again.
    pub(crate) fn maybe_request_votes(&mut self, core: &mut Core) -> Option<Next> {
        let is_vote_durable = core.is_hard_state_durable();
        if self.has_requested() || !(is_vote_durable || core.bugs().vote_request_at_once()) {
            return None;
        }
        assert!(!is_vote_durable || core.log.durable().index == core.log.last_index());
        self.requested_at = Some(core.ticks());
        core.send_to_all(&self.request(core));
        self.count(core, core.config.id)
    }

    pub(crate) fn peer_up(&self, core: &mut Core, peer: NodeId) {
        if self.has_requested() {
            core.send(peer, self.request(core));
        }
    }

    /// Counts a granted vote. Replies that arrive before the request was sent are ignored.
    pub(crate) fn handle_reply(
        &mut self,
        core: &Core,
        from: NodeId,
        granted: bool,
    ) -> Option<Next> {
        if granted && self.has_requested() { self.count(core, from) } else { None }
    }

    pub(crate) fn assert_invariants(&self, core: &Core) {
        let is_vote_durable = core.is_hard_state_durable();
        assert!(is_vote_durable || !self.has_requested() || core.bugs().vote_request_at_once());
    }

    /// How long this node has been waiting for votes, in ticks.
    pub(crate) fn waited(&self, core: &Core) -> u64 {
        self.requested_at.map_or(0, |requested_at| core.ticks() - requested_at)
    }

    fn has_requested(&self) -> bool {
        self.requested_at.is_some()
    }

    fn request(&self, core: &Core) -> Message {
        Message::Vote { term: core.term(), last: core.log.last_id(), transfer: self.transfer }
    }

    fn count(&mut self, core: &Core, from: NodeId) -> Option<Next> {
        elects(core, &mut self.granted, from).then_some(Next::Leader)
    }
}

#[cfg(feature = "explore")]
impl Candidate {
    /// Resets the request time, so that equivalent states compare equal in the model checker
    /// (`raft/src/raft/explore.rs`).
    pub(crate) fn normalize(&mut self, core: &Core) {
        self.requested_at = self.requested_at.map(|_| core.ticks());
    }
}

/// Adds the vote of `from` to `granted`, ignoring duplicates. Returns whether `granted` is an
/// election quorum.
fn elects(core: &Core, granted: &mut Vec<NodeId>, from: NodeId) -> bool {
    if !granted.contains(&from) {
        granted.push(from);
    }
    let members = core.log.membership();
    let has_half = 2 * granted.len() >= members.voters.ids.len();
    members.elects(granted) || (has_half && core.bugs().elects_with_half())
}
