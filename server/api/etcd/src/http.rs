//! Answers the HTTP requests that are not gRPC calls, over HTTP/1.1 and HTTP/2: the JSON gateway,
//! `/version`, `/health`, `/livez`, `/readyz` and `/metrics`.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use service::Service;

use crate::connection::Connection;
use crate::errors;
use crate::gateway::{self, Failure, Json};
use crate::health::{self, Check};
use crate::maintenance::{API_VERSION, CLUSTER_VERSION};
use crate::message::{Requests, Responses};
use crate::status::{Code, Status};

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The body of a response.
pub(crate) enum Body {
    Full(Bytes),
    /// Each chunk is sent as soon as it is ready. An error aborts the response.
    Stream(Responses<Bytes>),
}

/// The response to a health probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    /// The body.
    pub text: String,
}

/// A probe: a route that reports the version or the health of the node.
#[derive(Clone, Copy)]
enum Page {
    Version,
    Health,
    /// `/livez` or `/readyz`, with all of its checks.
    Checks(&'static [Check]),
    /// One check of `/livez` or `/readyz`.
    Check(Check),
}

impl ProbeResponse {
    fn into_response(self) -> Response<String> {
        response(self.status, self.content_type, self.text)
    }
}

impl Page {
    fn of(path: &str) -> Option<Page> {
        let mut segments = path.strip_prefix('/')?.splitn(2, '/').map(decode);
        let (first, rest) = (segments.next()?, segments.next());
        let checks = match (&*first, &rest) {
            ("version", None) => return Some(Page::Version),
            ("health", None) => return Some(Page::Health),
            ("livez", _) => Check::LIVE,
            ("readyz", _) => Check::READY,
            _ => return None,
        };
        let Some(name) = rest else { return Some(Page::Checks(checks)) };
        checks.iter().find(|check| check.name() == name).copied().map(Page::Check)
    }
}

/// Answers a request. The body of the request arrives in chunks, and its size is not limited yet.
pub(crate) async fn handle(
    connection: Arc<Connection>,
    request: Request<Requests<Bytes>>,
) -> Response<Body> {
    let _in_use = connection.begin_use();
    // As in etcd, `OPTIONS` succeeds on every path. It is the default method of HAProxy's checks.
    // The response has no CORS headers, so it grants nothing to a web page.
    if request.method() == Method::OPTIONS {
        return response(StatusCode::OK, TEXT, Body::Full(Bytes::new()));
    }
    if let Some(path) = normalize(request.uri().path()) {
        return redirect(&path, request.uri().query());
    }
    if gateway::strip_prefix(request.uri().path()).is_some() {
        return match gateway::handle(connection, request).await {
            Ok(Json::One(json)) => {
                let length = json.len();
                let in_parts = |parts| Body::Stream(Box::pin(StreamExt::map(parts, Ok)));
                let body = json.into_whole().map_or_else(in_parts, Body::Full);
                let mut response = response(StatusCode::OK, JSON, body);
                response.headers_mut().insert(CONTENT_LENGTH, length.into());
                response
            }
            Ok(Json::Lines(lines)) => response(StatusCode::OK, JSON, Body::Stream(lines)),
            Err(failure) => failed_call(failure).map(|json| Body::Full(json.into())),
        };
    }
    let (head, _) = request.into_parts();
    let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
    let metrics = connection.metrics.as_ref().filter(|_| is_metrics(path));
    let response = match (Page::of(path), metrics) {
        (None, None) => not_found(),
        (None, Some(metrics)) => response(StatusCode::OK, PROMETHEUS, metrics().await),
        _ if !matches!(head.method, Method::GET | Method::HEAD) => method_not_allowed(),
        (Some(page), _) => serve(&connection.service, page, query).await.into_response(),
    };
    response.map(|text| Body::Full(text.into()))
}

/// Answers a request for `path` while the node is not serving yet because of `reason`.
pub(crate) fn handle_while_starting(path: &str, reason: &str) -> Response<String> {
    let normalized = normalize(path);
    let path = normalized.as_deref().unwrap_or(path);
    if gateway::strip_prefix(path).is_some() {
        return failed_call(gateway::failure(&Status::new(Code::Unavailable, reason.to_owned())));
    }
    match Page::of(path) {
        Some(page) => serve_while_starting(page, path, reason).into_response(),
        None if is_metrics(path) => unavailable(format!("{reason}\n")).into_response(),
        None => not_found(),
    }
}

/// Answers etcd's `/version`, `/health`, `/livez` and `/readyz` for another HTTP port. `service` is
/// an error with the reason while the node is not serving yet. Returns `None` for other paths.
pub async fn answer_probe(
    service: Result<Arc<Service>, String>,
    path: &str,
    query: &str,
) -> Option<ProbeResponse> {
    let page = Page::of(path)?;
    Some(match service {
        Ok(service) => serve(&service, page, query).await,
        Err(reason) => serve_while_starting(page, path, &reason),
    })
}

/// A starting node counts as live, because restarting the node would not help.
fn serve_while_starting(page: Page, path: &str, reason: &str) -> ProbeResponse {
    match page {
        Page::Version => version(),
        Page::Health => health_page(Err(reason.to_owned())),
        Page::Checks(_) | Page::Check(_) if decode(path).starts_with("/livez") => {
            ok("ok\n".to_owned())
        }
        Page::Checks(_) | Page::Check(_) => unavailable(format!("{reason}\n")),
    }
}

async fn serve(service: &Arc<Service>, page: Page, query: &str) -> ProbeResponse {
    let excluded: Vec<_> = parameter(query, "exclude").collect();
    let excluded: Vec<&str> = excluded.iter().map(AsRef::as_ref).collect();
    let checks = match page {
        Page::Version => return version(),
        Page::Health => {
            let is_serializable =
                parameter(query, "serializable").next().as_deref() == Some("true");
            return health_page(health::check_health(service, &excluded, is_serializable).await);
        }
        Page::Checks(all) => {
            all.iter().copied().filter(|check| !excluded.contains(&check.name())).collect()
        }
        Page::Check(check) => vec![check],
    };
    match health::run_checks(service, checks).await {
        (false, report) => unavailable(report + "\n"),
        (true, report) if parameter(query, "verbose").next().is_some() => ok(report + "ok\n"),
        (true, _) => ok("ok\n".to_owned()),
    }
}

/// Iterates over the values of a query parameter.
fn parameter<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = Cow<'a, str>> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _)| decode(key) == name).map(|(_, value)| decode(value))
}

