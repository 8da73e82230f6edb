//! Receives a snapshot. The receiver decodes the chunks into a state, and stores large values in
//! value segments (log files that hold only values). It then writes the state as a checkpoint.
//!
//! Invariants:
//! - The state is assembled only after every value is durable, so its checkpoint never references
//!   missing data.
//! - While no peer is sending, the receiver only persists what it already has.
//! - The receiver fails instead of waiting for disk space. A node takes no local checkpoint while
//!   it receives a snapshot, and only a checkpoint would free space.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{
    CheckpointError, CheckpointOrigin, Engine, Location, Position, SpaceLevel, ValueSlots,
};
use raft::{InstallId, LogId, NodeId, SendId, SnapshotMeta};
use state::{ReusableValues, Runs, State};

use super::resume::ResumeWriter;
use super::{BATCHES_MAX, CHUNK_BYTES};
use crate::checkpoint_body::{BodyReader, encode_head};
use crate::checkpointer::{Encoder, Encoding};
use crate::worker::Worker;

/// A batch of values has this fraction (1/N) of the largest size, so that it leaves little of a log
/// file unused. The values then take no more space than on the sender, whose disk may be full.
const BATCH_DIVISOR: usize = 256;
const BATCH_BYTES_MIN: usize = 4 << 10;

/// The `bytes` at `offset` of a snapshot of `total` bytes.
pub(crate) struct ReceivedChunk {
    pub(crate) offset: u64,
    pub(crate) total: u64,
    pub(crate) bytes: Bytes,
}

/// The next step of a snapshot download.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Wait for a chunk or for the disk.
    Wait,
    /// Request the snapshot from this offset on, which acknowledges everything before it.
    Pull(u64),
    /// The disk is too full for the snapshot.
    NoRoom(String),
    /// The attempt cannot succeed.
    Failed(String),
}

enum Phase {
    /// Chunks are arriving. `is_requested` is set once the sender knows the current offset.
    Receiving {
        is_requested: bool,
    },
    /// All chunks have arrived, but the last values are not durable yet.
    Placing,
    /// The received state is complete, but its checkpoint cannot start yet. The engine is still
    /// aborting the checkpoint of an earlier attempt. The number bounds the checkpoint's size.
    Beginning(State, Encoder, ValueSlots, u64),
    /// The state is being written to the checkpoint.
    Writing(State, Encoder),
    /// The engine is verifying and renaming the checkpoint.
    Finishing(State),
    Over,
}

/// Returns the reason if the disk is too full to receive a snapshot.
pub(crate) fn lack_of_room<D: Disk>(engine: &Engine<D>) -> Option<String> {
    (engine.space_level() == SpaceLevel::Full).then(|| "the disk is full".to_owned())
}

fn body_reader(value_bytes_max: usize) -> BodyReader {
    let batch_bytes = (value_bytes_max / BATCH_DIVISOR).max(BATCH_BYTES_MIN);
    BodyReader::of_peer(batch_bytes.min(value_bytes_max))
}

/// One attempt to receive a snapshot. It identifies the sending node, and the IDs that the receiver
/// and the sender use for the transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Attempt {
    pub(crate) id: InstallId,
    pub(crate) from: NodeId,
    pub(crate) send: SendId,
}

/// An incoming snapshot.
pub(crate) struct Receiver {
    pub(crate) meta: SnapshotMeta,
    /// The current transfer; `None` while no peer is sending.
    pub(crate) attempt: Option<Attempt>,
    offset: u64,
    total: Option<u64>,
    value_bytes_max: usize,
    body: BodyReader,
    /// The engine's IDs of the value batches that are not durable yet, and their sizes in bytes.
    batches: VecDeque<(u64, usize)>,
    /// The revision up to which the sender may omit current values in this attempt.
    reuse_upto: u64,
    /// The index of the newest checkpoint when local values were first looked up.
    reuse_checkpoint: u64,
    has_reused: bool,
    own_runs: Runs,
    resume: ResumeWriter,
    phase: Phase,
}

