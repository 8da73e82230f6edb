//! Disk space management. Slots (preallocated log files) and checkpoints share one pool, which is
//! the file system: this module frees, returns and preallocates slots, reserves checkpoint space,
//! and reports how scarce space is.
//!
//! | Condition | Free slots that are not returned |
//! |---|---|
//! | The next checkpoints or the overwrites lack space | The reserve for a full disk |
//! | The spare file lacks its margin, or a checkpoint has failed | The preallocation target |
//! | Otherwise | As many as the log's demand justifies |

use std::io;

use super::Engine;
use crate::checkpoint::reserve::{Lack, with_margin};
use crate::checkpoint::retention::{CheckpointFile, RETAINED_COUNT, Retained};
use crate::disk::{Disk, Done, Health};
use crate::error::Fault;
use crate::event::Event;
use crate::format::TERM_UNKNOWN;
use crate::log::Log;
use crate::segment::slots::{Needs, Purpose};
use crate::space_level::SpaceInputs;
use crate::types::{Position, SpaceLevel};
use crate::values::cleaner::is_worth_cleaning;
use crate::values::writer::ValueLog;

/// Which free slots go back to the file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Returns {
    /// No slots, so that release 0.1.5 can still open the directory.
    Forbidden,
    /// The free slots beyond the log's recent demand.
    Surplus,
    /// All free slots beyond the preallocation target, because a checkpoint has found the disk
    /// full.
    All,
}

impl<D: Disk> Engine<D> {
    /// Returns how scarce disk space is. This level determines which entries may be appended.
    pub fn space_level(&self) -> SpaceLevel {
        self.gauge.room()
    }

