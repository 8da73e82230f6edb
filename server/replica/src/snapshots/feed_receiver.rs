//! Fills the gaps of the feed, and replaces its distrusted runs, with runs from one peer after
//! another.
//!
//! The directory of runs records the progress, so each request simply asks for the first gap. If no
//! member has the start of a gap, the leader compacts the feed past it, and watches there get a
//! final answer. It never does so for a corrupt run, which only an operator may give up.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use engine::disk::Disk;
use protocol::ChangePosition;
use raft::{Lane, Link, Micros, NodeId};
use state::{Command, EncodedRun, FEED_LEVEL, HistoryPart, revision_after};

use super::history_saver::HistorySaver;
use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::run_writer::{RunWriter, run_size};
use crate::space::has_space_for_history;
use crate::timing::{PEER_RETRY_US, PROPOSAL_RETRY_US, SPACE_RETRY_US, STALLED_TRANSFER};

/// The longest wait after the disk was full: an hour.
const BACKOFF_US_MAX: u64 = 3_600_000_000;

#[derive(Debug, Default)]
pub(super) struct FeedReceiver {
    pull: Option<Pull>,
    last_id: u64,
    /// The peer to ask next, or the first one with a higher ID.
    next_peer: u64,
    /// When to look for a gap; `None` until the next tick, if the last look found none.
    due_at: Option<Micros>,
    /// For each peer that lacks the start of a gap, the positions that it lacks from there on.
    lacking: BTreeMap<NodeId, Range<ChangePosition>>,
    compact_at: Micros,
    /// How long to wait after the disk was full. It doubles whenever fetched runs have been
    /// discarded again, so that a disk that is too small for the feed is rarely full.
    backoff_us: u64,
    has_fetched: bool,
    saver: HistorySaver,
}

#[derive(Debug)]
struct Pull {
    peer: NodeId,
    link: Link,
    since: Micros,
    gap: Range<ChangePosition>,
}

impl FeedReceiver {
    /// Ends a request that has failed, and saves the progress. Returns whether this node has the
    /// whole feed, and keeps it across a restart.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
    ) -> bool {
        let is_complete = cx.state.read().feed().gap().is_none();
        self.saver.tick(cx, checkpointer, is_complete);
        let has_failed = |pull: &mut Pull| {
            cx.peers.link(pull.peer) != Some(pull.link)
                || cx.is_overdue(pull.since, STALLED_TRANSFER)
        };
        if let Some(pull) = self.pull.take_if(has_failed) {
            self.pass(pull.peer, cx.now);
        }
        if is_complete || !has_space_for_history(cx.engine) {
            // By the time of the next gap, the peers may have fetched what they lack now.
            self.lacking.clear();
        }
        if !has_space_for_history(cx.engine) {
            if std::mem::take(&mut self.has_fetched) {
                self.backoff_us = (2 * self.backoff_us).clamp(SPACE_RETRY_US, BACKOFF_US_MAX);
            }
            self.due_at = Some(cx.now.plus(self.backoff_us));
        } else if !is_complete {
            self.due_at.get_or_insert(cx.now);
        }
        is_complete && self.saver.is_saved()
    }

    /// Requests the next run, once the last one is durable.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        writer: &RunWriter,
    ) {
        if self.pull.is_some()
            || writer.has_fetched()
            || self.due_at.take_if(|at| *at <= cx.now).is_none()
        {
            return;
        }
        let gap = cx.state.read().feed().gap();
        let Some(gap) = gap.filter(|_| has_space_for_history(cx.engine)) else { return };
        let linked = cx.peers.linked().into_iter();
        let peers = linked.filter_map(|id| Some((id, cx.peers.link_supporting(id, FEED_LEVEL)?)));
        let Some((peer, link)) = peers.min_by_key(|(id, _)| (id.0 < self.next_peer, *id)) else {
            return;
        };
        self.last_id += 1;
        let pull = PeerMessage::FeedPull { id: self.last_id, after: gap.start, until: gap.end };
        cx.out.send(peer, link, Lane::Bulk, pull);
        self.pull = Some(Pull { peer, link, since: cx.now, gap });
    }

    /// Handles the reply to the request `id`; see [`PeerMessage::FeedRun`].
    pub(super) fn run_arrived(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        writer: &mut RunWriter,
        id: u64,
        held_from: ChangePosition,
        bytes: Bytes,
    ) {
        let Some(Pull { peer, gap, .. }) = self.pull.take_if(|_| id == self.last_id) else {
            return;
        };
        self.lacking.insert(peer, gap.start..held_from);
        if bytes.is_empty() {
            return self.pass(peer, cx.now);
        }
        let size = bytes.len() as u64;
        let reason = match EncodedRun::received(bytes, &gap, run_size(cx.engine, cx.tuning)) {
            Err(error) => Some(error.to_string()),
            Ok(run) => (!writer.append_fetched(cx, run))
                .then(|| "a value is too large for this node's log".to_owned()),
        };
        if let Some(reason) = reason {
            tracing::warn!(from = peer.0, reason, "history rejected; asking another peer");
            self.pass(peer, cx.now);
            self.due_at = Some(cx.now.plus(PROPOSAL_RETRY_US));
        } else {
            self.saver.received(size);
            self.has_fetched = true;
            (self.next_peer, self.due_at) = (peer.0, Some(cx.now));
        }
    }

    /// Returns the compaction of a gap that no member can fill, if this node leads.
    pub(super) fn due_compaction(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
    ) -> Option<Command> {
        if !cx.raft.is_leader_ready() || !cx.is_running() || cx.now < self.compact_at {
            return None;
        }
        let state = cx.state.read();
        let start = state.feed().gap()?.start;
        let mut end = state.feed().next_held(start);
        for peer in cx.raft.peers() {
            end = end.min(self.lacking.get(&peer.id).filter(|it| it.contains(&start))?.end);
        }
        let revision = (end > start).then(|| revision_after(end))?;
        self.compact_at = cx.now.plus(PROPOSAL_RETRY_US);
        tracing::warn!("no member has all changes below revision {revision}; compacting them");
        Some(Command::CompactPart { part: HistoryPart::Feed, revision })
    }

    /// Turns to the peer after `peer`, which has supplied nothing.
    fn pass(&mut self, peer: NodeId, now: Micros) {
        (self.next_peer, self.due_at) = (peer.0.saturating_add(1), Some(now.plus(PEER_RETRY_US)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    /// Regression: an old answer made the leader compact a gap that the peer could have filled.
    #[test]
    fn answers_about_a_gap_are_forgotten_once_it_is_filled() {
        let (mut node, mut receiver) = (Fixture::follower(), FeedReceiver::default());
        receiver.lacking.insert(NodeId(2), 1.into()..9.into());
        receiver.tick(&mut node.cx(), &mut Checkpointer::new(1 << 20));
        assert!(receiver.lacking.is_empty());
    }
}
