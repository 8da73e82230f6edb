//! Measures the process against its memory limit, resizes the clients' pools to what is left, and
//! reports to the replica, which limits the state and the caches.
//!
//! Near the limit, it also returns the allocator's free memory to the operating system. mimalloc
//! keeps freed pages for seconds, and does not reuse all of them for blocks of another size. Only a
//! small node does without that delay, because that doubles the page faults.

use std::sync::Arc;
use std::time::Duration;

use mimalloc::sys::mi_option_purge_delay;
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
/// Below this limit, the allocator returns freed pages at once. Otherwise a few small blocks keep
/// the pages of a burst of large requests resident, and those take most of the memory for keys.
const DELAYED_PURGE_LIMIT_BYTES_MIN: u64 = 1 << 30;

/// Never returns. `limits` are those with which the node has started.
pub(crate) async fn run(
    settings: MemorySettings,
    mut limits: MemoryLimits,
    budget: Arc<Budget>,
    phase: Arc<RwLock<Phase>>,
) {
    let (mut system, mut pools) = (SystemMemory::read(), Pools::new(budget));
    let (mut alarm, purge_delay) = (Alarm::default(), mimalloc::option_get(mi_option_purge_delay));
    tracing::info!(limit_bytes = limits.limit_bytes, "memory limit in effect");
    loop {
        let next_reading = Instant::now() + SYSTEM_INTERVAL;
        let earlier = std::mem::replace(&mut limits, settings.limits(&system));
        if earlier.limit_bytes != limits.limit_bytes {
            tracing::info!(limit_bytes = limits.limit_bytes, "the memory limit has changed");
        }
        let is_small = limits.limit_bytes < DELAYED_PURGE_LIMIT_BYTES_MIN;
        mimalloc::option_set(mi_option_purge_delay, if is_small { 0 } else { purge_delay });
        let affordable_bytes = resident_bytes().saturating_add_signed(system.spare_bytes);
        while Instant::now() < next_reading {
            let mut resident = resident_bytes();
            if resident > limits.state_bytes_max() {
                spawn_blocking(|| mimalloc::collect(true)).await.ok();
                resident = resident_bytes();
            }
            if alarm.rises(limits, resident) {
                tracing::warn!(
                    resident_bytes = resident,
                    limit_bytes = limits.limit_bytes,
                    "this node has used up its memory limit, and may be killed; raise the limit"
                );
            }
            let sample = pools.divide(limits, resident, affordable_bytes);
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

/// Detects a node that cannot stay within its limit, such as one that loads too large a state. The
/// kernel kills it without a line in its log.
#[derive(Default)]
struct Alarm {
    is_raised: bool,
}

impl Alarm {
    /// Returns true once each time that the process grows from its ceiling halfway to its limit.
    fn rises(&mut self, limits: MemoryLimits, resident_bytes: u64) -> bool {
        let (was_raised, ceiling) = (self.is_raised, limits.ceiling_bytes());
        let threshold = if was_raised { ceiling } else { ceiling.midpoint(limits.limit_bytes) };
        self.is_raised = resident_bytes > threshold;
        self.is_raised && !was_raised
    }
}

/// Sizes the pools for clients.
struct Pools {
    budget: Arc<Budget>,
    /// The resident size without requests. It changes by no more than a measurement proves.
    idle_bytes: u64,
}

impl Pools {
    fn new(budget: Arc<Budget>) -> Pools {
        Pools { budget, idle_bytes: 0 }
    }

    /// Resizes the pools of a process that has `resident_bytes`, and to which the system can give
    /// `affordable_bytes`.
    fn divide(
        &mut self,
        limits: MemoryLimits,
        resident_bytes: u64,
        affordable_bytes: u64,
    ) -> MemorySample {
        let left_of = |bytes: u64| bytes.checked_signed_diff(resident_bytes).unwrap_or(i64::MAX);
        let (own_bytes, system_bytes) =
            (left_of(limits.ceiling_bytes()), left_of(affordable_bytes));
        // Another process can keep the pools from growing, but cannot have clients evicted.
        let free_bytes = own_bytes.min(system_bytes.max(0));
        let [request_bytes, watch_bytes] =
            [Pool::Requests, Pool::Watches].map(|pool| self.budget.pool_bytes(pool));
        self.idle_bytes =
            self.idle_bytes.clamp(resident_bytes.saturating_sub(request_bytes), resident_bytes);
        let reservable_bytes = limits.reservable_bytes(self.idle_bytes);
        let request_bytes_max = limits.pool_bytes(reservable_bytes, request_bytes, free_bytes);
        self.budget.resize(Pool::Requests, request_bytes_max);
        let watch_free_bytes =
            limits.free_for_watches(free_bytes.saturating_add_unsigned(request_bytes));
        let watch_bytes_max =
            limits.pool_bytes(limits.watch_bytes_max, watch_bytes, watch_free_bytes);
        self.budget.resize(Pool::Watches, watch_bytes_max);
        let spare_bytes = own_bytes.min(system_bytes);
        MemorySample {
            limits,
            resident_bytes,
            request_bytes,
            request_bytes_max,
            watch_bytes,
            spare_bytes,
        }
    }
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
        let mut pools = Pools::new(Arc::clone(&budget));
        let mut pool = |resident| pools.divide(LIMITS, resident * MIB, u64::MAX).request_bytes_max;
        assert_eq!([pool(100), pool(828)], [256 * MIB, 50 * MIB]);
        large.hold(40 << 20);
        small.hold(1 << 20);
        assert_eq!((pool(869), budget.evictions()), (141 * MIB / 2, 0));
        assert_eq!(pool(948), 16 * MIB);
        assert!(large.holder().eviction().is_some() && small.holder().eviction().is_none());
    }

    /// Regression: the pool grew with uploads that had yet to arrive, which killed the node.
    #[test]
    fn reserved_memory_does_not_count_as_free() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let (mut pools, mut uploads) = (Pools::new(Arc::clone(&budget)), Reservation::new(&budget));
        for _ in 0..10 {
            let bytes_max = pools.divide(LIMITS, 828 * MIB, u64::MAX).request_bytes_max;
            uploads.hold(usize::try_from(bytes_max).unwrap());
        }
        assert_eq!(budget.bytes_max(), 75 * MIB);
    }

    /// Regression: a flood of writes also shrank the pool for watches.
    #[test]
    fn pool_for_watches_leaves_room_for_requests_and_does_not_shrink_for_them() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let (mut writer, mut watcher) = (Reservation::new(&budget), Reservation::new(&budget));
        writer.set(Held { in_flight: 50 << 20, ..Held::default() });
        watcher.set(Held { watches: 80 << 20, ..Held::default() });
        let pool = |resident| {
            Pools::new(Arc::clone(&budget)).divide(LIMITS, resident * MIB, u64::MAX);
            budget.pool_bytes_max(Pool::Watches) / MIB
        };
        assert_eq!([pool(910), pool(968), pool(998)], [90, 80, 70]);
    }

    /// Regression: a node that started under too low a limit was killed without a message.
    #[test]
    fn alarm_rises_once_for_each_approach_to_the_limit() {
        let mut alarm = Alarm::default();
        let rises = [970, 980, 940, 990, 920, 990].map(|mib| alarm.rises(LIMITS, mib * MIB));
        assert_eq!(rises, [false, true, false, false, false, true]);
    }

    #[test]
    fn shortage_of_the_machine_shrinks_the_caches_but_evicts_no_client() {
        let budget = Arc::new(Budget::new(LIMITS.request_bytes_max));
        let mut client = Reservation::new(&budget);
        client.hold(100 << 20);
        let sample = Pools::new(Arc::clone(&budget)).divide(LIMITS, 500 * MIB, 300 * MIB);
        assert_eq!((sample.spare_bytes, sample.request_bytes_max), (-(200 << 20), 100 * MIB));
        assert_eq!(budget.evictions(), 0);
    }
}
