//! Writes value segments, which hold values that are in no log entry: those moved by the garbage
//! collector, repaired values, those of a peer's snapshot, and the caller's history.
//!
//! Value segments are written alongside the log and are not read at startup. A crash loses the
//! values that no checkpoint references, which is safe because their source is still available.
//!
//! Each owner has a lane with its own queue and active segment. An owner therefore never waits for
//! another's slot or fills another's segment. This matters on a full disk, where the garbage
//! collector has a reserved slot and a snapshot does not.
//!
//! | Owner | Priority | Slot purpose | Active segment is sealed |
//! |---|---|---|---|
//! | Garbage collector | First | `Cleaning` | When full |
//! | Repair | Second | `Entries` | When full |
//! | Snapshot | Third | `Entries` | When full, or when the snapshot is committed or dropped |
//! | History | Fourth | `Entries`, but none once growth is refused | When full |
//! | Packing | Last | As for the history | When full |
//!
//! On a full disk, the garbage collector also seals any segment whose values are all dead.
//!
//! Only one frame is in flight across all lanes. The garbage collector has one batch at a time, so
//! it cannot starve the others.
//!
//! The owner *commits* a batch once the caller's state points to it, or else *drops* it.
//!
//! Invariants:
//! - A batch's location is reported only once it is durable, so frames in flight are never read.
//! - A segment is handed over to the checkpoints only when it is sealed, all its batches are
//!   committed or dropped, and every retained checkpoint captured the state after that. A value
//!   that none of them references is then dead.
//! - A segment whose batches were all dropped is released as soon as no write to it is in flight.
//! - Each block of a segment is written once, and segments from before the open are never appended
//!   to.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::format::RECORD_COUNT_MAX;
use crate::mutant::{self, Mutant};
use crate::options::Options;
use crate::random::Random;
use crate::segment::frame::{FrameExtent, Staged, padded_frame_bytes};
use crate::segment::header::Segment;
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::recent::SharedFrames;
use crate::segment::row::record_bytes;
use crate::segment::writer::{
    BuiltFrame, CarriedState, FrameCache, FrameContent, SegmentWriter, body_bytes,
    payload_locations,
};
use crate::types::{HardState, Location, Position, ValuesOwner};

/// A batch of values that is waiting to be written.
#[derive(Debug)]
struct Queued {
    id: u64,
    payload: Bytes,
}

/// A batch of values and its location.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PlacedValues {
    pub(crate) id: u64,
    pub(crate) owner: ValuesOwner,
    pub(crate) location: Location,
}

/// The write queue and current segment of one producer of values. The producers are the garbage
/// collector, value repair, snapshot transfer and the history.
struct Lane {
    queue: VecDeque<Queued>,
    writer: SegmentWriter,
}

/// A value segment (a log file that holds only values) that cannot be freed yet, because not every
/// retained checkpoint reflects its values.
#[derive(Debug)]
struct RetainedSegment {
    slot: u32,
    owner: ValuesOwner,
    /// The IDs of this segment's undecided batches. Their producer has yet to either commit them to
    /// the caller's state or drop them.
    pending: Vec<u64>,
    /// Whether any batch in this segment was committed. If so, the caller's state or a checkpoint
    /// may reference the segment.
    has_committed: bool,
    retention: Retention,
}

/// The retention state of a value segment (a log file that holds only values).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Retention {
    /// The segment is still being written, or has batches that are neither committed nor dropped.
    Needed,
    /// The segment is finished, and the caller's state may point to its values. The number counts
    /// how often the caller had captured its state for a checkpoint by then. States that are
    /// captured later reflect these values.
    Committed(u64),
    /// The segment is finished, and all its batches were dropped without ever being used.
    Dropped,
}

/// Whether written batches of values are now part of the caller's state, or are discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Decision {
    Commit,
    Drop,
}

