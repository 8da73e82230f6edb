//! Watches that the core keeps open across reconnects and failovers.
//!
//! A watch has one call at a time, which starts at the watch's position and is routed and retried
//! like any other call. The call becomes a stream if its connection accepts one, and a long poll
//! otherwise.
//!
//! A node may leave a waiting request without a response for 31 s, so the call's first attempt gets
//! that much extra time. After a failed attempt, the watch has only its timeout to get a response.
//! Retries therefore do not wait for events, so that a healthy node responds immediately.
//!
//! Invariants:
//! - Only the call's latest attempt delivers events, so no event is duplicated.
//! - The position never decreases, and advances only together with an output.
//! - A watch has no call while its consumer is too far behind, which bounds the buffered events
//!   without stalling the connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::{ChangePosition, EventBatch, Request, Response, StreamRequest, Watch};

use super::class::Class;
use super::conn::SentKind;
use super::{ConnId, Core, Micros, Pending, Role, Target, Ticket};
use crate::Error;

/// The longest time for which a node leaves a waiting watch without a response, in microseconds.
const WATCH_SILENCE_US_MAX: u64 = 31_000_000;

/// The memory that a buffered batch of watch events needs in addition to the encoded events, in
/// bytes.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// Identifies an open watch. The caller chooses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WatchId(pub u64);

/// The parameters of [`Core::open_watch`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WatchSpec {
    /// The keys and the kinds of events to watch. The fields `after` and `wait` of this value are
    /// ignored.
    pub watch: Watch,
    /// The position after which the watch starts.
    pub after: ChangePosition,
    /// The node that serves the watch.
    pub target: Target,
    /// The watch fails once a response is overdue by this many microseconds. A response is due
    /// within 31 s while a node holds the watch. It is due immediately while the watch has no node,
    /// after a lost connection or a rejection, and after a progress request.
    pub timeout_us: u64,
    /// Whether the timeout is up to 25 s longer while a node responds, as during a slow election.
    pub adapts_timeout: bool,
    /// The watch pauses when its unconsumed events exceed this many bytes, and resumes when they
    /// have dropped to half as many. See [`Core::watch_consumed`].
    pub buffer_bytes_max: usize,
}

impl WatchSpec {
    /// The default of [`WatchSpec::buffer_bytes_max`].
    pub const BUFFER_BYTES_DEFAULT: usize = 4 << 20;

    /// Creates the parameters for a watch that follows the leader and has the default buffer.
    pub fn new(watch: Watch, after: ChangePosition, timeout_us: u64) -> WatchSpec {
        let buffer_bytes_max = WatchSpec::BUFFER_BYTES_DEFAULT;
        let (target, adapts_timeout) = (Target::Leader, false);
        WatchSpec { watch, after, target, timeout_us, adapts_timeout, buffer_bytes_max }
    }
}

/// An output of one watch, from [`Core::poll_watch_output`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchOutput {
    /// The next events. A batch without events only advances the position.
    Events {
        /// The events, and the watch's position after them.
        batch: EventBatch,
        /// The amount to pass to [`Core::watch_consumed`] once the batch is consumed.
        buffer_bytes: usize,
    },
    /// The result of [`Core::request_progress`].
    Progress {
        /// A position that is as current as a linearizable read. Earlier outputs contain all events
        /// up to it.
        upto: ChangePosition,
    },
    /// The watch failed and is closed.
    Failed(Error),
}

/// The open watches and their outputs.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    open: BTreeMap<WatchId, OpenWatch>,
    outputs: VecDeque<(WatchId, WatchOutput)>,
    /// The watches with an attempt that has failed since the last tick. The next tick shortens
    /// their deadlines.
    interrupted: BTreeSet<WatchId>,
}

#[derive(Clone, Debug)]
struct OpenWatch {
    /// The watch's parameters. `spec.after` advances to the position of the latest output.
    spec: WatchSpec,
    /// The stream or poll that delivers events; `None` while the watch is paused.
    call: Option<Ticket>,
    /// Whether an attempt of `call` has failed since the last batch.
    is_retrying: bool,
    /// Whether the latest attempt of `call` is a poll that was sent after the pending progress
    /// request, so that its response can answer that request.
    call_answers_progress: bool,
    /// Whether a [`Core::request_progress`] call is still waiting for its result.
    wants_progress: bool,
    /// An extra, non-waiting poll that checks whether the watch has caught up, while `call` is a
    /// long poll.
    progress_poll: Option<Ticket>,
    /// The total `buffer_bytes` of the outputs that have not been consumed.
    buffered_bytes: usize,
}

