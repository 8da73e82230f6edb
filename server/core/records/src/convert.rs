//! Converts stored batches for the readers of the other API.

use std::ops::Range;

use protocol::{Batch, BatchBuilder, BatchError, Metadata, NewMessage, RecordsHeader, StoredBatch};

use crate::error::RecordsError;
use crate::frame::{self, LOG_APPEND_TIME};
use crate::record::{Record, put_record};

/// Returns the first records at `positions` of a [record batch](Batch::records) as a native batch:
/// at least one, and no further one that would exceed `bytes_max`. A null value becomes empty.
/// Returns a native batch whole.
///
/// Requires: the batch has a record at `positions`.
pub fn to_native(
    stored: StoredBatch,
    positions: Range<u64>,
    bytes_max: usize,
) -> Result<StoredBatch, RecordsError> {
    if !Batch::has_records(&stored.bytes) {
        return Ok(stored);
    }
    let batch = Batch::open(&stored.bytes)?;
    let (_, records) = frame::open(batch.records().ok_or(BatchError::Version)?)?;
    let first = stored.position.saturating_sub(batch.summary().extent);
    let (mut rest, mut last) = (&*records, first);
    let mut builder = BatchBuilder::with_capacity(records.len().min(bytes_max));
    for position in (first..=stored.position).take_while(|it| *it < positions.end) {
        let record = Record::take(&mut rest)?;
        if position < positions.start {
            continue;
        }
        if builder.count() > 0 && builder.bytes() + record.bytes > bytes_max {
            break;
        }
        let message = record.key.into_iter().fold(NewMessage::default(), NewMessage::key);
        let message = record.headers().fold(message, |it, (name, value)| it.header(name, value));
        builder.push(&WithValue(message, record.value.unwrap_or_default()));
        last = position;
    }
    let bytes = builder.finish().ok_or(BatchError::Spans)?;
    Ok(StoredBatch { position: last, time_ms: stored.time_ms, bytes })
}

/// Appends a stored batch of either kind to `out` as a record batch that begins at `offset`. The
/// timestamp of a native message is the time of its append.
pub fn append_for_kafka(
    stored: &StoredBatch,
    offset: u64,
    out: &mut Vec<u8>,
) -> Result<(), RecordsError> {
    let (batch, start) = (Batch::open(&stored.bytes)?, out.len());
    match batch.records() {
        Some(records) => out.extend_from_slice(records),
        None => append_native(stored, &batch, out)?,
    }
    frame::place(out.split_at_mut(start).1, offset);
    Ok(())
}

/// Finds the first message of a stored batch that has at least this index and this timestamp.
/// Returns its index and its timestamp.
pub fn find_timestamp(
    stored: &StoredBatch,
    (index_min, timestamp_min): (u64, i64),
) -> Result<Option<(u64, i64)>, RecordsError> {
    let mut batch = Vec::new();
    append_for_kafka(stored, 0, &mut batch)?;
    if RecordsHeader::read(&batch).is_some_and(|it| it.max_timestamp < timestamp_min) {
        return Ok(None);
    }
    let (header, records) = frame::open(&batch)?;
    let mut rest = &*records;
    for index in 0..u64::from(header.count) {
        let timestamp = frame::timestamp(&header, Record::take(&mut rest)?.timestamp_delta);
        if index >= index_min && timestamp >= timestamp_min {
            return Ok(Some((index, timestamp)));
        }
    }
    Ok(None)
}

fn append_native(
    stored: &StoredBatch,
    batch: &Batch<'_>,
    out: &mut Vec<u8>,
) -> Result<(), BatchError> {
    let StoredBatch { position, time_ms, bytes } = stored;
    let (start, timestamp) = (out.len(), time_ms.cast_signed());
    out.resize(start + RecordsHeader::BYTES, 0);
    let (mut messages, mut count) = (batch.messages(*position, *time_ms), 0_u32);
    let mut base_timestamp = None;
    while let Some(message) = messages.next(bytes)? {
        let part = |range: Range<usize>| bytes.get(range).unwrap_or_default();
        let time = message.time_ms.cast_signed();
        let deltas = (time.wrapping_sub(*base_timestamp.get_or_insert(time)), count.into());
        put_record(out, deltas, Metadata::open(part(message.metadata))?, part(message.value));
        count += 1;
    }
    let base_timestamp = base_timestamp.unwrap_or(timestamp);
    let header = RecordsHeader {
        // The attribute would hide the different times in a merged batch of release 0.1.6.
        attributes: if base_timestamp == timestamp { LOG_APPEND_TIME } else { 0 },
        count,
        base_timestamp,
        max_timestamp: timestamp,
        producer: -1,
        producer_epoch: -1,
        base_sequence: -1,
    };
    frame::seal(out.split_at_mut(start).1, &header);
    Ok(())
}

/// The key and the headers of a message, with a borrowed value.
struct WithValue<'a>(NewMessage, &'a [u8]);

impl protocol::AsMessage for WithValue<'_> {
    fn value(&self) -> &[u8] {
        self.1
    }

    fn metadata(&self) -> &[u8] {
        protocol::AsMessage::metadata(&self.0)
    }
}
