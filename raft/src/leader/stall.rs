//! Decides whether a leader with a stalled disk should resign.
//!
//! Resigning helps only if other voters are healthier and can elect a leader without this node. On
//! shared storage all disks stall together, and an election would only prolong the pause.
//!
//! Earlier acknowledgements do not prove that a peer's disk still works, because its stall may have
//! begun a moment later. The leader therefore appends a no-op as a probe, and resigns only when the
//! healthier voters have made that entry durable. A voter that waits for entries from the stalled
//! disk cannot store the probe, and counts as healthier without it.

use crate::core::Core;
use crate::leader::progress::Progress;
use crate::leader::{Leader, append};
use crate::{Kind, LogIndex, NodeId};

/// A peer's stall stops counting against it after this multiple of the shortest stall.
const RECOVERY_FACTOR: u64 = 4;

impl Leader {
    /// Appends the probe once per stall, when the other voters appear to be healthier.
    pub(super) fn probe_other_disks(&mut self, core: &mut Core) {
        if !core.disk_is_stalled() {
            self.disk_probe = None;
        } else if self.disk_probe.is_none()
            && self.transfer.is_none()
            && self.healthier_voters_elect(core, core.log.durable().index.next())
        {
            self.disk_probe = Some(append(core, Kind::Noop, bytes::Bytes::new()).index);
        }
    }

    /// Whether this node's disk is stalled, and a quorum of healthier voters has stored the probe.
    pub(super) fn has_healthier_successor(&self, core: &Core) -> bool {
        let is_proven = |probe| self.healthier_voters_elect(core, probe);
        core.disk_is_stalled()
            && (self.disk_probe.is_some_and(is_proven) || core.bugs().fixed_timeouts())
    }

    /// Whether an election quorum has stored the entry at `index`, and acknowledges entries much
    /// faster than this node's disk has been stalled for.
    fn healthier_voters_elect(&self, core: &Core, index: LogIndex) -> bool {
        let stall = core.disk_stall_ticks();
        let is_faster = |peer: &Progress| {
            peer.confirmed_index() >= index
                && stall >= core.disk_stall_ticks_min() + 2 * recent_latency(core, peer)
        };
        let able = self.progress.iter().filter(|peer| self.can_take_over(core, peer.id));
        // If all voters wait for this disk, only the length of the stall speaks against it.
        let has_evidence = able.clone().any(is_faster) || stall >= core.allowance_max();
        let healthier = able.filter(|peer| is_faster(peer) || peer.awaits_leader_disk());
        let ids: Vec<NodeId> = healthier.map(|peer| peer.id).collect();
        has_evidence && core.log.membership().elects(&ids)
    }
}

/// Returns the peer's latency without a stall from which it has recovered. The usual estimate
/// remembers a stall for four times its length.
fn recent_latency(core: &Core, peer: &Progress) -> u64 {
    let stall_min = core.disk_stall_ticks_min();
    if core.ticks() - peer.stalled_at < RECOVERY_FACTOR * stall_min {
        return peer.latency(core);
    }
    peer.latency(core).min(stall_min).max(peer.current_latency(core))
}
