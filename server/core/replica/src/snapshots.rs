//! Snapshot transfer between peers: the current state first, and then the history.
//!
//! The sender pins a checkpoint until the Raft core ends the attempt. The checkpoint holds only the
//! disk locations of large values, so the sender inserts the values that the receiver lacks. The
//! receiver writes the values to its own disk, rebuilds the state, and writes it as a checkpoint.
//! No old data is touched before that file is durable and verified (pitfall P18). If the disk fills
//! up, the receiver drops everything it has written and retries after a backoff (P17).
//!
//! An interrupted transfer resumes at its offset: the sender keeps the checkpoint pinned for a
//! while, and the receiver keeps what it has received, even across a restart.
//!
//! From `SCALE_LEVEL` on, a snapshot has no history. The receiver replicates at once, and fetches
//! the history from any peer. The leader keeps track of the members that have it.
//!
//! The receiver keeps its own runs, and fetches the gap between them and the window likewise.

use std::ops::Range;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, ReadError, ValueRequest};
use protocol::{ChangePosition, Stat};
use raft::{
    Lane, Link, LogIndex, Micros, NodeId, Raft, RollCall, SendId, SnapshotMeta, SnapshotOrder,
};
use state::{Command, State};

use self::backoff::Backoff;
use self::choice::Choice;
use self::discard::{Discard, DiscardRequests};
use self::feed_receiver::FeedReceiver;
use self::feed_sender::FeedSenders;
use self::history_copies::HistoryCopies;
use self::history_receiver::HistoryReceiver;
use self::history_sender::HistorySenders;
use self::history_waiters::HistoryWaiters;
use self::receiver::{Attempt, Receiver};
use self::sender::{Order, Senders};
use crate::checkpointer::Checkpointer;
use crate::commit_timer::Commits;
use crate::context::{Context, Requester};
use crate::input::{Outbox, ReplyTo};
use crate::log_store::log_id_of;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::run_writer::RunWriter;
use crate::space::has_space_for_history;
use crate::values::Values;

mod backoff;
mod choice;
mod chunk;
mod discard;
mod feed_receiver;
mod feed_sender;
mod history_copies;
mod history_receiver;
mod history_saver;
mod history_sender;
mod history_waiters;
mod install;
mod outgoing;
mod receiver;
mod resume;
mod sender;
mod stream;
mod window;

pub(crate) use self::install::Installed;
pub(crate) use self::outgoing::Request as ChunkRequest;
pub(crate) use self::receiver::ReceivedChunk;

/// Backpressure for received snapshots and history: the most batches of values that may wait for
/// the disk.
const BATCHES_MAX: usize = 4;

/// The largest size of a snapshot chunk, the unit in which a snapshot is transferred. A chunk is
/// larger if a single value needs more space.
const CHUNK_BYTES: usize = 1 << 20;

/// The outgoing snapshots and history, and the incoming ones if there are any.
pub(crate) struct SnapshotTransfer {
    choice: Choice,
    senders: Senders,
    history_senders: HistorySenders,
    feed_senders: FeedSenders,
    pacer: Pacer,
    receiver: Option<Receiver>,
    history: HistoryReceiver,
    feed: FeedReceiver,
    history_copies: HistoryCopies,
    history_waiters: HistoryWaiters,
    /// The deadline for resuming a partially received snapshot, after which the snapshot is
    /// discarded. The first tick after an interruption sets the deadline.
    resume_until: Option<Micros>,
    /// Backoff after a snapshot install ran out of space.
    backoff: Backoff,
    /// Cleared until the next install once a snapshot is rejected, because it may have omitted a
    /// value that this node lacks. An import causes that: it writes keys with old revisions.
    may_reuse: bool,
    discard: Discard,
    discard_requests: DiscardRequests,
    /// The largest batch of received values, in bytes, that the local log accepts as one record.
    value_bytes_max: usize,
}

impl SnapshotTransfer {
    /// Creates the component, and restores any snapshot that was partially received before a
    /// restart. Blocks on disk I/O.
    pub(crate) fn new(engine: &mut Engine<impl Disk>, value_bytes_max: usize) -> SnapshotTransfer {
        SnapshotTransfer {
            choice: Choice::default(),
            senders: Senders::default(),
            history_senders: HistorySenders::default(),
            feed_senders: FeedSenders::default(),
            pacer: Pacer::default(),
            receiver: Receiver::of_parts(engine, value_bytes_max),
            history: HistoryReceiver::new(value_bytes_max),
            feed: FeedReceiver::default(),
            history_copies: HistoryCopies::default(),
            history_waiters: HistoryWaiters::default(),
            resume_until: None,
            backoff: Backoff::default(),
            may_reuse: true,
            discard: Discard::default(),
            discard_requests: DiscardRequests::default(),
            value_bytes_max,
        }
    }

