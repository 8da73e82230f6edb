//! Rejects a producer's batch that reaches the leader before its predecessor.
//!
//! The state machine would reject such a batch too, but only after every node has stored it. This
//! check is only an optimization: whatever it admits is checked again, and whatever it rejects is
//! retried.

use std::collections::BTreeMap;

use protocol::{CURSOR_WINDOW, ErrorCode};
use raft::LogIndex;
use state::CursorAdvance;

/// Remembers the advances of cursors that the leader has admitted but may not have applied.
#[derive(Debug, Default)]
pub(crate) struct CursorOrder {
    /// The sequence number after the last admitted one, by epoch.
    recent: BTreeMap<u64, u64>,
    /// The previous contents of `recent`, which are obsolete once `earlier_until` is applied.
    earlier: BTreeMap<u64, u64>,
    earlier_until: LogIndex,
}

impl CursorOrder {
    /// Returns the error for an advance whose predecessor is neither applied nor admitted.
    pub(crate) fn rejection(&self, advance: CursorAdvance) -> Option<protocol::Error> {
        let admitted = [&self.recent, &self.earlier].map(|it| it.get(&advance.epoch).copied());
        let next = admitted.into_iter().flatten().fold(advance.next_sequence, u64::max);
        // The state machine answers an advance beyond the window with a final error.
        let is_early = advance.sequence > next
            && advance.sequence - advance.next_sequence < CURSOR_WINDOW as u64;
        let message = "an earlier batch of this producer has not reached the leader yet";
        is_early.then(|| {
            protocol::Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(1)
        })
    }

    /// Records an admitted advance. `last_index` is the last entry that has been proposed.
    pub(crate) fn record(
        &mut self,
        advance: CursorAdvance,
        applied: LogIndex,
        last_index: LogIndex,
    ) {
        if applied >= self.earlier_until {
            // The entry that is being built may hold some of the recent advances.
            (self.earlier, self.earlier_until) =
                (std::mem::take(&mut self.recent), last_index.next());
        }
        let next = self.recent.entry(advance.epoch).or_default();
        *next = advance.sequence.saturating_add(1).max(*next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(epoch: u64, sequence: u64) -> CursorAdvance {
        CursorAdvance { epoch, sequence, next_sequence: 10 }
    }

    /// Regression: every node stored a batch that had overtaken its predecessor, and then its retry.
    #[test]
    fn batch_is_admitted_only_after_its_predecessor() {
        let mut order = CursorOrder::default();
        let is_admitted =
            |order: &CursorOrder, sequence| order.rejection(advance(7, sequence)).is_none();
        assert_eq!(
            [9, 10, 11, 14, 15].map(|it| is_admitted(&order, it)),
            [true, true, false, false, true]
        );
        order.record(advance(7, 10), LogIndex(1), LogIndex(1));
        order.record(advance(8, 11), LogIndex(2), LogIndex(5));
        assert_eq!([10, 11, 12].map(|it| is_admitted(&order, it)), [true, true, false]);
    }

    #[test]
    fn applied_advances_are_forgotten() {
        let mut order = CursorOrder::default();
        for index in 1..=100 {
            order.record(advance(index, 10), LogIndex(index), LogIndex(index));
        }
        assert_eq!(order.recent.len() + order.earlier.len(), 2);
    }
}
