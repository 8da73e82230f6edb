//! A fake node that keeps its state in memory and responds immediately.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use protocol::{
    Certainty, DiskStatus, Error, ErrorCode, Expect, HANDSHAKE_BODY_BYTES_MAX, Hello, Item,
    LeaderHint, Limits, LockHolder, NodeStatus, Origin, RangeReply, Request, Response, Role, Stat,
    StreamRequest, Wait, Welcome, frame,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::in_time;

pub(crate) mod bulk;
mod history;
pub(crate) mod proxy;
mod transactions;
mod watches;

const CLUSTER: u128 = 7;

/// A fault that a fake node injects once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The node applies the next write, then closes the connection without responding.
    ApplyAndDisconnect,
    /// The node responds to the next handshake with bytes that are not a valid protocol frame.
    GarbageHandshake,
    /// The node responds to the next transaction or scan with this error, and does not execute it.
    Reject(ErrorCode, Certainty),
}

pub(crate) struct Fake {
    node: u64,
    addr: String,
    shared: Arc<Shared>,
    listener: JoinHandle<()>,
}

struct Shared {
    node: u64,
    addr: String,
    leader: Option<LeaderHint>,
    state: Mutex<State>,
    changed: watch::Sender<u64>,
}

#[derive(Default)]
pub(crate) struct State {
    fault: Option<Fault>,
    connections: u64,
    executed: u64,
    revision: u64,
    pub(crate) keys: BTreeMap<Bytes, Item>,
    /// The reads and writes that wait for [`Fake::resume`], while the node is paused.
    paused: Option<Vec<(u64, Request, mpsc::UnboundedSender<BytesMut>)>>,
    history: history::History,
    pub(crate) watches: watches::Watches,
    /// Whether the node refuses every hello, as release 0.1.5 does.
    is_too_old: bool,
    next_session: u64,
    /// The cached responses of each session, by sequence number.
    pub(crate) sessions: BTreeMap<u64, BTreeMap<u64, Response>>,
    nonces: BTreeMap<u128, u64>,
    locks: BTreeMap<Bytes, Lock>,
    pub(crate) grants: u64,
    pub(crate) held: usize,
    pub(crate) waiters: usize,
}

#[derive(Default)]
struct Lock {
    holder: Option<LockHolder>,
    queue: VecDeque<Waiter>,
}

struct Waiter {
    origin: Origin,
    request_id: u64,
    reply_to: mpsc::UnboundedSender<BytesMut>,
}

impl Fake {
    pub(crate) async fn leader() -> Fake {
        Fake::start(1, None).await
    }

    pub(crate) async fn follower_of(leader: &Fake) -> Fake {
        let hint = LeaderHint { node: leader.node, addr: leader.addr() };
        Fake::start(2, Some(hint)).await
    }

