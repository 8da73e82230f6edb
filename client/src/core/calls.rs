//! The lifecycle of a call: it is submitted, sent, possibly retried, and completed exactly once.

use bytes::Bytes;
use protocol::{
    Certainty, Error as Refusal, ErrorCode, IfNotLeader, Operation, Request, Response, Wait, Watch,
};

use super::conn::{Class, Phase as ConnPhase, SentKind};
use super::session::{Phase, Session, WindowShare};
use super::{
    Call, ConnId, Core, Micros, Output, Pending, Role, SessionKey, Target, Ticket, WatchId,
};
use crate::Error;
use crate::mutant::{self, Mutant};

/// The limit on how far an adaptive deadline is postponed, in microseconds.
pub(crate) const EXTENSION_US_MAX: u64 = 25_000_000;
/// How far an adaptive deadline is postponed at a time, in microseconds.
const EXTENSION_STEP_US: u64 = 250_000;
/// The duration of a failover, as a multiple of the latency of a write.
const FAILOVER_LATENCIES: u64 = 8;

impl Core {
    /// Starts a call. Its result is reported as [`Output::Done`], possibly immediately.
    pub fn submit(&mut self, now: Micros, call: Call) -> Ticket {
        let endpoint = match self.endpoint_of(&call.target) {
            Ok(endpoint) => endpoint,
            Err(error) => return self.reject(error),
        };
        let session = call.session.map(|session| (session, None));
        let ticket = self.enqueue(call.request, Role::Caller, session, endpoint, call.deadline);
        self.send_waiting(now);
        ticket
    }

