//! Loads memory into the CPU cache ahead of its use.

use std::ptr;

const LINE_BYTES: usize = 64;
/// The locality argument that selects the first-level cache.
const FIRST_LEVEL: i32 = 0;

/// Starts loading all cache lines of `value`, without waiting for them. The cache misses of
/// consecutive calls overlap.
#[inline]
pub fn preload<T: ?Sized>(value: &T) {
    preload_bytes(ptr::from_ref(value).cast(), size_of_val(value));
}

/// Like [`preload`], for memory whose reference cannot be formed without reading it. The processor
/// ignores an invalid address.
#[inline]
pub fn preload_bytes(start: *const u8, bytes: usize) {
    for offset in line_offsets(bytes) {
        branches::prefetch_read_data::<u8, FIRST_LEVEL>(start.wrapping_add(offset));
    }
}

/// Returns an offset in every cache line that `bytes` bytes can occupy, at any alignment.
#[inline]
fn line_offsets(bytes: usize) -> impl Iterator<Item = usize> {
    let last = bytes.saturating_sub(1);
    let lines = last.div_ceil(LINE_BYTES) + 1;
    (0..lines).map(move |line| last.min(line.wrapping_mul(LINE_BYTES)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the index prefetched only the key of an item, and every get and put then
    /// missed the cache on the value that precedes the key.
    #[test]
    fn every_line_of_a_value_is_prefetched_at_any_alignment() {
        for (start, bytes) in (0..LINE_BYTES).flat_map(|start| (1..400).map(move |it| (start, it)))
        {
            let mut lines: Vec<_> =
                line_offsets(bytes).map(|at| (start + at) / LINE_BYTES).collect();
            lines.dedup();
            assert!(lines.into_iter().eq(0..=(start + bytes - 1) / LINE_BYTES), "{start} {bytes}");
        }
    }
}
