//! The protocol-independent request logic of one connection. Its inputs are the client's operations
//! and the replica's answers. Its outputs are replies to the client and requests to the replica.
//!
//! The dispatcher performs no I/O and reads no clock, so the simulator runs it unchanged.
//!
//! Its memory is bounded. Requests in flight are limited by the node's
//! [`Limits`](protocol::Limits), and unread output by `UNWRITTEN_BYTES_MAX` plus one reply. The
//! [`Budget`](crate::limits::budget::Budget) bounds the sum over all connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use bytes::BytesMut;
use protocol::{Error, ErrorCode, IfNotLeader, Request, Response, kind};
use replica::{Input, ReplyTo};
use state::ApplyBudget;

use self::cursors::Cursors;
use self::inflight::{Confirmed, Inflight, PendingRequest, Read, Route, Slot};
use self::watch_output::WatchOutput;
use self::znodes::ZnodeLink;
pub use self::znodes::connection::ZnodeConnection;
use crate::access::authorizer::Authorizer;
use crate::api::op::{Busy, Envelope, Op};
use crate::api::op_result::OpResult;
use crate::api::output::{Output, OutputQueue};
use crate::api::sink::ReplySink;
use crate::api::source::Source;
use crate::authenticator::Caller;
use crate::clients::{ClientRegistration, Closing};
use crate::limits::budget::{BudgetShare, Holder, Pool, SMALL_BYTES, Traffic};
use crate::limits::inline_slots::Load;
use crate::queue::{ClientQueue, Messages};
use crate::read::Usage;
use crate::service::{Service, shutting_down};

mod admin;
mod answers;
mod cursors;
mod execute;
mod expiry;
mod inflight;
mod leases;
mod memory;
mod reads;
#[cfg(test)]
mod tests;
mod topics;
mod watch_output;
mod watches;
mod znodes;

/// Limit on the output that a client has not read yet. At this limit, the connection stops
/// accepting operations and answering reads.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;
/// The retry delay, in milliseconds, that is suggested to a client when the node lacks capacity for
/// its request.
pub(crate) const RETRY_AFTER_MS: u32 = 100;
/// When a batch of requests has at least this many bytes, its commands are encoded into shared
/// buffers instead of one allocation each.
const BATCH_BYTES_MIN: usize = 1 << 10;
/// The size limit of a buffer into which several commands are encoded.
const COMMANDS_BYTES_MAX: usize = 32 << 10;

/// One client connection, after authentication.
///
/// A front end calls, in this order and in a loop:
///
/// 1. [`submit`](Dispatcher::submit) for new operations, while there is
///    [capacity](Dispatcher::has_capacity), and [`receive`](Dispatcher::receive) when the
///    [queue](Dispatcher::queue) is ready;
/// 2. [`process`](Dispatcher::process), also after its client has read some output;
/// 3. [`account`](Dispatcher::account).
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Dispatcher<S> {
    service: Arc<Service>,
    registration: ClientRegistration,
    authorizer: Authorizer,
    /// The number of the [party](crate::limits::party) whose share of the queues this client uses.
    party: u64,
    /// Whether the client's credential has become invalid.
    is_logged_out: bool,
    /// Whether a write in flight was proposed while no restore kept this client from the data.
    has_ordinary_writes: bool,
    closing: Closing,
    out: S,
    share: BudgetShare,
    /// The bytes of client input that the protocol front end has buffered but not submitted yet.
    input_bytes: usize,
    /// The memory that the dispatcher holds even while it is idle.
    fixed_bytes: usize,
    /// The traffic since the last [`Dispatcher::account`].
    pub(crate) traffic: Traffic,
    /// The IDs of the unanswered operations whose replies are no longer needed.
    abandoned: BTreeSet<u64>,
    inflight: Inflight,
    /// The buffer into which the next command is encoded.
    commands: BytesMut,
    /// Whether the `commands` buffer was enlarged for a batch of requests. If so, the next flush
    /// frees the buffer.
    is_batch: bool,
    /// Requests to the replica that the next flush sends.
    inputs: Vec<Input>,
    /// An empty buffer, reused for the next messages taken from the connection's queue.
    messages: Messages,
    /// Linearizable reads submitted since the last flush. They share one read-index confirmation.
    unconfirmed: Vec<Read>,
    /// The number of reads in the previous batch, for which the next batch allocates at once.
    batch_reads: usize,
    /// Read requests that are ready to be answered from the state. They wait for room in the output
    /// buffer.
    confirmed: Confirmed,
    /// Whether a long read was interrupted so that other tasks can run.
    is_unfinished: bool,
    /// The work that reads may still do before other tasks must run.
    read_budget: ApplyBudget,
    cursors: Cursors,
    watch_output: WatchOutput,
    /// The session and the watches of a ZooKeeper client.
    znodes: Option<Box<ZnodeLink>>,
}

