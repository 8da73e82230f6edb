//! The last resort of a node whose old data leaves no room for the snapshot that it needs: it asks
//! the leader for permission to discard that data.
//!
//! The leader permits this only while the other voters are a working quorum, and another member has
//! the history. The node then records that it is recovering, stops, and starts again with an empty
//! log, as after `member rebuild`; see [`crate::recovery`].

use engine::Engine;
use engine::disk::Disk;
use raft::{Lane, Link, Micros, NodeId};
use state::SCALE_LEVEL;

use super::choice::snapshot_bytes;
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::timing::PEER_RESPONSE;

/// The log files that an empty node needs besides those for the snapshot.
const SPARE_SLOTS: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Discard {
    /// The leader that was asked, and when its answer is too late.
    asked: Option<(NodeId, Micros)>,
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
        let has_data = cx.raft.last_index().0 > 0;
        if failures >= cx.tuning.discard_failures_min
            && has_data
            && let Some(link) = cx.peers.link_supporting(leader, SCALE_LEVEL)
        {
            self.asked = Some((leader, cx.deadline(PEER_RESPONSE)));
            cx.out.send(leader, link, Lane::Bulk, PeerMessage::DiscardRequest);
        }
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

    /// Handles a permit, and returns whether this node should now discard its data. It keeps the
    /// data if a snapshot of `bytes` would not fit without it either.
    pub(super) fn is_permitted(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        bytes: u64,
    ) -> bool {
        let is_awaited = self.asked.take().is_some_and(|(id, until)| id == from && cx.now < until);
        is_awaited && cx.raft.leader() == Some(from) && bytes <= bytes_when_empty(cx.engine)
    }
}

/// Permits `peer` to discard its data if the other voters can do without its log.
pub(super) fn answer(cx: &mut Context<'_, impl Disk, impl Outbox>, peer: NodeId, link: Link) {
    let state = cx.state.read();
    if cx.raft.can_spare(peer) && state.level() >= SCALE_LEVEL {
        let permit = PeerMessage::DiscardPermit { snapshot_bytes: snapshot_bytes(&state) };
        cx.out.send(peer, link, Lane::Urgent, permit);
    }
}

/// Returns how much of a snapshot the space that this node now occupies could hold.
fn bytes_when_empty(engine: &Engine<impl Disk>) -> u64 {
    let status = engine.status();
    let checkpoints: u64 = engine.checkpoints().iter().map(|info| info.body_bytes).sum();
    let slots = (status.slots as u64).saturating_sub(SPARE_SLOTS);
    slots * engine.meta().slot_bytes + checkpoints + status.spare_bytes
}
