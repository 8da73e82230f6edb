//! One authenticated HTTP/2 connection to an etcd member, and the calls on it.

use std::time::Duration;

use bytes::Bytes;
use etcd_api::watch_request::RequestUnion;
use etcd_api::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use prost::Message;
use tls::Stream;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::args::{Endpoint, Settings};
use super::error::EtcdError;
use super::grpc::{self, Responses};

/// The time limit of one call. It allows for a large page from a busy member.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long [`tls_refusal`] waits for an alert.
const ALERT_TIMEOUT: Duration = Duration::from_secs(5);
/// HTTP/2's flow control window of a stream. The connection's window is twice as large, so that
/// unread watch events cannot block the other calls.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// A single zero byte. As a key, this is the lowest key. As a range end, it means that the range
/// has no upper bound.
const ZERO_BYTE: Bytes = Bytes::from_static(b"\0");

#[derive(Clone)]
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    /// The scheme and authority of the member.
    origin: String,
    token: Option<String>,
}

/// An open watch of all keys.
pub(crate) struct Watch {
    channel: Channel,
    requests: SendStream<Bytes>,
    responses: Responses,
}

/// Returns a linearizable read of all keys at `revision`.
pub(crate) fn all_keys(revision: u64) -> RangeRequest {
    let revision = revision.cast_signed();
    RangeRequest { key: ZERO_BYTE, range_end: ZERO_BYTE, revision, ..RangeRequest::default() }
}

impl Channel {
    pub(super) async fn connect(
        endpoint: &Endpoint,
        settings: &Settings,
    ) -> Result<Channel, EtcdError> {
        let sender = within(settings.timeout, dial(endpoint, settings)).await?;
        let scheme = if settings.tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://{}", endpoint.authority);
        let mut channel = Channel { sender, origin, token: None };
        if let Some(login) = &settings.login {
            match channel.unary::<AuthenticateResponse>("Auth/Authenticate", login).await {
                Ok(response) => channel.token = Some(response.token),
                Err(error) if error.is_auth_disabled() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(channel)
    }

    pub(crate) async fn range(self, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
        self.unary("KV/Range", &request).await
    }

    /// Returns the cluster's current revision, from a linearizable read of one key.
    pub(crate) async fn revision(self) -> Result<u64, EtcdError> {
        let request = RangeRequest { key: ZERO_BYTE, count_only: true, ..RangeRequest::default() };
        let header = self.range(request).await?.header;
        let header = header.ok_or_else(|| EtcdError::Malformed("it has no header".to_owned()))?;
        Ok(header.revision.cast_unsigned())
    }

    pub(crate) async fn auth_status(self) -> Result<AuthStatusResponse, EtcdError> {
        self.unary("Auth/AuthStatus", &AuthStatusRequest {}).await
    }

    pub(crate) async fn lease_ids(self) -> Result<Vec<i64>, EtcdError> {
        let response: LeaseLeasesResponse =
            self.unary("Lease/LeaseLeases", &LeaseLeasesRequest {}).await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    pub(crate) async fn time_to_live(self, id: i64) -> Result<LeaseTimeToLiveResponse, EtcdError> {
        self.unary("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: false }).await
    }

    /// Watches all keys from `start_revision` on.
    pub(crate) async fn watch(self, start_revision: u64) -> Result<Watch, EtcdError> {
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: ZERO_BYTE,
            range_end: ZERO_BYTE,
            start_revision: start_revision.cast_signed(),
            ..WatchCreateRequest::default()
        });
        within(CALL_TIMEOUT, async {
            let (response, mut requests) = self.open("Watch/Watch").await?;
            requests
                .send_data(grpc::encode(&WatchRequest { request_union: Some(create) }), false)?;
            let responses = Responses::begin(response).await?;
            let mut watch = Watch { channel: self, requests, responses };
            // Discard the first response, which only confirms the creation. Its revision is not a
            // progress report.
            watch.next().await?;
            Ok(watch)
        })
        .await
    }

    async fn unary<T: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, EtcdError> {
        within(CALL_TIMEOUT, async {
            let (response, mut requests) = self.open(method).await?;
            requests.send_data(grpc::encode(request), true)?;
            Responses::begin(response).await?.unary().await
        })
        .await
    }

    async fn open(&self, method: &str) -> Result<(ResponseFuture, SendStream<Bytes>), EtcdError> {
        let mut request = Request::post(format!("{}/etcdserverpb.{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            // Require a leader, so that a member that is cut off from its leader fails the call
            // instead of stalling.
            .header("hasleader", "true");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let request = request.body(()).map_err(|error| EtcdError::Malformed(error.to_string()))?;
        Ok(self.sender.clone().ready().await?.send_request(request, false)?)
    }
}

impl Watch {
    /// Returns the connection that carries the watch.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns the next events or progress report. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, EtcdError> {
        let response: WatchResponse = self.responses.next().await?;
        let is_compacted = response.compact_revision != 0;
        if response.canceled || is_compacted {
            return Err(EtcdError::watch_canceled(response.cancel_reason, is_compacted));
        }
        Ok(response)
    }

    pub(crate) fn request_progress(&mut self) -> Result<(), EtcdError> {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        Ok(self.requests.send_data(grpc::encode(&WatchRequest { request_union }), false)?)
    }
}

/// Returns the alert with which etcd rejects the client's certificate, if it does.
///
/// In TLS 1.3, that alert follows the handshake, and h2 reports it only as a broken connection.
pub(super) async fn tls_refusal(endpoint: &Endpoint, settings: &Settings) -> Option<EtcdError> {
    let probe = async { Ok(open(endpoint, settings).await?.read_u8().await?) };
    settings.tls.as_ref()?;
    within(ALERT_TIMEOUT, probe).await.err().filter(|error| matches!(error, EtcdError::Tls(_)))
}

async fn open(endpoint: &Endpoint, settings: &Settings) -> Result<Stream, EtcdError> {
    let stream = TcpStream::connect(endpoint.authority.as_str()).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = &settings.tls else { return Ok(Stream::Plain(stream)) };
    let host = endpoint.authority.host().trim_start_matches('[').trim_end_matches(']');
    Ok(tls.connect(host, stream).await?)
}

async fn dial(endpoint: &Endpoint, settings: &Settings) -> Result<SendRequest<Bytes>, EtcdError> {
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(2 * STREAM_WINDOW_BYTES)
        .handshake(open(endpoint, settings).await?)
        .await?;
    // Run the connection in the background. If the connection fails, its calls report the error.
    tokio::spawn(connection);
    Ok(sender)
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, EtcdError>>,
) -> Result<T, EtcdError> {
    timeout(limit, call).await.unwrap_or(Err(EtcdError::Timeout))
}