/// Decodes the percent-encoding of a part of a URL.
fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

fn is_metrics(path: &str) -> bool {
    path.strip_prefix('/').is_some_and(|name| decode(name) == "metrics")
}

/// Resolves the segments `.` and `..`, and removes repeated slashes. Returns `None` if `path` has
/// none of them.
fn normalize(path: &str) -> Option<String> {
    let mut segments = Vec::new();
    for segment in path.strip_prefix('/')?.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if path.ends_with('/') {
        segments.push("");
    }
    Some(format!("/{}", segments.join("/"))).filter(|normalized| normalized != path)
}

/// Redirects to `path` with the same method and body, as etcd does. A client whose endpoint ends
/// with a slash relies on this.
fn redirect(path: &str, query: Option<&str>) -> Response<Body> {
    // A browser reads `/\host` as the address of another host.
    let path = path.replace('\\', "%5C");
    let location = query.map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    let mut response = response(StatusCode::TEMPORARY_REDIRECT, TEXT, Body::Full(Bytes::new()));
    let location = location.try_into().expect("a URI has no control characters");
    response.headers_mut().insert(LOCATION, location);
    response
}

fn failed_call((status, json): Failure) -> Response<String> {
    let mut response = response(status, JSON, json);
    // HTTP requires a challenge with this status. etcd sends the text of the error.
    if status == StatusCode::UNAUTHORIZED {
        let challenge = errors::INVALID_AUTH_TOKEN.message().try_into();
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge.expect("the text is ASCII"));
    }
    response
}

fn version() -> ProbeResponse {
    let versions = format!(
        r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#
    );
    ProbeResponse { content_type: JSON, ..ok(versions) }
}

fn health_page(result: Result<(), String>) -> ProbeResponse {
    let Err(reason) = result else { return ok(r#"{"health":"true","reason":""}"#.to_owned()) };
    let reason = serde_json::Value::from(reason);
    unavailable(format!("{{\"health\":\"false\",\"reason\":{reason}}}\n"))
}

fn ok(text: String) -> ProbeResponse {
    ProbeResponse { status: StatusCode::OK, content_type: TEXT, text }
}

fn unavailable(text: String) -> ProbeResponse {
    ProbeResponse { status: StatusCode::SERVICE_UNAVAILABLE, content_type: TEXT, text }
}

fn not_found() -> Response<String> {
    response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned())
}

fn method_not_allowed() -> Response<String> {
    let text = "Method Not Allowed\n".to_owned();
    let mut response = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, text);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

fn response<B>(status: StatusCode, content_type: &'static str, body: B) -> Response<B> {
    let response = Response::builder().status(status).header(CONTENT_TYPE, content_type);
    response.body(body).expect("the header is valid")
}
