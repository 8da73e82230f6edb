//! Peer links: one TCP connection per pair of nodes, normally dialled by the node with the smaller
//! id.
//!
//! A link starts with a hello in each direction, which the `MembershipGate` validates. Only two
//! members of the same cluster keep the link; otherwise it is closed and the dialler retries. An
//! idle link carries a keep-alive every `KEEP_ALIVE_AFTER`, because followers send each other
//! nothing else. A link that receives nothing for `SILENCE_MAX` is closed.

mod outages;
mod queue;
mod resolver;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use outages::Outages;
use parking_lot::Mutex;
pub use queue::{PeerQueue, PeerQueues, Replaced};
use raft::{Link, LogIndex, NodeId};
use replica::Input;
use replica::bootstrap::{DialScope, HelloOutcome, MembershipGate, Refusal};
use replica::membership::{LocalMembership, MemberTable};
use replica::peer_message::{
    BODY_BYTES_MAX, COPIED_BYTES_MAX, HELLO_BYTES_MAX, Hello, KEEP_ALIVE_AFTER, Parts,
    PeerFrameError, PeerMessage, decode, encode, encode_refusal, keep_alive,
};
use resolver::{ResolveError, Resolver};
use service::inbox::Inbox;
use service::socket;
use thiserror::Error;
use tls::{Arrival, Port, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::ports::{Dialler, Ports, host_of};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between connection attempts to the successive addresses of one host name, some of which
/// may be dead.
const HEAD_START: Duration = Duration::from_millis(100);
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A node that has had no link to a leader for this long dials more peers; see [`DialScope`].
const SEARCH_AFTER: Duration = Duration::from_secs(3);
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Maximum number of inbound connections per listener, including those still in the handshake.
/// Further connections are closed.
const ACCEPTED_MAX: usize = 64;
const READ_BYTES: usize = 256 << 10;
// A payload that is not copied keeps its whole read buffer alive, so it must be a large fraction of
// that buffer. A buffer that grew around the start of a long frame may be twice as large.
const _: () = assert!(2 * COPIED_BYTES_MAX >= READ_BYTES);
/// While a large frame arrives slowly, the replica is notified at this interval that the sender is
/// alive.
const PART_TOLD_EVERY: Duration = Duration::from_millis(10);
/// Limits one vectored write, together with `WRITE_BYTES_TARGET`, so that heartbeats can overtake
/// queued bulk data.
const WRITE_PARTS_MAX: usize = 64;
const WRITE_BYTES_TARGET: usize = 256 << 10;

/// Events for the startup code while it waits for this node to become a member.
#[derive(Debug)]
pub enum PeerEvent {
    /// This node has become a member. Make the record durable, then call [`Links::become_member`].
    Found(LocalMembership),
    /// The cluster rejected this node, so it must not run.
    Fatal(Refusal),
    /// A shutdown was requested.
    Stop,
}

/// Why a link closed or could not be established.
#[derive(Debug, Error)]
enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] PeerFrameError),
    #[error(transparent)]
    Refusal(#[from] Refusal),
    #[error(transparent)]
    Unresolved(#[from] ResolveError),
    #[error("the peer rejected the connection: {0}")]
    Refused(String),
    #[error("the peer's first message was not a handshake")]
    NoHello,
    #[error("the peer closed the connection")]
    Closed,
    #[error("no message from the peer for {} s", SILENCE_MAX.as_secs())]
    Silent,
    #[error("the peer connected without TLS, but this node has --tls-cert and requires it")]
    Bare,
    #[error(
        "the certificate of node {peer} is not valid for its address {}",
        hosts.join(" or ")
    )]
    Impostor { peer: NodeId, hosts: Vec<String> },
    #[error("a newer connection to the peer replaced this one")]
    Replaced,
    #[error("this node or the peer is not a member yet")]
    Unfounded,
}

impl From<Replaced> for LinkError {
    fn from(_: Replaced) -> LinkError {
        LinkError::Replaced
    }
}

