//! The scrubber reads cold data in the background, to find bit rot while other nodes still have
//! intact copies.
//!
//! A pass covers every needed sealed segment in slot order, then every retained checkpoint. The
//! first pass begins with the segments that recovery has not verified. A pass runs the checks of
//! `wal verify`, always reads from the device, and continues after corruption. It never modifies
//! data or halts the engine: a read error is reported as corruption.
//!
//! Invariants:
//! - At most one read, of at most [`CHUNK_BYTES`], is in flight, and reads obey the rate limit.
//! - The scrubber never keeps a slot from being freed or reused, and delays a checkpoint's deletion
//!   by at most one read. It discards a chunk if its slot was freed or reused during the read.
//! - A pass reports each location once.
//! - The active segment is skipped, because its end is not known.

mod checkpoint;
pub(crate) mod segment;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;

use checkpoint::CheckpointCheck;
use segment::SegmentCheck;

use crate::buffer::AlignedBuf;
use crate::checkpoint::retention::Retained;
use crate::damage::Corruption;
use crate::disk::owner::Owner;
use crate::disk::{Class, Disk, Done, FileId, Op};
use crate::event::{Event, ScrubPlace, ScrubStatus};
use crate::mutant::{self, Mutant};
use crate::segment::chunk::{ChunkRead, ReadBytes};
use crate::segment::slots::SlotTable;
use crate::types::Meta;

/// Maximum size of one scrubber read. A log write queued behind such a read waits about 250 µs.
const CHUNK_BYTES: usize = 256 << 10;

/// Minimum interval between the starts of two scrub passes, so that a small directory is not read
/// continuously.
const PASS_US_MIN: u64 = 3_600_000_000;

/// The engine components that the scrubber needs: the directory's metadata, the log files, the
/// checkpoints and the disk.
pub(crate) struct Context<'a> {
    pub(crate) meta: &'a Meta,
    pub(crate) slots: &'a SlotTable,
    pub(crate) retained: &'a mut Retained,
    pub(crate) disk: &'a mut dyn Disk,
}

/// The background scrubber.
#[derive(Debug)]
pub(crate) struct Scrub {
    /// Read rate limit; 0 disables the scrubber.
    bytes_per_second: u64,
    pass: Option<Pass>,
    /// The log files that recovery has not verified, until the first pass takes them over.
    unverified: BTreeSet<u32>,
    reading: Option<ChunkRead>,
    /// When the rate limit allows the next read.
    due_us: u64,
    /// When the next scrub pass over the whole directory may begin.
    pass_due_us: u64,
    /// A read buffer kept for reuse.
    spare: Option<AlignedBuf>,
    status: ScrubStatus,
}

/// The remaining work of a scrub pass: the log files in `slots`, then the checkpoints from
/// `next_index` on.
#[derive(Debug)]
struct Pass {
    slots: std::vec::IntoIter<u32>,
    next_index: u64,
    target: Option<Target>,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the scrubber has only one")]
enum Target {
    Segment { slot: u32, salt: u64, check: SegmentCheck },
    Checkpoint { index: u64, check: CheckpointCheck },
}

/// Whether an unreadable block starts in `offset..offset + bytes`.
fn has_unreadable_block(unreadable: &[u64], offset: u64, bytes: usize) -> bool {
    let range = offset..offset + bytes as u64;
    unreadable.iter().any(|at| range.contains(at))
}

impl Scrub {
    pub(crate) fn new(bytes_per_second: u64, unverified: BTreeSet<u32>) -> Scrub {
        Scrub {
            bytes_per_second,
            pass: None,
            unverified,
            reading: None,
            due_us: 0,
            pass_due_us: 0,
            spare: None,
            status: ScrubStatus::default(),
        }
    }

    pub(crate) fn status(&self) -> ScrubStatus {
        let at = self.pass.as_ref().and_then(|pass| pass.target.as_ref()).map(Target::place);
        ScrubStatus { at, ..self.status }
    }

    /// Returns the slot that is being verified. It may be reused during a read, but not closed.
    pub(crate) fn slot(&self) -> Option<u32> {
        match self.pass.as_ref()?.target.as_ref()? {
            Target::Segment { slot, .. } => Some(*slot),
            Target::Checkpoint { .. } => None,
        }
    }

    /// When `advance` should next be called; `None` if the scrubber is disabled or a read is in
    /// flight.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        let is_in_flight = self.reading.as_ref().is_some_and(|reading| reading.is_in_flight);
        if self.bytes_per_second == 0 || is_in_flight {
            return None;
        }
        let due_us = if self.pass.is_some() { self.due_us } else { self.pass_due_us };
        Some(due_us.max(self.due_us))
    }

    /// Submits the scrubber's next read if it is due, starting or finishing a pass over the
    /// directory as needed.
    pub(crate) fn advance(&mut self, now_us: u64, context: &mut Context<'_>) {
        if self.next_due_us().is_none_or(|due_us| now_us < due_us) {
            return;
        }
        let pass = self.pass.get_or_insert_with(|| {
            self.pass_due_us = now_us.saturating_add(PASS_US_MIN);
            Pass::new(context, &std::mem::take(&mut self.unverified))
        });
        pass.drop_stale_target(context);
        let rest = self.reading.take().filter(|_| pass.target.is_some());
        if let Some(reading) = rest.or_else(|| pass.next_chunk(context)) {
            self.submit(reading, now_us, context);
        } else {
            self.pass = None;
            self.status.passes += 1;
        }
    }

