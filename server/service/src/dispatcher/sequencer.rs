//! Enforces request order on a FIFO connection: decides when an operation may start and when a
//! reply may be sent.
//!
//! Operations start in groups called runs. Consecutive writes form one run, because the log
//! preserves their order. Consecutive linearizable reads form one run, because each sees a state at
//! least as new as the previous one saw. A run starts only after all replies of the previous run
//! have been sent. A read therefore sees all earlier writes of its connection and no later write.

use std::collections::VecDeque;
use std::sync::Arc;

use protocol::{Error, ItemRef, Response};

use crate::op::{Envelope, Op, Order};
use crate::requests::{Access, access_of};
use crate::sink::ReplySink;
use crate::value::Value;
use crate::watch::EventPage;

/// An operation that has started, but whose reply has not been sent yet.
#[derive(Debug)]
struct Started {
    id: u64,
    reply: Option<Value>,
}

/// Enforces FIFO order on a connection by delaying the start of operations and the sending of
/// replies.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    held: VecDeque<(Envelope, Op)>,
    held_bytes: u64,
    /// The operations that have started and whose replies have not been sent, in submission order.
    run: VecDeque<Started>,
    /// The kind of the running operations: all are writes, or all are linearizable reads. `None`
    /// for an operation that must run alone.
    access: Option<Access>,
    /// The revisions assigned to the oldest replies in `run`. A reply gets its revision when it and
    /// all earlier replies are complete, so revisions never decrease.
    revisions: VecDeque<u64>,
    reply_bytes: usize,
}

impl Sequencer {
    pub(super) fn hold(&mut self, envelope: Envelope, op: Op) {
        self.held_bytes += envelope.bytes;
        self.held.push_back((envelope, op));
    }
}

/// Buffers each reply until all earlier replies have been sent.
impl ReplySink for Sequencer {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        self.value(request_id, Value::Response(reply.clone()));
    }

    fn value(&mut self, request_id: u64, value: Value) {
        self.reply_bytes += value.estimated_bytes();
        let mut unstamped = self.run.range_mut(self.revisions.len()..);
        match unstamped.find(|it| it.id == request_id && it.reply.is_none()) {
            Some(started) => started.reply = Some(value),
            // No started operation has this ID, because the front end used one ID for both a watch
            // stream and a request. Queue the reply at the end.
            None => self.run.push_back(Started { id: request_id, reply: Some(value) }),
        }
    }

    fn unwritten_bytes(&self) -> usize {
        self.reply_bytes
    }

    fn held_bytes(&mut self) -> usize {
        self.reply_bytes
    }
}

/// The output path of a connection. On a FIFO connection, replies pass through a [`Sequencer`]
/// before they reach the sink. Watch events, watch failures, cancellation replies, progress reports
/// and keep-alive results always go directly to the sink.
#[derive(Debug)]
pub(super) struct Outlet<S> {
    pub(super) sink: S,
    pub(super) sequencer: Option<Box<Sequencer>>,
}

impl<S: ReplySink> Outlet<S> {
    pub(super) fn new(sink: S, order: Order) -> Outlet<S> {
        Outlet { sink, sequencer: (order == Order::Fifo).then(Box::default) }
    }

    /// Returns the backlog of a FIFO connection as a count and a size in bytes. The count covers
    /// unstarted operations and replies that are ready to send. The size covers only the unstarted
    /// operations.
    #[inline]
    pub(super) fn held_ops(&self) -> (usize, u64) {
        let sequencer = self.sequencer.as_ref();
        sequencer.map_or((0, 0), |it| (it.held.len() + it.revisions.len(), it.held_bytes))
    }

    /// Returns the next held operation of a FIFO connection, if the order allows it to start now.
    pub(super) fn start_next(&mut self) -> Option<(Envelope, Op)> {
        let sequencer = self.sequencer.as_mut()?;
        let (_, next) = sequencer.held.front()?;
        let access = if let Op::Request(request) = next { access_of(request) } else { None };
        if !sequencer.run.is_empty() && (access.is_none() || access != sequencer.access) {
            return None;
        }
        let (envelope, op) = sequencer.held.pop_front()?;
        sequencer.held_bytes -= envelope.bytes;
        sequencer.access = access;
        sequencer.run.push_back(Started { id: envelope.id, reply: None });
        Some((envelope, op))
    }

