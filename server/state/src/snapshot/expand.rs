//! Expands a local checkpoint into a snapshot for a peer by replacing value locations with the
//! values.
#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use engine::{Location, ValueRequest};

use super::packed;
use super::records::{Counts, Framing, Header, Kind, RecordExtent, VALUE_EMBEDDED, VALUE_LOCATED};
use crate::record_size::ITEM_HEADER_BYTES;
use engine::bytes_reader::Cursor;

/// A piece of a snapshot for a peer: bytes from the checkpoint, or a value to read from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// Bytes to send unchanged.
    Bytes(Vec<u8>),
    /// A value that the caller must read from the log and send.
    Value(ValueRequest),
}

/// Incrementally turns a checkpoint into the pieces of a snapshot. The caller has verified the
/// checkpoint's bytes, so a decoding error indicates a bug in the encoder.
#[derive(Debug, Default)]
pub struct Expander {
    buffer: Vec<u8>,
    /// The record format and the records still expected; `None` until the checkpoint's header is
    /// decoded.
    remaining: Option<Remaining>,
}

#[derive(Clone, Copy, Debug)]
struct Remaining {
    header: Header,
    /// The number of records still expected.
    counts: Counts,
}

/// The checkpoint cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the checkpoint's state cannot be decoded")]
pub struct InvalidCheckpoint;

impl Expander {
    /// Returns how many bytes the large values add to plain records with locations, or `None` before
    /// the header is decoded.
    pub fn located_bytes(&self) -> Option<u64> {
        self.remaining.map(|remaining| remaining.header.located_bytes)
    }

    /// Returns the length of the snapshot, given the length of the checkpoint's state, or `None`
    /// before the header is decoded.
    pub fn snapshot_bytes(&self, checkpoint_bytes: u64) -> Option<u64> {
        self.remaining.map(|remaining| remaining.header.snapshot_bytes(checkpoint_bytes))
    }

    /// Consumes the next bytes of the checkpoint and appends the pieces of all complete records.
    /// Returns the expanded size of those records.
    pub fn push(
        &mut self,
        bytes: &[u8],
        pieces: &mut Vec<Piece>,
    ) -> Result<u64, InvalidCheckpoint> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut rest = buffer.as_slice();
        let mut added = 0;
        while !rest.is_empty() {
            let Some((taken, bytes)) = self.take_next(rest, pieces)? else { break };
            rest = rest.get(taken..).ok_or(InvalidCheckpoint)?;
            added += bytes;
        }
        self.buffer = rest.to_vec();
        Ok(added)
    }

    /// Expands the header or record at the start of `rest`. Returns its sizes before and after
    /// expansion, or `None` if it is incomplete.
    fn take_next(
        &mut self,
        rest: &[u8],
        pieces: &mut Vec<Piece>,
    ) -> Result<Option<(usize, u64)>, InvalidCheckpoint> {
        let Some(remaining) = &mut self.remaining else {
            let Some(header) = Header::decode(rest).map_err(|_| InvalidCheckpoint)? else {
                return Ok(None);
            };
            self.remaining = Some(Remaining { header, counts: header.counts });
            let bytes = rest.get(..header.bytes()).ok_or(InvalidCheckpoint)?;
            return Ok(Some((bytes.len(), put(bytes, pieces))));
        };
        let extent = remaining
            .header
            .framing()
            .find(&remaining.counts, rest)
            .map_err(|_| InvalidCheckpoint)?;
        let Some(extent) = extent else { return Ok(None) };
        let Some(record) = rest.get(..extent.prefix_bytes + extent.bytes) else { return Ok(None) };
        remaining.counts.take(extent);
        Ok(Some((record.len(), put_record(record, extent, pieces).ok_or(InvalidCheckpoint)?)))
    }
}

/// Appends the pieces of a record, and returns their size.
fn put_record(record: &[u8], extent: RecordExtent, pieces: &mut Vec<Piece>) -> Option<u64> {
    if extent.kind.is_item() {
        return put_item(record, extent, pieces);
    }
    if !extent.kind.is_block() {
        return Some(put(record, pieces));
    }
    let (mut plain, mut left, mut bytes) = (Vec::new(), Counts::default(), 0);
    packed::unpack(extent.kind, record.get(extent.prefix_bytes..)?, &mut plain).ok()?;
    *(if extent.kind == Kind::KeyBlock { &mut left.keys } else { &mut left.changes }) =
        extent.count;
    let mut rest = plain.as_slice();
    while !rest.is_empty() {
        let extent = Framing::Prefixed.find(&left, rest).ok()??;
        left.take(extent);
        bytes += put_record(rest.split_off(..extent.prefix_bytes + extent.bytes)?, extent, pieces)?;
    }
    Some(bytes)
}

fn put_item(record: &[u8], extent: RecordExtent, pieces: &mut Vec<Piece>) -> Option<u64> {
    let (prefix, item) = record.split_at_checked(extent.prefix_bytes)?;
    let mut reader = Cursor::new(item);
    let key_bytes = reader.u32()? as usize;
    let (value_bytes, checksum, form) = (reader.u32()?, reader.u32()?, reader.u32()?);
    if form != VALUE_LOCATED {
        return Some(put(record, pieces));
    }
    let (lengths, after) = item.split_at_checked(12)?;
    let (_, after) = after.split_at_checked(4)?;
    let (middle, location) = after.split_at_checked(ITEM_HEADER_BYTES - 16 + key_bytes)?;
    let key = middle.get(ITEM_HEADER_BYTES - 16..)?;
    let location = Location::from_u64(Cursor::new(location).u64()?)?;
    let mut bytes = 0;
    if let Some((kind, _)) = prefix.split_first_chunk::<4>() {
        let whole = u32::try_from(ITEM_HEADER_BYTES + key_bytes).ok()?.checked_add(value_bytes)?;
        bytes += put(kind, pieces) + put(&whole.to_le_bytes(), pieces);
    }
    bytes +=
        put(lengths, pieces) + put(&VALUE_EMBEDDED.to_le_bytes(), pieces) + put(middle, pieces);
    let key = Bytes::copy_from_slice(key);
    pieces.push(Piece::Value(ValueRequest { location, key, value_bytes, checksum }));
    Some(bytes + u64::from(value_bytes))
}

/// Appends bytes to the last piece, or starts a new one after a value. Returns their length.
fn put(bytes: &[u8], pieces: &mut Vec<Piece>) -> u64 {
    if let Some(Piece::Bytes(last)) = pieces.last_mut() {
        last.extend_from_slice(bytes);
    } else {
        pieces.push(Piece::Bytes(bytes.to_vec()));
    }
    bytes.len() as u64
}
