//! Allocates the first slot as the log grows; see [`Options::starts_small`].
//!
//! The slot is a sparse file of full length. Its blocks are reserved in steps that double, and all
//! at once when the log reaches an eighth of the slot or needs another one. While frames are small,
//! zeros are written ahead of them, for the reason given in [`zero_fill`](super::zero_fill).
//!
//! Nothing on disk records how much is reserved, because a copy of the file has other blocks. A
//! restart reserves the space after the log's end again, which changes no data.
//!
//! Invariants:
//! - No frame passes [`FirstSlot::writable_end`], so no frame needs a new block or races with zeros.
//! - A reservation counts only once it is durable, because startup writes the frame of the tail file
//!   to its place, also on a full disk.
//! - Zeros are written only beyond the open segment's frames, and beyond all data that the file had
//!   at startup (pitfall P16). A segment is open only if recovery found no frame after its end.
//! - No other slot is created before all blocks of this one are reserved. Only a directory with one
//!   slot can therefore have a sparse one.

use std::io;
use std::sync::Arc;

use crate::buffer::AlignedBuf;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, RETRY_US, WriteBuf, WriteSync};
use crate::error::Fault;
use crate::format::{BLOCK_BYTES, slot_path};
#[cfg(doc)]
use crate::options::Options;

/// The largest write of zeros. The frame after each one also commits the file's metadata.
const ZERO_BYTES_MAX: u64 = 1 << 20;

/// Returns how much of a new log's first slot is allocated and zero-filled.
pub(crate) fn initial_bytes(slot_bytes: u64) -> u64 {
    (slot_bytes / 16).min(128 << 10)
}

/// The allocation of slot 0.
#[derive(Debug, Default)]
pub(crate) struct FirstSlot {
    /// `None` once nothing is left to do.
    file: Option<FileId>,
    slot_bytes: u64,
    /// The blocks from the log's end up to this offset are reserved.
    reserved_end: u64,
    /// Where the next zeros go.
    zeros_start: u64,
    zeros: Option<Arc<AlignedBuf>>,
    in_flight: Option<Step>,
    refusal: Option<Refusal>,
}

/// The state of the log that determines the next step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// The slot and the end of the open segment.
    pub(crate) open: Option<(u32, u64)>,
    /// The offset that the log's pending writes may reach.
    pub(crate) wanted_end: u64,
    pub(crate) wants_next_slot: bool,
    pub(crate) wants_zeros: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Reserving { end: u64 },
    Syncing { end: u64 },
    Zeroing { start: u64 },
}

/// A reservation that has found the disk full.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    end: u64,
    retry_at_us: u64,
}

impl FirstSlot {
    /// Takes over `file`, which is reserved up to `reserved_end` and has no data from `written_end`
    /// on.
    pub(crate) fn new(
        file: FileId,
        slot_bytes: u64,
        reserved_end: u64,
        written_end: u64,
    ) -> FirstSlot {
        let (file, zeros_start) = (Some(file), written_end);
        FirstSlot { file, slot_bytes, reserved_end, zeros_start, ..FirstSlot::default() }
    }

    /// Returns the offset up to which frames may be written now.
    pub(crate) fn writable_end(&self) -> u64 {
        match self.in_flight {
            Some(Step::Zeroing { start }) => start,
            _ => self.sparse_bytes().unwrap_or(u64::MAX),
        }
    }

    /// Returns how far the slot is reserved, unless all of it is.
    pub(crate) fn sparse_bytes(&self) -> Option<u64> {
        (self.reserved_end < self.slot_bytes).then_some(self.reserved_end)
    }

