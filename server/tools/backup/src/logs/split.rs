//! Splits a batch that exceeds the size limit of the cluster that restores it. Messages keep their
//! positions and times.
//!
//! A cluster merges small batches regardless of its own limit, so even its own backup can have such
//! a batch.

use protocol::{
    BATCH_OVERHEAD_BYTES, Batch, BatchBuilder, BatchError, PackedMessage, StoredBatch,
    merge_batches,
};

/// An upper bound on what merging adds to a batch of one span: a distance and an age.
const SPAN_BYTES_MAX: usize = 20;

/// Returns the batches that replace `batch`. Only one that has a single message can exceed
/// `bytes_max`.
pub(super) fn split(batch: StoredBatch, bytes_max: usize) -> Result<Vec<StoredBatch>, BatchError> {
    if batch.bytes.len() <= bytes_max {
        return Ok(vec![batch]);
    }
    let messages = messages_of(&batch)?;
    let is_span = |a: &PackedMessage, b: &PackedMessage| {
        a.position + 1 == b.position && a.time_ms == b.time_ms
    };
    let size = |message: &PackedMessage| message.value.len() + BATCH_OVERHEAD_BYTES;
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
    let largest = messages.into_iter().max_by_key(|message| message.value.len());
    let alone = largest.and_then(|message| batch_of(batch, &[message]));
    alone.as_ref().unwrap_or(batch).bytes.len()
}

fn messages_of(batch: &StoredBatch) -> Result<Vec<PackedMessage>, BatchError> {
    let mut messages = Batch::open(&batch.bytes)?.messages(batch.position, batch.time_ms);
    std::iter::from_fn(|| messages.next(&batch.bytes).transpose()).collect()
}

/// Returns a batch with the messages of one span of `source`.
fn batch_of(source: &StoredBatch, span: &[PackedMessage]) -> Option<StoredBatch> {
    let mut builder = BatchBuilder::new();
    for message in span {
        builder.push(&source.bytes[message.value.clone()]);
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

    use super::*;

    fn contents(batches: &[StoredBatch]) -> Vec<(u64, u64, Bytes)> {
        let of_batch = |batch: &StoredBatch| {
            let content =
                |it: PackedMessage| (it.position, it.time_ms, batch.bytes.slice(it.value));
            messages_of(batch).unwrap().into_iter().map(content).collect::<Vec<_>>()
        };
        batches.iter().flat_map(of_batch).collect()
    }

    #[test]
    fn pieces_fit_every_limit_from_the_required_one_and_keep_positions_and_times() {
        let appended: Vec<_> = (1..40_u8)
            .map(|number| {
                let mut builder = BatchBuilder::new();
                (0..=number % 7).for_each(|it| builder.push(&vec![it; usize::from(number) * 4]));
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
