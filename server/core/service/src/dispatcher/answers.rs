//! Turns the replica's answers into replies.

use std::sync::Arc;

use protocol::{
    BulkRequest, BulkResponse, Error, ErrorCode, LogResponse, Operation, Response, kind,
};
use raft::Micros;
use replica::{Answer, LatencyBreakdown, ReplyTo};
use state::{AbortReason, Outcome, TreeOutcome};

use super::Dispatcher;
use super::inflight::{PendingRequest, Read, Slot, Waiter};
use crate::access::authorizer::restoring::overtaken_by_restore;
use crate::api::kv::{KvResult, List};
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::authenticator::permissions_changed;
use crate::clients::Closing;
use crate::limits::counters::Requests;
use crate::read::{KvQuery, Query, TxnRecord, abort_error};
use crate::service::shutting_down;
use crate::write::reply_for;

impl<S: ReplySink> Dispatcher<S> {
    /// Drains the connection's queue and handles its messages: answers from the replica, and
    /// wakeups for waiting watches.
    pub fn receive(&mut self) {
        let mut messages = std::mem::take(&mut self.messages);
        self.registration.queue.take_messages(&mut messages);
        // Handle watch wakeups first. An answer may start a progress request, which must know of
        // every watch that has pending events.
        for wakeup in messages.wakeups.drain(..) {
            self.handle_wakeup(wakeup);
        }
        // This node has applied the entries that it answers, so it knows of any earlier restore.
        self.authorizer.refresh(&self.service);
        let is_overtaken = self.has_ordinary_writes && self.authorizer.awaits_restore();
        for (to, mut answer) in messages.answers.drain(..) {
            if is_overtaken && matches!(answer, Answer::Outcome(_) | Answer::Written { .. }) {
                answer = Answer::Error(overtaken_by_restore());
            }
            self.handle_answer(to, answer);
        }
        self.messages = messages;
    }

    /// Fails the requests that certainly had no effect, after the replica has ended.
    pub(super) fn fail_outstanding(&mut self) {
        self.inputs.clear();
        for read in std::mem::take(&mut self.unconfirmed) {
            self.fail(read.pending, shutting_down());
        }
        for number in self.inflight.without_effect(self.closing) {
            let to = ReplyTo::new(self.registration.client, number);
            self.handle_answer(to, Answer::Error(shutting_down()));
        }
    }

    #[inline]
    fn handle_answer(&mut self, to: ReplyTo, answer: Answer) {
        if let Answer::Took(breakdown) = answer {
            return self.log_slow(self.inflight.pending(to.request), to.since, breakdown);
        }
        match self.inflight.remove(to.request) {
            // Slots are reused, so a second answer could otherwise reach another request.
            None | Some(Slot::Free { .. }) => {
                assert_ne!(self.closing, Closing::No, "the replica answers a request once");
            }
            Some(Slot::One(pending) | Slot::Acquire(pending)) => {
                self.complete(pending.since(to.since), answer);
            }
            Some(Slot::Transaction { pending, operations, .. }) => {
                self.complete_transaction(pending.since(to.since), operations, answer);
            }
            Some(Slot::AppendAfter { pending, log }) => {
                self.complete_append_after(pending.since(to.since), &log, answer);
            }
            Some(Slot::Produce(pending)) => self.complete_produce(pending.since(to.since), answer),
            Some(Slot::Quota { pending, change }) => {
                self.complete_quota(pending.since(to.since), &change, answer);
            }
            Some(Slot::Lease { pending, stage }) => {
                self.continue_lease(pending.since(to.since), stage, answer);
            }
            Some(Slot::Znode { pending, stage }) => {
                self.continue_znodes(pending.since(to.since), stage, answer);
            }
            Some(Slot::KvWrite { pending, query }) => {
                self.complete_kv_write(pending.since(to.since), query, answer);
            }
            Some(Slot::Denial { pending, error, generation }) => {
                self.complete_denial(pending, *error, generation, answer);
            }
            Some(Slot::Reads(reads)) => self.confirm_reads(reads, to.since, &answer),
            Some(Slot::Fetch { waiter: Waiter::Watch(key), fetch }) => {
                self.finish_watch_fetch(key, *fetch, answer);
            }
            Some(Slot::Run { key, run, bytes }) => self.finish_run_fetch(key, &run, bytes, answer),
            Some(Slot::Fetch { waiter: Waiter::Request(pending), fetch }) => {
                // If the read skipped the read-index confirmation, this disk fetch was its first
                // contact with the replica. Measure its latency from the fetch.
                let pending = if pending.since.0 == 0 { pending.since(to.since) } else { pending };
                self.finish_fetch(pending, *fetch, answer, to.since);
            }
            Some(Slot::Progress(pending)) => {
                if let Answer::Error(error) = answer {
                    return self.fail(pending, error);
                }
                self.begin_barrier(self.service.revision(), pending);
            }
            Some(Slot::LocalWatch { pending, watch }) => {
                if let Answer::Error(error) = answer {
                    return self.fail(pending, error);
                }
                self.open_local_watch(pending, *watch);
            }
            Some(Slot::Watches(keys)) => self.confirm_watches(&keys, &answer),
        }
    }

