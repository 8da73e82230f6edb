//! Linearizable reads with read-index rounds (thesis, section 6.4).
//!
//! All reads that arrive between two `Ready`s share one round, so one heartbeat per peer confirms
//! them all. Round numbers increase across all terms of a node, and a reply echoes its term and
//! round. A reply to an earlier heartbeat therefore confirms nothing.
//!
//! With leases, the leader needs no round once a commit quorum has acknowledged a heartbeat. Those
//! members vote for no other node until the lease expires. A leader that has sent `TimeoutNow` has
//! no lease for the rest of its term, because voters grant their votes to the transfer target even
//! though the leader is alive.

use std::collections::VecDeque;

use crate::core::Core;
use crate::leader::Leader;
use crate::{Link, LogIndex, Message, NodeId, ReadError, ReadToken, Round, lease};

/// The origin of a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Requester {
    Caller(ReadToken),
    /// A follower's read-index request. The reply must use the same connection, because after a
    /// reconnect the same request number may identify a different request.
    Follower {
        id: NodeId,
        link: Link,
        request: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ReadRound {
    round: Round,
    /// The commit index when this round of heartbeats began.
    index: LogIndex,
    /// The read index for the leader's own reads in this heartbeat round. It is the last entry that
    /// another node could have exposed when the round began.
    visible: LogIndex,
    requesters: Vec<Requester>,
}

/// A leader's pending reads.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<Requester>,
    rounds: VecDeque<ReadRound>,
}

impl Reads {
    /// The number of pending reads.
    fn count(&self) -> usize {
        let confirming: usize = self.rounds.iter().map(|round| round.requesters.len()).sum();
        self.waiting.len() + confirming
    }

    fn add(&mut self, core: &Core, requester: Requester) -> Result<(), ReadError> {
        if self.count() >= core.config.reads_max as usize {
            return Err(ReadError::Full);
        }
        self.waiting.push(requester);
        Ok(())
    }

    /// Assigns all waiting reads to the heartbeat round `round`. The leader's own reads get
    /// `visible` as their read index. Reads requested by followers get `index`.
    fn begin(&mut self, round: Round, index: LogIndex, visible: LogIndex) {
        assert!(self.rounds.back().is_none_or(|newest| newest.round < round));
        let requesters = std::mem::take(&mut self.waiting);
        self.rounds.push_back(ReadRound { round, index, visible, requesters });
    }

    /// Completes the heartbeat rounds up to `upto`, and returns their reads, each with its read
    /// index. A quorum has acknowledged `upto`, so there was no newer leader when that round began.
    fn complete(&mut self, upto: Round) -> Vec<(Requester, LogIndex)> {
        let mut answered = Vec::new();
        while let Some(round) = self.rounds.pop_front_if(|round| round.round <= upto) {
            let ReadRound { index, visible, requesters, .. } = round;
            answered.extend(requesters.into_iter().map(|requester| match requester {
                Requester::Caller(_) => (requester, visible),
                // A follower gets the full commit index. The leader may already expose part of a
                // slow-to-apply entry, and a follower's read must not return older data.
                Requester::Follower { .. } => (requester, index),
            }));
        }
        answered
    }

    /// Returns the tokens of all local reads. Followers learn from the new term that their requests
    /// are lost.
    pub(super) fn into_tokens(self) -> impl Iterator<Item = ReadToken> {
        let confirming = self.rounds.into_iter().flat_map(|round| round.requesters);
        confirming.chain(self.waiting).filter_map(|requester| match requester {
            Requester::Caller(token) => Some(token),
            Requester::Follower { .. } => None,
        })
    }
}

impl Leader {
    pub(crate) fn read(&mut self, core: &Core, token: ReadToken) -> Result<(), ReadError> {
        self.reads.add(core, Requester::Caller(token))
    }

    pub(crate) fn handle_read(&mut self, core: &mut Core, from: NodeId, request: u64) {
        let link = core.link_to(from).expect("the request arrived on this link");
        if self.reads.add(core, Requester::Follower { id: from, link, request }).is_err() {
            core.send(from, Message::ReadReply { term: core.term(), request, index: None });
        }
    }

    /// Starts a read-index round: one heartbeat per peer confirms every read that has arrived since
    /// the last `Ready`.
    pub(super) fn begin_round(&mut self, core: &mut Core) {
        if self.reads.waiting.is_empty() || !(self.is_ready(core) || core.bugs().read_before_noop())
        {
            return;
        }
        let round = core.begin_round();
        self.reads.begin(round, core.commit_index(), self.visible_index(core));
        if self.has_lease(core) || core.bugs().read_without_round() {
            self.complete_rounds(core, round);
        } else {
            self.maybe_complete_rounds(core); // The leader alone may be a quorum.
            self.send_heartbeats(core);
        }
    }

    pub(super) fn maybe_complete_rounds(&mut self, core: &mut Core) {
        let answered = self.reached_by_quorum(core, core.round(), |progress| progress.round);
        self.complete_rounds(core, confirmed_by(core, answered));
    }

    fn complete_rounds(&mut self, core: &mut Core, upto: Round) {
        for (requester, index) in self.reads.complete(upto) {
            match requester {
                Requester::Caller(token) => core.complete_reads([token], Ok(index)),
                Requester::Follower { id, link, request } if core.link_to(id) == Some(link) => {
                    let (term, index) = (core.term(), Some(index));
                    core.send(id, Message::ReadReply { term, request, index });
                }
                Requester::Follower { .. } => {}
            }
        }
    }

    /// Whether the leader holds a lease: a commit quorum has acknowledged a heartbeat that was sent
    /// less than one lease duration ago.
    pub(crate) fn has_lease(&self, core: &Core) -> bool {
        if core.config.lease.is_none() {
            return false;
        }
        let sent_at =
            self.reached_by_quorum(core, core.now(), |progress| progress.acked_heartbeat_at);
        let is_revoked = self.has_sent_timeout_now && !core.bugs().lease_kept_in_transfer();
        !is_revoked && lease::is_valid(&core.config, sent_at, core.now())
    }
}

/// Returns the newest heartbeat round that is confirmed once a quorum has replied to `round`.
/// Normally this is `round` itself. A deliberate bug for mutation tests confirms the next round
/// too.
fn confirmed_by(core: &Core, round: Round) -> Round {
    Round(round.0 + u64::from(core.bugs().earlier_round_confirms()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(reads: &mut Reads, token: u64, round: u64) {
        reads.waiting.push(Requester::Caller(ReadToken(token)));
        let index = LogIndex(10 + token);
        reads.begin(Round(round), index, index);
    }

    #[test]
    fn reply_completes_its_round_and_earlier_rounds_only() {
        let mut reads = Reads::default();
        for (token, round) in [(1, 4), (2, 7), (3, 8)] {
            asked(&mut reads, token, round);
        }
        let caller = |token| (Requester::Caller(ReadToken(token)), LogIndex(10 + token));
        assert_eq!(reads.complete(Round(7)), [caller(1), caller(2)]);
        assert_eq!(reads.count(), 1);
    }

    #[test]
    fn into_tokens_returns_each_local_read_once() {
        let mut reads = Reads::default();
        asked(&mut reads, 1, 1);
        reads.waiting.push(Requester::Follower { id: NodeId(2), link: Link(1), request: 9 });
        reads.waiting.push(Requester::Caller(ReadToken(2)));
        let failed: Vec<u64> = reads.into_tokens().map(|token| token.0).collect();
        assert_eq!(failed, [1, 2]);
    }
}
