//! Divides a node's memory limit among its uses.
//!
//! ```text
//! 0                                                  state's share      ceiling      limit
//! | code, buffers, keys, history, sessions           | clients, copies  | unassigned |
//!                                                    └─────────── reserve ───────────┘
//! ```
//!
//! Clients and then caches borrow what the state does not use of its share. The unassigned part of
//! the reserve covers the kernel's memory, and what a node allocates before it notices a shortage.

/// The reserve is this fraction (1/N) of the limit, plus [`RESERVE_BASE_BYTES`].
const RESERVE_DIVISOR: u64 = 8;
const RESERVE_BASE_BYTES: u64 = 64 << 20;
/// By default, requests may use a quarter of the limit, up to this much.
const REQUEST_BYTES_MAX: u64 = 512 << 20;
/// A pool for clients never shrinks below this, so that a full node still serves large values.
const POOL_BYTES_MIN: u64 = 16 << 20;

/// The memory that a node may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// The memory that the node must not exceed.
    pub limit_bytes: u64,
    /// The caches grow until the node uses this much memory; at most `limit_bytes`.
    pub budget_bytes: u64,
    /// The most that requests and unread responses may use.
    pub request_bytes_max: u64,
    /// The most that connections, watches and lock waiters may use.
    pub watch_bytes_max: u64,
}

impl MemoryLimits {
    /// No limit, apart from the sizes of the caches themselves.
    pub const NONE: MemoryLimits = MemoryLimits::new(u64::MAX);

    /// Returns the default division of `limit_bytes`.
    pub const fn new(limit_bytes: u64) -> MemoryLimits {
        // Small nodes give watches a smaller fraction, because their fixed costs weigh more.
        let watch_bytes = max(limit_bytes / 8, limit_bytes.saturating_sub(1 << 30) / 4);
        MemoryLimits {
            limit_bytes,
            budget_bytes: limit_bytes,
            request_bytes_max: min(limit_bytes / 4, REQUEST_BYTES_MAX),
            watch_bytes_max: min(max(watch_bytes >> 20, POOL_BYTES_MIN >> 20), 1 << 20) << 20,
        }
    }

    /// Returns the state's share: the most that the node may use without caches and clients.
    pub fn state_bytes_max(&self) -> u64 {
        self.limit_bytes - self.reserve_bytes()
    }

    /// Returns the resident size up to which clients and caches get memory. Half of the reserve
    /// stays unassigned, or more on a small node, whose buffers for replication weigh more.
    pub fn ceiling_bytes(&self) -> u64 {
        let reserve = self.reserve_bytes();
        self.limit_bytes - (reserve / 2).max(RESERVE_BASE_BYTES.min(reserve / 3 * 2))
    }

    /// Returns the current limit of a pool for clients that holds `held_bytes` of at most
    /// `bytes_max`, while the node is `free_bytes` below its ceiling.
    ///
    /// A pool gets only half of the free memory at a time, because there are two pools, and because
    /// a request causes copies that are not charged to it.
    pub fn pool_bytes(&self, bytes_max: u64, held_bytes: u64, free_bytes: i64) -> u64 {
        let bytes_min = (self.reserve_bytes() / 8).saturating_add_signed(free_bytes.min(0));
        let bytes_min = bytes_min.max(POOL_BYTES_MIN);
        held_bytes.saturating_add_signed(free_bytes / 2).max(bytes_min).min(bytes_max)
    }

    /// Returns the most that requests may reserve on a node that has `idle_bytes` without them.
    /// Reserved memory becomes resident later, so the free memory alone would promise it twice.
    pub fn reservable_bytes(&self, idle_bytes: u64) -> u64 {
        let bytes = self.ceiling_bytes().saturating_sub(idle_bytes) / 4 * 3;
        bytes.max(POOL_BYTES_MIN).min(self.request_bytes_max)
    }

    /// Returns the free memory for the pool of watches, while the node without its requests is
    /// `free_bytes` below its ceiling. That pool holds its memory for long, so it grows only as far
    /// as leaves room for requests.
    pub fn free_for_watches(&self, free_bytes: i64) -> i64 {
        free_bytes.saturating_sub_unsigned(self.reserve_bytes() / 4).max(free_bytes.min(0))
    }

    /// Returns the size of the node at which its caches stop growing. They leave room for requests,
    /// which take memory faster than the caches give it back, and never make the node look full.
    pub(crate) fn cache_ceiling_bytes(&self) -> u64 {
        let request_bytes = self.request_bytes_max.min(self.limit_bytes / 4);
        let share_bytes = self.state_bytes_max() - self.tolerance_bytes();
        self.budget_bytes.min(self.ceiling_bytes() - request_bytes).min(share_bytes)
    }

    /// Returns what the copies of a checkpoint may use beyond the state's share.
    pub(crate) fn copy_bytes(&self) -> u64 {
        self.reserve_bytes() / 4
    }

    /// Returns by how much memory that a delete has freed for reuse may exceed the state's share.
    pub(crate) fn tolerance_bytes(&self) -> u64 {
        self.reserve_bytes() / 8
    }

    fn reserve_bytes(&self) -> u64 {
        (self.limit_bytes / RESERVE_DIVISOR + RESERVE_BASE_BYTES).min(self.limit_bytes / 2)
    }
}

const fn min(one: u64, other: u64) -> u64 {
    if one < other { one } else { other }
}

const fn max(one: u64, other: u64) -> u64 {
    if one > other { one } else { other }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Regression: keys could take seven eighths of the limit, and clients another quarter.
    #[test]
    fn pools_and_state_add_up_to_less_than_the_limit() {
        for limit in [256, 288, 1 << 10, 2 << 10, 64 << 10].map(|mib| mib * MIB) {
            let limits = MemoryLimits::new(limit);
            for state in [0, limits.state_bytes_max() / 2, limits.state_bytes_max()] {
                let free = (limits.ceiling_bytes() - state).cast_signed();
                let pools = [limits.request_bytes_max, limits.watch_bytes_max];
                let pools: u64 = pools.map(|max| limits.pool_bytes(max, 0, free)).iter().sum();
                assert!(state + pools <= limit / 100 * 95, "{pools} beside {state} in {limit}");
            }
        }
    }

    #[test]
    fn pool_follows_the_free_memory_between_its_bounds() {
        let limits = MemoryLimits::new(1_024 * MIB);
        let pool =
            |held: u64, free: i64| limits.pool_bytes(256 * MIB, held * MIB, free << 20) / MIB;
        assert_eq!(
            [pool(0, 900), pool(50, 100), pool(100, -40), pool(0, 0), pool(0, -900)],
            [256, 100, 80, 24, 16]
        );
    }

    /// Regression: warm caches kept a large node above the share, where it collects every 10 ms.
    #[test]
    fn caches_stay_below_the_share_of_the_state() {
        let limits = MemoryLimits::new(64 << 30);
        assert!(limits.cache_ceiling_bytes() < limits.state_bytes_max());
    }

    #[test]
    fn share_for_watches_grows_with_the_memory() {
        // Ten million ZooKeeper watches on distinct paths of 55 bytes take 4,187 MiB.
        let mib =
            [64 << 20, 256 << 20, 24 << 30].map(|it| MemoryLimits::new(it).watch_bytes_max / MIB);
        assert_eq!(mib, [16, 32, 5_888]);
    }
}
