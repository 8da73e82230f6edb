//! The recovering state: a member that may have lost votes or acknowledgements. Status output and
//! public fields call this state "in doubt".
//!
//! A disk that lost the tail of its log may also have lost votes and acknowledgements, and the node
//! cannot tell which. So the node does not vote or campaign, and its replies count towards no
//! quorum, until it durably holds a barrier.
//!
//! A barrier is a log entry that a leader appends for one specific recovery, and therefore after
//! the loss. The other members commit it without this node. A candidate that benefits from a lost
//! vote lacks the barrier. It cannot win, because it needs the vote of a member that holds the
//! barrier. `spec/README.md` lists weaker rules that the model checker refuted.
//!
//! The caller persists the recovery ID before any later write, and removes it before calling
//! [`Raft::end_recovery`](crate::Raft::end_recovery).

use crate::batch::barrier_for;
use crate::core::Core;
use crate::{Batch, Event, Kind, LogIndex, RecoveryId};

/// The state of a member that is recovering from possible data loss.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Recovering {
    id: RecoveryId,
    /// The log index of this recovery's barrier: the entry that the leader appends to end the
    /// recovery. `None` until that entry is in this node's log.
    barrier: Option<LogIndex>,
}

impl Recovering {
    pub(super) fn new(id: RecoveryId) -> Recovering {
        Recovering { id, barrier: None }
    }
}

impl Core {
    pub(crate) fn recovery_id(&self) -> Option<RecoveryId> {
        self.recovering.as_ref().map(|recovering| recovering.id)
    }

    /// Detects data loss and starts a recovery from it. `acknowledged` is the leader's match index
    /// for this member. A log that ends before that index proves a loss: the directory was restored
    /// from an older copy, or the disk dropped durable writes. Votes may be lost too. The entries
    /// of a discarded log are no such proof.
    pub(crate) fn detect_data_loss(&mut self, acknowledged: LogIndex) {
        let known = self.log.last_index().max(self.promised_id().index);
        let has_lost = acknowledged > known && self.recovering.is_none();
        if has_lost && !self.bugs().loss_ignored() {
            self.recovering = Some(Recovering::new(RecoveryId(self.rng.within(1, u64::MAX))));
            self.vote_reply_due = None;
        }
    }

    /// Checks whether the newly appended `batch` is this member's barrier, and if so records its
    /// index. The barrier is the entry that ends the member's recovery from data loss.
    pub(super) fn track_barrier(&mut self, batch: &Batch) {
        let Some(recovering) = &mut self.recovering else { return };
        if batch.kind() == Kind::Barrier
            && batch.payload(batch.first()) == barrier_for(self.config.id, recovering.id)
        {
            recovering.barrier = Some(batch.first());
        }
    }

    /// Called when the log is truncated from index `from` on. If that removes the barrier entry,
    /// which ends this member's recovery from data loss, forgets the barrier's index.
    pub(super) fn forget_barrier(&mut self, from: LogIndex) {
        if let Some(recovering) = &mut self.recovering {
            recovering.barrier = recovering.barrier.filter(|&barrier| barrier < from);
        }
    }

    /// Returns true if this node's barrier, the log entry that ends its recovery from data loss, is
    /// committed, durable and readable. The node may then end the recovery.
    pub(crate) fn holds_barrier(&self) -> bool {
        let barrier = self.recovering.as_ref().and_then(|recovering| recovering.barrier);
        barrier.is_some_and(|barrier| barrier <= self.commit_index.min(self.log.intact_index()))
    }

    pub(crate) fn end_recovery(&mut self) {
        if let Some(Recovering { id, .. }) = self.recovering.take() {
            self.emit(Event::DoubtEnded { doubt: id });
        }
    }
}
