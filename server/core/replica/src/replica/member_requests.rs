//! Routes the requests about members, and holds those that wait for a [`Survey`].
//!
//! The requests that arrive between two ticks share one survey, which the second tick begins.

use std::task::Poll;

use engine::disk::Disk;
use protocol::{Certainty, IfNotLeader, MemberChange, Response};
use raft::{NodeId, RoleKind};

use super::Replica;
use crate::answers::shutting_down;
use crate::context::Requester;
use crate::health::cluster_report;
use crate::input::{Answer, MembersRequest, Outbox, ReplyTo};
use crate::members;
use crate::membership::{JoinRequest, KnownNodes};
use crate::peer_message::{Forward, ForwardReply};
use crate::shutdown::Stop;
use crate::survey::Survey;

/// A request that the leader serves, and that may have to wait for a survey.
pub(super) enum MemberRequest {
    /// A client's request.
    Local(ReplyTo, MembersRequest, KnownNodes),
    /// A peer's request for the member list, after an optional change.
    Forwarded(Requester, Option<MemberChange>),
    /// The request of an empty node to be admitted automatically.
    Join(JoinRequest),
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Forwards a client's request to the leader, or serves it.
    pub(super) fn handle_members(
        &mut self,
        reply_to: ReplyTo,
        mut request: MembersRequest,
        nodes: KnownNodes,
    ) {
        if request == MembersRequest::ListViaLeader && self.should_forward(IfNotLeader::Relay) {
            return self.forwarder.forward_member_list(&mut context!(self), reply_to);
        }
        if let MembersRequest::ChangeViaLeader(change) = request
            && let Some(forward) = Forward::of_change(change)
            && self.should_forward(IfNotLeader::Relay)
        {
            return self.forwarder.forward_member_change(&mut context!(self), reply_to, forward);
        }
        if request == MembersRequest::Transfer(None) && self.raft.transfer_target().is_none() {
            let preferred = self.placement.successor(&self.raft, self.now);
            request = MembersRequest::Transfer(preferred.map(|NodeId(id)| id));
        }
        self.serve_or_hold(MemberRequest::Local(reply_to, request, nodes), None);
    }

    /// Serves the held requests whose surveys allow that, and begins a survey for the new ones.
    pub(super) fn retry_member_requests(&mut self) {
        let mut shared = None;
        for (request, mut survey) in std::mem::take(&mut self.member_requests) {
            if survey.is_none() && self.raft.role() == RoleKind::Leader {
                survey = Some(*shared.get_or_insert_with(|| Survey::begin(&mut context!(self))));
            }
            self.serve_or_hold(request, survey);
        }
    }

    /// Serves a request, or holds it until the next tick.
    pub(super) fn serve_or_hold(&mut self, request: MemberRequest, survey: Option<Survey>) {
        let served = match &request {
            _ if self.raft.role() != RoleKind::Leader => Err(context!(self).not_leader()),
            MemberRequest::Local(reply_to, ask, nodes) => {
                self.serve_local(*ask, nodes, survey).map(|reply| {
                    reply.map(|reply| self.out.answer(*reply_to, Answer::Reply(Box::new(reply))))
                })
            }
            MemberRequest::Forwarded(requester, change) => {
                self.serve_forwarded(*requester, *change, survey)
            }
            MemberRequest::Join(join) => Ok(self.serve_join(join, survey)),
        };
        let error = match served {
            Ok(Poll::Ready(())) => return,
            Ok(Poll::Pending) if self.stop == Stop::No => {
                return self.member_requests.push((request, survey));
            }
            Ok(Poll::Pending) => shutting_down(Certainty::NotDone),
            Err(error) => error,
        };
        match request {
            MemberRequest::Local(reply_to, ..) => context!(self).fail(reply_to, error),
            MemberRequest::Forwarded(requester, _) => context!(self).reject(requester, error),
            MemberRequest::Join(_) => {}
        }
    }

    fn serve_local(
        &mut self,
        request: MembersRequest,
        nodes: &KnownNodes,
        survey: Option<Survey>,
    ) -> Result<Poll<Response>, protocol::Error> {
        match request {
            MembersRequest::List | MembersRequest::ListViaLeader => {
                Ok(Poll::Ready(Response::Members(Box::new(members::list(&context!(self), nodes)))))
            }
            // The removal of a reserved ID needs commands.
            MembersRequest::Change(MemberChange::Remove { .. })
                if !self.levels.allows_commands(&self.state) =>
            {
                Ok(Poll::Pending)
            }
            MembersRequest::Change(change) | MembersRequest::ChangeViaLeader(change) => {
                let proposed = self.propose_change(change, nodes, survey)?;
                if let MembersRequest::Change(MemberChange::Remove { node }) = request
                    && proposed.is_ready()
                {
                    let commands = members::cancel_reservation(&self.state.read(), node);
                    for command in commands {
                        self.push_own(&command);
                    }
                }
                Ok(proposed.map(|()| Response::ChangingMembers))
            }
            MembersRequest::Transfer(node) => {
                members::transfer_leadership(&mut context!(self), node, &self.deadlines)
                    .map(Poll::Ready)
            }
            MembersRequest::Survey => {
                let Some(survey) = survey.filter(|it| it.is_settled(&context!(self))) else {
                    return Ok(Poll::Pending);
                };
                let conditions = self.conditions();
                let mut report =
                    cluster_report((&self.raft, &self.peers), &self.state.read(), conditions);
                survey.correct(&context!(self), &mut report);
                Ok(Poll::Ready(Response::Figures(report.to_stats())))
            }
        }
    }

    fn serve_forwarded(
        &mut self,
        requester: Requester,
        change: Option<MemberChange>,
        survey: Option<Survey>,
    ) -> Result<Poll<()>, protocol::Error> {
        let nodes = KnownNodes::default();
        if let Some(change) = change
            && self.propose_change(change, &nodes, survey)?.is_pending()
        {
            return Ok(Poll::Pending);
        }
        let cx = &mut context!(self);
        let members = Box::new(members::list(cx, &nodes));
        cx.respond(requester, ForwardReply::Members(members));
        Ok(Poll::Ready(()))
    }

    fn serve_join(&mut self, request: &JoinRequest, survey: Option<Survey>) -> Poll<()> {
        let (cx, is_intact) = (&mut context!(self), !self.repair.is_active());
        match survey.filter(|survey| survey.is_settled(cx)) {
            Some(survey) => {
                self.automatic.handle_request(cx, (request, survey), is_intact, &self.snapshots);
            }
            None if self.automatic.is_enabled() => return Poll::Pending,
            None => {}
        }
        Poll::Ready(())
    }

    fn propose_change(
        &mut self,
        change: MemberChange,
        nodes: &KnownNodes,
        survey: Option<Survey>,
    ) -> Result<Poll<()>, protocol::Error> {
        let cx = &mut context!(self);
        members::propose_change(cx, (change, survey), nodes, &self.automatic, &self.snapshots)
    }
}
