//! Accepts connections on the etcd port, and determines the protocol of each connection.
//!
//! The first bytes decide, not ALPN, so that plaintext and TLS connections take the same path.

use std::io;
use std::sync::Arc;

use ::http2::PREFACE;
use bytes::BytesMut;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use protocol::frame;
use service::incoming::{Incoming, Listener};
use service::listener::{Acceptor, ConnectionSlot, EvictionClass, Phase, started, wrong_port};
use service::socket::{finish, limit_unsent_bytes};
use service::transport::HANDSHAKE_TIMEOUT;
use tls::{Arrival, Stream};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::timeout;

use self::socket::Socket;
use crate::connection::Connection;
use crate::options::{MetricsPage, Options};

mod direct;
mod grpc;
mod gzip;
mod handlers;
mod http1;
pub(crate) mod http2;
mod inbound;
mod outgoing;
mod parts;
mod reader;
mod rejections;
mod responder;
mod slots;
mod socket;
pub(crate) mod wire;

/// The etcd port of a node. It outlives restarts of the replica.
pub struct Server {
    options: Arc<Options>,
    metrics: Option<MetricsPage>,
    phase: Arc<RwLock<Phase>>,
    /// Tracks the open connections. Each connection that serves requests holds a receiver, so that
    /// a shutdown can wait until all receivers are dropped.
    connections: watch::Sender<()>,
}

/// The protocol of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protocol {
    Http1,
    Http2,
    /// holdfast's native protocol, or anything else that is not HTTP.
    Other,
}

impl Server {
    /// Creates a server that uses the service that `phase` holds when a client connects.
    /// Without `metrics`, the server has no `/metrics` route.
    pub fn new(
        options: Options,
        phase: Arc<RwLock<Phase>>,
        metrics: Option<MetricsPage>,
    ) -> Arc<Server> {
        let (options, connections) = (Arc::new(options), watch::Sender::new(()));
        Arc::new(Server { options, metrics, phase, connections })
    }

    /// Accepts clients within the connection limit of `acceptor`. Never returns.
    pub fn accept(
        self: Arc<Self>,
        listener: Listener,
        acceptor: Arc<Acceptor>,
    ) -> BoxFuture<'static, ()> {
        // Box the future, so that the transport is compiled in this crate, in parallel with the
        // caller's crate. The body of an `async fn` would be compiled in the caller's crate.
        let serve = move |incoming, slot| Arc::clone(&self).serve(incoming, slot);
        Box::pin(async move { acceptor.run(listener, serve).await })
    }

    /// Waits until all connections have sent their last responses, after the replica has stopped.
    pub async fn drained(&self) {
        self.connections.closed().await;
    }

    async fn serve(
        self: Arc<Self>,
        incoming: Incoming,
        mut slot: ConnectionSlot,
    ) -> io::Result<()> {
        let address = incoming.remote_address();
        let (mut stream, lacks_tls) = match incoming.handshake().await? {
            Arrival::Taken(stream) => (stream, false),
            Arrival::Bare(stream) => (Stream::Plain(stream), true),
        };
        let mut input = BytesMut::with_capacity(PREFACE.len());
        let protocol = timeout(HANDSHAKE_TIMEOUT, detect(&mut stream, &mut input)).await??;
        if protocol == Protocol::Other {
            return finish(&mut stream, &wrong_port("the etcd API", "--etcd-listen")).await;
        }
        if lacks_tls {
            return finish(
                &mut stream,
                b"HTTP/1.0 400 Bad Request\r\n\r\nthis port requires TLS\n",
            )
            .await;
        }
        let certificate = stream.certificate().cloned();
        let service = if protocol == Protocol::Http1 {
            self.phase.read().service()
        } else {
            // Delay the HTTP/2 handshake, so that a gRPC client sends its calls to other nodes
            // instead of having them fail on this node.
            Ok(timeout(HANDSHAKE_TIMEOUT, started(&self.phase)).await?)
        };
        let class =
            if certificate.is_some() { EvictionClass::Known } else { EvictionClass::Nobody };
        if certificate.is_some() || service.as_ref().is_ok_and(|it| it.requires_login()) {
            // Only the client's first call shows who it is.
            slot.admit_before_login(class);
        } else if let Err(error) = slot.admit(class) {
            // A gRPC client tries another node only if its handshake fails.
            if protocol == Protocol::Http1 {
                let response =
                    format!("HTTP/1.0 503 Service Unavailable\r\n\r\n{}\n", error.message);
                finish(&mut stream, response.as_bytes()).await?;
            }
            return Err(io::Error::other(error));
        }
        slot.count_accepted();
        let connection = service.map(|service| {
            let (options, metrics) = (Arc::clone(&self.options), self.metrics.clone());
            let client = Some((address, slot.handle().clone()));
            Connection::new(service, options, metrics, client, certificate.as_ref())
        });
        let _open = self.connections.subscribe();
        // Small replies cannot overtake the bytes in the kernel's buffer.
        limit_unsent_bytes(stream.socket());
        match connection {
            Ok(connection) if protocol == Protocol::Http2 => {
                Box::pin(http2::serve(stream, input, connection)).await
            }
            _ => Box::pin(http1::serve(Socket::new(stream, input.freeze()), connection)).await,
        }
    }
}

/// Reads the first bytes of a connection into `input`, until they identify the protocol.
async fn detect(stream: &mut Stream, input: &mut BytesMut) -> io::Result<Protocol> {
    loop {
        if stream.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if input.starts_with(PREFACE) {
            return Ok(Protocol::Http2);
        }
        if !PREFACE.starts_with(input) && input.len() >= 3 {
            // An HTTP request starts with at least three capital letters. A native frame does too,
            // so exclude the native magic number.
            let is_http =
                input[..3].iter().all(u8::is_ascii_uppercase) && !input.starts_with(&frame::MAGIC);
            return Ok(if is_http { Protocol::Http1 } else { Protocol::Other });
        }
    }
}
