//! Reads the batches that a cluster stores outside its keys, and turns them into records.
//!
//! Such a batch gets the two records that would store it as keys. They have the version 0, which no
//! key has, and the ID of their log as the create revision.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::Client;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use protocol::{
    BackupBatch, Batch, BatchPage, ErrorCode, LogBatches, LogRequest, LogScan, RangeItem,
};
use records::{RecordsError, skip_offsets};
use state::LogRecord;

use crate::format::KeyRecord;

/// The size of the names in one request, which is within the smallest size limit of any cluster.
const NAMES_BYTES_MAX: usize = 8 << 10;

/// Reads the batches of one revision, log by log. One request covers many small logs.
pub(crate) struct BatchScan<'a> {
    client: &'a Client,
    revision: u64,
    /// The logs that are not completely fetched, and the position from which the first continues.
    names: VecDeque<Bytes>,
    position: u64,
    /// The last log that was announced.
    announced: Bytes,
    fetched: VecDeque<LogBatches>,
    /// The log of the last batch that was returned, and the offset after that batch.
    returned: (Bytes, u64),
    /// The logs that have discarded batches before they were read, with the last such position.
    pub(crate) missed: BTreeMap<Bytes, u64>,
}

impl<'a> BatchScan<'a> {
    /// Pins `revision`, so that the cluster keeps the batches that it trims from now on.
    pub(crate) async fn begin(client: &'a Client, revision: u64) -> client::Result<BatchScan<'a>> {
        let (names, position, announced, fetched, returned, missed) = Default::default();
        let mut scan =
            BatchScan { client, revision, names, position, announced, fetched, returned, missed };
        scan.fetch().await?;
        Ok(scan)
    }

    /// Announces the keys that the backup writes next.
    pub(crate) fn announce<'k>(&mut self, keys: impl Iterator<Item = &'k Bytes>) {
        for log in keys.filter_map(|key| LogRecord::log_of(key)) {
            if *log != *self.announced {
                self.announced = Bytes::copy_from_slice(log);
                self.names.push_back(self.announced.clone());
            }
        }
    }

    /// Returns the next records that must precede `key`, or `None` if no more do.
    ///
    /// Requires: the caller passes each announced key, in order, until the result is `None`.
    pub(crate) async fn next_before(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Vec<KeyRecord>>, Failure> {
        let Some(log) = LogRecord::log_of(key) else { return Ok(None) };
        while self.fetched.is_empty() && self.names.front().is_some_and(|next| **next == *log) {
            self.fetch().await?;
        }
        let Some(LogBatches { id, missed, batches, .. }) =
            self.fetched.pop_front_if(|it| *it.log == *log)
        else {
            return Ok(None);
        };
        self.missed.extend(missed.map(|(position, _)| (Bytes::copy_from_slice(log), position)));
        let mut records = Vec::with_capacity(2 * batches.len());
        if *self.returned.0 != *log {
            self.returned = (Bytes::copy_from_slice(log), 0);
        }
        for mut batch in batches {
            let offset = std::mem::replace(&mut self.returned.1, batch.end_offset);
            start_at(&mut batch, offset).map_err(|error| {
                Failure::failed(format!("log `{}` has a malformed batch: {error}", escaped(log)))
            })?;
            records.extend(batch_records(log, id, batch).map_err(Failure::failed)?);
        }
        Ok(Some(records))
    }

    /// Changes `item` if it is the head of a log that lacks batches.
    pub(crate) fn mark_incomplete(&self, RangeItem { key, item }: &mut RangeItem) {
        if let Some(missing) = LogRecord::log_of_head(key).and_then(|log| self.missed.get(log))
            && let Some(head) = LogRecord::incomplete_head(&item.value, *missing)
        {
            item.value = head;
        }
    }

    async fn fetch(&mut self) -> client::Result<()> {
        let mut bytes = 0;
        let fitting = self.names.iter().take_while(|name| {
            bytes += size_of::<u32>() + name.len();
            bytes <= NAMES_BYTES_MAX
        });
        let logs: Vec<_> = fitting.cloned().collect();
        let (requested, revision, position) = (logs.len(), self.revision, self.position);
        let request = LogRequest::Scan(LogScan { revision, position, logs });
        let BatchPage { next, logs, .. } = read_batches(self.client, request).await?;
        let (done, position) = next.map_or((requested, 0), |next| {
            (self.names.partition_point(|name| *name < next.log), next.position)
        });
        self.names.drain(..done);
        (self.position, self.fetched) = (position, logs.into());
        Ok(())
    }
}

/// Removes the offsets below `offset` from a batch. A batch has such offsets if it has been compacted
/// together with batches of the previous page.
fn start_at(batch: &mut BackupBatch, offset: u64) -> Result<(), RecordsError> {
    let count = Batch::open(&batch.batch.bytes)?.summary().count;
    let repeated = (offset + count).saturating_sub(batch.end_offset);
    if repeated > 0 && Batch::has_records(&batch.batch.bytes) {
        batch.batch = skip_offsets(&batch.batch, repeated)?;
    }
    Ok(())
}

/// Sends a request for batches. A node of release 0.1.6 does not know it, but while the cluster has
/// such a node, all batches are keys.
pub(crate) async fn read_batches(
    client: &Client,
    request: LogRequest,
) -> client::Result<BatchPage> {
    match client.log_batches(request).await {
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => Ok(BatchPage::default()),
        page => page,
    }
}

/// Returns the records of a batch of the log with this name and ID. Fails with a description if the
/// batch is malformed.
pub(crate) fn batch_records(
    log: &[u8],
    id: u64,
    BackupBatch { revision, end_offset, batch }: BackupBatch,
) -> Result<[KeyRecord; 2], String> {
    let records = LogRecord::encode_batch(log, batch, end_offset);
    let records = records.ok_or_else(|| format!("log `{}` has a malformed batch", escaped(log)))?;
    Ok(records.map(|(key, value)| KeyRecord {
        key,
        value,
        create_revision: id,
        mod_revision: revision,
        ..KeyRecord::default()
    }))
}

/// Returns the ID of the log if `record` is one of [`batch_records`].
pub(crate) fn log_id_of(record: &KeyRecord) -> Option<u64> {
    (record.version == 0).then_some(record.create_revision)
}

#[cfg(test)]
mod tests {
    use protocol::{BatchBuilder, NewMessage, StoredBatch};
    use records::{Survivors, to_native};

    use super::*;

    #[test]
    fn batch_that_was_compacted_during_a_scan_loses_the_offsets_of_the_previous_page() {
        let mut survivors = Survivors::default();
        for position in [10, 20, 30] {
            let mut builder = BatchBuilder::new();
            builder.push(&NewMessage::new("value").key("key"));
            let stored = StoredBatch { position, time_ms: 1, bytes: builder.finish().unwrap() };
            survivors.push(&stored, |_| true).unwrap();
        }
        let whole = BackupBatch { revision: 1, end_offset: 8, batch: survivors.finish().unwrap() };
        for (offset, first) in [(0, 10), (5, 10), (6, 20), (7, 30)] {
            let mut rest = whole.clone();
            start_at(&mut rest, offset).unwrap();
            let native = to_native(rest.batch, 0..u64::MAX, usize::MAX).unwrap().batch.unwrap();
            assert_eq!(30 - Batch::open(&native.bytes).unwrap().summary().extent, first);
        }
    }
}
