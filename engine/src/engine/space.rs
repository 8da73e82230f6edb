//! Disk space management: frees slots (preallocated log files), preallocates new slots and
//! checkpoint space, and reports how scarce space is.

use super::Engine;
use crate::checkpoint::bytes::file_bytes_of;
use crate::checkpoint::retention::{CheckpointFile, RETAINED_COUNT, Retained};
use crate::disk::{Disk, Health};
use crate::event::Event;
use crate::format::TERM_UNKNOWN;
use crate::log::Log;
use crate::segment::slots::Needs;
use crate::space_level::SpaceInputs;
use crate::types::{Position, SpaceLevel};
use crate::values::writer::ValueLog;

impl<D: Disk> Engine<D> {
    /// Returns how scarce disk space is. This level determines which entries may be appended.
    pub fn space_level(&self) -> SpaceLevel {
        self.gauge.room()
    }

    /// Returns the condition of the data directory.
    pub fn health(&self) -> Health {
        self.disk.health()
    }

    /// Returns how many payload bytes may be appended now. Appending more could deadlock on a full
    /// file system: the entries would wait for a free log file, but only later entries could free
    /// one.
    pub fn appendable_bytes(&self) -> u64 {
        let slot_bytes = self.meta.slot_bytes;
        let bytes = match self.space_level() {
            SpaceLevel::Plenty => {
                let slots = self.slots.ready_for_entries() as u64;
                // Count only three quarters of each free log file, because a large entry can leave
                // a quarter unused. Always allow at least half a file, so that a new directory does
                // not wait for its first files to be preallocated.
                let bytes = self.log.open_bytes_left() + slots * (slot_bytes / 4 * 3);
                bytes.max(slot_bytes / 2)
            }
            SpaceLevel::Low => self.gauge.budget_bytes_left(self.log.consumed_bytes()),
            SpaceLevel::Full => 0,
        };
        bytes.saturating_sub(self.log.queued_bytes() as u64)
    }

    /// Whether the file system is full and few preallocated log files are free. This can be true
    /// before [`Engine::space_level`] drops.
    pub fn is_short_of_slots(&self) -> bool {
        self.slots.is_starved() || self.slots.is_nearly_starved()
    }

    /// Whether the log cannot rely on free slots. Unlike [`Engine::space_level`], this ignores a
    /// reserve for checkpoints that is too small, because free slots could never enlarge it.
    pub(crate) fn lacks_slots(&self) -> bool {
        let is_low = self.spare.is_low_for_overwrites() || self.health().is_low_for_overwrites;
        is_low || (self.slots.is_starved() && !self.slots.has_enough_ready())
    }

    /// Makes the log open a segment if it has none, as after a torn write. No slot is freed before.
    pub(crate) fn ensure_open_segment(&mut self) {
        self.log.ensure_open_segment();
    }

    /// Returns how many bytes two more checkpoints would free, if the first is taken at entry `at`.
    /// `live_bytes` returns the bytes of live values in a log file.
    ///
    /// The result counts log files without live values. It also counts the dead bytes of files that
    /// the garbage collector could compact after those checkpoints. It excludes files that a pinned
    /// checkpoint retains.
    pub fn freeable_bytes(&self, at: u64, live_bytes: &dyn Fn(u32) -> u64) -> u64 {
        let pinned = self.retained.pinned();
        let upto = pinned.map_or(at, |kept| at.min(kept.info().keeps_after.index));
        let capture_seq = pinned.map_or(u64::MAX, CheckpointFile::capture_seq);
        let is_pinned = |slot| self.retained.is_pinned(slot);
        let waiting = self.log.sealed_upto(upto).chain(self.values.committed_before(capture_seq));
        let dead = |slot: u32, is_victim: bool| match live_bytes(slot) {
            _ if is_pinned(slot) => 0,
            0 => self.meta.slot_bytes,
            live if is_victim => self.meta.slot_bytes.saturating_sub(live),
            _ => 0,
        };
        let waiting = waiting.map(|slot| dead(slot, self.cleaning.is_on()));
        waiting.chain(self.slots.held().map(|(slot, _)| dead(slot, false))).sum()
    }

    /// Yields, for each log file in order, the salt that identifies its current segment, or `None`
    /// if the file is free. A file that only pins keep from reuse counts as free.
    #[cfg(feature = "simulated")]
    pub fn segment_salts(&self) -> impl Iterator<Item = Option<u64>> {
        (0..).take(self.slots.count()).map(|slot| {
            let is_used = self.slots.is_open(slot) || self.slots.is_immutable(slot);
            is_used.then(|| self.slots.salt(slot))
        })
    }

    /// Returns about how many bytes of log files hold the entries after `index`.
    pub fn log_bytes_after(&self, index: u64) -> u64 {
        self.log.bytes_after_entry(index)
    }

