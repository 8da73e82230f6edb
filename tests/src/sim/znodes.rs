//! The workload for the ZooKeeper API.
//!
//! It runs inside each node's process and drives the production connection, bytes included. All
//! nodes share a few sessions and take them from each other, so sessions move while their requests
//! are in flight. With the record of the [`ZnodeChecker`], it checks that:
//!
//! - replies keep the order of the requests, and show the tree at their zxid;
//! - no reply is older than one that any client received before the request was sent;
//! - watches yield exactly their events, after the reply that set them and before any reply that
//!   shows the change;
//! - the writes of a connection are applied in order, and none after its session has moved: after
//!   the next connection's handshake or, if that was slow, after the reply to its first request;
//! - a session lives for its timeout after each confirmed ping.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use service::Service;
use service::authenticator::Caller;
use zookeeper::simulated::{Client, Event, Packet, Reply, Request, Session, peer};
use zookeeper::{Options, Peer};

use super::context::Context;
use super::random::Random;
use super::ttl_checker::SessionEvent;
use super::znode_checker::{CHILDREN_CHANGED, DELETED, NUMBERED_PATH, ZnodeChecker};

const PATHS: [&str; 4] = ["/a", "/b", "/a/x", "/a/y"];
/// The longest pause between two bursts of requests of one process, in microseconds.
const PAUSE_US_MAX: u64 = 150_000;
/// The number of unanswered requests at which a connection starts no further burst.
const PENDING_MAX: usize = 8;

/// A handshake that takes this long may precede the commit that moves its session, in milliseconds.
const SLOW_HANDSHAKE_MS: u64 = 100;

const OK: i32 = 0;
const NO_NODE: i32 = -101;
/// The errors of a request that was not executed: no disk space, and an expired session.
const NOT_EXECUTED: [i32; 2] = [-1, -112];

/// Opens one connection after another to the service of one process.
pub struct ZnodeClient {
    service: Arc<Service>,
    random: Random,
    link: Option<Link>,
    next_us: u64,
}

