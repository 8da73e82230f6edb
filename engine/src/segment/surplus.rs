//! Decides how many free slots a log keeps. The others are surplus, and go back to the file system.
//!
//! | Condition | Free slots to keep |
//! |---|---|
//! | The log is idle | The preallocation target |
//! | The log is busy | Twice that target, plus twice the slots of a recent checkpoint interval |
//!
//! Each checkpoint frees about the slots that one interval has used, and the next interval needs
//! them again. A steady load therefore returns no slot, and creates none.

/// The log's growth is measured over periods of this length.
const PERIOD_US: u64 = 10_000_000;
/// The log is idle if it grows by less than this in one period: about two unbatched writes/s.
const IDLE_BYTES: u64 = 256 << 10;

/// The log's recent demand for slots.
#[derive(Debug)]
pub(super) struct Demand {
    /// The slots taken since the newest checkpoint, and in each of the intervals before it.
    taken: [usize; 4],
    idle_bytes: u64,
    /// The end of the current period, and the log bytes that had been written at its start.
    period: Option<(u64, u64)>,
    was_idle: bool,
    is_idle: bool,
}

impl Demand {
    pub(super) fn new(slot_bytes: u64) -> Demand {
        let idle_bytes = IDLE_BYTES.min(slot_bytes / 2);
        Demand { taken: [0; 4], idle_bytes, period: None, was_idle: false, is_idle: false }
    }

    pub(super) fn slot_taken(&mut self) {
        self.taken[0] += 1;
    }

    pub(super) fn checkpoint_ended(&mut self) {
        self.taken.rotate_right(1);
        self.taken[0] = 0;
    }

    /// Records that the log has used `consumed_bytes` since the engine was opened.
    pub(super) fn observe(&mut self, now_us: u64, consumed_bytes: u64) {
        let next = (now_us.saturating_add(PERIOD_US), consumed_bytes);
        let (end_us, start_bytes) = *self.period.get_or_insert(next);
        let is_quiet = consumed_bytes - start_bytes < self.idle_bytes;
        if now_us >= end_us {
            (self.period, self.was_idle) = (Some(next), is_quiet);
        }
        self.is_idle = self.was_idle && is_quiet;
    }

    /// Whether the log has hardly grown in the last period, and since its end.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// When the log may next become idle.
    pub(super) fn next_due_us(&self) -> Option<u64> {
        self.period.map(|(end_us, _)| end_us).filter(|_| !self.is_idle)
    }

    /// Returns how many free slots to keep, if preallocation aims for `target`.
    pub(super) fn slots_to_keep(&self, target: usize) -> usize {
        if self.is_idle {
            return target;
        }
        // The largest interval does not count, because it may be a single bulk load.
        let mut taken = self.taken;
        taken.sort_unstable();
        2 * (target + taken[taken.len() - 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT_BYTES: u64 = 1 << 20;

    fn after_intervals(intervals: &[usize]) -> Demand {
        let mut demand = Demand::new(SLOT_BYTES);
        for slots in intervals {
            (0..*slots).for_each(|_| demand.slot_taken());
            demand.checkpoint_ended();
        }
        demand
    }

    #[test]
    fn busy_log_keeps_the_slots_of_repeated_intervals() {
        assert_eq!(after_intervals(&[50]).slots_to_keep(3), 6);
        assert_eq!(after_intervals(&[50, 40]).slots_to_keep(3), 86);
        assert_eq!(after_intervals(&[50, 40, 1, 1]).slots_to_keep(3), 8);
    }

    #[test]
    fn log_is_idle_after_a_whole_quiet_period_until_it_grows() {
        let mut demand = after_intervals(&[5, 5]);
        let mut keep = |now_us, bytes| {
            demand.observe(now_us, bytes);
            demand.slots_to_keep(3)
        };
        assert_eq!(keep(0, 0), 16);
        assert_eq!(keep(PERIOD_US, IDLE_BYTES), 16);
        assert_eq!(keep(2 * PERIOD_US - 1, IDLE_BYTES), 16);
        assert_eq!(keep(2 * PERIOD_US, 2 * IDLE_BYTES - 1), 3);
        assert_eq!(keep(2 * PERIOD_US + 1, 3 * IDLE_BYTES), 16);
    }
}
