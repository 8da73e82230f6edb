//! Serves one gRPC call on an HTTP/2 stream: its metadata, deadline, cancellation and status.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::time::{Instant, sleep_until};

use super::reader::Reader;
use super::writer::{Chunk, send_all};
use crate::call::{Call, Metadata};
use crate::connection::Connection;
use crate::counters::Completion;
use crate::memory::Usage;
use crate::message::{Frame, Requests, Responses};
use crate::route::{Handler, Route, interruption};
use crate::status::{Code, Status};
use crate::{errors, routes};

const GRPC: &str = "application/grpc";
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The ASCII characters that `grpc-message` carries percent-encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

const DEADLINE_EXCEEDED: Status =
    Status::constant(Code::DeadlineExceeded, "context deadline exceeded");

/// The successful result of a handler: one response or a stream of responses.
enum Outcome {
    One(Frame),
    Stream(Call, Responses<Frame>),
}

/// Whether a request is a gRPC call.
pub(super) fn is_call(request: &Request<RecvStream>) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(GRPC.as_bytes()))
}

/// Serves a call until it completes, its deadline passes or the client cancels it. In the last two
/// cases, the handler is dropped. The caller records the duration of a unary call.
pub(super) async fn serve(
    connection: &Arc<Connection>,
    request: Request<RecvStream>,
    mut responder: SendResponse<Chunk>,
    started_at: Instant,
) -> Option<Completion> {
    let route = match routes::find(request.uri().path()) {
        Ok(route) => route,
        Err(status) => {
            fail(responder, &status);
            return None;
        }
    };
    let mut open = route.counters.start();
    let timeout = request.headers().get(TIMEOUT).and_then(|it| parse_timeout(it.as_bytes()));
    let deadline = timeout.and_then(|timeout| started_at.checked_add(timeout));
    let outcome = {
        let (mut handled, mut expired) =
            (pin!(handle(connection, route, request)), pin!(expiry(deadline)));
        poll_fn(|cx| match handled.as_mut().poll(cx) {
            Poll::Pending if responder.poll_reset(cx).is_ready() => {
                Poll::Ready(Err(errors::CANCELED))
            }
            Poll::Pending => expired.as_mut().poll(cx).map(Err),
            outcome @ Poll::Ready(_) => outcome,
        })
        .await
    };
    // Ignore errors from sending, which fails only if the client has canceled the call or closed
    // the connection.
    match outcome {
        Ok(Outcome::One(frame)) => {
            route.counters.sent(frame.message().len());
            open.finish(None);
            send_one(connection, responder, frame).ok();
        }
        Ok(Outcome::Stream(call, frames)) => {
            let stream = responder.send_response(head(), false).ok()?;
            // Box the future, so that streaming does not enlarge the future of a unary call.
            let sent = Box::pin(send_stream(&call, route, stream, frames, deadline));
            open.finish(sent.await.err().as_ref());
        }
        Err(status) => {
            let status = resumable(route, status);
            open.finish(Some(&status));
            fail(responder, &status);
        }
    }
    let is_unary = matches!(route.handler, Handler::Unary(_));
    is_unary.then_some(Completion { counters: &route.counters, started_at })
}

/// Rejects a call without reading its requests.
pub(super) fn reject(
    request: &Request<RecvStream>,
    responder: SendResponse<Chunk>,
    status: Status,
) {
    match routes::find(request.uri().path()) {
        Ok(route) => fail(responder, &resumable(route, status)),
        Err(unknown) => fail(responder, &unknown),
    }
}

/// Reports overload on a watch or keep-alive stream as `Unavailable`. Clients resume such a stream
/// after that code, whereas `ResourceExhausted` would cancel all of its watches for good.
fn resumable(route: &Route, status: Status) -> Status {
    if status == errors::TOO_MANY_REQUESTS && matches!(route.handler, Handler::Bidirectional(_)) {
        return Status::new(Code::Unavailable, status.message().to_owned());
    }
    status
}

/// Ends a call with the error `status`, before any response has been sent.
fn fail(mut responder: SendResponse<Chunk>, status: &Status) {
    let mut head = head();
    head.headers_mut().extend(trailers(Err(status)));
    responder.send_response(head, true).ok();
}

async fn handle(
    connection: &Arc<Connection>,
    route: &'static Route,
    request: Request<RecvStream>,
) -> Result<Outcome, Status> {
    let fields = request.headers().iter().map(|(name, value)| (name.as_ref(), value.as_bytes()));
    let call = Call::new(Arc::clone(connection), &Metadata::parse(fields)?);
    call.check_leader()?;
    let mut reader = Reader::new(request.into_body());
    match &route.handler {
        Handler::Unary(handler) => {
            let request = reader.only_message(&call).await?;
            let _charge = route.admit(&call, &request)?;
            handler(call, request).await.map(Outcome::One)
        }
        Handler::ServerStream(handler) => {
            let request = reader.only_message(&call).await?;
            let _charge = route.admit(&call, &request)?;
            let frames = handler(call.clone(), request).await?;
            Ok(Outcome::Stream(call, frames))
        }
        Handler::Bidirectional(handler) => {
            let frames = handler(call.clone(), requests(route, call.clone(), reader)).await?;
            Ok(Outcome::Stream(call, frames))
        }
    }
}

fn requests(route: &'static Route, call: Call, reader: Reader) -> Requests<Bytes> {
    let requests = stream::try_unfold((call, reader), move |(call, mut reader)| async move {
        let Some(request) = reader.next_message(&call).await? else { return Ok(None) };
        route.admit(&call, &request)?;
        // Copy the request, because a watch retains the request's keys, and a slice would keep a
        // whole read buffer alive.
        Ok(Some((Bytes::copy_from_slice(&request), (call, reader))))
    });
    Box::pin(requests.fuse())
}

fn send_one(
    connection: &Connection,
    mut responder: SendResponse<Chunk>,
    frame: Frame,
) -> Result<(), h2::Error> {
    let mut stream = responder.send_response(head(), false)?;
    stream.send_data(Chunk::new(frame.into_bytes(), Usage::Reply, &connection.memory), false)?;
    stream.send_trailers(trailers(Ok(())))
}

async fn send_stream(
    call: &Call,
    route: &'static Route,
    mut stream: SendStream<Chunk>,
    frames: Responses<Frame>,
    deadline: Option<Instant>,
) -> Result<(), Status> {
    let frames = frames.inspect_ok(|frame| route.counters.sent(frame.message().len()));
    let parts = Box::pin(frames.map_ok(Frame::into_bytes));
    let result = tokio::select! {
        biased;
        result = send_all(&mut stream, parts, call.memory()) => result,
        status = interruption(call) => Err(status),
        status = expiry(deadline) => Err(status),
    };
    let result = result.map_err(|status| resumable(route, status));
    stream.send_trailers(trailers(result.as_ref().copied())).ok();
    result
}

async fn expiry(deadline: Option<Instant>) -> Status {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
    DEADLINE_EXCEEDED
}

fn head() -> Response<()> {
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    head
}

fn trailers(result: Result<(), &Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    match result {
        Ok(()) => drop(trailers.insert(STATUS, HeaderValue::from_static("0"))),
        Err(status) => {
            let message = utf8_percent_encode(status.message(), ESCAPED).to_string();
            trailers.insert(STATUS, HeaderValue::from(status.code() as u16));
            trailers.insert(MESSAGE, message.try_into().expect("the text is printable ASCII"));
        }
    }
    trailers
}

/// Parses a `grpc-timeout`: up to eight digits and a unit.
fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_hours(count),
        b'M' => Duration::from_mins(count),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}
