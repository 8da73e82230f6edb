//! Confirms reads with the replica, and answers them from the state.

use std::mem;
use std::sync::Arc;

use protocol::{Certainty, Error, ErrorCode, Response};
use raft::Micros;
use replica::{Answer, Input};
use state::State;

use super::inflight::{PendingRequest, Read, Slot};
use super::{Dispatcher, UNWRITTEN_BYTES_MAX, no_memory};
use crate::budget::SMALL_BYTES;
use crate::op_result::OpResult;
use crate::read::{Fetch, KvQuery, KvStep, MissingValues, Query, QueryStep, View, answer_exceeds};
use crate::service::Service;
use crate::sink::ReplySink;

/// The state lock is released after about this many bytes of replies, so that the replica never
/// waits long to apply entries.
pub(super) const LOCKED_BYTES: usize = 64 << 10;
/// The number of gets whose keys are searched in the index together.
const PREFETCHED_GETS: usize = 64;

impl<S: ReplySink> Dispatcher<S> {
    /// Requests the pending read-index confirmations. All linearizable reads since the last call
    /// share one confirmation, and all unconfirmed watches share another.
    #[inline]
    pub(super) fn request_confirmation(&mut self) {
        if self.cursors.has_unconfirmed() {
            self.request_watch_confirmation();
        }
        if !self.unconfirmed.is_empty() {
            self.request_read_confirmation();
        }
    }

    /// Queues a linearizable read. If this node is the only voter, the read can skip the read-index
    /// confirmation.
    #[inline]
    pub(super) fn queue_read(&mut self, read: Read) {
        if self.is_sole_voter() {
            self.confirmed.push(read);
        } else {
            self.unconfirmed.push(read);
        }
    }

    #[inline(never)]
    fn request_read_confirmation(&mut self) {
        let reads = mem::take(&mut self.unconfirmed);
        let reply_to = self.register(Slot::Reads(reads));
        self.inputs.push(Input::Read(reply_to));
    }

