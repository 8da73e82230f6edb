//! A core, a link of limited bandwidth and a simple node, in simulated time.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use client::Error;
use client::core::{Call, ConnId, Core, Micros, Output, SessionKey, Ticket, WatchOutput};
use protocol::{
    Event, Frame, Hello, Item, LeaderHint, Limits, PROTOCOL_VERSION, Request, Response, Wait,
    Welcome, frame, kind,
};

pub(crate) const MS: u64 = 1_000;
/// The bandwidth of a link of 10 Mbit/s.
pub(crate) const BYTES_PER_MS: usize = 1_250;
/// A lock that is never granted.
pub(crate) const HELD: &str = "held";
/// How many bytes of events the node and the network buffer for a watch.
const FLOOD_BYTES: usize = 5 << 20;

/// One direction of the link.
#[derive(Default)]
struct Pipe {
    /// The frames in transit on each connection, each with its number of bytes still to cross.
    frames: BTreeMap<ConnId, VecDeque<(usize, Frame)>>,
}

impl Pipe {
    fn push(&mut self, conn: ConnId, frame: Frame) {
        let bytes = frame::HEADER_BYTES + frame.body.len();
        self.frames.entry(conn).or_default().push_back((bytes, frame));
    }

    /// Carries `bytes`, in equal parts for the busy connections. Returns the frames that arrive, and
    /// `None` for a part of a frame.
    fn carry(&mut self, bytes: usize) -> Vec<(ConnId, Option<Frame>)> {
        self.frames.retain(|_, frames| !frames.is_empty());
        let (share, mut arrived) = (bytes / self.frames.len().max(1), Vec::new());
        for (conn, frames) in &mut self.frames {
            let mut share = share;
            while let Some((left, frame)) = frames.pop_front_if(|(left, _)| *left <= share) {
                share -= left;
                arrived.push((*conn, Some(frame)));
            }
            if let Some((left, _)) = frames.front_mut() {
                *left -= share;
                arrived.push((*conn, None));
            }
        }
        arrived
    }
}

pub(crate) struct World {
    pub(crate) core: Core,
    pub(crate) now: Micros,
    pub(crate) bytes_per_ms: usize,
    /// How long the node takes for a put, in microseconds.
    pub(crate) flush_us: u64,
    /// The leader's address. Every other address belongs to a follower.
    pub(crate) leader: String,
    /// Whether the nodes refuse connections.
    pub(crate) is_down: bool,
    pub(crate) done: BTreeMap<Ticket, Result<Response, Error>>,
    pub(crate) lost: Vec<SessionKey>,
    pub(crate) closed_sessions: usize,
    addrs: BTreeMap<ConnId, String>,
    up: Pipe,
    down: Pipe,
    flushing: VecDeque<(Micros, ConnId, Frame)>,
    /// The watch stream that the node keeps full of events.
    stream: Option<(ConnId, Frame)>,
    ttl_ms: u64,
}

impl World {
    pub(crate) fn new() -> World {
        let leader = "seed:1".to_owned();
        World {
            core: Core::new(Hello::new("test"), std::slice::from_ref(&leader), 1).unwrap(),
            now: Micros(0),
            bytes_per_ms: BYTES_PER_MS,
            flush_us: 0,
            leader,
            is_down: false,
            done: BTreeMap::new(),
            lost: Vec::new(),
            closed_sessions: 0,
            addrs: BTreeMap::new(),
            up: Pipe::default(),
            down: Pipe::default(),
            flushing: VecDeque::new(),
            stream: None,
            ttl_ms: 0,
        }
    }

    pub(crate) fn call(
        &mut self,
        session: Option<SessionKey>,
        request: Request,
        ms: u64,
    ) -> Ticket {
        let call = Call { session, ..Call::to_leader(request, self.now.plus(ms * MS)) };
        self.core.submit(self.now, call)
    }

    pub(crate) fn open_session(&mut self, ttl_ms: u64) -> SessionKey {
        let (session, ticket) =
            self.core.open_session(self.now, ttl_ms, Bytes::new(), Micros::NEVER);
        self.finish(ticket).unwrap();
        session
    }