/// One connection, and what its client expects.
struct Link {
    client: Client,
    /// Identifies the connection within the run.
    number: u64,
    /// The position of the session in [`ZnodeChecker::sessions`].
    slot: usize,
    session: Session,
    /// The connection that had the session when this one began.
    predecessor: Option<u64>,
    began_ms: u64,
    pending: VecDeque<Pending>,
    numbered_writes: u64,
    watches: BTreeSet<(Watch, &'static str)>,
    /// The number of recorded changes that have been matched against the watches.
    matched: usize,
    /// The zxid of the last event.
    event_zxid: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Watch {
    Data,
    Children,
    Recursive,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Create {
        flags: i32,
    },
    Delete,
    SetData,
    /// A write whose data is the number of its connection and its own number.
    Numbered,
    Exists,
    GetData,
    GetChildren,
    AddWatch,
    Ping,
    Close,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    xid: i32,
    call: Call,
    path: &'static str,
    sent_us: u64,
    zxid_min: u64,
}

impl ZnodeClient {
    /// Creates a client that has no connection yet.
    pub fn new(service: &Arc<Service>, random: Random) -> ZnodeClient {
        ZnodeClient { service: Arc::clone(service), random, link: None, next_us: 0 }
    }

    /// Sends the next requests if they are due, and checks all packets. `now_ms` is the process's
    /// monotonic time.
    pub fn run(&mut self, now_ms: u64, ctx: &mut Context) -> Result<(), String> {
        if ctx.faults_stopped {
            self.link = None;
        } else if ctx.now_us() >= self.next_us {
            self.next_us = ctx.now_us() + self.random.below(PAUSE_US_MAX);
            match &mut self.link {
                None => self.link = Some(self.connect(now_ms, &mut ctx.znode_checker)),
                Some(_) if self.random.chance(30_000) => self.link = None,
                Some(link) => link.send_burst(&mut self.random, ctx),
            }
        }
        let Some(link) = &mut self.link else { return Ok(()) };
        while let Some(packet) = link.client.poll(now_ms) {
            ctx.note(&[link.number], || {
                format!("ZooKeeper connection {}: {packet:?}", link.number)
            });
            match packet {
                Packet::Handshake(session) => link.check_handshake(session, now_ms, ctx),
                Packet::Reply(reply) => link.check_reply(reply, ctx),
                Packet::Event(event) => link.check_event(&event, ctx),
            }
            .map_err(|reason| format!("ZooKeeper connection {}: {reason}", link.number))?;
        }
        self.link.take_if(|link| link.client.connection.is_closed());
        Ok(())
    }

    fn connect(&mut self, now_ms: u64, checker: &mut ZnodeChecker) -> Link {
        let (number, slot) = (checker.next_connection(), self.random.index(checker.sessions.len()));
        let new = Session { timeout_ms: *self.random.pick(&[2_000, 6_000]), ..Session::default() };
        let (session, predecessor) =
            checker.sessions[slot].map_or((new, None), |it| (it.0, Some(it.1)));
        let options = Options {
            session_timeout_ms_min: 2_000,
            container_grace_ms: 300,
            ..Options::default()
        };
        let peer = Peer { caller: Caller::Administrator, ..peer(number) };
        let mut client = Client::new(&self.service, &options, &peer, now_ms);
        client.send_handshake(session, checker.acknowledged);
        Link {
            client,
            number,
            slot,
            session,
            predecessor,
            began_ms: now_ms,
            pending: VecDeque::new(),
            numbered_writes: 0,
            watches: BTreeSet::new(),
            matched: 0,
            event_zxid: 0,
        }
    }
}

impl Link {
    fn send_burst(&mut self, random: &mut Random, ctx: &mut Context) {
        if self.pending.len() >= PENDING_MAX {
            return;
        }
        for _ in 0..=random.below(4) {
            let call = random.weighted(&[
                (Call::Create { flags: 0 }, 12),
                (Call::Create { flags: 1 }, 8),
                (Call::Create { flags: 4 }, 4),
                (Call::Delete, 16),
                (Call::SetData, 16),
                (Call::Numbered, 40),
                (Call::Exists, 24),
                (Call::GetData, 16),
                (Call::GetChildren, 16),
                (Call::AddWatch, 2),
                (Call::Ping, 8),
                (Call::Close, 1),
            ]);
            let path =
                if matches!(call, Call::Numbered) { NUMBERED_PATH } else { *random.pick(&PATHS) };
            let data = &[7; 200][..*random.pick(&[0, 8, 200])];
            let request = match call {
                Call::Create { flags } => Request::create(path, data, flags),
                Call::Delete => Request::delete(path, -1),
                Call::SetData => Request::set_data(path, data, -1),
                Call::Numbered => {
                    self.numbered_writes += 1;
                    let numbers = [self.number, self.numbered_writes].map(u64::to_le_bytes);
                    Request::set_data(path, numbers.as_flattened(), -1)
                }
                Call::Exists => Request::exists(path, true),
                Call::GetData => Request::get_data(path, true),
                Call::GetChildren => Request::get_children(path, true),
                Call::AddWatch => Request::add_watch(path, true),
                Call::Ping => Request::ping(),
                // The TTL checker must learn of the close first, so the session must be known.
                Call::Close if self.session.id == 0 => continue,
                Call::Close => {
                    let closed = SessionEvent::Closed { session: self.session.id };
                    ctx.ttl_checker.record(closed, 0, 0).expect("a close is always valid");
                    Request::close()
                }
            };
            let (xid, zxid_min) = (self.client.send(&request), ctx.znode_checker.acknowledged);
            self.pending.push_back(Pending { xid, call, path, sent_us: ctx.now_us(), zxid_min });
        }
    }

    fn check_handshake(
        &mut self,
        granted: Session,
        process_ms: u64,
        ctx: &mut Context,
    ) -> Result<(), String> {
        let (asked, now_us) = (std::mem::replace(&mut self.session, granted), ctx.now_us());
        if granted.id == 0 {
            ctx.znode_checker.sessions[self.slot].take_if(|it| it.0.id == asked.id);
            return ctx.ttl_checker.record(SessionEvent::Ended { session: asked.id }, 0, now_us);
        }
        ctx.znode_checker.sessions[self.slot] = Some((granted, self.number));
        if process_ms < self.began_ms + SLOW_HANDSHAKE_MS {
            ctx.znode_checker.fence(self.predecessor);
        }
        ctx.counters.znode_session_moves += u64::from(self.predecessor.is_some());
        ensure(asked.id == 0 || asked == granted, || format!("{asked:?} resumes as {granted:?}"))
    }

    fn check_reply(&mut self, reply: Reply, ctx: &mut Context) -> Result<(), String> {
        let Reply { xid, zxid, code, mut body } = reply;
        let pending = self.pending.pop_front().filter(|pending| pending.xid == xid);
        let pending = pending.ok_or_else(|| format!("reply {xid} is out of order"))?;
        let Pending { call, path, sent_us, zxid_min, .. } = pending;
        ctx.counters.znode_replies += 1;
        if NOT_EXECUTED.contains(&code) {
            return Ok(());
        }
        if matches!(call, Call::Ping) {
            let (session, ttl_ms) = (self.session.id, self.session.timeout_ms.into());
            let lives = SessionEvent::Lives { session, ttl_ms, requested_us: sent_us };
            let (committed, now_us) = (ctx.oracle.committed(), ctx.now_us());
            return ctx.ttl_checker.record(lives, committed, now_us);
        }
        let checker = &mut ctx.znode_checker;
        checker.fence(self.predecessor);
        checker.acknowledged = checker.acknowledged.max(zxid);
        let zxid_min = zxid_min.max(self.event_zxid);
        ensure(zxid >= zxid_min, || format!("{pending:?} shows {zxid}, before {zxid_min}"))?;
        if let Some(event) = self.next_event(zxid, checker) {
            return Err(format!("the reply to {pending:?} at {zxid} overtakes {event:?}"));
        }
        let watch = match (call, code) {
            (Call::Exists, OK | NO_NODE) | (Call::GetData, OK) => Some(Watch::Data),
            (Call::GetChildren, OK) => Some(Watch::Children),
            (Call::AddWatch, OK) => Some(Watch::Recursive),
            _ => None,
        };
        self.watches.extend(watch.map(|watch| (watch, path)));
        // These replies end with a `Stat`, unless they report that the znode does not exist.
        let shown = match (call, code) {
            (Call::AddWatch | Call::Close, _) | (Call::Create { .. }, NO_NODE) => return Ok(()),
            (Call::Delete, OK) | (_, NO_NODE) => None,
            (_, OK) => {
                body.0 = body.0.slice(body.0.len().saturating_sub(68)..);
                Some(body.stat().map_err(|error| error.to_string())?)
            }
            _ => return Ok(()),
        };
        let applied = checker.stat_at(path, zxid);
        ensure(shown == applied, || {
            format!("{pending:?} shows {shown:?} at {zxid}, not {applied:?}")
        })
    }

    fn check_event(&mut self, event: &Event, ctx: &mut Context) -> Result<(), String> {
        ctx.counters.znode_events += 1;
        self.event_zxid = event.zxid;
        let expected = self.next_event(event.zxid, &ctx.znode_checker);
        ensure(expected.as_ref() == Some(event), || format!("{event:?} instead of {expected:?}"))
    }

    /// Matches the changes up to `zxid` until one triggers a watch, and returns its event.
    fn next_event(&mut self, zxid: u64, checker: &ZnodeChecker) -> Option<Event> {
        while let Some(event) = checker.event(self.matched).filter(|event| event.zxid <= zxid) {
            self.matched += 1;
            let (is_about_children, before) = (event.kind == CHILDREN_CHANGED, self.watches.len());
            let mut is_recursive = false;
            self.watches.retain(|&(watch, path)| match watch {
                Watch::Data => path != event.path || is_about_children,
                Watch::Children => {
                    path != event.path || !is_about_children && event.kind != DELETED
                }
                Watch::Recursive => {
                    is_recursive |= event.path.starts_with(path) && !is_about_children;
                    true
                }
            });
            if is_recursive || self.watches.len() < before {
                return Some(event.clone());
            }
        }
        None
    }
}

fn ensure(holds: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(reason()) }
}
