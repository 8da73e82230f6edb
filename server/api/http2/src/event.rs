//! What a connection reports to its caller.

use bytes::Bytes;

use crate::error::{ErrorCode, Violation};
use crate::streams::StreamId;

/// The result of a received frame. No event names a stream after that stream has closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A stream has opened. [`Connection::headers`](crate::Connection::headers) has its fields.
    Request {
        /// The new stream.
        stream: StreamId,
        /// Whether the request has no body.
        is_end: bool,
    },
    /// A part of a request body. Trailers are reported as an empty last part.
    Data {
        /// The request's stream.
        stream: StreamId,
        /// The bytes, which share the memory of the input. Only the last part can be empty.
        data: Bytes,
        /// Whether the request is complete.
        is_end: bool,
    },
    /// A stream has closed before the end of its response.
    Reset {
        /// The closed stream.
        stream: StreamId,
        /// The code of the `RST_STREAM` frame.
        code: ErrorCode,
        /// Why the server reset the stream, or `None` if the client did.
        violation: Option<Violation>,
    },
    /// A request was reset before its stream opened. The caller may log the reason.
    Rejected {
        /// The reason.
        violation: Violation,
    },
    /// A send window has grown.
    Writable(GrownWindow),
    /// The client has sent GOAWAY. Open streams continue.
    GoAway {
        /// The client's reason.
        code: ErrorCode,
    },
}

/// The send windows that a frame has enlarged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrownWindow {
    /// The window that all streams share.
    Connection,
    /// The window of one stream.
    Stream(StreamId),
    /// The window of each stream, after a change of the client's settings.
    AllStreams,
}
