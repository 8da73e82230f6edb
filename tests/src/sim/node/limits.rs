//! The limits of a process, and the periodic rules that production runs around its replica: request
//! holding, admission control and the review of client memory.

use raft::Micros;
use replica::{MemoryLimits, Outbox, Replica};
use service::Service;
use service::admission::Admission;
use service::budget::{Budget, REVIEW_INTERVAL};
use service::inbox::{Batching, Kinds};

use crate::sim::overload::STATE_BYTES_MAX;
use crate::sim::power::Power;
use crate::sim::profile::Plan;
use crate::sim::profile::capacity::{CapacityPlan, Resource};

/// The sizes that a process starts with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) memory: MemoryLimits,
    pub(super) disk_bytes: u64,
    pub(super) client_bytes_max: u64,
    pub(super) queue_bytes_max: usize,
}

/// The rules that delay or reject the requests of a process before its replica sees them.
#[derive(Debug, Default)]
pub(super) struct Controls {
    batching: Batching,
    admission: Admission,
    review_at: Micros,
}

impl Sizes {
    /// `variant` differs between nodes, and between their starts.
    pub(super) fn pick(plan: &Plan, variant: u64) -> Sizes {
        let disk_bytes = plan.capacity.map_or(u64::MAX, |_| CapacityPlan::DISK_BYTES);
        if !plan.has_overload {
            let client_bytes_max = Budget::BYTES_MAX_DEFAULT;
            let queue_bytes_max = usize::try_from(client_bytes_max).unwrap_or(usize::MAX);
            let memory = match plan.capacity.map(|capacity| capacity.resource) {
                Some(Resource::Memory) => MemoryLimits::new(CapacityPlan::MEMORY_BYTES),
                Some(Resource::Disk) | None => MemoryLimits::NONE,
            };
            return Sizes { memory, disk_bytes, client_bytes_max, queue_bytes_max };
        }
        Sizes {
            // The state may use half of a small limit.
            memory: MemoryLimits::new(2 * STATE_BYTES_MAX),
            disk_bytes,
            client_bytes_max: if variant.is_multiple_of(3) { 2 << 20 } else { 256 << 10 },
            queue_bytes_max: 64 << 10,
        }
    }
}

impl Controls {
    /// `variant` differs between nodes, and between their starts.
    pub(super) fn pick(plan: &Plan, variant: u64) -> Controls {
        let mut controls = Controls::default();
        if plan.scenario.is_none() && !variant.is_multiple_of(4) {
            // The few clients of a run rarely reach the threshold of production.
            controls.batching = Batching::new(variant % 4);
        }
        if plan.has_overload {
            controls.admission = Admission::new(16);
        }
        controls
    }

    /// Runs after a turn that has received the `taken` kinds of requests. Returns whether requests
    /// are held.
    pub(super) fn after_turn(
        &mut self,
        now: Micros,
        taken: Kinds,
        replica: &Replica<Power, impl Outbox>,
        service: &Service,
    ) -> bool {
        let (budget, counters) = service.load();
        self.batching.update(now, taken, Kinds::in_flight(replica), budget.requests());
        service.inbox().hold(self.batching.held());
        if now >= self.review_at {
            self.review_at =
                Micros(now.0 + u64::try_from(REVIEW_INTERVAL.as_micros()).unwrap_or(0));
            self.admission.tick(now, budget, counters);
            budget.review();
        }
        self.batching.held() != Kinds::default()
    }

    /// Returns `due`, or the time at which a hold ends if that is earlier.
    pub(super) fn limit_sleep(&self, due: Micros) -> Micros {
        self.batching.limit_sleep(due)
    }
}
