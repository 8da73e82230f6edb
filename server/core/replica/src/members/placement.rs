//! Moves leadership to the healthy voter with the highest priority. Voting is unchanged, so any
//! voter can lead while the preferred ones are down.
//!
//! The leader sees whether a voter stores entries, but not whether it could serve clients. A follower
//! with a priority therefore reports its readiness, and is healthy only while those reports arrive.
//!
//! Each leader change restarts the session TTLs, so leadership must not flap. A *move* is a change to
//! a leader with a higher priority, or a failed attempt at one. Every node counts the moves that it
//! observes, and starts none while there were two in the last hour. A preferred node that keeps
//! failing thus causes at most five leader changes per hour: three failures, and two moves.

use std::collections::BTreeMap;
use std::task::Poll;

use engine::disk::Disk;
use protocol::Stat;
use raft::{Lane, LogIndex, Micros, NodeId, PeerState, PeerStatus, Raft};
use state::State;

use super::{Chosen, confirm_quorum};
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::space::has_space;
use crate::survey::Survey;
use crate::timing::{PEER_RESPONSE, POLL_INTERVAL_US};

/// How long a voter must have been healthy before leadership moves to it.
const HEALTHY_FOR_US: u64 = 30_000_000;
const MOVES_MAX: usize = 2;
const MOVES_PERIOD_US: u64 = 3_600_000_000;

/// Decides when leadership moves, and to which voter.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The priorities above 0, as of the last tick.
    priorities: Vec<(u64, u32)>,
    /// The last known leader.
    leader: Option<NodeId>,
    /// When each of the last moves stops counting, oldest first.
    moves: [Micros; MOVES_MAX],
    /// Whether the next move carries out a change of the priorities, and therefore does not count.
    is_move_requested: bool,
    /// Whether this node has started a transfer whose outcome is still open.
    is_transferring: bool,
    /// On the leader, the voters that have a priority above 0, replicate the log and are ready.
    candidates: BTreeMap<NodeId, Candidate>,
    /// The peers whose last report said that they can lead, and when that report arrived.
    ready_at: BTreeMap<NodeId, Micros>,
    /// The last report that this node sent, and when.
    reported: Option<(bool, Micros)>,
}

/// How well a voter keeps up with the log.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    /// Since when the voter has stored every target in time.
    healthy_since: Option<Micros>,
    /// The index that the voter must store next, and since when.
    target: (LogIndex, Micros),
    /// An entry that was proposed to test the voter's disk, which an idle cluster does not use.
    probe: Option<LogIndex>,
    /// The survey that must confirm the voter's links, once it has stored that entry.
    survey: Option<Survey>,
}

