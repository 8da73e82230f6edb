//! What the clients of the pipeline have learned about one log.
//!
//! A message consists of its *index*, which counts the log's messages from 0, the epoch of its
//! writer, and filler. Every receipt and every read must agree on the position and the epoch of an
//! index.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::random::Random;

/// One in this many messages of an untrimmed log is large. Its batch closes an extent of small
/// batches, which each node then packs. The extents stay below the smallest limit for an entry.
const LARGE_INTERVAL: u64 = 64;
const LARGE_BYTES: usize = 33 << 10;

/// Where a message is stored, and which writer has stored it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Placement {
    pub(super) position: u64,
    pub(super) epoch: u64,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) name: &'static str,
    /// Whether the log has retention and a trimmer.
    pub(super) is_trimmed: bool,
    /// The number of messages that may be stored.
    pub(super) sent: u64,
    /// The number of messages that are known to have been stored.
    pub(super) stored: u64,
    /// The final number of messages, which is fixed when the faults stop.
    pub(super) total: Option<u64>,
    /// The highest position of an acknowledged trim.
    pub(super) trimmed_below: u64,
    /// The highest acknowledged epoch and progress of the cursor whose owner writes this log.
    pub(super) epoch: u64,
    pub(super) progress: u64,
    placements: BTreeMap<u64, Placement>,
    times_ms: BTreeMap<u64, u64>,
    /// The index and the epoch of the first message of each batch that was certainly not applied.
    rejected: BTreeSet<(u64, u64)>,
}

impl Model {
    pub(super) fn new(name: &'static str, is_trimmed: bool) -> Model {
        Model { name, is_trimmed, ..Model::default() }
    }

    pub(super) fn describe(&self) -> String {
        let Model { name, sent, stored, total, .. } = self;
        format!("{name} has {stored} of {total:?} messages ({sent} sent)")
    }

    /// Returns the message `index`, as the writer with `epoch` sends it.
    pub(super) fn message(&self, index: u64, epoch: u64) -> Vec<u8> {
        let is_large = !self.is_trimmed && (index + 1).is_multiple_of(LARGE_INTERVAL);
        let mut value = [index.to_le_bytes(), epoch.to_le_bytes()].concat();
        let filler_bytes = if is_large { LARGE_BYTES } else { Random::new(index).index(200) };
        value.resize(value.len() + filler_bytes, index.to_le_bytes()[0]);
        value
    }

    /// Returns the known positions, from the highest to the lowest.
    pub(super) fn newest_positions(&self) -> impl Iterator<Item = u64> {
        self.placements.values().rev().map(|placement| placement.position)
    }

    /// Checks and records a message that a reader has received, and returns its index.
    pub(super) fn read(
        &mut self,
        position: u64,
        time_ms: u64,
        value: &[u8],
    ) -> Result<u64, String> {
        let name = self.name;
        let corrupt = || format!("no client sent the message at position {position} of {name}");
        let [index, epoch, ..] = value.as_chunks::<8>().0 else { return Err(corrupt()) };
        let (index, epoch) = (u64::from_le_bytes(*index), u64::from_le_bytes(*epoch));
        if index >= self.sent || self.message(index, epoch) != value {
            return Err(corrupt());
        }
        self.store(index, Placement { position, epoch })?;
        let known_ms = *self.times_ms.entry(index).or_insert(time_ms);
        if known_ms != time_ms {
            return Err(format!("message {index} of {name} has times {known_ms} and {time_ms}"));
        }
        Ok(index)
    }

    /// Checks and records that the message `index` is stored.
    pub(super) fn store(&mut self, index: u64, placement: Placement) -> Result<(), String> {
        let name = self.name;
        let known = *self.placements.entry(index).or_insert(placement);
        if known != placement {
            return Err(format!(
                "message {index} of {name} is stored twice: {known:?} and {placement:?}"
            ));
        }
        let previous = self.placements.range(..index).next_back();
        let next = self.placements.range(index + 1..).next();
        if previous.is_some_and(|(_, it)| it.position >= placement.position)
            || next.is_some_and(|(_, it)| it.position <= placement.position)
        {
            return Err(format!(
                "message {index} of {name} is out of order: {placement:?} is not between \
                 {previous:?} and {next:?}"
            ));
        }
        self.stored = self.stored.max(index + 1);
        self.check_rejection(index)
    }

    /// Checks and records that the batch of `epoch` that starts with `index` was not applied.
    pub(super) fn reject(&mut self, index: u64, epoch: u64) -> Result<(), String> {
        self.rejected.insert((index, epoch));
        self.check_rejection(index)
    }

    fn check_rejection(&self, index: u64) -> Result<(), String> {
        match self.placements.get(&index) {
            Some(it) if self.rejected.contains(&(index, it.epoch)) => {
                Err(format!("message {index} of {} was rejected, but is stored: {it:?}", self.name))
            }
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_reordered_rejected_and_altered_messages_are_detected() {
        let read = |index, position, time_ms, cut_bytes| {
            let mut model = Model { sent: 9, ..Model::new("log", false) };
            model.read(50, 1, &model.message(5, 1)).unwrap();
            model.reject(7, 1).unwrap();
            let value = model.message(index, 1);
            model.read(position, time_ms, &value[..value.len() - cut_bytes])
        };
        assert_eq!([read(5, 50, 1, 0), read(6, 60, 2, 0)], [Ok(5), Ok(6)]);
        for (result, symptom) in [
            (read(5, 51, 1, 0), "stored twice"),
            (read(5, 50, 2, 0), "has times"),
            (read(4, 51, 1, 0), "out of order"),
            (read(6, 49, 1, 0), "out of order"),
            (read(7, 70, 1, 0), "was rejected"),
            (read(6, 60, 1, 1), "no client sent"),
            (read(9, 90, 1, 0), "no client sent"),
        ] {
            assert!(result.as_ref().is_err_and(|reason| reason.contains(symptom)), "{result:?}");
        }
    }
}
