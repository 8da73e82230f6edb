//! Deliberate bugs that the tests must catch, each injected at one line of the core.
//!
//! The affected code checks for a bug by name, as in `core.bugs().votes_twice()`. Without the
//! `mutants` feature, every such check is `false` at compile time.

/// The deliberate bug that a node runs with, if there is one.
#[derive(Clone, Copy)]
pub(crate) struct Bugs {
    #[cfg(feature = "mutants")]
    pub(crate) chosen: Option<Mutant>,
}

macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident $is_chosen:ident)+) => {
        /// One deliberate bug.
        #[cfg(feature = "mutants")]
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum Mutant {
            $($(#[$doc])+ $name,)+
        }

        #[cfg(feature = "mutants")]
        impl Mutant {
            /// Every deliberate bug that this crate can inject.
            pub const ALL: [Mutant; [$(Mutant::$name),+].len()] = [$(Mutant::$name),+];
        }

        impl Bugs {
            $(pub(crate) fn $is_chosen(self) -> bool {
                #[cfg(feature = "mutants")]
                {
                    self.chosen == Some(Mutant::$name)
                }
                #[cfg(not(feature = "mutants"))]
                {
                    false
                }
            })+
        }
    };
}

mutants! {
    /// A truncation does not lower the last index of writes in flight, so their completion marks
    /// the replacement entries as durable.
    NoClampOnTruncate no_clamp_on_truncate
    /// An append is acknowledged although the term it was accepted in is not durable.
    AckWithoutDurableTerm ack_without_durable_term
    /// An append is acknowledged although its entries are not durable.
    AckWithoutDurableEntries ack_without_durable_entries
    /// A candidate requests votes before its vote for itself is durable.
    VoteRequestAtOnce vote_request_at_once
    /// A node sends a vote before that vote is durable.
    VoteGrantAtOnce vote_grant_at_once
    /// A leader counts itself towards a commit quorum for entries that are not durable locally.
    LeaderCountsLastIndex leader_counts_last_index
    /// A leader commits an entry of an earlier term by counting replicas.
    CommitsPriorTerm commits_prior_term
    /// A follower commits entries that are not known to match the leader's.
    CommitsBeyondMatched commits_beyond_matched
    /// An empty append truncates the entries after its `prev`.
    EmptyAppendTruncates empty_append_truncates
    /// A duplicate append truncates the entries after its last one.
    DuplicateAppendTruncates duplicate_append_truncates
    /// A second candidate gets a vote in the same term.
    VotesTwice votes_twice
    /// A vote is granted to a candidate with an older log.
    VotesForOldLog votes_for_old_log
    /// A node grants votes although it still hears from a leader.
    NoStickiness no_stickiness
    /// A leader without a quorum keeps leading.
    NoCheckQuorum no_check_quorum
    /// A leader with a stalled disk keeps leading.
    NoStallStepDown no_stall_step_down
    /// A read is served before an entry of the leader's own term has committed.
    ReadBeforeNoop read_before_noop
    /// A leader serves a read without confirming its leadership with a round of heartbeats.
    ReadWithoutRound read_without_round
    /// After losing a connection, the leader still counts the appends sent on it as in flight.
    WindowKeptOnPeerLost window_kept_on_peer_lost
    /// Installing a snapshot keeps later entries that conflict with it.
    InstallKeepsConflictingTail install_keeps_conflicting_tail
    /// The leader accepts the result of a stale disk read, which it requested during an earlier
    /// connection to the peer.
    StaleLoadAccepted stale_load_accepted
    /// Voters change in one step, without joint consensus.
    ChangeInOneStep change_in_one_step
    /// A failed leadership transfer blocks proposals forever.
    TransferNeverEnds transfer_never_ends
    /// A leader keeps using its lease after sending `TimeoutNow`.
    LeaseKeptInTransfer lease_kept_in_transfer
    /// A node grants votes while it is recovering from data loss.
    VotesInDoubt votes_in_doubt
    /// A node ends its recovery from data loss as soon as it hears from a leader. It does not wait
    /// for its barrier, the log entry that the leader appends to end the recovery.
    DoubtEndsAtOnce doubt_ends_at_once
    /// A change of voters is completed before its joint step has committed.
    LeavesJointEarly leaves_joint_early
    /// During joint consensus, the outgoing voters are ignored.
    JointNeedsOneHalf joint_needs_one_half
    /// A leader does not finish a voter change that an earlier leader began.
    LeaveForgotten leave_forgotten
    /// Installing a snapshot does not adopt its membership.
    MembershipKeptOnInstall membership_kept_on_install
    /// A membership stays in force after its entry is truncated.
    MembershipKeptOnTruncate membership_kept_on_truncate
    /// A candidate wins with exactly half of the votes.
    ElectsWithHalf elects_with_half
    /// A candidate that steps down within its term forgets its vote.
    VoteForgottenInTerm vote_forgotten_in_term
    /// Granting a pre-vote enters the proposed term.
    PreVoteRaisesTerm pre_vote_raises_term
    /// A stale rejection, which answers an earlier probe instead of the latest one, lowers the
    /// leader's next index for the peer.
    StaleRejectionLowers stale_rejection_lowers
    /// A heartbeat reply also confirms the reads that arrived after the heartbeat was sent.
    EarlierRoundConfirms earlier_round_confirms
    /// A leader's lease starts when the heartbeat reply arrives, not when the heartbeat was sent.
    LeaseFromReceipt lease_from_receipt
    /// The replies of a member that is recovering from data loss count towards quorums.
    DoubtfulCounted doubtful_counted
    /// Entries are acknowledged although an earlier entry is unreadable.
    FaultyAcknowledged faulty_acknowledged
    /// Entries are handed out for applying before the earlier ones are applied.
    HandsOutUnapplied hands_out_unapplied
    /// Entries stay in memory until they are handed out for applying.
    UnappliedKept unapplied_kept
    /// A node fails to detect data loss, although its log ends before the index that it has
    /// acknowledged to the leader.
    LossIgnored loss_ignored
    /// A peer's acknowledgements still count after its connection is lost.
    LostPeerCounts lost_peer_counts
    /// A leader announces the commit of a slow-to-apply entry before it has applied the entry.
    LongEntryTold long_entry_told
    /// A follower whose connection to the leader breaks starts an early election although the
    /// leader may hold a lease.
    LeaseEndsWithLink lease_ends_with_link
    /// A candidate counts a granted vote from an earlier term.
    CountsStaleVotes counts_stale_votes
    /// Timing ignores the observed latency: timeouts never rise, the election timer runs while a
    /// vote is being written, and a leader resigns for a stalled disk without a healthier successor.
    FixedTimeouts fixed_timeouts
    /// A follower grants a lease that outlasts its own election timeout.
    GrantsAnyLease grants_any_lease
    /// A node that discards its log forgets its term, its vote and its last entry.
    DiscardForgetsAll discard_forgets_all
    /// A node that has discarded its log compares a candidate's log only with its new log.
    VotesByNewLog votes_by_new_log
    /// A node that has discarded its log campaigns before its new log has caught up.
    CampaignsAfterDiscard campaigns_after_discard
}
