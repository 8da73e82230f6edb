//! The owner of a cursor: a producer, or a consumer that copies its input in its commits.
//!
//! After any error, a writer opens its cursor again and resumes from the stored progress. It checks
//! that:
//!
//! - an open returns at least the progress that was acknowledged before it;
//! - a write that is sent after a successor's open does not succeed;
//! - a write that is sent again returns the same positions.

use std::collections::VecDeque;
use std::ops::Range;

use client::Error;
use client::core::Ticket;
use protocol::{
    BatchBuilder, CURSOR_WINDOW, Certainty, CursorKind, ErrorCode, LogAction, LogOperation,
    LogRequest, LogResponse, LogStart, LogWrite,
};

use super::model::{Model, Placement};
use super::process::Process;
use super::reader::{Delivery, Reader};

const CURSOR: &str = "worker";

/// The most messages in a producer's batch, and in a commit. Neither holds two large messages.
const BATCH_MESSAGES_MAX: u64 = 4;
const COMMIT_MESSAGES_MAX: usize = 48;

/// The fraction of acknowledged writes that are sent again, as if the response had been lost.
const RESEND_PPM: u32 = 30_000;

pub(super) struct Writer {
    kind: CursorKind,
    state: State,
    next_us: u64,
}

enum State {
    Closed,
    Opening { ticket: Ticket, progress_min: u64 },
    Open(Box<Cursor>),
}

/// One epoch of a cursor.
struct Cursor {
    kind: CursorKind,
    /// The log that holds the cursor.
    log: &'static str,
    epoch: u64,
    sequence: u64,
    progress: u64,
    /// The writes from the oldest unanswered one on.
    window: VecDeque<Sent>,
    /// A consumer's reader, and the messages that it has delivered since the last commit.
    reader: Reader,
    backlog: VecDeque<Delivery>,
    next_us: u64,
}

struct Sent {
    ticket: Ticket,
    write: LogWrite,
    indexes: Range<u64>,
    progress: u64,
    /// Whether a later epoch was acknowledged before the write was sent.
    is_fenced: bool,
    /// Whether an earlier call with this write has succeeded.
    is_resent: bool,
    result: Option<Result<LogResponse, Error>>,
}

impl Writer {
    pub(super) fn new(kind: CursorKind) -> Writer {
        Writer { kind, state: State::Closed, next_us: 0 }
    }

    /// Forgets the epoch and the calls in flight.
    pub(super) fn close(&mut self) {
        self.state = State::Closed;
    }

    /// Appends to `output`. Only a consumer has an `input`. A writer that is not active keeps
    /// writing until its first error, and then stays closed.
    pub(super) fn tick(
        &mut self,
        process: &mut Process<'_>,
        output: &mut Model,
        input: Option<&mut Model>,
        is_active: bool,
    ) -> Result<(), String> {
        let (kind, log) = (self.kind, input.as_ref().map_or(output.name, |input| input.name));
        match &mut self.state {
            State::Closed if is_active && process.now_us() >= self.next_us => {
                let open = LogWrite::new(log, [LogAction::Open { kind, name: CURSOR.into() }]);
                let ticket = process.submit(LogRequest::Write(open));
                self.state = State::Opening { ticket, progress_min: output.progress };
                self.next_us = process.pause(&(20_000..=300_000));
            }
            State::Closed => {}
            State::Opening { ticket, progress_min } => match process.take(*ticket) {
                None => {}
                Some(Ok(LogResponse::Written { revision, number, .. }))
                    if number >= *progress_min =>
                {
                    process.count("log-open", if number > 0 { "resumed" } else { "new" });
                    let cursor = Cursor::open(kind, log, (revision, number), output)?;
                    self.state = State::Open(Box::new(cursor));
                }
                Some(Ok(response)) => {
                    return Err(format!(
                        "the {kind:?} of {log} had the progress {progress_min}, but its open \
                         returned {response:?}"
                    ));
                }
                Some(Err(error)) => {
                    process.failed("log-open", &error)?;
                    self.close();
                }
            },
            State::Open(cursor) => {
                if !cursor.take_results(process, output)? {
                    self.close();
                } else if let Some(input) = input {
                    cursor.consume(process, output, input)?;
                } else {
                    cursor.produce(process, output);
                }
            }
        }
        Ok(())
    }
}

