//! The JSON gateway: every method of the route table as `POST /v3/...`.
//!
//! The gateway transcodes between JSON and protobuf, and calls the same handlers as gRPC. A stream
//! of requests is a sequence of JSON objects in the body. A stream of responses has one line per
//! message, `{"result":...}`, and ends with `{"error":...}` if the call fails.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::ORIGIN;
use http::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use service::budget::SMALL_BYTES;
use service::pacing::Pacer;
use service::transport::TRANSFER_TIMEOUT;
use tokio::time::{Instant, timeout_at};

use self::encode::Transcoder;
use self::split::{NotAnObject, Splitter};
use self::text::Text;
use crate::call::Call;
use crate::connection::Connection;
use crate::counters::{Completion, OpenCall};
use crate::errors;
use crate::kv;
use crate::memory::{Charge, Memory, Usage};
use crate::message::{Frame, Requests, Responses};
use crate::route::{Handler, Route, interruption};
use crate::routes::ROUTES;
use crate::status::{Code, Status};

mod decode;
mod encode;
mod headers;
mod scalar;
mod split;
mod text;

/// The first segments of the gateway's paths. The route table uses `v3`.
const PREFIXES: [&str; 2] = ["v3", "v3beta"];
/// A JSON request may be this many times larger than the largest gRPC message, to allow for base64
/// and field names.
const JSON_EXPANSION: usize = 2;

const NOT_FOUND: Status = Status::constant(Code::NotFound, "Not Found");
const METHOD_NOT_ALLOWED: Status = Status::constant(Code::Unimplemented, "Method Not Allowed");
const FROM_BROWSER: Status = Status::constant(
    Code::PermissionDenied,
    "the JSON gateway does not serve web pages; send the request without an Origin header",
);

/// A successful response.
pub(crate) enum Json {
    One(Text),
    /// A streamed body with one line per message. The stream yields no errors, because its last line
    /// reports any failure.
    Lines(Responses<Bytes>),
}

/// A failed call: its HTTP status and its JSON body.
pub(crate) type Failure = (StatusCode, String);

/// Returns the part of `path` after the gateway's prefix, or `None` if `path` has no such prefix.
pub(crate) fn strip_prefix(path: &str) -> Option<&str> {
    let (first, rest) = path.strip_prefix('/')?.split_once('/')?;
    PREFIXES.iter().any(|prefix| percent_decode_str(first).eq(prefix.bytes())).then_some(rest)
}

/// Serves a request whose path has the gateway's prefix.
pub(crate) async fn handle(
    connection: Arc<Connection>,
    request: Request<Requests<Bytes>>,
) -> Result<Json, Failure> {
    let route = route_of(&request).map_err(|status| failure(&status))?;
    let started_at = Instant::now();
    let deadline = headers::deadline(request.headers(), started_at);
    let deadline = deadline.map_err(|status| failure(&status))?;
    let metadata = headers::metadata(request.headers()).map_err(|status| failure(&status))?;
    let call = Call::new(connection, &metadata);
    let mut open = route.counters.start();
    let reader = Reader::new(route, call.clone(), request.into_body());
    let frames = match &route.handler {
        Handler::Unary(handler) => {
            let response = async {
                let (request, _charge) = reader.only_message().await?;
                let frame = within(deadline, handler(call.clone(), request)).await?;
                to_json(route, call.memory(), frame, "", "").await
            };
            let completion = Completion { counters: &route.counters, started_at };
            let response = response.await;
            Completion::record_all(&[completion]);
            open.finish(response.as_ref().err());
            return response.map(Json::One).map_err(|status| failure(&status));
        }
        Handler::ServerStream(handler) => match reader.only_message().await {
            Ok((request, _charge)) => within(deadline, handler(call.clone(), request)).await,
            Err(status) => Err(status),
        },
        Handler::Bidirectional(handler) => match call.check_leader() {
            Ok(()) => within(deadline, handler(call.clone(), reader.into_stream())).await,
            Err(status) => Err(status),
        },
    };
    let frames = frames.unwrap_or_else(|status| Box::pin(stream::iter([Err(status)])));
    // Wait for the first message before responding, because that message decides the HTTP status.
    let mut lines = lines(route, &call, frames, open, deadline);
    let first = lines.next().await.transpose();
    let first = first.map_err(|status| (http_status(status.code()), error_line(&status)))?;
    let parts = stream::iter(first.map(Ok)).chain(lines).flat_map(|line| match line {
        Ok(text) => text.into_parts().left_stream(),
        Err(status) => stream::iter([Bytes::from(error_line(&status))]).right_stream(),
    });
    Ok(Json::Lines(Box::pin(parts.map(Ok))))
}

