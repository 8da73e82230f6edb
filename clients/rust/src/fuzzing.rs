//! Fuzzes the core with servers that send arbitrary bytes at arbitrary times.
//!
//! Calls may fail, but every call must get exactly one result, only complete requests may be sent,
//! and the core must not spin. A watch must never move backwards, and must stay within its buffer.
#![expect(clippy::unwrap_used, reason = "a panic is a finding")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use protocol::{
    ChangePosition, Expect, Hello, KeyRange, Limits, Origin, Request, StreamRequest, Wait, Watch,
    frame, kind,
};

use crate::core::{
    Call, ConnId, Core, Micros, Output, SessionKey, Target, Ticket, WatchId, WatchOutput, WatchSpec,
};

/// The size limit of a fuzz input, in bytes. Bytes beyond the limit are ignored, because they add
/// no coverage.
const BYTES_MAX: usize = 4_096;
/// The maximum number of consecutive wake-ups without the clock advancing. Reaching this limit
/// means that the core is in a busy loop.
const WAKES_MAX: usize = 1_000;
/// The buffer limit of each watch, in bytes. It is small enough that a few batches of events fill
/// it.
const WATCH_BUFFER_BYTES: usize = 600;

/// Runs one fuzz input: a list of records, each with an action byte, a length byte, and up to that
/// many bytes of data.
pub fn client_core(data: &[u8]) {
    let mut records = &data[..data.len().min(BYTES_MAX)];
    let mut world = World::new();
    while let [action, bytes, rest @ ..] = records {
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(*bytes)));
        world.step(*action, bytes);
        records = rest;
    }
    world.finish();
}

/// The server side of a connection.
#[derive(Default)]
struct Link {
    is_up: bool,
    /// Bytes from the server that the client has not decoded yet.
    to_client: BytesMut,
    /// The IDs of the unanswered requests.
    unanswered: Vec<u64>,
    /// The IDs of the requests that opened a watch stream.
    streams: BTreeSet<u64>,
}

/// The application side of an open watch.
#[derive(Default)]
struct Consumer {
    position: ChangePosition,
    buffered_bytes: usize,
    wants_progress: bool,
}

struct World {
    core: Core,
    now: Micros,
    links: BTreeMap<ConnId, Link>,
    calls: Vec<Ticket>,
    /// The calls, including session opens and closes, that have no result yet.
    waiting: BTreeSet<Ticket>,
    sessions: Vec<SessionKey>,
    in_jeopardy: BTreeSet<SessionKey>,
    lost: BTreeSet<SessionKey>,
    watches: BTreeMap<WatchId, Consumer>,
}

impl World {
    fn new() -> World {
        let endpoints = ["a:1".to_owned(), "b:1".to_owned()];
        World {
            core: Core::new(Hello::new("fuzz"), &endpoints, 1).unwrap(),
            now: Micros(1_000_000),
            links: BTreeMap::new(),
            calls: Vec::new(),
            waiting: BTreeSet::new(),
            sessions: Vec::new(),
            in_jeopardy: BTreeSet::new(),
            lost: BTreeSet::new(),
            watches: BTreeMap::new(),
        }
    }

    fn step(&mut self, action: u8, bytes: &[u8]) {
        let (first, rest) = bytes.split_first().map_or((0, bytes), |(first, rest)| (*first, rest));
        match action {
            0 => self.advance(u64::from(first) * 50_000),
            1 => self.call(first, rest),
            2 => self.open_session(u64::from(first) * 100),
            3 => self.close_session(first),
            4 => self.abandon(first),
            5 => self.connect(first),
            6 => self.disconnect(first),
            7 => self.deliver(first, rest),
            8 => self.watch(first),
            // Any other action byte sends a response. The message kind is the action byte with its
            // top bit set. The first data byte selects the connection and the request to answer.
            kind => self.answer(kind | 128, first, rest),
        }
        self.drain_outputs();
    }

    /// Advances the clock by `us` microseconds, and ticks the core whenever one of its timers
    /// expires on the way.
    fn advance(&mut self, us: u64) {
        let until = self.now.plus(us);
        let mut wakes = 0;
        while self.core.wake_at() <= until {
            wakes = if self.core.wake_at() > self.now { 0 } else { wakes + 1 };
            assert!(wakes < WAKES_MAX, "the core is busy-looping");
            self.now = self.now.max(self.core.wake_at());
            self.core.tick(self.now);
            self.drain_outputs();
        }
        self.now = until;
    }

