//! Measures a socket buffer, which keeps its memory when its bytes are consumed.

use bytes::BytesMut;

/// The part of a buffer that the fixed cost of a connection covers.
const IDLE_BYTES: usize = 4 << 10;

/// The largest length of a [`BytesMut`] since it was allocated. That much of it is resident, which
/// its capacity no longer shows after an advance or a split.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferPeak(usize);

impl BufferPeak {
    /// Records the length of `buffer`. Call it before bytes are consumed.
    #[inline]
    pub fn observe(&mut self, buffer: &BytesMut) {
        self.0 = self.0.max(buffer.len());
    }

    /// Returns the memory to charge for the buffer.
    #[inline]
    pub fn bytes(self) -> usize {
        if self.0 > IDLE_BYTES { self.0 } else { 0 }
    }

    /// Frees the memory of a nearly empty `buffer`, if that exceeds `kept_bytes_max`.
    #[inline]
    pub fn shrink(&mut self, buffer: &mut BytesMut, kept_bytes_max: usize) {
        self.observe(buffer);
        if self.bytes() > kept_bytes_max && buffer.len() <= IDLE_BYTES {
            *buffer = BytesMut::from(&buffer[..]);
            self.0 = buffer.len();
        }
    }
}
