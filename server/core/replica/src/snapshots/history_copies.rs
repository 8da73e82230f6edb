//! What the leader knows about the members' copies of the history, and what follows from it.
//!
//! | the history is stored by | the leader |
//! | --- | --- |
//! | the leader | lets any other member leave |
//! | a follower | lets any other member leave, and hands over if it lacks history itself |
//! | no member that has answered | lets no member leave |
//! | no member, and all have answered | compacts what is lost |
//!
//! A member can lose its window only through a snapshot or a restart. The leader therefore asks
//! once per term, link and snapshot, and repeats the question until the answer is yes. It first
//! lets the member catch up, because an empty node lacks nothing of its own empty history.
//! A full or corrupt disk can cost the feed at any time, so the leader keeps asking if there is
//! one.

use std::collections::BTreeMap;

use engine::disk::Disk;
use protocol::{Error, ErrorCode, Stat};
use raft::{Link, LogIndex, Micros, NodeId, PeerState, PeerStatus, Raft, RoleKind, RollCall, Term};
use state::{Command, HistoryPart, State};

use super::history_receiver::{EmptyFetch, HistoryReceiver, compaction_advice};
use crate::context::Context;
use crate::handover::Handover;
use crate::input::Outbox;
use crate::space::has_space;
use crate::timing::{HANDOVER_AFTER_US, HISTORY_PROGRESS, PEER_RESPONSE, PROPOSAL_RETRY_US};

/// The attempts to hand over until the history is complete. Each blocks writes briefly.
const HAND_OVERS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct HistoryCopies {
    /// The connected members. Empty unless this node leads.
    members: BTreeMap<NodeId, MemberCopy>,
    compact_at: Micros,
    hand_overs: u32,
    handover: Handover,
}

#[derive(Debug)]
struct MemberCopy {
    /// The term and the link for which this record is valid.
    contact: (Term, Link),
    stage: Stage,
    lack: Option<Lack>,
    /// When a member that has stored the history is asked again.
    recheck_at: Micros,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The member does not replicate the log.
    Lagging,
    /// The member is asked once it has stored the log up to this index.
    CatchingUp(LogIndex),
    /// The pages of the requests from `id_min` on count as answers.
    Asking { id_min: u64, next_at: Micros },
    /// The member has stored the whole history.
    Stored,
}

/// A member's consecutive failures to supply the revision below `before`.
#[derive(Clone, Copy, Debug)]
struct Lack {
    before: u64,
    first_at: Micros,
    last_at: Micros,
}

