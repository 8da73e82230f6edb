//! The client's error type.

use bytes::Bytes;
use protocol::{Certainty, ErrorCode};

/// The error returned by a client call. [`Error::certainty`] reports whether the request may have
/// taken effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The list of endpoints is empty.
    #[error("no endpoints given; name at least one node as host:port")]
    NoEndpoints,
    /// An endpoint is not in the form `host:port`.
    #[error("endpoint `{endpoint}` is not host:port")]
    BadEndpoint {
        /// The invalid endpoint.
        endpoint: String,
    },
    /// A TLS certificate or private key file is unreadable or invalid.
    #[error("{problem}")]
    BadCertificate {
        /// The path of the file and what is wrong with it.
        problem: String,
    },
    /// The operating system's random number generator failed.
    #[error("the system's random number generator failed: {problem}")]
    NoRandomNumber {
        /// The operating system's error message.
        problem: String,
    },
    /// The request was rejected, by the server or by the client's own validation.
    #[error(transparent)]
    Refused(#[from] protocol::Error),
    /// The call timed out, or it waited so long in the client's queue that it was not sent.
    #[error("request timed out ({certainty}); last errors: {problem}")]
    Timeout {
        /// Whether the request took effect.
        certainty: Certainty,
        /// The most recent error for each node, where known, or the state of the queue.
        problem: String,
    },
    /// The connection failed or was lost, and the client does not retry this request.
    #[error("{problem} ({certainty})")]
    Disconnected {
        /// Whether the request took effect.
        certainty: Certainty,
        /// The node's address and the connection error.
        problem: String,
    },
    /// The session was closed, has expired, or must be assumed to have expired. Its locks are lost.
    #[error("the session is lost: {reason} ({certainty})")]
    SessionLost {
        /// Whether the request took effect.
        certainty: Certainty,
        /// The reason the session was lost.
        reason: String,
    },
    /// The server sent a malformed response, or one that does not match the request. This indicates
    /// a server bug.
    #[error("unexpected response from the server: {problem}")]
    UnexpectedReply {
        /// A description of the unexpected response.
        problem: String,
    },
    /// The client's background task has ended with the tokio runtime in which the client was
    /// created.
    #[error("the client is closed, because its tokio runtime has shut down ({certainty})")]
    Closed {
        /// Whether the request took effect.
        certainty: Certainty,
    },
    /// A producer has failed before all its messages were stored, and nothing has reported that yet.
    #[error("{messages} messages for log `{}` were not confirmed: {source}", log.escape_ascii())]
    Unsent {
        /// The producer's log.
        log: Bytes,
        /// The number of accepted messages that are not known to be stored.
        messages: u64,
        /// The producer's error, which also determines the code and the certainty.
        source: Box<Error>,
    },
    /// A lock did not become available within the wait of
    /// [`Session::acquire`](crate::Session::acquire) or [`Client::acquire`](crate::Client::acquire),
    /// or of their variants `acquire_with`.
    #[error("lock `{}` did not become available within the wait", name.escape_ascii())]
    LockUnavailable {
        /// The lock's name.
        name: Bytes,
    },
}

impl Error {
    /// Returns whether the request took effect. A read has no effect, so a failed read reports
    /// [`Certainty::NotDone`].
    pub fn certainty(&self) -> Certainty {
        match self {
            Error::NoEndpoints
            | Error::BadEndpoint { .. }
            | Error::BadCertificate { .. }
            | Error::NoRandomNumber { .. }
            | Error::LockUnavailable { .. } => Certainty::NotDone,
            Error::Refused(error) => error.certainty,
            Error::Timeout { certainty, .. }
            | Error::Disconnected { certainty, .. }
            | Error::SessionLost { certainty, .. }
            | Error::Closed { certainty } => *certainty,
            Error::Unsent { source, .. } => source.certainty(),
            Error::UnexpectedReply { .. } => Certainty::Unknown,
        }
    }

    /// Returns whether a quota has rejected the write. Unlike any other
    /// [`ErrorCode::ResourceExhausted`], this does not mean that the cluster is full.
    pub fn is_quota_exceeded(&self) -> bool {
        matches!(self, Error::Refused(refusal) if refusal.is_quota_exceeded())
    }

    /// Returns the log's last position if an append has failed because it
    /// [required](crate::AppendOptions::after) another one, and `None` for any other error.
    pub fn last_position(&self) -> Option<u64> {
        if let Error::Refused(refusal) = self { refusal.last_position } else { None }
    }

    /// Returns the protocol error code. Codes are stable, so scripts and metrics can rely on them.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::NoEndpoints | Error::BadEndpoint { .. } | Error::BadCertificate { .. } => {
                ErrorCode::BadRequest
            }
            Error::Refused(error) => error.code,
            Error::Timeout { .. } => ErrorCode::Timeout,
            Error::Disconnected { .. } => ErrorCode::Unavailable,
            Error::SessionLost { .. } => ErrorCode::SessionExpired,
            Error::UnexpectedReply { .. } | Error::NoRandomNumber { .. } => ErrorCode::Internal,
            Error::Unsent { source, .. } => source.code(),
            Error::Closed { .. } => ErrorCode::ShuttingDown,
            Error::LockUnavailable { .. } => ErrorCode::ConditionFailed,
        }
    }

    /// Returns the error for a call that ran out of time behind other calls. `cause` describes the
    /// queue.
    pub(crate) fn expired_in_queue(certainty: Certainty, cause: &str) -> Error {
        Error::Timeout { certainty, problem: format!("expired in the client's queue, {cause}") }
    }
}
