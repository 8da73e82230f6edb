//! Splits a batch that exceeds the size limit of the cluster that restores it. Messages keep their
//! positions, times, keys and headers.
//!
//! A cluster merges small batches regardless of its own limit, so even its own backup can have such
//! a batch.

use protocol::{
    BATCH_OVERHEAD_BYTES, Batch, BatchBuilder, BatchError, PackedMessage, StoredBatch,
    merge_batches,
};

/// An upper bound on what merging adds to a batch of one span: a distance and an age.
const SPAN_BYTES_MAX: usize = 20;
/// The size of the marker that precedes a message's key and headers.
const MARKER_BYTES: usize = 2;

/// Returns the batches that replace `batch`. Only one that has a single message, or the record
/// batch of a Kafka producer, can exceed `bytes_max`.
pub(super) fn split(batch: StoredBatch, bytes_max: usize) -> Result<Vec<StoredBatch>, BatchError> {
    if batch.bytes.len() <= bytes_max || Batch::has_records(&batch.bytes) {
        return Ok(vec![batch]);
    }
    let messages = messages_of(&batch)?;
    let is_span = |a: &PackedMessage, b: &PackedMessage| {
        a.position + 1 == b.position && a.time_ms == b.time_ms
    };
    let size = |it: &PackedMessage| encoded_bytes(it) + BATCH_OVERHEAD_BYTES;
    let spans: Vec<_> = (messages.chunk_by(is_span))
        .flat_map(|span| fitting_groups(span, bytes_max, size))
        .filter_map(|span| batch_of(&batch, span))
        .collect();
    let merge = |group: &[StoredBatch]| {
        let parts: Vec<_> =
            group.iter().map(|it| (it.position, it.time_ms, &it.bytes[..])).collect();
        let &(position, time_ms, _) = parts.last().ok_or(BatchError::Spans)?;
        Ok(StoredBatch { position, time_ms, bytes: merge_batches(&parts)? })
    };
    fitting_groups(&spans, bytes_max, |it| it.bytes.len() + SPAN_BYTES_MAX).map(merge).collect()
}

/// Returns the lowest size limit under which `batch` can be restored.
pub(super) fn required_bytes(batch: &StoredBatch) -> usize {
    let messages = messages_of(batch).unwrap_or_default();
    let largest = messages.into_iter().max_by_key(encoded_bytes);
    let alone = largest.and_then(|message| batch_of(batch, &[message]));
    alone.as_ref().unwrap_or(batch).bytes.len()
}

/// Returns the size of a message in its batch, with its lengths, its key and its headers.
fn encoded_bytes(message: &PackedMessage) -> usize {
    let with_length = |bytes: usize| bytes + bytes.checked_ilog2().unwrap_or(0) as usize / 7 + 1;
    let PackedMessage { value, metadata, .. } = message;
    let metadata = if metadata.is_empty() { 0 } else { MARKER_BYTES + with_length(metadata.len()) };
    metadata + with_length(value.len())
}

fn messages_of(batch: &StoredBatch) -> Result<Vec<PackedMessage>, BatchError> {
    let mut messages = Batch::open(&batch.bytes)?.messages(batch.position, batch.time_ms);
    std::iter::from_fn(|| messages.next(&batch.bytes).transpose()).collect()
}

/// Returns a batch with the messages of one span of `source`.
fn batch_of(source: &StoredBatch, span: &[PackedMessage]) -> Option<StoredBatch> {
    let mut builder = BatchBuilder::new();
    for message in span {
        builder.push_packed(&source.bytes, message);
    }
    let &PackedMessage { position, time_ms, .. } = span.last()?;
    Some(StoredBatch { position, time_ms, bytes: builder.finish()? })
}

/// Divides `items` into consecutive groups of at most `bytes_max`, or else of one item.
fn fitting_groups<T>(
    mut items: &[T],
    bytes_max: usize,
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |item: &&T| {
            bytes += size(item);
            bytes <= bytes_max
        };
        let count = items.iter().take_while(fits).count();
        items.split_off(..count.max(1))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::NewMessage;

    use super::*;

    fn contents(batches: &[StoredBatch]) -> Vec<(u64, u64, [Bytes; 2])> {
        let of_batch = |batch: &StoredBatch| {
            let content = |it: PackedMessage| {
                (
                    it.position,
                    it.time_ms,
                    [it.metadata, it.value].map(|part| batch.bytes.slice(part)),
                )
            };
            messages_of(batch).unwrap().into_iter().map(content).collect::<Vec<_>>()
        };
        batches.iter().flat_map(of_batch).collect()
    }

    #[test]
    fn pieces_fit_every_limit_from_the_required_one_and_keep_their_messages() {
        let appended: Vec<_> = (1..40_u8)
            .map(|number| {
                let mut builder = BatchBuilder::new();
                for index in 0..=number % 7 {
                    let message = NewMessage::new(vec![index; usize::from(number) * 4]);
                    // The largest message has a small value.
                    let header = vec![index; usize::from(40 - number) * 9];
                    builder.push(&match index % 3 {
                        0 => message,
                        1 => message.key([number]),
                        _ => message.header("name", header),
                    });
                }
                (u64::from(number) << 40, u64::from(number / 2) << 30, builder.finish().unwrap())
            })
            .collect();
        let parts: Vec<_> = appended.iter().map(|(at, ms, bytes)| (*at, *ms, &bytes[..])).collect();
        let (position, time_ms, _) = parts[parts.len() - 1];
        let merged = StoredBatch { position, time_ms, bytes: merge_batches(&parts).unwrap() };
        let (required, expected) =
            (required_bytes(&merged), contents(std::slice::from_ref(&merged)));
        let largest =
            |pieces: &[StoredBatch]| pieces.iter().map(|it| it.bytes.len()).max().unwrap();
        for bytes_max in (required..merged.bytes.len()).step_by(37) {
            let pieces = split(merged.clone(), bytes_max).unwrap();
            assert!(largest(&pieces) <= bytes_max, "{bytes_max}");
            assert_eq!(contents(&pieces), expected);
        }
        assert_eq!(largest(&split(merged, required - 1).unwrap()), required);
    }
}
