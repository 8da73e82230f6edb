//! ZooKeeper lock holders whose passwords change during their sessions: the `logins` profile.
//!
//! The clients run inside each node's process, and contend for one ephemeral znode as the user of
//! the [access workload](super::access). A client that gets the lock never releases it, and keeps
//! reconnecting with the password that it had then. So the lock moves only when a session expires.
//!
//! A holder trusts its lock for the time that each handshake and ping reply promises. The
//! [lock checker](checker::lock) takes the end of that time as the release.

use std::sync::Arc;

use protocol::{Error, ErrorCode};
use service::Service;
use service::authenticator::{Caller, Proof};
use znode::client::flags::EPHEMERAL;
use zookeeper::Options;
use zookeeper::simulated::{Client, Packet, Request, Session, peer};

use super::context::Context;
use super::enforcement::USER;
use super::lock_grants::{Grant, LOCK_PATH};
use super::random::Random;
use super::ttl_checker::certain_us;

const TIMEOUT_MS: u32 = 2_000;
/// The longest pause between two actions of a client, in microseconds.
const PAUSE_US_MAX: u64 = 300_000;
/// How often a holder's action is to drop its connection, in parts per million.
const RECONNECT_PPM: u32 = 200_000;
const OK: i32 = 0;

/// A client that contends for the lock through the service of one process.
pub struct LockHolder {
    service: Arc<Service>,
    random: Random,
    next_us: u64,
    client: Option<Client>,
    /// The unanswered request, and when it was sent.
    pending: Option<(Call, u64)>,
    session: Session,
    /// The revision that stored the client's password.
    password: u64,
    trusted_until_us: u64,
    /// The position of the session's grant in the context's list.
    grant: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Handshake,
    Login,
    Acquire,
    Ping,
}

impl LockHolder {
    /// Creates a client that has no connection yet.
    pub fn new(service: &Arc<Service>, random: Random) -> LockHolder {
        LockHolder {
            service: Arc::clone(service),
            random,
            next_us: 0,
            client: None,
            pending: None,
            session: Session::default(),
            password: 0,
            trusted_until_us: 0,
            grant: None,
        }
    }

    /// Sends the next request if it is due, and handles all packets. `now_ms` is the process's
    /// monotonic time.
    pub fn run(&mut self, now_ms: u64, ctx: &mut Context) {
        if ctx.faults_stopped {
            self.client = None;
        } else if ctx.now_us() >= self.next_us {
            self.next_us = ctx.now_us() + self.random.below(PAUSE_US_MAX);
            self.act(now_ms, ctx);
        }
        while let Some(packet) = self.client.as_mut().and_then(|it| it.poll(now_ms)) {
            ctx.note(&[self.session.id], || format!("lock holder {}: {packet:?}", self.session.id));
            self.receive(&packet, now_ms, ctx);
        }
        self.client.take_if(|it| it.connection.is_closed());
    }

    /// Returns the revision of the user's password on this node.
    fn current_password(&self) -> Option<u64> {
        let state = self.service.state().read();
        state.get(&state::Record::User(USER).to_key()).map(|it| it.mod_revision)
    }

    fn act(&mut self, now_ms: u64, ctx: &mut Context) {
        match (&self.client, self.grant) {
            (None, _) => self.connect(now_ms, ctx),
            (Some(_), _) if self.pending.is_some() => {}
            (Some(_), None) => {
                self.send(Call::Acquire, &Request::create(LOCK_PATH, b"", EPHEMERAL), ctx);
            }
            (Some(_), Some(_)) if self.random.chance(RECONNECT_PPM) => self.client = None,
            (Some(_), Some(_)) => self.send(Call::Ping, &Request::ping(), ctx),
        }
    }

    fn connect(&mut self, now_ms: u64, ctx: &mut Context) {
        // Only a holder resumes its session, so a lock whose reply was lost expires.
        if self.grant.is_none() {
            let Some(password) = self.current_password() else { return };
            self.session = Session { timeout_ms: TIMEOUT_MS, ..Session::default() };
            self.password = password;
        }
        let options = Options { session_timeout_ms_min: TIMEOUT_MS.into(), ..Options::default() };
        let peer = peer(ctx.znode_checker.next_connection());
        let mut client = Client::new(&self.service, &options, &peer, now_ms);
        client.send_handshake(self.session, 0);
        (self.client, self.pending) = (Some(client), Some((Call::Handshake, ctx.now_us())));
    }

    fn send(&mut self, call: Call, request: &Request, ctx: &Context) {
        self.client.as_mut().expect("the client is connected").send(request);
        self.pending = Some((call, ctx.now_us()));
    }

    fn receive(&mut self, packet: &Packet, now_ms: u64, ctx: &mut Context) {
        let (call, sent_us) = self.pending.take().expect("the client sets no watch");
        let is_ok = matches!(packet, Packet::Reply(reply) if reply.code == OK);
        match (call, packet) {
            (_, Packet::Handshake(Session { id: 0, .. })) => {
                (self.client, self.grant) = (None, None);
            }
            (_, Packet::Handshake(session)) => {
                self.session = *session;
                self.trust(sent_us, ctx);
                self.log_in(now_ms, ctx);
            }
            (Call::Ping, _) if is_ok => self.trust(sent_us, ctx),
            // The lock may have moved since a late reply was sent, so the client starts again.
            (Call::Acquire, _) if is_ok && ctx.now_us() >= self.trusted_until_us => {
                self.client = None;
            }
            (Call::Acquire, _) if is_ok => {
                let (granted_us, trusted_until_us) = (ctx.now_us(), self.trusted_until_us);
                self.grant = Some(ctx.lock_grants.0.len());
                let grant = Grant { requested_us: sent_us, granted_us, trusted_until_us };
                ctx.lock_grants.0.push(grant);
                ctx.counters.count_op("holder-lock", "granted");
            }
            (Call::Acquire, _) => self.send(Call::Ping, &Request::ping(), ctx),
            (Call::Handshake | Call::Login | Call::Ping, _) => {}
        }
    }

    /// Extends the client's trust, after the node has confirmed a request sent at `sent_us`.
    fn trust(&mut self, sent_us: u64, ctx: &mut Context) {
        self.trusted_until_us = sent_us + certain_us(self.session.timeout_ms.into());
        let Some(grant) = self.grant else { return };
        ctx.lock_grants.0[grant].trusted_until_us = self.trusted_until_us;
        if self.current_password() != Some(self.password) {
            ctx.counters.count_op("holder-renewal", "revoked");
        }
    }

    /// Sends the client's password, and checks it in place of the transport.
    fn log_in(&mut self, now_ms: u64, ctx: &Context) {
        let proof = Proof::Password { revision: self.password };
        let result = if self.current_password() == Some(self.password) {
            Ok(Caller::User { name: USER.to_owned(), proof })
        } else {
            Err(Error::not_done(ErrorCode::Unauthenticated, "the password has changed"))
        };
        self.send(Call::Login, &Request::auth("digest", "app:secret"), ctx);
        let client = self.client.as_mut().expect("the client is connected");
        client.run(now_ms);
        if client.connection.take_login().is_some() {
            client.connection.logged_in(result);
            client.connection.process(now_ms);
        }
    }
}
