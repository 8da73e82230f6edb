//! Remembers which keys the runs of the feed change, so that a watch skips the runs without events.
//!
//! The first watch that finds no events in a run summarizes it for all others. A summary has the
//! run's keys, and an *outline* of at most [`OUTLINE_KEYS_MAX`] prefixes that cover them. At the
//! memory limit, the keys of the oldest summaries are evicted first, and their outlines much later.
//!
//! Watches that resume together reach a new run together. They then share the work: while one reads
//! that run, each of the others *reads ahead* and summarizes a later one.
//!
//! Invariants:
//! - A watch skips a run only on the evidence of that run's own bytes.
//! - No watch waits for another one, so a stalled client delays only itself.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};

use engine::ValueRequest;
use parking_lot::Mutex;
use protocol::{ChangePosition, KeyRange};
use state::{Feed, Run};

use super::key_set::KeySet;

/// The limit on the memory of all summaries. The keys of a change take about 3 to 10 bytes.
const BYTES_MAX: usize = 32 << 20;
const OUTLINE_KEYS_MAX: usize = 32;
/// The memory of a summary beside its key sets, including its place in the tables.
const OVERHEAD_BYTES: usize = 384;
/// The most runs that a watch skips, or looks ahead, under one lock of the state.
const STEP_RUNS_MAX: usize = 256;
/// A watch looks ahead by one run for this much memory, so that the summaries last until their use.
const BYTES_PER_RUN_AHEAD: usize = 128 << 10;

/// The summaries of one node.
#[derive(Debug, Default)]
pub(crate) struct RunSummaries(Mutex<Table>);

/// A read of a run for a watch. Other watches read ahead until it is dropped.
#[derive(Debug)]
pub(crate) struct RunRead {
    pub(crate) request: ValueRequest,
    end: ChangePosition,
    /// Whether the watch reads the run only to summarize it.
    pub(crate) is_ahead: bool,
}

/// What a watch below the window does next.
#[derive(Debug)]
pub(crate) enum Advance {
    /// The watch has no events up to this position.
    Skip(ChangePosition),
    /// The watch has no events up to this position, and then needs a read.
    Read(ChangePosition, Arc<RunRead>),
}

/// What is known about the changes of one run to one range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overlap {
    None,
    /// The run's keys are known, and do not rule out a change.
    Likely,
    /// Only reading the run can tell.
    Unknown,
}

#[derive(Debug, Default)]
struct Table {
    /// The summaries, by the end of their run.
    summaries: BTreeMap<ChangePosition, Summary>,
    keys: Shelf,
    outlines: Shelf,
    bytes_max: usize,
    /// The reads in flight, by the end of their run.
    reads: BTreeMap<ChangePosition, Weak<RunRead>>,
}

#[derive(Debug)]
struct Summary {
    /// Identifies the run, because its replacement may start at another position.
    request: ValueRequest,
    outline: KeySet,
    keys: Option<KeySet>,
}

/// The memory and the order of eviction of one part of the summaries.
#[derive(Debug, Default)]
struct Shelf {
    /// The end of each run and the size of its part, oldest first.
    parts: VecDeque<(ChangePosition, usize)>,
    bytes: usize,
}

impl RunSummaries {
    /// Sets the memory limit, which is at most [`BYTES_MAX`].
    pub(crate) fn limit(&self, bytes_max: usize) {
        self.0.lock().bytes_max = bytes_max.min(BYTES_MAX);
    }

    /// Decides how a watch on `range` continues from `after`, up to `limit` at most.
    ///
    /// A watch that `has_waited` for a read reports what it can skip, or reads its own next run, so
    /// it makes progress regardless of other watches. Any other watch skips and reads in one step.
    /// A connection serves its watches round-robin, so each watch would otherwise advance by only
    /// one run per round.
    ///
    /// Requires: a run of `feed` holds the change after that position.
    pub(crate) fn advance(
        &self,
        feed: Feed<'_>,
        Range { start: after, end: limit }: Range<ChangePosition>,
        range: &KeyRange,
        has_waited: bool,
    ) -> Advance {
        let mut table = self.0.lock();
        let mut runs = feed.runs_ahead(after).take(STEP_RUNS_MAX).peekable();
        let is_skipped =
            |(end, request): &(_, _)| table.overlap(*end, request, range) == Overlap::None;
        let skipped = std::iter::from_fn(|| runs.next_if(is_skipped)).last().map(|(end, _)| end);
        // A watch that stopped in the middle of a revision may first have to report its end.
        if let Some(end) = skipped
            && (has_waited || after.changes > 0 || end >= limit || runs.peek().is_none())
        {
            return Advance::Skip(end.min(limit));
        }
        let next = runs.next().expect("a run holds the position");
        let is_unknown =
            |(end, request): &(_, _)| table.overlap(*end, request, range) == Overlap::Unknown;
        let is_shared = !has_waited && table.is_reading(next.0) && is_unknown(&next);
        let runs_ahead = if is_shared { table.bytes_max / BYTES_PER_RUN_AHEAD } else { 0 };
        let ahead = runs.take(runs_ahead).find(|run| !table.is_reading(run.0) && is_unknown(run));
        let (is_ahead, (end, request)) = (ahead.is_some(), ahead.unwrap_or(next));
        let read = Arc::new(RunRead { request, end, is_ahead });
        table.reads.retain(|_, read| read.strong_count() > 0);
        table.reads.entry(end).or_insert_with(|| Arc::downgrade(&read));
        Advance::Read(skipped.unwrap_or(after), read)
    }

