//! Finds the batches of a log by their offsets and timestamps, as Kafka's clients do.

use super::LogView;
use crate::logs::LogValue;

impl<'a> LogView<'a> {
    /// Iterates over the stored values, from the one that holds the message at `offset`.
    pub fn values_from_offset(&self, offset: u64) -> impl Iterator<Item = LogValue<'a>> {
        let values = self.values_from(self.position_near(offset));
        values.skip_while(move |value| value.content.last.end_offset <= offset)
    }

    /// Returns an offset from `offset` on, below which no message from `offset` on has a timestamp
    /// of at least `timestamp_ms`. Skips at most `extents_max` extents.
    pub fn skip_to_timestamp(&self, offset: u64, timestamp_ms: u64, extents_max: usize) -> u64 {
        // The batches of release 0.1.6 that are still keys follow the extents.
        let extents = self.extents_from(self.position_near(offset)).take(extents_max);
        let skipped = extents.take_while(|extent| extent.timestamp_ms() < timestamp_ms).last();
        skipped.map_or(offset, |extent| extent.mark().messages_end)
    }

    /// Returns the first position of the batch or the closed extent that holds `offset`, or else the
    /// end.
    fn position_near(&self, offset: u64) -> u64 {
        // Most consumers read the tail, and need no search.
        let batch = match self.last_batch() {
            Some(last) if offset >= last.mark.messages_end => None,
            Some(last) if offset + u64::from(last.mark.messages) < last.mark.messages_end => {
                self.first_where(|batch| batch.mark.messages_end > offset)
            }
            last => last,
        };
        batch.map_or_else(|| self.end(), |batch| batch.first())
    }
}
