//! Opens, renews and closes sessions, and handles their loss.

use bytes::Bytes;
use protocol::{Certainty, ErrorCode, Request, Response};

use super::session::{Phase, Session};
use super::{Core, Micros, Output, Role, SessionKey, Ticket};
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
        let ticket = self.enqueue(open, Role::Open(session), None, None, deadline);
        self.send_waiting(now);
        (session, ticket)
    }

    /// Closes a session, which releases its locks and deletes its ephemeral keys. New calls in the
    /// session fail immediately. The core reports the session as lost when the server responds or
    /// the deadline passes.
    pub fn close_session(&mut self, now: Micros, session: SessionKey, deadline: Micros) -> Ticket {
        let open = self.sessions.get_mut(&session).filter(|state| state.phase == Phase::Open);
        let Some(state) = open else {
            let ticket = Ticket(self.take_id());
            let result = Ok(Response::SessionClosed { existed: false });
            self.outputs.push_back(Output::Done { ticket, result });
            self.lose_session(session, "it was closed");
            return ticket;
        };
        state.phase = Phase::Closing;
        let close = Request::SessionClose { session: state.id };
        self.update_timer(session);
        let ticket = self.enqueue(close, Role::Close(session), None, None, deadline);
        self.send_waiting(now);
        ticket
    }

    pub(super) fn tick_sessions(&mut self, now: Micros) {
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
            if session.is_keep_alive_due(now) {
                let keep_alive = Request::SessionKeepAlive { session: session.id };
                let role = Role::KeepAlive(key);
                let ticket = self.enqueue(keep_alive, role, None, None, Micros::NEVER);
                self.sessions.get_mut(&key).expect("a session with a timer exists").keep_alive =
                    Some(ticket);
            }
            self.update_timer(key);
        }
    }

    /// Reschedules a session's timer. Call it after every change that can affect
    /// [`Session::wake_at`].
    fn update_timer(&mut self, key: SessionKey) {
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
        let Some(pending) = self.pending.get_mut(&ticket) else { return Some(response) };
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
            self.update_timer(key);
            self.outputs.push_back(Output::SessionOpened { session: key, id, ttl_ms });
            self.release_held_back(key);
        } else {
            // The caller gave up while the session was being opened. Close the session now, so that
            // it does not linger until its TTL elapses.
            let close = Request::SessionClose { session: id };
            let deadline = sent_at.plus(ttl_ms.saturating_mul(1000));
            self.enqueue(close, Role::Orphan, None, None, deadline);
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
                return self.lose_session(key, &error.to_string());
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

    /// Marks a session as permanently lost, reports the loss, and fails the session's pending
    /// calls.
    pub(super) fn lose_session(&mut self, key: SessionKey, reason: &str) {
        let Some(session) = self.sessions.remove(&key) else {
            return;
        };
        assert!(session.phase < Phase::Lost);
        self.session_timers.remove(&(session.timer_at, key));
        let reason = reason.to_owned();
        self.outputs.push_back(Output::SessionLost { session: key, reason: reason.clone() });
        let of_session = self.pending.iter().filter(|(_, pending)| {
            pending.session.is_some_and(|(session, _)| session == key)
                || pending.role == Role::KeepAlive(key)
        });
        let tickets: Vec<Ticket> = of_session.map(|(ticket, _)| *ticket).collect();
        for ticket in tickets {
            let certainty = self
                .pending
                .get(&ticket)
                .map_or(Certainty::NotDone, super::Pending::certainty_without_response);
            self.finish(ticket, Err(Error::SessionLost { certainty, reason: reason.clone() }));
        }
    }
}
