//! The sizes of the parts of an upload. This module does no I/O.
//!
//! A part is held in memory, so it is as small as the store's limit on the number of parts allows.
//! Some stores need equal parts, so the expected size fits in equal ones. If an object outgrows
//! them, the last fifth of the parts doubles in steps.

/// The size of the parts, unless the object needs larger ones.
pub(super) const PART_BYTES_MIN: usize = 16 << 20;
/// The limit of S3 on the size of a part.
const PART_BYTES_MAX: u64 = 5 << 30;
/// The limit of S3 and Google Cloud Storage on the number of parts. That of Azure is higher.
pub(super) const PARTS_MAX: usize = 10_000;
/// The limit of some S3-compatible stores on the number of parts.
pub(super) const FEW_PARTS_MAX: usize = 1_000;

/// The size of each part of one upload.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartSizes {
    equal_bytes: u64,
    parts_max: usize,
}

impl PartSizes {
    /// Returns the sizes for an object of up to `expected_bytes`, in at most `parts_max` parts.
    pub(super) fn new(expected_bytes: u64, parts_max: usize) -> PartSizes {
        let needed = expected_bytes.div_ceil(equal_parts(parts_max) as u64);
        PartSizes { equal_bytes: needed.clamp(PART_BYTES_MIN as u64, PART_BYTES_MAX), parts_max }
    }

    /// Returns the size of the part with this index, or `None` if the store has no such part.
    pub(super) fn get(self, index: usize) -> Option<usize> {
        if index >= self.parts_max {
            return None;
        }
        let past_equal = index.checked_sub(equal_parts(self.parts_max));
        let doublings = past_equal.map_or(0, |parts| 1 + parts / (self.parts_max / 100));
        usize::try_from((self.equal_bytes << doublings).min(PART_BYTES_MAX)).ok()
    }

    /// Returns the size of the largest object that fits.
    pub(super) fn total_bytes(self) -> u64 {
        (0..self.parts_max).filter_map(|index| self.get(index)).map(|bytes| bytes as u64).sum()
    }
}

fn equal_parts(parts_max: usize) -> usize {
    parts_max / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    const TB: u64 = 1_000_000_000_000;

    /// Returns the full sizes of the parts that an object of `bytes` uses.
    fn parts(sizes: PartSizes, bytes: u64) -> Vec<u64> {
        let (mut parts, mut total) = (Vec::new(), 0);
        while total < bytes {
            let part = sizes.get(parts.len()).expect("the object fits") as u64;
            assert!((5 << 20..=5 << 30).contains(&part), "S3 rejects a part of {part} bytes");
            parts.push(part);
            total += part;
        }
        parts
    }

    /// Regression: every part had 16 MiB, so an object above 156 GiB could never be stored.
    #[test]
    fn object_of_up_to_5_tb_fits_in_equal_parts_of_every_store() {
        for parts_max in [FEW_PARTS_MAX, PARTS_MAX] {
            for bytes in [1, 16 << 30, (125 << 30) + 1, 157 << 30, TB, 5 * TB] {
                let parts = parts(PartSizes::new(bytes, parts_max), bytes);
                assert!(parts.len() <= parts_max && parts.iter().all(|it| *it == parts[0]));
            }
        }
    }

    #[test]
    fn parts_take_little_memory() {
        assert_eq!(PartSizes::new(125 << 30, PARTS_MAX).get(0), Some(16 << 20));
        assert!(PartSizes::new(5 * TB, PARTS_MAX).get(0).unwrap() < 600 << 20);
    }

    #[test]
    fn object_of_5_tb_fits_although_a_small_one_was_expected() {
        assert!(parts(PartSizes::new(0, PARTS_MAX), 5 * TB).len() <= PARTS_MAX);
    }
}
