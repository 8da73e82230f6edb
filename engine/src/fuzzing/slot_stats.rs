//! Counts how often a test script garbage-collects and reuses slots (log files), as seen on the
//! device, to show what the crash tests cover.

use std::collections::{BTreeMap, BTreeSet};

use super::keyring::TestKeyring;
use crate::disk::simulated::SimDisk;
use crate::format::{SEGMENT_HEADER_BYTES, slot_path, tombstone_path};
use crate::names::{SlotName, slot_number};
use crate::options::Options;
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::kind::SegmentKind;

/// Identifies one use of a slot file, by the segment header that the file currently holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SlotUse {
    kind: SegmentKind,
    salt: u64,
}

/// Statistics on the garbage collection and reuse of log files (slots) in one simulation.
#[derive(Clone, Default, Debug)]
pub(super) struct SlotStats {
    uses: BTreeMap<u32, SlotUse>,
    /// The log files from which the garbage collector has moved all live values.
    emptied: BTreeSet<u32>,
    returned: BTreeSet<u32>,
    pub(super) slots_returned: u64,
    pub(super) slots_recreated: u64,
    pub(super) slots_cleaned: u64,
    pub(super) cleaned_reused: u64,
    pub(super) values_reused: u64,
}

/// Whether a tombstone still has blocks, because its return has not ended.
pub(super) fn is_returning(disk: &SimDisk) -> bool {
    let is_tombstone = |path: &&String| {
        let name = path.split_once('/').and_then(|(_, name)| slot_number(name));
        matches!(name, Some((_, SlotName::Tombstone)))
    };
    let has_blocks = |path: &String| disk.read_file(path).is_some_and(|file| !file.is_empty());
    disk.files().iter().filter(is_tombstone).any(has_blocks)
}

impl SlotStats {
    /// Records that the garbage collector moved the last live value out of each log file in
    /// `slots`.
    pub(super) fn emptied(&mut self, slots: impl Iterator<Item = u32>) {
        let before = self.emptied.len();
        self.emptied.extend(slots);
        self.slots_cleaned += (self.emptied.len() - before) as u64;
    }

    /// Reads the header of every log file to detect reuse. `live` lists the files that hold live
    /// values. A file that the garbage collector emptied can appear in `live` again, if a crash
    /// undid the moves.
    pub(super) fn take(
        &mut self,
        disk: &SimDisk,
        log_id: u128,
        options: &Options,
        live: &BTreeSet<u32>,
    ) {
        self.emptied.retain(|slot| !live.contains(slot));
        for slot in 0.. {
            let Some(mut file) = disk.read_file(&slot_path(slot)) else {
                if disk.read_file(&tombstone_path(slot)).is_none() {
                    return;
                }
                self.slots_returned += u64::from(self.returned.insert(slot));
                self.uses.remove(&slot);
                continue;
            };
            self.slots_recreated += u64::from(self.returned.remove(&slot));
            let block = &mut file[..SEGMENT_HEADER_BYTES];
            if options.keyring.is_some() {
                TestKeyring::decrypt(&slot_path(slot), block);
            }
            let head = SegmentHeader::classify(block, log_id, slot, options.slot_bytes);
            let FirstBlock::Segment(SegmentHeader { kind, salt, .. }) = head else { continue };
            let present = SlotUse { kind, salt };
            if let Some(before) =
                self.uses.insert(slot, present).filter(|before| *before != present)
            {
                self.values_reused += u64::from(before.kind == SegmentKind::Values);
                self.cleaned_reused += u64::from(self.emptied.remove(&slot));
            }
        }
    }
}
