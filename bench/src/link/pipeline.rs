//! The link to a server that answers in the order in which it was asked: one write for all that is queued, one read for all
//! that has arrived.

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

/// How many bytes a read has room for.
const READ_BYTES: usize = 64 * 1024;

/// The bytes of such a server's protocol, without any io.
pub(super) trait Dialect: Send {
    /// What is remembered of a request until its answer comes.
    type Asked: Send;
    /// One answer.
    type Message;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Self::Asked;

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Self::Asked;

    fn other(&mut self, request: &Request, out: &mut BytesMut) -> Self::Asked;

    /// Takes the first message off `input`, if it is whole.
    fn split(input: &mut BytesMut) -> io::Result<Option<Self::Message>>;

    /// What a message means as the answer to `asked`.
    fn interpret(
        &mut self,
        asked: Self::Asked,
        message: Self::Message,
        out: &mut BytesMut,
    ) -> io::Result<Step<Self::Asked>>;
}

/// What an answer leads to.
#[derive(Debug, PartialEq)]
pub(super) enum Step<Asked> {
    /// The request has ended.
    Done(Response),
    /// It takes another message, which is queued.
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
            // A full socket must not keep us from reading: the server may be waiting for that.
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

/// One step of a handshake: sends what `encode` writes, and waits for the answer.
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
