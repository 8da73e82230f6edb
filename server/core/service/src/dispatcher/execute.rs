//! Admits, validates and authorizes an operation, and then executes it locally or passes it to the
//! replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use protocol::{
    BulkRequest, Consistency, Error, ErrorCode, IfNotLeader, LogRequest, Request, Response, Scan,
};
use replica::{Input, Proposal, SpaceNeed};
use state::mutant::{self, Mutant};
use state::{Origin, encode_command_ref, set_principal};

use super::inflight::{PendingRequest, Read, Route, Slot};
use super::{Dispatcher, RETRY_AFTER_MS};
use crate::api::kv::KvOp;
use crate::api::op::{Envelope, Op};
use crate::api::sink::ReplySink;
use crate::clients::Closing;
use crate::read::{Query, ReadOnlyTxn};
use crate::service::shutting_down;
use crate::write::{
    KvPlan, Plan, compared_log, is_sheddable, plan, plan_bulk, plan_hide_history, plan_kv, plan_log,
};

impl<S: ReplySink> Dispatcher<S> {
    /// Starts an operation with the ID, size and forwarding policy in `envelope`.
    ///
    /// Requires: the front end has checked [`Dispatcher::has_capacity`].
    #[inline]
    pub(crate) fn start(&mut self, envelope: Envelope, op: Op) {
        let Envelope { id, bytes, if_not_leader } = envelope;
        let pending = PendingRequest::new(id, bytes, op.kind(), Route::Reply);
        match op {
            Op::Request(request) => self.start_request(pending, if_not_leader, request),
            Op::Log(request) => self.start_log(pending, if_not_leader, request),
            Op::Topic(op) => self.start_topic(pending, op),
            Op::Kv(op) => self.start_kv(pending, if_not_leader, op),
            Op::Watch(watch, policy) => self.start_stream(pending, if_not_leader, watch, policy),
            Op::CancelWatch { stream } => {
                self.remove_stream(stream);
                self.out.watch_canceled(id, stream);
                self.count_done(pending);
                self.finish_barriers();
            }
            Op::Bulk(request) if self.start_admin(pending, &request) => {}
            Op::Bulk(request) => self.start_bulk(pending, if_not_leader, &request),
            Op::Lease(op) => self.start_lease(pending, op),
            Op::Progress(policy) => self.start_progress(pending, policy),
            Op::HideHistory { revision } => self.hide_history(pending, if_not_leader, revision),
        }
    }

    pub(super) fn start_request(
        &mut self,
        pending: PendingRequest,
        if_not_leader: IfNotLeader,
        request: Request,
    ) {
        if let Err(error) = self.admit(is_sheddable(&request)) {
            return self.fail(pending, error);
        }
        let (valid, level) = (request.validate(&self.service.limits), self.reachable_level());
        match valid.and_then(|()| plan(request, level, &self.authorizer, &mut self.commands)) {
            Ok(plan) => self.execute(pending, if_not_leader, plan),
            Err(error) => self.reject(pending, error),
        }
    }

    /// Returns the highest feature level that the cluster may reach without an upgrade.
    fn reachable_level(&self) -> u16 {
        self.service.replica.signals.reachable_level.load(Ordering::Relaxed)
    }

    fn start_log(
        &mut self,
        pending: PendingRequest,
        if_not_leader: IfNotLeader,
        request: LogRequest,
    ) {
        let admitted = self.admit(!matches!(request, LogRequest::Write(_)));
        let valid = admitted.and_then(|()| request.validate(&self.service.limits));
        let compared = compared_log(&request);
        match (
            valid.and_then(|()| {
                let caches = (&self.service.merges, &self.service.groups);
                plan_log(request, &self.authorizer, caches, &mut self.commands)
            }),
            compared,
        ) {
            (Ok(Plan::Write { room, level, .. }), Some(log)) => {
                self.propose_encoded(
                    Slot::AppendAfter { pending, log },
                    if_not_leader,
                    room,
                    level,
                );
            }
            (Ok(plan), _) => self.execute(pending, if_not_leader, plan),
            (Err(error), _) => self.reject(pending, error),
        }
    }

