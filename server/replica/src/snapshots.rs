//! Snapshot transfer between peers. The receiver pulls the snapshot chunk by chunk.
//!
//! The sender pins its newest checkpoint until the Raft core ends the attempt. The checkpoint holds
//! only the disk locations of large values, so the sender inserts those values as it streams. The
//! receiver writes the values to its own disk, rebuilds the state, and writes it as a checkpoint.
//! No old data is touched before that file is durable and verified (pitfall P18). If the disk fills
//! up, the receiver discards everything it has written and retries after a backoff (P17).
//!
//! An interrupted transfer resumes at its offset: the sender keeps the checkpoint pinned for a
//! while, and the receiver keeps what it has received, even across a restart.

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, ReadError};
use raft::{Lane, Link, LogIndex, Micros, NodeId, SendId, SnapshotMeta, SnapshotOrder};

use self::backoff::Backoff;
use self::receiver::{Attempt, Receiver};
use self::sender::{SendContext, Senders};
use crate::checkpointer::Checkpointer;
use crate::context::Context;
use crate::input::Outbox;
use crate::log_store::log_id_of;
use crate::peer_message::PeerMessage;
use crate::values::Values;

mod backoff;
mod install;
mod receiver;
mod resume;
mod sender;

pub(crate) use self::install::Installed;

/// How long the sender and the receiver keep an interrupted snapshot transfer, so that it can
/// resume.
const RESUME_TIMEOUT_US: u64 = 60_000_000;

/// The size of a snapshot chunk, the unit in which a snapshot is transferred. A chunk is larger if
/// a single value needs more space.
const CHUNK_BYTES: usize = 1 << 20;

/// The outgoing snapshots, and the incoming one if there is any.
pub(crate) struct SnapshotTransfer {
    senders: Senders,
    receiver: Option<Receiver>,
    /// The deadline for resuming a partially received snapshot, after which the snapshot is
    /// discarded. The first tick after an interruption sets the deadline.
    resume_until: Option<Micros>,
    /// Backoff after a snapshot install ran out of space.
    backoff: Backoff,
    /// The largest batch of received values, in bytes, that the local log accepts as one record.
    value_bytes_max: usize,
}

impl SnapshotTransfer {
    /// Creates the component, and restores any snapshot that was partially received before a
    /// restart. Blocks on disk I/O.
    pub(crate) fn new(engine: &mut Engine<impl Disk>, value_bytes_max: usize) -> SnapshotTransfer {
        SnapshotTransfer {
            senders: Senders::default(),
            receiver: Receiver::of_parts(engine, value_bytes_max),
            resume_until: None,
            backoff: Backoff::default(),
            value_bytes_max,
        }
    }

    /// Executes the Raft core's order to start or stop sending or installing a snapshot. If there
    /// is no checkpoint to send as a snapshot, requests one.
    pub(crate) fn handle_order(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        order: SnapshotOrder,
        checkpointer: &mut Checkpointer,
    ) {
        match order {
            SnapshotOrder::Send { id, peer, link } => {
                match self.senders.begin(cx.engine, (id, peer, link)) {
                    Some(info) => {
                        let last = log_id_of(info.at);
                        let membership = cx.raft.membership_at(last.index).cloned();
                        let membership =
                            membership.expect("the log has the checkpoint's membership");
                        cx.raft.snapshot_offered(id, SnapshotMeta { last, membership });
                    }
                    None => checkpointer.request(),
                }
            }
            SnapshotOrder::StopSending { id } => {
                self.senders.end(cx.engine, id, (cx.peers, cx.now));
            }
            SnapshotOrder::Install { id, meta, from, send } => {
                self.install(cx, Attempt { id, from, send }, meta);
            }
            SnapshotOrder::StopInstalling { id } => self.stop_installing(cx.engine, id),
        }
    }

    /// Retries the outgoing snapshots that could not start because no usable checkpoint existed.
    pub(crate) fn offer_waiting(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
    ) {
        for (id, peer, link) in self.senders.take_waiting() {
            self.handle_order(cx, SnapshotOrder::Send { id, peer, link }, checkpointer);
        }
    }

