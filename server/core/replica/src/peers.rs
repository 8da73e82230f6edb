//! What this node knows about its peers: links, incarnations, addresses, feature levels and health.

use std::collections::{BTreeMap, VecDeque};

use protocol::{LeaderHint, PeerState, PeerStatus};
use raft::{Link, LogIndex, Membership, Micros, NodeId, Raft, RoleKind, Round, Term};
use state::LEVEL_MIN;

use crate::membership::{ClusterView, Member, MemberTable};
use crate::peer_message::Health;

#[derive(Debug)]
struct Peer {
    link: Option<Link>,
    incarnation: u128,
    /// Index of the entry that admitted the peer; 0 for initial members.
    admitted: LogIndex,
    /// The newest committed membership that the peer reported in its handshake, with the index of
    /// its log entry.
    members: Option<(LogIndex, MemberTable)>,
    /// When this node first noticed that the peer had been removed from the cluster.
    removed: Option<Micros>,
    advertise: String,
}

/// The peers that have been seen since this node started.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    seen: BTreeMap<NodeId, Peer>,
    /// For each peer, the highest feature level (format version) that it supports. The announcement
    /// is valid only for the link stored with it.
    levels: BTreeMap<NodeId, (Link, u16)>,
    /// For each peer, its last health report, with the link and the time of its arrival.
    health: BTreeMap<NodeId, (Link, Health, Micros)>,
    /// For each direction of a link between two peers, the newest probe that has crossed it.
    probes: BTreeMap<(NodeId, NodeId), (Term, Round)>,
    /// For each peer, when its newest link was established.
    linked_at: BTreeMap<NodeId, Micros>,
    /// Whether the most recent request for copies of corrupt log entries got an empty response.
    lacks_entries: bool,
    /// The client address of this node.
    own_address: String,
}

impl Peers {
    /// Creates an empty table for a node with this client address.
    pub(crate) fn new(own_address: String) -> Peers {
        Peers { own_address, ..Peers::default() }
    }

    /// Records a new link, with the identity and the membership that the peer reported in its
    /// handshake.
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

    /// Whether any peer has reported a membership that differs from this node's membership at the
    /// same log index.
    ///
    /// Peers report only committed memberships, so a report stays valid after its link closes. A
    /// report is ignored if `members_at` returns `None` for its index.
    pub(crate) fn reports_other_members(
        &self,
        members_at: impl Fn(LogIndex) -> Option<MemberTable>,
    ) -> bool {
        let mut known = self.seen.values().filter_map(|peer| peer.members.as_ref());
        known.any(|(index, theirs)| members_at(*index).is_some_and(|ours| ours != *theirs))
    }

