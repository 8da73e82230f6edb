//! Decides when operations start.
//!
//! A worker has one request slot per request that it may have in flight. In a closed loop, a slot
//! starts its next operation as soon as the previous one completes. In an open loop, operations
//! start on a fixed schedule regardless of responses. An operation that finds no free slot waits,
//! and its latency counts from its *scheduled* start. A cluster stall therefore shows in every
//! operation that it delayed, which avoids coordinated omission.

pub mod pacer;

/// The measurement window `from..until` and the final deadline, in nanoseconds on the run's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The end of the warm-up.
    pub from: u64,
    /// The end of the measurement.
    pub until: u64,
    /// The time at which overdue and unfinished operations are abandoned.
    pub deadline: u64,
}

impl Window {
    /// Whether `at` is within the measurement window.
    pub fn contains(&self, at: u64) -> bool {
        (self.from..self.until).contains(&at)
    }

    /// Returns the duration of the measurement in nanoseconds. `last_done` is the completion time
    /// of the last operation. If that time is after the window, as can happen in an open loop, the
    /// duration extends to it.
    pub fn measured_ns(&self, last_done: u64) -> u64 {
        self.until.max(last_done) - self.from
    }
}

/// The start times of one worker's operations.
#[derive(Debug, Clone)]
pub struct Schedule {
    begin: u64,
    window: Window,
    open: Option<OpenLoop>,
}

/// One worker's share of an open-loop schedule. The worker runs the operations numbered `next`,
/// `next + workers`, and so on.
#[derive(Debug, Clone, Copy)]
struct OpenLoop {
    rate: u64,
    workers: u64,
    next: u64,
}

impl Schedule {
    /// Creates a closed-loop schedule, which starts an operation whenever the worker can have
    /// another request in flight.
    pub fn closed(begin: u64, window: Window) -> Schedule {
        Schedule { begin, window, open: None }
    }

    /// Creates the open-loop schedule for worker number `worker`. All `workers` workers together
    /// start `rate` operations per second. Requires: `rate > 0`.
    pub fn open(begin: u64, window: Window, rate: u64, worker: u64, workers: u64) -> Schedule {
        assert!(rate > 0);
        assert!(worker < workers);
        Schedule { begin, window, open: Some(OpenLoop { rate, workers, next: worker }) }
    }

    /// Takes the next operation if it may start at `now`, and returns its scheduled start.
    pub fn take(&mut self, now: u64) -> Option<u64> {
        let Some(share) = &mut self.open else {
            return (now < self.window.until).then_some(now);
        };
        let due = due_ns(self.begin, share.next, share.rate);
        if due > now || due >= self.window.until || now >= self.window.deadline {
            return None;
        }
        share.next += share.workers;
        Some(due)
    }

    /// Returns true if the schedule has ended: no further operation will start at or after `now`.
    pub fn is_over(&self, now: u64) -> bool {
        match self.open {
            None => now >= self.window.until,
            Some(share) => {
                let due = due_ns(self.begin, share.next, share.rate);
                due >= self.window.until || now >= self.window.deadline
            }
        }
    }

    /// Whether the deadline for finishing started operations has passed.
    pub fn is_past_deadline(&self, now: u64) -> bool {
        now >= self.window.deadline
    }

    /// Number of operations that were scheduled in the window but have not started.
    pub fn unstarted(&self) -> u64 {
        let Some(share) = self.open else { return 0 };
        let numbers = (share.next..)
            .step_by(usize::try_from(share.workers).expect("the worker count fits in usize"));
        let due = numbers.map(|number| due_ns(self.begin, number, share.rate));
        let due = due.take_while(|due| *due < self.window.until);
        due.filter(|due| self.window.contains(*due)).count() as u64
    }

    /// Whether an operation counts toward the rate. In a closed loop, the operation must
    /// complete within the measurement window. In an open loop, it must start within the window, so
    /// that slow operations near the end are not dropped.
    pub fn counts(&self, start: u64, end: u64) -> bool {
        self.window.contains(if self.open.is_some() { start } else { end })
    }

