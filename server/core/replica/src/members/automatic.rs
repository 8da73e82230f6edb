//! Automatic membership changes: the leader replaces members that have lost their data, and adds
//! new ones (`docs/decisions/0038-automatic-replacement.md`).
//!
//! An empty node dials the members about twice per second, and each handshake becomes a
//! [`JoinRequest`]. The leader takes at most one step per request, and only in response to one, so
//! silence alone never changes the membership. The next step follows from the membership in the
//! log, which lets any later leader continue a replacement:
//!
//! | the requested ID is | step |
//! | --- | --- |
//! | a voter, with another incarnation | demote it to a learner that awaits promotion |
//! | a learner, with another incarnation | record the new incarnation |
//! | a removed member | none |
//! | unknown | add it as a learner that awaits promotion |
//!
//! The [`Promoter`](super::Promoter) does the rest. It also promotes the old incarnation again, if
//! that returns between the first two steps.
//!
//! The conditions in this module keep the leader from giving up a disk too early. Safety does not
//! depend on them or on any clock: voters change by joint consensus (pitfall P33), and a new
//! incarnation counts toward no quorum until it has recovered (P25, P26).

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::Disk;
use raft::{LogIndex, Membership, Micros, NodeId, Raft, RollCall, Voters};
use state::mutant::{self, Mutant};

use super::changes::{
    add_learner, demoted, joining, keep_removed, with_addresses, with_incarnation,
};
use crate::context::Context;
use crate::input::Outbox;
use crate::membership::{JoinRequest, MemberTable};
use crate::report::{AutomaticReport, Obstacle};
use crate::snapshots::SnapshotTransfer;
use crate::survey::Survey;
use crate::timing::SILENCE_US_MAX;

/// The settings for automatic membership changes. The leader's settings apply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberPolicy {
    /// How long a member must have been disconnected from the leader before it is replaced.
    pub replace_after: Micros,
    /// The minimum time between two replacements of one ID.
    pub replace_interval: Micros,
    /// The peer address at which a node with a new ID is added, with `{id}` in place of the ID.
    /// With `None`, only the operator adds members.
    pub add_address: Option<String>,
}

impl MemberPolicy {
    /// The placeholder in [`MemberPolicy::add_address`].
    pub const ID_PLACEHOLDER: &str = "{id}";

    /// A policy that replaces each ID at most once per hour, and adds no members.
    pub fn replacing_after(replace_after: Micros) -> MemberPolicy {
        MemberPolicy { replace_after, replace_interval: Micros(3_600_000_000), add_address: None }
    }

    /// The address at which node `id` is added automatically, if any.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        Some(self.add_address.as_ref()?.replace(Self::ID_PLACEHOLDER, &id.to_string()))
    }
}

/// One automatic membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Demote,
    Replace,
    Add,
}

/// A node that asks this leader to join.
#[derive(Clone, Copy, Debug)]
struct PendingJoin {
    /// The commit index at the node's previous request. A healthy voter has reached it by the next
    /// request.
    commit: LogIndex,
    asked: Micros,
    obstacle: Obstacle,
}

/// The leader's view of the cluster when a request arrives.
#[derive(Clone, Debug)]
struct Situation<'a> {
    now: Micros,
    membership: &'a Membership,
    /// Whether the leader cannot propose a membership change yet.
    is_changing: bool,
    /// Whether a member with another ID than the requested one has stored the whole history.
    has_other_copy: bool,
    /// The connected members, including the leader, and whether each is healthy.
    connected: BTreeMap<NodeId, bool>,
}