/// The response to a call that failed before it returned a message.
pub(crate) fn failure(status: &Status) -> Failure {
    (http_status(status.code()), error_object(status))
}

fn route_of<B>(request: &Request<B>) -> Result<&'static Route, Status> {
    let path = strip_prefix(request.uri().path()).ok_or(NOT_FOUND)?;
    let path = &*percent_decode_str(path).decode_utf8_lossy();
    // etcd also serves three of the lease methods under `kv/`.
    let is_alias = matches!(path, "kv/lease/revoke" | "kv/lease/timetolive" | "kv/lease/leases");
    let path = path.strip_prefix("kv/").filter(|_| is_alias).unwrap_or(path);
    let route = ROUTES.iter().find(|route| strip_prefix(route.gateway_path) == Some(path));
    let route = route.ok_or(NOT_FOUND)?;
    if request.method() != Method::POST {
        return Err(METHOD_NOT_ALLOWED);
    }
    // Reject requests with an `Origin` header, to prevent cross-site request forgery and DNS
    // rebinding. Browsers let any web page post to any address, including loopback, but always name
    // the page's origin in this header.
    if request.headers().contains_key(ORIGIN) { Err(FROM_BROWSER) } else { Ok(route) }
}

/// Runs a step of a call, and drops it at the deadline. After the deadline, the step does not
/// start.
async fn within<T>(
    deadline: Option<Instant>,
    step: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match deadline {
        None => step.await,
        Some(deadline) if deadline <= Instant::now() => Err(errors::DEADLINE_EXCEEDED),
        Some(deadline) => {
            timeout_at(deadline, step).await.unwrap_or(Err(errors::DEADLINE_EXCEEDED))
        }
    }
}

/// Reads the JSON objects of a request body, and transcodes them to protobuf.
struct Reader {
    route: &'static Route,
    call: Call,
    body: Requests<Bytes>,
    splitter: Splitter,
    /// The memory charge for the incomplete JSON object that the splitter buffers.
    charge: Option<Charge>,
}

impl Reader {
    fn new(route: &'static Route, call: Call, body: Requests<Bytes>) -> Reader {
        Reader { route, call, body, splitter: Splitter::default(), charge: None }
    }

    /// Reads the request of a method that takes exactly one request. An empty body counts as an
    /// empty request.
    async fn only_message(mut self) -> Result<(Bytes, Option<Charge>), Status> {
        self.call.check_leader()?;
        let message = match self.next_message(true).await {
            Err(status) if status == errors::TIMEOUT => return Err(status),
            message => message,
        };
        (self.splitter, self.charge) = (Splitter::default(), None);
        // Read the rest of the body, so that the connection can serve another request. Do so before
        // an error too, because curl discards a response that ends its HTTP/2 upload early.
        let deadline = Some(Instant::now() + TRANSFER_TIMEOUT);
        while self.next_chunk(deadline).await?.is_some() {}
        message.map(Option::unwrap_or_default)
    }

    fn into_stream(self) -> Requests<Bytes> {
        let messages = stream::try_unfold(self, |mut reader| async move {
            Ok(reader.next_message(false).await?.map(|(message, _)| (message, reader)))
        });
        Box::pin(messages.fuse())
    }

    /// Reads the next request. Unless it `is_due`, a client with a login may take any time to begin it.
    async fn next_message(
        &mut self,
        is_due: bool,
    ) -> Result<Option<(Bytes, Option<Charge>)>, Status> {
        let is_due = is_due || self.call.memory().holder().is_guest();
        let deadline = is_due.then(|| Instant::now() + TRANSFER_TIMEOUT);
        let Some(json) = self.next_object(deadline).await? else { return Ok(None) };
        let message = decode::to_protobuf(self.route.request, &json);
        self.charge = None;
        let message = message.map_err(|error| invalid(error.to_string()))?;
        check_size(message.len(), self.call.options().message_bytes_max())?;
        let charge = self.route.admit(&self.call, &message)?;
        Ok(Some((message.into(), charge)))
    }

