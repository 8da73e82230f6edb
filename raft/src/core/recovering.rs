//! The recovering state: a member that may have lost votes or acknowledgements. Status output and
//! public fields call this state "in doubt".
//!
//! A disk that lost the tail of its log may have lost votes and acknowledgements with it, and the
//! node cannot tell which. So the node does not vote or campaign, and its replies count towards no
//! quorum, until it durably holds a barrier. A barrier is an entry that a leader appended for this
//! specific recovery, hence after the loss, and that the other members committed without this node.
//! A candidate that benefits from a lost vote lacks the barrier, but needs the vote of a member
//! that holds it. `spec/README.md` lists weaker rules that the model checker refuted.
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
    /// The index of the barrier entry that the leader appended to end this recovery, once that
    /// entry is in the log.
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

    /// Starts recovering if the log ends before `acknowledged`, the index that the leader has
    /// recorded for this member. A shorter log proves data loss: the directory was restored from an
    /// older copy, or the disk dropped durable writes. Votes may be lost too.
    pub(crate) fn detect_data_loss(&mut self, acknowledged: LogIndex) {
        let has_lost = acknowledged > self.log.last_index() && self.recovering.is_none();
        if has_lost && !self.bugs().loss_ignored() {
            self.recovering = Some(Recovering::new(RecoveryId(self.rng.within(1, u64::MAX))));
            self.vote_reply_due = None;
        }
    }

    /// Records the index of the newly appended `batch` if it is the barrier entry that ends this
    /// member's recovery.
    pub(super) fn track_barrier(&mut self, batch: &Batch) {
        let Some(recovering) = &mut self.recovering else { return };
        if batch.kind() == Kind::Barrier
            && batch.payload(batch.first()) == barrier_for(self.config.id, recovering.id)
        {
            recovering.barrier = Some(batch.first());
        }
    }

    /// Forgets the barrier entry that would end this member's recovery, if a truncation from index
    /// `from` on removes it.
    pub(super) fn forget_barrier(&mut self, from: LogIndex) {
        if let Some(recovering) = &mut self.recovering {
            recovering.barrier = recovering.barrier.filter(|&barrier| barrier < from);
        }
    }

    /// Whether the barrier entry that ends this node's recovery is committed, durable and readable.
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
