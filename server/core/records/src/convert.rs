//! Converts record batches for native readers, and searches a stored batch by time.

use std::ops::{ControlFlow, Range};

use protocol::{Batch, BatchBuilder, NewMessage, PlacedSpan, RecordsHeader, StoredBatch};

use crate::error::RecordsError;
use crate::stored::{Place, for_each_record};

/// An upper bound on the size of an encoded span.
const SPAN_BYTES_MAX: usize = 30;

/// The first messages of a stored batch, for a native reader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Converted {
    /// The messages, unless compaction has removed all that were wanted.
    pub batch: Option<StoredBatch>,
    /// The position from which the stored batch continues, or else the one after it.
    pub next: u64,
}

/// Returns the first records at `positions` of a [record batch](Batch::records) as a native batch:
/// at least one if there is one, and no further one that would exceed `bytes_max`. A null value
/// becomes empty. Returns a native batch whole.
pub fn to_native(
    stored: StoredBatch,
    positions: Range<u64>,
    bytes_max: usize,
) -> Result<Converted, RecordsError> {
    let mut next = stored.position.saturating_add(1);
    if !Batch::has_records(&stored.bytes) {
        return Ok(Converted { batch: Some(stored), next });
    }
    let mut builder = BatchBuilder::with_capacity(stored.bytes.len().min(bytes_max));
    let mut spans = Vec::new();
    for_each_record(&stored, |Place { position, time_ms, .. }, _, record| {
        if position < positions.start {
            return ControlFlow::Continue(());
        }
        let bytes = builder.bytes() + spans.len() * SPAN_BYTES_MAX + record.bytes;
        if position >= positions.end || builder.count() > 0 && bytes > bytes_max {
            next = position;
            return ControlFlow::Break(());
        }
        let message = record.key.into_iter().fold(NewMessage::default(), NewMessage::key);
        let message = record.headers().fold(message, |it, (name, value)| it.header(name, value));
        builder.push(&WithValue(message, record.value.unwrap_or_default()));
        PlacedSpan { position, time_ms, count: 1 }.push_to(&mut spans);
        ControlFlow::Continue(())
    })?;
    let batch = spans.last().zip(builder.finish_in(&spans));
    let batch = batch.map(|(last, bytes)| StoredBatch {
        position: last.position,
        time_ms: last.time_ms,
        bytes,
    });
    Ok(Converted { batch, next })
}

/// Finds the first message of a stored batch that has at least this index and this timestamp.
/// Returns its index and its timestamp.
pub fn find_timestamp(
    stored: &StoredBatch,
    (index_min, timestamp_min): (u64, i64),
) -> Result<Option<(u64, i64)>, RecordsError> {
    let header = Batch::open(&stored.bytes)?.records().and_then(RecordsHeader::read);
    if header.map_or(stored.time_ms.cast_signed(), |it| it.max_timestamp) < timestamp_min {
        return Ok(None);
    }
    let mut found = None;
    for_each_record(stored, |Place { index, .. }, timestamp, _| {
        if index < index_min || timestamp < timestamp_min {
            return ControlFlow::Continue(());
        }
        found = Some((index, timestamp));
        ControlFlow::Break(())
    })?;
    Ok(found)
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
