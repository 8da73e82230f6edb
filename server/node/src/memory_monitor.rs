//! Measures the process against its memory limit, resizes the clients' pools to what is left, and
//! reports to the replica, which limits the state and the caches.
//!
//! Near the limit, it also returns the allocator's free memory to the operating system. mimalloc
//! keeps freed pages for a second, and does not reuse all of them for blocks of another size. A
//! shorter delay would double the page faults of every node.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use replica::{MemoryLimits, MemorySample};
use service::budget::{Budget, Pool};
use service::listener::Phase;
use support::process::resident_bytes;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::config::MemorySettings;
use crate::system_memory::SystemMemory;

/// The process is assumed to grow no faster than this, so that it is measured again in time.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The interval at which the machine and the cgroups are read.
const SYSTEM_INTERVAL: Duration = Duration::from_millis(200);

/// Never returns. `limits` are those with which the node has started.
pub(crate) async fn run(
    settings: MemorySettings,
    mut limits: MemoryLimits,
    budget: Arc<Budget>,
    phase: Arc<RwLock<Phase>>,
) {
    let mut system = SystemMemory::read();
    loop {
        let next_reading = Instant::now() + SYSTEM_INTERVAL;
        let earlier = std::mem::replace(&mut limits, settings.limits(&system));
        if earlier.limit_bytes != limits.limit_bytes {
            tracing::info!(limit_bytes = limits.limit_bytes, "the memory limit has changed");
        }
        let affordable_bytes = resident_bytes().saturating_add_signed(system.spare_bytes);
        while Instant::now() < next_reading {
            let mut resident = resident_bytes();
            if resident > limits.state_bytes_max() {
                spawn_blocking(release_free_pages).await.ok();
                resident = resident_bytes();
            }
            let sample = divide(limits, resident, affordable_bytes, &budget);
            if let Phase::Serving(service) = &*phase.read() {
                service.report_memory(sample);
            }
            let left_ms = limits.state_bytes_max().saturating_sub(resident) / GROWTH_BYTES_PER_MS;
            sleep(Duration::from_millis(left_ms).clamp(INTERVAL_MIN, SYSTEM_INTERVAL)).await;
        }
        // A failed reading, as without a free file descriptor, must not lift the limit.
        system =
            Some(SystemMemory::read()).filter(|it| it.machine_bytes.is_some()).unwrap_or(system);
    }
}

/// Resizes the pools of a process that has `resident_bytes`, and to which the system can give
/// `affordable_bytes`.
fn divide(
    limits: MemoryLimits,
    resident_bytes: u64,
    affordable_bytes: u64,
    budget: &Budget,
) -> MemorySample {
    let left_of = |bytes: u64| bytes.checked_signed_diff(resident_bytes).unwrap_or(i64::MAX);
    let (own_bytes, system_bytes) = (left_of(limits.ceiling_bytes()), left_of(affordable_bytes));
    // Another process can keep the pools from growing, but cannot have this node's clients evicted.
    let free_bytes = own_bytes.min(system_bytes.max(0));
    let resize = |pool, bytes_max, free_bytes| {
        let held_bytes = budget.pool_bytes(pool);
        budget.resize(pool, limits.pool_bytes(bytes_max, held_bytes, free_bytes));
        held_bytes
    };
    let request_bytes = resize(Pool::Requests, limits.request_bytes_max, free_bytes);
    let watch_free_bytes =
        limits.free_for_watches(free_bytes.saturating_add_unsigned(request_bytes));
    MemorySample {
        limits,
        resident_bytes,
        request_bytes,
        request_bytes_max: budget.bytes_max(),
        watch_bytes: resize(Pool::Watches, limits.watch_bytes_max, watch_free_bytes),
        spare_bytes: own_bytes.min(system_bytes),
    }
}

#[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
fn release_free_pages() {
    // mimalloc ignores the call on a thread that has never allocated.
    drop(std::hint::black_box(Box::new(0)));
    // SAFETY: `mi_collect` has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use service::budget::{Held, Reservation};

    use super::*;

    const MIB: u64 = 1 << 20;
    /// The ceiling is 928 MiB, and requests may use 256 MiB.
    const LIMITS: MemoryLimits = MemoryLimits::new(1_024 * MIB);

    /// Regression: the pool for requests kept its size on a full node, and the kernel killed it.
    #[test]
    fn pool_shrinks_as_the_node_fills_and_evicts_its_largest_holder() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let (mut large, mut small) = (Reservation::new(&budget), Reservation::new(&budget));
        let pool = |resident| divide(LIMITS, resident * MIB, u64::MAX, &budget).request_bytes_max;
        assert_eq!([pool(100), pool(828)], [256 * MIB, 50 * MIB]);
        large.hold(40 << 20);
        small.hold(1 << 20);
        assert_eq!((pool(928), budget.evictions()), (41 * MIB, 0));
        assert_eq!(pool(948), 31 * MIB);
        assert!(large.holder().eviction().is_some() && small.holder().eviction().is_none());
    }

    /// Regression: a flood of writes also shrank the pool for watches.
    #[test]
    fn pool_for_watches_leaves_room_for_requests_and_does_not_shrink_for_them() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let (mut writer, mut watcher) = (Reservation::new(&budget), Reservation::new(&budget));
        writer.set(Held { in_flight: 50 << 20, ..Held::default() });
        watcher.set(Held { watches: 80 << 20, ..Held::default() });
        let pool = |resident| {
            divide(LIMITS, resident * MIB, u64::MAX, &budget);
            budget.pool_bytes_max(Pool::Watches) / MIB
        };
        assert_eq!([pool(910), pool(968), pool(998)], [90, 80, 70]);
    }

    #[test]
    fn shortage_of_the_machine_shrinks_the_caches_but_evicts_no_client() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let mut client = Reservation::new(&budget);
        client.hold(100 << 20);
        let sample = divide(LIMITS, 500 * MIB, 300 * MIB, &budget);
        assert_eq!((sample.spare_bytes, sample.request_bytes_max), (-(200 << 20), 100 * MIB));
        assert_eq!(budget.evictions(), 0);
    }
}
