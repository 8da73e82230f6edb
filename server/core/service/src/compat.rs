//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.
//!
//! A [`Service`] owns its memory budget and allocates connection IDs, so the functions here ignore
//! those arguments. Only [`Connection::begin`] and [`Clients::enter`] use the ID that they are given.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::BytesMut;
use engine::{Pin, ValueRequest};
use parking_lot::RwLock;
use protocol::{Error, ErrorCode, ItemRef, LeaderHint, Login, Request, Response, Watch};
use raft::Micros;
use replica::{Answer, ClientId, ReplyTo};
use state::State;
use support::certificates::Certificate;
use tls::{Port, Stream};
use tokio::net::{TcpListener, TcpStream};

pub use crate::access::authorizer::Authorizer;
use crate::api::source::{Api, Source};
use crate::api::watch_policy::WatchPolicy;
use crate::authenticator::{Authenticator, Caller, CertificateRule};
use crate::clients::{ClientRegistration, Clients};
use crate::incoming::{Incoming, Listener};
use crate::limits::budget::Budget;
use crate::limits::connection_slots::{ConnectionSlot, EvictionClass};
use crate::limits::counters::ClientCounters;
use crate::listener::{Acceptor, Phase};
use crate::native::{self, Connection};
pub use crate::read::{Count, Fetch, Query, TxnRecord, View, answer_exceeds};
use crate::read::{Events, PageEnd, Reply, Step, Usage, explain};
use crate::write::is_sheddable;
pub use crate::write::{Plan, plan, reply_for};
use crate::{ClientQueue, Credentials, Handle, OpResult, ReplySink, Service};

/// Carries the bytes that followed a client's hello to [`Connection::begin`].
#[derive(Debug)]
pub struct Frames {
    input: BytesMut,
    sink: native::Frames,
}

impl Frames {
    pub fn new(input: BytesMut) -> Frames {
        Frames { input, sink: native::Frames::default() }
    }
}

/// A [`ReplySink`] for the requests of release 0.1.2, which has no streams and no other API.
pub trait Wire {
    fn reply(&mut self, request_id: u64, reply: &Response);
    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>);
    fn keys(&mut self, request_id: u64, revision: u64, list: impl FnOnce(Add<'_>) -> Option<bool>);
    fn unwritten_bytes(&self) -> usize;
    fn held_bytes(&mut self) -> usize;
}

type Add<'a> = &'a mut dyn FnMut(&[u8], ItemRef<'_>);

impl<W: Wire> ReplySink for W {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        Wire::reply(self, request_id, reply);
    }

    fn value(&mut self, _request_id: u64, _value: OpResult) {}

    fn watch_canceled(&mut self, _request_id: u64, _watch_id: u64) {}

    fn progress(&mut self, _request_id: u64, _revision: u64) {}

    fn unwritten_bytes(&self) -> usize {
        Wire::unwritten_bytes(self)
    }

    fn held_bytes(&mut self) -> usize {
        Wire::held_bytes(self)
    }
}

impl Wire for Frames {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        self.sink.reply(request_id, reply);
    }

    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        self.sink.got(request_id, revision, item);
    }

    fn keys(&mut self, request_id: u64, revision: u64, list: impl FnOnce(Add<'_>) -> Option<bool>) {
        self.sink.keys(request_id, revision, list);
    }

    fn unwritten_bytes(&self) -> usize {
        self.sink.unwritten_bytes()
    }

    fn held_bytes(&mut self) -> usize {
        self.sink.held_bytes()
    }
}

pub async fn accept(
    listener: TcpListener,
    port: Port,
    phase: Arc<RwLock<Phase>>,
    connections_max: usize,
    budget: Arc<Budget>,
    counters: Arc<ClientCounters>,
) {
    let listener = Listener::new("client", vec![(listener, port)]);
    Acceptor::new(connections_max, budget, counters).run_native(listener, phase).await;
}

pub async fn enter(stream: TcpStream, port: &Port) -> io::Result<Option<Stream>> {
    let from = stream.peer_addr()?;
    native::accept_tls(Incoming::new(stream, from, port.clone())).await
}

pub async fn serve(
    stream: Stream,
    (_, slot): (ClientId, ConnectionSlot),
    service: Arc<Service>,
    _: Arc<Budget>,
) -> io::Result<()> {
    native::serve(stream, slot, service).await
}

pub async fn ask(
    service: &Arc<Service>,
    _: &Arc<Budget>,
    (_, caller): (ClientId, Caller),
    request: Request,
) -> Result<Response, Error> {
    Handle::new(service, caller, Source::default()).call(request).await
}

pub fn check_admin(service: &Service, caller: Caller) -> Result<(), Error> {
    let mut authorizer = Authorizer::new(caller);
    authorizer.refresh(service);
    authorizer.check_admin()
}

#[doc(hidden)]
impl Service {
    pub fn bound_stale_reads(&self, _: Arc<AtomicU64>, _: impl Fn() -> Micros + Send + Sync) {}

    pub async fn identify(
        &self,
        login: Option<Login>,
        certificate: Option<Certificate>,
        is_tls: bool,
    ) -> Result<Caller, Error> {
        self.authenticate(Credentials {
            login,
            certificate: certificate.map(Into::into),
            is_tls,
            source: Source::default(),
        })
        .await
    }
}

