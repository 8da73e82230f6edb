//! Gives readers their turn at the state lock between two long steps of the replica.
//!
//! The lock passes fairly only to readers that are parked, and a reader first yields its core seven
//! times. On a host without idle cores, each yield takes a time slice, so the reader would miss the
//! gaps between many steps.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};

/// The number of threads that wait to read the state.
#[derive(Debug, Default)]
pub struct WaitingReaders(AtomicUsize);

impl WaitingReaders {
    /// Locks `state` for reading. The thread counts as waiting while the replica holds the lock.
    #[inline]
    pub fn read<'a, T>(&self, state: &'a RwLock<T>) -> RwLockReadGuard<'a, T> {
        state.try_read().unwrap_or_else(|| {
            self.0.fetch_add(1, Ordering::Relaxed);
            let guard = state.read();
            self.0.fetch_sub(1, Ordering::Relaxed);
            guard
        })
    }

    /// Returns once every waiting reader has got the lock.
    ///
    /// Requires: no thread locks the state for writing meanwhile.
    pub(crate) fn let_pass(&self) {
        while self.0.load(Ordering::Relaxed) > 0 {
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: beside costly transactions, a reader waited through dozens of apply steps.
    #[test]
    fn waiting_reader_gets_the_lock_before_the_next_step() {
        let (state, readers) = (RwLock::new(0), WaitingReaders::default());
        for step in 1..=100 {
            std::thread::scope(|scope| {
                let mut guard = state.write();
                *guard = step;
                let reader = scope.spawn(|| *readers.read(&state));
                while readers.0.load(Ordering::Relaxed) == 0 {
                    std::thread::yield_now();
                }
                drop(guard);
                readers.let_pass();
                *state.write() = 0;
                assert_eq!(reader.join().unwrap(), step);
            });
        }
    }
}
