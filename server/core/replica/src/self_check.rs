//! Detects corruption of the in-memory state, in two ways:
//!
//! - Each tick rehashes some items of the state ([`State::check`](state::State::check)). A pass
//!   rehashes all items once.
//! - Replicas compare state hashes. Once a second the leader sends its hash at some entry. Every
//!   member then sends its own hash at that entry to all others, and compares the hashes.
//!
//! A node quarantines its state if its own pass fails or a majority of the voters agrees on another
//! hash. A quarantined state is not read, changed or checkpointed, and a leader transfers
//! leadership. The replica then stops, and the process starts a new one from the newest checkpoint
//! and the log, as after a crash. No acknowledged write is lost.
//!
//! If no majority agrees, all nodes reload their states. A node that still differs afterwards exits
//! and leaves the decision to the operator.

use std::collections::{BTreeMap, VecDeque};

use engine::disk::Disk;
use raft::{Lane, LogIndex, Membership, Micros, NodeId};
use state::mutant::{self, Mutant};
use state::{CheckStatus, State};

use crate::context::Context;
use crate::error::{Finding, ReplicaError, StateReloads};
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::timing::{CHECK_INTERVAL_US, HASH_REPORT, SILENCE_US_MAX};

/// Minimum number of items verified per tick: a few hundredths of a millisecond of work.
const TICK_ITEMS_MIN: usize = 256;
/// Each tick verifies at least this fraction (1/N) of the keys. A pass over the whole state
/// therefore finishes even if the state keeps growing.
const TICK_ITEMS_DIVISOR: usize = 50_000;

/// The state hash is recorded at every index that is a multiple of this.
const HASH_INTERVAL_ENTRIES: u64 = 64;
/// Maximum number of entries for which a node keeps its own hash, or its peers' hashes. It cannot
/// join the comparison for an older entry.
const HASHES_MAX: usize = 256;

/// One hash comparison: the state hashes that members have reported for one log index.
#[derive(Debug)]
struct Round {
    since: Micros,
    hashes: BTreeMap<NodeId, u128>,
}

/// The result of a hash comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    /// The comparison is undecided: this node has no hash of its own yet, or too few voters have
    /// reported one.
    Open,
    /// A majority of the voters has the same state hash as this node.
    Agreed,
    /// A majority of the voters agrees on a state hash that differs from this node's.
    Minority,
    /// No majority agrees on a hash.
    Split,
}

impl Round {
    fn verdict(&self, me: NodeId, membership: &Membership, waits: bool) -> Verdict {
        let Some(own) = self.hashes.get(&me) else { return Verdict::Open };
        let voters = membership.members().into_iter().filter(|id| membership.is_voter(*id));
        let voters: Vec<NodeId> = voters.collect();
        let mut groups = BTreeMap::<u128, usize>::new();
        for hash in voters.iter().filter_map(|voter| self.hashes.get(voter)) {
            *groups.entry(*hash).or_default() += 1;
        }
        let reported = groups.values().sum();
        // The number of voters among which a majority is needed: all of them until the wait for
        // hashes times out, and afterwards only those that have reported a hash.
        let count = if waits { voters.len() } else { reported };
        match groups.iter().max_by_key(|(_, same)| **same) {
            // A single hash cannot be compared.
            _ if reported < 2 => Verdict::Open,
            Some((hash, same)) if 2 * same > count && hash == own => Verdict::Agreed,
            Some((_, same)) if 2 * same > count => Verdict::Minority,
            Some((_, same)) if 2 * (same + count - reported) <= count => Verdict::Split,
            _ => Verdict::Open,
        }
    }
}

/// The progress of state verification, and the hashes that members have reported.
#[derive(Debug, Default)]
pub(crate) struct SelfCheck {
    /// The state hashes at recent indexes.
    hashes: VecDeque<(LogIndex, u128)>,
    /// The last log index for which this node, as leader, started a hash comparison.
    last_started: LogIndex,
    next_round: Micros,
    /// The log index at which the leader has requested this node's state hash. `None` once the hash
    /// has been reported.
    requested: Option<LogIndex>,
    rounds: BTreeMap<LogIndex, Round>,
    /// How often this node has finished verifying every item of its state.
    passes: u64,
    finding: Option<Finding>,
    renewals: StateReloads,
}

impl SelfCheck {
    /// `renewals` counts the reloads of the state by this process.
    pub(crate) fn new(renewals: StateReloads) -> SelfCheck {
        SelfCheck { renewals, ..SelfCheck::default() }
    }

    /// Records the state hash after the entry at `index`, if one is due. None is recorded while a
    /// large delete is being purged, because computing it would visit the unpurged keys.
    pub(crate) fn applied(&mut self, index: LogIndex, state: &State) {
        if !index.0.is_multiple_of(HASH_INTERVAL_ENTRIES) || state.unpurged() > 0 {
            return;
        }
        if self.hashes.len() == HASHES_MAX {
            self.hashes.pop_front();
        }
        self.hashes.push_back((index, state.hash()));
    }