    /// Assigns the current revision to the newly sendable replies of a FIFO connection. A reply is
    /// sendable once it and all earlier replies are complete. Returns the revisions of the first
    /// and last sendable reply, or `None` if no reply is sendable.
    pub(super) fn stamp_replies(&mut self, revision: impl FnOnce() -> u64) -> Option<(u64, u64)> {
        let sequencer = self.sequencer.as_mut()?;
        let stamped = sequencer.revisions.len();
        let complete = sequencer.run.range(stamped..).take_while(|it| it.reply.is_some()).count();
        if complete > 0 {
            sequencer.revisions.resize(stamped + complete, revision());
        }
        Some((*sequencer.revisions.front()?, *sequencer.revisions.back()?))
    }

    /// Passes the oldest buffered reply of a FIFO connection to the sink, which encodes it for the
    /// client.
    ///
    /// Requires: [`Outlet::stamp_replies`] has returned that reply's revision.
    pub(super) fn release_reply(&mut self) {
        let sequencer = self.sequencer.as_mut().expect("only a FIFO connection holds replies");
        let (Some(revision), Some(Started { id, reply: Some(reply) })) =
            (sequencer.revisions.pop_front(), sequencer.run.pop_front())
        else {
            unreachable!("a stamped reply is complete")
        };
        sequencer.reply_bytes -= reply.estimated_bytes();
        if let Value::Response(response) = reply {
            self.sink.ordered_reply(id, revision, response);
        } else {
            self.sink.ordered_value(id, revision, reply);
        }
    }

    /// Returns the ID of the operation that blocks a FIFO connection's output, if any. The oldest
    /// operation blocks the output when it is unanswered and the client has read everything before
    /// it.
    pub(super) fn awaited_id(&self) -> Option<u64> {
        let first = self.sequencer.as_ref()?.run.front()?;
        (first.reply.is_none() && self.sink.unwritten_bytes() == 0).then_some(first.id)
    }

    /// Marks the watch operation `id` as finished, so that later operations of a FIFO connection
    /// may start. A watch operation runs alone and writes to the sink directly. Does nothing if
    /// another operation is running.
    pub(super) fn finish_unbuffered(&mut self, id: u64) {
        if let Some(sequencer) = &mut self.sequencer
            && sequencer.access.is_none()
        {
            sequencer.run.pop_front_if(|first| first.id == id && first.reply.is_none());
        }
    }
}

impl<S: ReplySink> ReplySink for Outlet<S> {
    #[inline]
    fn reply(&mut self, request_id: u64, reply: &Response) {
        match &mut self.sequencer {
            Some(sequencer) => sequencer.reply(request_id, reply),
            None => self.sink.reply(request_id, reply),
        }
    }

    fn value(&mut self, request_id: u64, value: Value) {
        match &mut self.sequencer {
            Some(sequencer) => sequencer.value(request_id, value),
            None => self.sink.value(request_id, value),
        }
    }

    #[inline]
    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        match &mut self.sequencer {
            Some(sequencer) => sequencer.got(request_id, revision, item),
            None => self.sink.got(request_id, revision, item),
        }
    }

    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    ) {
        match &mut self.sequencer {
            Some(sequencer) => sequencer.keys(request_id, revision, list),
            None => self.sink.keys(request_id, revision, list),
        }
    }

    fn events(&mut self, watch_id: u64, page: &Arc<EventPage>) {
        self.sink.events(watch_id, page);
        self.finish_unbuffered(watch_id);
    }

    fn watch_failed(&mut self, watch_id: u64, error: Error) {
        self.sink.watch_failed(watch_id, error);
        self.finish_unbuffered(watch_id);
    }

    fn watch_canceled(&mut self, request_id: u64, watch_id: u64) {
        self.sink.watch_canceled(request_id, watch_id);
        self.finish_unbuffered(request_id);
    }

    fn progress(&mut self, request_id: u64, revision: u64) {
        self.sink.progress(request_id, revision);
        self.finish_unbuffered(request_id);
    }

    fn kept_alive(&mut self, session: u64, ttl_ms: Result<u64, Error>) {
        self.sink.kept_alive(session, ttl_ms);
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        self.sink.unwritten_bytes() + self.sequencer.as_ref().map_or(0, |it| it.reply_bytes)
    }

    #[inline]
    fn held_bytes(&mut self) -> usize {
        self.sink.held_bytes() + self.sequencer.as_ref().map_or(0, |it| it.reply_bytes)
    }
}
