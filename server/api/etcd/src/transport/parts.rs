//! Builds the handler of an HTTP/2 stream: from a method of the route table, or from the routes for
//! plain HTTP requests.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use http::{Method, Request};
use http2::Headers;

use super::grpc::Head;
use super::gzip;
use super::handlers::Part;
use super::reader::Reader;
use crate::call::Call;
use crate::connection::Connection;
use crate::http::Body;
use crate::message::{Frame, Requests, Responses};
use crate::route::{Handler, Route, interruption};
use crate::status::Status;

/// The estimated memory of one field in a header map, without its name and value.
const FIELD_BYTES: usize = 128;

/// Serves a gRPC call whose request has the body `body`.
pub(super) fn of_call(head: Head, body: Requests<Bytes>) -> Responses<Part> {
    let Head { route, call, is_gzip, .. } = head;
    let memory = Arc::clone(call.memory());
    let parts = invoke(route, call, Reader::new(body, is_gzip)).try_flatten_stream();
    if !is_gzip {
        return Box::pin(parts);
    }
    Box::pin(parts.and_then(move |part| {
        let memory = Arc::clone(&memory);
        async move {
            let Part::Message(message) = part else { return Ok(part) };
            Ok(Part::Message(gzip::compress(message.frame, &memory).await))
        }
    }))
}

/// Converts the headers of a request that is not a gRPC call. Returns `None` if one is invalid.
pub(super) fn plain_request(headers: &Headers) -> Option<Request<()>> {
    let request = Request::builder().method(headers.method()).uri(headers.path());
    headers.iter().fold(request, |request, (name, value)| request.header(name, value)).body(()).ok()
}

/// Estimates the memory of the result of [`plain_request`].
pub(super) fn plain_request_bytes(headers: &Headers) -> usize {
    let fields = headers.iter().map(|(name, value)| FIELD_BYTES + name.len() + value.len());
    headers.path().len() + fields.sum::<usize>()
}

/// Serves a request that is not a gRPC call.
pub(super) fn of_plain_request(
    connection: Arc<Connection>,
    request: Request<Requests<Bytes>>,
) -> Responses<Part> {
    let is_head = request.method() == Method::HEAD;
    let response = async move {
        let (head, body) = crate::http::handle(connection, request).await.into_parts();
        let body: Responses<Bytes> = match body {
            _ if is_head => Box::pin(stream::empty()),
            Body::Full(bytes) => Box::pin(stream::once(ready(Ok(bytes)))),
            Body::Stream(chunks) => chunks,
        };
        Ok(stream::once(ready(Ok(Part::PlainHead(Box::new(head))))).chain(body.map_ok(Part::Bytes)))
    };
    Box::pin(response.try_flatten_stream())
}

async fn invoke(
    route: &'static Route,
    call: Call,
    mut reader: Reader,
) -> Result<Responses<Part>, Status> {
    call.check_leader()?;
    let frames = match &route.handler {
        Handler::Unary(handler) => {
            let request = reader.only_message(&call).await?;
            let _charge = route.admit(&call, &request)?;
            let frame = handler(call, request).await?;
            return Ok(Box::pin(stream::once(ready(Ok(message(frame))))));
        }
        Handler::ServerStream(handler) => {
            let request = reader.only_message(&call).await?;
            let _charge = route.admit(&call, &request)?;
            handler(call.clone(), request).await?
        }
        Handler::Bidirectional(handler) => {
            handler(call.clone(), requests(route, call.clone(), reader)).await?
        }
    };
    let head = Part::StreamHead(interruption(&call));
    Ok(Box::pin(stream::once(ready(Ok(head))).chain(frames.map_ok(message))))
}

fn requests(route: &'static Route, call: Call, reader: Reader) -> Requests<Bytes> {
    let requests = stream::try_unfold((call, reader), move |(call, mut reader)| async move {
        let Some(request) = reader.next_message(&call).await? else { return Ok(None) };
        route.admit(&call, &request)?;
        // Copy the request, because a watch retains the request's keys, and a slice would keep the
        // requests that arrived with it alive.
        Ok(Some((Bytes::copy_from_slice(&request), (call, reader))))
    });
    Box::pin(requests.fuse())
}

fn message(frame: Frame) -> Part {
    Part::Message(frame.into())
}
