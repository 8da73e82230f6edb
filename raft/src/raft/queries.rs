//! Read-only queries on a node.

use crate::leader::Leader;
use crate::raft::{Raft, Role};
use crate::{
    Config, Discarded, LoadId, LogId, LogIndex, Membership, Micros, NodeId, PeerStatus, RecoveryId,
    RoleKind, RollCall, Term,
};

// Queries about elections and leadership.
impl Raft {
    fn as_leader(&self) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    /// The ID of this node.
    pub fn id(&self) -> NodeId {
        self.core.config.id
    }

    /// The configuration of this node.
    pub fn config(&self) -> &Config {
        &self.core.config
    }

    /// The current term; may not be durable yet.
    pub fn term(&self) -> Term {
        self.core.term()
    }

    /// The role of this node.
    pub fn role(&self) -> RoleKind {
        match self.role {
            Role::Follower(_) => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// The leader of the current term, if known; may be this node.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.id()),
            Role::Follower(follower) => follower.leader(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether this node leads and has heard a quorum within the election timeout, has heard a
    /// leader within that time, or must still honour a leader's lease. If so, it rejects vote
    /// requests.
    pub fn hears_a_leader(&self) -> bool {
        let hears = match &self.role {
            Role::Leader(leader) => !leader.is_suspended(&self.core),
            Role::Follower(follower) => follower.hears_its_leader(&self.core),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        };
        (hears || self.core.withholds_vote()) && !self.core.bugs().no_stickiness()
    }

    /// Whether this node leads and an entry of its own term has committed.
    pub fn is_leader_ready(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.is_ready(&self.core))
    }

    /// Whether this node holds a leader lease: a commit quorum has acknowledged a heartbeat that
    /// was sent less than one lease duration ago.
    pub fn has_lease(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.has_lease(&self.core))
    }

    /// The target of the leadership transfer in progress, if any.
    pub fn transfer_target(&self) -> Option<NodeId> {
        self.as_leader()?.transfer_target()
    }

    /// Returns how many bytes of new entries a commit quorum has space for; see
    /// [`Raft::set_credit`]. Returns `None` unless this node is the leader.
    pub fn quorum_credit_bytes(&self) -> Option<u32> {
        Some(self.as_leader()?.quorum_credit_bytes(&self.core))
    }

    /// Returns a voter to transfer leadership to, if the other voters that have space for more than
    /// `bytes` form an election quorum. Returns `None` unless this node is the leader.
    pub fn successor_with_credit(&self, bytes: u32) -> Option<NodeId> {
        self.as_leader()?.successor_with_credit(&self.core, bytes)
    }

    /// Whether this node leads, and can commit without the peers that are silent or need a snapshot.
    pub fn replicates_to_quorum(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.replicates_to_quorum(&self.core))
    }

    /// Whether this node leads, and `peer` cannot catch up without a snapshot.
    pub fn needs_snapshot(&self, peer: NodeId) -> bool {
        self.as_leader().is_some_and(|leader| leader.needs_snapshot(peer))
    }

    /// Whether this node still leads the term of `call`, and `peer` is connected and has answered a
    /// heartbeat that was sent at or after the call. This node counts as having answered.
    pub fn has_answered(&self, peer: NodeId, call: RollCall) -> bool {
        self.as_leader().is_some_and(|leader| leader.has_answered(&self.core, peer, call))
    }

    /// Whether the voters other than `peer` that have answered `call` are a working quorum, and
    /// have committed the log that this leader had at the call. `peer` may then
    /// [discard](Raft::discard) the log that it had before the call.
    ///
    /// Peers that [need a snapshot](Raft::needs_snapshot) never count for each other, so any number
    /// of them may discard their logs at once.
    pub fn can_spare(&self, peer: NodeId, call: RollCall) -> bool {
        self.as_leader().is_some_and(|leader| leader.can_spare(&self.core, peer, call))
    }

    // Queries about timing.

    /// The current election timeout. It starts at [`Config::election_ticks`], rises up to eightfold
    /// while peers pause or links drop packets, and falls again afterwards.
    pub fn election_timeout(&self) -> Micros {
        self.core.duration(self.core.election_timeout())
    }

    /// How long a durable write currently takes on this node, rounded to ticks. It is at least the
    /// age of the oldest pending write, so it has no upper bound while the disk hangs.
    pub fn disk_latency(&self) -> Micros {
        self.core.duration(self.core.disk_latency())
    }

    /// The highest latency of a durable write that the core's own deadlines allow for. It is
    /// proportional to the configured election timeout.
    pub fn latency_max(&self) -> Micros {
        self.core.duration(self.core.latency_max())
    }

    /// How long a write has been pending without any disk progress.
    pub fn disk_stall(&self) -> Micros {
        self.core.duration(self.core.disk_stall_ticks())
    }

    /// On a leader, the time since a commit quorum last replied. 0 on any other node.
    pub fn quorum_silence(&self) -> Micros {
        let silence = |leader: &Leader| self.core.ticks() - leader.quorum_heard_at(&self.core);
        self.core.duration(self.as_leader().map_or(0, silence))
    }

    /// Whether the former leader `peer` fell silent and still is, and its successor has committed an
    /// entry. Responses that `peer` still owes are then unlikely to arrive.
    pub fn has_replaced_silent(&self, peer: NodeId) -> bool {
        self.leader().is_some_and(|leader| leader != peer)
            && self.core.log.term(self.commit_index()) == Some(self.term())
            && self.core.is_overdue(peer)
    }

