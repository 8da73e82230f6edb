//! One attempt to send a snapshot: reads the checkpoint, has the worker thread assemble each chunk,
//! reads the values that the chunk still lacks, and sends it.
//!
//! Invariant: at most one disk read or job is in flight.

use bytes::Bytes;
use engine::disk::Disk;
use engine::{CheckpointInfo, ReadError};
use raft::{Lane, Link, Micros, NodeId, SendId};

use super::chunk::{Chunk, chunk_bytes};
use super::stream::Stream;
use super::window::TransferWindow;
use crate::context::Context;
use crate::input::Outbox;
use crate::pacer::Pacer;
use crate::peer_message::PeerMessage;
use crate::values::{Purpose, Values};
use crate::worker::Task;

/// A flag in the ID of a checkpoint read. It keeps these IDs apart from the IDs of the Raft core's
/// log reads.
pub(super) const READ_ID_BIT: u64 = 1 << 63;

/// Checkpoint bytes per read, which the worker expands in a few milliseconds.
const READ_BYTES: usize = 256 << 10;

/// A receiver's request for as many chunks after `offset` as the window allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) offset: u64,
    /// The receiver's revision. The sender may omit the current values written up to it.
    pub(crate) reuse_upto: u64,
}

#[derive(Debug)]
pub(super) struct Outgoing {
    send: SendId,
    pub(super) peer: NodeId,
    pub(super) link: Link,
    pub(super) info: CheckpointInfo,
    /// The offset of the next chunk.
    pub(super) offset: u64,
    step: Step,
    window: TransferWindow,
}

#[derive(Debug)]
enum Step {
    /// The receiver has not asked for anything yet.
    Offered,
    Idle(Box<Stream>),
    ReadingBody(Box<Stream>),
    Expanding(Task<Result<Box<Stream>, &'static str>>),
    Assembling(Task<(Box<Stream>, Chunk)>),
    ReadingValues(Box<Stream>, Chunk),
    Assembled(Box<Stream>, Chunk),
    /// Every chunk is sent.
    Done,
    Failed,
}

impl Outgoing {
    pub(super) fn new(send: SendId, peer: NodeId, link: Link, info: CheckpointInfo) -> Outgoing {
        let window = TransferWindow::default();
        Outgoing { send, peer, link, info, offset: 0, step: Step::Offered, window }
    }

    /// Handles a request, and returns whether it can be served. The first one may resume at any
    /// offset.
    pub(super) fn request(&mut self, request: Request, now: Micros) -> bool {
        let Request { offset, reuse_upto } = request;
        if matches!(self.step, Step::Offered) {
            self.offset = offset;
            self.step = Step::Idle(Stream::new(self.info.body_bytes, offset, reuse_upto).into());
        }
        if matches!(self.step, Step::Failed) || offset > self.offset {
            return false;
        }
        self.window.acknowledged(offset, now);
        true
    }

    /// Handles a completed read of checkpoint bytes.
    pub(super) fn body_arrived(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        result: Result<Bytes, ReadError>,
    ) -> Result<(), String> {
        let Step::ReadingBody(mut stream) = std::mem::replace(&mut self.step, Step::Failed) else {
            unreachable!("the attempt waits for its read")
        };
        let bytes = result.map_err(|error| error.to_string())?;
        self.step = Step::Expanding(cx.worker.spawn(move || stream.push(&bytes).map(|()| stream)));
        Ok(())
    }

    /// Handles a completed read of the values that the next chunk lacks.
    pub(super) fn values_arrived(
        &mut self,
        values: Vec<Result<Bytes, ReadError>>,
    ) -> Result<(), String> {
        let Step::ReadingValues(stream, mut chunk) =
            std::mem::replace(&mut self.step, Step::Failed)
        else {
            unreachable!("the attempt waits for its read")
        };
        chunk.fill(values).map_err(|error| error.to_string())?;
        self.step = Step::Assembled(stream, chunk);
        Ok(())
    }

    /// Does everything that needs no waiting. After an error, no more chunks are sent.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        pacer: &mut Pacer,
        values: &mut Values,
    ) -> Result<(), String> {
        self.step = match std::mem::replace(&mut self.step, Step::Failed) {
            Step::Expanding(task) => match task.take() {
                Some(stream) => self.start_next(cx, stream?, pacer),
                None => Step::Expanding(task),
            },
            Step::Assembling(task) => match task.take() {
                Some((stream, chunk)) if chunk.holes.wanted.is_empty() => {
                    self.send(cx, stream, chunk, pacer)
                }
                Some((stream, mut chunk)) => {
                    let wanted = std::mem::take(&mut chunk.holes.wanted);
                    values.read(cx.engine, Purpose::Snapshot(self.send), wanted);
                    Step::ReadingValues(stream, chunk)
                }
                None => Step::Assembling(task),
            },
            Step::Assembled(stream, chunk) => self.send(cx, stream, chunk, pacer),
            Step::Idle(stream) => self.start_next(cx, stream, pacer),
            step @ (Step::Offered
            | Step::ReadingBody(_)
            | Step::ReadingValues(..)
            | Step::Done
            | Step::Failed) => step,
        };
        Ok(())
    }

    /// Starts the work on the next chunk, if flow control and pacing allow it.
    fn start_next(
        &self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        mut stream: Box<Stream>,
        pacer: &mut Pacer,
    ) -> Step {
        let bytes = chunk_bytes(&self.window, pacer);
        if !self.window.has_room() || !pacer.admits(cx.now) {
            return Step::Idle(stream);
        }
        if let Some(offset) = stream.next_read(bytes) {
            let id = READ_ID_BIT | self.send.0;
            cx.engine.read_checkpoint(id, self.info.at.index, offset, READ_BYTES);
            return Step::ReadingBody(stream);
        }
        let reader = cx.engine.reader();
        Step::Assembling(cx.worker.spawn(move || {
            let chunk = stream.next_chunk(bytes, &reader.for_batch());
            (stream, chunk)
        }))
    }

    fn send(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        stream: Box<Stream>,
        chunk: Chunk,
        pacer: &mut Pacer,
    ) -> Step {
        let (send, offset, total) = (self.send, self.offset, stream.total());
        let bytes = chunk.bytes.len();
        let message = PeerMessage::SnapshotChunk { send, offset, total, bytes: chunk.bytes.into() };
        self.offset += bytes as u64 + chunk.omitted_bytes;
        pacer.sent(bytes, cx.now);
        self.window.sent(self.offset, bytes, cx.now);
        cx.out.send(self.peer, self.link, Lane::Bulk, message);
        // An empty chunk tells the receiver that its offset is beyond the end.
        if self.offset >= total || bytes == 0 {
            return Step::Done;
        }
        self.start_next(cx, stream, pacer)
    }
}