    /// Lets a call outlast its deadline by up to 25 s while the cluster is slow but not down: while
    /// a responsive node is working on the call, and for eight times the recently observed latency.
    pub fn adapt_deadline(&mut self, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.extended_us.get_or_insert(0);
        }
    }

    /// Abandons a call. The core reports no [`Output::Done`] for it.
    ///
    /// An unsent request is dropped. A sent request may still take effect, except that a lock
    /// acquisition is cancelled, and the lock is released if it was granted anyway.
    pub fn abandon(&mut self, now: Micros, ticket: Ticket) {
        match self.pending.get(&ticket).map(|pending| pending.role) {
            Some(Role::Caller) if !self.make_orphan(ticket) => {
                self.remove(ticket);
            }
            Some(Role::Open(session)) => {
                self.lose_session(session, "the request to open it was cancelled");
            }
            Some(
                Role::Caller
                | Role::Orphan
                | Role::Close(_)
                | Role::KeepAlive(_)
                | Role::Discovery
                | Role::LeaderProbe
                | Role::Watch(_)
                | Role::ProgressPoll(_),
            )
            | None => {}
        }
        self.send_waiting(now);
    }

    /// Returns the index of the endpoint that `target` names, or `None` if the target is the
    /// leader.
    pub(super) fn endpoint_of(&mut self, target: &Target) -> Result<Option<usize>, Error> {
        let Target::Endpoint(addr) = target else { return Ok(None) };
        let endpoint = self.endpoints.learn(addr);
        endpoint.map(Some).ok_or_else(|| Error::BadEndpoint { endpoint: addr.clone() })
    }

    pub(super) fn enqueue(
        &mut self,
        request: Request,
        role: Role,
        session: Option<(SessionKey, Option<u64>)>,
        endpoint: Option<usize>,
        deadline: Micros,
    ) -> Ticket {
        let ticket = Ticket(self.take_id());
        let pending = Pending {
            request,
            role,
            session,
            endpoint,
            deadline,
            extended_us: None,
            sent_at: Micros(0),
            wait_until: None,
            sent_on: None,
            if_not_leader: IfNotLeader::Refuse,
            maybe_done: false,
        };
        self.pending.insert(ticket, pending);
        self.watch_calls += usize::from(role.belongs_to_watch());
        self.queue(ticket);
        if deadline < Micros::NEVER {
            self.deadlines.insert((deadline, ticket));
        }
        ticket
    }

    pub(super) fn set_deadline(&mut self, ticket: Ticket, deadline: Micros) {
        let pending = self.pending.get_mut(&ticket).expect("only pending calls have a deadline");
        if deadline > pending.deadline {
            pending.extended_us = pending.extended_us.map(|_| 0);
        }
        self.deadlines.remove(&(std::mem::replace(&mut pending.deadline, deadline), ticket));
        if deadline < Micros::NEVER {
            self.deadlines.insert((deadline, ticket));
        }
    }

    /// Adds a call to a send queue: `pinned` if the call is for a specific endpoint, or `waiting`
    /// if it is for the leader.
    fn queue(&mut self, ticket: Ticket) {
        let pending = self.pending.get(&ticket).expect("only pending calls are queued");
        if pending.endpoint.is_some() {
            self.pinned.insert(ticket);
        } else {
            self.waiting.insert((pending.class(), ticket));
        }
    }

    fn dequeue(&mut self, ticket: Ticket) {
        for class in Class::ALL {
            self.waiting.remove(&(class, ticket));
        }
        self.pinned.remove(&ticket);
    }

    /// Fails a call with `error` without queueing it, and returns the call's ID.
    fn reject(&mut self, error: Error) -> Ticket {
        let ticket = Ticket(self.take_id());
        self.outputs.push_back(Output::Done { ticket, result: Err(error) });
        ticket
    }

    /// Sends a queued call on `conn`, which must be ready and have capacity. If the call's session
    /// has no free sequence number, the call waits. If the node's version or limits do not allow
    /// the request, the call fails.
    pub(super) fn send_call(&mut self, now: Micros, conn: ConnId, ticket: Ticket) {
        self.dequeue(ticket);
        if let Some(id) = self.watch_of(ticket) {
            self.send_watch_call(now, conn, ticket, id);
        } else if self.fill_in_origin(ticket).is_ok() {
            self.send_request(now, conn, ticket);
        }
    }

    /// Returns the ID of a watch if the call `ticket` is that watch's stream or long poll. Returns
    /// `None` for any other call.
    pub(super) fn watch_of(&self, ticket: Ticket) -> Option<WatchId> {
        if let Role::Watch(id) = self.pending.get(&ticket)?.role { Some(id) } else { None }
    }

    /// Encodes a call's request into a connection's output buffer. Fails the call if the node's
    /// protocol version or limits do not allow the request.
    pub(super) fn send_request(&mut self, now: Micros, conn: ConnId, ticket: Ticket) {
        let id = self.take_id();
        let link = self.conns.get_mut(&conn).expect("the caller checked that the entry exists");
        let pending = self.pending.get_mut(&ticket).expect("a waiting call is pending");
        if let Err(refusal) = link.check(&pending.request) {
            let error = pending.final_error(refusal);
            return self.finish(ticket, Err(error));
        }
        pending.update_remaining_wait(now);
        pending.sent_on = Some((conn, id));
        pending.sent_at = now;
        pending.if_not_leader = match pending.endpoint {
            None => link.if_not_leader(now),
            Some(_) => IfNotLeader::Refuse,
        };
        let before = link.out.len();
        pending.request.encode_for(pending.if_not_leader, id, &mut link.out);
        let bytes = link.out.len() - before;
        link.record_sent(now, id, SentKind::Request(ticket, pending.class()), bytes);
        self.dirty.insert(conn);
    }

    /// Fills in the `Origin` of a call in a session, which the server uses to deduplicate retries.
    /// The origin has the call's sequence number and the session's lowest unanswered sequence
    /// number. A call gets its number on the first attempt.
    fn fill_in_origin(&mut self, ticket: Ticket) -> Result<(), NotSent> {
        let pending = self.pending.get_mut(&ticket).expect("a waiting call is pending");
        let Some((key, sequence)) = pending.session else {
            return Ok(());
        };
        let sequence = match sequence {
            Some(sequence) if !mutant::is(Mutant::RepeatedUnderNewSequence) => sequence,
            _ => self.take_sequence(ticket, key)?,
        };
        let session = self.sessions.get(&key).expect("a session outlives its pending calls");
        let pending = self.pending.get_mut(&ticket).expect("a waiting call is pending");
        pending.session = Some((key, Some(sequence)));
        if let Some(origin) = pending.request.origin_mut() {
            *origin = session.origin(sequence);
        }
        Ok(())
    }

    /// Assigns the session's next sequence number to a call. If no number is available, the call is
    /// postponed or failed.
    fn take_sequence(&mut self, ticket: Ticket, key: SessionKey) -> Result<u64, NotSent> {
        let Some(session) = self.sessions.get_mut(&key) else {
            self.finish_closed(ticket);
            return Err(NotSent);
        };
        let pending = self.pending.get(&ticket).expect("a waiting call is pending");
        let share = pending.share();
        match session.phase {
            Phase::Open if session.room(share) > 0 => return Ok(session.take_sequence(ticket)),
            Phase::Opening | Phase::Open => {
                session.held_back.insert((share, ticket));
                let is_release = matches!(pending.request, Request::LockRelease { .. });
                // Fail the call if a blocking lock acquisition holds up the session's sequence
                // numbers. A lock release waits instead, because rejecting it would leave the lock
                // held.
                if !is_release && self.is_behind_acquire(key) {
                    self.reject_behind_acquire(ticket);
                }
            }
            Phase::Closing | Phase::Lost => self.finish_closed(ticket),
        }
        Err(NotSent)
    }

    fn finish_closed(&mut self, ticket: Ticket) {
        let reason = "it was already closed".to_owned();
        let certainty = Certainty::NotDone;
        self.finish(ticket, Err(Error::SessionLost { certainty, reason }));
    }

    /// Returns true if the session's oldest unanswered request is a blocking lock acquisition.
    /// Until that request completes, the session has only a limited supply of sequence numbers.
    fn is_behind_acquire(&self, key: SessionKey) -> bool {
        let oldest = self.sessions.get(&key).and_then(Session::oldest_unanswered);
        let pending = oldest.and_then(|oldest| self.pending.get(&oldest));
        pending.is_some_and(|pending| pending.class() == Class::Acquire)
    }

    /// Fails a call because its session has run out of sequence numbers while waiting for a lock.
    /// More numbers become available only when the lock acquisition completes, which can take
    /// indefinitely long.
    fn reject_behind_acquire(&mut self, ticket: Ticket) {
        let message = "this session cannot send more requests until its waiting lock acquisition \
                       completes; use a dedicated session to wait for locks";
        let refusal = Refusal::not_done(ErrorCode::SequenceTooFar, message);
        self.finish(ticket, Err(Error::Refused(refusal)));
    }

    /// Requeues the calls of a session that were waiting for a sequence number. It normally
    /// requeues only as many calls as there are free numbers.
    pub(super) fn release_held_back(&mut self, key: SessionKey) {
        // Check whether the session's oldest unanswered request is a blocking lock acquisition. If
        // so, no sequence numbers may become free for a long time. The loop below then requeues all
        // postponed calls, so that the excess calls fail instead of waiting.
        let is_behind_acquire = self.is_behind_acquire(key);
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        let mut released = 0;
        while let Some((share, ticket)) = session.held_back.first().copied()
            && (is_behind_acquire || session.room(share) > released)
        {
            session.held_back.pop_first();
            if let Some(pending) = self.pending.get(&ticket) {
                self.waiting.insert((pending.class(), ticket));
                released += 1;
            }
        }
    }

    /// Handles an attempt with an unknown outcome, for example after a lost connection. Retries the
    /// call if it is idempotent and addressed to the leader. Otherwise fails the call with `error`.
    pub(super) fn retry_or_fail(&mut self, ticket: Ticket, error: impl FnOnce() -> Error) {
        let Some(pending) = self.pending.get_mut(&ticket) else {
            return;
        };
        pending.sent_on = None;
        let may_repeat =
            pending.request.is_idempotent() || mutant::is(Mutant::RepeatedWithoutSession);
        if may_repeat && pending.endpoint.is_none() {
            pending.maybe_done |= pending.changes_state();
            if let Role::Watch(id) = pending.role {
                self.watches.record_failed_attempt(id);
            }
            return self.queue(ticket);
        }
        let error = error();
        self.finish(ticket, Err(error));
    }

    /// Requeues a call for another attempt. The last attempt must be known to have had no effect,
    /// which makes the retry safe for any request.
    pub(super) fn requeue(&mut self, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.sent_on = None;
            if let Role::Watch(id) = pending.role {
                self.watches.record_failed_attempt(id);
            }
            self.queue(ticket);
        }
    }

    /// Fails the calls whose deadline has passed.
    pub(super) fn expire_calls(&mut self, now: Micros) {
        while let Some((deadline, ticket)) = self.deadlines.first().copied()
            && deadline <= now
        {
            self.deadlines.pop_first();
            let is_connected = self.conns.values().any(|conn| conn.phase == ConnPhase::Ready);
            if self.extend_deadline(ticket, is_connected) {
                continue;
            }
            let Some(pending) = self.pending.get(&ticket) else { continue };
            let error = match &self.login_rejection {
                // A node rejected the credentials, and no node is connected. Report the rejection,
                // because a timeout would hide the cause.
                Some(rejection) if !is_connected && pending.endpoint.is_none() => {
                    pending.final_error(rejection.clone())
                }
                _ => Error::Timeout {
                    certainty: pending.certainty_without_response(),
                    problem: self.last_errors.to_string(),
                },
            };
            if self.make_orphan(ticket) {
                self.outputs.push_back(Output::Done { ticket, result: Err(error) });
            } else {
                self.cancel_stream(now, ticket);
                self.finish(ticket, Err(error));
            }
        }
    }

    /// Postpones a deadline that has passed, if [`Core::adapt_deadline`] allows that. Returns
    /// whether it did.
    fn extend_deadline(&mut self, ticket: Ticket, is_connected: bool) -> bool {
        let Some(pending) = self.pending.get_mut(&ticket) else { return false };
        let Some(extended_us) = &mut pending.extended_us else { return false };
        // A request in flight is at a responsive node, because unanswered pings close a connection.
        // A watch has no latency to learn from, so it waits while any node responds.
        let is_slow = pending.sent_on.is_some()
            || pending.role.belongs_to_watch() && is_connected
            || *extended_us + EXTENSION_STEP_US <= FAILOVER_LATENCIES * self.latency.us();
        let extends = is_slow && *extended_us < EXTENSION_US_MAX;
        if extends {
            *extended_us += EXTENSION_STEP_US;
            pending.deadline = pending.deadline.plus(EXTENSION_STEP_US);
            self.deadlines.insert((pending.deadline, ticket));
        }
        extends
    }

    /// Completes a call and handles its result according to the call's role.
    pub(super) fn finish(&mut self, ticket: Ticket, result: Result<Response, Error>) {
        let Some(pending) = self.remove(ticket) else {
            return;
        };
        match pending.role {
            Role::Caller => self.outputs.push_back(Output::Done { ticket, result }),
            Role::Orphan => self.finish_orphan(&pending, &result),
            Role::Open(session) => self.finish_open(ticket, session, pending.sent_at, result),
            Role::Close(session) => {
                self.outputs.push_back(Output::Done { ticket, result });
                self.lose_session(session, "it was closed");
            }
            Role::KeepAlive(session) => self.finish_keep_alive(session, pending.sent_at, result),
            Role::Discovery => self.finish_discovery(result),
            Role::LeaderProbe => {}
            Role::Watch(id) => self.fail_watch(id, result),
            Role::ProgressPoll(id) => self.fail_progress_poll(id),
        }
    }

    /// Removes a pending call without reporting a result. A later response to the call is ignored.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Pending> {
        let pending = self.pending.remove(&ticket)?;
        self.watch_calls -= usize::from(pending.role.belongs_to_watch());
        self.dequeue(ticket);
        self.deadlines.remove(&(pending.deadline, ticket));
        if let Some((key, Some(sequence))) = pending.session
            && let Some(session) = self.sessions.get_mut(&key)
        {
            session.complete(sequence);
            self.release_held_back(key);
        }
        Some(pending)
    }

    /// Turns a lock request into a background call when its caller stops waiting, so that no lock
    /// stays held. Returns true for these two kinds of call:
    /// - An acquire that may have been applied. It runs until it is withdrawn or its lock is
    ///   released.
    /// - A release in a session. It runs until it succeeds.
    fn make_orphan(&mut self, ticket: Ticket) -> bool {
        let Some(pending) = self.pending.get_mut(&ticket) else {
            return false;
        };
        let may_be_held = pending.sent_on.is_some() || pending.maybe_done;
        let is_release = matches!(pending.request, Request::LockRelease { .. });
        // Two kinds of call must outlive their caller: a release in a session, and an acquire that
        // may have been applied. A release without a session is a forced revocation, which must not
        // take effect after its caller has stopped waiting.
        let must_complete = is_release && pending.session.is_some()
            || pending.request.acquire().is_some() && may_be_held;
        if must_complete && pending.role == Role::Caller {
            self.deadlines.remove(&(pending.deadline, ticket));
            pending.deadline = Micros::NEVER;
            pending.role = Role::Orphan;
            self.withdraw(ticket);
        }
        must_complete
    }

    /// Removes an abandoned acquire from the lock's wait queue, by resending the request with the
    /// shortest possible wait (`Wait::NO_LONGER`).
    fn withdraw(&mut self, ticket: Ticket) {
        let pending =
            self.pending.get_mut(&ticket).expect("the caller checked that the entry exists");
        let Some(wait) = pending.request.wait_mut() else { return };
        if *wait == Wait::Try {
            return;
        }
        *wait = Wait::NO_LONGER;
        pending.wait_until = Some(Micros(0));
        if let Some((conn, id)) = pending.sent_on.take() {
            pending.maybe_done = true;
            self.conn_mut(conn).supersede(id);
        }
        self.dequeue(ticket);
        self.queue(ticket);
    }

    /// Handles the result of a call whose caller has stopped waiting: releases the lock if the call
    /// acquired one.
    fn finish_orphan(&mut self, orphan: &Pending, result: &Result<Response, Error>) {
        if let (Some((name, _)), Ok(Response::LockGranted { token })) =
            (orphan.request.acquire(), result)
            && let Some((session, _)) = orphan.session
        {
            self.enqueue_release(session, name.clone(), *token);
        }
    }

    /// Releases a lock in the background, retrying until the release succeeds or the session ends.
    /// The core reports no result.
    pub fn release_unwatched(&mut self, now: Micros, session: SessionKey, name: Bytes, token: u64) {
        self.enqueue_release(session, name, token);
        self.send_waiting(now);
    }

    fn enqueue_release(&mut self, session: SessionKey, name: Bytes, token: u64) {
        let origin = protocol::Origin::NONE;
        let release = Request::LockRelease { origin, name, token };
        self.enqueue(release, Role::Orphan, Some((session, None)), None, Micros::NEVER);
    }
}

