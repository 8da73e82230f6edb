//! Error responses and error codes.

#![deny(clippy::indexing_slicing)]

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_optional};
use crate::frame::{self, FrameError};
use crate::kind;

/// Whether a failed request took effect, which determines whether it is safe to retry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Certainty {
    /// The request did not take effect and never will. It is safe to retry.
    NotDone,
    /// The request took effect. It must not be retried.
    Done,
    /// The request may have taken effect, or may do so later. It is safe to retry only with the
    /// same session and sequence number.
    Unknown,
}

/// The cause of a failure. Numbers and names are stable, and are listed in
/// `docs/reference/protocol.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum ErrorCode {
    /// The received bytes are not a valid frame. The server closes the connection.
    BadFrame,
    /// The request is malformed, has an invalid argument, or is not allowed at this point.
    BadRequest,
    /// The client and the server have no protocol version in common.
    UnsupportedVersion,
    /// The client expects a different cluster ID.
    WrongCluster,
    /// A key, value, name, label or transaction exceeds a size limit.
    TooLarge,
    /// Authentication of the client or the server failed.
    Unauthenticated,
    /// The user lacks permission for the request.
    PermissionDenied,
    /// The node is not the leader. The error includes the leader's address if it is known.
    NotLeader,
    /// There is no leader, or it has lost its quorum.
    Unavailable,
    /// The request timed out.
    Timeout,
    /// The node lost leadership while the request was in flight.
    LeadershipLost,
    /// The server is shutting down.
    ShuttingDown,
    /// The connection or the server has too many requests or bytes in flight.
    TooManyRequests,
    /// There is not enough space to store the write, or it would [exceed a
    /// quota](Error::is_quota_exceeded).
    ResourceExhausted,
    /// A member runs a release that does not support this request. Upgrade all members.
    UpgradePending,
    /// The session has ended or never existed.
    SessionUnknown,
    /// The session ended while the request was waiting.
    SessionExpired,
    /// The request's sequence number is stale. The session has already reported that it will not
    /// retry requests with this number.
    SequenceStale,
    /// The request's sequence number is too far ahead of the session's oldest unanswered request.
    SequenceTooFar,
    /// The lock is not held under this fencing token, or not by this session.
    NotHolder,
    /// The session has already used the sequence number for a different request.
    SequenceReused,
    /// The request's fencing token is stale: the key that records the highest token seen holds a
    /// higher one. The lock has since had another holder.
    TokenPassed,
    /// The lock's current holders or waiters use a different number of semaphore permits.
    LimitDiffers,
    /// The revision has been compacted. The message gives the oldest available revision.
    Compacted,
    /// The revision does not exist yet. The message gives the latest revision.
    FutureRevision,
    /// A required condition of a transaction is false.
    ConditionFailed,
    /// The key's value cannot be used as a counter: it is not a 64-bit decimal integer, or the
    /// addition would overflow.
    NotACounter,
    /// The request requires a store without keys or locks.
    NotEmpty,
    /// An unexpected internal error occurred.
    Internal,
    /// Stored data is corrupt.
    Corrupt,
    /// A newer producer or consumer has the same name, or this one was moved or forgotten, or its
    /// log was deleted or restored.
    Fenced,
    /// Messages that the reader has not read were trimmed, or their log was deleted or restored.
    MessagesMissed,
    /// An error code that this version of the crate does not know.
    Other(u16),
}

/// The current leader, as known to the responding node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LeaderHint {
    /// The leader's node ID.
    pub node: u64,
    /// The leader's advertised client address, as `host:port`.
    pub addr: String,
}

/// An error response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message} ({code}, {certainty})")]
pub struct Error {
    /// The machine-readable error code.
    pub code: ErrorCode,
    /// Whether the request took effect.
    pub certainty: Certainty,
    /// The human-readable description. Its wording may change between releases.
    pub message: String,
    /// The current leader, if it is known and is another node.
    pub leader: Option<LeaderHint>,
    /// The suggested delay before a retry, in milliseconds, if the server has one.
    pub retry_after_ms: Option<u32>,
    /// The last position of the log, if an append has failed because it required another one.
    pub last_position: Option<u64>,
}

