//! Deliberate bugs, each a line somewhere in the core, that the tests must catch.
//!
//! A rule that one of them breaks asks for it by name: `core.bugs().votes_twice()`. Without the
//! feature `mutants` there are none, and every such question is answered `false` at compile time.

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
            /// Every mutant.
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
    /// A truncation leaves the marks of writes in flight where they were.
    NoClampOnTruncate no_clamp_on_truncate
    /// An append is acknowledged although the term it was accepted in is not durable.
    AckWithoutDurableTerm ack_without_durable_term
    /// An append is acknowledged although its entries are not durable.
    AckWithoutDurableEntries ack_without_durable_entries
    /// A vote is requested although the candidate's own is not durable.
    VoteRequestAtOnce vote_request_at_once
    /// A vote is granted although it is not durable.
    VoteGrantAtOnce vote_grant_at_once
    /// A leader counts its last index instead of its durable one.
    LeaderCountsLastIndex leader_counts_last_index
    /// A leader commits an entry of an earlier term by counting.
    CommitsPriorTerm commits_prior_term
    /// A follower commits whatever it holds, matched or not.
    CommitsBeyondMatched commits_beyond_matched
    /// An append without entries cuts off the entries behind its `prev`.
    EmptyAppendTruncates empty_append_truncates
    /// An append whose entries are all there cuts off the entries behind them.
    DuplicateAppendTruncates duplicate_append_truncates
    /// A second candidate gets a vote in the same term.
    VotesTwice votes_twice
    /// A vote is granted to a candidate with an older log.
    VotesForOldLog votes_for_old_log
    /// Votes are considered although a leader is alive.
    NoStickiness no_stickiness
    /// A leader without a quorum keeps leading.
    NoCheckQuorum no_check_quorum
    /// A leader whose disk hangs keeps leading.
    NoStallStepDown no_stall_step_down
    /// A read is served before an entry of the leader's own term has committed.
    ReadBeforeNoop read_before_noop
    /// A read is served without asking the others.
    ReadWithoutRound read_without_round
    /// Losing a connection does not empty the window.
    WindowKeptOnPeerLost window_kept_on_peer_lost
    /// An installed snapshot leaves entries behind it that contradict it.
    InstallKeepsConflictingTail install_keeps_conflicting_tail
    /// An answer to a request for entries of an earlier connection is used.
    StaleLoadAccepted stale_load_accepted
    /// Voters change in one step, without the joint one between.
    ChangeInOneStep change_in_one_step
    /// A transfer that comes to nothing keeps proposals out for ever.
    TransferNeverEnds transfer_never_ends
    /// A leader that has asked another node to take over still trusts its lease.
    LeaseKeptInTransfer lease_kept_in_transfer
    /// A node that may have lost a vote votes.
    VotesInDoubt votes_in_doubt
    /// A node no longer doubts as soon as it hears a leader.
    DoubtEndsAtOnce doubt_ends_at_once
    /// A change of voters is completed before its joint step has committed.
    LeavesJointEarly leaves_joint_early
    /// While voters change, the old ones have no say.
    JointNeedsOneHalf joint_needs_one_half
    /// A leader completes no change that another one has begun.
    LeaveForgotten leave_forgotten
    /// An installed snapshot does not bring its membership.
    MembershipKeptOnInstall membership_kept_on_install
    /// A membership stays in force although its entry is cut off.
    MembershipKeptOnTruncate membership_kept_on_truncate
    /// Half of the voters elect.
    ElectsWithHalf elects_with_half
    /// A candidate that steps down within its term forgets its vote.
    VoteForgottenInTerm vote_forgotten_in_term
    /// Granting a pre-vote enters the proposed term.
    PreVoteRaisesTerm pre_vote_raises_term
    /// Any refusal lowers the search, also one of an earlier question.
    StaleRejectionLowers stale_rejection_lowers
    /// An answer to a read round confirms the next one, too.
    EarlierRoundConfirms earlier_round_confirms
    /// A lease is counted from the answer to a heartbeat.
    LeaseFromReceipt lease_from_receipt
    /// The answers of a member in doubt count.
    DoubtfulCounted doubtful_counted
    /// Entries are acknowledged although one before them cannot be read.
    FaultyAcknowledged faulty_acknowledged
    /// Entries are handed out for applying although earlier ones wait for it.
    HandsOutUnapplied hands_out_unapplied
    /// Entries stay in memory until they are handed out for applying.
    UnappliedKept unapplied_kept
    /// A node does not mind that its leader knows it to hold more than it does.
    LossIgnored loss_ignored
    /// What a peer has acknowledged counts although its connection is gone.
    LostPeerCounts lost_peer_counts
    /// Others hear that a long entry is committed while its leader still applies it.
    LongEntryTold long_entry_told
    /// A follower whose connection breaks gives up a leader that may have a lease.
    LeaseEndsWithLink lease_ends_with_link
}
