//! One authenticated HTTP/2 connection to an etcd member, and the calls on it.

use std::time::Duration;

use ctl::timing::RESPONSE_TIMEOUT;
use etcd_api::client::method::{self, Method};
use etcd_api::client::{self, Error, HeaderValue, Scheme};
use etcd_api::{
    AuthStatusResponse, AuthenticateResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, WatchCreateRequest,
};
use prost::Message;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::args::{Endpoint, Settings};
use super::error::EtcdError;
use crate::connect::dial;
use crate::timing::REPLY_TIMEOUT;

/// HTTP/2's flow control window of a stream, which limits the unread events of a watch.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// A single zero byte. As a key, this is the lowest key. As a range end, it means that the range
/// has no upper bound.
const ZERO_BYTE: &str = "\0";

#[derive(Clone)]
pub(crate) struct Channel(client::Channel);

/// An open watch of all keys.
pub(crate) struct Watch {
    /// The connection that carries the watch.
    pub(crate) channel: Channel,
    pub(crate) events: client::Watch,
}

/// Returns a linearizable read of all keys at `revision`.
pub(crate) fn all_keys(revision: u64) -> RangeRequest {
    RangeRequest { revision: revision.cast_signed(), ..RangeRequest::new(ZERO_BYTE, ZERO_BYTE) }
}

impl Channel {
    pub(super) async fn connect(
        endpoint: &Endpoint,
        settings: &Settings,
    ) -> Result<Channel, EtcdError> {
        let opened = within(settings.timeout, async {
            let socket = dial(endpoint.authority.as_str(), settings.tls.as_ref()).await?;
            let scheme = if settings.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
            let origin = (scheme, endpoint.authority.clone());
            Ok::<_, EtcdError>(client::Channel::open(socket, origin, STREAM_WINDOW_BYTES).await?)
        });
        // Require a leader, so that a member that is cut off from its leader fails each call
        // instead of stalling.
        let channel = Channel(opened.await?.with("hasleader", HeaderValue::from_static("true")));
        let Some(login) = &settings.login else { return Ok(channel) };
        match channel.unary(method::AUTHENTICATE, login).await {
            Ok(AuthenticateResponse { token, .. }) => {
                let token = HeaderValue::try_from(token);
                let token = token.map_err(|error| Error::Malformed(error.to_string()))?;
                Ok(Channel(channel.0.with("token", token)))
            }
            Err(error) if error.is_auth_disabled() => Ok(channel),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn range(self, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
        self.unary(method::RANGE, &request).await
    }

    /// Returns the cluster's current revision, from a linearizable read of one key.
    pub(crate) async fn revision(self) -> Result<u64, EtcdError> {
        let request = RangeRequest { count_only: true, ..RangeRequest::new(ZERO_BYTE, "") };
        let header = self.range(request).await?.header;
        let header = header.ok_or_else(|| Error::Malformed("it has no header".to_owned()))?;
        Ok(header.revision.cast_unsigned())
    }

    pub(crate) async fn auth_status(self) -> Result<AuthStatusResponse, EtcdError> {
        self.unary(method::AUTH_STATUS, &()).await
    }

    pub(crate) async fn lease_ids(self) -> Result<Vec<i64>, EtcdError> {
        let response: LeaseLeasesResponse = self.unary(method::LEASE_LEASES, &()).await?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    pub(crate) async fn time_to_live(self, id: i64) -> Result<LeaseTimeToLiveResponse, EtcdError> {
        self.unary(method::LEASE_TIME_TO_LIVE, &LeaseTimeToLiveRequest { id, keys: false }).await
    }

    /// Watches all keys from `start_revision` on.
    pub(crate) async fn watch(self, start_revision: u64) -> Result<Watch, EtcdError> {
        let all = WatchCreateRequest::new(ZERO_BYTE, ZERO_BYTE);
        let create = WatchCreateRequest { start_revision: start_revision.cast_signed(), ..all };
        let events = within(REPLY_TIMEOUT, self.0.watch(create)).await?;
        Ok(Watch { channel: self, events })
    }

    async fn unary<T: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<T, EtcdError> {
        within(REPLY_TIMEOUT, self.0.call(method, request)).await
    }
}

/// Returns the alert with which etcd rejects the client's certificate, if it does.
///
/// In TLS 1.3, that alert follows the handshake, and h2 reports it only as a broken connection.
pub(super) async fn tls_refusal(endpoint: &Endpoint, settings: &Settings) -> Option<EtcdError> {
    let tls = settings.tls.as_ref()?;
    let probe = async { dial(endpoint.authority.as_str(), Some(tls)).await?.read_u8().await };
    within(RESPONSE_TIMEOUT, probe).await.err().filter(|error| matches!(error, EtcdError::Tls(_)))
}

async fn within<T, E: Into<EtcdError>>(
    limit: Duration,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, EtcdError> {
    timeout(limit, call).await.map_err(|_| EtcdError::Timeout)?.map_err(E::into)
}
