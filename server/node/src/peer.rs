//! The tokio driver for peer links: sockets, TLS, name resolution, timers and logging.
//!
//! [`replica::link`] makes all protocol decisions, and this module executes them. It runs one task
//! per inbound connection and one per dialled peer.

mod commit_notices;
mod outages;
mod queue;
mod resolver;
#[cfg(test)]
mod tests;
mod traffic;
mod transport;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::{Link, LogIndex, NodeId};
use replica::Input;
use replica::bootstrap::{MembershipGate, Refusal};
use replica::link::{
    Closed, Connection, Established, Handshake, HandshakeEvent, KeepAlive, LinkError, LinkManager,
    LinkOptions, SEARCH_AFTER_US, SILENCE_US_MAX, ScheduledDial,
};
use replica::membership::{LocalMembership, MemberTable};
use replica::peer_message::Hello;
use service::inbox::Inbox;
use service::incoming::{Incoming, Listener};
use service::socket;
use tls::{Arrival, Port, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::outages::Outages;
pub(crate) use self::queue::{PeerQueue, PeerQueues};
use self::resolver::Resolver;
pub(crate) use self::traffic::PeerTraffic;
pub(crate) use self::traffic::Traffic;
use self::transport::Epoch;
use crate::alarm::Alarm;
use crate::ports::{Dialler, Ports, host_of};

/// Timeout for the TCP and TLS handshakes together.
const CONNECT_TIMEOUT: Duration = Duration::from_micros(SILENCE_US_MAX);
/// Maximum number of inbound connections, including those still in the handshake. Further
/// connections are closed.
const ACCEPTED_MAX: usize = 64;

/// Events for the startup code while it waits for this node to become a member.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// This node has become a member. The receiver must make the membership record durable, then
    /// call [`Links::become_member`].
    Found(LocalMembership),
    /// The cluster rejected this node, so it must not run.
    Fatal(Refusal),
    /// A shutdown was requested.
    Stop,
}

/// A link that has become the current link to its peer, and that the replica has been told about.
struct OpenedLink {
    peer: NodeId,
    link: Link,
    keep_alive: KeepAlive,
    /// The peer's address in the member list, if the peer was reached at a different address.
    stale_address: Option<String>,
}

/// The peer links of one node.
pub(crate) struct Links {
    /// Validates the handshakes of peers and tracks the membership. Shared with the startup code,
    /// which makes the membership durable.
    pub(crate) founder: Arc<Mutex<MembershipGate>>,
    /// The replica's inbox, which receives the messages from peers.
    pub(crate) inbox: Arc<Inbox>,
    /// The replica's outgoing messages.
    pub(crate) queues: PeerQueues,
    /// Delivers events to the startup code.
    pub(crate) events: mpsc::UnboundedSender<PeerEvent>,
    port: Port,
    dialler: Dialler,
    traffic: PeerTraffic,
    resolver: Resolver,
    /// The state of the peer link protocol. If both locks are needed, lock this mutex before
    /// `founder`. Traffic on an established link never takes this lock.
    manager: Mutex<LinkManager>,
    epoch: Epoch,
    outages: Mutex<Outages>,
    /// Signalled when the membership may have changed.
    changed: Notify,
}

/// The state of an established link, without its socket.
struct Exchange<'a> {
    connection: &'a mut Connection,
    queue: &'a PeerQueue,
    link: Link,
    keep_alive: KeepAlive,
    traffic: &'a Traffic,
}