    async fn next_object(
        &mut self,
        mut deadline: Option<Instant>,
    ) -> Result<Option<Bytes>, Status> {
        loop {
            let object = self.splitter.next();
            let object =
                object.map_err(|NotAnObject| invalid("a request must be a JSON object"))?;
            if object.is_some() {
                return Ok(object);
            }
            let buffered = self.splitter.len();
            check_size(buffered, JSON_EXPANSION * self.call.options().message_bytes_max())?;
            // A stream may be idle between two objects for any time, and then holds no memory.
            if buffered == 0 {
                self.charge = None;
            } else {
                deadline.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
            }
            let Some(chunk) = self.next_chunk(deadline).await? else {
                return if buffered == 0 { Ok(None) } else { Err(invalid("unexpected EOF")) };
            };
            self.charge = None;
            self.charge = Some(self.call.memory().reserve(buffered + chunk.len())?);
            self.splitter.push(&chunk);
        }
    }

    async fn next_chunk(&mut self, deadline: Option<Instant>) -> Result<Option<Bytes>, Status> {
        let Some(deadline) = deadline else { return self.body.next().await.transpose() };
        timeout_at(deadline, self.body.next()).await.map_err(|_| errors::TIMEOUT)?.transpose()
    }
}

/// Transcodes a stream of responses to lines of JSON. The returned stream ends after the first
/// error.
fn lines(
    route: &'static Route,
    call: &Call,
    frames: Responses<Frame>,
    open: OpenCall,
    deadline: Option<Instant>,
) -> Responses<Text> {
    let state = (frames, interruption(call), open, Arc::clone(call.memory()));
    let lines = stream::unfold(Some(state), move |state| async move {
        let (mut frames, mut interruption, mut open, memory) = state?;
        let next = async {
            tokio::select! {
                biased;
                frame = frames.next() => frame.transpose(),
                status = &mut interruption => Err(status),
            }
        };
        let line = async {
            let Some(frame) = within(deadline, next).await? else { return Ok(None) };
            to_json(route, &memory, frame, "{\"result\":", "}\n").await.map(Some)
        };
        match line.await {
            Ok(Some(line)) => Some((Ok(line), Some((frames, interruption, open, memory)))),
            end => {
                open.finish(end.as_ref().err());
                end.err().map(|status| (Err(status), None))
            }
        }
    });
    Box::pin(lines.fuse())
}

/// Transcodes a response to JSON, and encloses the JSON in the texts `before` and `after`.
async fn to_json(
    route: &Route,
    memory: &Arc<Memory>,
    frame: Frame,
    before: &str,
    after: &str,
) -> Result<Text, Status> {
    let reserve = || memory.reserve_for(Usage::Stream, frame.len()).map_err(|_| no_memory(route));
    let _charge = (frame.len() > SMALL_BYTES).then(reserve).transpose()?;
    let message = frame.into_bytes();
    route.counters.sent(message.len());
    let mut json = Text::new(memory);
    let write = async {
        json.write_all(before.as_bytes()).ok()?;
        let mut transcoder = Transcoder::begin(route.response, &message, &mut json)?;
        let mut pacer = Pacer::default();
        while !transcoder.is_done() {
            let written = json.len();
            transcoder.step(&mut json)?;
            pacer.advance(json.len() - written).await;
        }
        json.write_all(after.as_bytes()).ok()
    };
    let is_written = write.await.is_some();
    if json.is_refused() {
        return Err(no_memory(route));
    }
    let mismatch = || Status::new(Code::Internal, "the response does not match its schema");
    is_written.then_some(json).ok_or_else(mismatch)
}

/// The error for a response whose JSON does not fit in memory. It must not tell the client that a
/// write has failed.
fn no_memory(route: &Route) -> Status {
    if route.kv_method.is_none_or(|method| method == kv::Method::Range) {
        return errors::TOO_MANY_REQUESTS;
    }
    let text = "the request was applied, but its response does not fit in the client memory \
        (--client-bytes-max, or less while the node is short of memory)";
    Status::new(Code::Unknown, text)
}

/// Fails like a gRPC call whose message is too large, because etcd's gateway makes such a call.
fn check_size(bytes: usize, bytes_max: usize) -> Result<(), Status> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Err(Status::new(Code::ResourceExhausted, text))
}

fn invalid(message: impl Into<std::borrow::Cow<'static, str>>) -> Status {
    Status::new(Code::InvalidArgument, message)
}

fn error_object(status: &Status) -> String {
    let message = serde_json::Value::from(status.message());
    format!("{{\"code\":{},\"message\":{message}}}", status.code() as u8)
}

fn error_line(status: &Status) -> String {
    format!("{{\"error\":{}}}\n", error_object(status))
}

/// The HTTP status for a gRPC code, by the mapping of the gRPC gateway project.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Canceled => StatusCode::from_u16(499).expect("499 has three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