impl Service {
    /// Opens a connection for a client that [`Service::authenticate`] has identified as `caller`.
    pub fn open<S: ReplySink>(self: &Arc<Self>, caller: Caller, sink: S) -> Dispatcher<S> {
        let holder = self.budget.holder(Source::default(), false);
        holder.admit(caller.user_name());
        let dispatcher = self.open_within(holder, caller, sink);
        dispatcher.wake_on_eviction();
        dispatcher
    }

    /// Like [`Service::open`], but charges the dispatcher's memory to `holder`.
    pub(crate) fn open_within<S: ReplySink>(
        self: &Arc<Self>,
        holder: Arc<Holder>,
        caller: Caller,
        sink: S,
    ) -> Dispatcher<S> {
        let dispatcher = Dispatcher {
            service: Arc::clone(self),
            registration: self.clients.register(),
            party: holder.party_of(caller.user_name()).number(),
            authorizer: Authorizer::new(caller),
            is_logged_out: false,
            has_ordinary_writes: false,
            closing: Closing::No,
            out: sink,
            share: BudgetShare::new(holder),
            input_bytes: 0,
            fixed_bytes: 0,
            traffic: Traffic::default(),
            abandoned: BTreeSet::new(),
            inflight: Inflight::default(),
            commands: BytesMut::new(),
            is_batch: false,
            inputs: Vec::new(),
            messages: Messages::default(),
            unconfirmed: Vec::new(),
            batch_reads: 0,
            confirmed: Confirmed::default(),
            is_unfinished: false,
            read_budget: Usage::BUDGET,
            cursors: Cursors::default(),
            watch_output: WatchOutput::default(),
            znodes: None,
        };
        dispatcher.wake_at_login_end();
        dispatcher
    }
}

impl<S: ReplySink> Dispatcher<S> {
    /// Sets the client's API and address, which the log shows for refused and slow requests.
    pub(crate) fn set_source(&mut self, source: Source) {
        self.authorizer.set_source(source);
        self.holder().set_source(source);
        self.party = self.holder().party_of(self.authorizer.user_name()).number();
    }

    /// The connection to which the dispatcher's memory is charged.
    #[inline]
    pub(crate) fn holder(&self) -> &Arc<Holder> {
        self.share.memory.holder()
    }

    /// Makes an eviction of the connection signal its [queue](Dispatcher::queue).
    fn wake_on_eviction(&self) {
        self.holder().wake_on_eviction(&Waker::from(self.queue()));
    }

    /// Charges `bytes` for as long as the dispatcher exists.
    pub(crate) fn set_fixed_bytes(&mut self, bytes: usize) {
        self.fixed_bytes = bytes;
        self.account(self.input_bytes);
    }

    /// The client's API and address.
    pub(crate) fn source(&self) -> Source {
        self.authorizer.source()
    }

    /// Records the name in a native client's handshake, by which an importer identifies itself.
    pub fn set_client_name(&mut self, name: &str) {
        self.authorizer.set_client_name(name);
    }

    /// Records the protocol version of a native client.
    pub(crate) fn set_protocol_version(&mut self, version: u16) {
        self.authorizer.set_protocol_version(version);
    }

    /// Replaces the authenticated client. Requires: no operation is in flight.
    pub fn set_caller(&mut self, caller: Caller) {
        let source = self.source();
        if let Some(user) = caller.user_name() {
            self.holder().admit(Some(user));
        }
        self.authorizer = Authorizer::new(caller);
        self.set_source(source);
        self.wake_at_login_end();
    }

    /// The service that the connection belongs to.
    pub fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Returns the reply sink, which buffers the connection's output.
    pub fn sink(&self) -> &S {
        &self.out
    }

