//! A simulated file: its current content, its durable content, and its unsynced writes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::holes::Holes;
use super::image::{self, Image, Page};
use super::random::Random;
use super::{Covered, Crash, Fate, OpNumber, PAGE_BYTES, SECTOR_BYTES, SECTORS_PER_PAGE, Unsynced};

/// An unsynced write of one page.
#[derive(Clone, Debug)]
struct Version {
    op: OpNumber,
    page: Arc<Page>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) current: Image,
    pub(super) durable: Image,
    /// The unsynced writes of each page, oldest first. A page with no unsynced writes is clean.
    /// After a failed sync, a clean page is not necessarily durable.
    dirty: BTreeMap<usize, Vec<Version>>,
    /// Unsynced size changes, oldest first.
    sizes: Vec<(OpNumber, u64)>,
    /// The parts of the current content that take no space.
    pub(super) holes: Holes,
    /// The holes that a power loss leaves. It undoes all unsynced reservations.
    durable_holes: Holes,
    /// Unsynced reservations, oldest first.
    reserved: Vec<(OpNumber, Range<u64>)>,
}

impl File {
    pub(super) fn with_bytes(bytes: &[u8]) -> File {
        let image = Image::from_bytes(bytes);
        File { current: image.clone(), durable: image, ..File::default() }
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.current.bytes() - self.holes.bytes_within(&(0..self.current.bytes()))
    }

    /// Gives `range` its blocks. A shorter file is extended, and has a hole before `range`.
    pub(super) fn reserve(&mut self, op: OpNumber, range: Range<u64>) {
        let bytes = self.current.bytes();
        if range.end > bytes {
            self.holes.add(bytes..range.end);
            self.durable_holes.add(bytes..range.end);
            self.current.grow_to(range.end);
            self.sizes.push((op, range.end));
        }
        self.holes.fill(&range);
        self.reserved.push((op, range));
    }

    /// Gives a written `range` its blocks. A power loss may keep the data, so it keeps the blocks.
    fn fill(&mut self, range: &Range<u64>) {
        self.holes.fill(range);
        self.durable_holes.fill(range);
    }

    /// Applies a write to both the current and the durable content.
    pub(super) fn write_durable(&mut self, offset: u64, pages: &[Arc<Page>]) {
        let end = offset + (pages.len() * PAGE_BYTES) as u64;
        for (at, page) in (image::page_of(offset)..).zip(pages) {
            self.dirty.remove(&at);
            self.current.set_page(at, Arc::clone(page));
            self.durable.set_page(at, Arc::clone(page));
        }
        self.fill(&(offset..end));
        self.current.grow_to(end);
        self.durable.grow_to(end);
    }

    /// Applies a write to the current content only. Reads see it, but power loss may drop or tear
    /// it.
    pub(super) fn write_cached(&mut self, op: OpNumber, offset: u64, pages: &[Arc<Page>]) {
        let end = offset + (pages.len() * PAGE_BYTES) as u64;
        for (at, page) in (image::page_of(offset)..).zip(pages) {
            self.current.set_page(at, Arc::clone(page));
            self.dirty.entry(at).or_default().push(Version { op, page: Arc::clone(page) });
        }
        self.fill(&(offset..end));
        if end > self.current.bytes() {
            self.current.grow_to(end);
            self.sizes.push((op, end));
        }
    }

    /// Applies a failed write: each page is left old, new, or a mix of both.
    pub(super) fn write_mangled(
        &mut self,
        op: OpNumber,
        offset: u64,
        pages: &[Arc<Page>],
        random: &mut Random,
    ) {
        for (number, new) in pages.iter().enumerate() {
            let at = offset + (number * PAGE_BYTES) as u64;
            let page = match random.below(3) {
                0 => continue,
                1 => Arc::clone(new),
                _ => Arc::new(mix(self.current.page(image::page_of(at)), new, random)),
            };
            self.write_cached(op, at, &[page]);
        }
    }

    pub(super) fn set_bytes(&mut self, op: OpNumber, bytes: u64) {
        self.fill(&(0..u64::MAX));
        self.current.set_bytes(bytes);
        let pages = image::page_of(bytes.next_multiple_of(PAGE_BYTES as u64));
        self.dirty.retain(|&at, _| at < pages);
        let last = image::page_of(bytes);
        if let Some(versions) = self.dirty.get_mut(&last) {
            versions.push(Version { op, page: Arc::new(*self.current.page(last)) });
        }
        self.sizes.push((op, bytes));
    }

