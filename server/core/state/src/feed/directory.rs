//! The directory of the runs on this node's disk, and the slots that they keep.
//!
//! A run is *distrusted* if it or one of its values is corrupt, or if its previous items no longer
//! fit the window. Watches still read it, but its positions count as a hole until other runs fill
//! it.
//!
//! Invariants:
//! - Trusted runs do not overlap, and `covered` is the union of their positions.
//! - `slots` counts the references of all runs: to their own slot, and to those of their values.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use engine::bytes_reader::{Cursor, length_u32};
use engine::tree::Tree;
use engine::{Location, ValueBatch, ValueRequest, value_footprint};
use mutant::Mutant;
use protocol::ChangePosition;

use super::revision_after;
use super::run::EncodedRun;
use crate::history::{History, position_before};
use crate::packing::{LENGTH_MISMATCH, Problem, read_location};
use crate::record_size::PREFIX_BYTES;

/// The size of a run's record in a checkpoint, without its list of slots.
const RECORD_BYTES: usize = 60;
/// The end of a hole that no run follows.
const END: ChangePosition = ChangePosition { revision: u64::MAX, changes: 0 };

/// The runs of one node. A clone shares them copy-on-write.
#[derive(Clone, Default)]
#[expect(missing_debug_implementations, reason = "the directory is too large to print")]
pub struct Runs {
    /// The trusted runs, by their end.
    trusted: Tree<RunEntry>,
    distrusted: Vec<RunEntry>,
    /// Sorted ranges that neither overlap nor touch.
    covered: Vec<Range<ChangePosition>>,
    slots: BTreeMap<u32, u64>,
    /// The sum of the counts in `slots`.
    references: u64,
    /// The trusted runs that end at or before this position keep no values.
    released: ChangePosition,
    discarded_below: u64,
}

/// Where a run is stored, and which changes it holds.
#[derive(Clone, Debug)]
pub(crate) struct RunEntry {
    start: ChangePosition,
    pub(super) end: ChangePosition,
    /// The cluster time of the last change, in milliseconds, or 0 if the run has no change.
    pub(super) last_ms: u64,
    location: Location,
    bytes: u32,
    checksum: u32,
    value_slots: Box<[u32]>,
}

impl Runs {
    /// Returns the batch that stores `run` in the log, and the run's offset in it.
    pub fn batch_of(run: &EncodedRun) -> (ValueBatch, usize) {
        let mut batch = ValueBatch::default();
        let offset = batch.push(&key_of(run.end), &run.bytes, run.checksum);
        (batch, offset)
    }

    /// Returns the size of the batch that stores `run`.
    pub fn batch_bytes(run: &EncodedRun) -> usize {
        value_footprint(key_of(run.end).len(), run.bytes.len())
    }

    /// Adds a run that is durable at `location`, unless trusted runs already hold a part of it.
    ///
    /// Requires: none of the slots of its values has been freed.
    pub fn insert(&mut self, run: EncodedRun, location: Location) {
        let EncodedRun { bytes, checksum, start, end, last_ms, slots, .. } = run;
        let (bytes, value_slots) = (length_u32(bytes.len()), slots.into());
        self.add(RunEntry { start, end, last_ms, location, bytes, checksum, value_slots });
        let replaced = |covered: &[Range<ChangePosition>], run: &RunEntry| {
            covered.iter().any(|range| range.start <= run.start && run.end <= range.end)
        };
        let covered = &self.covered;
        let replaced: Vec<_> =
            self.distrusted.extract_if(.., |run| replaced(covered, run)).collect();
        self.release(replaced.iter().flat_map(RunEntry::slots));
    }

    /// Distrusts the run that `request` reads, because it or one of its values is unreadable.
    /// Returns whether it was trusted.
    pub fn distrust(&mut self, request: &ValueRequest) -> bool {
        let run = self.trusted.get(&request.key);
        let is_trusted = run.is_some_and(|run| run.location == request.location);
        if is_trusted {
            self.distrust_keys(&[request.key.to_vec()]);
        }
        is_trusted
    }

    /// Distrusts the runs that are stored in a corrupt slot, or that keep values in it. Returns
    /// whether any of them was trusted.
    pub fn distrust_slot(&mut self, slot: u32) -> bool {
        let runs = self.trusted.iter().filter(|(_, run)| run.slots().any(|it| it == slot));
        let keys: Vec<_> = runs.map(|(key, _)| key.to_vec()).collect();
        self.distrust_keys(&keys);
        !keys.is_empty()
    }

