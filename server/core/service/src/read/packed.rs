//! Copies the keys and values of a page into one allocation, which they then share.

use bytes::Bytes;
use smallvec::SmallVec;

/// A sequence of byte strings in one buffer.
pub(super) struct Packed {
    buffer: Vec<u8>,
    lengths: SmallVec<usize, 32>,
}

/// The byte strings of a [`Packed`] that have not been taken yet.
pub(super) struct Slices {
    rest: Bytes,
    lengths: smallvec::IntoIter<usize, 32>,
}

impl Packed {
    /// Creates a buffer for `strings` byte strings with a total of `bytes` bytes.
    pub(super) fn with_capacity(strings: usize, bytes: usize) -> Packed {
        Packed { buffer: Vec::with_capacity(bytes), lengths: SmallVec::with_capacity(strings) }
    }

    #[inline]
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.lengths.push(bytes.len());
    }

    /// Frees the unused capacity, which no memory estimate includes, and returns the byte strings.
    pub(super) fn finish(self) -> Slices {
        Slices { rest: self.buffer.into_boxed_slice().into(), lengths: self.lengths.into_iter() }
    }
}

impl Slices {
    /// Takes the next byte string. Panics if all have been taken.
    #[inline]
    pub(super) fn take(&mut self) -> Bytes {
        self.rest.split_to(self.lengths.next().expect("each byte string is taken once"))
    }
}
