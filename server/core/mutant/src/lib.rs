//! Mutation testing: deliberate one-line bugs in the state machine, the replica and the network
//! layer. Each one validates a checker of the simulator; see `tests/src/sim/catches.rs`.
//!
//! With the feature `mutants`, `Mutant::choose` or the environment variable
//! `HOLDFAST_SERVER_MUTANT` enables one mutant for the whole process. Without the feature, every
//! check is `false` at compile time.

#[cfg(feature = "mutants")]
use std::sync::OnceLock;

/// Defines [`Mutant`] and the list of its variants.
macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A deliberate bug. A code such as P44 names a pitfall in `docs/internals/pitfalls.md`.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Mutant {
            $($(#[$doc])+ $name,)+
        }

        #[cfg(feature = "mutants")]
        impl Mutant {
            /// Every deliberate bug that this crate can enable.
            pub const ALL: [Mutant; [$(Mutant::$name),+].len()] = [$(Mutant::$name),+];
        }
    };
}

mutants! {
    /// Sessions do not cache responses, so a retried command is executed twice (P44).
    AnswerForgotten,
    /// Sessions do not cache the responses to appends, so a retry appends its records again (P44).
    AppendRepeated,
    /// An append reports the position of its last record as that of its first.
    AppendMisreported,
    /// A write of a log that a producer or a consumer sends again is executed again.
    LogBatchRepeated,
    /// A fenced producer or consumer can still advance its cursor.
    LogEpochIgnored,
    /// A reader that a trim has overtaken continues without an error.
    LogTrimUnreported,
    /// A reader of a prefix overlooks the logs that were appended to since its last page.
    PrefixAppendIgnored,
    /// Snapshots omit the cached responses of sessions (P44).
    SnapshotWithoutAnswers,
    /// Snapshots omit the locks (P46).
    SnapshotWithoutLocks,
    /// A snapshot's header has a different applied index than its contents (P20).
    IndexApart,
    /// A change does not increment the revision, so the next change reuses it (P50).
    RevisionReused,
    /// A fencing register accepts a lower token than the one it holds (P43). A fencing register is
    /// a key that stores the highest fencing token seen.
    RegisterFalls,
    /// A node-local log location leaks into the replicated state (P41).
    LocalPlaceInState,
    /// A lock that passes to the next waiter reuses the previous fencing token (P43).
    TokenRepeats,
    /// A non-blocking acquire succeeds although the lock is held (P43).
    TriedLockGranted,
    /// A shared acquire succeeds although the lock is held exclusively (P43).
    SharedBesideExclusive,
    /// A multi-lock acquire is granted as soon as one of its locks is free (P43).
    SetGrantedInPart,
    /// A queued acquire stays in the lock's queue after its session has ended (P42).
    WaiterOutlivesSession,
    /// An overwritten key keeps the location of its previous value (P15).
    FormerPlaceKept,
    /// A read reports a newer revision than the one that it observed (P48).
    ReadPostdated,
    /// A read is served as soon as its read index is known, before that index is applied (P30).
    ReadBeforeApplied,
    /// A former sole voter keeps serving reads without confirming its leadership (P30).
    AloneForEver,
    /// A deposed leader reports its pending proposals as not done instead of unknown (P38).
    LostToldNotDone,
    /// A deposed leader does not reply to clients with pending proposals (P38).
    LostNotTold,
    /// A lock waiter is not notified of its grant (P38).
    GrantNotTold,
    /// A lock waiter is not notified that the node has lost leadership (P38).
    QueueNotTold,
    /// A new leader does not set the deadlines of existing sessions (P42).
    DeadlinesForgotten,
    /// A keep-alive is acknowledged but does not extend the session's deadline (P42).
    KeepAliveNotCounted,
    /// The leader acknowledges a provisional keep-alive, but does not extend the session's deadline
    /// (P42).
    ProvisionalRenewalNotCounted,
    /// A node leaves a read unanswered when it cannot serve it, instead of returning an error
    /// (P38).
    ReadNotRefused,
    /// A node that has lost its disk rejoins under its old member identity (P26).
    WipedAccepted,
    /// A newly added member stops when it replays a membership that predates its admission.
    AdmissionForgotten,
    /// A learner is promoted to voter while it is still recovering from possible log loss (P25).
    DoubtfulPromoted,
    /// A wiped member is replaced automatically before the configured delay has passed.
    ReplacedWithoutDelay,
    /// A member that the operator removed is added again automatically.
    RemovedAddedAgain,
    /// A node keeps using an in-memory state that has failed verification against the state hash
    /// (P52).
    WrongStateKept,
    /// A watch skips the changes that the node has not received after a snapshot (P47).
    MissingHistorySkipped,
    /// A checkpoint does not list the slots of the runs and of their values.
    RunSlotsNotListed,
    /// A change of the feed is freed from memory before a run holds it.
    UnwrittenChangeFreed,
    /// A watch skips a gap in the feed (P47).
    FeedGapSkipped,
    /// A new watch misses the changes that were applied between its start position and its
    /// registration (P49).
    WaiterArmedLate,
    /// Reads observe the intermediate state of a large delete.
    DeleteSeenInPart,
    /// A request that was forwarded to a lost leader is reported as not done, so the client sends
    /// it again (P45).
    RelayedToldNotDone,
    /// A follower acknowledges a keep-alive without consulting the leader (P42).
    KeptAliveByFollower,
    /// A new leader adds the uptime of its process to the cluster time.
    UptimeAddedToTime,
    /// The cluster time follows the leader's wall clock, whatever the other clocks show (P61).
    LeaderClockTrusted,
    /// A command is applied although its token or password has been revoked.
    CredentialNotChecked,
    /// A lagging node denies a request based on its own, outdated permissions.
    DenialNotConfirmed,
    /// A watch progress reply is sent before the earlier events of its connection's streams (P49).
    ProgressOvertakesEvents,
    /// The leader acknowledges the keep-alive of a lease with a TTL of at most 60 s, but does not
    /// restart the lease's timer.
    LeaseRenewalNotCounted,
    /// The keep-alive of a lease with a TTL above 60 s is acknowledged without being logged.
    LeaseRenewalNotLogged,
    /// A command passes an earlier one of its connection that is held in the inbox.
    HeldCommandOvertaken,
    /// A full read queue rejects every connection, whatever its share.
    ReadSharesIgnored,
    /// A full write queue rejects light connections too.
    FullQueueRejectsAll,
    /// A leader accepts new data beyond its memory limit.
    MemoryLimitIgnored,
    /// A light client gets no memory once heavier ones have filled the common part of the pool.
    LightClientRefusedMemory,
    /// The reply to a canceled etcd call goes to the next call of its connection.
    CanceledReplyDelivered,
    /// An etcd response stays blocked after its slow client has opened the stream's window.
    BlockedResponseForgotten,
    /// A write of a ZooKeeper session is executed although an earlier write of its connection was
    /// lost, or the session has moved to another connection.
    TicketNotChecked,
    /// A reply to a ZooKeeper client shows a change whose watch event is not yet matched (P49).
    ReplyOvertakesEvent,
    /// A node counts as current while it hears a leader, without a read index (P30).
    HeartbeatBoundsStaleness,
    /// A node counts as current once it has a read index, before that index is applied (P30).
    FreshBeforeApplied,
    /// The leader checks a write against a quota without counting the unapplied writes.
    QuotaIgnoresUnapplied,
    /// The leader evaluates a write's conditions for a quota although unapplied entries may change
    /// their result.
    ForecastIgnoresUnapplied,
}

