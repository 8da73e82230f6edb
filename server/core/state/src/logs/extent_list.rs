//! The extents of one log, in order. The list grows at its end and shrinks at its start.
//!
//! Clones share the chunks copy-on-write, so a write during a checkpoint copies only one chunk.
//!
//! Invariant: no chunk is empty, and every chunk except the first and the last is full.

use std::collections::VecDeque;

use triomphe::Arc;

use super::extent::Extent;

const CHUNK_EXTENTS: usize = 64;

#[derive(Clone, Default, Debug)]
pub(crate) struct ExtentList {
    chunks: VecDeque<Arc<VecDeque<Extent>>>,
    len: usize,
}

impl ExtentList {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, index: usize) -> Option<&Extent> {
        let (chunk, offset) = self.locate(index);
        self.chunks.get(chunk)?.get(offset)
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Extent> {
        let (chunk, offset) = self.locate(index);
        Arc::make_mut(self.chunks.get_mut(chunk)?).get_mut(offset)
    }

    pub(super) fn last(&self) -> Option<&Extent> {
        self.chunks.back()?.back()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut Extent> {
        Arc::make_mut(self.chunks.back_mut()?).back_mut()
    }

    /// Iterates over the extents from `index` on.
    pub(crate) fn from(&self, index: usize) -> impl Iterator<Item = &Extent> {
        (index..).map_while(|index| self.get(index))
    }

    /// Returns the index of the extent that holds or follows `position`, or else the length.
    pub(crate) fn index_from(&self, position: u64) -> usize {
        self.partition_point(|extent| extent.last() < position)
    }

    /// Returns the index of the first extent that `is_before` rejects. It must reject all later ones.
    pub(super) fn partition_point(&self, is_before: impl Fn(&Extent) -> bool) -> usize {
        let chunk = self.chunks.partition_point(|chunk| chunk.back().is_some_and(&is_before));
        let Some(extents) = self.chunks.get(chunk) else { return self.len };
        let earlier =
            chunk.checked_sub(1).map_or(0, |it| self.chunks[0].len() + it * CHUNK_EXTENTS);
        earlier + extents.partition_point(is_before)
    }

    pub(super) fn push(&mut self, extent: Extent) {
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_EXTENTS) {
            Some(chunk) => Arc::make_mut(chunk).push_back(extent),
            None => self.chunks.push_back(Arc::new(VecDeque::from([extent]))),
        }
        self.len += 1;
    }

    pub(super) fn pop_back(&mut self) -> Option<Extent> {
        let extent = Arc::make_mut(self.chunks.back_mut()?).pop_back();
        self.chunks.pop_back_if(|chunk| chunk.is_empty());
        self.len -= 1;
        extent
    }

    pub(super) fn pop_front(&mut self) -> Option<Extent> {
        let extent = Arc::make_mut(self.chunks.front_mut()?).pop_front();
        self.chunks.pop_front_if(|chunk| chunk.is_empty());
        self.len -= 1;
        extent
    }

    /// Returns the index of an extent's chunk, and its offset in that chunk.
    fn locate(&self, index: usize) -> (usize, usize) {
        match index.checked_sub(self.chunks.front().map_or(0, |chunk| chunk.len())) {
            None => (0, index),
            Some(later) => (1 + later / CHUNK_EXTENTS, later % CHUNK_EXTENTS),
        }
    }
}