/// The writer of all value segments. These segments store values outside log entries: values moved
/// by garbage collection, repaired values, and values from a peer's snapshot.
pub(crate) struct ValueLog {
    frame_bytes_max: usize,
    random: Random,
    /// The queue and segment writer of each producer of values, indexed by `lane_of(owner)`.
    lanes: [Lane; 5],
    /// ID of the newest batch of values that was queued for writing.
    newest_id: u64,
    /// Number of the newest value segment (a log file that holds only values).
    number: u64,
    /// The batches of the disk write in flight; empty if there is no such write.
    in_flight: Vec<PlacedValues>,
    frame_bytes: u64,
    /// The segments that this writer retains, oldest first.
    segments: VecDeque<RetainedSegment>,
    /// Finished segments that `take_sealed` has not returned yet.
    sealed: Vec<Segment>,
}

impl ValueLog {
    /// Creates the writer of value segments (log files that hold only values) at startup. `number`
    /// is the highest existing value segment number. `epoch` is the startup count to record in new
    /// segment headers.
    pub(crate) fn new(
        log_id: u128,
        options: &Options,
        number: u64,
        epoch: u64,
        tail: &SharedFrames,
    ) -> ValueLog {
        let [seed, stream] = options.seed;
        let slot_bytes = options.slot_bytes;
        let lane = |_| {
            let (kind, tail) = (SegmentKind::Values, Arc::clone(tail));
            let writer = SegmentWriter::new(kind, log_id, slot_bytes, epoch, tail);
            Lane { queue: VecDeque::new(), writer }
        };
        ValueLog {
            frame_bytes_max: options.batch_limit(),
            // Use a different random stream than the log, so that the segments of the two writers
            // get different salts (random values that identify a segment's frames).
            random: Random::new([seed, !stream]),
            lanes: std::array::from_fn(lane),
            newest_id: 0,
            number,
            in_flight: Vec::new(),
            frame_bytes: 0,
            segments: VecDeque::new(),
            sealed: Vec::new(),
        }
    }

    /// Queues an encoded batch of values from the producer `owner` for writing, and returns the
    /// batch's ID.
    pub(crate) fn append(&mut self, owner: ValuesOwner, payload: Bytes) -> u64 {
        self.newest_id += 1;
        let id = self.newest_id;
        self.lane(owner).queue.push_back(Queued { id, payload });
        id
    }

    /// ID of the most recently appended batch.
    pub(crate) fn newest_id(&self) -> u64 {
        self.newest_id
    }

    /// Bytes written to value segments, which store values outside log entries, since the engine
    /// was opened.
    pub(crate) fn frame_bytes(&self) -> u64 {
        self.frame_bytes
    }

    /// Number of value segments (log files that hold only values) that the writer still keeps from
    /// being freed.
    pub(crate) fn segments_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the value-only log files that were finished and committed before a given checkpoint
    /// state was captured. `capture_seq` identifies that state. Further checkpoints release these
    /// files, even if that state stays the oldest retained one.
    pub(crate) fn committed_before(&self, capture_seq: u64) -> impl Iterator<Item = u32> {
        let is_committed = move |segment: &&RetainedSegment| matches!(segment.retention, Retention::Committed(at) if at < capture_seq);
        self.segments.iter().filter(is_committed).map(|segment| segment.slot)
    }

    /// The log files that hold only values and that this writer keeps from being freed.
    pub(crate) fn slots_in_use(&self) -> impl Iterator<Item = u32> {
        self.segments.iter().map(|segment| segment.slot)
    }

    fn lane(&mut self, owner: ValuesOwner) -> &mut Lane {
        &mut self.lanes[lane_of(owner)]
    }

    /// Whether the producer `owner` has batches of values that are queued for writing.
    pub(crate) fn has_waiting(&self, owner: ValuesOwner) -> bool {
        !self.lanes[lane_of(owner)].queue.is_empty()
    }