    pub(super) fn sync(&mut self, covered: &Covered) {
        for (_, range) in self.reserved.extract_if(.., |(op, _)| covered.contains(*op)) {
            self.durable_holes.fill(&range);
        }
        if let Some(at) = self.sizes.iter().rposition(|(op, _)| covered.contains(*op)) {
            self.durable.set_bytes(self.sizes[at].1);
            self.sizes.drain(..=at);
        }
        self.take_covered(covered, |file, at, newest| file.durable.set_page(at, newest));
    }

    /// Applies a failed sync. The pages become clean, so no later sync restores the lost ones.
    /// Reads of a lost page return either the new or the old data, because file systems differ in
    /// this.
    pub(super) fn sync_failed(&mut self, covered: &Covered, random: &mut Random) {
        self.take_covered(covered, |file, at, newest| match random.below(3) {
            0 => file.durable.set_page(at, newest),
            1 => {}
            _ => {
                let old = Arc::new(*file.durable.page(at));
                file.current.set_page(at, old);
            }
        });
    }

    /// Removes the unsynced writes that a sync covers. For each affected page, passes the newest
    /// removed write to `each`.
    fn take_covered(
        &mut self,
        covered: &Covered,
        mut each: impl FnMut(&mut File, usize, Arc<Page>),
    ) {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|&at, versions| {
            if let Some(newest) = versions.iter().rposition(|version| covered.contains(version.op))
            {
                let page = Arc::clone(&versions[newest].page);
                versions.drain(..=newest);
                each(self, at, page);
            }
            !versions.is_empty()
        });
        assert!(self.dirty.is_empty());
        self.dirty = dirty;
    }

    pub(super) fn crash(&mut self, path: &Arc<str>, crash: &mut Crash<'_>) {
        let bytes = self.size_after_crash(path, crash);
        for (at, versions) in std::mem::take(&mut self.dirty) {
            if (at * PAGE_BYTES) as u64 >= bytes {
                continue;
            }
            let old = *self.durable.page(at);
            let page = page_after_crash(path, at, &old, &versions, crash);
            self.durable.set_page(at, Arc::new(page));
        }
        self.durable.set_bytes(bytes);
        self.sizes.clear();
        self.reserved.clear();
        self.durable_holes.fill(&(bytes..u64::MAX));
        self.holes = self.durable_holes.clone();
        self.current = self.durable.clone();
    }

    fn size_after_crash(&self, path: &Arc<str>, crash: &mut Crash<'_>) -> u64 {
        let durable = self.durable.bytes();
        let Some(&(_, newest)) = self.sizes.last() else {
            return durable;
        };
        let item = Unsynced::Size { path: Arc::clone(path), durable, newest };
        match (crash.choose)(&item) {
            Fate::New => newest,
            Fate::Version(at) => self.sizes.get(at).map_or(newest, |(_, bytes)| *bytes),
            Fate::Old | Fate::Garbage | Fate::Zero => {
                crash.counters.sizes_dropped += 1;
                durable
            }
        }
    }
}

fn page_after_crash(
    path: &Arc<str>,
    at: usize,
    old: &Page,
    versions: &[Version],
    crash: &mut Crash<'_>,
) -> Page {
    let newest = &versions.last().expect("a dirty page has a version").page;
    let mut page = *old;
    for number in 0..SECTORS_PER_PAGE {
        let item = Unsynced::Sector {
            path: Arc::clone(path),
            offset: (at * PAGE_BYTES + number * SECTOR_BYTES) as u64,
            versions: versions.len(),
            changes: image::sector(old, number) != image::sector(newest, number),
        };
        let out = &mut page[number * SECTOR_BYTES..(number + 1) * SECTOR_BYTES];
        let fate = (crash.choose)(&item);
        match fate {
            Fate::New => out.copy_from_slice(image::sector(newest, number)),
            Fate::Old => {}
            Fate::Version(version) => {
                let page = versions.get(version).map_or(newest, |version| &version.page);
                out.copy_from_slice(image::sector(page, number));
            }
            Fate::Garbage => crash.random.fill(out),
            Fate::Zero => out.fill(0),
        }
        crash.count_sector(fate);
    }
    page
}

fn mix(old: &Page, new: &Page, random: &mut Random) -> Page {
    let mut page = *old;
    for number in 0..SECTORS_PER_PAGE {
        if random.chance(500_000) {
            let range = number * SECTOR_BYTES..(number + 1) * SECTOR_BYTES;
            page[range.clone()].copy_from_slice(&new[range]);
        }
    }
    page
}