/// A marker that a call was not sent. The call is either waiting for a free sequence number in its
/// session, or has just failed.
struct NotSent;

impl Pending {
    /// Returns the call's priority class.
    fn class(&self) -> Class {
        if let Some((_, wait)) = self.request.acquire() {
            match (wait, self.role) {
                (Wait::Try, _) => return Class::Ordinary,
                (_, Role::Caller) => return Class::Acquire,
                _ => {}
            }
        }
        match (&self.request, self.role) {
            (_, Role::Watch(_)) | (Request::Watch(Watch { wait: true, .. }), _) => Class::Watch,
            (Request::LockRelease { .. } | Request::SessionClose { .. }, _)
            | (_, Role::KeepAlive(_) | Role::Orphan) => Class::Urgent,
            _ => Class::Ordinary,
        }
    }

    /// Returns which of its session's sequence numbers the call may use. Some numbers are reserved
    /// for lock releases and for transactions that store no value.
    fn share(&self) -> WindowShare {
        let only_releases = if let Request::Transaction { operations, .. } = &self.request {
            !operations.iter().any(Operation::stores)
        } else {
            matches!(self.request, Request::LockRelease { .. })
        };
        if only_releases { WindowShare::Whole } else { WindowShare::Unreserved }
    }

    /// Sets the wait of a timed lock acquisition to the time remaining, so that a retry does not
    /// restart the wait.
    fn update_remaining_wait(&mut self, now: Micros) {
        if let Some(Wait::Millis(millis)) = self.request.wait_mut() {
            let until = now.plus(millis.saturating_mul(1000));
            let until = *self.wait_until.get_or_insert(until);
            *millis = until.since(now).div_ceil(1000).max(1);
        }
    }

