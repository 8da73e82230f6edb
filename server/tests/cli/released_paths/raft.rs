//! Checks at compile time that the public paths of `raft` in release 0.1.1 still resolve.

use std::iter::empty;

fn root() {
    use raft::{
        AppendOutcome, Batch, CONTEXT_BYTES_MAX, Config, DoubtId, Envelope, Event, HardState,
        InstallId, Kind, LEARNERS_MAX, Lane, Link, Load, LoadId, LogId, LogIndex, Membership,
        Message, Micros, More, NodeId, PeerReport, PeerState, PeerStatus, ProposeError, Quorums,
        Raft, ReadError, ReadReady, ReadToken, Ready, RecoverError, RoleKind, Round, SendId,
        SnapshotMeta, SnapshotOrder, StepDownCause, StepError, Stored, Term, TransferError,
        VOTERS_MAX, Voters, Write, WriteNumber,
    };
    fields! {
        Stored: hard_state snapshot log_start terms last_index applied memberships faulty doubt
    }
    associated! { Stored: founding }
    associated! {
        Batch: new from_body term first last kind bytes len is_empty payload entries ends body slice
    }
    variants! { Kind: Normal Noop Membership Barrier }
    fields! {
        Config: id stands_from tick heartbeat_ticks election_ticks window_bytes_max window_count_max
        append_bytes_max cache_bytes_max uncommitted_bytes_max entry_bytes_max
        committed_bytes_per_ready reads_max load_bytes_max lease
    }
    associated! { Config: new validate lease_max }
    fields! { Membership: voters outgoing learners context }
    associated! { Membership: is_joint is_voter is_sole_voter contains members check encode decode }
    let _ = <Membership>::of_voters(empty());
    fields! { Voters: ids quorums }
    let _ = <Voters>::by_majority(empty());
    fields! { Quorums: election commit }
    associated! { Quorums: majority with_election intersect }
    associated! {
        Raft: id config term role leader hears_a_leader is_leader_ready has_lease transfer_target
        quorum_credit_bytes peers membership membership_index membership_at doubt can_end_doubt
        commit_index applied_index last_index durable_index log_start purge_floor lacks_members
        faulty cached_bytes replays awaited recover tick set_now ready step receives_from
        set_lacks_members peer_up peer_lost wrote disk_moves applied loaded purged set_credit repair
        end_doubt snapshot_received propose propose_long propose_noop propose_membership transfer
        read snapshot_offered snapshot_sent
    }
    variants! {
        RecoverError: Gap(first snapshot) TermOutOfOrder(index term)
        EndsBelowSnapshot(last snapshot) ContradictsSnapshot(index) Applied(applied last snapshot)
        Runs(0) Membership(0) Faulty Config(0)
    }
    variants! {
        StepError: NotContiguous(prev) TwoLeaders(from leader term) ReplacesCommitted(index)
        ReplacesMatched(index) ContradictsMatched(index) TooLarge(bytes bytes_max) OutOfRange(from)
        UnknownRound(from) OtherMembership(from) Malformed(index) AcknowledgesUnknown(from index)
    }
    variants! {
        ProposeError: NotLeader(leader) Full(uncommitted_bytes) TooLarge(bytes bytes_max)
        Transferring(target) ChangePending NotReady Membership(0)
    }
    variants! {
        TransferError: NotLeader(leader) NotEligible(target) Unheard(target) Alone Nobody
        Pending(target)
    }
    variants! { ReadError: NotLeader(leader) Full Unanswered }
    variants! {
        Message: Append(term prev commit batches) AppendReply(term outcome report)
        Heartbeat(term commit match_index round sent_at) HeartbeatReply(term round sent_at report)
        PreVote(term last) PreVoteReply(term granted) Vote(term last transfer)
        VoteReply(term granted) Snapshot(term meta send) TimeoutNow(term) Read(term request)
        ReadReply(term request index)
    }
    associated! { Message: term }
    fields! { SnapshotMeta: last membership }
    fields! { PeerReport: last_index credit_bytes doubt }
    variants! { AppendOutcome: Accepted(match_index) Rejected(prev hint) }
    fields! { Ready: write messages committed reads loads snapshots events }
    associated! { Ready: clear }
    variants! { More: No Yes }
    fields! { Write: number hard_state reset truncate_from repairs batches }
    fields! { Envelope: to link lane message }
    variants! { Lane: Urgent Bulk }
    fields! { ReadReady: token outcome }
    fields! { Load: id first last bytes_max }
    variants! {
        SnapshotOrder: Send(id peer link) StopSending(id) Install(id meta from send)
        StopInstalling(id)
    }
    variants! {
        Event: RoleChanged(role term leader) LeaderReady(term) SteppedDown(term cause)
        ProposalsLost(first) Truncated(from) MembershipChanged TransferFailed(target)
        PeerForgot(peer acknowledged last) DoubtEnded(doubt)
    }
    variants! { StepDownCause: DiskStalled QuorumSilent Removed Damaged }
    variants! { RoleKind: Follower PreCandidate Candidate Leader }
    fields! {
        PeerStatus: id match_index next_index last_index state inflight_bytes active is_in_doubt
    }
    variants! { PeerState: Probe Replicate Snapshot }
    fields! { NodeId: 0 }
    fields! { Term: 0 }
    associated! { Term: next }
    fields! { LogIndex: 0 }
    associated! { LogIndex: next prev }
    fields! { LogId: term index }
    fields! { HardState: term vote }
    fields! { WriteNumber: 0 }
    fields! { Round: 0 }
    fields! { Link: 0 }
    fields! { Micros: 0 }
    fields! { ReadToken: 0 }
    fields! { LoadId: 0 }
    fields! { SendId: 0 }
    fields! { InstallId: 0 }
    fields! { DoubtId: 0 }
}

#[cfg(feature = "mutants")]
fn mutant() {
    use raft::{Config, Mutant};
    fields! { Config: mutant }
    variants! {
        Mutant: NoClampOnTruncate AckWithoutDurableTerm AckWithoutDurableEntries VoteRequestAtOnce
        VoteGrantAtOnce LeaderCountsLastIndex CommitsPriorTerm CommitsBeyondMatched
        EmptyAppendTruncates DuplicateAppendTruncates VotesTwice VotesForOldLog NoStickiness
        NoCheckQuorum NoStallStepDown ReadBeforeNoop ReadWithoutRound WindowKeptOnPeerLost
        InstallKeepsConflictingTail StaleLoadAccepted ChangeInOneStep TransferNeverEnds
        LeaseKeptInTransfer VotesInDoubt DoubtEndsAtOnce LeavesJointEarly JointNeedsOneHalf
        LeaveForgotten MembershipKeptOnInstall MembershipKeptOnTruncate ElectsWithHalf
        VoteForgottenInTerm PreVoteRaisesTerm StaleRejectionLowers EarlierRoundConfirms
        LeaseFromReceipt DoubtfulCounted FaultyAcknowledged HandsOutUnapplied UnappliedKept
        LossIgnored LostPeerCounts LongEntryTold LeaseEndsWithLink
    }
    associated! { Mutant: ALL }
}
