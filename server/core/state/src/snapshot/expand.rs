//! Expands a local checkpoint into a snapshot for a peer by replacing value locations with the
//! values. It can leave out the history, and the values that the peer already has.
#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use engine::{Location, ValueRequest};

use super::packed;
use super::records::{
    Counts, Framing, Header, Kind, RecordExtent, VALUE_EMBEDDED, VALUE_LOCATED, VALUE_NEWEST,
};
use crate::log_format::LogKeys;
use crate::logs::{Extent, LargeValues, Log, LogValue, Received};
use crate::record_size::{ITEM_HEADER_BYTES, PREFIX_BYTES};
use engine::bytes_reader::Cursor;

/// A piece of a snapshot for a peer: bytes from the checkpoint, or a value to read from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// Bytes to send unchanged.
    Bytes(Vec<u8>),
    /// A value that the caller must read from the log and send.
    Value(ValueRequest),
    /// A key or an extent whose values the peer already has. The record must not be split between chunks.
    Reused {
        /// The record, without the values.
        record: Vec<u8>,
        /// The number of omitted bytes, which still count in the snapshot's offsets.
        value_bytes: u32,
    },
}

impl Piece {
    /// The number of bytes to send.
    pub fn sent_bytes(&self) -> usize {
        match self {
            Piece::Bytes(bytes) | Piece::Reused { record: bytes, .. } => bytes.len(),
            Piece::Value(value) => value.value_bytes as usize,
        }
    }
}

/// Incrementally turns a checkpoint into the pieces of a snapshot. The caller has verified the
/// checkpoint's bytes, so a decoding error indicates a bug in the encoder.
#[derive(Debug, Default)]
pub struct Expander {
    buffer: Vec<u8>,
    /// The record format and the records still expected; `None` until the checkpoint's header is
    /// decoded.
    remaining: Option<Remaining>,
    /// Whether a snapshot ends after its keys if its version allows that.
    omits_history: bool,
    output: Output,
}

/// The position in the snapshot, and which values are omitted.
#[derive(Debug, Default)]
struct Output {
    offset: u64,
    /// A record that starts below this offset is never shortened, because the peer may have a part
    /// of it.
    resume_offset: u64,
    reuse_upto: u64,
    /// The name of the log whose records are being expanded.
    log: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Remaining {
    header: Header,
    /// The number of records still expected.
    counts: Counts,
    has_runs: bool,
}

/// The checkpoint cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the checkpoint's state cannot be decoded")]
pub struct InvalidCheckpoint;

impl Expander {
    /// Creates an expander that omits the history where the format allows it, and the large current
    /// values that were written up to revision `reuse_upto`. The default expander omits nothing.
    pub fn for_peer(reuse_upto: u64) -> Expander {
        let output = Output { reuse_upto, ..Output::default() };
        Expander { omits_history: true, output, ..Expander::default() }
    }

    /// Sets the snapshot offset up to which the caller skips the pieces.
    pub fn resume_at(&mut self, offset: u64) {
        self.output.resume_offset = offset;
    }

    /// Whether the snapshot is complete, so that the rest of the checkpoint need not be read.
    pub fn is_done(&self) -> bool {
        self.remaining.is_some_and(|remaining| remaining.counts.sum() == 0)
    }

    /// Returns how many bytes the large values add to plain records with locations, or `None`
    /// before the header is decoded.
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
        let start = self.output.offset;
        while !(rest.is_empty() || self.omits_history && self.is_done() || self.is_at_runs()) {
            let Some(taken) = self.take_next(rest, pieces)? else { break };
            rest = rest.get(taken..).ok_or(InvalidCheckpoint)?;
        }
        self.buffer = rest.to_vec();
        Ok(self.output.offset - start)
    }

    /// Whether only the directory of runs remains, which is local to this node.
    fn is_at_runs(&self) -> bool {
        self.is_done() && self.remaining.is_some_and(|remaining| remaining.has_runs)
    }

    /// Expands the header or record at the start of `rest`. Returns its size in the checkpoint, or
    /// `None` if it is incomplete.
    fn take_next(
        &mut self,
        rest: &[u8],
        pieces: &mut Vec<Piece>,
    ) -> Result<Option<usize>, InvalidCheckpoint> {
        let Some(remaining) = &mut self.remaining else {
            let Some(mut header) = Header::decode(rest).map_err(|_| InvalidCheckpoint)? else {
                return Ok(None);
            };
            if self.omits_history {
                omit_history(&mut header);
            }
            let has_runs = std::mem::take(&mut header.counts.runs) > 0;
            self.remaining = Some(Remaining { header, counts: header.counts, has_runs });
            let mut bytes = Vec::new();
            header.encode(&mut bytes);
            self.output.put(&bytes, pieces);
            return Ok(Some(bytes.len()));
        };
        let extent = remaining
            .header
            .framing()
            .find(&remaining.counts, rest)
            .map_err(|_| InvalidCheckpoint)?;
        let Some(extent) = extent else { return Ok(None) };
        let Some(record) = rest.get(..extent.prefix_bytes + extent.bytes) else { return Ok(None) };
        remaining.counts.take(extent);
        self.output.put_record(record, extent, pieces).ok_or(InvalidCheckpoint)?;
        Ok(Some(record.len()))
    }
}

/// Turns the header into that of the same state with all its changes missing, if the version has a
/// mark for that.
fn omit_history(header: &mut Header) {
    if header.framing() == Framing::Packed
        && header.counts.changes > 0
        && let Some(bounds) = &mut header.history_bounds
    {
        bounds.held_from = header.revision + 1;
        (header.counts.changes, header.history_bytes) = (0, 0);
        header.located_bytes = header.keys_located_bytes;
    }
}

