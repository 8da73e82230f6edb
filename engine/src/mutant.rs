//! Deliberate bugs for mutation testing. Each one is a branch in the engine that the tests must
//! catch.
//!
//! With the `mutants` feature, [`Mutant::choose`] or the environment variable `HOLDFAST_MUTANT`
//! enables one for the whole process. Without the feature, every check is `false` at compile time.

#[cfg(feature = "mutants")]
use std::sync::OnceLock;

/// One deliberate bug.
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "exported only with the `mutants` feature")
)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Mutant {
    /// A frame is acknowledged together with its predecessor while its own write is in flight (P1).
    AckInFlight,
    /// A completed frame acknowledges earlier frames that are still in flight (P1).
    AckOutOfOrder,
    /// A frame's durability watermark covers frames that are still in flight (P1, P2).
    PromiseInFlight,
    /// An idle log writes no NOTE frame, so no watermark covers the last frame (P12).
    NoNote,
    /// A failed write is treated as successful (P4).
    WriteErrorIgnored,
    /// A failed sync of a slot is treated as successful (P4).
    SyncErrorIgnored,
    /// A term and vote are acknowledged without being written to a frame (P3).
    HardStateLost,
    /// A segment is opened while frames of the previous segment are in flight (P2).
    RollInFlight,
    /// Garbage in a segment header's padding invalidates the header until it is rewritten (P12).
    HeaderPaddingCounts,
    /// A slot is used before its file name is durable (P9).
    SlotDirNotSynced,
    /// A checkpoint is reported durable before its file name is (P9).
    CheckpointDirNotSynced,
    /// A checkpoint is renamed before its content is durable (P9).
    CheckpointNotSynced,
    /// A checkpoint is not verified after it is written (P11).
    CheckpointNotVerified,
    /// A checkpoint may be ahead of the durable log (P2).
    CheckpointAheadOfDurable,
    /// `META` is treated as stored before its file name is durable (P9).
    MetaDirNotSynced,
    /// Recovery reads slots without syncing them first (P5).
    OpenWithoutSync,
    /// Recovery treats any invalid frame as the end of the log (P12).
    BadFrameIsEnd,
    /// Recovery ignores the durability watermarks of checkpoints (P12).
    CheckpointProvesNothing,
    /// Recovery ignores the durability watermarks of frames in slots outside the log (P12).
    OtherSlotProvesNothing,
    /// A stale frame from a slot's earlier use is accepted as current (P14).
    EarlierLifeAccepted,
    /// A corrupt payload is accepted (P11).
    PayloadNotVerified,
    /// Slots are freed once one checkpoint covers them, instead of two (P16).
    SlotFreedEarly,
    /// Slots are freed although a checkpoint has values in them (P16).
    HeldSlotFreed,
    /// Recovery ignores the slot table of the older checkpoint (P16).
    OlderCheckpointForgotten,
    /// Slots are freed although a reader has pinned them (P16).
    PinIgnored,
    /// A corrupt checkpoint is deleted instead of quarantined (P19).
    DamageRemoved,
    /// A value is returned without verification (P11).
    ValueNotVerified,
    /// The cache returns a value from a slot's earlier use (P14).
    CacheAcrossLives,
    /// A value segment is released before the checkpoints reflect the values moved into it (P16).
    ValuesLeftToCheckpoints,
    /// The location of values is reported while their frame is in flight (P1).
    ValuesAnnouncedInFlight,
    /// The values of an aborted install are dropped while a power loss could restore its checkpoint
    /// (P16).
    DroppedBeforeItsFile,
    /// The slot of dropped values is freed while a write to it is in flight (P14).
    DroppedInFlight,
    /// The garbage collector's writes wait behind queued snapshot values (P17).
    CleanerBehindSnapshot,
    /// The scrubber treats an invalid frame of a sealed segment as the segment's end (P12).
    ScrubTakesBadFrameForEnd,
    /// The scrubber skips the rest of a segment after the first corruption (P11).
    ScrubStopsAtDamage,
    /// The scrubber checks a reused slot against the segment that it held before (P14).
    ScrubAcrossLives,
    /// The scrubber discards a whole chunk when one block is unreadable.
    ScrubGivesPieceUp,
    /// The scrubber ignores its rate limit.
    ScrubUnpaced,
    /// Entries use the slots reserved for the hard state (P17).
    ReserveTaken,
    /// Entries that free space do not wait for checkpoints, and so exhaust the reserve (P17).
    PaceIgnored,
    /// Slots are created although there is no space for the next checkpoint (P17).
    SlotsBeforeSpare,
    /// A directory exceeds its space limit (P17).
    LimitIgnored,
    /// Entries in a hole are treated as absent (P24).
    HoleSkipped,
    /// A hole is accepted although a watermark covers only its first frame (P12).
    HoleUnproven,
    /// A hole is accepted although only a checkpoint or another slot covers it (P12).
    HoleProvenElsewhere,
    /// A hole that replaced entries is treated as if it only appended (P24).
    ReplacementOverlooked,
    /// A directory with faulty entries is opened despite `OnDamage::Refuse` (P24).
    FaultyOpened,
    /// Recovery ignores repair records (P24).
    RepairForgotten,
    /// Recovery discards a frame, segment or checkpoint after one bad read, without rereading
    /// (P13).
    ReadOnceIsCut,
    /// Recent frames are never evicted from memory.
    TailKept,
    /// The directory lock is released while writes of a killed process are in flight (P8).
    LockEndsWithProcess,
}

