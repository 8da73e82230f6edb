//! Thresholds that choose between two ways of doing the same work.
//!
//! Invariant: no outcome, read, hash or snapshot depends on them, so replicas may differ.

/// The thresholds of one state. Production uses the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateTuning {
    /// The most deferred deletes, because a lookup may check each of them. At least 1.
    pub deferred_deletes_max: usize,
    /// The most entries that are freed at once when they leave the expiry index, because a tree of
    /// their own would take more memory than they do.
    pub freed_entries_max: u64,
    /// A scan steps over this many hidden keys in a row, and then searches for the next visible
    /// key. At least 1.
    pub hidden_steps_max: usize,
    /// The fewest keys for which prefetching pays off. A smaller index fits in the CPU caches.
    pub prefetch_keys_min: u64,
}

impl StateTuning {
    /// Thresholds that a test with a few keys crosses.
    pub const SMALL: StateTuning = StateTuning {
        deferred_deletes_max: 4,
        freed_entries_max: 1,
        hidden_steps_max: 2,
        prefetch_keys_min: 8,
    };
}

impl Default for StateTuning {
    fn default() -> StateTuning {
        StateTuning {
            deferred_deletes_max: 128,
            freed_entries_max: 64,
            hidden_steps_max: 256,
            prefetch_keys_min: 50_000,
        }
    }
}