    /// Whether the slot needs neither blocks nor zeros any more.
    pub(crate) fn is_finished(&self) -> bool {
        self.file.is_none()
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether the disk had no space for the next step.
    pub(crate) fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether the disk had no space for the next step, and no further attempt is in progress.
    pub(crate) fn is_starved(&self) -> bool {
        self.is_refused() && !self.is_busy()
    }

    pub(crate) fn next_due_us(&self) -> Option<u64> {
        self.refusal.filter(|_| !self.is_busy()).map(|refusal| refusal.retry_at_us)
    }

    /// Submits the next step, if one is due.
    pub(crate) fn advance(&mut self, now_us: u64, demand: Demand, disk: &mut dyn Disk) {
        let Some(file) = self.file.filter(|_| !self.is_busy()) else { return };
        if let Some(end) = self.next_reserved_end(now_us, demand) {
            // A copy of the file can have holes before the log's end, which only a reuse writes.
            let log_end = demand.open.map_or(0, |(_, end)| end - BLOCK_BYTES as u64);
            let offset = if end == self.slot_bytes { 0 } else { self.reserved_end.max(log_end) };
            let op = Op::Reserve { file, offset, bytes: end - offset };
            return self.submit(Step::Reserving { end }, op, disk);
        }
        let Some((slot, _)) = demand.open else { return };
        if self.sparse_bytes().is_none() && (slot != 0 || self.zeros_start >= self.slot_bytes) {
            *self = FirstSlot::default();
        } else if demand.wants_zeros && !self.is_refused() {
            self.write_zeros(file, demand.wanted_end, disk);
        }
    }

    /// Handles the completion of the step in flight.
    pub(crate) fn complete(
        &mut self,
        now_us: u64,
        result: io::Result<Done>,
        disk: &mut dyn Disk,
    ) -> Result<(), Fault> {
        let step = self.in_flight.take().expect("a step is in flight");
        match (step, result) {
            (Step::Reserving { end }, Ok(_)) => {
                let file = self.file.expect("an unfinished slot has its file");
                self.submit(Step::Syncing { end }, Op::Sync { file }, disk);
            }
            (Step::Syncing { end }, Ok(_)) => {
                self.reserved_end = end;
                self.refusal.take_if(|refusal| refusal.end <= end);
            }
            (Step::Zeroing { .. }, Ok(_)) => {}
            // The directory was copied to a file system on which no slot is reserved.
            (Step::Reserving { .. }, Err(error)) if error.kind() == io::ErrorKind::Unsupported => {
                *self = FirstSlot::default();
            }
            (Step::Reserving { end }, Err(error)) if is_refusal(&error) => {
                self.refusal = Some(Refusal { end, retry_at_us: now_us.saturating_add(RETRY_US) });
            }
            (_, Err(error)) if is_refusal(&error) => self.zeros_start = self.slot_bytes,
            (_, Err(source)) => {
                return Err(Fault { what: format!("allocate {}", slot_path(0)), source });
            }
        }
        Ok(())
    }

    /// Returns the offset up to which blocks should be reserved now.
    fn next_reserved_end(&mut self, now_us: u64, demand: Demand) -> Option<u64> {
        let (reserved_end, needed) = (self.sparse_bytes()?, demand.wanted_end.min(self.slot_bytes));
        let end = if demand.wants_next_slot || needed >= self.slot_bytes / 8 {
            self.slot_bytes
        } else {
            (needed + needed / 2).next_power_of_two().max(initial_bytes(self.slot_bytes))
        };
        if end <= reserved_end {
            self.refusal = None;
            return None;
        }
        match self.refusal {
            // The pending writes alone may still fit.
            Some(refusal) if now_us < refusal.retry_at_us => {
                (reserved_end < needed && needed < refusal.end).then_some(needed)
            }
            Some(_) | None => Some(end),
        }
    }

    /// Keeps the zeros up to two writes ahead of `wanted_end`.
    fn write_zeros(&mut self, file: FileId, wanted_end: u64, disk: &mut dyn Disk) {
        let step = (wanted_end / 2).next_power_of_two().clamp(BLOCK_BYTES as u64, ZERO_BYTES_MAX);
        // Zeros directly after the pending writes would delay the next frame.
        let start =
            if self.zeros_start < wanted_end { wanted_end + step } else { self.zeros_start };
        if start >= self.reserved_end.min(wanted_end + 2 * step) {
            return;
        }
        let bytes = usize::try_from(step.min(self.reserved_end - start)).expect("at most 1 MiB");
        self.zeros.take_if(|zeros| zeros.len() != bytes);
        let zeros = self.zeros.get_or_insert_with(|| Arc::new(AlignedBuf::zeroed(bytes)));
        let (buf, sync) = (WriteBuf::Owned(Arc::clone(zeros)), WriteSync::Deferred);
        self.zeros_start = start + bytes as u64;
        self.submit(Step::Zeroing { start }, Op::Write { file, offset: start, buf, sync }, disk);
    }

    fn submit(&mut self, step: Step, op: Op, disk: &mut dyn Disk) {
        self.in_flight = Some(step);
        disk.submit(Class::Growth, Owner::FirstSlot.tag(), op);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::blocking::Blocking;
    use crate::disk::simulated::{SimDisk, SimFaults};

    /// The device may reorder the writes, and the zeros would then erase an acknowledged frame.
    #[test]
    fn no_frame_may_reach_the_zeros_in_flight() {
        let mut disk = SimDisk::new(1, SimFaults::none()).handle();
        let file = Blocking::new(&mut disk, "data").create("slot").unwrap();
        let (slot_bytes, written_end, wanted_end) = (1 << 20, 64 << 10, 60 << 10);
        let mut slot = FirstSlot::new(file, slot_bytes, slot_bytes, written_end);
        let open = Some((0, 48 << 10));
        let demand = Demand { open, wanted_end, wants_next_slot: false, wants_zeros: true };
        slot.advance(0, demand, &mut disk);
        assert_eq!(slot.writable_end(), written_end);
        slot.complete(0, Ok(Done::Nothing), &mut disk).unwrap();
        assert_eq!(slot.writable_end(), u64::MAX);
    }
}
