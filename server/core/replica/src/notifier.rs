//! Tells the service layer about the progress of this replica.
//!
//! The service layer runs watches on another thread, and reads the changes from the state. The
//! replica only notifies it when entries have been applied. Before a compaction, the replica also
//! sends a copy of the changes that watches have not seen yet.

use raft::{LogIndex, Term};
use state::{EntryReader, State};

use crate::input::{Notice, Outbox};

/// Notifies the service layer when the applied index or the term changes.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    applied: LogIndex,
    term: Term,
}

impl Notifier {
    /// Notifies the service layer if the applied index or the term has changed in this event-loop
    /// turn.
    #[inline]
    pub(crate) fn report(&mut self, applied: LogIndex, term: Term, out: &mut impl Outbox) {
        if std::mem::replace(&mut self.applied, applied) != applied {
            out.notify(Notice::Applied);
        }
        if std::mem::replace(&mut self.term, term) != term {
            out.notify(Notice::Term(term.0));
        }
    }

    /// Preserves changes for watches before a compaction removes them. If the entry `payload` is a
    /// compaction, sends the service layer a copy of the changes that watches have not seen yet.
    ///
    /// Requires: the state is locked for writing, and the entry has not been applied.
    #[inline]
    pub(crate) fn before_apply(state: &State, payload: &[u8], out: &mut impl Outbox) {
        if let Some(matched) = out.matched_revision()
            && let Some(compaction) = EntryReader::compaction(payload)
        {
            let changes = state.change_slice(matched.into(), usize::MAX);
            out.notify(Notice::Compacting { compaction, changes });
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::LeaderHint;
    use raft::{Lane, Link, NodeId};

    use super::*;
    use crate::input::{Answer, ReplyTo};
    use crate::membership::MemberTable;
    use crate::peer_message::PeerMessage;

    #[derive(Default)]
    struct Notices(Vec<Notice>);

    impl Outbox for Notices {
        fn send(&mut self, _: NodeId, _: Link, _: Lane, _: PeerMessage) {}
        fn close(&mut self, _: NodeId, _: Link) {}
        fn answer(&mut self, _: ReplyTo, _: Answer) {}
        fn leader(&mut self, _: Option<LeaderHint>) {}
        fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}
        fn flush(&mut self) {}

        fn notify(&mut self, notice: Notice) {
            self.0.push(notice);
        }
    }

    #[test]
    fn idle_turn_sends_no_notice() {
        let (mut notifier, mut out) = (Notifier::default(), Notices::default());
        for applied in [1, 1, 2] {
            notifier.report(LogIndex(applied), Term(3), &mut out);
        }
        assert!(matches!(out.0[..], [Notice::Applied, Notice::Term(3), Notice::Applied]));
    }
}
