//! What a log must contain after a power loss, given the calls that have returned.

use bytes::Bytes;

use crate::disk::Disk;
use crate::wal::Checkpoint;
use crate::wal::cursor::Cursor;
use crate::wal::log::SharedLog;

/// The appended entries, and the part of them that the log has acknowledged.
#[derive(Clone, Default)]
pub(super) struct Model {
    /// All entries from index 1, including discarded ones.
    entries: Vec<Appended>,
    /// The lower bounds of the last discarded entry, the checkpoint, and the last entry.
    pub(super) discarded: u64,
    pub(super) checkpoint: u64,
    pub(super) durable: u64,
    pub(super) metadata: Vec<u8>,
}

#[derive(Clone)]
struct Appended {
    payload: Bytes,
    /// Whether the next entry belongs to the same atomic batch.
    is_continued: bool,
}

/// All that a log returns to its application.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    discarded: u64,
    last: u64,
    payloads: Vec<Bytes>,
    checkpoint: Checkpoint,
    metadata: Vec<u8>,
}

impl Contents {
    pub(super) fn of(log: &SharedLog<impl Disk>) -> Contents {
        let entries = Cursor::new(log, ..).map(|entry| entry.expect("an entry is intact"));
        Contents {
            discarded: log.first_index() - 1,
            last: log.last_index(),
            payloads: entries.map(|entry| entry.payload).collect(),
            checkpoint: log.last_checkpoint().expect("a checkpoint is intact").unwrap_or_default(),
            metadata: log.metadata(),
        }
    }
}

impl Model {
    pub(super) fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The lowest index for a checkpoint, a truncation or a reset.
    pub(super) fn floor(&self) -> u64 {
        self.checkpoint.max(self.discarded)
    }

    /// The size of all payloads, including discarded ones.
    pub(super) fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.payload.len() as u64).sum()
    }

    pub(super) fn append(&mut self, batch: Vec<Bytes>, is_atomic: bool) {
        let count = batch.len();
        self.entries.extend((1..).zip(batch).map(|(number, payload)| Appended {
            payload,
            is_continued: is_atomic && number < count,
        }));
    }

    /// Returns whether an atomic batch contains the entry `index` and the next one.
    pub(super) fn is_continued(&self, index: u64) -> bool {
        (1..=self.last()).contains(&index) && self.entries[position(index - 1)].is_continued
    }

    /// The application's state: a checksum of each entry.
    pub(super) fn state_at(&self, index: u64) -> Vec<u8> {
        let entries = &self.entries[..position(index)];
        entries.iter().flat_map(|entry| crate::crc(&entry.payload).to_le_bytes()).collect()
    }

    /// Returns the log that durably ends at entry `last`, or at its own end if that is earlier.
    pub(super) fn truncated(&self, last: u64) -> Model {
        let mut model = self.clone();
        model.entries.truncate(position(last));
        if let Some(entry) = model.entries.last_mut() {
            entry.is_continued = false;
        }
        Model { durable: model.last(), ..model }
    }

    /// Returns the log after a reset to `index`. The state of a new checkpoint comes from another
    /// history, whose last entries are `foreign`.
    pub(super) fn reset(&self, index: u64, foreign: Bytes) -> Model {
        let mut model = self.truncated(index.saturating_sub(1).max(self.floor()));
        model.entries.resize(position(index), Appended { payload: foreign, is_continued: false });
        Model { discarded: index, checkpoint: index, durable: index, ..model }
    }

    /// Checks a recovered log, and returns its model, in which everything is durable.
    pub(super) fn check(&self, found: &Contents) -> Result<Model, &'static str> {
        let require = |holds: bool, violation| if holds { Ok(()) } else { Err(violation) };
        let (discarded, checkpoint, last) = (found.discarded, found.checkpoint.index, found.last);
        require(last >= self.durable, "a synced entry is lost")?;
        require(last <= self.last(), "the log has entries beyond its end")?;
        require(!self.is_continued(last), "an atomic batch is split")?;
        require(discarded >= self.discarded, "a discarded entry is back")?;
        require(checkpoint >= self.checkpoint, "a checkpoint is lost")?;
        require(
            checkpoint == 0 || (discarded..=last).contains(&checkpoint),
            "the log does not reach its checkpoint",
        )?;
        require(found.checkpoint.state == self.state_at(checkpoint), "a checkpoint has changed")?;
        let expected = &self.entries[position(discarded)..position(last)];
        let is_equal = expected.iter().map(|entry| &entry.payload).eq(&found.payloads);
        require(is_equal, "the entries have changed")?;
        require(found.metadata == self.metadata, "the metadata has changed")?;
        Ok(Model { discarded, checkpoint, ..self.truncated(last) })
    }
}

fn position(index: u64) -> usize {
    usize::try_from(index).expect("a script has few entries")
}