    fn hash_at(&self, index: LogIndex) -> Option<u128> {
        let at = self.hashes.partition_point(|(recorded, _)| *recorded < index);
        self.hashes.get(at).filter(|(recorded, _)| *recorded == index).map(|(_, hash)| *hash)
    }

    fn record(&mut self, index: LogIndex, from: NodeId, hash: u128, now: Micros) {
        let fresh = || Round { since: now, hashes: BTreeMap::new() };
        self.rounds.entry(index).or_insert_with(fresh).hashes.insert(from, hash);
        while self.rounds.len() > HASHES_MAX {
            self.rounds.pop_first();
        }
    }

    /// Returns the state hash that the leader has requested, with its log index. Returns `None`
    /// until this node has applied that index.
    fn take_due_hash(&mut self, applied: LogIndex) -> Option<(LogIndex, u128)> {
        let index = self.requested.take_if(|requested| *requested <= applied)?;
        // The hash may be missing: the index may be too old, or a snapshot or a purge may have
        // skipped it.
        Some((index, self.hash_at(index)?))
    }

    /// Returns two named statistics for status output: the completed verification passes, and the
    /// reloads of the state from disk.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 2] {
        [("state_passes", self.passes), ("state_renewals", self.renewals.count)]
    }

    /// Returns an error if the state has failed verification. The error tells the caller whether to
    /// reload the state from disk or to exit.
    pub(crate) fn result(&self) -> Result<(), ReplicaError> {
        let StateReloads { count, is_disputed } = self.renewals;
        match self.finding {
            None => Ok(()),
            Some(Finding::Minority(index)) if is_disputed => Err(ReplicaError::Minority { index }),
            Some(Finding::Split(index)) if is_disputed => Err(ReplicaError::Split { index }),
            Some(finding) => {
                let is_disputed = finding != Finding::Rotten;
                let renewals = StateReloads { count: count + 1, is_disputed };
                Err(ReplicaError::Quarantined { finding, renewals })
            }
        }
    }

    /// Whether the state has failed verification.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.finding.is_some()
    }

    /// Verifies some items of the state. Also exchanges state hashes with peers and compares them,
    /// when due. Returns the evidence of corruption if the state must no longer be used.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
    ) -> Option<Finding> {
        if self.is_quarantined() || !cx.is_running() {
            return None;
        }
        let checked = {
            let mut state = cx.state.write();
            let items_max = (state.keys() / TICK_ITEMS_DIVISOR).max(TICK_ITEMS_MIN);
            state.check(items_max)
        };
        match checked {
            CheckStatus::More => {}
            CheckStatus::Sound => self.passes += 1,
            CheckStatus::Rotten => return Some(Finding::Rotten),
        }
        self.start_round(cx);
        if let Some((index, hash)) = self.take_due_hash(applied) {
            self.report_hash(cx, index, hash);
        }
        self.compare_hashes(cx)
    }

    /// Handles a peer's state hash. Index 0 retracts all of the peer's hashes.
    pub(crate) fn handle_hash(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        from: NodeId,
        index: LogIndex,
        hash: u128,
    ) {
        if index == LogIndex(0) {
            for round in self.rounds.values_mut() {
                round.hashes.remove(&from);
            }
            return;
        }
        self.record(index, from, hash, cx.now);
        if cx.raft.leader() == Some(from) {
            // A hash from the leader is also a request for this node's hash at the same index. If
            // an earlier request is still unanswered, keep that one.
            self.requested.get_or_insert(index);
        }
    }

    /// Records that the state has failed verification. Returns `false` if it had already failed.
    pub(crate) fn quarantine(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        finding: Finding,
        applied: LogIndex,
    ) -> bool {
        if self.is_quarantined() || mutant::is(Mutant::WrongStateKept) {
            return false;
        }
        tracing::error!(
            %finding, applied = %applied,
            "in-memory state failed verification and is no longer used; the log is intact"
        );
        self.finding = Some(finding);
        if finding == Finding::Rotten {
            // Retract the hashes that this node has sent, because its state is corrupt. Otherwise
            // they could deny a healthy peer a majority, and that peer would reload its state
            // needlessly.
            broadcast_hash(cx, LogIndex(0), 0);
        }
        true
    }

    /// On the leader, starts a comparison of state hashes at the newest index with a recorded hash.
    fn start_round(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if cx.now < self.next_round || !cx.raft.is_leader_ready() {
            return;
        }
        self.next_round = cx.now.plus(CHECK_INTERVAL_US);
        if let Some((index, hash)) = self.hashes.back().copied()
            && index > self.last_started
        {
            self.last_started = index;
            self.report_hash(cx, index, hash);
        }
    }

    fn report_hash(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        index: LogIndex,
        hash: u128,
    ) {
        self.record(index, cx.raft.id(), hash, cx.now);
        broadcast_hash(cx, index, hash);
    }

    /// Compares the state hashes that members have reported, newest index first. Returns a finding
    /// if this node is in the minority or there is no majority.
    fn compare_hashes(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) -> Option<Finding> {
        let (me, now, membership) = (cx.raft.id(), cx.now, cx.raft.membership());
        let verdicts = self.rounds.iter().rev().map(|(index, round)| {
            let is_expected =
                |id: &NodeId| membership.is_voter(*id) && !round.hashes.contains_key(id);
            let age_us = now.since(round.since);
            let waits = age_us < SILENCE_US_MAX
                || age_us < cx.timing.limit_us(HASH_REPORT)
                    && cx.peers.linked().iter().any(is_expected);
            (*index, round.verdict(me, membership, waits))
        });
        let decided = verdicts.into_iter().find(|(_, verdict)| *verdict != Verdict::Open);
        match decided {
            None | Some((_, Verdict::Open)) => None,
            Some((index, Verdict::Agreed)) => {
                self.renewals.is_disputed = false;
                self.rounds.retain(|later, _| *later > index);
                None
            }
            Some((index, Verdict::Minority)) => Some(Finding::Minority(index)),
            Some((index, Verdict::Split)) => Some(Finding::Split(index)),
        }
    }
}