/// The peer links of one node.
pub struct Links {
    /// Validates hellos and tracks the membership. Shared with the startup code, which makes the
    /// membership durable.
    pub founder: Arc<Mutex<MembershipGate>>,
    /// The address that this node advertises to clients.
    pub advertise: String,
    /// Receives the messages for the replica.
    pub inbox: Arc<Inbox>,
    /// The replica's outgoing messages.
    pub queues: PeerQueues,
    /// Delivers events to the startup code.
    pub events: mpsc::UnboundedSender<PeerEvent>,
    port: Port,
    dialler: Dialler,
    resolver: Resolver,
    /// The peers that have a running dial task.
    dialled: Mutex<BTreeSet<NodeId>>,
    outages: Mutex<Outages>,
    /// Signalled when the membership may have changed.
    changed: Notify,
    next_link: AtomicU64,
    led: Mutex<Led>,
}

#[derive(Clone, Copy, Debug)]
struct Led {
    /// The leader, as far as this node knows.
    by: Option<NodeId>,
    /// When this node last had a link to a leader other than itself.
    linked: Instant,
}

impl Links {
    /// Creates the links of a node. Nothing is dialled or accepted until [`Links::run`].
    pub fn new(
        founder: Arc<Mutex<MembershipGate>>,
        advertise: String,
        ports: &Ports,
        inbox: Arc<Inbox>,
        events: mpsc::UnboundedSender<PeerEvent>,
    ) -> Arc<Links> {
        Arc::new(Links {
            founder,
            advertise,
            inbox,
            queues: PeerQueues::default(),
            events,
            port: ports.peers.clone(),
            dialler: ports.dialler.clone(),
            resolver: Resolver::system(),
            dialled: Mutex::default(),
            outages: Mutex::default(),
            changed: Notify::new(),
            next_link: AtomicU64::new(1),
            led: Mutex::new(Led { by: None, linked: Instant::now() }),
        })
    }

    /// Records that this node's membership is durable.
    pub fn become_member(&self, charter: &LocalMembership) {
        self.founder.lock().become_member(charter);
        self.changed.notify_one();
    }

    /// See [`MembershipGate::members`].
    pub fn members(&self, index: LogIndex, roster: &MemberTable, in_force: MemberTable) {
        self.founder.lock().members(index, roster, in_force);
        self.changed.notify_one();
    }

    /// Records the current leader, as far as this node knows.
    pub fn set_leader(&self, leader: Option<NodeId>) {
        self.note_leader();
        self.led.lock().by = leader;
    }

    /// Records the time if this node has a link to its leader. Knowing a leader is not enough: a
    /// learner never forgets its last leader, even after that leader has removed it.
    fn note_leader(&self) {
        let me = self.me();
        let mut led = self.led.lock();
        if led.by.is_some_and(|leader| leader != me && self.queues.to(leader).is_open()) {
            led.linked = Instant::now();
        }
    }

    fn search(&self) -> DialScope {
        self.note_leader();
        let led = *self.led.lock();
        if led.linked.elapsed() < SEARCH_AFTER {
            DialScope::Nobody
        } else if led.by == Some(self.me()) {
            DialScope::Members
        } else {
            DialScope::Everybody
        }
    }

    /// Validates a hello, which may reveal members that this node did not know.
    fn hear(&self, hello: &Hello) -> Result<HelloOutcome, Refusal> {
        let heard = self.founder.lock().handle_hello(hello);
        self.changed.notify_one();
        heard
    }

