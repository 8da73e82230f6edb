//! What a connection does with what has arrived, without a socket and in whatever protocol: requests and answers of the
//! replica in, replies to a [`ReplySink`] and questions to the replica out. The simulator drives it as a real connection does.
//!
//! What it may hold is bounded: requests in flight by the limits of the handshake, a frame that has not arrived whole by
//! the largest body of a request, answers by `UNWRITTEN_BYTES_MAX` and one more. All of that together, over all connections,
//! is bounded by the [`Budget`] of the process.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use protocol::{
    Certainty, Consistency, Error, ErrorCode, Header, Operation, Request, Response, Scan, Tally,
    Watch,
};
use raft::Micros;
use replica::{AcquireWait, Answer, ClientId, Input, Proposal, ReplyTo};
use state::mutant::{self, Mutant};
use state::{HISTORY_LEVEL, Outcome, State, set_principal};

use self::inflight::{Confirmed, Inflight, PendingRequest, Read, Slot};
use crate::admission::Work;
use crate::authenticator::{Caller, permissions_changed};
use crate::authorizer::Authorizer;
use crate::budget::{Budget, BudgetShare, SMALL_BYTES};
use crate::clients::{ClientRegistration, Closing};
use crate::counters::Requests;
use crate::native::Shared;
use crate::native::frames::Frames;
use crate::native::inline::Load;
use crate::queries::{Fetch, Query, QueryStep, TxnRecord, View, answer_exceeds};
use crate::requests::{Plan, plan, reply_of, work_that_can_wait};
use crate::sink::ReplySink;

/// While more than this waits to be written, nothing is read and no read is answered.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;
/// When a client that was refused for want of room may try again, in milliseconds.
pub(crate) const RETRY_AFTER_MS: u32 = 100;
/// About so many bytes of answers are encoded before applying gets a chance to change the state.
const PORTION_BYTES: usize = 64 << 10;

/// For so many gets at the beginning of a portion the index is searched at once.
const PORTION_GETS: usize = 64;

/// One client, from its welcome on.
pub struct Dispatcher<W = Frames> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) registration: ClientRegistration,
    /// Where it comes from, for the log.
    pub(crate) from: Option<SocketAddr>,
    inflight: Inflight,
    pub(crate) sink: W,
    pub(crate) share: BudgetShare,
    authorizer: Authorizer,
    /// Its login has ended while it was connected.
    pub(crate) is_logged_out: bool,
    /// Room for the next commands.
    pub(crate) commands: BytesMut,
    inputs: Vec<Input>,
    answers: Vec<(ReplyTo, Answer)>,
    /// Linearizable reads of this wake-up: they share one ticket.
    reads: Vec<Read>,
    /// Reads that may be answered, from the state as it is then, once there is room for it.
    pub(crate) confirmed: Confirmed,
    /// The last look has left a read unfinished: others come first, on this connection and elsewhere.
    pub(crate) is_unfinished: bool,
    /// Bytes of values that are on their way from the disk.
    fetching_bytes: usize,
}

impl<W: ReplySink> Dispatcher<W> {
    /// Begins after the welcome.
    pub fn begin(
        shared: &Arc<Shared>,
        id: ClientId,
        sink: W,
        budget: Arc<Budget>,
    ) -> Dispatcher<W> {
        Dispatcher {
            shared: Arc::clone(shared),
            registration: shared.clients.enter(id),
            from: None,
            inflight: Inflight::default(),
            sink,
            share: BudgetShare::new(budget),
            authorizer: Authorizer::default(),
            is_logged_out: false,
            commands: BytesMut::new(),
            inputs: Vec::new(),
            answers: Vec::new(),
            reads: Vec::new(),
            confirmed: Confirmed::default(),
            is_unfinished: false,
            fetching_bytes: 0,
        }
    }

    /// The same for a client that has shown who it is.
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> Dispatcher<W> {
        Dispatcher { authorizer: Authorizer::new(caller), ..self }
    }

