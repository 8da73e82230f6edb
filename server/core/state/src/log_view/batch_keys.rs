//! Reads the batches that release 0.1.6 stores as keys, each followed by its mark. They follow the
//! extents of a log that is being converted.

use protocol::key_number;

use super::{BatchRef, LogView, inline};
use crate::item::Item;
use crate::log_format::Mark;
use crate::logs::{BatchInfo, LogValue};

impl<'a> LogView<'a> {
    /// Iterates over the batches in keys, from the one that holds or follows `position`.
    pub(crate) fn batch_keys_from(
        &self,
        position: u64,
    ) -> impl Iterator<Item = (BatchRef<'a>, &'a Item)> + use<'a> {
        let mut items = (!self.head.is_converted).then(|| {
            let start = self.log().batch(position.max(self.head.deleted + 1));
            self.keys.range(&start, Some(&self.log().head()))
        });
        std::iter::from_fn(move || {
            let items = items.as_mut()?;
            let ((key, batch), (_, mark)) = (items.next()?, items.next()?);
            Some((batch_ref(&key.bytes(), mark)?, batch))
        })
    }

    /// Like [`LogView::batch_keys_from`], but yields the batches' values.
    pub(crate) fn key_values_from(&self, position: u64) -> impl Iterator<Item = LogValue<'a>> {
        self.batch_keys_from(position).map(|(BatchRef { position, mark, .. }, item)| {
            let Mark { time_ms, messages_end: end_offset, messages, .. } = mark;
            let info =
                BatchInfo { position, time_ms, revision: item.mod_revision, end_offset, messages };
            LogValue::batch(self.log(), info, &item.value)
        })
    }

    /// Returns the last batch in a key whose messages are all below `position`.
    pub(super) fn batch_key_below(&self, position: u64) -> Option<BatchRef<'a>> {
        let first = (!self.head.is_converted).then_some(self.head.deleted + 1)?;
        let [start, end] = [first, position.max(first)].map(|it| self.log().batch(it));
        let mut items = self.keys.scan(&start, Some(&end)).rev();
        let ((_, mark), (key, _)) = (items.next()?, items.next()?);
        batch_ref(&key.bytes(), mark?)
    }

    /// Counts the batches in keys from `position` on.
    pub(crate) fn count_batch_keys_from(&self, position: u64) -> u64 {
        self.keys.count(&self.log().batch(position), Some(&self.log().head())) / 2
    }
}

fn batch_ref<'a>(key: &[u8], mark: &Item) -> Option<BatchRef<'a>> {
    let (_, digits) = key.split_last_chunk::<{ protocol::SEQUENTIAL_DIGITS }>()?;
    let (position, mark) = (key_number(b"", digits)?, Mark::decode(inline(mark))?);
    Some(BatchRef { position, mark, extent: None })
}