impl OpenWatch {
    fn request(&self, wait: bool) -> Watch {
        Watch { after: Some(self.spec.after), wait, ..self.spec.watch.clone() }
    }

    /// Returns whether the node may delay its next response until there are events.
    fn may_wait(&self) -> bool {
        !self.wants_progress && !self.is_retrying
    }

    fn deadline(&self, now: Micros) -> Micros {
        let silence_us = if self.may_wait() { WATCH_SILENCE_US_MAX } else { 0 };
        now.plus(silence_us).plus(self.spec.timeout_us)
    }
}

impl Watches {
    /// Returns when [`Core::tick_watches`] must run: immediately after a failed attempt, otherwise
    /// never.
    pub(super) fn wake_at(&self) -> Micros {
        if self.interrupted.is_empty() { Micros::NEVER } else { Micros(0) }
    }

    /// Records that an attempt of a watch's call has failed and will be retried.
    pub(super) fn record_failed_attempt(&mut self, id: WatchId) {
        self.get_mut(id).is_retrying = true;
        self.interrupted.insert(id);
    }

    fn get_mut(&mut self, id: WatchId) -> &mut OpenWatch {
        self.open.get_mut(&id).expect("a watch outlives its calls")
    }
}

impl Core {
    /// Opens a watch, which delivers events through [`Core::poll_watch_output`] until it fails or
    /// is closed.
    ///
    /// # Panics
    ///
    /// Panics if a watch with this ID is open.
    pub fn open_watch(&mut self, now: Micros, id: WatchId, spec: WatchSpec) {
        assert!(!self.watches.open.contains_key(&id), "{id:?} is already open");
        if self.watches.open.len() >= self.waits_max {
            let error = self.too_many_waits(Class::Watch);
            return self.watches.outputs.push_back((id, WatchOutput::Failed(error)));
        }
        let watch = OpenWatch {
            spec,
            call: None,
            is_retrying: false,
            call_answers_progress: false,
            wants_progress: false,
            progress_poll: None,
            buffered_bytes: 0,
        };
        self.watches.open.insert(id, watch);
        self.start_watch_call(now, id);
        self.send_waiting(now);
    }

    /// Closes a watch and cancels its stream. Outputs that are already queued remain. Does nothing
    /// if the watch is not open.
    pub fn close_watch(&mut self, now: Micros, id: WatchId) {
        if self.watches.open.contains_key(&id) {
            self.stop_watch_calls(now, id);
            self.watches.open.remove(&id);
        }
    }

    /// Requests a [`WatchOutput::Progress`]. Does nothing if the watch is not open, or if an
    /// earlier request has no result yet.
    pub fn request_progress(&mut self, now: Micros, id: WatchId) {
        let Some(watch) = self.watches.open.get_mut(&id).filter(|watch| !watch.wants_progress)
        else {
            return;
        };
        watch.wants_progress = true;
        // If the watch is paused or its call is unsent, `send_watch_call` sends the progress
        // request later.
        let Some(ticket) = watch.call else { return };
        let deadline = watch.deadline(now);
        self.set_deadline(ticket, deadline);
        match self.pending.get(ticket.0).and_then(|pending| pending.sent_on) {
            Some((conn, stream)) if self.conn(conn).stream_call(stream).is_some() => {
                self.send_progress_request(now, conn, stream);
            }
            // A long poll cannot be canceled, and would count against the in-flight limit for up to
            // 30 s if it were replaced. It therefore stays, and a second poll checks whether the
            // watch has caught up.
            Some(_) => self.start_progress_poll(id),
            None => {}
        }
        self.send_waiting(now);
    }

    /// Reports that the application has consumed batches with a total of `buffer_bytes`, which may
    /// resume a paused watch. The caller may delay the report until it amounts to half of
    /// [`WatchSpec::buffer_bytes_max`].
    pub fn watch_consumed(&mut self, now: Micros, id: WatchId, buffer_bytes: usize) {
        let Some(watch) = self.watches.open.get_mut(&id) else { return };
        watch.buffered_bytes = watch.buffered_bytes.saturating_sub(buffer_bytes);
        if watch.call.is_none() && watch.buffered_bytes <= watch.spec.buffer_bytes_max / 2 {
            self.start_watch_call(now, id);
            self.send_waiting(now);
        }
    }

    /// Returns the next output of any watch. While watches are open, call this after every input
    /// until it returns `None`.
    pub fn poll_watch_output(&mut self) -> Option<(WatchId, WatchOutput)> {
        self.watches.outputs.pop_front()
    }

