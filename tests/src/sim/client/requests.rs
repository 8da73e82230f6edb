//! Generates the workers' requests.

use std::iter;
use std::ops::RangeInclusive;

use bytes::Bytes;
use checker::history::Op;
use client::core::{Call, Micros, Target};
use protocol::{Condition, Consistency, KeyRange, Lifetime, LockMode, Operation, Origin, Request};
use raft::NodeId;

use super::names::{BALLAST_KEYS, SEQUENTIAL_PREFIX, ballast, key_of, lock_of};
use super::worker::{InFlight, RequestKind, Session};
use super::{Client, ClientPhase};
use crate::sim::context::Context;
use crate::sim::node::address_of;
use crate::sim::profile::OpKind;
use crate::sim::recorder::{PendingOp, RECORD_PREFIX, Recorder};
use crate::sim::values::{expand, name_of};

/// How long a client waits for a session to open or close, in microseconds.
const SESSION_DEADLINE_US: u64 = 3_000_000;

/// Fraction of reads sent to a random node instead of the leader, in parts per million.
const ANYWHERE_PPM: u32 = 300_000;

/// Fraction of transactions that write expiring keys, in parts per million.
const EXPIRING_PPM: u32 = 50_000;
const TTL_MS: RangeInclusive<u64> = 1_000..=4_000;
/// One in this many of a worker's requests is eligible to acquire two locks atomically.
const SET_EVERY: u64 = 4;
/// Offset for synthetic client ids. The history records a key's expiry as a delete by a synthetic
/// client. That client's id is the writer's id plus this offset.
const EXPIRY_CLIENT_OFFSET: u64 = 500;

/// Size range of the padding in ballast values, in bytes. Ballast keys exist to make the state
/// machine large.
const BALLAST_BYTES: RangeInclusive<u64> = 4_096..=16_383;

impl Client {
    pub(super) fn maybe_abandon(&mut self, at: usize, ctx: &mut Context, recorder: &mut Recorder) {
        let now_us = ctx.now_us();
        let Some(worker) = self.workers.get_mut(at) else { return };
        let due =
            |in_flight: &mut InFlight| in_flight.abandon_us.is_some_and(|at_us| at_us <= now_us);
        let Some(in_flight) = worker.in_flight.take_if(due) else { return };
        worker.next_us = now_us;
        self.core.abandon(Micros(now_us), in_flight.ticket);
        let pending = in_flight.request_kind.into_pending();
        if let Some(PendingOp { kind, .. }) = pending.first() {
            ctx.counters.count_op(kind.name(), "abandoned");
        }
        for pending in pending {
            recorder.unknown(pending, "abandoned");
        }
    }

    pub(super) fn maybe_send(&mut self, at: usize, ctx: &mut Context, recorder: &mut Recorder) {
        let now_us = ctx.now_us();
        let Some(worker) = self.workers.get(at) else { return };
        if worker.in_flight.is_some() || worker.next_us > now_us || !self.has_work(worker) {
            return;
        }
        match self.phase {
            ClientPhase::Finishing => {}
            ClientPhase::Leaving => self.close_session(at, now_us),
            ClientPhase::Auditing => {
                if let Some(key) = self.to_audit.pop() {
                    let deadline_us = now_us + 30_000_000;
                    self.send_recorded(at, OpKind::Get, key, deadline_us, ctx, recorder);
                }
            }
            ClientPhase::Working if worker.session == Session::Wanted => {
                self.open_session(at, now_us);
            }
            ClientPhase::Working => self.send_next(at, ctx, recorder),
        }
    }

    fn open_session(&mut self, at: usize, now_us: u64) {
        let ttl_ms = self.random.within(&self.plan.ttl_ms);
        let deadline = Micros(now_us + SESSION_DEADLINE_US);
        let label = Bytes::from_static(b"worker");
        let (key, ticket) = self.core.open_session(Micros(now_us), ttl_ms, label, deadline);
        let Some(worker) = self.workers.get_mut(at) else { return };
        worker.session = Session::Opening(key);
        worker.in_flight =
            Some(InFlight { ticket, request_kind: RequestKind::Session, abandon_us: None });
    }

