//! Zero-fills the slot that the log takes next, while the log writes small frames.
//!
//! The first write to a preallocated block also updates the file's metadata. Zero-filling spares
//! the log that update, but doubles the bytes written, so it pays only for small frames. It stays
//! one slot ahead of the log, because the size of later frames is unknown.
//!
//! Invariant: zeros are written only to a free slot, which no segment can take until that write has
//! completed (pitfall P16).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::buffer::AlignedBuf;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, WriteBuf, WriteSync};
use crate::error::Fault;
use crate::format::slot_path;
use crate::options::Options;

/// The size of each write of zeros. Kept small, because a log write may queue behind one.
const ZERO_BYTES: u64 = 256 << 10;

/// The number of recent frames that dominate the moving average of the frame size.
const MEAN_FRAMES: u64 = 64;

/// Zero-filling starts once this fraction (1/N) of the open segment is used. Until then, the few
/// frames of an idle node say little about its load.
const START_DIVISOR: u64 = 8;

/// The state of zero-filling.
#[derive(Debug)]
pub(super) struct ZeroFill {
    /// The free slots that were never used, each with the number of bytes that are zero-filled.
    blank: BTreeMap<u32, u64>,
    in_flight: Option<(u32, Step)>,
    zeros: Arc<AlignedBuf>,
    zeroed_bytes: u64,
    /// The exponential moving average of the size of log and value writes.
    frame_bytes_mean: u64,
    below_bytes: u64,
    slot_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Writing,
    /// Makes the new metadata durable, so that the first frame need not.
    Syncing,
}

impl ZeroFill {
    pub(super) fn new(options: &Options) -> ZeroFill {
        let bytes = usize::try_from(ZERO_BYTES.min(options.slot_bytes)).expect("at most 256 KiB");
        ZeroFill {
            blank: BTreeMap::new(),
            in_flight: None,
            zeros: Arc::new(AlignedBuf::zeroed(bytes)),
            zeroed_bytes: 0,
            frame_bytes_mean: 0,
            below_bytes: options.zero_fill_below_bytes,
            slot_bytes: options.slot_bytes,
        }
    }

    /// The bytes of zeros written since startup.
    pub(super) fn zeroed_bytes(&self) -> u64 {
        self.zeroed_bytes
    }

    /// Records that the free slot `slot` was never used, and may lack its zeros.
    pub(super) fn add_blank(&mut self, slot: u32) {
        self.blank.insert(slot, 0);
    }

    /// Stops zero-filling `slot`, because a segment takes it.
    pub(super) fn remove(&mut self, slot: u32) {
        self.blank.remove(&slot);
    }

    pub(super) fn is_writing(&self, slot: u32) -> bool {
        self.in_flight == Some((slot, Step::Writing))
    }

    /// Whether a write or a sync of `slot` is in flight.
    pub(super) fn is_using(&self, slot: u32) -> bool {
        self.in_flight.is_some_and(|(it, _)| it == slot)
    }

    pub(super) fn record_frame(&mut self, bytes: usize) {
        self.frame_bytes_mean =
            (self.frame_bytes_mean * (MEAN_FRAMES - 1) + bytes as u64) / MEAN_FRAMES;
    }

    /// Whether recent frames were so small that zeros pay off.
    pub(super) fn has_small_frames(&self) -> bool {
        self.frame_bytes_mean < self.below_bytes
    }

    /// Returns the operation that writes zeros at `offset`.
    pub(super) fn write_op(&self, file: FileId, offset: u64) -> Op {
        let buf = WriteBuf::Owned(Arc::clone(&self.zeros));
        Op::Write { file, offset, buf, sync: WriteSync::Deferred }
    }

    /// Counts a completed [`ZeroFill::write_op`], and returns its size.
    pub(super) fn count_write(&mut self) -> u64 {
        self.zeroed_bytes += self.zeros.len() as u64;
        self.zeros.len() as u64
    }

    /// Submits the next step for `slot`, which is free and is taken next. `open_bytes` of the log's
    /// open segment are used.
    pub(super) fn advance(
        &mut self,
        slot: u32,
        file: FileId,
        open_bytes: u64,
        disk: &mut dyn Disk,
    ) {
        let is_due = self.in_flight.is_none()
            && self.has_small_frames()
            && open_bytes >= self.slot_bytes / START_DIVISOR;
        let Some(&offset) = self.blank.get(&slot).filter(|_| is_due) else { return };
        if offset == 0 && !disk.is_preallocated(file) {
            // Such a file was zero-filled when it was created.
            return self.remove(slot);
        }
        let (step, op) = if offset < self.slot_bytes {
            (Step::Writing, self.write_op(file, offset))
        } else {
            self.remove(slot);
            (Step::Syncing, Op::Sync { file })
        };
        self.in_flight = Some((slot, step));
        disk.submit(Class::Background, Owner::ZeroFill.tag(), op);
    }

    /// Handles the completion of the step in flight.
    pub(super) fn complete(&mut self, result: io::Result<Done>) -> Result<(), Fault> {
        let (slot, step) = self.in_flight.take().expect("a step is in flight");
        let fault = |verb, source| Fault { what: format!("{verb} {}", slot_path(slot)), source };
        match (step, result) {
            (Step::Writing, Ok(_)) => {
                let bytes = self.count_write();
                self.blank.entry(slot).and_modify(|offset| *offset += bytes);
            }
            (_, Err(error)) if is_refusal(&error) => self.remove(slot),
            (Step::Writing, Err(source)) => return Err(fault("write", source)),
            (Step::Syncing, Ok(_)) => {}
            (Step::Syncing, Err(source)) => return Err(fault("sync", source)),
        }
        Ok(())
    }
}