    async fn start(node: u64, leader: Option<LeaderHint>) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let state = Mutex::new(State { revision: 1, ..State::default() });
        let changed = watch::Sender::new(0);
        let shared = Arc::new(Shared { node, addr: addr.clone(), leader, state, changed });
        let accepting = Arc::clone(&shared);
        let listener = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(Arc::clone(&accepting), stream));
            }
        });
        Fake { node, addr, shared, listener }
    }

    pub(crate) async fn shut_down(self) -> String {
        self.listener.abort();
        assert!(self.listener.await.is_err());
        self.addr
    }

    pub(crate) fn node(&self) -> u64 {
        self.node
    }

    pub(crate) fn addr(&self) -> String {
        self.addr.clone()
    }

    pub(crate) fn inject(&self, fault: Fault) {
        self.shared.state().fault = Some(fault);
    }

    pub(crate) fn speak_only_version_9(&self) {
        self.shared.state().is_too_old = true;
    }

    /// Postpones all puts, transactions and scans.
    pub(crate) fn pause(&self) {
        self.shared.state().paused = Some(Vec::new());
    }

    /// Executes the postponed requests, and returns their number.
    pub(crate) fn resume(&self) -> usize {
        let paused = self.shared.state().paused.take().unwrap();
        let count = paused.len();
        for (id, request, to) in paused {
            self.shared.answer(id, request, &to);
        }
        count
    }

    /// Ends all waiting watches with an error.
    pub(crate) fn fail_watches(&self, code: ErrorCode) {
        self.shared.state().watches.fail_all(&refusal(code, "injected"));
    }

    /// Returns the number of writes that were applied.
    pub(crate) fn executed(&self) -> u64 {
        self.shared.state().executed
    }

    pub(crate) fn connections(&self) -> u64 {
        self.shared.state().connections
    }

    pub(crate) fn sessions(&self) -> usize {
        self.shared.state().sessions.len()
    }

    pub(crate) fn end_all_sessions(&self) {
        self.shared.state().sessions.clear();
    }

    /// Expires one session.
    pub(crate) fn end_session(&self, session: u64) {
        self.shared.state().close(session);
    }

    /// Waits until the node's state satisfies `condition`.
    pub(crate) async fn until(&self, condition: impl Fn(&State) -> bool) {
        let mut changed = self.shared.changed.subscribe();
        in_time(async {
            while !condition(&self.shared.state()) {
                changed.changed().await.unwrap();
            }
        })
        .await;
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn serve(shared: Arc<Shared>, mut stream: TcpStream) {
    stream.set_nodelay(true).unwrap();
    let mut input = BytesMut::new();
    let (reply_to, mut replies) = mpsc::unbounded_channel::<BytesMut>();
    if handshake(&shared, &mut stream, &mut input).await.is_none() {
        return;
    }
    let (mut read, mut write) = stream.into_split();
    let writer = tokio::spawn(async move {
        while let Some(bytes) = replies.recv().await {
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });
    'connection: loop {
        while let Some(frame) = frame::decode(&mut input, u32::MAX).unwrap() {
            let (kind, id) = (frame.header.kind, frame.header.request_id);
            if StreamRequest::has_kind(kind) {
                shared.answer_stream(
                    id,
                    StreamRequest::decode(kind, frame.body).unwrap(),
                    &reply_to,
                );
                continue;
            }
            let request = Request::decode(kind, frame.body).unwrap();
            if shared.answer(id, request, &reply_to) == Next::Disconnect {
                break 'connection;
            }
        }
        if !matches!(read.read_buf(&mut input).await, Ok(1..)) {
            break;
        }
    }
    writer.abort();
}

/// Responds to the client's `Hello`, and returns the negotiated protocol version.
async fn handshake(shared: &Shared, stream: &mut TcpStream, input: &mut BytesMut) -> Option<u16> {
    let frame = loop {
        if let Some(frame) = frame::decode(input, HANDSHAKE_BODY_BYTES_MAX).unwrap() {
            break frame;
        }
        stream.read_buf(input).await.ok().filter(|read| *read > 0)?;
    };
    let hello = Hello::decode(frame.header.kind, frame.body).unwrap();
    let mut out = BytesMut::new();
    let garbage = shared.state().fault.take_if(|fault| *fault == Fault::GarbageHandshake);
    if garbage.is_some() {
        stream.write_all(b"220 mail ready\r\n").await.ok()?;
        return None;
    }
    let accepted = if shared.state().is_too_old {
        let message = "the client speaks protocol versions 10 to 11, but this server speaks 1 to 9";
        Err(protocol::Error::not_done(ErrorCode::UnsupportedVersion, message))
    } else {
        hello.accept(CLUSTER)
    };
    match accepted.clone() {
        Ok(version) => {
            shared.state().connections += 1;
            let leader = shared.leader.clone();
            let limits = Limits::default();
            let (cluster_id, node) = (CLUSTER, shared.node);
            let welcome = Welcome { version, cluster_id, node, leader, limits };
            welcome.encode_into(frame.header.request_id, &mut out);
        }
        Err(error) => error.encode_into(frame.header.request_id, &mut out),
    }
    stream.write_all(&out).await.ok()?;
    accepted.ok()
}

#[derive(PartialEq, Eq)]
enum Next {
    Continue,
    Disconnect,
}

impl Shared {
    fn answer(&self, id: u64, request: Request, to: &mpsc::UnboundedSender<BytesMut>) -> Next {
        let mut out = BytesMut::new();
        let mut state = self.state();
        if let Some(paused) = &mut state.paused
            && matches!(
                request,
                Request::Put { .. } | Request::Transaction { .. } | Request::Scan(_)
            )
        {
            paused.push((id, request, to.clone()));
            self.changed.send_modify(|version| *version += 1);
            return Next::Continue;
        }
        let executed_before = state.executed;
        let response = match (&self.leader, &request) {
            (_, Request::Status) => Some(self.status(&state)),
            (Some(leader), _) => Some(Response::Error(Error::not_leader(Some(leader.clone())))),
            (None, Request::Range { range, limit, .. }) => {
                state.answer_range(id, range, *limit, &mut out);
                None
            }
            (None, _) => state.execute_once(id, request, to),
        };
        if let Some(response) = response {
            response.encode_into(id, &mut out);
        }
        state.notify_watches();
        let executed = state.executed > executed_before;
        let disconnects =
            executed && state.fault.take_if(|m| *m == Fault::ApplyAndDisconnect).is_some();
        drop(state);
        self.changed.send_modify(|version| *version += 1);
        if disconnects {
            return Next::Disconnect;
        }
        if to.send(out).is_err() { Next::Disconnect } else { Next::Continue }
    }

    fn answer_stream(&self, id: u64, request: StreamRequest, to: &mpsc::UnboundedSender<BytesMut>) {
        let mut state = self.state();
        let revision = state.revision;
        state.watches.execute(id, request, revision, to);
        state.notify_watches();
        drop(state);
        self.changed.send_modify(|version| *version += 1);
    }

    fn status(&self, state: &State) -> Response {
        let leader = LeaderHint { node: self.node, addr: self.addr.clone() };
        Response::Status(Box::new(NodeStatus {
            node: self.node,
            cluster_id: CLUSTER,
            version: "fake".to_owned(),
            role: if self.leader.is_some() { Role::Follower } else { Role::Leader },
            term: 1,
            leader: self.leader.clone().or(Some(leader)),
            commit_index: 0,
            applied_index: 0,
            last_index: 0,
            durable_index: 0,
            revision: state.revision,
            keys: state.keys.len() as u64,
            sessions: state.sessions.len() as u64,
            locks: state.locks.len() as u64,
            connections: state.connections,
            disk: DiskStatus { backend: "none".to_owned(), direct: false, damaged: 0 },
            peers: Vec::new(),
        }))
    }
}

fn refusal(code: ErrorCode, message: &str) -> Response {
    Response::Error(Error::not_done(code, message))
}

impl State {
    /// Returns the number of postponed requests.
    pub(crate) fn postponed(&self) -> usize {
        self.paused.as_ref().map_or(0, Vec::len)
    }

    fn notify_watches(&mut self) {
        self.watches.notify(&self.history, self.revision);
    }

    /// Executes a request, or returns the cached response if the request is a retry in a session.
    fn execute_once(
        &mut self,
        id: u64,
        request: Request,
        to: &mpsc::UnboundedSender<BytesMut>,
    ) -> Option<Response> {
        let Some(origin) = request.origin().filter(|origin| origin.session != 0) else {
            return self.execute(id, request, to);
        };
        let Some(answers) = self.sessions.get(&origin.session) else {
            return Some(refusal(ErrorCode::SessionUnknown, "no such session"));
        };
        if let Some(answer) = answers.get(&origin.sequence) {
            return Some(answer.clone());
        }
        let response = self.execute(id, request, to);
        if let (Some(response), Some(answers)) = (&response, self.sessions.get_mut(&origin.session))
        {
            answers.insert(origin.sequence, response.clone());
        }
        response
    }

    fn execute(
        &mut self,
        request_id: u64,
        request: Request,
        to: &mpsc::UnboundedSender<BytesMut>,
    ) -> Option<Response> {
        if let Some(Fault::Reject(code, certainty)) = self.fault
            && matches!(request, Request::Transaction { .. } | Request::Scan(_))
        {
            self.fault = None;
            return Some(Response::Error(Error::new(code, certainty, "injected")));
        }
        match request {
            Request::Ping => Some(Response::Pong),
            Request::Put { key, value, .. } => {
                self.put(key, value, 0);
                Some(Response::Put { revision: self.revision })
            }
            Request::Get { key, .. } => {
                let item = self.keys.get(&key).cloned();
                Some(Response::Get { revision: self.revision, item })
            }
            Request::Delete { key, .. } => Some(self.delete(|known| *known == key)),
            Request::DeleteRange { range, .. } => Some(self.delete(|known| range.contains(known))),
            Request::CompareAndSet { key, expect, value, .. } => {
                Some(self.compare(&key, &expect, value))
            }
            Request::SessionOpen { nonce, ttl_ms, .. } => Some(self.open(nonce, ttl_ms)),
            Request::SessionKeepAlive { session } if self.sessions.contains_key(&session) => {
                Some(Response::SessionAlive { ttl_ms: 10_000 })
            }
            Request::SessionKeepAlive { .. } => {
                Some(refusal(ErrorCode::SessionUnknown, "no such session"))
            }
            Request::SessionClose { session } => Some(self.close(session)),
            Request::LockAcquire { origin, name, wait } => {
                let reply_to = to.clone();
                self.acquire(name, wait, Waiter { origin, request_id, reply_to })
            }
            Request::LockRelease { origin, name, token } => {
                let holder = LockHolder { session: origin.session, token };
                Some(self.release(&name, holder))
            }
            Request::LockQuery { name, .. } => {
                let lock = self.locks.get(&name);
                Some(Response::LockState {
                    revision: self.revision,
                    holder: lock.and_then(|lock| lock.holder),
                    waiters: lock.map_or(0, |lock| u32::try_from(lock.queue.len()).unwrap()),
                })
            }
            Request::Members
            | Request::Survey
            | Request::ChangeMembers(_)
            | Request::Transfer { .. } => {
                Some(refusal(ErrorCode::BadRequest, "the fake node does not support membership"))
            }
            Request::Watch(watch) => {
                self.watches.poll(request_id, watch, to);
                None
            }
            Request::Readers { .. } => {
                Some(Response::Readers { revision: self.revision, readers: Vec::new() })
            }
            Request::KeepPlace { .. } => {
                Some(refusal(ErrorCode::UpgradePending, "the fake node has no change feed"))
            }
            Request::Transaction { operations, .. } => Some(self.transaction(operations)),
            Request::LockClaim { .. } | Request::Locks { .. } => Some(refusal(
                ErrorCode::UpgradePending,
                "the fake node supports only exclusive locks",
            )),
            Request::JumpAhead { number } => {
                self.revision = self.revision.max(number);
                Some(Response::JumpedAhead { revision: self.revision })
            }
            Request::Figures => {
                let revision = Stat { name: "revision".to_owned(), value: self.revision };
                Some(Response::Figures(vec![revision]))
            }
            Request::Compact { .. }
            | Request::GetAt { .. }
            | Request::Scan(_)
            | Request::Count { .. }
            | Request::History { .. } => {
                let answer = self.history.answer(request, self.revision);
                Some(answer.unwrap_or_else(Response::Error))
            }
            Request::Status | Request::Range { .. } => unreachable!("handled by the caller"),
            _ => unreachable!("the fake node knows every request"),
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes, session: u64) {
        self.executed += 1;
        self.revision += 1;
        let revision = self.revision;
        let new = Item {
            value: Bytes::new(),
            create_revision: revision,
            mod_revision: 0,
            version: 0,
            session: 0,
        };
        let known = self.keys.entry(key.clone()).or_insert(new);
        (known.value, known.session) = (value, session);
        known.mod_revision = revision;
        known.version += 1;
        self.history.record(key, revision, Some(known.clone()));
    }

    fn delete(&mut self, selected: impl Fn(&Bytes) -> bool) -> Response {
        let selected: Vec<Bytes> = self.keys.keys().filter(|key| selected(key)).cloned().collect();
        let deleted = selected.len() as u64;
        self.executed += 1;
        self.revision += deleted.min(1);
        for key in selected {
            self.keys.remove(&key);
            self.history.record(key, self.revision, None);
        }
        Response::Deleted { revision: self.revision, deleted }
    }

    fn compare(&mut self, key: &Bytes, expect: &Expect, value: Option<Bytes>) -> Response {
        let known = self.keys.get(key);
        let swapped = match expect {
            Expect::Absent => known.is_none(),
            Expect::Value(value) => known.is_some_and(|known| known.value == value),
            Expect::Revision(revision) => known.map_or(0, |known| known.mod_revision) == *revision,
        };
        match value {
            Some(value) if swapped => self.put(key.clone(), value, 0),
            None if swapped => {
                self.delete(|known| known == key);
            }
            _ => {}
        }
        let mod_revision = self.keys.get(key).map_or(0, |known| known.mod_revision);
        Response::CompareAndSet { revision: self.revision, swapped, mod_revision }
    }

    fn answer_range(&self, id: u64, range: &protocol::KeyRange, limit: u32, out: &mut BytesMut) {
        let mut page = RangeReply::begin(id, self.revision, out);
        let mut more = false;
        for (key, known) in self.keys.iter().filter(|(key, _)| range.contains(key)) {
            if limit > 0 && page.count() == limit || !page.push(key, known.as_ref()) {
                more = true;
                break;
            }
        }
        page.finish(more);
    }

    fn open(&mut self, nonce: u128, ttl_ms: u64) -> Response {
        let session = *self.nonces.entry(nonce).or_insert_with(|| {
            self.next_session += 1;
            self.sessions.insert(self.next_session, BTreeMap::new());
            self.next_session
        });
        Response::SessionOpened { session, generation: 1, ttl_ms }
    }

    fn close(&mut self, session: u64) -> Response {
        let existed = self.sessions.remove(&session).is_some();
        for lock in self.locks.values_mut() {
            let before = lock.queue.len();
            lock.queue.retain(|waiter| waiter.origin.session != session);
            self.waiters -= before - lock.queue.len();
        }
        let names: Vec<Bytes> = self.locks.keys().cloned().collect();
        for name in names {
            let lock = self.locks.get(&name);
            if let Some(holder) = lock.and_then(|lock| lock.holder)
                && holder.session == session
            {
                self.release(&name, holder);
            }
        }
        Response::SessionClosed { existed }
    }

    fn acquire(&mut self, name: Bytes, wait: Wait, waiter: Waiter) -> Option<Response> {
        let lock = self.locks.entry(name).or_default();
        if lock.holder.is_none() {
            self.grants += 1;
            self.held += 1;
            let token = self.grants;
            lock.holder = Some(LockHolder { session: waiter.origin.session, token });
            return Some(Response::LockGranted { token });
        }
        if wait == Wait::Try {
            return Some(Response::LockNotAcquired);
        }
        let is_again = |queued: &Waiter| {
            let (queued, again) = (queued.origin, waiter.origin);
            (queued.session, queued.sequence) == (again.session, again.sequence)
        };
        if let Some(place) = lock.queue.iter().position(is_again) {
            lock.queue.remove(place);
            self.waiters -= 1;
        }
        if wait == Wait::Millis(1) {
            return Some(Response::LockNotAcquired);
        }
        lock.queue.push_back(waiter);
        self.waiters += 1;
        None
    }

    fn release(&mut self, name: &Bytes, holder: LockHolder) -> Response {
        let Some(lock) = self.locks.get_mut(name).filter(|lock| lock.holder == Some(holder)) else {
            return refusal(ErrorCode::NotHolder, "not the holder");
        };
        lock.holder = None;
        self.held -= 1;
        if let Some(Waiter { origin, request_id, reply_to }) = lock.queue.pop_front() {
            self.grants += 1;
            self.held += 1;
            self.waiters -= 1;
            let token = self.grants;
            lock.holder = Some(LockHolder { session: origin.session, token });
            let (granted, mut out) = (Response::LockGranted { token }, BytesMut::new());
            granted.encode_into(request_id, &mut out);
            if let Some(answers) = self.sessions.get_mut(&origin.session) {
                answers.insert(origin.sequence, granted);
            }
            assert!(reply_to.send(out).is_ok(), "the waiter is still connected");
        }
        Response::LockReleased
    }
}