    /// Whether the next batch of `owner` does not fit in its current segment, and so needs a new
    /// log file.
    pub(crate) fn needs_slot(&self, owner: ValuesOwner) -> bool {
        let Lane { queue, writer } = &self.lanes[lane_of(owner)];
        let Some(first) = queue.front() else { return false };
        let needed = padded_frame_bytes(record_bytes(first.payload.len())) as u64;
        needed > writer.bytes_left()
    }

    /// Builds the next disk write for `owner`, if it has queued batches and no write is in flight.
    /// A new segment uses the free log file `ready_slot`; without one, the batches wait.
    /// `capture_seq` counts the states captured for checkpoints so far.
    pub(crate) fn next_frame(
        &mut self,
        owner: ValuesOwner,
        ready_slot: Option<u32>,
        capture_seq: u64,
        cache: &mut dyn FrameCache,
    ) -> Option<BuiltFrame> {
        if !self.has_waiting(owner) || !self.in_flight.is_empty() {
            return None;
        }
        if self.needs_slot(owner) {
            self.roll(owner, ready_slot?, capture_seq);
        }
        let staged = self.stage(owner);
        Some(self.build(owner, &staged, cache))
    }

    /// Finishes the current segment of `owner` and opens a new one in log file `slot`.
    fn roll(&mut self, owner: ValuesOwner, slot: u32, capture_seq: u64) {
        self.seal(owner);
        self.update_retention(capture_seq);
        self.number += 1;
        let (number, salt) = (self.number, self.random.nonzero());
        self.lane(owner).writer.open(slot, number, salt, &CarriedState::default());
        let (pending, retention) = (Vec::new(), Retention::Needed);
        self.segments.push_back(RetainedSegment {
            slot,
            owner,
            pending,
            has_committed: false,
            retention,
        });
    }

    /// Dequeues as many of `owner`'s value batches as fit in one disk write (frame).
    fn stage(&mut self, owner: ValuesOwner) -> Vec<Staged> {
        debug_assert!(self.in_flight.is_empty(), "one value frame is in flight at a time");
        let Lane { queue, writer } = &mut self.lanes[lane_of(owner)];
        let left = usize::try_from(writer.bytes_left()).expect("a slot is at most 1 GiB");
        let limit = left.min(self.frame_bytes_max);
        let (mut staged, mut body_bytes) = (Vec::new(), 0);
        while let Some(Queued { payload, .. }) = queue.front() {
            body_bytes += record_bytes(payload.len());
            let fits = padded_frame_bytes(body_bytes) <= limit && staged.len() < RECORD_COUNT_MAX;
            if !fits && !staged.is_empty() {
                break;
            }
            let Queued { id, payload } = queue.pop_front().expect("the queue is not empty");
            self.in_flight.push(PlacedValues { id, owner, location: Location::new(0, 0) });
            staged.push(Staged::Values(payload));
        }
        staged
    }

    fn build(
        &mut self,
        owner: ValuesOwner,
        staged: &[Staged],
        cache: &mut dyn FrameCache,
    ) -> BuiltFrame {
        let place = self.lane(owner).writer.next_extent(body_bytes(staged));
        self.place(&place, staged);
        let writer = &mut self.lane(owner).writer;
        // The new frame records the writer's last frame as durable (`durable_seq`). That holds
        // because only one frame is in flight at a time.
        let (kind, durable_seq) = (FrameKind::Values, writer.last_seq());
        let (hard_state, last) = (HardState::default(), Position::default());
        let (replaces, first_index, committed) = (false, 0, 0);
        let content =
            FrameContent { kind, durable_seq, replaces, hard_state, first_index, last, committed };
        let built = writer.write(content, staged, cache);
        self.frame_bytes += built.frame.as_slice().len() as u64;
        built
    }

    /// Computes the disk location of each value batch in the write `frame`. Marks each batch as
    /// pending in its segment, until the producer commits or drops the batch.
    fn place(&mut self, frame: &FrameExtent, staged: &[Staged]) {
        let mut segments = self.segments.iter_mut();
        let segment = segments.find(|segment| segment.slot == frame.slot);
        let segment = segment.expect("the active segment is retained");
        for (placed, location) in self.in_flight.iter_mut().zip(payload_locations(*frame, staged)) {
            placed.location = location;
            segment.pending.push(placed.id);
        }
    }

