//! History retention.
//!
//! The leader proposes a command that sets the oldest readable revision. Each node then frees the
//! older changes in steps, and finishes before its next checkpoint.

use std::sync::Arc;

use engine::disk::Disk;
use raft::{Lane, Micros};
use state::{CREDENTIAL_LEVEL, Command, Retention};

use crate::peer_message::{Forward, PeerMessage};
use crate::{Outbox, Replica, Stop};

/// How often the leader checks the retention limits.
const CHECK_INTERVAL_US: u64 = 1_000_000;

/// Minimum number of changes freed per turn: a few hundredths of a millisecond of work.
const TURN_CHANGES: u64 = 512;
/// Each turn also frees at least the backlog divided by this, to keep up with writers.
const TURN_BACKLOG_DIVISOR: u64 = 16;

/// Limits on the history that is retained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryLimits {
    /// Maximum age of a change, in milliseconds.
    pub age_ms: u64,
    /// Maximum number of changes.
    pub changes: u64,
    /// Maximum bytes of values that only old revisions reference.
    pub value_bytes: u64,
}

impl Default for HistoryLimits {
    fn default() -> HistoryLimits {
        HistoryLimits { age_ms: 600_000, changes: 1_000_000, value_bytes: 1 << 30 }
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Reports this node's scans to the leader, which decides what is compacted. A lost report is
    /// replaced by the one for the next page.
    pub(crate) fn forward_scans(&mut self) {
        if let Some(revision) = self.revision_pins.take_unreported()
            && let Some((leader, link)) = self.leader_supporting(CREDENTIAL_LEVEL)
        {
            let report = PeerMessage::Relay { id: 0, relay: Forward::Scan { revision } };
            self.out.send(leader, link, Lane::Urgent, report);
        }
    }

    /// On the leader, proposes a compaction of the history that exceeds the limits.
    pub(crate) fn mind_history(&mut self) {
        if !self.raft.is_leader_ready() || self.stop != Stop::No {
            self.revision_pins.set_not_leading(self.now);
            return;
        }
        if self.now < self.history_due {
            return;
        }
        self.history_due = Micros(self.now.0 + CHECK_INTERVAL_US);
        let has_room = self.room() == engine::SpaceLevel::Plenty;
        let Some(limits) = self.options.history.or((!has_room).then(HistoryLimits::default)) else {
            return;
        };
        let HistoryLimits { age_ms, changes, value_bytes } = limits;
        let since_ms = self.wall_ms.saturating_sub(age_ms);
        let is_short = self.engine.is_short_of_slots();
        let needs_room = !has_room || is_short;
        if !needs_room && !self.revision_pins.are_known(self.now) {
            return;
        }
        let scan = self.revision_pins.oldest(self.now);
        let state = Arc::clone(&self.state);
        let state = state.read();
        let keep = if !has_room {
            // Accepting new writes takes priority over retaining history.
            Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 }
        } else if is_short {
            let half = state.retained().map_or(0, |retained| retained.changes / 2);
            Retention { since_ms, changes: changes.min(half), value_bytes }
        } else {
            Retention { since_ms, changes, value_bytes }
        };
        let revision = if needs_room {
            state.compactable(&keep)
        } else {
            state.compactable_with_pins(scan, &keep)
        };
        drop(state);
        if let Some(revision) = revision {
            self.push_own(&Command::Compact { revision, by_leader: true });
        }
    }

    /// Frees some of the compacted changes.
    pub(crate) fn trim_history(&mut self) {
        let left = self.state.read().untrimmed();
        self.is_trimmed = left == 0;
        if left > 0 {
            self.state.write().trim(TURN_CHANGES.max(left / TURN_BACKLOG_DIVISOR));
        }
    }
}
