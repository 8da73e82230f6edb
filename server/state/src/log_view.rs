//! Reads one log from the key index, without its batches' values. Every method takes a logarithmic
//! number of lookups, except those that iterate.
//!
//! A view ignores the batches that the log's head marks as deleted, so its results do not depend on
//! the progress of a paused delete.

use bytes::Bytes;
use protocol::{ConsumerStatus, CursorKind, KeyRange, LogStatus, record_position};

use crate::hash::low_word;
use crate::item::{Item, ItemRef, hash_key};
use crate::keys::Keys;
use crate::log_format::{Cursor, Head, LogKey, LogKeys, Mark};
use crate::value::ValueRef;

/// The resolution of the age limit, in milliseconds. A log is trimmed at most this often for its age.
const AGE_STEP_MS: u64 = 1_000;

/// A log that exists.
#[derive(Clone)]
pub struct LogView<'a> {
    keys: &'a Keys,
    name: LogKey,
    pub(crate) head: Head,
}

/// A stored batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchRef<'a> {
    /// The position of the last message.
    pub position: u64,
    /// The item whose value is the batch.
    pub item: ItemRef<'a>,
    pub(crate) mark: Mark,
}

impl BatchRef<'_> {
    /// Returns the position of the first message.
    pub fn first(&self) -> u64 {
        self.mark.first
    }

    /// Returns the time of the last message, in milliseconds since the Unix epoch.
    pub fn time_ms(&self) -> u64 {
        self.mark.time_ms
    }

    /// Returns the number of messages from `position` on. It is interpolated if they have gaps.
    fn count_from(&self, position: u64) -> u64 {
        let (count, extent) =
            (u64::from(self.mark.messages), self.position.saturating_sub(self.mark.first));
        if position <= self.mark.first || extent == 0 {
            return count;
        }
        let rest = u128::from(self.position - position) * u128::from(count.saturating_sub(1));
        u64::try_from(rest / u128::from(extent)).map_or(count, |rest| rest + 1)
    }
}

