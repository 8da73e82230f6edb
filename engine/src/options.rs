//! Engine limits and tuning options.

use std::hash::{BuildHasher, RandomState};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use crate::error::OpenError;
use crate::format::{
    BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_ALIGN_BYTES, RECORD_COUNT_MAX, RECORD_HEADER_BYTES,
    SLOT_BYTES_MAX, SLOT_BYTES_MIN,
};
use crate::keyring::Keyring;

/// The upper limit for `clean_below_percent`. At 70% live data, garbage collection already copies 7
/// bytes for every 3 that it reclaims. Also, a full log file of very large values may be only about
/// 75% live, so a higher threshold could select files without garbage.
const CLEAN_BELOW_PERCENT_MAX: u8 = 70;
/// How recovery handles entries that had been durable but are now corrupt.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub enum OnDamage {
    /// Reject the directory with [`OpenError::Damaged`].
    #[default]
    Refuse,
    /// Report the corrupt entries as [`crate::FaultyRange`] and continue, if it is known exactly
    /// which entries are affected. They count as present, but reading them fails until the caller
    /// repairs them. If the affected entries are not known exactly, reject the directory.
    HandUp,
}

/// Engine configuration. Only `slot_bytes` and `keyring` affect the on-disk format.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Options {
    /// The size of every slot (preallocated log file): a multiple of 1 MiB, from 1 MiB to 1 GiB.
    /// Fixed when the directory is created.
    pub slot_bytes: u64,
    /// Maximum number of log writes (frames) in flight; at least 1.
    pub inflight_frames_max: usize,
    /// While a log write is in flight, another one starts once this many bytes are queued. After a
    /// write that took 100 ms or more, only a full one does.
    pub further_frame_bytes: usize,
    /// Entries are batched into log writes of up to this size. A single larger entry may produce a
    /// write of up to a quarter of `slot_bytes`.
    pub frame_bytes_max: usize,
    /// If the oldest log write has been in flight for this long, another write starts even if
    /// little data is queued. This does not apply after a write that took 100 ms or more.
    pub overdue_us: u64,
    /// After the log has been idle for this long, it writes an empty NOTE frame that records the
    /// earlier writes as durable. On a slow disk, it waits two flushes longer.
    pub note_after_us: u64,
    /// The bytes of recent log writes that stay in memory: in the segment cache while it holds their
    /// segment, and otherwise in a cache of their own.
    pub tail_bytes_max: usize,
    /// Limit on the total size of the value cache and the segment cache; 0 disables both.
    pub cache_bytes_max: usize,
    /// Whether to keep whole segments in memory. The caller must then call
    /// [`crate::Engine::resize_caches`] regularly.
    pub caches_segments: bool,
    /// The next log file is zero-filled only while the mean size of recent writes is below this.
    /// The first write to a block that was not zero-filled also updates file metadata, which costs
    /// about as much as zero-filling 32 KiB.
    pub zero_fill_below_bytes: u64,
    /// Number of free, preallocated log files to keep ready, in addition to `slots_to_free` and
    /// `slots_to_keep`; at least 1.
    pub slots_ready: usize,
    /// Whether space is allocated as the log grows: first the blocks of the first log file and the
    /// reserve for a checkpoint, and then one free log file for each eighth of a file that the log
    /// holds. A small log then has no reserve for a full disk.
    ///
    /// Requires: `keeps_marks`, and no values are stored outside the log.
    pub starts_small: bool,
    /// The most log files that are open at a time: at least 2, or 0 to keep all of them open. A log
    /// file that is deleted while it is closed cannot be read any more.
    pub open_slots_max: usize,
    /// The garbage collection threshold. It applies to the log files that are retained only for
    /// their values: the collector runs while less than this percentage of their bytes is live. At
    /// most 70; 0 disables garbage collection.
    pub clean_below_percent: u8,
    /// The garbage collector's base copy rate. Foreground writes increase it.
    pub clean_bytes_per_second: u64,
    /// The scrubber's read rate for finished log segments and checkpoints; 0 disables the scrubber.
    pub scrub_bytes_per_second: u64,
    /// Number of free log files reserved for entries that free space, such as deletions. Entries
    /// use these files only once the file system is full.
    pub slots_to_free: usize,
    /// Number of free log files reserved for the hard state, log resets and garbage collection.
    /// Entries never use these files.
    pub slots_to_keep: usize,
    /// Limit on the total size of the directory's files; 0 means no limit. Reaching it behaves like
    /// a full file system.
    pub space_bytes_max: u64,
    /// Whether the directory always has a tail file, which records the log start, the newest
    /// checkpoint and the caller's metadata. A [`crate::Wal`] needs that, because it has no peers.
    pub keeps_marks: bool,
    /// How recovery handles corrupt entries.
    pub on_damage: OnDamage,
    /// Whether opening skips the log that the newest checkpoint covers, and the free log files that
    /// the log cannot have reached. The skipped entries count as present. They are verified when
    /// they are read, and by the scrubber.
    ///
    /// Requires: terms never decrease along the log.
    pub defers_verification: bool,
    /// With `defers_verification`, whether opening also skips the sealed segments after the newest
    /// checkpoint. A replay then reads them only once.
    ///
    /// Requires: the caller needs neither [`crate::Engine::location`] nor `marked_kind` for
    /// recovered entries, and can handle corruption that a read reports.
    pub defers_replay: bool,
    /// How much of the log after the newest checkpoint stays in the segment cache once recovery has
    /// read it, so that the caller's replay need not read it again. `cache_bytes_max` also applies.
    pub replay_bytes_max: usize,
    /// An entry kind that the caller needs to see before it replays the log. Recovery returns the
    /// entries of this kind in [`crate::Recovered::marked`].
    pub marked_kind: Option<u8>,
    /// The seed for salts. A salt is a random value that distinguishes a segment's data from stale
    /// data in a reused file. With the default, `[0, 0]`, each open draws a random seed. A
    /// simulation sets another value, which must be different each time the directory is opened.
    pub seed: [u64; 2],
    /// The keys of an encrypted directory. A directory is encrypted if it was created with a
    /// keyring. Opening it wraps its data key with the first key, unless the disk is full.
    pub keyring: Option<Arc<dyn Keyring>>,
}