#[cfg(feature = "mutants")]
impl Mutant {
    /// Enables this mutant for the whole process.
    ///
    /// Requires: the process has not yet checked for a mutant or chosen a different one.
    pub fn choose(self) {
        let chosen = CHOSEN.get_or_init(|| Some(self));
        assert_eq!(*chosen, Some(self), "the mutant must be chosen once, before its first use");
    }

    /// Runs `test` of the current test binary in two child processes. Asserts that it fails with
    /// this mutant and passes without.
    pub fn assert_caught_by(self, test: &str) {
        let fails = |mutant: Option<Mutant>| {
            let program = std::env::current_exe().expect("the test binary has a path");
            let mut command = std::process::Command::new(program);
            command.args(["--exact", test]).env_remove(VARIABLE);
            command.envs(mutant.map(|mutant| (VARIABLE, format!("{mutant:?}"))));
            let output = command.output().expect("the test binary can be started");
            let said = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(said.contains("running 1 test"), "there is no test {test}");
            !output.status.success()
        };
        assert!(fails(Some(self)), "{self:?} survives: {test} passes");
        assert!(!fails(None), "{test} fails without a mutant");
    }
}

#[cfg(feature = "mutants")]
const VARIABLE: &str = "HOLDFAST_SERVER_MUTANT";

/// The mutant of this process, fixed by [`Mutant::choose`] or by the first check.
#[cfg(feature = "mutants")]
static CHOSEN: OnceLock<Option<Mutant>> = OnceLock::new();

/// Returns the mutant that the environment variable names.
#[cfg(feature = "mutants")]
fn named() -> Option<Mutant> {
    let name = std::env::var(VARIABLE).ok()?;
    let named = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
    Some(named.unwrap_or_else(|| panic!("{VARIABLE} names no mutant: {name}")))
}

/// Returns whether `mutant` is enabled in this process.
#[cfg(feature = "mutants")]
#[inline]
pub fn is(mutant: Mutant) -> bool {
    *CHOSEN.get_or_init(named) == Some(mutant)
}

/// Always `false`: without the feature `mutants`, no mutant can be enabled.
#[cfg(not(feature = "mutants"))]
#[inline]
pub const fn is(_: Mutant) -> bool {
    false
}