impl Receiver {
    /// Creates a receiver for the snapshot that `meta` describes. `value_bytes_max` is the largest
    /// batch of values, in bytes, that the local log accepts as one record.
    pub(crate) fn new(meta: SnapshotMeta, value_bytes_max: usize) -> Receiver {
        Receiver {
            meta,
            attempt: None,
            offset: 0,
            total: None,
            value_bytes_max,
            body: body_reader(value_bytes_max),
            batches: VecDeque::new(),
            reuse_upto: 0,
            reuse_checkpoint: 0,
            has_reused: false,
            own_runs: Runs::default(),
            resume: ResumeWriter::new(0),
            phase: Phase::Receiving { is_requested: false },
        }
    }

    /// Restores a snapshot download that a restart interrupted. Reads the files in which the
    /// download saved its progress. Blocks on disk I/O.
    pub(crate) fn of_parts<D: Disk>(
        engine: &mut Engine<D>,
        value_bytes_max: usize,
    ) -> Option<Receiver> {
        let mut body = body_reader(value_bytes_max);
        body.resumes(true);
        let mut result = Ok(());
        let loaded = engine.load_parts(&mut |bytes| {
            if result.is_ok() {
                result = body.push(bytes);
            }
        });
        body.resumes(false);
        let offset = body.arrived().map_or(0, |arrived| arrived.take().upto);
        let meta = body.meta().filter(|_| loaded.is_ok() && result.is_ok()).cloned();
        let Some(meta) = meta else {
            engine.drop_parts();
            return None;
        };
        tracing::info!(
            index = %meta.last.index,
            bytes = offset,
            "found a partially received snapshot"
        );
        let resume = ResumeWriter::new(offset);
        Some(Receiver { offset, body, resume, ..Receiver::new(meta, value_bytes_max) })
    }

    /// Sets the local values that a new attempt may reuse. `checkpoint` is the index of the newest
    /// checkpoint, which keeps their log files allocated.
    pub(crate) fn reuse(&mut self, values: Option<ReusableValues>, checkpoint: u64) {
        assert!(
            self.reuses_since().is_none_or(|since| since == checkpoint),
            "a checkpoint drops a paused download that has reused values"
        );
        self.reuse_checkpoint = checkpoint;
        self.reuse_upto = values.as_ref().map_or(0, ReusableValues::revision);
        self.body.restorer().set_reusable(values);
    }

    /// Releases the copy of the key index that an attempt looks up values in.
    pub(crate) fn stop_reusing(&mut self) {
        self.body.restorer().set_reusable(None);
    }

    pub(crate) fn reuse_upto(&self) -> u64 {
        self.reuse_upto
    }

    /// If the download has reused a value, returns the checkpoint that was then the newest.
    pub(crate) fn reuses_since(&self) -> Option<u64> {
        self.has_reused.then_some(self.reuse_checkpoint)
    }

    /// Sets the runs that the received state takes over. Like reused values, they are safe only
    /// while no checkpoint starts, so each attempt sets them again.
    pub(crate) fn keep_runs(&mut self, runs: Runs) {
        self.own_runs = runs;
    }

    /// Resumes the download for a new attempt.
    pub(crate) fn resume<D: Disk>(&mut self, engine: &mut Engine<D>, worker: &Worker) -> Progress {
        if let Phase::Receiving { is_requested } = &mut self.phase {
            *is_requested = false;
        }
        self.advance(engine, worker)
    }

    /// The number of bytes received.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Estimates the memory that the incoming state will use at least.
    pub(crate) fn memory_bytes(&self) -> u64 {
        match &self.phase {
            Phase::Receiving { .. } | Phase::Placing | Phase::Over => self.body.memory_bytes(),
            Phase::Beginning(state, ..) | Phase::Writing(state, _) | Phase::Finishing(state) => {
                state.memory_bytes().total()
            }
        }
    }

    /// Whether the download can pause until a sender resumes it. It cannot once the receiver has
    /// assembled the state for its checkpoint.
    pub(crate) fn can_wait(&self) -> bool {
        matches!(self.phase, Phase::Receiving { .. } | Phase::Placing)
    }

    /// Records whether a file that stores the download's progress became durable or failed. Such
    /// files let the download resume after a restart.
    pub(crate) fn part_ended(&mut self, is_durable: bool) {
        self.resume.ended(is_durable);
    }

    /// Makes the download write no further progress files, which leaves their space to the
    /// snapshot.
    pub(crate) fn stop_persisting(&mut self) {
        self.resume.stop();
    }

