//! Tracks the old revisions that clients are paging through.
//!
//! All pages of a scan or a backup show one revision, so the leader must not compact it. Clients do
//! not report the end of a scan: a scan expires when it requests no page for a while.

use raft::Micros;

/// An idle scan is remembered for at least this long, and at most twice this long.
const PERIOD_US: u64 = 60_000_000;
/// A new leader delays compaction for this long. Scans that began before its election need this
/// time to report their revisions.
const NEXT_PAGE_US: u64 = 5_000_000;

/// Tracks the oldest revision that paginated scans have read recently, so that compaction can
/// retain it.
#[derive(Debug, Default)]
pub(crate) struct RevisionPins {
    /// The oldest revision read in the current period of `PERIOD_US`.
    current: Option<u64>,
    /// The oldest revision read in the previous period of `PERIOD_US`.
    previous: Option<u64>,
    period_ends: Micros,
    /// The oldest revision that was read since the last report to the leader.
    unreported: Option<u64>,
    /// The last time at which this node was not the leader.
    leads_since: Micros,
}

impl RevisionPins {
    /// Records that a page of `revision` was requested.
    pub(crate) fn note(&mut self, revision: u64) {
        for oldest in [&mut self.current, &mut self.unreported] {
            *oldest = Some(oldest.map_or(revision, |oldest| oldest.min(revision)));
        }
    }

    /// Returns the oldest revision that was read since the last call.
    pub(crate) fn take_unreported(&mut self) -> Option<u64> {
        self.unreported.take()
    }

    /// Records that this node is not the leader. Only the leader receives reports of the scans on
    /// other nodes.
    pub(crate) fn set_not_leading(&mut self, now: Micros) {
        self.leads_since = now;
    }

    /// Whether this node has been the leader for long enough that every active scan has reported
    /// its revision.
    pub(crate) fn are_known(&self, now: Micros) -> bool {
        now >= self.leads_since.plus(NEXT_PAGE_US)
    }

    /// The oldest revision that is being read. Must be called regularly, because it also expires
    /// scans.
    pub(crate) fn oldest(&mut self, now: Micros) -> Option<u64> {
        if now >= self.period_ends {
            self.period_ends = now.plus(PERIOD_US);
            self.previous = self.current.take();
        }
        self.current.into_iter().chain(self.previous).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_pins_its_revision_until_it_goes_idle() {
        let mut pins = RevisionPins::default();
        let at = |part: u64| Micros(part * PERIOD_US / 2);
        assert_eq!(pins.oldest(at(0)), None);
        for part in 1..9 {
            pins.note(7);
            pins.note(9);
            assert_eq!(pins.oldest(at(part)), Some(7));
        }
        pins.note(9);
        assert_eq!(pins.oldest(at(9)), Some(7), "a slow scan is still remembered");
        assert_eq!(pins.oldest(at(12)), Some(9));
        assert_eq!(pins.oldest(at(14)), None);
    }
}
