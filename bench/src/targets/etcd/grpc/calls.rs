//! The state of one call, and gRPC's framing of messages within a stream.

use std::{io, mem};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use etcd_api::client::Error;

use crate::targets::etcd::protobuf::Encode;
use crate::targets::malformed;

/// The size of gRPC's message prefix: a compression flag and a big-endian 32-bit length.
pub(super) const PREFIX_BYTES: usize = 5;
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// The ID of a call's HTTP/2 stream.
pub(crate) type CallId = u32;

/// What a connection has received for its calls.
#[derive(Debug)]
pub(crate) enum Event<T> {
    /// A response of a streaming call. The callers open at most one such call per connection.
    Message(Bytes),
    /// The end of the call with this tag, and the response of a unary call. A streaming call always
    /// ends with an error, because the client never finishes its requests.
    Ended(T, Result<Bytes, Error>),
}

/// A call that has not ended.
pub(super) struct Call<T> {
    pub(super) id: CallId,
    pub(super) tag: T,
    pub(super) is_unary: bool,
    /// The bytes that the call may send. A change of the server's settings can make this negative.
    pub(super) send_window: i64,
    /// The request bytes that wait for a window, or for the limit on concurrent calls.
    pub(super) unsent: BytesMut,
    /// The received bytes that no window update has returned to the server.
    pub(super) received: usize,
    /// The start of a message that continues in a later frame, with its prefix.
    partial: BytesMut,
    /// The response of a unary call, until the trailers confirm it.
    response: Option<Bytes>,
}

impl<T> Call<T> {
    pub(super) fn new(id: CallId, tag: T, is_unary: bool, send_window: i64) -> Call<T> {
        let (unsent, partial) = Default::default();
        Call { id, tag, is_unary, send_window, unsent, received: 0, partial, response: None }
    }

    /// Handles the payload of a `DATA` frame, and calls `emit` with each message of a streaming
    /// call. A message that spans frames is copied into `spare`, whose memory is then reused.
    pub(super) fn receive(
        &mut self,
        mut data: Bytes,
        spare: &mut BytesMut,
        mut emit: impl FnMut(Bytes),
    ) -> io::Result<()> {
        while let Some(mut message) = self.take_message(&mut data, spare)? {
            message.advance(PREFIX_BYTES);
            if !self.is_unary {
                emit(message);
            } else if self.response.replace(message).is_some() {
                return Err(malformed("response: it has more than one message"));
            }
        }
        Ok(())
    }

    /// Ends the call with the server's status.
    pub(super) fn end(self, status: Result<(), Error>) -> Event<T> {
        let response = self.response.filter(|_| self.partial.is_empty());
        Event::Ended(self.tag, status.and_then(|()| response.ok_or(Error::Truncated)))
    }

    /// Returns the next complete message with its prefix, or keeps the rest of `data` for later.
    fn take_message(
        &mut self,
        data: &mut Bytes,
        spare: &mut BytesMut,
    ) -> io::Result<Option<Bytes>> {
        if data.is_empty() {
            return Ok(None);
        }
        if self.partial.is_empty() {
            if let Some(bytes) = message_bytes(data)?.filter(|bytes| *bytes <= data.len()) {
                return Ok(Some(data.split_to(bytes)));
            }
            self.partial = mem::take(spare);
        }
        self.partial.put(data.take(PREFIX_BYTES.saturating_sub(self.partial.len())));
        let Some(bytes) = message_bytes(&self.partial)? else { return Ok(None) };
        let missing = bytes - self.partial.len();
        self.partial.reserve(missing);
        self.partial.put(data.take(missing));
        if self.partial.len() < bytes {
            return Ok(None);
        }
        *spare = mem::take(&mut self.partial);
        Ok(Some(spare.split().freeze()))
    }
}

/// Appends an uncompressed message of `bytes` bytes behind its prefix.
pub(super) fn put_message(out: &mut BytesMut, message: &dyn Encode, bytes: usize) {
    out.put_u8(0);
    out.put_u32(u32::try_from(bytes).expect("a request is smaller than 4 GiB"));
    message.put(out);
}

/// Returns the size of the first message in `input` with its prefix, or `None` if the prefix is
/// incomplete.
fn message_bytes(input: &[u8]) -> io::Result<Option<usize>> {
    let Some(mut prefix) = input.get(..PREFIX_BYTES) else { return Ok(None) };
    match (prefix.get_u8(), prefix.get_u32() as usize) {
        (0, bytes @ ..=MESSAGE_BYTES_MAX) => Ok(Some(PREFIX_BYTES + bytes)),
        (0, bytes) => Err(malformed(&format!("response: {bytes} bytes exceed the limit of 1 GiB"))),
        _ => Err(malformed("response: it is compressed, which the request did not allow")),
    }
}
