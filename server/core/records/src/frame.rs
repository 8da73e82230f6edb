//! The [header](RecordsHeader) of a record batch: its length, its checksum and its attributes.

use std::borrow::Cow;

use bytes::{Buf, BufMut};
use protocol::RecordsHeader;

use crate::compression::Compression;
use crate::error::RecordsError;

/// The attribute that gives every record the batch's highest timestamp.
pub(crate) const LOG_APPEND_TIME: u16 = 1 << 3;

/// The size of the base offset and the length, which the length does not count.
const PREFIX_BYTES: usize = 12;
const MAGIC: i8 = 2;
const CHECKSUM_OFFSET: usize = RecordsHeader::ATTRIBUTES_OFFSET - 4;

/// Checks that `batch` is exactly one record batch, and that it matches its checksum.
pub(crate) fn verify(batch: &[u8]) -> Result<(), RecordsError> {
    const TRUNCATED: RecordsError = RecordsError::Invalid("it is shorter than its length");
    let mut rest = batch.get(..RecordsHeader::ATTRIBUTES_OFFSET).ok_or(TRUNCATED)?;
    let (offset, length, _, magic) =
        (rest.get_i64(), rest.get_u32(), rest.get_i32(), rest.get_i8());
    let bytes = PREFIX_BYTES + length as usize;
    if (0..MAGIC).contains(&magic) {
        Err(RecordsError::OldFormat(magic))
    } else if magic != MAGIC {
        Err(RecordsError::Corrupt("its message format is unknown"))
    } else if bytes > batch.len() {
        Err(TRUNCATED)
    } else if bytes < RecordsHeader::BYTES {
        Err(RecordsError::Corrupt("its length is less than that of a header"))
    } else if bytes < batch.len() {
        Err(RecordsError::Invalid("a partition must have exactly one batch in a request"))
    } else if offset != 0 {
        Err(RecordsError::Invalid("its base offset is not 0"))
    } else if rest.get_u32() == checksum(batch) {
        Ok(())
    } else {
        Err(RecordsError::Corrupt("it does not match its checksum"))
    }
}

/// Returns the header and the decompressed records of a batch.
pub(crate) fn open(batch: &[u8]) -> Result<(RecordsHeader, Cow<'_, [u8]>), RecordsError> {
    let header = RecordsHeader::read(batch);
    let header = header.ok_or(RecordsError::Invalid("its count of records is wrong"))?;
    let (_, records) = batch.split_at(RecordsHeader::BYTES);
    Ok((header, Compression::of(header.attributes)?.decompress(records)?))
}

/// Returns the timestamp that consumers see for a record with this delta.
pub(crate) fn timestamp(header: &RecordsHeader, delta: i64) -> i64 {
    if header.attributes & LOG_APPEND_TIME == 0 {
        header.base_timestamp.wrapping_add(delta)
    } else {
        header.max_timestamp
    }
}

/// Writes `header`, the length and the checksum to the start of `batch`.
pub(crate) fn seal(batch: &mut [u8], header: &RecordsHeader) {
    let length = u32::try_from(batch.len() - PREFIX_BYTES).expect("a batch is smaller than 4 GiB");
    let mut out = &mut *batch;
    out.put_i64(0);
    out.put_u32(length);
    out.put_i32(-1);
    out.put_i8(MAGIC);
    out.put_u32(0);
    out.put_u16(header.attributes);
    out.put_u32(header.count - 1);
    out.put_i64(header.base_timestamp);
    out.put_i64(header.max_timestamp);
    out.put_i64(header.producer);
    out.put_i16(header.producer_epoch);
    out.put_i32(header.base_sequence);
    out.put_u32(header.present);
    let checksum = checksum(batch);
    batch.split_at_mut(CHECKSUM_OFFSET).1.put_u32(checksum);
}

/// Sets the offset of the first record, and an unknown leader epoch. The checksum covers neither.
pub(crate) fn place(batch: &mut [u8], offset: u64) {
    let (mut prefix, mut rest) = batch.split_at_mut(PREFIX_BYTES);
    prefix.put_u64(offset);
    rest.put_i32(-1);
}

fn checksum(batch: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(batch.split_at(RecordsHeader::ATTRIBUTES_OFFSET).1)
}
