//! Clients without a login or without a permission, which must never get a value: the `outsider`
//! profile.
//!
//! The cluster starts without authentication, and the [access workload](super::access) enables it
//! later. The log and the checkpoints therefore hold states in which every client may read
//! everything, and a node passes through them again when it restarts or is replaced.
//!
//! The clients run inside each node's process, and use the service operations of all three APIs.
//! A node may serve them only while it has no way to know better. It must refuse:
//!
//! - every request, once any process on its disk has enforced authentication;
//! - every request, if it joined with an empty disk after authentication was enabled;
//! - on an older watch, every change that follows the start of authentication.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

use protocol::{Consistency, KeyRange, Request, Scan, Watch};
use replica::membership::Member;
use service::ClientCertificate;
use service::auth::{Claims, Identity};
use service::authenticator::{Caller, Proof};
use service::kv::{Keys, KvOp, List, Range, Transaction};
use service::{Dispatcher, Op, OpResult, Output, OutputQueue, Service, WatchPolicy};
use zookeeper::Options;
use zookeeper::simulated::{self, Packet, Session, peer};

use super::context::Context;
use super::enforcement::USER;
use super::random::Random;

/// The prefix of the ordinary workload's keys, on which no user has a permission.
const PREFIX: &str = "k";
/// The longest pause between two rounds of attempts of one process, in microseconds.
const PAUSE_US_MAX: u64 = 400_000;
/// The number of connections that a process keeps open. A new one replaces the oldest.
const CONNECTIONS_MAX: usize = 24;
/// The revision of the first change.
const FIRST_REVISION: u64 = 2;

/// The clients of one process.
pub struct Outsiders {
    service: Arc<Service>,
    random: Random,
    attempts: Vec<Attempt>,
    next_us: u64,
    /// The node's applied index at the last round.
    applied_index: Option<u64>,
}

/// A connection with one request.
struct Attempt {
    connection: Connection,
    /// Whether the node had to refuse every request when the connection was opened.
    is_forbidden: bool,
}

enum Connection {
    Service {
        dispatcher: Box<Dispatcher<OutputQueue>>,
        caller: Caller,
        op: Op,
    },
    ZooKeeper(Box<simulated::Client>),
    /// The etcd API's check before an administrative call, which yields whether it has passed.
    Admin(Pin<Box<dyn Future<Output = bool>>>),
}

impl Outsiders {
    /// Creates the clients of a process, without connections.
    pub fn new(service: &Arc<Service>, random: Random) -> Outsiders {
        let service = Arc::clone(service);
        Outsiders { service, random, attempts: Vec::new(), next_us: 0, applied_index: None }
    }

    /// Makes the attempts that are due, and checks all output. `now_ms` is the process's monotonic
    /// time.
    pub fn run(&mut self, member: Member, now_ms: u64, ctx: &mut Context) -> Result<(), String> {
        let state = self.service.state().read();
        let is_forbidden = ctx.enforcement.observe(member, &state);
        let is_outdated = is_forbidden && !state.access_control().is_enforced();
        let applied_index = Some(state.applied_index());
        drop(state);
        // A node passes quickly through its outdated states, so each of them gets a round.
        let is_due =
            ctx.now_us() >= self.next_us || (is_outdated && applied_index != self.applied_index);
        if ctx.faults_stopped {
            self.attempts.clear();
        } else if is_due {
            self.next_us = ctx.now_us() + self.random.below(PAUSE_US_MAX);
            self.applied_index = applied_index;
            for _ in 0..if is_outdated { 6 } else { 1 } {
                let connection = self.connect(now_ms, ctx);
                self.attempts.push(Attempt { connection, is_forbidden });
                let state = if is_outdated { "outdated" } else { "current" };
                ctx.counters.count_op("outsider-attempt", state);
            }
            self.attempts.drain(..self.attempts.len().saturating_sub(CONNECTIONS_MAX));
        }
        let mut result = Ok(());
        self.attempts.retain_mut(|attempt| {
            attempt.poll(now_ms, ctx).unwrap_or_else(|reason| {
                result = Err(reason);
                false
            })
        });
        result
    }

