//! The safety invariants, and the history that they need.

use raft::RoleKind;

use super::member::Facts;
use super::terms::Terms;

/// The facts of a model checker run that the safety invariants depend on: the terms that have had a
/// leader, and the committed entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct History {
    /// The terms that have had a leader, as a bit set.
    led: u16,
    /// Every entry that any member has considered committed.
    committed: Terms,
    /// The invariant that the history violates, if any.
    broken: Option<&'static str>,
}

impl History {
    /// Records a member's transition from `was` to `now`.
    pub(crate) fn note(&mut self, was: &Facts, now: &Facts) {
        let leads = |facts: &Facts| (facts.role == RoleKind::Leader).then_some(facts.term);
        if let Some(term) = leads(now).filter(|_| leads(was) != leads(now)) {
            if self.led & 1 << term != 0 {
                self.broken = Some("a term has two leaders, or one leader was elected twice");
            }
            self.led |= 1 << term;
        }
        if now.committed.begins_with(self.committed) {
            self.committed = now.committed;
        } else if !self.committed.begins_with(now.committed) {
            self.broken = Some("a committed entry was replaced");
        }
    }

    /// Checks the invariants that relate the members to each other.
    pub(crate) fn check(&self, members: &[&Facts]) -> Result<(), String> {
        if let Some(broken) = members.iter().find_map(|facts| facts.broken.as_ref()) {
            return Err(broken.clone());
        }
        if let Some(broken) = self.broken {
            return Err(broken.to_owned());
        }
        // A member that has discarded an entry defends it in elections, as if it stored the entry.
        let keeps = |log: Terms| log.begins_with(self.committed);
        let keepers = members.iter().filter(|facts| keeps(facts.kept) || keeps(facts.discarded));
        if keepers.count() * 2 <= members.len() {
            return Err(format!("no majority stores {:?}, which is committed", self.committed));
        }
        // Select the leaders whose term is at least that of the last committed entry. That entry
        // was committed in its own term, so these leaders must have all committed entries.
        let elected = |f: &&&Facts| f.role == RoleKind::Leader && f.term >= self.committed.last();
        if !members.iter().filter(elected).all(|leader| leader.log.begins_with(self.committed)) {
            return Err(format!("a leader lacks some of {:?}, which is committed", self.committed));
        }
        for (at, one) in members.iter().enumerate() {
            for other in &members[at + 1..] {
                let mut pairs =
                    one.possible.iter().flat_map(|a| other.possible.iter().map(move |b| (a, b)));
                if let Some((a, b)) = pairs.find(|(a, b)| !a.matches(**b)) {
                    return Err(format!("{a:?} and {b:?} share an entry, but differ before it"));
                }
            }
        }
        Ok(())
    }
}