    /// The segments that were closed to further writes since the last call. All of their frames are
    /// durable.
    pub(crate) fn take_sealed(&mut self) -> Vec<Segment> {
        std::mem::take(&mut self.sealed)
    }

    /// Ends writing to the current segment of `owner`. A write to the segment can still be in
    /// flight only if its values were dropped. In that case, `take_sealed` does not report the
    /// segment, so the scrubber skips it.
    fn seal(&mut self, owner: ValuesOwner) {
        let is_durable = !self.in_flight.iter().any(|placed| placed.owner == owner);
        let sealed = self.lane(owner).writer.seal();
        self.sealed.extend(sealed.filter(|_| is_durable));
    }

    /// Marks the disk write in flight as durable, and returns its batches of values with their
    /// locations.
    pub(crate) fn complete(&mut self) -> Vec<PlacedValues> {
        std::mem::take(&mut self.in_flight)
    }

    /// Commits the batches of `owner` up to `id`: the caller's state now points to them. Batches
    /// still queued are dropped. `capture_seq` counts the states captured for checkpoints so far.
    pub(crate) fn commit(&mut self, owner: ValuesOwner, id: u64, capture_seq: u64) {
        self.decide(owner, id, Decision::Commit, capture_seq);
    }

    /// Drops the uncommitted batches of `owner` up to `id`.
    ///
    /// Requires: no checkpoint references these batches. That includes a deleted checkpoint that a
    /// power loss could restore.
    pub(crate) fn drop_values(&mut self, owner: ValuesOwner, id: u64, capture_seq: u64) {
        self.decide(owner, id, Decision::Drop, capture_seq);
    }

    fn decide(&mut self, owner: ValuesOwner, id: u64, decision: Decision, capture_seq: u64) {
        self.lane(owner).queue.retain(|queued| queued.id > id);
        for segment in self.segments.iter_mut().filter(|segment| segment.owner == owner) {
            let before = segment.pending.len();
            segment.pending.retain(|pending| *pending > id);
            let has_decided = segment.pending.len() < before;
            segment.has_committed |= has_decided && decision == Decision::Commit;
        }
        // Another snapshot may never arrive to fill the segment.
        if owner == ValuesOwner::Snapshot && self.idle_slot(owner).is_some() {
            self.seal(owner);
        }
        self.update_retention(capture_seq);
    }

    /// Finishes each open segment that is idle and whose log file `is_dead`, so that checkpoints
    /// can free the file. `capture_seq` counts the states captured for checkpoints so far.
    pub(crate) fn seal_dead(&mut self, is_dead: impl Fn(u32) -> bool, capture_seq: u64) {
        let owners: Vec<_> = self.segments.iter().map(|segment| segment.owner).collect();
        for owner in owners {
            if self.idle_slot(owner).is_some_and(&is_dead) {
                self.seal(owner);
            }
        }
        self.update_retention(capture_seq);
    }

    /// Returns the log file of the open segment of `owner`, if all its batches are committed or
    /// dropped, and none is queued.
    fn idle_slot(&self, owner: ValuesOwner) -> Option<u32> {
        let Lane { queue, writer } = &self.lanes[lane_of(owner)];
        let slot = writer.segment()?.slot;
        let is_decided = |it: &RetainedSegment| it.slot == slot && it.pending.is_empty();
        (queue.is_empty() && self.segments.iter().any(is_decided)).then_some(slot)
    }