    fn call(&mut self, choice: u8, text: &[u8]) {
        let (origin, consistency) = (Origin::NONE, protocol::Consistency::Linearizable);
        let name = Bytes::copy_from_slice(text);
        let request = match choice % 8 {
            0 => Request::Ping,
            1 => Request::Get { consistency, key: name },
            2 => Request::Put { origin, key: name, value: Bytes::from_static(b"v") },
            3 => Request::CompareAndSet { origin, key: name, expect: Expect::Absent, value: None },
            4 => Request::LockAcquire { origin, name, wait: Wait::Forever },
            5 => Request::LockRelease { origin, name, token: 1 },
            6 => Request::DeleteRange { origin, range: KeyRange::all() },
            _ => Request::Status,
        };
        let session = self.sessions.last().copied().filter(|_| choice & 8 != 0);
        let target = match choice >> 4 {
            0..12 => Target::Leader,
            number => Target::Endpoint(format!("c:{number}")),
        };
        let deadline = self.now.plus(u64::from(choice) * 20_000);
        let ticket = self.core.submit(self.now, Call { request, session, target, deadline });
        self.calls.push(ticket);
        self.waiting.insert(ticket);
    }

    fn open_session(&mut self, ttl_ms: u64) {
        let deadline = self.now.plus(1_000_000);
        let (key, ticket) = self.core.open_session(self.now, ttl_ms, Bytes::new(), deadline);
        self.sessions.push(key);
        self.waiting.insert(ticket);
    }

    fn close_session(&mut self, choice: u8) {
        let Some(key) = pick(&self.sessions, choice) else { return };
        let ticket = self.core.close_session(self.now, key, self.now.plus(1_000_000));
        self.waiting.insert(ticket);
    }

    fn abandon(&mut self, choice: u8) {
        let Some(ticket) = pick(&self.calls, choice) else { return };
        self.core.abandon(self.now, ticket);
        self.waiting.remove(&ticket);
    }

    /// Performs an action on one of four watches; `choice` selects both. A watch that is not open
    /// is opened. For an open watch, the action is to close it, request its progress or consume its
    /// events.
    fn watch(&mut self, choice: u8) {
        let (id, action) = (WatchId(u64::from(choice % 4)), choice / 4 % 4);
        let Some(consumer) = self.watches.get_mut(&id) else {
            let mut spec = WatchSpec::new(Watch::new(KeyRange::all()), 0.into(), 1_000_000);
            spec.buffer_bytes_max = WATCH_BUFFER_BYTES;
            if action == 3 {
                spec.target = Target::Endpoint("c:1".to_owned());
            }
            self.watches.insert(id, Consumer::default());
            return self.core.open_watch(self.now, id, spec);
        };
        match action {
            0 => {
                self.watches.remove(&id);
                self.core.close_watch(self.now, id);
            }
            1 => {
                consumer.wants_progress = true;
                self.core.request_progress(self.now, id);
            }
            _ => {
                self.core.watch_consumed(
                    self.now,
                    id,
                    std::mem::take(&mut consumer.buffered_bytes),
                );
            }
        }
    }

    fn link(&self, choice: u8) -> Option<ConnId> {
        pick(&self.links.keys().copied().collect::<Vec<_>>(), choice)
    }

    fn connect(&mut self, choice: u8) {
        let Some(conn) = self.link(choice) else { return };
        let link = self.links.get_mut(&conn).unwrap();
        if !std::mem::replace(&mut link.is_up, true) {
            self.core.connected(self.now, conn);
        }
    }

    fn disconnect(&mut self, choice: u8) {
        let Some(conn) = self.link(choice) else { return };
        self.links.remove(&conn);
        self.core.disconnected(self.now, conn, "connection reset");
    }

    fn answer(&mut self, kind: u8, choice: u8, body: &[u8]) {
        let Some(conn) = self.link(choice >> 4) else { return };
        let Link { unanswered, streams, .. } = self.links.get_mut(&conn).unwrap();
        let continues = |id: &u64| kind == kind::EVENTS && streams.contains(id);
        let id = match usize::from(choice & 15) {
            15 => 0,
            at if unanswered.get(at).is_some_and(continues) => unanswered[at],
            at if at < unanswered.len() => unanswered.remove(at),
            _ => unanswered.pop().unwrap_or(77),
        };
        let mut wire = BytesMut::new();
        frame::encode(kind, id, &mut wire, |out| out.extend_from_slice(body));
        self.deliver(choice >> 4, &wire);
    }

