//! Error codes, and the ways in which a peer can break the protocol or exceed a limit.

use std::fmt;

use crate::hpack;

/// The error code of a `RST_STREAM` or GOAWAY frame (RFC 9113, section 7). A peer may send any
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode(pub u32);

macro_rules! error_codes {
    ($($number:literal $name:ident $description:literal,)*) => {
        impl ErrorCode {
            $(#[doc = $description] pub const $name: ErrorCode = ErrorCode($number);)*
        }

        impl fmt::Display for ErrorCode {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0 {
                    $($number => f.write_str(stringify!($name)),)*
                    unknown => write!(f, "error code {unknown:#x}"),
                }
            }
        }
    };
}

error_codes! {
    0x0 NO_ERROR "A graceful end.",
    0x1 PROTOCOL_ERROR "A violation without a more specific code.",
    0x2 INTERNAL_ERROR "A failure of the sender.",
    0x3 FLOW_CONTROL_ERROR "A window was exceeded, or it overflowed.",
    0x4 SETTINGS_TIMEOUT "A SETTINGS frame was not acknowledged in time.",
    0x5 STREAM_CLOSED "A frame arrived after the end of its stream.",
    0x6 FRAME_SIZE_ERROR "A frame had an invalid length.",
    0x7 REFUSED_STREAM "The request was not processed, so the client may retry it.",
    0x8 CANCEL "The sender no longer needs the stream.",
    0x9 COMPRESSION_ERROR "A header block could not be decoded.",
    0xa CONNECT_ERROR "The tunnel of a CONNECT request failed.",
    0xb ENHANCE_YOUR_CALM "The peer causes excessive load.",
    0xc INADEQUATE_SECURITY "The TLS parameters are too weak.",
    0xd HTTP_1_1_REQUIRED "The request needs HTTP/1.1.",
}

/// A connection error. GOAWAY is queued, so the caller should write the output and then close the
/// socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("HTTP/2 connection error {}: {violation}", violation.code())]
pub struct Error {
    /// What the client did.
    pub violation: Violation,
}

impl Error {
    /// The error code of the GOAWAY frame.
    pub fn code(self) -> ErrorCode {
        self.violation.code()
    }
}

/// The reason for a stream error or a connection error. It holds no text from the peer, so it is
/// safe to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The connection does not begin with the preface and a SETTINGS frame.
    #[error("invalid connection preface")]
    Preface,
    /// A frame exceeds the announced size.
    #[error("frame of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    FrameTooLarge {
        /// The length of the payload.
        bytes: usize,
        /// The announced limit.
        bytes_max: u32,
    },
    /// The length of a frame does not fit its type.
    #[error("frame of type {kind:#x} has an invalid length of {bytes} bytes")]
    FrameLength {
        /// The frame's type.
        kind: u8,
        /// The length of the payload.
        bytes: usize,
    },
    /// A frame is on stream 0, on another stream or on an idle stream, and its type forbids that.
    #[error("frame of type {kind:#x} is not allowed on stream {stream}")]
    WrongStream {
        /// The frame's type.
        kind: u8,
        /// The stream's number.
        stream: u32,
    },
    /// The padding of a frame is longer than its payload.
    #[error("padding exceeds the frame")]
    Padding,
    /// A setting is out of its range.
    #[error("setting {setting:#x} has the invalid value {value}")]
    Setting {
        /// The setting's identifier.
        setting: u16,
        /// The value.
        value: u32,
    },
    /// A client sent `PUSH_PROMISE`.
    #[error("a client must not push")]
    Push,
    /// A header block is interrupted, or a CONTINUATION frame continues nothing.
    #[error("frames of a header block are not contiguous")]
    Continuation,
    /// A header block cannot be decoded.
    #[error(transparent)]
    Compression(#[from] hpack::Error),
    /// The frames of a header block far exceed the limit on header lists.
    #[error("header block exceeds the limit of {bytes_max} bytes")]
    HeaderBlockTooLarge {
        /// The limit, which includes the frame headers.
        bytes_max: usize,
    },
    /// A stream names itself in its priority fields.
    #[error("stream depends on itself")]
    SelfDependency,
    /// DATA or HEADERS arrived after the end of the request.
    #[error("frame after the end of the stream")]
    StreamClosed,
    /// DATA exceeds a receive window.
    #[error("data exceeds the flow control window")]
    WindowExceeded,
    /// A send window would exceed 2^31 - 1 bytes.
    #[error("flow control window exceeds 2^31 - 1 bytes")]
    WindowOverflow,
    /// A `WINDOW_UPDATE` frame adds nothing.
    #[error("window update of 0 bytes")]
    EmptyWindowUpdate,
    /// A request breaks a rule of RFC 9113, section 8.
    #[error("malformed request: {0}")]
    Malformed(&'static str),
    /// A request exceeds the limit on concurrent streams.
    #[error("request exceeds the limit of {streams_max} concurrent streams")]
    TooManyStreams {
        /// The announced limit.
        streams_max: u32,
    },
    /// The client has canceled many streams, and has not yet acknowledged the resulting PING.
    #[error("too many streams were canceled within one round trip")]
    RapidReset,
    /// The client does not read the replies to its frames.
    #[error("too many unread replies to control frames")]
    UnreadReplies,
    /// The client sends many frames that serve no request.
    #[error("too many frames or settings that serve no request")]
    Overhead,
}

impl Violation {
    /// The error code that the peer receives.
    pub fn code(self) -> ErrorCode {
        match self {
            Violation::Preface
            | Violation::WrongStream { .. }
            | Violation::Padding
            | Violation::Setting { .. }
            | Violation::Push
            | Violation::Continuation
            | Violation::SelfDependency
            | Violation::EmptyWindowUpdate
            | Violation::Malformed(_) => ErrorCode::PROTOCOL_ERROR,
            Violation::FrameTooLarge { .. } | Violation::FrameLength { .. } => {
                ErrorCode::FRAME_SIZE_ERROR
            }
            Violation::Compression(hpack::Error::ListTooLarge { .. })
            | Violation::HeaderBlockTooLarge { .. }
            | Violation::UnreadReplies
            | Violation::Overhead => ErrorCode::ENHANCE_YOUR_CALM,
            Violation::Compression(_) => ErrorCode::COMPRESSION_ERROR,
            Violation::StreamClosed => ErrorCode::STREAM_CLOSED,
            Violation::WindowExceeded | Violation::WindowOverflow => ErrorCode::FLOW_CONTROL_ERROR,
            Violation::TooManyStreams { .. } | Violation::RapidReset => ErrorCode::REFUSED_STREAM,
        }
    }
}
