//! Measures the commit latency: the time from an entry's arrival at this node to its commit.

use raft::{LogIndex, Micros};

/// The number of timed commits, and the sum of their latencies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Commits {
    count: u64,
    total_us: u64,
}

impl Commits {
    /// The mean latency of the commits after `earlier`, or 0 if there were none.
    pub(crate) fn mean_us_since(self, earlier: Commits) -> u64 {
        (self.total_us - earlier.total_us) / (self.count - earlier.count).max(1)
    }
}

/// Times one entry at a time.
#[derive(Debug, Default)]
pub(crate) struct CommitTimer {
    /// An entry that is not known to be committed, and when this node received it.
    pending: Option<(LogIndex, Micros)>,
    last_us: u64,
    commits: Commits,
}

impl CommitTimer {
    /// Follows the log. Returns the latency of the last commit, or the age of a pending one if that
    /// is longer.
    pub(crate) fn observe(&mut self, now: Micros, committed: LogIndex, last: LogIndex) -> u64 {
        self.pending.take_if(|(index, _)| *index > last);
        if let Some((_, since)) = self.pending.take_if(|(index, _)| *index <= committed) {
            self.last_us = now.since(since);
            self.commits.count += 1;
            self.commits.total_us += self.last_us;
        }
        if last <= committed {
            return self.last_us;
        }
        let (_, since) = *self.pending.get_or_insert((last, now));
        self.last_us.max(now.since(since))
    }

    /// Abandons the running measurement.
    pub(crate) fn cancel(&mut self) {
        self.pending = None;
    }

    /// The latency of the last timed commit.
    pub(crate) fn last_us(&self) -> u64 {
        self.last_us
    }

    /// All commits that were timed.
    pub(crate) fn commits(&self) -> Commits {
        self.commits
    }
}
