//! Accepts connections on the ZooKeeper port, and moves bytes between sockets and [`Connection`]s.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use protocol::frame;
use service::Service;
use service::authenticator::Caller;
use service::clients::closed;
use service::incoming::{Incoming, Listener};
use service::listener::{Acceptor, ConnectionSlot, EvictionClass, Phase, SlotHandle, wrong_port};
use service::pacing::Pacer;
use service::socket::{finish, limit_unsent_bytes, write_some};
use service::transport::{HANDSHAKE_TIMEOUT, READ_BYTES_MAX, READ_BYTES_MIN};
use tls::{Arrival, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, sleep_until, timeout};

use crate::connection::{Connection, Peer};
use crate::counters::Counters;
use crate::options::{Options, millis};
use crate::words::Subject;

/// The ZooKeeper port of a node. It outlives restarts of the replica.
pub struct Server {
    options: Arc<Options>,
    counters: Arc<Counters>,
    phase: Arc<RwLock<Phase>>,
    started: Instant,
}

impl Server {
    /// Creates a server that uses the service that `phase` holds when a client connects.
    pub fn new(
        options: Options,
        counters: Arc<Counters>,
        phase: Arc<RwLock<Phase>>,
    ) -> Arc<Server> {
        let (options, started) = (Arc::new(options), Instant::now());
        Arc::new(Server { options, counters, phase, started })
    }

    /// Accepts clients within the connection limit of `acceptor`. Never returns.
    pub fn accept(
        self: Arc<Self>,
        listener: Listener,
        acceptor: Arc<Acceptor>,
    ) -> BoxFuture<'static, ()> {
        // Box the future, so that the transport is compiled in this crate and not in the caller's.
        let serve = move |incoming, slot| Arc::clone(&self).serve(incoming, slot);
        Box::pin(async move { acceptor.run(listener, serve).await })
    }

    async fn serve(
        self: Arc<Self>,
        incoming: Incoming,
        mut slot: ConnectionSlot,
    ) -> io::Result<()> {
        // Without this limit, a slow reader's progress would show only in steps of megabytes.
        limit_unsent_bytes(incoming.socket());
        let (address, local) = (incoming.remote_address(), incoming.socket().local_addr()?);
        let Arrival::Taken(mut stream) = incoming.handshake().await? else {
            return Err(io::Error::other("the ZooKeeper port requires TLS"));
        };
        let mut first = [0; 4];
        timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut first)).await??;
        let service = self.phase.read().service();
        if let Some(answer) = Box::pin(self.answer(first, service.as_deref().ok(), local)).await {
            return finish(&mut stream, &answer).await;
        }
        let service = service.map_err(io::Error::other)?;
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(|_| io::Error::other("no random bytes"))?;
        let peer = Peer::new(&service, address, stream.certificate(), random);
        let must_log_in = self.options.requires_sasl
            || peer.caller == Caller::Nobody
                && !self.options.admits_anonymous
                && service.requires_login();
        if must_log_in {
            // The connection closes by itself unless the client logs in within 10 s.
            slot.admit_before_login(peer.caller.eviction_class());
        } else {
            service.admit_connection(slot.handle(), &peer.caller).map_err(io::Error::other)?;
        }
        let _in_use = slot.handle().begin_use();
        slot.count_accepted();
        let (options, counters) = (Arc::clone(&self.options), Arc::clone(&self.counters));
        let mut connection = Connection::new(&service, options, counters, &peer, self.now_ms());
        connection.buffers().0.extend_from_slice(&first);
        match &mut stream {
            Stream::Plain(stream) => {
                let (read, write) = stream.split();
                self.run(&service, &mut connection, slot.handle(), read, write).await?;
            }
            stream @ (Stream::Tls(_) | Stream::Revocable(_)) => {
                let (read, write) = tokio::io::split(stream);
                self.run(&service, &mut connection, slot.handle(), read, write).await?;
            }
        }
        finish(&mut stream, connection.buffers().1).await
    }

    /// Returns the answer to a client that does not begin with a handshake.
    async fn answer(
        &self,
        first: [u8; 4],
        service: Option<&Service>,
        address: SocketAddr,
    ) -> Option<Vec<u8>> {
        if first.starts_with(&frame::MAGIC) {
            return Some(wrong_port("the ZooKeeper API", "--zookeeper-listen").into());
        }
        let (options, counters) = (&*self.options, &*self.counters);
        let subject = Subject { service, options, counters, address, uptime_ms: self.now_ms() };
        subject.answer(&first).await.map(String::into_bytes)
    }

    /// Serves a connection until it must close, or the client closes it.
    async fn run(
        &self,
        service: &Service,
        connection: &mut Connection,
        slot: &SlotHandle,
        mut read: impl AsyncRead + Unpin,
        mut write: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (queue, mut closing) = (connection.queue(), service.closing());
        let (mut ended, mut timer) = (pin!(closed(&mut closing)), pin!(sleep_until(self.started)));
        let (mut read_bytes, mut is_unflushed) = (0, false);
        let (mut pacer, mut has_sasl_login) = (Pacer::default(), false);
        loop {
            connection.process(self.now_ms());
            if connection.is_closed() {
                return Ok(());
            }
            // SASL counts only once the client is admitted, because a cluster may need a user too.
            if !has_sasl_login && connection.is_admitted() && connection.has_sasl_login() {
                has_sasl_login = true;
                slot.admit(EvictionClass::Known, false).map_err(io::Error::other)?;
            }
            slot.set_has_session(connection.is_admitted());
            if let Some(credentials) = connection.take_login() {
                let caller = Box::pin(service.authenticate(credentials)).await;
                if let Ok(caller) = &caller {
                    service.admit_connection(slot, caller).map_err(io::Error::other)?;
                }
                connection.logged_in(caller);
                continue;
            }
            // An early timer is harmless, so it is moved only if it would be late or has fired.
            let due = self.started + Duration::from_millis(connection.due_ms());
            if due < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(due);
            }
            let wants_input = connection.wants_input();
            let (input, output) = connection.buffers();
            input.reserve((2 * read_bytes).clamp(READ_BYTES_MIN, READ_BYTES_MAX));
            let has_output = is_unflushed || !output.is_empty();
            tokio::select! {
                biased;
                closing = &mut ended => {
                    connection.replica_ended(closing);
                    connection.process(self.now_ms());
                    return Ok(());
                }
                written = write_some(&mut write, output, &mut is_unflushed), if has_output => {
                    pacer.advance(written?).await;
                }
                read = read.read_buf(input), if wants_input => {
                    read_bytes = read?;
                    if read_bytes == 0 {
                        return Ok(());
                    }
                    pacer.advance(read_bytes).await;
                }
                () = queue.ready() => {}
                () = &mut timer => {}
            }
        }
    }

    fn now_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }
}