    fn close_session(&mut self, at: usize, now_us: u64) {
        let Some(worker) = self.workers.get_mut(at) else { return };
        let Session::Open(key, _) = worker.session else { return };
        worker.session = Session::Closing;
        let deadline = Micros(now_us + SESSION_DEADLINE_US);
        let ticket = self.core.close_session(Micros(now_us), key, deadline);
        worker.in_flight =
            Some(InFlight { ticket, request_kind: RequestKind::Session, abandon_us: None });
    }

    fn send_next(&mut self, at: usize, ctx: &mut Context, recorder: &mut Recorder) {
        let now_us = ctx.now_us();
        let kind = self.random.weighted(&self.plan.ops);
        let deadline_us = now_us + self.random.within(&self.plan.deadline_us);
        let key = key_of(self.random.index(self.plan.keys));
        let lock = self.random.index(self.plan.locks);
        let node = self.any_node();
        match kind {
            OpKind::Put | OpKind::Get | OpKind::Del | OpKind::Cas => {
                self.send_recorded(at, kind, key, deadline_us, ctx, recorder);
            }
            OpKind::Transaction => self.send_transaction(at, &key, deadline_us, ctx, recorder),
            OpKind::Lock => self.send_lock(at, lock, deadline_us, ctx, recorder),
            OpKind::Number => self.send_sequential(at, deadline_us, ctx, recorder),
            OpKind::Range => self.send_range(at, deadline_us, ctx, recorder),
            OpKind::Ledger => self.send_ledger(at, node, deadline_us, ctx, recorder),
            OpKind::StaleGet => {
                let consistency = Consistency::Stale;
                let request = Request::Get { consistency, key: Bytes::from(key.clone()) };
                let target = Target::Endpoint(address_of(node));
                let call = Call { request, session: None, target, deadline: Micros(deadline_us) };
                self.submit(at, call, RequestKind::Stale { kind, key }, ctx);
            }
            OpKind::OldGet => {
                let (consistency, revision) = (Consistency::Linearizable, self.old_revision(at));
                let request =
                    Request::GetAt { consistency, revision, key: Bytes::from(key.clone()) };
                let call = Call::to_leader(request, Micros(deadline_us));
                self.submit(at, call, RequestKind::Stale { kind, key }, ctx);
            }
            OpKind::Compact => {
                let request = Request::Compact { revision: self.old_revision(at) };
                let call = Call::to_leader(request, Micros(deadline_us));
                self.submit(at, call, RequestKind::Counted(kind), ctx);
            }
            OpKind::LockQuery => {
                let name = Bytes::from(lock_of(lock));
                let request = Request::LockQuery { consistency: Consistency::Linearizable, name };
                let call = Call::to_leader(request, Micros(deadline_us));
                self.submit(at, call, RequestKind::Counted(kind), ctx);
            }
            OpKind::Ballast => {
                let key = ballast(self.random.below(BALLAST_KEYS));
                self.send_recorded(at, kind, key, deadline_us, ctx, recorder);
            }
            OpKind::DropBallast => self.drop_ballast(at, deadline_us, ctx, recorder),
            OpKind::Status => {
                let target = Target::Endpoint(address_of(node));
                let deadline = Micros(deadline_us);
                let call = Call { request: Request::Status, session: None, target, deadline };
                self.submit(at, call, RequestKind::Counted(kind), ctx);
            }
            OpKind::Transfer => {
                let node = self.random.chance(500_000).then_some(node.0);
                let call = Call::to_leader(Request::Transfer { node }, Micros(deadline_us));
                self.submit(at, call, RequestKind::Counted(kind), ctx);
            }
        }
    }

