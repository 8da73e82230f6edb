//! Drives the [`Core`] with real sockets and the real clock. The driver runs as one task, plus one
//! task per connection.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use ::tls::{Connector, Stream};
use bytes::{Bytes, BytesMut};
use protocol::{
    Certainty, Frame, FrameError, HANDSHAKE_BODY_BYTES_MAX, Limits, Login, Response,
    VALUE_BYTES_MAX, frame,
};
use socket2::SockRef;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Error;
use crate::connection::{configure_socket, poll_read_some, poll_write_all};
use crate::core::{
    Call, ConnId, Core, EXTENSION_US_MAX, Micros, Output, SessionKey, Target, Ticket, WatchId,
    WatchOutput, WatchSpec,
};
use crate::login::ReloadableLogin;
use crate::resolver::{self, NodeAddr, Resolver};
use crate::session_state::SessionState;
use crate::tls::wrap_stream;

/// The maximum number of commands that the driver handles in one iteration of its loop. The same
/// limit applies to connection events. The requests of one iteration are sent in one write per
/// connection.
const INPUTS_PER_TURN_MAX: usize = 1024;

/// The limit on a socket's unsent data (`TCP_NOTSENT_LOWAT`), in bytes. With this limit, write
/// progress reflects the link's throughput instead of the kernel's buffering.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The channel that receives a call's result.
pub(crate) type ReplyTo = oneshot::Sender<Result<Response, Error>>;

/// The timeout of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeout {
    pub(crate) duration: Duration,
    /// Whether the call may take longer while the cluster is slow; see [`Core::adapt_deadline`].
    pub(crate) adapts: bool,
}

impl Timeout {
    /// Returns the longest time that a call can take.
    pub(crate) fn limit(self) -> Duration {
        let extension_us = if self.adapts { EXTENSION_US_MAX } else { 0 };
        self.duration.saturating_add(Duration::from_micros(extension_us))
    }
}

/// A request to the driver (the background task that owns the connections) from a `Client`, a
/// `Session` or another handle.
pub(crate) enum Command {
    Call {
        request: protocol::Request,
        session: Option<SessionKey>,
        target: Target,
        /// The call's timeout; `None` for no timeout.
        timeout: Option<Timeout>,
        reply_to: ReplyTo,
    },
    OpenSession {
        ttl_ms: u64,
        label: Bytes,
        timeout: Timeout,
        reply_to: oneshot::Sender<Result<Opened, Error>>,
    },
    CloseSession {
        session: SessionKey,
        timeout: Timeout,
        reply_to: Option<ReplyTo>,
    },
    Release {
        session: SessionKey,
        name: Bytes,
        token: u64,
    },
    OpenWatch {
        id: WatchId,
        spec: Box<WatchSpec>,
        outputs: mpsc::UnboundedSender<WatchOutput>,
    },
    CloseWatch(WatchId),
    RequestProgress(WatchId),
    WatchConsumed {
        id: WatchId,
        buffer_bytes: usize,
    },
    /// A caller has stopped waiting for a lock or for watch events. The driver must find and cancel
    /// the abandoned calls.
    AbandonWaits,
    /// Runs a cleanup that needs several calls, such as the resignation of a dropped `Leadership`.
    Cleanup(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// Requests a notification once no calls or cleanup tasks are pending.
    Settle {
        reply_to: oneshot::Sender<()>,
    },
}

/// The result of opening a session.
pub(crate) struct Opened {
    pub(crate) session: SessionKey,
    pub(crate) id: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) state: watch::Receiver<SessionState>,
}

/// An event that a connection's task reports to the driver.
enum Event {
    Resolved(ConnId),
    Connected(ConnId),
    /// Part of a frame arrived, or a blocked write made progress.
    Progressed(ConnId),
    Frames(ConnId, Vec<Frame>),
    Garbage(ConnId, FrameError),
    Disconnected(ConnId, io::Error),
    /// The password or token was reread from its file and may have changed.
    LoginReloaded(Login),
}

/// Where the driver delivers a call's result.
enum Waiter {
    Call {
        session: Option<SessionKey>,
        /// The name of the lock that the call acquires, if any. If the caller is gone when the lock
        /// is granted, the driver releases the lock.
        lock: Option<Bytes>,
        /// Whether the call is a lock acquisition or a watch. The driver cancels such a call when
        /// its caller stops waiting.
        is_wait: bool,
        reply_to: ReplyTo,
    },
    Open {
        session: SessionKey,
        reply_to: oneshot::Sender<Result<Opened, Error>>,
    },
    Detached,
}