    /// Returns the number of runs.
    pub fn len(&self) -> u64 {
        self.trusted.len() + self.distrusted.len() as u64
    }

    /// Returns whether there is no run.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the slots that store runs, or values of the feed.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.slots.keys().copied()
    }

    /// Returns whether [`Runs::slots`] includes `slot`.
    pub fn keeps_slot(&self, slot: u32) -> bool {
        self.slots.contains_key(&slot)
    }

    /// Yields the request that reads each run, and whether the run is trusted.
    #[cfg(feature = "simulated")]
    pub fn requests(&self) -> impl Iterator<Item = (ValueRequest, bool)> {
        let trusted = self.trusted.iter().map(|(_, run)| (run.request(), true));
        trusted.chain(self.distrusted.iter().map(|run| (run.request(), false)))
    }

    /// Distrusts the runs that hold changes of `revision` or a later one.
    pub(crate) fn distrust_from(&mut self, revision: u64) {
        let keys = self.after(position_before(revision)).map(|run| key_of(run.end).to_vec());
        self.distrust_keys(&keys.collect::<Vec<_>>());
    }

    /// Forgets the runs that end at or before `end`. This node does not write their changes again.
    pub(crate) fn drop_upto(&mut self, end: ChangePosition) {
        let ends = self.after(ChangePosition::default()).map(|run| run.end);
        for end in ends.take_while(|it| *it <= end).collect::<Vec<_>>() {
            let run = self.remove(&key_of(end));
            self.release(run.slots());
        }
        let old: Vec<_> = self.distrusted.extract_if(.., |run| run.end <= end).collect();
        self.release(old.iter().flat_map(RunEntry::slots));
        self.discarded_below = self.discarded_below.max(revision_after(end));
    }

    /// Forgets all runs. Only a peer can then supply the changes below `revision`.
    pub(crate) fn discard(&mut self, revision: u64) {
        *self = Runs { discarded_below: revision, ..Runs::default() };
    }

    /// Sets the first revision whose changes this node writes to runs.
    pub(crate) fn write_from(&mut self, revision: u64) {
        self.discarded_below = revision;
    }

    /// Forgets the runs that have left the history, and the values that have left the feed. Each
    /// takes at most `runs_max` steps.
    pub(crate) fn trim(&mut self, history: &History, runs_max: usize) {
        let feed_start = position_before(history.feed_from());
        let start = position_before(history.oldest_watchable());
        for _ in 0..runs_max {
            let next = self.after(self.released).next().map(|run| run.end);
            let Some(end) = next.filter(|end| *end <= feed_start) else { break };
            let run = self.trusted.get_mut(&key_of(end)).expect("the run was just found");
            let slots = std::mem::take(&mut run.value_slots);
            self.release(slots.into_iter());
            self.released = end;
        }
        for _ in 0..runs_max {
            let first = self.trusted.iter().next().map(|(_, run)| run.end);
            let Some(end) = first.filter(|end| *end <= start) else { break };
            let run = self.remove(&key_of(end));
            self.release(run.slots());
        }
        let old: Vec<_> = self.distrusted.extract_if(.., |run| run.end <= feed_start).collect();
        self.release(old.iter().flat_map(RunEntry::slots));
    }

    /// Returns the requests that read the trusted runs with the revisions in `first..end`, or
    /// `None` if there is a hole among them.
    pub(crate) fn covering(&self, first: u64, end: u64) -> Option<Vec<ValueRequest>> {
        let (start, end) = (position_before(first), position_before(end));
        let runs = self.after(start).take_while(|run| run.start < end);
        (self.hole(start).start >= end).then(|| runs.map(RunEntry::request).collect())
    }

    /// Adds a run from its record in the checkpoint of a store at `revision`.
    pub(crate) fn restore(&mut self, record: &[u8], revision: u64) -> Result<(), Problem> {
        let (run, is_trusted) = RunEntry::decode(record).ok_or(LENGTH_MISMATCH)?;
        if run.start >= run.end || run.end > revision.into() {
            return Err("its positions are invalid");
        }
        if !is_trusted {
            self.retain(&run);
            self.distrusted.push(run);
        } else if !self.add(run) {
            return Err("it overlaps another run");
        }
        Ok(())
    }

    pub(crate) fn trusted(&self) -> &Tree<RunEntry> {
        &self.trusted
    }

    pub(crate) fn distrusted(&self) -> &[RunEntry] {
        &self.distrusted
    }

    /// Returns the size of the directory in a checkpoint.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        let value_slots = self.references - self.len();
        self.len() * (PREFIX_BYTES + RECORD_BYTES) as u64 + value_slots * size_of::<u32>() as u64
    }

    /// Estimates the heap bytes of the directory.
    pub(crate) fn memory_bytes(&self) -> u64 {
        if self.is_empty() { 0 } else { self.trusted.memory_bytes() + 8 * self.references }
    }

    /// Returns the first revision whose changes this node writes to runs. Earlier changes that are
    /// not in a run will never be written.
    pub fn discarded_below(&self) -> u64 {
        self.discarded_below
    }

    /// Iterates over the trusted runs that end after a position.
    pub(super) fn after(&self, position: ChangePosition) -> impl Iterator<Item = &RunEntry> {
        let runs = self.trusted.range(&key_of(position), None).map(|(_, run)| run);
        runs.skip_while(move |run| run.end <= position)
    }

    /// Returns a run that holds the change after a position, and prefers a trusted one.
    pub(super) fn holding(&self, position: ChangePosition) -> Option<&RunEntry> {
        let holds = |run: &&RunEntry| {
            position < run.end && (run.start <= position || mutant::is(Mutant::FeedGapSkipped))
        };
        self.after(position).take(1).chain(self.distrusted.iter().rev()).find(holds)
    }

    /// Returns the start of the first run that ends after a position.
    pub(crate) fn next_start(&self, position: ChangePosition) -> Option<ChangePosition> {
        let distrusted = self.distrusted.iter().filter(|run| position < run.end);
        self.after(position).take(1).chain(distrusted).map(|run| run.start).min()
    }

    /// Returns the first positions from `from` on that no trusted run holds.
    pub(super) fn hole(&self, from: ChangePosition) -> Range<ChangePosition> {
        let mut later = self.covered.iter().skip_while(|range| range.end < from).peekable();
        let start = later.next_if(|range| range.start <= from).map_or(from, |range| range.end);
        start..later.next().map_or(END, |range| range.start)
    }

    /// Returns the first position from `from` on that no run holds, not even a distrusted one.
    pub(super) fn first_unheld(&self, from: ChangePosition) -> ChangePosition {
        let distrusted = self.distrusted.iter().map(|run| run.start..run.end);
        let mut held: Vec<_> = distrusted.chain(self.covered.iter().cloned()).collect();
        held.sort_by_key(|range| range.start);
        held.iter().fold(from, |at, range| if range.contains(&at) { range.end } else { at })
    }

    /// Returns the end of the oldest runs after `from` that must go so that the slots of the others
    /// count at most `bytes_max`. `kept_bytes` returns how much a slot counts.
    pub(super) fn end_of_excess(
        &self,
        from: ChangePosition,
        bytes_max: u64,
        kept_bytes: impl Fn(u32) -> u64,
    ) -> Option<ChangePosition> {
        let mut bytes: u64 = self.slots().map(&kept_bytes).sum();
        let (mut oldest, mut end) = (self.oldest_first(), None);
        // The runs before `from` come first, because `trim` may not have released them yet.
        while bytes > bytes_max {
            let Some((run, released)) = oldest.next() else { break };
            bytes -= released.into_iter().map(&kept_bytes).sum::<u64>();
            end = Some(run.end);
        }
        end.filter(|end| *end > from)
    }

    /// Iterates over all runs by their end, each with the slots that no later run keeps.
    pub(super) fn oldest_first(&self) -> impl Iterator<Item = (&RunEntry, Vec<u32>)> {
        let mut distrusted: Vec<&RunEntry> = self.distrusted.iter().collect();
        distrusted.sort_by_key(|run| std::cmp::Reverse(run.end));
        let mut trusted = self.after(ChangePosition::default()).peekable();
        let mut left = BTreeMap::new();
        std::iter::from_fn(move || {
            let is_older = |run: &mut &RunEntry| trusted.peek().is_none_or(|it| run.end < it.end);
            let run = distrusted.pop_if(is_older).or_else(|| trusted.next())?;
            let is_last = |slot: &u32| {
                let count = left.entry(*slot).or_insert_with(|| self.slots[slot]);
                *count -= 1;
                *count == 0
            };
            Some((run, run.slots().filter(is_last).collect()))
        })
    }

    /// Adds a trusted run. Returns `false` if it overlaps another one.
    fn add(&mut self, run: RunEntry) -> bool {
        let hole = self.hole(run.start);
        if hole.start != run.start || hole.end < run.end {
            return false;
        }
        let mut range = run.start..run.end;
        let touches = |other: &mut Range<_>| other.end == run.start || other.start == run.end;
        for other in self.covered.extract_if(.., touches) {
            range = range.start.min(other.start)..range.end.max(other.end);
        }
        self.covered.insert(self.covered.partition_point(|it| it.start < range.start), range);
        self.released = self.released.min(run.start);
        self.retain(&run);
        self.trusted.insert(&key_of(run.end), run);
        true
    }

    /// Removes a run from the trusted runs and from the covered ranges. The reference counts of its
    /// log files (slots) stay unchanged, so the caller must release them or keep the run.
    fn remove(&mut self, key: &[u8]) -> RunEntry {
        let run = self.trusted.remove(key).expect("the run is trusted");
        let at = self.covered.partition_point(|range| range.end < run.end);
        let Range { start, end } = self.covered[at].clone();
        let rest = [start..run.start, run.end..end].into_iter().filter(|range| !range.is_empty());
        self.covered.splice(at..=at, rest);
        run
    }

    fn distrust_keys(&mut self, keys: &[Vec<u8>]) {
        for key in keys {
            let run = self.remove(key);
            self.distrusted.push(run);
        }
    }

    fn retain(&mut self, run: &RunEntry) {
        for slot in run.slots() {
            *self.slots.entry(slot).or_default() += 1;
            self.references += 1;
        }
    }

    fn release(&mut self, slots: impl Iterator<Item = u32>) {
        for slot in slots {
            let count = self.slots.get_mut(&slot).expect("a run keeps the slot");
            *count -= 1;
            self.references -= 1;
            if *count == 0 {
                self.slots.remove(&slot);
            }
        }
    }
}

