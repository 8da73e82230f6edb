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
//! [`Raft::end_doubt`](crate::Raft::end_doubt).

use crate::batch::barrier_for;
use crate::core::Core;
use crate::{Batch, DoubtId, Event, Kind, LogIndex};

/// The state of a member that is recovering from possible data loss.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Doubt {
    id: DoubtId,
    /// The index of this recovery's barrier, if it is in the log.
    barrier: Option<LogIndex>,
}

impl Doubt {
    pub(super) fn new(id: DoubtId) -> Doubt {
        Doubt { id, barrier: None }
    }
}

impl Core {
    pub(crate) fn doubt(&self) -> Option<DoubtId> {
        self.doubt.as_ref().map(|doubt| doubt.id)
    }

    /// Starts recovering if the log ends before `acknowledged`, the index that the leader has
    /// recorded for this member. A shorter log proves data loss: the directory was restored from an
    /// older copy, or the disk dropped durable writes. Votes may be lost too.
    pub(crate) fn look_for_loss(&mut self, acknowledged: LogIndex) {
        let has_lost = acknowledged > self.log.last_index() && self.doubt.is_none();
        if has_lost && !self.bugs().loss_ignored() {
            self.doubt = Some(Doubt::new(DoubtId(self.rng.within(1, u64::MAX))));
            self.vote_reply_due = None;
        }
    }

    /// Records the barrier's index if the newly appended `batch` is this member's barrier.
    pub(super) fn look_for_barrier(&mut self, batch: &Batch) {
        let Some(doubt) = &mut self.doubt else { return };
        if batch.kind() == Kind::Barrier
            && batch.payload(batch.first()) == barrier_for(self.config.id, doubt.id)
        {
            doubt.barrier = Some(batch.first());
        }
    }

    /// Forgets the barrier if it was among the entries removed from `from` on.
    pub(super) fn forget_barrier(&mut self, from: LogIndex) {
        if let Some(doubt) = &mut self.doubt {
            doubt.barrier = doubt.barrier.filter(|&barrier| barrier < from);
        }
    }

    /// Whether this node's barrier is committed, durable and readable.
    pub(crate) fn holds_barrier(&self) -> bool {
        let barrier = self.doubt.as_ref().and_then(|doubt| doubt.barrier);
        barrier.is_some_and(|barrier| barrier <= self.commit_index.min(self.log.sound_index()))
    }

    pub(crate) fn end_doubt(&mut self) {
        if let Some(Doubt { id, .. }) = self.doubt.take() {
            self.emit(Event::DoubtEnded { doubt: id });
        }
    }
}