struct Driver {
    core: Core,
    tls: Option<Connector>,
    login: Option<ReloadableLogin>,
    started: Instant,
    waiters: BTreeMap<Ticket, Waiter>,
    sessions: BTreeMap<SessionKey, watch::Sender<SessionState>>,
    /// The output queue of each open watch. The queues are unbounded, because the core limits each
    /// watch's buffered events.
    watches: BTreeMap<WatchId, mpsc::UnboundedSender<WatchOutput>>,
    /// The send queue of each connection's task. Dropping a sender stops its task.
    links: BTreeMap<ConnId, mpsc::UnboundedSender<Bytes>>,
    events_from_links: mpsc::UnboundedSender<Event>,
    resolver: Resolver,
    /// The cleanup tasks of dropped handles.
    cleanup_tasks: JoinSet<()>,
    /// One channel for each waiting caller of `Client::settle`. The driver notifies them once all
    /// calls and cleanup tasks have completed.
    settling: Vec<oneshot::Sender<()>>,
}

/// Runs the driver until all handles have been dropped and their pending calls have completed.
pub(crate) async fn run(
    core: Core,
    (tls, login): (Option<Connector>, Option<ReloadableLogin>),
    mut commands: mpsc::UnboundedReceiver<Command>,
) {
    let (events_from_links, mut events) = mpsc::unbounded_channel();
    let mut driver = Driver {
        core,
        tls,
        login,
        started: Instant::now(),
        waiters: BTreeMap::new(),
        sessions: BTreeMap::new(),
        watches: BTreeMap::new(),
        links: BTreeMap::new(),
        events_from_links,
        resolver: Resolver::default(),
        cleanup_tasks: JoinSet::new(),
        settling: Vec::new(),
    };
    let mut command_batch = Vec::new();
    let mut event_batch = Vec::new();
    loop {
        let wake_at = driver.wake_at();
        tokio::select! {
            taken = commands.recv_many(&mut command_batch, INPUTS_PER_TURN_MAX) => {
                if taken == 0 {
                    return driver.finish(&mut events).await;
                }
            }
            _ = events.recv_many(&mut event_batch, INPUTS_PER_TURN_MAX) => {}
            Some(_) = driver.cleanup_tasks.join_next() => {
                // A finished cleanup task may have queued commands by dropping handles. Process
                // those commands before notifying the callers of `Client::settle`.
                while let Ok(command) = commands.try_recv() {
                    command_batch.push(command);
                }
            }
            () = sleep_until(wake_at) => {}
        }
        driver.turn(&mut command_batch, &mut event_batch);
    }
}

async fn sleep_until(wake_at: Option<Instant>) {
    match wake_at {
        Some(wake_at) => tokio::time::sleep_until(wake_at).await,
        None => std::future::pending().await,
    }
}

impl Driver {
    /// Completes the pending calls after all handles have been dropped, so that locks are released
    /// and sessions are closed. The calls' deadlines bound the wait.
    async fn finish(mut self, events: &mut mpsc::UnboundedReceiver<Event>) {
        while self.core.pending_calls() > 0 {
            let wake_at = self.wake_at();
            let mut batch = Vec::new();
            tokio::select! {
                _ = events.recv_many(&mut batch, INPUTS_PER_TURN_MAX) => {}
                () = sleep_until(wake_at) => {}
            }
            self.turn(&mut Vec::new(), &mut batch);
        }
    }

    fn turn(&mut self, commands: &mut Vec<Command>, events: &mut Vec<Event>) {
        let now = self.now();
        for event in events.drain(..) {
            self.handle_event(now, event);
        }
        for command in commands.drain(..) {
            self.handle_command(now, command);
        }
        self.core.tick(now);
        while let Some(output) = self.core.poll_output() {
            self.handle_output(now, output);
        }
        while let Some((id, output)) = self.core.poll_watch_output() {
            self.deliver_watch_output(id, output);
        }
        if self.core.pending_calls() == 0 && self.cleanup_tasks.is_empty() {
            for reply_to in self.settling.drain(..) {
                // Notify the caller of `Client::settle`. The send fails if that caller has stopped
                // waiting, which is harmless.
                reply_to.send(()).ok();
            }
        }
    }