    /// Executes the Raft core's order to start or stop sending or installing a snapshot.
    pub(crate) fn handle_order(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        order: SnapshotOrder,
        checkpointer: &mut Checkpointer,
    ) {
        match order {
            SnapshotOrder::Send { id, peer, link } => {
                self.history_copies.forget(peer);
                // A leader that cannot commit yet must not wait for a newer checkpoint.
                let index_min =
                    if cx.raft.is_leader_ready() { choice::checkpoint_index_min(cx) } else { 0 };
                let order = Order { send: id, peer, link, index_min, since: cx.now };
                if !self.offer(cx, order) {
                    // If the running checkpoint is too old, its completion requests another.
                    checkpointer.request_paced();
                }
            }
            SnapshotOrder::StopSending { id } => {
                self.senders.end(cx, id);
            }
            SnapshotOrder::Install { id, meta, from, send } => {
                self.install(cx, Attempt { id, from, send }, meta);
            }
            SnapshotOrder::StopInstalling { id } => self.stop_installing(cx.engine, id),
        }
    }

    /// Offers a snapshot. Returns `false` if the order has to wait for a checkpoint.
    fn offer(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, order: Order) -> bool {
        let Some(info) = self.senders.begin(cx, order) else { return false };
        let last = log_id_of(info.at);
        let membership = cx.raft.membership_at(last.index).cloned();
        let membership = membership.expect("the log has the checkpoint's membership");
        cx.raft.snapshot_offered(order.send, SnapshotMeta { last, membership });
        true
    }

    /// Retries the outgoing snapshots that wait for a checkpoint, and returns whether any still
    /// does.
    fn offer_waiting(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) -> bool {
        let orders = self.senders.take_waiting().into_iter();
        orders.filter(|order| !self.offer(cx, *order)).count() > 0
    }

    /// Handles a local checkpoint that has become durable.
    pub(crate) fn handle_checkpoint(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        checkpointer: &mut Checkpointer,
    ) {
        self.drop_outdated_reuse(cx.engine);
        if self.offer_waiting(cx) {
            checkpointer.request_paced();
        }
    }

