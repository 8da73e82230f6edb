//! Sends the body of an HTTP/2 response.
//!
//! `h2` buffers without limit whatever it is given. Every chunk therefore stays charged to the
//! memory budget until `h2` has written it, and a stream pauses while its client does not read.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt};
use h2::SendStream;
use tokio::task::yield_now;

use super::reader::STREAM_WINDOW_BYTES;
use crate::errors;
use crate::memory::{Charge, Memory, Usage};
use crate::message::Responses;
use crate::status::Status;

/// The estimated memory that `h2` needs for a buffered chunk and its headers, without the payload.
const CHUNK_OVERHEAD_BYTES: usize = 512;
/// A stream sends about this many bytes before it yields and checks that its client is reading.
const BURST_BYTES: usize = 32 << 10;

/// A part of a response body, with the charge for its memory.
#[derive(Debug)]
pub(super) struct Chunk {
    bytes: Bytes,
    charge: Charge,
}

impl Chunk {
    pub(super) fn new(bytes: Bytes, usage: Usage, memory: &Arc<Memory>) -> Chunk {
        Chunk { charge: memory.charge(usage, CHUNK_OVERHEAD_BYTES + bytes.len()), bytes }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if !self.bytes.is_empty() {
            self.charge.record_progress();
        }
    }
}

/// Sends all of `parts`, and leaves the stream open. Fails with the error in `parts`, or if the
/// client cancels the stream.
pub(super) async fn send_all(
    stream: &mut SendStream<Chunk>,
    mut parts: Responses<Bytes>,
    memory: &Arc<Memory>,
) -> Result<(), Status> {
    let mut burst_bytes = 0;
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx) {
            Poll::Ready(_) => Poll::Ready(Some(Err(errors::CANCELED))),
            Poll::Pending => parts.poll_next_unpin(cx),
        });
        let Some(first) = next.await.transpose()? else { return Ok(()) };
        let (bytes, end) = coalesce(first, &mut parts);
        burst_bytes += CHUNK_OVERHEAD_BYTES + bytes.len();
        let chunk = Chunk::new(bytes, Usage::Stream, memory);
        stream.send_data(chunk, false).map_err(|_| errors::CANCELED)?;
        if let Some(result) = end {
            return result;
        }
        if burst_bytes >= BURST_BYTES {
            burst_bytes = 0;
            wait_for_client(stream, memory).await?;
        }
    }
}

/// Joins `first` and the parts that are ready, so that they share one HTTP/2 frame. Also returns
/// the result of the stream, if it has ended.
fn coalesce(first: Bytes, parts: &mut Responses<Bytes>) -> (Bytes, Option<Result<(), Status>>) {
    let (mut rest, mut length, mut end) = (Vec::new(), first.len(), None);
    while length < BURST_BYTES && end.is_none() {
        match parts.next().now_or_never() {
            Some(Some(Ok(part))) => {
                length += part.len();
                rest.push(part);
            }
            Some(Some(Err(status))) => end = Some(Err(status)),
            Some(None) => end = Some(Ok(())),
            None => break,
        }
    }
    if rest.is_empty() {
        return (first, end);
    }
    let mut joined = Vec::with_capacity(length);
    for part in std::iter::once(first).chain(rest) {
        joined.extend_from_slice(&part);
    }
    (joined.into(), end)
}

/// Yields to other calls, and waits until the client's flow control window covers all output of the
/// stream and `h2` buffers only a small amount of that output.
async fn wait_for_client(
    stream: &mut SendStream<Chunk>,
    memory: &Arc<Memory>,
) -> Result<(), Status> {
    yield_now().await;
    stream.reserve_capacity(1);
    if stream.capacity() == 0 {
        // Charge a full request window while the stream is paused. The handler reads no requests
        // meanwhile, so unread requests can fill the window.
        let _unread = memory.charge(Usage::Request, STREAM_WINDOW_BYTES as usize);
        while stream.capacity() == 0 {
            let Some(Ok(_)) = poll_fn(|cx| stream.poll_capacity(cx)).await else {
                return Err(errors::CANCELED);
            };
        }
    }
    // Release the reserved capacity, so that an idle stream holds no part of the connection's flow
    // control window.
    stream.reserve_capacity(0);
    Ok(())
}
