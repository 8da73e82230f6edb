//! Iterates over a segment's frames while its file is read in chunks. Unlike recovery, which loads
//! a whole segment, this module buffers little more than one frame.

#![deny(clippy::indexing_slicing)]

use crate::format::SEGMENT_HEADER_BYTES;
use crate::segment::frame::{LogTag, Record};
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::read_buffer::ReadBuffer;
use crate::segment::reader::{self, FrameAt, SegmentReader};

/// A streaming cursor over the frames in one log file.
#[derive(Debug)]
pub(crate) struct Walk {
    log_id: u128,
    slot: u32,
    slot_bytes: u64,
    /// The buffered bytes, starting at the most recently returned frame.
    buffer: ReadBuffer,
    /// The frame parser; `None` until the segment header has been read.
    reader: Option<SegmentReader>,
    has_ended: bool,
}

/// The result of [`Walk::step`].
#[derive(Debug)]
pub(crate) enum Step {
    /// A valid frame. Its bytes stay available until [`Walk::consume_frame`].
    Frame(WalkedFrame),
    /// The next frame is not completely buffered, so the caller must read more bytes.
    Read,
    /// No valid frame follows: the segment ends here or is corrupt.
    End,
}

/// A frame's offset and intact records.
#[derive(Debug)]
pub(crate) struct WalkedFrame {
    pub(crate) offset: u64,
    pub(crate) records: Vec<Record>,
}

impl Walk {
    pub(crate) fn new(log_id: u128, slot: u32, slot_bytes: u64) -> Walk {
        Walk {
            log_id,
            slot,
            slot_bytes,
            buffer: ReadBuffer::default(),
            reader: None,
            has_ended: false,
        }
    }

    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }

    /// Returns the file offset of the next byte to read.
    pub(crate) fn read_offset(&self) -> u64 {
        self.buffer.end()
    }

    /// Returns whether to read more: fewer than `ahead_bytes` are buffered, and the file has more
    /// data.
    pub(crate) fn needs_more(&self, ahead_bytes: usize) -> bool {
        self.buffer.rest().len() < ahead_bytes && self.read_offset() < self.slot_bytes
    }

    /// Appends the bytes that were read at [`Walk::read_offset`].
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.push(bytes);
    }

    /// Returns the payload of a record in the most recently returned frame.
    pub(crate) fn payload(&self, record: &Record) -> &[u8] {
        let payload = self.buffer.rest().get(record.start..record.start + record.bytes);
        payload.expect("a verified record is within its frame")
    }

    /// Discards the bytes of the most recently returned frame.
    pub(crate) fn consume_frame(&mut self) {
        if let Some(reader) = &self.reader {
            self.buffer.skip_to(reader.offset());
        }
    }

    /// Returns the next frame, if it is completely buffered. After [`Step::End`], every later call
    /// returns `End` too.
    pub(crate) fn step(&mut self) -> Step {
        let step = if self.has_ended { Step::End } else { self.next() };
        self.has_ended = matches!(step, Step::End);
        step
    }

    fn next(&mut self) -> Step {
        let Some(reader) = &mut self.reader else { return self.begin() };
        let mut records = Vec::new();
        match reader.step(self.buffer.rest(), &mut records) {
            reader::Step::Frame(FrameAt { offset, .. }) => {
                records.retain(|record| record.is_intact);
                Step::Frame(WalkedFrame { offset, records })
            }
            reader::Step::Wait if !reader.is_resyncing() => Step::Read,
            reader::Step::Wait | reader::Step::Bad(_) | reader::Step::End => Step::End,
        }
    }

    /// Decodes the segment header, then continues with the first frame.
    fn begin(&mut self) -> Step {
        let Some(block) = self.buffer.rest().get(..SEGMENT_HEADER_BYTES) else {
            return Step::Read;
        };
        match SegmentHeader::classify(block, self.log_id, self.slot, self.slot_bytes) {
            FirstBlock::Blank | FirstBlock::Bad(_) => Step::End,
            FirstBlock::Segment(header) => {
                let tag = LogTag::of(self.log_id);
                self.reader = Some(SegmentReader::new(tag, &header, self.slot_bytes));
                self.consume_frame();
                self.next()
            }
        }
    }
}