    /// Keeps the entries after `index` until the next call, if the log still has them. The request is
    /// ignored while space is short, and does not survive a restart.
    pub fn keep_log_after(&mut self, index: Option<u64>) {
        self.keeps_log_after = index;
    }

    /// Returns the position up to which neither a checkpoint nor the caller needs the log.
    pub(super) fn purgeable_upto(&self) -> Option<Position> {
        let covered = self.retained.purgeable_upto()?;
        let is_kept = |index: &u64| *index < covered.index && !self.is_short_of_slots();
        let kept = self.keeps_log_after.filter(is_kept).and_then(|index| {
            let term = self.log.index().term_at(index).filter(|term| *term != TERM_UNKNOWN)?;
            Some(Position { index, term })
        });
        kept.or(Some(covered))
    }

    /// Sets the expected body size of the next checkpoint, so that the engine reserves space for
    /// it.
    pub fn expect_checkpoint(&mut self, body_bytes: u64) {
        self.expected_bytes = body_bytes;
    }

    /// Frees the slots (preallocated log files) that are no longer needed. The log needs a slot
    /// while the slot holds a live entry. The value log, which stores values outside log entries,
    /// needs a slot until every checkpoint reflects the values written there. A checkpoint needs
    /// the slots that hold its values.
    pub(super) fn free_slots(&mut self) {
        let sealed = self.log.take_sealed().into_iter().chain(self.values.take_sealed());
        sealed.for_each(|segment| self.slots.seal(segment));
        let has_changed = self.log.release_segments()
            | self.values.release_segments(self.retained.oldest_capture_seq())
            | self.retained.take_changed();
        // The end of a deletion counts as a change, so no release is missed.
        if has_changed && !self.retained.is_deleting_checkpoint() {
            let needs = needs(&self.log, &self.values, &self.retained);
            self.slots.free_unneeded(&needs, self.log.consumed_bytes());
            self.cleaning.request_search();
        }
        self.slots.free_unpinned();
    }

    /// Preallocates space for the next checkpoint first, then new log files.
    pub(super) fn reserve_space(&mut self, now_us: u64) {
        self.spare.set_needed_bytes(self.spare_bytes_needed());
        self.spare.set_slots_starved(self.slots.is_nearly_starved());
        if !self.retained.is_removing() {
            // Deleting an old checkpoint frees about as much space as the next one needs, so
            // reserve that space only after the deletion.
            self.spare.advance(now_us, &mut self.disk);
        }
        let is_low = self.health().is_low_for_overwrites;
        self.slots.set_spare_starved(self.spare.is_starved() || is_low);
        let is_disk_slow = self.log.is_disk_slow();
        self.slots.resume(is_disk_slow, &mut self.disk);
        if self.allows_new_slots() {
            self.slots.replenish(now_us, is_disk_slow, &mut self.disk);
        }
    }

    /// Whether a new slot would leave the space that checkpoints and overwrites need.
    pub(super) fn allows_new_slots(&self) -> bool {
        self.spare.allows_new_slots() && !self.health().is_low_for_overwrites
    }

    /// Returns how many bytes to reserve for the next checkpoint. This is the size of the newest
    /// checkpoint or the caller's estimate, whichever is larger. Until two checkpoints exist,
    /// writing a new one frees no space, so the missing checkpoints are reserved for as well.
    fn spare_bytes_needed(&self) -> u64 {
        let newest = self.retained.newest().map_or(0, |info| info.stored_bytes());
        let bytes = match newest.max(self.expected_bytes) {
            0 => 0,
            bytes => file_bytes_of(bytes).unwrap_or(u64::MAX),
        };
        let missing = RETAINED_COUNT.saturating_sub(self.retained.infos().len());
        bytes.saturating_mul(1 + missing as u64)
    }

    pub(super) fn update_space_level(&mut self, events: &mut Vec<Event>) {
        let inputs = SpaceInputs {
            is_starved: self.slots.is_starved(),
            is_exhausted: self.slots.is_exhausted(),
            open_bytes_left: self.log.open_bytes_left(),
            consumed_bytes: self.log.consumed_bytes(),
        };
        if let Some(room) = self.gauge.observe(inputs) {
            events.push(Event::RoomChanged(room));
        }
    }
}

/// Returns the log files (slots) that are still needed by the Raft log, by a checkpoint, or for
/// values written outside log entries. Files that are only being read are tracked separately.
pub(super) fn needs(log: &Log, values: &ValueLog, retained: &Retained) -> Needs {
    let writers = log.slots_in_use().chain(values.slots_in_use()).collect();
    Needs { writers, checkpoints: retained.slots() }
}
