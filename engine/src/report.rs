//! The recovered state and the recovery report that opening a directory returns.

use std::fmt;

use crate::damage::{Check, FaultyRange, Hole, HoleFate, TornTail};
use crate::format::{TAIL_PATH, slot_path};
use crate::types::{CheckpointInfo, Entry, HardState, Position};

/// The state recovered from a directory. All of it is durable.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Whether the directory was new, so that opening it created `META`.
    pub created: bool,
    /// Term and vote.
    pub hard_state: HardState,
    /// The newest valid checkpoint.
    pub checkpoint: Option<CheckpointInfo>,
    /// The entry before the first stored one; (0, 0) for a log that starts at index 1.
    pub log_start: Position,
    /// The last entry of the log.
    pub last: Position,
    /// The highest index that [`crate::Engine::set_committed`] has recorded, or 0. At most `last`.
    pub committed: u64,
    /// The (term, first index) of each run of stored entries with the same term.
    pub terms: Vec<(u64, u64)>,
    /// The corrupt entries, in order; empty unless [`crate::OnDamage::HandUp`] is set. These
    /// entries count as present in the other fields. An unknown term appears in `terms` as
    /// [`crate::format::TERM_UNKNOWN`].
    pub faulty: Vec<FaultyRange>,
    /// All entries of [`crate::Options::marked_kind`] after the newest checkpoint, in index order.
    /// Excludes corrupt entries, whose kind is not reported.
    pub marked: Vec<Entry>,
    /// Statistics and findings of the recovery.
    pub report: Report,
}

/// Statistics and findings of a recovery.
#[derive(Clone, Default, Debug)]
pub struct Report {
    /// Number of log files in the directory.
    pub slots: usize,
    /// Number of segments replayed.
    pub segments: usize,
    /// Number of log writes (frames) replayed.
    pub frames: u64,
    /// Bytes that recovery read from log files.
    pub bytes_scanned: u64,
    /// Bytes of log that recovery did not read; see [`crate::Options::defers_verification`].
    pub bytes_deferred: u64,
    /// The torn tail that was truncated, if any.
    pub torn: Option<TornTail>,
    /// Each run of corrupt frames that had been durable, in order, and whether its entries need
    /// repair.
    pub holes: Vec<(Hole, HoleFate)>,
    /// Whether a peer's snapshot replaced the log.
    pub was_reset: bool,
    /// Set if one of the two copies in `META` was corrupt; names the check that failed. Recovery
    /// used the other copy and rewrote the file.
    pub meta_damage: Option<Check>,
    /// Set if a record of the tail file was corrupt; names the check that failed. Recovery used
    /// another record.
    pub tail_damage: Option<Check>,
    /// The log files whose header was corrupt or missing. Recovery used a copy.
    pub lost_headers: Vec<u32>,
    /// The paths of the log files and of the newest checkpoint, if they are missing.
    pub missing: Vec<String>,
    /// The corrupt checkpoints that recovery renamed and kept for inspection. Each item is the new
    /// path and the check that failed.
    pub quarantined: Vec<(String, Check)>,
    /// A segment before the only valid checkpoint that is missing or corrupt, usually because a
    /// second checkpoint had released it and was then lost. The log starts at the checkpoint, which
    /// has no fallback until the next one is written.
    pub lost_segment: Option<u64>,
    /// Unrecognized files, which recovery left untouched.
    pub unknown: Vec<String>,
}

impl Report {
    /// Whether durable data is corrupt. A torn tail does not count, because none of it was
    /// acknowledged.
    pub fn has_damage(&self) -> bool {
        !self.holes.is_empty()
            || !self.quarantined.is_empty()
            || self.meta_damage.is_some()
            || self.tail_damage.is_some()
            || !self.lost_headers.is_empty()
            || !self.missing.is_empty()
            || self.lost_segment.is_some()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { slots, segments, frames, bytes_scanned, .. } = self;
        let s = |is_one: bool| if is_one { "" } else { "s" };
        write!(f, "{frames} frame{} in {segments} segment{}", s(*frames == 1), s(*segments == 1))?;
        write!(f, " of {slots} log file{}, ", s(*slots == 1))?;
        write!(f, "{bytes_scanned} bytes read")?;
        if self.bytes_deferred > 0 {
            write!(f, ", {} bytes of older log left to the scrubber", self.bytes_deferred)?;
        }
        if let Some(TornTail { slot, offset, seq, check }) = self.torn {
            write!(
                f,
                "; torn tail truncated in seg/{slot:08x}.seg at byte {offset} before frame {seq}"
            )?;
            write!(f, " ({check}), no acknowledged write was lost")?;
        }
        for (hole, fate) in &self.holes {
            write!(f, "; {hole}, {fate}")?;
        }
        if self.was_reset {
            write!(f, "; a snapshot from a peer replaced the log")?;
        }
        if let Some(check) = self.meta_damage {
            write!(f, "; META is corrupt ({check}) and was read from its second copy")?;
        }
        if let Some(check) = self.tail_damage {
            write!(f, "; a record of {TAIL_PATH} is corrupt ({check})")?;
        }
        for slot in &self.lost_headers {
            write!(f, "; the header of {} is lost and was read from a copy", slot_path(*slot))?;
        }
        for path in &self.missing {
            write!(f, "; {path} is missing")?;
        }
        for (path, check) in &self.quarantined {
            write!(f, "; corrupt checkpoint kept as {path} ({check})")?;
        }
        if let Some(number) = self.lost_segment {
            write!(
                f,
                "; segment {number} was reused or is corrupt, so the log starts at the only"
            )?;
            write!(f, " valid checkpoint, which contains its entries")?;
        }
        for path in &self.unknown {
            write!(f, "; unknown file {path} ignored")?;
        }
        Ok(())
    }
}
