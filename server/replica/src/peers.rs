//! Tracks the links to peers and their client addresses, and dispatches peer messages.

use std::collections::{BTreeMap, VecDeque};

use engine::disk::Disk;
use raft::{Lane, Link, LogIndex, Membership, Micros, NodeId};
use state::mutant::{self, Mutant};

use crate::membership::{ClusterView, Member, MemberTable};
use crate::peer_message::PeerMessage;
use crate::snapshots::SendContext;
use crate::value_fetch::FetchReply;
use crate::{Outbox, Replica, Requester};

/// How long a removed node is given to learn of its removal from the log.
const REMOVAL_GRACE_US: u64 = 1_000_000;

#[derive(Debug)]
struct Peer {
    link: Option<Link>,
    incarnation: u128,
    /// Index of the entry that admitted the peer; 0 for initial members.
    admitted: LogIndex,
    /// The membership and its index, from the peer's hello.
    members: Option<(LogIndex, MemberTable)>,
    /// When the peer was first seen to be removed.
    removed: Option<Micros>,
    advertise: String,
}

/// The peers that have been seen since this node started.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    seen: BTreeMap<NodeId, Peer>,
}

impl Peers {
    pub(crate) fn up(
        &mut self,
        member: Member,
        known: Option<ClusterView>,
        link: Link,
        advertise: String,
    ) {
        let Member { id, incarnation } = member;
        let (link, removed) = (Some(link), None);
        let admitted = known.as_ref().map_or(LogIndex(0), |known| known.admitted);
        let members = known.map(|known| (known.index, known.roster));
        self.seen.insert(id, Peer { link, incarnation, admitted, members, removed, advertise });
    }

    /// Whether a peer reported a different membership for some index than this node's log has.
    /// Reports are of committed memberships, so they stay valid after a link closes. Indexes that
    /// the log no longer covers are ignored.
    pub(crate) fn reports_other_members(
        &self,
        members_at: impl Fn(LogIndex) -> Option<MemberTable>,
    ) -> bool {
        let mut known = self.seen.values().filter_map(|peer| peer.members.as_ref());
        known.any(|(index, theirs)| members_at(*index).is_some_and(|ours| ours != *theirs))
    }

    /// The links to nodes whose incarnation differs from that in `roster`, the membership at
    /// `index`. Nodes admitted after `index` are skipped.
    pub(crate) fn stale_incarnations(
        &self,
        roster: &MemberTable,
        index: LogIndex,
    ) -> Vec<(NodeId, Link)> {
        let linked = self.seen.iter().filter_map(|(id, peer)| Some((*id, peer.link?, peer)));
        let is_replaced = |id, peer: &Peer| {
            let card = roster.get(id);
            peer.admitted <= index
                && card.is_some_and(|card| card.member.incarnation != peer.incarnation)
        };
        let is_kept = mutant::is(Mutant::NamesakeKept);
        let others = linked.filter(|(id, _, peer)| is_replaced(*id, peer) && !is_kept);
        others.map(|(id, link, _)| (id, link)).collect()
    }

    /// The links to nodes that have been absent for a while from `membership`, the membership at
    /// `index`. Nodes admitted after `index` are skipped.
    pub(crate) fn removed(
        &mut self,
        membership: &Membership,
        index: LogIndex,
        now: Micros,
    ) -> Vec<(NodeId, Link)> {
        let mut removed = Vec::new();
        for (id, peer) in &mut self.seen {
            let Some(link) = peer.link else { continue };
            if peer.admitted > index || membership.contains(*id) {
                peer.removed = None;
            } else if now.0 - peer.removed.get_or_insert(now).0 >= REMOVAL_GRACE_US
                && !mutant::is(Mutant::RemovedNotTold)
            {
                removed.push((*id, link));
            }
        }
        removed
    }

    pub(crate) fn lost(&mut self, peer: NodeId, link: Link) {
        if let Some(seen) = self.seen.get_mut(&peer)
            && seen.link == Some(link)
        {
            seen.link = None;
        }
    }

    /// The peers that are currently connected.
    pub(crate) fn linked(&self) -> VecDeque<NodeId> {
        let linked = self.seen.iter().filter(|(_, peer)| peer.link.is_some());
        linked.map(|(id, _)| *id).collect()
    }

    pub(crate) fn link(&self, peer: NodeId) -> Option<Link> {
        self.seen.get(&peer)?.link
    }