    fn hide_history(&mut self, pending: PendingRequest, if_not_leader: IfNotLeader, revision: u64) {
        let admitted = self.admit(false);
        match admitted
            .and_then(|()| plan_hide_history(revision, &self.authorizer, &mut self.commands))
        {
            Ok(plan) => self.execute(pending, if_not_leader, plan),
            Err(error) => self.reject(pending, error),
        }
    }

    fn start_kv(&mut self, pending: PendingRequest, if_not_leader: IfNotLeader, op: KvOp) {
        let admitted = self.admit(op.read_consistency() == Some(Consistency::Linearizable));
        match admitted
            .and_then(|()| plan_kv(op, &self.service.limits, &self.authorizer, &mut self.commands))
        {
            Ok(KvPlan::Read(query, consistency)) => {
                self.execute(pending, if_not_leader, Plan::Read(query, consistency));
            }
            Ok(KvPlan::Write { room, level, query }) => {
                self.propose_encoded(Slot::KvWrite { pending, query }, if_not_leader, room, level);
            }
            Err(error) => self.reject(pending, error),
        }
    }

    fn start_bulk(
        &mut self,
        pending: PendingRequest,
        if_not_leader: IfNotLeader,
        request: &BulkRequest,
    ) {
        let admitted = self.admit(matches!(request, BulkRequest::Leases { .. }));
        let (limits, authorizer) = (&self.service.limits, &self.authorizer);
        match admitted.and_then(|()| plan_bulk(request, limits, authorizer, &mut self.commands)) {
            Ok(plan) => self.execute(pending, if_not_leader, plan),
            Err(error) => self.reject(pending, error),
        }
    }

    /// Fails if the node is stopping, the client is not logged in, or the operation `is_read` and
    /// the read queue is full. Otherwise prepares the authorizer to check the operation.
    #[expect(clippy::inline_always, reason = "the call costs 2 % of the instructions of a get")]
    #[inline(always)]
    pub(super) fn admit(&mut self, is_read: bool) -> Result<(), Error> {
        if self.closing != Closing::No {
            return Err(shutting_down());
        }
        self.check_login_end()?;
        self.authorizer.refresh(&self.service);
        self.is_logged_out = self.authorizer.is_logged_out();
        self.authorizer.check_user()?;
        if !is_read {
            self.authorizer.refresh_leader(&self.service);
        } else if self.is_overloaded() {
            return Err(overloaded());
        }
        Ok(())
    }

    /// Returns whether the node's read queue is full, and this connection has used its share of it.
    #[inline]
    fn is_overloaded(&mut self) -> bool {
        let reads = self.inflight.reads + self.unconfirmed.len();
        self.share.is_queue_full(reads)
            && (self.has_used_share(reads) || mutant::is(Mutant::ReadSharesIgnored))
    }

    #[cold]
    fn has_used_share(&mut self, reads: usize) -> bool {
        let (claim, limit) = (&mut self.inflight.claim, self.service.budget.reads_max());
        self.service.shares.is_exceeded(claim, self.party, reads as u64, limit)
    }

    /// Whether the connection has no unanswered request and no watch.
    pub(crate) fn is_idle(&self) -> bool {
        self.requests() + self.inflight.waiting_watches == 0
    }

    /// Takes the command that was just encoded, and adds the client's identity to the command.
    #[inline]
    pub(super) fn take_command(&mut self) -> Bytes {
        self.has_ordinary_writes = !self.authorizer.awaits_restore()
            || self.has_ordinary_writes && self.inflight.requests + self.inflight.waiting > 0;
        let user = self.authorizer.user();
        if user != 0 {
            set_principal(user, self.authorizer.credential(), &mut self.commands);
        }
        self.commands.split().freeze()
    }

    /// Proposes the command that was just encoded, which waits for no lock.
    pub(super) fn propose_encoded(
        &mut self,
        slot: Slot,
        if_not_leader: IfNotLeader,
        room: SpaceNeed,
        level: u16,
    ) {
        let command = self.take_command();
        let reply_to = self.register(slot);
        let proposal = Proposal {
            reply_to,
            if_not_leader,
            command,
            room,
            wait: None,
            level,
            party: self.party,
        };
        self.inputs.push(Input::Propose(proposal));
    }