    // Queries about the members and about recovery from data loss.

    /// The status of every other member, sorted by ID.
    pub fn peers(&self) -> impl Iterator<Item = PeerStatus> + '_ {
        let members = self.core.log.membership().members().into_iter();
        members.filter(|&id| id != self.id()).map(|id| {
            let known = self.as_leader().and_then(|leader| leader.status(&self.core, id));
            known.unwrap_or_else(|| PeerStatus::unknown(id, self.core.link_to(id).is_some()))
        })
    }

    /// Whether this node and the peers to which it has a link could elect a leader.
    pub fn has_links_to_quorum(&self) -> bool {
        let mut linked = self.membership().members();
        linked.retain(|&id| id == self.id() || self.core.link_to(id).is_some());
        self.membership().elects(&linked)
    }

    /// The membership in force.
    pub fn membership(&self) -> &Membership {
        self.core.log.membership()
    }

    /// The index of the current membership's entry. It may be above the commit index.
    pub fn membership_index(&self) -> LogIndex {
        self.core.log.memberships.newest().0
    }

    /// Returns the membership in force after the entry at `index`. A snapshot at that index must
    /// store this membership. Returns `None` if `index` is before the oldest known membership.
    pub fn membership_at(&self, index: LogIndex) -> Option<&Membership> {
        self.core.log.memberships.at(index)
    }

    /// Returns the recovery ID if this node is recovering because it may have lost votes or
    /// acknowledgements. Recovery can start at any time. The caller must then persist the ID before
    /// the next [`Ready::write`](crate::Ready::write).
    pub fn recovery_id(&self) -> Option<RecoveryId> {
        self.core.recovery_id()
    }

    /// Returns true if this node may end its recovery from data loss. The leader appends a barrier
    /// entry for each recovery. That entry must be committed, and durable on this node.
    pub fn can_end_recovery(&self) -> bool {
        self.core.holds_barrier()
            || (self.core.bugs().doubt_ends_at_once()
                && self.recovery_id().is_some()
                && self.leader().is_some())
    }

    /// Returns what this node must store durably before it deletes its log and its snapshots. The
    /// caller must send no further message of this node, and passes the value as
    /// [`Stored::discarded`](crate::Stored::discarded) at every start until
    /// [`Raft::can_forget_discarded`]. A recovery ID must be kept too.
    pub fn discard(&self) -> Discarded {
        Discarded { hard_state: self.core.hard_state(), last: self.core.promised_id() }
    }

    /// Whether this node's log is less up to date than one that it has discarded. The node then
    /// votes, but does not campaign.
    pub fn is_behind_discarded(&self) -> bool {
        self.core.is_behind_discarded()
    }

    /// Whether the log durably holds everything that
    /// [`Stored::discarded`](crate::Stored::discarded) stands for.
    pub fn can_forget_discarded(&self) -> bool {
        self.core.can_forget_discarded()
    }

    // Queries about the log.

    /// The last entry known to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.core.commit_index()
    }

    /// The last entry that the caller has applied.
    pub fn applied_index(&self) -> LogIndex {
        self.core.applied_index()
    }

    /// The last entry, durable or not.
    pub fn last_index(&self) -> LogIndex {
        self.core.log.last_index()
    }

    /// The last entry that is durable on this node. It may be above or below the commit index.
    pub fn durable_index(&self) -> LogIndex {
        self.core.log.durable().index
    }

    /// The ID of the entry just before the log's first entry.
    pub fn log_start(&self) -> LogId {
        self.core.log.start()
    }

    /// The highest index up to which the log may be purged. All entries up to it are applied and
    /// durable. If a peer is receiving a snapshot, the entries after that snapshot are kept.
    pub fn purge_floor(&self) -> LogIndex {
        let own = self.core.applied_index().min(self.durable_index());
        let offer = self.as_leader().and_then(Leader::oldest_offer);
        offer.map_or(own, |offer| own.min(offer))
    }

    /// Returns true if this node's membership is known to be outdated, because a newer membership
    /// entry is unreadable. See [`Raft::set_lacks_members`].
    pub fn lacks_members(&self) -> bool {
        self.core.lacks_members
    }

    /// Lists the log entries that are present but unreadable. Each element is a run of entries:
    /// (term, first index, last index). Fetch them from any peer that has the same entries, and
    /// pass them to [`Raft::repair`].
    ///
    /// Until the repair is durable, this node acknowledges and applies only the entries before the
    /// first unreadable one. It campaigns only as a last resort.
    pub fn faulty(&self) -> Vec<(Term, LogIndex, LogIndex)> {
        self.core.log.unrepaired()
    }

    /// The size of the entry cache in bytes, including bookkeeping overhead.
    pub fn cached_bytes(&self) -> u64 {
        self.core.log.cache.bytes()
    }

    /// Returns true if a [`Load`](crate::Load) fetches entries for the local state machine. Any
    /// other load is for a peer; if its entries are unreadable, that peer gets a snapshot.
    pub fn replays(&self, load: LoadId) -> bool {
        self.core.replays(load)
    }

    /// Returns the first index that a peer still needs from a [`Load`](crate::Load). Returns `None`
    /// if no peer is waiting for that load.
    pub fn awaited(&self, load: LoadId) -> Option<LogIndex> {
        self.as_leader()?.awaited(load)
    }
}
