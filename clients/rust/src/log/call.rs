//! The calls that logs, producers, readers and consumers share.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use protocol::{
    AsMessage, BatchBuilder, BatchPage, CursorKind, KeyRange, LogAction, LogOperation, LogRequest,
    LogResponse, LogStatus, LogWrite, Operation, ProducerStatus,
};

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
    /// Starts a new epoch, which fences the earlier ones. A new consumer starts at `position`.
    pub(super) async fn open(
        client: &Client,
        log: &Bytes,
        kind: CursorKind,
        name: Bytes,
        position: u64,
    ) -> Result<(Cursor, Written)> {
        let open = match position {
            0 => LogAction::Open { kind, name: name.clone() },
            _ => LogAction::OpenAt { name: name.clone(), position },
        };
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

/// Adds `operations` to a write of a log, which takes appends only as log operations.
pub(super) fn with_operations(mut write: LogWrite, operations: Vec<Operation>) -> LogWrite {
    for operation in operations {
        if let Operation::LogAppend { log, batch, last } = operation {
            let action = LogAction::Append { batch, last };
            write.log_operations.push(LogOperation { log, action });
        } else {
            write.operations.push(operation);
        }
    }
    write
}

pub(super) fn written(response: Result<LogResponse>) -> Result<Written> {
    let response = response?;
    let LogResponse::Written { revision, number, bytes_max } = response else {
        return Err(unexpected(&response));
    };
    Ok(Written { revision, number, bytes_max })
}

pub(super) fn batches(response: LogResponse) -> Result<BatchPage> {
    let LogResponse::Batches(page) = response else { return Err(unexpected(&response)) };
    Ok(page)
}

pub(super) fn statuses(response: LogResponse) -> Result<(Vec<LogStatus>, bool)> {
    let LogResponse::List { logs, more } = response else { return Err(unexpected(&response)) };
    Ok((logs, more))
}

/// Lists the named producers of `log` whose names are in a range.
pub(super) async fn producers(
    client: &Client,
    log: &Bytes,
    names: KeyRange,
) -> Result<Vec<ProducerStatus>> {
    let request = |names| LogRequest::Producers { log: log.clone(), names };
    let page = |response| {
        let LogResponse::Producers { producers, more } = response else {
            return Err(unexpected(&response));
        };
        Ok((producers, more))
    };
    list(client, names, request, page, |producer| &producer.name).await
}

/// Reads all pages of a list that is sorted by name.
pub(super) async fn list<T>(
    client: &Client,
    mut names: KeyRange,
    request: impl Fn(KeyRange) -> LogRequest,
    page: fn(LogResponse) -> Result<(Vec<T>, bool)>,
    name: fn(&T) -> &Bytes,
) -> Result<Vec<T>> {
    let mut all = Vec::new();
    loop {
        let (items, more) = page(call(client, request(names.clone())).await?)?;
        let rest = items.last().map(|last| names.after(name(last)));
        all.extend(items);
        if !more {
            return Ok(all);
        }
        let problem = "an empty page reports that more pages follow";
        names = rest.ok_or_else(|| Error::UnexpectedReply { problem: problem.to_owned() })?;
    }
}

pub(super) fn unexpected(response: &LogResponse) -> Error {
    let problem = format!("a response of type {:#04x} does not match its request", response.kind());
    Error::UnexpectedReply { problem }
}

pub(super) fn pack(messages: impl IntoIterator<Item: AsMessage>) -> BatchBuilder {
    let mut batch = BatchBuilder::new();
    for message in messages {
        batch.push(&message);
    }
    batch
}
