//! What a connection does with what has arrived, without a socket and in whatever protocol: requests and answers of the
//! replica in, replies to a [`Wire`] and questions to the replica out. The simulator drives it as a real connection does.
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

use super::Shared;
use super::admission::Work;
use super::budget::{Budget, SMALL_BYTES, Share};
use super::frames::Frames;
use super::guard::Guard;
use super::inflight::{Asked, Confirmed, Inflight, Read, Slot};
use super::seats::Load;
use crate::counters::Requests;
use crate::edge::{Closing, Presence};
use crate::login::{Caller, permissions_changed};
use crate::queries::{Fetch, Looked, Query, Transcript, View, answer_exceeds};
use crate::requests::{Plan, plan, reply_of, work_that_can_wait};
use crate::wire::Wire;

/// While more than this waits to be written, nothing is read and no read is answered.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;
/// When a client that was refused for want of room may try again, in milliseconds.
pub(super) const RETRY_AFTER_MS: u32 = 100;
/// About so many bytes of answers are encoded before applying gets a chance to change the state.
const PORTION_BYTES: usize = 64 << 10;

/// For so many gets at the beginning of a portion the index is searched at once.
const PORTION_GETS: usize = 64;

/// One client, from its welcome on.
pub struct Conversation<W = Frames> {
    pub(super) shared: Arc<Shared>,
    pub(super) presence: Presence,
    /// Where it comes from, for the log.
    pub(super) from: Option<SocketAddr>,
    inflight: Inflight,
    pub(super) wire: W,
    pub(super) share: Share,
    guard: Guard,
    /// Its login has ended while it was connected.
    pub(super) is_stranger: bool,
    /// Room for the next commands.
    pub(super) commands: BytesMut,
    inputs: Vec<Input>,
    answers: Vec<(ReplyTo, Answer)>,
    /// Linearizable reads of this wake-up: they share one ticket.
    reads: Vec<Read>,
    /// Reads that may be answered, from the state as it is then, once there is room for it.
    pub(super) confirmed: Confirmed,
    /// The last look has left a read unfinished: others come first, on this connection and elsewhere.
    pub(super) is_unfinished: bool,
    /// Bytes of values that are on their way from the disk.
    fetching_bytes: usize,
}