    /// Whether a read goes on with the next [`work`](Conversation::work).
    pub fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    /// How many requests have no answer yet, but for watches that wait for a change.
    pub fn requests(&self) -> usize {
        let waiting = self.inflight.waiting - self.inflight.watches();
        self.inflight.requests + waiting + self.confirmed.len()
    }

    /// That of what has been asked.
    pub(crate) fn asked_load(&self) -> Load {
        let requests_bytes = usize::try_from(self.inflight.held_bytes()).unwrap_or(usize::MAX);
        Load {
            waits: self.inflight.requests > 0,
            bytes: requests_bytes.saturating_add(self.unwritten_bytes()),
            has_more: self.is_unfinished || self.confirmed.len() > 1,
            requests: self.share.requests_of_all(),
        }
    }

    /// Tells the others what this connection holds.
    pub(crate) fn note_held(&mut self) {
        let requests = self.inflight.held_bytes() + self.confirmed.bytes;
        let requests = usize::try_from(requests).unwrap_or(usize::MAX);
        self.share.hold(requests + self.fetching_bytes + self.sink.held_bytes());
        let reads = self.inflight.reads;
        self.share.count([reads, self.inflight.requests - reads], self.confirmed.len());
    }

    /// The replica is gone: nobody reads values from the disk any more, and what it has left without an answer it had never
    /// taken, unless it has failed.
    pub(crate) fn refuse_rest(&mut self, closing: Closing) {
        self.inputs.clear();
        let reads = std::mem::take(&mut self.reads);
        self.refuse_reads(&reads, shutting_down());
        for number in self.inflight.unanswered(closing) {
            let Some(slot) = self.inflight.leave(number) else { continue };
            match slot {
                Slot::Free { .. } => {}
                Slot::One(pending)
                | Slot::Transaction { pending, .. }
                | Slot::Denial { pending, .. }
                | Slot::Watch { pending, .. }
                | Slot::Acquire(pending) => self.refuse_one(pending, shutting_down()),
                Slot::Reads(reads) => self.refuse_reads(&reads, shutting_down()),
                Slot::Fetch { pending, fetch } => {
                    self.fetching_bytes -= fetch.bytes();
                    self.reply(pending, &fetch.refuse(shutting_down()));
                }
            }
        }
    }

    pub(crate) fn may_read(&self) -> bool {
        let limits = &self.shared.limits;
        self.inflight.requests + self.confirmed.len() < limits.inflight_requests_max as usize
            && self.inflight.bytes + self.confirmed.bytes < u64::from(limits.inflight_bytes_max)
            && self.unwritten_bytes() < self.unwritten_bytes_max()
    }

    /// Begins what a client asks for. It goes on with [`flush`](Conversation::hand_on).
    pub(crate) fn ask(&mut self, header: Header, request: Request) {
        self.authorizer.refresh(&self.shared);
        let user = self.authorizer.check_user();
        self.is_logged_out = user.is_err();
        let work = work_that_can_wait(&request);
        if work.is_some_and(|work| self.is_crowded(work)) {
            return self.refuse_one(PendingRequest::of(header), overloaded());
        }
        if work != Some(Work::Read) {
            self.authorizer.note_leader(&self.shared);
        }
        let valid = request.validate(&self.shared.limits).and(user);
        match valid.and_then(|()| plan(request, &self.authorizer, &mut self.commands)) {
            Ok(plan) => self.execute(header, plan),
            Err(error) => self.reject(PendingRequest::of(header), error),
        }
    }

    /// Rejects a request that was checked against this node's state. That state may lag, so a
    /// denial waits for the same confirmation as a linearizable read.
    fn reject(&mut self, pending: PendingRequest, error: Error) {
        if error.code != ErrorCode::PermissionDenied || mutant::is(Mutant::DenialNotConfirmed) {
            return self.refuse_one(pending, error);
        }
        let generation = self.authorizer.generation();
        let reply_to = self.enter(Slot::Denial { pending, error: Box::new(error), generation });
        self.inputs.push(Input::Read(reply_to));
    }

