//! A gRPC client on one HTTP/2 connection, for imports, the fault benchmarks and tests.
//!
//! The client sits directly on `h2`, because `tonic` would add about a minute to every cold build.
//! It shares no HTTP/2 code with the server, so tests compare two implementations. Dialing, TLS,
//! deadlines and retries are left to the caller.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
pub use http::HeaderValue;
use http::header::{CONTENT_TYPE, TE};
pub use http::uri::{Authority, Scheme};
use http::{HeaderMap, Uri};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};

use self::method::Method;
use crate::code::Code;
use crate::generated::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};

pub mod method;

/// The size of gRPC's message prefix: a compression flag and a big-endian 32-bit length.
const PREFIX_BYTES: usize = 5;
/// The flow control window of a connection. The windows of its streams limit the unread data.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The reason why a call has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection or the stream has failed.
    #[error("{0}")]
    Http(#[from] h2::Error),
    /// The stream has ended without a status, or before an expected message.
    #[error("the response ended unexpectedly")]
    Truncated,
    /// The response violates gRPC's rules.
    #[error("the response is not from etcd's gRPC API: {0}")]
    Malformed(String),
    /// The server has answered with a status other than OK, or has canceled a [`Watch`].
    #[error("{message}")]
    Status {
        /// The status code.
        code: Code,
        /// The text by which etcd identifies its errors.
        message: String,
    },
}

/// An HTTP/2 connection. Clones share it, and it closes once they and all calls are dropped.
#[derive(Clone)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    authority: Authority,
    metadata: Vec<(&'static str, HeaderValue)>,
}

/// An open call. Dropping it cancels the call.
pub struct Stream {
    requests: SendStream<Bytes>,
    responses: Responses,
    /// The received bytes that are not decoded yet. The buffer grows only as data arrives.
    input: BytesMut,
}

enum Responses {
    Awaited(ResponseFuture),
    Open(RecvStream),
    Ended(Code, String),
}

/// A call to the Watch service with a single watch.
pub struct Watch(Stream);

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}

impl Channel {
    /// Starts HTTP/2 on `socket`. The server may send `window_bytes` on each stream before the
    /// client reads them; the connection's window is large enough that an unread stream does not
    /// block the others.
    pub async fn open(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        (scheme, authority): (Scheme, Authority),
        window_bytes: u32,
    ) -> Result<Channel, Error> {
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(socket)
            .await?;
        // The task's result is not needed, because each call reports a failed connection itself.
        tokio::spawn(connection);
        Ok(Channel { sender, scheme, authority, metadata: Vec::new() })
    }

    /// Adds a header, such as `token`, to all later calls of this handle.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: HeaderValue) -> Channel {
        self.metadata.push((name, value));
        self
    }

    /// Encodes `request`, and returns a future that performs a unary call. The future borrows
    /// nothing, so it can be spawned. `R` is `()` if the caller needs no field of the response.
    pub fn call<M: Message, R: Message + Default>(
        &self,
        method: Method,
        request: &M,
    ) -> impl Future<Output = Result<R, Error>> + use<M, R> {
        let (sender, head, body) = (self.sender.clone(), self.head(method), frame(request));
        async move { decode(Stream::open(sender, head).await?.exchange(body).await?) }
    }

    /// Starts a call with a stream of requests, of responses, or of both.
    pub async fn stream(&self, method: Method) -> Result<Stream, Error> {
        Stream::open(self.sender.clone(), self.head(method)).await
    }

    /// Starts a watch, and returns once the server has created it.
    pub async fn watch(&self, request: WatchCreateRequest) -> Result<Watch, Error> {
        let mut watch = Watch(self.stream(method::WATCH).await?);
        watch.0.send(&WatchRequest::from(request))?;
        // Discard the first response, which only confirms the creation. Its revision is not a
        // progress report.
        watch.next().await?;
        Ok(watch)
    }

    fn head(&self, method: Method) -> http::Request<()> {
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(self.authority.clone());
        let mut head =
            http::Request::post(uri.path_and_query(method).build().expect("all parts are set"))
                .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
                .header(TE, HeaderValue::from_static("trailers"));
        for (name, value) in &self.metadata {
            head = head.header(*name, value);
        }
        head.body(()).expect("the names of the headers are valid")
    }
}

impl Stream {
    async fn open(sender: SendRequest<Bytes>, head: http::Request<()>) -> Result<Stream, Error> {
        let (response, requests) = sender.ready().await?.send_request(head, false)?;
        Ok(Stream { requests, responses: Responses::Awaited(response), input: BytesMut::new() })
    }

    /// Queues a request.
    pub fn send(&mut self, request: &impl Message) -> Result<(), Error> {
        self.send_raw(frame(request), false)
    }