    /// The peer's client address; empty if the peer has never connected.
    pub(crate) fn advertise(&self, peer: NodeId) -> &str {
        self.seen.get(&peer).map_or("", |seen| &seen.advertise)
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    pub(crate) fn handle_peer(&mut self, from: NodeId, link: Link, message: PeerMessage) {
        match message {
            PeerMessage::Raft(message) => {
                if let Err(error) = self.raft.step(from, link, message) {
                    tracing::warn!(
                        %from,
                        %error,
                        "peer violated the protocol; closing its connection"
                    );
                    self.out.close(from, link);
                }
            }
            PeerMessage::SnapshotPull { send, offset } => {
                let Replica { senders, engine, values, out, .. } = self;
                if !senders.pull(&mut SendContext { engine, values, out }, (from, send), offset) {
                    let gone = PeerMessage::SnapshotGone { send };
                    self.out.send(from, link, Lane::Bulk, gone);
                }
            }
            PeerMessage::SnapshotChunk { send, offset, total, bytes } => {
                self.handle_chunk((from, send), (offset, total, bytes));
            }
            PeerMessage::SnapshotGone { send } => self.handle_gone((from, send)),
            PeerMessage::ValuePull { id, key, revision } => {
                self.lend_value((from, link, id), &key, revision);
            }
            PeerMessage::Value { id, value } => {
                let answer = value.map_or(FetchReply::Refusal, FetchReply::Value);
                self.value_fetch(|fetches, means| fetches.answered((from, id), answer, means));
            }
            PeerMessage::ValueLater { id } => {
                self.value_fetch(|fetches, means| {
                    fetches.answered((from, id), FetchReply::Later, means)
                });
            }
            PeerMessage::EntriesPull { id, term, first, last } => {
                let Replica { log_repair, engine, out, .. } = self;
                log_repair.serve(engine, out, (from, link, id), (term, first, last));
            }
            PeerMessage::Entries { id, batches } => {
                // A late response over a slow link is still valid, even if another peer has been
                // asked since.
                self.log_repair.answered(from, id, &batches);
                self.raft.repair(&batches);
            }
            PeerMessage::Levels { state, supported } => {
                self.levels.heard((from, link), state, supported);
            }
            PeerMessage::StateHash { index, hash } => self.hear_hash(from, index, hash),
            PeerMessage::Relay { id, relay } => {
                self.handle_relay(Requester { peer: from, link, id }, relay);
            }
            PeerMessage::Relayed { id, relayed } => self.handle_relayed(from, id, relayed),
            PeerMessage::Hello(_) | PeerMessage::Refused { .. } => {
                tracing::warn!(
                    %from,
                    "ignoring a handshake message on an established peer connection"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{InitialMembership, MemberInfo};

    fn member(id: u64, incarnation: u128) -> Member {
        Member { id: NodeId(id), incarnation }
    }

    /// The view of a peer that was admitted at index `admitted` and knows the membership at
    /// `index`.
    fn known(admitted: u64, index: u64, members: &[Member]) -> ClusterView {
        let founding = InitialMembership::new(vec![member(1, 10)]).unwrap();
        let (admitted, index) = (LogIndex(admitted), LogIndex(index));
        ClusterView { founding, admitted, index, roster: roster(members) }
    }

    fn roster(members: &[Member]) -> MemberTable {
        let card = |member| MemberInfo { member, address: String::new(), becomes_voter: false };
        members.iter().fold(MemberTable::default(), |roster, member| roster.with(card(*member)))
    }

    /// Regression: a node could not read the entry that grew the cluster from three members to
    /// five, and elected itself with two votes.
    #[test]
    fn peer_with_a_different_membership_at_the_same_index_is_detected() {
        let (three, five) = ([1, 2, 3], [1, 2, 3, 4, 5]);
        let of = |ids: &[u64]| ids.iter().map(|id| member(*id, 1)).collect::<Vec<_>>();
        let ours = |index| (index >= LogIndex(7)).then(|| roster(&of(&three)));
        for (index, ids, is_other) in
            [(9, &five[..], true), (9, &three[..], false), (6, &five[..], false)]
        {
            let mut peers = Peers::default();
            peers.up(member(2, 1), Some(known(0, index, &of(ids))), Link(5), String::new());
            assert_eq!(peers.reports_other_members(ours), is_other);
            peers.lost(NodeId(2), Link(5));
            assert_eq!(peers.reports_other_members(ours), is_other);
        }
    }

    /// Regression: a replaced node 2 kept running, and its acknowledgements counted for the new
    /// node 2.
    #[test]
    fn link_to_a_replaced_member_is_stale() {
        let mut peers = Peers::default();
        peers.up(member(2, 20), None, Link(5), String::new());
        peers.up(member(3, 30), None, Link(6), String::new());
        let index = LogIndex(9);
        assert_eq!(peers.stale_incarnations(&roster(&[member(3, 30)]), index), []);
        let roster = roster(&[member(2, 21), member(3, 30)]);
        assert_eq!(peers.stale_incarnations(&roster, index), [(NodeId(2), Link(5))]);
    }

    /// Regression: a replaced node 3 became leader. Lagging nodes knew only the old node 3, and
    /// kept closing the one link over which they could have caught up.
    #[test]
    fn successor_that_the_log_does_not_know_yet_keeps_its_link() {
        let mut peers = Peers::default();
        peers.up(member(3, 31), Some(known(7, 0, &[])), Link(5), String::new());
        let old = roster(&[member(3, 30)]);
        assert_eq!(peers.stale_incarnations(&old, LogIndex(0)), []);
        assert_eq!(peers.stale_incarnations(&old, LogIndex(7)), [(NodeId(3), Link(5))]);
    }

    /// Regression: a node that missed its removal considered itself a member forever.
    #[test]
    fn link_to_a_removed_member_closes_after_a_grace_period() {
        let mut peers = Peers::default();
        peers.up(member(2, 20), None, Link(5), String::new());
        peers.up(member(3, 30), None, Link(6), String::new());
        peers.up(member(4, 40), Some(known(9, 0, &[])), Link(7), String::new());
        let membership = Membership::of_voters([1, 2].map(NodeId));
        let mut at = |us| peers.removed(&membership, LogIndex(8), Micros(us));
        assert_eq!((at(5), at(4 + REMOVAL_GRACE_US)), (vec![], vec![]));
        assert_eq!(at(5 + REMOVAL_GRACE_US), [(NodeId(3), Link(6))]);
    }
}
