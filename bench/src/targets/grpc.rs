//! A minimal gRPC client on one HTTP/2 connection.
//!
//! The client sits directly on `h2` instead of using `tonic`, for two reasons: the load generator
//! must stay cheaper than the server that it measures, and `tonic` would add about a minute to
//! every cold build.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, TE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Uri};
use prost::Message;
use protocol::ErrorCode;
use tokio::io::AsyncWrite;
use tokio::net::tcp::OwnedWriteHalf;

use super::{dial, malformed};

/// Size of the gRPC message prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
/// HTTP/2 receive window, large enough that flow control never blocks the server.
const WINDOW_BYTES: u32 = 1 << 30;

/// The response message of a call, or the error that the server returned.
pub(super) type CallResult<R> = Result<R, protocol::Error>;

/// An HTTP/2 connection, which closes once the channel and all its calls are dropped.
pub(super) struct Channel {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

/// A call with a stream of requests and a stream of responses.
pub(super) struct Streaming {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    /// The response body, once its headers have arrived.
    body: Option<RecvStream>,
    input: BytesMut,
}

impl Channel {
    pub(super) async fn connect(addr: &str) -> io::Result<Channel> {
        let authority = addr.parse().map_err(io::Error::other)?;
        let (read, write) = dial(addr).await?.into_split();
        let handshake = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(tokio::io::join(read, Unvectored(write)));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        // Run the HTTP/2 connection in a background task. The task's result is not needed, because
        // each gRPC call reports connection errors itself.
        tokio::spawn(connection);
        Ok(Channel { sender, authority })
    }

    /// Encodes `request` and returns a future that performs the gRPC call. The future borrows
    /// nothing, so it can be spawned.
    pub(super) fn call<M: Message, R: Message + Default>(
        &self,
        method: &'static str,
        request: &M,
    ) -> impl Future<Output = io::Result<CallResult<R>>> + use<M, R> {
        let (sender, head, body) = (self.sender.clone(), self.head(method), encode(request));
        async move {
            let (body, status) = exchange(sender, head, body).await.map_err(io::Error::other)?;
            decode(&body, &status)
        }
    }

    /// Starts a bidirectional call.
    pub(super) async fn stream(&self, method: &'static str) -> io::Result<Streaming> {
        let mut sender = self.sender.clone().ready().await.map_err(io::Error::other)?;
        let (head, requests) =
            sender.send_request(self.head(method), false).map_err(io::Error::other)?;
        Ok(Streaming { requests, head, body: None, input: BytesMut::new() })
    }

    fn head(&self, method: &'static str) -> http::Request<()> {
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(method));
        http::Request::post(uri.build().expect("each part is well formed"))
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"))
            .body(())
            .expect("each part is well formed")
    }
}

impl Streaming {
    pub(super) fn send(&mut self, request: &impl Message) -> io::Result<()> {
        self.requests.send_data(encode(request), false).map_err(io::Error::other)
    }

    /// Receives the next response. The end of the stream is an error.
    pub(super) async fn next<R: Message + Default>(&mut self) -> io::Result<R> {
        loop {
            let length = self.input.get(1..PREFIX_BYTES).map(|mut it| it.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.input.len() >= PREFIX_BYTES + length)
            {
                let message = self.input.split_to(PREFIX_BYTES + length).freeze();
                return R::decode(message.slice(PREFIX_BYTES..)).map_err(io::Error::other);
            }
            if !self.receive().await.map_err(io::Error::other)? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Appends the next chunk of the body to `input`. Returns false at the end of the stream.
    async fn receive(&mut self) -> Result<bool, h2::Error> {
        let body = match &mut self.body {
            Some(body) => body,
            None => self.body.insert((&mut self.head).await?.into_body()),
        };
        let Some(chunk) = body.data().await.transpose()? else { return Ok(false) };
        body.flow_control().release_capacity(chunk.len())?;
        self.input.put_slice(&chunk);
        Ok(true)
    }
}

/// Sends one request and waits for the response. Returns the body, and the trailers that hold the
/// gRPC status. If there are no trailers, returns the headers in their place.
async fn exchange(
    sender: SendRequest<Bytes>,
    head: http::Request<()>,
    body: Bytes,
) -> Result<(Bytes, HeaderMap), h2::Error> {
    let (response, mut stream) = sender.ready().await?.send_request(head, false)?;
    stream.send_data(body, true)?;
    let (head, mut stream) = response.await?.into_parts();
    let mut body = BytesMut::new();
    while let Some(chunk) = stream.data().await.transpose()? {
        stream.flow_control().release_capacity(chunk.len())?;
        body.put_slice(&chunk);
    }
    Ok((body.freeze(), stream.trailers().await?.unwrap_or(head.headers)))
}

/// Encodes an uncompressed message with its gRPC prefix.
fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("value sizes are limited"));
    message.encode(&mut out).expect("the buffer has enough capacity");
    out.freeze()
}

/// Decodes the response message, or maps a gRPC error status to a holdfast error.
fn decode<R: Message + Default>(body: &Bytes, status: &HeaderMap) -> io::Result<CallResult<R>> {
    let header = |name| status.get(name).and_then(|value| value.to_str().ok());
    let code = match header("grpc-status") {
        Some("0") if body.len() >= PREFIX_BYTES => {
            let message = R::decode(body.slice(PREFIX_BYTES..));
            return message.map(Ok).map_err(|error| malformed(&format!("message: {error}")));
        }
        Some("0") | None => return Err(malformed("gRPC response")),
        Some("3") => ErrorCode::BadRequest,
        Some("4") => ErrorCode::Timeout,
        // gRPC status 5 is `NOT_FOUND`. In the benchmark's workloads, that status can only refer to
        // a missing etcd lease.
        Some("5") => ErrorCode::SessionUnknown,
        Some("8") => ErrorCode::ResourceExhausted,
        Some("14") => ErrorCode::Unavailable,
        Some(_) => ErrorCode::Internal,
    };
    Ok(Err(protocol::Error::unknown(code, header("grpc-message").unwrap_or_default())))
}

/// Hides a socket's support for vectored writes, to save system calls. With vectored writes, `h2`
/// uses a separate system call for every body of 256 bytes or more. Without them, it coalesces
/// bodies below 1 KiB.
struct Unvectored(OwnedWriteHalf);

impl AsyncWrite for Unvectored {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_message_with_status_zero_is_a_success() {
        let status =
            |code: u16| HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.into())]);
        // prost encodes a `u64` as a message whose field 1 holds the number.
        let (body, decode) = (encode(&7_u64), decode::<u64>);
        assert_eq!(body, "\0\0\0\0\x02\x08\x07");
        assert_eq!(decode(&body, &status(0)).unwrap().unwrap(), 7);
        assert_eq!(decode(&body, &status(14)).unwrap().err().unwrap().code, ErrorCode::Unavailable);
        assert!(decode(&body, &HeaderMap::new()).is_err());
        assert!(decode(&Bytes::new(), &status(0)).is_err());
    }
}