    fn now(&self) -> Micros {
        let since_start = self.started.elapsed().as_micros();
        Micros(u64::try_from(since_start).expect("no client runs for half a million years"))
    }

    fn wake_at(&self) -> Option<Instant> {
        match self.core.wake_at() {
            Micros::NEVER => None,
            // Timers have millisecond resolution. Round up, so that the timer does not fire early.
            Micros(at) => Some(self.started + Duration::from_millis(at.div_ceil(1000))),
        }
    }

    fn handle_event(&mut self, now: Micros, event: Event) {
        match event {
            Event::Resolved(conn) => self.core.resolved(now, conn),
            Event::Connected(conn) => self.core.connected(now, conn),
            Event::Progressed(conn) => self.core.progressed(now, conn),
            Event::Frames(conn, frames) => {
                for frame in frames {
                    self.core.received(now, conn, frame);
                }
            }
            Event::Garbage(conn, error) => self.core.received_garbage(now, conn, &error),
            Event::LoginReloaded(login) => self.core.log_in(login, self.tls.is_some()),
            Event::Disconnected(conn, error) => {
                self.links.remove(&conn);
                match ::tls::refusal(&error) {
                    Some(why) => self.core.distrusted(now, conn, &why),
                    None => self.core.disconnected(now, conn, &error.to_string()),
                }
            }
        }
    }

    fn adapt_deadline(&mut self, ticket: Ticket, timeout: Option<Timeout>) {
        if timeout.is_some_and(|timeout| timeout.adapts) {
            self.core.adapt_deadline(ticket);
        }
    }

    fn handle_command(&mut self, now: Micros, command: Command) {
        match command {
            Command::Call { request, session, target, timeout, reply_to } => {
                let lock = request.acquire().map(|(name, _)| name.clone());
                let is_wait = lock.is_some() || matches!(request, protocol::Request::Watch(_));
                let deadline = deadline(now, timeout.map(|timeout| timeout.duration));
                let call = Call { request, session, target, deadline };
                let ticket = self.core.submit(now, call);
                self.adapt_deadline(ticket, timeout);
                self.waiters.insert(ticket, Waiter::Call { session, lock, is_wait, reply_to });
            }
            Command::OpenSession { ttl_ms, label, timeout, reply_to } => {
                let deadline = deadline(now, Some(timeout.duration));
                let (session, ticket) = self.core.open_session(now, ttl_ms, label, deadline);
                self.adapt_deadline(ticket, Some(timeout));
                self.sessions.insert(session, watch::Sender::new(SessionState::Safe));
                self.waiters.insert(ticket, Waiter::Open { session, reply_to });
            }
            Command::CloseSession { session, timeout, reply_to } => {
                let deadline = deadline(now, Some(timeout.duration));
                let ticket = self.core.close_session(now, session, deadline);
                self.adapt_deadline(ticket, Some(timeout));
                let waiter = reply_to.map_or(Waiter::Detached, |reply_to| Waiter::Call {
                    session: None,
                    lock: None,
                    is_wait: false,
                    reply_to,
                });
                self.waiters.insert(ticket, waiter);
            }
            Command::Release { session, name, token } => {
                self.core.release_unwatched(now, session, name, token);
            }
            Command::OpenWatch { id, spec, outputs } => {
                self.watches.insert(id, outputs);
                self.core.open_watch(now, id, *spec);
            }
            Command::CloseWatch(id) => {
                self.watches.remove(&id);
                self.core.close_watch(now, id);
            }
            Command::RequestProgress(id) => self.core.request_progress(now, id),
            Command::WatchConsumed { id, buffer_bytes } => {
                self.core.watch_consumed(now, id, buffer_bytes);
            }
            Command::AbandonWaits => self.abandon_waits(now),
            Command::Cleanup(rest) => {
                self.cleanup_tasks.spawn(rest);
            }
            Command::Settle { reply_to } => self.settling.push(reply_to),
        }
    }

    /// Cancels each lock acquisition or watch call whose caller has stopped waiting.
    fn abandon_waits(&mut self, now: Micros) {
        let is_abandoned = |waiter: &Waiter| matches!(waiter, Waiter::Call { is_wait: true, reply_to, .. } if reply_to.is_closed());
        for (ticket, _) in self.waiters.extract_if(.., |_, waiter| is_abandoned(waiter)) {
            self.core.abandon(now, ticket);
        }
    }

