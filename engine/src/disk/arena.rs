//! Allocates I/O buffers from huge pages, and reuses each page once all its buffers are dropped.
//!
//! A device gets one segment per physically contiguous part of a buffer. With 4 KiB pages, the cost
//! of those segments limits direct I/O, above all in a virtual machine.
//!
//! One live buffer keeps its whole page, so buffers should be dropped roughly in the order in which
//! they were taken.
//!
//! Invariant: the [`Piece`]s of one page never overlap, because a page is handed out in ascending
//! order, and starts again only when it has no piece.

#![expect(unsafe_code, reason = "each piece owns a disjoint part of a shared mapping")]

use std::ops::Range;
use std::sync::Arc;

use memmap2::MmapRaw;

use super::huge_pages::{self, HUGE_PAGE_BYTES};

/// The pages that have pieces, and a spare one. The next piece comes from the last page.
#[derive(Default)]
pub(crate) struct Arena {
    pages: Vec<Page>,
}

/// A mapping of one huge page, or of several for a larger buffer.
struct Page {
    map: Arc<MmapRaw>,
    /// The offsets in `map` that are aligned to huge pages.
    aligned: Range<usize>,
    /// The offset of the next piece.
    next: usize,
}

/// Exclusive access to a part of a page. It may hold the bytes of an earlier piece.
pub(crate) struct Piece {
    map: Arc<MmapRaw>,
    offsets: Range<usize>,
}

impl Arena {
    /// Returns a piece of `bytes`, or `None` if the process cannot map more memory. A piece is
    /// aligned to blocks if all sizes are multiples of a block.
    pub(crate) fn take(&mut self, bytes: usize) -> Option<Piece> {
        if bytes > HUGE_PAGE_BYTES {
            // Such pieces are rare, so their memory is not kept.
            return Page::map(bytes)?.take(bytes);
        }
        if let Some(page) = self.pages.last_mut()
            && !page.is_free()
            && let Some(piece) = page.take(bytes)
        {
            return Some(piece);
        }
        let mut free: Vec<Page> = self.pages.extract_if(.., Page::is_free).collect();
        let page = free.pop().or_else(|| Page::map(HUGE_PAGE_BYTES))?;
        // One spare page prevents a new mapping whenever the number of pages in use varies by one.
        self.pages.extend(free.pop());
        self.pages.push(page);
        self.pages.last_mut()?.take(bytes)
    }
}

impl Page {
    fn map(bytes: usize) -> Option<Page> {
        let bytes = bytes.next_multiple_of(HUGE_PAGE_BYTES);
        // Linux before 6.7 does not align a mapping to huge pages. The excess is never touched.
        let map = huge_pages::map(bytes + HUGE_PAGE_BYTES)?;
        let start = map.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
        Some(Page { map: Arc::new(map.into()), aligned: start..start + bytes, next: start })
    }

    /// Whether the page has no piece. All accesses of its earlier pieces have then ended.
    fn is_free(&mut self) -> bool {
        Arc::get_mut(&mut self.map).is_some()
    }

    fn take(&mut self, bytes: usize) -> Option<Piece> {
        if self.is_free() {
            self.next = self.aligned.start;
        }
        let end = self.next.checked_add(bytes).filter(|end| *end <= self.aligned.end)?;
        let offsets = std::mem::replace(&mut self.next, end)..end;
        Some(Piece { map: Arc::clone(&self.map), offsets })
    }
}

impl Piece {
    /// Returns the memory that the piece occupies on a page with others of its size.
    pub(crate) fn footprint(&self) -> usize {
        let bytes = self.offsets.len().max(1);
        bytes.next_multiple_of(HUGE_PAGE_BYTES) / (HUGE_PAGE_BYTES / bytes).max(1)
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        let first = self.map.as_ptr().wrapping_add(self.offsets.start);
        // SAFETY: the bytes lie within the mapping, which is initialized and outlives `self`. No
        // other piece covers them, and `&self` excludes writes through this one.
        unsafe { std::slice::from_raw_parts(first, self.offsets.len()) }
    }

    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        let first = self.map.as_mut_ptr().wrapping_add(self.offsets.start);
        // SAFETY: the bytes lie within the mapping, which is initialized and outlives `self`. No
        // other piece covers them, and `&mut self` excludes other borrows of this one.
        unsafe { std::slice::from_raw_parts_mut(first, self.offsets.len()) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::format::BLOCK_BYTES;

    #[test]
    fn live_pieces_are_aligned_and_keep_their_bytes() {
        let (mut arena, mut live) = (Arena::default(), VecDeque::new());
        let mut random = crate::random::Random::new([1, 2]);
        for byte in 0..=255 {
            let blocks = 1 << (random.nonzero() % 11);
            let mut piece = arena.take(blocks * BLOCK_BYTES).unwrap();
            assert!(piece.as_slice().as_ptr().addr().is_multiple_of(BLOCK_BYTES));
            piece.as_mut_slice().fill(byte);
            live.push_back((byte, piece));
            if live.len() > 6 {
                let (byte, piece) = live.remove((random.nonzero() % 6) as usize).unwrap();
                assert!(piece.as_slice().iter().step_by(512).all(|it| *it == byte));
            }
        }
    }

    #[test]
    fn steady_stream_of_pieces_reuses_its_pages() {
        let (mut arena, mut live, mut new_pieces) = (Arena::default(), VecDeque::new(), 0);
        for _ in 0..200 {
            let mut piece = arena.take(HUGE_PAGE_BYTES / 8).unwrap();
            new_pieces += usize::from(std::mem::replace(&mut piece.as_mut_slice()[0], 1) == 0);
            live.push_back(piece);
            live.drain(..live.len().saturating_sub(10));
        }
        assert_eq!(new_pieces, 3 * 8);
    }

    #[test]
    fn piece_above_the_size_of_a_page_is_not_kept() {
        let mut arena = Arena::default();
        let sizes = [BLOCK_BYTES, HUGE_PAGE_BYTES / 2 + BLOCK_BYTES, HUGE_PAGE_BYTES + BLOCK_BYTES];
        let footprints = sizes.map(|bytes| arena.take(bytes).unwrap().footprint());
        assert_eq!(footprints, [BLOCK_BYTES, HUGE_PAGE_BYTES, 2 * HUGE_PAGE_BYTES]);
        assert!(arena.pages.iter().map(|page| page.aligned.len()).eq([HUGE_PAGE_BYTES]));
    }

    #[test]
    fn pages_of_a_burst_are_unmapped_afterwards() {
        let mut arena = Arena::default();
        let burst: Vec<Piece> = (0..8).map(|_| arena.take(HUGE_PAGE_BYTES).unwrap()).collect();
        assert_eq!(arena.pages.len(), 8);
        drop(burst);
        drop(arena.take(BLOCK_BYTES));
        assert_eq!(arena.pages.len(), 2);
    }
}