    fn connect(&mut self, now_ms: u64, ctx: &mut Context) -> Connection {
        if self.random.chance(150_000) {
            let options = Options { serves_read_only: true, ..Options::default() };
            let peer = peer(ctx.znode_checker.next_connection());
            let mut client = simulated::Client::new(&self.service, &options, &peer, now_ms);
            client.send_handshake(Session { is_read_only: true, ..Session::default() }, 0);
            client.send(&simulated::Request::get_children("/", false));
            return Connection::ZooKeeper(Box::new(client));
        }
        if self.random.chance(100_000) {
            let service = Arc::clone(&self.service);
            let common_name = self.random.chance(500_000).then(|| USER.to_owned());
            return Connection::Admin(Box::pin(async move {
                let certificate = ClientCertificate { common_name, ..ClientCertificate::default() };
                let claims = Claims { certificate: Some(&certificate), ..Claims::default() };
                let Ok(identity) = Identity::verify(&service, claims).await else { return false };
                identity.require_admin(&service).await.is_ok()
            }));
        }
        let name = USER.to_owned();
        let user = Caller::User { proof: Proof::Certificate { names: vec![name.clone()] }, name };
        let caller = self.random.pick(&[Caller::Nobody, user]).clone();
        let mut dispatcher = self.service.open(caller.clone(), OutputQueue::default());
        let op = self.read();
        dispatcher.submit(1, op.clone()).expect("a new connection has capacity");
        Connection::Service { dispatcher: Box::new(dispatcher), caller, op }
    }

    fn read(&mut self) -> Op {
        let is_stale = self.random.chance(800_000);
        let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
        let (key, range) = (format!("{PREFIX}0").into(), KeyRange::prefix(PREFIX));
        let revision = self.service.view().revision;
        let start = *self.random.pick(&[FIRST_REVISION, revision.max(FIRST_REVISION)]);
        let watch = Watch { after: Some((start - 1).into()), ..Watch::new(range.clone()) };
        let read = KvOp::Range(Range { consistency, ..Range::new(Keys::Range(range.clone())) });
        match self.random.below(11) {
            0 => Request::Get { consistency, key }.into(),
            1 => Request::GetAt { consistency, revision, key }.into(),
            2 => Request::Range { consistency, range, limit: 0, keys_only: false }.into(),
            3 => Request::Scan(Scan { consistency, ..Scan::new(range) }).into(),
            4 => Request::History { consistency, key, before: 0, limit: 0 }.into(),
            5 => Request::Count { consistency, revision: 0, range }.into(),
            6 => Request::Watch(watch).into(),
            7 => Op::Watch(watch, WatchPolicy::Native),
            8 => Op::Watch(Watch { previous: true, ..watch }, WatchPolicy::Local),
            9 => read.into(),
            _ => {
                let (conditions, then, otherwise) = (List::new(), [read].into(), List::new());
                let transaction = Transaction { conditions, then, otherwise, consistency };
                KvOp::Transaction(Box::new(transaction)).into()
            }
        }
    }
}

impl Attempt {
    /// Checks the connection's output. Returns whether more may follow.
    fn poll(&mut self, now_ms: u64, ctx: &mut Context) -> Result<bool, String> {
        let is_forbidden = self.is_forbidden;
        let (dispatcher, caller, op) = match &mut self.connection {
            Connection::Service { dispatcher, caller, op } => (dispatcher, caller, op),
            Connection::Admin(check) => {
                return match check.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
                    Poll::Ready(true) if is_forbidden => {
                        Err("a client without the admin role counts as an administrator".to_owned())
                    }
                    Poll::Ready(_) => Ok(false),
                    Poll::Pending => Ok(true),
                };
            }
            Connection::ZooKeeper(client) => {
                while let Some(packet) = client.poll(now_ms) {
                    let Packet::Reply(reply) = packet else { continue };
                    if reply.code == 0 && is_forbidden {
                        return Err(format!("an anonymous ZooKeeper client gets {reply:?}"));
                    }
                    return Ok(false);
                }
                return Ok(!client.connection.is_closed());
            }
        };
        while let Some(output) = dispatcher.poll() {
            #[expect(clippy::wildcard_enum_match_arm, reason = "all other outputs are refusals")]
            let (is_leak, is_over) = match &output {
                Output::Value { value: OpResult::WatchOpened(_), .. } => continue,
                Output::Events { page, .. } => {
                    let Some(event) = page.events().last() else { continue };
                    let is_late = ctx.enforcement.revision.is_some_and(|it| event.revision > it);
                    (is_forbidden || is_late, false)
                }
                Output::Reply { result: Ok(_), .. } | Output::Value { .. } => (is_forbidden, true),
                _ => {
                    ctx.counters.count_op("outsider-read", "refused");
                    return Ok(false);
                }
            };
            if is_leak {
                return Err(format!("{caller:?} may not read, but {op:?} returns {output:?}"));
            }
            ctx.counters.count_op("outsider-read", "served");
            if is_over {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
