//! An atomic wake-up flag that lets wakers skip the system call unless the disk's owner is asleep.
//!
//! The flag is idle, waiting (the owner is asleep or about to sleep), or notified. A waker swaps in
//! *notified* and learns from the old state whether the owner needs waking. The owner sleeps only
//! after a transition from *idle* to *waiting*, which fails if a notification is pending. No
//! wake-up is therefore lost.

use std::sync::atomic::{AtomicU8, Ordering};

const QUIET: u8 = 0;
const WAITING: u8 = 1;
const RUNG: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Bell(AtomicU8);

impl Bell {
    /// Records a notification. Returns whether the owner is asleep or about to sleep, in which case
    /// the caller must wake it.
    #[must_use]
    pub(super) fn ring(&self) -> bool {
        self.0.swap(RUNG, Ordering::AcqRel) == WAITING
    }

    /// Announces that the owner is about to sleep. If a notification is pending, consumes it and
    /// returns false.
    #[must_use]
    pub(super) fn arm(&self) -> bool {
        let before = self.0.swap(WAITING, Ordering::AcqRel);
        assert!(before != WAITING, "only one thread waits at a time");
        if before == RUNG {
            self.disarm();
        }
        before == QUIET
    }

    /// Returns whether a notification is pending.
    pub(super) fn is_rung(&self) -> bool {
        self.0.load(Ordering::Acquire) == RUNG
    }

    /// Marks the owner as awake, which consumes all notifications so far.
    pub(super) fn disarm(&self) {
        self.0.swap(QUIET, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_before_the_wait_keeps_the_owner_awake_once() {
        let bell = Bell::default();
        assert!(!bell.ring());
        assert!(!bell.ring());
        assert!(!bell.arm());
        assert!(bell.arm());
    }

    #[test]
    fn only_the_first_ring_of_a_wait_has_to_wake() {
        let bell = Bell::default();
        assert!(bell.arm());
        assert!(bell.ring());
        assert!(!bell.ring());
        assert!(bell.is_rung());
        bell.disarm();
        assert!(!bell.is_rung());
    }
}