    /// Returns the reply sink, from which the protocol front end takes the connection's output.
    pub(crate) fn sink_mut(&mut self) -> &mut S {
        &mut self.out
    }

    /// The queue that signals when [`Dispatcher::receive`] must be called.
    pub fn queue(&self) -> Arc<ClientQueue> {
        Arc::clone(&self.registration.queue)
    }

    /// Returns true if the connection can accept another operation.
    ///
    /// Blocking lock acquisitions and waiting watches do not count toward the in-flight limit.
    /// Otherwise they could fill the limit and keep the client from sending the lock release that
    /// would unblock them.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        let limits = &self.service.limits;
        let requests = self.inflight.requests + self.queued_requests();
        let bytes = self.inflight.bytes + self.confirmed.bytes;
        requests < limits.inflight_requests_max as usize
            && bytes < u64::from(limits.inflight_bytes_max)
            && (bytes < SMALL_BYTES as u64 || !self.share.is_nearly_full())
            && self.has_output_room()
    }

    /// Whether the node's memory budget has room for a request of this size. A front end checks
    /// this before it buffers a large request.
    pub(crate) fn has_memory_for(&self, bytes: usize) -> bool {
        self.share.memory.has_room(Pool::Requests, bytes)
    }

    /// Submits an operation. A follower forwards writes and keep-alives to the leader.
    pub fn submit(&mut self, id: u64, op: impl Into<Op>) -> Result<(), Busy> {
        if !self.has_capacity() {
            return Err(Busy);
        }
        self.submit_accepted(id, op.into());
        Ok(())
    }

    /// Submits an operation that the front end accepted from its client while the connection had
    /// capacity. The capacity may have run out since then, for example because a watch has begun to
    /// read values from disk. The connection then exceeds its limits by this one operation.
    pub fn submit_accepted(&mut self, id: u64, op: Op) {
        assert!(!self.abandoned.contains(&id), "a cancellation never reaches a later operation");
        let (bytes, if_not_leader) = (op.estimated_bytes(), IfNotLeader::Relay);
        self.traffic.requests += 1;
        self.start(Envelope { id, bytes, if_not_leader }, op);
    }

    /// See [`Handle::abandon`](crate::Handle::abandon).
    pub fn abandon(&mut self, id: u64) {
        self.abandoned.insert(id);
    }

    /// Submits a request of the native protocol; `kind` is its frame type. Equivalent to
    /// [`Dispatcher::start`], but avoids moving the request into an [`Op`].
    #[inline]
    pub(crate) fn submit_request(&mut self, envelope: Envelope, kind: u8, request: Request) {
        let pending = PendingRequest::new(envelope.id, envelope.bytes, kind, Route::Reply);
        self.start_request(pending, envelope.if_not_leader, request);
    }

    /// Announces that about `bytes` of requests will be submitted before the next flush, so that
    /// their commands can share allocations.
    pub(crate) fn expect_batch(&mut self, bytes: usize) {
        if bytes >= BATCH_BYTES_MIN {
            // Reserve up to twice the size of the requests, because an encoded command is somewhat
            // longer than the request that it came from.
            self.commands = BytesMut::with_capacity(COMMANDS_BYTES_MAX.min(2 * bytes));
            self.is_batch = true;
        }
    }

    /// Replies with `error` to a request that the front end could not decode or admit. The metrics
    /// count the failure under `kind`, the request's type in the native protocol.
    pub(crate) fn reject_frame(&mut self, id: u64, kind: u8, error: Error) {
        if kind == kind::WATCH_OPEN {
            // The client treats an error with the ID of a watch stream as the end of that stream,
            // so close the stream here too.
            self.remove_stream(id);
        }
        self.fail(PendingRequest::new(id, 0, kind, Route::Reply), error);
    }

    /// Sends the submitted operations to the replica, as one batch.
    #[inline]
    pub(crate) fn flush(&mut self) {
        if std::mem::take(&mut self.is_batch) {
            // Free the batch's command buffer, so that an idle connection does not keep it.
            self.commands = BytesMut::new();
        }
        self.request_confirmation();
        if self.closing != Closing::No {
            self.fail_outstanding();
        } else if !self.inputs.is_empty() {
            if self.inflight.bytes > SMALL_BYTES as u64 {
                self.mark_last_command();
            }
            self.service.inbox.push_all(&mut self.inputs);
        }
    }

    /// Answers reads and serves watches while the output buffer has room, and sends the submitted
    /// operations to the replica.
    pub fn process(&mut self) {
        (self.is_unfinished, self.read_budget) = (false, Usage::BUDGET);
        self.authorizer.refresh(&self.service);
        self.watch_output.observe(self.out.unwritten_bytes());
        self.request_confirmation();
        if !self.abandoned.is_empty() {
            self.fail_abandoned_reads();
        }
        if self.has_login_ended() {
            self.interrupt_reads();
        }
        self.answer_reads();
        if !self.cursors.is_idle() {
            self.serve_watches();
        }
        self.flush();
    }

    /// Whether [`Dispatcher::process`] interrupted a long read. If so, the front end must yield to
    /// other tasks and call `process` again.
    pub fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    /// Returns true if [`Dispatcher::process`] can answer a read or serve a watch right now.
    #[inline]
    pub(crate) fn has_ready_work(&self) -> bool {
        self.may_answer_read() || self.may_serve_watch()
    }

    /// Returns the number of unanswered operations. Watch streams and long polls that wait for
    /// changes are not counted.
    pub fn requests(&self) -> usize {
        let waiting = self.inflight.waiting - self.inflight.waiting_watches;
        self.inflight.requests + waiting + self.queued_requests()
    }

    /// Whether the client's credential has become invalid and all its requests are answered. The
    /// front end then closes the connection, because the client must log in again.
    fn is_logged_out(&self) -> bool {
        self.is_logged_out && self.requests() == 0
    }

    /// Handles a stop or failure of the replica. Each watch reports its progress and then fails. A
    /// pending request fails if it certainly had no effect, and otherwise gets no reply.
    /// [`Dispatcher::process`] still answers the linearizable reads whose read index is already
    /// confirmed.
    pub fn close(&mut self, closing: Closing) {
        assert_ne!(closing, Closing::No);
        self.receive();
        self.closing = closing;
        self.interrupt_watches(&shutting_down());
        self.fail_outstanding();
    }

    /// Returns true if the connection was [closed](Dispatcher::close) and will produce no more
    /// output.
    pub(crate) fn is_drained(&self) -> bool {
        self.closing != Closing::No && self.confirmed.is_empty()
    }

    /// Whether the client's login is currently valid, or it needs none.
    pub(crate) fn is_logged_in(&mut self) -> bool {
        self.authorizer.refresh(&self.service);
        self.authorizer.is_logged_in() && !self.has_login_ended()
    }

    /// Fails unless the client has administrator permissions.
    pub(crate) fn check_admin(&mut self) -> Result<(), Error> {
        self.authorizer.refresh(&self.service);
        self.check_login_end()?;
        self.authorizer.check_admin()
    }

    /// The user ID and the credential that the client's commands carry.
    pub(crate) fn principal(&self) -> (u64, state::Credential) {
        (self.authorizer.user(), self.authorizer.credential())
    }

    pub(crate) fn load(&self) -> Load {
        let requests_bytes = usize::try_from(self.inflight.held_bytes()).unwrap_or(usize::MAX);
        Load {
            waits: self.inflight.requests > 0,
            bytes: requests_bytes.saturating_add(self.unwritten_bytes()),
            has_more: self.is_unfinished || self.confirmed.len() + self.cursors.ready() > 1,
            requests: self.share.node_requests(),
        }
    }

    #[cold]
    fn fail_abandoned_reads(&mut self) {
        for _ in 0..self.confirmed.len() {
            let read = self.confirmed.pop().expect("the queue has that many reads");
            if self.abandoned.contains(&read.pending.id) {
                self.fail(read.pending, canceled());
            } else {
                self.confirmed.push(read);
            }
        }
    }

    /// The number of requests that are queued in this connection rather than at the replica.
    fn queued_requests(&self) -> usize {
        self.unconfirmed.len() + self.confirmed.len() + self.inflight.local
    }

    /// Records a request to the replica as in flight, and returns the address to which the replica
    /// must send the answer.
    fn register(&mut self, slot: Slot) -> ReplyTo {
        ReplyTo::new(self.registration.client, self.inflight.insert(slot))
    }

    fn fail(&mut self, pending: PendingRequest, error: Error) {
        self.reply(pending, &Response::Error(error));
    }

    fn reply(&mut self, pending: PendingRequest, reply: &Response) {
        match (pending.route, reply) {
            (Route::Stream, Response::Error(error)) => {
                self.out.watch_failed(pending.id, error.clone());
            }
            (Route::Reply | Route::Stream, _) => self.out.reply(pending.id, reply),
        }
        if let Response::Error(error) = reply {
            self.service.clients.counters.requests.failed(pending.kind, error.code);
        } else {
            self.count_done(pending);
        }
    }

    /// Answers an operation that the native protocol lacks.
    fn reply_value(&mut self, pending: PendingRequest, value: OpResult) {
        self.out.value(pending.id, value);
        self.count_done(pending);
    }

    fn count_done(&self, pending: PendingRequest) {
        let requests = &self.service.clients.counters.requests;
        requests.done(self.registration.client.0, pending.kind, pending.since);
    }

    /// Returns the size of the output that the client has not read yet. Replies that still need
    /// values from disk are included.
    fn unwritten_bytes(&self) -> usize {
        self.out.unwritten_bytes() + self.inflight.fetch_bytes
    }

    /// Returns true if the client's unread output is below its limit. The limit depends on the
    /// node's free memory, but is at least `SMALL_BYTES`. Small output therefore skips the check of
    /// the shared budget.
    #[inline]
    fn has_output_room(&self) -> bool {
        let bytes = self.unwritten_bytes();
        bytes < SMALL_BYTES || bytes < self.unwritten_bytes_max()
    }

    fn unwritten_bytes_max(&self) -> usize {
        if self.share.is_nearly_full() { SMALL_BYTES } else { UNWRITTEN_BYTES_MAX }
    }

    /// Fails if the connection has reached its limit on blocking lock acquisitions and waiting
    /// watches. `bytes` is the size of the new request.
    fn check_waiting(&self, bytes: u64) -> Result<(), Error> {
        self.check_watch_memory(bytes, ErrorCode::TooManyRequests)?;
        let (limits, waiting) = (&self.service.limits, self.inflight.waiting);
        if waiting < limits.inflight_requests_max as usize
            && self.inflight.waiting_bytes + bytes <= u64::from(limits.inflight_bytes_max)
        {
            return Ok(());
        }
        let message = format!(
            "this connection has reached its limit of {waiting} pending lock acquisitions and \
             watches; cancel some, or use another connection"
        );
        Err(Error::not_done(ErrorCode::TooManyRequests, message))
    }

    fn cluster_time_ms(&self) -> u64 {
        self.service.cluster_time_ms()
    }
}

