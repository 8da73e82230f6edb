//! Watches over etcd's API, and the puts that they observe.

use std::io;

use bytes::Bytes;
use etcd_api::watch_request::RequestUnion;
use etcd_api::{PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use protocol::KeyRange;

use super::{PUT, WATCH};
use crate::targets::grpc::{Channel, Streaming};
use crate::targets::malformed;

/// Equal watches that share one connection and one gRPC stream, as in etcd's Go client.
pub(crate) struct Watches {
    stream: Streaming,
    count: usize,
}

/// A connection for puts.
pub(crate) struct Writer(Channel);

impl Watches {
    /// Starts `count` watches of `prefix`, and returns once the server has created them.
    pub(crate) async fn start(
        addr: &str,
        prefix: &'static str,
        count: usize,
    ) -> io::Result<Watches> {
        let mut stream = Channel::connect(addr).await?.stream(WATCH).await?;
        let KeyRange { start: key, end } = KeyRange::prefix(prefix);
        let range_end = end.expect("a text prefix has an end");
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        for _ in 0..count {
            stream.send(&request)?;
        }
        for _ in 0..count {
            let response: WatchResponse = stream.next().await?;
            if !response.created || response.canceled {
                return Err(io::Error::other(format!("watch failed: {}", response.cancel_reason)));
            }
        }
        Ok(Watches { stream, count })
    }

    /// The number of watches.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Receives the next events. Returns the index of their watch, and their revisions.
    pub(crate) async fn next(&mut self) -> io::Result<(usize, impl Iterator<Item = u64> + use<>)> {
        let WatchResponse { watch_id, events, .. } = self.stream.next().await?;
        let index = usize::try_from(watch_id).ok().filter(|index| *index < self.count);
        let revisions =
            events.into_iter().filter_map(|it| Some(it.kv?.mod_revision.cast_unsigned()));
        Ok((index.ok_or_else(|| malformed("watch ID"))?, revisions))
    }
}

impl Writer {
    pub(crate) async fn connect(addr: &str) -> io::Result<Writer> {
        Channel::connect(addr).await.map(Writer)
    }

    /// Returns a future that writes a key and yields the revision of the write.
    pub(crate) fn put(
        &self,
        key: String,
        value: Bytes,
    ) -> impl Future<Output = io::Result<u64>> + use<> {
        let call =
            self.0.call(PUT, &PutRequest { key: key.into(), value, ..PutRequest::default() });
        async move {
            let response: PutResponse = call.await?.map_err(io::Error::other)?;
            Ok(response.header.unwrap_or_default().revision.cast_unsigned())
        }
    }
}
