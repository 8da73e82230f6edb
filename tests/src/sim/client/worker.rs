//! A worker of a simulated client: its session, its locks, and its handling of responses.

use std::collections::BTreeMap;
use std::iter;

use bytes::Bytes;
use checker::history::{Op, Reply};
use client::Error;
use client::core::{SessionKey, Ticket};
use protocol::{
    Certainty, ErrorCode, Expect, Item, Lifetime, LockMode, OperationResult, Origin, Request,
    Response, Wait,
};

use super::names::{SEQUENTIAL_PREFIX, key_of};
use crate::sim::context::Context;
use crate::sim::ledger::LedgerRequest;
use crate::sim::profile::{OpKind, Plan};
use crate::sim::random::Random;
use crate::sim::recorder::{PendingOp, RECORD_PREFIX, Recorder};
use crate::sim::values::{expand, recognise};

/// Fraction of lock requests that use shared mode, in parts per million.
const SHARED_PPM: u32 = 300_000;
/// Index of the lock that is a semaphore with two holders.
const LIMITED: usize = 2;

/// The state of a worker's session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Session {
    /// The worker does not use a session.
    None,
    /// The worker needs to open a session.
    Wanted,
    /// The open request is in flight.
    Opening(SessionKey),
    /// The session is open, with the id that the cluster assigned.
    Open(SessionKey, u64),
    /// The close request is in flight.
    Closing,
}

/// A worker's in-flight request.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) ticket: Ticket,
    pub(super) request_kind: RequestKind,
    /// When the worker abandons the request, regardless of its deadline.
    pub(super) abandon_us: Option<u64>,
}

#[derive(Debug)]
pub(super) enum RequestKind {
    /// Opens or closes a session. Not recorded in the history.
    Session,
    /// A single-key operation with one history record.
    Recorded(PendingOp),
    /// A range delete, with one history record per covered key.
    Dropped(Vec<PendingOp>),
    /// A transaction, with one history record per key. The first key is read and the others are
    /// written.
    Transaction(Vec<PendingOp>),
    /// An acquire or release, with one history record per lock.
    Locks(Vec<PendingOp>),
    /// A transaction that creates a sequential key. It may also write a lock's token to a fencing
    /// register, which is a key that rejects lower tokens.
    Number { call_ns: u64, register: Option<(String, u64)> },
    /// A range read of the keys that the single-key operations use.
    Range { call_ns: u64 },
    /// A stale or historical read of one key.
    Stale { kind: OpKind, key: String },
    /// A request of the `state` profile's workload, whose result is checked against that workload's
    /// model.
    Ledger(Box<LedgerRequest>),
    /// A request whose result is counted but not checked.
    Counted(OpKind),
}