    /// Runs until the call has completed.
    pub(crate) fn finish(&mut self, ticket: Ticket) -> Result<Response, Error> {
        loop {
            if let Some(result) = self.done.remove(&ticket) {
                return result;
            }
            self.run(1);
        }
    }

    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now = self.now.plus(MS);
            self.core.tick(self.now);
            self.handle_outputs();
            for (conn, frame) in self.up.carry(self.bytes_per_ms) {
                match frame {
                    Some(frame) => self.serve(conn, frame),
                    None => self.core.progressed(self.now, conn),
                }
            }
            while let Some((_, conn, frame)) = self.flushing.pop_front_if(|it| it.0 <= self.now) {
                self.down.push(conn, frame);
            }
            if let Some((conn, events)) = &self.stream
                && self.down.frames.get(conn).map_or(0, VecDeque::len) * events.body.len()
                    < FLOOD_BYTES
            {
                self.down.push(*conn, events.clone());
            }
            for (conn, frame) in self.down.carry(self.bytes_per_ms) {
                match frame {
                    Some(frame) => self.core.received(self.now, conn, &frame),
                    None => self.core.progressed(self.now, conn),
                }
            }
            self.handle_outputs();
        }
    }

    fn handle_outputs(&mut self) {
        if self.is_down {
            for conn in std::mem::take(&mut self.addrs).into_keys() {
                self.core.disconnected(self.now, conn, "connection reset");
            }
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { conn, .. } if self.is_down => {
                    self.core.disconnected(self.now, conn, "connection refused");
                }
                Output::Connect { conn, addr } => {
                    self.addrs.insert(conn, addr);
                    self.core.connected(self.now, conn);
                }
                Output::Close { conn } => {
                    self.addrs.remove(&conn);
                    self.up.frames.remove(&conn);
                    self.down.frames.remove(&conn);
                    self.stream.take_if(|(streaming, _)| *streaming == conn);
                }
                Output::Send { conn, bytes } => {
                    let mut bytes = BytesMut::from(bytes);
                    while let Some(frame) = frame::decode(&mut bytes, u32::MAX).unwrap() {
                        self.up.push(conn, frame);
                    }
                }
                Output::Done { ticket, result } => drop(self.done.insert(ticket, result)),
                Output::SessionLost { session, .. } => self.lost.push(session),
                Output::SessionOpened { .. }
                | Output::SessionInJeopardy { .. }
                | Output::SessionSafe { .. } => {}
            }
        }
        while let Some((id, output)) = self.core.poll_watch_output() {
            let WatchOutput::Events { buffer_bytes, .. } = output else { panic!("{output:?}") };
            self.core.watch_consumed(self.now, id, buffer_bytes);
        }
    }

    fn serve(&mut self, conn: ConnId, Frame { header, body }: Frame) {
        let (id, mut out) = (header.request_id, BytesMut::new());
        let take = |mut out: BytesMut| frame::decode(&mut out, u32::MAX).unwrap().unwrap();
        if header.kind == kind::HELLO {
            let (version, limits) = (PROTOCOL_VERSION, Limits::default());
            Welcome { version, cluster_id: 1, node: 1, leader: None, limits }
                .encode_into(id, &mut out);
        } else if header.kind == kind::WATCH_OPEN {
            let (key, item) = (Bytes::from_static(b"k"), Some(item(100_000)));
            let event =
                Event { revision: 2, time_ms: 0, user: String::new(), key, item, previous: None };
            Response::Events { upto: 2.into(), events: vec![event], more: true }
                .encode_into(id, &mut out);
            self.stream = Some((conn, take(out)));
            return;
        } else if let Some(response) =
            self.respond(conn, Request::decode(header.kind, body).unwrap())
        {
            response.encode_into(id, &mut out);
        } else {
            return;
        }
        if header.kind == kind::PUT {
            self.flushing.push_back((self.now.plus(self.flush_us), conn, take(out)));
        } else {
            self.down.push(conn, take(out));
        }
    }

    /// Returns the response to a request. The key of a get is the size of its value, in decimal.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the tests send no other request")]
    fn respond(&mut self, conn: ConnId, request: Request) -> Option<Response> {
        let refuse = |error| Some(Response::Error(error));
        Some(match request {
            Request::Ping => Response::Pong,
            Request::Status => {
                return refuse(protocol::Error::not_done(protocol::ErrorCode::BadRequest, "no"));
            }
            _ if *self.addrs.get(&conn)? != self.leader => {
                let hint = LeaderHint { node: self.now.0, addr: self.leader.clone() };
                return refuse(protocol::Error::not_leader(Some(hint)));
            }
            Request::Get { key, .. } => {
                let bytes = str::from_utf8(&key).unwrap().parse().unwrap();
                Response::Get { revision: 2, item: Some(item(bytes)) }
            }
            Request::Put { .. } => Response::Put { revision: 2 },
            Request::SessionOpen { ttl_ms, .. } => {
                self.ttl_ms = ttl_ms;
                Response::SessionOpened { session: 9, generation: 1, ttl_ms }
            }
            Request::SessionKeepAlive { .. } => Response::SessionAlive { ttl_ms: self.ttl_ms },
            Request::SessionClose { .. } => {
                self.closed_sessions += 1;
                Response::SessionClosed { existed: true }
            }
            Request::LockAcquire { name, wait: Wait::Forever, .. } if name == HELD => return None,
            Request::LockAcquire { .. } => Response::LockGranted { token: 1 },
            Request::LockRelease { .. } => Response::LockReleased,
            other => unreachable!("{other:?} is not implemented"),
        })
    }
}

fn item(value_bytes: usize) -> Item {
    let value = Bytes::from(vec![0; value_bytes]);
    Item { value, create_revision: 2, mod_revision: 2, version: 1, session: 0 }
}