/// The tag of the extension that carries [`Error::last_position`].
const LAST_POSITION: u16 = 1;

impl Error {
    /// Creates an error without a leader hint or retry delay.
    pub fn new(code: ErrorCode, certainty: Certainty, message: impl Into<String>) -> Error {
        let message = message.into();
        Error { code, certainty, message, leader: None, retry_after_ms: None, last_position: None }
    }

    /// Creates an error for a request that did not and will not take effect.
    pub fn not_done(code: ErrorCode, message: impl Into<String>) -> Error {
        Error::new(code, Certainty::NotDone, message)
    }

    /// Creates an error for a request whose outcome is unknown.
    pub fn unknown(code: ErrorCode, message: impl Into<String>) -> Error {
        Error::new(code, Certainty::Unknown, message)
    }

    /// Creates an [`ErrorCode::NotLeader`] error with an optional leader hint. The request did not
    /// take effect.
    pub fn not_leader(leader: Option<LeaderHint>) -> Error {
        let message = match &leader {
            Some(leader) => format!("node {} at {} leads", leader.node, leader.addr),
            None => "this node is not the leader, and no leader is known".to_owned(),
        };
        Error { leader, ..Error::not_done(ErrorCode::NotLeader, message) }
    }

    /// Sets the suggested delay before a retry, in milliseconds.
    #[must_use]
    pub fn with_retry_after_ms(self, retry_after_ms: u32) -> Error {
        Error { retry_after_ms: Some(retry_after_ms), ..self }
    }

    /// Appends this error to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(kind::ERROR, request_id, out, |out| self.encode_body(out));
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u16_le(self.code.to_u16());
        out.put_u8(self.certainty.to_u8());
        put_bytes(out, self.message.as_bytes());
        put_optional(out, self.leader.as_ref(), |out, leader| {
            leader.encode_body(out);
        });
        put_optional(out, self.retry_after_ms, BufMut::put_u32_le);
        if let Some(position) = self.last_position {
            out.put_u16_le(LAST_POSITION);
            put_bytes(out, &position.to_le_bytes());
        }
    }

    /// Decodes the body of an error frame.
    pub(crate) fn decode(body: Bytes) -> Result<Error, DecodeError> {
        let mut reader = Reader::new(body);
        let mut error = Error {
            code: ErrorCode::from_u16(reader.u16("code")?),
            certainty: Certainty::from_u8(reader.u8("certainty")?)?,
            message: reader.text("message")?,
            leader: reader.optional("leader", LeaderHint::read)?,
            retry_after_ms: reader.optional("retry_after", |reader| reader.u32("retry_after"))?,
            last_position: None,
        };
        while let Some((tag, contents)) = reader.extension()? {
            if tag == LAST_POSITION {
                let mut contents = Reader::new(contents);
                error.last_position = Some(contents.u64("last_position")?);
                contents.finish()?;
            }
        }
        Ok(error)
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Error {
        let is_too_long = matches!(error, DecodeError::TooLong { .. });
        let code = if is_too_long { ErrorCode::TooLarge } else { ErrorCode::BadRequest };
        Error::not_done(code, error.to_string())
    }
}

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Error {
        Error::not_done(ErrorCode::BadFrame, error.to_string())
    }
}

impl LeaderHint {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node);
        put_bytes(out, self.addr.as_bytes());
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<LeaderHint, DecodeError> {
        Ok(LeaderHint { node: reader.u64("leader node")?, addr: reader.text("leader address")? })
    }
}

impl Certainty {
    fn to_u8(self) -> u8 {
        match self {
            Certainty::NotDone => 0,
            Certainty::Done => 1,
            Certainty::Unknown => 2,
        }
    }