    /// Discards interrupted snapshot transfers that were not resumed in time. Also retries outgoing
    /// snapshots once the backoff after an unreadable checkpoint has ended.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        checkpointer: &mut Checkpointer,
    ) {
        self.expire_partial(cx, applied);
        self.senders.tick(cx.engine, cx.now);
        if self.senders.may_try_again() {
            self.offer_waiting(cx, checkpointer);
        }
    }

    /// Serves a peer's request for the chunk at `offset`, or tells the peer that the transfer is
    /// gone.
    pub(crate) fn handle_pull(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        (from, link): (NodeId, Link),
        (send, offset): (SendId, u64),
        values: &mut Values,
    ) {
        let sender = &mut SendContext { engine: cx.engine, values, out: cx.out };
        if !self.senders.pull(sender, (from, send), offset) {
            cx.out.send(from, link, Lane::Bulk, PeerMessage::SnapshotGone { send });
        }
    }

    /// Handles a completed read of checkpoint bytes for an outgoing snapshot.
    pub(crate) fn handle_checkpoint_read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        result: Result<Bytes, ReadError>,
        values: &mut Values,
    ) {
        self.senders.body_arrived(
            &mut SendContext { engine: cx.engine, values, out: cx.out },
            id,
            result,
        );
    }

    /// Handles a completed read of values for an outgoing snapshot.
    pub(crate) fn handle_values_read(
        &mut self,
        out: &mut impl Outbox,
        send: SendId,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        self.senders.values_arrived(send, results, out);
    }
}

#[cfg(test)]
mod tests {
    use raft::{InstallId, LogId, Term};

    use super::*;
    use crate::testing::{Fixture, LINK};

    /// Orders the install of a snapshot that node 2 offers under transfer ID 6.
    fn install(snapshots: &mut SnapshotTransfer, node: &mut Fixture, id: u64) {
        let last = LogId { term: Term(1), index: LogIndex(9) };
        let meta = SnapshotMeta { last, membership: node.raft.membership().clone() };
        let order =
            SnapshotOrder::Install { id: InstallId(id), meta, from: NodeId(2), send: SendId(6) };
        snapshots.handle_order(&mut node.cx(), order, &mut Checkpointer::new(1 << 30));
    }

    fn follower() -> (Fixture, SnapshotTransfer) {
        let mut node = Fixture::follower();
        let snapshots = SnapshotTransfer::new(&mut node.engine, 1 << 16);
        (node, snapshots)
    }

    #[test]
    fn install_pulls_the_first_chunk() {
        let (mut node, mut snapshots) = follower();
        install(&mut snapshots, &mut node, 1);
        assert!(snapshots.is_receiving());
        assert_eq!(
            node.out.messages,
            [(NodeId(2), PeerMessage::SnapshotPull { send: SendId(6), offset: 0 })]
        );
    }

    #[test]
    fn interrupted_download_is_kept_until_the_resume_timeout() {
        let ((mut node, mut snapshots), mut checkpointer) =
            (follower(), Checkpointer::new(1 << 30));
        install(&mut snapshots, &mut node, 1);
        snapshots.handle_order(
            &mut node.cx(),
            SnapshotOrder::StopInstalling { id: InstallId(1) },
            &mut checkpointer,
        );
        assert!(!snapshots.is_receiving());
        for (elapsed_us, is_kept) in [(0, true), (RESUME_TIMEOUT_US - 1, true), (1, false)] {
            node.now.0 += elapsed_us;
            snapshots.tick(&mut node.cx(), LogIndex(0), &mut checkpointer);
            assert_eq!(snapshots.receiver.is_some(), is_kept);
        }
    }

    #[test]
    fn stale_events_of_other_transfers_do_not_affect_a_download() {
        let (mut node, mut snapshots) = follower();
        install(&mut snapshots, &mut node, 1);
        snapshots.handle_gone(&mut node.cx(), (NodeId(2), SendId(6)));
        assert!(!snapshots.is_receiving());
        install(&mut snapshots, &mut node, 2);
        let chunk = |offset| (offset, 100, Bytes::from_static(&[1]));
        for sender in [(NodeId(2), SendId(5)), (NodeId(3), SendId(6))] {
            snapshots.handle_chunk(&mut node.cx(), sender, chunk(0));
            snapshots.handle_gone(&mut node.cx(), sender);
        }
        // The aborted download had the same sender, and was at another offset.
        snapshots.handle_chunk(&mut node.cx(), (NodeId(2), SendId(6)), chunk(50));
        snapshots.stop_installing(&mut node.engine, InstallId(1));
        let earlier = LogId { term: Term(1), index: LogIndex(8) };
        assert!(snapshots.take_installed(&mut node.engine, earlier).is_none());
        assert!(snapshots.is_receiving());
        assert_eq!(snapshots.receiver.as_ref().map(Receiver::offset), Some(0));
        snapshots.handle_chunk(&mut node.cx(), (NodeId(2), SendId(6)), chunk(0));
        assert_eq!(snapshots.receiver.as_ref().map(Receiver::offset), Some(1));
    }

    #[test]
    fn pull_for_an_unknown_transfer_is_answered_with_gone() {
        let (mut node, mut snapshots) = follower();
        snapshots.handle_pull(
            &mut node.cx(),
            (NodeId(3), LINK),
            (SendId(4), 0),
            &mut Values::default(),
        );
        assert_eq!(node.out.messages, [(NodeId(3), PeerMessage::SnapshotGone { send: SendId(4) })]);
    }
}
