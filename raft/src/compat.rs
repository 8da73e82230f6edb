//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use crate::{Link, Membership, NodeId, Raft, RecoveryId, Stored};

pub use crate::RecoveryId as DoubtId;

#[doc(hidden)]
impl Stored {
    pub fn founding(membership: Membership) -> Stored {
        Self::bootstrap(membership)
    }
}

#[doc(hidden)]
impl Raft {
    pub fn doubt(&self) -> Option<RecoveryId> {
        self.recovery_id()
    }

    pub fn can_end_doubt(&self) -> bool {
        self.can_end_recovery()
    }

    pub fn receives_from(&mut self, from: NodeId, link: Link) {
        self.partial_message_received(from, link);
    }

    pub fn disk_moves(&mut self) {
        self.disk_progressed();
    }

    pub fn end_doubt(&mut self) {
        self.end_recovery();
    }
}
