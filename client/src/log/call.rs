//! The calls that logs, producers, readers and consumers share.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use protocol::{BatchBuilder, CursorKind, LogAction, LogPage, LogRequest, LogResponse, LogWrite};

use crate::client::{Client, KeptCall};
use crate::core::log_response;
use crate::{Error, Result};

/// A call that is submitted when it is created, and runs whether or not it is polled. Dropping it
/// abandons the call.
pub(super) struct Started(KeptCall);

/// The fields of [`LogResponse::Written`].
#[derive(Clone, Copy)]
pub(super) struct Written {
    pub(super) revision: u64,
    pub(super) number: u64,
    pub(super) bytes_max: u32,
}

/// One epoch of a producer's or a consumer's cursor.
pub(super) struct Cursor {
    pub(super) kind: CursorKind,
    pub(super) name: Bytes,
    pub(super) epoch: u64,
    /// The sequence number of the next advance.
    sequence: u64,
}

impl Started {
    pub(super) fn new(client: &Client, request: LogRequest) -> Started {
        let client = client.clone();
        let mut call: KeptCall =
            AssertUnwindSafe(Box::pin(async move { client.call_log(request).await }));
        let first_poll = Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(result) = first_poll {
            call = AssertUnwindSafe(Box::pin(std::future::ready(result)));
        }
        Started(call)
    }
}

impl Future for Started {
    type Output = Result<LogResponse>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<LogResponse>> {
        Pin::new(&mut self.0).poll(cx).map(|response| log_response(response?))
    }
}

impl Cursor {
    /// Starts a new epoch, which fences the earlier ones.
    pub(super) async fn open(
        client: &Client,
        log: &Bytes,
        kind: CursorKind,
        name: Bytes,
    ) -> Result<(Cursor, Written)> {
        let open = LogAction::Open { kind, name: name.clone() };
        let opened = write(client, LogWrite::new(log.clone(), [open])).await?;
        Ok((Cursor { kind, name, epoch: opened.revision, sequence: 0 }, opened))
    }

    /// Returns the first action of the cursor's next write.
    pub(super) fn advance(&mut self, progress: u64) -> LogAction {
        let Cursor { kind, epoch, sequence, .. } = *self;
        self.sequence += 1;
        LogAction::Advance { kind, name: self.name.clone(), epoch, sequence, progress }
    }
}

pub(super) async fn call(client: &Client, request: LogRequest) -> Result<LogResponse> {
    log_response(client.call_log(request).await?)
}

pub(super) async fn write(client: &Client, write: LogWrite) -> Result<Written> {
    written(call(client, LogRequest::Write(write)).await)
}

pub(super) fn written(response: Result<LogResponse>) -> Result<Written> {
    let response = response?;
    let LogResponse::Written { revision, number, bytes_max } = response else {
        return Err(unexpected(&response));
    };
    Ok(Written { revision, number, bytes_max })
}

pub(super) fn page(response: Result<LogResponse>) -> Result<LogPage> {
    let response = response?;
    let LogResponse::Page(page) = response else { return Err(unexpected(&response)) };
    Ok(page)
}

pub(super) fn unexpected(response: &LogResponse) -> Error {
    let problem = format!("a response of type {:#04x} does not match its request", response.kind());
    Error::UnexpectedReply { problem }
}

pub(super) fn pack(messages: impl IntoIterator<Item: AsRef<[u8]>>) -> BatchBuilder {
    let mut batch = BatchBuilder::new();
    for message in messages {
        batch.push(message.as_ref());
    }
    batch
}
