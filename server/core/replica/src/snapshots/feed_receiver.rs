//! Fills the gaps of the feed, and replaces its distrusted runs, with runs from one peer after
//! another.
//!
//! Each peer is asked for every gap in turn, so a gap that no peer can fill delays no other. If no
//! member has the first changes that the leader lacks, the leader compacts the feed past them, and
//! watches there get a final answer. A distrusted run never causes that, because only an operator
//! may give up a corrupt run. It is compacted only as part of the history before such changes.
//!
//! A node that is short of space fetches nothing. As the leader, it still *probes* its peers: it
//! asks for one change, only to learn whether they have it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use engine::disk::Disk;
use protocol::ChangePosition;
use raft::{Lane, Link, Micros, NodeId, Raft};
use state::{Command, EncodedRun, HistoryPart, Run, revision_after};

use super::history_copies::is_beyond_the_log;
use super::history_saver::HistorySaver;
use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::run_writer::{RunWriter, run_size};
use crate::space::has_space_for_history;
use crate::timing::{
    PEER_RETRY_US, PROPOSAL_RETRY_US, SPACE_RETRY_US, STALLED_TRANSFER, WARNING_INTERVAL_US,
};

/// The longest wait after the disk was short of space: an hour.
const BACKOFF_US_MAX: u64 = 3_600_000_000;

