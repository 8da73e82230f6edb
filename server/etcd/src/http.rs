//! Answers the HTTP requests that are not gRPC calls, over HTTP/1.1 and HTTP/2: the JSON gateway,
//! `/version`, `/health`, `/livez`, `/readyz` and `/metrics`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};

use crate::connection::Connection;
use crate::gateway::{self, Json};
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

/// A route outside the JSON gateway.
#[derive(Clone, Copy)]
enum Page {
    Version,
    Health,
    Metrics,
    /// `/livez` or `/readyz`, with all of its checks.
    Checks(&'static [Check]),
    /// One check of `/livez` or `/readyz`.
    Check(Check),
}

impl Page {
    fn of(path: &str) -> Option<Page> {
        let path = path.strip_prefix('/')?;
        let (first, rest) = path.split_once('/').map_or((path, None), |(a, b)| (a, Some(b)));
        let checks = match (first, rest) {
            ("version", None) => return Some(Page::Version),
            ("health", None) => return Some(Page::Health),
            ("metrics", None) => return Some(Page::Metrics),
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
    if gateway::strip_prefix(request.uri().path()).is_some() {
        return match gateway::handle(connection, request).await {
            Ok(Json::One(json)) => response(StatusCode::OK, JSON, Body::Full(json)),
            Ok(Json::Lines(lines)) => response(StatusCode::OK, JSON, Body::Stream(lines)),
            Err((status, json)) => response(status, JSON, Body::Full(json.into())),
        };
    }
    let (head, _) = request.into_parts();
    let response = match Page::of(head.uri.path()) {
        None => not_found(),
        Some(_) if head.method != Method::GET => method_not_allowed(),
        Some(page) => serve(&connection, page, head.uri.query().unwrap_or_default()).await,
    };
    response.map(|text| Body::Full(text.into()))
}

/// Answers a request for `path` while the node is not serving yet because of `reason`. The node
/// counts as live, because restarting the node would not help.
pub(crate) fn handle_while_starting(path: &str, reason: &str) -> Response<String> {
    if gateway::strip_prefix(path).is_some() {
        let (status, json) = gateway::failure(&Status::new(Code::Unavailable, reason.to_owned()));
        return response(status, JSON, json);
    }
    match Page::of(path) {
        None => not_found(),
        Some(Page::Version) => version(),
        Some(Page::Health) => health_page(Err(reason.to_owned())),
        Some(_) if path.starts_with("/livez") => response(StatusCode::OK, TEXT, "ok\n".to_owned()),
        Some(_) => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{reason}\n")),
    }
}

async fn serve(connection: &Connection, page: Page, query: &str) -> Response<String> {
    let service = &connection.service;
    let excluded: Vec<&str> = parameter(query, "exclude").collect();
    let checks = match page {
        Page::Version => return version(),
        Page::Metrics => {
            let Some(metrics) = &connection.metrics else { return not_found() };
            return response(StatusCode::OK, PROMETHEUS, metrics().await);
        }
        Page::Health => {
            let is_serializable = parameter(query, "serializable").next() == Some("true");
            return health_page(health::check_health(service, &excluded, is_serializable).await);
        }
        Page::Checks(all) => {
            all.iter().copied().filter(|check| !excluded.contains(&check.name())).collect()
        }
        Page::Check(check) => vec![check],
    };
    match health::run_checks(service, checks).await {
        (false, report) => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, report + "\n"),
        (true, report) if parameter(query, "verbose").next().is_some() => {
            response(StatusCode::OK, TEXT, report + "ok\n")
        }
        (true, _) => response(StatusCode::OK, TEXT, "ok\n".to_owned()),
    }
}

/// Iterates over the values of a query parameter.
fn parameter<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter_map(move |(key, value)| (key == name).then_some(value))
}

fn version() -> Response<String> {
    let versions = format!(
        r#"{{"etcdserver":"{API_VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#
    );
    response(StatusCode::OK, JSON, versions)
}

fn health_page(result: Result<(), String>) -> Response<String> {
    let Err(reason) = result else {
        return response(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#.to_owned());
    };
    let reason = serde_json::Value::from(reason);
    let json = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
    response(StatusCode::SERVICE_UNAVAILABLE, TEXT, json)
}

fn not_found() -> Response<String> {
    response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned())
}

fn method_not_allowed() -> Response<String> {
    let text = "Method Not Allowed\n".to_owned();
    let mut response = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, text);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

fn response<B>(status: StatusCode, content_type: &'static str, body: B) -> Response<B> {
    let response = Response::builder().status(status).header(CONTENT_TYPE, content_type);
    response.body(body).expect("the header is valid")
}
