//! A member that has deleted its log on purpose, to make room for a snapshot.
//!
//! Unlike a [recovering](super::recovering) member, it knows what it has promised: it keeps its
//! term, its vote and the ID of its last entry. Until its new log is as up to date as that entry,
//! the member votes as if it still had the old log, and does not campaign. Its acknowledgements
//! cover only the new log, and count as usual.
//!
//! That is safe at any time. It is live if a committed entry at or after the remembered one is on a
//! quorum of other members, which [`Raft::can_spare`](crate::Raft::can_spare) establishes: a
//! candidate that the remembered entry excludes could not have won anyway.

use crate::core::Core;
use crate::{HardState, LogId};

/// What a member must remember of a log that it deletes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Discarded {
    /// The term and vote.
    pub hard_state: HardState,
    /// The last entry.
    pub last: LogId,
}

impl Discarded {
    /// Returns the newer of the remembered hard state and `stored`, which is that of the new log.
    pub(super) fn newest(self, stored: HardState) -> HardState {
        let age = |state: HardState| (state.term, state.vote.is_some());
        if age(self.hard_state) > age(stored) { self.hard_state } else { stored }
    }
}

impl Core {
    /// The entry that a candidate's log must reach to get this member's vote.
    pub(crate) fn promised_id(&self) -> LogId {
        self.log.last_id().max(self.discarded_last)
    }

    /// Whether the log is less up to date than one that this member has discarded.
    pub(crate) fn is_behind_discarded(&self) -> bool {
        self.log.last_id() < self.discarded_last
    }

    /// Whether the log's durable state makes the stored [`Discarded`] redundant.
    pub(crate) fn can_forget_discarded(&self) -> bool {
        let durable = self.log.id(self.log.durable().index);
        self.is_hard_state_durable() && durable.is_some_and(|id| id >= self.discarded_last)
    }
}
