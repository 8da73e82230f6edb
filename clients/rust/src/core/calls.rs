//! The lifecycle of a call: it is submitted, sent, possibly retried, and completed exactly once.

use protocol::{Error as Refusal, ErrorCode, Request, Response};

use super::class::Class;
use super::dispatch::BACKLOG_US;
use super::{Call, Core, Micros, Output, Pending, Role, SessionKey, Target, Ticket};
use crate::Error;
use crate::mutant::{self, Mutant};

/// The properties of a call that only the client's own handles set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    /// When the call's timeout started.
    pub(crate) submitted_at: Micros,
    /// Whether [`Core::adapt_deadline`] applies to the call.
    pub(crate) adapts: bool,
    /// Whether the request is control traffic, although its type does not say so.
    pub(crate) is_control: bool,
}

impl CallOptions {
    /// The options of a call that starts at `now`, and has a fixed deadline.
    pub(crate) fn at(now: Micros) -> CallOptions {
        CallOptions { submitted_at: now, adapts: false, is_control: false }
    }
}

/// Returns whether `request` manages a session or a lock.
pub(crate) fn is_control(request: &Request) -> bool {
    Class::of(request) < Class::Ordinary
}

/// Returns whether `request` only reads the replicated state, so that any node can serve it.
pub(crate) fn reads_state(request: &Request) -> bool {
    matches!(
        request,
        Request::Get { .. }
            | Request::GetAt { .. }
            | Request::Range { .. }
            | Request::Scan(_)
            | Request::Count { .. }
            | Request::History { .. }
            | Request::Watch(_)
            | Request::Readers { .. }
            | Request::Locks { .. }
            | Request::LockQuery { .. }
    )
}

impl Core {
    /// Starts a call. Its result is reported as [`Output::Done`], possibly immediately.
    pub fn submit(&mut self, now: Micros, call: Call) -> Ticket {
        let ticket = self.submit_unsent(now, call, CallOptions::at(now));
        self.send_waiting(now);
        ticket
    }

    /// Abandons a call. The core reports no [`Output::Done`] for it.
    ///
    /// An unsent request is dropped. A sent request may still take effect, except that a lock
    /// acquisition is cancelled, and the lock is released if it was granted anyway.
    pub fn abandon(&mut self, now: Micros, ticket: Ticket) {
        self.discard(now, ticket);
        self.send_waiting(now);
    }

    /// Like [`Core::abandon`], but sends nothing until the next [`Core::tick`]. The application may
    /// be about to abandon the calls that would be sent next.
    pub(crate) fn discard(&mut self, now: Micros, ticket: Ticket) {
        let Some(pending) = self.pending.get(ticket.0) else { return };
        let (role, sent_on) = (pending.role, pending.sent_on);
        if let Role::Open(session) = role {
            // If the request may have been applied, it continues, so that the session is closed.
            if sent_on.is_none() && !pending.maybe_done {
                self.remove(ticket);
            }
            self.lose_session(session, "the request to open it was cancelled");
        } else if role == Role::Caller && !self.make_orphan(ticket) {
            let pending = self.call(ticket);
            if pending.class == Class::Ordinary && now.since(pending.submitted_at) >= BACKLOG_US {
                self.queue.counts(now).abandoned += 1;
            }
            self.mark_if_sent_write(ticket);
            self.remove(ticket);
        }
    }

    /// Records that a call's caller has stopped waiting, if the call is a write in flight.
    pub(super) fn mark_if_sent_write(&mut self, ticket: Ticket) {
        let pending = self.call(ticket);
        let is_write = pending.role == Role::Caller && pending.changes_state();
        if let Some((conn, id)) = pending.sent_on.filter(|_| is_write) {
            self.conn_mut(conn).mark_abandoned_write(id);
        }
    }

    /// Like [`Core::submit`], but leaves the call in its queue until the next [`Core::tick`].
    #[inline]
    pub(crate) fn submit_unsent(
        &mut self,
        now: Micros,
        call: Call,
        options: CallOptions,
    ) -> Ticket {
        let mut pending = Pending::new(call.request, Role::Caller, call.deadline);
        if options.is_control {
            pending.class = pending.class.min(Class::Control);
        }
        let class = pending.class;
        if class.may_wait() && self.class_calls[class as usize] >= self.waits_max {
            let (ticket, error) = (self.take_ticket(), self.too_many_waits(class));
            self.outputs.push_back(Output::Done { ticket, result: Err(error) });
            return ticket;
        }
        pending.session = call.session.map(|session| (session, None));
        pending.endpoint = self.endpoint_of(&call.target);
        pending.submitted_at = options.submitted_at;
        pending.extended_us = options.adapts.then_some(0);
        self.queue.counts(now).submitted += u64::from(class == Class::Ordinary);
        let ticket = self.enqueue(pending);
        if call.session.is_some_and(|session| !self.sessions.contains_key(&session)) {
            self.finish_closed(ticket);
        }
        ticket
    }

    /// Returns whether a call is pending, but not in flight.
    pub(crate) fn is_unsent(&self, ticket: Ticket) -> bool {
        self.pending.get(ticket.0).is_some_and(|pending| pending.sent_on.is_none())
    }