impl Output {
    /// Appends the pieces of a record.
    fn put_record(
        &mut self,
        record: &[u8],
        extent: RecordExtent,
        pieces: &mut Vec<Piece>,
    ) -> Option<()> {
        if extent.kind.is_item() {
            return self.put_item(record, extent, pieces);
        }
        let body = record.get(extent.prefix_bytes..)?;
        if extent.kind == Kind::Extent {
            return self.put_extent(body, pieces);
        }
        if extent.kind == Kind::Log {
            self.log = Log::decode(body).ok()?.name().to_vec();
        }
        if !extent.kind.is_block() {
            self.put(record, pieces);
            return Some(());
        }
        let (mut plain, mut left) = (Vec::new(), Counts::default());
        packed::unpack(extent.kind, body, &mut plain).ok()?;
        *(if extent.kind == Kind::KeyBlock { &mut left.keys } else { &mut left.changes }) =
            extent.count;
        let mut rest = plain.as_slice();
        while !rest.is_empty() {
            let extent = Framing::Prefixed.find(&left, rest).ok()??;
            left.take(extent);
            self.put_record(rest.split_off(..extent.prefix_bytes + extent.bytes)?, extent, pieces)?;
        }
        Some(())
    }

    fn put_item(
        &mut self,
        record: &[u8],
        extent: RecordExtent,
        pieces: &mut Vec<Piece>,
    ) -> Option<()> {
        let (prefix, item) = record.split_at_checked(extent.prefix_bytes)?;
        let mut reader = Cursor::new(item);
        let key_bytes = reader.u32()? as usize;
        let (value_bytes, checksum, form) = (reader.u32()?, reader.u32()?, reader.u32()?);
        if form != VALUE_LOCATED {
            self.put(record, pieces);
            return Some(());
        }
        let (_, mod_revision) = (reader.u64()?, reader.u64()?);
        let is_reused = extent.kind == Kind::Key
            && !prefix.is_empty()
            && (1..=self.reuse_upto).contains(&mod_revision)
            && self.offset >= self.resume_offset;
        let (form, sent_bytes) =
            if is_reused { (VALUE_NEWEST, 0) } else { (VALUE_EMBEDDED, value_bytes) };
        let (lengths, after) = item.split_at_checked(12)?;
        let (_, after) = after.split_at_checked(4)?;
        let (middle, location) = after.split_at_checked(ITEM_HEADER_BYTES - 16 + key_bytes)?;
        let mut record = Vec::with_capacity(record.len());
        if let Some((kind, _)) = prefix.split_first_chunk::<4>() {
            let whole =
                u32::try_from(ITEM_HEADER_BYTES + key_bytes).ok()?.checked_add(sent_bytes)?;
            record.extend([*kind, whole.to_le_bytes()].as_flattened());
        }
        for part in [lengths, &form.to_le_bytes(), middle] {
            record.extend_from_slice(part);
        }
        self.offset += record.len() as u64 + u64::from(value_bytes);
        if is_reused {
            pieces.push(Piece::Reused { record, value_bytes });
            return Some(());
        }
        let key = Bytes::copy_from_slice(middle.get(ITEM_HEADER_BYTES - 16..)?);
        let location = Location::from_u64(Cursor::new(location).u64()?)?;
        let value = ValueRequest { location, key, value_bytes, checksum };
        pieces.extend([Piece::Bytes(record), Piece::Value(value)]);
        Some(())
    }

    fn put_extent(&mut self, record: &[u8], pieces: &mut Vec<Piece>) -> Option<()> {
        let Ok(Received::Extent(extent, _)) = Extent::decode(record, LargeValues::Located) else {
            return None;
        };
        let (whole, mut bytes) = (extent.snapshot_bytes(), Vec::new());
        if extent.is_reusable_at(self.reuse_upto) && self.offset >= self.resume_offset {
            Framing::Packed.put(Kind::Extent, &mut bytes, |out| extent.encode_reused(out));
            self.offset += (PREFIX_BYTES + whole) as u64;
            let value_bytes = u32::try_from(PREFIX_BYTES + whole - bytes.len()).ok()?;
            pieces.push(Piece::Reused { record: bytes, value_bytes });
            return Some(());
        }
        let prefix = [Kind::Extent as u32, u32::try_from(whole).ok()?];
        bytes.extend(prefix.map(u32::to_le_bytes).as_flattened());
        let values = extent.values_from(LogKeys(&self.log), 0);
        let mut requests =
            values.filter_map(|it| LogValue::request(&it)).collect::<Vec<_>>().into_iter();
        extent.encode_with(&mut bytes, |_, out| {
            self.put(&std::mem::take(out), pieces);
            let value = requests.next().expect("each location has a request");
            self.offset += u64::from(value.value_bytes);
            pieces.push(Piece::Value(value));
        });
        if !bytes.is_empty() {
            self.put(&bytes, pieces);
        }
        Some(())
    }

    /// Appends bytes to the last piece, or starts a new one after a value.
    fn put(&mut self, bytes: &[u8], pieces: &mut Vec<Piece>) {
        self.offset += bytes.len() as u64;
        if let Some(Piece::Bytes(last)) = pieces.last_mut() {
            last.extend_from_slice(bytes);
        } else {
            pieces.push(Piece::Bytes(bytes.to_vec()));
        }
    }
}
