//! Writes value segments, which hold values that are in no log entry: those moved by the garbage
//! collector, repaired values, and those of a peer's snapshot.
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
//! | Snapshot | Last | `Entries` | When full, or when the snapshot is committed or dropped |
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
use crate::segment::frame::{FrameExtent, Staged, padded_frame_bytes, record_bytes};
use crate::segment::header::Segment;
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::recent::SharedFrames;
use crate::segment::writer::{
    BuiltFrame, CarriedState, FrameContent, SegmentWriter, body_bytes, payload_locations,
};
use crate::types::{HardState, Location, Position, ValuesOwner};

/// A batch of values that is not in a frame yet.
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

/// One owner's queue and active segment.
struct Lane {
    queue: VecDeque<Queued>,
    writer: SegmentWriter,
}

/// A value segment that has not been handed over to the checkpoints yet.
#[derive(Debug)]
struct RetainedSegment {
    slot: u32,
    owner: ValuesOwner,
    /// IDs of the batches that the owner has neither committed nor dropped.
    pending: Vec<u64>,
    /// Whether any batch was committed, so that a state may reference this segment.
    has_committed: bool,
    retention: Retention,
}

/// The retention state of a value segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Retention {
    /// The segment is active or has pending batches.
    Needed,
    /// The segment became sealed and committed after this many state captures.
    Committed(u64),
    /// The segment is sealed and all its batches were dropped.
    Dropped,
}

/// The owner's decision on its pending batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Decision {
    Commit,
    Drop,
}

/// The writer of all value segments.
pub(crate) struct ValueLog {
    frame_bytes_max: usize,
    random: Random,
    /// Indexed by `lane_of(owner)`.
    lanes: [Lane; 3],
    /// ID of the newest batch.
    newest_id: u64,
    /// Number of the newest value segment.
    number: u64,
    /// The batches of the frame in flight; empty if there is no such frame.
    in_flight: Vec<PlacedValues>,
    frame_bytes: u64,
    /// The segments that this writer retains, oldest first.
    segments: VecDeque<RetainedSegment>,
    /// Sealed segments that `take_sealed` has not returned yet.
    sealed: Vec<Segment>,
}

