//! Paces the disk reads of the watches that replay the feed.
//!
//! A replay reads as fast as the disk and the cores allow, and would delay every commit. Its reads
//! therefore wait in one queue, whose rate falls while commits are slower than usual.

use std::collections::VecDeque;

use engine::disk::Disk;
use engine::{Pin, ValueRequest};
use raft::{LogIndex, Micros};

use crate::commit_timer::Commits;
use crate::context::Context;
use crate::input::{Outbox, ReplyTo};
use crate::pacer::Pacer;
use crate::values::{FeedReader, Purpose, Values};

/// A replay reads up to this many times the bytes that its changes took in the log, because a run
/// also has the previous items.
const READ_AMPLIFICATION: u64 = 2;

/// The reads of the feed that wait for the pacer, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    waiting: VecDeque<FeedRead>,
    pacer: Pacer,
}

/// The fields of an [`Input::FetchFeed`](crate::Input::FetchFeed).
#[derive(Debug)]
pub(crate) struct FeedRead {
    pub(crate) reply_to: ReplyTo,
    pub(crate) run: Box<ValueRequest>,
    pub(crate) wanted: Vec<ValueRequest>,
    pub(crate) pin: Pin,
}

impl Replays {
    pub(crate) fn push(&mut self, read: FeedRead) {
        self.waiting.push_back(read);
    }

    /// Starts the reads that the pacer admits, or all of them during a shutdown.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        commits: Commits,
    ) {
        let log_multiple = READ_AMPLIFICATION * self.waiting.len() as u64;
        let bytes_after = |index: LogIndex| cx.engine.log_bytes_after(index.0);
        self.pacer.observe(cx.now, commits, cx.raft.last_index(), log_multiple, bytes_after);
        while let Some(FeedRead { reply_to, run, wanted, pin }) =
            self.waiting.pop_front_if(|_| !cx.is_running() || self.pacer.admits(cx.now))
        {
            self.pacer.sent(wanted.iter().map(|it| it.value_bytes as usize).sum(), cx.now);
            values.read(cx.engine, Purpose::Feed(FeedReader::Client(reply_to), *run), wanted);
            // The engine's read now keeps the log files from being reused.
            drop(pin);
        }
    }

    /// When the pacer admits the next read, if one is waiting.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.pacer.next_due()
    }
}