    fn handle_output(&mut self, now: Micros, output: Output) {
        match output {
            Output::Connect { conn, addr } => {
                let (outgoing, queue) = mpsc::unbounded_channel();
                self.links.insert(conn, outgoing);
                let node_addr = self.resolver.resolve(&addr);
                if node_addr.needs_lookup() {
                    self.core.resolving(now, conn);
                }
                let (tls, login) = (self.tls.clone(), self.login.clone());
                let params = ConnectParams { addr, node_addr, tls, login };
                tokio::spawn(run_link(conn, params, queue, self.events_from_links.clone()));
            }
            Output::Close { conn } => {
                self.links.remove(&conn);
            }
            Output::Send { conn, bytes } => {
                // Pass the bytes to the connection's task. A failure only needs logging: the task
                // has exited, and it reports the disconnect itself.
                if let Some(link) = self.links.get(&conn)
                    && link.send(bytes).is_err()
                {
                    tracing::debug!(?conn, "a connection closed with unsent data");
                }
            }
            Output::Done { ticket, result } => self.deliver(now, ticket, result),
            Output::SessionOpened { .. } => {}
            Output::SessionInJeopardy { session } => {
                self.set_session_state(session, SessionState::Jeopardy);
            }
            Output::SessionSafe { session } => self.set_session_state(session, SessionState::Safe),
            Output::SessionLost { session, reason } => {
                self.set_session_state(session, SessionState::Lost { reason });
                self.sessions.remove(&session);
            }
        }
    }

    fn deliver_watch_output(&self, id: WatchId, output: WatchOutput) {
        if let Some(outputs) = self.watches.get(&id) {
            // Ignore a send error: the watch was dropped, and its `CloseWatch` command is already
            // queued.
            outputs.send(output).ok();
        }
    }

    fn set_session_state(&self, session: SessionKey, state: SessionState) {
        if let Some(sender) = self.sessions.get(&session) {
            sender.send_replace(state);
        }
    }

    fn deliver(&mut self, now: Micros, ticket: Ticket, result: Result<Response, Error>) {
        match self.waiters.remove(&ticket) {
            Some(Waiter::Call { session, lock, reply_to, .. }) => {
                let undelivered = reply_to.send(result);
                if let (Err(Ok(Response::LockGranted { token })), Some(session), Some(name)) =
                    (undelivered, session, lock)
                {
                    self.core.release_unwatched(now, session, name, token);
                }
            }
            Some(Waiter::Open { session, reply_to }) => {
                let opened = result.and_then(|response| self.opened(session, &response));
                if reply_to.send(opened).is_err() {
                    // The caller has stopped waiting, so close the session in the background.
                    let deadline = deadline(now, Some(Duration::from_secs(1)));
                    let close = self.core.close_session(now, session, deadline);
                    self.core.adapt_deadline(close);
                    self.waiters.insert(close, Waiter::Detached);
                }
            }
            Some(Waiter::Detached) | None => {}
        }
    }

    fn opened(&self, session: SessionKey, response: &Response) -> Result<Opened, Error> {
        if let Response::SessionOpened { session: id, ttl_ms, .. } = *response
            && let Some(state) = self.sessions.get(&session)
        {
            return Ok(Opened { session, id, ttl_ms, state: state.subscribe() });
        }
        let reason = "it ended while it was being opened".to_owned();
        Err(Error::SessionLost { certainty: Certainty::Unknown, reason })
    }
}

fn deadline(now: Micros, timeout: Option<Duration>) -> Micros {
    timeout.map_or(Micros::NEVER, |timeout| {
        now.plus(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX))
    })
}

/// The address, TLS configuration and credentials for a connection to one node.
struct ConnectParams {
    addr: String,
    node_addr: NodeAddr,
    tls: Option<Connector>,
    login: Option<ReloadableLogin>,
}

/// The task of one connection: connects, then writes and reads until either side closes it.
async fn run_link(
    conn: ConnId,
    params: ConnectParams,
    queue: mpsc::UnboundedReceiver<Bytes>,
    events: mpsc::UnboundedSender<Event>,
) {
    let last = match connect(conn, params, &queue, &events).await {
        Ok(None) => return,
        Ok(Some(stream)) => {
            if events.send(Event::Connected(conn)).is_err() {
                return;
            }
            let mut link = Link::new(stream, queue);
            match link.exchange(conn, &events).await {
                LinkExit::ClosedLocally => return,
                LinkExit::Garbage(error) => Event::Garbage(conn, error),
                LinkExit::Broken(error) => Event::Disconnected(conn, error),
            }
        }
        Err(error) => Event::Disconnected(conn, error),
    };
    if events.send(last).is_err() {
        tracing::debug!(?conn, "a connection outlived its client");
    }
}