impl RunEntry {
    /// Appends the run's record for a checkpoint.
    pub(crate) fn encode(&self, is_trusted: bool, out: &mut Vec<u8>) {
        let RunEntry { start, end, last_ms, location, bytes, checksum, value_slots } = self;
        let words =
            [start.revision, start.changes, end.revision, end.changes, *last_ms, location.to_u64()];
        out.extend(words.map(u64::to_le_bytes).as_flattened());
        let numbers = [*bytes, *checksum, is_trusted.into()];
        out.extend(numbers.iter().chain(value_slots).flat_map(|number| number.to_le_bytes()));
    }

    pub(super) fn request(&self) -> ValueRequest {
        let RunEntry { end, location, bytes, checksum, .. } = *self;
        let key = Bytes::copy_from_slice(&key_of(end));
        ValueRequest { location, key, value_bytes: bytes, checksum }
    }

    /// Decodes a record. Also returns whether the run is trusted.
    fn decode(record: &[u8]) -> Option<(RunEntry, bool)> {
        let reader = &mut Cursor::new(record);
        let mut position =
            || Some(ChangePosition { revision: reader.u64()?, changes: reader.u64()? });
        let (start, end) = (position()?, position()?);
        let (last_ms, location) = (reader.u64()?, read_location(reader.u64()?).ok()?);
        let (bytes, checksum) = (reader.u32()?, reader.u32()?);
        let is_trusted = reader.u32().filter(|flag| *flag <= 1)? == 1;
        let (slots, []) = reader.take(reader.remaining())?.as_chunks() else { return None };
        let value_slots = slots.iter().map(|slot| u32::from_le_bytes(*slot)).collect();
        Some((RunEntry { start, end, last_ms, location, bytes, checksum, value_slots }, is_trusted))
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        self.value_slots.iter().copied().chain([self.location.slot()])
    }
}

/// Returns the key of the run that ends at `end`, both in the directory and in the log.
#[expect(clippy::big_endian_bytes, reason = "the keys must sort like their positions")]
fn key_of(end: ChangePosition) -> [u8; 16] {
    (u128::from(end.revision) << 64 | u128::from(end.changes)).to_be_bytes()
}