    /// Sends a read-only transaction through the log, like any other transaction.
    pub(super) fn propose_read_only(&mut self, pending: PendingRequest, transaction: &ReadOnlyTxn) {
        let (command, operations) = (transaction.command(), Arc::clone(&transaction.operations));
        encode_command_ref(Origin::NONE, &command, &mut self.commands);
        let slot = Slot::Transaction { pending, operations, is_read_only: true };
        self.propose_encoded(slot, transaction.if_not_leader, SpaceNeed::Frees, command.level());
    }

    /// Rejects a request that failed a check against this node's state. That state may lag, so a
    /// permission error is sent only after a read-index confirmation, as for a linearizable read.
    pub(super) fn reject(&mut self, pending: PendingRequest, error: Error) {
        if error.code != ErrorCode::PermissionDenied || mutant::is(Mutant::DenialNotConfirmed) {
            return self.fail(pending, error);
        }
        let generation = self.authorizer.generation();
        let reply_to = self.register(Slot::Denial { pending, error: Box::new(error), generation });
        self.inputs.push(Input::Read(reply_to));
    }

    pub(super) fn execute(
        &mut self,
        pending: PendingRequest,
        if_not_leader: IfNotLeader,
        plan: Plan,
    ) {
        match plan {
            Plan::Write { room, wait, level, operations } => {
                let command = self.take_command();
                let slot = if wait.as_ref().is_some_and(|wait| wait.wait_ms != Some(0)) {
                    if let Err(error) = self.check_waiting(pending.bytes) {
                        return self.fail(pending, error);
                    }
                    Slot::Acquire(pending)
                } else if let Some(operations) = operations {
                    let pending = pending.holding(&operations);
                    Slot::Transaction { pending, operations, is_read_only: false }
                } else {
                    Slot::One(pending)
                };
                let reply_to = self.register(slot);
                let proposal = Proposal {
                    reply_to,
                    if_not_leader,
                    command,
                    room,
                    wait,
                    level,
                    party: self.party,
                };
                self.inputs.push(Input::Propose(proposal));
            }
            Plan::Read(Query::Watch(watch), consistency) => {
                self.open_watch(pending, watch, consistency);
            }
            Plan::Read(Query::ReadOnly(mut transaction), _) => {
                let pending = pending.holding(&transaction.operations);
                transaction.if_not_leader = if_not_leader;
                // Only the log orders a transaction after the connection's unanswered writes.
                // It is never shed, so it must not overfill the node's read queue either.
                if self.inflight.has_non_reads() || self.is_overloaded() {
                    return self.propose_read_only(pending, &transaction);
                }
                self.queue_read(Read { pending, query: Query::ReadOnly(transaction) });
            }
            Plan::Read(query, consistency) => {
                if let Query::Scan(Scan { revision: revision @ 1.., .. }) = query {
                    self.inputs.push(Input::Scan { revision });
                }
                match consistency {
                    Consistency::Linearizable => self.queue_read(Read { pending, query }),
                    Consistency::Stale => self.answer_stale(Read { pending, query }),
                }
            }
            Plan::KeepAlive { session } => {
                if let Err(error) = self.check_session(session) {
                    return self.reject(pending, error);
                }
                let reply_to = self.register(Slot::One(pending));
                self.inputs.push(Input::KeepAlive { reply_to, if_not_leader, session });
            }
            Plan::Status => {
                let reply_to = self.register(Slot::One(pending));
                self.inputs.push(Input::Status(reply_to));
            }
            Plan::Figures => {
                let reply_to = self.register(Slot::One(pending));
                self.inputs.push(Input::Figures(reply_to));
            }
            Plan::Members(ask) => {
                let reply_to = self.register(Slot::One(pending));
                let nodes = self.service.gate.lock().nodes();
                self.inputs.push(Input::Members { reply_to, ask, nodes });
            }
            Plan::Ping => self.reply(pending, &Response::Pong),
        }
    }

    /// Fails unless the client may keep this session alive.
    fn check_session(&self, session: u64) -> Result<(), Error> {
        self.authorizer.check_current()?;
        if self.authorizer.is_open() {
            return Ok(());
        }
        let owner = self.service.replica.read_state().session(session).map_or(0, |it| it.user);
        self.authorizer.check_session(owner)
    }
}

fn overloaded() -> Error {
    let message = "node is overloaded; retry later";
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}