    /// Runs the timers of all transfers.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        is_replaying: bool,
        checkpointer: &mut Checkpointer,
    ) {
        // A replay may need the lagging peer to commit its last entries, and precedes any
        // checkpoint.
        self.choice.tick(cx, applied, is_replaying || self.senders.is_overdue(cx));
        self.expire_partial(cx, applied);
        self.senders.tick(cx.engine, cx.now);
        if self.offer_waiting(cx) {
            // The requested checkpoint may have failed. Pacing protects commits, so it ends if the
            // quorum needs a waiting peer.
            if cx.raft.replicates_to_quorum() {
                checkpointer.request_paced();
            } else {
                checkpointer.expedite();
            }
        }
        if !self.is_receiving() && cx.is_running() {
            if let Some(fetch) = self.history.tick(cx, checkpointer) {
                self.history_copies.fetch_ended(cx.raft, fetch, cx.now);
            }
            self.history.set_has_feed(self.feed.tick(cx, checkpointer));
            self.history_copies.tick(cx, &mut self.history);
        }
        self.permit_discards(cx);
        self.history_waiters.answer(cx);
    }

    /// Returns the compaction of the history that no member has, if this node leads.
    pub(crate) fn due_compaction(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
    ) -> Option<Command> {
        self.history_copies.due_compaction(cx).or_else(|| self.feed.due_compaction(cx))
    }

    /// Fails if `node` may have the last copy of the history. With `call`, only the members that
    /// have answered it count. Requires: this node is the leader.
    pub(crate) fn check_other_copy(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        node: NodeId,
        call: Option<RollCall>,
    ) -> Result<(), protocol::Error> {
        self.history_copies.check_other_copy(cx, &self.history, node, call)
    }

    /// Whether this node is fetching or saving history, and has recently made progress.
    pub(crate) fn awaits_history(&self, state: &State, now: Micros) -> bool {
        self.history.is_awaited(state, now)
    }

    /// Returns what this node lacks of the history and, on the leader, which members have it.
    pub(crate) fn figures(&self, raft: &Raft, state: &State) -> Vec<Stat> {
        let own = match state.missing_history() {
            Some(missing) => Some(("history_missing_below", missing.end)),
            None => (!self.history.is_saved()).then_some(("history_unsaved", 1)),
        };
        let mut figures = self.history_copies.figures(raft, state, &self.history);
        let gap = state.feed().missing_below().map(|revision| ("feed_missing_below", revision));
        let exhausted = self.feed.has_all_available(raft).then_some(("feed_exhausted", 1));
        let own = [own, gap, exhausted].into_iter().flatten();
        figures.extend(own.map(|(name, value)| Stat { name: name.to_owned(), value }));
        figures
    }

    /// Advances the outgoing streams and the incoming history.
    pub(crate) fn advance_streams(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        run_writer: &RunWriter,
        commits: Commits,
    ) {
        let (last, has_snapshot) = (cx.raft.last_index(), self.senders.is_active());
        let bytes_after = |index: LogIndex| cx.engine.log_bytes_after(index.0);
        self.pacer.observe(cx.now, commits, last, has_snapshot.into(), bytes_after);
        if !cx.is_running() {
            self.history_waiters.answer(cx);
            return self.history.abandon(cx.engine);
        }
        self.senders.advance(cx, &mut self.pacer, values);
        self.history_senders.advance(cx, &mut self.pacer, values, self.history.is_kept());
        self.feed_senders.advance(cx, &mut self.pacer, values);
        self.history.advance(cx);
        self.feed.advance(cx, run_writer);
    }

    /// When the pacing of the outgoing streams allows the next chunk, if one is waiting.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.pacer.next_due()
    }

    /// Serves a peer's request for chunks, or tells the peer that the transfer is gone.
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        link: Link,
        send: SendId,
        request: ChunkRequest,
    ) {
        if !self.senders.request(cx, from, send, request) {
            cx.out.send(from, link, Lane::Bulk, PeerMessage::SnapshotGone { send });
        }
    }

    /// Handles a completed read of checkpoint bytes for an outgoing snapshot.
    pub(crate) fn handle_checkpoint_read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        result: Result<Bytes, ReadError>,
    ) {
        self.senders.body_arrived(cx, id, result);
    }

    /// Handles a completed read of values for an outgoing snapshot.
    pub(crate) fn handle_values_read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        send: SendId,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        self.senders.values_arrived(cx, send, results);
    }

    /// Handles a peer's request for the history below a revision, of which it has some bytes.
    pub(crate) fn handle_history_pull(
        &mut self,
        from: Requester,
        before: u64,
        received: u64,
        now: Micros,
    ) {
        self.history_senders.request(from, before, received, now);
    }

    /// Handles a completed read of values for an outgoing page of history.
    pub(crate) fn handle_history_read(
        &mut self,
        read: u64,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        self.history_senders.values_arrived(read, results);
    }

    /// Answers `reply_to` once this node has the changes from `revision` on, or after a timeout.
    pub(crate) fn await_history(&mut self, reply_to: ReplyTo, revision: u64, now: Micros) {
        self.history_waiters.push(reply_to, revision, now);
    }

    /// Handles a received page of history.
    pub(crate) fn handle_history_page(
        &mut self,
        from: NodeId,
        id: u64,
        is_complete: bool,
        bytes: Bytes,
        now: Micros,
    ) {
        self.history_copies.page_arrived(from, id, is_complete);
        self.history.page_arrived(from, id, is_complete, bytes, now);
    }

    /// Handles a peer's request for a part of the feed.
    pub(crate) fn handle_feed_pull(&mut self, from: Requester, wanted: Range<ChangePosition>) {
        self.feed_senders.request(from, wanted);
    }

    /// Handles a completed read of `run` or of its values for a peer; `None` if it has failed.
    pub(crate) fn handle_feed_read(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        read: u64,
        run: ValueRequest,
        results: Option<Vec<Bytes>>,
    ) {
        self.feed_senders.read_ended(cx, &mut self.pacer, values, read, run, results);
    }

    /// Handles a peer's reply to a request for a part of the feed.
    pub(crate) fn handle_feed_run(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        run_writer: &mut RunWriter,
        id: u64,
        held_from: ChangePosition,
        bytes: Bytes,
    ) {
        self.feed.run_arrived(cx, run_writer, id, held_from, bytes);
    }

    /// Records that a batch of received values is durable.
    pub(crate) fn handle_placed(
        &mut self,
        engine: &mut Engine<impl Disk>,
        id: u64,
        location: Location,
    ) {
        self.history.placed(engine, id, location);
        if let Some(receiver) = &mut self.receiver {
            receiver.placed(id, location);
        }
    }

    /// Records that the state has switched to a batch of repaired values.
    pub(crate) fn handle_repaired(&mut self, engine: &mut Engine<impl Disk>) {
        self.history.repair_committed(engine);
    }

    /// Handles the request of `peer` to discard its data. A later tick answers it.
    pub(crate) fn handle_discard_request(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
    ) {
        self.feed.end_backoff();
        self.discard_requests.open(cx, peer, link);
    }

    /// Permits the discards of the peers whose data the cluster can do without.
    fn permit_discards(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        for (peer, link, call) in self.discard_requests.take_spared(cx) {
            // If this node has no space for the peer's history, waiting for a copy would never end.
            let has_window = self.history.is_saved() && cx.state.read().missing_history().is_none();
            if !has_space_for_history(cx.engine)
                || has_window && !self.feed.may_fetch(cx)
                || self.check_other_copy(cx, peer, Some(call)).is_ok()
            {
                discard::permit(cx, peer, link);
            }
        }
    }

    /// Handles the leader's permit, and returns whether this node should now discard its data.
    pub(crate) fn handle_discard_permit(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        snapshot_bytes: u64,
    ) -> bool {
        cx.is_running() && self.discard.is_permitted(cx, from, snapshot_bytes)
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
        let ack = PeerMessage::SnapshotAck { send: SendId(6), offset: 0, reuse_upto: 1 };
        assert_eq!(node.out.messages, [(NodeId(2), ack)]);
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
        for (elapsed_us, is_kept) in
            [(0, true), (crate::timing::STALLED_TRANSFER.base_us - 1, true), (1, false)]
        {
            node.now.0 += elapsed_us;
            snapshots.tick(&mut node.cx(), LogIndex(0), false, &mut checkpointer);
            assert_eq!(snapshots.receiver.is_some(), is_kept);
        }
    }

    #[test]
    fn stale_events_of_other_transfers_do_not_affect_a_download() {
        let (mut node, mut snapshots) = follower();
        install(&mut snapshots, &mut node, 1);
        snapshots.handle_gone(&mut node.cx(), NodeId(2), SendId(6));
        assert!(!snapshots.is_receiving());
        install(&mut snapshots, &mut node, 2);
        let chunk = |offset| ReceivedChunk { offset, total: 100, bytes: Bytes::from_static(&[1]) };
        for (from, send) in [(NodeId(2), SendId(5)), (NodeId(3), SendId(6))] {
            snapshots.handle_chunk(&mut node.cx(), from, send, chunk(0));
            snapshots.handle_gone(&mut node.cx(), from, send);
        }
        // The aborted download had the same sender, and was at another offset.
        snapshots.handle_chunk(&mut node.cx(), NodeId(2), SendId(6), chunk(50));
        snapshots.stop_installing(&mut node.engine, InstallId(1));
        let earlier = LogId { term: Term(1), index: LogIndex(8) };
        assert!(snapshots.take_installed(&mut node.engine, earlier).is_none());
        assert!(snapshots.is_receiving());
        assert_eq!(snapshots.receiver.as_ref().map(Receiver::offset), Some(0));
        snapshots.handle_chunk(&mut node.cx(), NodeId(2), SendId(6), chunk(0));
        assert_eq!(snapshots.receiver.as_ref().map(Receiver::offset), Some(1));
    }

    #[test]
    fn pull_for_an_unknown_transfer_is_answered_with_gone() {
        let (mut node, mut snapshots) = follower();
        let pull = ChunkRequest { offset: 0, reuse_upto: 0 };
        snapshots.handle_request(&mut node.cx(), NodeId(3), LINK, SendId(4), pull);
        assert_eq!(node.out.messages, [(NodeId(3), PeerMessage::SnapshotGone { send: SendId(4) })]);
    }
}