/// Replaces and adds members according to a [`MemberPolicy`]. Does nothing without one.
#[derive(Debug, Default)]
pub(crate) struct AutomaticChanges {
    policy: Option<MemberPolicy>,
    /// For each member, the latest time at which it was connected or admitted, or at which this
    /// node became the leader. Empty unless this node leads.
    last_seen: BTreeMap<NodeId, Micros>,
    /// When this leader last proposed a step for each member.
    stepped: BTreeMap<NodeId, Micros>,
    waiting: BTreeMap<NodeId, PendingJoin>,
    /// Memberships up to this index predate this process, so their replacements have no known time.
    history_upto: LogIndex,
    /// The encoded member table of the newest committed membership.
    committed: Option<Bytes>,
    /// When this node saw each ID get a new incarnation. Followers track this too, so that the rate
    /// limit survives a failover.
    replaced: BTreeMap<NodeId, Micros>,
    replacements: u64,
    additions: u64,
}

impl AutomaticChanges {
    /// `history_upto` is the last index of this node's log at startup, or its admission index if
    /// that is higher.
    pub(crate) fn new(policy: Option<MemberPolicy>, history_upto: LogIndex) -> AutomaticChanges {
        AutomaticChanges { policy, history_upto, ..AutomaticChanges::default() }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.policy.is_some()
    }

    pub(crate) fn report(&self) -> AutomaticReport {
        let waiting = self.waiting.iter().map(|(id, node)| (*id, node.obstacle));
        AutomaticReport {
            replacements: self.replacements,
            additions: self.additions,
            waiting: waiting.collect(),
        }
    }

    /// Tracks committed replacements and, on the leader, which members are connected.
    pub(crate) fn tick(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        if !self.is_enabled() {
            return;
        }
        let commit = cx.raft.commit_index();
        if let Some(committed) = cx.raft.membership_at(commit)
            && commit >= self.history_upto
        {
            self.observe_committed(committed, cx.now);
        }
        if !cx.raft.is_leader_ready() {
            self.last_seen.clear();
            self.stepped.clear();
            self.waiting.clear();
            return;
        }
        let membership = cx.raft.membership();
        self.last_seen.retain(|id, _| membership.contains(*id));
        for id in membership.members() {
            let seen = self.last_seen.entry(id).or_insert(cx.now);
            if cx.peers.link(id).is_some() {
                *seen = cx.now;
            }
        }
        self.waiting.retain(|_, node| cx.now.since(node.asked) < SILENCE_US_MAX);
    }

    /// Records that a link has opened or closed, which a tick may not get to see.
    pub(crate) fn link_changed(&mut self, peer: NodeId, now: Micros) {
        self.last_seen.entry(peer).and_modify(|seen| *seen = now);
        self.waiting.remove(&peer);
    }

