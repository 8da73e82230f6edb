//! Serves the etcd API over a pipe in memory, for the simulator.
//!
//! A connection is deterministic on a runtime of its own, with one thread and a paused clock.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use service::Service;
use tokio::io::DuplexStream;

use crate::connection::Connection;
use crate::transport::http2;
use crate::transport::wire::ByteStream;

impl ByteStream for DuplexStream {}

/// Serves one HTTP/2 connection of an anonymous client, until it ends.
pub async fn serve(pipe: DuplexStream, service: Arc<Service>) -> io::Result<()> {
    let connection = Connection::new(service, Arc::default(), None, None, None);
    Box::pin(http2::serve(pipe, BytesMut::new(), connection)).await
}