    /// Returns the links to nodes that have been replaced. `roster` is the membership at `index`. A
    /// node was replaced if `roster` lists its ID with a different incarnation (data directory
    /// identity). Nodes admitted after `index` are skipped.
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
        let others = linked.filter(|(id, _, peer)| is_replaced(*id, peer));
        others.map(|(id, link, _)| (id, link)).collect()
    }

    /// Returns the links to nodes that were removed at least `grace_us` ago, in which they could
    /// learn of that. `membership` is the membership at `index`. Nodes admitted later are skipped.
    pub(crate) fn removed(
        &mut self,
        membership: &Membership,
        index: LogIndex,
        now: Micros,
        grace_us: u64,
    ) -> Vec<(NodeId, Link)> {
        let mut removed = Vec::new();
        for (id, peer) in &mut self.seen {
            let Some(link) = peer.link else { continue };
            if peer.admitted > index || membership.contains(*id) {
                peer.removed = None;
            } else if now.since(*peer.removed.get_or_insert(now)) >= grace_us {
                removed.push((*id, link));
            }
        }
        removed
    }

    /// Records that a link was closed. A newer link to the peer is unaffected.
    pub(crate) fn lost(&mut self, peer: NodeId, link: Link) {
        if let Some(seen) = self.seen.get_mut(&peer)
            && seen.link == Some(link)
        {
            seen.link = None;
        }
    }

    /// The peers that are currently connected.
    pub(crate) fn linked(&self) -> VecDeque<NodeId> {
        self.links().map(|(id, _)| id).collect()
    }

    /// The peers that are currently connected, with their links.
    pub(crate) fn links(&self) -> impl Iterator<Item = (NodeId, Link)> {
        self.seen.iter().filter_map(|(id, peer)| Some((*id, peer.link?)))
    }

    /// The leader and the link to it, if the leader is a connected peer.
    pub(crate) fn leader(&self, raft: &Raft) -> Option<(NodeId, Link)> {
        let leader = raft.leader()?;
        Some((leader, self.link(leader)?))
    }

    /// The current link to a peer, if it is connected.
    pub(crate) fn link(&self, peer: NodeId) -> Option<Link> {
        self.seen.get(&peer)?.link
    }

    /// Records the time at which a peer's newest link was established.
    pub(crate) fn set_linked_at(&mut self, peer: NodeId, now: Micros) {
        self.linked_at.insert(peer, now);
    }

    /// When the current link to a peer was established, if the peer is connected.
    pub(crate) fn linked_since(&self, peer: NodeId) -> Option<Micros> {
        self.link(peer).and(self.linked_at.get(&peer).copied())
    }

    /// The peer's client address; empty if the peer has never connected.
    pub(crate) fn advertise(&self, peer: NodeId) -> &str {
        self.seen.get(&peer).map_or("", |seen| &seen.advertise)
    }

    /// The client address of this node.
    pub(crate) fn own_address(&self) -> &str {
        &self.own_address
    }

    /// Records the highest feature level that a peer supports, as announced over `link`. Returns
    /// whether it differs from the peer's previous announcement.
    pub(crate) fn set_level(&mut self, peer: NodeId, link: Link, supported: u16) -> bool {
        self.levels.insert(peer, (link, supported)).is_none_or(|(_, before)| before != supported)
    }

    /// The highest feature level that a peer announced over its current link.
    pub(crate) fn level(&self, peer: NodeId) -> Option<u16> {
        let (link, supported) = *self.levels.get(&peer)?;
        (self.link(peer) == Some(link)).then_some(supported)
    }

    /// The highest feature level that a peer is known to support.
    pub(crate) fn supported(&self, peer: NodeId) -> u16 {
        self.level(peer).unwrap_or(LEVEL_MIN)
    }

    /// Returns the current link to a peer, if the peer supports feature level `level`.
    pub(crate) fn link_supporting(&self, peer: NodeId, level: u16) -> Option<Link> {
        self.link(peer).filter(|_| self.supported(peer) >= level)
    }

    /// Records a health report that arrived over `link`.
    pub(crate) fn set_health(&mut self, peer: NodeId, link: Link, health: Health, now: Micros) {
        if self.link(peer) == Some(link) {
            self.health.insert(peer, (link, health, now));
        }
    }

    /// The last health report that a peer sent over its current link, and when it arrived.
    pub(crate) fn health(&self, peer: NodeId) -> Option<(&Health, Micros)> {
        let (link, health, arrived) = self.health.get(&peer)?;
        (self.link(peer) == Some(*link)).then_some((health, *arrived))
    }

    /// If one of two peers reports that it has no link to the other, returns when that report
    /// arrived.
    pub(crate) fn broken_since(&self, one: NodeId, other: NodeId) -> Option<Micros> {
        let since = |(from, to)| {
            self.health(from).filter(|(health, _)| health.unreachable.contains(&to)).map(|it| it.1)
        };
        [(one, other), (other, one)].into_iter().filter_map(since).min()
    }

    /// Records that a probe of this node has travelled from one peer to another. Probes on one path
    /// keep their order.
    pub(crate) fn set_last_probe(&mut self, from: NodeId, to: NodeId, id: (Term, Round)) {
        self.probes.insert((from, to), id);
    }

    /// The term and round of this node's newest probe that has travelled from one peer to another.
    pub(crate) fn last_probe(&self, from: NodeId, to: NodeId) -> Option<(Term, Round)> {
        self.probes.get(&(from, to)).copied()
    }

    /// Whether the most recent request for copies of corrupt log entries got an empty response.
    pub(crate) fn lacks_entries(&self) -> bool {
        self.lacks_entries
    }

    /// Records whether a response to a log repair request was empty.
    pub(crate) fn set_lacks_entries(&mut self, lacks_entries: bool) {
        self.lacks_entries = lacks_entries;
    }

    /// The known leader and its client address.
    pub(crate) fn leader_hint(&self, raft: &Raft) -> Option<LeaderHint> {
        let leader = raft.leader()?;
        let addr = if leader == raft.id() { &self.own_address } else { self.advertise(leader) };
        Some(LeaderHint { node: leader.0, addr: addr.to_owned() })
    }

    /// The replication status of each peer.
    pub(crate) fn status(&self, raft: &Raft) -> Vec<PeerStatus> {
        let last = raft.last_index().0;
        let leads = raft.role() == RoleKind::Leader;
        let peers = raft.peers().map(|peer| PeerStatus {
            node: peer.id.0,
            addr: self.advertise(peer.id).to_owned(),
            match_index: peer.match_index.0,
            lag_entries: if leads { last.saturating_sub(peer.match_index.0) } else { 0 },
            state: match peer.state {
                _ if !leads => PeerState::Unknown,
                raft::PeerState::Probe => PeerState::Probe,
                raft::PeerState::Replicate => PeerState::Replicate,
                raft::PeerState::Snapshot => PeerState::Snapshot,
            },
            connected: self.link(peer.id).is_some(),
        });
        peers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{InitialMembership, MemberInfo};

    fn member(id: u64, incarnation: u128) -> Member {
        Member { id: NodeId(id), incarnation }
    }

    /// Builds the cluster view that a peer sends in its handshake. The peer was admitted at index
    /// `admitted`, and knows `members` as of `index`.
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

    /// Regression: the replacement for node 3 became leader. Lagging nodes knew only the old node
    /// 3, so they kept closing the link to their leader and never caught up.
    #[test]
    fn replacement_admitted_after_the_known_membership_keeps_its_link() {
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
        let mut at = |us| peers.removed(&membership, LogIndex(8), Micros(us), 100);
        assert_eq!((at(5), at(104)), (vec![], vec![]));
        assert_eq!(at(105), [(NodeId(3), Link(6))]);
    }

    #[test]
    fn feature_level_is_valid_only_for_the_link_that_announced_it() {
        let mut peers = Peers::default();
        peers.up(member(2, 20), None, Link(5), String::new());
        assert_eq!(peers.supported(NodeId(2)), LEVEL_MIN);
        assert!(peers.set_level(NodeId(2), Link(5), 20));
        assert_eq!(peers.link_supporting(NodeId(2), 20), Some(Link(5)));
        assert_eq!(peers.link_supporting(NodeId(2), 21), None);
        peers.up(member(2, 20), None, Link(6), String::new());
        assert_eq!(peers.link_supporting(NodeId(2), 20), None);
        assert!(!peers.set_level(NodeId(2), Link(6), 20));
    }
}