    fn submit(&mut self, mut reading: ChunkRead, now_us: u64, context: &mut Context<'_>) {
        let target = self.pass.as_ref().and_then(|pass| pass.target.as_ref());
        let target = target.expect("a chunk belongs to a target");
        let file = target.file(context);
        if let Target::Checkpoint { index, .. } = target {
            context.retained.begin_read(*index);
        }
        let (offset, bytes) = reading.next_read();
        assert!(!reading.is_in_flight && self.reading.is_none(), "one scrubber read at a time");
        assert!(bytes <= CHUNK_BYTES, "a scrubber read of {bytes} bytes exceeds one chunk");
        reading.is_in_flight = true;
        self.reading = Some(reading);
        let spare = self.spare.take().filter(|spare| spare.len() == bytes);
        let buf = spare.unwrap_or_else(|| AlignedBuf::zeroed(bytes));
        context.disk.submit(Class::Scrub, Owner::Scrub.tag(), Op::Read { file, offset, buf });
        self.status.bytes += bytes as u64;
        // Delay the next read by this read's cost at the configured rate. Idle time earns no
        // credit.
        if !mutant::is(Mutant::ScrubUnpaced) {
            let cost_us = (bytes as u64 * 1_000_000).div_ceil(self.bytes_per_second);
            self.due_us = now_us.saturating_add(cost_us);
        }
    }

    /// Handles the completion of a read and reports any corruption in `events`.
    pub(crate) fn complete(
        &mut self,
        result: io::Result<Done>,
        context: &mut Context<'_>,
        events: &mut Vec<Event>,
    ) {
        let mut reading = self.reading.take().expect("one read is in flight");
        reading.is_in_flight = false;
        let pass = self.pass.as_mut().expect("a read belongs to a pass");
        if let Some(Target::Checkpoint { index, .. }) = pass.target {
            context.retained.end_read(index);
        }
        self.spare = reading.take(result);
        pass.drop_stale_target(context);
        let Some(target) = &mut pass.target else { return };
        if !reading.is_complete() {
            self.reading = Some(reading);
            return;
        }
        let found = target.take(&reading);
        self.status.damaged += found.len() as u64;
        events.extend(found.into_iter().map(Event::Damaged));
    }
}

impl Pass {
    /// Begins a pass that takes the log files in `first` before all others.
    fn new(context: &Context<'_>, first: &BTreeSet<u32>) -> Pass {
        let mut slots: Vec<u32> = (0..context.slots.end()).collect();
        slots.sort_by_key(|slot| !first.contains(slot));
        Pass { slots: slots.into_iter(), next_index: 0, target: None }
    }

    /// Abandons the current segment or checkpoint if it was freed, reused or deleted.
    fn drop_stale_target(&mut self, context: &Context<'_>) {
        self.target = self.target.take().filter(|target| target.still_exists(context));
    }

    /// Returns the next chunk to scrub. Moves on to the next segment or checkpoint when the current
    /// one is finished. Returns `None` at the end of the scrub pass.
    fn next_chunk(&mut self, context: &Context<'_>) -> Option<ChunkRead> {
        loop {
            if let Some((offset, bytes)) = self.target.as_ref().and_then(Target::next_chunk) {
                return Some(ChunkRead::new(offset, bytes));
            }
            self.target = Some(self.next_target(context)?);
        }
    }

    fn next_target(&mut self, context: &Context<'_>) -> Option<Target> {
        let Context { meta, slots, .. } = context;
        if let Some(slot) = self.slots.find(|slot| slots.is_immutable(*slot)) {
            let check = SegmentCheck::new(meta, slot, slots.sealed_in(slot).as_ref());
            return Some(Target::Segment { slot, salt: slots.salt(slot), check });
        }
        let kept = context.retained.first_from(self.next_index)?;
        let index = kept.info().at.index;
        self.next_index = index + 1;
        Some(Target::Checkpoint { index, check: CheckpointCheck::new(meta, kept) })
    }
}

impl Target {
    fn still_exists(&self, context: &Context<'_>) -> bool {
        match self {
            Target::Segment { .. } if mutant::is(Mutant::ScrubAcrossLives) => true,
            Target::Segment { slot, salt, .. } => {
                context.slots.salt(*slot) == *salt && context.slots.is_immutable(*slot)
            }
            Target::Checkpoint { index, .. } => context.retained.find(*index).is_some(),
        }
    }

    fn file(&self, context: &Context<'_>) -> FileId {
        match self {
            Target::Segment { slot, .. } => context.slots.file(*slot),
            Target::Checkpoint { index, .. } => {
                context.retained.find(*index).expect("stale targets were just dropped").file()
            }
        }
    }

    fn place(&self) -> ScrubPlace {
        match self {
            Target::Segment { slot, check, .. } => {
                ScrubPlace::Slot { slot: *slot, offset: check.offset() }
            }
            Target::Checkpoint { index, .. } => ScrubPlace::Checkpoint { index: *index },
        }
    }

    fn next_chunk(&self) -> Option<(u64, usize)> {
        match self {
            Target::Segment { check, .. } => check.next_chunk(),
            Target::Checkpoint { check, .. } => check.next_chunk(),
        }
    }

    /// Verifies a range (chunk) that was read from the segment or checkpoint, and returns the
    /// corruption that is now confirmed.
    fn take(&mut self, chunk: &ChunkRead) -> Vec<Corruption> {
        match self {
            Target::Segment { check, .. } => {
                let mut found = Vec::new();
                check.take(&chunk.data, &mut found);
                found.into_iter().map(Corruption::Segment).collect()
            }
            Target::Checkpoint { index, check } => {
                let (index, mut found) = (*index, Vec::new());
                check.take(chunk.offset, &chunk.data, &mut found);
                let rot = |(offset, check)| Corruption::Checkpoint { index, offset, check };
                found.into_iter().map(rot).collect()
            }
        }
    }
}
