//! Lock requests that continue after their caller has stopped waiting, so that no lock stays held.

use bytes::Bytes;
use protocol::{Origin, Request, Response, Wait};

use super::class::Class;
use super::{Core, Micros, Pending, Role, SessionKey, Ticket};
use crate::Error;

impl Core {
    /// Releases a lock in the background, retrying until the release succeeds or the session ends.
    /// The core reports no result.
    pub fn release_unwatched(&mut self, now: Micros, session: SessionKey, name: Bytes, token: u64) {
        self.enqueue_release(session, name, token);
        self.send_waiting(now);
    }

    /// Turns a lock request into a background call when its caller stops waiting. Returns true for
    /// these two kinds of call:
    /// - An acquire that may have been applied. It runs until it is withdrawn or its lock is
    ///   released.
    /// - A release in a session. It runs until it succeeds. A release without a session is a forced
    ///   revocation, which must not take effect after its caller has stopped waiting.
    pub(super) fn make_orphan(&mut self, ticket: Ticket) -> bool {
        let pending = self.call_mut(ticket);
        let may_be_held = pending.sent_on.is_some() || pending.maybe_done;
        let is_release = matches!(pending.request, Request::LockRelease { .. });
        let must_complete = is_release && pending.session.is_some()
            || pending.request.acquire().is_some() && may_be_held;
        if must_complete && pending.role == Role::Caller {
            pending.role = Role::Orphan;
            self.set_deadline(ticket, Micros::NEVER);
            if self.call(ticket).class == Class::Acquire {
                self.withdraw(ticket);
            }
        }
        must_complete
    }

    /// Handles the result of a call whose caller has stopped waiting: releases the lock if the call
    /// acquired one.
    pub(super) fn release_if_granted(&mut self, ticket: Ticket, result: &Result<Response, Error>) {
        let orphan = self.call(ticket);
        if let (Some((name, _)), Ok(Response::LockGranted { token })) =
            (orphan.request.acquire(), result)
            && let Some((session, _)) = orphan.session
        {
            self.enqueue_release(session, name.clone(), *token);
        }
    }

    /// Removes an abandoned acquire from the lock's wait queue, by resending the request with the
    /// shortest possible wait (`Wait::NO_LONGER`).
    fn withdraw(&mut self, ticket: Ticket) {
        self.dequeue(ticket);
        self.class_calls[Class::Acquire as usize] -= 1;
        self.class_calls[Class::Release as usize] += 1;
        let pending = self.call_mut(ticket);
        pending.class = Class::Release;
        *pending.request.wait_mut().expect("the request is an acquire") = Wait::NO_LONGER;
        pending.wait_until = Some(Micros(0));
        if let Some((conn, id)) = pending.sent_on.take() {
            pending.maybe_done = true;
            self.conn_mut(conn).supersede(id);
        }
        self.queue(ticket);
    }

    fn enqueue_release(&mut self, session: SessionKey, name: Bytes, token: u64) {
        if self.sessions.contains_key(&session) {
            let release = Request::LockRelease { origin: Origin::NONE, name, token };
            let release = Pending::new(release, Role::Orphan, Micros::NEVER);
            self.enqueue(Pending { session: Some((session, None)), ..release });
        }
    }
}
