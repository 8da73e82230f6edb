//! Decides whether a client retries a JWT that a node has refused.
//!
//! The issuer's token and the nodes' keys change independently, so a node may refuse a client
//! between the two steps of a rotation. A client that has logged in with a JWT before therefore
//! treats a refusal as an outage, for a minute. A first login fails at once.

use protocol::{Error as Refusal, ErrorCode, Login};

use super::Micros;

/// How long a refused JWT is retried, in microseconds.
const GRACE_US: u64 = 60_000_000;

/// What a client remembers about its logins.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoginGrace {
    /// Whether the last accepted login was a JWT.
    had_jwt: bool,
    /// When a node first refused a handshake after that login.
    refused_at: Option<Micros>,
}

impl LoginGrace {
    /// Records that a node has accepted `login`.
    pub(crate) fn accept(&mut self, login: Option<&Login>) {
        let is_jwt = |token: &str| token.starts_with("eyJ") && token.split('.').count() == 3;
        let had_jwt = matches!(login, Some(Login::Token(token)) if is_jwt(token));
        *self = LoginGrace { had_jwt, refused_at: None };
    }

    /// Makes the refusal of a handshake retryable if the grace period covers it.
    pub(crate) fn review(&mut self, now: Micros, refusal: &mut Refusal) {
        // A node of release 0.1.6 reports a token that has just expired as `unavailable`.
        if self.had_jwt
            && matches!(refusal.code, ErrorCode::Unauthenticated | ErrorCode::Unavailable)
            && now.since(*self.refused_at.get_or_insert(now)) < GRACE_US
        {
            refusal.code = ErrorCode::Unavailable;
        }
    }
}