    /// Updates the retention state of the value segments (log files that hold only values). A
    /// finished segment whose batches are all committed or dropped is marked, so that
    /// `release_segments` can later free it.
    fn update_retention(&mut self, capture_seq: u64) {
        let open = self.lanes.each_ref().map(|lane| lane.writer.segment().map(|open| open.slot));
        for segment in &mut self.segments {
            let is_sealed = !open.contains(&Some(segment.slot));
            if is_sealed && segment.pending.is_empty() && segment.retention == Retention::Needed {
                segment.retention = if segment.has_committed {
                    Retention::Committed(capture_seq)
                } else {
                    Retention::Dropped
                };
            }
        }
    }

    /// Releases the value segments (log files that hold only values) that are no longer needed, and
    /// returns whether there were any. A segment is released if all its batches were dropped, or if
    /// every retained checkpoint reflects its values. `oldest` is the `capture_seq` (see
    /// [`crate::ValueSlots`]) of the oldest retained checkpoint, or `None` if there are fewer than
    /// two checkpoints.
    pub(crate) fn release_segments(&mut self, oldest: Option<u64>) -> bool {
        let in_flight = self.in_flight.first().map(|placed| placed.location.slot());
        let before = self.segments.len();
        self.segments.retain(|segment| {
            let is_written =
                in_flight == Some(segment.slot) && !mutant::is(Mutant::DroppedInFlight);
            let is_releasable = match segment.retention {
                Retention::Needed => false,
                Retention::Committed(capture_seq) => oldest.is_some_and(|oldest| {
                    capture_seq < oldest || mutant::is(Mutant::ValuesLeftToCheckpoints)
                }),
                Retention::Dropped => true,
            };
            is_written || !is_releasable
        });
        self.segments.len() < before
    }
}

fn lane_of(owner: ValuesOwner) -> usize {
    match owner {
        ValuesOwner::Cleaner => 0,
        ValuesOwner::Snapshot => 1,
        ValuesOwner::Repair => 2,
        ValuesOwner::History => 3,
        ValuesOwner::Packing => 4,
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::RwLock;

    use super::*;
    use crate::segment::recent::RecentFrames;
    use crate::segment::writer::NoCache;

    /// Regression: a snapshot's values were dropped while their segment's first write was in
    /// flight. The scrubber read the unwritten segment and reported it as corrupt.
    #[test]
    fn segment_dropped_with_first_frame_in_flight_is_not_scrubbed() {
        let tail = Arc::new(RwLock::new(RecentFrames::new(0)));
        let mut values = ValueLog::new(1, &Options::default(), 0, 1, &tail);
        let id = values.append(ValuesOwner::Snapshot, Bytes::from_static(&[7; 64]));
        assert!(values.next_frame(ValuesOwner::Snapshot, Some(3), 0, &mut NoCache).is_some());
        values.drop_values(ValuesOwner::Snapshot, id, 0);
        assert!(values.take_sealed().is_empty());
        assert!(!values.release_segments(None), "a write is in flight");
        assert_eq!(values.complete().len(), 1);
        assert!(values.release_segments(None));
        assert_eq!(values.slots_in_use().count(), 0);
    }

    #[test]
    fn dead_segment_is_sealed_only_when_idle_and_then_waits_for_checkpoints() {
        let (tail, owner) = (Arc::new(RwLock::new(RecentFrames::new(0))), ValuesOwner::History);
        let mut values = ValueLog::new(1, &Options::default(), 0, 1, &tail);
        let seals = |values: &mut ValueLog| {
            values.seal_dead(|_| true, 5);
            !values.take_sealed().is_empty()
        };
        for _ in 0..2 {
            let id = values.append(owner, Bytes::from_static(&[7; 64]));
            assert!(!seals(&mut values), "a batch is queued");
            assert!(values.next_frame(owner, Some(3), 0, &mut NoCache).is_some());
            values.complete();
            assert!(!seals(&mut values), "a batch is undecided");
            values.commit(owner, id, 0);
        }
        assert!(seals(&mut values));
        assert!(!values.release_segments(Some(5)), "a state captured earlier may need it");
        assert!(values.release_segments(Some(6)));
    }
}
