//! An atomic flag for waking the thread that owns the disk. It lets other threads skip the wake-up
//! system call unless the owner is asleep.
//!
//! The flag is idle, waiting (the owner is asleep or about to sleep), or notified. A waker swaps in
//! *notified* and learns from the old state whether the owner needs waking. The owner sleeps only
//! after a transition from *idle* to *waiting*, which fails if a notification is pending. No
//! wake-up is therefore lost.

use std::sync::atomic::{AtomicU8, Ordering};

const IDLE: u8 = 0;
const WAITING: u8 = 1;
const NOTIFIED: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct WakeFlag(AtomicU8);

impl WakeFlag {
    /// Records a notification. Returns whether the waiting thread is asleep or about to sleep, in
    /// which case the caller must wake it.
    #[must_use]
    pub(super) fn notify(&self) -> bool {
        self.0.swap(NOTIFIED, Ordering::AcqRel) == WAITING
    }

    /// Announces that the calling thread is about to sleep. If a notification is pending, consumes
    /// it and returns false.
    #[must_use]
    pub(super) fn arm(&self) -> bool {
        let before = self.0.swap(WAITING, Ordering::AcqRel);
        assert!(before != WAITING, "only one thread waits at a time");
        if before == NOTIFIED {
            self.disarm();
        }
        before == IDLE
    }

    /// Returns whether a notification is pending.
    pub(super) fn is_notified(&self) -> bool {
        self.0.load(Ordering::Acquire) == NOTIFIED
    }

    /// Marks the waiting thread as awake, which consumes all notifications so far.
    pub(super) fn disarm(&self) {
        self.0.swap(IDLE, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_notification_cancels_one_wait() {
        let wake_flag = WakeFlag::default();
        assert!(!wake_flag.notify());
        assert!(!wake_flag.notify());
        assert!(!wake_flag.arm());
        assert!(wake_flag.arm());
    }

    #[test]
    fn only_first_notification_needs_wakeup() {
        let wake_flag = WakeFlag::default();
        assert!(wake_flag.arm());
        assert!(wake_flag.notify());
        assert!(!wake_flag.notify());
        assert!(wake_flag.is_notified());
        wake_flag.disarm();
        assert!(!wake_flag.is_notified());
    }
}
