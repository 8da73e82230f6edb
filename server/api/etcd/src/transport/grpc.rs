//! gRPC's use of HTTP/2 headers: which requests are calls, and how a call ends.
//!
//! The checks of a request run in the order of Go's gRPC server, and give its statuses.

use std::sync::Arc;
use std::time::Duration;

use http2::{Field, Headers, StreamId};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::time::Instant;

use crate::call::{Call, Metadata};
use crate::connection::Connection;
use crate::route::{Handler, Route};
use crate::status::{Code, Status, quote};
use crate::{errors, routes};

const GRPC: &[u8] = b"application/grpc";
const OK: Field<'_> = Field::indexed(b":status", b"200");
const CONTENT_TYPE: Field<'_> = Field::indexed(b"content-type", GRPC);
const GZIP: Field<'_> = Field::indexed(b"grpc-encoding", b"gzip");
const ACCEPT_GZIP: Field<'_> = Field::indexed(b"grpc-accept-encoding", b"gzip");
const STATUS_OK: Field<'_> = Field::indexed(b"grpc-status", b"0");
/// The ASCII characters that `grpc-message` carries percent-encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The valid headers of a gRPC call.
pub(super) struct Head {
    pub(super) route: &'static Route,
    pub(super) call: Call,
    timeout: Option<Duration>,
    /// Whether the messages may be compressed, in both directions.
    pub(super) is_gzip: bool,
}

/// The response to a request that is meant as a gRPC call, but names no method or is malformed.
pub(super) struct Rejection {
    http_status: &'static str,
    pub(super) status: Status,
}

impl Head {
    /// Checks the headers of a request. Returns `None` for a plain HTTP request.
    pub(super) fn parse(
        connection: &Arc<Connection>,
        headers: &Headers,
    ) -> Result<Option<Head>, Rejection> {
        let reject = |http_status, code, text| {
            Err(Rejection { http_status, status: Status::new(code, text) })
        };
        if headers.is_oversized() {
            return reject("431", Code::Internal, "the request headers are too large".to_owned());
        }
        let (mut is_grpc, mut content_type, mut encoding) = (false, &b""[..], &b""[..]);
        let fields = headers.iter().inspect(|&(name, value)| match name {
            b"content-type" => (is_grpc, content_type) = (is_grpc || names_grpc(value), value),
            b"grpc-encoding" => encoding = value,
            _ => {}
        });
        let metadata = Metadata::parse(fields);
        let route = routes::find(headers.path());
        if !is_grpc {
            if !content_type.starts_with(GRPC) && route.is_none() {
                return Ok(None);
            }
            let text = format!("invalid gRPC request content-type \"{}\"", quote(content_type));
            return reject("415", Code::InvalidArgument, text);
        }
        let metadata = metadata.map_err(|status| {
            let http_status = if status.code() == Code::Internal { "400" } else { "200" };
            Rejection { http_status, status }
        })?;
        if headers.method() != b"POST" {
            let method = quote(headers.method());
            let text = format!("the request has :method \"{method}\", which should be POST");
            return reject("405", Code::Internal, text);
        }
        if metadata.timeout == Some(Duration::ZERO) {
            return Err(Rejection { http_status: "200", status: errors::DEADLINE_EXCEEDED });
        }
        let Some(route) = route else {
            let status = routes::unknown(&quote(headers.path()));
            return Err(Rejection { http_status: "200", status });
        };
        if !matches!(encoding, b"" | b"identity" | b"gzip") {
            let encoding = quote(encoding);
            let text = format!("grpc-encoding \"{encoding}\" is not supported; use gzip or none");
            return reject("200", Code::Unimplemented, text);
        }
        let call = Call::new(Arc::clone(connection), &metadata);
        Ok(Some(Head { route, call, timeout: metadata.timeout, is_gzip: encoding == b"gzip" }))
    }

    /// The deadline of a call that has started at `now`.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        now.checked_add(self.timeout?)
    }
}

impl Rejection {
    /// Whether the request violates gRPC's protocol, so that its client may not show the status.
    pub(super) fn is_malformed(&self) -> bool {
        self.http_status != "200"
    }

    pub(super) fn send(&self, http2: &mut http2::Connection, stream: StreamId) {
        let status = Field::literal(b":status", self.http_status.as_bytes());
        send_error(http2, stream, &[status, CONTENT_TYPE, ACCEPT_GZIP], &self.status);
    }
}

/// The headers that precede the first message of a response.
pub(super) fn response_head(is_gzip: bool) -> &'static [Field<'static>] {
    if is_gzip { &[OK, CONTENT_TYPE, GZIP] } else { &[OK, CONTENT_TYPE] }
}

/// Ends a call, with `error` if it has failed. `has_head` states whether the response has begun.
pub(super) fn send_status(
    http2: &mut http2::Connection,
    stream: StreamId,
    has_head: bool,
    error: Option<&Status>,
) {
    match error {
        Some(error) if has_head => send_error(http2, stream, &[], error),
        Some(error) => send_error(http2, stream, response_head(false), error),
        None if has_head => http2.send_headers(stream, &[STATUS_OK], true),
        None => http2.send_headers(stream, &[OK, CONTENT_TYPE, STATUS_OK], true),
    }
}

/// Reports overload on a watch or keep-alive stream as `Unavailable`. Clients resume such a stream
/// after that code, whereas `ResourceExhausted` would cancel all of its watches for good.
pub(super) fn resumable(route: &Route, status: Status) -> Status {
    if status == errors::TOO_MANY_REQUESTS && matches!(route.handler, Handler::Bidirectional(_)) {
        return Status::new(Code::Unavailable, status.message().to_owned());
    }
    status
}

fn send_error(http2: &mut http2::Connection, stream: StreamId, head: &[Field<'_>], error: &Status) {
    let code = (error.code() as u8).to_string();
    let message = utf8_percent_encode(error.message(), ESCAPED).to_string();
    let status = [
        Field::literal(b"grpc-status", code.as_bytes()),
        Field::literal(b"grpc-message", message.as_bytes()),
    ];
    http2.send_headers(stream, &[head, &status].concat(), true);
}

/// Whether a content type is gRPC's, alone or with a subtype or parameters.
fn names_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(GRPC), Some([] | [b'+' | b';', ..]))
}
