//! Splits the body of a gRPC request into messages.
//!
//! The reader checks the length of a message before it buffers any part of the message. It reserves
//! memory as the bytes arrive, so that a length prefix alone takes nothing from the budget.

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use h2::RecvStream;
use tokio::time::timeout;

use crate::call::Call;
use crate::errors;
use crate::message::{MESSAGE_TIMEOUT, PREFIX_BYTES};
use crate::status::{Code, Status};

/// The flow control window of a request stream, which bounds the input that `h2` buffers for it.
pub(super) const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The buffer of an incomplete message is at most this many times as large as the received part.
const GROWTH_FACTOR: usize = 4;

const TRUNCATED: Status = Status::constant(Code::Internal, "unexpected EOF");

/// The receiving half of a gRPC call.
pub(super) struct Reader {
    body: RecvStream,
    /// The unconsumed part of the last chunk of the body.
    chunk: Bytes,
}

impl Reader {
    pub(super) fn new(body: RecvStream) -> Reader {
        Reader { body, chunk: Bytes::new() }
    }

    /// Reads the request of a method that takes exactly one request.
    pub(super) async fn only_message(&mut self, call: &Call) -> Result<Bytes, Status> {
        let violation =
            |text| Status::new(Code::Internal, format!("cardinality violation: {text}"));
        if self.fill().now_or_never().transpose()?.is_none() {
            within_timeout(self.fill()).await?;
        }
        let Some(message) = self.next_message(call).await? else {
            return Err(violation("received no request message from non-client-streaming RPC"));
        };
        if self.chunk.is_empty() && self.body.is_end_stream() {
            return Ok(message);
        }
        let _charge = call.memory().reserve(message.len())?;
        if within_timeout(self.fill()).await? {
            return Err(violation(
                "received multiple request messages for non-client-streaming RPC",
            ));
        }
        Ok(message)
    }

    /// Reads the next message; `None` at the end of the stream. The message may share its
    /// allocation with other input of the connection.
    pub(super) async fn next_message(&mut self, call: &Call) -> Result<Option<Bytes>, Status> {
        if !self.fill().await? {
            return Ok(None);
        }
        let mut prefix = self.take(PREFIX_BYTES, call).await?;
        let (flag, length) = (prefix.get_u8(), prefix.get_u32() as usize);
        let max = call.options().message_bytes_max();
        if length > max {
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        match flag {
            0 => self.take(length, call).await.map(Some),
            1 => Err(Status::new(Code::Unimplemented, "grpc: compression is not supported")),
            _ => {
                let text = format!("grpc: received unexpected payload format {flag}");
                Err(Status::new(Code::Internal, text))
            }
        }
    }

    /// Takes the next `length` bytes of the body, without a copy if they are in one chunk.
    async fn take(&mut self, length: usize, call: &Call) -> Result<Bytes, Status> {
        if length <= self.chunk.len() {
            return Ok(self.chunk.split_to(length));
        }
        within_timeout(self.gather(length, call)).await
    }

    async fn gather(&mut self, length: usize, call: &Call) -> Result<Bytes, Status> {
        let (mut bytes, mut charges) = (Vec::new(), Vec::new());
        while bytes.len() < length {
            if !self.fill().await? {
                return Err(TRUNCATED);
            }
            let part = self.chunk.len().min(length - bytes.len());
            if bytes.len() + part > bytes.capacity() {
                let capacity = length.min(GROWTH_FACTOR * (bytes.len() + part));
                charges.push(call.memory().reserve(capacity - bytes.capacity())?);
                bytes.reserve_exact(capacity - bytes.len());
            }
            bytes.extend_from_slice(&self.chunk.split_to(part));
        }
        Ok(bytes.into())
    }

    /// Waits until `chunk` is not empty. Returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.chunk.is_empty() {
            match next_chunk(&mut self.body).await {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Limits a read to [`MESSAGE_TIMEOUT`].
async fn within_timeout<T>(read: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    // Box the future, so that the timer does not enlarge the future of every call.
    Box::pin(timeout(MESSAGE_TIMEOUT, read)).await.map_err(|_| errors::TIMEOUT)?
}

/// Reads the next chunk of a request body, and returns the chunk's size to the flow control window,
/// so that the client can send more.
pub(super) async fn next_chunk(body: &mut RecvStream) -> Option<Result<Bytes, Status>> {
    let chunk = body.data().await?.and_then(|chunk| {
        body.flow_control().release_capacity(chunk.len())?;
        Ok(chunk)
    });
    Some(chunk.map_err(|_| errors::CANCELED))
}