    /// Takes the next step toward admitting a node, if this node leads and the conditions hold.
    /// `survey` has begun after the request, and is settled. `is_intact` is false while this node
    /// repairs corrupt data.
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        (request, survey): (&JoinRequest, Survey),
        is_intact: bool,
        snapshots: &SnapshotTransfer,
    ) {
        let Some(policy) = &self.policy else { return };
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            return;
        }
        let (node, address) = (request.node.member.id, &request.node.address);
        let (now, commit) = (cx.now, cx.raft.commit_index());
        let previous = self.waiting.remove(&node);
        let target = previous.map_or(commit, |previous| previous.commit);
        let has_other_copy = snapshots.check_other_copy(cx, node, Some(survey.call)).is_ok();
        let situation =
            Situation::of(cx.raft, now, (target, survey.call), is_intact, has_other_copy);
        match self.decide(policy, &situation, request) {
            Ok(None) => {}
            Ok(Some((step, next))) => match cx.raft.propose_membership(next) {
                Ok(_) => {
                    self.proposed(step, request, now);
                    let obstacle = Obstacle::Change;
                    self.waiting.insert(node, PendingJoin { commit, asked: now, obstacle });
                }
                Err(error) => tracing::debug!(%node, %error, "cannot admit the node yet"),
            },
            Err(obstacle) => {
                if previous.map(|previous| previous.obstacle) != Some(obstacle) {
                    tracing::warn!(%node, address, "an empty node is waiting to join: {obstacle}");
                }
                self.waiting.insert(node, PendingJoin { commit, asked: now, obstacle });
            }
        }
    }

    fn observe_committed(&mut self, committed: &Membership, now: Micros) {
        if self.committed.as_ref() == Some(&committed.context) {
            return;
        }
        let Some(context) = self.committed.replace(committed.context.clone()) else { return };
        let before = Membership { context, ..Membership::default() };
        let before = MemberTable::from_membership(&before).unwrap_or_default();
        for info in MemberTable::from_membership(committed).unwrap_or_default().members() {
            if before.get(info.member.id).is_some_and(|old| old.member != info.member) {
                self.replaced.insert(info.member.id, now);
            }
        }
    }

    fn proposed(&mut self, step: Step, request: &JoinRequest, now: Micros) {
        let (node, address) = (request.node.member.id, &request.node.address);
        self.stepped.insert(node, now);
        match step {
            Step::Demote => tracing::warn!(
                %node,
                address,
                "member has lost its data; demoting it to learner in order to replace it"
            ),
            Step::Replace => {
                tracing::warn!(%node, address, "replacing the member with the empty node");
                self.replacements += 1;
                self.last_seen.insert(node, now);
            }
            Step::Add => {
                tracing::info!(%node, address, "adding the new node as a learner");
                self.additions += 1;
            }
        }
    }

    /// Returns the next step for `request` and the resulting membership, or `None` if the node is
    /// already a member. Obstacles that need an operator are reported before those that pass.
    fn decide(
        &self,
        policy: &MemberPolicy,
        situation: &Situation<'_>,
        request: &JoinRequest,
    ) -> Result<Option<(Step, Membership)>, Obstacle> {
        let (current, id) = (situation.membership, request.node.member.id);
        // The table still lists removed members.
        let mut table = MemberTable::from_membership(current).unwrap_or_default();
        let step = match table.get(id) {
            Some(old) if current.contains(id) && old.member == request.node.member => {
                return Ok(None);
            }
            Some(_) if current.is_voter(id) => Step::Demote,
            Some(_) if current.contains(id) => Step::Replace,
            Some(_) if !mutant::is(Mutant::RemovedAddedAgain) => return Err(Obstacle::Removed),
            Some(_) | None => Step::Add,
        };
        check_address(policy, step, request)?;
        if step != Step::Replace
            && current.voters != Voters::by_majority(current.voters.ids.clone())
        {
            return Err(Obstacle::CustomQuorum);
        }
        if step != Step::Add {
            self.check_times(policy, situation, id)?;
        }
        self.check_no_other_change(policy, situation, &table, id)?;
        if step != Step::Add {
            situation.check_other_voters(id)?;
            // The old disk may only be detached, and could still return.
            if !situation.has_other_copy {
                return Err(Obstacle::History);
            }
        }
        table.retain(|id| current.contains(id));
        let table = with_addresses(&table, &request.addresses);
        let next = match step {
            Step::Demote => demoted(current, &table, id),
            Step::Replace => with_incarnation(current, &table, &request.node),
            Step::Add => add_learner(current, &table, &request.node).map_err(|_| Obstacle::Full)?,
        };
        // The other voters are a quorum, so only the limit on learners can be violated.
        next.check().map_err(|_| Obstacle::Full)?;
        Ok(Some((step, keep_removed(current, next))))
    }

    fn check_times(
        &self,
        policy: &MemberPolicy,
        situation: &Situation<'_>,
        id: NodeId,
    ) -> Result<(), Obstacle> {
        if situation.is_within(self.replaced.get(&id), policy.replace_interval) {
            return Err(Obstacle::RateLimit);
        }
        if !self.is_silent(policy, situation, id) && !mutant::is(Mutant::ReplacedWithoutDelay) {
            return Err(Obstacle::Delay);
        }
        Ok(())
    }

    /// Another learner that awaits promotion counts as a change in progress. A learner that has
    /// gone silent does not, or its absence would block all replacements.
    fn check_no_other_change(
        &self,
        policy: &MemberPolicy,
        situation: &Situation<'_>,
        table: &MemberTable,
        id: NodeId,
    ) -> Result<(), Obstacle> {
        let is_in_progress = |other: NodeId| {
            !self.is_silent(policy, situation, other)
                || situation.is_within(self.stepped.get(&other), Micros(SILENCE_US_MAX))
        };
        let mut others = joining(situation.membership, table).filter(|other| *other != id);
        if situation.is_changing || others.any(is_in_progress) {
            return Err(Obstacle::Change);
        }
        Ok(())
    }

    fn is_silent(&self, policy: &MemberPolicy, situation: &Situation<'_>, id: NodeId) -> bool {
        let seen = self.last_seen.get(&id).unwrap_or(&situation.now);
        !situation.connected.contains_key(&id)
            && !situation.is_within(Some(seen), policy.replace_after)
    }
}

