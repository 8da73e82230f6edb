//! The *packed form* of an extent, which holds its batches in one value, and the reads of batches
//! from either form.
//!
//! ```text
//! packed := version: u8 (1), (position, time, revision, messages, length, batch)*
//! ```
//!
//! The numbers are varints, and the first three are differences from those of the previous batch.
//! The same batches give the same bytes on every node, so any peer can repair a packed value.

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use engine::ValueRequest;
use engine::bytes_reader::{Cursor, length_u32};

use super::extent::{BatchInfo, Extent, Storage, batch_hash};
use crate::item::ItemRef;
use crate::log_format::{LogKey, LogKeys};
use crate::packing::{LENGTH_MISMATCH, Problem, length, put_varint, varint};
use crate::value::{Stored, ValueRef};

const VERSION: u8 = 1;

/// A stored value of a log: one batch, or the packed batches of an extent.
#[derive(Clone, Debug)]
pub struct LogValue<'a> {
    key: LogKey,
    /// The value or its location.
    pub item: ItemRef<'a>,
    /// What the value holds.
    pub content: ValueContent,
}

/// Describes the batches in a [`LogValue`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ValueContent {
    /// The last batch, with the number of messages in all batches.
    pub last: BatchInfo,
    /// The number of batches. A value with more than one is packed.
    pub batches: u32,
}

/// The packed value of an extent is malformed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the packed batches of a log are invalid: {0}")]
pub struct InvalidExtent(Problem);

/// A read of consecutive values of one log, which does not borrow the state.
#[derive(Clone, Debug, Default)]
pub struct BatchRead {
    /// Each value's content, and its bytes if it is inline.
    values: Vec<(ValueContent, Option<Bytes>)>,
    /// The reads of the other values, in order.
    pub wanted: Vec<ValueRequest>,
}

impl<'a> LogValue<'a> {
    /// Describes a value that is one batch.
    pub(crate) fn batch(log: LogKeys<'_>, last: BatchInfo, value: &'a Stored) -> LogValue<'a> {
        let (item, content) = (item_of(value, last), ValueContent { last, batches: 1 });
        LogValue { key: log.batch(last.position), item, content }
    }

    /// Returns the key that precedes the value on disk.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the request that reads the value, or `None` if it is inline.
    pub fn request(&self) -> Option<ValueRequest> {
        self.item.value_request(&self.key)
    }
}

impl Extent {
    /// Iterates over the stored values, from the one that holds or follows `position`.
    pub(crate) fn values_from<'a>(
        &'a self,
        log: LogKeys<'_>,
        position: u64,
    ) -> impl Iterator<Item = LogValue<'a>> {
        let packed = match &self.storage {
            Storage::Packed(value, _) if position <= self.last() => {
                let content = ValueContent { last: self.info(), batches: self.summary.batches };
                let item = item_of(value, content.last);
                Some(LogValue { key: log.packed(self.last()), item, content })
            }
            Storage::Packed(..) | Storage::Batches(_) => None,
        };
        let batches = self.batches_from(position);
        batches.map(move |(info, _, value)| LogValue::batch(log, info, value)).chain(packed)
    }

    /// Returns whether `packed` holds exactly the batches of this extent.
    pub(super) fn is_packed_in(&self, packed: &[u8]) -> bool {
        let (mut sum, mut count) = (0_u64, 0);
        let decoded = decode(packed, 0, |info, batch| {
            sum = sum.wrapping_add(batch_hash(&info, length_u32(batch.len()), engine::crc(batch)));
            count += 1;
        });
        decoded.is_ok() && (sum, count) == (self.summary.checksum, self.summary.batches)
    }
}

impl ValueContent {
    /// Passes each batch in `value` to `take`, in order. The batches share the value's memory.
    pub fn unpack(
        self,
        value: &Bytes,
        mut take: impl FnMut(BatchInfo, Bytes),
    ) -> Result<(), InvalidExtent> {
        if self.batches == 1 {
            take(self.last, value.clone());
            return Ok(());
        }
        let offset = self.last.end_offset.saturating_sub(self.last.messages.into());
        decode(value, offset, |info, batch| take(info, value.slice_ref(batch)))
            .map_err(InvalidExtent)
    }
}

impl<'a> FromIterator<LogValue<'a>> for BatchRead {
    fn from_iter<I: IntoIterator<Item = LogValue<'a>>>(values: I) -> BatchRead {
        let mut read = BatchRead::default();
        for value in values {
            read.wanted.extend(value.request());
            let inline = match value.item.value {
                ValueRef::Inline(bytes) => Some(Bytes::copy_from_slice(bytes)),
                ValueRef::At(_) => None,
            };
            read.values.push((value.content, inline));
        }
        read
    }
}

impl BatchRead {
    /// Returns the batches. Takes the results of the reads that were `wanted` from `loaded`.
    pub fn finish(
        &self,
        loaded: &mut impl Iterator<Item = Bytes>,
    ) -> Result<Vec<(BatchInfo, Bytes)>, InvalidExtent> {
        let mut batches = Vec::with_capacity(self.values.len());
        for (content, inline) in &self.values {
            let value = inline.clone().or_else(|| loaded.next());
            let value = value.ok_or(InvalidExtent("a value is missing"))?;
            content.unpack(&value, |info, batch| batches.push((info, batch)))?;
        }
        Ok(batches)
    }
}

/// Returns the packed form of an extent's batches.
pub(super) fn encode(batches: &[(BatchInfo, Bytes)]) -> Vec<u8> {
    const HEADER_BYTES_USUAL: usize = 8;
    let bytes: usize = batches.iter().map(|(_, batch)| HEADER_BYTES_USUAL + batch.len()).sum();
    let (mut packed, mut last) = (Vec::with_capacity(bytes + 32), BatchInfo::default());
    packed.push(VERSION);
    for (info, batch) in batches {
        put_varint(info.position.wrapping_sub(last.position), &mut packed);
        put_varint(info.time_ms.wrapping_sub(last.time_ms), &mut packed);
        put_varint(info.revision.wrapping_sub(last.revision), &mut packed);
        put_varint(info.messages.into(), &mut packed);
        put_varint(batch.len() as u64, &mut packed);
        packed.extend_from_slice(batch);
        last = *info;
    }
    packed
}

/// Passes each batch of a packed value to `take`. `offset` is that of the first message.
fn decode<'a>(
    packed: &'a [u8],
    offset: u64,
    mut take: impl FnMut(BatchInfo, &'a [u8]),
) -> Result<(), Problem> {
    let reader = &mut Cursor::new(packed);
    if reader.u8() != Some(VERSION) {
        return Err("they have an unknown version");
    }
    let mut info = BatchInfo { end_offset: offset, ..BatchInfo::default() };
    while reader.remaining() > 0 {
        for number in [&mut info.position, &mut info.time_ms, &mut info.revision] {
            *number = number.wrapping_add(varint(reader)?);
        }
        info.messages = length_u32(length(reader, u32::MAX as usize)?);
        info.end_offset = info.end_offset.wrapping_add(info.messages.into());
        let bytes = length(reader, packed.len())?;
        take(info, reader.take(bytes).ok_or(LENGTH_MISMATCH)?);
    }
    Ok(())
}

fn item_of(value: &Stored, last: BatchInfo) -> ItemRef<'_> {
    ItemRef {
        value: value.to_ref(),
        value_bytes: value.bytes(),
        checksum: value.checksum(),
        create_revision: last.revision,
        mod_revision: last.revision,
        version: 1,
        end: protocol::Expiry::Never,
    }
}
