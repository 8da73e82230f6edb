//! The retention of the cluster: the most generous of its members' limits.
//!
//! Each member stores its configured limits in a metadata record. A record counts while its node is
//! a member, running or not. A member without a record is ignored.

use bytes::{Bytes, BytesMut};
use engine::disk::Disk;
use raft::{Lane, Micros, NodeId, Raft};
use state::{Command, MetadataChange, MetadataKey, MetadataKind, Origin, State, encode_command};

use crate::context::Context;
use crate::input::Outbox;
use crate::peer_message::{Forward, PeerMessage, SpaceNeed};
use crate::timing::PROPOSAL_RETRY_US;

/// The longest wait before a member repeats an announcement that has had no effect.
const RETRY_US_MAX: u64 = 60_000_000;

// The flags of a record.
const IS_AGE_AUTOMATIC: u64 = 1;
const KEEPS_NEWEST: u64 = 1 << 1;
const IS_FEED_AGED: u64 = 1 << 2;

/// Limits on the history that is retained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryLimits {
    /// Maximum age of a change, in milliseconds.
    pub age_ms: u64,
    /// Whether the age limit is lifted while any member serves etcd's API. etcd never compacts by
    /// age unless told to, and its clients resume a quiet watch from its last event.
    pub is_age_automatic: bool,
    /// Number of revisions before the current one that stay readable.
    pub revisions: u64,
    /// Maximum number of changes.
    pub changes: u64,
    /// Maximum total size, in bytes, of the overwritten and deleted values that the history
    /// retains.
    pub value_bytes: u64,
    /// Whether this node serves etcd's API. If any member does, the changes of the current revision
    /// are retained regardless of their age, because etcd clients start watches at the revision
    /// that they have just read.
    pub keeps_newest: bool,
    /// Maximum disk space, in bytes, for the feed: the history that watches read from disk.
    pub feed_bytes: u64,
    /// Whether the age limit also applies to the feed.
    pub is_feed_aged: bool,
}

impl Default for HistoryLimits {
    fn default() -> HistoryLimits {
        HistoryLimits {
            age_ms: 600_000,
            is_age_automatic: false,
            revisions: u64::MAX,
            changes: 1_000_000,
            value_bytes: 1 << 30,
            keeps_newest: false,
            feed_bytes: 1 << 30,
            is_feed_aged: true,
        }
    }
}

impl HistoryLimits {
    /// A feed takes at least one slot for its runs and one for its values, so a lower
    /// [`feed_bytes`](HistoryLimits::feed_bytes) counts as this many slots.
    pub const FEED_SLOTS_MIN: u64 = 2;

    /// Retains the history while there is memory and disk space for it.
    pub const UNLIMITED: HistoryLimits = HistoryLimits {
        age_ms: u64::MAX,
        is_age_automatic: false,
        revisions: u64::MAX,
        changes: u64::MAX,
        value_bytes: u64::MAX,
        keeps_newest: false,
        feed_bytes: u64::MAX,
        is_feed_aged: true,
    };

    /// Encodes the value of a [`MetadataKind::Retention`] record.
    fn encode(&self) -> Bytes {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let flags = flag(IS_AGE_AUTOMATIC, self.is_age_automatic)
            | flag(KEEPS_NEWEST, self.keeps_newest)
            | flag(IS_FEED_AGED, self.is_feed_aged);
        let words =
            [self.age_ms, self.revisions, self.changes, self.value_bytes, self.feed_bytes, flags];
        Bytes::copy_from_slice(words.map(u64::to_le_bytes).as_flattened())
    }

    /// Decodes a record, and ignores what a later release has appended.
    fn decode(record: &[u8]) -> Option<HistoryLimits> {
        let [age_ms, revisions, changes, value_bytes, feed_bytes, flags] =
            record.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(HistoryLimits {
            age_ms,
            is_age_automatic: flags & IS_AGE_AUTOMATIC != 0,
            revisions,
            changes,
            value_bytes,
            keeps_newest: flags & KEEPS_NEWEST != 0,
            feed_bytes,
            is_feed_aged: flags & IS_FEED_AGED != 0,
        })
    }

    /// Returns the cluster time from which the age limit retains changes, if that limit applies.
    fn since_ms(&self, state: &State, now_ms: u64) -> Option<u64> {
        // Exactly the members with an etcd port announce attributes.
        let is_announced = state.metadata().of_kind(MetadataKind::Attributes).next().is_some();
        let since_ms = (self.age_ms < u64::MAX).then(|| now_ms.saturating_sub(self.age_ms))?;
        match (self.keeps_newest || is_announced, self.is_age_automatic) {
            (false, _) => Some(since_ms),
            (true, false) => Some(since_ms.min(state.revision_meta(state.revision()).ms)),
            (true, true) => None,
        }
    }
}