impl RequestKind {
    /// Returns the request's incomplete history records. The caller must add them to the history,
    /// whatever the request's outcome.
    pub(super) fn into_pending(self) -> Vec<PendingOp> {
        match self {
            RequestKind::Recorded(pending) => vec![pending],
            RequestKind::Dropped(pending)
            | RequestKind::Transaction(pending)
            | RequestKind::Locks(pending) => pending,
            RequestKind::Session
            | RequestKind::Number { .. }
            | RequestKind::Range { .. }
            | RequestKind::Stale { .. }
            | RequestKind::Ledger(_)
            | RequestKind::Counted(_) => Vec::new(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Worker {
    /// The worker's client id in the history. It changes when the client process restarts.
    pub(super) id: u64,
    pub(super) seq: u64,
    pub(super) random: Random,
    pub(super) session: Session,
    pub(super) in_flight: Option<InFlight>,
    pub(super) next_us: u64,
    /// The locks that the worker believes it holds. Each element is one acquisition: its lock names
    /// and its fencing token.
    pub(super) held: Vec<(Vec<String>, u64)>,
    /// The worker's most recent grant: lock name and token. The token may be stale.
    pub(super) granted: Option<(String, u64)>,
    /// The last value that the worker has seen for each key, with its modification revision.
    pub(super) seen: BTreeMap<String, Option<(String, u64)>>,
}

pub(super) fn outcome_of(result: &Result<Response, Error>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(error) if error.certainty() == Certainty::NotDone => "fail",
        Err(_) => "unknown",
    }
}

impl Worker {
    /// The session to send `request` under. Reads do not use one.
    pub(super) fn session_of(&self, request: &Request) -> Option<SessionKey> {
        match (self.session, request) {
            (_, Request::Get { .. }) => None,
            (Session::Open(key, _), _) => Some(key),
            (_, _) => None,
        }
    }

    pub(super) fn compare_and_set(
        &mut self,
        key: &str,
        name: Bytes,
        value: String,
    ) -> (Request, Op) {
        let expected = self.seen.get(key).cloned().flatten();
        let expect = match &expected {
            // Values are unique, so comparing the revision is equivalent to comparing the value.
            Some((_, revision)) if self.random.chance(300_000) => Expect::Revision(*revision),
            Some((expected, _)) => Expect::Value(expand(expected)),
            None => Expect::Absent,
        };
        let expected = expected.map(|(value, _)| value);
        let (origin, new) = (Origin::NONE, Some(expand(&value)));
        let request = Request::CompareAndSet { origin, key: name, expect, value: new };
        (request, Op::Cas { expect: expected, value })
    }

    /// Picks the mode in which to acquire `lock`.
    pub(super) fn mode_of(&mut self, lock: usize) -> LockMode {
        match lock {
            LIMITED => LockMode::Limited(2),
            _ if self.random.chance(SHARED_PPM) => LockMode::Shared,
            _ => LockMode::Exclusive,
        }
    }

    /// The lifetime of an expiring key: the worker's session if one is open, otherwise `ttl_ms`.
    pub(super) fn life(&self, ttl_ms: u64) -> Lifetime {
        match self.session {
            Session::Open(_, id) => Lifetime::Session(id),
            Session::None | Session::Wanted | Session::Opening(_) | Session::Closing => {
                Lifetime::Millis(ttl_ms)
            }
        }
    }

    pub(super) fn wait(&mut self) -> Wait {
        match self.random.below(4) {
            0 => Wait::Try,
            1 => Wait::Forever,
            _ => Wait::Millis(self.random.within(&(1..=1_500))),
        }
    }

    pub(super) fn session_done(&mut self, result: &Result<Response, Error>) {
        match (self.session, result) {
            (Session::Closing, _) => self.session = Session::None,
            (Session::Opening(_), Err(_)) => self.session = Session::Wanted,
            _ => {}
        }
    }

    pub(super) fn handle_recorded(
        &mut self,
        pending: PendingOp,
        result: Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let (kind, now_us) = (pending.kind.name(), ctx.now_us());
        ctx.counters.count_op(kind, outcome_of(&result));
        ctx.note(&[self.id, self.seq, u64::from(result.is_ok())], || {
            format!("client {}: {pending:?}: {}", self.id, brief(&result))
        });
        match result {
            Ok(response) => match self.reply_to(&pending, response) {
                Ok(Some((reply, revision))) => recorder.ok(pending, reply, revision, now_us),
                Ok(None) => recorder.fail(pending, "not acquired", now_us),
                Err(wrong) => {
                    ctx.oracle.fail(|| format!("client {}: {pending:?}: {wrong}", self.id));
                }
            },
            Err(error) => {
                self.check_refused_release(&pending, &error, ctx);
                match error.certainty() {
                    Certainty::NotDone => recorder.fail(pending, &error.to_string(), now_us),
                    Certainty::Done | Certainty::Unknown => {
                        recorder.unknown(pending, &error.to_string());
                    }
                }
            }
        }
    }

    /// Handles the response to an acquire or release, and records it once per lock.
    pub(super) fn handle_lock(
        &mut self,
        all: Vec<PendingOp>,
        result: &Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        if let Ok(Response::LockGranted { token }) = result {
            let names: Vec<String> = all.iter().map(|pending| pending.record.key.clone()).collect();
            self.granted = Some((names[0].clone(), *token));
            self.held.push((names, *token));
        }
        for pending in all {
            self.handle_recorded(pending, result.clone(), ctx, recorder);
        }
    }

    /// Converts a response to a history reply and a revision. `None` if a lock was not acquired.
    fn reply_to(
        &mut self,
        pending: &PendingOp,
        response: Response,
    ) -> Result<Option<(Reply, Option<u64>)>, String> {
        let key = pending.record.key.clone();
        let (reply, revision) = match (&pending.record.op, response) {
            (Op::Put { value }, Response::Put { revision }) => {
                self.seen.insert(key, Some((value.clone(), revision)));
                (Reply::Put, Some(revision))
            }
            (Op::Del, Response::Deleted { revision, deleted }) => {
                self.seen.insert(key, None);
                (Reply::Del { deleted }, Some(revision))
            }
            (Op::Cas { value, .. }, Response::CompareAndSet { revision, swapped, .. }) => {
                if swapped {
                    self.seen.insert(key, Some((value.clone(), revision)));
                }
                (Reply::Cas { swapped }, Some(revision))
            }
            (Op::Get, Response::Get { revision, item }) => {
                let value = value_of(item.as_ref(), revision)?;
                let modified = item.map(|item| item.mod_revision);
                self.seen.insert(key, value.clone().zip(modified));
                (Reply::Get { value }, Some(revision))
            }
            (Op::Lock(_), Response::LockGranted { token }) => (Reply::Lock { token }, None),
            (Op::Lock(_), Response::LockNotAcquired) => return Ok(None),
            (Op::Unlock { token: Some(token) }, Response::LockReleased) => {
                (Reply::Unlock { token: *token }, None)
            }
            (_, other) => return Err(format!("unexpected response {other:?}")),
        };
        Ok(Some((reply, revision)))
    }

    /// Fails the run if a release was rejected with `NotHolder` while the worker's session is open.
    /// A live session must keep its locks until it releases them.
    fn check_refused_release(&self, pending: &PendingOp, error: &Error, ctx: &mut Context) {
        let lives = matches!(self.session, Session::Open(..));
        let is_release = matches!(pending.record.op, Op::Unlock { .. });
        if is_release && lives && error.code() == ErrorCode::NotHolder {
            ctx.oracle.fail(|| {
                format!("client {} lost a lock although its session is alive: {pending:?}", self.id)
            });
        }
    }

    /// Records a range response in the history as one read per key, all at the same revision. Keys
    /// that the page covers but does not contain are recorded as absent.
    pub(super) fn handle_range(
        &mut self,
        call_ns: u64,
        result: Result<Response, Error>,
        plan: &Plan,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let kind = OpKind::Range;
        ctx.counters.count_op(kind.name(), outcome_of(&result));
        let Ok(response) = result else { return };
        let Response::Range { revision, items, more } = response else {
            return ctx
                .oracle
                .fail(|| format!("unexpected response to a range read: {response:?}"));
        };
        let mut found = BTreeMap::new();
        for item in &items {
            match value_of(Some(&item.item), revision) {
                Ok(value) => {
                    found.insert(String::from_utf8_lossy(&item.key).into_owned(), value);
                }
                Err(wrong) => return ctx.oracle.fail(|| format!("a range read returned {wrong}")),
            }
        }
        let last = found.keys().next_back().cloned();
        let keys = (0..plan.keys)
            .map(key_of)
            .filter(|key| !more || last.as_ref().is_some_and(|last| key <= last));
        let values = keys.map(|key| (key.clone(), found.get(&key).cloned().flatten())).collect();
        recorder.range(self.id, call_ns, revision, values, ctx.now_us());
    }

    pub(super) fn handle_transaction(
        all: Vec<PendingOp>,
        result: &Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        ctx.counters.count_op(OpKind::Transaction.name(), outcome_of(result));
        let now_us = ctx.now_us();
        let (revision, read) = match result {
            Ok(Response::Transaction { revision, results }) => match results.first() {
                Some(OperationResult::Read { items, more: false }) => (*revision, items.first()),
                other => {
                    return ctx.oracle.fail(|| format!("unexpected response to a read: {other:?}"));
                }
            },
            Ok(other) => {
                return ctx
                    .oracle
                    .fail(|| format!("unexpected response to a transaction: {other:?}"));
            }
            Err(error) if error.certainty() == Certainty::NotDone => {
                return all
                    .into_iter()
                    .for_each(|pending| recorder.fail(pending, "refused", now_us));
            }
            Err(error) => {
                return all
                    .into_iter()
                    .for_each(|pending| recorder.unknown(pending, &error.to_string()));
            }
        };
        match value_of(read.map(|found| &found.item), revision) {
            Ok(value) => {
                let replies = iter::once(Reply::Get { value }).chain(iter::repeat(Reply::Put));
                recorder.ok_together(all.into_iter().zip(replies).collect(), revision, now_us);
            }
            Err(wrong) => ctx.oracle.fail(|| format!("a transaction read {wrong}")),
        }
    }

    pub(super) fn handle_sequential(
        (call_ns, register): (u64, Option<(String, u64)>),
        result: &Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        ctx.counters.count_op(OpKind::Number.name(), outcome_of(result));
        let when = (call_ns, recorder.stamp(ctx.now_us()));
        if result.as_ref().is_err_and(|error| error.certainty() == Certainty::NotDone) {
            recorder.appends.reject(call_ns);
        }
        let is_seen = match result {
            Ok(Response::Transaction { revision, results })
                if results.len() > 1 + usize::from(register.is_some()) =>
            {
                let position = |result: &OperationResult| {
                    let OperationResult::Created(key) = result else { return None };
                    protocol::key_number(RECORD_PREFIX.as_bytes(), key)
                };
                let positions: Vec<u64> = results.iter().filter_map(position).collect();
                recorder.appends.acknowledge(when, *revision, positions);
                true
            }
            Ok(Response::Transaction { results, .. }) => {
                let Some(OperationResult::Created(key)) = results.last() else {
                    return ctx
                        .oracle
                        .fail(|| format!("no sequential key was created: {results:?}"));
                };
                let digits = String::from_utf8_lossy(&key[SEQUENTIAL_PREFIX.len()..]).into_owned();
                match digits.parse() {
                    Ok(number) => recorder.monotonic.record_key(number, when),
                    Err(_) => ctx
                        .oracle
                        .fail(|| format!("a sequential key has the invalid number {digits:?}")),
                }
                true
            }
            Err(error) if error.code() == ErrorCode::TokenPassed => false,
            Ok(other) => {
                return ctx
                    .oracle
                    .fail(|| format!("unexpected response to a transaction: {other:?}"));
            }
            Err(_) => return,
        };
        if let Some((register, token)) = register {
            recorder.monotonic.record_result(&register, token, when, is_seen);
        }
    }

    pub(super) fn handle_ledger(
        ledger_request: &LedgerRequest,
        result: &Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        let is_refused = result
            .as_ref()
            .is_err_and(|error| matches!(error.code(), ErrorCode::NotHolder | ErrorCode::NotEmpty));
        let outcome = if is_refused { "refused" } else { outcome_of(result) };
        ctx.counters.count_op(ledger_request.name(), outcome);
        ctx.note(&[u64::from(result.is_ok())], || format!("{ledger_request:?}: {result:?}"));
        if let Err(reason) = recorder.ledger.check_result(ledger_request, result) {
            ctx.oracle.fail(|| reason);
        }
    }

    /// Handles the response to a range delete, which does not report which keys existed.
    pub(super) fn handle_range_delete(
        all: Vec<PendingOp>,
        result: &Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        ctx.counters.count_op(OpKind::DropBallast.name(), outcome_of(result));
        let now_us = ctx.now_us();
        match result {
            Ok(Response::Deleted { revision, deleted }) => {
                let reply = if *deleted == 0 { Reply::Del { deleted: 0 } } else { Reply::Cleared };
                let parts = all.into_iter().zip(iter::repeat(reply)).collect();
                recorder.ok_together(parts, *revision, now_us);
            }
            Ok(other) => ctx.oracle.fail(|| format!("unexpected response to a delete: {other:?}")),
            Err(error) if error.certainty() == Certainty::NotDone => {
                for pending in all {
                    recorder.fail(pending, &error.to_string(), now_us);
                }
            }
            Err(error) => {
                for pending in all {
                    recorder.unknown(pending, &error.to_string());
                }
            }
        }
    }

    pub(super) fn handle_stale_read(
        (kind, key): (OpKind, String),
        result: Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        ctx.counters.count_op(kind.name(), outcome_of(&result));
        let Ok(response) = result else { return };
        let Response::Get { revision, item } = response else {
            return ctx
                .oracle
                .fail(|| format!("unexpected response to a stale read: {response:?}"));
        };
        match value_of(item.as_ref(), revision) {
            Ok(value) => {
                let written = item.map(|item| item.mod_revision).zip(value);
                recorder.stale(key, revision, written);
            }
            Err(wrong) => ctx.oracle.fail(|| format!("a stale read returned {wrong}")),
        }
    }
}

/// Validates an item that was read at `revision`. Returns the short name by which the history
/// identifies the item's value.
fn value_of(item: Option<&Item>, revision: u64) -> Result<Option<String>, String> {
    let Some(item) = item else { return Ok(None) };
    let (created, modified) = (item.create_revision, item.mod_revision);
    if created > modified || modified > revision || item.version == 0 {
        return Err(format!(
            "an item created at {created} and modified at {modified}, at revision {revision}"
        ));
    }
    recognise(&item.value).map(Some)
}

fn brief(result: &Result<Response, Error>) -> String {
    match result {
        Ok(Response::Get { revision, item }) => {
            let value = item.as_ref().map(|item| recognise(&item.value));
            format!("revision {revision}, {value:?}")
        }
        Ok(other) => format!("{other:?}"),
        Err(error) => error.to_string(),
    }
}
