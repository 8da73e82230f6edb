//! Verifies that the in-memory state is what the log produces.
//!
//! - Each tick rehashes some items of the state
//!   ([`State::check`](state::State::check)).
//! - Replicas compare state hashes. Once a second the leader sends its hash at some entry. Every
//!   member then sends its own hash at that entry to all others, and compares the hashes.
//!
//! A node is quarantined if its own pass fails or a majority of the voters agrees on another hash.
//! A quarantined state is not read, changed or checkpointed, and a leader transfers leadership. The
//! replica then stops, and the process starts a new one from the newest checkpoint and the log, as
//! after a crash. No acknowledged write is lost.
//!
//! If no majority agrees, all nodes reload their states. A node that still differs afterwards exits
//! and leaves the decision to the operator.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use engine::disk::Disk;
use raft::{Lane, LogIndex, Membership, Micros, NodeId};
use state::mutant::{self, Mutant};
use state::{CheckStatus, HISTORY_LEVEL, State};

use crate::peer_message::PeerMessage;
use crate::{Outbox, Replica, ReplicaError, Stop};

/// Minimum number of items verified per tick: a few hundredths of a millisecond of work.
const TICK_ITEMS_MIN: usize = 256;
/// Each tick also verifies at least the key count divided by this, so that a pass ends even if the
/// state grows.
const TICK_ITEMS_DIVISOR: usize = 50_000;

/// The state hash is recorded at every index that is a multiple of this.
const HASH_INTERVAL_ENTRIES: u64 = 64;
/// Maximum number of recorded hashes. Bounds how old the entry that the leader picks may be.
const HASHES_MAX: usize = 256;

/// How often the leader starts a hash comparison.
const ROUND_US: u64 = 1_000_000;
/// How long a comparison waits for a member's hash.
const ROUND_TIMEOUT_US: u64 = 5_000_000;
/// Maximum number of open comparisons. A lagging follower may have several.
const ROUNDS_MAX: usize = 64;

/// Why a state failed verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The state's items do not match its hash, because of a memory fault or a bug.
    Rotten,
    /// At this index, a majority of the voters agreed on a different hash.
    Minority(LogIndex),
    /// At this index, no majority of the voters agreed on a hash.
    Split(LogIndex),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Rotten => f.write_str("memory corruption was detected"),
            Finding::Minority(index) => {
                write!(f, "at entry {index} a majority of the members has a different state")
            }
            Finding::Split(index) => {
                write!(f, "at entry {index} no majority of the members agrees on the state")
            }
        }
    }
}

/// The history of state reloads, which a process carries from one replica to the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateReloads {
    /// The number of state reloads.
    pub count: u64,
    /// Whether the last reload was caused by a hash mismatch, and no majority has confirmed the
    /// state since.
    pub is_disputed: bool,
}

/// The hashes that members have reported for one index.
#[derive(Debug)]
struct Round {
    since: Micros,
    hashes: BTreeMap<NodeId, u128>,
}

/// The result of a hash comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    /// Too few members have reported a hash.
    Open,
    /// A majority has this node's hash.
    Agreed,
    /// A majority has a different hash.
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
        // After the timeout, voters that have not reported are excluded.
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
    /// The last index for which this node, as leader, started a comparison.
    last_started: LogIndex,
    next_round: Micros,
    /// The index that the leader picked, until this node has reported its hash for it.
    requested: Option<LogIndex>,
    rounds: BTreeMap<LogIndex, Round>,
    /// The number of completed passes over the state.
    passes: u64,
    finding: Option<Finding>,
    renewals: StateReloads,
}

impl SelfCheck {
    /// Records the state hash after the entry at `index`, if one is due.
    pub(crate) fn applied(&mut self, index: LogIndex, state: &State) {
        if !index.0.is_multiple_of(HASH_INTERVAL_ENTRIES) {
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
        while self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_first();
        }
    }

    /// Returns the index and hash that this node must report, once it has applied that index.
    fn take_due_hash(&mut self, applied: LogIndex) -> Option<(LogIndex, u128)> {
        let index = self.requested.take_if(|requested| *requested <= applied)?;
        // No hash is recorded for an index that is too old or that a snapshot skipped.
        Some((index, self.hash_at(index)?))
    }

    /// The numbers of passes and reloads, under their names in status output.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 2] {
        [("state_passes", self.passes), ("state_renewals", self.renewals.count)]
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Passes the process's history of state reloads to a new replica.
    pub fn resume(&mut self, renewals: StateReloads) {
        self.self_check.renewals = renewals;
    }