    /// Limits each interrupted watch to its timeout. This never postpones a deadline, so repeated
    /// failures cannot keep a watch open.
    pub(super) fn tick_watches(&mut self, now: Micros) {
        while let Some(id) = self.watches.interrupted.pop_first() {
            if let Some(watch) = self.watches.open.get(&id)
                && let Some(ticket) = watch.call
            {
                let pending = self.pending.get(ticket.0).expect("a watch's call is pending");
                self.set_deadline(ticket, pending.deadline.min(watch.deadline(now)));
            }
        }
    }

    /// Returns the ID of a watch if the call `ticket` is that watch's stream or long poll. Returns
    /// `None` for any other call.
    pub(super) fn watch_of(&self, ticket: Ticket) -> Option<WatchId> {
        if let Role::Watch(id) = self.pending.get(ticket.0)?.role { Some(id) } else { None }
    }

    fn start_watch_call(&mut self, now: Micros, id: WatchId) {
        let watch = self.watches.get_mut(id);
        let request = Request::Watch(watch.request(true));
        let (target, deadline) = (watch.spec.target.clone(), now.plus(watch.spec.timeout_us));
        let adapts_timeout = watch.spec.adapts_timeout;
        let (endpoint, call) =
            (self.endpoint_of(&target), Pending::new(request, Role::Watch(id), deadline));
        let ticket = self.enqueue(Pending { endpoint, ..call });
        if adapts_timeout {
            self.adapt_deadline(ticket);
        }
        let previous = self.watches.get_mut(id).call.replace(ticket);
        assert!(previous.is_none(), "a watch has one call at a time");
    }

    /// Starts an extra, non-waiting poll that checks whether the watch has caught up. The poll has
    /// no deadline, because the deadline of the watch's main call already limits the wait.
    fn start_progress_poll(&mut self, id: WatchId) {
        let watch = self.watches.get_mut(id);
        let request = Request::Watch(Watch { keys_only: true, ..watch.request(false) });
        let target = watch.spec.target.clone();
        let endpoint = self.endpoint_of(&target);
        let poll = Pending::new(request, Role::ProgressPoll(id), Micros::NEVER);
        let ticket = self.enqueue(Pending { endpoint, ..poll });
        self.watches.get_mut(id).progress_poll = Some(ticket);
    }

    fn stop_progress_poll(&mut self, id: WatchId) {
        if let Some(ticket) = self.watches.get_mut(id).progress_poll.take() {
            self.remove(ticket);
        }
    }

    fn stop_watch_calls(&mut self, now: Micros, id: WatchId) {
        self.stop_progress_poll(id);
        if let Some(ticket) = self.watches.get_mut(id).call.take() {
            self.cancel_stream(now, ticket);
            self.remove(ticket);
        }
    }

    /// Sends a watch's call from the watch's current position, as a stream or as a poll.
    pub(super) fn send_watch_call(
        &mut self,
        now: Micros,
        conn: ConnId,
        ticket: Ticket,
        id: WatchId,
    ) {
        self.stop_progress_poll(id);
        let is_stream = self.conn(conn).accepts_stream(self.streams_max);
        let watch = self.watches.get_mut(id);
        let wants_progress = watch.wants_progress;
        // The response to a non-waiting poll is linearizable, so it serves a progress request.
        watch.call_answers_progress = wants_progress && !is_stream;
        let request = watch.request(!watch.is_retrying && !watch.call_answers_progress);
        if watch.may_wait() {
            let deadline = watch.deadline(now);
            self.set_deadline(ticket, deadline);
        }
        let pending = self.pending.get_mut(ticket.0).expect("a waiting call is pending");
        pending.request = Request::Watch(request.clone());
        if !is_stream {
            return self.send_request(now, conn, ticket);
        }
        let link = self.conns.get(&conn).expect("the caller checked that the entry exists");
        if let Err(refusal) = link.check(pending) {
            return self.finish(ticket, Err(Error::Refused(refusal)));
        }
        pending.if_not_leader = link.if_not_leader(now);
        let open = StreamRequest::Open(request);
        let stream = self.send_stream_request(now, conn, &open, SentKind::Stream(Some(ticket)));
        let pending = self.pending.get_mut(ticket.0).expect("a waiting call is pending");
        (pending.sent_on, pending.sent_at) = (Some((conn, stream)), now);
        if wants_progress {
            self.send_progress_request(now, conn, stream);
        }
    }

    fn send_progress_request(&mut self, now: Micros, conn: ConnId, stream: u64) {
        self.send_stream_request(
            now,
            conn,
            &StreamRequest::Progress,
            SentKind::Progress { stream },
        );
    }

