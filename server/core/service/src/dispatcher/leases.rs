//! Executes the steps of lease operations; [`crate::api::lease`] defines them.

use protocol::{Error, IfNotLeader};
use replica::{Answer, Input};
use state::mutant::{self, Mutant};
use state::{LeaseCommand, LeaseOutcome, Outcome, Verb};

use super::Dispatcher;
use super::inflight::{PendingRequest, Read, Slot};
use crate::api::lease::{LeaseOp, Stage, Step};
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::clients::Closing;
use crate::read::Query;
use crate::service::shutting_down;
use crate::write::{Plan, plan_lease_command};

impl<S: ReplySink> Dispatcher<S> {
    pub(super) fn start_lease(&mut self, pending: PendingRequest, op: LeaseOp) {
        let is_read = matches!(op, LeaseOp::TimeToLive { .. } | LeaseOp::List);
        let admitted = self.admit(is_read).and_then(|()| self.authorizer.check_current());
        if let Err(error) = admitted.and_then(|()| self.authorizer.check_restored()) {
            return self.fail(pending, error);
        }
        self.take_lease_step(pending, op.first_step(self.authorizer.is_open()));
    }

    /// Continues a lease operation with the replica's answer to its current stage.
    pub(super) fn continue_lease(&mut self, pending: PendingRequest, stage: Stage, answer: Answer) {
        let revision = self.service.revision();
        let step = match (answer, stage) {
            (Answer::ReadNow, Stage::Authorize { id }) => {
                self.check_renewal(id).map_or_else(Step::Fail, |()| Step::Await(Stage::renew(id)))
            }
            (Answer::LeaseTimer(timer), _) => stage.after_timer(timer, revision),
            (Answer::Outcome(Outcome::Lease(outcome)), _) => {
                Step::Reply(stage.after_command(outcome, revision))
            }
            (failure, _) => return self.complete(pending, failure),
        };
        self.take_lease_step(pending, step);
    }

    fn take_lease_step(&mut self, pending: PendingRequest, step: Step) {
        match step {
            Step::Reply(reply) => self.reply_value(pending, OpResult::Lease(reply)),
            Step::Fail(error) => self.fail(pending, error),
            Step::Await(_) | Step::Read(_) if self.closing != Closing::No => {
                self.fail(pending, shutting_down());
            }
            Step::Read(query) => self.queue_read(Read { pending, query: Query::Lease(query) }),
            Step::Await(stage @ Stage::Authorize { .. }) => {
                let reply_to = self.register(Slot::Lease { pending, stage });
                self.inputs.push(Input::Read(reply_to));
            }
            Step::Await(stage @ Stage::Timer { request, .. }) => {
                let reply_to = self.register(Slot::Lease { pending, stage });
                self.inputs.push(Input::LeaseTimer { reply_to, request });
            }
            Step::Await(stage @ Stage::Command(command)) => {
                self.propose_lease_command(pending, stage, command);
            }
            Step::Await(stage @ Stage::Renewal(timer)) => {
                let session = timer.session;
                if mutant::is(Mutant::LeaseRenewalNotLogged) {
                    let reply = stage.after_command(LeaseOutcome::Renewed { session }, 0);
                    return self.reply_value(pending, OpResult::Lease(reply));
                }
                self.propose_lease_command(pending, stage, LeaseCommand::Renew { session });
            }
        }
    }

    fn propose_lease_command(
        &mut self,
        pending: PendingRequest,
        stage: Stage,
        command: LeaseCommand,
    ) {
        self.authorizer.refresh(&self.service);
        let (room, level) = match plan_lease_command(command, &self.authorizer, &mut self.commands)
        {
            Ok(Plan::Write { room, level, .. }) => (room, level),
            Ok(plan) => unreachable!("a command is planned as a write, not as {plan:?}"),
            Err(error) => return self.fail(pending, error),
        };
        self.propose_encoded(Slot::Lease { pending, stage }, IfNotLeader::Relay, room, level);
    }

    /// Fails unless the client may write all keys of the lease.
    fn check_renewal(&mut self, id: i64) -> Result<(), Error> {
        let state = self.service.replica.read_state();
        self.authorizer.refresh_from(&state);
        self.authorizer.check_lease_keys(&state, Verb::Write, state.lease_session(id))
    }
}
