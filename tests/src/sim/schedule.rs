//! The event queue. Simulated time advances only by popping events from it.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A queue of events ordered by time, and by insertion order within one microsecond.
#[derive(Debug)]
pub struct Schedule<E> {
    now_us: u64,
    scheduled: u64,
    heap: BinaryHeap<Reverse<Item<E>>>,
}

#[derive(Debug)]
struct Item<E> {
    at_us: u64,
    number: u64,
    event: E,
}

impl<E> PartialEq for Item<E> {
    fn eq(&self, other: &Item<E>) -> bool {
        self.number == other.number
    }
}

impl<E> Eq for Item<E> {}

impl<E> PartialOrd for Item<E> {
    fn partial_cmp(&self, other: &Item<E>) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Item<E> {
    fn cmp(&self, other: &Item<E>) -> std::cmp::Ordering {
        (self.at_us, self.number).cmp(&(other.at_us, other.number))
    }
}

impl<E> Default for Schedule<E> {
    fn default() -> Schedule<E> {
        Schedule { now_us: 0, scheduled: 0, heap: BinaryHeap::new() }
    }
}

impl<E> Schedule<E> {
    /// Simulated microseconds since the run began.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Schedules `event` at `at_us`, or now if that time has passed.
    pub fn at(&mut self, at_us: u64, event: E) {
        let at_us = at_us.max(self.now_us);
        self.heap.push(Reverse(Item { at_us, number: self.scheduled, event }));
        self.scheduled += 1;
    }

    /// Schedules `event` after `delay_us`.
    pub fn after(&mut self, delay_us: u64, event: E) {
        self.at(self.now_us.saturating_add(delay_us), event);
    }

    /// Advances the time to the next event and returns it. `None` if the queue is empty.
    pub fn pop(&mut self) -> Option<E> {
        let Reverse(item) = self.heap.pop()?;
        assert!(item.at_us >= self.now_us);
        self.now_us = item.at_us;
        Some(item.event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut schedule = Schedule::default();
        schedule.at(20, 'c');
        schedule.at(10, 'a');
        schedule.at(20, 'd');
        schedule.at(10, 'b');
        let order: String = std::iter::from_fn(|| schedule.pop()).collect();
        assert_eq!((order.as_str(), schedule.now_us()), ("abcd", 20));
    }

    #[test]
    fn event_scheduled_in_the_past_runs_now() {
        let mut schedule = Schedule::default();
        schedule.at(50, 'a');
        schedule.pop();
        schedule.at(10, 'b');
        schedule.pop();
        assert_eq!(schedule.now_us(), 50);
    }
}