#[cfg(feature = "mutants")]
impl Mutant {
    /// Every mutant.
    pub const ALL: [Mutant; 51] = [
        Mutant::AckInFlight,
        Mutant::AckOutOfOrder,
        Mutant::PromiseInFlight,
        Mutant::NoNote,
        Mutant::WriteErrorIgnored,
        Mutant::SyncErrorIgnored,
        Mutant::HardStateLost,
        Mutant::RollInFlight,
        Mutant::HeaderPaddingCounts,
        Mutant::SlotDirNotSynced,
        Mutant::CheckpointDirNotSynced,
        Mutant::CheckpointNotSynced,
        Mutant::CheckpointNotVerified,
        Mutant::CheckpointAheadOfDurable,
        Mutant::MetaDirNotSynced,
        Mutant::OpenWithoutSync,
        Mutant::BadFrameIsEnd,
        Mutant::CheckpointProvesNothing,
        Mutant::OtherSlotProvesNothing,
        Mutant::EarlierLifeAccepted,
        Mutant::PayloadNotVerified,
        Mutant::SlotFreedEarly,
        Mutant::HeldSlotFreed,
        Mutant::OlderCheckpointForgotten,
        Mutant::PinIgnored,
        Mutant::DamageRemoved,
        Mutant::ValueNotVerified,
        Mutant::CacheAcrossLives,
        Mutant::ValuesLeftToCheckpoints,
        Mutant::ValuesAnnouncedInFlight,
        Mutant::DroppedBeforeItsFile,
        Mutant::DroppedInFlight,
        Mutant::CleanerBehindSnapshot,
        Mutant::ScrubTakesBadFrameForEnd,
        Mutant::ScrubStopsAtDamage,
        Mutant::ScrubAcrossLives,
        Mutant::ScrubGivesPieceUp,
        Mutant::ScrubUnpaced,
        Mutant::ReserveTaken,
        Mutant::PaceIgnored,
        Mutant::SlotsBeforeSpare,
        Mutant::LimitIgnored,
        Mutant::HoleSkipped,
        Mutant::HoleUnproven,
        Mutant::HoleProvenElsewhere,
        Mutant::ReplacementOverlooked,
        Mutant::FaultyOpened,
        Mutant::RepairForgotten,
        Mutant::ReadOnceIsCut,
        Mutant::TailKept,
        Mutant::LockEndsWithProcess,
    ];

    /// Enables this mutant for the whole process.
    ///
    /// Requires: no mutant check has run yet, and no other mutant has been chosen.
    pub fn choose(self) {
        let chosen = CHOSEN.get_or_init(|| Some(self));
        assert_eq!(*chosen, Some(self), "the mutant must be chosen once, before the first check");
    }
}

/// The process's mutant, set by [`Mutant::choose`] or by the first mutant check.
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