    /// Whether this node is the only voter. Its state is then always current, so linearizable reads
    /// need no read-index confirmation.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.service.is_sole_voter()
    }

    pub(super) fn confirm_reads(&mut self, reads: Vec<Read>, since: Micros, answer: &Answer) {
        if let Answer::Error(error) = answer {
            let reply = Response::Error(error.clone());
            return reads.iter().for_each(|read| self.reply(read.pending, &reply));
        }
        for Read { pending, query } in reads {
            self.confirmed.push(Read { pending: pending.since(since), query });
        }
    }

    /// Whether a read is ready to be answered from the state, and the output buffer has room for
    /// its reply.
    #[inline]
    pub(super) fn may_answer_read(&self) -> bool {
        !self.confirmed.is_empty() && self.has_output_room()
    }

    /// Answers the reads whose read index is confirmed, while the output buffer has room. Any later
    /// state is also linearizable for these reads, so the state is unlocked between batches.
    #[inline]
    pub(super) fn answer_reads(&mut self) {
        while !self.is_unfinished && self.may_answer_read() {
            self.answer_batch();
            // Report large output to the memory budget now. Small output can wait until the front
            // end calls `account`.
            if self.unwritten_bytes() >= SMALL_BYTES {
                self.account(self.input_bytes);
            }
        }
    }

    /// Answers a batch of reads whose read index is confirmed, under one lock of the state. The
    /// batch has at least one read.
    pub(super) fn answer_batch(&mut self) {
        let end = self.unwritten_bytes_max().min(self.unwritten_bytes() + LOCKED_BYTES);
        let service = Arc::clone(&self.service);
        let state = service.replica.state.read();
        self.confirmed.prefetch(&state, &service.replica.reader, PREFETCHED_GETS);
        while let Some(mut read) = self.confirmed.pop() {
            self.answer_from(&service, &state, &mut read);
            if self.is_unfinished || self.unwritten_bytes() >= end {
                break;
            }
        }
    }

    /// Answers a stale read from this node's applied state.
    ///
    /// After a restart without a quorum, that state may be older than it was before the restart.
    /// The node then answers only gets of existing keys, so that it never wrongly reports a key as
    /// absent, and only if its permissions cannot have changed since.
    pub(super) fn answer_stale(&mut self, read: &mut Read) {
        let service = Arc::clone(&self.service);
        let state = service.replica.state.read();
        let exists = || read.query.current_key().is_some_and(|key| state.get(key).is_some());
        if service.is_known(&state)
            || self.authorizer.may_decide_early(&service, &state) && exists()
        {
            return self.answer_from(&service, &state, read);
        }
        let message = "this node does not know the commit index yet: it has not caught up with a \
            leader since it started";
        self.fail(read.pending, Error::not_done(ErrorCode::Unavailable, message));
    }

    /// Answers a read, or requests the values that it needs from disk.
    fn answer_from(&mut self, service: &Service, state: &State, read: &mut Read) {
        let pending = read.pending;
        self.authorizer.refresh_from(state);
        if let Err(error) = self
            .authorizer
            .check_query(&read.query)
            .and_then(|()| self.authorizer.check_lease_query(state, &read.query))
        {
            self.is_logged_out |= error.code == ErrorCode::Unauthenticated;
            // A transaction has already been applied at this point, so the error must say so,
            // although the client may no longer read the results.
            let is_done = matches!(read.query, Query::Transaction(_));
            let certainty = if is_done { Certainty::Done } else { error.certainty };
            return self.fail(pending, Error { certainty, ..error });
        }
        if self.share.is_nearly_full() && answer_exceeds(state, &read.query, SMALL_BYTES) {
            return self.fail(pending, no_memory());
        }
        let view = View { state, reader: &service.replica.reader, now_ms: self.cluster_time_ms() };
        if let Query::Kv(query) = &mut read.query {
            return self.answer_kv(&view, pending, query);
        }
        match view.answer(pending.id, &read.query, &mut self.out) {
            QueryStep::Answered => self.count_done(pending),
            QueryStep::Found(reply) => self.reply(pending, &reply),
            QueryStep::Unfinished(query) => self.interrupt(Read { pending, query }),
            QueryStep::Lacks(fetch) => self.fetch(fetch, |fetch| Slot::Fetch { pending, fetch }),
            QueryStep::Waits(_) => unreachable!("watches are served as cursors"),
        }
    }

    /// Queues an unfinished read behind the other reads, and lets other tasks run before its next
    /// step.
    fn interrupt(&mut self, read: Read) {
        self.confirmed.push(read);
        self.is_unfinished = true;
    }

    /// Runs one step of a key-value query. A query that needs further steps is moved out of `query`.
    fn answer_kv(&mut self, view: &View<'_>, pending: PendingRequest, query: &mut Box<KvQuery>) {
        self.building_bytes -= query.bytes();
        let step = query.step(view);
        if let Some(revision) = query.take_pin() {
            self.inputs.push(Input::Scan { revision });
        }
        // Allow a larger result for a write than for a read when memory is short, because the write
        // has already taken effect.
        let bytes_max = if query.is_applied() { UNWRITTEN_BYTES_MAX } else { SMALL_BYTES };
        let lacks_memory = query.bytes() > bytes_max && self.share.is_nearly_full();
        let shortage = || self.no_memory_for(query.bytes());
        match step.and_then(|step| if lacks_memory { Err(shortage()) } else { Ok(step) }) {
            Ok(KvStep::Done(result)) => self.reply_value(pending, OpResult::Kv(result)),
            Ok(KvStep::Unfinished) => {
                self.building_bytes += query.bytes();
                self.interrupt(Read { pending, query: Query::Kv(mem::take(query)) });
            }
            Ok(KvStep::Lacks(mut missing)) => {
                self.building_bytes += query.bytes();
                self.fetching_bytes += missing.bytes();
                let ((wanted, pin), query) = (missing.take_requests(), mem::take(query));
                let reply_to =
                    self.register(Slot::KvFetch { pending, query, missing: Box::new(missing) });
                self.inputs.push(Input::Fetch { reply_to, wanted, pin });
            }
            Err(error) => self.fail(pending, query.explain(error)),
        }
    }

    /// Returns the error for a result that has grown to `bytes` while memory is short. A result that
    /// has itself taken half of the budget gets no retry delay, because a retry would exhaust the
    /// budget again.
    #[cold]
    fn no_memory_for(&self, bytes: usize) -> Error {
        let bytes_max = self.service.budget.bytes_max();
        if (bytes as u64) < bytes_max / 2 {
            return no_memory();
        }
        let message = format!(
            "the result needs more than {bytes} bytes, and --client-bytes-max is {bytes_max}; read \
             the range in pages"
        );
        Error::not_done(ErrorCode::TooManyRequests, message)
    }

    /// Hands the values from disk to a key-value query, and queues its next step.
    pub(super) fn finish_kv_fetch(
        &mut self,
        pending: PendingRequest,
        mut query: Box<KvQuery>,
        missing: &MissingValues,
        answer: Answer,
    ) {
        self.fetching_bytes -= missing.bytes();
        let filled = if let Answer::Values(values) = answer {
            query.fill(missing, values)
        } else if let Answer::Error(error) = answer {
            Err(error)
        } else {
            unreachable!("a fetch returns values")
        };
        match filled {
            // A long range lets the waiting reads run between its steps, because its next fetch may
            // fill the output limit again.
            Ok(()) if query.has_more_items() => {
                self.confirmed.push(Read { pending, query: Query::Kv(query) });
            }
            // Queue a complete range ahead of the reads that have not started. Otherwise all of
            // those reads would fetch their values before the first result reaches the output,
            // whose size limit pauses further reads.
            Ok(()) => self.confirmed.push_front(Read { pending, query: Query::Kv(query) }),
            Err(error) => {
                self.building_bytes -= query.bytes();
                self.fail(pending, query.explain(error));
            }
        }
    }

    /// Asks the replica to read the values that a reply lacks.
    pub(super) fn fetch(&mut self, mut fetch: Fetch, slot: impl FnOnce(Box<Fetch>) -> Slot) {
        self.fetching_bytes += fetch.bytes();
        let (wanted, pin) = fetch.take_requests();
        let reply_to = self.register(slot(Box::new(fetch)));
        self.inputs.push(Input::Fetch { reply_to, wanted, pin });
    }

    /// Completes a reply with the values from disk.
    pub(super) fn finish_fetch(&mut self, fetch: Fetch, answer: Answer) -> Response {
        self.fetching_bytes -= fetch.bytes();
        if let Answer::Error(error) = answer {
            return fetch.fail(error);
        }
        let Answer::Values(values) = answer else { unreachable!("a fetch returns values") };
        fetch.finish(values)
    }
}
