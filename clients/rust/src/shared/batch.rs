//! Runs many independent calls for one caller, with one wake-up.
//!
//! A batch may have any length. Its calls are fed to the core only as fast as the core sends them,
//! so they neither time out behind each other nor fill the queue ahead of other callers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::vec;

use protocol::{Certainty, Request, Response};

use super::reply::register;
use super::{Phase, Shared, Timeout, Waiter, closed};
use crate::core::{Call, CallOptions, Core, IdMap, Micros, SessionKey, Ticket, rejects_client};
use crate::{Error, Result};

/// The maximum number of calls that a batch is fed per turn of the driver. The node then works on
/// the first calls while the client encodes the next ones.
const CALLS_PER_TURN_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BatchId(u64);

/// The batches whose caller has not taken the results yet.
#[derive(Default)]
pub(super) struct Batches {
    all: BTreeMap<BatchId, Batch>,
    /// The batches that may have unfed calls.
    feeding: BTreeSet<BatchId>,
    next_id: u64,
}

struct Batch {
    unfed: vec::IntoIter<Request>,
    /// The session of the batch's writes.
    session: Option<SessionKey>,
    timeout: Timeout,
    /// The ticket of each call that has been fed.
    tickets: Vec<Ticket>,
    /// The result of each call that has been fed or has failed unfed, once it is known.
    results: Vec<Option<Result<Response>>>,
    /// The number of calls without a result.
    unfinished: usize,
    waker: Option<Waker>,
}

impl Shared {
    /// Runs `requests`, and returns their results in the same order. Dropping the future abandons
    /// all of them.
    pub(crate) async fn call_all(
        &self,
        requests: Vec<Request>,
        session: Option<SessionKey>,
        timeout: Timeout,
    ) -> impl Iterator<Item = Result<Response>> + use<> {
        let count = requests.len();
        let batch = Batch {
            unfed: requests.into_iter(),
            session,
            timeout,
            tickets: Vec::with_capacity(count),
            results: Vec::with_capacity(count),
            unfinished: count,
            waker: None,
        };
        let mut results = match self.update(|state, _| state.batches.insert(batch)) {
            Ok(id) => {
                let mut running = Running { shared: self, id: Some(id) };
                poll_fn(|cx| running.poll(cx)).await
            }
            Err(_) => Vec::new(),
        };
        // A call lacks a result only if the driver has stopped.
        results.resize(count, Some(Err(Error::Closed { certainty: Certainty::NotDone })));
        results.into_iter().map(|result| result.unwrap_or_else(|| Err(closed())))
    }
}

/// A caller's claim on a batch. Dropping it abandons the batch.
struct Running<'a> {
    shared: &'a Shared,
    /// `None` once the results have been taken.
    id: Option<BatchId>,
}

impl Running<'_> {
    fn poll(&mut self, cx: &Context<'_>) -> Poll<Vec<Option<Result<Response>>>> {
        let id = self.id.expect("a future is not polled after it has completed");
        let mut state = self.shared.lock();
        let is_stopped = state.phase == Phase::Stopped;
        let batch = state.batches.get_mut(id);
        if batch.unfinished > 0 && !is_stopped {
            register(&mut batch.waker, cx);
            return Poll::Pending;
        }
        self.id = None;
        Poll::Ready(state.batches.remove(id).results)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let abandoned = self.shared.update(|state, now| {
            for ticket in state.batches.remove(id).tickets {
                if state.waiters.remove(ticket.0).is_some() {
                    state.core.discard(now, ticket);
                }
            }
        });
        abandoned.ok();
    }
}

impl Batches {
    pub(super) fn has_unfed_calls(&self) -> bool {
        self.feeding.iter().any(|id| self.all[id].unfed.len() > 0)
    }

    /// Returns whether [`Batches::feed`] would make progress.
    pub(super) fn can_feed(&self, core: &Core) -> bool {
        self.feeding.iter().any(|id| self.all[id].can_feed(core))
    }

