//! The part of a response body that waits for the client's flow control window, or for its turn.

use std::collections::VecDeque;
use std::io::Cursor;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http2::StreamId;

use crate::message::{Encoder, Frame, PREFIX_BYTES, prefix};
use crate::status::Status;

/// Bytes of at least this size go to the socket by reference. Copying is cheaper for fewer bytes.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// The end of an allocation above this size is copied, so that no uncharged slice in the connection's
/// output keeps the allocation alive. The copied part is larger than that output.
const PINNED_BYTES_MAX: usize = 2 << 20;
const COPIED_TAIL_BYTES: usize = 512 << 10;

/// The unsent pieces of one response body, in order.
#[derive(Default)]
pub(super) struct Outgoing {
    pieces: VecDeque<Piece>,
    /// The size of the pieces on the wire.
    unsent_bytes: usize,
}

/// One message of a gRPC response.
pub(super) struct Message {
    pub(super) frame: Frame,
    /// The size of the protobuf encoding, before any compression.
    pub(super) plain_bytes: usize,
    pub(super) is_compressed: bool,
}

enum Piece {
    Prefix(Cursor<[u8; PREFIX_BYTES]>),
    /// The unsent bytes, and the size of the allocation that they keep alive.
    Bytes(Bytes, usize),
    Deferred(Box<dyn Encoder>),
}

impl From<Frame> for Message {
    fn from(frame: Frame) -> Message {
        Message { plain_bytes: frame.len(), frame, is_compressed: false }
    }
}

impl Outgoing {
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// The memory that the pieces hold.
    pub(super) fn held_bytes(&self) -> usize {
        self.pieces.iter().map(|piece| size_of::<Piece>() + piece.held_bytes()).sum()
    }

    pub(super) fn push_bytes(&mut self, bytes: Bytes) {
        let allocated = bytes.len();
        self.push(Piece::Bytes(bytes, allocated));
    }

    /// Appends a message behind its gRPC prefix. Fails if the message is too large for gRPC.
    pub(super) fn push_message(&mut self, message: Message) -> Result<(), Status> {
        let Message { frame, is_compressed, .. } = message;
        self.push(Piece::Prefix(Cursor::new(prefix(is_compressed, frame.len())?)));
        match frame {
            Frame::Whole(bytes) => self.push_bytes(bytes),
            Frame::Pieces(pieces) => pieces.into_iter().for_each(|it| self.push_bytes(it)),
            Frame::Deferred(encoder) => self.push(Piece::Deferred(encoder)),
        }
        Ok(())
    }

    /// Sends as much as the windows allow, but at most `bytes_max`. Returns the number of bytes.
    pub(super) fn send(
        &mut self,
        http2: &mut http2::Connection,
        stream: StreamId,
        bytes_max: usize,
    ) -> usize {
        let total = bytes_max.min(self.unsent_bytes).min(http2.send_capacity(stream));
        let mut rest = total;
        while rest > 0 {
            let length = match &mut self.pieces[0] {
                Piece::Bytes(bytes, allocated) if is_shared(bytes, *allocated) => {
                    let length = rest.min(bytes.len() - copied_tail_bytes(*allocated));
                    http2.send_shared(stream, bytes.split_to(length), false);
                    self.pieces.pop_front_if(|piece| piece.remaining() == 0);
                    length
                }
                Piece::Prefix(_) | Piece::Bytes(..) | Piece::Deferred(_) => {
                    let length = self.copied_bytes(rest);
                    http2.send_data_with(stream, length, false, |out| {
                        self.copy(out, length);
                    });
                    length
                }
            };
            rest -= length;
            self.unsent_bytes -= length;
        }
        total
    }

    fn push(&mut self, piece: Piece) {
        if piece.remaining() > 0 {
            self.unsent_bytes += piece.remaining();
            self.pieces.push_back(piece);
        }
    }

    /// Returns the size of the pieces before the first shared one, but at most `bytes_max`. They
    /// are sent together, so that small messages share one HTTP/2 frame.
    fn copied_bytes(&self, bytes_max: usize) -> usize {
        let mut length = 0;
        for piece in &self.pieces {
            let is_shared =
                matches!(piece, Piece::Bytes(it, allocated) if is_shared(it, *allocated));
            if is_shared || length >= bytes_max {
                break;
            }
            length += piece.remaining();
        }
        length.min(bytes_max)
    }

    /// Moves the first `length` bytes to `out`.
    fn copy(&mut self, out: &mut BytesMut, mut length: usize) {
        while length > 0 {
            let piece = &mut self.pieces[0];
            let part = length.min(piece.remaining());
            match piece {
                Piece::Prefix(prefix) => out.put(prefix.take(part)),
                Piece::Bytes(bytes, _) => out.put(bytes.take(part)),
                Piece::Deferred(encoder) => encoder.write(out, part),
            }
            self.pieces.pop_front_if(|piece| piece.remaining() == 0);
            length -= part;
        }
    }
}

impl Piece {
    fn remaining(&self) -> usize {
        match self {
            Piece::Prefix(prefix) => prefix.remaining(),
            Piece::Bytes(bytes, _) => bytes.len(),
            Piece::Deferred(encoder) => encoder.remaining(),
        }
    }

    fn held_bytes(&self) -> usize {
        match self {
            Piece::Prefix(_) => 0,
            Piece::Bytes(_, allocated) => *allocated,
            Piece::Deferred(encoder) => encoder.held_bytes(),
        }
    }
}

/// Whether the next bytes of a piece go to the socket by reference.
fn is_shared(bytes: &Bytes, allocated: usize) -> bool {
    bytes.len() >= SHARED_BYTES_MIN + copied_tail_bytes(allocated)
}

fn copied_tail_bytes(allocated: usize) -> usize {
    if allocated > PINNED_BYTES_MAX { COPIED_TAIL_BYTES } else { 0 }
}
