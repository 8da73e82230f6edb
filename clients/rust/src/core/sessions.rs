//! Opens, renews and closes sessions, and handles their loss.

use bytes::Bytes;
use protocol::{ErrorCode, Request, Response};

use super::session::{Phase, Session};
use super::{Core, Micros, Output, Pending, Role, SessionKey, Ticket};
use crate::Error;

/// The delay before a failed keep-alive is retried, in microseconds. There is no retry if the
/// session has expired.
const KEEP_ALIVE_RETRY_US: u64 = 200_000;

impl Core {
    /// Opens a session. Calls can be submitted to it immediately, and are sent once it is open.
    ///
    /// The result for the returned call ID is [`Response::SessionOpened`] or an error. After a
    /// timeout, an unused session may remain on the server until its TTL elapses.
    pub fn open_session(
        &mut self,
        now: Micros,
        ttl_ms: u64,
        label: Bytes,
        deadline: Micros,
    ) -> (SessionKey, Ticket) {
        let session = SessionKey(self.take_id());
        self.sessions.insert(session, Session::new());
        let nonce = self.jitter.next_u128();
        let open = Request::SessionOpen { nonce, ttl_ms, label };
        let ticket = self.enqueue(Pending::new(open, Role::Open(session), deadline));
        self.send_waiting(now);
        (session, ticket)
    }

    /// Closes a session, which releases its locks and deletes its ephemeral keys. New calls in the
    /// session fail immediately. The core reports the session as lost when the server responds or
    /// the deadline passes.
    ///
    /// A session that is lost may still exist in the cluster, because a new leader restarts its TTL.
    /// The core therefore remembers its ID, and sends the request unless the cluster has confirmed
    /// the session's end.
    pub fn close_session(&mut self, now: Micros, session: SessionKey, deadline: Micros) -> Ticket {
        let Some(id) = self.session_ids.get(&session).copied() else {
            let ticket = self.take_ticket();
            let result = Ok(Response::SessionClosed { existed: false });
            self.outputs.push_back(Output::Done { ticket, result });
            self.lose_session(session, "it was closed");
            return ticket;
        };
        if let Some(state) = self.sessions.get_mut(&session) {
            state.phase = Phase::Closing;
            self.update_timer(session);
        }
        let close = Request::SessionClose { session: id };
        let ticket = self.enqueue(Pending::new(close, Role::Close(session), deadline));
        self.send_waiting(now);
        ticket
    }

