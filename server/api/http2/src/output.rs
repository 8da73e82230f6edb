//! The bytes that a connection has queued for its socket.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use crate::limits::RETAINED_BYTES_MAX;

/// Unsent bytes: one buffer of frames, interrupted by references to shared payloads.
///
/// Write them with [`Buf::chunks_vectored`] or [`Buf::chunk`], and then call [`Buf::advance`].
#[derive(Debug, Default)]
pub struct Output {
    buffer: BytesMut,
    /// The length of the sent prefix of `buffer`.
    start: usize,
    /// Each payload with the offset in `buffer` before which it is sent. No payload is empty.
    shared: VecDeque<(usize, Bytes)>,
    shared_bytes: usize,
    /// The number of bytes sent since the connection began.
    sent_bytes: u64,
    /// The [`Output::position`] after each unsent reply to a frame of the client.
    replies: VecDeque<u64>,
}

impl Output {
    /// The buffer to which frames are appended.
    #[inline]
    pub(crate) fn frames(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    pub(crate) fn push_shared(&mut self, payload: Bytes) {
        assert!(!payload.is_empty());
        self.shared_bytes += payload.len();
        self.shared.push_back((self.buffer.len(), payload));
    }

    /// Appends a frame that the client has caused, and that no flow control bounds.
    pub(crate) fn push_reply(&mut self, put: impl FnOnce(&mut BytesMut)) {
        put(&mut self.buffer);
        self.replies.push_back(self.position());
    }

    pub(crate) fn unsent_replies(&self) -> usize {
        self.replies.len()
    }

    /// The number of bytes queued since the connection began.
    pub(crate) fn position(&self) -> u64 {
        self.sent_bytes + self.remaining() as u64
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
            + self.shared.capacity() * size_of::<(usize, Bytes)>()
            + self.replies.capacity() * size_of::<u64>()
    }

    /// Frees all memory beyond the unsent bytes.
    pub(crate) fn shrink(&mut self) {
        self.drop_sent();
        self.buffer = BytesMut::from(&self.buffer[..]);
        self.shared.shrink_to_fit();
        self.replies.shrink_to_fit();
    }

    /// Moves the unsent bytes to the start of the buffer.
    fn drop_sent(&mut self) {
        let start = std::mem::take(&mut self.start);
        self.buffer.copy_within(start.., 0);
        self.buffer.truncate(self.buffer.len() - start);
        self.shared.iter_mut().for_each(|(offset, _)| *offset -= start);
    }
}

impl Buf for Output {
    #[inline]
    fn remaining(&self) -> usize {
        self.buffer.len() - self.start + self.shared_bytes
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match self.shared.front() {
            Some((offset, payload)) if *offset == self.start => payload,
            Some((offset, _)) => &self.buffer[self.start..*offset],
            None => &self.buffer[self.start..],
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let shared = self.shared.iter().map(|(offset, payload)| (*offset, &payload[..]));
        let mut start = self.start;
        let chunks = shared.chain([(self.buffer.len(), &[][..])]).flat_map(|(offset, payload)| {
            [&self.buffer[std::mem::replace(&mut start, offset)..offset], payload]
        });
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks.filter(|chunk| !chunk.is_empty())) {
            *slice = IoSlice::new(chunk);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut bytes: usize) {
        assert!(bytes <= self.remaining());
        self.sent_bytes += bytes as u64;
        while bytes > 0 {
            let step = bytes.min(self.chunk().len());
            bytes -= step;
            match self.shared.front_mut() {
                Some((offset, payload)) if *offset == self.start => {
                    self.shared_bytes -= step;
                    payload.advance(step);
                    if payload.is_empty() {
                        self.shared.pop_front();
                    }
                }
                _ => self.start += step,
            }
        }
        while self.replies.front().is_some_and(|end| *end <= self.sent_bytes) {
            self.replies.pop_front();
        }
        if !self.has_remaining() && self.memory_bytes() > RETAINED_BYTES_MAX {
            self.shrink();
        } else if self.start > self.buffer.len() / 2 {
            // This moves fewer bytes than were sent, and bounds a buffer that never drains.
            self.drop_sent();
        }
    }
}