/// The limits that apply to the cluster at one time. Each is the most generous of its kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterRetention {
    /// The window keeps the changes from this cluster time on; `None` without an age limit.
    pub(super) since_ms: Option<u64>,
    /// The feed keeps the changes from this cluster time on; `None` without an age limit.
    pub(super) feed_since_ms: Option<u64>,
    pub(super) revisions: u64,
    pub(super) changes: u64,
    pub(super) value_bytes: u64,
    pub(super) feed_bytes: u64,
}

impl ClusterRetention {
    /// Combines this node's `own` limits with those of the other members at the cluster time
    /// `now_ms`.
    pub(super) fn new(
        own: &HistoryLimits,
        raft: &Raft,
        state: &State,
        now_ms: u64,
    ) -> ClusterRetention {
        let of = |limits: &HistoryLimits| {
            let HistoryLimits { revisions, changes, value_bytes, feed_bytes, .. } = *limits;
            let since_ms = limits.since_ms(state, now_ms);
            let feed_since_ms = since_ms.filter(|_| limits.is_feed_aged);
            ClusterRetention {
                since_ms,
                feed_since_ms,
                revisions,
                changes,
                value_bytes,
                feed_bytes,
            }
        };
        let is_peer = |node: NodeId| node != raft.id() && raft.membership().contains(node);
        let records = state.metadata().of_kind(MetadataKind::Retention);
        let records = records.filter(|(node, _)| is_peer(NodeId(*node)));
        let others = records.filter_map(|(_, record)| HistoryLimits::decode(record));
        others.map(|limits| of(&limits)).fold(of(own), |a, b| ClusterRetention {
            // `None` sorts first.
            since_ms: a.since_ms.min(b.since_ms),
            feed_since_ms: a.feed_since_ms.min(b.feed_since_ms),
            revisions: a.revisions.max(b.revisions),
            changes: a.changes.max(b.changes),
            value_bytes: a.value_bytes.max(b.value_bytes),
            feed_bytes: a.feed_bytes.max(b.feed_bytes),
        })
    }
}

/// Keeps this node's record equal to its configuration.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    retry_at: Micros,
    backoff_us: u64,
}

impl Announcer {
    /// Announces `limits` unless the record has them. A follower forwards the command, and a leader
    /// returns it. A sole member needs no record.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        limits: &HistoryLimits,
    ) -> Option<Command> {
        if cx.now < self.retry_at || !cx.is_running() {
            return None;
        }
        let leader = cx.peers.leader(cx.raft);
        let (state, id, membership) = (cx.state.read(), cx.raft.id(), cx.raft.membership());
        if leader.is_none() && !cx.raft.is_leader_ready() {
            return None;
        }
        let (key, record) =
            (MetadataKey { kind: MetadataKind::Retention, node: id.0 }, limits.encode());
        let is_needed = membership.contains(id) && membership.members().len() > 1;
        if !is_needed || state.metadata().get(key.kind, key.node) == Some(&record[..]) {
            (self.retry_at, self.backoff_us) = (cx.now.plus(PROPOSAL_RETRY_US), 0);
            return None;
        }
        self.backoff_us = (2 * self.backoff_us).clamp(PROPOSAL_RETRY_US, RETRY_US_MAX);
        self.retry_at = cx.now.plus(self.backoff_us);
        let announcement =
            Command::SetMetadata { key, change: MetadataChange::Put(record), by_node: true };
        let Some((leader, link)) = leader else { return Some(announcement) };
        let mut command = BytesMut::new();
        encode_command(Origin::NONE, &announcement, &mut command);
        let relay = Forward::Command {
            room: SpaceNeed::Frees,
            sender: None,
            wait_ms: 0,
            command: command.freeze(),
        };
        cx.out.send(leader, link, Lane::Urgent, PeerMessage::Relay { id: 0, relay });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_a_stable_layout_and_may_grow() {
        let limits = HistoryLimits {
            age_ms: 1,
            is_age_automatic: true,
            revisions: 2,
            changes: 3,
            value_bytes: 4,
            keeps_newest: false,
            feed_bytes: 6,
            is_feed_aged: true,
        };
        let record = [1, 2, 3, 4, 6, 5, 9].map(u64::to_le_bytes).concat();
        assert_eq!(limits.encode(), record[..48]);
        assert_eq!(HistoryLimits::decode(&record), Some(limits));
        assert_eq!(HistoryLimits::decode(&record[..47]), None);
    }
}
