//! Wraps a typed handler as a [`Route`], which takes and returns encoded messages.
//!
//! Only the thin wrappers here are compiled once per method. gRPC and the JSON gateway are compiled
//! once for all methods.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use etcd_api::schema::{Described, Schema};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use prost::Message;
use service::clients::closed;
use service::jwt::{JwtLogin, login_ended};

use crate::call::Call;
use crate::counters::CallCounters;
use crate::memory::Charge;
use crate::message::{self, Frame, Requests, Response, Responses};
use crate::status::Status;
use crate::{errors, kv};

/// One method of the API.
pub(crate) struct Route {
    /// The gRPC path: `/package.Service/Method`.
    pub(crate) path: &'static str,
    /// The path in the JSON gateway; empty if the gateway lacks the method.
    pub(crate) gateway_path: &'static str,
    pub(crate) request: &'static Schema,
    pub(crate) response: &'static Schema,
    pub(crate) handler: Handler,
    /// The method as [`kv::prepare`] knows it, if the transport may serve it without `handler`.
    pub(crate) kv_method: Option<kv::Method>,
    pub(crate) counters: CallCounters,
}

/// A handler that takes encoded input of type `I`.
type Erased<I, O> = Box<dyn Fn(Call, I) -> BoxFuture<'static, Result<O, Status>> + Send + Sync>;

/// A handler, by the shape of its method. Each request must have passed [`Route::admit`].
pub(crate) enum Handler {
    Unary(Erased<Bytes, Frame>),
    ServerStream(Erased<Bytes, Responses<Frame>>),
    Bidirectional(Erased<Requests<Bytes>, Responses<Frame>>),
}

impl Route {
    /// A method with one request and one response.
    pub(crate) fn unary<Q, R, F>(
        path: &'static str,
        gateway_path: &'static str,
        handler: fn(Call, Q) -> F,
    ) -> Route
    where
        Q: Message + Described + Default + 'static,
        R: Response,
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let handler = Handler::Unary(Box::new(move |call, request| {
            Box::pin(
                async move { handler(call, message::decode(request)?).await.map(R::into_frame) },
            )
        }));
        Route::new(path, gateway_path, Q::schema(), R::response_schema(), handler)
    }

    /// A unary method of the KV service, with requests of type `Q` and responses of type `R`.
    pub(crate) fn kv<Q: Described, R: Described>(
        path: &'static str,
        gateway_path: &'static str,
        method: kv::Method,
    ) -> Route {
        let handler = Handler::Unary(Box::new(move |call, request| {
            Box::pin(async move {
                Ok(Frame::Deferred(Box::new(kv::unary(&call, method, request).await?)))
            })
        }));
        let route = Route::new(path, gateway_path, Q::schema(), R::schema(), handler);
        Route { kv_method: Some(method), ..route }
    }

    /// A method with one request and a stream of responses.
    pub(crate) fn server_stream<Q, R, F>(
        path: &'static str,
        gateway_path: &'static str,
        handler: fn(Call, Q) -> F,
    ) -> Route
    where
        Q: Message + Described + Default + 'static,
        R: Response,
        F: Future<Output = Result<Responses<R>, Status>> + Send + 'static,
    {
        let handler = Handler::ServerStream(Box::new(move |call, request| {
            Box::pin(async move { handler(call, message::decode(request)?).await.map(encode_all) })
        }));
        Route::new(path, gateway_path, Q::schema(), R::response_schema(), handler)
    }

    /// A method with a stream of requests and a stream of responses.
    pub(crate) fn bidirectional<Q, R, F>(
        path: &'static str,
        gateway_path: &'static str,
        handler: fn(Call, Requests<Q>) -> F,
    ) -> Route
    where
        Q: Message + Described + Default + 'static,
        R: Response,
        F: Future<Output = Result<Responses<R>, Status>> + Send + 'static,
    {
        let handler = Handler::Bidirectional(Box::new(move |call, requests: Requests<Bytes>| {
            let requests = Box::pin(requests.map(|request| message::decode(request?)));
            Box::pin(async move { handler(call, requests).await.map(encode_all) })
        }));
        Route::new(path, gateway_path, Q::schema(), R::response_schema(), handler)
    }

    fn new(
        path: &'static str,
        gateway_path: &'static str,
        request: &'static Schema,
        response: &'static Schema,
        handler: Handler,
    ) -> Route {
        let counters = CallCounters::default();
        Route { path, gateway_path, request, response, handler, kv_method: None, counters }
    }

    pub(crate) fn is_unary(&self) -> bool {
        matches!(self.handler, Handler::Unary(_))
    }

    /// Whether a call may last indefinitely: it is a stream, or it waits for a lock or an election.
    pub(crate) fn may_stay_open(&self) -> bool {
        !self.is_unary() || self.path.ends_with(".Lock/Lock") || self.path.ends_with("/Campaign")
    }

    /// Counts an encoded request in the metrics, checks the limits on the request, and reserves the
    /// memory that is needed to decode it.
    pub(crate) fn admit(&self, call: &Call, request: &[u8]) -> Result<Option<Charge>, Status> {
        self.counters.received(request.len());
        message::admit(self.request, request, call.options(), call.memory())
    }
}

fn encode_all<R: Response>(responses: Responses<R>) -> Responses<Frame> {
    Box::pin(responses.map(|response| response.map(R::into_frame)))
}

/// Returns a future that completes when a streaming call must end: the replica has stopped, the
/// call's JWT has expired, or the call requires a leader and this node has lost it.
pub(crate) fn interruption(call: &Call) -> Pin<Box<dyn Future<Output = Status> + Send>> {
    let mut closing = call.service().closing();
    let (service, requires_leader) = (Arc::clone(call.service()), call.requires_leader());
    let jwt = call.jwt();
    Box::pin(async move {
        let expiry = OptionFuture::from(jwt.as_deref().map(JwtLogin::ended));
        tokio::select! {
            biased;
            _ = closed(&mut closing) => errors::STOPPED,
            Some(()) = expiry => login_ended().into(),
            () = service.leader_lost(), if requires_leader => errors::NO_LEADER,
        }
    })
}