impl HistoryCopies {
    /// On the leader, asks the members about their history, and hands over if that is due.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        own: &mut HistoryReceiver,
    ) {
        let state = cx.state.read();
        let is_complete = state.missing_history().is_none();
        let has_feed = state.feed().first_revision() < state.feed().window_from();
        drop(state);
        if is_complete {
            self.handover.cancel();
            self.hand_overs = 0;
        }
        if !cx.raft.is_leader_ready() {
            self.handover.cancel();
            return self.members.clear();
        }
        self.observe(cx, own.next_id());
        for (id, copy) in &mut self.members {
            if let Stage::Asking { id_min, next_at } = &mut copy.stage
                && cx.now >= *next_at
            {
                *next_at = cx.deadline(PEER_RESPONSE);
                own.probe(cx, *id, copy.contact.1, *id_min);
            } else if copy.stage == Stage::Stored && has_feed && cx.now >= copy.recheck_at {
                copy.recheck_at = cx.deadline(PEER_RESPONSE);
                own.probe(cx, *id, copy.contact.1, 0);
            }
        }
        if !is_complete {
            self.hand_over(cx);
        }
    }

    /// Records that a member is about to get a snapshot, which replaces its history.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.members.entry(peer).and_modify(|copy| copy.stage = Stage::Lagging);
    }

    /// Records what a member's page says about its history.
    pub(super) fn page_arrived(&mut self, peer: NodeId, id: u64, is_complete: bool) {
        let Some(copy) = self.members.get_mut(&peer) else { return };
        if is_complete && copy.awaits(id) {
            (copy.stage, copy.lack) = (Stage::Stored, None);
        } else if !is_complete && copy.stage == Stage::Stored {
            copy.stage = Stage::Lagging;
        }
    }

    /// Records that a member has supplied none of the revisions that this node lacks.
    pub(super) fn fetch_ended(&mut self, raft: &Raft, fetch: EmptyFetch, now: Micros) {
        let Some(copy) = self.members.get_mut(&fetch.peer) else { return };
        let is_lacking =
            fetch.is_peer_lacking && copy.awaits(fetch.id) || is_beyond_the_log(raft, fetch.peer);
        let earlier = copy.lack.filter(|lack| lack.before == fetch.before);
        let first_at = earlier.map_or(now, |lack| lack.first_at);
        copy.lack = is_lacking.then_some(Lack { before: fetch.before, first_at, last_at: now });
    }

    /// Returns the compaction of the history that no member has, if this node leads.
    pub(super) fn due_compaction(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
    ) -> Option<Command> {
        if !cx.raft.is_leader_ready() || !cx.is_running() || cx.now < self.compact_at {
            return None;
        }
        let revision = cx.state.read().missing_history()?.end;
        let is_lacking = |peer: PeerStatus| {
            self.current(cx, peer.id).and_then(|copy| copy.lack).is_some_and(|lack| {
                lack.before == revision
                    && lack.last_at >= cx.timing.deadline(lack.first_at, HISTORY_PROGRESS)
            })
        };
        if !cx.raft.peers().all(is_lacking) {
            return None;
        }
        self.compact_at = cx.now.plus(PROPOSAL_RETRY_US);
        tracing::warn!("no member has the history below revision {revision}; compacting it");
        Some(if cx.state.read().feed().runs().is_empty() {
            Command::Compact { revision, by_leader: true }
        } else {
            Command::CompactPart { part: HistoryPart::Window, revision }
        })
    }

    /// Fails unless a member other than `node` has stored the whole history, and has answered any
    /// `call`. Requires: this node is the leader.
    pub(super) fn check_other_copy(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        own: &HistoryReceiver,
        node: NodeId,
        call: Option<RollCall>,
    ) -> Result<(), Error> {
        let (state, membership) = (cx.state.read(), cx.raft.membership());
        // A voter that a joint membership removes does not count.
        let mut others = membership.voters.ids.iter().chain(&membership.learners);
        let is_copy = |id: &NodeId| {
            let is_current = *id == cx.raft.id() || self.current(cx, *id).is_some();
            let is_up = call.is_none_or(|call| cx.raft.has_answered(*id, call));
            *id != node && is_current && is_up && self.is_stored(cx.raft, &state, own, *id)
        };
        if others.any(is_copy) {
            return Ok(());
        }
        let problem = format!("node {node} may have the last copy of the history");
        if state.missing_history().is_none() {
            let message = format!(
                "{problem}; wait until `holdfast status` shows that another member has it too, or \
                 give it up with `holdfast compact`"
            );
            return Err(Error::not_done(ErrorCode::Unavailable, message));
        }
        let (code, remedy) = match cx.peers.link(node) {
            None if node != cx.raft.id() => (ErrorCode::BadRequest, "start it on its old data"),
            Some(_) | None => (ErrorCode::Unavailable, "wait"),
        };
        let advice = compaction_advice(&state);
        let message = format!(
            "{problem}; {remedy} until the other members have fetched it, or {advice} to give it up"
        );
        Err(Error::not_done(code, message))
    }

    /// On the leader, returns whether each member is known to have stored the whole history.
    pub(super) fn figures(&self, raft: &Raft, state: &State, own: &HistoryReceiver) -> Vec<Stat> {
        if raft.role() != RoleKind::Leader {
            return Vec::new();
        }
        let figure = |id: NodeId| Stat {
            name: format!("history_stored_{id}"),
            value: u64::from(self.is_stored(raft, state, own, id)),
        };
        raft.membership().members().into_iter().map(figure).collect()
    }

    fn is_stored(&self, raft: &Raft, state: &State, own: &HistoryReceiver, id: NodeId) -> bool {
        if id == raft.id() {
            return own.is_stored(state);
        }
        self.members.get(&id).is_some_and(|copy| copy.stage == Stage::Stored)
    }

    /// Returns a member's record, unless the term or the link has changed since the last tick.
    fn current(&self, cx: &Context<'_, impl Disk, impl Outbox>, id: NodeId) -> Option<&MemberCopy> {
        let contact = (cx.raft.term(), cx.peers.link(id)?);
        self.members.get(&id).filter(|copy| copy.contact == contact)
    }

    /// Follows the members' replication. `id_min` is the ID of this node's next request.
    fn observe(&mut self, cx: &Context<'_, impl Disk, impl Outbox>, id_min: u64) {
        self.members.retain(|id, copy| {
            let contact = cx.peers.link(*id).map(|link| (cx.raft.term(), link));
            cx.raft.membership().contains(*id) && contact == Some(copy.contact)
        });
        for peer in cx.raft.peers() {
            let Some(link) = cx.peers.link(peer.id) else { continue };
            let contact = (cx.raft.term(), link);
            let new = MemberCopy { contact, stage: Stage::Lagging, lack: None, recheck_at: cx.now };
            let copy = self.members.entry(peer.id).or_insert(new);
            copy.stage = match copy.stage {
                _ if peer.state != PeerState::Replicate => Stage::Lagging,
                Stage::Lagging => Stage::CatchingUp(cx.raft.commit_index()),
                Stage::CatchingUp(index) if peer.match_index >= index => {
                    Stage::Asking { id_min, next_at: cx.now }
                }
                Stage::CatchingUp(_) | Stage::Asking { .. } | Stage::Stored => copy.stage,
            };
        }
    }

    /// Transfers leadership to a voter that has the whole history, because most clients read from
    /// the leader.
    fn hand_over(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let is_due = self.handover.is_due(cx.now, cx.now.plus(HANDOVER_AFTER_US));
        if !is_due || self.hand_overs >= HAND_OVERS_MAX {
            return;
        }
        // A voter without space would hand the leadership back.
        let is_suitable = |peer: &PeerStatus| {
            has_space(peer.credit_bytes)
                && self.members.get(&peer.id).is_some_and(|copy| copy.stage == Stage::Stored)
        };
        if let Some(to) = self.handover.attempt(cx.raft, cx.now, is_suitable) {
            self.hand_overs += 1;
            tracing::info!(%to, "this node lacks history: transferring leadership");
        }
    }
}

impl MemberCopy {
    /// Whether the pages of request `id` describe the history that the member has now.
    fn awaits(&self, id: u64) -> bool {
        matches!(self.stage, Stage::Asking { id_min, .. } if id >= id_min)
    }
}

/// On the leader, whether `peer` cannot catch up from the log. It will never supply more history than
/// it does now.
pub(super) fn is_beyond_the_log(raft: &Raft, peer: NodeId) -> bool {
    raft.peers().any(|it| it.id == peer && it.active && it.last_index < raft.log_start().index)
}
