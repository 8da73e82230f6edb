//! The state that [`Session`](crate::Session) handles report.

/// The state of a session, as seen by the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SessionState {
    /// Keep-alives are being acknowledged in time.
    Safe,
    /// No keep-alive has been acknowledged for two thirds of the TTL. The session is lost unless
    /// one is acknowledged in the remaining third.
    Jeopardy,
    /// The session was closed, has expired, or must be assumed to have expired. Its locks are lost.
    /// This state is final.
    Lost {
        /// The reason the session was lost.
        reason: String,
    },
}

impl SessionState {
    /// Returns whether the session was closed, has expired, or must be assumed to have expired.
    pub fn is_lost(&self) -> bool {
        matches!(self, SessionState::Lost { .. })
    }
}
