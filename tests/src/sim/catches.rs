//! The mutants (deliberate bugs) that the simulator must catch, and the number of seeds allowed for
//! each.
//!
//! Some mutants are not listed, because the simulator cannot observe their effect or triggers them
//! too rarely. The tests of their own crates catch those.

use super::profile::Profile;

/// A mutant (a deliberate bug) that the simulator must catch.
#[derive(Clone, Copy, Debug)]
pub struct Catch {
    /// The mutant's name, as accepted by [`super::Mutant::by_name`].
    pub mutant: &'static str,
    /// The fault profile under which the simulator catches this mutant (deliberate bug).
    pub profile: Profile,
    /// The simulator must catch this mutant (deliberate bug) with one of the seeds `1..=seeds`.
    pub seeds: u64,
}

/// All mutants (deliberate bugs) that the simulator must catch, grouped by fault profile.
pub const ALL: &[Catch] = &[
    within(20, Profile::Chaos, "AckWithoutDurableEntries"),
    within(20, Profile::Chaos, "AnswerForgotten"),
    within(20, Profile::Chaos, "AppendMisreported"),
    within(20, Profile::Chaos, "CommitsBeyondMatched"),
    within(20, Profile::Chaos, "CommitsPriorTerm"),
    within(20, Profile::Chaos, "DeadlinesForgotten"),
    within(20, Profile::Chaos, "DeleteSeenInPart"),
    within(20, Profile::Chaos, "DiskLosesWrites"),
    within(200, Profile::Chaos, "DuplicateAppendTruncates"),
    within(20, Profile::Chaos, "EmptyAppendTruncates"),
    within(20, Profile::Chaos, "FormerPlaceKept"),
    within(20, Profile::Chaos, "GrantNotTold"),
    within(20, Profile::Chaos, "KeepAliveNotCounted"),
    within(20, Profile::Chaos, "KeptAliveByFollower"),
    within(20, Profile::Chaos, "LeaderCountsLastIndex"),
    within(20, Profile::Chaos, "LeaseRenewalNotCounted"),
    within(20, Profile::Chaos, "LeaseRenewalNotLogged"),
    within(20, Profile::Chaos, "LocalPlaceInState"),
    within(20, Profile::Chaos, "LostNotTold"),
    within(20, Profile::Chaos, "MissingHistorySkipped"),
    within(20, Profile::Chaos, "NoClampOnTruncate"),
    within(20, Profile::Chaos, "NoStickiness"),
    within(20, Profile::Chaos, "ProgressOvertakesEvents"),
    within(20, Profile::Chaos, "ReadBeforeApplied"),
    within(20, Profile::Chaos, "ReadBeforeNoop"),
    within(20, Profile::Chaos, "ReadNotRefused"),
    within(20, Profile::Chaos, "ReadPostdated"),
    within(20, Profile::Chaos, "RegisterFalls"),
    within(20, Profile::Chaos, "RelayedToldNotDone"),
    within(20, Profile::Chaos, "RepeatedUnderNewSequence"),
    within(20, Profile::Chaos, "RepeatedWithoutSession"),
    within(20, Profile::Chaos, "ReplyOvertakesEvent"),
    within(20, Profile::Chaos, "RevisionReused"),
    within(20, Profile::Chaos, "SetGrantedInPart"),
    within(20, Profile::Chaos, "SharedBesideExclusive"),
    within(20, Profile::Chaos, "SnapshotWithoutAnswers"),
    within(20, Profile::Chaos, "TailKept"),
    within(20, Profile::Chaos, "TicketNotChecked"),
    within(20, Profile::Chaos, "TokenRepeats"),
    within(20, Profile::Chaos, "TriedLockGranted"),
    within(20, Profile::Chaos, "UptimeAddedToTime"),
    within(20, Profile::Chaos, "VoteForgottenInTerm"),
    within(20, Profile::Chaos, "VoteRequestAtOnce"),
    within(20, Profile::Chaos, "VotesForOldLog"),
    within(20, Profile::Chaos, "VotesTwice"),
    within(20, Profile::Chaos, "WaiterArmedLate"),
    within(200, Profile::Chaos, "AckInFlight"),
    within(200, Profile::Chaos, "LostToldNotDone"),
    within(200, Profile::Chaos, "NoCheckQuorum"),
    within(200, Profile::Chaos, "QueueNotTold"),
    within(200, Profile::Chaos, "VoteGrantAtOnce"),
    within(200, Profile::Chaos, "WaiterOutlivesSession"),
    within(200, Profile::Chaos, "WriteErrorIgnored"),
    within(20, Profile::Crash, "CheckpointDirNotSynced"),
    within(20, Profile::Crash, "CheckpointNotSynced"),
    within(20, Profile::Crash, "DiskForgetsAtCrash"),
    within(20, Profile::Crash, "HardStateLost"),
    within(20, Profile::Crash, "RunSlotsNotListed"),
    within(20, Profile::Crash, "UnwrittenChangeFreed"),
    within(20, Profile::Crash, "HeldSlotFreed"),
    within(20, Profile::Crash, "IndexApart"),
    within(20, Profile::Crash, "SlotDirNotSynced"),
    within(20, Profile::Crash, "SnapshotWithoutLocks"),
    within(200, Profile::Crash, "EarlierLifeAccepted"),
    within(200, Profile::Crash, "LockEndsWithProcess"),
    within(200, Profile::Crash, "SlotFreedEarly"),
    within(400, Profile::Crash, "ValuesAnnouncedInFlight"),
    within(20, Profile::Partition, "StaleLoadAccepted"),
    within(200, Profile::Partition, "ReadWithoutRound"),
    within(200, Profile::Partition, "WindowKeptOnPeerLost"),
    within(20, Profile::Disk, "NoStallStepDown"),
    within(200, Profile::Disk, "SyncErrorIgnored"),
    within(20, Profile::Rot, "BadFrameIsEnd"),
    within(20, Profile::Rot, "FeedGapSkipped"),
    within(200, Profile::Rot, "OtherSlotProvesNothing"),
    within(20, Profile::Rot, "PayloadNotVerified"),
    within(20, Profile::Rot, "ValueNotVerified"),
    within(20, Profile::Rot, "WrongStateKept"),
    within(20, Profile::Churn, "AdmissionForgotten"),
    within(20, Profile::Churn, "ChangeInOneStep"),
    within(20, Profile::Churn, "DoubtfulCounted"),
    within(20, Profile::Churn, "ElectsWithHalf"),
    within(20, Profile::Churn, "JointNeedsOneHalf"),
    within(20, Profile::Churn, "LeaveForgotten"),
    within(20, Profile::Churn, "WipedAccepted"),
    within(200, Profile::Churn, "AloneForEver"),
    within(200, Profile::Churn, "DoubtfulPromoted"),
    within(200, Profile::Churn, "TransferNeverEnds"),
    within(20, Profile::Heal, "RemovedAddedAgain"),
    within(20, Profile::Heal, "ReplacedWithoutDelay"),
    within(20, Profile::Access, "CredentialNotChecked"),
    within(20, Profile::Access, "DenialNotConfirmed"),
    within(5, Profile::Logins, "ProvisionalRenewalNotCounted"),
    within(5, Profile::Logs, "LogBatchRepeated"),
    within(5, Profile::Logs, "LogEpochIgnored"),
    within(5, Profile::Logs, "LogTrimUnreported"),
    within(5, Profile::Logs, "PrefixAppendIgnored"),
    within(5, Profile::Clocks, "LeaderClockTrusted"),
    within(20, Profile::Quota, "ForecastIgnoresUnapplied"),
    within(5, Profile::Quota, "QuotaIgnoresUnapplied"),
    within(5, Profile::Overload, "BlockedResponseForgotten"),
    within(5, Profile::Overload, "CanceledReplyDelivered"),
    within(5, Profile::Overload, "FullQueueRejectsAll"),
    within(5, Profile::Overload, "HeldCommandOvertaken"),
    within(5, Profile::Overload, "LightClientRefusedMemory"),
    within(5, Profile::Overload, "MemoryLimitIgnored"),
    within(20, Profile::Overload, "ReadSharesIgnored"),
    within(5, Profile::Terms, "CountsStaleVotes"),
    within(20, Profile::Sites, "FreshBeforeApplied"),
    within(20, Profile::Sites, "HeartbeatBoundsStaleness"),
    within(5, Profile::Degraded, "FixedTimeouts"),
    within(31, Profile::Degraded, "ControlBehindData"),
    within(31, Profile::Degraded, "LateCallsSent"),
];

const fn within(seeds: u64, profile: Profile, mutant: &'static str) -> Catch {
    Catch { mutant, profile, seeds }
}

/// Looks up a mutant (a deliberate bug) by name. `None` if the simulator is not required to catch
/// it.
pub fn of(mutant: &str) -> Option<&'static Catch> {
    ALL.iter().find(|catch| catch.mutant == mutant)
}
