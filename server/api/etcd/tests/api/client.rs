//! The gRPC client as tests use it: a failure is the server's [`Status`], and no call waits forever.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use etcd::{Code, Status};
use etcd_api::alarm_request::AlarmAction;
use etcd_api::client::method::Method;
use etcd_api::client::{self, Channel, Error, Scheme};
use etcd_api::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, DeleteRangeRequest,
    DeleteRangeResponse, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    StatusResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A test that waits this long for a response has hung.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_mins(1);
/// HTTP/2's default, so that an unread stream soon blocks the server.
const WINDOW_BYTES: u32 = 65_535;

/// One HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Client(Channel);

/// An open call whose responses have type `R`. Dropping it cancels the call.
pub(crate) struct Stream<R>(client::Stream, PhantomData<fn() -> R>);

/// Any call. A `method` is `KV/Put` for the package `etcdserverpb`, or a full path.
impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Client {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let origin = (Scheme::HTTP, "localhost".parse().unwrap());
        Client(Channel::open(socket, origin, WINDOW_BYTES).await.unwrap())
    }

    /// Returns a client on the same connection that adds a header, such as `token`, to its calls.
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Client {
        Client(self.0.clone().with(name, value.parse().unwrap()))
    }

    /// Makes a unary call.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        settle(self.0.call(path(method), &request)).await
    }

    /// Starts a call with one request and a stream of responses.
    pub(crate) async fn server_stream<R>(&self, method: &str, request: impl Message) -> Stream<R> {
        self.raw(method, client::frame(&request)).await
    }

    /// Starts a call whose whole body is `body`.
    pub(crate) async fn raw<R>(&self, method: &str, body: Bytes) -> Stream<R> {
        let mut stream = self.stream(method).await;
        stream.send_raw(body);
        stream.close();
        stream
    }

    /// Starts a bidirectional call.
    pub(crate) async fn stream<R>(&self, method: &str) -> Stream<R> {
        Stream(self.0.stream(path(method)).await.unwrap(), PhantomData)
    }
}

/// The calls that tests of several services need.
impl Client {
    /// Returns the revision of the put.
    pub(crate) async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<i64, Status> {
        Ok(self.write(PutRequest::new(key, value)).await?.header.unwrap().revision)
    }

    pub(crate) async fn write(&self, request: PutRequest) -> Result<PutResponse, Status> {
        self.call("KV/Put", request).await
    }

    pub(crate) async fn get(&self, key: impl Into<Bytes>) -> Result<RangeResponse, Status> {
        self.range(RangeRequest::new(key, "")).await
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("KV/Range", request).await
    }

    /// Returns the revision after the delete.
    pub(crate) async fn delete(&self, key: &'static str, end: &'static str) -> Result<i64, Status> {
        Ok(self.delete_range(DeleteRangeRequest::new(key, end)).await?.header.unwrap().revision)
    }

    pub(crate) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        self.call("KV/DeleteRange", request).await
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<(), Status> {
        self.call("KV/Compact", CompactionRequest { revision, physical: true }).await
    }

    /// Requests a watch on a new stream. Returns the stream and its first response.
    pub(crate) async fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> (Stream<WatchResponse>, WatchResponse) {
        let mut stream = self.stream("Watch/Watch").await;
        stream.send(WatchRequest::from(request));
        let created = stream.message().await;
        (stream, created)
    }

    pub(crate) async fn grant(&self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        self.call("Lease/LeaseGrant", LeaseGrantRequest { ttl, id }).await
    }

    pub(crate) async fn revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Status> {
        self.call("Lease/LeaseRevoke", LeaseRevokeRequest { id }).await
    }

    pub(crate) async fn status(&self) -> StatusResponse {
        self.call("Maintenance/Status", ()).await.unwrap()
    }

    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Status> {
        self.call("Maintenance/HashKV", HashKvRequest { revision }).await
    }

    pub(crate) async fn alarm(&self, action: AlarmAction, kind: AlarmType) -> Vec<AlarmMember> {
        let request = AlarmRequest { action: action.into(), member_id: 1, alarm: kind.into() };
        self.call::<AlarmResponse>("Maintenance/Alarm", request).await.unwrap().alarms
    }
}

impl<R> Stream<R> {
    #[expect(clippy::needless_pass_by_value, reason = "tests build each request in place")]
    pub(crate) fn send(&mut self, request: impl Message) {
        self.send_raw(client::frame(&request));
    }

    /// Sends bytes without a message prefix. If the call has ended, `next` reports why.
    pub(crate) fn send_raw(&mut self, bytes: Bytes) {
        self.0.send_raw(bytes, false).ok();
    }

    /// Ends the stream of requests.
    pub(crate) fn close(&mut self) {
        self.0.send_raw(Bytes::new(), true).ok();
    }

    /// Waits for the response headers, without reading a message.
    pub(crate) async fn begin(&mut self) {
        settle(self.0.begin()).await.unwrap();
    }
}

impl<R: Message + Default> Stream<R> {
    /// Returns the next response, or `None` if the call has ended with status OK.
    pub(crate) async fn next(&mut self) -> Result<Option<R>, Status> {
        settle(self.0.next()).await
    }

    /// Returns the next response, which must exist.
    pub(crate) async fn message(&mut self) -> R {
        self.next().await.unwrap().expect("the stream has another response")
    }
}

fn path(method: &str) -> Method {
    let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
    format!("{package}{method}").parse().unwrap()
}

/// Waits for `call`. A broken stream counts as `Unavailable`, as in etcd's clients.
async fn settle<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Status> {
    timeout(HANG_TIMEOUT, call).await.expect("the node responds").map_err(|error| match error {
        Error::Status { code, message } => Status::new(code, message),
        Error::Http(error) => Status::new(Code::Unavailable, error.to_string()),
        Error::Truncated | Error::Malformed(_) => panic!("{error}"),
    })
}