    fn take_denial(
        &mut self,
        pending: PendingRequest,
        denial: Error,
        generation: Option<u64>,
        answer: Answer,
    ) {
        self.authorizer.refresh(&self.shared);
        let error = if let Answer::Error(error) = answer {
            error
        } else if self.authorizer.generation() == generation {
            denial
        } else {
            permissions_changed()
        };
        self.refuse_one(pending, error);
    }

    /// Whether another request for this work would have to wait for too long.
    fn is_crowded(&self, work: Work) -> bool {
        let waiting = match work {
            Work::Read => self.inflight.reads + self.reads.len(),
            Work::Write => self.inflight.requests - self.inflight.reads,
        };
        self.share.is_crowded(work, waiting)
    }

    /// Hands everything that was asked for to the replica.
    pub(crate) fn flush(&mut self) {
        self.ask_reads();
        self.shared.inbox.push_all(&mut self.inputs);
    }

    /// Tells the client why its connection does not go on.
    pub(crate) fn part(&mut self, error: Error) {
        self.sink.reply(0, &Response::Error(error));
    }

    /// Tells that a request is not done, and why.
    pub(crate) fn refuse_one(&mut self, pending: PendingRequest, error: Error) {
        self.reply(pending, &Response::Error(error));
    }

    fn refuse_reads(&mut self, reads: &[Read], error: Error) {
        let refusal = Response::Error(error);
        for read in reads {
            self.reply(read.pending, &refusal);
        }
    }

    fn reply(&mut self, pending: PendingRequest, reply: &Response) {
        self.sink.reply(pending.request_id, reply);
        if let Response::Error(error) = reply {
            self.count().failed(pending.kind, error.code);
        } else {
            self.answered(pending);
        }
    }

    /// Counts a request that was done.
    fn answered(&self, pending: PendingRequest) {
        self.count().done(self.registration.client.0, pending.kind, pending.since);
    }

    fn count(&self) -> &Requests {
        &self.shared.clients.counters.requests
    }

    fn execute(&mut self, header: Header, plan: Plan) {
        let (pending, if_not_leader) = (PendingRequest::of(header), header.if_not_leader);
        match plan {
            Plan::Write { room, wait, mut level, operations } => {
                if self.authorizer.user() != 0 {
                    set_principal(
                        self.authorizer.user(),
                        self.authorizer.credential(),
                        &mut self.commands,
                    );
                    level = level.max(HISTORY_LEVEL);
                }
                let command = self.commands.split().freeze();
                let slot = if wait.as_ref().is_some_and(may_wait) {
                    if let Err(error) = self.check_waiting(pending.bytes) {
                        return self.refuse_one(pending, error);
                    }
                    Slot::Acquire(pending)
                } else if let Some(operations) = operations {
                    let decoded = Tally::of(&operations).operations * size_of::<Operation>();
                    let pending =
                        PendingRequest { bytes: pending.bytes + decoded as u64, ..pending };
                    Slot::Transaction { pending, operations }
                } else {
                    Slot::One(pending)
                };
                let reply_to = self.enter(slot);
                let proposal = Proposal { reply_to, if_not_leader, command, room, wait, level };
                self.inputs.push(Input::Propose(proposal));
            }
            Plan::Read(query, consistency) => {
                if let Query::Scan(Scan { revision: revision @ 1.., .. }) = query {
                    self.inputs.push(Input::Scan { revision });
                }
                match consistency {
                    Consistency::Linearizable => self.reads.push(Read { pending, query }),
                    Consistency::Stale => self.answer_stale(Read { pending, query }),
                }
            }
            Plan::KeepAlive { session } => {
                if let Err(error) = self.check_session(session) {
                    return self.reject(pending, error);
                }
                let reply_to = self.enter(Slot::One(pending));
                self.inputs.push(Input::KeepAlive { reply_to, if_not_leader, session });
            }
            Plan::Status => {
                let reply_to = self.enter(Slot::One(pending));
                self.inputs.push(Input::Status(reply_to));
            }
            Plan::Figures => {
                let reply_to = self.enter(Slot::One(pending));
                self.inputs.push(Input::Figures(reply_to));
            }
            Plan::Members(ask) => {
                let reply_to = self.enter(Slot::One(pending));
                let nodes = self.shared.founder.lock().nodes();
                self.inputs.push(Input::Members { reply_to, ask, nodes });
            }
            Plan::Ping => self.reply(pending, &Response::Pong),
        }
    }