    /// Returns whether a session has neither ended nor been asked to close.
    pub(crate) fn is_session_open(&self, session: SessionKey) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.phase == Phase::Open)
    }

    /// Forgets the ID of a session that the application has closed for the last time.
    pub(crate) fn forget_session(&mut self, session: SessionKey) {
        self.session_ids.remove(&session);
    }

    /// Returns when a session enters jeopardy or expires, unless it is renewed.
    pub(crate) fn session_changes_at(&self, session: SessionKey) -> Micros {
        self.sessions.get(&session).map_or(Micros::NEVER, Session::changes_at)
    }

    /// Handles the expired timers of all sessions.
    pub(crate) fn tick_sessions(&mut self, now: Micros) {
        let due = self.session_timers.iter().take_while(|(at, _)| *at <= now);
        let mut due: Vec<SessionKey> = due.map(|(_, key)| *key).collect();
        due.sort_unstable();
        for key in due {
            let session = self.sessions.get_mut(&key).expect("a session with a timer exists");
            if session.alive_until <= now {
                self.lose_session(key, "no keep-alive was acknowledged within its TTL");
                continue;
            }
            if session.enters_jeopardy(now) {
                self.outputs.push_back(Output::SessionInJeopardy { session: key });
            }
            let is_check_due = session.check_at <= now;
            if session.is_keep_alive_due(now) {
                let request = Request::SessionKeepAlive { session: session.id };
                let keep_alive = Pending::new(request, Role::KeepAlive(key), Micros::NEVER);
                let ticket = self.enqueue(keep_alive);
                self.sessions.get_mut(&key).expect("a session with a timer exists").keep_alive =
                    Some(ticket);
            }
            if is_check_due {
                self.check_held_back(now, key);
            }
            self.update_timer(key);
        }
    }

    /// Reschedules a session's timer. Call it after every change that can affect
    /// [`Session::wake_at`].
    pub(super) fn update_timer(&mut self, key: SessionKey) {
        let session = self.sessions.get_mut(&key).expect("the caller has just updated the session");
        self.session_timers.remove(&(session.timer_at, key));
        session.timer_at = session.wake_at();
        self.session_timers.insert((session.timer_at, key));
    }

    /// Continues the opening of a session with a keep-alive if the response has taken two thirds of
    /// the TTL, as it can with slow disks. The TTL then counts from the keep-alive, which needs no
    /// disk. Returns the response that completes the call, or `None` if the call continues.
    pub(super) fn confirm_late_open(
        &mut self,
        now: Micros,
        ticket: Ticket,
        response: Response,
    ) -> Option<Response> {
        let Some(pending) = self.pending.get_mut(ticket.0) else { return Some(response) };
        let Role::Open(key) = pending.role else { return Some(response) };
        let Some(state) = self.sessions.get_mut(&key) else { return Some(response) };
        if let Response::SessionOpened { session, ttl_ms, .. } = response
            && now.since(pending.sent_at) >= ttl_ms.saturating_mul(1000) / 3 * 2
        {
            pending.request = Request::SessionKeepAlive { session };
            state.late_open = Some(response);
            self.requeue(ticket);
            return None;
        }
        let is_alive = matches!(response, Response::SessionAlive { .. });
        state.late_open.take_if(|_| is_alive).or(Some(response))
    }

    pub(super) fn finish_open(
        &mut self,
        ticket: Ticket,
        key: SessionKey,
        sent_at: Micros,
        result: Result<Response, Error>,
    ) {
        let opened = match &result {
            Ok(Response::SessionOpened { session, ttl_ms, .. }) => Ok((*session, *ttl_ms)),
            Ok(other) => Err(format!("unexpected response to the open request: {other:?}")),
            Err(error) => Err(format!("it could not be opened: {error}")),
        };
        match opened {
            Ok((id, ttl_ms)) => self.mark_opened(key, id, ttl_ms, sent_at),
            Err(reason) => self.lose_session(key, &reason),
        }
        self.outputs.push_back(Output::Done { ticket, result });
    }

    fn mark_opened(&mut self, key: SessionKey, id: u64, ttl_ms: u64, sent_at: Micros) {
        if let Some(session) = self.sessions.get_mut(&key) {
            session.opened(id, ttl_ms, sent_at);
            self.session_ids.insert(key, id);
            self.update_timer(key);
            self.outputs.push_back(Output::SessionOpened { session: key, id, ttl_ms });
            self.release_held_back(key);
        } else {
            // The caller gave up while the session was being opened. Close the session now, so that
            // it does not linger until its TTL elapses.
            let close = Request::SessionClose { session: id };
            let deadline = sent_at.plus(ttl_ms.saturating_mul(1000));
            self.enqueue(Pending::new(close, Role::Orphan, deadline));
        }
    }

    pub(super) fn finish_keep_alive(
        &mut self,
        key: SessionKey,
        sent_at: Micros,
        result: Result<Response, Error>,
    ) {
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        session.keep_alive = None;
        match result {
            Ok(Response::SessionAlive { ttl_ms }) => {
                if session.renewed(ttl_ms, sent_at) {
                    self.outputs.push_back(Output::SessionSafe { session: key });
                }
            }
            Err(error) if error.code() == ErrorCode::SessionUnknown => {
                return self.end_session(key, &error.to_string());
            }
            // A keep-alive that was never sent has no `sent_at`, so fall back to the time it was
            // due.
            Ok(_) | Err(_) => {
                let tried_at = session.keep_alive_at.max(sent_at);
                session.keep_alive_at = tried_at.plus(KEEP_ALIVE_RETRY_US);
            }
        }
        self.update_timer(key);
    }

    /// Handles the result of a request to close a session.
    pub(super) fn finish_close(
        &mut self,
        ticket: Ticket,
        key: SessionKey,
        result: Result<Response, Error>,
    ) {
        if result.is_ok() {
            self.forget_session(key);
        }
        self.outputs.push_back(Output::Done { ticket, result });
        self.lose_session(key, "it was closed");
    }

    /// Handles the cluster's report that a session has ended.
    pub(super) fn end_session(&mut self, key: SessionKey, reason: &str) {
        self.forget_session(key);
        self.lose_session(key, reason);
    }

    /// Marks a session as permanently lost, reports the loss, and fails the session's pending
    /// calls.
    pub(super) fn lose_session(&mut self, key: SessionKey, reason: &str) {
        let Some(session) = self.sessions.remove(&key) else {
            return;
        };
        self.session_timers.remove(&(session.timer_at, key));
        let reason = reason.to_owned();
        self.outputs.push_back(Output::SessionLost { session: key, reason: reason.clone() });
        let calls = session.calls.iter().map(|(id, ())| Ticket(id));
        for ticket in calls.chain(session.keep_alive) {
            let certainty = self.call(ticket).certainty_without_response();
            self.finish(ticket, Err(Error::SessionLost { certainty, reason: reason.clone() }));
        }
    }
}
