//! Handles engine events: completed writes and reads, checkpoints, disk space and corruption.

use engine::disk::Disk;
use engine::{CheckpointError, CheckpointOrigin, Corruption, Entry, Event, ReadError};
use raft::{LoadId, LogIndex, WriteNumber};

use crate::log_store::{batches_of, log_id_of};
use crate::snapshots::{Progress, SendContext};
use crate::{Outbox, Replica, ReplicaError};

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(crate) fn handle_engine_events(&mut self) -> Result<(), ReplicaError> {
        let mut events = std::mem::take(&mut self.events);
        for event in events.drain(..) {
            self.handle_engine_event(event)?;
        }
        self.events = events;
        let progress = self.receiver.as_mut().map(|receiver| receiver.advance(&mut self.engine));
        self.handle_progress(progress);
        Ok(())
    }

    fn handle_engine_event(&mut self, event: Event) -> Result<(), ReplicaError> {
        match event {
            Event::Durable { write } => {
                self.stage_times.durable(LogIndex(self.engine.durable().0.index), self.now);
                self.raft.wrote(WriteNumber(write));
            }
            Event::Entries { id, result } => self.handle_entries(id, result)?,
            Event::Values { id, results } => self.handle_values(id, results),
            Event::ValuesPlaced { id, location } if self.value_repair.writes(id) => {
                let Replica { value_repair, engine, state, .. } = self;
                value_repair.placed(engine, &mut state.write(), (id, location));
            }
            Event::ValuesPlaced { id, location } => {
                if let Some(receiver) = &mut self.receiver {
                    receiver.placed(id, location);
                }
            }
            Event::CheckpointDurable { origin, info } => match origin {
                CheckpointOrigin::Installed => self.handle_installed(log_id_of(info.at))?,
                CheckpointOrigin::Part => self.handle_part(true),
                CheckpointOrigin::Local => {
                    tracing::info!(
                        index = info.at.index,
                        bytes = info.body_bytes,
                        "checkpoint durable"
                    );
                    self.handle_checkpoint();
                }
            },
            Event::CheckpointFailed { origin: CheckpointOrigin::Part, .. } => {
                self.handle_part(false);
            }
            // The code that aborted the checkpoint has already cleaned up.
            Event::CheckpointFailed { error: CheckpointError::Aborted, .. } => {}
            Event::CheckpointFailed { origin: CheckpointOrigin::Installed, error } => {
                let reason = error.to_string();
                let is_full = matches!(error, CheckpointError::NoSpace { .. });
                let progress = if is_full { Progress::NoRoom } else { Progress::Failed }(reason);
                self.handle_progress(Some(progress));
            }
            Event::CheckpointFailed { error, .. } => {
                tracing::warn!(%error, "checkpoint failed");
                self.counters.checkpoints_failed += 1;
                self.checkpointer.failed(&mut self.state.write(), self.now);
            }
            Event::CheckpointBytes { id, result } => {
                let Replica { senders, engine, values, out, .. } = self;
                senders.body_arrived(&mut SendContext { engine, values, out }, id, result);
            }
            Event::LogStart { log_start } => self.raft.purged(log_id_of(log_start)),
            Event::Repaired { faulty } => {
                tracing::info!(faulty, "damaged entries of the log are repaired");
            }
            Event::RoomChanged(room) => self.handle_room(room),
            Event::Damaged(rot) => {
                tracing::error!(
                    %rot,
                    "the scrubber found corruption; this node keeps running and repairs the data \
                     from its peers; repeated corruption indicates a failing disk"
                );
                match rot {
                    Corruption::Segment(damage) => self.value_repair.add_corrupt_slot(damage.slot),
                    Corruption::Checkpoint { .. } => self.checkpointer.request(),
                }
            }
            Event::SlowWrite { latency_us } => {
                tracing::warn!(
                    latency_ms = latency_us / 1000,
                    "slow disk: a durable write took too long"
                );
            }
        }
        Ok(())
    }

    fn handle_entries(
        &mut self,
        id: u64,
        result: Result<Vec<Entry>, ReadError>,
    ) -> Result<(), ReplicaError> {
        if self.log_repair.complete_peer_read(id, &result, &mut self.out) {
            return Ok(());
        }
        match result {
            Ok(entries) => self.raft.loaded(LoadId(id), Some(batches_of(entries)?)),
            Err(ReadError::Gone { .. } | ReadError::Faulty(_)) => {
                self.raft.loaded(LoadId(id), None);
            }
            Err(error) if self.raft.replays(LoadId(id)) => {
                return Err(ReplicaError::Read(error.to_string()));
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot read log entries for a peer; sending a snapshot instead"
                );
                self.unreadable.push(LoadId(id));
                self.mind_unreadable();
            }
        }
        Ok(())
    }

    /// Fails each unreadable load once a checkpoint covers its first entry, so that the peer gets a
    /// snapshot that reaches past the corruption. The checkpoint need not reach the end of the log,
    /// whose commit may depend on that peer.
    pub(crate) fn mind_unreadable(&mut self) {
        let newest = LogIndex(self.newest_checkpoint());
        let Replica { unreadable, raft, .. } = self;
        unreadable.retain(|load| {
            let waits = raft.awaited(*load).is_some_and(|first| first > newest);
            if !waits {
                raft.loaded(*load, None);
            }
            waits
        });
        if !self.unreadable.is_empty() {
            self.checkpointer.request();
        }
    }

    /// Tells the Raft core whether the disk is making progress. A large write spans several frames
    /// and may wait for a new slot, which must not count as a stall.
    pub(crate) fn mind_disk(&mut self) {
        let status = self.engine.status();
        let done = status.durable_seq + status.prewrite_bytes;
        if std::mem::replace(&mut self.disk_done, done) != done {
            self.raft.disk_progressed();
        }
    }
}