    /// Delivers bytes to the core, decoding frames as a driver would.
    fn deliver(&mut self, choice: u8, bytes: &[u8]) {
        let Some(conn) = self.link(choice).filter(|conn| self.links[conn].is_up) else { return };
        self.links.get_mut(&conn).unwrap().to_client.extend_from_slice(bytes);
        while let Some(link) = self.links.get_mut(&conn) {
            match frame::decode(&mut link.to_client, self.core.body_bytes_max(conn)) {
                Ok(None) => break,
                Ok(Some(frame)) => self.core.received(self.now, conn, &frame),
                Err(error) => self.core.received_garbage(self.now, conn, &error),
            }
            self.drain_outputs();
        }
    }

    /// Processes all pending outputs of the core and checks their invariants.
    fn drain_outputs(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { conn, .. } => {
                    assert!(self.links.insert(conn, Link::default()).is_none());
                }
                Output::Close { conn } => assert!(self.links.remove(&conn).is_some()),
                Output::Send { conn, bytes } => self.take_requests(conn, &bytes),
                Output::Done { ticket, .. } => {
                    assert!(self.waiting.remove(&ticket), "{ticket:?} completed twice");
                }
                Output::SessionOpened { session, .. } => assert!(!self.lost.contains(&session)),
                Output::SessionInJeopardy { session } => {
                    assert!(!self.lost.contains(&session) && self.in_jeopardy.insert(session));
                }
                Output::SessionSafe { session } => {
                    assert!(!self.lost.contains(&session) && self.in_jeopardy.remove(&session));
                }
                Output::SessionLost { session, .. } => assert!(self.lost.insert(session)),
            }
        }
        while let Some((id, output)) = self.core.poll_watch_output() {
            self.check_watch_output(id, output);
        }
    }

    fn check_watch_output(&mut self, id: WatchId, output: WatchOutput) {
        let consumer = self.watches.get_mut(&id).expect("only an open watch has outputs");
        let upto = match output {
            WatchOutput::Events { batch, buffer_bytes } => {
                assert!(consumer.buffered_bytes <= WATCH_BUFFER_BYTES, "the watch was not paused");
                consumer.buffered_bytes += buffer_bytes;
                let upto = batch.upto;
                batch.decode_events(&mut Vec::new()).ok();
                upto
            }
            WatchOutput::Progress { upto } => {
                assert!(std::mem::take(&mut consumer.wants_progress));
                upto
            }
            WatchOutput::Failed(_) => {
                self.watches.remove(&id);
                return;
            }
        };
        assert!(std::mem::replace(&mut consumer.position, upto) <= upto);
    }

    fn take_requests(&mut self, conn: ConnId, bytes: &[u8]) {
        let link = self.links.get_mut(&conn).expect("nothing is sent on a closed connection");
        assert!(link.is_up);
        let (mut bytes, limits) = (BytesMut::from(bytes), Limits::default());
        while let Some(frame) = frame::decode_request(&mut bytes, u32::MAX).unwrap() {
            let (kind, id) = (frame.header.kind, frame.header.request_id);
            if StreamRequest::has_kind(kind) {
                if let StreamRequest::Open(_) = StreamRequest::decode(kind, frame.body).unwrap() {
                    link.streams.insert(id);
                }
            } else if Hello::decode(kind, frame.body.clone()).is_err() {
                let request = Request::decode(kind, frame.body).unwrap();
                request.validate(&Limits { value_bytes_max: u32::MAX, ..limits }).unwrap();
            }
            link.unanswered.push(id);
        }
        assert!(bytes.is_empty(), "only complete frames are sent");
    }

    /// Leaves all further requests unanswered, and checks that every call completes and every watch
    /// fails by its deadline.
    fn finish(&mut self) {
        for (id, consumer) in &mut self.watches {
            self.core.watch_consumed(self.now, *id, std::mem::take(&mut consumer.buffered_bytes));
        }
        self.drain_outputs();
        self.advance(60_000_000);
        assert!(self.waiting.is_empty(), "{:?} have no outcome", self.waiting);
        assert!(self.watches.is_empty(), "{:?} never time out", self.watches.keys());
    }
}

fn pick<T: Copy>(from: &[T], choice: u8) -> Option<T> {
    (!from.is_empty()).then(|| from[usize::from(choice) % from.len()])
}
