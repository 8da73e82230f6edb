//! Follower reads (thesis, section 6.4). All reads of one event-loop iteration share one read-index
//! request to the leader.

use std::collections::VecDeque;

use crate::core::Core;
use crate::follower::Follower;
use crate::{LogIndex, Message, ReadError, ReadToken};

/// One read-index request to the leader, with the reads that it serves.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Question {
    request: u64,
    /// The tick at which the request was sent.
    asked: u64,
    tokens: Vec<ReadToken>,
}

/// A follower's pending reads.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Questions {
    waiting: Vec<ReadToken>,
    asked: VecDeque<Question>,
}

impl Questions {
    fn count(&self) -> usize {
        self.waiting.len() + self.asked.iter().map(|question| question.tokens.len()).sum::<usize>()
    }

    /// Removes the requests that match `is_over` and returns their tokens.
    fn take(&mut self, is_over: impl Fn(&Question) -> bool) -> Vec<ReadToken> {
        let mut taken = Vec::new();
        self.asked.retain_mut(|question| {
            let ends = is_over(question);
            if ends {
                taken.append(&mut question.tokens);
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
        if self.questions.count() >= core.config.reads_max as usize {
            return Err(ReadError::Full);
        }
        self.questions.waiting.push(token);
        Ok(())
    }

    /// Sends the leader one request for all reads that have arrived since the last `Ready`.
    pub(super) fn ask_leader(&mut self, core: &mut Core) {
        let Some(leader) = self.leader.filter(|_| !self.questions.waiting.is_empty()) else {
            return;
        };
        let request = core.fresh_number();
        let tokens = std::mem::take(&mut self.questions.waiting);
        self.questions.asked.push_back(Question { request, asked: core.ticks(), tokens });
        core.send(leader, Message::Read { term: core.term(), request });
    }

    /// Completes the reads of `request`. A reply to an expired request is ignored.
    pub(crate) fn handle_read_reply(
        &mut self,
        core: &mut Core,
        request: u64,
        index: Option<LogIndex>,
    ) {
        let tokens = self.questions.take(|question| question.request == request);
        core.answer_reads(tokens, index.ok_or(ReadError::Full));
    }

    /// Fails requests older than an election timeout, because the request or its reply may have
    /// been lost.
    pub(crate) fn give_up_questions(&mut self, core: &mut Core) {
        let late = self.questions.take(|question| !core.is_recent(question.asked));
        core.answer_reads(late, Err(ReadError::Unanswered));
    }
}
