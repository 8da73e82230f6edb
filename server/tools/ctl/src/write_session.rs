//! The session in which a command's writes take effect exactly once, although they are retried.

use std::time::Duration;

use client::{Client, Session, SessionState};
use protocol::{SESSION_TTL_MS_DEFAULT, SESSION_TTL_MS_MAX};
use tokio::time::timeout;

use crate::connect::ConnectArgs;
use crate::outcome::Failure;
use crate::timing::CLEANUP_TIMEOUT;

/// A session that outlasts the timeout of each write. It is opened on first use.
pub(crate) struct WriteSession {
    client: Client,
    label: &'static str,
    ttl: Duration,
    session: Option<Session>,
}

impl WriteSession {
    pub(crate) fn new(connect: &ConnectArgs, label: &'static str) -> Result<WriteSession, Failure> {
        let (client, ttl) = (connect.cluster()?.client, ttl_for(connect.timeout_max()));
        Ok(WriteSession { client, label, ttl, session: None })
    }

    /// Returns the session for the next write. An outage that began while the command was idle may
    /// have used up most of the TTL, so a session that is not safe is replaced.
    pub(crate) async fn get(&mut self) -> Result<&Session, Failure> {
        let session = match self.session.take().filter(|it| it.state() == SessionState::Safe) {
            Some(session) => session,
            None => self.client.session(self.ttl, self.label).await?,
        };
        Ok(self.session.insert(session))
    }

    pub(crate) async fn close(self) {
        if let Some(session) = self.session {
            // A session that stays open holds nothing, and expires after its TTL.
            timeout(CLEANUP_TIMEOUT, session.close()).await.ok();
        }
    }
}

/// Returns a TTL of which a safe session has at least `timeout` left.
fn ttl_for(timeout: Duration) -> Duration {
    let margin = Duration::from_millis(SESSION_TTL_MS_DEFAULT);
    timeout.saturating_mul(3).saturating_add(margin).min(Duration::from_millis(SESSION_TTL_MS_MAX))
}
