//! Startup: validates the stored state and builds the core from it.

use crate::core::Core;
use crate::core::apply::Replay;
use crate::core::check::NUMBER_MAX;
use crate::core::discarded::Discarded;
use crate::core::log::faulty::Faulty;
use crate::core::log::terms::TermRuns;
use crate::core::log::{Log, Memberships};
use crate::core::recovering::Recovering;
use crate::core::timeout::ElectionTimeout;
use crate::latency::Latency;
use crate::rng::Rng;
use crate::{
    Config, HardState, LogId, LogIndex, Membership, Micros, Ready, RecoverError, RecoveryId,
    RoleKind, Round, SnapshotMeta, Term,
};

/// The durable state of a node.
///
/// If the log ends before an installed snapshot or contradicts it, the snapshot replaces the log.
/// The caller then drops every entry first, and sets `log_start` and `last_index` to the snapshot's
/// last entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Stored {
    /// The newest term and vote.
    pub hard_state: HardState,
    /// The newest snapshot. If there is none yet, it has index 0 and the initial membership.
    pub snapshot: SnapshotMeta,
    /// The ID of the entry just before the log's first entry. It must be at or before the
    /// snapshot's last entry.
    pub log_start: LogId,
    /// Each term in the log with the first index that has it, in order.
    pub terms: Vec<(Term, LogIndex)>,
    /// The last entry of the log; `log_start.index` when it is empty.
    pub last_index: LogIndex,
    /// The last entry that the state machine has applied. It must be at or after the snapshot's
    /// last entry.
    pub applied: LogIndex,
    /// The readable [`Kind::Membership`](crate::Kind::Membership) entries after the snapshot, in
    /// order.
    pub memberships: Vec<(LogIndex, Membership)>,
    /// Entries that are present but unreadable, as sorted inclusive index ranges. The other fields
    /// count them as present.
    pub faulty: Vec<(LogIndex, LogIndex)>,
    /// Set if this node is recovering because it may have lost votes or acknowledgements. The value
    /// identifies the recovery; see [`Raft::recovery_id`](crate::Raft::recovery_id).
    pub doubt: Option<RecoveryId>,
    /// Set if this node has deleted an earlier log; see [`Raft::discard`](crate::Raft::discard).
    pub discarded: Option<Discarded>,
}

impl Stored {
    /// The state of a member that has never run.
    pub fn bootstrap(membership: Membership) -> Stored {
        let snapshot = SnapshotMeta { last: LogId::default(), membership };
        Stored { snapshot, ..Stored::default() }
    }

    fn validate(&self) -> Result<TermRuns, RecoverError> {
        let snapshot = self.snapshot.last;
        if self.log_start.index > snapshot.index {
            let first = self.log_start.index.next();
            return Err(RecoverError::Gap { first, snapshot: snapshot.index });
        }
        let runs = self.term_runs()?;
        let last = self.last_index;
        if last < snapshot.index {
            return Err(RecoverError::EndsBelowSnapshot { last, snapshot: snapshot.index });
        }
        if !runs.contains(snapshot) {
            return Err(RecoverError::ContradictsSnapshot { index: snapshot.index });
        }
        let applied = self.applied;
        if applied < snapshot.index || last < applied {
            return Err(RecoverError::Applied { applied, last, snapshot: snapshot.index });
        }
        self.check_memberships()?;
        self.check_faulty()?;
        Ok(runs)
    }

    fn check_memberships(&self) -> Result<(), RecoverError> {
        let changes = self.memberships.iter().map(|(_, membership)| membership);
        let mut all = std::iter::once(&self.snapshot.membership).chain(changes);
        all.try_for_each(Membership::check).map_err(RecoverError::Membership)?;
        let are_in_order = self.memberships.is_sorted_by(|a, b| a.0 < b.0);
        if !are_in_order || self.memberships.last().is_some_and(|last| last.0 > self.last_index) {
            return Err(RecoverError::Membership(
                "its entry indices are out of order or beyond the end of the log",
            ));
        }
        Ok(())
    }

