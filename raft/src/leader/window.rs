//! The window of appends sent to one peer and not yet acknowledged.
//!
//! Its size in bytes is summed on demand, so it cannot drift from the list.

use std::collections::VecDeque;

use crate::LogIndex;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Sent {
    last: LogIndex,
    bytes: u64,
    /// The tick at which the append was sent.
    at: u64,
}

/// The appends in flight to one peer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct AppendWindow {
    /// The unacknowledged appends, sorted by their last index.
    sent: VecDeque<Sent>,
}

impl AppendWindow {
    pub(super) fn push(&mut self, last: LogIndex, bytes: u64, at: u64) {
        assert!(self.sent.back().is_none_or(|newest| newest.last < last));
        self.sent.push_back(Sent { last, bytes, at });
    }

    /// Removes the appends that end at or before `match_index`. If there were any, returns the tick
    /// at which the oldest was sent.
    pub(super) fn acknowledge(&mut self, match_index: LogIndex) -> Option<u64> {
        let (before, sent_at) = (self.sent.len(), self.oldest_sent_at());
        while self.sent.front().is_some_and(|oldest| oldest.last <= match_index) {
            self.sent.pop_front();
        }
        sent_at.filter(|_| self.sent.len() < before)
    }

    /// The tick at which the oldest unacknowledged append was sent.
    pub(super) fn oldest_sent_at(&self) -> Option<u64> {
        self.sent.front().map(|oldest| oldest.at)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.sent.iter().map(|sent| sent.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledging_a_middle_index_removes_all_up_to_it() {
        let mut window = AppendWindow::default();
        window.push(LogIndex(3), 10, 1);
        window.push(LogIndex(7), 20, 2);
        window.push(LogIndex(9), 40, 3);
        assert_eq!((window.count(), window.bytes()), (3, 70));
        assert_eq!(window.acknowledge(LogIndex(2)), None);
        assert_eq!(window.acknowledge(LogIndex(8)), Some(1));
        assert_eq!((window.count(), window.bytes()), (1, 40));
        assert_eq!(window.acknowledge(LogIndex(9)), Some(3));
        assert!(window.is_empty());
    }
}