impl ValueLog {
    /// `number` is the newest existing value segment's number, and `epoch` is the epoch of the next
    /// log segment.
    pub(crate) fn new(
        log_id: u128,
        options: &Options,
        (number, epoch): (u64, u64),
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
            // Use a different random stream than the log, so that the salts differ.
            random: Random::new([seed, !stream]),
            lanes: [0; 3].map(lane),
            newest_id: 0,
            number,
            in_flight: Vec::new(),
            frame_bytes: 0,
            segments: VecDeque::new(),
            sealed: Vec::new(),
        }
    }

    /// Queues a batch and returns its ID.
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

    /// Bytes of value frames written since the open.
    pub(crate) fn frame_bytes(&self) -> u64 {
        self.frame_bytes
    }

    /// Number of segments that have not been handed over to the checkpoints.
    pub(crate) fn segments_count(&self) -> usize {
        self.segments.len()
    }

    /// The slots of the segments committed before state capture `capture_seq`. Further checkpoints
    /// release them, even if that capture stays the oldest retained one.
    pub(crate) fn committed_before(&self, capture_seq: u64) -> impl Iterator<Item = u32> {
        let is_committed = move |segment: &&RetainedSegment| matches!(segment.retention, Retention::Committed(at) if at < capture_seq);
        self.segments.iter().filter(is_committed).map(|segment| segment.slot)
    }

    /// The slots of the segments that this writer retains.
    pub(crate) fn slots_in_use(&self) -> impl Iterator<Item = u32> {
        self.segments.iter().map(|segment| segment.slot)
    }

    fn lane(&mut self, owner: ValuesOwner) -> &mut Lane {
        &mut self.lanes[lane_of(owner)]
    }

    /// Whether `owner` has queued batches.
    pub(crate) fn has_waiting(&self, owner: ValuesOwner) -> bool {
        !self.lanes[lane_of(owner)].queue.is_empty()
    }

    /// Whether the next batch of `owner` needs a new slot.
    pub(crate) fn needs_slot(&self, owner: ValuesOwner) -> bool {
        let Lane { queue, writer } = &self.lanes[lane_of(owner)];
        let Some(first) = queue.front() else { return false };
        let needed = padded_frame_bytes(record_bytes(first.payload.len())) as u64;
        needed > writer.bytes_left()
    }

    /// Builds the next frame for `owner`, if it has queued batches and no frame is in flight. A new
    /// segment uses `ready_slot`; without one, the batches wait. `capture_seq` is the number of
    /// state captures.
    pub(crate) fn next_frame(
        &mut self,
        owner: ValuesOwner,
        ready_slot: Option<u32>,
        capture_seq: u64,
    ) -> Option<BuiltFrame> {
        if !self.has_waiting(owner) || !self.in_flight.is_empty() {
            return None;
        }
        if self.needs_slot(owner) {
            self.roll(owner, ready_slot?, capture_seq);
        }
        let staged = self.stage(owner);
        Some(self.build(owner, &staged))
    }

    /// Seals the active segment of `owner` and opens a new one in `slot`.
    fn roll(&mut self, owner: ValuesOwner, slot: u32, capture_seq: u64) {
        self.seal(owner);
        self.update_retention(capture_seq);
        self.number += 1;
        let names = (self.number, self.random.nonzero());
        self.lane(owner).writer.open(slot, names, CarriedState::default());
        let (pending, retention) = (Vec::new(), Retention::Needed);
        self.segments.push_back(RetainedSegment {
            slot,
            owner,
            pending,
            has_committed: false,
            retention,
        });
    }

    /// Dequeues as many batches as fit in one frame.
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

    fn build(&mut self, owner: ValuesOwner, staged: &[Staged]) -> BuiltFrame {
        let place = self.lane(owner).writer.next_extent(body_bytes(staged));
        self.place(&place, staged);
        let writer = &mut self.lane(owner).writer;
        // Only one frame is in flight at a time, so all earlier frames are durable.
        let (kind, durable_seq) = (FrameKind::Values, writer.last_seq());
        let (hard_state, last) = (HardState::default(), Position::default());
        let (replaces, first_index) = (false, 0);
        let content = FrameContent { kind, durable_seq, replaces, hard_state, first_index, last };
        let built = writer.write(content, staged);
        self.frame_bytes += built.frame.as_slice().len() as u64;
        built
    }

    /// Computes the location of each staged batch and marks the batch as pending in its segment.
    fn place(&mut self, frame: &FrameExtent, staged: &[Staged]) {
        let mut segments = self.segments.iter_mut();
        let segment = segments.find(|segment| segment.slot == frame.slot);
        let segment = segment.expect("the active segment is retained");
        for (placed, location) in self.in_flight.iter_mut().zip(payload_locations(*frame, staged)) {
            placed.location = location;
            segment.pending.push(placed.id);
        }
    }

    /// The segments sealed since the last call. All of their frames are durable.
    pub(crate) fn take_sealed(&mut self) -> Vec<Segment> {
        std::mem::take(&mut self.sealed)
    }

    /// Seals the active segment of `owner`. If a frame is still in flight, its values were dropped,
    /// and the segment is not reported as sealed, so the scrubber skips it.
    fn seal(&mut self, owner: ValuesOwner) {
        let is_durable = !self.in_flight.iter().any(|placed| placed.owner == owner);
        let sealed = self.lane(owner).writer.seal();
        self.sealed.extend(sealed.filter(|_| is_durable));
    }

    /// Marks the frame in flight as durable and returns its batches.
    pub(crate) fn complete(&mut self) -> Vec<PlacedValues> {
        std::mem::take(&mut self.in_flight)
    }

    /// Commits the batches of `owner` up to `id`: the caller's state now points to them. Those
    /// still queued are dropped. `capture_seq` is the number of state captures.
    pub(crate) fn commit(&mut self, owner: ValuesOwner, id: u64, capture_seq: u64) {
        self.decide(owner, id, Decision::Commit, capture_seq);
    }

    /// Drops the uncommitted batches of `owner` up to `id`.
    ///
    /// Requires: no checkpoint references them, not even one that a power loss could restore.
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
        if owner == ValuesOwner::Snapshot {
            self.seal_decided();
        }
        self.update_retention(capture_seq);
    }

    /// Seals the snapshot lane's segment once it has no pending batches, because another snapshot
    /// may never come.
    fn seal_decided(&mut self) {
        let Lane { queue, writer } = &self.lanes[lane_of(ValuesOwner::Snapshot)];
        let Some(open) = writer.segment() else { return };
        let is_decided =
            |segment: &RetainedSegment| segment.slot == open.slot && segment.pending.is_empty();
        if queue.is_empty() && self.segments.iter().any(is_decided) {
            self.seal(ValuesOwner::Snapshot);
        }
    }

    /// Marks each sealed segment without pending batches as committed or dropped.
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

    /// Releases the dropped segments and those that every retained checkpoint reflects. Returns
    /// whether any were released. `oldest` is the capture number of the oldest retained checkpoint,
    /// or `None` with fewer than two.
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
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::RwLock;

    use super::*;
    use crate::segment::recent::RecentFrames;

    /// Regression: the scrubber read such a segment before its first frame was written, and
    /// reported it as corrupt.
    #[test]
    fn segment_dropped_with_first_frame_in_flight_is_not_scrubbed() {
        let tail = Arc::new(RwLock::new(RecentFrames::new(0)));
        let mut values = ValueLog::new(1, &Options::default(), (0, 1), &tail);
        let id = values.append(ValuesOwner::Snapshot, Bytes::from_static(&[7; 64]));
        assert!(values.next_frame(ValuesOwner::Snapshot, Some(3), 0).is_some());
        values.drop_values(ValuesOwner::Snapshot, id, 0);
        assert!(values.take_sealed().is_empty());
        assert!(!values.release_segments(None), "a write is in flight");
        assert_eq!(values.complete().len(), 1);
        assert!(values.release_segments(None));
        assert_eq!(values.slots_in_use().count(), 0);
    }
}
