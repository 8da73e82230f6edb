//! Follower reads (thesis, section 6.4). All reads of one event-loop iteration share one read-index
//! request to the leader.

use std::collections::VecDeque;

use crate::core::Core;
use crate::follower::Follower;
use crate::{LogIndex, Message, NodeId, ReadError, ReadToken};

/// One read-index request to the leader, with the reads that it serves.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ReadRequest {
    request: u64,
    /// The tick at which the request was sent.
    sent_at: u64,
    tokens: Vec<ReadToken>,
}

/// A follower's pending reads.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct PendingReads {
    waiting: Vec<ReadToken>,
    in_flight: VecDeque<ReadRequest>,
}

impl PendingReads {
    fn count(&self) -> usize {
        self.waiting.len()
            + self.in_flight.iter().map(|pending| pending.tokens.len()).sum::<usize>()
    }

    /// Removes the in-flight read-index requests that match `is_over`, and returns the tokens of
    /// their reads.
    fn take(&mut self, is_over: impl Fn(&ReadRequest) -> bool) -> Vec<ReadToken> {
        let mut taken = Vec::new();
        self.in_flight.retain_mut(|pending| {
            let ends = is_over(pending);
            if ends {
                taken.append(&mut pending.tokens);
            }
            !ends
        });
        taken
    }

    /// Removes all pending reads and returns their tokens.
    pub(crate) fn drain(&mut self) -> Vec<ReadToken> {
        let mut tokens = self.take(|_| true);
        tokens.append(&mut self.waiting);
        tokens
    }
}

impl Follower {
    pub(crate) fn read(&mut self, core: &Core, token: ReadToken) -> Result<(), ReadError> {
        if self.leader.is_none() {
            return Err(ReadError::NotLeader { leader: None });
        }
        if self.reads.count() >= core.config.reads_max as usize {
            return Err(ReadError::Full);
        }
        self.reads.waiting.push(token);
        Ok(())
    }

    /// Sends the leader one request for all reads that have arrived since the last `Ready`.
    pub(super) fn request_read_index(&mut self, core: &mut Core) {
        let Some(leader) = self.leader.filter(|_| !self.reads.waiting.is_empty()) else {
            return;
        };
        let request = core.next_id();
        let tokens = std::mem::take(&mut self.reads.waiting);
        self.reads.in_flight.push_back(ReadRequest { request, sent_at: core.ticks(), tokens });
        core.send(leader, Message::Read { term: core.term(), request });
    }

    /// Handles a new connection to `peer`. Requests that were made without a connection to the
    /// leader were never sent, so the next `Ready` repeats them.
    pub(crate) fn resend_reads(&mut self, peer: NodeId) {
        if self.leader == Some(peer) {
            self.reads.waiting = self.reads.drain();
        }
    }

    /// Completes the reads of `request`. A reply to an expired request is ignored.
    pub(crate) fn handle_read_reply(
        &mut self,
        core: &mut Core,
        request: u64,
        index: Option<LogIndex>,
    ) {
        let tokens = self.reads.take(|pending| pending.request == request);
        core.complete_reads(tokens, index.ok_or(ReadError::Full));
    }

    /// Fails requests that have been unanswered for too long. A live leader gets much more time than
    /// a silent one, because its reply may wait for a slow link or for its first commit.
    pub(crate) fn expire_reads(&mut self, core: &mut Core) {
        let is_alive = self.hears_its_leader(core) && !core.bugs().fixed_timeouts();
        let timeout = if is_alive { core.allowance_max() } else { core.election_timeout() };
        let late = self.reads.take(|pending| core.ticks() - pending.sent_at >= timeout);
        core.complete_reads(late, Err(ReadError::Unanswered));
    }
}
