//! Encodes a stored batch for Kafka's consumers.

use std::ops::Range;

use protocol::{Batch, BatchError, Metadata, RecordsHeader, StoredBatch};

use crate::error::RecordsError;
use crate::frame::{self, LOG_APPEND_TIME};
use crate::record::{put_native_body, put_record};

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
        let metadata = Metadata::open(part(message.metadata))?;
        put_record(out, deltas, |out| put_native_body(out, metadata, part(message.value)));
        count += 1;
    }
    let base_timestamp = base_timestamp.unwrap_or(timestamp);
    let header = RecordsHeader {
        // The attribute would hide the different times in a merged batch of release 0.1.6.
        attributes: if base_timestamp == timestamp { LOG_APPEND_TIME } else { 0 },
        count,
        present: count,
        base_timestamp,
        max_timestamp: timestamp,
        producer: -1,
        producer_epoch: -1,
        base_sequence: -1,
    };
    frame::seal(out.split_at_mut(start).1, &header);
    Ok(())
}
