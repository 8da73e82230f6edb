//! Reports the size of the log, and how far it can still grow.

use super::Engine;
use crate::checkpoint::reserve::with_margin;
use crate::disk::Disk;

impl<D: Disk> Engine<D> {
    /// Returns about how many bytes the stored and the queued entries take in the log.
    pub(crate) fn used_bytes(&self) -> u64 {
        let (start, last) = (self.log_start().index, self.log.index().last().index);
        let open_frame = if start < last { self.log.open_frame_bytes() } else { 0 };
        self.log_bytes_after(start) + open_frame + self.queued_bytes() as u64
    }

    /// Returns about how many bytes of entries can be queued before the log
    /// [lacks slots](Engine::lacks_slots), or `None` if nothing is known to limit it. Makes system
    /// calls.
    pub(crate) fn room_bytes(&mut self) -> Option<u64> {
        if self.lacks_slots() {
            return Some(0);
        }
        let slot_bytes = self.meta.slot_bytes;
        // The size limit already counts the whole of a sparse slot, but the file system does not.
        let sparse = self.first_slot.sparse_bytes().map_or(0, |reserved| slot_bytes - reserved);
        let on_disk = self.disk.inner().inner().inner().unused_bytes();
        let unbacked = on_disk.map_or(0, |bytes| sparse.saturating_sub(bytes));
        let unused = self.unused_bytes()?.min(on_disk.unwrap_or(u64::MAX).saturating_sub(sparse));

        // The checkpoints get their space before any new slot.
        let for_spare = with_margin(self.spare_bytes_max()).saturating_sub(self.spare.bytes());
        let new = unused.saturating_sub(for_spare) / slot_bytes;
        let free = self.slots.ready_count() as u64 + new;
        let reserve = (self.slots.reserve() as u64).min(self.slots.count() as u64 + new - 1);

        // The log is full once its last segment beside the reserve is in its last quarter.
        let kept = reserve * slot_bytes + slot_bytes / 4 + unbacked + self.queued_bytes() as u64;
        Some((self.log.open_bytes_left() + free * slot_bytes).saturating_sub(kept))
    }
}