    /// Persists the download's progress, for a restart.
    pub(crate) fn persist_progress<D: Disk>(&mut self, engine: &mut Engine<D>) {
        if !self.can_wait() {
            return;
        }
        let LogId { index, term } = self.meta.last;
        let Some(arrived) = self.body.arrived() else { return };
        if self.resume.is_on() {
            self.resume.advance(engine, Position { index: index.0, term: term.0 }, arrived);
        } else {
            drop(arrived.take());
        }
    }

    /// Handles a received chunk.
    pub(crate) fn chunk<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        worker: &Worker,
        chunk: ReceivedChunk,
    ) -> Progress {
        let ReceivedChunk { offset, total, bytes } = chunk;
        if offset != self.offset || !matches!(self.phase, Phase::Receiving { .. }) {
            return Progress::Wait; // Ignore a duplicate response.
        }
        let end = offset.saturating_add(bytes.len() as u64);
        if bytes.is_empty() || end > total || self.total.is_some_and(|known| known != total) {
            return Progress::Failed("the sender's chunks are inconsistent".to_owned());
        }
        if let Some(reason) = lack_of_room(engine) {
            return Progress::NoRoom(reason);
        }
        if let Err(error) = self.body.push(&bytes) {
            return Progress::Failed(error.to_string());
        }
        // Offsets include the values that the sender has omitted.
        let reused_bytes = self.body.restorer().take_reused_bytes();
        let end = end.saturating_add(reused_bytes);
        self.has_reused |= reused_bytes > 0;
        (self.total, self.offset) = (Some(total), end);
        self.phase = Phase::Receiving { is_requested: false };
        if end >= total {
            self.body.seal();
            self.phase = Phase::Placing;
        }
        while let Some(batch) = self.body.take_batch() {
            let bytes = batch.len();
            if bytes > self.value_bytes_max {
                return Progress::Failed("a value is too large for this node's log".to_owned());
            }
            self.batches.push_back((engine.append_values(batch), bytes));
        }
        self.advance(engine, worker)
    }

    /// Records that a batch of received values is durable at `location`. Batches from an earlier
    /// download are ignored.
    pub(crate) fn placed(&mut self, id: u64, location: Location) {
        if self.batches.front().is_some_and(|(first, _)| *first == id) {
            self.batches.pop_front();
            self.body.placed(location);
        }
    }

    /// Advances the install as far as the disk allows.
    pub(crate) fn advance<D: Disk>(&mut self, engine: &mut Engine<D>, worker: &Worker) -> Progress {
        self.persist_progress(engine);
        if self.attempt.is_none() {
            return Progress::Wait;
        }
        if !self.batches.is_empty() && engine.snapshot_values_are_blocked() {
            return Progress::NoRoom("no free log file for the snapshot's values".to_owned());
        }
        match std::mem::replace(&mut self.phase, Phase::Over) {
            Phase::Receiving { is_requested: false } if self.may_pull() => {
                self.phase = Phase::Receiving { is_requested: true };
                return Progress::Pull(self.offset);
            }
            Phase::Placing if self.batches.is_empty() => match self.restore() {
                Ok(mut state) => {
                    state.adopt_runs(std::mem::take(&mut self.own_runs));
                    let (view, mut head) = (state.view(), Vec::new());
                    let (slots, bytes) =
                        (engine.value_slots(view.slots().to_vec()), view.bytes_max());
                    encode_head(&self.meta, &mut head);
                    let encoder = Encoder::new(worker, CheckpointOrigin::Installed, head, view);
                    return self.begin(engine, state, encoder, slots, bytes);
                }
                Err(reason) => return Progress::Failed(reason),
            },
            Phase::Beginning(state, encoder, slots, bytes) => {
                return self.begin(engine, state, encoder, slots, bytes);
            }
            Phase::Writing(state, encoder) => return self.write(engine, state, encoder),
            phase @ (Phase::Receiving { .. }
            | Phase::Placing
            | Phase::Finishing(_)
            | Phase::Over) => self.phase = phase,
        }
        Progress::Wait
    }

    /// Whether the disk keeps up with the received values, the records behind them, and the
    /// progress files.
    fn may_pull(&self) -> bool {
        let bytes: usize = self.batches.iter().map(|(_, bytes)| bytes).sum();
        bytes <= BATCHES_MAX * CHUNK_BYTES.min(self.value_bytes_max)
            && !self.body.is_backlogged()
            && !self.resume.is_lagging()
    }

    fn restore(&mut self) -> Result<State, String> {
        assert!(self.batches.is_empty(), "every value is durable before the state is assembled");
        let body = std::mem::take(&mut self.body);
        let (meta, state) =
            body.finish(self.meta.last.index.0).map_err(|error| error.to_string())?;
        if meta != self.meta {
            return Err("the received snapshot does not match the one offered".to_owned());
        }
        Ok(state)
    }

    fn begin<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: State,
        encoder: Encoder,
        slots: ValueSlots,
        bytes: u64,
    ) -> Progress {
        let at = Position { index: self.meta.last.index.0, term: self.meta.last.term.0 };
        self.phase =
            match engine.checkpoint_begin(at, CheckpointOrigin::Installed, bytes, slots.clone()) {
                Err(CheckpointError::InProgress) => Phase::Beginning(state, encoder, slots, bytes),
                Err(error) => return Progress::Failed(error.to_string()),
                Ok(()) => Phase::Writing(state, encoder),
            };
        Progress::Wait
    }

    fn write<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: State,
        mut encoder: Encoder,
    ) -> Progress {
        let encoding = encoder.advance(engine, |_| true);
        self.phase = match encoding {
            Encoding::Finished => Phase::Finishing(state),
            Encoding::More | Encoding::Corrupt => Phase::Writing(state, encoder),
        };
        if encoding == Encoding::Corrupt {
            return Progress::Failed("the snapshot was corrupted in memory".to_owned());
        }
        Progress::Wait
    }

    /// Whether the receiver has work to do now.
    pub(crate) fn is_busy<D: Disk>(&self, engine: &Engine<D>) -> bool {
        let is_persisting = self.resume.is_busy(engine);
        match &self.phase {
            Phase::Receiving { .. } | Phase::Placing if self.attempt.is_none() => is_persisting,
            Phase::Receiving { is_requested } => !is_requested && self.may_pull() || is_persisting,
            Phase::Placing => self.batches.is_empty() || is_persisting,
            Phase::Writing(_, encoder) => encoder.is_busy(engine, |_| true),
            // These phases wait for an engine event, which wakes the loop.
            Phase::Beginning(..) | Phase::Finishing(_) | Phase::Over => false,
        }
    }

    /// Discards the files and values written so far.
    pub(crate) fn abort<D: Disk>(&self, engine: &mut Engine<D>) {
        if matches!(self.phase, Phase::Writing(..) | Phase::Finishing(_)) {
            engine.checkpoint_abort(CheckpointOrigin::Installed);
        }
        engine.drop_parts();
        engine.drop_snapshot_values();
    }

    /// Returns the snapshot's log position and membership, and its state.
    ///
    /// The engine must have reported the snapshot's checkpoint as durable.
    pub(crate) fn finish(self) -> (SnapshotMeta, State) {
        let Phase::Finishing(state) = self.phase else {
            unreachable!("the checkpoint is finished before it is durable")
        };
        (self.meta, state)
    }
}

