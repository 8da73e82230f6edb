//! The client's background task, which does the I/O of its [`Core`].
//!
//! Each turn reads once from every connection, passes the frames to the core, and writes what the
//! core has encoded since the last turn. The task then yields, so that the callers it has woken can
//! submit their next calls while the node works on the earlier ones.

mod dial;
mod link;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use protocol::{FrameError, Login, kind};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use self::dial::Dial;
use self::link::Link;
use crate::core::{ConnId, Core, Micros, Output};
use crate::login::ReloadableLogin;
use crate::resolver::{Resolver, Unanswered};
use crate::shared::{DriverOutput, Shared};
use crate::tls::{Connector, Stream, refusal};

/// The longest time for which the driver sets its timer.
const SLEEP_MAX: Duration = Duration::from_hours(1);

/// Something that has happened to a connection.
enum Event {
    Resolving,
    Resolved,
    /// The password or token was reread from its file and may have changed.
    LoginReloaded(Login),
    Connected,
    /// Bytes arrived, or a blocked write made progress.
    Progressed,
    Garbage(FrameError),
    Disconnected(io::Error),
}

/// A message from a connection attempt.
enum Dialed {
    Event(Event),
    Stream(Box<Stream>, SocketAddr),
}

/// Runs until all handles have been dropped and their pending calls have completed. Dropping the
/// driver, as its runtime does at shutdown, stops the client.
pub(crate) struct Driver {
    shared: Arc<Shared>,
    tls: Option<Connector>,
    login: Option<ReloadableLogin>,
    resolver: Resolver,
    unanswered: Unanswered,
    dials: BTreeMap<ConnId, Dial>,
    dialed_sender: mpsc::UnboundedSender<(ConnId, Dialed)>,
    dialed: mpsc::UnboundedReceiver<(ConnId, Dialed)>,
    links: BTreeMap<ConnId, Link>,
    /// The events for the next turn.
    events: Vec<(ConnId, Event)>,
    output: DriverOutput,
    timer: Pin<Box<Sleep>>,
    /// The time for which `timer` is set, or [`Micros::NEVER`].
    timer_at: Micros,
}

impl Driver {
    /// Starts the driver in the current tokio runtime.
    pub(crate) fn spawn(
        shared: Arc<Shared>,
        tls: Option<Connector>,
        login: Option<ReloadableLogin>,
    ) {
        let (dialed_sender, dialed) = mpsc::unbounded_channel();
        let mut driver = Driver {
            shared,
            tls,
            login,
            resolver: Resolver::default(),
            unanswered: Unanswered::default(),
            dials: BTreeMap::new(),
            dialed_sender,
            dialed,
            links: BTreeMap::new(),
            events: Vec::new(),
            output: DriverOutput::default(),
            timer: Box::pin(tokio::time::sleep(SLEEP_MAX)),
            timer_at: Micros::NEVER,
        };
        tokio::spawn(std::future::poll_fn(move |cx| driver.poll(cx)));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_dials(cx);
        let (events, mut has_read) = (&mut self.events, false);
        for (conn, link) in &mut self.links {
            has_read |= link.poll_read(cx, |event| events.push((*conn, event))).is_ready();
        }
        let is_private = self.tls.is_some();
        let continues = self.shared.turn(cx.waker(), &mut self.output, |core, now| {
            for (conn, link) in &mut self.links {
                let peer = link.peer();
                link.take_frames(|header, body| {
                    if header.kind == kind::WELCOME {
                        self.unanswered.remove(peer);
                    }
                    core.handle_frame(now, *conn, header, body);
                });
            }
            for (conn, event) in events.drain(..) {
                deliver(core, now, conn, event, is_private);
            }
        });
        self.carry_out_io();
        let events = &mut self.events;
        self.links.retain(|conn, link| {
            if link.is_open() {
                link.poll_write(cx, |event| events.push((*conn, event)));
            }
            link.is_open()
        });
        if !continues {
            return Poll::Ready(());
        }
        // A socket that has just been read has not registered the waker, and may have more data.
        if has_read || !self.events.is_empty() || self.poll_timer(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_dials(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some((conn, dialed))) = self.dialed.poll_recv(cx) {
            match dialed {
                Dialed::Event(event) => {
                    if matches!(event, Event::Disconnected(_)) {
                        self.dials.remove(&conn);
                    }
                    self.events.push((conn, event));
                }
                Dialed::Stream(stream, peer) => {
                    // The core may have cancelled the attempt meanwhile.
                    if self.dials.remove(&conn).is_some() {
                        self.links.insert(conn, Link::new(*stream, peer));
                        self.events.push((conn, Event::Connected));
                    }
                }
            }
        }
    }

    fn carry_out_io(&mut self) {
        for output in self.output.io.drain(..) {
            match output {
                Output::Connect { conn, addr } => {
                    let node_addr = self.resolver.resolve(&addr);
                    if node_addr.needs_lookup() {
                        self.events.push((conn, Event::Resolving));
                    }
                    let (tls, login) = (self.tls.clone(), self.login.clone());
                    let unanswered = self.unanswered.clone();
                    let params = dial::Params { addr, node_addr, unanswered, tls, login };
                    self.dials.insert(conn, Dial::start(conn, params, self.dialed_sender.clone()));
                }
                Output::Close { conn } => {
                    self.dials.remove(&conn);
                    self.links.remove(&conn);
                }
                Output::Send { conn, bytes } => {
                    if let Some(link) = self.links.get_mut(&conn) {
                        link.queue(bytes);
                    }
                }
                Output::Done { .. }
                | Output::SessionOpened { .. }
                | Output::SessionInJeopardy { .. }
                | Output::SessionSafe { .. }
                | Output::SessionLost { .. } => unreachable!("the shared state handles {output:?}"),
            }
        }
    }

    /// Waits until the next turn is due. A timer that is set too early stays, because one idle turn
    /// is cheaper than moving the timer for every call.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let DriverOutput { now, wake_at, .. } = self.output;
        if wake_at <= now {
            return Poll::Ready(());
        }
        if wake_at < self.timer_at || self.timer_at <= now || self.timer.is_elapsed() {
            self.timer_at = wake_at;
            let delay = Duration::from_micros(wake_at.since(now)).min(SLEEP_MAX);
            self.timer.as_mut().reset(Instant::now() + delay);
        }
        if self.timer_at == Micros::NEVER { Poll::Pending } else { self.timer.as_mut().poll(cx) }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

/// Passes an event to the core. `is_private` states whether connections are encrypted.
fn deliver(core: &mut Core, now: Micros, conn: ConnId, event: Event, is_private: bool) {
    match event {
        Event::Resolving => core.resolving(now, conn),
        Event::Resolved => core.resolved(now, conn),
        Event::LoginReloaded(login) => core.log_in(login, is_private),
        Event::Connected => core.connected(now, conn),
        Event::Progressed => core.progressed(now, conn),
        Event::Garbage(error) => core.received_garbage(now, conn, &error),
        Event::Disconnected(error) => match refusal(&error) {
            Some(why) => core.distrusted(now, conn, &why),
            None => core.disconnected(now, conn, &error.to_string()),
        },
    }
}