    pub(super) fn complete(&mut self, pending: PendingRequest, answer: Answer) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other answers belong to reads")]
        let response = match answer {
            Answer::Error(error) => Response::Error(error),
            Answer::Outcome(Outcome::Forbidden(denial)) => {
                self.authorizer.refresh(&self.service);
                let error = self.authorizer.explain(denial);
                self.is_logged_out |= error.code == ErrorCode::Unauthenticated;
                Response::Error(error)
            }
            // A bulk request is idempotent, so a lease that already exists or has already ended is
            // a success, too.
            Answer::Outcome(
                Outcome::Imported { is_applied: true }
                | Outcome::Lease(_)
                | Outcome::MetadataSet { .. }
                | Outcome::Tree(TreeOutcome::Done { .. }),
            ) if BulkRequest::has_kind(pending.kind) => {
                return self.reply_value(pending, OpResult::Bulk(BulkResponse::Done));
            }
            Answer::Outcome(Outcome::Appended { revision, position, .. })
                if pending.kind == kind::LOG_WRITE =>
            {
                return self.complete_log_write(pending, revision, position);
            }
            Answer::Outcome(Outcome::Transaction { revision, .. })
                if pending.kind == kind::LOG_WRITE =>
            {
                return self.complete_log_write(pending, revision, 0);
            }
            Answer::Outcome(outcome) => reply_for(outcome),
            Answer::Alive { ttl_ms } => Response::SessionAlive { ttl_ms },
            Answer::Status(status) => Response::Status(status),
            Answer::Reply(reply) => *reply,
            other => unreachable!("{other:?} answers a request that is not a read"),
        };
        self.reply(pending, &response);
    }

    /// Adds the log's last position to the error of an append that required another one.
    fn complete_append_after(&mut self, pending: PendingRequest, log: &[u8], answer: Answer) {
        let Answer::Outcome(Outcome::TransactionUndone {
            why: why @ AbortReason::LogChanged, ..
        }) = answer
        else {
            return self.complete(pending, answer);
        };
        let last = self.service.replica.read_state().log(log).map_or(0, |log| log.last());
        let error = abort_error(0, why);
        let message = format!("{}; it is {last}", error.message);
        self.reply(
            pending,
            &Response::Error(Error { message, last_position: Some(last), ..error }),
        );
    }

    fn complete_log_write(&mut self, pending: PendingRequest, revision: u64, number: u64) {
        let bytes_max = self.service.limits.value_bytes_max;
        self.reply_value(
            pending,
            OpResult::Log(LogResponse::Written { revision, number, bytes_max }),
        );
    }

    /// Handles the replica's answer to a transaction. If the transaction was applied, queues a read
    /// that builds its results from the MVCC history.
    fn complete_transaction(
        &mut self,
        pending: PendingRequest,
        operations: Arc<[Operation]>,
        answer: Answer,
    ) {
        let outcome = if let Answer::Outcome(outcome) = answer { Some(outcome) } else { None };
        let Some(record) = outcome.and_then(|outcome| TxnRecord::of(operations, outcome)) else {
            return self.complete(pending, answer);
        };
        self.confirmed.push(Read { pending, query: Query::Transaction(record) });
    }

    /// Handles the replica's answer to a key-value write. If the outcome does not determine the
    /// result, queues `query`, which builds the result from the MVCC history.
    fn complete_kv_write(
        &mut self,
        pending: PendingRequest,
        query: Option<Box<KvQuery>>,
        answer: Answer,
    ) {
        let Answer::Outcome(outcome) = answer else { return self.complete(pending, answer) };
        let query = query.and_then(|mut query| query.set_outcome(outcome).then_some(query));
        let result = match (query, outcome) {
            (Some(mut query), _) => match query.result_from_outcome() {
                Some(result) => result,
                None => return self.confirmed.push(Read { pending, query: Query::Kv(query) }),
            },
            (None, Outcome::Put { revision } | Outcome::Transaction { revision, .. }) => {
                KvResult::Put { revision, previous: None }
            }
            (None, Outcome::Deleted { revision, deleted }) => {
                KvResult::Delete { revision, deleted, previous: List::new() }
            }
            (None, _) => return self.complete(pending, answer),
        };
        self.reply_value(pending, OpResult::Kv(result));
    }

    /// Completes a request that was denied locally, now that this node has caught up with the
    /// leader. The denial stands if the permissions are unchanged. Otherwise the client gets a
    /// retryable error.
    fn complete_denial(
        &mut self,
        pending: PendingRequest,
        denial: Error,
        generation: Option<u64>,
        answer: Answer,
    ) {
        self.authorizer.refresh(&self.service);
        let error = if let Answer::Error(error) = answer {
            error
        } else if self.authorizer.generation() == generation {
            denial
        } else {
            permissions_changed()
        };
        self.fail(pending, error);
    }

    /// Logs a slow request, without its key or value. `since` is when it reached the replica.
    fn log_slow(
        &self,
        pending: Option<PendingRequest>,
        since: Micros,
        breakdown: LatencyBreakdown,
    ) {
        let counters = &self.service.clients.counters;
        let now = counters.requests.last_turn();
        let Some(pending) = pending else { return };
        let Some(suppressed) = counters.slow.limiter.try_acquire(now) else { return };
        let ms = |us: u64| us / 1_000;
        tracing::warn!(
            request = Requests::name_of(pending.kind),
            bytes = pending.bytes,
            client = self.source().address.map(tracing::field::display),
            took_ms = ms(now.0.saturating_sub(since.0)),
            turn_ms = ms(breakdown.turn),
            disk_ms = ms(breakdown.disk),
            peers_ms = ms(breakdown.peers),
            applying_ms = ms(breakdown.applying),
            left_out = suppressed,
            "slow request"
        );
    }

    /// Logs a read that fetched values from disk, if the read was slow. `fetched` is the time at
    /// which the values were requested.
    pub(super) fn log_slow_fetch(&self, pending: PendingRequest, fetched: Micros) {
        let counters = &self.service.clients.counters;
        let now = counters.requests.last_turn();
        if pending.since.0 > 0
            && now.0.saturating_sub(pending.since.0) >= counters.slow.threshold_us
        {
            let disk = now.0.saturating_sub(fetched.0);
            let peers = fetched.0.saturating_sub(pending.since.0);
            let breakdown = LatencyBreakdown { disk, peers, ..LatencyBreakdown::default() };
            self.log_slow(Some(pending), pending.since, breakdown);
        }
    }
}
