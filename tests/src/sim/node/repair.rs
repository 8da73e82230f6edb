//! Operator actions on a node with a corrupt disk: verifying its data directory and rebuilding it.

use std::path::Path;

use engine::HoleFate;
use engine::format::META_PATH;
use engine::keyring::Keyring;
use raft::{LogIndex, NodeId, RecoveryId};
use replica::membership::LocalMembership;

use super::Node;
use crate::sim::power::durable_copy;

impl Node {
    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The keys of the node's data directory, if it is encrypted.
    pub fn keyring(&self) -> Option<&dyn Keyring> {
        self.keyring.as_deref()
    }

    /// Whether the node has ever been a member.
    pub fn is_founded(&self) -> bool {
        self.meta.is_some()
    }

    /// Whether the node has fully recovered from disk corruption. It must have a readable copy of
    /// all entries up to `committed`, be allowed to vote, and pass `wal verify`.
    pub fn is_healed(&self, committed: u64) -> bool {
        let Some(replica) = self.replica() else { return false };
        let status = replica.engine().status();
        replica.raft().recovery_id().is_none()
            && replica.raft().faulty().is_empty()
            && status.faulty == 0
            && status.durable.index >= committed
            && self.is_intact()
    }

    /// Whether the node's data directory passes `wal verify`.
    fn is_intact(&self) -> bool {
        let disk = durable_copy(&self.disk).handle();
        let verified = engine::verify_with(disk, Path::new("simulated"), self.keyring());
        verified.is_ok_and(|found| {
            let report = &found.recovered.report;
            let is_intact = report.holes.iter().all(|(_, fate)| *fate == HoleFate::Repaired)
                && report.lost_segment.is_none();
            is_intact && found.damaged.is_empty() && found.rotten.is_empty()
        })
    }

    /// Simulates `member rebuild`. The data directory is reset to an empty log for the same member,
    /// and the node is marked as recovering so that it cannot vote. The identity file `META` is
    /// restored from a backup, since it may be corrupt too.
    ///
    /// Requires: the node has been a member and has no process.
    pub fn rebuild(&mut self) {
        assert!(self.process.is_none());
        let backup = self.meta.as_ref().expect("the node has been a member");
        let (log_id, doubt) = (self.random.next_u128(), RecoveryId(self.random.number() | 1));
        self.disk.clear_pending_faults();
        self.disk.write_file(META_PATH, backup);
        let changed = engine::change_meta(self.disk.handle(), Path::new("simulated"), |meta| {
            let mut membership = LocalMembership::decode(&meta.application)
                .expect("the backup has a membership record");
            membership.doubt = Some(doubt);
            membership.admitted = membership.admitted.max(LogIndex(1));
            meta.log_id = log_id;
            meta.application = membership.encode();
        });
        changed.expect("a disk without faults cannot fail");
    }
}
