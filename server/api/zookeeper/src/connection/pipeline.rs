//! Orders the requests of one connection: decides when a request may start, and keeps the results
//! until the earlier ones are sent.
//!
//! - Consecutive writes are in flight together. Their sequence numbers make the state machine
//!   execute them in order, and reject every write after a lost one.
//! - Consecutive reads form one batch, which is evaluated at one revision. Nothing else is in flight
//!   beside it, so a read sees all earlier writes of its connection and no later one.
//! - Requests that had no effect are submitted again, in order, once nothing is in flight.
//!
//! A read is linearizable if the node has caught up with the leader since the read arrived. Any
//! write or confirmed batch that started after its arrival proves that.

use std::collections::VecDeque;
use std::sync::Arc;

use service::znodes::ZnodeOp;
use znode::codes::Code;
use znode::{Error, Failure, Found, Read, Results, Scheme};

use super::backoff::Backoff;
use crate::request::Request;

/// The maximum number of reads in one batch.
const BATCH_READS_MAX: usize = 256;
/// The number of calls for which even an idle connection keeps its table.
const KEPT_CALLS: usize = 16;

/// A request that has no reply yet.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) xid: i32,
    pub(super) opcode: i32,
    pub(super) arrived_ms: u64,
    /// The estimated memory of the request.
    pub(super) bytes: usize,
    /// `None` if the request was answered without being translated.
    pub(super) request: Option<Request>,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) enum State {
    Waiting,
    /// The request is in flight. Its success proves that the node has caught up for the requests
    /// with IDs below `covers`.
    Started {
        covers: u64,
    },
    /// A ping that waits for the keep-alive with this number.
    Pinged(u64),
    /// The request has its result, which reflects no change after `revision`.
    Done {
        revision: u64,
        result: Outcome,
    },
}

/// The result of a request.
#[derive(Debug)]
pub(super) enum Outcome {
    Code(Code),
    /// An error after which the connection closes.
    Fatal(Code),
    Written(Result<Results, Failure>),
    /// A quota has rejected a write, at this operation.
    QuotaExceeded(Option<u32>),
    Found(Result<Found, Error>),
    UserNames(Vec<(Scheme, String)>),
}

/// The unanswered requests of a connection, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    calls: VecDeque<Call>,
    /// The ID of the first call. IDs are consecutive.
    first_id: u64,
    /// The number of calls at the front that are started, done, or a ping.
    started: usize,
    /// The number of operations at the service. A batch of reads counts as one.
    in_flight: usize,
    /// The number of reads in the batch that is in flight.
    batch: usize,
    /// The number of writes that the state machine has executed.
    executed: u64,
    /// The reads with IDs below this one need no further confirmation.
    confirmed_below: u64,
    /// Whether an operation had no effect, so that nothing may start until all others have ended.
    is_interrupted: bool,
    bytes: usize,
    backoff: Backoff,
}