impl<'a> LogView<'a> {
    pub(crate) fn open(keys: &'a Keys, log: LogKeys<'_>) -> Option<LogView<'a>> {
        let head = Head::decode(inline(keys.item(&log.head())?))?;
        Some(LogView::with_head(keys, log, head))
    }

    /// Like [`LogView::open`], for a caller that has already read the log's current head.
    pub(crate) fn with_head(keys: &'a Keys, log: LogKeys<'_>, head: Head) -> LogView<'a> {
        LogView { keys, name: LogKey::from_slice(log.0), head }
    }

    /// Returns the log's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the number that distinguishes the log from earlier ones with its name.
    pub fn id(&self) -> u64 {
        self.head.id
    }

    /// Returns whether an unfinished restore makes the log unavailable.
    pub fn is_restoring(&self) -> bool {
        self.head.is_restoring
    }

    /// Returns the position of the last batch that was deleted, or 0.
    pub fn deleted(&self) -> u64 {
        self.head.deleted
    }

    /// Returns the position from which a reader gets all retained messages; at least 1.
    pub fn beginning(&self) -> u64 {
        self.head.floor.max(self.head.deleted + 1)
    }

    /// Returns the position of the last message that was ever appended, or 0.
    pub fn last(&self) -> u64 {
        self.last_batch().map_or(self.head.deleted, |batch| batch.position)
    }

    /// Returns the key of the batch at `position`.
    pub fn batch_key(&self, position: u64) -> impl AsRef<[u8]> + use<> {
        self.log().batch(position)
    }

    /// Iterates over the batches, from the one that holds or follows `position`.
    pub fn batches_from(&self, position: u64) -> impl Iterator<Item = BatchRef<'a>> + use<'a> {
        let start = self.log().batch(position.max(self.head.deleted + 1));
        let mut items = self.keys.range(&start, Some(&self.log().head()));
        std::iter::from_fn(move || {
            let ((key, batch), (_, mark)) = (items.next()?, items.next()?);
            batch_ref(&key.bytes(), batch, mark)
        })
    }

    /// Returns the first batch whose time is at least `time_ms`.
    pub fn batch_since(&self, time_ms: u64) -> Option<BatchRef<'a>> {
        self.first_where(|batch| batch.mark.time_ms >= time_ms)
    }

    /// Returns the log's extent, retention and consumers.
    pub fn status(&self) -> LogStatus {
        let first = self.batch_from(self.beginning());
        let [start, end] = self.log().cursors(CursorKind::Consumer);
        let consumers = self.keys.range(&start, Some(&end)).filter_map(|(key, item)| {
            let position = Cursor::decode(inline(item))?.progress;
            let name = Bytes::copy_from_slice(key.bytes().get(start.len()..)?);
            Some(ConsumerStatus { name, position, lag: self.count_from(position) })
        });
        LogStatus {
            name: Bytes::copy_from_slice(&self.name),
            first: first.map_or(0, |batch| batch.mark.first.max(self.head.floor)),
            last: self.last(),
            messages: self.count_from(0),
            bytes: first.zip(self.last_batch()).map_or(0, |(a, b)| b.mark.bytes_since(&a.mark)),
            retention: self.head.retention,
            is_restoring: self.head.is_restoring,
            producers: self.count_cursors(CursorKind::Producer),
            consumers: consumers.collect(),
        }
    }

    /// Returns whether messages were discarded that a consumer at `position` has not read. The result
    /// is also true if only a gap in a merged batch lies between the position and a trim.
    pub fn has_overtaken(&self, position: u64) -> bool {
        let is_trimmed = |batch: BatchRef<'_>| batch.first().max(position) < self.head.floor;
        // Position 0 stands for the oldest retained message.
        position > 0
            && (position <= self.head.deleted || self.batch_from(position).is_some_and(is_trimmed))
    }

    pub(crate) fn batch_from(&self, position: u64) -> Option<BatchRef<'a>> {
        self.batches_from(position).next()
    }

    pub(crate) fn last_batch(&self) -> Option<BatchRef<'a>> {
        self.batch_below(u64::MAX)
    }

    /// Returns the last batch whose messages are all below `position`.
    pub(crate) fn batch_below(&self, position: u64) -> Option<BatchRef<'a>> {
        let first = self.head.deleted + 1;
        let [start, end] = [first, position.max(first)].map(|it| self.log().batch(it));
        let mut items = self.keys.scan(&start, Some(&end)).rev();
        let ((_, mark), (key, batch)) = (items.next()?, items.next()?);
        batch_ref(&key.bytes(), batch?, mark?)
    }

    /// Counts the batches from `position` on.
    pub(crate) fn count_batches_from(&self, position: u64) -> u64 {
        self.keys.count(&self.log().batch(position), Some(&self.log().head())) / 2
    }

    pub(crate) fn count_cursors(&self, kind: CursorKind) -> u64 {
        let [start, end] = self.log().cursors(kind);
        self.keys.count(&start, Some(&end))
    }

    /// Returns the cluster time from which retention must trim the log, if it ever must.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let retention = self.head.retention;
        if retention == protocol::LogRetention::default() || self.head.is_restoring {
            return None;
        }
        let first = self.batch_from(0)?;
        if !self.fits_from(&first, &self.last_batch()?) {
            return Some(0);
        }
        let due_ms = first.mark.time_ms.checked_add(retention.age_ms)?;
        due_ms.checked_next_multiple_of(AGE_STEP_MS).filter(|_| retention.age_ms > 0)
    }

    /// Returns the position below which retention deletes all batches at the time `now_ms`.
    pub(crate) fn retained_from(&self, now_ms: u64) -> u64 {
        let (Some(last), age_ms) = (self.last_batch(), self.head.retention.age_ms) else {
            return 0;
        };
        let is_young =
            |it: &BatchRef<'_>| age_ms == 0 || it.mark.time_ms.saturating_add(age_ms) > now_ms;
        let kept = self.first_where(|batch| is_young(batch) && self.fits_from(batch, &last));
        kept.map_or(last.position + 1, |batch| batch.position)
    }

    /// Returns whether the size limit allows the batches from `first` to `last`.
    fn fits_from(&self, first: &BatchRef<'_>, last: &BatchRef<'_>) -> bool {
        let bytes_max = self.head.retention.bytes;
        bytes_max == 0
            || first.position == last.position
            || last.mark.bytes_since(&first.mark) <= bytes_max
    }

    /// Counts the retained messages from `position` on.
    fn count_from(&self, position: u64) -> u64 {
        let position = position.max(self.beginning());
        let ends = self.batch_from(position).zip(self.last_batch());
        ends.map_or(0, |(first, last)| {
            first.count_from(position).saturating_add(last.mark.messages_after(&first.mark))
        })
    }

    /// Returns the first batch that `is_match` accepts. It must also accept all later ones.
    fn first_where(&self, is_match: impl Fn(&BatchRef<'_>) -> bool) -> Option<BatchRef<'a>> {
        let (mut low, mut high, mut found) = (self.head.deleted + 1, self.last(), None);
        while low <= high {
            let middle = low.midpoint(high);
            let batch = self.batch_from(middle)?;
            if is_match(&batch) {
                (high, found) = (middle - 1, Some(batch));
            } else {
                low = batch.position + 1;
            }
        }
        found
    }

    fn log(&self) -> LogKeys<'_> {
        LogKeys(&self.name)
    }
}

/// Returns the keys that change when a log gets a message from `position` on, or is created, deleted
/// or trimmed.
pub fn log_tail_keys(name: &[u8], position: u64) -> KeyRange {
    let log = LogKeys(name);
    KeyRange::between(log.batch(position).to_vec(), [&log.head()[..], &[0]].concat())
}

/// Returns an identifier that replaces the name of a log or a consumer wherever names must not be
/// shown.
pub fn log_name_id(name: &[u8]) -> String {
    format!("{:012x}", low_word(hash_key(name).finish()) >> 16)
}

/// Returns an inline value. Any other value counts as empty, and so as malformed.
pub(crate) fn inline(item: &Item) -> &[u8] {
    if let ValueRef::Inline(value) = item.value.to_ref() { value } else { &[] }
}

fn batch_ref<'a>(key: &[u8], batch: &'a Item, mark: &Item) -> Option<BatchRef<'a>> {
    let (_, digits) = key.split_last_chunk::<{ protocol::SEQUENTIAL_DIGITS }>()?;
    let position = record_position(b"", digits).filter(|it| i64::try_from(*it).is_ok())?;
    Some(BatchRef { position, item: batch.to_ref(), mark: Mark::decode(inline(mark))? })
}