    /// Feeds each batch whose earlier calls have been sent.
    pub(super) fn feed(&mut self, now: Micros, core: &mut Core, waiters: &mut IdMap<Waiter>) {
        self.feeding.retain(|id| {
            let batch = self.all.get_mut(id).expect("a batch that is being fed exists");
            let end = batch.tickets.len() + CALLS_PER_TURN_MAX;
            while batch.tickets.len() < end && batch.can_feed(core) {
                // A group as large as the window waits for at most one round trip.
                let count = core.calls_in_flight().clamp(1, end - batch.tickets.len());
                batch.submit(now, count, core, |ticket, index| {
                    waiters.insert(ticket.0, Waiter::Batch { batch: *id, index });
                });
                core.send_waiting(now);
            }
            batch.unfed.len() > 0
        });
    }

    /// Records the result of a call. Returns the caller's waker if the batch is complete.
    #[inline]
    pub(super) fn complete(
        &mut self,
        id: BatchId,
        index: usize,
        result: Result<Response>,
    ) -> Option<Waker> {
        let batch = self.get_mut(id);
        if let Err(error) = &result
            && let Some(error) = error_for_unfed_calls(error)
        {
            batch.unfinished -= batch.unfed.len();
            batch.results.extend(batch.unfed.by_ref().map(|_| Some(Err(error.clone()))));
        }
        batch.results[index] = Some(result);
        batch.unfinished -= 1;
        batch.waker.take_if(|_| batch.unfinished == 0)
    }

    pub(super) fn wakers(&self) -> impl Iterator<Item = Waker> {
        self.all.values().filter_map(|batch| batch.waker.clone())
    }

    fn insert(&mut self, batch: Batch) -> BatchId {
        let id = BatchId(self.next_id);
        self.next_id += 1;
        self.all.insert(id, batch);
        self.feeding.insert(id);
        id
    }

    fn get_mut(&mut self, id: BatchId) -> &mut Batch {
        self.all.get_mut(&id).expect("a batch outlives its calls and its future")
    }

    fn remove(&mut self, id: BatchId) -> Batch {
        self.feeding.remove(&id);
        self.all.remove(&id).expect("a batch outlives its future")
    }
}

impl Batch {
    fn can_feed(&self, core: &Core) -> bool {
        self.unfed.len() > 0 && !self.tickets.last().is_some_and(|last| core.is_unsent(*last))
    }

    /// Submits up to `count` calls, and passes each one's ticket and index to `submitted`.
    fn submit(
        &mut self,
        now: Micros,
        count: usize,
        core: &mut Core,
        mut submitted: impl FnMut(Ticket, usize),
    ) {
        let deadline = self.timeout.deadline(now);
        let options = CallOptions { adapts: self.timeout.adapts, ..CallOptions::at(now) };
        for request in self.unfed.by_ref().take(count) {
            let session = self.session.filter(|_| request.origin().is_some());
            let call = Call { session, ..Call::to_leader(request, deadline) };
            let ticket = core.submit_unsent(now, call, options);
            submitted(ticket, self.tickets.len());
            self.tickets.push(ticket);
            self.results.push(None);
        }
    }
}

/// Returns the error for the unfed calls of a batch, if `error` shows that they would fail too. Each
/// could otherwise take a whole timeout to fail.
fn error_for_unfed_calls(error: &Error) -> Option<Error> {
    let certainty = Certainty::NotDone;
    match error {
        Error::Timeout { problem, .. } => {
            let problem = format!("an earlier call of the batch timed out: {problem}");
            Some(Error::Timeout { certainty, problem })
        }
        Error::SessionLost { reason, .. } => {
            Some(Error::SessionLost { certainty, reason: reason.clone() })
        }
        Error::Refused(refusal) if rejects_client(refusal.code) => {
            Some(Error::Refused(protocol::Error { certainty, ..refusal.clone() }))
        }
        Error::Refused(_)
        | Error::Unsent { .. }
        | Error::NoEndpoints
        | Error::BadEndpoint { .. }
        | Error::BadCertificate { .. }
        | Error::NoRandomNumber { .. }
        | Error::Disconnected { .. }
        | Error::UnexpectedReply { .. }
        | Error::Closed { .. }
        | Error::LockUnavailable { .. } => None,
    }
}
