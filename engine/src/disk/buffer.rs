//! Block-aligned buffers for direct I/O.
//!
//! A [`Frame`] is immutable once submitted, and is shared by reference between the disk and all
//! readers. Its memory belongs to the segment cache, or else returns to the [`FramePool`] when the
//! last reference is dropped.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::arena::{Arena, Piece};
use crate::format::BLOCK_BYTES;

/// A byte buffer whose address and length are multiples of 4,096.
pub struct AlignedBuf(Storage);

enum Storage {
    /// An allocation, and its aligned part.
    Heap(Box<[u8]>, Range<usize>),
    Pooled(Piece),
}

impl AlignedBuf {
    /// Allocates a zeroed buffer of `bytes`, rounded up to whole blocks.
    pub fn zeroed(bytes: usize) -> AlignedBuf {
        let bytes = bytes.next_multiple_of(BLOCK_BYTES);
        let storage = vec![0; bytes + BLOCK_BYTES].into_boxed_slice();
        // The heap allocation never moves, so the aligned offset stays valid.
        let start = storage.as_ptr().align_offset(BLOCK_BYTES);
        assert!(start + bytes <= storage.len());
        AlignedBuf(Storage::Heap(storage, start..start + bytes))
    }

    /// Returns the buffer's contents.
    pub fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Storage::Heap(storage, aligned) => &storage[aligned.clone()],
            Storage::Pooled(piece) => piece.as_slice(),
        }
    }

    /// Returns the buffer's contents for writing.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Storage::Heap(storage, aligned) => &mut storage[aligned.clone()],
            Storage::Pooled(piece) => piece.as_mut_slice(),
        }
    }

    /// Returns the buffer's length in bytes.
    pub fn len(&self) -> usize {
        self.as_slice().len()
    }

    /// Returns whether the buffer's length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AlignedBuf").field("bytes", &self.len()).finish_non_exhaustive()
    }
}

/// The encoded, immutable bytes of one log write (a frame), padded to whole 4 KiB blocks.
pub struct Frame(Memory);

enum Memory {
    Own { buf: AlignedBuf, bytes: usize },
    Cached(Bytes),
}

impl Frame {
    /// Turns all of a filled buffer into a frame.
    pub(crate) fn owning(buf: AlignedBuf) -> Arc<Frame> {
        Arc::new(Frame(Memory::Own { bytes: buf.len(), buf }))
    }

    /// Wraps a frame that was encoded in the segment cache.
    pub(crate) fn cached(bytes: Bytes) -> Arc<Frame> {
        assert!(bytes.as_ptr().addr().is_multiple_of(BLOCK_BYTES));
        assert!(bytes.len().is_multiple_of(BLOCK_BYTES));
        Arc::new(Frame(Memory::Cached(bytes)))
    }

    /// Returns the memory of the frame's own buffer, or `None` for a frame in the segment cache.
    pub(crate) fn own_bytes(&self) -> Option<usize> {
        match &self.0 {
            Memory::Own { buf, .. } => Some(match &buf.0 {
                Storage::Heap(storage, _) => storage.len(),
                Storage::Pooled(piece) => piece.footprint(),
            }),
            Memory::Cached(_) => None,
        }
    }

    /// Returns the frame's bytes, including padding.
    pub fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Memory::Own { buf, bytes } => &buf.as_slice()[..*bytes],
            Memory::Cached(bytes) => bytes,
        }
    }

    /// Copies a part of the frame. A reference would keep a huge page or a whole segment in memory.
    ///
    /// Requires: `start + bytes` is within the frame.
    pub fn slice(self: &Arc<Frame>, start: usize, bytes: usize) -> Bytes {
        Bytes::copy_from_slice(&self.as_slice()[start..start + bytes])
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frame").field("bytes", &self.as_slice().len()).finish_non_exhaustive()
    }
}

/// A pool of buffers that devices transfer quickly. It reuses the memory of dropped buffers, which
/// should be dropped roughly in the order in which they were taken.
#[derive(Default)]
pub struct FramePool(Mutex<Arena>);

impl FramePool {
    /// Returns a buffer of `bytes`, rounded up to whole blocks. It is not zeroed.
    pub fn take(&self, bytes: usize) -> AlignedBuf {
        let piece = self.0.lock().take(bytes.next_multiple_of(BLOCK_BYTES));
        piece.map_or_else(|| AlignedBuf::zeroed(bytes), |piece| AlignedBuf(Storage::Pooled(piece)))
    }

    /// Turns the first `bytes` of a filled buffer into an immutable frame.
    ///
    /// Requires: `bytes` is a multiple of the block size and at most the buffer's length.
    pub fn freeze(&self, buf: AlignedBuf, bytes: usize) -> Arc<Frame> {
        assert!(bytes.is_multiple_of(BLOCK_BYTES));
        assert!(bytes <= buf.len());
        Arc::new(Frame(Memory::Own { buf, bytes }))
    }
}

impl fmt::Debug for FramePool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FramePool").finish_non_exhaustive()
    }
}