    /// Cancels the stream of a call, if it has one. The stream's remaining frames are ignored.
    pub(super) fn cancel_stream(&mut self, now: Micros, ticket: Ticket) {
        let sent_on = self.pending.get(ticket.0).and_then(|pending| pending.sent_on);
        if let Some((conn, stream)) = sent_on
            && self.conn_mut(conn).detach_stream(stream)
        {
            let cancel = StreamRequest::Cancel { stream };
            self.send_stream_request(now, conn, &cancel, SentKind::Cancel { stream });
        }
    }

    /// Sends a stream request and returns its ID. Cancels and progress requests do not wait for
    /// capacity, because each stream has at most one of each in flight.
    fn send_stream_request(
        &mut self,
        now: Micros,
        conn: ConnId,
        request: &StreamRequest,
        kind: SentKind,
    ) -> u64 {
        self.conn_mut(conn).send(now, kind, false, |id, out| request.encode_into(id, out))
    }

    /// Handles a batch from a watch's stream or, if `is_stream` is false, the response to its poll.
    pub(super) fn handle_watch_batch(
        &mut self,
        now: Micros,
        id: WatchId,
        mut batch: EventBatch,
        is_stream: bool,
    ) {
        let watch = self.watches.get_mut(id);
        let ticket = watch.call.expect("the batch answers the watch's call");
        // An earlier progress result may have moved the watch past the position of this batch, if
        // the batch has no events. Never move the watch backwards.
        batch.upto = batch.upto.max(watch.spec.after);
        watch.spec.after = batch.upto;
        watch.is_retrying = false;
        let buffer_bytes = BATCH_OVERHEAD_BYTES + batch.encoded_bytes();
        watch.buffered_bytes += buffer_bytes;
        let is_full = watch.buffered_bytes > watch.spec.buffer_bytes_max;
        let deadline = watch.deadline(now);
        let answers_progress = watch.call_answers_progress && !batch.more;
        self.watches.outputs.push_back((id, WatchOutput::Events { batch, buffer_bytes }));

        if is_stream && !is_full {
            return self.set_deadline(ticket, deadline);
        }
        self.stop_watch_calls(now, id);
        if answers_progress {
            self.report_progress(now, id, ChangePosition::default());
        }
        if !is_full {
            self.start_watch_call(now, id);
        }
    }

    /// Handles the response to the extra poll that checks whether a watch has caught up.
    pub(super) fn handle_progress_poll(
        &mut self,
        now: Micros,
        conn: ConnId,
        id: WatchId,
        batch: &EventBatch,
    ) {
        self.stop_progress_poll(id);
        if batch.is_empty() && !batch.more {
            return self.report_progress(now, id, batch.upto);
        }
        // A long poll on this connection is about to deliver the events, and the poll after it
        // answers the progress request. A long poll on another node may be cut off from them.
        let call = self.watches.get_mut(id).call.and_then(|ticket| self.pending.get(ticket.0));
        if call.and_then(|call| call.sent_on).is_some_and(|(waiting_on, _)| waiting_on != conn) {
            self.stop_watch_calls(now, id);
            self.start_watch_call(now, id);
            self.send_waiting(now);
        }
    }

    /// Completes a watch's progress request, given that all events up to `upto` were delivered.
    pub(super) fn report_progress(&mut self, now: Micros, id: WatchId, upto: ChangePosition) {
        let watch = self.watches.get_mut(id);
        assert!(watch.wants_progress, "only a progress request has a progress result");
        watch.wants_progress = false;
        let upto = upto.max(watch.spec.after);
        watch.spec.after = upto;
        if let (Some(ticket), deadline) = (watch.call, watch.deadline(now)) {
            self.set_deadline(ticket, deadline);
        }
        self.watches.outputs.push_back((id, WatchOutput::Progress { upto }));
    }

    /// Closes a watch whose call has ended with an error or with a response that is not a batch.
    pub(super) fn fail_watch(&mut self, id: WatchId, result: Result<Response, Error>) {
        self.stop_progress_poll(id);
        self.watches.open.remove(&id);
        let error = match result {
            Ok(response) => Error::UnexpectedReply { problem: format!("{response:?}") },
            Err(error) => error,
        };
        self.watches.outputs.push_back((id, WatchOutput::Failed(error)));
    }

    /// Forgets a watch's extra progress poll after it failed. The watch's main call then meets the
    /// same failure or times out.
    pub(super) fn fail_progress_poll(&mut self, id: WatchId) {
        self.watches.get_mut(id).progress_poll = None;
    }
}
