//! A simulated file's content, stored as copy-on-write pages. Copies also share the page list. This
//! keeps crash tests cheap: they copy every file for each of millions of crashes, and modify only
//! one file.

use std::sync::Arc;

use super::{PAGE_BYTES, SECTOR_BYTES};

pub(super) type Page = [u8; PAGE_BYTES];

/// A simulated file's content, as shared pages. A page that was never written reads as zeros and
/// takes no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pages: Arc<Vec<Option<Arc<Page>>>>,
    bytes: u64,
}

const ZEROS: &Page = &[0; PAGE_BYTES];

pub(super) fn page_of(offset: u64) -> usize {
    usize::try_from(offset / PAGE_BYTES as u64).expect("a simulated file fits into memory")
}

/// Splits a write into pages. All-zero pages share one allocation, because most writes zero-fill
/// new log files.
pub(super) fn pages_of(bytes: &[u8]) -> Vec<Arc<Page>> {
    let (pages, rest) = bytes.as_chunks::<PAGE_BYTES>();
    assert!(rest.is_empty(), "writes are whole pages");
    let mut zeros = None;
    let shared = |page: &Page| {
        let is_blank = page == ZEROS;
        if is_blank {
            Arc::clone(zeros.get_or_insert_with(|| copy_of(page)))
        } else {
            copy_of(page)
        }
    };
    pages.iter().map(shared).collect()
}

/// Copies a page directly to the heap. `Arc::new(*page)` would copy it to the stack first.
fn copy_of(page: &Page) -> Arc<Page> {
    Arc::<[u8]>::from(page.as_slice()).try_into().expect("the slice is one page long")
}

impl Image {
    pub(super) fn from_bytes(bytes: &[u8]) -> Image {
        let mut padded = bytes.to_vec();
        padded.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
        let pages = pages_of(&padded).into_iter().map(Some).collect();
        Image { pages: Arc::new(pages), bytes: bytes.len() as u64 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the end of the last page that was written.
    pub(super) fn written_end(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES) as u64
    }

    /// Truncates the image, or extends it with zeros.
    pub(super) fn set_bytes(&mut self, bytes: u64) {
        let pages = page_of(bytes.next_multiple_of(PAGE_BYTES as u64));
        if bytes < self.bytes {
            let list = Arc::make_mut(&mut self.pages);
            list.truncate(pages);
            let kept = usize::try_from(bytes % PAGE_BYTES as u64).expect("less than a page");
            if kept > 0
                && let Some(Some(last)) = list.get_mut(pages - 1)
            {
                Arc::make_mut(last)[kept..].fill(0);
            }
        }
        self.bytes = bytes;
    }

    pub(super) fn grow_to(&mut self, bytes: u64) {
        self.bytes = self.bytes.max(bytes);
    }

    pub(super) fn page(&self, at: usize) -> &Page {
        match self.pages.get(at) {
            Some(Some(page)) => page,
            Some(None) | None => ZEROS,
        }
    }

    /// Replaces a page. Data beyond the file size stays invisible until the file grows over it.
    pub(super) fn set_page(&mut self, at: usize, page: Arc<Page>) {
        let pages = Arc::make_mut(&mut self.pages);
        if pages.len() <= at {
            pages.resize(at + 1, None);
        }
        pages[at] = Some(page);
    }

    /// Reads up to the end of the file and returns the number of bytes read.
    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> usize {
        let available = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = available.min(out.len());
        let (mut at, mut read) = (offset, 0);
        while read < wanted {
            let start = usize::try_from(at % PAGE_BYTES as u64).expect("less than a page");
            let count = (PAGE_BYTES - start).min(wanted - read);
            let part = &mut out[read..read + count];
            match self.pages.get(page_of(at)) {
                Some(Some(page)) => part.copy_from_slice(&page[start..start + count]),
                Some(None) | None => part.fill(0),
            }
            read += count;
            at += count as u64;
        }
        read
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let bytes = usize::try_from(self.bytes).expect("a simulated file fits into memory");
        let mut out = vec![0; bytes];
        assert_eq!(self.read(0, &mut out), bytes);
        out
    }

    /// Flips one bit of the file's content.
    ///
    /// Requires: `bit` is within the file.
    pub(super) fn flip_bit(&mut self, bit: u64) {
        let byte = bit / 8;
        assert!(byte < self.bytes, "bit {bit} is beyond the end of the file");
        let at = page_of(byte);
        let mut page = *self.page(at);
        page[usize::try_from(byte % PAGE_BYTES as u64).expect("less than a page")] ^=
            1 << (bit % 8);
        self.set_page(at, Arc::new(page));
    }
}

/// The bytes of one sector of a page.
pub(super) fn sector(page: &Page, number: usize) -> &[u8] {
    &page[number * SECTOR_BYTES..(number + 1) * SECTOR_BYTES]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_file_regrows_with_zeros() {
        let mut image = Image::from_bytes(&[7; 3 * PAGE_BYTES]);
        image.set_bytes(PAGE_BYTES as u64 + 10);
        image.set_bytes(3 * PAGE_BYTES as u64);
        let bytes = image.to_vec();
        assert_eq!(bytes[..PAGE_BYTES + 10], [7; PAGE_BYTES + 10]);
        assert_eq!(bytes[PAGE_BYTES + 10..], [0; 2 * PAGE_BYTES - 10]);
    }

    #[test]
    fn copy_does_not_see_later_changes() {
        let mut image = Image::from_bytes(&[1; PAGE_BYTES]);
        let copy = image.clone();
        image.flip_bit(0);
        assert_eq!(copy.to_vec()[0], 1);
        assert_eq!(image.to_vec()[0], 0);
    }

    #[test]
    fn read_stops_at_end_of_file() {
        let image = Image::from_bytes(&[5; PAGE_BYTES + 3]);
        let mut out = [0; 2 * PAGE_BYTES];
        assert_eq!(image.read(PAGE_BYTES as u64, &mut out), 3);
        assert_eq!(image.read(2 * PAGE_BYTES as u64, &mut out), 0);
    }
}
