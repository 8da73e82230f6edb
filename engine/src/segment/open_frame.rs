//! The open frame: a frame of one block that small writes join, so that they need no padding.
//!
//! Each write makes a [`FrameVersion`] durable in the [tail file](crate::tail). Only the last
//! version goes to the frame's place in its segment. A NOTE in the tail file is a version without
//! records, which the next frame replaces.
//!
//! Invariant: the record table grows from the block's start and the payloads from its end, so a
//! payload has the same location in every version.

use std::sync::Arc;

use crate::buffer::{AlignedBuf, Frame};
use crate::codec::crc;
use crate::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::segment::commit_mark;
use crate::segment::frame::{FrameHeader, LogTag, Staged};

/// The size of the records that one block can hold.
pub(crate) const BODY_BYTES_MAX: usize = BLOCK_BYTES - FRAME_HEADER_BYTES;

/// The records of an open frame.
#[derive(Debug)]
pub(crate) struct OpenFrame {
    block: Box<[u8]>,
    table_end: usize,
    payloads_start: usize,
}

/// An encoded version of an open frame or of a NOTE.
#[derive(Clone, Debug)]
pub(crate) struct FrameVersion {
    pub(crate) header: FrameHeader,
    /// The header's checksum.
    pub(crate) crc: u32,
    pub(crate) block: Arc<Frame>,
}

impl Default for OpenFrame {
    fn default() -> OpenFrame {
        let block = vec![0; BLOCK_BYTES].into();
        OpenFrame { block, table_end: FRAME_HEADER_BYTES, payloads_start: BLOCK_BYTES }
    }
}

impl OpenFrame {
    /// Returns the size of the records that still fit.
    pub(crate) fn room(&self) -> usize {
        self.payloads_start - self.table_end
    }

    /// Adds a record or a run, and returns the offset of its last payload in the frame.
    ///
    /// Requires: the records fit.
    pub(crate) fn push(&mut self, record: &Staged) -> usize {
        assert!(record.body_bytes() <= self.room());
        record.for_each_row(|row| {
            let free = &mut self.block[self.table_end..self.payloads_start];
            let (place, rest) = free.split_first_chunk_mut().expect("the record fits");
            let padded_start = rest.len() - row.padded_payload_bytes();
            row.encode_into(place, &mut rest[padded_start..]);
            self.table_end += RECORD_HEADER_BYTES;
            self.payloads_start -= row.padded_payload_bytes();
        });
        self.payloads_start
    }

    /// Encodes the current version, with a commit mark for `committed`. Sets the fields of `header`
    /// that describe the records.
    pub(crate) fn encode(&self, tag: LogTag, header: FrameHeader, committed: u64) -> FrameVersion {
        let table = &self.block[FRAME_HEADER_BYTES..self.table_end];
        let header = FrameHeader {
            body_bytes: u32::try_from(BODY_BYTES_MAX - self.room()).expect("at most a block"),
            record_count: u16::try_from(table.len() / RECORD_HEADER_BYTES).expect("a block's rows"),
            table_crc: crc(table),
            is_packed: !table.is_empty(),
            ..header
        };
        // In a pool, the last version would keep the memory of all earlier ones while it is cached.
        let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
        buf.as_mut_slice().copy_from_slice(&self.block);
        let crc = header.encode_into(tag, buf.as_mut_slice());
        commit_mark::encode(tag, &header, crc, committed, buf.as_mut_slice());
        FrameVersion { header, crc, block: Frame::owning(buf) }
    }
}

impl FrameVersion {
    /// Rebuilds a version from its [parts](FrameVersion::parts). Returns `None` unless they have
    /// the sizes that `header` states.
    pub(crate) fn from_parts(
        header: FrameHeader,
        crc: u32,
        head: &[u8],
        payloads: &[u8],
    ) -> Option<FrameVersion> {
        let (head_end, payloads_start) = bounds(&header)?;
        if (head.len(), payloads.len()) != (head_end, BLOCK_BYTES - payloads_start) {
            return None;
        }
        let mut buf = AlignedBuf::zeroed(BLOCK_BYTES);
        buf.as_mut_slice()[..head_end].copy_from_slice(head);
        buf.as_mut_slice()[payloads_start..].copy_from_slice(payloads);
        Some(FrameVersion { header, crc, block: Frame::owning(buf) })
    }

    /// Returns the bytes up to the end of the commit mark, and the payloads. All others are zero.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        let (head_end, payloads_start) = bounds(&self.header).expect("a version has one block");
        let block = self.block.as_slice();
        (&block[..head_end], &block[payloads_start..])
    }
}

/// Returns the end of the commit mark and the start of the payloads, if the frame has one block.
fn bounds(header: &FrameHeader) -> Option<(usize, usize)> {
    let table_end = FRAME_HEADER_BYTES + header.table_bytes();
    let room = BODY_BYTES_MAX.checked_sub(header.body_bytes as usize)?;
    let payloads_start = Some(table_end + room).filter(|start| *start <= BLOCK_BYTES)?;
    Some((table_end + room.min(commit_mark::BYTES), payloads_start))
}