    fn from_u8(value: u8) -> Result<Certainty, DecodeError> {
        match value {
            0 => Ok(Certainty::NotDone),
            1 => Ok(Certainty::Done),
            2 => Ok(Certainty::Unknown),
            _ => Err(DecodeError::BadField { field: "certainty", value: u64::from(value) }),
        }
    }
}

impl fmt::Display for Certainty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Certainty::NotDone => "not applied",
            Certainty::Done => "applied",
            Certainty::Unknown => "outcome unknown",
        })
    }
}

/// Every known error code, with its wire number and its stable name.
const CODES: [(ErrorCode, u16, &str); 32] = [
    (ErrorCode::BadFrame, 100, "bad_frame"),
    (ErrorCode::BadRequest, 101, "bad_request"),
    (ErrorCode::UnsupportedVersion, 102, "unsupported_version"),
    (ErrorCode::WrongCluster, 103, "wrong_cluster"),
    (ErrorCode::TooLarge, 104, "too_large"),
    (ErrorCode::Unauthenticated, 105, "unauthenticated"),
    (ErrorCode::PermissionDenied, 106, "permission_denied"),
    (ErrorCode::NotLeader, 200, "not_leader"),
    (ErrorCode::Unavailable, 201, "unavailable"),
    (ErrorCode::Timeout, 202, "timeout"),
    (ErrorCode::LeadershipLost, 203, "leadership_lost"),
    (ErrorCode::ShuttingDown, 204, "shutting_down"),
    (ErrorCode::TooManyRequests, 205, "too_many_requests"),
    (ErrorCode::ResourceExhausted, 206, "resource_exhausted"),
    (ErrorCode::UpgradePending, 207, "upgrade_pending"),
    (ErrorCode::SessionUnknown, 300, "session_unknown"),
    (ErrorCode::SessionExpired, 301, "session_expired"),
    (ErrorCode::SequenceStale, 302, "sequence_stale"),
    (ErrorCode::SequenceTooFar, 303, "sequence_too_far"),
    (ErrorCode::NotHolder, 304, "not_holder"),
    (ErrorCode::SequenceReused, 305, "sequence_reused"),
    (ErrorCode::TokenPassed, 306, "token_passed"),
    (ErrorCode::LimitDiffers, 307, "limit_differs"),
    (ErrorCode::Fenced, 308, "fenced"),
    (ErrorCode::Compacted, 400, "compacted"),
    (ErrorCode::FutureRevision, 401, "future_revision"),
    (ErrorCode::ConditionFailed, 402, "condition_failed"),
    (ErrorCode::NotACounter, 403, "not_a_counter"),
    (ErrorCode::NotEmpty, 404, "not_empty"),
    (ErrorCode::MessagesMissed, 405, "messages_missed"),
    (ErrorCode::Internal, 500, "internal"),
    (ErrorCode::Corrupt, 501, "corrupt"),
];

impl ErrorCode {
    /// Returns all known error codes, in numeric order.
    pub fn all() -> impl Iterator<Item = ErrorCode> {
        CODES.iter().map(|(code, _, _)| *code)
    }

    /// Returns the code's number on the wire.
    pub fn to_u16(self) -> u16 {
        if let ErrorCode::Other(number) = self {
            return number;
        }
        let known = CODES.iter().find(|(code, _, _)| *code == self);
        known.map_or(0, |(_, number, _)| *number)
    }

    /// Returns the code for a wire number, or [`ErrorCode::Other`] if the number is unknown.
    pub fn from_u16(number: u16) -> ErrorCode {
        let known = CODES.iter().find(|(_, known, _)| *known == number);
        known.map_or(ErrorCode::Other(number), |(code, _, _)| *code)
    }

    /// Returns the code's stable name, such as `not_leader`, or `other` for an unknown code.
    pub fn name(self) -> &'static str {
        let known = CODES.iter().find(|(code, _, _)| *code == self);
        known.map_or("other", |(_, _, name)| name)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let ErrorCode::Other(number) = self {
            return write!(f, "code_{number}");
        }
        f.write_str(self.name())
    }
}
