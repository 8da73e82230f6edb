//! The size limit of the feed.
//!
//! The limit is physical, and the same changes take different space on each member. The feed
//! therefore keeps what fits on at least one member, so that its length does not depend on which
//! member leads. Only members that have the whole feed and keep up with the log count, because an
//! incomplete feed is smaller. If there is no such member, the leader's size counts.

use std::collections::BTreeMap;

use engine::Engine;
use engine::disk::Disk;
use raft::{Lane, Micros, NodeId, PeerState};
use state::State;

use super::retention::{ClusterRetention, HistoryLimits};
use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::{Forward, PeerMessage};
use crate::space::has_space;
use crate::timing::{CHECK_INTERVAL_US, PEER_REQUEST};

#[derive(Debug, Default)]
pub(super) struct SizeLimit {
    /// For each peer, the first revision that fits there, and when the peer reported it.
    reports: BTreeMap<NodeId, (u64, Micros)>,
    report_at: Micros,
}

impl SizeLimit {
    /// Tells the leader regularly how much of the feed fits on this node.
    pub(super) fn report(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        own: &HistoryLimits,
        timestamp_ms: u64,
    ) {
        if cx.now < self.report_at {
            return;
        }
        self.report_at = cx.now.plus(CHECK_INTERVAL_US);
        self.reports.retain(|_, (_, at)| !cx.is_overdue(*at, PEER_REQUEST));
        let state = cx.state.read();
        if let Some((leader, link)) = cx.peers.leader(cx.raft)
            && !state.feed().runs().is_empty()
            && state.feed().gap().is_none()
        {
            let bytes = ClusterRetention::new(own, cx.raft, &state, timestamp_ms).feed_bytes;
            let relay = Forward::FeedFits { revision: fits_from(&state, cx.engine, bytes) };
            cx.out.send(leader, link, Lane::Urgent, PeerMessage::Relay { id: 0, relay });
        }
    }

    pub(super) fn record(&mut self, peer: NodeId, revision: u64, now: Micros) {
        self.reports.insert(peer, (revision, now));
    }

    /// Returns the first revision that a feed of `bytes` keeps. `are_reports_known` says whether
    /// this node has led for long enough to have its peers' reports.
    ///
    /// Requires: this node is the leader.
    pub(super) fn floor(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        state: &State,
        bytes: u64,
        are_reports_known: bool,
    ) -> u64 {
        if !are_reports_known && cx.raft.peers().next().is_some() {
            return 0;
        }
        let own = fits_from(state, cx.engine, bytes);
        let peers = cx.raft.peers();
        let peers =
            peers.filter(|it| it.state == PeerState::Replicate && has_space(it.credit_bytes));
        let reported = peers.filter_map(|peer| Some(self.reports.get(&peer.id)?.0));
        let floor = reported.chain(state.feed().gap().is_none().then_some(own)).min();
        // A peer may have applied more than this node.
        floor.unwrap_or(own).min(state.revision() + 1)
    }
}

/// Returns the first revision from which this node's feed takes at most `bytes`.
fn fits_from(state: &State, engine: &Engine<impl Disk>, bytes: u64) -> u64 {
    let (feed, bytes) =
        (state.feed(), bytes.max(HistoryLimits::FEED_SLOTS_MIN * engine.meta().slot_bytes));
    let excess_end = feed.compactable_by_size(bytes, |slot| kept_bytes(state, engine, slot));
    excess_end.unwrap_or(feed.first_revision())
}

/// Returns the disk space that the feed takes by keeping `slot`: all but its current values,
/// because one old value keeps a whole slot.
pub(super) fn kept_bytes(state: &State, engine: &Engine<impl Disk>, slot: u32) -> u64 {
    engine.meta().slot_bytes.saturating_sub(state.live_bytes(slot))
}