#[cfg(test)]
mod tests {
    use raft::{LogIndex, Term};
    use state::Origin;
    use state::fuzzing::harness::{Node, put, snapshot};

    use super::*;
    use crate::testing::Fixture;

    /// Receives a whole snapshot that has three batches of values. No batch is durable yet.
    fn download(node: &mut Fixture) -> Receiver {
        let mut sender = Node::new();
        for key in ["a", "b", "c"] {
            sender.outcome(Origin::NONE, put(key, &key.repeat(1_000)));
        }
        let last = LogId { term: Term(1), index: LogIndex(sender.state.applied_index()) };
        let meta = SnapshotMeta { last, membership: node.raft.membership().clone() };
        let mut body = Vec::new();
        encode_head(&meta, &mut body);
        body.extend(snapshot(&sender));
        let mut receiver = Receiver::new(meta, 1_500);
        receiver.attempt = Some(Attempt { id: InstallId(1), from: NodeId(2), send: SendId(1) });
        assert_eq!(receiver.resume(&mut node.engine, &node.worker), Progress::Pull(0));
        let chunk = ReceivedChunk { offset: 0, total: body.len() as u64, bytes: body.into() };
        assert_eq!(receiver.chunk(&mut node.engine, &node.worker, chunk), Progress::Wait);
        assert_eq!(receiver.batches.len(), 3);
        receiver
    }

