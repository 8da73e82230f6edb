//! Limits the number of nodes that the tests of one process run at once.
//!
//! Tests with real nodes mostly wait, so several can share a core. Too many would starve each other
//! and time out. Permits are granted in order of arrival. A thread that already holds a permit never
//! waits, so a test with several clusters cannot deadlock.

use std::collections::BTreeMap;
use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex};

const NODES_PER_CORE: u64 = 6;

static LIMIT: Limit = Limit::new();

/// The right to run some nodes, until it is dropped.
#[must_use = "the permit ends when it is dropped"]
pub struct Permit {
    limit: &'static Limit,
    ticket: u64,
}

/// Waits until `nodes` more nodes may run.
pub fn acquire(nodes: u64) -> Permit {
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    LIMIT.acquire(nodes, cores * NODES_PER_CORE)
}

/// Waits until a whole core is free, for a test that keeps one busy.
pub fn core() -> Permit {
    acquire(NODES_PER_CORE)
}

/// Waits until no other test holds a permit, and keeps the others waiting. For a test that depends
/// on timing, before it starts any cluster.
pub fn exclusive() -> Permit {
    acquire(u64::MAX)
}

struct Limit {
    /// The requests by ticket, which is their order of arrival.
    requests: Mutex<BTreeMap<u64, Request>>,
    changed: Condvar,
}

struct Request {
    thread: ThreadId,
    nodes: u64,
    is_granted: bool,
}

impl Limit {
    const fn new() -> Limit {
        Limit { requests: Mutex::new(BTreeMap::new()), changed: Condvar::new() }
    }

    fn acquire(&'static self, nodes: u64, capacity: u64) -> Permit {
        let (thread, nodes) = (thread::current().id(), nodes.min(capacity));
        let mut requests = self.requests.lock();
        let is_nested = requests.values().any(|request| request.thread == thread);
        let ticket = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(ticket, Request { thread, nodes, is_granted: is_nested });
        if !is_nested {
            self.changed.wait_while(&mut requests, |requests| {
                let ahead =
                    requests.iter().filter(|(other, it)| **other <= ticket || it.is_granted);
                ahead.map(|(_, request)| request.nodes).sum::<u64>() > capacity
            });
            requests.insert(ticket, Request { thread, nodes, is_granted: true });
        }
        Permit { limit: self, ticket }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limit.requests.lock().remove(&self.ticket);
        self.limit.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait;

    #[test]
    fn other_threads_wait_for_capacity_but_a_holder_does_not() {
        static LIMIT: Limit = Limit::new();
        let granted = || LIMIT.requests.lock().values().map(|it| it.is_granted).collect::<Vec<_>>();
        let first = LIMIT.acquire(3, 4);
        let other = thread::spawn(|| LIMIT.acquire(3, 4));
        wait::until("the other thread waits", || granted() == [true, false]);
        let nested = LIMIT.acquire(3, 4);
        assert_eq!(granted(), [true, false, true]);
        drop((first, nested));
        let _permit = other.join().unwrap();
        assert_eq!(granted(), [true]);
    }
}