impl Cursor {
    fn open(
        kind: CursorKind,
        log: &'static str,
        (epoch, progress): (u64, u64),
        output: &mut Model,
    ) -> Result<Cursor, String> {
        if kind == CursorKind::Producer {
            if progress > output.sent {
                return Err(format!("a producer resumes at {progress}: {}", output.describe()));
            }
            output.stored = output.stored.max(progress);
        }
        output.epoch = output.epoch.max(epoch);
        output.progress = output.progress.max(progress);
        Ok(Cursor {
            kind,
            log,
            epoch,
            sequence: 0,
            progress,
            window: VecDeque::new(),
            reader: Reader::new(LogStart::Position(progress), None, 300_000),
            backlog: VecDeque::new(),
            next_us: 0,
        })
    }

    /// Sends a burst of batches if one is due.
    fn produce(&mut self, process: &mut Process<'_>, output: &mut Model) {
        if process.now_us() < self.next_us {
            return;
        }
        self.next_us = process.pause(&(1_000..=1_000_000));
        for _ in 0..=process.random.index(CURSOR_WINDOW) {
            let end = self.progress + process.random.within(&(1..=BATCH_MESSAGES_MAX));
            let end = end.min(output.total.unwrap_or(u64::MAX));
            if self.window.len() < CURSOR_WINDOW && end > self.progress {
                self.send(process, output, self.progress..end, end);
            }
        }
    }

    /// Reads the next page, or commits a part of the last one.
    fn consume(
        &mut self,
        process: &mut Process<'_>,
        output: &mut Model,
        input: &mut Model,
    ) -> Result<(), String> {
        if self.backlog.is_empty() {
            self.backlog = self.reader.tick(process, input)?.into();
        }
        if self.window.is_empty() && !self.backlog.is_empty() {
            let count = (process.random.index(COMMIT_MESSAGES_MAX) + 1).min(self.backlog.len());
            let (first, last) = (self.backlog[0], self.backlog[count - 1]);
            self.backlog.drain(..count);
            self.send(process, output, first.index..last.index + 1, last.position + 1);
        }
        Ok(())
    }

    fn send(
        &mut self,
        process: &mut Process<'_>,
        output: &mut Model,
        indexes: Range<u64>,
        progress: u64,
    ) {
        let Cursor { kind, log, epoch, sequence, .. } = *self;
        let mut batch = BatchBuilder::new();
        for index in indexes.clone() {
            batch.push(&output.message(index, epoch));
        }
        let batch = batch.finish().expect("a write has a message");
        let advance = LogAction::Advance { kind, name: CURSOR.into(), epoch, sequence, progress };
        let mut write = LogWrite::new(log, [advance]);
        let action = LogAction::Append { batch, last: None };
        write.log_operations.push(LogOperation { log: output.name.into(), action });
        output.sent = output.sent.max(indexes.end);
        (self.sequence, self.progress) = (sequence + 1, progress);
        self.window.push_back(Sent {
            ticket: process.submit(LogRequest::Write(write.clone())),
            write,
            indexes,
            progress,
            is_fenced: epoch < output.epoch,
            is_resent: false,
            result: None,
        });
    }

    /// Checks the results of the writes, in order. Returns false after a failed write.
    fn take_results(
        &mut self,
        process: &mut Process<'_>,
        output: &mut Model,
    ) -> Result<bool, String> {
        let Cursor { kind, log, epoch, .. } = *self;
        let call = if kind == CursorKind::Producer { "log-append" } else { "log-commit" };
        for sent in self.window.iter_mut().filter(|sent| sent.result.is_none()) {
            sent.result = process.take(sent.ticket);
        }
        while let Some(sent) = self.window.front_mut()
            && let Some(result) = sent.result.take()
        {
            let first = match result {
                Ok(LogResponse::Written { number, .. }) if !sent.is_fenced => number,
                Ok(response) => {
                    return Err(format!(
                        "the {kind:?} of {log} got {response:?} in epoch {epoch}, and the newest \
                         epoch is {}",
                        output.epoch
                    ));
                }
                Err(error) => {
                    if error.certainty() == Certainty::NotDone && !sent.is_resent {
                        output.reject(sent.indexes.start, epoch)?;
                    }
                    // A delayed attempt of an earlier open can also fence the active writer.
                    if error.code() == ErrorCode::Fenced {
                        process.count(call, "fenced");
                    } else {
                        process.failed(call, &error)?;
                    }
                    return Ok(false);
                }
            };
            for (index, position) in sent.indexes.clone().zip(first..) {
                output.store(index, Placement { position, epoch })?;
            }
            output.progress = output.progress.max(sent.progress);
            process.count(call, if sent.is_resent { "resent" } else { "stored" });
            if process.random.chance(RESEND_PPM) {
                sent.ticket = process.submit(LogRequest::Write(sent.write.clone()));
                (sent.is_resent, sent.is_fenced) = (true, epoch < output.epoch);
            } else {
                self.window.pop_front();
            }
        }
        Ok(true)
    }
}