    /// Accepts connections and starts dial tasks until the runtime stops.
    pub async fn run(self: Arc<Links>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(ACCEPTED_MAX));
        loop {
            self.dial_new();
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.changed.notified() => continue,
                () = sleep(SEARCH_AFTER) => continue,
            };
            match accepted {
                Ok((stream, from)) => {
                    if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
                        tokio::spawn(Arc::clone(&self).accept(stream, from, permit));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    sleep(RETRY_MIN).await;
                }
            }
        }
    }

    /// See [`MembershipGate::dial_targets`].
    fn dials(&self) -> Vec<NodeId> {
        let search = self.search();
        self.founder.lock().dial_targets(search, |peer| self.queues.to(peer).is_open())
    }

    /// Starts a dial task for every dial target that has none.
    fn dial_new(self: &Arc<Links>) {
        let mut dialled = self.dialled.lock();
        for peer in self.dials() {
            if dialled.insert(peer) {
                tokio::spawn(Arc::clone(self).dial(peer));
            }
        }
    }

    /// The addresses of `peer`. Empty if the peer is no longer a dial target, and then its dial
    /// task must exit.
    fn wanted(&self, peer: NodeId) -> Vec<String> {
        let mut dialled = self.dialled.lock();
        let is_wanted = self.dials().contains(&peer);
        let addresses = if is_wanted { self.founder.lock().addresses(peer) } else { Vec::new() };
        if addresses.is_empty() {
            dialled.remove(&peer);
        }
        addresses
    }

    async fn dial(self: Arc<Links>, peer: NodeId) {
        // When two members dial each other, the smaller id dials first and more often. If both
        // dialled at once, each could keep the connection that the other dropped, so their retries
        // must not stay in step.
        let is_first = peer > self.me() || self.founder.lock().is_joining();
        let (pause_min, pause_max) =
            if is_first { (RETRY_MIN, RETRY_MAX) } else { (RETRY_MAX, 2 * RETRY_MAX) };
        if !is_first {
            sleep(pause_min).await;
        }
        let (mut pause, mut failures) = (pause_min, 0);
        loop {
            let addresses = self.wanted(peer);
            if addresses.is_empty() {
                return;
            }
            let address = &addresses[failures % addresses.len()];
            let began = Instant::now();
            let error = match self.reach(peer, address).await {
                Ok((stream, input, hello)) => {
                    failures = 0;
                    self.note_address(peer, address);
                    let Err(error) = self.link(stream, input, hello).await;
                    error
                }
                Err(error) => {
                    failures += 1;
                    self.note_failure(peer, &addresses, began, &error);
                    error
                }
            };
            tracing::debug!(%peer, address, %error, "link");
            self.report(&error);
            // A long-lived link resets the backoff.
            pause =
                if began.elapsed() > RETRY_MAX { pause_min } else { (pause * 2).min(pause_max) };
            sleep(pause).await;
        }
    }

    /// Connects to a peer and exchanges hellos. Succeeds only if both nodes are members.
    async fn reach(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<(Stream, BytesMut, Hello), LinkError> {
        let addresses = self.resolver.resolve(address).await?;
        let connected = timeout(HANDSHAKE_TIMEOUT, self.connect(address, addresses)).await;
        let mut stream = connected.map_err(|_| LinkError::Silent)??;
        let mut input = BytesMut::new();
        self.say_hello(&mut stream, peer).await?;
        let hello = read_hello(&mut stream, &mut input).await?;
        self.go_on(self.hear(&hello)?)?;
        Ok((stream, input, hello))
    }

    fn note_address(&self, peer: NodeId, address: &str) {
        if let Some(elsewhere) = self.founder.lock().record_address(peer, address) {
            tracing::warn!(
                %peer,
                "connected to the peer at {address} (from --peers), not at {elsewhere}, which the \
                 member list keeps until the next membership change; set the peer's current \
                 address in --peers on every node"
            );
        }
    }

    fn note_failure(&self, peer: NodeId, addresses: &[String], began: Instant, error: &LinkError) {
        if matches!(error, LinkError::Unfounded) {
            return; // The peer was reachable.
        }
        if let Some(lasts) = self.outages.lock().failed(peer, began) {
            let (address, seconds) = (addresses.join(" or "), lasts.as_secs());
            tracing::warn!(
                %peer,
                address,
                %error,
                "peer unreachable for {seconds} s; still retrying"
            );
        }
    }

    async fn accept(
        self: Arc<Links>,
        stream: TcpStream,
        from: SocketAddr,
        _permit: OwnedSemaphorePermit,
    ) {
        let Err(error) = self.accept_one(stream).await;
        tracing::debug!(%from, %error, "link");
        self.report(&error);
    }

    async fn accept_one(&self, stream: TcpStream) -> Result<Infallible, LinkError> {
        socket::prepare(&stream)?;
        let arrived = timeout(HANDSHAKE_TIMEOUT, self.port.accept(stream)).await;
        let Arrival::Taken(mut stream) = arrived.map_err(|_| LinkError::Silent)?? else {
            return Err(LinkError::Bare);
        };
        let mut input = BytesMut::new();
        let hello = match read_hello(&mut stream, &mut input).await {
            Err(LinkError::Frame(PeerFrameError::Version { theirs })) => {
                write_parts(&mut stream, &mut encode_refusal(theirs)).await?;
                return Err(PeerFrameError::Version { theirs }.into());
            }
            hello => hello?,
        };
        if let Err(impostor) = self.check_certificate(&stream, &hello) {
            let refused = PeerMessage::Refused { reason: impostor.to_string() };
            write_message(&mut stream, &refused).await?;
            return Err(impostor);
        }
        match self.hear(&hello) {
            Ok(heard) => {
                // Reply even if the link is not kept, so that the dialler learns about the cluster.
                self.say_hello(&mut stream, hello.from.id).await?;
                self.go_on(heard)?;
                self.link(stream, input, hello).await
            }
            Err(refusal) if refusal.is_fatal_for(hello.from.id) => {
                // The peer learns from this node's hello that it must not run.
                self.say_hello(&mut stream, hello.from.id).await?;
                Err(refusal.into())
            }
            Err(refusal) => {
                let refused = PeerMessage::Refused { reason: refusal.to_string() };
                write_message(&mut stream, &refused).await?;
                Err(refusal.into())
            }
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.founder.lock().me().id
    }

    /// Opens a connection to a peer, with TLS if both sides support it.
    async fn connect(&self, address: &str, addresses: Vec<SocketAddr>) -> io::Result<Stream> {
        let connect = async || {
            let stream = connect(addresses.clone()).await?;
            socket::prepare(&stream)?;
            Ok::<_, io::Error>(stream)
        };
        match self.dialler.handshake(address, connect().await?).await? {
            Some(stream) => Ok(stream),
            None => Ok(Stream::Plain(connect().await?)),
        }
    }

    /// Verifies that a peer's certificate is valid for one of the peer's known hosts, or, for an
    /// unknown peer, for the host in its hello.
    fn check_certificate(&self, stream: &Stream, hello: &Hello) -> Result<(), LinkError> {
        let Some(certificate) = stream.certificate() else { return Ok(()) };
        let peer = hello.from.id;
        let mut addresses = self.founder.lock().addresses(peer);
        if addresses.is_empty() {
            addresses.push(hello.address.clone());
        }
        let hosts: Vec<String> =
            addresses.iter().map(|address| host_of(address).to_owned()).collect();
        if hosts.iter().any(|host| tls::is_for(certificate, host)) {
            return Ok(());
        }
        Err(LinkError::Impostor { peer, hosts })
    }

    async fn say_hello(&self, stream: &mut Stream, to: NodeId) -> Result<(), LinkError> {
        let hello = self.founder.lock().hello(to, &self.advertise);
        write_message(stream, &PeerMessage::Hello(hello)).await
    }

    fn go_on(&self, heard: HelloOutcome) -> Result<(), LinkError> {
        match heard {
            HelloOutcome::Linked => Ok(()),
            HelloOutcome::Later => Err(LinkError::Unfounded),
            HelloOutcome::Found(charter) => {
                self.tell(PeerEvent::Found(charter));
                Err(LinkError::Unfounded)
            }
        }
    }

    fn report(&self, error: &LinkError) {
        match error {
            LinkError::Refusal(refusal) if refusal.is_fatal_for(self.me()) => {
                if self.founder.lock().view().is_some() {
                    tracing::error!(%refusal, "this node is stopping");
                    self.inbox.push(Input::Stop);
                } else {
                    self.tell(PeerEvent::Fatal(refusal.clone()));
                }
            }
            LinkError::Refusal(refusal) => tracing::warn!(%refusal, "rejected a peer connection"),
            LinkError::Refused(reason) => tracing::warn!(reason, "a peer rejected this node"),
            LinkError::Frame(error) => tracing::warn!(%error, "closed a peer connection"),
            LinkError::Bare | LinkError::Impostor { .. } => {
                tracing::warn!(%error, "rejected a peer connection");
            }
            LinkError::Io(_)
            | LinkError::Unresolved(_)
            | LinkError::NoHello
            | LinkError::Closed
            | LinkError::Silent
            | LinkError::Replaced
            | LinkError::Unfounded => {}
        }
    }

    fn tell(&self, event: PeerEvent) {
        // The receiver is gone once startup has finished, and then the event is no longer needed.
        self.events.send(event).ok();
    }

    async fn link(
        &self,
        stream: Stream,
        input: BytesMut,
        hello: Hello,
    ) -> Result<Infallible, LinkError> {
        socket::keep_unsent_low(stream.socket());
        let peer = hello.from.id;
        let queue = &self.queues.to(peer);
        let link = Link(self.next_link.fetch_add(1, Ordering::Relaxed));
        queue.open(link);
        tracing::info!(%peer, link = link.0, "peer connected");
        if let Some(lasted) = self.outages.lock().linked(peer) {
            tracing::info!(%peer, "peer reachable again after {} s", lasted.as_secs());
        }
        let (incarnation, advertise) = (hello.from.incarnation, hello.advertise);
        let known = hello.known;
        self.inbox.push(Input::PeerUp { peer, incarnation, known, link, advertise });
        let Err(reason) = match stream {
            Stream::Plain(mut stream) => {
                let (read, write) = stream.split();
                self.exchange((read, write), input, (peer, link), queue).await
            }
            Stream::Tls(stream) => {
                self.exchange(tokio::io::split(stream), input, (peer, link), queue).await
            }
        };
        self.note_leader();
        queue.close(link);
        self.inbox.push(Input::PeerLost { peer, link });
        tracing::info!(%peer, link = link.0, %reason, "peer disconnected");
        Err(reason)
    }

    async fn exchange(
        &self,
        (read, write): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
        input: BytesMut,
        (peer, link): (NodeId, Link),
        queue: &PeerQueue,
    ) -> Result<Infallible, LinkError> {
        tokio::select! {
            ended = self.receive(read, input, peer, link) => ended,
            ended = send(write, queue, link) => ended,
        }
    }

    async fn receive(
        &self,
        mut read: impl AsyncRead + Unpin,
        mut input: BytesMut,
        from: NodeId,
        link: Link,
    ) -> Result<Infallible, LinkError> {
        let mut inputs = Vec::new();
        let mut told = Instant::now();
        loop {
            while let Some(message) = decode(&mut input, BODY_BYTES_MAX)? {
                inputs.push(Input::Peer { from, link, message });
            }
            if !inputs.is_empty() {
                told = Instant::now(); // A complete message also shows that the peer is alive.
            } else if !input.is_empty() && told.elapsed() >= PART_TOLD_EVERY {
                told = Instant::now();
                inputs.push(Input::PeerPart { from, link });
            }
            self.inbox.push_all(&mut inputs);
            input.reserve(READ_BYTES);
            let read = timeout(SILENCE_MAX, read.read_buf(&mut input)).await;
            if read.map_err(|_| LinkError::Silent)?? == 0 {
                return Err(LinkError::Closed);
            }
        }
    }
}

/// Connects to the first of `addresses` that accepts.
async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for (address, before) in addresses.into_iter().zip(0..) {
        attempts.spawn(async move {
            sleep(HEAD_START * before).await;
            TcpStream::connect(address).await
        });
    }
    let mut last = io::Error::other("the host name resolves to no address");
    while let Some(attempt) = attempts.join_next().await {
        match attempt.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn read_hello(stream: &mut Stream, input: &mut BytesMut) -> Result<Hello, LinkError> {
    let message = timeout(HANDSHAKE_TIMEOUT, async {
        loop {
            if let Some(message) = decode(input, HELLO_BYTES_MAX)? {
                return Ok::<_, LinkError>(message);
            }
            if stream.read_buf(input).await? == 0 {
                return Err(LinkError::Closed);
            }
        }
    });
    match message.await.map_err(|_| LinkError::Silent)?? {
        PeerMessage::Hello(hello) => Ok(hello),
        PeerMessage::Refused { reason } => Err(LinkError::Refused(reason)),
        PeerMessage::Raft(_)
        | PeerMessage::SnapshotPull { .. }
        | PeerMessage::SnapshotChunk { .. }
        | PeerMessage::SnapshotGone { .. }
        | PeerMessage::ValuePull { .. }
        | PeerMessage::Value { .. }
        | PeerMessage::ValueLater { .. }
        | PeerMessage::EntriesPull { .. }
        | PeerMessage::Entries { .. }
        | PeerMessage::Levels { .. }
        | PeerMessage::StateHash { .. }
        | PeerMessage::Relay { .. }
        | PeerMessage::Relayed { .. } => Err(LinkError::NoHello),
    }
}

async fn write_message(stream: &mut Stream, message: &PeerMessage) -> Result<(), LinkError> {
    Ok(write_parts(stream, &mut encode(message)).await?)
}

async fn send(
    mut write: impl AsyncWrite + Unpin,
    queue: &PeerQueue,
    link: Link,
) -> Result<Infallible, LinkError> {
    let mut parts = Parts::new();
    loop {
        let mut bytes = 0;
        while bytes < WRITE_BYTES_TARGET && parts.len() < WRITE_PARTS_MAX {
            let Some(message) = queue.pop(link)? else { break };
            for part in encode(&message) {
                bytes += part.len();
                parts.push(part);
            }
        }
        if parts.is_empty() {
            if timeout(KEEP_ALIVE_AFTER, queue.ready()).await.is_ok() {
                continue;
            }
            parts = keep_alive();
        }
        write_parts(&mut write, &mut parts).await?;
    }
}

async fn write_parts(
    write: &mut (impl AsyncWrite + Unpin),
    parts: &mut Vec<Bytes>,
) -> io::Result<()> {
    let mut chain = PartsBuf { parts: std::mem::take(parts), at: 0 };
    while chain.has_remaining() {
        write.write_buf(&mut chain).await?;
    }
    write.flush().await?;
    chain.parts.clear();
    *parts = chain.parts;
    Ok(())
}

/// Presents several byte slices as one buffer, for vectored writes.
struct PartsBuf {
    parts: Vec<Bytes>,
    at: usize,
}

impl Buf for PartsBuf {
    fn remaining(&self) -> usize {
        self.parts[self.at..].iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.get(self.at).map_or(&[], |part| part)
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [io::IoSlice<'a>]) -> usize {
        let parts = self.parts[self.at..].iter();
        let pairs = into.iter_mut().zip(parts);
        pairs.map(|(slice, part)| *slice = io::IoSlice::new(part)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0 {
            let part = &mut self.parts[self.at];
            let step = count.min(part.len());
            part.advance(step);
            count -= step;
            self.skip_empty();
        }
    }
}

impl PartsBuf {
    fn skip_empty(&mut self) {
        while self.parts.get(self.at).is_some_and(Bytes::is_empty) {
            self.at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft::SendId;
    use replica::bootstrap::LocalNode;
    use replica::membership::{InitialMembership, Member, MemberInfo};
    use tokio::time::advance;

    use super::*;

    const LOCAL: &str = "127.0.0.1:0";

    /// The links of node 4, which has no configured peers.
    fn links() -> Arc<Links> {
        let me = Member { id: NodeId(4), incarnation: 400 };
        let part = LocalNode { me, address: String::new(), listed: BTreeMap::new(), joins: false };
        links_of(MembershipGate::new(part, None))
    }

    fn links_of(founder: MembershipGate) -> Arc<Links> {
        let founder = Arc::new(Mutex::new(founder));
        let (inbox, (events, _)) = (Inbox::default(), mpsc::unbounded_channel());
        Links::new(founder, String::new(), &Ports::default(), Arc::new(inbox), events)
    }

    /// A learner was removed while it was offline, and the members closed their links to it. A
    /// learner never campaigns, so it kept its last leader, dialled no other node, and served stale
    /// data forever.
    #[tokio::test(start_paused = true)]
    async fn member_looks_for_others_when_it_cannot_hear_its_leader() {
        let links = links();
        links.queues.to(NodeId(1)).open(Link(1));
        links.set_leader(Some(NodeId(1)));
        advance(2 * SEARCH_AFTER).await;
        assert_eq!(links.search(), DialScope::Nobody);
        links.queues.to(NodeId(1)).close(Link(1));
        assert_eq!(links.search(), DialScope::Nobody);
        advance(SEARCH_AFTER).await;
        assert_eq!(links.search(), DialScope::Everybody);
        links.set_leader(Some(links.me()));
        assert_eq!(links.search(), DialScope::Members);
    }

    /// Two followers exchanged no messages, so their link timed out and reconnected every five
    /// seconds.
    #[tokio::test]
    async fn link_without_messages_is_not_silent() {
        let listener = TcpListener::bind(LOCAL).await.unwrap();
        let mut near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut far, _) = listener.accept().await.unwrap();
        let queue = PeerQueue::default();
        queue.open(Link(1));
        let expected = keep_alive().concat();
        let mut heard = vec![0; expected.len()];
        let (_, write) = near.split();
        tokio::select! {
            read = timeout(SILENCE_MAX, far.read_exact(&mut heard)) => {
                read.expect("the other side says that it is there").unwrap();
            }
            ended = send(write, &queue, Link(1)) => panic!("{ended:?}"),
        }
        assert_eq!(heard, expected);
    }
    /// All nodes of a cluster had moved, and the member list still had their old addresses, now
    /// used by other hosts.
    #[tokio::test]
    async fn peer_is_dialled_where_the_configuration_has_it_if_it_is_not_where_it_was() {
        let (old, new) = tokio::join!(TcpListener::bind(LOCAL), TcpListener::bind(LOCAL));
        let [old, new] = [old.unwrap(), new.unwrap()];
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let [me, peer] = [1, 2].map(|id| Member { id: NodeId(id), incarnation: 7 });
        let listed = BTreeMap::from([(peer.id, address(&new))]);
        let part = LocalNode { me, address: String::new(), listed, joins: false };
        let founding = InitialMembership::new(vec![me, peer]).unwrap();
        let mut founder = MembershipGate::new(part, Some(&LocalMembership::initial(founding)));
        let card = MemberInfo { member: peer, address: address(&old), becomes_voter: false };
        let roster = founder.view().unwrap().roster.with(card);
        founder.members(LogIndex(9), &roster, roster.clone());
        let dialled = async {
            drop(old.accept().await.unwrap()); // The host at the old address closes the connection.
            let (stream, _) = new.accept().await.unwrap();
            read_hello(&mut Stream::Plain(stream), &mut BytesMut::new()).await.unwrap()
        };
        tokio::select! {
            hello = dialled => assert_eq!((hello.from, hello.to), (me, peer.id)),
            () = links_of(founder).dial(peer.id) => panic!("it goes on trying"),
        }
    }

    /// A large entry arrived slowly, and the follower concluded that the leader was dead.
    #[tokio::test]
    async fn replica_hears_of_a_long_message_before_its_end() {
        let listener = TcpListener::bind(LOCAL).await.unwrap();
        let mut near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut far, _) = listener.accept().await.unwrap();
        let links = links();
        let bytes = Bytes::from(vec![7; 1 << 20]);
        let chunk =
            PeerMessage::SnapshotChunk { send: SendId(1), offset: 0, total: 1 << 20, bytes };
        let slowly = async {
            for piece in encode(&chunk).concat().chunks(100).cycle() {
                far.write_all(piece).await.unwrap();
                sleep(PART_TOLD_EVERY).await;
                let mut inputs = Vec::new();
                links.inbox.take(&mut inputs);
                if let Some(input) = inputs.pop() {
                    return input;
                }
            }
            unreachable!("it is sent again and again");
        };
        let (read, _) = near.split();
        let heard = tokio::select! {
            input = slowly => input,
            ended = links.receive(read, BytesMut::new(), NodeId(1), Link(1)) => panic!("{ended:?}"),
        };
        assert!(matches!(heard, Input::PeerPart { from: NodeId(1), link: Link(1) }), "{heard:?}");
    }
}
