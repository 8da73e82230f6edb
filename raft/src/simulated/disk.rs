//! A simulated disk that guarantees only the write ordering that the Raft core requires.
//!
//! Fault model: a crash keeps every acknowledged write and any prefix of the unacknowledged ones.
//! The next write may be partly applied: any prefix of its steps (hard state, reset, truncation,
//! entries) survives. A snapshot is durable as soon as it is stored, independently of the writes.
//!
//! Tests can inject two more faults: unreadable entries, and the loss of a durable log tail
//! together with the term and vote.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::{
    Batch, Discarded, HardState, Kind, LogId, LogIndex, Membership, RecoveryId, SnapshotMeta,
    Stored, Term, Write, WriteNumber,
};

/// One stored entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    pub term: Term,
    pub kind: Kind,
    pub payload: Bytes,
}

/// The contents of the log at one moment.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Image {
    pub hard_state: HardState,
    pub start: LogId,
    pub entries: Vec<Entry>,
    /// Entries that cannot be read.
    pub damaged: BTreeSet<LogIndex>,
}

impl Image {
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.start.index.0 + self.entries.len() as u64)
    }

    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        let at = index.0.checked_sub(self.start.index.0 + 1)?;
        self.entries.get(usize::try_from(at).unwrap())
    }

    pub fn id(&self, index: LogIndex) -> Option<LogId> {
        if index == self.start.index {
            return Some(self.start);
        }
        self.entry(index).map(|entry| LogId { term: entry.term, index })
    }

    pub fn contains(&self, id: LogId) -> bool {
        self.id(id.index) == Some(id)
    }

    fn purge(&mut self, start: LogId) {
        assert!(self.contains(start));
        let gone = start.index.0 - self.start.index.0;
        self.entries.drain(..usize::try_from(gone).unwrap());
        self.start = start;
        self.damaged = self.damaged.split_off(&start.index.next());
    }

    fn restart_after(&mut self, start: LogId) {
        self.start = start;
        self.entries.clear();
        self.damaged.clear();
    }

    fn truncate(&mut self, from: LogIndex) {
        self.entries.truncate(usize::try_from(from.0 - self.start.index.0 - 1).unwrap());
        self.damaged.split_off(&from);
    }

    /// Applies at most `steps` steps of `write` and returns how many it applied. The hard state,
    /// the reset, the truncation and each repaired or appended entry are one step each.
    fn apply(&mut self, write: &Write, steps: usize) -> usize {
        let mut left = steps;
        let mut step = || {
            let goes_on = left > 0;
            left -= usize::from(goes_on);
            goes_on
        };
        if let Some(hard_state) = write.hard_state
            && step()
        {
            self.hard_state = hard_state;
        }
        if let Some(meta) = &write.reset
            && step()
        {
            self.restart_after(meta.last);
        }
        if let Some(from) = write.truncate_from
            && step()
        {
            assert!(from > self.start.index);
            self.truncate(from);
        }
        for batch in &write.repairs {
            for (index, payload) in batch.entries() {
                if step() {
                    let known = self.entry(index).expect("a repair targets a live entry");
                    assert_eq!((known.term, &known.payload), (batch.term(), &payload));
                    self.damaged.remove(&index);
                }
            }
        }
        for batch in &write.batches {
            for (index, payload) in batch.entries() {
                if step() {
                    assert_eq!(index, self.last_index().next(), "entries leave a gap");
                    self.entries.push(Entry { term: batch.term(), kind: batch.kind(), payload });
                }
            }
        }
        steps - left
    }
}

/// The state machine's state at an index, with its snapshot metadata.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Snapshot {
    pub meta: SnapshotMeta,
    pub state: u64,
}

/// One node's simulated disk.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Disk {
    pub snapshot: Snapshot,
    /// The state that survives every crash.
    pub durable: Image,
    /// The state including unacknowledged writes.
    pub volatile: Image,
    pub unacknowledged: VecDeque<Write>,
    /// Entries up to this one may have been purged.
    pub purged: LogId,
    /// The persisted recovery ID, if the node is recovering from data loss.
    pub recovery_id: Option<RecoveryId>,
    /// The persisted record of a discarded log, and that log.
    pub discarded: Option<(Discarded, Image)>,
    /// The membership that an empty log implies.
    initial: Membership,
    /// The durable state before the last injected data loss.
    lost: Image,
    newest: WriteNumber,
}

