//! Accepts TCP connections and performs the TLS handshake, for every port of a node.
//!
//! The module knows nothing of a port's protocol or of its connection limit.

use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use support::accept::back_off;
use support::clock::Clock;
use support::rate_limiter::RateLimiter;
use tls::{Arrival, Port};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::api::source::{Api, Source};
use crate::limits::transport::HANDSHAKE_TIMEOUT;
use crate::{audit, socket};

/// The name of the listener for the native protocol.
const NATIVE_PORT: &str = "client";

/// The listening sockets of one port, each with its TLS configuration.
#[derive(Debug)]
pub struct Listener {
    name: &'static str,
    sockets: Vec<(TcpListener, Port)>,
}

/// An accepted connection, before its TLS handshake.
#[derive(Debug)]
pub struct Incoming {
    stream: TcpStream,
    from: SocketAddr,
    port: Port,
    /// The name of the listener.
    name: &'static str,
}

impl Listener {
    /// Creates a listener. `name` identifies the port in log lines.
    pub fn new(name: &'static str, sockets: Vec<(TcpListener, Port)>) -> Listener {
        Listener { name, sockets }
    }

    /// Waits for a connection on any socket, and retries after errors. Never returns if the
    /// listener has no socket. This function is cancel safe.
    pub async fn accept(&mut self) -> Incoming {
        loop {
            // Rotate the sockets, so that a busy one does not starve the others.
            let shift = self.sockets.len().min(1);
            self.sockets.rotate_left(shift);
            match poll_fn(|context| self.poll_accept(context)).await {
                Ok(incoming) => return incoming,
                Err(error) => back_off(self.name, &error).await,
            }
        }
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Incoming>> {
        let mut polls = self.sockets.iter().map(|(socket, port)| {
            let accepted = socket.poll_accept(context);
            accepted.map_ok(|(stream, from)| Incoming {
                name: self.name,
                ..Incoming::new(stream, from, port.clone())
            })
        });
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    }
}

impl Incoming {
    pub(crate) fn new(stream: TcpStream, mut from: SocketAddr, port: Port) -> Incoming {
        from.set_ip(from.ip().to_canonical());
        Incoming { stream, from, port, name: NATIVE_PORT }
    }

    /// The client's address. An IPv4 client of a dual-stack socket has its IPv4 address.
    pub fn remote_address(&self) -> SocketAddr {
        self.from
    }

    /// The connection's socket.
    pub fn socket(&self) -> &TcpStream {
        &self.stream
    }

    /// Sets the socket options, and performs the TLS handshake if the port has TLS. A refused
    /// handshake is written to the audit log.
    pub async fn handshake(self) -> io::Result<Arrival> {
        let Incoming { stream, from, port, name } = self;
        socket::prepare(&stream)?;
        // Box the future, so that the handshake's memory is freed when the handshake completes.
        let arrival = timeout(HANDSHAKE_TIMEOUT, Box::pin(port.accept(stream))).await?;
        if let Some(reason) = arrival.as_ref().err().and_then(tls::refusal) {
            let api = if name == NATIVE_PORT { Api::Native.name() } else { name };
            audit::rejected_handshake(api, from, reason);
        }
        arrival
    }
}

/// Logs why the node closes a connection, for a protocol that cannot tell the client. The node logs
/// one such line per second, with the number of lines that it has left out.
pub fn log_closed(source: Source, reason: impl Display) {
    static LIMIT: LazyLock<(Clock, RateLimiter)> =
        LazyLock::new(|| (Clock::start(), RateLimiter::new(1_000_000)));
    let (clock, limiter) = &*LIMIT;
    if let Some(left_out) = limiter.try_acquire(clock.now()) {
        let (api, client) = (source.api.name(), source.address.map(tracing::field::display));
        tracing::warn!(api, client, left_out, "closed a client connection: {reason}");
    }
}