impl Situation<'_> {
    /// A peer is healthy if it is not recovering, has acknowledged the log up to `target`, and has
    /// answered `call`. Peers do not report corruption, but a peer acknowledges nothing beyond a
    /// corrupt entry.
    fn of(
        raft: &Raft,
        now: Micros,
        (target, call): (LogIndex, RollCall),
        is_intact: bool,
        has_other_copy: bool,
    ) -> Situation<'_> {
        let membership = raft.membership();
        let peers = raft.peers().filter(|peer| peer.active);
        let peers = peers.map(|peer| {
            let is_current = peer.match_index >= target && raft.has_answered(peer.id, call);
            (peer.id, !peer.is_in_doubt && is_current)
        });
        Situation {
            now,
            membership,
            has_other_copy,
            is_changing: membership.is_joint()
                || raft.membership_index() > raft.commit_index()
                || raft.transfer_target().is_some(),
            connected: peers.chain([(raft.id(), is_intact && raft.faulty().is_empty())]).collect(),
        }
    }

    fn is_within(&self, since: Option<&Micros>, span: Micros) -> bool {
        since.is_some_and(|since| self.now.since(*since) < span.0)
    }

    /// Checks that the connected voters other than `id` are healthy, and are a quorum. A majority
    /// of the current voters is also a majority of the voters without `id`.
    fn check_other_voters(&self, id: NodeId) -> Result<(), Obstacle> {
        let Voters { ids, quorums } = &self.membership.voters;
        let others = ids.iter().filter(|other| **other != id);
        let health: Vec<bool> = others.filter_map(|id| self.connected.get(id).copied()).collect();
        if health.len() < usize::from(quorums.election.max(quorums.commit)) {
            return Err(Obstacle::Quorum);
        }
        if health.contains(&false) { Err(Obstacle::Unhealthy) } else { Ok(()) }
    }
}

/// Checks the address that the node advertises. The transport has verified the node's certificate
/// for the known addresses of its ID or, if there are none, for the advertised address.
fn check_address(policy: &MemberPolicy, step: Step, request: &JoinRequest) -> Result<(), Obstacle> {
    let JoinRequest { node, known_addresses, .. } = request;
    let is_known = known_addresses.contains(&node.address);
    let is_expected = match step {
        Step::Demote | Step::Replace => is_known,
        Step::Add => {
            policy.address_of(node.member.id).as_ref() == Some(&node.address)
                && (is_known || known_addresses.is_empty())
        }
    };
    if is_expected { Ok(()) } else { Err(Obstacle::Address) }
}

/// Whether this node is a learner that awaits promotion, or its promotion is not committed yet.
pub(crate) fn awaits_promotion(raft: &Raft) -> bool {
    let committed = raft.membership_at(raft.commit_index()).unwrap_or(raft.membership());
    let table = MemberTable::from_membership(committed).unwrap_or_default();
    let is_incoming = |outgoing: &Voters| {
        committed.voters.ids.contains(&raft.id()) && !outgoing.ids.contains(&raft.id())
    };
    joining(committed, &table).any(|id| id == raft.id())
        || committed.outgoing.as_ref().is_some_and(is_incoming)
}

#[cfg(test)]
mod tests;
