//! Turns the bytes of a checkpoint into the chunks of a snapshot. Runs on the worker thread.
//!
//! An offset counts the bytes of the snapshot with all its values, including those that are omitted
//! because the receiver has them. It therefore means the same in every attempt.

use std::collections::VecDeque;

use engine::Reader;
use state::{Expander, Piece};

use super::chunk::Chunk;

/// Maximum number of values in one chunk that must be read from disk.
const HOLES_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct Stream {
    body_bytes: u64,
    /// The size of the checkpoint's own header, which precedes the state.
    head_bytes: u64,
    /// Bytes of the checkpoint that were read.
    read: u64,
    /// Bytes that remain to be skipped because the receiver already has them.
    skip: u64,
    expander: Expander,
    pieces: VecDeque<Piece>,
}

impl Stream {
    /// Creates the stream of a checkpoint of `body_bytes`, from the snapshot offset `offset` on. It
    /// omits the large current values that were written up to revision `reuse_upto`.
    pub(super) fn new(body_bytes: u64, offset: u64, reuse_upto: u64) -> Stream {
        let (expander, pieces) = (Expander::for_peer(reuse_upto), VecDeque::new());
        Stream { body_bytes, head_bytes: 0, read: 0, skip: offset, expander, pieces }
    }

    /// Returns the checkpoint offset to read from, if the next chunk needs more input.
    pub(super) fn next_read(&self, chunk_bytes: usize) -> Option<u64> {
        let mut sizes = self.pieces.iter().scan(0, |sum, piece| {
            *sum += piece.sent_bytes();
            Some(*sum)
        });
        let has_more = self.read < self.body_bytes && !self.expander.is_done();
        (has_more && !sizes.any(|bytes| bytes >= chunk_bytes)).then_some(self.read)
    }

    /// The size of the whole snapshot; 0 before the header is read.
    pub(super) fn total(&self) -> u64 {
        let state_bytes = self.expander.snapshot_bytes(self.body_bytes - self.head_bytes);
        state_bytes.map_or(0, |bytes| self.head_bytes + bytes)
    }

    /// Consumes the next bytes of the checkpoint. The header at its start is passed on unchanged.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let mut state = bytes;
        if self.read == 0 {
            let length = bytes.first_chunk::<4>().map(|length| u32::from_le_bytes(*length));
            let head = length.and_then(|length| bytes.split_at_checked(4 + length as usize));
            let (head, rest) = head.ok_or("the checkpoint's header is truncated")?;
            self.head_bytes = head.len() as u64;
            self.expander.resume_at(self.skip.saturating_sub(self.head_bytes));
            self.pieces.push_back(Piece::Bytes(head.to_vec()));
            state = rest;
        }
        self.read += bytes.len() as u64;
        let mut pieces = Vec::new();
        let pushed = self.expander.push(state, &mut pieces);
        pushed.map_err(|_| "the checkpoint's state cannot be decoded")?;
        self.pieces.extend(pieces);
        self.skip_received()
    }

    /// Skips the bytes that the receiver already has from an interrupted transfer. Fails if the
    /// resume offset is inside a value.
    fn skip_received(&mut self) -> Result<(), &'static str> {
        while self.skip > 0
            && let Some(piece) = self.pieces.pop_front()
        {
            let skipped = piece.sent_bytes().min(usize::try_from(self.skip).unwrap_or(usize::MAX));
            self.skip -= skipped as u64;
            match piece {
                _ if skipped == piece.sent_bytes() => {}
                Piece::Bytes(mut bytes) => {
                    self.pieces.push_front(Piece::Bytes(bytes.split_off(skipped)));
                }
                Piece::Value(_) | Piece::Reused { .. } => {
                    return Err("the receiver's resume offset is inside a value");
                }
            }
        }
        Ok(())
    }

    /// Assembles the next chunk, which is larger than `chunk_bytes` only by a single value. An empty
    /// chunk follows the last one.
    pub(super) fn next_chunk(&mut self, chunk_bytes: usize, reader: &Reader) -> Chunk {
        let mut chunk = Chunk { bytes: Vec::with_capacity(chunk_bytes), ..Chunk::default() };
        while chunk.bytes.len() < chunk_bytes
            && chunk.holes.wanted.len() < HOLES_MAX
            && let Some(piece) = self.pieces.pop_front()
        {
            match piece {
                Piece::Bytes(mut bytes) => {
                    let room = chunk_bytes - chunk.bytes.len();
                    if bytes.len() > room {
                        self.pieces.push_front(Piece::Bytes(bytes.split_off(room)));
                    }
                    chunk.bytes.extend_from_slice(&bytes);
                }
                Piece::Value(value) => chunk.holes.put_value(reader, value, &mut chunk.bytes),
                Piece::Reused { record, value_bytes } => {
                    chunk.bytes.extend_from_slice(&record);
                    chunk.omitted_bytes += u64::from(value_bytes);
                }
            }
        }
        chunk
    }
}