    /// Queues arbitrary bytes. `is_last` ends the stream of requests.
    pub fn send_raw(&mut self, bytes: Bytes, is_last: bool) -> Result<(), Error> {
        Ok(self.requests.send_data(bytes, is_last)?)
    }

    /// Waits for the response headers, without reading a message. This method is cancel safe.
    pub async fn begin(&mut self) -> Result<(), Error> {
        let Responses::Awaited(response) = &mut self.responses else { return Ok(()) };
        let (head, body) = response.await?.into_parts();
        // A call that fails at once has its status in the headers.
        self.responses = Responses::ended(&head.headers).unwrap_or(Responses::Open(body));
        if matches!(self.responses, Responses::Open(_)) && !head.status.is_success() {
            return Err(Error::Malformed(format!("HTTP status {}", head.status)));
        }
        Ok(())
    }

    /// Returns the next response, or `None` if the call has ended with the status OK. This method
    /// is cancel safe.
    pub async fn next<R: Message + Default>(&mut self) -> Result<Option<R>, Error> {
        self.next_encoded().await?.map(decode).transpose()
    }

    /// Like [`Stream::next`], but the end of the call is an error.
    pub async fn message<R: Message + Default>(&mut self) -> Result<R, Error> {
        self.next().await?.ok_or(Error::Truncated)
    }

    /// Sends the only request, and returns the only response. Waits for the end of the stream,
    /// because dropping a stream earlier resets it, and servers limit the rate of resets.
    async fn exchange(&mut self, request: Bytes) -> Result<Bytes, Error> {
        // The server may reject the call before it has the request. The response then says why.
        self.send_raw(request, true).ok();
        let response = self.next_encoded().await?.ok_or(Error::Truncated)?;
        match self.next_encoded().await? {
            None => Ok(response),
            Some(_) => Err(Error::Malformed("it has more than one message".to_owned())),
        }
    }

    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(message) = take_message(&mut self.input) {
                return Ok(Some(message));
            }
            match &mut self.responses {
                Responses::Awaited(_) => self.begin().await?,
                Responses::Open(body) => {
                    if let Some(data) = body.data().await.transpose()? {
                        body.flow_control().release_capacity(data.len())?;
                        self.input.put_slice(&data);
                    } else {
                        let trailers = body.trailers().await?.unwrap_or_default();
                        self.responses = Responses::ended(&trailers).ok_or(Error::Truncated)?;
                    }
                }
                Responses::Ended(Code::Ok, _) if self.input.is_empty() => return Ok(None),
                Responses::Ended(Code::Ok, _) => return Err(Error::Truncated),
                Responses::Ended(code, message) => {
                    return Err(Error::Status { code: *code, message: message.clone() });
                }
            }
        }
    }
}

impl Responses {
    /// Returns the final state of a call if the headers or trailers hold a status.
    fn ended(headers: &HeaderMap) -> Option<Responses> {
        let number: usize = headers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
        let code = Code::ALL.get(number).copied().unwrap_or(Code::Unknown);
        let message = if code == Code::Ok { None } else { headers.get("grpc-message") };
        let message = message.map(|it| percent_decode(it.as_bytes()).decode_utf8_lossy().into());
        Some(Responses::Ended(code, message.unwrap_or_default()))
    }
}

impl Watch {
    /// The text of etcd's error for a compacted revision, without its prefix.
    pub const COMPACTED: &str = "required revision has been compacted";

    /// Returns the next events or progress report. Fails with [`Code::Canceled`] if the server
    /// cancels the watch. This method is cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        let response: WatchResponse = self.0.message().await?;
        let message = match response.compact_revision {
            0 if response.canceled => response.cancel_reason,
            0 => return Ok(response),
            _ => Watch::COMPACTED.to_owned(),
        };
        Err(Error::Status { code: Code::Canceled, message })
    }

    /// Asks for a progress report.
    pub fn request_progress(&mut self) -> Result<(), Error> {
        self.0.send(&WatchRequest::from(WatchProgressRequest {}))
    }
}

/// Encodes an uncompressed message behind its gRPC prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("a request is smaller than 4 GiB"));
    message.encode_raw(&mut out);
    out.freeze()
}

/// Removes the first message from `input`. Returns `None` if the message is incomplete.
fn take_message(input: &mut BytesMut) -> Option<Bytes> {
    let length = input.get(1..PREFIX_BYTES)?.get_u32() as usize;
    if input.len() - PREFIX_BYTES < length {
        return None;
    }
    input.advance(PREFIX_BYTES);
    Some(input.split_to(length).freeze())
}

fn decode<R: Message + Default>(message: Bytes) -> Result<R, Error> {
    R::decode(message).map_err(|error| Error::Malformed(error.to_string()))
}