/// Connects to a node. Returns `None` if the driver has cancelled the connection meanwhile.
async fn connect(
    conn: ConnId,
    ConnectParams { addr, node_addr, tls, login }: ConnectParams,
    queue: &mpsc::UnboundedReceiver<Bytes>,
    events: &mpsc::UnboundedSender<Event>,
) -> io::Result<Option<Stream>> {
    let needs_lookup = node_addr.needs_lookup();
    let addrs = node_addr.addresses().await?;
    if queue.is_closed() || needs_lookup && events.send(Event::Resolved(conn)).is_err() {
        return Ok(None);
    }
    let stream = resolver::connect(addrs).await?;
    configure_socket(&stream)?;
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    let stream = wrap_stream(tls.as_ref(), &addr, stream).await?;
    if let Some(login) = login
        && let Some(login) = login.read().await
        && events.send(Event::LoginReloaded(login)).is_err()
    {
        return Ok(None);
    }
    Ok((!queue.is_closed()).then_some(stream))
}

struct Link {
    stream: Stream,
    queue: mpsc::UnboundedReceiver<Bytes>,
    out: BytesMut,
    /// Whether the last write left part of `out` unsent because the socket was full.
    is_full: bool,
    input: BytesMut,
}

enum LinkExit {
    ClosedLocally,
    Garbage(FrameError),
    Broken(io::Error),
}

impl Link {
    fn new(stream: Stream, queue: mpsc::UnboundedReceiver<Bytes>) -> Link {
        Link { stream, queue, out: BytesMut::new(), is_full: false, input: BytesMut::new() }
    }

    async fn exchange(&mut self, conn: ConnId, events: &mpsc::UnboundedSender<Event>) -> LinkExit {
        // This task does not know the server's limit on message size, so it uses the protocol's
        // maximum. That is safe, because the input buffer grows only as bytes arrive.
        let cap_after = Limits::with_value_bytes_max(VALUE_BYTES_MAX).reply_body_bytes_max();
        let mut cap = HANDSHAKE_BODY_BYTES_MAX;
        loop {
            match poll_fn(|cx| self.poll(cx)).await {
                Ok(LinkProgress::Received) => {}
                Ok(LinkProgress::Sent) if events.send(Event::Progressed(conn)).is_ok() => continue,
                Ok(LinkProgress::Sent | LinkProgress::Closed) => return LinkExit::ClosedLocally,
                Err(error) => return LinkExit::Broken(error),
            }
            let mut frames = Vec::new();
            let frame_error = loop {
                match frame::decode(&mut self.input, cap) {
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break None,
                    Err(error) => break Some(error),
                }
                cap = cap_after;
            };
            let event = if frames.is_empty() {
                Event::Progressed(conn)
            } else {
                Event::Frames(conn, frames)
            };
            if events.send(event).is_err() {
                return LinkExit::ClosedLocally;
            }
            if let Some(error) = frame_error {
                return LinkExit::Garbage(error);
            }
        }
    }

    /// Writes the queued bytes, then reads once. Returns before reading if a blocked write has made
    /// progress.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<LinkProgress>> {
        loop {
            match self.queue.poll_recv(cx) {
                Poll::Ready(Some(bytes)) => self.out.extend_from_slice(&bytes),
                Poll::Ready(None) => return Poll::Ready(Ok(LinkProgress::Closed)),
                Poll::Pending => break,
            }
        }
        let unsent = self.out.len();
        if let Poll::Ready(Err(error)) = poll_write_all(&mut self.stream, cx, &mut self.out) {
            return Poll::Ready(Err(error));
        }
        let was_full = std::mem::replace(&mut self.is_full, !self.out.is_empty());
        if was_full && self.out.len() < unsent {
            return Poll::Ready(Ok(LinkProgress::Sent));
        }
        poll_read_some(&mut self.stream, cx, &mut self.input)
            .map(|received| received.map(|()| LinkProgress::Received))
    }
}

enum LinkProgress {
    Received,
    /// A write that was blocked by a full socket has made progress.
    Sent,
    Closed,
}
