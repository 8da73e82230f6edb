//! Tracks the memberships in a log: the membership at the snapshot or log start, and one for each
//! later membership entry. The log is the only record of the voters.

use crate::{Batch, Kind, LogIndex, Membership};

/// The known memberships, each with the index at which it took effect.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Memberships {
    /// Each membership with the log index at which it took effect, sorted by index. Never empty.
    known: Vec<(LogIndex, Membership)>,
}

impl Memberships {
    /// Starts with the snapshot's membership, followed by the log's later memberships.
    pub(in crate::core) fn new(
        snapshot: (LogIndex, Membership),
        log: impl IntoIterator<Item = (LogIndex, Membership)>,
    ) -> Memberships {
        let after = snapshot.0;
        let later = log.into_iter().filter(|(index, _)| *index > after);
        Memberships { known: std::iter::once(snapshot).chain(later).collect() }
    }

    /// The membership in force, and the index of its entry.
    pub(crate) fn newest(&self) -> (LogIndex, &Membership) {
        let (index, membership) = self.known.last().expect("never empty");
        (*index, membership)
    }

    pub(crate) fn current(&self) -> &Membership {
        self.newest().1
    }

    /// Returns the membership in force after the entry at `index`. Returns `None` if `index` is
    /// before the first known membership.
    pub(crate) fn at(&self, index: LogIndex) -> Option<&Membership> {
        let known = self.known.iter().rev().find(|known| known.0 <= index);
        known.map(|(_, membership)| membership)
    }

    /// The membership in force after the entry at `index`, and all later memberships.
    pub(crate) fn since(&self, index: LogIndex) -> impl Iterator<Item = &Membership> {
        let later = self.known.partition_point(|known| known.0 <= index);
        self.known.iter().skip(later.saturating_sub(1)).map(|(_, membership)| membership)
    }

    /// Records the membership in `batch`, if any, after the batch was appended or repaired.
    pub(super) fn add(&mut self, batch: &Batch) {
        let index = batch.first();
        let at = self.known.partition_point(|known| known.0 < index);
        let is_new = at > 0 && self.known.get(at).is_none_or(|known| known.0 != index);
        if batch.kind() == Kind::Membership && is_new {
            let membership = Membership::decode(&batch.payload(index));
            self.known.insert(at, (index, membership.expect("the entry was validated on arrival")));
        }
    }

    /// Removes the memberships whose entries are at `from` or later.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        self.known.retain(|known| known.0 < from);
    }

    /// Adopts the membership of an installed snapshot. With `keeps_log`, later memberships are
    /// kept.
    pub(super) fn install(&mut self, snapshot: (LogIndex, Membership), keeps_log: bool) {
        let log = std::mem::take(&mut self.known);
        *self = Memberships::new(snapshot, log.into_iter().filter(|_| keeps_log));
    }

    /// Drops the memberships that are no longer needed after the log is purged up to `start`. Keeps
    /// the membership in force at `start`, and all later ones.
    pub(super) fn purge(&mut self, start: LogIndex) {
        let after = self.known.partition_point(|known| known.0 <= start);
        self.known.drain(..after.saturating_sub(1));
    }

    pub(super) fn assert_invariants(&self) {
        assert!(!self.known.is_empty());
        assert!(self.known.is_sorted_by(|a, b| a.0 < b.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn of(voters: &[u64]) -> Membership {
        Membership::of_voters(voters.iter().copied().map(NodeId))
    }

    #[test]
    fn list_follows_the_log_through_truncation_purge_and_install() {
        let at = |index, voters: &[u64]| (LogIndex(index), of(voters));
        let log = [at(3, &[9]), at(5, &[1, 2]), at(8, &[1, 2, 3])];
        let mut list = Memberships::new(at(4, &[1]), log);
        assert_eq!(list.newest(), (LogIndex(8), &of(&[1, 2, 3])));
        assert_eq!(list.at(LogIndex(7)), Some(&of(&[1, 2])));
        assert_eq!(list.at(LogIndex(3)), None);
        list.truncate(LogIndex(8));
        assert_eq!(list.current(), &of(&[1, 2]));
        list.purge(LogIndex(6));
        assert_eq!((list.at(LogIndex(4)), list.current()), (None, &of(&[1, 2])));
        let mut kept = list.clone();
        kept.install(at(4, &[1]), true);
        assert_eq!(kept.current(), &of(&[1, 2]));
        list.install(at(9, &[1]), true);
        assert_eq!(list.newest(), (LogIndex(9), &of(&[1])));
        kept.install(at(4, &[1]), false);
        assert_eq!(kept.newest(), (LogIndex(4), &of(&[1])));
    }
}