impl Disk {
    pub fn new(membership: Membership) -> Disk {
        let meta = SnapshotMeta { last: LogId::default(), membership: membership.clone() };
        Disk {
            snapshot: Snapshot { meta, state: 0 },
            durable: Image::default(),
            volatile: Image::default(),
            unacknowledged: VecDeque::new(),
            purged: LogId::default(),
            recovery_id: None,
            discarded: None,
            initial: membership,
            lost: Image::default(),
            newest: WriteNumber(0),
        }
    }

    /// Makes the entries `first..=last` unreadable, if they are in the log and not covered by a
    /// snapshot. Requires: the node is down.
    pub fn damage(&mut self, first: LogIndex, last: LogIndex) {
        let first = first.max(self.snapshot.meta.last.index.next());
        let last = last.min(self.durable.last_index());
        self.durable.damaged.extend((first.0..=last.0).map(LogIndex));
        self.volatile = self.durable.clone();
    }

    /// Drops the entries from `from` on, the term and the vote, and marks the node as recovering.
    /// Requires: the node is down.
    pub fn lose_from(&mut self, from: LogIndex, recovery_id: RecoveryId) {
        let from = from.max(self.snapshot.meta.last.index.next());
        self.lost = self.durable.clone();
        if from <= self.durable.last_index() {
            self.durable.truncate(from);
        }
        let last = self.durable.id(self.durable.last_index()).unwrap_or_default();
        self.durable.hard_state = HardState { term: last.term, vote: None };
        self.recovery_id = Some(recovery_id);
        self.volatile = self.durable.clone();
    }

    /// Replaces the log and the snapshot with `record`, as a node does to make room. The node must
    /// stop at once.
    pub fn discard(&mut self, record: Discarded) {
        let earlier = self.discarded.take().filter(|(earlier, _)| earlier.last == record.last);
        let log = earlier.map_or_else(|| self.volatile.clone(), |(_, log)| log);
        let (discarded, recovery_id) = (Some((record, log)), self.recovery_id);
        *self = Disk { recovery_id, discarded, ..Disk::new(self.initial.clone()) };
    }

    pub fn write(&mut self, write: Write) {
        assert_eq!(write.number.0, self.newest.0 + 1, "write numbers are dense");
        if let (Some(from), batches) = (write.truncate_from, &write.batches) {
            assert_eq!(batches.first().map(Batch::first), Some(from));
        }
        self.newest = write.number;
        self.volatile.apply(&write, usize::MAX);
        self.unacknowledged.push_back(write);
    }

    /// Renumbers the unacknowledged writes from 1, as if there had been no earlier writes.
    pub fn renumber(&mut self) {
        for (write, number) in self.unacknowledged.iter_mut().zip(1..) {
            write.number = WriteNumber(number);
        }
        self.newest = WriteNumber(self.unacknowledged.len() as u64);
    }

    /// Makes the oldest `count` writes durable; returns the number of the last.
    pub fn sync(&mut self, count: usize) -> Option<WriteNumber> {
        let mut upto = None;
        for _ in 0..count {
            let Some(write) = self.unacknowledged.pop_front() else { break };
            self.durable.apply(&write, usize::MAX);
            upto = Some(write.number);
        }
        self.purge(self.purged);
        upto
    }

    /// Durably stores a local or received snapshot, if it is newer than the current one.
    pub fn store_snapshot(&mut self, snapshot: Snapshot) {
        if snapshot.meta.last.index > self.snapshot.meta.last.index {
            self.snapshot = snapshot;
        }
    }

    pub fn purge(&mut self, start: LogId) {
        self.purged = self.purged.max(start);
        for image in [&mut self.durable, &mut self.volatile] {
            if image.start.index < start.index && image.contains(start) {
                image.purge(start);
            }
        }
    }