    /// Returns the error for a lock acquisition or a watch beyond [`Core::set_waits_max`].
    pub(super) fn too_many_waits(&self, class: Class) -> Error {
        let what = if class == Class::Acquire { "waiting lock acquisitions" } else { "watches" };
        let message = format!(
            "this client has reached its limit of {} {what}; raise `waits_max` in its options",
            self.waits_max
        );
        Error::Refused(Refusal::not_done(ErrorCode::TooManyRequests, message))
    }

    /// Returns the index of the endpoint that `target` names, or `None` if the target is the
    /// leader.
    pub(super) fn endpoint_of(&mut self, target: &Target) -> Option<usize> {
        let Target::Endpoint(addr) = target else { return None };
        Some(self.endpoints.learn(addr, None))
    }

    /// Registers a new call and queues it.
    #[inline]
    pub(super) fn enqueue(&mut self, pending: Pending) -> Ticket {
        let ticket = self.take_ticket();
        self.watch_calls += usize::from(pending.role.belongs_to_watch());
        self.class_calls[pending.class as usize] += 1;
        self.deadlines.push(pending.deadline, ticket, pending.class);
        if let Some(endpoint) = pending.endpoint {
            self.endpoints.get_mut(endpoint).pinned_calls += 1;
        }
        if let Some(session) = pending.session.and_then(|(key, _)| self.sessions.get_mut(&key)) {
            session.calls.insert(ticket.0, ());
        }
        self.pending.insert(ticket.0, pending);
        self.queue(ticket);
        ticket
    }

    /// Adds a call to its send queue.
    #[inline]
    pub(super) fn queue(&mut self, ticket: Ticket) {
        let Pending { endpoint, class, .. } = *self.call(ticket);
        if let Some(endpoint) = endpoint {
            self.pinned.insert((endpoint, ticket));
        } else {
            self.queue.insert(class, ticket);
        }
    }

    /// Removes a call from its send queue, if it is there.
    #[inline]
    pub(super) fn dequeue(&mut self, ticket: Ticket) {
        let Pending { endpoint, class, .. } = *self.call(ticket);
        if let Some(endpoint) = endpoint {
            self.pinned.remove(&(endpoint, ticket));
        } else {
            self.queue.remove(class, ticket);
        }
    }

    /// Handles an attempt with an unknown outcome, for example after a lost connection. Retries the
    /// call if it is idempotent and addressed to the leader. Otherwise fails the call with `error`.
    pub(super) fn retry_or_fail(&mut self, ticket: Ticket, error: impl FnOnce() -> Error) {
        let Some(pending) = self.pending.get_mut(ticket.0) else {
            return;
        };
        let repeats_anyway = mutant::is(Mutant::RepeatedWithoutSession);
        if pending.can_retry() || repeats_anyway && pending.endpoint.is_none() {
            pending.maybe_done |= pending.changes_state();
            self.requeue(ticket);
        } else {
            self.finish(ticket, Err(error()));
        }
    }

    /// Requeues a call for another attempt. The last attempt must be known to have had no effect,
    /// or the request must be idempotent.
    pub(super) fn requeue(&mut self, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(ticket.0) {
            pending.sent_on = None;
            if let Role::Watch(id) = pending.role {
                self.watches.record_failed_attempt(id);
            }
            self.queue(ticket);
        }
    }

    /// Completes a call and handles its result according to the call's role.
    pub(super) fn finish(&mut self, ticket: Ticket, result: Result<Response, Error>) {
        let Some(&Pending { role, sent_at, .. }) = self.pending.get(ticket.0) else { return };
        if role == Role::Orphan {
            self.release_if_granted(ticket, &result);
        }
        self.remove(ticket);
        match role {
            Role::Caller => self.outputs.push_back(Output::Done { ticket, result }),
            Role::Open(session) => self.finish_open(ticket, session, sent_at, result),
            Role::Close(session) => self.finish_close(ticket, session, result),
            Role::KeepAlive(session) => self.finish_keep_alive(session, sent_at, result),
            Role::Discovery => self.finish_discovery(result),
            Role::Orphan | Role::LeaderProbe => {}
            Role::Watch(id) => self.fail_watch(id, result),
            Role::ProgressPoll(id) => self.fail_progress_poll(id),
        }
    }

    /// Removes a pending call without reporting a result. A later response to the call is ignored.
    pub(super) fn remove(&mut self, ticket: Ticket) {
        let Some(pending) = self.pending.get(ticket.0) else { return };
        let Pending { role, class, session, endpoint, deadline, sent_on, .. } = *pending;
        self.watch_calls -= usize::from(role.belongs_to_watch() || pending.waits_for_log());
        if sent_on.is_none() {
            self.dequeue(ticket);
        }
        self.class_calls[class as usize] -= 1;
        self.deadlines.remove(deadline, ticket);
        if let Some(endpoint) = endpoint {
            self.endpoints.get_mut(endpoint).pinned_calls -= 1;
        }
        if let Some((key, sequence)) = session {
            self.leave_session(ticket, key, sequence);
        }
        self.pending.delete(ticket.0);
    }

    /// Removes a call from its session, which may let other calls of the session proceed.
    fn leave_session(&mut self, ticket: Ticket, key: SessionKey, sequence: Option<u64>) {
        let Some(session) = self.sessions.get_mut(&key) else { return };
        session.calls.remove(ticket.0);
        if let Some(sequence) = sequence {
            session.complete(sequence);
        } else {
            let pending = self.pending.get(ticket.0).expect("the call is still pending");
            session.held_back.remove(&(pending.share(), ticket));
        }
        self.release_held_back(key);
    }
}
