//! Describes the extents of a log for its compaction.

use super::LogView;
use crate::log_format::LogCompaction;
use crate::logs::{ExtentInfo, Log};

impl LogView<'_> {
    /// Returns the progress of compaction, unless the log cannot be compacted: it has never had an
    /// extent, it is being restored, or it still has batches of release 0.1.6.
    pub fn compaction(&self) -> Option<LogCompaction> {
        self.stored.filter(|_| self.head.is_converted && !self.is_restoring()).map(Log::compaction)
    }

    /// Describes the first retained extent that ends after `offset`.
    pub fn extent_at(&self, offset: u64) -> Option<ExtentInfo> {
        self.stored?.extent_at(offset)
    }

    /// Describes the last retained extent that has no batch after `revision` or `time_ms`.
    pub fn last_extent_upto(&self, revision: u64, time_ms: u64) -> Option<ExtentInfo> {
        self.stored?.last_extent_upto(revision, time_ms)
    }

    /// Returns the limits of retention.
    pub fn retention(&self) -> protocol::LogRetention {
        self.head.retention
    }
}