    fn check_faulty(&self) -> Result<(), RecoverError> {
        let is_in_log = |range: &(LogIndex, LogIndex)| {
            self.log_start.index < range.0 && range.0 <= range.1 && range.1 <= self.last_index
        };
        // Find the snapshot's last index. Entries that were applied after it must be readable,
        // because they are applied again when the snapshot is loaded.
        let snapshot = self.snapshot.last.index;
        let is_applied =
            |range: &(LogIndex, LogIndex)| range.1 > snapshot && range.0 <= self.applied;
        let is_valid = self.faulty.iter().all(is_in_log)
            && self.faulty.is_sorted_by(|a, b| a.1 < b.0)
            && (self.applied == snapshot || !self.faulty.iter().any(is_applied));
        if is_valid { Ok(()) } else { Err(RecoverError::Faulty) }
    }

    fn term_runs(&self) -> Result<TermRuns, RecoverError> {
        let term = self.discarded.unwrap_or_default().newest(self.hard_state).term;
        let largest = self.last_index.0.max(self.log_start.term.0).max(term.0);
        if self.last_index < self.log_start.index || largest > NUMBER_MAX {
            return Err(RecoverError::Runs("a term or an index is out of range"));
        }
        let mut runs = TermRuns::new(self.log_start);
        let ends = self.terms.iter().skip(1).map(|run| LogIndex(run.1.0.saturating_sub(1)));
        let ends = ends.chain(std::iter::once(self.last_index));
        for (at, (&(term, first), end)) in self.terms.iter().zip(ends).enumerate() {
            let before = runs.last_id();
            let is_late = at > 0 && term == before.term;
            if term < before.term || is_late || term > self.hard_state.term {
                return Err(RecoverError::TermOutOfOrder { index: first, term });
            }
            if first != before.index.next() || end < first {
                return Err(RecoverError::Runs("a run is empty or starts at the wrong index"));
            }
            runs.extend(term, end);
        }
        if runs.last_index() != self.last_index {
            return Err(RecoverError::Runs("the runs do not end at the last index"));
        }
        Ok(runs)
    }
}

impl Core {
    /// Validates the configuration and the stored state, and builds the core from them. See
    /// [`Raft::recover`](crate::Raft::recover).
    pub(crate) fn recover(config: Config, stored: Stored, seed: u64) -> Result<Core, RecoverError> {
        config.validate()?;
        let runs = stored.validate()?;
        let discarded = stored.discarded.filter(|_| !config.bugs().discard_forgets_all());
        let discarded = discarded.unwrap_or_default();
        let hard_state = discarded.newest(stored.hard_state);
        // Take the higher of the stored term and the last entry's term. A crash can leave a
        // received snapshot on disk without the hard state that records its sender's term. This
        // node has cast no vote and acknowledged nothing in that term, so it can enter the term
        // without a vote.
        let known = hard_state.term.max(runs.last_id().term);
        let is_behind = known > hard_state.term;
        let snapshot = (stored.snapshot.last.index, stored.snapshot.membership);
        let memberships = Memberships::new(snapshot, stored.memberships);
        let is_alone = memberships.current().elects(&[config.id]);
        let mut faulty = Faulty::from_iter(stored.faulty);
        faulty.remove(LogIndex(0), stored.snapshot.last.index);
        let mut core = Core {
            log: Log::recovered(runs, memberships, faulty, stored.hard_state),
            rng: Rng::new(seed),
            now: Micros(0),
            ticked_at: None,
            ticks: 0,
            election_at: 0,
            failover: None,
            timeout: ElectionTimeout::new(config.election_ticks),
            elections: 0,
            has_given_way: false,
            // Withhold votes for one election timeout. The node may have acknowledged a heartbeat,
            // and so granted a lease, just before it stopped.
            vote_withheld_until: u64::from(config.election_ticks),
            leaderless_since: u64::from(config.election_ticks),
            disk_progress_at: 0,
            disk_latency: Latency::default(),
            term: known,
            vote: hard_state.vote.filter(|_| !is_behind),
            vote_reply_due: None,
            links: Vec::new(),
            commit_index: stored.applied,
            applying_index: stored.applied,
            applied_index: stored.applied,
            replay: Replay::default(),
            install: None,
            recovering: stored.doubt.map(Recovering::new),
            discarded_last: discarded.last,
            lacks_members: false,
            credit_bytes: u32::MAX,
            snapshot_below: LogIndex(0),
            round: Round(0),
            last_assigned_id: 0,
            out: Ready::default(),
            reported: (RoleKind::Follower, known, None),
            config,
        };
        core.reset_election_timer();
        if is_alone && core.config.lease.is_none() {
            // No other node can lead, so campaign immediately. With leases the node must wait,
            // because an earlier leader may still hold one.
            core.election_at = 0;
        }
        Ok(core)
    }
}