    /// Returns what is known about the changes to `range` in the run of `read`.
    pub(crate) fn overlap(&self, read: &RunRead, range: &KeyRange) -> Overlap {
        self.0.lock().overlap(read.end, &read.request, range)
    }

    /// Summarizes the `run` that `read` has returned.
    pub(crate) fn insert(&self, read: &RunRead, run: &Run) {
        let keys: Vec<_> = run.changes_after(run.start()).map(|it| it.key.bytes()).collect();
        let mut sorted: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        sorted.sort_unstable();
        let (outline, keys) =
            (KeySet::new(&sorted, OUTLINE_KEYS_MAX), KeySet::new(&sorted, usize::MAX));
        self.0.lock().insert(read, outline, keys);
    }
}

impl Table {
    fn overlap(&self, end: ChangePosition, request: &ValueRequest, range: &KeyRange) -> Overlap {
        match self.summaries.get(&end).filter(|summary| summary.request == *request) {
            Some(Summary { keys: Some(keys), .. }) if keys.may_intersect(range) => Overlap::Likely,
            Some(Summary { keys: None, outline, .. }) if outline.may_intersect(range) => {
                Overlap::Unknown
            }
            Some(_) => Overlap::None,
            None => Overlap::Unknown,
        }
    }

    fn is_reading(&self, end: ChangePosition) -> bool {
        self.reads.get(&end).is_some_and(|read| read.strong_count() > 0)
    }

    fn insert(&mut self, read: &RunRead, outline: KeySet, keys: KeySet) {
        let (end, request) = (read.end, read.request.clone());
        let sizes = (OVERHEAD_BYTES + outline.memory_bytes(), keys.memory_bytes());
        if self.summaries.insert(end, Summary { request, outline, keys: Some(keys) }).is_some() {
            self.outlines.remove(end);
            self.keys.remove(end);
        }
        self.outlines.push(end, sizes.0);
        self.keys.push(end, sizes.1);
        while let Some(end) = self.outlines.pop_above(self.bytes_max / 4) {
            if self.summaries.remove(&end).is_some_and(|summary| summary.keys.is_some()) {
                self.keys.remove(end);
            }
        }
        while let Some(end) = self.keys.pop_above(self.bytes_max - self.outlines.bytes) {
            self.summaries.get_mut(&end).expect("keys belong to a summary").keys = None;
        }
    }
}

impl Shelf {
    fn push(&mut self, end: ChangePosition, bytes: usize) {
        self.parts.push_back((end, bytes));
        self.bytes += bytes;
    }

    fn remove(&mut self, end: ChangePosition) {
        let at = self.parts.iter().position(|part| part.0 == end);
        self.bytes -= at.and_then(|at| self.parts.remove(at)).map_or(0, |part| part.1);
    }

    /// Removes the oldest part, if all parts together exceed `bytes_max`.
    fn pop_above(&mut self, bytes_max: usize) -> Option<ChangePosition> {
        let (end, bytes) = self.parts.pop_front_if(|_| self.bytes > bytes_max)?;
        self.bytes -= bytes;
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engine::Location;

    use super::*;
    use crate::limits::budget::{Budget, Pool};
    use crate::watch::WatchHub;

    fn read(end: u64, checksum: u32) -> RunRead {
        let (location, key) = (Location::new(1, 1 << 16), Bytes::new());
        let request = ValueRequest { location, key, value_bytes: 1, checksum };
        RunRead { request, end: end.into(), is_ahead: false }
    }

    /// Regression: a node that was short of memory at startup kept tiny caches and event queues.
    #[test]
    fn shrunken_pool_does_not_set_the_limits_of_the_hub() {
        let (hub, budget) = (WatchHub::default(), Budget::new(256 << 20));
        budget.resize(Pool::Requests, 16 << 20);
        hub.limit_memory(&budget);
        assert_eq!(hub.summaries.0.lock().bytes_max, 16 << 20);
    }

    #[test]
    fn oldest_summaries_lose_their_keys_and_then_their_outlines() {
        let mut table = Table { bytes_max: 64 << 10, ..Table::default() };
        let keys: Vec<_> = (0..1_000).map(|number| format!("busy/{number:03}0")).collect();
        let sorted: Vec<_> = keys.iter().map(String::as_bytes).collect();
        for end in (1..=100).chain([100, 75]) {
            let outline = KeySet::new(&sorted, OUTLINE_KEYS_MAX);
            table.insert(&read(end, 0), outline, KeySet::new(&sorted, usize::MAX));
            let bytes = table.summaries.values().map(|Summary { outline, keys, .. }| {
                OVERHEAD_BYTES
                    + outline.memory_bytes()
                    + keys.as_ref().map_or(0, KeySet::memory_bytes)
            });
            assert_eq!(bytes.sum::<usize>(), table.keys.bytes + table.outlines.bytes);
            assert!(table.keys.bytes + table.outlines.bytes <= table.bytes_max);
        }
        let overlaps = |read: RunRead| {
            ["busy/0010", "busy/0011", "quiet"]
                .map(|key| table.overlap(read.end, &read.request, &KeyRange::key(key)))
        };
        for end in [75, 100] {
            assert_eq!(overlaps(read(end, 0)), [Overlap::Likely, Overlap::None, Overlap::None]);
        }
        assert_eq!(overlaps(read(80, 0)), [Overlap::Unknown, Overlap::Unknown, Overlap::None]);
        assert_eq!(overlaps(read(1, 0)), [Overlap::Unknown; 3]);
        assert_eq!(overlaps(read(100, 1)), [Overlap::Unknown; 3], "the run was replaced");
    }
}
