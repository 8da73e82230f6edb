//! The extents of one log, in order. The list grows at its end and shrinks at its start, and only
//! compaction changes its middle.
//!
//! Clones share the chunks copy-on-write, so a write during a checkpoint copies only one chunk.
//!
//! Invariants: no chunk is empty, and only the last extent changes its size.

use std::collections::VecDeque;
use std::ops::Range;

use triomphe::Arc;

use super::extent::Extent;

const CHUNK_EXTENTS: usize = 64;

#[derive(Clone, Default, Debug)]
pub(crate) struct ExtentList {
    chunks: VecDeque<Chunk>,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// The number and the size of the earlier extents, including those that have left the list.
    start: usize,
    bytes_before: u64,
    extents: Arc<VecDeque<Extent>>,
}

impl ExtentList {
    pub(super) fn len(&self) -> usize {
        self.chunks.back().map_or(0, |last| last.end() - self.chunks[0].start)
    }

    pub(crate) fn get(&self, index: usize) -> Option<&Extent> {
        let (chunk, offset) = self.locate(index)?;
        self.chunks[chunk].extents.get(offset)
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Extent> {
        let (chunk, offset) = self.locate(index)?;
        Arc::make_mut(&mut self.chunks[chunk].extents).get_mut(offset)
    }

    pub(super) fn last(&self) -> Option<&Extent> {
        self.chunks.back()?.extents.back()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut Extent> {
        Arc::make_mut(&mut self.chunks.back_mut()?.extents).back_mut()
    }

    /// Iterates over the extents from `index` on.
    pub(crate) fn from(&self, index: usize) -> impl Iterator<Item = &Extent> {
        let (mut chunk, mut offset) = self.locate(index).unwrap_or_default();
        std::iter::from_fn(move || {
            let extents = &self.chunks.get(chunk)?.extents;
            let extent = extents.get(offset)?;
            (chunk, offset) =
                if offset + 1 < extents.len() { (chunk, offset + 1) } else { (chunk + 1, 0) };
            Some(extent)
        })
    }

    /// Returns the index of the extent that holds or follows `position`, or else the length.
    pub(crate) fn index_from(&self, position: u64) -> usize {
        self.partition_point(|extent| extent.last() < position)
    }

    /// Returns the index of the first extent that `is_before` rejects. It must reject all later ones.
    pub(super) fn partition_point(&self, is_before: impl Fn(&Extent) -> bool) -> usize {
        let chunk = self.chunks.partition_point(|it| it.extents.back().is_some_and(&is_before));
        let Some(chunk) = self.chunks.get(chunk) else { return self.len() };
        chunk.start - self.chunks[0].start + chunk.extents.partition_point(is_before)
    }

    /// Returns the size of the batches in the extents from `index` on.
    pub(crate) fn bytes_from(&self, index: usize) -> u64 {
        self.locate(index).zip(self.chunks.back()).map_or(0, |((chunk, offset), last)| {
            last.bytes_upto(usize::MAX) - self.chunks[chunk].bytes_upto(offset)
        })
    }

    pub(super) fn push(&mut self, extent: Extent) {
        match self.chunks.back_mut() {
            Some(last) if last.extents.len() < CHUNK_EXTENTS => {
                Arc::make_mut(&mut last.extents).push_back(extent);
            }
            last => {
                let (start, bytes_before) =
                    last.map_or((0, 0), |last| (last.end(), last.bytes_upto(usize::MAX)));
                // Most logs have one chunk.
                self.chunks.reserve_exact(self.chunks.is_empty().into());
                let extents = Arc::new(VecDeque::from([extent]));
                self.chunks.push_back(Chunk { start, bytes_before, extents });
            }
        }
    }

    pub(super) fn pop_back(&mut self) -> Option<Extent> {
        let extent = Arc::make_mut(&mut self.chunks.back_mut()?.extents).pop_back();
        self.chunks.pop_back_if(|chunk| chunk.extents.is_empty());
        extent
    }

    pub(super) fn pop_front(&mut self) -> Option<Extent> {
        let first = self.chunks.front_mut()?;
        (first.start, first.bytes_before) = (first.start + 1, first.bytes_upto(1));
        let extent = Arc::make_mut(&mut first.extents).pop_front();
        self.chunks.pop_front_if(|chunk| chunk.extents.is_empty());
        extent
    }

    /// Replaces the extents at `indexes` with `new`, and returns them.
    ///
    /// Requires: the list has those extents, and neither they nor `new` are empty.
    pub(super) fn splice(&mut self, indexes: Range<usize>, new: Vec<Extent>) -> Vec<Extent> {
        let [first, last] = [indexes.start, indexes.end - 1]
            .map(|index| self.locate(index).expect("the list has the extent").0);
        // The previous chunk is rebuilt too, so that a series of replacements leaves full chunks.
        let first = first.saturating_sub(1);
        let skipped = self.chunks[first].start - self.chunks[0].start;
        let later = self.chunks.split_off(last + 1);
        let rebuilt = self.chunks.drain(first..);
        let mut extents: Vec<_> = rebuilt.flat_map(|it| Arc::unwrap_or_clone(it.extents)).collect();
        let removed = extents.splice(indexes.start - skipped..indexes.end - skipped, new).collect();
        for extent in extents {
            self.push(extent);
        }
        let (last, old) = (self.chunks.back().expect("`new` is not empty"), later.front());
        let (start, bytes) = (last.end(), last.bytes_upto(usize::MAX));
        let (old_start, old_bytes) = old.map_or((0, 0), |it| (it.start, it.bytes_before));
        self.chunks.extend(later.into_iter().map(|it| Chunk {
            start: it.start - old_start + start,
            bytes_before: it.bytes_before - old_bytes + bytes,
            ..it
        }));
        removed
    }

    /// Returns the index of an extent's chunk, and its offset in that chunk. An index beyond the end
    /// has an offset beyond the last chunk.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        let index = index.checked_add(self.chunks.front()?.start)?;
        let chunk = self.chunks.partition_point(|chunk| chunk.start <= index) - 1;
        Some((chunk, index - self.chunks[chunk].start))
    }
}

impl Chunk {
    fn end(&self) -> usize {
        self.start + self.extents.len()
    }

    /// Returns the size of the earlier extents, and of the first `count` in this chunk.
    fn bytes_upto(&self, count: usize) -> u64 {
        let sizes = self.extents.iter().take(count).map(|it| u64::from(it.summary.bytes));
        self.bytes_before + sizes.sum::<u64>()
    }
}
