//! Opens and closes sessions on behalf of handles, and brings their published state up to date.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::{Phase, Reply, Shared, State, Timeout};
use crate::Result;
use crate::core::{Micros, SessionKey, Ticket};
use crate::session_state::SessionState;

/// The timeout for closing a dropped session that is already lost. It is short, because the cluster
/// was unreachable a moment ago, and `Client::settle` waits for the attempt.
const LOST_CLOSE_TIMEOUT: Timeout = Timeout { duration: Duration::from_secs(1), adapts: true };

impl Shared {
    /// Starts to open a session. The caller must pass the key to [`Shared::drop_session`], whatever
    /// the result.
    pub(crate) fn open_session(
        &self,
        ttl_ms: u64,
        label: Bytes,
        timeout: Timeout,
    ) -> Result<(SessionKey, watch::Receiver<SessionState>, Reply<'_>)> {
        let (sender, published) = watch::channel(SessionState::Safe);
        self.update(|state, now| {
            let (key, ticket) = state.core.open_session(now, ttl_ms, label, timeout.deadline(now));
            state.sessions.insert(key, sender);
            (key, published, self.reply_to(state, ticket, timeout))
        })
    }

    pub(crate) fn close_session(&self, key: SessionKey, timeout: Timeout) -> Result<Reply<'_>> {
        self.update(|state, now| {
            let ticket = state.close_session(now, key, timeout);
            self.reply_to(state, ticket, timeout)
        })
    }

    /// Closes a session in the background, because its last handle has been dropped.
    pub(crate) fn drop_session(&self, key: SessionKey, timeout: Timeout) {
        let dropped = self.update(|state, now| {
            let timeout =
                if state.core.is_session_open(key) { timeout } else { LOST_CLOSE_TIMEOUT };
            let ticket = state.close_session(now, key, timeout);
            if timeout.adapts {
                state.core.adapt_deadline(ticket);
            }
            state.core.forget_session(key);
        });
        if let Err(error) = dropped {
            tracing::debug!(%error, "cannot close a session; it expires after its TTL");
        }
    }

    /// Publishes the state that each session has at this moment, whether or not the driver has run.
    /// Returns for how long the state of the session `key` lasts unless it is renewed.
    pub(crate) fn refresh_sessions(&self, key: SessionKey) -> Duration {
        let mut state = self.lock();
        if state.phase == Phase::Stopped {
            return Duration::ZERO;
        }
        // A timer that this handles was also due for the driver, so the driver needs no wake-up.
        let now = state.clock.exact_now();
        state.core.tick_sessions(now);
        state.route_outputs();
        let changes_at = state.core.session_changes_at(key);
        Shared::unlock(state, &mut Vec::new());
        Duration::from_micros(changes_at.since(now))
    }
}

impl State {
    fn close_session(&mut self, now: Micros, key: SessionKey, timeout: Timeout) -> Ticket {
        // The cluster may pass the session's locks on before the client sees the response.
        self.publish(key, SessionState::Lost { reason: "it was closed".to_owned() });
        self.core.close_session(now, key, timeout.deadline(now))
    }
}
