//! Corrects the estimated size of the state with the resident size of the process.
//!
//! The estimate omits code, buffers and fragmentation, and overstates a dense index. The
//! resident size has no such error, but stays high after a delete, although new keys can reuse that
//! memory. So each decides where it is right:
//!
//! | The resident size without caches and clients is | The correction |
//! |---|---|
//! | Well within the state's share | Follows the measurement |
//! | Near the share, up to the tolerance | Does not rise, so a delete makes room for new data |
//! | Beyond the tolerance | Rises only if the process grows: new data has not reused the memory |
//! | At the ceiling | Follows the measurement |

use crate::memory_limits::MemoryLimits;

/// A node may always store this much, however small its limit is.
const STATE_BYTES_MIN: u64 = 8 << 20;
/// A process is near its share within this fraction (1/N). That exceeds what a full node must free.
const NEAR_DIVISOR: u64 = 32;
/// Beyond the tolerance, growth by this fraction (1/N) of it counts.
const GROWTH_DIVISOR: u64 = 4;

/// What a node uses besides its estimated state, its caches and its temporary memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Correction {
    /// Negative if the estimate is too high.
    bytes: i64,
    /// The size at which the correction last rose, while the process stays beyond the tolerance.
    peak_bytes: u64,
}

/// The memory of a node at one time.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(super) struct Measurement {
    /// The resident size without the caches.
    pub(super) resident_bytes: u64,
    pub(super) estimated_bytes: u64,
    /// An upper bound on the resident memory of clients, checkpoint copies and a snapshot. Requests
    /// are charged for buffers that they share or have not filled yet.
    pub(super) temporary_bytes: u64,
}

impl Correction {
    /// Changes the correction by no more than `measured` proves.
    pub(super) fn update(&mut self, limits: &MemoryLimits, measured: Measurement) {
        let Measurement { resident_bytes, estimated_bytes, temporary_bytes } = measured;
        let excess = |bytes: u64| bytes.cast_signed() - estimated_bytes.cast_signed();
        let lasting_bytes = resident_bytes.saturating_sub(temporary_bytes);
        let (share, tolerance) = (limits.state_bytes_max(), limits.tolerance_bytes());
        let is_beyond = lasting_bytes >= share + tolerance;
        let grown_bytes =
            (self.peak_bytes + tolerance / GROWTH_DIVISOR).min(limits.ceiling_bytes());
        let has_grown = is_beyond && lasting_bytes >= grown_bytes;
        if has_grown || lasting_bytes < share - share / NEAR_DIVISOR {
            self.bytes = self.bytes.max(excess(lasting_bytes));
        }
        if has_grown || !is_beyond {
            self.peak_bytes = if is_beyond { lasting_bytes } else { 0 };
        }
        self.bytes = self.bytes.min(excess(resident_bytes));
    }

    /// Returns the corrected size of a state of `estimated_bytes`.
    pub(super) fn apply(self, estimated_bytes: u64) -> u64 {
        estimated_bytes.saturating_add_signed(self.bytes)
    }

    /// Returns the estimated size at which the state fills its share.
    pub(super) fn state_bytes_max(self, limits: &MemoryLimits) -> u64 {
        let share = limits.state_bytes_max();
        share.saturating_sub_signed(self.bytes).max(share.min(STATE_BYTES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state's share is 832 MiB, and the tolerance 24 MiB.
    const LIMITS: MemoryLimits = MemoryLimits::new(1 << 30);

    /// Returns the state's maximum after each measurement of the resident, estimated and temporary
    /// sizes, all in MiB.
    fn maxima<const N: usize>(measurements: [[u64; 3]; N]) -> [u64; N] {
        let mut correction = Correction::default();
        measurements.map(|sizes| {
            let [resident_bytes, estimated_bytes, temporary_bytes] = sizes.map(|mib| mib << 20);
            let measured = Measurement { resident_bytes, estimated_bytes, temporary_bytes };
            correction.update(&LIMITS, measured);
            correction.state_bytes_max(&LIMITS) >> 20
        })
    }

    #[test]
    fn maximum_follows_the_error_of_the_estimate_in_both_directions() {
        assert_eq!(maxima([[40, 0, 0], [800, 600, 0], [800, 900, 0]]), [792, 632, 932]);
    }

    #[test]
    fn delete_makes_room_although_its_memory_stays_resident() {
        assert_eq!(maxima([[800, 700, 0], [840, 740, 0], [840, 300, 0]]), [732, 732, 732]);
    }

    /// Regression: the maximum followed the estimate down, so a node just below its share, or
    /// beyond the tolerance, stayed full after deletes.
    #[test]
    fn delete_makes_room_at_any_size_of_a_full_node() {
        assert_eq!(maxima([[800, 700, 0], [829, 729, 0], [829, 300, 0]]), [732, 732, 732]);
        assert_eq!(maxima([[800, 700, 0], [860, 740, 0], [861, 300, 0]]), [732, 712, 712]);
    }

    #[test]
    fn keys_that_cannot_reuse_freed_memory_stop_at_the_tolerance() {
        assert_eq!(maxima([[800, 700, 0], [840, 300, 0], [856, 316, 0]]), [732, 732, 292]);
        assert_eq!(maxima([[860, 740, 0], [860, 300, 0], [866, 306, 0]]), [712, 712, 272]);
        assert_eq!(maxima([[927, 740, 0], [928, 300, 0]]), [645, 204]);
    }

    #[test]
    fn requests_neither_take_nor_add_room_for_keys() {
        assert_eq!(maxima([[600, 500, 0], [850, 500, 250], [600, 500, 250]]), [732, 732, 732]);
    }

    #[test]
    fn node_whose_code_fills_its_limit_still_stores_a_little() {
        assert_eq!(maxima([[900, 0, 0]]), [8]);
    }
}
