//! The oracle that checks crash recovery. The recovered log must equal a prefix of the appended
//! writes, and that prefix must include every acknowledged write.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::types::{Append, CheckpointInfo, Entry, HardState, Position};

/// The entry kind given to every third test entry. Recovery returns entries of this kind in
/// [`Recovered::marked`](crate::Recovered::marked).
pub const MARKED_KIND: u8 = 2;

/// One atomic part of an appended write.
#[derive(Clone, Debug)]
enum Step {
    HardState(HardState),
    Reset(Position),
    Entry(Entry),
    End(u64),
}

/// The logical content of a log.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Content {
    /// Term and vote.
    pub hard_state: HardState,
    /// The position just before the log's first entry.
    pub start: Position,
    /// The entries after `start`, by index.
    pub entries: BTreeMap<u64, Entry>,
}

impl Content {
    /// The last entry, or the start of an empty log.
    pub fn last(&self) -> Position {
        let last = self.entries.last_key_value();
        last.map_or(self.start, |(_, entry)| Position { index: entry.index, term: entry.term })
    }

    /// The term at `index`, which may be an entry or the log start.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }

    /// The entries after `index` that have the kind [`MARKED_KIND`]. Recovery must return such
    /// entries to the caller.
    pub fn marked_after(&self, index: u64) -> Vec<Entry> {
        let after = self.entries.range(index + 1..).map(|(_, entry)| entry);
        after.filter(|entry| entry.kind == MARKED_KIND).cloned().collect()
    }

    fn reset(&mut self, at: Position) {
        self.entries.clear();
        self.start = at;
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::HardState(hard_state) => self.hard_state = *hard_state,
            Step::Reset(at) => self.reset(*at),
            Step::Entry(entry) => {
                self.entries.split_off(&entry.index);
                self.entries.insert(entry.index, entry.clone());
            }
            Step::End(_) => {}
        }
    }

    /// The content that recovery should report, given the newest `checkpoint` and `log_start`.
    fn seen(&self, checkpoint: Option<CheckpointInfo>, log_start: Position) -> Content {
        let mut seen = self.clone();
        if let Some(CheckpointInfo { at, installed: true, .. }) = checkpoint
            && at.index >= seen.start.index
            && seen.term_at(at.index) != Some(at.term)
        {
            seen.reset(at);
        }
        if seen.start.index < log_start.index {
            seen.entries = seen.entries.split_off(&(log_start.index + 1));
            seen.start = log_start;
        }
        seen
    }
}

/// Records the writes appended since the last recovery, and how many of them are acknowledged.
#[derive(Clone, Default, Debug)]
pub struct Oracle {
    base: Content,
    steps: Vec<Step>,
    /// How many of `steps` the engine has reported as durable.
    acknowledged: usize,
    written: u64,
}

impl Oracle {
    /// Creates an oracle for a log that has the durable content `base`.
    pub(super) fn starting_from(base: Content) -> Oracle {
        Oracle { base, ..Oracle::default() }
    }

    /// The number of the next write.
    pub fn next_write(&self) -> u64 {
        self.written + 1
    }

    /// Records a write. Call this before appending the write to the engine.
    pub fn append(&mut self, append: &Append) {
        assert_eq!(append.write, self.written + 1);
        self.written = append.write;
        self.steps.extend(append.hard_state.map(Step::HardState));
        self.steps.extend(append.reset.map(Step::Reset));
        self.steps.extend(append.entries.iter().cloned().map(Step::Entry));
        self.steps.push(Step::End(append.write));
    }

    /// Records that all writes up to `write` are acknowledged.
    pub fn durable(&mut self, write: u64) {
        assert!(write <= self.written, "write {write} was never appended");
        let at = self.steps.iter().position(|step| matches!(step, Step::End(w) if *w == write));
        if let Some(at) = at {
            assert!(at >= self.acknowledged, "write {write} is acknowledged twice");
            self.acknowledged = at + 1;
        }
    }

    /// Whether an unacknowledged write replaces the entry at `index`, possibly with an identical
    /// entry.
    pub fn is_being_replaced(&self, index: u64) -> bool {
        self.steps[self.acknowledged..].iter().any(|step| match step {
            Step::Entry(entry) => entry.index <= index,
            Step::Reset(_) => true,
            Step::HardState(_) | Step::End(_) => false,
        })
    }

    /// A counter that increases with every write and every acknowledgement.
    pub(super) fn progress(&self) -> usize {
        self.steps.len() + self.acknowledged
    }

    /// Prints the acknowledged log content, and each change of the unacknowledged writes, through
    /// `show`.
    pub(super) fn describe(&self, show: &mut dyn FnMut(String)) {
        let certain = self.certain();
        show(format!("certain: {} to {}, {:?}", certain.start, certain.last(), certain.hard_state));
        for step in &self.steps[self.acknowledged..] {
            show(match step {
                Step::HardState(hard_state) => format!("  then {hard_state:?}"),
                Step::Reset(at) => format!("  then a reset to {at}"),
                Step::Entry(entry) => format!("  then {} (term {})", entry.index, entry.term),
                Step::End(write) => format!("  which ends write {write}"),
            });
        }
    }

    /// Whether `entry` was appended, even if it has since been replaced.
    pub(super) fn was_appended(&self, entry: &Entry) -> bool {
        let is_match = |step: &Step| matches!(step, Step::Entry(appended) if appended == entry);
        self.base.entries.get(&entry.index) == Some(entry) || self.steps.iter().any(is_match)
    }

    /// Whether every write is durable.
    pub fn is_settled(&self) -> bool {
        self.acknowledged == self.steps.len()
    }

    /// The content after all appended writes.
    pub fn newest(&self) -> Content {
        self.after(self.steps.len())
    }

    /// The content after the acknowledged writes.
    pub fn certain(&self) -> Content {
        self.after(self.acknowledged)
    }

    fn after(&self, steps: usize) -> Content {
        let mut content = self.base.clone();
        self.steps[..steps].iter().for_each(|step| content.apply(step));
        content
    }

    /// Checks the recovered log content `found`, and uses it as the starting point for later
    /// writes.
    ///
    /// Panics unless `found` results from a prefix of the appended writes. That prefix must include
    /// every acknowledged write.
    pub fn recovered(&mut self, found: &Content, checkpoint: Option<CheckpointInfo>, what: &str) {
        let mut content = self.certain();
        let mut next = self.acknowledged;
        while content.seen(checkpoint, found.start) != *found {
            let Some(step) = self.steps.get(next) else {
                panic!(
                    "{what}: recovered {:?} to {:?} with {:?}, which is not a prefix that \
                     contains {:?} to {:?}",
                    found.start,
                    found.last(),
                    found.hard_state,
                    self.certain().start,
                    self.certain().last(),
                );
            };
            content.apply(step);
            next += 1;
        }
        *self = Oracle::starting_from(found.clone());
    }
}

/// A payload derived from its write number, index and term, so that stale data is never mistaken
/// for it.
pub fn payload(write: u64, at: Position, bytes: usize) -> Bytes {
    let mut payload = Vec::with_capacity(bytes + 24);
    let mut word = write ^ at.index.rotate_left(20) ^ at.term.rotate_left(40);
    while payload.len() < bytes {
        word = word.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(31) ^ write;
        payload.extend_from_slice(&word.to_le_bytes());
    }
    payload.truncate(bytes);
    Bytes::from(payload)
}
