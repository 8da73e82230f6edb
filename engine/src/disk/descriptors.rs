//! Keeps the log files within their share of the limit on open files.
//!
//! The limit belongs to the process, so the files of all its logs count against one share. A limit
//! that is raised at run time enlarges that share.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Resource, getrlimit};

/// By default, the log files leave an eighth of the limit, but at least this many descriptors, for
/// checkpoints and the application.
const LEFT_DEFAULT_MIN: u64 = 64;

/// The descriptors of a directory apart from its log files and checkpoints: two locks, three
/// directories, the spare file, the ring and its eventfd.
const DIRECTORY_DESCRIPTORS: u64 = 8;

/// The descriptors of all open directories of this process.
static PROCESS_COUNT: AtomicU64 = AtomicU64::new(0);

/// The log files of one directory.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    /// This directory's part of [`PROCESS_COUNT`].
    count: AtomicU64,
    /// The descriptors that log files must not take, or 0 for the default.
    left: AtomicU64,
    /// See [`crate::Options::open_slots_max`].
    open_max: AtomicU64,
}

impl LogFiles {
    pub(super) fn leave(&self, descriptors: u64) {
        self.left.store(descriptors, Ordering::Relaxed);
    }

    pub(super) fn set_open_max(&self, count: usize) {
        self.open_max.store(count as u64, Ordering::Relaxed);
    }

    /// Records that the directory has `count` log files, and returns how many it may have.
    pub(super) fn count_max(&self, count: u64) -> u64 {
        let open_max = self.open_max.load(Ordering::Relaxed);
        let is_bounded = (1..=count).contains(&open_max);
        let others = self.record(if is_bounded { open_max } else { count } + DIRECTORY_DESCRIPTORS);
        if is_bounded {
            return u64::MAX;
        }
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let left = match self.left.load(Ordering::Relaxed) {
            0 => (limit / 8).max(LEFT_DEFAULT_MIN).min(limit / 2),
            left => left,
        };
        limit.saturating_sub(left).saturating_sub(others)
    }

    /// Records this directory's `count` of descriptors, and returns that of the other directories.
    fn record(&self, count: u64) -> u64 {
        let earlier = self.count.swap(count, Ordering::Relaxed);
        // A decrease wraps around, and the wrapping addition then subtracts it.
        let all = PROCESS_COUNT.fetch_add(count.wrapping_sub(earlier), Ordering::Relaxed);
        all.saturating_sub(earlier)
    }
}

impl Drop for LogFiles {
    fn drop(&mut self) {
        self.record(0);
    }
}
