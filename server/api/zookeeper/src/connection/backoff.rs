//! Paces the retries of an operation that certainly had no effect, as during an election.

use protocol::{Certainty, Error, ErrorCode};
use service::RETRY_INTERVAL;

use crate::options::millis;

/// How a connection reacts to an error from the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reaction {
    /// The operation had no effect, and may succeed later.
    Retry,
    /// The operation had no effect, and would fail again.
    Reject,
    /// The operation may have taken effect, or the node cannot continue. The protocol expresses
    /// that only by closing the connection.
    Disconnect,
}

/// The retries since the last success.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    failing_since_ms: Option<u64>,
    retry_at_ms: u64,
}

impl Reaction {
    #[expect(clippy::wildcard_enum_match_arm, reason = "closing is safe for every other error")]
    pub(super) fn to(error: &Error) -> Reaction {
        match error.code {
            _ if error.certainty != Certainty::NotDone => Reaction::Disconnect,
            ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::TooManyRequests
            | ErrorCode::UpgradePending => Reaction::Retry,
            ErrorCode::ResourceExhausted | ErrorCode::TooLarge => Reaction::Reject,
            _ => Reaction::Disconnect,
        }
    }
}

/// Returns whether `error` refuses the client, and so belongs in the audit log. An outage does not.
pub(super) fn is_refusal(error: &Error) -> bool {
    let is_outage = matches!(
        error.code,
        ErrorCode::Timeout | ErrorCode::LeadershipLost | ErrorCode::ShuttingDown
    );
    !is_outage && error.certainty == Certainty::NotDone && Reaction::to(error) != Reaction::Retry
}

impl Backoff {
    /// Records a failure. Returns `false` if the failures have lasted for `limit_ms`, so that the
    /// client should try another node.
    pub(super) fn fail(&mut self, now_ms: u64, limit_ms: u64) -> bool {
        self.retry_at_ms = now_ms + millis(RETRY_INTERVAL);
        now_ms < *self.failing_since_ms.get_or_insert(now_ms) + limit_ms
    }

    pub(super) fn succeed(&mut self) {
        self.failing_since_ms = None;
    }

    /// Returns the earliest time for the next attempt.
    pub(super) fn retry_at_ms(&self) -> u64 {
        self.retry_at_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a handshake that timed out during an election was audited as a refusal.
    #[test]
    fn outage_is_not_a_refusal() {
        for code in [ErrorCode::Timeout, ErrorCode::LeadershipLost, ErrorCode::Unavailable] {
            assert!(
                !is_refusal(&Error::not_done(code, "")) && !is_refusal(&Error::unknown(code, ""))
            );
        }
        for code in [ErrorCode::PermissionDenied, ErrorCode::ResourceExhausted] {
            assert!(is_refusal(&Error::not_done(code, "")));
        }
    }
}
