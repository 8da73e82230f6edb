//! Decides when a commit notice, an append without entries that only announces a commit index, may
//! wait for the next message on its link; see decision 0049.
//!
//! A notice waits only if no client can observe the delay, and the next append is likely to follow
//! soon. It keeps its place in the queue, so Raft sees only a slower network.
//!
//! Invariant: a notice waits for at most [`DELAY_US_MAX`], plus the resolution of the timer.

use raft::{Kind, LogIndex, Message, Micros};
use replica::peer_message::PeerMessage;

/// Bounds the wait. A link whose notices are further apart than this sends them at once.
const DELAY_US_MAX: u64 = 5_000;

/// The policy for one link.
#[derive(Debug, Default)]
pub(super) struct CommitNotices {
    /// Whether the peer has announced that it has no clients.
    is_unobserved: bool,
    /// The last entry of the newest append with entries.
    sent: LogIndex,
    /// The newest entry that does not hold commands. Its commit may change the membership.
    control: LogIndex,
    /// The commit index of the newest append.
    commit: LogIndex,
    newest: Newest,
    /// A notice before this time belongs to the same burst of writes as the previous one.
    burst_until: Micros,
}

/// The newest message of the bulk lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Newest {
    #[default]
    Due,
    /// A notice that the link's task has not seen yet.
    Notice,
    WaitsUntil(Micros),
}

impl CommitNotices {
    pub(super) fn set_peer_has_clients(&mut self, has_clients: bool) {
        self.is_unobserved = !has_clients;
    }

    /// Records a message that is added to the bulk lane.
    pub(super) fn record(&mut self, message: &PeerMessage) {
        self.newest = Newest::Due;
        let PeerMessage::Raft(Message::Append { prev, commit, batches, .. }) = message else {
            return;
        };
        let announced = std::mem::replace(&mut self.commit, *commit);
        for batch in batches {
            self.sent = batch.last();
            if batch.kind() != Kind::Normal {
                self.control = batch.last();
            }
        }
        // A probe of the peer's log is empty too, but it follows no entries or repeats the commit.
        let is_notice = batches.is_empty() && prev.index <= self.sent && announced < *commit;
        if is_notice && self.control <= announced {
            self.newest = Newest::Notice;
        }
    }

    pub(super) fn is_newest_a_notice(&self) -> bool {
        self.newest == Newest::Notice
    }

    /// Returns the time until which the newest message may wait, or `None` if it is due.
    ///
    /// Requires: that message is the only one in the queue.
    pub(super) fn wait_until(&mut self, now: Micros) -> Option<Micros> {
        if self.newest == Newest::Notice {
            let until = Micros(now.0 + DELAY_US_MAX);
            let is_burst = now < std::mem::replace(&mut self.burst_until, until);
            self.newest = if is_burst { Newest::WaitsUntil(until) } else { Newest::Due };
        }
        let Newest::WaitsUntil(until) = self.newest else { return None };
        (self.is_unobserved && now < until).then_some(until)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use raft::{Batch, LogId, Term};

    use super::*;

    /// An append after entry `prev`, with one entry of `kind` or with none.
    pub(in crate::peer) fn append(prev: u64, commit: u64, kind: Option<Kind>) -> PeerMessage {
        let (term, index) = (Term(1), LogIndex(prev));
        let entry = |kind| Batch::new(term, index.next(), kind, &[Bytes::new()]);
        let (prev, batches) = (LogId { term, index }, kind.map(entry).into_iter().collect());
        PeerMessage::Raft(Message::Append { term, prev, commit: LogIndex(commit), batches })
    }

    /// Replicates entry `index` and announces its commit. Returns how long the notice may wait.
    fn commit(notices: &mut CommitNotices, (index, kind): (u64, Kind), now: u64) -> Option<u64> {
        notices.record(&append(index - 1, index - 1, Some(kind)));
        assert_eq!(notices.wait_until(Micros(now)), None, "entries never wait");
        notices.record(&append(index, index, None));
        notices.wait_until(Micros(now)).map(|until| until.0 - now)
    }

    /// A link to a peer without clients, after the first write of a burst.
    fn in_burst() -> CommitNotices {
        let mut notices = CommitNotices::default();
        notices.set_peer_has_clients(false);
        assert_eq!(commit(&mut notices, (1, Kind::Normal), 0), None);
        notices
    }

    #[test]
    fn only_notices_within_a_burst_wait_and_the_wait_is_bounded() {
        let mut notices = in_burst();
        assert_eq!(commit(&mut notices, (2, Kind::Normal), 100), Some(DELAY_US_MAX));
        let until = Micros(100 + DELAY_US_MAX);
        assert_eq!(notices.wait_until(Micros(until.0 - 1)), Some(until));
        assert_eq!(notices.wait_until(until), None);
        assert_eq!(commit(&mut notices, (3, Kind::Normal), until.0), None);
    }

    #[test]
    fn notices_never_wait_for_a_peer_that_may_have_clients() {
        let mut without_announcement = CommitNotices::default();
        for index in 1..4 {
            assert_eq!(commit(&mut without_announcement, (index, Kind::Normal), index), None);
        }
        let mut notices = in_burst();
        assert!(commit(&mut notices, (2, Kind::Normal), 1).is_some());
        notices.set_peer_has_clients(true);
        assert_eq!(notices.wait_until(Micros(2)), None);
    }

    #[test]
    fn commit_of_a_membership_does_not_wait() {
        let mut notices = in_burst();
        assert_eq!(commit(&mut notices, (2, Kind::Membership), 1), None);
        assert!(commit(&mut notices, (3, Kind::Normal), 2).is_some());
    }

    #[test]
    fn probes_do_not_wait() {
        for probe in [append(1, 1, None), append(9, 8, None)] {
            let mut notices = in_burst();
            notices.record(&probe);
            assert_eq!(notices.wait_until(Micros(1)), None);
        }
    }
}
