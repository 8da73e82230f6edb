//! Watches over etcd's API, and the puts that they observe.

use std::io;

use bytes::Bytes;
use etcd_api::client::{Channel, Stream, method};
use etcd_api::{PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};

use super::kubernetes::all_of;
use super::open_channel;
use crate::targets::malformed;

/// Equal watches that share one connection and one gRPC stream, as in etcd's Go client.
pub(crate) struct Watches {
    stream: Stream,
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
        let mut stream = open_channel(addr).await?.stream(method::WATCH).await?;
        let range = all_of(prefix);
        let request = WatchRequest::from(WatchCreateRequest::new(range.key, range.range_end));
        for _ in 0..count {
            stream.send(&request)?;
        }
        for _ in 0..count {
            let response: WatchResponse = stream.message().await?;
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
        let WatchResponse { watch_id, events, .. } = self.stream.message().await?;
        let index = usize::try_from(watch_id).ok().filter(|index| *index < self.count);
        let revisions =
            events.into_iter().filter_map(|it| Some(it.kv?.mod_revision.cast_unsigned()));
        Ok((index.ok_or_else(|| malformed("watch ID"))?, revisions))
    }
}

impl Writer {
    pub(crate) async fn connect(addr: &str) -> io::Result<Writer> {
        open_channel(addr).await.map(Writer)
    }

    /// Returns a future that writes a key and yields the revision of the write.
    pub(crate) fn put(
        &self,
        key: String,
        value: Bytes,
    ) -> impl Future<Output = io::Result<u64>> + use<> {
        let call = self.0.call(method::PUT, &PutRequest::new(key, value));
        async move {
            let response: PutResponse = call.await?;
            Ok(response.header.unwrap_or_default().revision.cast_unsigned())
        }
    }
}
