//! What a restore must know about a log before it writes it, and what it reports afterwards.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::{Client, KeyRange};
use ctl::connect::escaped;
use protocol::{CursorKind, LogStatus, StoredBatch, VALUE_BYTES_MAX};
use state::{Amount, LOG_KEYS, RESERVED_KEYS};
use support::text::counted;

use super::decoder::{Head, Part};
use super::split::required_bytes;
use crate::preflight::{LogNeeds, amount};

/// The size of the key of a head or a cursor, without the names.
const KEY_BYTES: usize = LOG_KEYS.len() + 2;
/// The size of the value of a cursor, and the largest size of a head or a fingerprint.
const CURSOR_BYTES: usize = 64;

/// The summary of a log in a backup.
#[derive(Default)]
pub(crate) struct LogSummary {
    pub(crate) head: Head,
    /// The size of the largest batch, once all batches are split as far as possible.
    pub(crate) batch_bytes_max: usize,
    pub(crate) has_fingerprint: bool,
    /// The position of the last batch, or 0.
    last: u64,
    producers: u64,
    consumers: BTreeMap<Bytes, u64>,
    /// The number of keys that store the head, the cursors and the fingerprints.
    keys: usize,
    /// The size of their values, of the names of the cursors, and of the batches.
    bytes: usize,
    /// The number of extents that the restore creates. A quota counts each as a key.
    extents: usize,
    open: Option<OpenExtent>,
}

/// The last extent of a restored log, while it can take more batches.
struct OpenExtent {
    /// The first position, and the time of the first batch.
    start: [u64; 2],
    batches: u32,
    bytes: u64,
}

impl LogSummary {
    pub(crate) fn add(&mut self, part: Part) {
        let (keys, bytes) = match part {
            Part::Batch(batch, _) => {
                self.add_to_extent(&batch);
                self.last = batch.position;
                if batch.bytes.len() > self.batch_bytes_max {
                    self.batch_bytes_max = self.batch_bytes_max.max(required_bytes(&batch));
                }
                (0, batch.bytes.len())
            }
            Part::Head(head) => {
                self.head = head;
                (1, CURSOR_BYTES)
            }
            Part::Cursor { kind, name, progress } => {
                let bytes = name.len() + CURSOR_BYTES;
                match kind {
                    CursorKind::Producer => self.producers += 1,
                    CursorKind::Consumer => drop(self.consumers.insert(name, progress)),
                }
                (1, bytes)
            }
            Part::Fingerprint { name, .. } => {
                self.has_fingerprint = true;
                (1, name.len() + CURSOR_BYTES)
            }
        };
        self.keys += keys;
        self.bytes += bytes;
    }

    /// Returns what restoring this log under `name` requires.
    pub(crate) fn needs(&self, name: &[u8]) -> LogNeeds {
        LogNeeds {
            size: amount(
                self.keys + self.extents,
                self.keys * (KEY_BYTES + name.len()) + self.bytes,
            ),
            batch_bytes_max: self.batch_bytes_max,
            has_fingerprint: self.has_fingerprint,
            retention: self.head.retention,
        }
    }

    /// Returns whether a log in the cluster is equal to this one, apart from its messages.
    pub(crate) fn matches(&self, status: &LogStatus) -> bool {
        // A restored copy takes an inherited position as its own last one.
        let is_unwritten = self.head.is_inherited && self.last == 0 && status.last == 0;
        (is_unwritten || status.last == self.last.max(self.head.deleted))
            && status.retention == self.head.retention
            && status.producers == self.producers
            && status.consumers.iter().map(|it| (&it.name, &it.position)).eq(&self.consumers)
    }

    fn add_to_extent(&mut self, batch: &StoredBatch) {
        let (end, bytes) = ([batch.position, batch.time_ms], batch.bytes.len() as u64);
        // An extent stores positions and times as 32-bit distances from its start.
        let is_near = |(start, end): (&u64, u64)| end.saturating_sub(*start) <= u32::MAX.into();
        if let Some(open) = &mut self.open
            && open.start.iter().zip(end).all(is_near)
            && state::fits_extent(&batch.bytes, open.batches + 1, open.bytes + bytes)
        {
            (open.batches, open.bytes) = (open.batches + 1, open.bytes + bytes);
            return;
        }
        self.extents += 1;
        // A message takes at least one byte.
        let start = [batch.position.saturating_sub(bytes), batch.time_ms];
        let is_open = state::fits_extent(&batch.bytes, 1, bytes);
        self.open = is_open.then_some(OpenExtent { start, batches: 1, bytes });
    }
}

/// Estimates what a quota counts for a log of the cluster, with the fewest extents that can hold
/// its batches. For a user who may not count the log's keys, the result has only the size of the
/// batches.
pub(crate) async fn stored_size(client: &Client, status: &LogStatus) -> client::Result<Amount> {
    let (name, bytes) = (&status.name, usize::try_from(status.bytes).unwrap_or(usize::MAX >> 2));
    // No name has a control character, so this range has only one log.
    let keys = state::log_key_range(&KeyRange::between(name.clone(), [&name[..], &[1]].concat()));
    // Only a range that ends at the reserved keys includes the keys of logs.
    let from = |start: Bytes| KeyRange::between(start, RESERVED_KEYS);
    let first = match client.count(0, from(keys.start)).await {
        Err(error) if error.code() == protocol::ErrorCode::PermissionDenied => {
            return Ok(amount(0, bytes));
        }
        first => first?,
    };
    let end = keys.end.expect("the range has an end");
    let keys = first.count - client.count(first.revision, from(end)).await?.count;
    let keys = usize::try_from(keys).expect("the keys fit the memory");
    let extents = bytes.div_ceil(VALUE_BYTES_MAX);
    Ok(amount(keys + extents, keys * (KEY_BYTES + name.len() + CURSOR_BYTES) + bytes))
}

/// Describes what a restored log holds, and which limits will discard its messages.
pub(crate) fn describe(status: &LogStatus) -> String {
    let (name, messages) = (escaped(&status.name), counted(status.messages, "message"));
    let age = match status.retention.age_ms {
        0 => String::new(),
        age_ms => format!(
            "; its age limit discards them in {} s, unless you remove it with `holdfast log retain`",
            age_ms.div_ceil(1_000)
        ),
    };
    format!("log `{name}` now holds {messages}{age}")
}

#[cfg(test)]
mod tests {
    use protocol::BatchBuilder;

    use super::*;

    /// Regression: the estimate had two keys for each batch, and refused logs that fit their quota.
    #[test]
    fn estimate_counts_a_key_per_extent_and_the_bytes_of_the_batches() {
        let (mut summary, mut total) = (LogSummary::default(), 0);
        let sizes = [10; 513].into_iter().chain([40 << 10, 10]);
        for (position, size) in (1..).zip(sizes) {
            let mut builder = BatchBuilder::new();
            builder.push(&vec![0; size]);
            let bytes = builder.finish().unwrap();
            total += bytes.len();
            summary.add(Part::Batch(StoredBatch { position, time_ms: 1, bytes }, 0));
        }
        assert_eq!(summary.needs(b"orders").size, amount(4, total));
    }
}
