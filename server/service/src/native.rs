//! One client connection: its socket, and the [`Dispatcher`] over it.
//!
//! A task reads whatever has arrived, parses all of it, and hands the writes to the replica in one go; answers are
//! encoded and written in one go as well, so that system calls are paid per wake-up and not per request.
//! It stops reading while too much is in flight or the peer does not read its answers.
//! A client that does not get on with a request that it has begun, or with taking its answers, for half a minute is let go.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use engine::Reader;
use parking_lot::{Mutex, RwLock};
use protocol::{
    Error, ErrorCode, Frame, HANDSHAKE_BODY_BYTES_MAX, Hello, Limits, Login, Welcome, frame,
};
use replica::bootstrap::MembershipGate;
use replica::membership::ClusterId;
use replica::{Answer, ClientId, Input, ReplyTo};
use state::State;
use support::certificates::Certificate;
use tls::{Arrival, Port, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use self::intake::FIRST_READ_BYTES;
use crate::authenticator::{Authenticator, Caller, REFUSAL, not_known_yet, permissions_changed};
use crate::clients::{Clients, Closing};
use crate::connection_slots::{ConnectionSlot, EvictionClass};
use crate::dispatcher::shutting_down;
use crate::inbox::Inbox;
use crate::socket;

pub(crate) mod frames;
#[cfg(any(test, feature = "simulated"))]
pub mod fuzzing;
pub(crate) mod inline;
mod intake;
pub mod probe;

pub use self::frames::Frames;
use self::frames::{Progress, Taking};
pub use self::inline::InlineSlots;
use self::inline::{Leaving, Placement, Served};
pub use crate::admission::{Work, admit};
pub use crate::authorizer::Authorizer;
pub use crate::budget::Budget;
pub use crate::dispatcher::Dispatcher;
pub use crate::handle::{ask, check_admin};

/// A client that has not said hello by then is let go.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a rejected login waits for this node to catch up with the leader.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a client that has something to send or to take is looked after.
const STALL_CHECK: Duration = Duration::from_secs(10);
/// How long a client may take for the answers that are left when its connection ends: as long as for others.
const LAST_TIMEOUT: Duration = Duration::from_secs(30);
/// After so much others have their turn.
const LARGE_READ_BYTES: usize = 32 << 10;
/// How long a connection that this node ends waits for the client to close it.
const LINGER_TIMEOUT: Duration = Duration::from_millis(250);

const NAMELESS: &str = "the client certificate contains no user name: the name must be a subject \
    alternative name (DNS, email or URI); the common name is ignored";

/// What all connections of a node share.
pub struct Shared {
    /// Into the replica.
    pub inbox: Arc<Inbox>,
    /// On the replica's thread.
    pub inline_slots: InlineSlots,
    /// The table of connections.
    pub clients: Arc<Clients>,
    /// Who belongs to the cluster.
    pub founder: Arc<Mutex<MembershipGate>>,
    /// What reads look at.
    pub state: Arc<RwLock<State>>,
    /// Values that are in memory.
    pub reader: Reader,
    /// The entry that the state must have applied to say what there is not.
    pub known_from: Arc<AtomicU64>,
    /// Whether reads need not ask the replica.
    pub is_alone: Arc<AtomicBool>,
    /// The cluster's time.
    pub time_ms: Arc<AtomicU64>,
    /// Grows when somebody's rights may have changed.
    pub rights_changes: Arc<AtomicU64>,
    /// Looks at who clients are.
    pub authenticator: Authenticator,
    /// Told to clients, and held against them.
    pub limits: Limits,
    /// This cluster.
    pub cluster_id: ClusterId,
    /// This node.
    pub node: u64,
}

impl Shared {
    /// What a client is told that may stay.
    pub fn welcome(&self, hello: &Hello) -> Result<Welcome, Error> {
        let version = hello.accept(self.cluster_id.0)?;
        let leader = self.clients.leader();
        let (cluster_id, limits) = (self.cluster_id.0, self.limits);
        Ok(Welcome { version, cluster_id, node: self.node, leader, limits })
    }

    /// Who a client is that logs in so, or else has this certificate. Nobody in particular may come where there are no users, but not
    /// to a private port, which is to keep strangers out.
    pub async fn identify(
        &self,
        login: Option<Login>,
        certificate: Option<Certificate>,
        is_private: bool,
    ) -> Result<Caller, Error> {
        let knows_users = self.knows_users(&self.state.read());
        let mut caller = match (login, certificate) {
            (Some(login), _) => self.authenticator.admit(login, &self.state, knows_users).await?,
            (None, Some(certificate)) if certificate.names.is_empty() => {
                return Err(Error::not_done(ErrorCode::Unauthenticated, NAMELESS));
            }
            (None, Some(certificate)) => Caller::of_certificate(certificate),
            (None, None) => Caller::Nobody,
        };
        if self.refuses(&mut caller, is_private).is_none() {
            return Ok(caller);
        }
        // Whoever leads may know more by now.
        sleep(REFUSAL).await;
        match self.refuses(&mut caller, is_private) {
            None => Ok(caller),
            Some(_) if !knows_users && caller != Caller::Nobody => Err(not_known_yet()),
            Some(why) => Err(Error::not_done(ErrorCode::Unauthenticated, why)),
        }
    }

    /// Who a client is that says this hello, if there is a place for it.
    async fn let_in(
        &self,
        stream: &Stream,
        hello: Bytes,
        (id, place): (ClientId, &mut ConnectionSlot),
    ) -> Result<Caller, Error> {
        let (login, certificate) = (Login::of_hello(hello)?, stream.certificate());
        let certificate = certificate.and_then(Certificate::parse);
        let has_credential =
            login.is_some() || certificate.as_ref().is_some_and(|it| !it.names.is_empty());
        let identified = self.identify(login, certificate, matches!(stream, Stream::Tls(_))).await;
        let caller = match identified {
            Err(error) if has_credential && error.code == ErrorCode::Unauthenticated => {
                return Err(self.confirm_rejection(id, error).await);
            }
            identified => identified?,
        };
        let is_nobody = caller == Caller::Nobody;
        place.settle(if is_nobody { EvictionClass::Nobody } else { EvictionClass::Known })?;
        self.clients.counters.connections.accept();
        Ok(caller)
    }

    /// Whether this node applies everything that the leader has committed within `limit`.
    pub async fn catches_up(&self, id: ClientId, limit: Duration) -> bool {
        let registration = self.clients.enter(id);
        self.inbox.push(Input::Read(ReplyTo::new(id, 0)));
        matches!(timeout(limit, registration.answer()).await, Ok(Answer::ReadNow))
    }

    /// Returns the error for a credential that this node does not know. Clients do not retry
    /// `rejection`, so it is returned only if the node is current: a lagging node may lack a user
    /// or a token that the leader has already acknowledged.
    pub(crate) async fn confirm_rejection(&self, id: ClientId, rejection: Error) -> Error {
        let generation = || self.rights_changes.load(Ordering::Acquire);
        let before = generation();
        if !self.catches_up(id, CONFIRMATION_TIMEOUT).await {
            let message = format!(
                "{}; this node is not in sync with a leader, so it may not know recently added \
                 users and tokens",
                rejection.message
            );
            return Error::not_done(ErrorCode::Unavailable, message);
        }
        if generation() == before { rejection } else { permissions_changed() }
    }

    /// Whether the state has all that this node's log held at its start, and so all users that it can know of.
    pub(crate) fn knows_users(&self, state: &State) -> bool {
        state.applied_index() >= self.known_from.load(Ordering::Relaxed)
    }

    /// Why a client does not get in.
    fn refuses(&self, caller: &mut Caller, is_private: bool) -> Option<String> {
        let state = self.state.read();
        let has_users = state.access_control().is_enforced();
        let is_user = caller.number(&state) != 0;
        match caller {
            Caller::Nobody if is_private || has_users => Some(
                "authentication required: present a client certificate (--cert and --key) or log \
                 in as a user"
                    .to_owned(),
            ),
            Caller::User { .. } if has_users && !is_user => {
                let name = caller.name();
                Some(format!(
                    "user {name} does not exist; an administrator can add it with `holdfast user \
                     add {name}`"
                ))
            }
            Caller::Nobody | Caller::User { .. } | Caller::Administrator => None,
        }
    }
}

/// Lets a connection in as the port wants it. Whoever comes without TLS where it must be is told so.
pub async fn enter(stream: TcpStream, port: &Port) -> io::Result<Option<Stream>> {
    socket::prepare(&stream)?;
    match timeout(HANDSHAKE_TIMEOUT, port.accept(stream)).await {
        Ok(Ok(Arrival::Taken(stream))) => Ok(Some(stream)),
        Ok(Ok(Arrival::Bare(stream))) => {
            let message = "this port requires TLS: give the client the cluster's CA certificate \
                (--cacert) and a client certificate";
            let error = Error::not_done(ErrorCode::Unauthenticated, message);
            refuse(Stream::Plain(stream), error).await.map(|()| None)
        }
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Serves a connection until either side ends it. An error is for the log only.
pub async fn serve(
    mut stream: Stream,
    (id, mut place): (ClientId, ConnectionSlot),
    shared: Arc<Shared>,
    budget: Arc<Budget>,
) -> io::Result<()> {
    let connected = Arc::clone(&budget);
    let _connected = connected.connection();
    let mut input = BytesMut::with_capacity(FIRST_READ_BYTES);
    let Some(first) = first_frame(&mut stream, &mut input).await? else { return Ok(()) };
    place.heard();
    if probe::is_probe(&stream, &first) {
        return Box::pin(probe::serve((stream, input), first, (id, place), &shared)).await;
    }
    let caller = match &first {
        // Apart: its memory is free again when the client is in.
        Ok(frame) => Box::pin(shared.let_in(&stream, frame.body.clone(), (id, &mut place))).await,
        Err(_) => Ok(Caller::Nobody),
    };
    let welcome = |hello: &_| match &caller {
        Ok(_) => shared.welcome(hello),
        Err(error) => Err(error.clone()),
    };
    if !greet(&mut stream, first, welcome).await? {
        return Ok(());
    }
    let caller = caller.unwrap_or_default();
    let dispatcher = Dispatcher::begin(&shared, id, Frames::new(input), budget);
    let mut dispatcher = dispatcher.with_caller(caller);
    dispatcher.from = stream.socket().peer_addr().ok();
    Box::new(Served { dispatcher, stream }).run().await
}

type First = Result<Frame, protocol::FrameError>;

/// What a client sends first; `None` if that does not come in time.
async fn first_frame(stream: &mut Stream, input: &mut BytesMut) -> io::Result<Option<First>> {
    match timeout(HANDSHAKE_TIMEOUT, read_hello(stream, input)).await {
        Ok(frame) => Ok(frame?.transpose()),
        Err(_) => Ok(None),
    }
}

/// Answers one hello. Returns whether the connection may go on.
async fn greet(
    stream: &mut Stream,
    first: First,
    welcome: impl Fn(&Hello) -> Result<Welcome, Error>,
) -> io::Result<bool> {
    let mut output = BytesMut::new();
    let is_welcome = answer_hello(first, welcome, &mut output);
    let written = async {
        stream.write_all(&output).await?;
        stream.flush().await
    };
    timeout(HANDSHAKE_TIMEOUT, written).await??;
    if !is_welcome {
        shut(stream).await?;
    }
    Ok(is_welcome)
}

/// Answers what a client has sent first. Returns whether the connection may go on.
pub fn answer_hello(
    first: First,
    welcome: impl Fn(&Hello) -> Result<Welcome, Error>,
    output: &mut BytesMut,
) -> bool {
    let (request_id, verdict) = match first {
        Ok(frame) => {
            let hello = Hello::decode(frame.header.kind, frame.body).map_err(Error::from);
            (frame.header.request_id, hello.and_then(|hello| welcome(&hello)))
        }
        Err(error) => (0, Err(error.into())),
    };
    match &verdict {
        Ok(welcome) => welcome.encode_into(request_id, output),
        Err(error) => error.encode_into(request_id, output),
    }
    verdict.is_ok()
}

type MaybeFrame = Result<Option<Frame>, protocol::FrameError>;

async fn read_hello(stream: &mut Stream, input: &mut BytesMut) -> io::Result<MaybeFrame> {
    loop {
        match frame::decode_request(input, HANDSHAKE_BODY_BYTES_MAX) {
            Ok(None) => {}
            decided => return Ok(decided),
        }
        if stream.read_buf(input).await? == 0 {
            return Ok(Ok(None));
        }
    }
}

impl Dispatcher {
    /// Goes on until the connection ends or belongs in another spot.
    async fn run(
        &mut self,
        (mut read, mut write): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
        mut placement: Placement,
    ) -> io::Result<Leaving> {
        let queue = Arc::clone(&self.registration.queue);
        let mut closing = self.shared.clients.closing();
        let (mut closed, mut term) = (pin!(closed(&mut closing)), pin!(sleep(inline::TERM)));
        let mut stall_check = interval(STALL_CHECK);
        stall_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // Before the work, so that a burst is not done in a seat; and after it, when it is known what waits.
            if let Some(leaving) = placement.review(self.load(), &self.shared.inline_slots) {
                return Ok(leaving);
            }
            // What came with the hello is parsed before anything is waited for.
            if !self.work() {
                timeout(LAST_TIMEOUT, write.write_all_buf(&mut self.sink.output)).await??;
                return shut(&mut write).await.map(|()| Leaving::Ends);
            }
            if let Some(leaving) = placement.review(self.load(), &self.shared.inline_slots) {
                return Ok(leaving);
            }
            tokio::select! {
                read = read.read_buf(&mut self.sink.intake.buffer), if self.may_read() => {
                    let bytes = read?;
                    if bytes == 0 {
                        return Ok(Leaving::Ends);
                    }
                    self.sink.sending.bytes += bytes;
                    self.sink.intake.note_read(bytes);
                    if bytes >= LARGE_READ_BYTES {
                        // Where more has come already, others would wait until this client stops sending: also one with a session.
                        yield_now().await;
                    }
                }
                () = queue.ready() => self.take_answers(),
                () = yield_now(), if self.is_unfinished => {}
                written = write_some(&mut write, &mut self.sink.output, &mut self.sink.taking), if self.sink.is_unsent() => written?,
                _ = stall_check.tick(), if self.is_client_awaited() => {
                    if let Err(error) = self.check_stall() {
                        self.part(error);
                        // As much of it as the client takes at once.
                        write_at_once(&mut write, &self.sink.output).await;
                        return shut(&mut write).await.map(|()| Leaving::Ends);
                    }
                }
                () = &mut term, if placement == Placement::Seated => return Ok(Leaving::StandsUp),
                closing = &mut closed => {
                    self.take_answers();
                    timeout(LAST_TIMEOUT, self.write_last_answers(&mut write, closing)).await??;
                    return linger(&mut read).await.map(|()| Leaving::Ends);
                }
            }
        }
    }

    /// Everything that can be answered, and the end.
    async fn write_last_answers(
        &mut self,
        write: &mut (impl AsyncWrite + Unpin),
        closing: Closing,
    ) -> io::Result<()> {
        self.refuse_rest(closing);
        while self.sink.output.has_remaining() || !self.confirmed.is_empty() {
            self.answer_reads();
            self.refuse_rest(closing);
            write.write_all_buf(&mut self.sink.output).await?;
            if self.is_unfinished {
                yield_now().await;
            }
        }
        if closing == Closing::Stopped {
            // For what is on its way: nobody reads it any more.
            self.part(shutting_down());
            write.write_all_buf(&mut self.sink.output).await?;
        }
        shut(write).await
    }
}

/// Says that nothing more comes. In TLS that is written as everything else is, and a client that takes nothing would keep it waiting.
async fn shut(write: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    timeout(LINGER_TIMEOUT, write.shutdown()).await?
}

/// Writes some of the output and sees it off: in TLS what was written may still be here.
async fn write_some(
    write: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
    taking: &mut Taking,
) -> io::Result<()> {
    if output.has_remaining() {
        taking.is_unflushed = true;
        taking.progress.bytes += write.write_buf(output).await?;
    }
    write.flush().await?;
    taking.is_unflushed = false;
    if output.is_empty() {
        taking.progress = Progress::default();
    }
    Ok(())
}

/// Writes what can be written without waiting.
async fn write_at_once(write: &mut (impl AsyncWrite + Unpin), output: &[u8]) {
    poll_fn(|cx| Poll::Ready(Pin::new(&mut *write).poll_write(cx, output).is_ready())).await;
}

async fn closed(closing: &mut watch::Receiver<Closing>) -> Closing {
    let closed = closing.wait_for(|closing| *closing != Closing::No).await;
    // Without a sender nothing is known of the replica.
    closed.map_or(Closing::Failed, |closing| *closing)
}

/// Waits until the client has closed, too: a connection that ends with bytes unread is reset, and that may take the last
/// answers from the client.
async fn linger(read: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    // Not in the task: every connection would have it from its beginning on.
    let mut rest = vec![0; 4096];
    let all = async {
        while read.read(&mut rest).await? > 0 {}
        Ok(())
    };
    timeout(LINGER_TIMEOUT, all).await.unwrap_or(Ok(()))
}

/// Answers the hello with an error and ends.
pub async fn refuse(mut stream: Stream, error: Error) -> io::Result<()> {
    let mut input = BytesMut::new();
    if let Some(first) = first_frame(&mut stream, &mut input).await? {
        greet(&mut stream, first, |_| Err(error.clone())).await?;
    }
    Ok(())
}
