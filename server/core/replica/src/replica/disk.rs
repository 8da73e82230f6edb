//! Handles engine events: completed writes and reads, checkpoints, disk space and corruption.

use bytes::Bytes;
use engine::disk::Disk;
use engine::{CheckpointError, CheckpointOrigin, Corruption, Event, ReadError, ValueRequest};
use protocol::{Error, ErrorCode};
use raft::{Lane, LogIndex, WriteNumber};
use state::Runs;

use super::Replica;
use crate::context::Requester;
use crate::error::ReplicaError;
use crate::freshness::TAIL_READ_ID;
use crate::input::{Answer, Outbox};
use crate::log_store::log_id_of;
use crate::peer_message::PeerMessage;
use crate::shutdown::Stop;
use crate::values::{FeedReader, Purpose, Read};

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(super) fn handle_engine_events(&mut self) -> Result<(), ReplicaError> {
        let mut events = std::mem::take(&mut self.events);
        for event in events.drain(..) {
            self.needs_maintenance |= !matches!(event, Event::Durable { .. });
            self.handle_engine_event(event)?;
        }
        self.events = events;
        Ok(())
    }

    /// Tells Raft of a purge once it knows that the purged entries were durable. On a full disk, the
    /// engine can checkpoint and purge the first entries of a write whose last ones wait for space.
    fn report_log_start(&mut self) {
        let durable = self.raft.durable_index();
        if let Some(start) = self.unreported_log_start.take_if(|start| start.index <= durable) {
            self.raft.purged(start);
        }
    }

    fn handle_engine_event(&mut self, event: Event) -> Result<(), ReplicaError> {
        match event {
            Event::Durable { write } => {
                self.stage_times.durable(LogIndex(self.engine.durable().0.index), self.now);
                self.raft.wrote(WriteNumber(write));
                self.report_log_start();
            }
            Event::Entries { id: TAIL_READ_ID, result } => {
                self.freshness.handle_tail(&self.state.read(), result);
            }
            Event::Entries { id, result } => {
                self.repair.handle_entries_read(
                    &mut context!(self),
                    id,
                    result,
                    &mut self.checkpointer,
                )?;
            }
            Event::Values { id, results } => self.handle_values(id, results),
            Event::ValuesPlaced { id, location } => {
                if self.run_writer.handle_placed(&mut context!(self), id, location)
                    || self.packer.handle_placed(&mut context!(self), id, location)
                {
                    return Ok(());
                }
                if self.repair.handle_placed(&mut context!(self), id, location) {
                    self.snapshots.handle_repaired(&mut self.engine);
                } else {
                    self.snapshots.handle_placed(&mut self.engine, id, location);
                }
            }
            Event::CheckpointDurable { origin, info } => match origin {
                CheckpointOrigin::Installed => self.install_snapshot(log_id_of(info.at))?,
                CheckpointOrigin::Part => self.snapshots.handle_part(true),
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
                self.snapshots.handle_part(false);
            }
            // The code that aborted the checkpoint has already cleaned up.
            Event::CheckpointFailed { error: CheckpointError::Aborted, .. } => {}
            Event::CheckpointFailed { origin: CheckpointOrigin::Installed, error } => {
                self.snapshots.handle_checkpoint_failed(&mut context!(self), &error);
            }
            Event::CheckpointFailed { error, .. } => {
                tracing::warn!(%error, "checkpoint failed");
                self.counters.checkpoints_failed += 1;
                self.checkpointer.failed(self.now);
                if matches!(error, CheckpointError::NoSpace { .. }) {
                    let applied_index = self.state.read().applied_index();
                    self.checkpointer.lacked_space(&mut self.engine, applied_index);
                }
            }
            Event::CheckpointBytes { id, result } => {
                self.snapshots.handle_checkpoint_read(&mut context!(self), id, result);
            }
            Event::LogStart { log_start } => {
                self.unreported_log_start = Some(log_id_of(log_start));
                self.report_log_start();
            }
            Event::Repaired { faulty } => {
                tracing::info!(faulty, "damaged entries of the log are repaired");
            }
            Event::RoomChanged(_) => self.check_space(),
            Event::Damaged(rot) => {
                tracing::error!(
                    %rot,
                    "the scrubber found corruption; this node keeps running and repairs the data \
                     from its peers; repeated corruption indicates a failing disk"
                );
                match rot {
                    Corruption::Segment(damage) => {
                        self.engine.evict_segment(damage.slot);
                        self.repair.add_corrupt_slot(damage.slot);
                        self.distrust_runs(|runs| runs.distrust_slot(damage.slot));
                        if self.engine.holds_fallback_log(damage.slot) {
                            self.checkpointer.request();
                        }
                    }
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

    /// Requests a checkpoint at startup if one of the two was lost, so that a quiet node does not
    /// stay without a fallback.
    pub(super) fn restore_fallback(&mut self) {
        if let [only] = self.engine.checkpoints()
            && !only.installed
            && self.engine.status().log_start.index > 0
        {
            self.checkpointer.request();
        }
    }

    /// Handles a local checkpoint that has become durable.
    fn handle_checkpoint(&mut self) {
        if let [_, .., oldest] = self.engine.checkpoints() {
            self.values.kept_from(oldest.at.index);
        }
        self.checkpointer.done();
        self.counters.checkpoint_is_durable(self.now);
        self.snapshots.handle_checkpoint(&mut context!(self), &mut self.checkpointer);
    }

    /// Handles a completed disk read of values. If some values are unreadable, tries to fetch them
    /// from peers before delivering the results.
    fn handle_values(&mut self, id: u64, results: Vec<Result<Bytes, ReadError>>) {
        let Some(read) = self.values.ended(id, results) else { return };
        let is_whole = read.results.iter().all(Result::is_ok);
        if is_whole || read.wanted.is_empty() || self.stop == Stop::Settling {
            self.deliver(read);
        } else if let Some(read) = self.repair.begin_fetch(&mut context!(self), read) {
            self.deliver(read);
        }
    }

    /// Passes on a read of `run` or of its values. If it has failed, the run is replaced.
    fn deliver_feed(
        &mut self,
        reader: FeedReader,
        run: ValueRequest,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        let error = results.iter().find_map(|result| result.as_ref().err()).cloned();
        if let Some(error) = &error
            && self.distrust_runs(|runs| runs.distrust(&run))
        {
            tracing::error!(%error, "a run of the history is unreadable; replacing it from a peer");
        }
        match (reader, error) {
            (FeedReader::Client(reply_to), None) => {
                self.out.answer(reply_to, Answer::Values(results));
            }
            (FeedReader::Client(reply_to), Some(error)) => {
                let message = format!(
                    "this node cannot read the history at this position: {error}; use another \
                     node, or retry while a peer repairs it; if no peer has it, give it up with \
                     `holdfast compact`"
                );
                context!(self).fail(reply_to, Error::not_done(ErrorCode::Unavailable, message));
            }
            (FeedReader::Peer(read), _) => {
                let results = results.into_iter().collect::<Result<_, _>>().ok();
                let (cx, values) = (&mut context!(self), &mut self.values);
                self.snapshots.handle_feed_read(cx, values, read, run, results);
            }
        }
    }

    /// Lets `distrust` mark corrupt runs, and returns whether it has marked any.
    fn distrust_runs(&mut self, distrust: impl FnOnce(&mut Runs) -> bool) -> bool {
        let is_new = distrust(self.state.write().runs_mut());
        if is_new {
            self.counters.unreadable_runs += 1;
            // The newest checkpoint may rely on these runs for its window.
            self.checkpointer.request();
        }
        is_new
    }

    /// Passes the results of a value read to the client, peer or component that requested them.
    pub(super) fn deliver(&mut self, Read { purpose, mut results, .. }: Read) {
        match purpose {
            Purpose::Fetch(first, joined) => {
                for reply_to in joined {
                    self.out.answer(reply_to, Answer::Values(results.clone()));
                }
                self.out.answer(first, Answer::Values(results));
            }
            Purpose::Snapshot(send) => {
                self.snapshots.handle_values_read(&mut context!(self), send, results);
            }
            Purpose::History(read) => self.snapshots.handle_history_read(read, results),
            Purpose::SparseValues(read) => {
                self.run_writer.handle_read(&mut self.engine, read, results);
            }
            Purpose::Feed(reader, run) => self.deliver_feed(reader, run, results),
            Purpose::Merge(read) => self.logs.merges.handle_read(read, results),
            Purpose::Pack(read) => self.packer.handle_read(&mut self.engine, read, results),
            Purpose::Repair => {
                self.repair.scan_completed(results.iter().filter(|read| read.is_err()).count());
            }
            Purpose::Compare(location) => {
                let value = results.pop().expect("each value to compare is read alone");
                // Pass on the result, unless it is a read error in the last phase of a shutdown,
                // when peers can no longer be asked for the value. The entry that needs the value
                // is then applied after the next start.
                if value.is_ok() || self.stop != Stop::Settling {
                    self.values.compare_arrived(location, value);
                }
            }
            Purpose::Peer(Requester { peer, link, id }, extent) => {
                let value = match extent {
                    Some(read) => read.finish(results.into_iter().flatten().collect()),
                    None => results.pop().and_then(Result::ok),
                };
                let message = PeerMessage::Value { id, value };
                self.out.send(peer, link, Lane::Bulk, message);
            }
        }
    }
}
