//! Exchanges the state's maximum with the peers.
//!
//! Every member stores every key, but the same keys take different amounts of memory: a restart
//! builds a dense index, and fragmentation differs. So the voter with the least memory decides
//! when the cluster is full. A report holds until the next one, even while its sender is down: a
//! voter could not return to a state that has outgrown its memory.

use std::collections::BTreeMap;

use engine::disk::Disk;
use raft::{Lane, Link, NodeId};
use state::RELEASE_0_2_LEVEL;

use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::{MemoryReport, PeerMessage};

/// The reports that this node has sent and received.
#[derive(Debug, Default)]
pub(super) struct MemberMemory {
    sent: BTreeMap<NodeId, (Link, MemoryReport)>,
    /// The size to which this node's state may grow before it fills a peer's memory.
    maxima: BTreeMap<NodeId, u64>,
}

impl MemberMemory {
    /// Sends `own` to each peer whose last report differs in the maximum, or by more than
    /// `step_bytes` in the use.
    pub(super) fn report(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        own: MemoryReport,
        step_bytes: u64,
    ) {
        if cx.tuning.level_max < RELEASE_0_2_LEVEL {
            return;
        }
        self.sent.retain(|peer, (link, sent)| {
            cx.peers.link(*peer) == Some(*link)
                && sent.bytes_max == own.bytes_max
                && sent.used_bytes.abs_diff(own.used_bytes) <= step_bytes
        });
        for peer in cx.peers.linked() {
            if !self.sent.contains_key(&peer)
                && let Some(link) = cx.peers.link_supporting(peer, RELEASE_0_2_LEVEL)
            {
                cx.out.send(peer, link, Lane::Urgent, PeerMessage::Memory(own));
                self.sent.insert(peer, (link, own));
            }
        }
    }

    /// Records a peer's report, while this node's state has `own_bytes`.
    pub(super) fn record(&mut self, peer: NodeId, report: MemoryReport, own_bytes: u64) {
        // A peer that lags, or that loads a snapshot, measures memory that it is about to reuse.
        let missing_bytes = own_bytes.saturating_sub(report.used_bytes);
        self.maxima.insert(peer, report.bytes_max.saturating_add(missing_bytes));
    }

    /// Returns the maximum of each voter that has reported one. The cluster does not depend on a
    /// learner, so a small one must not stop its writes.
    pub(super) fn maxima(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
    ) -> Vec<(u64, NodeId)> {
        // A member that was rolled back to 0.1.6 would never replace its report.
        self.maxima.retain(|peer, _| {
            cx.peers.link_supporting(*peer, RELEASE_0_2_LEVEL) == cx.peers.link(*peer)
        });
        let voters = self.maxima.iter().filter(|(peer, _)| cx.raft.membership().is_voter(**peer));
        voters.map(|(peer, bytes)| (*bytes, *peer)).collect()
    }
}
