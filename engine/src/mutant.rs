//! Deliberate bugs for mutation testing. Each one is a branch in the engine that the tests must
//! catch.
//!
//! With the `mutants` feature, [`Mutant::choose`] or the environment variable `HOLDFAST_MUTANT`
//! enables one for the whole process. Without the feature, every check is `false` at compile time.

#[cfg(feature = "mutants")]
use std::sync::OnceLock;

/// Defines [`Mutant`] and the list of its variants.
macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// One deliberate bug.
        #[cfg_attr(
            not(feature = "mutants"),
            expect(unreachable_pub, reason = "exported only with the `mutants` feature")
        )]
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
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
    /// When a log write is acknowledged, the next write is acknowledged too, although it is still
    /// in flight (pitfall P1).
    AckInFlight,
    /// A completed log write acknowledges earlier writes that are still in flight (pitfall P1).
    AckOutOfOrder,
    /// A log write records earlier writes as durable while they are still in flight (pitfalls P1,
    /// P2).
    PromiseInFlight,
    /// An idle log does not write a NOTE frame, so its last write is never recorded as durable
    /// (pitfall P12).
    NoNote,
    /// Changed marks are written to the tail file only once, so corruption can undo them (pitfall
    /// P12).
    MarksWrittenOnce,
    /// A write of the tail file omits the open frame before that frame is durable in its slot
    /// (pitfall P10).
    OpenFrameDropped,
    /// Recovery replaces a corrupt frame with its older version from the tail file (pitfall P12).
    StaleFrameRestored,
    /// Opening does not write the frame from the tail file to its slot (pitfall P5).
    FrameNotPlaced,
    /// The engine keeps writing to files that the next start will not find (pitfall P9).
    MissingFilesIgnored,
    /// A failed write is treated as successful (pitfall P4).
    WriteErrorIgnored,
    /// A failed sync of a log file is treated as successful (pitfall P4).
    SyncErrorIgnored,
    /// A term and vote are acknowledged without being written to the log (pitfall P3).
    HardStateLost,
    /// A segment is opened while writes to the previous segment are in flight (pitfall P2).
    RollInFlight,
    /// Garbage in a segment header's padding invalidates the header until it is rewritten (pitfall
    /// P12).
    HeaderPaddingCounts,
    /// A new log file is used before its name is durable (pitfall P9).
    SlotDirNotSynced,
    /// A segment takes a log file while a write of zeros to it is in flight (pitfall P16).
    ZerosOverFrame,
    /// A checkpoint is reported as durable before its directory entry is durable (pitfall P9).
    CheckpointDirNotSynced,
    /// A checkpoint is renamed before its content is durable (pitfall P9).
    CheckpointNotSynced,
    /// A checkpoint is not verified after it is written (pitfall P11).
    CheckpointNotVerified,
    /// A checkpoint may be ahead of the durable log (pitfall P2).
    CheckpointAheadOfDurable,
    /// `META` is treated as stored before its file name is durable (pitfall P9).
    MetaDirNotSynced,
    /// Recovery reads log files without syncing them first (pitfall P5).
    OpenWithoutSync,
    /// Recovery treats any invalid frame as the end of the log (pitfall P12).
    BadFrameIsEnd,
    /// Recovery ignores the checkpoint field that records which log writes were durable. It
    /// therefore mistakes corruption for a torn write (pitfall P12).
    CheckpointProvesNothing,
    /// Recovery ignores evidence in other log files that an invalid write had been durable (pitfall
    /// P12).
    OtherSlotProvesNothing,
    /// Stale data from a log file's earlier use is accepted as current (pitfall P14).
    EarlierLifeAccepted,
    /// A corrupt payload is accepted (pitfall P11).
    PayloadNotVerified,
    /// Log files are freed once one checkpoint covers them, instead of two (pitfall P16).
    SlotFreedEarly,
    /// Log files are freed although a checkpoint has values in them (pitfall P16).
    HeldSlotFreed,
    /// Recovery ignores which log files store the values of the older checkpoint (pitfall P16).
    OlderCheckpointForgotten,
    /// Log files are freed although a reader has pinned them (pitfall P16).
    PinIgnored,
    /// A corrupt checkpoint is deleted instead of being renamed and kept for inspection (pitfall
    /// P19).
    DamageRemoved,
    /// A value is returned without verification (pitfall P11).
    ValueNotVerified,
    /// The value cache returns a value from a log file's earlier use (pitfall P14).
    CacheAcrossLives,
    /// A value segment, which stores values outside log entries, is released before the checkpoints
    /// reflect the values moved into it (pitfall P16).
    ValuesLeftToCheckpoints,
    /// The location of values is reported while their write is in flight (pitfall P1).
    ValuesAnnouncedInFlight,
    /// The values of an aborted snapshot install are dropped too early: a power loss could still
    /// restore the snapshot's file (pitfall P16).
    DroppedBeforeItsFile,
    /// After snapshot values are dropped, their log file is freed while a write to that file is
    /// still in flight (pitfall P14).
    DroppedInFlight,
    /// The garbage collector's writes wait behind queued snapshot values (pitfall P17).
    CleanerBehindSnapshot,
    /// The scrubber treats an invalid frame of a finished segment as the segment's end (pitfall
    /// P12).
    ScrubTakesBadFrameForEnd,
    /// The scrubber skips the rest of a segment after the first corruption (pitfall P11).
    ScrubStopsAtDamage,
    /// The scrubber checks a reused log file against the segment that the file held before (pitfall
    /// P14).
    ScrubAcrossLives,
    /// The scrubber treats a whole read of up to 256 KiB as unreadable when only one block in it
    /// is.
    ScrubGivesPieceUp,
    /// The scrubber ignores its rate limit.
    ScrubUnpaced,
    /// Entries use the log files reserved for the hard state (pitfall P17).
    ReserveTaken,
    /// On a full disk, space-freeing entries such as deletions are not throttled to the pace of
    /// checkpoints. They therefore exhaust the reserved log files (pitfall P17).
    PaceIgnored,
    /// Log files are created although there is no space for the next checkpoint (pitfall P17).
    SlotsBeforeSpare,
    /// A directory exceeds its space limit (pitfall P17).
    LimitIgnored,
    /// The entries of corrupt frames are treated as absent (pitfall P24).
    HoleSkipped,
    /// Recovery treats a whole run of invalid frames as once durable, although this is proven only
    /// for the first frame (pitfall P12).
    HoleUnproven,
    /// Recovery accepts a run of invalid frames as repairable on weak evidence: only a checkpoint
    /// or another log file shows that the run had been durable (pitfall P12).
    HoleProvenElsewhere,
    /// Corrupt frames that replaced entries are treated as if they only appended (pitfall P24).
    ReplacementOverlooked,
    /// A directory with corrupt entries is opened despite `OnDamage::Refuse` (pitfall P24).
    FaultyOpened,
    /// Recovery ignores the records that repair corrupt entries (pitfall P24).
    RepairForgotten,
    /// Recovery discards a frame, segment or checkpoint after one bad read, without rereading
    /// (pitfall P13).
    ReadOnceIsCut,
    /// Recovery skips log that the newest checkpoint does not cover (pitfall P35).
    DeferredPastCheckpoint,
    /// Recovery skips frames that replace entries (pitfall P32).
    DeferredReplacement,
    /// Recovery skips frames in which the term changes.
    DeferredTermChange,
    /// Recovery skips frames although they may hold the repair of a hole (pitfall P24).
    DeferredDespiteDamage,
    /// Recovery skips old log although a checkpoint is corrupt or missing (pitfall P12).
    DeferredAfterFallback,
    /// After one of the two checkpoints is lost, recovery requires log segments that the remaining
    /// checkpoint does not need, and whose files may have been reused (pitfall P16).
    ReleasedLogRequired,
    /// Log files are reused while a power loss could restore a checkpoint that needs them (pitfall
    /// P16).
    FreedBeforeDeletion,
    /// Corrupt entries that recovery has skipped are reported as purged (pitfall P24).
    DeferredDamageIsAbsence,
    /// Recovery does not search for a newer segment after a nearly full one (pitfall P12).
    FullSegmentIsLast,
    /// Recovery does not search for a newer segment after a torn write (pitfall P12).
    TornSegmentIsLast,
    /// Recovery does not search for a newer segment after a snapshot install (pitfall P12).
    ResetSegmentIsLast,
    /// Each frame of a sequential read takes a disk read of its own.
    ReadPerFrame,
    /// A scan does not cache the values that it reads from segments that are mostly padding.
    NeverPacked,
    /// Recent log writes are never evicted from the in-memory cache.
    TailKept,
    /// The directory lock is released while writes of a killed process are in flight (pitfall P8).
    LockEndsWithProcess,
    /// An encrypted directory stores its checkpoints as plaintext.
    CheckpointNotEncrypted,
    /// All encrypted files use the same tweaks, so equal data at equal offsets is recognizable.
    TweakIgnoresFile,
    /// Every read is decrypted as if it began at the start of its file.
    ReadOffsetIgnored,
    /// Space that was never written is decrypted, and so reads as garbage (pitfall P12).
    BlankSectorDecrypted,
}