/// Sends a state hash to every connected peer.
fn broadcast_hash(cx: &mut Context<'_, impl Disk, impl Outbox>, index: LogIndex, hash: u128) {
    for (peer, link) in cx.peers.links() {
        cx.out.send(peer, link, Lane::Urgent, PeerMessage::StateHash { index, hash });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, LINK};

    fn verdict(voters: u64, hashes: &[(u64, u128)], waits: bool) -> Verdict {
        let membership = Membership::of_voters((1..=voters).map(NodeId));
        let hashes = hashes.iter().map(|(id, hash)| (NodeId(*id), *hash)).collect();
        Round { since: Micros(0), hashes }.verdict(NodeId(1), &membership, waits)
    }

    #[test]
    fn majority_of_the_voters_decides() {
        assert_eq!(verdict(3, &[(1, 7), (2, 7)], true), Verdict::Agreed);
        assert_eq!(verdict(3, &[(1, 7), (2, 7), (3, 8)], true), Verdict::Agreed);
        assert_eq!(verdict(3, &[(1, 8), (2, 7), (3, 7)], true), Verdict::Minority);
        assert_eq!(verdict(5, &[(1, 8), (2, 7), (3, 7)], true), Verdict::Open);
        assert_eq!(verdict(5, &[(1, 8), (2, 7), (3, 7)], false), Verdict::Minority);
        assert_eq!(
            verdict(5, &[(2, 7), (3, 7), (4, 7)], true),
            Verdict::Open,
            "this node's hash is unknown"
        );
        // Node 4 is not a voter, so its hash does not count toward a majority.
        assert_eq!(verdict(3, &[(1, 8), (2, 7), (4, 7)], true), Verdict::Open);
    }

    /// Regression: a voter that was purging a large delete reported no hash, so a healthy node
    /// reloaded its state together with the node that had diverged.
    #[test]
    fn comparison_waits_longer_for_a_connected_voter() {
        let (mut node, mut check) = (Fixture::follower(), SelfCheck::default());
        check.record(LogIndex(64), NodeId(1), 7, Micros(0));
        check.record(LogIndex(64), NodeId(2), 8, Micros(0));
        let split = Some(Finding::Split(LogIndex(64)));
        node.now = node.cx().deadline(HASH_REPORT);
        assert_eq!(check.compare_hashes(&node.cx()), split);
        node.now = Micros(SILENCE_US_MAX);
        assert_eq!(check.compare_hashes(&node.cx()), None);
        node.peers.lost(NodeId(3), LINK);
        assert_eq!(check.compare_hashes(&node.cx()), split);
    }

    #[test]
    fn result_is_split_when_no_majority_can_agree() {
        assert_eq!(verdict(2, &[(1, 7), (2, 8)], true), Verdict::Split);
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (3, 9)], true), Verdict::Split);
        assert_eq!(verdict(5, &[(1, 7), (2, 7), (3, 8), (4, 8), (5, 9)], true), Verdict::Split);
        // Two of three voters disagree. The third may still break the tie, until the wait for its
        // hash times out.
        assert_eq!(verdict(3, &[(1, 7), (2, 8)], true), Verdict::Open);
        assert_eq!(verdict(3, &[(1, 7), (2, 8)], false), Verdict::Split);
        assert_eq!(verdict(3, &[(1, 7)], false), Verdict::Open, "one hash decides nothing");
    }
}
