//! Batches the commands of a turn into one entry and proposes it.

use std::borrow::Cow;

use bytes::BytesMut;
use engine::disk::Disk;
use protocol::{Certainty, ErrorCode};
use raft::{ProposeError, RoleKind};
use state::bytes_reader::length_u32;
use state::{CREDENTIAL_LEVEL, Command, Origin, encode_command, strip_credential};

use crate::answers::shutting_down;
use crate::peer_message::ForwardReply;
use crate::waiters::Waiter;
use crate::{Answer, Outbox, Proposal, Replica, Requester, SpaceNeed, Stop};

/// An entry is proposed once it holds this many bytes. Further commands start a new entry.
const ENTRY_BYTES_TARGET: usize = 256 << 10;

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(crate) fn handle_proposal(&mut self, proposal: Proposal) {
        if self.may_relay(proposal.if_not_leader) {
            return self.relay_command(proposal);
        }
        let Proposal { reply_to, command, room, wait, level, .. } = proposal;
        match self.refusal(command.len(), room, level) {
            Some(error) => self.out.answer(reply_to, Answer::Error(error)),
            None => {
                self.take_command(&command, Some(Waiter { reply_to: Some(reply_to), wait }), None);
            }
        }
    }

    /// Adds an admitted command to the open entry. A peer that forwarded the command is told its
    /// position when the entry is proposed.
    pub(crate) fn take_command(
        &mut self,
        command: &[u8],
        waiter: Option<Waiter>,
        requester: Option<Requester>,
    ) {
        let has_level = self.levels.reached >= CREDENTIAL_LEVEL;
        let command = &*if has_level { Cow::Borrowed(command) } else { strip_credential(command) };
        let bytes = self.entry.bytes() + command.len();
        let has_room = bytes <= self.options.raft.entry_bytes_max as usize;
        if !has_room || !self.entry.accepts(command) {
            self.propose_entry();
        }
        let position = length_u32(self.entry_waiters.len());
        self.entry_requesters.extend(requester.map(|requester| (position, requester)));
        self.push_command(command, waiter);
        if self.entry.bytes() >= ENTRY_BYTES_TARGET {
            self.propose_entry();
        }
    }

    /// Returns the error with which a command of `bytes` bytes must be rejected, if any.
    pub(crate) fn refusal(
        &self,
        bytes: usize,
        room: SpaceNeed,
        level: u16,
    ) -> Option<protocol::Error> {
        if self.stop != Stop::No {
            return Some(shutting_down(Certainty::NotDone));
        }
        if self.raft.role() != RoleKind::Leader {
            return Some(self.not_leader());
        }
        if self.levels.reached < level && self.state.read().level() < level {
            if self.is_replaying() {
                let message =
                    "this node has just started and does not know the cluster's feature level yet";
                return Some(protocol::Error::not_done(ErrorCode::Unavailable, message));
            }
            let message = "a member runs a release that does not support this request; upgrade \
                all members first";
            return Some(protocol::Error::not_done(ErrorCode::UpgradePending, message));
        }
        self.lack_of_room(bytes, room)
    }

    /// Adds a command that the leader itself issues, such as an expiry or a compaction.
    pub(crate) fn push_own(&mut self, command: &Command) {
        let mut encoded = BytesMut::new();
        encode_command(Origin::NONE, command, &mut encoded);
        self.push_command(&encoded, None);
    }

    fn push_command(&mut self, encoded: &[u8], waiter: Option<Waiter>) {
        if self.entry_waiters.is_empty() {
            self.entry.begin(self.wall_ms);
        }
        self.space.take(encoded.len(), self.now);
        self.entry.push(encoded);
        self.entry_waiters.push(waiter);
    }

    pub(crate) fn propose_entry(&mut self) {
        if self.entry_waiters.is_empty() {
            return;
        }
        let waiters = std::mem::take(&mut self.entry_waiters);
        let requesters = std::mem::take(&mut self.entry_requesters);
        let payload = self.entry.finish();
        let is_long = self.state.read().exceeds_budget(&payload, &self.portion);
        let proposed =
            if is_long { self.raft.propose_long(payload) } else { self.raft.propose(payload) };
        match proposed {
            Ok(entry) => {
                self.stage_times.proposed(entry.index, self.now);
                self.waiters.proposed(entry, waiters);
                for (position, requester) in requesters {
                    self.answer_asker(requester, ForwardReply::Placed { entry, position });
                }
            }
            Err(error) => {
                let error = self.why_not_proposed(&error);
                for reply_to in waiters.into_iter().flatten().filter_map(|waiter| waiter.reply_to) {
                    self.out.answer(reply_to, Answer::Error(error.clone()));
                }
                for (_, requester) in requesters {
                    self.refuse_asker(requester, error.clone());
                }
            }
        }
    }

    fn why_not_proposed(&self, error: &ProposeError) -> protocol::Error {
        if matches!(error, ProposeError::NotLeader { .. }) {
            self.not_leader()
        } else if matches!(error, ProposeError::Transferring { .. }) {
            let is_damaged = !self.raft.faulty().is_empty();
            let why = if is_damaged { self.why_nobody_leads() } else { error.to_string() };
            protocol::Error::not_done(ErrorCode::Unavailable, why)
        } else {
            let message = format!("the log is temporarily full: {error}");
            protocol::Error::not_done(ErrorCode::TooManyRequests, message)
        }
    }
}
