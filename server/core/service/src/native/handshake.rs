//! The start of a native connection: TLS, the client's hello and the node's welcome.

use std::io;

use bytes::BytesMut;
use protocol::{Error, ErrorCode, Frame, FrameError, HELLO_BODY_BYTES_MAX, Hello, Welcome, frame};
use tls::{Arrival, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::incoming::Incoming;
use crate::limits::transport::{HANDSHAKE_TIMEOUT, LINGER_TIMEOUT};
use crate::service::Service;

/// The first frame of a connection, or the reason why its first bytes are not a valid frame.
pub(super) type FirstFrame = Result<Frame, FrameError>;

impl Service {
    /// Negotiates the protocol version, checks the cluster ID, and builds the reply to a native
    /// client's hello frame.
    pub fn welcome(&self, hello: &Hello) -> Result<Welcome, Error> {
        let (cluster_id, limits) = (self.cluster_id.0, self.limits);
        let version = hello.accept(cluster_id)?;
        Ok(Welcome { version, cluster_id, node: self.node, leader: self.clients.leader(), limits })
    }
}

/// Performs the TLS handshake if the port has TLS. A client that omits required TLS gets an error
/// in plaintext, and the result is `None`.
pub async fn accept_tls(incoming: Incoming) -> io::Result<Option<Stream>> {
    match incoming.handshake().await? {
        Arrival::Taken(stream) => Ok(Some(stream)),
        Arrival::Bare(stream) => {
            let message = "this port requires TLS: give the client the cluster's CA certificate \
                (--cacert) and a client certificate";
            let error = Error::not_done(ErrorCode::Unauthenticated, message);
            reject(Stream::Plain(stream), error).await.map(|()| None)
        }
    }
}

/// Replies to the client's hello with `error`, and closes the connection.
pub async fn reject(mut stream: Stream, error: Error) -> io::Result<()> {
    let mut input = BytesMut::new();
    if let Some(first) = first_frame(&mut stream, &mut input).await? {
        greet(&mut stream, first, |_| Err(error.clone())).await?;
    }
    Ok(())
}

/// Encodes the reply to a client's first frame. Returns whether the connection may continue.
pub fn answer_hello(
    first: FirstFrame,
    welcome: impl Fn(&Hello) -> Result<Welcome, Error>,
    output: &mut BytesMut,
) -> bool {
    let (request_id, verdict) = match first {
        Ok(frame) => {
            let hello = Hello::decode(frame.header.kind, frame.body).map_err(Error::from);
            (frame.header.request_id, hello.and_then(|hello| welcome(&hello)))
        }
        Err(error @ FrameError::TooLong { .. }) => {
            let message = format!(
                "{error}; the client's name and its password or token must fit in the handshake"
            );
            (0, Err(Error { message, ..error.into() }))
        }
        Err(error) => (0, Err(error.into())),
    };
    match &verdict {
        Ok(welcome) => welcome.encode_into(request_id, output),
        Err(error) => error.encode_into(request_id, output),
    }
    verdict.is_ok()
}

/// Reads the client's first frame; `None` if it does not arrive in time.
pub(super) async fn first_frame(
    stream: &mut Stream,
    input: &mut BytesMut,
) -> io::Result<Option<FirstFrame>> {
    timeout(HANDSHAKE_TIMEOUT, read_small_frame(stream, input)).await.unwrap_or(Ok(None))
}

/// Reads a frame within the handshake's size limit; `None` if the client closes the connection.
pub(super) async fn read_small_frame(
    stream: &mut Stream,
    input: &mut BytesMut,
) -> io::Result<Option<FirstFrame>> {
    loop {
        let frame = frame::decode_request(input, HELLO_BODY_BYTES_MAX).transpose();
        if frame.is_some() || stream.read_buf(input).await? == 0 {
            return Ok(frame);
        }
    }
}

/// Sends the reply to a client's first frame. Returns whether the connection may continue.
pub(super) async fn greet(
    stream: &mut Stream,
    first: FirstFrame,
    welcome: impl Fn(&Hello) -> Result<Welcome, Error>,
) -> io::Result<bool> {
    let mut output = BytesMut::new();
    let is_welcome = answer_hello(first, welcome, &mut output);
    let written = async {
        stream.write_all(&output).await?;
        stream.flush().await
    };
    timeout(HANDSHAKE_TIMEOUT, written).await??;
    if !is_welcome {
        shut_down(stream).await?;
    }
    Ok(is_welcome)
}

/// Closes the sending side of the connection, with a timeout. A TLS shutdown writes to the socket,
/// so a client that does not read could block it.
pub(super) async fn shut_down(write: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    timeout(LINGER_TIMEOUT, write.shutdown()).await?
}
