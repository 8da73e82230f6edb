//! A pipelined connection to a server that responds in request order. One socket write sends all
//! queued requests, and one socket read receives all available responses.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use client::Reply;
use protocol::{Request, Response};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Link, malformed};

/// Capacity to reserve in the read buffer.
const READ_BYTES: usize = 64 * 1024;

/// Encodes requests and decodes responses for a protocol whose server responds in request order.
/// Performs no I/O.
pub(super) trait Codec: Send {
    /// The state kept for a request until its response arrives.
    type Pending: Send;
    /// One complete response message from the server.
    type Message;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Self::Pending;

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Self::Pending;

    fn txn(&mut self, key: &[u8], expected: u64, value: &[u8], out: &mut BytesMut)
    -> Self::Pending;

    fn encode_other(&mut self, request: &Request, out: &mut BytesMut) -> Self::Pending;

    /// Removes the first message from `input`. Returns `None` if the message is incomplete.
    fn decode_frame(input: &mut BytesMut) -> io::Result<Option<Self::Message>>;

    /// Interprets `message` as the response to the request that `pending` describes. May write a
    /// follow-up request to `out`.
    fn interpret(
        &mut self,
        pending: Self::Pending,
        message: Self::Message,
        out: &mut BytesMut,
    ) -> io::Result<Step<Self::Pending>>;
}

/// The outcome of handling one response message.
#[derive(Debug, PartialEq)]
pub(super) enum Step<Pending> {
    /// The request is complete.
    Done(Response),
    /// The request needs another round trip, and the follow-up message is queued.
    Again(Pending),
}

pub(super) struct Pipeline<D: Codec> {
    stream: TcpStream,
    codec: D,
    out: BytesMut,
    input: BytesMut,
    pending: VecDeque<(u64, D::Pending)>,
    last_id: u64,
}

impl<D: Codec> Pipeline<D> {
    pub(super) fn new(stream: TcpStream, codec: D) -> Pipeline<D> {
        let (out, input, pending) = Default::default();
        Pipeline { stream, codec, out, input, pending, last_id: 0 }
    }

    fn enqueue(&mut self, pending: D::Pending) -> u64 {
        self.last_id += 1;
        self.pending.push_back((self.last_id, pending));
        self.last_id
    }

    fn take_replies(&mut self, replies: &mut Vec<Reply>) -> io::Result<()> {
        while let Some(message) = D::decode_frame(&mut self.input)? {
            let (request_id, pending) = self
                .pending
                .pop_front()
                .ok_or_else(|| malformed("stream: a response without a request"))?;
            match self.codec.interpret(pending, message, &mut self.out)? {
                Step::Done(response) => replies.push(Reply { request_id, response }),
                Step::Again(pending) => self.pending.push_back((request_id, pending)),
            }
        }
        Ok(())
    }
}

impl<D: Codec> Link for Pipeline<D> {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        let pending = self.codec.put(key, value, &mut self.out);
        self.enqueue(pending)
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        let pending = self.codec.get(key, &mut self.out);
        self.enqueue(pending)
    }

    fn submit_txn(&mut self, key: &[u8], expected: u64, value: &[u8]) -> u64 {
        let pending = self.codec.txn(key, expected, value, &mut self.out);
        self.enqueue(pending)
    }

    fn submit(&mut self, request: &Request) -> u64 {
        let pending = self.codec.encode_other(request, &mut self.out);
        self.enqueue(pending)
    }

    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>> {
        let before = replies.len();
        while replies.len() == before {
            // Write as much as the socket accepts, but do not wait for a full send buffer to drain.
            // The read below must still run, because the server may be blocked on writing its
            // responses.
            while !self.out.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(cx, &self.out)
            {
                self.out.advance(written?);
            }
            ready!(pin!(read_some(&mut self.stream, &mut self.input)).poll(cx))?;
            self.take_replies(replies)?;
        }
        Poll::Ready(Ok(()))
    }
}

/// Performs one handshake round trip: sends the bytes that `encode` writes and waits for the
/// response.
pub(super) async fn round_trip<D: Codec>(
    stream: &mut TcpStream,
    encode: impl FnOnce(&mut BytesMut),
) -> io::Result<D::Message> {
    let mut buffer = BytesMut::new();
    encode(&mut buffer);
    stream.write_all_buf(&mut buffer).await?;
    loop {
        read_some(stream, &mut buffer).await?;
        if let Some(message) = D::decode_frame(&mut buffer)? {
            return Ok(message);
        }
    }
}

pub(crate) async fn read_some(stream: &mut TcpStream, input: &mut BytesMut) -> io::Result<()> {
    if input.capacity() - input.len() < READ_BYTES / 2 {
        input.reserve(READ_BYTES);
    }
    match stream.read_buf(input).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")),
        _ => Ok(()),
    }
}