impl Dispatcher<OutputQueue> {
    /// Returns the next output, if there is one. When no output is queued, first calls `receive`,
    /// `process` and `account` to produce more.
    pub fn poll(&mut self) -> Option<Output> {
        let has_input = !self.inputs.is_empty() || !self.unconfirmed.is_empty();
        if has_input || self.out.unwritten_bytes() == 0 {
            self.receive();
            self.process();
            self.account(self.input_bytes);
        }
        self.take_output()
    }

    /// Returns the next output that is already queued.
    pub fn take_output(&mut self) -> Option<Output> {
        let output = self.out.pop(|| self.service.revision());
        if !self.abandoned.is_empty()
            && let Some(Output::Reply { id, .. } | Output::Value { id, .. }) = &output
        {
            self.abandoned.remove(id);
        }
        output.or_else(|| self.end().map(Output::Closed))
    }

    /// The reason why the connection has ended, if it has.
    fn end(&self) -> Option<Error> {
        match self.closing {
            Closing::No => {
                let has_ended = self.is_logged_out() && !self.authorizer.is_logged_in();
                has_ended.then(|| self.authorizer.login_error()).or_else(|| self.login_end())
            }
            _ if !self.is_drained() => None,
            Closing::Stopped => Some(shutting_down()),
            Closing::Failed => Some(Error::unknown(ErrorCode::Unavailable, "this node has failed")),
        }
    }
}

fn canceled() -> Error {
    Error::unknown(ErrorCode::Timeout, "the client has canceled the call")
}

/// The error for a request or reply for which its connection gets no memory.
pub(crate) fn no_memory() -> Error {
    let message = "this node has reached its memory limit for requests and responses \
        (--client-bytes-max, or less while the node is short of memory); retry later";
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}
