//! The last resort of a node whose old data leaves no room for the snapshot that it needs: it asks
//! the leader for permission to discard that data.
//!
//! The leader permits this only once a quorum of other voters has answered after the request and
//! has committed the leader's log. Another member must have the history, unless the leader has no
//! space for it. The node then records its vote and its last entry, stops, and starts again with an
//! empty log; see [`crate::recovery`].
//!
//! The node may lack disk space or memory. The leader does not answer a request that it denies. A
//! node that lacks only memory therefore installs the next offered snapshot beyond its limit,
//! because the cluster may need this node for its quorum.

use std::collections::BTreeMap;

use engine::Engine;
use engine::disk::Disk;
use raft::{Lane, Link, LogId, Micros, NodeId, RollCall};

use super::choice::snapshot_bytes;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::timing::PEER_RESPONSE;

/// The log files that an empty node needs besides those for the snapshot.
const SPARE_SLOTS: u64 = 2;

/// How many snapshots in a row a node rejects for lack of memory. Their backoffs take 3 s in total.
const MEMORY_REJECTIONS_MAX: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Discard {
    /// The leader that was asked, when its answer is too late, and this node's last entry then.
    asked: Option<(NodeId, Micros, LogId)>,
    /// Whether the last request was for memory.
    lacks_memory: bool,
    /// The applied index at the last rejection for memory, and the rejections at that index.
    memory_rejections: (u64, u32),
}

/// On the leader, the requests that wait for the other voters to answer.
#[derive(Debug, Default)]
pub(super) struct DiscardRequests {
    waiting: BTreeMap<NodeId, (Link, RollCall, Micros)>,
}

impl Discard {
    /// Asks `leader` if enough attempts have failed. Must precede the rejection of the attempt, so
    /// that the leader still knows that this node needs a snapshot.
    pub(super) fn ask(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        leader: NodeId,
        failures: u32,
    ) {
        if failures >= cx.tuning.discard_failures_min
            && let Some(link) = link_for_request(cx, leader)
        {
            self.send_request(cx, leader, link);
            self.lacks_memory = false;
        }
    }

    /// Handles an attempt for which two states do not fit in memory. Returns whether the caller
    /// must reject the attempt; otherwise it continues.
    pub(super) fn rejects_for_memory(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        leader: NodeId,
    ) -> bool {
        let (applied, (index, count)) = (cx.state.read().applied_index(), self.memory_rejections);
        let earlier = if index == applied { count } else { 0 };
        let link = link_for_request(cx, leader).filter(|_| earlier < MEMORY_REJECTIONS_MAX);
        let Some(link) = link else { return false };
        self.memory_rejections = (applied, earlier + 1);
        // After the first rejection, the leader sends the log if it has that. The backoff also lets
        // the leader notice a voter that became unreachable just as this node returned.
        if earlier > 0 {
            self.send_request(cx, leader, link);
            self.lacks_memory = true;
        }
        true
    }

    fn send_request(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        leader: NodeId,
        link: Link,
    ) {
        self.asked = Some((leader, cx.deadline(PEER_RESPONSE), cx.raft.discard().last));
        cx.out.send(leader, link, Lane::Bulk, PeerMessage::DiscardRequest);
    }

    /// Withdraws the request when `leader` begins another attempt, which has not failed yet.
    pub(super) fn begin_attempt(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        leader: NodeId,
    ) {
        self.asked = None;
        self.ask(cx, leader, 0);
    }

    /// Handles a permit, and returns whether this node should now discard its data. A node that
    /// lacks disk space keeps the data if a snapshot of `bytes` would not fit without it either.
    pub(super) fn is_permitted(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        bytes: u64,
    ) -> bool {
        // The permit covers no entry that has arrived since the request.
        let is_awaited = self.asked.take().is_some_and(|(id, until, last)| {
            id == from && cx.now < until && last == cx.raft.discard().last
        });
        is_awaited
            && cx.raft.leader() == Some(from)
            && (self.lacks_memory || bytes <= bytes_when_empty(cx.engine))
    }
}

impl DiscardRequests {
    /// Asks all peers to answer, if `peer` needs a snapshot from this node.
    pub(super) fn open(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
    ) {
        if cx.raft.needs_snapshot(peer)
            && let Some(call) = cx.raft.roll_call()
        {
            self.waiting.insert(peer, (link, call, cx.deadline(PEER_RESPONSE)));
        }
    }

    /// Removes and returns the requests of the peers whose log the other voters can do without.
    pub(super) fn take_spared(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
    ) -> Vec<(NodeId, Link, RollCall)> {
        self.waiting.retain(|_, (_, _, until)| cx.now < *until);
        let spared = self.waiting.extract_if(.., |peer, it| cx.raft.can_spare(*peer, it.1));
        spared.map(|(peer, (link, call, _))| (peer, link, call)).collect()
    }
}

/// Returns the link to `leader`, if this node has data to discard.
fn link_for_request(cx: &Context<'_, impl Disk, impl Outbox>, leader: NodeId) -> Option<Link> {
    cx.peers.link(leader).filter(|_| cx.raft.last_index().0 > 0)
}

/// Permits `peer` to discard its data.
pub(super) fn permit(cx: &mut Context<'_, impl Disk, impl Outbox>, peer: NodeId, link: Link) {
    let permit = PeerMessage::DiscardPermit { snapshot_bytes: snapshot_bytes(&cx.state.read()) };
    cx.out.send(peer, link, Lane::Urgent, permit);
}

/// Returns how much of a snapshot fits into the space that this node now occupies, and the free
/// space beside it.
fn bytes_when_empty(engine: &Engine<impl Disk>) -> u64 {
    let status = engine.status();
    let checkpoints: u64 = engine.checkpoints().iter().map(|info| info.body_bytes).sum();
    let slot_bytes = engine.meta().slot_bytes;
    let used_bytes = status.slots as u64 * slot_bytes + checkpoints + status.spare_bytes;
    let total_bytes = used_bytes.saturating_add(engine.unused_bytes().unwrap_or(0));
    total_bytes.saturating_sub(SPARE_SLOTS * slot_bytes)
}