    /// Whether a closed loop's operation was still in flight at the end of the measurement.
    pub fn is_late(&self, start: u64, end: u64) -> bool {
        self.open.is_none() && start < self.window.until && self.window.until <= end
    }
}

/// The scheduled start of operation `number` in an open loop, in nanoseconds.
pub fn due_ns(begin: u64, number: u64, rate: u64) -> u64 {
    let after = u128::from(number) * 1_000_000_000 / u128::from(rate);
    begin + u64::try_from(after).expect("a run lasts for less than 500 years")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const WINDOW: Window = Window { from: SECOND, until: 2 * SECOND, deadline: 3 * SECOND };

    fn starts(schedule: &mut Schedule, now: u64) -> Vec<u64> {
        std::iter::from_fn(|| schedule.take(now)).collect()
    }

    #[test]
    fn closed_loop_starts_on_demand_until_the_window_ends() {
        let mut schedule = Schedule::closed(0, WINDOW);
        assert_eq!(schedule.take(5), Some(5));
        assert_eq!(schedule.take(5), Some(5));
        assert!(!schedule.is_over(WINDOW.until - 1));
        assert_eq!(schedule.take(WINDOW.until), None);
        assert!(schedule.is_over(WINDOW.until));
    }

    #[test]
    fn workers_share_the_schedule_of_an_open_loop() {
        let mut all = Vec::new();
        for worker in 0..3 {
            all.extend(starts(&mut Schedule::open(7, WINDOW, 10, worker, 3), SECOND));
        }
        all.sort_unstable();
        let expected: Vec<u64> = (0..10).map(|number| 7 + number * SECOND / 10).collect();
        assert_eq!(all, expected);
    }

    #[test]
    fn delayed_operation_keeps_its_scheduled_start() {
        let mut schedule = Schedule::open(0, WINDOW, 4, 0, 1);
        assert_eq!(starts(&mut schedule, 0), [0]);
        assert_eq!(starts(&mut schedule, SECOND), [SECOND / 4, SECOND / 2, 3 * SECOND / 4, SECOND]);
    }

    #[test]
    fn nothing_starts_at_or_after_the_end_of_an_open_loop() {
        let mut schedule = Schedule::open(0, WINDOW, 4, 0, 1);
        assert_eq!(starts(&mut schedule, 3 * SECOND - 1).len(), 8);
        assert!(schedule.is_over(0));
        assert_eq!(schedule.unstarted(), 0);
    }

    #[test]
    fn operations_that_never_started_are_counted() {
        let mut schedule = Schedule::open(0, WINDOW, 4, 1, 2);
        // This worker's operations are due at 0.25, 0.75, 1.25 and 1.75 s. The last two fall in the
        // measurement window from 1 s to 2 s.
        assert_eq!(schedule.unstarted(), 2);
        assert_eq!(starts(&mut schedule, SECOND + SECOND / 2).len(), 3);
        assert_eq!(schedule.unstarted(), 1);
        assert!(!schedule.is_over(WINDOW.deadline - 1));
        assert_eq!(schedule.take(WINDOW.deadline), None);
        assert!(schedule.is_over(WINDOW.deadline));
    }

    #[test]
    fn measured_time_extends_to_the_last_completion() {
        assert_eq!(WINDOW.measured_ns(WINDOW.from), SECOND);
        assert_eq!(WINDOW.measured_ns(WINDOW.until + 7), SECOND + 7);
    }

    #[test]
    fn open_loop_counts_by_start_and_closed_loop_by_completion() {
        let open = Schedule::open(0, WINDOW, 4, 0, 1);
        assert!(open.counts(WINDOW.until - 1, 9 * SECOND));
        assert!(!open.counts(WINDOW.from - 1, WINDOW.from));
        let closed = Schedule::closed(0, WINDOW);
        assert!(closed.counts(0, WINDOW.from));
        assert!(!closed.counts(WINDOW.from, WINDOW.until));
    }
}