    /// A random node that this client can reach.
    fn any_node(&mut self) -> NodeId {
        let any = NodeId(self.random.below(self.plan.machines() as u64) + 1);
        self.pin.map_or(any, |pin| pin.node)
    }

    /// Picks a random past revision. It is at most 500 below the newest revision that worker `at`
    /// has seen.
    fn old_revision(&mut self, at: usize) -> u64 {
        let seen = self.workers.get(at).into_iter().flat_map(|worker| worker.seen.values());
        let newest = seen.flatten().map(|(_, revision)| *revision).max().unwrap_or(1);
        newest.saturating_sub(self.random.skewed(&(1..=500)) - 1).max(1)
    }

    fn submit(&mut self, at: usize, call: Call, request_kind: RequestKind, ctx: &mut Context) {
        let now_us = ctx.now_us();
        let abandons =
            self.random.chance(self.plan.abandon_ppm) && self.phase == ClientPhase::Working;
        let abandon_us = abandons.then(|| now_us + self.random.skewed(&(100..=200_000)));
        let ticket = self.core.submit(Micros(now_us), call);
        if let Some(worker) = self.workers.get_mut(at) {
            worker.in_flight = Some(InFlight { ticket, request_kind, abandon_us });
        }
    }

    fn send_recorded(
        &mut self,
        at: usize,
        kind: OpKind,
        key: String,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let is_large = kind == OpKind::Ballast;
        let bytes = if is_large { &BALLAST_BYTES } else { &self.plan.value_bytes };
        let bytes = self.random.skewed(bytes);
        // Any member can serve a linearizable read.
        let anywhere = kind == OpKind::Get && self.phase == ClientPhase::Working;
        let target = if anywhere && self.random.chance(ANYWHERE_PPM) {
            Target::Endpoint(address_of(self.any_node()))
        } else {
            Target::Leader
        };
        let Some(worker) = self.workers.get_mut(at) else { return };
        worker.seq += 1;
        let value = name_of(worker.id, worker.seq, bytes);
        let origin = Origin::NONE;
        let name = Bytes::from(key.clone());
        let (request, op) = match kind {
            OpKind::Put | OpKind::Ballast => {
                let put = Request::Put { origin, key: name, value: expand(&value) };
                (put, Op::Put { value })
            }
            OpKind::Del => (Request::Delete { origin, key: name }, Op::Del),
            OpKind::Cas => worker.compare_and_set(&key, name, value),
            OpKind::Get
            | OpKind::Transaction
            | OpKind::Range
            | OpKind::StaleGet
            | OpKind::OldGet
            | OpKind::Compact
            | OpKind::Lock
            | OpKind::Number
            | OpKind::LockQuery
            | OpKind::DropBallast
            | OpKind::Ledger
            | OpKind::Status
            | OpKind::Transfer => {
                let consistency = Consistency::Linearizable;
                (Request::Get { consistency, key: name }, Op::Get)
            }
        };
        let session = worker.session_of(&request);
        let pending = recorder.begin(worker.id, worker.seq, (key, op), kind, ctx.now_us());
        let deadline = Micros(deadline_us);
        self.submit(
            at,
            Call { request, session, target, deadline },
            RequestKind::Recorded(pending),
            ctx,
        );
    }

