//! Gives recovery access to the slot files, and keeps the segments that the caller will replay.

use std::collections::BTreeMap;

use crate::disk::blocking::Blocking;
use crate::disk::region::RegionWriter;
use crate::disk::{FileId, Layout};
use crate::log::recovery::Slots;

/// In-memory copies of segments by slot, for the segment cache. Each reaches from the start of its
/// slot to the segment's end.
pub(super) type Copies = BTreeMap<u32, RegionWriter>;

/// The open log files by slot. A slot that was returned to the file system has none.
pub(super) type Files = BTreeMap<u32, FileId>;

/// The open slot files of a directory. A missing one reads as zeros.
pub(super) struct SlotFiles<'a, 'b> {
    io: &'a mut Blocking<'b>,
    files: &'a Files,
    slot_bytes: usize,
    copies: Copies,
    copies_bytes_max: usize,
}

impl<'a, 'b> SlotFiles<'a, 'b> {
    /// Wraps `files`, and keeps no copies.
    pub(super) fn new(io: &'a mut Blocking<'b>, files: &'a Files) -> SlotFiles<'a, 'b> {
        SlotFiles { io, files, slot_bytes: 0, copies: Copies::new(), copies_bytes_max: 0 }
    }

    /// Keeps up to `bytes_max` of the segments that recovery offers.
    pub(super) fn keeping(self, bytes_max: usize, slot_bytes: u64) -> SlotFiles<'a, 'b> {
        let slot_bytes = usize::try_from(slot_bytes).expect("a slot is at most 1 GiB");
        SlotFiles { slot_bytes, copies_bytes_max: bytes_max, ..self }
    }

    pub(super) fn into_copies(self) -> Copies {
        self.copies
    }
}

impl Slots for SlotFiles<'_, '_> {
    fn numbers(&self) -> Vec<u32> {
        self.files.keys().copied().collect()
    }

    fn read(&mut self, slot: u32, offset: u64, bytes: u64, into: &mut Vec<u8>) -> Vec<u64> {
        let Some(file) = self.files.get(&slot) else {
            into.clear();
            into.resize(usize::try_from(bytes).expect("a slot is at most 1 GiB"), 0);
            return Vec::new();
        };
        self.io.read_range(*file, offset, bytes, into)
    }

    /// Skips the end of a sparse slot that was never written. Recovery rereads the block after the
    /// last frame with [`Slots::read`], so a wrong layout cannot shorten the log.
    fn read_streaming(
        &mut self,
        slot: u32,
        bytes: u64,
        into: &mut Vec<u8>,
        seen: &mut dyn FnMut(&[u8]),
    ) -> Vec<u64> {
        let Some(&file) = self.files.get(&slot) else { return self.read(slot, 0, bytes, into) };
        let layout = (self.files.len() == 1).then(|| self.io.layout(file)).flatten();
        let sparse = layout.filter(|it| !it.has_all_blocks && it.written_end < bytes);
        let Some(Layout { written_end, .. }) = sparse else {
            return self.io.read_streaming(file, 0, bytes, into, seen);
        };
        let mut written = Vec::new();
        let unreadable = self.io.read_range(file, 0, written_end, &mut written);
        // The allocator provides these zeros without touching their pages.
        *into = vec![0; usize::try_from(bytes).expect("a slot is at most 1 GiB")];
        into[..written.len()].copy_from_slice(&written);
        seen(into);
        unreadable
    }

    fn keep(&mut self, slot: u32, segment: &[u8]) {
        self.copies.remove(&slot);
        let kept: usize = self.copies.values().map(|copy| copy.region().filled().len()).sum();
        if kept + segment.len() <= self.copies_bytes_max
            && let Some(mut copy) = RegionWriter::new(self.slot_bytes, 0)
        {
            copy.extend(0, segment.len(), |bytes| bytes.copy_from_slice(segment));
            self.copies.insert(slot, copy);
        }
    }
}
