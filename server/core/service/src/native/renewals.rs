//! Keeps a client's sessions alive while the node does not read from that client.
//!
//! The client's keep-alives are then stuck in the socket, so the connection renews the sessions
//! itself. It renews only sessions that the client has opened or renewed on this connection, and
//! stops once the node has been reading for a whole TTL without a keep-alive from the client.

use std::collections::BTreeMap;

use protocol::{Request, Response};

/// The interval of [`Renewals::take_due`] while the node does not read, in milliseconds. It is a
/// quarter of the shortest TTL.
pub(super) const CHECK_MS: u64 = 250;
/// The maximum number of sessions per connection. The oldest session makes room for a new one.
const SESSIONS_MAX: usize = 4_096;

/// The sessions of one connection.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    sessions: BTreeMap<u64, Session>,
    /// The session of each unanswered keep-alive, by request ID.
    requested: BTreeMap<u64, u64>,
    checked_ms: u64,
    /// Whether the node has been ready to read at any time since the last check.
    has_read: bool,
}

#[derive(Debug)]
#[expect(clippy::struct_field_names, reason = "the postfix is the unit")]
struct Session {
    ttl_ms: u64,
    /// For how long the node has been reading without a keep-alive for the session. `None` if one
    /// has succeeded since the last check.
    silent_ms: Option<u64>,
    due_ms: u64,
}

impl Renewals {
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    #[inline]
    pub(super) fn observe_request(&mut self, id: u64, request: &Request) {
        if let Request::SessionKeepAlive { session } = request {
            self.requested.insert(id, *session);
        } else if let Request::SessionClose { session } = request {
            self.sessions.remove(session);
        }
    }

    #[inline]
    pub(super) fn observe_reply(&mut self, id: u64, reply: &Response) {
        if let Response::SessionOpened { session, ttl_ms, .. } = reply {
            self.insert(*session, *ttl_ms);
        } else if let Some(session) = self.requested.remove(&id)
            && let Response::SessionAlive { ttl_ms } = reply
        {
            self.insert(session, *ttl_ms);
        }
    }

    /// Records that the node is ready to read from the client.
    pub(super) fn record_reading(&mut self) {
        self.has_read = true;
    }

    /// Returns the sessions to renew. `is_alive` states whether the client is reading its replies,
    /// or has none to read.
    pub(super) fn take_due(&mut self, now_ms: u64, is_alive: bool) -> Vec<u64> {
        // Only an interval without any reading is excused. A busy connection loses and regains its
        // capacity many times per interval, and must not keep an abandoned session alive.
        let since_ms = std::mem::replace(&mut self.checked_ms, now_ms);
        let reading_ms =
            if std::mem::take(&mut self.has_read) { now_ms.saturating_sub(since_ms) } else { 0 };
        let mut due = Vec::new();
        self.sessions.retain(|id, session| {
            let silent_ms = session.silent_ms.map_or(0, |silent_ms| silent_ms + reading_ms);
            session.silent_ms = Some(silent_ms);
            let is_wanted = silent_ms < session.ttl_ms;
            if is_wanted && is_alive && session.due_ms <= now_ms {
                session.due_ms = now_ms + session.ttl_ms / 8;
                due.push(*id);
            }
            is_wanted
        });
        due
    }

    fn insert(&mut self, session: u64, ttl_ms: u64) {
        self.sessions.insert(session, Session { ttl_ms, silent_ms: None, due_ms: 0 });
        if self.sessions.len() > SESSIONS_MAX {
            self.sessions.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_that_the_client_may_renew_and_still_wants_are_renewed() {
        let mut renewals = Renewals::default();
        let denied = protocol::Error::not_done(protocol::ErrorCode::PermissionDenied, "no");
        for (id, reply) in
            [(1, Response::SessionAlive { ttl_ms: 1_000 }), (2, Response::Error(denied))]
        {
            renewals.observe_request(id, &Request::SessionKeepAlive { session: id });
            renewals.observe_reply(id, &reply);
        }
        for check in 100..200 {
            assert_eq!(renewals.take_due(check * CHECK_MS, true), [1]);
        }
        renewals.record_reading();
        assert!(renewals.take_due(200 * CHECK_MS + 1_000, true).is_empty());
        assert!(renewals.is_empty());
    }

    #[test]
    fn busy_connection_stops_renewing_an_abandoned_session() {
        let mut renewals = Renewals::default();
        renewals.insert(1, 1_000);
        let is_renewed = |check: &u64| {
            renewals.record_reading();
            renewals.take_due(check * CHECK_MS, true) == [1]
        };
        assert_eq!((0..100).filter(is_renewed).count(), 4);
    }
}