impl<W: Wire> Conversation<W> {
    /// Begins after the welcome.
    pub fn begin(
        shared: &Arc<Shared>,
        id: ClientId,
        wire: W,
        budget: Arc<Budget>,
    ) -> Conversation<W> {
        Conversation {
            shared: Arc::clone(shared),
            presence: shared.clients.enter(id),
            from: None,
            inflight: Inflight::default(),
            wire,
            share: Share::new(budget),
            guard: Guard::default(),
            is_stranger: false,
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
    pub fn with_caller(self, caller: Caller) -> Conversation<W> {
        Conversation { guard: Guard::new(caller), ..self }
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
    pub(super) fn asked_load(&self) -> Load {
        let requests_bytes = usize::try_from(self.inflight.held_bytes()).unwrap_or(usize::MAX);
        Load {
            waits: self.inflight.requests > 0,
            bytes: requests_bytes.saturating_add(self.unwritten_bytes()),
            has_more: self.is_unfinished || self.confirmed.len() > 1,
            requests: self.share.requests_of_all(),
        }
    }

    /// Tells the others what this connection holds.
    pub(super) fn note_held(&mut self) {
        let requests = self.inflight.held_bytes() + self.confirmed.bytes;
        let requests = usize::try_from(requests).unwrap_or(usize::MAX);
        self.share.hold(requests + self.fetching_bytes + self.wire.held_bytes());
        let reads = self.inflight.reads;
        self.share.count([reads, self.inflight.requests - reads], self.confirmed.len());
    }

    /// The replica is gone: nobody reads values from the disk any more, and what it has left without an answer it had never
    /// taken, unless it has failed.
    pub(super) fn refuse_rest(&mut self, closing: Closing) {
        self.inputs.clear();
        let reads = std::mem::take(&mut self.reads);
        self.refuse_reads(&reads, shutting_down());
        for number in self.inflight.unanswered(closing) {
            let Some(slot) = self.inflight.leave(number) else { continue };
            match slot {
                Slot::Free { .. } => {}
                Slot::One(asked)
                | Slot::Transaction { asked, .. }
                | Slot::Denial { asked, .. }
                | Slot::Watch { asked, .. }
                | Slot::Acquire(asked) => self.refuse_one(asked, shutting_down()),
                Slot::Reads(reads) => self.refuse_reads(&reads, shutting_down()),
                Slot::Fetch { asked, fetch } => {
                    self.fetching_bytes -= fetch.bytes();
                    self.reply(asked, &fetch.refuse(shutting_down()));
                }
            }
        }
    }

    pub(super) fn may_read(&self) -> bool {
        let limits = &self.shared.limits;
        self.inflight.requests + self.confirmed.len() < limits.inflight_requests_max as usize
            && self.inflight.bytes + self.confirmed.bytes < u64::from(limits.inflight_bytes_max)
            && self.unwritten_bytes() < self.unwritten_bytes_max()
    }

    /// Begins what a client asks for. It goes on with [`hand_on`](Conversation::hand_on).
    pub(super) fn ask(&mut self, header: Header, request: Request) {
        self.guard.refresh(&self.shared);
        let user = self.guard.check_user();
        self.is_stranger = user.is_err();
        let work = work_that_can_wait(&request);
        if work.is_some_and(|work| self.is_crowded(work)) {
            return self.refuse_one(Asked::of(header), overloaded());
        }
        if work != Some(Work::Read) {
            self.guard.note_leader(&self.shared);
        }
        let valid = request.validate(&self.shared.limits).and(user);
        match valid.and_then(|()| plan(request, &self.guard, &mut self.commands)) {
            Ok(plan) => self.carry_out(header, plan),
            Err(error) => self.reject(Asked::of(header), error),
        }
    }

    /// Rejects a request that was checked against this node's state. That state may lag, so a
    /// denial waits for the same confirmation as a linearizable read.
    fn reject(&mut self, asked: Asked, error: Error) {
        if error.code != ErrorCode::PermissionDenied || mutant::is(Mutant::DenialNotConfirmed) {
            return self.refuse_one(asked, error);
        }
        let generation = self.guard.generation();
        let reply_to = self.enter(Slot::Denial { asked, error: Box::new(error), generation });
        self.inputs.push(Input::Read(reply_to));
    }

    fn take_denial(
        &mut self,
        asked: Asked,
        denial: Error,
        generation: Option<u64>,
        answer: Answer,
    ) {
        self.guard.refresh(&self.shared);
        let error = if let Answer::Error(error) = answer {
            error
        } else if self.guard.generation() == generation {
            denial
        } else {
            permissions_changed()
        };
        self.refuse_one(asked, error);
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
    pub(super) fn hand_on(&mut self) {
        self.ask_reads();
        self.shared.inbox.push_all(&mut self.inputs);
    }

    /// Tells the client why its connection does not go on.
    pub(super) fn part(&mut self, error: Error) {
        self.wire.reply(0, &Response::Error(error));
    }

    /// Tells that a request is not done, and why.
    pub(super) fn refuse_one(&mut self, asked: Asked, error: Error) {
        self.reply(asked, &Response::Error(error));
    }

    fn refuse_reads(&mut self, reads: &[Read], error: Error) {
        let refusal = Response::Error(error);
        for read in reads {
            self.reply(read.asked, &refusal);
        }
    }

    fn reply(&mut self, asked: Asked, reply: &Response) {
        self.wire.reply(asked.request_id, reply);
        if let Response::Error(error) = reply {
            self.count().failed(asked.kind, error.code);
        } else {
            self.answered(asked);
        }
    }

    /// Counts a request that was done.
    fn answered(&self, asked: Asked) {
        self.count().done(self.presence.client.0, asked.kind, asked.since);
    }

    fn count(&self) -> &Requests {
        &self.shared.clients.tallies.requests
    }

    fn carry_out(&mut self, header: Header, plan: Plan) {
        let (asked, if_not_leader) = (Asked::of(header), header.if_not_leader);
        match plan {
            Plan::Write { room, wait, mut level, operations } => {
                if self.guard.user() != 0 {
                    set_principal(self.guard.user(), self.guard.credential(), &mut self.commands);
                    level = level.max(HISTORY_LEVEL);
                }
                let command = self.commands.split().freeze();
                let slot = if wait.as_ref().is_some_and(may_wait) {
                    if let Err(error) = self.check_waiting(asked.bytes) {
                        return self.refuse_one(asked, error);
                    }
                    Slot::Acquire(asked)
                } else if let Some(operations) = operations {
                    let decoded = Tally::of(&operations).operations * size_of::<Operation>();
                    let asked = Asked { bytes: asked.bytes + decoded as u64, ..asked };
                    Slot::Transaction { asked, operations }
                } else {
                    Slot::One(asked)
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
                    Consistency::Linearizable => self.reads.push(Read { asked, query }),
                    Consistency::Stale => self.answer_stale(Read { asked, query }),
                }
            }
            Plan::KeepAlive { session } => {
                if let Err(error) = self.check_session(session) {
                    return self.reject(asked, error);
                }
                let reply_to = self.enter(Slot::One(asked));
                self.inputs.push(Input::KeepAlive { reply_to, if_not_leader, session });
            }
            Plan::Status => {
                let reply_to = self.enter(Slot::One(asked));
                self.inputs.push(Input::Status(reply_to));
            }
            Plan::Figures => {
                let reply_to = self.enter(Slot::One(asked));
                self.inputs.push(Input::Figures(reply_to));
            }
            Plan::Members(ask) => {
                let reply_to = self.enter(Slot::One(asked));
                let nodes = self.shared.founder.lock().nodes();
                self.inputs.push(Input::Members { reply_to, ask, nodes });
            }
            Plan::Ping => self.reply(asked, &Response::Pong),
        }
    }

    /// Whether the client may keep a session alive.
    fn check_session(&self, session: u64) -> Result<(), Error> {
        if self.guard.is_open() {
            return Ok(());
        }
        let owner = self.shared.state.read().session(session).map_or(0, |session| session.user);
        self.guard.check_session(owner)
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
        ReplyTo::new(self.presence.client, self.inflight.enter(slot))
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
        self.presence.queue.take(&mut answers);
        for (to, answer) in answers.drain(..) {
            if let Answer::Took(took) = answer {
                self.tell_slow(self.inflight.asked(to.request), to.since, took);
                continue;
            }
            match self.inflight.leave(to.request) {
                None | Some(Slot::Free { .. }) => {}
                Some(Slot::One(asked) | Slot::Acquire(asked)) => {
                    self.tell(asked.since(to.since), answer);
                }
                Some(Slot::Transaction { asked, operations }) => {
                    self.take_transaction(asked.since(to.since), operations, answer);
                }
                Some(Slot::Denial { asked, error, generation }) => {
                    self.take_denial(asked, *error, generation, answer);
                }
                Some(Slot::Watch { asked, watch }) => self.read_on(asked, *watch, answer),
                Some(Slot::Reads(reads)) => self.take_reads(reads, to.since, answer),
                Some(Slot::Fetch { asked, fetch }) => {
                    // Of a read without a round the replica hears only now.
                    let asked = if asked.since.0 == 0 { asked.since(to.since) } else { asked };
                    self.mind_slow_disk(asked, to.since);
                    self.take_values(asked, *fetch, answer);
                }
            }
        }
        self.answers = answers;
    }

    /// The answer to a ticket is an error for every read of it, or lets them be answered.
    fn take_reads(&mut self, reads: Vec<Read>, since: Micros, answer: Answer) {
        let Answer::Error(error) = answer else {
            let confirmed = |Read { asked, query }| Read { asked: asked.since(since), query };
            return reads.into_iter().for_each(|read| self.confirmed.push(confirmed(read)));
        };
        self.refuse_reads(&reads, error);
    }

    /// A transaction that was carried out is answered by a look at what it has left.
    fn take_transaction(&mut self, asked: Asked, operations: Arc<[Operation]>, answer: Answer) {
        let Answer::Outcome(Outcome::Transaction { revision, changed, branches }) = answer else {
            return self.tell(asked, answer);
        };
        let transcript = Transcript { operations, revision, changed, branches };
        self.confirmed.push(Read { asked, query: Query::Transaction(transcript) });
    }

    /// A watch need not wait any more. Who has waited in vain is told up to where nothing has happened: a node that cannot keep
    /// up with its leader does not know that, and has the client look elsewhere.
    fn read_on(&mut self, asked: Asked, watch: Watch, answer: Answer) {
        let read = |watch| Read { asked, query: Query::Watch(watch) };
        if let Answer::ReadOn { after } = answer {
            self.confirmed.push(read(Watch { after: Some(after), ..watch }));
        } else if let Answer::Waited { after } = answer {
            self.reads.push(read(Watch { after: Some(after), wait: false, ..watch }));
        } else if let Answer::Progress { upto } = answer {
            self.guard.refresh(&self.shared);
            match self.guard.check_query(&Query::Watch(watch)) {
                Ok(()) => {
                    self.reply(asked, &Response::Events { upto, events: Vec::new(), more: false });
                }
                Err(error) => self.refuse_one(asked, error),
            }
        } else {
            self.tell(asked, answer);
        }
    }

    fn take_values(&mut self, asked: Asked, fetch: Fetch, answer: Answer) {
        self.fetching_bytes -= fetch.bytes();
        let Answer::Values(values) = answer else {
            unreachable!("a fetch is answered with values")
        };
        self.reply(asked, &fetch.finish(values));
    }

    /// Answers the reads that may be, as far as there is room. A later state is as good for them as
    /// the confirmed one, so it is locked for one portion at a time: applying never waits for more.
    pub(super) fn answer_reads(&mut self) {
        self.is_unfinished = false;
        self.guard.refresh(&self.shared);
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
        if !self.guard.is_open() {
            return false; // The right to it is looked at with the state.
        }
        let Some(Read { asked, query: Query::Watch(watch) }) = self.confirmed.front() else {
            return false;
        };
        let Some(told) = self.shared.clients.told.to(watch) else { return false };
        self.reply(*asked, &told);
        self.confirmed.pop();
        true
    }

    /// How much may wait to be written.
    fn unwritten_bytes_max(&self) -> usize {
        if self.share.is_tight() { SMALL_BYTES } else { UNWRITTEN_BYTES_MAX }
    }

    /// Answers that wait to be written, and what will become of fetches.
    fn unwritten_bytes(&self) -> usize {
        self.wire.unwritten_bytes() + self.fetching_bytes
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
            && self.guard.is_open()
            && let Some(told) = self.shared.clients.told.to(watch)
        {
            return self.reply(read.asked, &told);
        }
        let shared = Arc::clone(&self.shared);
        let state = shared.state.read();
        // A node that has started and a new member have not heard yet that history is kept.
        // Nor may a lagging node end a watch for a permission that it has not applied yet.
        if let Query::Watch(watch) = &read.query
            && (state.retained().is_none() || !self.guard.may_watch(&watch.range))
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
        self.refuse_one(read.asked, Error::not_done(ErrorCode::Unavailable, message));
    }

    /// Answers a read, or asks for the values that it lacks.
    fn answer_from(&mut self, shared: &Shared, state: &State, read: &Read) {
        self.guard.refresh_from(state);
        if let Err(error) = self.guard.check_query(&read.query) {
            self.is_stranger |= error.code == ErrorCode::Unauthenticated;
            // The transaction was carried out, and the right to what it has read has gone since.
            let is_done = matches!(read.query, Query::Transaction(_));
            let certainty = if is_done { Certainty::Done } else { error.certainty };
            return self.refuse_one(read.asked, Error { certainty, ..error });
        }
        if self.share.is_tight() && answer_exceeds(state, &read.query, SMALL_BYTES) {
            return self.refuse_one(read.asked, no_memory());
        }
        let view =
            View { state, reader: &shared.reader, now_ms: shared.time_ms.load(Ordering::Relaxed) };
        let asked = read.asked;
        match view.answer(asked.request_id, &read.query, &mut self.wire) {
            Looked::Answered => self.answered(asked),
            Looked::Found(reply) => {
                self.reply(asked, &reply);
                if let Query::Watch(watch) = &read.query {
                    shared.clients.told.keep(watch, reply);
                }
            }
            Looked::Unfinished(query) => {
                self.confirmed.push(Read { asked, query });
                self.is_unfinished = true;
            }
            Looked::Waits(watch) => {
                if let Err(error) = self.check_waiting(asked.bytes) {
                    return self.refuse_one(asked, error);
                }
                let after = watch.after.unwrap_or_default();
                // The replica needs the client's own position to know when to report progress.
                let position = if let Query::Watch(sent) = &read.query { sent.after } else { None };
                let watch = Box::new(Watch { after: position, ..watch });
                let slot = Slot::Watch { asked, watch: watch.clone() };
                let reply_to = self.enter(slot);
                self.inputs.push(Input::Watch { reply_to, watch, after });
            }
            Looked::Lacks(mut fetch) => {
                self.fetching_bytes += fetch.bytes();
                let (wanted, pin) = fetch.take_wanted();
                let slot = Slot::Fetch { asked, fetch: Box::new(fetch) };
                let reply_to = self.enter(slot);
                self.inputs.push(Input::Fetch { reply_to, wanted, pin });
            }
        }
    }

    fn tell(&mut self, asked: Asked, answer: Answer) {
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
                self.guard.refresh(&self.shared);
                let error = self.guard.explain(refused);
                self.is_stranger |= error.code == ErrorCode::Unauthenticated;
                Response::Error(error)
            }
            Answer::Outcome(outcome) => reply_of(outcome),
            Answer::Alive { ttl_ms } => Response::SessionAlive { ttl_ms },
            Answer::Status(status) => Response::Status(status),
            Answer::Reply(reply) => *reply,
        };
        self.reply(asked, &response);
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

pub(super) fn shutting_down() -> Error {
    let message = "this node is shutting down; unanswered requests were not applied";
    Error::not_done(ErrorCode::ShuttingDown, message)
}

#[cfg(test)]
mod tests;