    /// Simulates a crash. The first `writes` unacknowledged writes survive. Of the next write, only
    /// the first `steps` steps survive. The hard state, the reset, the truncation and each repaired
    /// or appended entry are one step each.
    pub fn crash(&mut self, writes: usize, steps: usize) {
        let kept: Vec<Write> = self.unacknowledged.drain(..).collect();
        for write in kept.iter().take(writes) {
            self.durable.apply(write, usize::MAX);
        }
        if let Some(write) = kept.get(writes) {
            self.durable.apply(write, steps);
        }
        self.newest = WriteNumber(0);
        if !self.durable.contains(self.snapshot.meta.last) {
            self.durable.restart_after(self.snapshot.meta.last);
        }
        self.purge(self.purged);
        self.volatile = self.durable.clone();
    }

    /// The state that recovery finds after [`Disk::crash`].
    pub fn stored(&self) -> Stored {
        let image = &self.durable;
        let mut terms: Vec<(Term, LogIndex)> = Vec::new();
        for (at, entry) in image.entries.iter().enumerate() {
            if terms.last().is_none_or(|run| run.0 != entry.term) {
                terms.push((entry.term, LogIndex(image.start.index.0 + 1 + at as u64)));
            }
        }
        Stored {
            hard_state: image.hard_state,
            snapshot: self.snapshot.meta.clone(),
            log_start: image.start,
            terms,
            last_index: image.last_index(),
            applied: self.snapshot.meta.last.index,
            memberships: self.memberships(),
            faulty: image.damaged.iter().map(|&index| (index, index)).collect(),
            doubt: self.recovery_id,
            discarded: self.discarded.as_ref().map(|(record, _)| *record),
        }
    }

    /// The readable membership entries after the snapshot.
    fn memberships(&self) -> Vec<(LogIndex, Membership)> {
        let first = self.snapshot.meta.last.index.next().0;
        let indices = (first..=self.durable.last_index().0).map(LogIndex);
        let readable = indices.filter(|index| !self.durable.damaged.contains(index));
        let changes = readable.filter_map(|index| {
            let entry = self.durable.entry(index)?;
            let is_change = entry.kind == Kind::Membership;
            is_change.then(|| (index, Membership::decode(&entry.payload).unwrap()))
        });
        changes.collect()
    }

    /// The newest membership in the log, or else the snapshot's.
    pub fn membership(&self) -> Membership {
        let indices = (self.snapshot.meta.last.index.0 + 1..=self.volatile.last_index().0).rev();
        let entries = indices.filter_map(|index| self.volatile.entry(LogIndex(index)));
        let newest = entries.into_iter().find(|entry| entry.kind == Kind::Membership);
        let decoded = newest.and_then(|entry| Membership::decode(&entry.payload));
        decoded.unwrap_or_else(|| self.snapshot.meta.membership.clone())
    }

    /// Returns true if the entry `id` is durable, either in the log or in a snapshot. An entry also
    /// counts if it was durable until the test injected data loss.
    pub fn keeps(&self, id: LogId) -> bool {
        id.index <= self.snapshot.meta.last.index
            || self.durable.contains(id)
            || self.lost.contains(id)
    }

    /// Reads entries back; `None` if the first one is purged or corrupt.
    pub fn read(&self, first: LogIndex, last: LogIndex, bytes_max: u64) -> Option<Vec<Batch>> {
        self.volatile.entry(first)?;
        let damaged = self.volatile.damaged.range(first..=last).next();
        let last = damaged.map_or(last, |damaged| damaged.prev());
        if last < first {
            return None;
        }
        let mut batches: Vec<Batch> = Vec::new();
        let mut run: Vec<Bytes> = Vec::new();
        let (mut bytes, mut index) = (0, first);
        let mut run_first = first;
        while index <= last {
            let Some(entry) = self.volatile.entry(index) else { break };
            if index > first && bytes + entry.payload.len() as u64 > bytes_max {
                break;
            }
            bytes += entry.payload.len() as u64;
            run.push(entry.payload.clone());
            let goes_on = self.volatile.entry(index.next()).is_some_and(|next| {
                next.term == entry.term && next.kind == Kind::Normal && entry.kind == Kind::Normal
            });
            if !goes_on {
                batches.push(Batch::new(entry.term, run_first, entry.kind, &run));
                run.clear();
                run_first = index.next();
            }
            index = index.next();
        }
        if !run.is_empty() {
            let entry = self.volatile.entry(run_first).unwrap();
            batches.push(Batch::new(entry.term, run_first, entry.kind, &run));
        }
        Some(batches)
    }
}
