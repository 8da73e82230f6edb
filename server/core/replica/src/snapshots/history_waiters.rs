//! The watches that wait for history that this node is still fetching, or writing to a run.
//!
//! A short wait keeps a watch alive across a snapshot. After a longer one, another node serves its
//! client better.

use engine::disk::Disk;
use protocol::{Certainty, Error, ErrorCode};
use raft::Micros;
use state::RevisionError;

use crate::answers::shutting_down;
use crate::context::Context;
use crate::input::{Answer, Outbox, ReplyTo};
use crate::timing::CATCH_UP;

/// Each waiter has the first revision that it needs, and the time at which it began to wait.
#[derive(Debug, Default)]
pub(super) struct HistoryWaiters(Vec<(ReplyTo, u64, Micros)>);

impl HistoryWaiters {
    pub(super) fn push(&mut self, reply_to: ReplyTo, revision: u64, now: Micros) {
        self.0.push((reply_to, revision, now));
    }

    /// Answers the waiters whose history has arrived, whose time is up, or whose node is stopping.
    pub(super) fn answer(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if self.0.is_empty() {
            return;
        }
        self.0.retain(|&(reply_to, revision, since)| {
            if !cx.state.read().feed().lacks(revision) {
                cx.out.answer(reply_to, Answer::ReadNow);
            } else if !cx.is_running() {
                cx.fail(reply_to, shutting_down(Certainty::NotDone));
            } else if cx.is_overdue(since, CATCH_UP) {
                let message = RevisionError::Missing { revision }.to_string();
                cx.fail(reply_to, Error::not_done(ErrorCode::Unavailable, message));
            } else {
                return true;
            }
            false
        });
    }
}