impl Links {
    /// Creates the links of a node. Nothing is dialled or accepted until [`Links::serve`].
    pub(crate) fn new(
        gate: Arc<Mutex<MembershipGate>>,
        advertise: String,
        ports: &Ports,
        inbox: Arc<Inbox>,
        events: mpsc::UnboundedSender<PeerEvent>,
        traffic: PeerTraffic,
    ) -> Arc<Links> {
        let epoch = Epoch::start();
        let manager = LinkManager::new(LinkOptions::default(), advertise, epoch.now());
        Arc::new(Links {
            founder: gate,
            inbox,
            queues: PeerQueues::default(),
            events,
            port: ports.peers.clone(),
            dialler: ports.dialler.clone(),
            traffic,
            resolver: Resolver::system(),
            manager: Mutex::new(manager),
            epoch,
            outages: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Records that this node's membership is durable.
    pub(crate) fn become_member(&self, record: &LocalMembership) {
        self.founder.lock().become_member(record);
        self.changed.notify_one();
    }

    /// Updates the known membership through [`MembershipGate::members`], then wakes the task that
    /// dials peers. `committed` is the newest committed membership, as of `index`. `latest` may be
    /// uncommitted.
    pub(crate) fn members(&self, index: LogIndex, committed: &MemberTable, latest: MemberTable) {
        self.founder.lock().members(index, committed, latest);
        self.changed.notify_one();
    }

    /// Records the current leader, as far as this node knows.
    pub(crate) fn set_leader(&self, leader: Option<NodeId>) {
        self.manager.lock().set_leader(leader, self.epoch.now());
    }

    /// Accepts connections and starts dial tasks until the runtime stops.
    pub(crate) async fn serve(self: Arc<Links>, sockets: Vec<TcpListener>) {
        let sockets = sockets.into_iter().map(|socket| (socket, self.port.clone()));
        let mut listener = Listener::new("peer", sockets.collect());
        let permits = Arc::new(Semaphore::new(ACCEPTED_MAX));
        loop {
            for dial in self.with(|manager, gate| manager.schedule_dials(gate, self.epoch.now())) {
                tokio::spawn(Arc::clone(&self).dial(dial));
            }
            let incoming = tokio::select! {
                incoming = listener.accept() => incoming,
                () = self.changed.notified() => continue,
                () = sleep(Duration::from_micros(SEARCH_AFTER_US)) => continue,
            };
            if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
                tokio::spawn(Arc::clone(&self).accept(incoming, permit));
            }
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.founder.lock().me().id
    }

    /// Closes a link at the replica's request.
    pub(crate) fn disconnect(&self, peer: NodeId, link: Link) {
        self.manager.lock().retire(peer, link, self.epoch.now());
        // The link's task then notices the closed queue, and closes the socket.
        self.queues.to(peer).close(link);
    }

    fn with<T>(&self, call: impl FnOnce(&mut LinkManager, &mut MembershipGate) -> T) -> T {
        call(&mut self.manager.lock(), &mut self.founder.lock())
    }

    /// Maintains the outbound connection to one peer, and redials after each failure or disconnect.
    /// Returns when this node no longer needs to dial the peer.
    async fn dial(self: Arc<Links>, ScheduledDial { peer, mut at }: ScheduledDial) {
        loop {
            if at > self.epoch.now() {
                sleep_until(self.epoch.instant(at)).await;
            }
            let dialled = self.with(|manager, gate| manager.dial(gate, peer, self.epoch.now()));
            let Some((mut connection, address)) = dialled else { return };
            let began = Instant::now();
            let Err(error) = self.run_outbound(&mut connection, &address).await;
            if connection.link().is_none() {
                self.record_failure(peer, began, &error);
            }
            tracing::debug!(%peer, address, %error, "link");
            at = self.close(connection, &error).expect("a dialled connection is retried").at;
        }
    }

    async fn run_outbound(
        &self,
        connection: &mut Connection,
        address: &str,
    ) -> Result<Infallible, LinkError> {
        let resolved = self.resolver.resolve(address).await.map_err(io::Error::other)?;
        let connected = timeout(CONNECT_TIMEOUT, self.connect(address, resolved)).await;
        let mut stream = connected.map_err(|_| LinkError::Silent)??;
        let hello = self.handshake(&mut stream, connection).await?;
        let opened = self.establish(connection, hello);
        if let Some(stale) = &opened.stale_address {
            tracing::warn!(
                peer = %opened.peer,
                "connected to the peer at {address} (from --peers), not at {stale}, which the \
                 member list keeps until the next membership change; set the peer's current \
                 address in --peers on every node"
            );
        }
        self.run_link(stream, connection, opened).await
    }

    /// Opens a connection to a peer, with TLS if both sides support it.
    async fn connect(&self, address: &str, addresses: Vec<SocketAddr>) -> io::Result<Stream> {
        let connect = async || {
            let stream = transport::connect(addresses.clone()).await?;
            socket::prepare(&stream)?;
            Ok::<_, io::Error>(stream)
        };
        match self.dialler.handshake(address, connect().await?).await? {
            Some(stream) => Ok(stream),
            None => Ok(Stream::Plain(connect().await?)),
        }
    }

    async fn accept(self: Arc<Links>, incoming: Incoming, _permit: OwnedSemaphorePermit) {
        let from = incoming.remote_address();
        let mut connection = Connection::inbound(self.epoch.now());
        let Err(error) = self.run_inbound(incoming, &mut connection).await;
        tracing::debug!(%from, %error, "link");
        self.close(connection, &error);
    }

    async fn run_inbound(
        &self,
        incoming: Incoming,
        connection: &mut Connection,
    ) -> Result<Infallible, LinkError> {
        let arrived = timeout(CONNECT_TIMEOUT, incoming.handshake()).await;
        let Arrival::Taken(mut stream) = arrived.map_err(|_| LinkError::Silent)?? else {
            return Err(LinkError::Plaintext);
        };
        let hello = self.handshake(&mut stream, connection).await?;
        let opened = self.establish(connection, hello);
        self.run_link(stream, connection, opened).await
    }

    /// Exchanges hello messages with a peer. Succeeds only if both nodes are members of the same
    /// cluster.
    async fn handshake(
        &self,
        stream: &mut Stream,
        connection: &mut Connection,
    ) -> Result<Hello, LinkError> {
        let now = self.epoch.now();
        if let Some(mut hello) = self.with(|manager, gate| manager.connected(gate, connection, now))
        {
            transport::write_parts(stream, &mut hello).await?;
        }
        let Handshake { reply, result } = loop {
            transport::read(stream, connection, (&mut Alarm::new(), self.epoch)).await?;
            let check = |peer, addresses: &[String]| check_certificate(stream, peer, addresses);
            if let Some(done) =
                self.with(|manager, gate| manager.handshake(gate, connection, check))
            {
                break done;
            }
        };
        // Wake the task that dials peers, because the peer's hello (handshake) message may have
        // named members that this node did not know.
        self.changed.notify_one();
        if let Some(mut reply) = reply {
            transport::write_parts(stream, &mut reply).await?;
        }
        result
    }

    /// Registers a connection as the current link to its peer, after a successful handshake.
    ///
    /// The link manager, the peer's queue and the replica all learn of the link under one lock.
    /// Otherwise two concurrent handshakes with one peer could leave them with different links.
    fn establish(&self, connection: &mut Connection, hello: Hello) -> OpenedLink {
        let (peer, now) = (hello.from.id, self.epoch.now());
        self.with(|manager, gate| {
            let Established { link, input, keep_alive, stale_address, .. } =
                manager.establish(gate, connection, hello, now);
            // Opening the peer's queue for the new link also ends the task of any older link to
            // that peer.
            self.queues.to(peer).open(link);
            self.inbox.push(input);
            OpenedLink { peer, link, keep_alive, stale_address }
        })
    }

    async fn run_link(
        &self,
        stream: Stream,
        connection: &mut Connection,
        OpenedLink { peer, link, keep_alive, .. }: OpenedLink,
    ) -> Result<Infallible, LinkError> {
        socket::limit_unsent_bytes(stream.socket());
        tracing::info!(%peer, link = link.0, "peer connected");
        if let Some(lasted) = self.outages.lock().linked(peer) {
            tracing::info!(%peer, "peer reachable again after {} s", lasted.as_secs());
        }
        let queue = self.queues.to(peer);
        let traffic = self.traffic.with(peer);
        let exchange = Exchange { connection, queue: &queue, link, keep_alive, traffic: &traffic };
        let Err(reason) = match stream {
            Stream::Plain(mut stream) => {
                let (reader, writer) = stream.split();
                self.exchange(reader, writer, exchange).await
            }
            stream @ (Stream::Tls(_) | Stream::Revocable(_)) => {
                let (reader, writer) = tokio::io::split(stream);
                self.exchange(reader, writer, exchange).await
            }
        };
        if queue.close(link) {
            traffic.failures.add(1);
        }
        tracing::info!(%peer, link = link.0, %reason, "peer disconnected");
        Err(reason)
    }

    /// Reads and writes messages until one direction fails.
    async fn exchange(
        &self,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
        exchange: Exchange<'_>,
    ) -> Result<Infallible, LinkError> {
        let Exchange { connection, queue, link, keep_alive, traffic } = exchange;
        let (epoch, inbox) = (self.epoch, &*self.inbox);
        tokio::select! {
            end = transport::receive(reader, connection, inbox, queue, link, epoch, traffic) => end,
            end = transport::send(writer, queue, link, keep_alive, epoch, &traffic.sent) => end,
        }
    }

    /// Logs the end of a connection, and notifies the replica or the startup code if needed. For an
    /// outbound connection, returns when to dial the peer again.
    fn close(&self, connection: Connection, error: &LinkError) -> Option<ScheduledDial> {
        let Closed { input, event, redial } =
            self.with(|manager, gate| manager.close(gate, connection, error, self.epoch.now()));
        match error {
            LinkError::Refusal(refusal) if matches!(input, Some(Input::Stop)) => {
                tracing::error!(%refusal, "this node is stopping");
            }
            LinkError::Refusal(refusal) if event.is_none() => {
                tracing::warn!(%refusal, "rejected a peer connection");
            }
            LinkError::Refused(reason) => tracing::warn!(reason, "a peer rejected this node"),
            LinkError::Frame(error) => tracing::warn!(%error, "closed a peer connection"),
            LinkError::Plaintext | LinkError::WrongCertificate { .. } => {
                tracing::warn!(%error, "rejected a peer connection");
            }
            // These errors need no warning. A `Refusal` (a failed membership check) that was not
            // matched above is fatal for this node, and the startup code reports it.
            LinkError::Refusal(_)
            | LinkError::Io(_)
            | LinkError::NoHello
            | LinkError::Closed
            | LinkError::Silent
            | LinkError::Replaced
            | LinkError::NotMember
            | LinkError::Joining(_)
            | LinkError::Admitted(_) => {}
        }
        if let Some(input) = input {
            self.inbox.push(input);
        }
        if let Some(event) = event {
            // Ignore a failed send. The startup code drops the receiver once it has finished, and
            // then the handshake event is not needed.
            self.events.send(event.into()).ok();
        }
        redial
    }

    fn record_failure(&self, peer: NodeId, began: Instant, error: &LinkError) {
        self.traffic.with(peer).failures.add(1);
        if matches!(error, LinkError::NotMember | LinkError::Joining(_) | LinkError::Admitted(_)) {
            return; // The peer responded, so this is not an outage.
        }
        let Some(lasted) = self.outages.lock().failed(peer, began) else { return };
        let address = self.founder.lock().addresses(peer).join(" or ");
        let seconds = lasted.as_secs();
        tracing::warn!(%peer, address, %error, "peer unreachable for {seconds} s; still retrying");
    }
}

impl From<HandshakeEvent> for PeerEvent {
    fn from(event: HandshakeEvent) -> PeerEvent {
        match event {
            HandshakeEvent::Found(record) => PeerEvent::Found(record),
            HandshakeEvent::Fatal(refusal) => PeerEvent::Fatal(refusal),
        }
    }
}

/// Verifies that the peer's certificate is valid for at least one host in `addresses`. A connection
/// without a certificate passes.
fn check_certificate(stream: &Stream, peer: NodeId, addresses: &[String]) -> Result<(), LinkError> {
    let Some(certificate) = stream.certificate() else { return Ok(()) };
    let hosts: Vec<String> = addresses.iter().map(|address| host_of(address).to_owned()).collect();
    if hosts.iter().any(|host| tls::is_for(certificate, host)) {
        return Ok(());
    }
    Err(LinkError::WrongCertificate { peer, hosts })
}
