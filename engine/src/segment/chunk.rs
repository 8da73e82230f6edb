//! Reads one range of a file asynchronously, such that a bad sector loses only its own block.

use std::io;

use bytes::Bytes;

use crate::buffer::AlignedBuf;
use crate::disk::Done;
use crate::disk::blocking::UNREADABLE;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};

/// A range of a file (a chunk) that is being read.
#[derive(Debug)]
pub(crate) struct ChunkRead {
    pub(crate) offset: u64,
    /// The chunk's length in bytes.
    wanted: usize,
    /// The bytes read so far.
    pub(crate) data: ReadBytes,
    /// Set after a read error. The chunk is then read block by block, so that a bad sector loses
    /// only its block.
    by_blocks: bool,
    /// Whether a disk read for this chunk is in flight.
    pub(crate) is_in_flight: bool,
}

/// The result of reading a chunk: its bytes and the offsets of unreadable
/// blocks. Bytes that could not be read are set to [`UNREADABLE`].
#[derive(Debug, Default)]
pub(crate) struct ReadBytes {
    pub(crate) bytes: Vec<u8>,
    pub(crate) unreadable: Vec<u64>,
}

impl ChunkRead {
    pub(crate) fn new(offset: u64, wanted: usize) -> ChunkRead {
        let data = ReadBytes::default();
        ChunkRead { offset, wanted, data, by_blocks: false, is_in_flight: false }
    }

    /// The (offset, length) of the next disk read for this chunk.
    pub(crate) fn next_read(&self) -> (u64, usize) {
        let data = self.data.bytes.len();
        let bytes = if self.by_blocks { BLOCK_BYTES } else { self.wanted - data };
        (self.offset + data as u64, bytes)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.data.bytes.len() == self.wanted
    }

    /// Stores the result of a read, and returns the whole chunk once it is complete. A chunk that
    /// arrives in one read is not copied.
    pub(crate) fn take_whole(&mut self, result: io::Result<Done>) -> Option<Bytes> {
        match result {
            Ok(Done::Read { buf, read }) if read >= self.wanted => {
                Some(Bytes::from_owner(buf).slice(..self.wanted))
            }
            result => {
                self.take(result);
                self.is_complete().then(|| std::mem::take(&mut self.data.bytes).into())
            }
        }
    }

    /// Stores the result of a read. Returns the buffer for reuse, if the read succeeded.
    pub(crate) fn take(&mut self, result: io::Result<Done>) -> Option<AlignedBuf> {
        let (offset, bytes) = self.next_read();
        let (buf, read) = match result {
            Ok(Done::Read { buf, read }) => (Some(buf), read.min(bytes)),
            Ok(Done::Opened { .. } | Done::Nothing) => {
                unreachable!("a read completes with Done::Read")
            }
            Err(_) if bytes > BLOCK_BYTES && !mutant::is(Mutant::ScrubGivesPieceUp) => {
                self.by_blocks = true;
                return None;
            }
            Err(_) => (None, 0),
        };
        let given = buf.as_ref().map_or(&[][..], |buf| &buf.as_slice()[..read]);
        self.data.bytes.extend_from_slice(given);
        self.data.bytes.resize(self.data.bytes.len() + bytes - read, UNREADABLE);
        // Blocks beyond the end of a truncated file also count as unreadable.
        let missing = (offset..offset + bytes as u64).step_by(BLOCK_BYTES);
        let is_missing = |at: &u64| at + BLOCK_BYTES as u64 > offset + read as u64;
        self.data.unreadable.extend(missing.filter(is_missing));
        buf
    }
}
