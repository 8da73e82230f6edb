//! Encodes and decodes the tail file, which holds what a log would otherwise have to rewrite or
//! pad: its [open frame](crate::segment::open_frame), and the [`Marks`]. This module does no I/O.
//!
//! The file has three places. Version `v` of its record goes to place `v % 3`, and only once
//! version `v - 1` is durable. A torn write therefore leaves the two newest durable versions, and
//! one of those may be corrupt too.
//!
//! ```text
//!   0  header (240)    version, durability watermark, lengths, and the marks
//! 240  metadata
//!   …  frame           without the zeros between its record table and its payloads
//! ```

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;

use crate::buffer::AlignedBuf;
use crate::bytes_reader::Cursor;
use crate::codec::Writer;
use crate::damage::Check;
use crate::format::{
    BLOCK_BYTES, METADATA_BYTES_MAX, NUMBER_MAX, SEGMENT_FIELDS_BYTES, TAIL_BYTES,
    TAIL_HEADER_BYTES, TAIL_MAGIC, TAIL_PLACE_BYTES, TAIL_PLACES,
};
use crate::segment::frame::{FrameHeader, LogTag};
use crate::segment::header::SegmentHeader;
use crate::segment::open_frame::FrameVersion;
use crate::types::Position;

/// The facts that a [`crate::Wal`] keeps outside its frames, so that changing them needs no space.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Marks {
    /// The log start. No slot with a later entry has been released.
    pub(crate) start: Position,
    /// The index of the newest checkpoint, which reveals its loss; 0 is none.
    pub(crate) checkpoint: u64,
    /// A copy of the newest segment's header.
    pub(crate) segment: Option<SegmentHeader>,
    pub(crate) metadata: Bytes,
}

/// One version of the tail file's content.
#[derive(Clone, Default, Debug)]
pub(crate) struct TailRecord {
    pub(crate) version: u64,
    /// The durability watermark: all frames up to this one were durable in their slots.
    pub(crate) durable_seq: u64,
    pub(crate) marks: Marks,
    /// A version of the frame after `durable_seq`.
    pub(crate) frame: Option<FrameVersion>,
}

impl TailRecord {
    /// Returns the offset of this version's place in the file.
    pub(crate) fn offset(&self) -> u64 {
        self.version % TAIL_PLACES * TAIL_PLACE_BYTES as u64
    }

    /// Returns the size of the encoded record, in whole blocks.
    pub(crate) fn bytes(&self) -> usize {
        let (head, payloads) = self.frame_parts();
        (TAIL_HEADER_BYTES + self.marks.metadata.len() + head.len() + payloads.len())
            .next_multiple_of(BLOCK_BYTES)
    }

    /// Overwrites all of `out`, which has at least [`TailRecord::bytes`].
    pub(crate) fn encode_into(&self, tag: LogTag, out: &mut [u8]) {
        let Marks { start, checkpoint, segment, metadata } = &self.marks;
        let (head, payloads) = self.frame_parts();
        let length = |part: &[u8]| u16::try_from(part.len()).expect("a part fits a block");
        let (magic, rest) = out.split_at_mut(8);
        let mut writer = Writer::new(rest);
        writer
            .u64(self.version)
            .u64(self.durable_seq)
            .u64(start.index)
            .u64(start.term)
            .u64(*checkpoint)
            .u16(length(metadata))
            .u16(length(head))
            .u16(length(payloads))
            .u16(0);
        SegmentHeader::encode_copy(segment.as_ref(), &mut writer);
        writer.bytes(metadata).bytes(head).bytes(payloads).zeros();
        let checked = TAIL_HEADER_BYTES - 8 + metadata.len() + head.len() + payloads.len();
        Writer::new(magic).bytes(&TAIL_MAGIC).u32(tag.checksum(rest.split_at(checked).0));
    }

    /// Encodes a new file, whose three versions are equal to this one.
    pub(crate) fn encode_file(&self, tag: LogTag) -> AlignedBuf {
        let mut file = AlignedBuf::zeroed(TAIL_BYTES);
        for (version, place) in (0..).zip(file.as_mut_slice().chunks_mut(TAIL_PLACE_BYTES)) {
            TailRecord { version, ..self.clone() }.encode_into(tag, place);
        }
        file
    }

    /// Decodes the record in place number `place` of `file`.
    pub(crate) fn decode(tag: LogTag, file: &[u8], place: u64) -> Result<TailRecord, Check> {
        let mut places = (0..).zip(file.chunks(TAIL_PLACE_BYTES));
        let bytes = places.find(|(number, _)| *number == place).map_or_default(|(_, bytes)| bytes);
        let (magic, rest) = bytes.split_at_checked(8).ok_or(Check::Length)?;
        let mut reader = Cursor::new(magic);
        if reader.take(4) != Some(&TAIL_MAGIC) {
            return Err(Check::Magic);
        }
        let (record, [head, payloads]) = TailRecord::decode_fields(rest).ok_or(Check::Length)?;
        let checked =
            TAIL_HEADER_BYTES - 8 + record.marks.metadata.len() + head.len() + payloads.len();
        if reader.u32() != rest.get(..checked).map(|checked| tag.checksum(checked)) {
            return Err(Check::HeaderChecksum);
        }
        let Marks { start, checkpoint, .. } = record.marks;
        if record.version.max(record.durable_seq).max(start.index).max(checkpoint) > NUMBER_MAX {
            return Err(Check::Range);
        }
        if record.version % TAIL_PLACES != place {
            return Err(Check::Address);
        }
        if head.is_empty() {
            return Ok(record);
        }
        let (header, crc) = FrameHeader::decode(tag, head)?;
        if header.seq != record.durable_seq + 1 {
            return Err(Check::Sequence);
        }
        let frame = FrameVersion::from_parts(header, crc, head, payloads).ok_or(Check::Length)?;
        Ok(TailRecord { frame: Some(frame), ..record })
    }

    fn decode_fields(bytes: &[u8]) -> Option<(TailRecord, [&[u8]; 2])> {
        let reader = &mut Cursor::new(bytes);
        let (version, durable_seq) = (reader.u64()?, reader.u64()?);
        let start = Position { index: reader.u64()?, term: reader.u64()? };
        let checkpoint = reader.u64()?;
        let [metadata, head, payloads] = [reader.u16()?, reader.u16()?, reader.u16()?];
        reader.u16()?;
        let segment = SegmentHeader::decode_copy(reader.take(SEGMENT_FIELDS_BYTES)?);
        let metadata = reader.take(metadata.into()).filter(|it| it.len() <= METADATA_BYTES_MAX)?;
        let marks =
            Marks { start, checkpoint, segment, metadata: Bytes::copy_from_slice(metadata) };
        let parts = [reader.take(head.into())?, reader.take(payloads.into())?];
        Some((TailRecord { version, durable_seq, marks, frame: None }, parts))
    }

    fn frame_parts(&self) -> (&[u8], &[u8]) {
        self.frame.as_ref().map_or_default(FrameVersion::parts)
    }
}