// A keyring holds only keys, which a panic cannot leave half changed.
impl UnwindSafe for Options {}
impl RefUnwindSafe for Options {}

impl Default for Options {
    fn default() -> Options {
        Options {
            slot_bytes: 64 << 20,
            inflight_frames_max: 4,
            further_frame_bytes: 64 << 10,
            frame_bytes_max: 1 << 20,
            overdue_us: 2_000,
            note_after_us: 5_000,
            tail_bytes_max: 32 << 20,
            cache_bytes_max: 64 << 20,
            caches_segments: false,
            zero_fill_below_bytes: 32 << 10,
            slots_ready: 2,
            starts_small: false,
            open_slots_max: 0,
            clean_below_percent: 60,
            clean_bytes_per_second: 8 << 20,
            scrub_bytes_per_second: 0,
            slots_to_free: 2,
            slots_to_keep: 2,
            space_bytes_max: 0,
            keeps_marks: false,
            on_damage: OnDamage::Refuse,
            defers_verification: false,
            defers_replay: false,
            replay_bytes_max: 0,
            marked_kind: None,
            seed: [0, 0],
            keyring: None,
        }
    }
}

impl Options {
    /// Returns the maximum payload size of one entry, in bytes. An entry of this size takes up a
    /// quarter of a log file.
    pub fn entry_bytes_max(&self) -> usize {
        self.frame_limit() - FRAME_HEADER_BYTES - RECORD_HEADER_BYTES - RECORD_ALIGN_BYTES
    }

    /// Returns the smallest valid `space_bytes_max`. It covers the log file being written, the
    /// ready and reserved log files, and the size of one more file for checkpoints.
    pub fn space_bytes_min(&self) -> u64 {
        let slots = self.slots_ready + self.slots_to_free + self.slots_to_keep + 2;
        self.slot_bytes.saturating_mul(slots as u64)
    }

    /// Maximum size of one log write (frame), in bytes.
    pub(crate) fn frame_limit(&self) -> usize {
        let quarter = usize::try_from(self.slot_bytes / 4).expect("a quarter of at most 1 GiB");
        quarter / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Maximum size of the records in one frame, in bytes.
    pub(crate) fn body_bytes_max(&self) -> usize {
        self.frame_limit() - FRAME_HEADER_BYTES
    }

    /// Whether one frame can hold `count` records of `bytes` in total.
    pub(crate) fn fits_frame(&self, count: usize, bytes: usize) -> bool {
        count <= RECORD_COUNT_MAX && bytes <= self.body_bytes_max()
    }

    /// The size in bytes at which group commit stops adding entries to a log write.
    pub(crate) fn batch_limit(&self) -> usize {
        self.frame_bytes_max.clamp(BLOCK_BYTES, self.frame_limit())
    }

    /// Replaces the default seed with a random one.
    pub(crate) fn seeded(mut self) -> Options {
        if self.seed == [0, 0] {
            let keys = RandomState::new();
            self.seed = [keys.hash_one(0), keys.hash_one(1)];
        }
        self
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let bad = |what: &str| Err(OpenError::Options { what: what.to_owned() });
        if !(SLOT_BYTES_MIN..=SLOT_BYTES_MAX).contains(&self.slot_bytes) {
            return bad("slot_bytes must be between 1 MiB and 1 GiB");
        }
        if !self.slot_bytes.is_multiple_of(SLOT_BYTES_MIN) {
            return bad("slot_bytes must be a multiple of 1 MiB");
        }
        if self.inflight_frames_max == 0 {
            return bad("inflight_frames_max must be at least 1");
        }
        if self.clean_below_percent > CLEAN_BELOW_PERCENT_MAX {
            return bad("clean_below_percent must be at most 70");
        }
        if self.open_slots_max == 1 {
            return bad("open_slots_max must be 0 or at least 2");
        }
        if self.slots_ready == 0 {
            return bad("slots_ready must be at least 1");
        }
        if self.space_bytes_max != 0 && self.space_bytes_max < self.space_bytes_min() {
            return bad(
                "space_bytes_max must be 0 or large enough for the open segment, the reserved log \
                 files and a checkpoint",
            );
        }
        Ok(())
    }
}
