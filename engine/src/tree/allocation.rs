//! The size classes of the allocator.

/// Returns the bytes that the allocator reserves for an allocation of `bytes` bytes. It has a size
/// class every 16 bytes up to 128 bytes, and four classes per doubling above.
#[inline]
pub fn allocation_bytes(bytes: usize) -> u64 {
    let step = (bytes.next_power_of_two() / 8).max(16);
    ((bytes + step - 1) & !(step - 1)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_rounded_to_size_classes() {
        let sizes = [0, 1, 64, 68, 128, 129, 257, 4_080].map(allocation_bytes);
        assert_eq!(sizes, [0, 16, 64, 80, 128, 160, 320, 4_096]);
    }
}