#[cfg(feature = "mutants")]
impl Mutant {
    /// Enables this mutant for the whole process.
    ///
    /// Requires: no mutant check has run yet, and no other mutant has been chosen.
    pub fn choose(self) {
        let chosen = CHOSEN.get_or_init(|| Some(self));
        assert_eq!(*chosen, Some(self), "the mutant must be chosen once, before the first check");
    }
}

/// The deliberate bug that is enabled in this process, if any. It is set by [`Mutant::choose`], or
/// from the environment when the engine first checks for a mutant.
#[cfg(feature = "mutants")]
static CHOSEN: OnceLock<Option<Mutant>> = OnceLock::new();

/// The mutant named by `HOLDFAST_MUTANT`, if set.
#[cfg(feature = "mutants")]
fn named() -> Option<Mutant> {
    let name = std::env::var("HOLDFAST_MUTANT").ok()?;
    let named = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name);
    Some(named.unwrap_or_else(|| panic!("HOLDFAST_MUTANT names no mutant: {name}")))
}

/// Whether `mutant` is enabled.
#[cfg(feature = "mutants")]
pub(crate) fn is(mutant: Mutant) -> bool {
    *CHOSEN.get_or_init(named) == Some(mutant)
}

/// Whether a mutant is enabled: always `false` without the `mutants` feature.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
