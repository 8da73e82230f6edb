//! The future of one call: it waits for room in the queue, submits the call, and takes the result.

use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use protocol::{Certainty, Expect, Request, Response, Tally};

use super::{Phase, Shared, State, Timeout, Waiter, closed};
use crate::clock::within;
use crate::core::{Call, CallOptions, Micros, SessionKey, Target, Ticket, is_control};
use crate::{Error, Result};

/// The memory that a call needs in addition to its keys and values, in bytes.
const CALL_OVERHEAD_BYTES: usize = 512;
/// The size limit of an urgent request on the control connection, in bytes. A larger one would
/// delay keep-alives.
const CONTROL_BYTES_MAX: usize = 16 << 10;

/// A call that has not been submitted yet.
pub(crate) struct Submission {
    pub(crate) request: Request,
    pub(crate) session: Option<SessionKey>,
    pub(crate) target: Target,
    pub(crate) timeout: Timeout,
    /// Whether the request should not wait behind other data, like those for sessions and locks.
    pub(crate) is_urgent: bool,
}

/// A wait for room in the queue. Its result is the time at which the wait began.
type Admission<'a> = Pin<Box<dyn Future<Output = Result<Micros>> + Send + Sync + 'a>>;

/// The result of a call. Dropping it abandons the call.
#[must_use = "a call is submitted when its future is first polled"]
pub(crate) struct Reply<'a> {
    shared: &'a Shared,
    /// The call, until it is submitted.
    submission: Option<Submission>,
    admission: Option<Admission<'a>>,
    /// The call's ticket, from its submission until its result is taken.
    ticket: Option<Ticket>,
}

impl Shared {
    #[inline]
    pub(crate) fn call(&self, submission: Submission) -> Reply<'_> {
        Reply { shared: self, submission: Some(submission), admission: None, ticket: None }
    }

    /// Returns the future for a call that has just been started in the core.
    pub(super) fn reply_to(
        &self,
        state: &mut State,
        ticket: Ticket,
        timeout: Timeout,
    ) -> Reply<'_> {
        if timeout.adapts {
            state.core.adapt_deadline(ticket);
        }
        state.waiters.insert(ticket.0, Waiter::Caller { waker: None, bytes: 0 });
        Reply { shared: self, submission: None, admission: None, ticket: Some(ticket) }
    }

    /// Returns how much of the queue a call occupies, in bytes. A call that exceeds the whole queue
    /// runs alone.
    fn queue_bytes(&self, call: &Submission) -> u32 {
        if call.is_urgent || is_control(&call.request) {
            return 0;
        }
        let bytes = CALL_OVERHEAD_BYTES + payload_bytes(&call.request);
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.queue_bytes_max)
    }

    /// Takes `bytes` of the queue, after the callers that have waited longer.
    async fn wait_for_room(&self, bytes: u32, timeout: Timeout) -> Result<Micros> {
        let began = self.lock().clock.now();
        let certainty = Certainty::NotDone;
        let Some(room) = within(timeout.duration, self.room.acquire_many(bytes)).await else {
            let cause = format!(
                "which stayed at its limit of {} bytes; make fewer calls at a time, or raise \
                 `queue_bytes_max`",
                self.queue_bytes_max
            );
            return Err(Error::expired_in_queue(certainty, &cause));
        };
        room.map_err(|_| Error::Closed { certainty })?.forget();
        Ok(began)
    }
}

impl Reply<'_> {
    /// Abandons the call. Returns its result if that has already arrived.
    pub(crate) fn cancel(&mut self) -> Option<Result<Response>> {
        let ticket = self.ticket.take()?;
        let cancelled = self.shared.update(|state, now| match state.waiters.remove(ticket.0)? {
            Waiter::Done(result) => Some(result),
            Waiter::Caller { bytes, .. } => {
                state.freed_bytes += bytes as usize;
                state.core.discard(now, ticket);
                None
            }
            Waiter::Batch { .. } => unreachable!("the ticket belongs to this future"),
        });
        cancelled.ok().flatten()
    }

    fn poll_submit(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let (shared, call) = (self.shared, self.submission.as_ref().expect(NOT_FINISHED));
        let bytes = shared.queue_bytes(call);
        if self.admission.is_none() && bytes > 0 {
            match shared.room.try_acquire_many(bytes) {
                Ok(room) => room.forget(),
                Err(_) => {
                    self.admission = Some(Box::pin(shared.wait_for_room(bytes, call.timeout)));
                }
            }
        }
        let began = match &mut self.admission {
            Some(admission) => Some(ready!(admission.as_mut().poll(cx))?),
            None => None,
        };
        self.admission = None;
        let waiter = Waiter::Caller { waker: Some(cx.waker().clone()), bytes };
        self.ticket = Some(shared.update(|state, now| {
            let Submission { request, session, target, timeout, is_urgent } =
                self.submission.take().expect(NOT_FINISHED);
            let submitted_at = began.unwrap_or(now);
            let is_control = is_urgent && payload_bytes(&request) <= CONTROL_BYTES_MAX;
            let options = CallOptions { submitted_at, adapts: timeout.adapts, is_control };
            let call = Call { request, session, target, deadline: timeout.deadline(submitted_at) };
            let ticket = state.core.submit_unsent(now, call, options);
            state.waiters.insert(ticket.0, waiter);
            ticket
        })?);
        Poll::Ready(Ok(()))
    }
}

const NOT_FINISHED: &str = "a future is not polled after it has completed";

impl Future for Reply<'_> {
    type Output = Result<Response>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Response>> {
        let Some(ticket) = self.ticket else {
            ready!(self.poll_submit(cx))?;
            return Poll::Pending;
        };
        let mut state = self.shared.lock();
        if state.phase != Phase::Stopped
            && let Some(Waiter::Caller { waker, .. }) = state.waiters.get_mut(ticket.0)
        {
            register(waker, cx);
            return Poll::Pending;
        }
        self.ticket = None;
        let waiter = state.waiters.remove(ticket.0);
        Poll::Ready(if let Some(Waiter::Done(result)) = waiter { result } else { Err(closed()) })
    }
}

impl Drop for Reply<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.cancel();
        }
    }
}

/// Makes `waker` wake the task of `cx`.
pub(super) fn register(waker: &mut Option<Waker>, cx: &Context<'_>) {
    if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *waker = Some(cx.waker().clone());
    }
}

/// Returns the approximate size of a request's keys and values, in bytes.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other requests are small")]
fn payload_bytes(request: &Request) -> usize {
    match request {
        Request::Get { key, .. } | Request::GetAt { key, .. } | Request::Delete { key, .. } => {
            key.len()
        }
        Request::Put { key, value, .. } => key.len() + value.len(),
        Request::CompareAndSet { key, expect, value, .. } => {
            let expected = if let Expect::Value(value) = expect { value.len() } else { 0 };
            key.len() + expected + value.as_ref().map_or(0, Bytes::len)
        }
        Request::Transaction { operations, .. } => Tally::of(operations).bytes,
        _ => 0,
    }
}
