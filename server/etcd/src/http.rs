//! Answers the HTTP requests that are not gRPC calls, over HTTP/1.1 and HTTP/2.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};

use crate::connection::Connection;
use crate::message::{Requests, Responses};

/// The body of a response.
pub(crate) enum Body {
    Full(Bytes),
    /// Each chunk is sent as soon as it is ready. An error aborts the response.
    Stream(Responses<Bytes>),
}

/// Answers a request. The body of the request arrives in chunks, and its size is not limited yet.
pub(crate) async fn handle(
    _connection: Arc<Connection>,
    _request: Request<Requests<Bytes>>,
) -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()).map(|it| Body::Full(it.into()))
}

/// Answers a request for `path` while the node is not serving yet, for the given reason.
pub(crate) fn handle_while_starting(_path: &str, reason: &str) -> Response<String> {
    text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}

fn text(status: StatusCode, text: String) -> Response<String> {
    let response = Response::builder().status(status);
    let response = response.header(http::header::CONTENT_TYPE, "text/plain; charset=utf-8");
    response.body(text).expect("the header is valid")
}
