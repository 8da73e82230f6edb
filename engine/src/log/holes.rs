//! Tracks holes in the log and the entries in them. A hole is a run of corrupt frames that had been
//! durable.
//!
//! An entry in a hole is *faulty* unless its own record is readable. A faulty entry keeps its index
//! and counts as present, but has no readable local copy. A REPAIR record in a later frame supplies
//! a copy, and the entry is then read from that frame. Corrupt data is never treated as absent.
//!
//! Invariants: every repair belongs to a live entry in a hole, and a hole is tracked as long as it
//! contains a live entry.
//!
//! Holes and repairs do not affect which segments are needed. A repair is newer than its hole, the
//! hole stays in the index as the original frame of its entries, and log files are released oldest
//! first.

use std::collections::BTreeMap;

use crate::damage::Hole;
use crate::segment::frame::FrameExtent;

/// The runs of corrupt frames (holes) that contain live entries, and the repairs of those entries.
#[derive(Clone, Default, Debug)]
pub(crate) struct Holes {
    /// The runs of corrupt frames (holes). The key is the sequence number of the run's last frame.
    /// The log index uses the same number to identify the run.
    by_seq: BTreeMap<u64, Hole>,
    /// Where to read the entries of corrupt frames that still have a readable copy. Maps an entry
    /// index to the frame that holds its repair, or to its original frame if the entry itself is
    /// intact.
    readable: BTreeMap<u64, FrameExtent>,
}

impl Holes {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_seq.is_empty()
    }

    pub(crate) fn insert(&mut self, hole: Hole) {
        self.by_seq.insert(hole.last_seq, hole);
    }

    pub(crate) fn find(&self, seq: u64) -> Option<&Hole> {
        self.by_seq.get(&seq)
    }

    /// Returns the sequence number of the last frame of each run of corrupt frames.
    pub(crate) fn seqs(&self) -> impl Iterator<Item = u64> {
        self.by_seq.keys().copied()
    }

    pub(crate) fn read_at(&mut self, index: u64, extent: FrameExtent) {
        self.readable.insert(index, extent);
    }

    pub(crate) fn extent_of(&self, index: u64) -> Option<FrameExtent> {
        self.readable.get(&index).copied()
    }

    /// Returns the last index, at most `last`, such that all entries from `index` up to it are read
    /// from the same frame.
    pub(crate) fn read_together(&self, index: u64, last: u64) -> u64 {
        let extent = self.extent_of(index);
        let more = (index + 1..=last).take_while(|next| self.extent_of(*next) == extent);
        index + more.count() as u64
    }

    /// Returns the inclusive index ranges within `first..=last` whose entries have no readable
    /// copy.
    pub(crate) fn faulty_within(&self, first: u64, last: u64) -> Vec<(u64, u64)> {
        let mut ranges = Vec::new();
        let mut next = first;
        for (readable, _) in self.readable.range(first..=last) {
            if next < *readable {
                ranges.push((next, readable - 1));
            }
            next = readable + 1;
        }
        if next <= last {
            ranges.push((next, last));
        }
        ranges
    }

    /// Returns how many repaired entries have their replacement copy in a frame newer than sequence
    /// number `seq`.
    pub(crate) fn repairs_after(&self, seq: u64) -> u64 {
        self.readable.values().filter(|extent| extent.seq > seq).count() as u64
    }

    /// Forgets where the readable copies of the entries from `index` on are stored.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        self.readable.split_off(&index);
    }

    /// Forgets where the readable copies of the entries up to and including `index` are stored.
    pub(crate) fn purge_upto(&mut self, index: u64) {
        self.readable = self.readable.split_off(&(index + 1));
    }

    /// Stops tracking the runs of corrupt frames that no longer contain a live entry.
    pub(crate) fn keep(&mut self, mut is_live: impl FnMut(u64) -> bool) {
        self.by_seq.retain(|seq, _| is_live(*seq));
    }
}