#[derive(Debug, Default)]
pub(super) struct FeedReceiver {
    pull: Option<Pull>,
    last_id: u64,
    /// The peer to ask next, or the first one with a higher ID.
    next_peer: u64,
    /// The current peer has been asked for the gaps before this position.
    cursor: ChangePosition,
    /// Whether the current peer has supplied a run since it was asked for the first gap.
    has_supplied: bool,
    /// The peers that have had nothing for any gap, since the last run arrived.
    exhausted: BTreeSet<NodeId>,
    /// When to look for a gap; `None` until the next tick, if the last look found none.
    due_at: Option<Micros>,
    /// For each peer that lacks the start of the first gap, the positions that it lacks from there
    /// on.
    lacking: BTreeMap<NodeId, Range<ChangePosition>>,
    compact_at: Micros,
    /// When a compaction may be logged again. Full disks need one for every log file they free.
    warn_at: Micros,
    /// No run is fetched before this time, because the disk was short of space.
    fetch_at: Micros,
    /// The wait after a shortage. It doubles whenever a fetch has ended in another shortage, so
    /// that a disk that is too small for the feed rarely fetches what it must drop again.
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
    is_first_gap: bool,
    is_probe: bool,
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
        self.saver.tick(cx, checkpointer, is_complete || self.is_exhausted(cx.raft));
        let has_failed = |pull: &mut Pull| {
            cx.peers.link(pull.peer) != Some(pull.link)
                || cx.is_overdue(pull.since, STALLED_TRANSFER)
        };
        if let Some(pull) = self.pull.take_if(has_failed) {
            self.pass(pull.peer, cx.now.plus(PEER_RETRY_US));
        }
        if !has_space_for_history(cx.engine) {
            let factor = if std::mem::take(&mut self.has_fetched) { 2 } else { 1 };
            self.backoff_us = (factor * self.backoff_us).clamp(SPACE_RETRY_US, BACKOFF_US_MAX);
            self.fetch_at = cx.now.plus(self.backoff_us);
        }
        if is_complete || !self.may_fetch(cx) {
            self.exhausted.clear();
        }
        if is_complete || !self.may_ask(cx) {
            // By the time of the next request, the peers may have fetched what they lack now.
            self.lacking.clear();
        } else {
            self.due_at.get_or_insert(cx.now);
        }
        is_complete && self.saver.is_saved()
    }

    /// Whether this node has a gap, but has saved all that the other members can supply.
    pub(super) fn has_all_available(&self, raft: &Raft) -> bool {
        self.is_exhausted(raft) && self.saver.is_saved()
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
            || !self.may_ask(cx)
        {
            return;
        }
        let (state, is_probe) = (cx.state.read(), !self.may_fetch(cx));
        let Some(first) = state.feed().gap() else { return };
        let next = state.feed().gap_from(self.cursor).filter(|_| !is_probe);
        if next.is_none() {
            (self.cursor, self.has_supplied) = (ChangePosition::default(), false);
        }
        let gap = next.unwrap_or(first.clone());
        let peers = cx.peers.links();
        let Some((peer, link)) = peers.min_by_key(|(id, _)| (id.0 < self.next_peer, *id)) else {
            return;
        };
        self.last_id += 1;
        let (after, is_first_gap) = (gap.start, gap == first);
        let until =
            if is_probe { ChangePosition { changes: after.changes + 1, ..after } } else { gap.end };
        let pull = PeerMessage::FeedPull { id: self.last_id, after, until };
        cx.out.send(peer, link, Lane::Bulk, pull);
        self.pull = Some(Pull { peer, link, since: cx.now, gap, is_first_gap, is_probe });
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
        let Some(pull) = self.pull.take_if(|_| id == self.last_id) else { return };
        let Pull { peer, gap, .. } = pull;
        if pull.is_first_gap {
            // Otherwise the peer may still apply these changes, or write their runs.
            let has_nothing =
                bytes.is_empty() && held_from == gap.start && is_beyond_the_log(cx.raft, peer);
            self.lacking.insert(peer, gap.start..if has_nothing { gap.end } else { held_from });
        }
        if pull.is_probe {
            let wait_us = if held_from > gap.start { PEER_RETRY_US } else { SPACE_RETRY_US };
            return self.pass(peer, cx.now.plus(wait_us));
        }
        if bytes.is_empty() {
            return self.skip_gap(cx, peer, gap.end);
        }
        // The peer skips the changes that it cannot supply.
        let start = Run::decode(bytes.clone()).map_or(gap.start, |run| run.start().max(gap.start));
        let (size, wanted) = (bytes.len() as u64, start..gap.end);
        let reason = match EncodedRun::received(bytes, &wanted, run_size(cx.engine, cx.tuning)) {
            Err(error) => Some(error.to_string()),
            Ok(run) => (!writer.append_fetched(cx, run))
                .then(|| "a value is too large for this node's log".to_owned()),
        };
        if let Some(reason) = reason {
            tracing::warn!(from = peer.0, reason, "history rejected; asking another peer");
            self.pass(peer, cx.now.plus(PROPOSAL_RETRY_US));
        } else {
            self.saver.received(size);
            self.exhausted.clear();
            (self.has_fetched, self.has_supplied) = (true, true);
            (self.next_peer, self.cursor, self.due_at) = (peer.0, start, Some(cx.now));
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
        let Range { start, mut end } = cx.state.read().feed().first_absent()?;
        for peer in cx.raft.peers() {
            end = end.min(self.lacking.get(&peer.id).filter(|it| it.contains(&start))?.end);
        }
        let revision = revision_after(end);
        self.compact_at = cx.now.plus(PROPOSAL_RETRY_US);
        if cx.now >= self.warn_at {
            self.warn_at = cx.now.plus(WARNING_INTERVAL_US);
            tracing::warn!("no member has all changes below revision {revision}; compacting them");
        }
        Some(Command::CompactPart { part: HistoryPart::Feed, revision })
    }

    /// Asks `peer`, which has nothing for the gap that ends at `end`, for the next gap. After the
    /// last gap, moves on to the next peer.
    fn skip_gap(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        end: ChangePosition,
    ) {
        if cx.state.read().feed().gap_from(end).is_some() {
            (self.next_peer, self.cursor, self.due_at) = (peer.0, end, Some(cx.now));
            return;
        }
        if !self.has_supplied {
            self.exhausted.insert(peer);
        }
        self.pass(peer, cx.now.plus(PEER_RETRY_US));
    }

    /// Moves on to the peer after `peer` at the time `at`, beginning with the first gap.
    fn pass(&mut self, peer: NodeId, at: Micros) {
        (self.next_peer, self.due_at) = (peer.0.saturating_add(1), Some(at));
        (self.cursor, self.has_supplied) = (ChangePosition::default(), false);
    }

    fn is_exhausted(&self, raft: &Raft) -> bool {
        let has_nothing = |id: &NodeId| *id == raft.id() || self.exhausted.contains(id);
        !self.exhausted.is_empty() && raft.membership().members().iter().all(has_nothing)
    }

    /// Lets this node fetch runs as soon as it has space, because a peer is about to discard them.
    pub(super) fn end_backoff(&mut self) {
        self.fetch_at = Micros(0);
    }

    /// Whether this node has had space for further runs for long enough to fetch them.
    pub(super) fn may_fetch(&self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        cx.now >= self.fetch_at && has_space_for_history(cx.engine)
    }

    fn may_ask(&self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        self.may_fetch(cx) || cx.raft.is_leader_ready()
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