    /// Sends a transaction that reads one key and writes others. The history has one record per
    /// key, each with its own client id. A key's expiry is recorded as a delete of unknown outcome.
    fn send_transaction(
        &mut self,
        at: usize,
        read: &str,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let (kind, now_us) = (OpKind::Transaction, ctx.now_us());
        let bytes = self.random.skewed(&self.plan.value_bytes);
        let is_conditional = self.random.chance(300_000);
        let (is_expiring, ttl_ms) = (self.random.chance(EXPIRING_PPM), self.random.within(&TTL_MS));
        let Some(worker) = self.workers.get_mut(at) else { return };
        worker.seq += 1;
        let mut operations = vec![Operation::get(read.to_owned())];
        if let Some(Some((_, revision))) = worker.seen.get(read).filter(|_| is_conditional) {
            operations.push(Operation::Require(Condition::unchanged(read.to_owned(), *revision)));
        }
        let mut pending =
            vec![recorder.begin(worker.id, worker.seq, (read.to_owned(), Op::Get), kind, now_us)];
        let life = if is_expiring { worker.life(ttl_ms) } else { Lifetime::Endless };
        for key in (0..self.plan.keys).map(key_of).filter(|key| key != read).take(3) {
            let client = worker.id * 1_000 + pending.len() as u64;
            let value = name_of(client, worker.seq, bytes);
            operations.push(Operation::put_for(life, key.clone(), expand(&value)));
            if is_expiring {
                let end = recorder.begin_part(
                    &pending[0],
                    client + EXPIRY_CLIENT_OFFSET,
                    key.clone(),
                    Op::Del,
                );
                recorder.unknown(end, "expires by TTL");
            }
            pending.push(recorder.begin_part(&pending[0], client, key, Op::Put { value }));
        }
        let request = Request::Transaction { origin: Origin::NONE, operations };
        let (session, target) = (worker.session_of(&request), Target::Leader);
        let call = Call { request, session, target, deadline: Micros(deadline_us) };
        self.submit(at, call, RequestKind::Transaction(pending), ctx);
    }

    /// Sends a transaction that creates the next sequential key, or appends two records. If the
    /// worker has ever been granted a lock, the transaction also writes that lock's token, which
    /// may be stale, to a fencing register. A fencing register is a key that rejects tokens lower
    /// than the one it holds.
    fn send_sequential(
        &mut self,
        at: usize,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let ttl_ms = self.random.within(&TTL_MS);
        let Some(worker) = self.workers.get(at) else { return };
        let (call_ns, register) = (recorder.stamp(ctx.now_us()), worker.granted.clone());
        let (is_numbered, life) = (ttl_ms % 2 == 1, worker.life(ttl_ms));
        let puts = if is_numbered {
            let values = recorder.appends.begin(call_ns);
            values.map(|value| Operation::put_numbered(life, RECORD_PREFIX, value)).to_vec()
        } else {
            vec![Operation::put_sequential(life, SEQUENTIAL_PREFIX, "sim")]
        };
        let advance = register.as_ref().map(|(lock, token)| {
            recorder.monotonic.record_request(lock, *token, call_ns);
            Operation::Advance { key: Bytes::from(format!("r{lock}")), token: *token }
        });
        let operations = advance.into_iter().chain(puts).collect();
        let request = Request::Transaction { origin: Origin::NONE, operations };
        let (session, target) = (worker.session_of(&request), Target::Leader);
        let call = Call { request, session, target, deadline: Micros(deadline_us) };
        self.submit(at, call, RequestKind::Number { call_ns, register }, ctx);
    }

    /// Sends the next request of the `state` profile's workload, which checks transactions and
    /// historical reads against a model. Key reads go to `node`, even if it is not the leader.
    fn send_ledger(
        &mut self,
        at: usize,
        node: NodeId,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let Some(worker) = self.workers.get(at) else { return };
        let has_session = matches!(worker.session, Session::Open(..));
        let ledger_request = recorder.ledger.next_request(has_session, &mut self.random);
        let request = ledger_request.request();
        let session = worker.session_of(&request).filter(|_| ledger_request.wants_session());
        let is_read =
            matches!(request, Request::Scan(_) | Request::Count { .. } | Request::History { .. });
        let target = if is_read { Target::Endpoint(address_of(node)) } else { Target::Leader };
        let call = Call { request, session, target, deadline: Micros(deadline_us) };
        self.submit(at, call, RequestKind::Ledger(Box::new(ledger_request)), ctx);
    }