impl Placement {
    /// Observes the leader and the voters. On the leader, starts a transfer if one is due. On a
    /// follower, reports whether this node `can_lead`.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, can_lead: bool) {
        self.observe_leader(cx.raft, cx.now);
        self.load_priorities(cx);
        self.report_readiness(cx, can_lead);
        if self.priorities.is_empty() || !cx.raft.is_leader_ready() {
            return self.candidates.clear();
        }
        self.observe_voters(cx.raft, cx.now, cx.timing.limit_us(PEER_RESPONSE));
        let own = self.priority(cx.raft.id());
        let Some(best) = self.successor(cx.raft, cx.now).filter(|it| self.priority(*it) > own)
        else {
            return;
        };
        let candidate = self.candidates.get_mut(&best).expect("a successor is a candidate");
        let is_proven = candidate.healthy_since.is_some_and(|it| cx.now >= it.plus(HEALTHY_FOR_US));
        if !is_proven || !cx.is_running() || !is_stable(cx.raft) {
            (candidate.probe, candidate.survey) = (None, None);
            return;
        }
        let Some(probe) = candidate.probe else {
            candidate.probe = cx.raft.propose_noop().ok().map(|entry| entry.index);
            return;
        };
        if !cx.raft.peers().any(|peer| peer.id == best && peer.match_index >= probe) {
            return;
        }
        let current = candidate.survey.filter(|survey| !survey.is_over(cx));
        let survey = *candidate.survey.insert(current.unwrap_or_else(|| Survey::begin(cx)));
        let voters = &cx.raft.membership().voters;
        let quorum = confirm_quorum(cx, voters, Some(Chosen::Leader(best)), survey);
        if matches!(quorum, Ok(Poll::Ready(()))) && cx.raft.transfer(Some(best)).is_ok() {
            tracing::info!(to = %best, "transferring leadership to a voter with a higher priority");
            self.is_transferring = true;
            self.candidates.remove(&best);
        }
    }

    /// Records a follower's report. A negative report restarts the follower's waiting time.
    pub(crate) fn handle_readiness(&mut self, from: NodeId, can_lead: bool, now: Micros) {
        if can_lead {
            self.ready_at.insert(from, now);
        } else {
            self.ready_at.remove(&from);
            self.candidates.remove(&from);
        }
    }

    /// On the leader, returns the healthy voter with the highest priority above 0. During a backoff,
    /// only voters that do not outrank this node qualify.
    pub(crate) fn successor(&self, raft: &Raft, now: Micros) -> Option<NodeId> {
        let is_backing_off = self.backoff_us(now) > 0;
        let priority_max = if is_backing_off { self.priority(raft.id()) } else { u32::MAX };
        let healthy = self.candidates.iter().filter_map(|(id, it)| Some((*id, it.healthy_since?)));
        let eligible = healthy.filter(|(id, _)| self.priority(*id) <= priority_max);
        let best = eligible.max_by_key(|(id, since)| (self.priority(*id), now.since(*since)));
        best.map(|(id, _)| id)
    }

    /// Returns the priorities and any backoff, as statistics.
    pub(crate) fn figures(&self, state: &State, now: Micros) -> Vec<Stat> {
        let priorities = state.metadata().priorities();
        let priorities = priorities.map(|(node, it)| (format!("priority_{node}"), u64::from(it)));
        let backoff_ms = Some(self.backoff_us(now).div_ceil(1_000)).filter(|ms| *ms > 0);
        let figures = priorities.chain(backoff_ms.map(|ms| ("priority_backoff_ms".to_owned(), ms)));
        figures.map(|(name, value)| Stat { name, value }).collect()
    }

    fn priority(&self, NodeId(id): NodeId) -> u32 {
        self.priorities.iter().find(|(node, _)| *node == id).map_or(0, |(_, priority)| *priority)
    }

    /// How long no move may start.
    fn backoff_us(&self, now: Micros) -> u64 {
        self.moves[0].0.saturating_sub(now.0)
    }

    /// Follows a change of the priorities, which also ends a backoff.
    fn load_priorities(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        let state = cx.state.read();
        if state.metadata().priorities().eq(self.priorities.iter().copied()) {
            return;
        }
        self.priorities = state.metadata().priorities().collect();
        self.moves = Default::default();
        let highest = cx.raft.membership().voters.ids.iter().map(|id| self.priority(*id)).max();
        self.is_move_requested = self.leader.is_some_and(|it| Some(self.priority(it)) < highest);
    }

    /// On a follower with a priority, sends a report if the last one is outdated or due again.
    fn report_readiness(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>, can_lead: bool) {
        let is_current =
            |(sent, at): (bool, Micros)| sent == can_lead && cx.now < at.plus(POLL_INTERVAL_US);
        if self.priority(cx.raft.id()) == 0 || self.reported.is_some_and(is_current) {
            return;
        }
        if let Some((leader, link)) = cx.peers.leader(cx.raft) {
            cx.out.send(leader, link, Lane::Urgent, PeerMessage::Readiness { can_lead });
            self.reported = Some((can_lead, cx.now));
        }
    }

    fn observe_leader(&mut self, raft: &Raft, now: Micros) {
        let Some(leader) = raft.leader().filter(|_| raft.transfer_target().is_none()) else {
            return;
        };
        let former = self.leader.replace(leader).unwrap_or(leader);
        let was_attempted = std::mem::take(&mut self.is_transferring);
        let is_move = was_attempted || self.priority(leader) > self.priority(former);
        if !is_move || std::mem::take(&mut self.is_move_requested) {
            return;
        }
        self.moves.rotate_left(1);
        self.moves[MOVES_MAX - 1] = now.plus(MOVES_PERIOD_US);
        if let backoff_s @ 1.. = self.backoff_us(now) / 1_000_000 {
            tracing::warn!(
                backoff_s,
                "priorities have moved leadership twice within an hour, and will not move it again \
                 for a while; check the preferred nodes, or use `holdfast member transfer`"
            );
        }
    }

    /// A healthy voter stores a committed entry, and repeats its report, within `lag_us_max`.
    fn observe_voters(&mut self, raft: &Raft, now: Micros, lag_us_max: u64) {
        // The probe commits like any entry, so a voter that does not store it stops being healthy.
        let next = (raft.commit_index(), now);
        let voters = &raft.membership().voters.ids;
        self.candidates.retain(|id, _| voters.contains(id));
        self.ready_at.retain(|_, at| now <= at.plus(lag_us_max));
        for peer in raft.peers().filter(|peer| voters.contains(&peer.id)) {
            let is_ready = self.ready_at.contains_key(&peer.id);
            if self.priority(peer.id) == 0 || !is_ready || !is_replicating(&peer) {
                self.candidates.remove(&peer.id);
                continue;
            }
            let new = Candidate { healthy_since: None, target: next, probe: None, survey: None };
            let candidate = self.candidates.entry(peer.id).or_insert(new);
            if now.0 > candidate.target.1.0 + lag_us_max {
                *candidate = new;
            } else if peer.match_index >= candidate.target.0 {
                candidate.healthy_since.get_or_insert(now);
                candidate.target = next;
            }
        }
    }
}

/// Whether a voter is responsive, replicates the log, may vote and has disk space.
fn is_replicating(peer: &PeerStatus) -> bool {
    peer.active
        && !peer.is_in_doubt
        && peer.state == PeerState::Replicate
        && has_space(peer.credit_bytes)
}

/// Whether the membership and the leadership are settled, and an election quorum is reachable.
fn is_stable(raft: &Raft) -> bool {
    let membership = raft.membership();
    let can_vote = |it: &PeerStatus| it.active && !it.is_in_doubt && membership.is_voter(it.id);
    let votes = 1 + raft.peers().filter(can_vote).count();
    !membership.is_joint()
        && raft.membership_index() <= raft.commit_index()
        && raft.transfer_target().is_none()
        && votes >= usize::from(membership.voters.quorums.election)
}
