//! Tells the service layer about the progress and the availability of this replica.
//!
//! The service layer runs watches on another thread, and reads the changes from the state. The
//! replica only notifies it when entries have been applied. Before a compaction, the replica also
//! sends a copy of the changes that watches have not seen yet.

use protocol::Error;
use raft::{LogIndex, Micros, Term};
use state::{EntryReader, State};

use crate::input::{Notice, Outbox};

/// How often the node checks that it has a leader.
const CHECK_US: u64 = 1_000_000;
/// A node counts as isolated, and fails its watches, after this many consecutive checks without a
/// leader.
const ISOLATED_CHECKS: u32 = 2;

/// Notifies the service layer when the applied index, the term or the node's availability changes.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    applied: LogIndex,
    term: Term,
    check_at: Micros,
    /// The number of consecutive checks without a leader.
    leaderless_checks: u32,
    is_shutting_down: bool,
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

    /// Periodically checks whether this node has a leader. After several failed checks, the node
    /// counts as isolated and fails all watches, so that their clients move to other nodes. Returns
    /// whether this call ran a check and found the node isolated.
    pub(crate) fn check_leader(
        &mut self,
        now: Micros,
        no_leader: Option<impl FnOnce() -> Error>,
        out: &mut impl Outbox,
    ) -> bool {
        let is_due = now >= self.check_at;
        if is_due {
            self.check_at = Micros(now.0 + CHECK_US);
        }
        let was_isolated = self.leaderless_checks >= ISOLATED_CHECKS;
        let Some(error) = no_leader else {
            // Reset the count only at a scheduled check, or when isolation ends. A leader that
            // appears briefly between two checks does not reset it.
            if is_due || was_isolated {
                self.leaderless_checks = 0;
            }
            if was_isolated && !self.is_shutting_down {
                out.notify(Notice::Available);
            }
            return false;
        };
        self.leaderless_checks = self.leaderless_checks.saturating_add(is_due.into());
        let is_isolated = is_due && self.leaderless_checks >= ISOLATED_CHECKS;
        if is_isolated && !self.is_shutting_down {
            out.notify(Notice::Unavailable(error()));
        }
        is_isolated
    }

    /// Ends all watches with `error`, permanently.
    pub(crate) fn shut_down(&mut self, error: Error, out: &mut impl Outbox) {
        self.is_shutting_down = true;
        out.notify(Notice::Unavailable(error));
    }
}

#[cfg(test)]
mod tests {
    use protocol::{ErrorCode, LeaderHint};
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

    fn error() -> Error {
        Error::not_done(ErrorCode::Unavailable, "no leader")
    }

    fn check(notifier: &mut Notifier, now_ms: u64, has_leader: bool, out: &mut Notices) -> bool {
        notifier.check_leader(Micros(now_ms * 1_000), (!has_leader).then_some(error), out)
    }

    #[test]
    fn node_is_isolated_after_two_checks_and_available_at_once() {
        let (mut notifier, mut out) = (Notifier::default(), Notices::default());
        let isolated = [0, 500, 1_000, 1_100].map(|ms| check(&mut notifier, ms, false, &mut out));
        assert_eq!(isolated, [false, false, true, false]);
        assert!(!check(&mut notifier, 1_200, true, &mut out));
        assert!(matches!(out.0[..], [Notice::Unavailable(_), Notice::Available]));
    }

    #[test]
    fn leader_does_not_make_a_stopping_node_available() {
        let (mut notifier, mut out) = (Notifier::default(), Notices::default());
        check(&mut notifier, 0, false, &mut out);
        check(&mut notifier, 1_000, false, &mut out);
        notifier.shut_down(error(), &mut out);
        check(&mut notifier, 1_100, true, &mut out);
        assert!(matches!(out.0[..], [Notice::Unavailable(_), Notice::Unavailable(_)]));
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
