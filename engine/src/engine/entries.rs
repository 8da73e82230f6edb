//! The engine's methods that read the log.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::Engine;
use crate::disk::Disk;
use crate::disk::page_cache::{SegmentId, page_start};
use crate::log::index::{FrameRef, Stored};
use crate::reads::{end_of, span_of};
use crate::segment::scan::FrameRun;

/// The place of durable entries in one segment, for a reader that bypasses the engine.
pub(crate) struct Placement {
    /// At least one frame, in order. The segment writes no more to their pages.
    pub(crate) frames: Vec<FrameRef>,
    /// Set if the only element of `frames` stands for deferred frames.
    pub(crate) deferred: Option<FrameRun>,
    /// Whether the segment receives no more writes at all.
    pub(crate) is_sealed: bool,
}

impl<D: Disk> Engine<D> {
    /// Requests the entries `first..=last` from memory or disk. [`crate::Event::Entries`] delivers
    /// the result with `id`.
    ///
    /// The result ends once the payloads reach `bytes_max`, which the last entry may exceed. It
    /// also ends before an unreadable entry, and is an error if that is the first entry.
    ///
    /// Requires: `1 <= first <= last`.
    pub fn read_entries(&mut self, id: u64, first: u64, last: u64, bytes_max: usize) {
        assert!(first > 0);
        assert!(first <= last);
        self.reads.begin_entries(id, first, last, bytes_max);
    }

    /// Returns the frames of the first entries of `indices`, within `bytes_max` unless the first
    /// frame is larger. Returns `None` if the first entry is in memory, is corrupt, or is not a
    /// durable entry.
    pub(crate) fn placement(
        &self,
        indices: RangeInclusive<u64>,
        bytes_max: u64,
    ) -> Option<Placement> {
        let (log, (first, last)) = (&self.log, indices.into_inner());
        let (index, durable) = (log.index(), log.durable_index_kept());
        let is_durable = (index.start().index + 1..=durable).contains(&first);
        let is_in_memory = |frame: &FrameRef| log.recent().find(frame.extent.seq).is_some();
        let frame = is_durable.then(|| index.frame_of(first)).filter(|it| !is_in_memory(it))?;
        let (mut frames, deferred) = match frame.stored {
            Stored::Entries => (span_of(frame, log, last.min(durable), bytes_max), None),
            Stored::Deferred => (vec![frame], index.deferred_run(frame.extent.seq)),
            Stored::Repairs | Stored::Damaged => return None,
        };
        let is_sealed =
            log.open_segment().map_or(log.in_flight() == 0, |open| open.slot != frame.extent.slot);
        let newest = index.frame_of(durable);
        if !is_sealed && newest.extent.slot == frame.extent.slot {
            let end = if is_in_memory(&newest) { newest.extent.offset() } else { end_of(&newest) };
            frames.retain(|frame| end_of(frame) <= page_start(end));
        }
        // The index still has the entries that a queued truncation removes.
        frames.last_mut().map(|frame| frame.last = frame.last.min(durable))?;
        Some(Placement { frames, deferred, is_sealed })
    }

    /// Returns those of the `segments` that are no longer part of the log.
    pub(crate) fn unneeded_of(&self, mut segments: Vec<SegmentId>) -> Vec<SegmentId> {
        let slots: BTreeSet<u32> = self.log.slots_in_use().collect();
        // The slot table has the salt 0 for a segment from before the startup.
        segments.retain(|it| {
            !(slots.contains(&it.slot) && [0, it.salt].contains(&self.slots.salt(it.slot)))
        });
        segments
    }

    /// See [`LogIndex::shared_start`](crate::log::index::LogIndex::shared_start).
    pub(crate) fn shared_log_start(&self) -> Arc<AtomicU64> {
        self.log.index().shared_start()
    }
}