    /// Returns by how many bytes the data directory can still grow, within its file system and its
    /// size limit; see [`Disk::unused_bytes`].
    pub fn unused_bytes(&self) -> Option<u64> {
        self.disk.unused_bytes()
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
            SpaceLevel::Low => {
                let budget = self.gauge.budget_bytes_left(self.log.consumed_bytes());
                // If no further slot is available, reserve the last eighth of the segment for
                // Raft's own entries.
                let left = self.log.open_bytes_left().saturating_sub(slot_bytes / 8);
                if self.slots.is_exhausted() { budget.min(left) } else { budget }
            }
            SpaceLevel::Full => 0,
        };
        bytes.saturating_sub(self.log.queued_bytes() as u64)
    }

    /// Whether the file system is full and few preallocated log files are free. This can be true
    /// before [`Engine::space_level`] drops.
    pub fn is_short_of_slots(&self) -> bool {
        self.slots.is_starved() || self.slots.shortfall() > 0
    }

    /// Returns how many bytes of log files the caller should free, because the disk is full. It is
    /// 0 while new files can be created, and includes a margin that keeps [`Engine::space_level`]
    /// from dropping again. Files that only wait for checkpoints are not subtracted.
    pub fn shortfall_bytes(&self) -> u64 {
        self.slots.shortfall() as u64 * self.meta.slot_bytes
    }

    /// Records how many bytes of log files the caller can free without deleting current data.
    pub fn expect_relief(&mut self, bytes: u64) {
        self.relief_bytes = bytes;
    }

    /// Whether the caller can free at least one log file.
    pub fn expects_relief(&self) -> bool {
        self.relief_bytes >= self.meta.slot_bytes
    }

    /// Whether there is space for more data. With [expected relief](Engine::expect_relief), data
    /// may also take free slots on a full disk. It never takes the reserves for a full disk and for
    /// the next checkpoint, because the relief depends on them.
    pub fn has_space_to_grow(&self) -> bool {
        let has_reserves =
            !self.spare.is_starved() && self.slots.ready_count() > self.slots.reserve();
        self.space_level() == SpaceLevel::Plenty || self.expects_relief() && has_reserves
    }

    /// Lets the engine return surplus log files to the file system from now on. The first return
    /// raises the directory's format version, so that release 0.1.5 cannot open it any more.
    pub fn allow_returning_slots(&mut self) {
        if self.returns == Returns::Forbidden {
            self.returns = Returns::Surplus;
        }
    }

    /// Whether space that checkpoints free now would be put to use: the disk is nearly full, or the
    /// log is idle and returns its free files.
    pub fn wants_space(&self) -> bool {
        self.is_short_of_slots()
            || self.spare.is_tight()
            || self.returns != Returns::Forbidden && self.slots.is_log_idle()
    }

    /// Returns by how many bytes two more checkpoints would reduce the checkpoint reserve, because
    /// they measure the size of the state's recent growth.
    pub fn excess_reserve_bytes(&self) -> u64 {
        let next = with_margin(self.forecast.next_bytes(self.retained.infos()));
        self.spare.bytes().max(self.spare_bytes_needed()).saturating_sub(next)
    }

    /// Returns how many bytes two checkpoints of the expected size would free, by replacing larger
    /// ones.
    pub fn oversize_bytes(&self) -> u64 {
        self.forecast.oversize_bytes(self.retained.infos())
    }

    /// Whether the log has no room for further entries beside its reserve for a full disk. An empty
    /// log may take the next slot from that reserve, because no trim could give it more room.
    pub(crate) fn lacks_slots(&self) -> bool {
        let is_empty = self.log.queued_last().index == self.log.index().start().index;
        self.lacks_free(if is_empty && self.slots.count() > 1 { 0 } else { self.slots_to_roll() })
    }

    /// Whether the log lacks its reserve for a full disk, or a slot for its next segment beside it.
    pub(crate) fn lacks_next_slot(&self) -> bool {
        self.lacks_free(self.slots_to_roll())
    }

    /// Returns 1 if the open segment is in its last quarter, and otherwise 0.
    fn slots_to_roll(&self) -> usize {
        self.gauge.is_in_raft_reserve(self.log.open_bytes_left()).into()
    }

    /// Whether the disk is full, and fewer than `count` slots are free beside the reserve.
    fn lacks_free(&self, count: usize) -> bool {
        let is_low = self.spare.is_low_for_overwrites() || self.health().is_low_for_overwrites;
        let reserve = self.slots.reserve().min(self.slots.count().saturating_sub(1));
        is_low
            || self.first_slot.is_refused()
            || (self.slots.is_starved() && self.slots.ready_count() < reserve + count)
    }

    /// Whether an allocation is in progress that may end a shortage of space. A shortage lasts until
    /// such an attempt succeeds, so [`Engine::is_stuck`] and [`Engine::lacks_slots`] may be outdated
    /// meanwhile.
    ///
    /// A caller may wait while this holds: each attempt ends, and a backoff follows its failure.
    pub(crate) fn is_retrying_allocation(&self) -> bool {
        let health = self.health();
        let is_blocked =
            health.is_missing_files || health.awaits_descriptor || self.first_slot.is_starved();
        !is_blocked
            && (self.first_slot.is_refused()
                || self.spare.is_too_small() && self.is_reserving()
                || self.slots.is_retrying())
    }

    /// Makes the log open a segment if it has none, as after a torn write.
    pub(crate) fn ensure_open_segment(&mut self) {
        self.log.ensure_open_segment();
    }

    /// Opens the next segment if the open one is in its last quarter, so that its slot can be
    /// freed. Returns whether it has submitted a write.
    pub(crate) fn leave_full_segment(&mut self, now_us: u64) -> bool {
        let is_at_end = self.gauge.is_in_raft_reserve(self.log.open_bytes_left());
        let slot = self.slots.ready_for(Purpose::Entries).filter(|_| is_at_end);
        slot.is_some_and(|slot| self.roll_early(now_us, slot))
    }

    /// Opens the next log segment in `slot`; see [`Log::roll_early`]. Returns whether it has
    /// submitted a write.
    pub(super) fn roll_early(&mut self, now_us: u64, slot: u32) -> bool {
        let Some(built) = self.log.roll_early(now_us, slot, &mut self.warming) else {
            return false;
        };
        self.submit_log_write(built);
        true
    }

    /// Returns how many bytes two more checkpoints would free, if the first is taken at entry `at`.
    /// `live_bytes` returns the bytes of live values in a log file.
    ///
    /// The result counts log files without live values. It also counts the dead bytes of files that
    /// the garbage collector could compact after those checkpoints. It excludes files that a pinned
    /// checkpoint or [`Engine::keep_log_after`] retains.
    pub fn freeable_bytes(&self, at: u64, live_bytes: &dyn Fn(u32) -> u64) -> u64 {
        let pinned = self.retained.pinned();
        let upto = pinned.map_or(at, |kept| at.min(kept.info().keeps_after.index));
        let upto = self.kept_after().map_or(upto, |index| upto.min(index));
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

    /// Whether garbage collection on a full disk empties a log file with `live_bytes` of live values.
    pub fn collects(&self, live_bytes: u64) -> bool {
        is_worth_cleaning(live_bytes, self.meta.slot_bytes)
    }

    /// Yields, for each log file in order, the salt that identifies its current segment, or `None`
    /// if the file is free. A file that only pins keep from reuse counts as free.
    #[cfg(feature = "simulated")]
    pub fn segment_salts(&self) -> impl Iterator<Item = Option<u64>> {
        (0..self.slots.end()).map(|slot| {
            let is_used = self.slots.is_open(slot) || self.slots.is_immutable(slot);
            is_used.then(|| self.slots.salt(slot))
        })
    }

    /// Returns how many bytes of log file `slot` its segment takes. A closed segment takes the
    /// whole file, and an open value segment counts as empty.
    pub fn filled_bytes(&self, slot: u32) -> u64 {
        let slot_bytes = self.meta().slot_bytes;
        if self.log.open_segment().is_some_and(|segment| segment.slot == slot) {
            return slot_bytes - self.log.open_bytes_left();
        }
        if self.slots.is_open(slot) { 0 } else { slot_bytes }
    }

    /// Returns how many bytes of log files the Raft log has filled since the engine was opened.
    pub fn log_bytes_consumed(&self) -> u64 {
        self.log.consumed_bytes()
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

    fn kept_after(&self) -> Option<u64> {
        self.keeps_log_after.filter(|_| !self.is_short_of_slots())
    }

    /// Returns the position up to which neither a checkpoint nor the caller needs the log.
    pub(super) fn purgeable_upto(&self) -> Option<Position> {
        let covered = self.retained.purgeable_upto()?;
        let kept = self.kept_after().filter(|index| *index < covered.index).and_then(|index| {
            let term = self.log.index().term_at(index).filter(|term| *term != TERM_UNKNOWN)?;
            Some(Position { index, term })
        });
        kept.or(Some(covered))
    }

    /// Sets an upper bound on the body size of the next checkpoint, so that the engine reserves
    /// space for it.
    pub fn expect_checkpoint(&mut self, body_bytes: u64) {
        self.forecast.expect(body_bytes);
    }

    /// Frees the slots (preallocated log files) that are no longer needed. The log needs a slot
    /// while the slot holds a live entry. The value log, which stores values outside log entries,
    /// needs a slot until every checkpoint reflects the values written there. A checkpoint needs
    /// the slots that hold its values.
    pub(super) fn free_slots(&mut self) {
        let sealed = self.log.take_sealed().into_iter().chain(self.values.take_sealed());
        sealed.for_each(|segment| self.slots.seal(&segment));
        let lacks_slot = self.log.needs_segment() && self.slots.is_exhausted();
        let has_changed = self.log.release_segments(lacks_slot)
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

    /// Returns surplus log files. Preallocates space for the next checkpoint first, then new log
    /// files.
    pub(super) fn reserve_space(&mut self, now_us: u64) {
        self.spare.set_needed_bytes(self.spare_bytes_needed());
        self.spare.set_slots_starved(self.slots.has_failed());
        self.return_surplus(now_us);
        if !self.is_freeing_space() {
            if self.slots.is_starved() {
                self.spare.yield_margin(self.meta.slot_bytes, &mut self.disk);
            }
            self.spare.advance(now_us, &mut self.disk);
        }
        let is_low = self.health().is_low_for_overwrites;
        let is_starved = self.spare.is_starved() || self.first_slot.is_starved();
        self.slots.set_spare_starved(is_starved || is_low);
        let is_disk_slow = self.log.is_disk_slow();
        self.slots.resume(is_disk_slow, &mut self.disk);
        if self.allows_new_slots() {
            self.slots.replenish(now_us, is_disk_slow, &mut self.disk);
        }
    }

    /// Whether a new slot would leave the space that checkpoints and overwrites need.
    pub(super) fn allows_new_slots(&self) -> bool {
        self.spare.allows_new_slots()
            && !self.health().is_low_for_overwrites
            && self.first_slot.sparse_bytes().is_none()
            && self.has_grown()
    }

    /// Whether the log is large enough for another free slot; see [`crate::Options::starts_small`].
    pub(super) fn has_grown(&self) -> bool {
        let bytes = (self.slots.ready_count() as u64 + 1) * (self.meta.slot_bytes / 8);
        !self.log.options().starts_small
            || self.slots.has_failed()
            || self.log.holds(bytes)
            || self.log.needs_segment() && self.slots.ready_for(Purpose::Entries).is_none()
    }

    /// Whether the spare file must wait for the space of a deletion that is in progress or due.
    pub(super) fn is_freeing_space(&self) -> bool {
        self.retained.is_removing()
            || self.spare.lack() == Some(Lack::Margin)
                && (self.slots.is_returning() || self.has_surplus())
    }

    /// Whether the space for the next checkpoint is about to become available. On a full disk, a
    /// checkpoint that begins earlier fails.
    pub fn is_reserving(&self) -> bool {
        self.is_freeing_space() || self.spare.is_growing()
    }

    /// Whether the engine is still moving space between slots and checkpoints.
    pub(crate) fn is_moving_space(&self) -> bool {
        self.is_reserving()
            || self.log.awaits_release() && !self.health().awaits_descriptor
            || self.first_slot.is_refused() && self.first_slot.is_busy()
            || self.slots.is_returning()
            || self.has_surplus()
            || self.spare.is_too_small() && self.spare.lack() != Some(Lack::Needed)
    }

    /// Makes the engine return the free slots that only the log's demand has justified.
    pub(super) fn return_all_surplus(&mut self) {
        if self.returns == Returns::Surplus {
            self.returns = Returns::All;
        }
    }

    pub(super) fn next_return_us(&self) -> Option<u64> {
        self.slots.next_return_us().filter(|_| self.returns != Returns::Forbidden)
    }

    pub(super) fn complete_return(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
    ) -> Result<(), Fault> {
        if self.slots.complete_return(now_us, result, &mut self.disk)? {
            self.spare.space_freed();
            self.meta_updates.space_freed();
        }
        Ok(())
    }

    /// Whether a free slot should go back to the file system now; see the module's table.
    fn has_surplus(&self) -> bool {
        let keep = match self.returns {
            Returns::Forbidden => return false,
            _ if self.spare.is_starved() || self.health().is_low_for_overwrites => {
                self.slots.reserve()
            }
            Returns::Surplus if self.spare.lack().is_none() => self.slots.in_demand(),
            Returns::Surplus | Returns::All => self.slots.ready_target(),
        };
        self.slots.has_more_than(keep)
    }

    fn return_surplus(&mut self, now_us: u64) {
        self.slots.observe(now_us, self.log.consumed_bytes());
        if self.has_surplus() {
            if self.raise_format(now_us) && !self.first_slot.is_busy() {
                self.slots.begin_return(self.scrub.slot(), &mut self.disk);
            }
            return;
        }
        if self.returns == Returns::All {
            self.returns = Returns::Surplus;
        }
        if self.slots.returned_count() > 0 {
            self.raise_format(now_us);
        }
    }

    /// Returns the size of the reserve for checkpoints. A checkpoint frees no space in a log with
    /// one slot, so the reserve grows with that slot.
    fn spare_bytes_needed(&self) -> u64 {
        let bytes = self.spare_bytes_max();
        let newest = self.retained.newest().map_or(0, |info| info.stored_bytes());
        self.first_slot.sparse_bytes().map_or(bytes, |slot| bytes.min(slot / 2 + 2 * newest))
    }

    /// Returns the size of the reserve for checkpoints once the first slot is fully allocated.
    pub(super) fn spare_bytes_max(&self) -> u64 {
        // After a trim, the next checkpoint of a `Wal` has a fallback again.
        let is_wal = self.log.options().keeps_marks;
        let retained = if is_wal { RETAINED_COUNT } else { self.retained.retained_count() };
        self.forecast.reserve_bytes(self.retained.infos(), retained)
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
