//! Chooses and pins the checkpoint of each outgoing snapshot, and drives the attempts.
//!
//! If part of a checkpoint is unreadable both here and on peers, the checkpoint is retried only
//! after a backoff. A newer checkpoint may not need the lost data, or a peer may supply it later.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{CheckpointInfo, Engine, ReadError, SpaceLevel};
use raft::{Lane, Link, Micros, NodeId, SendId};

use super::backoff::Backoff;
use super::outgoing::{Outgoing, READ_ID_BIT, Request};
use crate::context::Context;
use crate::input::Outbox;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::timing::{CHECKPOINT, STALLED_TRANSFER};
use crate::values::Values;

/// A snapshot that the Raft core has ordered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) send: SendId,
    pub(super) peer: NodeId,
    pub(super) link: Link,
    /// The oldest checkpoint that is worth sending.
    pub(super) index_min: u64,
    pub(super) since: Micros,
}

/// All outgoing snapshots.
#[derive(Debug, Default)]
pub(super) struct Senders {
    sending: BTreeMap<u64, Outgoing>,
    /// Outgoing snapshots that cannot start until a suitable checkpoint exists.
    waiting: Vec<Order>,
    /// The index of the newest checkpoint that could not be read. During the backoff, only newer
    /// checkpoints are sent.
    unreadable_index: u64,
    backoff: Backoff,
    /// The interrupted snapshot transfers, by peer. Each value is the index of the checkpoint that
    /// is kept for resuming, and the time until which it is kept.
    interrupted: BTreeMap<NodeId, (u64, Micros)>,
}

impl Senders {
    /// Chooses a checkpoint to send as a snapshot, and pins it against deletion. Prefers a
    /// checkpoint that the peer has partly received, and otherwise takes the newest. If no
    /// checkpoint can be sent, queues the order and returns `None`.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        order: Order,
    ) -> Option<CheckpointInfo> {
        let Order { send, peer, link, index_min, since } = order;
        let begun = self.interrupted.remove(&peer).map(|(index, _)| index);
        let may_wait =
            !cx.is_overdue(since, CHECKPOINT) && cx.engine.space_level() == SpaceLevel::Plenty;
        let newest = cx.engine.checkpoints().first().map(|info| info.at.index);
        let newest = newest.filter(|index| *index >= index_min || !may_wait);
        let may_retry = self.backoff.is_over(cx.now);
        let may_send = |index: &u64| may_retry || *index > self.unreadable_index;
        let index = begun.filter(may_send).or(newest.filter(may_send));
        let pinned = index.and_then(|index| cx.engine.pin_checkpoint(index));
        if let Some(index) = begun {
            cx.engine.unpin_checkpoint(index);
        }
        let Some(info) = pinned else {
            self.waiting.push(order);
            return None;
        };
        self.sending.insert(send.0, Outgoing::new(send, peer, link, info));
        Some(info)
    }

    /// Whether any snapshot waits for a checkpoint, is being sent, or is being installed by its
    /// peer.
    pub(super) fn is_active(&self) -> bool {
        !self.sending.is_empty() || !self.waiting.is_empty()
    }

    /// Whether an order has waited too long for a checkpoint.
    pub(super) fn is_overdue(&self, cx: &Context<'_, impl Disk, impl Outbox>) -> bool {
        self.waiting.iter().any(|order| cx.is_overdue(order.since, CHECKPOINT))
    }

    /// Removes and returns the snapshot transfers that wait for a checkpoint.
    pub(super) fn take_waiting(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.waiting)
    }

    /// Ends an attempt to send a snapshot. If its link was lost, the checkpoint stays pinned for a
    /// while so that the receiver can resume.
    pub(super) fn end(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, send: SendId) {
        self.waiting.retain(|order| order.send != send);
        let Some(Outgoing { peer, link, info, offset, .. }) = self.sending.remove(&send.0) else {
            return;
        };
        if cx.peers.link(peer) == Some(link) || offset == 0 {
            return cx.engine.unpin_checkpoint(info.at.index);
        }
        let kept = (info.at.index, cx.deadline(STALLED_TRANSFER));
        if let Some((before, _)) = self.interrupted.insert(peer, kept) {
            cx.engine.unpin_checkpoint(before);
        }
    }

    /// Releases the checkpoints that were kept for interrupted transfers, once their resume timeout
    /// has passed. If disk space is low, releases all of them immediately.
    pub(super) fn tick<D: Disk>(&mut self, engine: &mut Engine<D>, now: Micros) {
        if engine.space_level() != SpaceLevel::Plenty {
            return self.forget(engine);
        }
        let is_expired = |_: &NodeId, (_, until): &mut (u64, Micros)| now >= *until;
        for (_, (index, _)) in self.interrupted.extract_if(.., is_expired) {
            engine.unpin_checkpoint(index);
        }
    }

    /// Unpins the checkpoints of all interrupted transfers.
    pub(super) fn forget<D: Disk>(&mut self, engine: &mut Engine<D>) {
        for (index, _) in std::mem::take(&mut self.interrupted).into_values() {
            engine.unpin_checkpoint(index);
        }
    }

    /// Handles a receiver's request, and returns whether it can be served.
    pub(super) fn request(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        send: SendId,
        request: Request,
    ) -> bool {
        let sending = self.sending.get_mut(&send.0).filter(|sending| sending.peer == from);
        sending.is_some_and(|sending| sending.request(request, cx.now))
    }

    /// Handles a completed read of checkpoint bytes.
    pub(super) fn body_arrived(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        result: Result<Bytes, ReadError>,
    ) {
        let send = SendId(id & !READ_ID_BIT);
        let arrived = self.sending.get_mut(&send.0).map(|sending| sending.body_arrived(cx, result));
        if let Some(Err(error)) = arrived {
            self.abort(cx, send, &error);
        }
    }

    /// Handles a completed read of the next chunk's values.
    pub(super) fn values_arrived(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        send: SendId,
        values: Vec<Result<Bytes, ReadError>>,
    ) {
        let arrived = self.sending.get_mut(&send.0).map(|sending| sending.values_arrived(values));
        if let Some(Err(error)) = arrived {
            self.abort(cx, send, &error);
        }
    }

    /// Advances every attempt as far as it can go without waiting.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        pacer: &mut Pacer,
        values: &mut Values,
    ) {
        let failed = self.sending.iter_mut().filter_map(|(send, sending)| {
            let offset = sending.offset;
            let result = sending.advance(cx, pacer, values);
            if sending.offset > offset {
                pacer.snapshot_advanced(cx.now);
            }
            Some((SendId(*send), result.err()?))
        });
        for (send, error) in failed.collect::<Vec<_>>() {
            self.abort(cx, send, &error);
        }
    }

    fn abort(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, send: SendId, error: &str) {
        let Some(&Outgoing { peer, link, info, .. }) = self.sending.get(&send.0) else { return };
        tracing::warn!(error, %peer, "cannot read a snapshot that a peer needs");
        cx.out.send(peer, link, Lane::Bulk, PeerMessage::SnapshotGone { send });
        self.unreadable_index = self.unreadable_index.max(info.at.index);
        self.backoff.begin(cx.now);
    }
}