    /// Returns whether the request can change state, so that a lost response leaves its outcome
    /// unknown. This is independent of whether the request is safe to retry.
    pub(super) fn changes_state(&self) -> bool {
        match &self.request {
            Request::Ping
            | Request::Status
            | Request::Members
            | Request::Get { .. }
            | Request::Range { .. }
            | Request::Figures
            | Request::GetAt { .. }
            | Request::Scan(_)
            | Request::Count { .. }
            | Request::History { .. }
            | Request::Watch(_)
            | Request::Readers { .. }
            | Request::Locks { .. }
            | Request::LockQuery { .. } => false,
            Request::ChangeMembers(_)
            | Request::Transfer { .. }
            | Request::Put { .. }
            | Request::Delete { .. }
            | Request::DeleteRange { .. }
            | Request::CompareAndSet { .. }
            | Request::Transaction { .. }
            | Request::Compact { .. }
            | Request::JumpAhead { .. }
            | Request::KeepPlace { .. }
            | Request::SessionOpen { .. }
            | Request::SessionKeepAlive { .. }
            | Request::SessionClose { .. }
            | Request::LockAcquire { .. }
            | Request::LockClaim { .. }
            | Request::LockRelease { .. } => true,
        }
    }

    /// Returns the outcome to report if the call fails now without a response. The outcome is
    /// unknown if the call may have changed state, and "not done" otherwise.
    pub(super) fn certainty_without_response(&self) -> Certainty {
        let may_be_done = self.changes_state() && (self.maybe_done || self.sent_on.is_some());
        if may_be_done { Certainty::Unknown } else { Certainty::NotDone }
    }

    /// Converts a rejection that ends a call into the error for the caller. If an earlier attempt
    /// may have been applied, the outcome is reported as unknown. The exception is a rejection that
    /// comes from the replicated log, which holds for all attempts.
    pub(super) fn final_error(&self, refusal: Refusal) -> Error {
        let is_from_log = matches!(
            refusal.code,
            ErrorCode::NotHolder
                | ErrorCode::TokenPassed
                | ErrorCode::LimitDiffers
                | ErrorCode::ConditionFailed
                | ErrorCode::NotACounter
        );
        if self.maybe_done && !is_from_log && refusal.certainty == Certainty::NotDone {
            let message = format!("{} (an earlier attempt got no response)", refusal.message);
            let certainty = Certainty::Unknown;
            return Error::Refused(Refusal { certainty, message, ..refusal });
        }
        Error::Refused(refusal)
    }
}
