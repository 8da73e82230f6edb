//! The progress of a log's compaction, as an operation and a snapshot have it.

use super::record::{decode_words, encode_words};

/// The progress of a log's compaction by key. No backup has it, because an archive may restore
/// messages that compaction has removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogCompaction {
    /// The number of times that the progress has been saved. It fences earlier compactors.
    pub epoch: u64,
    /// No message after this position has been removed, or has superseded another.
    pub upto_position: u64,
    /// A backup of an earlier revision may need a message that has been removed.
    pub upto_revision: u64,
    /// Every message below this offset has removed the earlier ones with its key.
    pub clean_offset: u64,
    /// The exception to `clean_offset`: superseded messages may remain below this offset.
    pub skipped_offset: u64,
    /// The `clean_offset` of an earlier time, if there are tombstones below it, and otherwise 0.
    pub tombstones_offset: u64,
    /// That time, in milliseconds since the Unix epoch.
    pub tombstones_ms: u64,
    /// The revision at that time.
    pub tombstones_revision: u64,
}

impl LogCompaction {
    pub(crate) fn to_words(self) -> [u64; 8] {
        [
            self.epoch,
            self.upto_position,
            self.upto_revision,
            self.clean_offset,
            self.skipped_offset,
            self.tombstones_offset,
            self.tombstones_ms,
            self.tombstones_revision,
        ]
    }

    pub(crate) fn encode(self) -> [u8; 64] {
        encode_words(&self.to_words())
    }

    pub(crate) fn decode(value: &[u8]) -> Option<LogCompaction> {
        let [epoch, upto_position, upto_revision, clean_offset, rest @ ..] =
            decode_words::<8>(value)?;
        let [skipped_offset, tombstones_offset, tombstones_ms, tombstones_revision] = rest;
        Some(LogCompaction {
            epoch,
            upto_position,
            upto_revision,
            clean_offset,
            skipped_offset,
            tombstones_offset,
            tombstones_ms,
            tombstones_revision,
        })
    }
}