    /// Returns an error if the replica stopped because its state failed verification.
    /// [`ReplicaError::Quarantined`] means that the caller should start a new replica.
    ///
    /// The replica must be [stopped](Replica::is_stopped).
    pub fn ended(&self) -> Result<(), ReplicaError> {
        let StateReloads { count, is_disputed } = self.self_check.renewals;
        match self.self_check.finding {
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
        self.self_check.finding.is_some()
    }

    /// Verifies some items, and sends and compares the hashes that are due.
    pub(crate) fn check_state(&mut self) {
        if self.is_quarantined() || self.stop != Stop::No {
            return;
        }
        let checked = {
            let mut state = self.state.write();
            let items_max = (state.keys() / TICK_ITEMS_DIVISOR).max(TICK_ITEMS_MIN);
            state.check(items_max)
        };
        match checked {
            CheckStatus::More => {}
            CheckStatus::Sound => self.self_check.passes += 1,
            CheckStatus::Rotten => return self.quarantine(Finding::Rotten),
        }
        self.start_round();
        if let Some((index, hash)) = self.self_check.take_due_hash(self.applied.index) {
            self.report_hash(index, hash);
        }
        self.compare_hashes();
    }

    /// On the leader, starts a comparison at the newest recorded hash.
    fn start_round(&mut self) {
        if self.now < self.self_check.next_round || !self.raft.is_leader_ready() {
            return;
        }
        self.self_check.next_round = Micros(self.now.0 + ROUND_US);
        if let Some((index, hash)) = self.self_check.hashes.back().copied()
            && index > self.self_check.last_started
        {
            self.self_check.last_started = index;
            self.report_hash(index, hash);
        }
    }

    fn report_hash(&mut self, index: LogIndex, hash: u128) {
        self.self_check.record(index, self.raft.id(), hash, self.now);
        self.broadcast_hash(index, hash);
    }

    fn broadcast_hash(&mut self, index: LogIndex, hash: u128) {
        for peer in self.peers.linked() {
            if let Some(link) = self.peers.link(peer)
                && self.levels.supports(peer, link, HISTORY_LEVEL)
            {
                self.out.send(peer, link, Lane::Urgent, PeerMessage::StateHash { index, hash });
            }
        }
    }

    /// Handles a peer's state hash. Index 0 retracts all of the peer's hashes.
    pub(crate) fn hear_hash(&mut self, from: NodeId, index: LogIndex, hash: u128) {
        if index == LogIndex(0) {
            for round in self.self_check.rounds.values_mut() {
                round.hashes.remove(&from);
            }
            return;
        }
        self.self_check.record(index, from, hash, self.now);
        if self.raft.leader() == Some(from) {
            // An earlier request that this node cannot answer yet takes priority.
            self.self_check.requested.get_or_insert(index);
        }
    }

    /// Compares the reported hashes, newest index first.
    fn compare_hashes(&mut self) {
        let (me, now, membership) = (self.raft.id(), self.now, self.raft.membership());
        let verdicts = self.self_check.rounds.iter().rev().map(|(index, round)| {
            let waits = now.0 < round.since.0 + ROUND_TIMEOUT_US;
            (*index, round.verdict(me, membership, waits))
        });
        let decided = verdicts.into_iter().find(|(_, verdict)| *verdict != Verdict::Open);
        match decided {
            None | Some((_, Verdict::Open)) => {}
            Some((index, Verdict::Agreed)) => {
                self.self_check.renewals.is_disputed = false;
                self.self_check.rounds.retain(|later, _| *later > index);
            }
            Some((index, Verdict::Minority)) => self.quarantine(Finding::Minority(index)),
            Some((index, Verdict::Split)) => self.quarantine(Finding::Split(index)),
        }
    }

    /// Stops all use of the state, and shuts the replica down once leadership is transferred.
    pub(crate) fn quarantine(&mut self, finding: Finding) {
        if self.is_quarantined() || mutant::is(Mutant::WrongStateKept) {
            return;
        }
        tracing::error!(
            %finding, applied = %self.applied.index,
            "in-memory state failed verification and is no longer used; the log is intact"
        );
        self.self_check.finding = Some(finding);
        if finding == Finding::Rotten {
            // Retract this node's hashes. Otherwise a healthy peer without a majority would reload
            // its own state.
            self.broadcast_hash(LogIndex(0), 0);
        }
        let state = Arc::clone(&self.state);
        let mut state = state.write();
        state.quarantine();
        self.checkpointer.cancel(&mut self.engine, &mut state);
        drop(state);
        // The retained outcomes were computed from the corrupt state.
        self.forwarder.forget_outcomes();
        self.handle_stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            "its own is unknown"
        );
        // Node 4 is no voter.
        assert_eq!(verdict(3, &[(1, 8), (2, 7), (4, 7)], true), Verdict::Open);
    }

    #[test]
    fn result_is_split_when_no_majority_can_agree() {
        assert_eq!(verdict(2, &[(1, 7), (2, 8)], true), Verdict::Split);
        assert_eq!(verdict(3, &[(1, 7), (2, 8), (3, 9)], true), Verdict::Split);
        assert_eq!(verdict(5, &[(1, 7), (2, 7), (3, 8), (4, 8), (5, 9)], true), Verdict::Split);
        // The third may still tell, unless it does not for too long.
        assert_eq!(verdict(3, &[(1, 7), (2, 8)], true), Verdict::Open);
        assert_eq!(verdict(3, &[(1, 7), (2, 8)], false), Verdict::Split);
        assert_eq!(verdict(3, &[(1, 7)], false), Verdict::Open, "one hash decides nothing");
    }
}
