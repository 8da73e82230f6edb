//! Splits the body of a gRPC request into messages.
//!
//! The reader checks the length of a message before it buffers any part of the message. It reserves
//! memory as the bytes arrive, so that a length prefix alone takes nothing from the budget.

use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt};
use service::transport::TRANSFER_TIMEOUT;
use tokio::time::timeout;

use super::gzip;
use crate::call::Call;
use crate::errors;
use crate::message::{PREFIX_BYTES, Requests};
use crate::status::{Code, Status};

/// The buffer of an incomplete message is at most this many times as large as the received part.
const GROWTH_FACTOR: usize = 4;

const MISSING: Status = Status::constant(Code::Unknown, "EOF");
const TRUNCATED: Status = Status::constant(Code::Unknown, "unexpected EOF");
const NO_ENCODING: Status =
    Status::constant(Code::Internal, "grpc: compressed flag set with identity or empty encoding");

/// The receiving half of a gRPC call.
pub(super) struct Reader {
    body: Requests<Bytes>,
    /// Whether the messages may be compressed.
    is_gzip: bool,
    /// The unconsumed part of the last chunk of the body.
    chunk: Bytes,
}

impl Reader {
    pub(super) fn new(body: Requests<Bytes>, is_gzip: bool) -> Reader {
        Reader { body, is_gzip, chunk: Bytes::new() }
    }

    /// Reads the request of a method that takes exactly one request. As in etcd, anything after
    /// that request is ignored.
    pub(super) async fn only_message(&mut self, call: &Call) -> Result<Bytes, Status> {
        if self.fill().now_or_never().transpose()?.is_none() {
            within_timeout(self.fill()).await?;
        }
        self.next_message(call).await?.ok_or(MISSING)
    }

    /// Reads the next message; `None` at the end of the stream. The message may share its
    /// allocation with other input of the connection.
    pub(super) async fn next_message(&mut self, call: &Call) -> Result<Option<Bytes>, Status> {
        let is_guest = || call.memory().holder().is_guest();
        while is_guest() {
            // A stream may be idle for any time, but not without a login.
            match within_timeout(self.fill()).await {
                Err(status) if status == errors::TIMEOUT && !is_guest() => {}
                Err(status) => return Err(status),
                Ok(_) => break,
            }
        }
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
            1 if self.is_gzip => {
                let message = self.take(length, call).await?;
                // Box the future, so that the decoder does not enlarge the future of every call.
                Box::pin(gzip::decompress(&message, max, call.memory())).await.map(Some)
            }
            1 => Err(NO_ENCODING),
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
            match self.body.next().await {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Limits a read to [`TRANSFER_TIMEOUT`].
async fn within_timeout<T>(read: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    // Box the future, so that the timer does not enlarge the future of every call.
    Box::pin(timeout(TRANSFER_TIMEOUT, read)).await.map_err(|_| errors::TIMEOUT)?
}