    /// Sends a range delete that covers the regular keys and some of the ballast keys, which exist
    /// to make the state large. The history records one delete per key, each with its own client
    /// id.
    fn drop_ballast(
        &mut self,
        at: usize,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let Some(worker) = self.workers.get_mut(at) else { return };
        worker.seq += 1;
        let (kind, now_us) = (OpKind::DropBallast, ctx.now_us());
        let (start, dropped) = (key_of(0), 1 + self.random.below(BALLAST_KEYS));
        let first = recorder.begin(worker.id, worker.seq, (start.clone(), Op::Del), kind, now_us);
        let others = (1..).zip((1..self.plan.keys).map(key_of).chain((0..dropped).map(ballast)));
        let others: Vec<PendingOp> = others
            .map(|(at, key)| recorder.begin_part(&first, worker.id * 1_000 + at, key, Op::Del))
            .collect();
        let request_kind = RequestKind::Dropped([vec![first], others].concat());
        let range =
            KeyRange { start: Bytes::from(start), end: Some(Bytes::from(ballast(dropped))) };
        let request = Request::DeleteRange { origin: Origin::NONE, range };
        self.submit(at, Call::to_leader(request, Micros(deadline_us)), request_kind, ctx);
    }

    /// Releases a held lock, or else acquires one lock or occasionally two atomically.
    fn send_lock(
        &mut self,
        at: usize,
        lock: usize,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let Some(worker) = self.workers.get_mut(at) else { return };
        let Session::Open(session, _) = worker.session else {
            return worker.next_us = ctx.now_us() + 1_000;
        };
        worker.seq += 1;
        let origin = Origin::NONE;
        let (request, names, op) = if let Some((held, token)) = worker.held.pop() {
            let name = Bytes::from(held[0].clone());
            let release = Request::LockRelease { origin, name, token };
            (release, held, Op::Unlock { token: Some(token) })
        } else {
            let (mode, wait) = (worker.mode_of(lock), worker.wait());
            let is_set = worker.seq.is_multiple_of(SET_EVERY) && lock == 1;
            let names = if is_set { vec![lock_of(lock), lock_of(0)] } else { vec![lock_of(lock)] };
            let mut locks: Vec<Bytes> = names.iter().cloned().map(Bytes::from).collect();
            // Some locks get a lock delay, which blocks new grants for a while after the session is
            // lost.
            let delay_ms = if worker.seq.is_multiple_of(2 * SET_EVERY) { 300 } else { 0 };
            let request = if mode == LockMode::Exclusive && !is_set {
                Request::LockAcquire { origin, name: locks.remove(0), wait }
            } else {
                Request::LockClaim { origin, names: locks, mode, delay_ms, wait }
            };
            (request, names, Op::Lock(mode))
        };
        let (id, seq, now_us) = (worker.id, worker.seq, ctx.now_us());
        let mut names = names.into_iter();
        let first = names.next().expect("a lock has a name");
        let first = recorder.begin(id, seq, (first, op.clone()), OpKind::Lock, now_us);
        let others = names.map(|name| recorder.begin_part(&first, id, name, op.clone()));
        let request_kind = RequestKind::Locks(iter::once(first.clone()).chain(others).collect());
        let (target, deadline) = (Target::Leader, Micros(deadline_us));
        let call = Call { request, session: Some(session), target, deadline };
        self.submit(at, call, request_kind, ctx);
    }

    fn send_range(
        &mut self,
        at: usize,
        deadline_us: u64,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let request = Request::Range {
            consistency: Consistency::Linearizable,
            range: KeyRange::prefix("k"),
            limit: *self.random.pick(&[0, 0, 2]),
            keys_only: false,
        };
        let call_ns = recorder.stamp(ctx.now_us());
        let call = Call::to_leader(request, Micros(deadline_us));
        self.submit(at, call, RequestKind::Range { call_ns }, ctx);
    }
}