    /// Whether the client may keep a session alive.
    fn check_session(&self, session: u64) -> Result<(), Error> {
        if self.authorizer.is_open() {
            return Ok(());
        }
        let owner = self.shared.state.read().session(session).map_or(0, |session| session.user);
        self.authorizer.check_session(owner)
    }

    /// Whether another request of so many bytes may wait for as long as it takes.
    fn check_waiting(&self, bytes: u64) -> Result<(), Error> {
        let (limits, waiting) = (&self.shared.limits, self.inflight.waiting);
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

    fn enter(&mut self, slot: Slot) -> ReplyTo {
        ReplyTo::new(self.registration.client, self.inflight.enter(slot))
    }

    /// All reads of a wake-up share one round, if it takes one.
    fn ask_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }
        if self.shared.is_alone.load(Ordering::SeqCst) {
            return self.reads.drain(..).for_each(|read| self.confirmed.push(read));
        }
        let reads = std::mem::take(&mut self.reads);
        let reply_to = self.enter(Slot::Reads(reads));
        self.inputs.push(Input::Read(reply_to));
    }

    /// The replica has answered.
    pub fn take_answers(&mut self) {
        let mut answers = std::mem::take(&mut self.answers);
        self.registration.queue.take(&mut answers);
        for (to, answer) in answers.drain(..) {
            if let Answer::Took(took) = answer {
                self.tell_slow(self.inflight.pending(to.request), to.since, took);
                continue;
            }
            match self.inflight.leave(to.request) {
                None | Some(Slot::Free { .. }) => {}
                Some(Slot::One(pending) | Slot::Acquire(pending)) => {
                    self.tell(pending.since(to.since), answer);
                }
                Some(Slot::Transaction { pending, operations }) => {
                    self.take_transaction(pending.since(to.since), operations, answer);
                }
                Some(Slot::Denial { pending, error, generation }) => {
                    self.take_denial(pending, *error, generation, answer);
                }
                Some(Slot::Watch { pending, watch }) => self.read_on(pending, *watch, answer),
                Some(Slot::Reads(reads)) => self.take_reads(reads, to.since, answer),
                Some(Slot::Fetch { pending, fetch }) => {
                    // Of a read without a round the replica hears only now.
                    let pending =
                        if pending.since.0 == 0 { pending.since(to.since) } else { pending };
                    self.mind_slow_disk(pending, to.since);
                    self.take_values(pending, *fetch, answer);
                }
            }
        }
        self.answers = answers;
    }

    /// The answer to a ticket is an error for every read of it, or lets them be answered.
    fn take_reads(&mut self, reads: Vec<Read>, since: Micros, answer: Answer) {
        let Answer::Error(error) = answer else {
            let confirmed = |Read { pending, query }| Read { pending: pending.since(since), query };
            return reads.into_iter().for_each(|read| self.confirmed.push(confirmed(read)));
        };
        self.refuse_reads(&reads, error);
    }

    /// A transaction that was carried out is answered by a look at what it has left.
    fn take_transaction(
        &mut self,
        pending: PendingRequest,
        operations: Arc<[Operation]>,
        answer: Answer,
    ) {
        let Answer::Outcome(Outcome::Transaction { revision, changed, branches }) = answer else {
            return self.tell(pending, answer);
        };
        let record = TxnRecord { operations, revision, changed, branches };
        self.confirmed.push(Read { pending, query: Query::Transaction(record) });
    }

    /// A watch need not wait any more. Who has waited in vain is told up to where nothing has happened: a node that cannot keep
    /// up with its leader does not know that, and has the client look elsewhere.
    fn read_on(&mut self, pending: PendingRequest, watch: Watch, answer: Answer) {
        let read = |watch| Read { pending, query: Query::Watch(watch) };
        if let Answer::ReadOn { after } = answer {
            self.confirmed.push(read(Watch { after: Some(after), ..watch }));
        } else if let Answer::Waited { after } = answer {
            self.reads.push(read(Watch { after: Some(after), wait: false, ..watch }));
        } else if let Answer::Progress { upto } = answer {
            self.authorizer.refresh(&self.shared);
            match self.authorizer.check_query(&Query::Watch(watch)) {
                Ok(()) => {
                    self.reply(
                        pending,
                        &Response::Events { upto, events: Vec::new(), more: false },
                    );
                }
                Err(error) => self.refuse_one(pending, error),
            }
        } else {
            self.tell(pending, answer);
        }
    }

    fn take_values(&mut self, pending: PendingRequest, fetch: Fetch, answer: Answer) {
        self.fetching_bytes -= fetch.bytes();
        let Answer::Values(values) = answer else {
            unreachable!("a fetch is answered with values")
        };
        self.reply(pending, &fetch.finish(values));
    }

    /// Answers the reads that may be, as far as there is room. A later state is as good for them as
    /// the confirmed one, so it is locked for one portion at a time: applying never waits for more.
    pub(crate) fn answer_reads(&mut self) {
        self.is_unfinished = false;
        self.authorizer.refresh(&self.shared);
        while !self.confirmed.is_empty()
            && !self.is_unfinished
            && self.unwritten_bytes() < self.unwritten_bytes_max()
        {
            if !self.repeat_told() {
                self.answer_portion();
            }
            self.note_held();
        }
        self.shared.inbox.push_all(&mut self.inputs);
    }

    /// Answers the next read as somebody else's, if it can be.
    fn repeat_told(&mut self) -> bool {
        if !self.authorizer.is_open() {
            return false; // The right to it is looked at with the state.
        }
        let Some(Read { pending, query: Query::Watch(watch) }) = self.confirmed.front() else {
            return false;
        };
        let Some(told) = self.shared.clients.told.to(watch) else { return false };
        self.reply(*pending, &told);
        self.confirmed.pop();
        true
    }

    /// How much may wait to be written.
    fn unwritten_bytes_max(&self) -> usize {
        if self.share.is_tight() { SMALL_BYTES } else { UNWRITTEN_BYTES_MAX }
    }

    /// Answers that wait to be written, and what will become of fetches.
    fn unwritten_bytes(&self) -> usize {
        self.sink.unwritten_bytes() + self.fetching_bytes
    }

    fn answer_portion(&mut self) {
        let end = self.unwritten_bytes_max().min(self.unwritten_bytes() + PORTION_BYTES);
        let shared = Arc::clone(&self.shared);
        let state = shared.state.read();
        self.confirmed.warm(&state, &shared.reader, PORTION_GETS);
        while self.unwritten_bytes() < end
            && !self.is_unfinished
            && let Some(read) = self.confirmed.pop()
        {
            self.answer_from(&shared, &state, &read);
        }
    }

    /// Answers from what is known to be committed. After a start without a majority that may be less than was: a key that
    /// is there is shown, but nothing is said not to be there.
    fn answer_stale(&mut self, read: Read) {
        if let Query::Watch(watch) = &read.query
            && self.authorizer.is_open()
            && let Some(told) = self.shared.clients.told.to(watch)
        {
            return self.reply(read.pending, &told);
        }
        let shared = Arc::clone(&self.shared);
        let state = shared.state.read();
        // A node that has started and a new member have not heard yet that history is kept.
        // Nor may a lagging node end a watch for a permission that it has not applied yet.
        if let Query::Watch(watch) = &read.query
            && (state.retained().is_none() || !self.authorizer.may_watch(&watch.range))
        {
            return self.reads.push(read);
        }
        let is_known = state.applied_index() >= shared.known_from.load(Ordering::Relaxed);
        let is_there =
            matches!(&read.query, Query::Get { key, revision: 0, .. } if state.get(key).is_some());
        // A watch says up to where it knows.
        if is_known || is_there || matches!(read.query, Query::Watch(_)) {
            return self.answer_from(&shared, &state, &read);
        }
        let message = "this node does not know the commit index yet: it has not heard from a \
            leader since it started";
        self.refuse_one(read.pending, Error::not_done(ErrorCode::Unavailable, message));
    }

    /// Answers a read, or asks for the values that it lacks.
    fn answer_from(&mut self, shared: &Shared, state: &State, read: &Read) {
        self.authorizer.refresh_from(state);
        if let Err(error) = self.authorizer.check_query(&read.query) {
            self.is_logged_out |= error.code == ErrorCode::Unauthenticated;
            // The transaction was carried out, and the right to what it has read has gone since.
            let is_done = matches!(read.query, Query::Transaction(_));
            let certainty = if is_done { Certainty::Done } else { error.certainty };
            return self.refuse_one(read.pending, Error { certainty, ..error });
        }
        if self.share.is_tight() && answer_exceeds(state, &read.query, SMALL_BYTES) {
            return self.refuse_one(read.pending, no_memory());
        }
        let view =
            View { state, reader: &shared.reader, now_ms: shared.time_ms.load(Ordering::Relaxed) };
        let pending = read.pending;
        match view.answer(pending.request_id, &read.query, &mut self.sink) {
            QueryStep::Answered => self.answered(pending),
            QueryStep::Found(reply) => {
                self.reply(pending, &reply);
                if let Query::Watch(watch) = &read.query {
                    shared.clients.told.keep(watch, reply);
                }
            }
            QueryStep::Unfinished(query) => {
                self.confirmed.push(Read { pending, query });
                self.is_unfinished = true;
            }
            QueryStep::Waits(watch) => {
                if let Err(error) = self.check_waiting(pending.bytes) {
                    return self.refuse_one(pending, error);
                }
                let after = watch.after.unwrap_or_default();
                // The replica needs the client's own position to know when to report progress.
                let position = if let Query::Watch(sent) = &read.query { sent.after } else { None };
                let watch = Box::new(Watch { after: position, ..watch });
                let slot = Slot::Watch { pending, watch: watch.clone() };
                let reply_to = self.enter(slot);
                self.inputs.push(Input::Watch { reply_to, watch, after });
            }
            QueryStep::Lacks(mut fetch) => {
                self.fetching_bytes += fetch.bytes();
                let (wanted, pin) = fetch.take_wanted();
                let slot = Slot::Fetch { pending, fetch: Box::new(fetch) };
                let reply_to = self.enter(slot);
                self.inputs.push(Input::Fetch { reply_to, wanted, pin });
            }
        }
    }

    fn tell(&mut self, pending: PendingRequest, answer: Answer) {
        let response = match answer {
            Answer::ReadNow
            | Answer::ReadOn { .. }
            | Answer::Waited { .. }
            | Answer::Progress { .. }
            | Answer::Values(_) => {
                unreachable!("only reads are answered so")
            }
            Answer::Took(_) => unreachable!("an answer follows it"),
            Answer::Error(error) => Response::Error(error),
            Answer::Outcome(Outcome::Forbidden(refused)) => {
                self.authorizer.refresh(&self.shared);
                let error = self.authorizer.explain(refused);
                self.is_logged_out |= error.code == ErrorCode::Unauthenticated;
                Response::Error(error)
            }
            Answer::Outcome(outcome) => reply_of(outcome),
            Answer::Alive { ttl_ms } => Response::SessionAlive { ttl_ms },
            Answer::Status(status) => Response::Status(status),
            Answer::Reply(reply) => *reply,
        };
        self.reply(pending, &response);
    }
}

/// Whether the answer to an acquire may take for ever.
fn may_wait(wait: &AcquireWait) -> bool {
    wait.wait_ms != Some(0)
}

fn no_memory() -> Error {
    let message = "this node has no memory for large responses because other clients are reading \
        theirs too slowly; retry later";
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}

fn overloaded() -> Error {
    let message = "node is overloaded; retry later";
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}

pub(crate) fn shutting_down() -> Error {
    let message = "this node is shutting down; unanswered requests were not applied";
    Error::not_done(ErrorCode::ShuttingDown, message)
}

#[cfg(test)]
mod tests;

pub(crate) mod inflight;
mod slow;
