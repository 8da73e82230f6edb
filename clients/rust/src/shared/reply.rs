//! The future of one call: it waits for room in the queue, submits the call, and takes the result.

use std::future::pending;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use protocol::{Certainty, Expect, LogRequest, Request, Response, Tally};

use super::room::{CallKind, Place, Submission, WaitingCall};
use super::{Phase, Shared, State, Timeout, Waiter, closed};
use crate::clock::within;
use crate::core::{Call, CallOptions, Micros, Ticket, is_control, is_long_poll};
use crate::{Error, Result};

/// The memory that a call needs in addition to its keys and values, in bytes.
const CALL_OVERHEAD_BYTES: usize = 512;
/// The size limit of an urgent request on the control connection, in bytes. A larger one would
/// delay keep-alives.
const CONTROL_BYTES_MAX: usize = 16 << 10;

/// A wait for room in the queue.
struct Admission {
    place: Place,
    /// Completes when the call's timeout expires.
    timer: Pin<Box<dyn Future<Output = Option<()>> + Send + Sync>>,
}

/// The result of a call. Dropping it abandons the call.
#[must_use = "a call is submitted when its future is first polled"]
pub(crate) struct Reply<'a> {
    shared: &'a Shared,
    /// The call, until the first poll.
    submission: Option<Submission>,
    admission: Option<Admission>,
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
        if matches!(call.kind, CallKind::Urgent) || is_control(&call.request) {
            return 0;
        }
        let mut bytes = CALL_OVERHEAD_BYTES + payload_bytes(&call.request);
        if let CallKind::Log(log) = &call.kind {
            if let LogRequest::Write(write) = &**log {
                bytes += write.batch_bytes() + Tally::of(&write.operations).bytes;
            } else if is_long_poll(log) {
                // A long poll counts against the limit on watches instead, so that it does not
                // block other calls.
                return 0;
            }
        }
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.queue_bytes_max)
    }
}

impl State {
    /// Passes a call to the core. Requires: the queue has room for the call.
    #[inline]
    pub(super) fn submit(&mut self, now: Micros, call: WaitingCall) -> Ticket {
        let WaitingCall { submission, bytes, began, waker } = call;
        let Submission { request, session, target, timeout, kind } = submission;
        let is_control =
            matches!(kind, CallKind::Urgent) && payload_bytes(&request) <= CONTROL_BYTES_MAX;
        let options = CallOptions { submitted_at: began, adapts: timeout.adapts, is_control };
        let call = Call { request, session, target, deadline: timeout.deadline(began) };
        let ticket = self.core.submit_unsent(now, call, options);
        if let CallKind::Log(log) = kind {
            self.core.attach_log(ticket, log);
        }
        self.room.free_bytes -= bytes;
        self.waiters.insert(ticket.0, Waiter::Caller { waker, bytes });
        ticket
    }
}

impl Reply<'_> {
    /// Abandons the call. Returns its result if that has already arrived.
    pub(crate) fn cancel(&mut self) -> Option<Result<Response>> {
        self.stop_waiting();
        let ticket = self.ticket.take()?;
        let cancelled = self.shared.update(|state, now| match state.waiters.remove(ticket.0)? {
            Waiter::Done(result) => Some(result),
            Waiter::Caller { bytes, .. } => {
                state.room.free_bytes += bytes;
                state.core.discard(now, ticket);
                None
            }
            Waiter::Batch { .. } => unreachable!("the ticket belongs to this future"),
        });
        cancelled.ok().flatten()
    }

    /// Submits the call, or makes it wait for room.
    fn start(&mut self, cx: &Context<'_>, submission: Submission) -> Result<()> {
        let (shared, duration) = (self.shared, submission.timeout.duration);
        let (bytes, waker) = (shared.queue_bytes(&submission), Some(cx.waker().clone()));
        shared.update(|state, now| {
            let call = WaitingCall { submission, bytes, began: now, waker };
            if state.room.is_free_for(bytes) {
                self.ticket = Some(state.submit(now, call));
            } else {
                let timer = Box::pin(within(duration, pending()));
                self.admission = Some(Admission { place: state.room.wait(call), timer });
            }
        })
    }

    /// Waits until the driver has submitted the call, which then has a ticket.
    fn poll_admission(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let admission = self.admission.as_mut().expect(NOT_FINISHED);
        let has_expired = admission.timer.as_mut().poll(cx).is_ready();
        let mut state = self.shared.lock();
        let is_stopped = state.phase == Phase::Stopped;
        if let Some(call) = state.room.waiting.get_mut(&admission.place)
            && !has_expired
            && !is_stopped
        {
            register(&mut call.waker, cx);
            return Poll::Pending;
        }
        drop(state);
        self.stop_waiting();
        let certainty = Certainty::NotDone;
        Poll::Ready(match self.ticket {
            Some(_) => Ok(()),
            None if is_stopped => Err(Error::Closed { certainty }),
            None => {
                let cause = format!(
                    "which stayed at its limit of {} bytes; make fewer calls at a time, or raise \
                     `queue_bytes_max`",
                    self.shared.queue_bytes_max
                );
                Err(Error::expired_in_queue(certainty, &cause))
            }
        })
    }

    /// Ends the wait for room, if any. Takes the call's ticket if the driver has submitted it.
    fn stop_waiting(&mut self) {
        let Some(Admission { place, .. }) = self.admission.take() else { return };
        let mut state = self.shared.lock();
        self.ticket = state.room.admitted.remove(&place);
        let unsent = state.room.waiting.remove(&place);
        // The next call may fit now, or the client may have settled.
        let driver = state.driver.take_if(|_| unsent.is_some());
        drop(state);
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

const NOT_FINISHED: &str = "a future is not polled after it has completed";

impl Future for Reply<'_> {
    type Output = Result<Response>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<Response>> {
        if let Some(submission) = self.submission.take() {
            self.start(cx, submission)?;
            if self.ticket.is_some() {
                return Poll::Pending;
            }
        }
        if self.ticket.is_none() {
            ready!(self.poll_admission(cx))?;
        }
        let ticket = self.ticket.expect("an admitted call has a ticket");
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
        if self.ticket.is_some() || self.admission.is_some() {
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
