//! Installs a snapshot, from the Raft core's order to the replacement of the state.
//!
//! If the sender disappears, the received part is kept for a while, even across a restart.

use std::sync::Arc;

use bytes::Bytes;
use engine::disk::Disk;
use raft::{InstallId, LogId, Micros, NodeId, SendId, SnapshotMeta};

use super::{Attempt, Progress, RESUME_TIMEOUT_US, Receiver, lack_of_room};
use crate::answers::leadership_lost;
use crate::peer_message::PeerMessage;
use crate::{Answer, Outbox, Replica, ReplicaError};

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Whether a peer is currently sending a snapshot to this node.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.attempt.is_some())
    }

    /// Returns the receiver if it belongs to this sender and transfer ID.
    fn receiver_from(&mut self, (from, send): (NodeId, SendId)) -> Option<&mut Receiver> {
        let is_it = |attempt: Attempt| (attempt.from, attempt.send) == (from, send);
        self.receiver.as_mut().filter(|receiver| receiver.attempt.is_some_and(is_it))
    }

    /// Starts or resumes receiving the snapshot that the Raft core has accepted.
    pub(crate) fn install(&mut self, attempt: Attempt, meta: SnapshotMeta) {
        if !self.backoff.is_over(self.now) {
            return self.raft.snapshot_received(attempt.id, false);
        }
        if self.receiver.as_ref().is_some_and(|receiver| receiver.meta != meta) {
            self.drop_receiver();
        }
        let value_bytes_max = self.options.raft.entry_bytes_max as usize;
        let (from, index) = (attempt.from, meta.last.index);
        let receiver = self.receiver.get_or_insert_with(|| Receiver::new(meta, value_bytes_max));
        tracing::info!(%from, %index, there = receiver.offset(), "receiving a snapshot");
        receiver.attempt = Some(attempt);
        let progress = match lack_of_room(&self.engine) {
            Some(reason) => Progress::NoRoom(reason),
            None => receiver.resume(&mut self.engine),
        };
        self.handle_progress(Some(progress));
    }

    pub(crate) fn handle_chunk(&mut self, sender: (NodeId, SendId), chunk: (u64, u64, Bytes)) {
        if self.receiver_from(sender).is_none() {
            return;
        }
        let Replica { receiver, engine, .. } = self;
        let progress = receiver.as_mut().map(|receiver| receiver.chunk(engine, chunk));
        self.handle_progress(progress);
    }

    pub(crate) fn handle_gone(&mut self, sender: (NodeId, SendId)) {
        if self.receiver_from(sender).is_some() {
            let reason = "the sender discarded the snapshot".to_owned();
            self.handle_progress(Some(Progress::Failed(reason)));
        }
    }

    /// Ends an install that the Raft core no longer needs, because the sender is gone or the log
    /// has caught up.
    pub(crate) fn stop_installing(&mut self, id: InstallId) {
        let Some(receiver) = &mut self.receiver else { return };
        if receiver.attempt.is_none_or(|attempt| attempt.id != id) {
            return;
        }
        receiver.attempt = None;
        self.cut_off_until = None;
        if !receiver.can_wait() {
            self.drop_receiver();
        }
    }

    /// Discards a partial snapshot that was not resumed in time, is obsolete, or occupies a full
    /// disk.
    pub(crate) fn mind_cut_off(&mut self) {
        let Some(Receiver { attempt: None, meta, .. }) = &self.receiver else { return };
        let fresh = Micros(self.now.0 + RESUME_TIMEOUT_US);
        if self.now >= *self.cut_off_until.get_or_insert(fresh)
            || self.applied.index >= meta.last.index
            || lack_of_room(&self.engine).is_some()
        {
            self.drop_receiver();
        }
    }

    pub(crate) fn handle_progress(&mut self, progress: Option<Progress>) {
        let attempt = self.receiver.as_ref().and_then(|receiver| receiver.attempt);
        let Some(Attempt { from, send, .. }) = attempt else { return };
        match progress {
            None | Some(Progress::Wait) => {}
            Some(Progress::Pull(offset)) => {
                if let Some(link) = self.peers.link(from) {
                    let pull = PeerMessage::SnapshotPull { send, offset };
                    self.out.send(from, link, raft::Lane::Bulk, pull);
                }
            }
            Some(Progress::NoRoom(reason)) => {
                if self.backoff.begin(self.now) {
                    tracing::warn!(
                        %from,
                        reason,
                        "no disk space for a required snapshot; this node will lag until space is \
                         freed"
                    );
                } else {
                    tracing::debug!(%from, reason, "still no disk space for a snapshot");
                }
                self.refuse_snapshot();
            }
            Some(Progress::Failed(reason)) => {
                tracing::warn!(%from, reason, "snapshot rejected");
                self.refuse_snapshot();
            }
        }
    }

    fn refuse_snapshot(&mut self) {
        let attempt = self.receiver.as_ref().and_then(|receiver| receiver.attempt);
        self.drop_receiver();
        if let Some(Attempt { id, .. }) = attempt {
            self.raft.snapshot_received(id, false);
        }
    }

    fn drop_receiver(&mut self) {
        if let Some(receiver) = self.receiver.take() {
            receiver.abort(&mut self.engine);
        }
    }

    /// Handles the completion or failure of a resume file.
    pub(crate) fn handle_part(&mut self, is_durable: bool) {
        if let Some(receiver) = &mut self.receiver {
            receiver.part_ended(is_durable);
        }
    }

    /// Replaces the state with the received snapshot, whose checkpoint is now durable and verified.
    pub(crate) fn handle_installed(&mut self, at: LogId) -> Result<(), ReplicaError> {
        let Some(receiver) = self.receiver.take_if(|receiver| receiver.meta.last == at) else {
            return Ok(());
        };
        let Some(Attempt { id, .. }) = receiver.attempt else {
            unreachable!("an install's checkpoint is aborted when its attempt ends")
        };
        self.engine.drop_parts();
        let (meta, new_state) = receiver.finish();
        self.backoff.end();
        let state = Arc::clone(&self.state);
        let mut state = state.write();
        if meta.last.index > self.applied.index {
            self.checkpointer.cancel(&mut self.engine, &mut state);
            self.checkpointer.defer_drop_state(std::mem::replace(&mut *state, new_state));
            self.applied = meta.last;
            self.publish_rights(&state);
            self.time.observe(self.now, state.time_ms());
            self.engine.forget_locations_upto(meta.last.index.0);
            self.values.applied(meta.last.index.0);
            // The snapshot skips entries, so their outcomes are unknown here. Sessions can retry to
            // learn them.
            self.forwarder.forget_outcomes();
            let skipped = self.waiters.skipped(meta.last.index);
            // A skipped entry may have granted a lock to a queued acquire.
            for reply_to in skipped.into_iter().chain(self.waiters.lost_queued()) {
                self.out.answer(reply_to, Answer::Error(leadership_lost()));
            }
            tracing::info!(index = %meta.last.index, "snapshot installed");
        }
        drop(state);
        self.values.kept_from(self.applied.index.0);
        self.raft.snapshot_received(id, true);
        // Checkpoints pinned for interrupted transfers are now older than this node's log.
        self.senders.forget(&mut self.engine);
        self.handle_members()
    }
}
