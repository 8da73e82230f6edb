//! A pipelined link to a server that responds in request order. One write sends all queued
//! requests, and one read receives all available responses.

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

/// The sans-I/O encoder and decoder of an in-order protocol.
pub(super) trait Dialect: Send {
    /// The state kept for a request until its response arrives.
    type Asked: Send;
    /// A response frame from the server.
    type Message;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Self::Asked;

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Self::Asked;

    fn other(&mut self, request: &Request, out: &mut BytesMut) -> Self::Asked;

    /// Removes the first message from `input`. Returns `None` if the message is incomplete.
    fn split(input: &mut BytesMut) -> io::Result<Option<Self::Message>>;

    /// Interprets `message` as the response to `pending`. May write a follow-up request to `out`.
    fn interpret(
        &mut self,
        asked: Self::Asked,
        message: Self::Message,
        out: &mut BytesMut,
    ) -> io::Result<Step<Self::Asked>>;
}

/// The outcome of handling one response message.
#[derive(Debug, PartialEq)]
pub(super) enum Step<Asked> {
    /// The request is complete.
    Done(Response),
    /// The request needs another round trip, and the follow-up message is queued.
    Again(Asked),
}

pub(super) struct Pipeline<D: Dialect> {
    stream: TcpStream,
    dialect: D,
    out: BytesMut,
    input: BytesMut,
    asked: VecDeque<(u64, D::Asked)>,
    last_id: u64,
}

impl<D: Dialect> Pipeline<D> {
    pub(super) fn new(stream: TcpStream, dialect: D) -> Pipeline<D> {
        let (out, input, asked) = Default::default();
        Pipeline { stream, dialect, out, input, asked, last_id: 0 }
    }

    fn remember(&mut self, asked: D::Asked) -> u64 {
        self.last_id += 1;
        self.asked.push_back((self.last_id, asked));
        self.last_id
    }

    fn take_replies(&mut self, replies: &mut Vec<Reply>) -> io::Result<()> {
        while let Some(message) = D::split(&mut self.input)? {
            let (request_id, asked) =
                self.asked.pop_front().ok_or_else(|| malformed("stream: an answer to nothing"))?;
            match self.dialect.interpret(asked, message, &mut self.out)? {
                Step::Done(response) => replies.push(Reply { request_id, response }),
                Step::Again(asked) => self.asked.push_back((request_id, asked)),
            }
        }
        Ok(())
    }
}

impl<D: Dialect> Link for Pipeline<D> {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        let asked = self.dialect.put(key, value, &mut self.out);
        self.remember(asked)
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        let asked = self.dialect.get(key, &mut self.out);
        self.remember(asked)
    }

    fn submit(&mut self, request: &Request) -> u64 {
        let asked = self.dialect.other(request, &mut self.out);
        self.remember(asked)
    }

    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>> {
        let before = replies.len();
        while replies.len() == before {
            // Keep reading while the send buffer is full, because the server may be blocked on
            // writing to us.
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
pub(super) async fn ask<D: Dialect>(
    stream: &mut TcpStream,
    encode: impl FnOnce(&mut BytesMut),
) -> io::Result<D::Message> {
    let mut buffer = BytesMut::new();
    encode(&mut buffer);
    stream.write_all_buf(&mut buffer).await?;
    loop {
        read_some(stream, &mut buffer).await?;
        if let Some(message) = D::split(&mut buffer)? {
            return Ok(message);
        }
    }
}

async fn read_some(stream: &mut TcpStream, input: &mut BytesMut) -> io::Result<()> {
    if input.capacity() - input.len() < READ_BYTES / 2 {
        input.reserve(READ_BYTES);
    }
    match stream.read_buf(input).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")),
        _ => Ok(()),
    }
}
