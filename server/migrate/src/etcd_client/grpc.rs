//! The client side of gRPC's framing on an HTTP/2 stream, without compression.
#![expect(clippy::big_endian_bytes, reason = "gRPC's length prefix is big-endian")]

use bytes::{Buf, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::ResponseFuture;
use http::HeaderMap;
use percent_encoding::percent_decode;
use prost::Message;

use super::error::EtcdError;

/// The size of gRPC's message prefix: a compression flag and the length of the message.
const PREFIX_BYTES: usize = 5;

/// Encodes a request with its prefix.
pub(super) fn encode(message: &impl Message) -> Bytes {
    let bytes = u32::try_from(message.encoded_len()).expect("a request is smaller than 4 GiB");
    [&[0][..], &bytes.to_be_bytes(), &message.encode_to_vec()].concat().into()
}

/// The messages of one call's response.
pub(super) struct Responses {
    body: RecvStream,
    /// The received bytes that are not decoded yet. The buffer grows only as data arrives.
    buffer: BytesMut,
}

impl Responses {
    /// Waits for the response headers, which hold the status if the call fails at once.
    pub(super) async fn begin(response: ResponseFuture) -> Result<Responses, EtcdError> {
        let (head, body) = response.await?.into_parts();
        check_status(&head.headers)?;
        if !head.status.is_success() {
            return Err(EtcdError::Malformed(format!("HTTP status {}", head.status)));
        }
        Ok(Responses { body, buffer: BytesMut::new() })
    }

    /// Returns the next message. The end of the stream is an error. This method is cancel safe.
    pub(super) async fn next<T: Message + Default>(&mut self) -> Result<T, EtcdError> {
        loop {
            if let Some(message) = self.take_message() {
                return T::decode(message).map_err(|error| EtcdError::Malformed(error.to_string()));
            }
            let Some(data) = self.body.data().await.transpose()? else {
                check_status(&self.body.trailers().await?.unwrap_or_default())?;
                return Err(EtcdError::stream_ended());
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }

    /// Waits for the end of the stream, and returns its only message. Dropping the stream earlier
    /// would reset the stream, and servers limit the rate of resets.
    pub(super) async fn unary<T: Message + Default>(mut self) -> Result<T, EtcdError> {
        let message = self.next().await?;
        if self.body.data().await.transpose()?.is_some_and(|data| !data.is_empty()) {
            return Err(EtcdError::Malformed("it has more than one message".to_owned()));
        }
        check_status(&self.body.trailers().await?.unwrap_or_default())?;
        Ok(message)
    }

    fn take_message(&mut self) -> Option<Bytes> {
        let ([_, length @ ..], rest) = self.buffer.split_first_chunk::<PREFIX_BYTES>()?;
        let bytes = u32::from_be_bytes(*length) as usize;
        if rest.len() < bytes {
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        Some(self.buffer.split_to(bytes).freeze())
    }
}

/// Fails if the headers or trailers hold a gRPC status other than OK.
fn check_status(headers: &HeaderMap) -> Result<(), EtcdError> {
    let code = headers.get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
    let Some(code @ 1..) = code else { return Ok(()) };
    let message = headers.get("grpc-message").map_or(&[][..], |message| message.as_bytes());
    Err(EtcdError::Status { code, message: percent_decode(message).decode_utf8_lossy().into() })
}
