//! The receiving side of [`SnapshotTransfer`]. An install begins with an order from the Raft core,
//! and ends when the snapshot is durable as a checkpoint.
//!
//! If the sender disappears, the partial snapshot is kept for a while, even across a restart.

use engine::disk::Disk;
use engine::{CheckpointError, Engine};
use raft::{InstallId, LogId, LogIndex, NodeId, SendId, SnapshotMeta};
use state::{ReusableValues, Runs, State};

use super::SnapshotTransfer;
use super::receiver::{Attempt, Progress, ReceivedChunk, Receiver, lack_of_room};
use crate::checkpointer::newest_checkpoint;
use crate::context::Context;
use crate::input::Outbox;
use crate::memory::MemoryBudget;
use crate::peer_message::PeerMessage;
use crate::timing::STALLED_TRANSFER;

/// A received snapshot whose checkpoint is durable and verified.
pub(crate) struct Installed {
    /// The Raft core's ID for the install.
    pub(crate) id: InstallId,
    /// The last entry that the snapshot covers.
    pub(crate) last: LogId,
    pub(crate) state: State,
}

impl SnapshotTransfer {
    /// Whether a peer is currently sending a snapshot to this node.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.attempt.is_some())
    }

    /// Whether an incoming snapshot or history has work to do now, such as writing to disk.
    pub(crate) fn is_busy(&self, engine: &Engine<impl Disk>) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.is_busy(engine))
            || self.history.is_busy(engine)
    }

    /// Advances the incoming snapshot as far as the disk allows.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let progress =
            self.receiver.as_mut().map(|receiver| receiver.advance(cx.engine, cx.worker));
        self.handle_progress(cx, progress);
    }

    /// Handles a received snapshot chunk.
    pub(crate) fn handle_chunk(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        send: SendId,
        chunk: ReceivedChunk,
    ) {
        let progress = self
            .receiver_from(from, send)
            .map(|receiver| receiver.chunk(cx.engine, cx.worker, chunk));
        self.handle_progress(cx, progress);
    }

    /// Estimates the memory of the incoming state; 0 without one.
    pub(crate) fn incoming_bytes(&self) -> u64 {
        self.receiver.as_ref().map_or(0, Receiver::memory_bytes)
    }

    /// Fails the install if the incoming state does not fit in memory beside the current one, and
    /// this node may still get the log or a permit to discard its data. Must follow each chunk.
    pub(crate) fn check_memory(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        memory: &MemoryBudget,
    ) {
        let Some(Attempt { from, .. }) = self.receiver.as_ref().and_then(|it| it.attempt) else {
            return;
        };
        let (own_bytes, incoming_bytes) =
            (cx.state.read().memory_bytes().total(), self.incoming_bytes());
        if memory.is_short_for_snapshot(own_bytes, incoming_bytes)
            && self.discard.rejects_for_memory(cx, from)
        {
            tracing::warn!(
                %from,
                own_bytes,
                incoming_bytes,
                "no memory for a snapshot beside this node's state: the node catches up from the \
                 log if it can, or discards its old data if the other voters form a quorum, or else \
                 exceeds its memory limit; raise --memory-max or the memory limit to avoid this"
            );
            self.backoff.begin(cx.now);
            self.fail_install(cx);
        }
    }

    /// Fails the install if its sender has aborted the transfer.
    pub(crate) fn handle_gone(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        send: SendId,
    ) {
        if self.receiver_from(from, send).is_some() {
            let reason = "the sender discarded the snapshot".to_owned();
            self.handle_progress(cx, Some(Progress::Failed(reason)));
        }
    }

    /// Records whether a file that stores the progress of the snapshot download became durable or
    /// failed. Such files let the download resume after a restart.
    pub(crate) fn handle_part(&mut self, is_durable: bool) {
        if let Some(receiver) = &mut self.receiver {
            receiver.part_ended(is_durable);
        }
    }

    /// Fails the install, because the engine could not write its checkpoint.
    pub(crate) fn handle_checkpoint_failed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        error: &CheckpointError,
    ) {
        let is_full = matches!(error, CheckpointError::NoSpace { .. });
        let progress = if is_full { Progress::NoRoom } else { Progress::Failed };
        self.handle_progress(cx, Some(progress(error.to_string())));
    }

    /// Takes the received snapshot once it is durable as a checkpoint at `at`. Returns `None` if no
    /// incoming snapshot ends at `at`. The caller replaces the state and then calls
    /// [`SnapshotTransfer::finish_install`].
    pub(crate) fn take_installed(
        &mut self,
        engine: &mut Engine<impl Disk>,
        at: LogId,
    ) -> Option<Installed> {
        let receiver = self.receiver.take_if(|receiver| receiver.meta.last == at)?;
        let attempt =
            receiver.attempt.expect("an install's checkpoint is aborted when its attempt ends");
        engine.drop_parts();
        let (meta, state) = receiver.finish();
        self.backoff.end();
        self.history.snapshot_installed();
        self.may_reuse = true;
        Some(Installed { id: attempt.id, last: meta.last, state })
    }

    /// Reports a completed install to the Raft core.
    pub(crate) fn finish_install(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: InstallId,
    ) {
        cx.raft.snapshot_received(id, true);
        // Release the checkpoints that were kept for interrupted outgoing snapshots. They are older
        // than the snapshot that was just installed.
        self.senders.forget(cx.engine);
    }

    /// Starts or resumes receiving the snapshot that the Raft core has accepted.
    pub(super) fn install(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        attempt: Attempt,
        meta: SnapshotMeta,
    ) {
        if !self.backoff.is_over(cx.now) {
            return cx.raft.snapshot_received(attempt.id, false);
        }
        if self.receiver.as_ref().is_some_and(|receiver| receiver.meta != meta) {
            self.drop_receiver(cx.engine);
        }
        self.discard.begin_attempt(cx, attempt.from);
        self.history.abandon(cx.engine);
        let value_bytes_max = self.value_bytes_max;
        let (from, index) = (attempt.from, meta.last.index);
        let receiver = self.receiver.get_or_insert_with(|| {
            let mut receiver = Receiver::new(meta, value_bytes_max);
            if self.backoff.has_failed() {
                receiver.stop_persisting();
            }
            receiver
        });
        tracing::info!(%from, %index, there = receiver.offset(), "receiving a snapshot");
        receiver.attempt = Some(attempt);
        let state = cx.state.read();
        // The installed checkpoint may reference only values that survive a crash.
        let is_durable = cx.engine.durable().0.index >= state.applied_index();
        let base = ReusableValues::of(&state).filter(|_| is_durable && self.may_reuse);
        receiver.reuse(base, newest_checkpoint(cx.engine));
        receiver.keep_runs(if is_durable { state.feed().runs().clone() } else { Runs::default() });
        drop(state);
        let progress = match lack_of_room(cx.engine) {
            Some(reason) => Progress::NoRoom(reason),
            None => receiver.resume(cx.engine, cx.worker),
        };
        self.handle_progress(cx, Some(progress));
    }

    /// Ends an install that the Raft core no longer needs, because the sender is gone or the log
    /// has caught up.
    pub(super) fn stop_installing(&mut self, engine: &mut Engine<impl Disk>, id: InstallId) {
        let Some(receiver) = &mut self.receiver else { return };
        if receiver.attempt.is_none_or(|attempt| attempt.id != id) {
            return;
        }
        receiver.attempt = None;
        self.resume_until = None;
        if receiver.can_wait() {
            receiver.stop_reusing();
            self.drop_outdated_reuse(engine);
        } else {
            self.drop_receiver(engine);
        }
    }

    /// Drops an interrupted download that reuses local values, if a checkpoint was written since it
    /// looked them up. The checkpoint after that one could free their log files. No checkpoint
    /// starts during an attempt.
    pub(super) fn drop_outdated_reuse(&mut self, engine: &mut Engine<impl Disk>) {
        let paused = self.receiver.as_ref().filter(|receiver| receiver.attempt.is_none());
        if paused.and_then(Receiver::reuses_since).is_some_and(|it| it != newest_checkpoint(engine))
        {
            self.drop_receiver(engine);
        }
    }

    /// Discards an interrupted snapshot download in three cases: it was not resumed in time, this
    /// node has already applied its index, or the disk is full.
    pub(super) fn expire_partial(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
    ) {
        let Some(Receiver { attempt: None, meta, .. }) = &self.receiver else { return };
        let fresh = cx.deadline(STALLED_TRANSFER);
        if cx.now >= *self.resume_until.get_or_insert(fresh)
            || applied >= meta.last.index
            || lack_of_room(cx.engine).is_some()
        {
            self.drop_receiver(cx.engine);
        }
    }

    /// Returns the incoming snapshot, if node `from` is sending it under the transfer ID `send`.
    fn receiver_from(&mut self, from: NodeId, send: SendId) -> Option<&mut Receiver> {
        let is_same = |attempt: Attempt| (attempt.from, attempt.send) == (from, send);
        self.receiver.as_mut().filter(|receiver| receiver.attempt.is_some_and(is_same))
    }

    /// Does what the snapshot receiver needs next: requests a chunk, waits, or fails the install.
    fn handle_progress(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        progress: Option<Progress>,
    ) {
        let attempt = self.receiver.as_ref().and_then(|receiver| receiver.attempt);
        let Some(Attempt { from, send, .. }) = attempt else { return };
        match progress {
            None | Some(Progress::Wait) => {}
            Some(Progress::Pull(offset)) => {
                if let Some(link) = cx.peers.link(from) {
                    let reuse_upto = self.receiver.as_ref().map_or(0, Receiver::reuse_upto);
                    let ack = PeerMessage::SnapshotAck { send, offset, reuse_upto };
                    cx.out.send(from, link, raft::Lane::Bulk, ack);
                }
            }
            Some(Progress::NoRoom(reason)) => {
                if self.backoff.begin(cx.now) {
                    tracing::warn!(
                        %from,
                        reason,
                        "no disk space for a required snapshot, so this node lags; free disk space \
                         or raise --space-max; if the snapshot would fit without this node's old \
                         data, the node discards that data once the other voters form a quorum"
                    );
                } else {
                    tracing::debug!(%from, reason, "still no disk space for a snapshot");
                }
                self.discard.ask(cx, from, self.backoff.failures());
                self.fail_install(cx);
            }
            Some(Progress::Failed(reason)) => {
                tracing::warn!(%from, reason, "snapshot rejected");
                // The cause may be a value that this node had offered to reuse.
                self.may_reuse = false;
                self.fail_install(cx);
            }
        }
    }

    fn fail_install(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let attempt = self.receiver.as_ref().and_then(|receiver| receiver.attempt);
        self.drop_receiver(cx.engine);
        if let Some(Attempt { id, .. }) = attempt {
            cx.raft.snapshot_received(id, false);
        }
    }

    fn drop_receiver(&mut self, engine: &mut Engine<impl Disk>) {
        if let Some(receiver) = self.receiver.take() {
            receiver.abort(engine);
        }
    }
}