    /// Regression: all records behind one large value stayed queued until the snapshot ended.
    #[test]
    fn records_behind_a_large_value_end_its_batch_and_pause_the_download() {
        let (mut node, mut sender) = (Fixture::follower(), Node::new());
        sender.outcome(Origin::NONE, put("config", &"x".repeat(100)));
        for number in 0..2_000 {
            sender.outcome(Origin::NONE, put(&format!("orders/{number:04}"), "small"));
        }
        let last = LogId { term: Term(1), index: LogIndex(sender.state.applied_index()) };
        let meta = SnapshotMeta { last, membership: node.raft.membership().clone() };
        let mut body = Vec::new();
        encode_head(&meta, &mut body);
        body.extend(snapshot(&sender));
        let mut receiver = Receiver::new(meta, 256);
        receiver.attempt = Some(Attempt { id: InstallId(1), from: NodeId(2), send: SendId(1) });
        let paused_after = body.chunks(1_000).position(|bytes| {
            let (offset, total) = (receiver.offset(), body.len() as u64);
            let chunk = ReceivedChunk { offset, total, bytes: Bytes::copy_from_slice(bytes) };
            receiver.chunk(&mut node.engine, &node.worker, chunk) == Progress::Wait
        });
        assert!(paused_after.is_some_and(|count| count < 20), "after {paused_after:?} chunks");
        receiver.placed(receiver.batches[0].0, Location::new(1, 4096));
        let offset = receiver.offset();
        assert_eq!(receiver.advance(&mut node.engine, &node.worker), Progress::Pull(offset));
    }

    /// Regression: the records for the progress files piled up in memory while the disk lagged.
    #[test]
    fn download_pauses_while_a_whole_progress_file_waits_for_the_disk() {
        let (mut node, mut sender) = (Fixture::follower(), Node::new());
        for number in 0..4_000 {
            sender.outcome(Origin::NONE, put(&format!("{number:0>500}"), "small"));
        }
        let last = LogId { term: Term(1), index: LogIndex(sender.state.applied_index()) };
        let meta = SnapshotMeta { last, membership: node.raft.membership().clone() };
        let mut body = Vec::new();
        encode_head(&meta, &mut body);
        body.extend(snapshot(&sender));
        let mut receiver = Receiver::new(meta, 4_096);
        receiver.attempt = Some(Attempt { id: InstallId(1), from: NodeId(2), send: SendId(1) });
        let pulled = body.chunks(10_000).take_while(|bytes| {
            let (offset, total) = (receiver.offset(), body.len() as u64);
            let chunk = ReceivedChunk { offset, total, bytes: Bytes::copy_from_slice(bytes) };
            receiver.chunk(&mut node.engine, &node.worker, chunk) != Progress::Wait
        });
        assert!(pulled.count() as u64 * 10_000 <= node.engine.meta().slot_bytes + 20_000);
        receiver.part_ended(false);
        let offset = receiver.offset();
        assert_eq!(receiver.advance(&mut node.engine, &node.worker), Progress::Pull(offset));
    }

    #[test]
    fn stale_batch_completions_do_not_place_values() {
        // The writes of the aborted download complete after this many writes of the next download.
        for completed in 0..=3 {
            let mut node = Fixture::follower();
            let aborted = download(&mut node);
            aborted.abort(&mut node.engine);
            let mut receiver = download(&mut node);
            let mut completions: Vec<(u64, u32)> =
                receiver.batches.iter().map(|(id, _)| *id).zip(1..).collect();
            for &(id, _) in &aborted.batches {
                completions.insert(completed, (id, 9));
            }
            for (id, slot) in completions {
                receiver.placed(id, Location::new(slot, 4096));
            }
            assert_eq!(receiver.restore().unwrap().view().slots(), [1, 2, 3], "{completed}");
        }
    }
}