impl Pipeline {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the estimated memory of the requests.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a started request has not been answered yet.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight > 0 || self.calls.iter().take(self.started).any(Call::has_result)
    }

    pub(super) fn has_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns whether a request is waiting to be started.
    pub(super) fn has_waiting(&self) -> bool {
        self.is_interrupted || self.started < self.calls.len()
    }

    /// Returns whether the next request to start is a write.
    fn is_next_write(&self) -> bool {
        self.calls.get(self.started).is_some_and(|it| matches!(it.request, Some(Request::Write(_))))
    }

    /// Returns the approximate size of the writes that may start now, if there are several.
    pub(super) fn waiting_write_bytes(&self) -> usize {
        let waiting = self.calls.len() - self.started;
        if waiting > 1 && self.batch == 0 && self.is_next_write() {
            self.bytes / self.calls.len() * waiting / 2
        } else {
            0
        }
    }

    /// Returns when interrupted requests may start again.
    pub(super) fn retry_at_ms(&self) -> Option<u64> {
        (self.is_interrupted && self.in_flight == 0).then(|| self.backoff.retry_at_ms())
    }

    /// Frees the table of calls if it is empty and exceeds `kept_bytes_max`.
    pub(super) fn shrink(&mut self, kept_bytes_max: usize) {
        let capacity = self.calls.capacity();
        if self.is_empty() && capacity > KEPT_CALLS && capacity * size_of::<Call>() > kept_bytes_max
        {
            self.calls = VecDeque::new();
        }
    }

    pub(super) fn push(&mut self, call: Call) {
        self.bytes += call.bytes;
        self.calls.push_back(call);
    }

    /// Returns the next operation that the order allows to start, with its ID. The caller must
    /// submit it. `is_stale` disables confirmations, for a read-only connection.
    pub(super) fn start_next(&mut self, now_ms: u64, is_stale: bool) -> Option<(u64, ZnodeOp)> {
        if self.is_interrupted {
            self.retry_at_ms().filter(|retry_at_ms| *retry_at_ms <= now_ms)?;
            (self.is_interrupted, self.started) = (false, 0);
        }
        while !matches!(self.calls.get(self.started)?.state, State::Waiting) {
            self.started += 1;
        }
        let (id, covers) = (self.first_id + self.started as u64, self.next_id());
        let call = &mut self.calls[self.started];
        let op = match call.request.as_ref()? {
            Request::Write(request) if self.batch == 0 => {
                let sequence = self.executed + self.in_flight as u64 + 1;
                ZnodeOp::Write { sequence, writes: Arc::clone(&request.operations) }
            }
            Request::Close if self.started == 0 => ZnodeOp::Close,
            Request::Read(_) | Request::Sync(_) if self.started == 0 => {
                return Some((id, self.start_reads(is_stale)));
            }
            Request::Write(_)
            | Request::Close
            | Request::Read(_)
            | Request::Sync(_)
            | Request::Ping
            | Request::WhoAmI
            | Request::Unknown => return None,
        };
        call.state = State::Started { covers };
        (self.started, self.in_flight) = (self.started + 1, self.in_flight + 1);
        Some((id, op))
    }

    /// Records the result of a write or a close that the state machine has executed.
    pub(super) fn executed(&mut self, id: u64, revision: u64, result: Outcome) {
        self.executed += 1;
        self.succeed(id);
        self.call(id).state = State::Done { revision, result };
    }

    /// Records the results of the first reads of the batch. The other reads start again.
    pub(super) fn found(&mut self, revision: u64, results: Vec<Result<Found, Error>>) {
        self.succeed(self.first_id);
        let (batch, count) = (std::mem::take(&mut self.batch), results.len());
        assert!((1..=batch).contains(&count), "the first reads of a batch have results");
        let mut results = results.into_iter().map(Outcome::Found);
        for call in self.calls.iter_mut().take(batch) {
            call.state =
                results.next().map_or(State::Waiting, |result| State::Done { revision, result });
        }
        self.started = count;
    }

    /// Records that an operation had no effect. Its request gets `result`, or else starts again.
    pub(super) fn interrupt(&mut self, id: u64, result: Option<Outcome>) {
        (self.in_flight, self.is_interrupted) = (self.in_flight - 1, true);
        for call in self.calls.iter_mut().take(std::mem::take(&mut self.batch)) {
            call.state = State::Waiting;
        }
        self.call(id).state =
            result.map_or(State::Waiting, |result| State::Done { revision: 0, result });
    }

    /// Delays the interrupted requests; see [`Backoff::fail`].
    pub(super) fn back_off(&mut self, now_ms: u64, limit_ms: u64) -> bool {
        self.backoff.fail(now_ms, limit_ms)
    }

    /// Removes the first call if it can be answered. `confirmed` is the number of the last
    /// keep-alive that has succeeded.
    pub(super) fn pop_answered(&mut self, confirmed: u64) -> Option<Call> {
        let call = self.calls.pop_front_if(|call| {
            call.has_result() || matches!(call.state, State::Pinged(needed) if needed <= confirmed)
        })?;
        self.first_id += 1;
        self.started = self.started.saturating_sub(1);
        self.bytes -= call.bytes;
        Some(call)
    }

    /// Starts the reads at the front as one batch. A batch that needs no confirmation takes only
    /// the reads that need none.
    fn start_reads(&mut self, is_stale: bool) -> ZnodeOp {
        assert_eq!(self.in_flight, 0, "nothing is in flight beside a batch of reads");
        let confirmed = self.confirmed_below.saturating_sub(self.first_id);
        let catches_up = confirmed == 0 && !is_stale;
        let confirmed = usize::try_from(confirmed).ok().filter(|count| *count > 0);
        let covers = if catches_up { self.next_id() } else { 0 };
        let start = |call: &mut Call| {
            let read = match (&call.request, &call.state) {
                (Some(Request::Read(read)), State::Waiting) => read.clone(),
                (Some(Request::Sync(_)), State::Waiting) => Read::Sync,
                _ => return None,
            };
            call.state = State::Started { covers };
            Some(read)
        };
        let count_max = confirmed.unwrap_or(usize::MAX).min(BATCH_READS_MAX);
        let reads: Vec<Read> = self.calls.iter_mut().take(count_max).map_while(start).collect();
        (self.started, self.batch, self.in_flight) = (reads.len(), reads.len(), 1);
        ZnodeOp::Read { reads, catches_up }
    }

    fn succeed(&mut self, id: u64) {
        self.in_flight -= 1;
        self.backoff.succeed();
        if let State::Started { covers } = self.call(id).state {
            self.confirmed_below = self.confirmed_below.max(covers);
        }
    }

    fn next_id(&self) -> u64 {
        self.first_id + self.calls.len() as u64
    }

    fn call(&mut self, id: u64) -> &mut Call {
        let position = usize::try_from(id - self.first_id).expect("the pipeline is in memory");
        &mut self.calls[position]
    }
}

impl Call {
    /// Returns the request and its result, if the call is a successful read.
    pub(super) fn read_result_mut(&mut self) -> Option<(&Read, &mut Found)> {
        let Some(Request::Read(read)) = &self.request else { return None };
        let State::Done { result: Outcome::Found(Ok(found)), .. } = &mut self.state else {
            return None;
        };
        Some((read, found))
    }

    fn has_result(&self) -> bool {
        matches!(self.state, State::Done { .. })
    }
}
