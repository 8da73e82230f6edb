//! The size of transparent huge pages, and the anonymous mappings that use them.
//!
//! The engine uses only huge pages of [`HUGE_PAGE_BYTES`], on which its memory accounting relies.
//! On arm64 with base pages of 16 or 64 KiB, a huge page has 32 or 512 MiB, and one written byte
//! would make all of it resident.

use std::sync::LazyLock;

use memmap2::{Advice, MmapMut};

/// The size and alignment of the huge pages that the engine uses.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

const SIZE_PATH: &str = "/sys/kernel/mm/transparent_hugepage/hpage_pmd_size";

/// Returns the size of this kernel's transparent huge pages, or [`HUGE_PAGE_BYTES`] if it reports
/// none.
pub fn kernel_page_bytes() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| {
        if cfg!(target_arch = "x86_64") {
            return HUGE_PAGE_BYTES;
        }
        let text = std::fs::read_to_string(SIZE_PATH).unwrap_or_default();
        text.trim().parse().ok().filter(|bytes| *bytes > 0).unwrap_or(HUGE_PAGE_BYTES)
    });
    *BYTES
}

/// Maps zeroed memory for direct I/O. Returns `None` if the process cannot map more memory.
pub(super) fn map(bytes: usize) -> Option<MmapMut> {
    map_for(bytes, kernel_page_bytes())
}

fn map_for(bytes: usize, huge_page_bytes: usize) -> Option<MmapMut> {
    let map = MmapMut::map_anon(bytes).ok()?;
    // Huge pages avoid most page faults and TLB misses, but the kernel may not have them.
    let fits = huge_page_bytes <= HUGE_PAGE_BYTES;
    map.advise(if fits { Advice::HugePage } else { Advice::NoHugePage }).ok();
    // A `fork` by the application would make the pages copy-on-write. That splits huge pages, and
    // a direct read in flight could fill the copy that only the child keeps; see open(2).
    map.advise(Advice::DontFork).ok();
    Some(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kernel's flags of the mapping that contains `map`.
    fn flags(map: &MmapMut) -> String {
        let contains = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            let [start, end] = [start, end].map(|it| usize::from_str_radix(it, 16).ok());
            Some((start?..end?).contains(&map.as_ptr().addr()))
        };
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = smaps.lines().skip_while(|line| contains(line) != Some(true));
        lines.find(|line| line.starts_with("VmFlags:")).unwrap().to_owned()
    }

    /// Regression test: huge pages were requested whatever their size.
    #[test]
    fn mapping_avoids_larger_huge_pages_and_forks() {
        let [small, large] = [2 << 20, 512 << 20].map(|page| map_for(4 << 20, page).unwrap());
        let [small, large] = [&small, &large].map(flags);
        assert!(small.contains(" dc") && large.contains(" dc"), "{small} {large}");
        // A kernel without huge pages rejects both kinds of advice.
        assert_eq!(small.contains(" hg"), large.contains(" nh"), "{small} {large}");
        assert!(!large.contains(" hg"), "{large}");
    }
}