#[doc(hidden)]
impl Connection {
    pub fn begin(
        service: &Arc<Service>,
        client: ClientId,
        frames: Frames,
        _: Arc<Budget>,
    ) -> Connection {
        // Registered first, so that the ID that `new` allocates differs from `client`.
        let registration = service.clients.register_as(client);
        let mut connection = Connection::new(service, Caller::Nobody, frames.input);
        connection.dispatcher.set_registration(registration);
        *connection.dispatcher.sink_mut() = frames.sink;
        connection
    }

    #[must_use]
    pub fn with_caller(mut self, caller: Caller) -> Connection {
        self.dispatcher.set_caller(caller);
        self
    }
}

#[doc(hidden)]
impl ClientQueue {
    pub fn take(&self, into: &mut Vec<(ReplyTo, Answer)>) {
        into.append(&mut self.take_answers());
    }
}

#[doc(hidden)]
impl Default for ClientQueue {
    fn default() -> ClientQueue {
        ClientQueue::new(ClientId(0))
    }
}

#[cfg(feature = "simulated")]
#[doc(hidden)]
impl crate::native::fuzzing::Requester {
    pub fn ask(&mut self, requests: &[u8]) -> BytesMut {
        self.request(requests)
    }
}

#[doc(hidden)]
impl Clients {
    pub fn enter(self: &Arc<Self>, client: ClientId) -> ClientRegistration {
        self.register_as(client)
    }

    pub fn counted(counters: Arc<ClientCounters>) -> Clients {
        Self::with_counters(counters)
    }

    pub fn follow(&self, leader: Option<LeaderHint>) {
        self.set_leader(leader);
    }
}

#[doc(hidden)]
impl Caller {
    pub fn of_certificate(certificate: Certificate) -> Caller {
        CertificateRule::PerPort.caller(Api::Native, &certificate.into())
    }

    pub fn number(&mut self, state: &State) -> u64 {
        self.user_id(state)
    }
}

#[doc(hidden)]
impl Authenticator {
    pub async fn admit(
        &self,
        login: Login,
        state: &RwLock<State>,
        has_loaded_users: bool,
    ) -> Result<Caller, Error> {
        self.authenticate((login, Source::default()), state, has_loaded_users).await
    }
}

#[derive(Debug)]
pub enum QueryStep {
    Answered,
    Found(Response),
    Lacks(Fetch),
    Unfinished(Query),
    Waits(Watch),
}

#[doc(hidden)]
impl View<'_> {
    pub fn answer(&self, request_id: u64, query: &Query, sink: &mut impl ReplySink) -> QueryStep {
        if let Query::Watch(watch) = query
            && let Ok(Step::Done(Events::CaughtUp(at))) =
                self.read_events(watch, PageEnd::FULL, WatchPolicy::Native)
        {
            return QueryStep::Waits(Watch { after: Some(at), ..watch.clone() });
        }
        let failed = |error| QueryStep::Found(Response::Error(error));
        let mut step = self.step(request_id, query.clone(), sink, &mut Usage::default());
        if let Ok(Step::Unlocked(work)) = step {
            step = Ok(work.run(self.reader).map(Reply::Result));
        }
        match step {
            Ok(Step::Unlocked(_)) => unreachable!("unlocked work leaves no further such work"),
            Ok(Step::Done(Reply::Written)) => QueryStep::Answered,
            Ok(Step::Done(Reply::Result(OpResult::Response(reply)))) => QueryStep::Found(reply),
            Ok(Step::Done(Reply::Result(result))) => {
                sink.value(request_id, result);
                QueryStep::Answered
            }
            Ok(Step::Done(Reply::NeedsLog(_))) => {
                failed(Error::not_done(ErrorCode::Unavailable, "the transaction needs the log"))
            }
            Ok(Step::Done(Reply::Waits(wait))) => QueryStep::Unfinished(Query::log(wait.read)),
            Ok(Step::NeedsValues(fetch)) => QueryStep::Lacks(*fetch),
            Ok(Step::Unfinished(query)) => QueryStep::Unfinished(query),
            Err(error) => failed(explain(query.applied_revision(), error)),
        }
    }
}

#[doc(hidden)]
impl Fetch {
    pub fn take_wanted(&mut self) -> (Vec<ValueRequest>, Pin) {
        self.take_requests()
    }

    pub fn refuse(self, error: Error) -> Response {
        self.fail(error)
    }
}

#[doc(hidden)]
impl Budget {
    pub fn held(&self) -> u64 {
        self.held_bytes()
    }

    pub fn waiting(&self, work: Work) -> u64 {
        if work == Work::Read { self.reads() } else { self.requests().saturating_sub(self.reads()) }
    }

    pub fn waiting_max(&self, work: Work) -> u64 {
        if work == Work::Read { self.reads_max() } else { u64::MAX }
    }

    pub fn set_waiting_max(&self, work: Work, waiting_max: u64) {
        if work == Work::Read {
            self.set_reads_max(waiting_max);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    Read,
    Write,
}

impl Work {
    pub const ALL: [Work; 2] = [Work::Read, Work::Write];
}

pub fn sheddable_work(request: &Request) -> Option<Work> {
    is_sheddable(request).then_some(Work::Read)
}

#[doc(hidden)]
impl ConnectionSlot {
    pub fn heard(&mut self) {
        self.handshake_received();
    }

    pub fn settle(&mut self, class: EvictionClass) -> Result<(), Error> {
        self.admit(class)
    }
}
