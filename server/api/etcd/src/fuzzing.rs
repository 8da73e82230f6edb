//! The `etcd_requests` fuzz target. It sends arbitrary requests, as protobuf or as JSON, to every
//! method of a single-node cluster.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Request;
use service::simulated::Cluster;
use tokio::task::{JoinSet, yield_now};

use crate::call::{Call, Metadata};
use crate::connection::Connection;
use crate::http::Body;
use crate::message::{Frame, Requests};
use crate::route::{Handler, Route};
use crate::routes::ROUTES;
use crate::status::{Code, Status};

/// The maximum number of calls per fuzz input. Longer inputs add no coverage.
const CALLS_MAX: usize = 24;
/// The simulated milliseconds that pass after each call.
const STEPS_PER_CALL: usize = 6;
/// The bit in a call's first byte that selects the JSON gateway instead of protobuf.
const JSON: u8 = 0x80;
/// The methods that the fuzz target skips. They hash a password or write a file on another thread,
/// which is slow and not deterministic.
const SKIPPED: [&str; 4] = ["/Authenticate", "/UserAdd", "/UserChangePassword", "/Snapshot"];

/// Runs the calls in `data` on one connection. Calls that block, such as watches, stay open while
/// the later ones run.
///
/// A call is one byte that selects the method, one byte of length, and a request of that length.
/// The protobuf input of a bidirectional method is a sequence of requests, each with a length byte.
pub fn etcd_requests(mut data: &[u8]) {
    let mut routes: Vec<&Route> = ROUTES.iter().collect();
    routes.retain(|route| !SKIPPED.iter().any(|method| route.path.ends_with(method)));
    routes.sort_by_key(|route| route.path);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().build().expect("a runtime without I/O starts");
    let mut cluster = Cluster::start(1);
    runtime.block_on(async {
        let connection =
            Connection::new(Arc::clone(cluster.service(1)), Arc::default(), None, None, None);
        let mut calls = JoinSet::new();
        for _ in 0..CALLS_MAX {
            let Some(selector) = data.split_off_first() else { break };
            let Some(request) = take_prefixed(&mut data) else { break };
            let route = routes[usize::from(selector & !JSON) % routes.len()];
            if selector & JSON == 0 {
                calls.spawn(grpc(Arc::clone(&connection), route, request));
            } else {
                calls.spawn(json(Arc::clone(&connection), route, request));
            }
            for _ in 0..STEPS_PER_CALL {
                yield_now().await;
                cluster.step();
            }
        }
        calls.abort_all();
        while let Some(ended) = calls.join_next().await {
            assert!(!ended.is_err_and(|error| error.is_panic()), "a call has panicked");
        }
    });
    drop(runtime);
    assert_eq!(cluster.budget(1).held_bytes(), 0, "a closed connection releases its budget");
}

/// Removes a length byte and that many bytes from `data`, or as many as remain.
fn take_prefixed(data: &mut &[u8]) -> Option<Bytes> {
    let length = usize::from(*data.split_off_first()?).min(data.len());
    data.split_off(..length).map(Bytes::copy_from_slice)
}

async fn grpc(connection: Arc<Connection>, route: &'static Route, request: Bytes) {
    let call = Call::new(connection, &Metadata::default());
    if let Err(status) = invoke(call, route, request).await {
        let is_malformed = status.message().starts_with("grpc: error unmarshalling");
        assert!(status.code() != Code::Internal || is_malformed, "{}: {status}", route.path);
    }
}

async fn invoke(call: Call, route: &Route, request: Bytes) -> Result<(), Status> {
    let responses = match &route.handler {
        Handler::Unary(handler) => return handler(call, request).await.map(drop),
        Handler::ServerStream(handler) => handler(call, request).await?,
        Handler::Bidirectional(handler) => {
            let mut rest = &request[..];
            let requests: Vec<_> =
                std::iter::from_fn(|| take_prefixed(&mut rest)).map(Ok).collect();
            handler(call, Box::pin(stream::iter(requests).chain(stream::pending()))).await?
        }
    };
    responses.try_for_each(|_: Frame| async { Ok(()) }).await
}

async fn json(connection: Arc<Connection>, route: &'static Route, request: Bytes) {
    let body: Requests<Bytes> = Box::pin(stream::iter([Ok(request)]));
    let Ok(request) = Request::post(route.gateway_path).body(body) else { return };
    if let Body::Stream(chunks) = crate::http::handle(connection, request).await.into_body() {
        chunks.count().await;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn etcd_requests_corpus_is_served_and_releases_its_memory() {
        support::corpus::replay("etcd_requests", 5, super::etcd_requests);
    }
}
