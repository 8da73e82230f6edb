//! Tracks which nodes must refuse the clients of the [`outsider` profile](super::outsiders).

use std::collections::BTreeSet;

use replica::membership::Member;
use state::State;

/// The user whose credentials the access workload rotates, and who may not read the ordinary keys.
pub const USER: &str = "app";

/// Records which nodes know that authentication is enabled.
#[derive(Debug, Default)]
pub struct Enforcement {
    /// A revision at which authentication is enabled: the first one at which a node showed that.
    pub(super) revision: Option<u64>,
    /// The incarnations that have run.
    seen: BTreeSet<u128>,
    /// The incarnations that must refuse every request.
    enforcing: BTreeSet<u128>,
}

impl Enforcement {
    /// The number of incarnations that must refuse every request.
    pub fn enforcing(&self) -> usize {
        self.enforcing.len()
    }

    /// Records a node's state. Returns whether the node must refuse every request.
    pub(super) fn observe(&mut self, member: Member, state: &State) -> bool {
        let is_enforced = state.access_control().is_enforced();
        if is_enforced {
            self.revision.get_or_insert(state.revision());
        }
        let is_new = self.seen.insert(member.incarnation);
        if is_enforced || (is_new && self.revision.is_some()) {
            self.enforcing.insert(member.incarnation);
        }
        self.enforcing.contains(&member.incarnation)
    }
}
