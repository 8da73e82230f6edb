//! Routes client requests and peer messages to the components.

use bytes::Bytes;
use engine::disk::Disk;
use protocol::{Certainty, IfNotLeader, MemberChange, Response};
use raft::{Link, NodeId, RoleKind, StepError};
use state::{CommandRef, LEVEL_MIN, open_command};
use support::availability::Availability;

use super::Replica;
use super::member_requests::MemberRequest;
use crate::answers::shutting_down;
use crate::context::Requester;
use crate::forwarder::{Forwarder, PeerResponse};
use crate::input::{AcquireWait, Answer, Input, Outbox, Proposal, ReplyTo};
use crate::members;
use crate::membership::Member;
use crate::peer_message::{Forward, INCOMPATIBLE_HINT, PeerMessage, SpaceNeed};
use crate::quotas::Claimant;
use crate::repair::FetchReply;
use crate::replays::FeedRead;
use crate::sessions::Renewal;
use crate::shutdown::Stop;
use crate::snapshots::{ChunkRequest, ReceivedChunk};
use crate::survey::handle_probe;
use crate::waiters::Waiter;

/// A leader contradicts committed entries only if a forced vote has made the cluster lose them.
const FORCED_VOTE_ADVICE: &str = ". If the cluster was recovered with `holdfast member force-vote`, \
    this node has writes that the cluster has lost; stop it and run `holdfast member rebuild`";

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(super) fn handle_input(&mut self, input: Input) {
        match input {
            Input::Propose(mut proposal) => {
                proposal.reply_to = proposal.reply_to.arrived(self.clock.arrived());
                self.schedule_local(proposal);
            }
            Input::Read(reply_to)
            | Input::KeepAlive { reply_to, .. }
            | Input::ProvisionalKeepAlive { reply_to, .. }
            | Input::LeaseTimer { reply_to, .. }
                if self.stop != Stop::No =>
            {
                let error = shutting_down(Certainty::NotDone);
                self.out.answer(reply_to, Answer::Error(error));
            }
            Input::Read(reply_to) => self.reads.open(reply_to.arrived(self.clock.arrived())),
            Input::Scan { revision } => self.compactor.pin(revision),
            Input::FinishPurge => self.compactor.finish_purge(),
            Input::JobFinished => {}
            Input::AwaitHistory { reply_to, revision } => {
                self.snapshots.await_history(reply_to, revision, self.now);
            }
            Input::Fetch { reply_to, wanted, pin } => {
                let reply_to = reply_to.arrived(self.clock.arrived());
                self.values.fetch(&mut self.engine, reply_to, wanted);
                // Release the pin: the engine's read now keeps the values' log files from being
                // reused.
                drop(pin);
            }
            Input::FetchFeed { reply_to, run, wanted, pin } => {
                self.replays.push(FeedRead { reply_to, run, wanted, pin });
            }
            Input::KeepAlive { reply_to, if_not_leader, session } => {
                self.keep_alive(reply_to, if_not_leader, Renewal::regular(session));
            }
            Input::ProvisionalKeepAlive { reply_to, session } => {
                self.keep_alive(reply_to, IfNotLeader::Relay, Renewal::provisional(session));
            }
            Input::LeaseTimer { reply_to, request } => {
                if self.should_forward(IfNotLeader::Relay) {
                    self.forwarder.forward_lease_timer(&mut context!(self), reply_to, request);
                } else {
                    self.reads.open_lease(reply_to, request);
                }
            }
            Input::Memory(sample) => {
                self.scheduler.limit_queue(sample.request_bytes_max);
                self.memory.observe(sample);
            }
            Input::Status(reply_to) => {
                let status = Box::new(self.node_status());
                self.out.answer(reply_to, Answer::Status(status));
            }
            Input::Figures(reply_to) => {
                let figures = Response::Figures(self.figures());
                self.out.answer(reply_to, Answer::Reply(Box::new(figures)));
            }
            // Ignore a failed send: the requester of the report may have stopped waiting.
            Input::Report(to) => drop(to.send(Box::new(self.report()))),
            Input::Members { reply_to, ask, nodes } => self.handle_members(reply_to, ask, nodes),
            Input::Join(request) => self.serve_or_hold(MemberRequest::Join(*request), None),
            Input::PeerUp { peer, incarnation, known, link, advertise } => {
                self.peers.up(Member { id: peer, incarnation }, known, link, advertise);
                self.peers.set_linked_at(peer, self.now);
                self.automatic.link_changed(peer, self.now);
                members::check_corrupt_entries(&mut context!(self));
                self.raft.peer_up(peer, link);
                self.levels.announce(&mut context!(self), peer, link);
                members::disconnect_replaced(&mut context!(self));
                self.out.leader(self.peers.leader_hint(&self.raft));
            }
            Input::PeerLost { peer, link } => self.handle_lost_link(peer, link),
            // A follower may still take this node for the leader. Without a rejection, it would
            // report an unknown outcome when the link closes.
            Input::Peer { from, link, message: PeerMessage::Relay { id, .. } }
                if self.stop == Stop::Settling =>
            {
                let requester = Requester { peer: from, link, id };
                context!(self).reject(requester, shutting_down(Certainty::NotDone));
            }
            // Ignore other peer messages in the last phase of a shutdown. Otherwise a busy leader
            // would keep appending to this node's log, and the shutdown would never finish.
            Input::Peer { .. } | Input::PeerPart { .. } if self.stop == Stop::Settling => {}
            Input::Peer { from, link, message } => self.handle_peer(from, link, message),
            Input::PeerPart { from, link } => self.raft.partial_message_received(from, link),
            Input::Stop => self.request_shutdown(),
        }
    }

    fn handle_lost_link(&mut self, peer: NodeId, link: Link) {
        self.peers.lost(peer, link);
        self.automatic.link_changed(peer, self.now);
        self.raft.peer_lost(peer, link);
        self.forwarder.fail_link(&mut context!(self), peer, link);
    }

    /// Handles the first message on a link, and its repetitions after a raise.
    ///
    /// The hello of a release below [`LEVEL_MIN`] may offer a supported protocol version. The link
    /// counts as lost at once, so that no vote or acknowledgement of such a peer reaches Raft.
    fn handle_levels(&mut self, peer: NodeId, link: Link, state: u16, supported: u16) {
        let is_new = self.peers.set_level(peer, link, supported);
        if supported >= LEVEL_MIN {
            self.levels.observe(state);
            return self.clock.report(&mut context!(self), peer);
        }
        if is_new {
            tracing::warn!(
                %peer,
                "rejected a peer that supports feature level {supported}, but this node needs \
                 {LEVEL_MIN}: {INCOMPATIBLE_HINT}"
            );
        }
        self.out.close(peer, link);
        self.handle_lost_link(peer, link);
    }

    fn keep_alive(&mut self, reply_to: ReplyTo, if_not_leader: IfNotLeader, renewal: Renewal) {
        if self.should_forward(if_not_leader) {
            self.forwarder.forward_keep_alive(&mut context!(self), reply_to, renewal);
        } else {
            self.reads.open_keep_alive(reply_to, renewal);
        }
    }

    /// Whether this node should forward the request to the leader.
    pub(super) fn should_forward(&self, if_not_leader: IfNotLeader) -> bool {
        if_not_leader == IfNotLeader::Relay
            && self.stop == Stop::No
            && self.raft.role() != RoleKind::Leader
    }

    pub(super) fn handle_proposal(&mut self, proposal: Proposal) {
        if self.should_forward(proposal.if_not_leader) {
            let waits = proposal.wait.as_ref().is_some_and(|wait| wait.wait_ms != Some(0));
            if self.is_too_far_behind(waits) {
                return context!(self).fail(proposal.reply_to, Availability::Behind.error());
            }
            return self.forwarder.forward_command(&mut context!(self), proposal);
        }
        let claimant = proposal.sender().map(|sender| (self.raft.id(), sender));
        let Proposal { reply_to, command, room, wait, level, .. } = proposal;
        match self.rejection(&command, (room, claimant), level) {
            Some(error) => self.out.answer(reply_to, Answer::Error(error)),
            None => {
                self.add_command(&command, Some(Waiter { reply_to: Some(reply_to), wait }), None);
            }
        }
    }

    /// Decides whether to accept a command. Returns the error for the client, or `None` if the
    /// command is accepted and must be added.
    fn rejection(
        &mut self,
        command: &[u8],
        need: (SpaceNeed, Option<Claimant>),
        level: u16,
    ) -> Option<protocol::Error> {
        let cx = context!(self);
        let check_level = || self.levels.rejection(&cx, level, self.applier.is_replaying());
        let check_growth =
            |is_full| self.capacity.admit(&cx, (&self.memory, is_full), command, need);
        let rejection = self.proposer.rejection(&cx, command.len(), check_level, check_growth);
        let is_new_leader = self.applier.applied().term != cx.raft.term();
        // Only a write of a log has this level, so other commands are not decoded for the check.
        let decoded =
            (level >= state::LOG_LEVEL).then(|| state::open_command(command).ok()).flatten();
        let advance = decoded.and_then(|it| cx.state.read().cursor_advance(it.operations()));
        let rejection = rejection
            .or_else(|| self.proposer.append_rejection(command, is_new_leader, &self.clock))
            .or_else(|| self.cursor_order.rejection(advance?))
            .or_else(|| self.quotas.admit(&cx, command));
        if let (Some(advance), None) = (advance, &rejection) {
            self.cursor_order.record(advance, self.applier.applied().index, cx.raft.last_index());
        }
        rejection
    }

    /// Adds an admitted command to the entry being built, and proposes entries as they fill up.
    pub(super) fn add_command(
        &mut self,
        command: &[u8],
        waiter: Option<Waiter>,
        requester: Option<Requester>,
    ) {
        if !self.proposer.fits(command) {
            self.propose_entry();
        }
        self.proposer.push(&self.clock, command, waiter, requester);
        if self.proposer.is_full() {
            self.propose_entry();
        }
    }

    /// On a slow link, heartbeats wait behind bulk data, so it postpones an election. An empty
    /// reply delays nothing, and a former leader may send such replies forever.
    fn bulk_data_arrived(&mut self, from: NodeId, link: Link, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.raft.partial_message_received(from, link);
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm per message")]
    fn handle_peer(&mut self, from: NodeId, link: Link, message: PeerMessage) {
        let requester = |id| Requester { peer: from, link, id };
        match message {
            PeerMessage::Raft(message) => {
                if let Err(error) = self.raft.step(from, link, message) {
                    let is_conflict = matches!(
                        error,
                        StepError::ReplacesMatched { .. } | StepError::ContradictsMatched { .. }
                    );
                    let advice = if is_conflict { FORCED_VOTE_ADVICE } else { "" };
                    tracing::warn!(
                        %from,
                        %error,
                        "peer violated the protocol; closing its connection{advice}"
                    );
                    self.out.close(from, link);
                }
            }
            PeerMessage::SnapshotAck { send, offset, reuse_upto } => {
                let request = ChunkRequest { offset, reuse_upto };
                self.snapshots.handle_request(&mut context!(self), from, link, send, request);
            }
            PeerMessage::SnapshotChunk { send, offset, total, bytes } => {
                self.bulk_data_arrived(from, link, &bytes);
                let chunk = ReceivedChunk { offset, total, bytes };
                self.snapshots.handle_chunk(&mut context!(self), from, send, chunk);
                self.snapshots.check_memory(&mut context!(self), &self.memory);
            }
            PeerMessage::HistoryPull { id, before, received } => {
                self.snapshots.handle_history_pull(requester(id), before, received, self.now);
            }
            PeerMessage::HistoryPage { id, is_complete, bytes } => {
                self.bulk_data_arrived(from, link, &bytes);
                self.snapshots.handle_history_page(from, id, is_complete, bytes, self.now);
            }
            PeerMessage::FeedPull { id, after, until } => {
                self.snapshots.handle_feed_pull(requester(id), after..until);
            }
            PeerMessage::FeedRun { id, held_from, bytes } => {
                self.bulk_data_arrived(from, link, &bytes);
                let (cx, writer) = (&mut context!(self), &mut self.run_writer);
                self.snapshots.handle_feed_run(cx, writer, id, held_from, bytes);
            }
            PeerMessage::DiscardRequest => {
                self.snapshots.handle_discard_request(&mut context!(self), from, link);
            }
            PeerMessage::DiscardPermit { snapshot_bytes } => {
                if self.snapshots.handle_discard_permit(&context!(self), from, snapshot_bytes) {
                    self.recovery.request_discard(self.levels.in_effect());
                }
            }
            PeerMessage::SnapshotGone { send } => {
                self.snapshots.handle_gone(&mut context!(self), from, send);
            }
            PeerMessage::ValuePull { id, key, revision } => {
                self.values.serve(&mut context!(self), requester(id), &key, revision);
            }
            PeerMessage::Value { id, value } => {
                let reply = value.map_or(FetchReply::Refusal, FetchReply::Value);
                self.handle_value_reply(from, id, reply);
            }
            PeerMessage::ValueLater { id } => {
                self.handle_value_reply(from, id, FetchReply::Later);
            }
            PeerMessage::EntriesPull { id, term, first, last } => {
                self.repair.serve_entries(&mut context!(self), requester(id), (term, first, last));
            }
            PeerMessage::Entries { id, batches } => {
                self.repair.handle_entries_reply(&mut context!(self), from, id, &batches);
            }
            PeerMessage::Levels { state, supported } => {
                self.handle_levels(from, link, state, supported);
            }
            PeerMessage::StateHash { index, hash } => {
                self.self_check.handle_hash(&context!(self), from, index, hash);
            }
            PeerMessage::Readiness { can_lead } => {
                self.placement.handle_readiness(from, can_lead, self.now);
            }
            PeerMessage::Health(health) => self.peers.set_health(from, link, health, self.now),
            PeerMessage::Clock(report) => {
                self.clock.handle_report(&context!(self), (from, link), report);
            }
            PeerMessage::LinkProbe(probe) => handle_probe(&mut context!(self), from, probe),
            PeerMessage::Memory(report) => self.memory.handle_report(from, report),
            PeerMessage::Relay { id, relay } => self.schedule_forwarded(requester(id), relay),
            PeerMessage::Relayed { id, relayed } if Forwarder::is_stop(id, &relayed) => {
                self.forwarder.handle_stop(&mut context!(self), from, link);
            }
            PeerMessage::Relayed { id, relayed } => {
                let placed = self.forwarder.handle_reply(
                    &mut context!(self),
                    PeerResponse { from, id, relayed },
                    self.applier.index(),
                    &mut self.waiters,
                    &self.stage_times,
                );
                if let Some(placed) = placed {
                    self.scheduler.place(placed);
                }
            }
            PeerMessage::Hello(_) | PeerMessage::Refused { .. } => {
                tracing::warn!(
                    %from,
                    "ignoring a handshake message on an established peer connection"
                );
            }
        }
    }

    fn handle_value_reply(&mut self, from: NodeId, id: u64, reply: FetchReply) {
        if let Some(read) = self.repair.handle_value_reply(&mut context!(self), from, id, reply) {
            self.deliver(read);
        }
    }

    /// Handles a request that a peer forwarded to this node.
    pub(super) fn handle_forward(&mut self, requester: Requester, relay: Forward) {
        let (need, wait_ms, command) = match relay {
            Forward::Command { room, sender, wait_ms, command } => {
                ((room, sender.map(|sender| (requester.peer, sender))), wait_ms, command)
            }
            Forward::KeepAlive { .. }
            | Forward::ProvisionalKeepAlive { .. }
            | Forward::LeaseTimer(_)
                if self.stop != Stop::No =>
            {
                return context!(self).reject(requester, shutting_down(Certainty::NotDone));
            }
            Forward::KeepAlive { session } => {
                return self.reads.open_forwarded(requester, Renewal::regular(session));
            }
            Forward::ProvisionalKeepAlive { session } => {
                return self.reads.open_forwarded(requester, Renewal::provisional(session));
            }
            Forward::LeaseTimer(request) => {
                return self.reads.open_forwarded_lease(requester, request);
            }
            Forward::Scan { revision } => return self.compactor.pin(revision),
            Forward::FeedFits { revision } => {
                return self.compactor.handle_feed_fits(requester.peer, revision, self.now);
            }
            Forward::Members => {
                return self.serve_or_hold(MemberRequest::Forwarded(requester, None), None);
            }
            Forward::Promote { node } => {
                let change = MemberChange::Promote { node };
                return self.serve_or_hold(MemberRequest::Forwarded(requester, Some(change)), None);
            }
            Forward::Remove { node } => {
                let change = MemberChange::Remove { node };
                return self.serve_or_hold(MemberRequest::Forwarded(requester, Some(change)), None);
            }
        };
        let decoded = match open_command(&command) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(
                    from = %requester.peer,
                    %error,
                    "peer forwarded a malformed command; closing its connection"
                );
                return self.out.close(requester.peer, requester.link);
            }
        };
        if let Some(error) = self.rejection(&command, need, decoded.command.level()) {
            return context!(self).reject(requester, error);
        }
        let wait = if let CommandRef::LockAcquire { name, .. } = decoded.command {
            let (session, sequence) = (decoded.origin.session, decoded.origin.sequence);
            let name = Bytes::copy_from_slice(name);
            Some(AcquireWait { session, sequence, name, wait_ms: Some(wait_ms) })
        } else {
            None
        };
        let waiter = wait.map(|wait| Waiter { reply_to: None, wait: Some(wait) });
        self.add_command(&command, waiter, Some(requester));
    }
}
