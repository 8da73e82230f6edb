//! Cluster bootstrap and peer admission, decided without I/O from the hello messages that nodes
//! exchange.
//!
//! A node that is not yet a member collects the (ID, incarnation) of every configured peer. Once
//! all peers have replied that they are not members either, the sorted list becomes the initial
//! membership. A peer that is already a member replies with its membership, and a node that finds
//! itself in that membership adopts it. A node started with `--join` never bootstraps a cluster: it
//! waits until a membership includes it.
//!
//! Two members are both checked against the newer of their two memberships. A node that is absent
//! from it under its current incarnation was removed or lost its disk, and must not vote again
//! (P26). The exception is a node that was admitted after that membership. The exception is safe
//! even if the peer does not know the new node or confuses it with the previous holder of its ID: a
//! newly admitted node starts in recovery, and counts toward no quorum until it receives a barrier
//! entry from its leader (docs/internals/raft.md, section 9).

use std::collections::{BTreeMap, BTreeSet};

use raft::{LogIndex, NodeId, RecoveryId};
use state::mutant::{self, Mutant};
use thiserror::Error;

use crate::membership::{
    ClusterId, ClusterView, InitialMembership, KnownNodes, LocalMembership, Member, MemberInfo,
    MemberTable,
};
use crate::peer_message::Hello;

/// Maximum number of nodes that are tracked as waiting to join.
const JOINING_MAX: usize = 32;

/// The outcome of a peer's hello.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HelloOutcome {
    /// Both nodes are members of the same cluster and may exchange messages.
    Linked,
    /// At least one of the two nodes is not a member yet. Close the link and retry later.
    Later,
    /// This node has become a member. Persist the record, then call
    /// [`MembershipGate::become_member`].
    Found(LocalMembership),
}

/// Which nodes a member dials in addition to the members with a larger ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DialScope {
    /// No other nodes, because this node follows a leader.
    Nobody,
    /// All members, because a leader must also reach members that have lost its address.
    Members,
    /// All known nodes, because this node has had no leader for a while and may have missed a
    /// membership change.
    Everybody,
}

/// Why a peer handshake is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The caller dialed the wrong address.
    #[error("expected node {wanted} at this address, but found node {here}; check --peers")]
    WrongAddress {
        /// The node that the caller expected.
        wanted: NodeId,
        /// The node at this address.
        here: NodeId,
    },
    /// The caller has the same ID as this node.
    #[error("duplicate node ID {id}; give each node a unique --id")]
    Namesake {
        /// The duplicate ID.
        id: NodeId,
    },
    /// The caller is neither a member nor a configured peer.
    #[error(
        "node {id} is not a member of the cluster of node {here}; check --peers on both, or start it with --join"
    )]
    NotListed {
        /// The calling node.
        id: NodeId,
        /// The rejecting node.
        here: NodeId,
    },
    /// The two nodes belong to different clusters.
    #[error(
        "node {id} belongs to cluster {theirs}, but node {here} belongs to cluster {ours}: one of \
         them has another cluster's data directory or a wrong --peers"
    )]
    WrongCluster {
        /// The remote node.
        id: NodeId,
        /// The remote node's cluster.
        theirs: ClusterId,
        /// The rejecting node.
        here: NodeId,
        /// The rejecting node's cluster.
        ours: ClusterId,
    },
    /// A member restarted with an empty data directory, or was replaced. Fatal for that member.
    #[error(
        "node {id} is a member with a different data directory: its directory was wiped or \
         replaced, so it must not vote again; start it with --join and run `holdfast member \
         replace {id}`"
    )]
    Wiped {
        /// The wiped member.
        id: NodeId,
    },
    /// A node was removed from the cluster. Fatal for that node.
    #[error(
        "node {id} has been removed from the cluster; to add it again, start it with --join and \
         an empty --data, and run `holdfast member add {id}`"
    )]
    Removed {
        /// The removed node.
        id: NodeId,
    },
    /// A peer's cluster was bootstrapped without this node. Fatal for this node.
    #[error(
        "the cluster of node {peer} was bootstrapped without node {id}; check --peers, or start \
         node {id} with --join and run `holdfast member add {id}`"
    )]
    FoundedWithoutUs {
        /// The peer that is a member of that cluster.
        peer: NodeId,
        /// This node.
        id: NodeId,
    },
}

impl Refusal {
    /// Whether `node` must exit, as opposed to only closing the link.
    pub fn is_fatal_for(&self, node: NodeId) -> bool {
        match self {
            Refusal::Wiped { id }
            | Refusal::Removed { id }
            | Refusal::FoundedWithoutUs { id, .. } => *id == node,
            Refusal::WrongAddress { .. }
            | Refusal::Namesake { .. }
            | Refusal::NotListed { .. }
            | Refusal::WrongCluster { .. } => false,
        }
    }
}

/// The local node's identity and peer configuration.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// This node's ID and incarnation.
    pub me: Member,
    /// The peer address that this node advertises.
    pub address: String,
    /// The configured peers and their addresses.
    pub listed: BTreeMap<NodeId, String>,
    /// Whether this node joins an existing cluster instead of bootstrapping one.
    pub joins: bool,
}

/// Bootstraps the cluster, and decides which peers this node dials and accepts.
#[derive(Clone, Debug)]
pub struct MembershipGate {
    local: LocalNode,
    /// Incarnations of the configured peers that are not members yet either.
    candidates: BTreeMap<NodeId, u128>,
    view: Option<ClusterView>,
    /// The newest membership in this node's log, committed or not. Supplies peer addresses.
    latest: MemberTable,
    /// The view of the peer that reported this node's admission. Needed because a new member's log
    /// is empty until the leader replicates to it.
    admitted_by: Option<ClusterView>,
    /// The address at which each peer was last reached.
    reached: BTreeMap<NodeId, String>,
    /// Nodes that are waiting to join.
    joining: BTreeMap<NodeId, MemberInfo>,
}

impl MembershipGate {
    /// Creates the gate. `record` is the persisted membership record, if this node has one.
    pub fn new(local: LocalNode, record: Option<&LocalMembership>) -> MembershipGate {
        let mut gate = MembershipGate {
            local,
            candidates: BTreeMap::new(),
            view: None,
            latest: MemberTable::default(),
            admitted_by: None,
            reached: BTreeMap::new(),
            joining: BTreeMap::new(),
        };
        if let Some(record) = record {
            gate.become_member(record);
        }
        gate
    }

    /// This node's ID and incarnation.
    pub fn me(&self) -> Member {
        self.local.me
    }

    /// This node's view of the cluster, or `None` if it is not a member yet.
    pub fn view(&self) -> Option<&ClusterView> {
        self.view.as_ref()
    }

    /// The configured peers that have not replied yet.
    pub fn missing_peers(&self) -> Vec<NodeId> {
        self.others().map(|(id, _)| *id).filter(|id| !self.candidates.contains_key(id)).collect()
    }

    /// Whether this node is still waiting to be added to a cluster.
    pub fn is_joining(&self) -> bool {
        self.local.joins && self.view.is_none()
    }

    /// The record of node `id`, if it has connected and is waiting to join.
    pub fn joining(&self, id: NodeId) -> Option<&MemberInfo> {
        self.joining.get(&id)
    }

    /// The most likely address of a member: the first of [`MembershipGate::addresses`].
    pub fn address(&self, id: NodeId) -> Option<&str> {
        self.known_addresses(id).next()
    }

    /// All known addresses of a member, in order: where it was last reached, its address in the
    /// membership, and its configured address. A member that has moved may have only the last.
    pub fn addresses(&self, id: NodeId) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        for address in self.known_addresses(id) {
            if !addresses.iter().any(|known| known == address) {
                addresses.push(address.to_owned());
            }
        }
        addresses
    }

    fn known_addresses(&self, id: NodeId) -> impl Iterator<Item = &str> {
        let reached = self.reached.get(&id).map(String::as_str);
        let listed = self.local.listed.get(&id).map(String::as_str);
        reached.into_iter().chain(self.address_of_member(id)).chain(listed)
    }

    fn address_of_member(&self, id: NodeId) -> Option<&str> {
        let known = self.view.as_ref().map(|known| &known.roster);
        let infos = [Some(&self.latest), known].into_iter().flatten().filter_map(|of| of.get(id));
        // Initial members have an empty address in the membership.
        let mut addresses = infos.map(|info| info.address.as_str()).filter(|at| !at.is_empty());
        addresses.next()
    }

    /// Records that a member was reached at `address`. If the membership has a different address,
    /// returns that address the first time.
    pub fn record_address(&mut self, id: NodeId, address: &str) -> Option<String> {
        let before = self.reached.insert(id, address.to_owned());
        let elsewhere = self.address_of_member(id).filter(|of_member| *of_member != address)?;
        (before.as_deref() != Some(address)).then(|| elsewhere.to_owned())
    }

    /// The addresses of all known nodes, and the nodes that are waiting to join.
    pub fn nodes(&self) -> KnownNodes {
        let known = self.view.iter().flat_map(|known| known.roster.members());
        let ids = known.map(|info| info.member.id).chain(self.local.listed.keys().copied());
        let mut addresses: BTreeMap<NodeId, String> =
            ids.filter_map(|id| self.address(id).map(|address| (id, address.to_owned()))).collect();
        addresses.insert(self.local.me.id, self.local.address.clone());
        KnownNodes { addresses, joining: self.joining.values().cloned().collect() }
    }

    /// The nodes that this node dials.
    ///
    /// Of two members, the one with the smaller ID dials. A joining node dials every node it knows,
    /// since none of them knows it. `search` adds nodes with smaller IDs unless they are already
    /// linked: two nodes that dialed each other would replace each other's links forever.
    pub fn dial_targets(
        &self,
        search: DialScope,
        is_linked: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let me = self.local.me.id;
        let dials_all = search == DialScope::Everybody || self.is_joining();
        let searches = dials_all || search == DialScope::Members;
        let known = self.view.iter().flat_map(|known| known.roster.members());
        let infos = known.chain(self.latest.members()).map(|info| info.member.id);
        let listed = self.local.listed.keys().copied();
        let listed = listed.filter(|_| dials_all || self.view.is_none());
        let all: BTreeSet<NodeId> = infos.chain(listed).collect();
        let is_target = |id: &NodeId| *id > me || (searches && *id != me && !is_linked(*id));
        all.into_iter().filter(is_target).collect()
    }

    /// Returns the membership record for a single-node cluster, if no peers are configured.
    pub fn bootstrap_alone(&self) -> Option<LocalMembership> {
        if self.view.is_some() || self.local.joins || self.others().next().is_some() {
            return None;
        }
        self.complete()
    }

    /// Records that the membership record is durable. From now on, hellos announce this node as a
    /// member.
    pub fn become_member(&mut self, record: &LocalMembership) {
        let (founding, admitted) = (record.founding.clone(), record.admitted);
        let roster = MemberTable::initial(&founding);
        let index = LogIndex(0);
        self.view.get_or_insert(ClusterView { founding, admitted, index, roster });
        if let Some(admitted_by) =
            self.admitted_by.take().filter(|admitted_by| admitted_by.founding == record.founding)
        {
            self.observe_membership(admitted_by.index, &admitted_by.roster);
        }
    }

    /// Updates the view from this node's log. `roster` is the newest committed membership, from the
    /// entry at `index`; `latest` is the newest membership, committed or not.
    pub fn members(&mut self, index: LogIndex, roster: &MemberTable, latest: MemberTable) {
        self.latest = latest;
        self.observe_membership(index, roster);
    }

    /// Adopts a committed membership, unless a newer one is already known.
    fn observe_membership(&mut self, index: LogIndex, roster: &MemberTable) {
        let known = self.view.as_mut().filter(|known| known.index <= index);
        if let Some(known) = known {
            let is_newer = index > known.index;
            (known.index, known.roster) = (index, roster.clone());
            // A waiting node that only shares a member's ID is dropped too; it will dial again.
            self.joining.retain(|id, _| !is_newer || known.roster.get(*id).is_none());
        }
    }

    /// Builds the hello that this node sends to `to`.
    pub fn hello(&self, to: NodeId, advertise: &str) -> Hello {
        Hello {
            from: self.local.me,
            to,
            advertise: advertise.to_owned(),
            address: self.local.address.clone(),
            joins: self.is_joining(),
            known: self.view.clone(),
        }
    }

    /// Validates a peer's hello and updates the view of the cluster.
    pub fn handle_hello(&mut self, hello: &Hello) -> Result<HelloOutcome, Refusal> {
        let here = self.local.me.id;
        if hello.to != here {
            return Err(Refusal::WrongAddress { wanted: hello.to, here });
        }
        if hello.from.id == here {
            return Err(Refusal::Namesake { id: here });
        }
        match (&self.view, &hello.known) {
            (Some(ours), Some(theirs)) => {
                check_members((ours, self.local.me), (theirs, hello.from))?;
                self.observe_membership(theirs.index, &theirs.roster);
                if self.local.listed.get(&hello.from.id) == Some(&hello.address) {
                    // Configuration and peer agree on the address.
                    self.reached.insert(hello.from.id, hello.address.clone());
                }
                Ok(HelloOutcome::Linked)
            }
            (Some(ours), None) => {
                let check_member = check_member(ours, hello.from, None);
                self.handle_non_member(hello, check_member)
            }
            (None, Some(theirs)) => {
                // The cluster's leader may not be among the configured peers.
                self.latest = theirs.roster.clone();
                let heard = self.adopt(theirs, hello.from);
                if matches!(heard, Ok(HelloOutcome::Found(_))) {
                    self.admitted_by = Some(theirs.clone());
                }
                heard
            }
            (None, None) if hello.joins => Ok(HelloOutcome::Later),
            (None, None) => self.collect(hello.from),
        }
    }

    /// Handles the hello of a non-member: an initial member that has not learned of the bootstrap
    /// yet, or a node that wants to join.
    fn handle_non_member(
        &mut self,
        hello: &Hello,
        check_member: Result<(), Refusal>,
    ) -> Result<HelloOutcome, Refusal> {
        let Member { id, .. } = hello.from;
        match check_member {
            Ok(()) => Ok(HelloOutcome::Later), // Our hello tells the peer that it is a member.
            Err(_) if hello.joins => {
                if self.joining.len() >= JOINING_MAX && !self.joining.contains_key(&id) {
                    return Ok(HelloOutcome::Later);
                }
                let (member, address) = (hello.from, hello.address.clone());
                self.joining.insert(id, MemberInfo { member, address, becomes_voter: true });
                Ok(HelloOutcome::Later)
            }
            Err(Refusal::Removed { .. }) => Err(Refusal::NotListed { id, here: self.local.me.id }),
            Err(refusal) => Err(refusal),
        }
    }

    fn adopt(&self, theirs: &ClusterView, peer: Member) -> Result<HelloOutcome, Refusal> {
        let me = self.local.me;
        match check_member(theirs, me, None) {
            Ok(()) => {
                let is_initial = theirs.founding.incarnation_of(me.id) == Some(me.incarnation);
                let admitted = if is_initial { LogIndex(0) } else { theirs.index };
                let founding = theirs.founding.clone();
                let doubt = (!is_initial).then(|| recovery_id(me));
                Ok(HelloOutcome::Found(LocalMembership {
                    founding,
                    admitted,
                    doubt,
                    is_guarded: true,
                }))
            }
            Err(_) if self.local.joins => Ok(HelloOutcome::Later),
            Err(Refusal::Removed { id }) => Err(Refusal::FoundedWithoutUs { peer: peer.id, id }),
            Err(refusal) => Err(refusal),
        }
    }

    fn collect(&mut self, peer: Member) -> Result<HelloOutcome, Refusal> {
        if self.local.joins {
            return Ok(HelloOutcome::Later);
        }
        if !self.local.listed.contains_key(&peer.id) {
            return Err(Refusal::NotListed { id: peer.id, here: self.local.me.id });
        }
        // Keep the latest incarnation: a peer may be wiped and restarted before the bootstrap
        // completes.
        self.candidates.insert(peer.id, peer.incarnation);
        Ok(self.complete().map_or(HelloOutcome::Later, HelloOutcome::Found))
    }

    fn complete(&self) -> Option<LocalMembership> {
        if self.candidates.len() < self.others().count() {
            return None;
        }
        let heard = self.candidates.iter();
        let others = heard.map(|(id, incarnation)| Member { id: *id, incarnation: *incarnation });
        let members = others.chain([self.local.me]).collect();
        InitialMembership::new(members).ok().map(LocalMembership::initial)
    }

    fn others(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        self.local.listed.iter().filter(|(id, _)| **id != self.local.me.id)
    }
}

/// The recovery ID of a newly admitted node. The node starts in recovery because peers that have
/// not seen its admission may confuse it with the previous holder of its ID, and rely on that
/// node's votes and acknowledgements.
fn recovery_id(me: Member) -> RecoveryId {
    let half = u64::try_from(me.incarnation >> 64).expect("the upper half of a u128 fits in a u64");
    RecoveryId(half | 1)
}

/// Checks two members against the newer of their two memberships.
fn check_members(
    (ours, me): (&ClusterView, Member),
    (theirs, peer): (&ClusterView, Member),
) -> Result<(), Refusal> {
    if ours.founding != theirs.founding {
        return Err(Refusal::WrongCluster {
            id: peer.id,
            theirs: theirs.founding.cluster_id(),
            here: me.id,
            ours: ours.founding.cluster_id(),
        });
    }
    let newest = if theirs.index > ours.index { theirs } else { ours };
    check_member(newest, peer, Some(theirs.admitted))?;
    check_member(newest, me, Some(ours.admitted))
}

/// Checks that `member` is in the membership of `known`, or was `admitted` after it.
fn check_member(
    known: &ClusterView,
    member: Member,
    admitted: Option<LogIndex>,
) -> Result<(), Refusal> {
    let is_newer = admitted.is_some_and(|admitted| admitted > known.index);
    match known.roster.get(member.id) {
        Some(info) if info.member == member || mutant::is(Mutant::WipedAccepted) => Ok(()),
        _ if is_newer => Ok(()),
        Some(_) => Err(Refusal::Wiped { id: member.id }),
        None => Err(Refusal::Removed { id: member.id }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn none_linked(_: NodeId) -> bool {
        false
    }

    fn member(id: u64) -> Member {
        Member { id: NodeId(id), incarnation: u128::from(id) * 100 }
    }

    fn local(me: Member, listed: impl IntoIterator<Item = u64>, joins: bool) -> LocalNode {
        let listed = listed.into_iter().map(|id| (NodeId(id), format!("n{id}:1"))).collect();
        LocalNode { me, address: format!("n{}:1", me.id), listed, joins }
    }

    fn gate(id: u64) -> MembershipGate {
        MembershipGate::new(local(member(id), 1..=3, false), None)
    }

    fn joiner(me: Member) -> MembershipGate {
        MembershipGate::new(local(me, [1, 2], true), None)
    }

    fn info(id: u64) -> MemberInfo {
        MemberInfo { member: member(id), address: format!("n{id}:1"), becomes_voter: true }
    }

    fn hear(gate: &mut MembershipGate, other: &MembershipGate) -> Result<HelloOutcome, Refusal> {
        let to = gate.me().id;
        gate.handle_hello(&other.hello(to, ""))
    }

    fn bootstrap(gate: &mut MembershipGate, others: &[&MembershipGate]) -> LocalMembership {
        let last = others.iter().map(|other| hear(gate, other).unwrap()).last();
        let Some(HelloOutcome::Found(record)) = last else { panic!("not bootstrapped: {last:?}") };
        gate.become_member(&record);
        record
    }

    /// Returns three nodes that have bootstrapped a cluster.
    fn cluster() -> [MembershipGate; 3] {
        let mut all = [gate(1), gate(2), gate(3)];
        let fresh = all.clone();
        for gate in &mut all {
            let me = gate.me().id;
            let others: Vec<&MembershipGate> =
                fresh.iter().filter(|other| other.me().id != me).collect();
            bootstrap(gate, &others);
        }
        all
    }

    #[test]
    fn three_nodes_bootstrap_the_same_cluster() {
        let (mut a, mut b, mut c) = (gate(1), gate(2), gate(3));
        assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Later));
        assert_eq!(a.missing_peers(), [NodeId(3)]);
        let first = bootstrap(&mut a, &[&c]);
        let second = bootstrap(&mut b, &[&a]);
        let third = bootstrap(&mut c, &[&a]);
        assert!(first == second && second == third);
        assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Linked));
    }

    #[test]
    fn wiped_member_is_rejected() {
        let [mut a, ..] = cluster();
        let fresh = Member { id: NodeId(2), incarnation: 7 };
        let mut wiped = MembershipGate::new(local(fresh, 1..=3, false), None);
        let refusal = hear(&mut wiped, &a).unwrap_err();
        assert_eq!(refusal, Refusal::Wiped { id: NodeId(2) });
        assert!(refusal.is_fatal_for(NodeId(2)));
        assert_eq!(hear(&mut a, &wiped), Err(Refusal::Wiped { id: NodeId(2) }));
    }

    #[test]
    fn bootstrap_uses_the_latest_incarnation_of_a_peer() {
        let (mut a, b, c) = (gate(1), gate(2), gate(3));
        assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Later));
        let restarted = Member { id: NodeId(2), incarnation: 8 };
        let b2 = MembershipGate::new(local(restarted, 1..=3, false), None);
        assert_eq!(hear(&mut a, &b2), Ok(HelloOutcome::Later));
        let record = bootstrap(&mut a, &[&c]);
        assert_eq!(record.founding.incarnation_of(NodeId(2)), Some(8));
    }

    #[test]
    fn node_of_another_cluster_is_rejected() {
        let mut a = MembershipGate::new(local(member(1), [1, 2], false), None);
        let mut b = gate(2);
        bootstrap(&mut a, &[&b.clone()]);
        bootstrap(&mut b, &[&gate(1), &gate(3)]);
        let refusal = hear(&mut a, &b).unwrap_err();
        assert!(matches!(refusal, Refusal::WrongCluster { .. }), "{refusal}");
    }

    #[test]
    fn wrong_address_and_unlisted_caller_are_refused() {
        let (mut a, b) = (gate(1), gate(2));
        let lost = a.handle_hello(&b.hello(NodeId(3), ""));
        assert!(matches!(lost, Err(Refusal::WrongAddress { .. })));
        let stranger = MembershipGate::new(local(member(9), [1], false), None);
        assert!(matches!(hear(&mut a, &stranger), Err(Refusal::NotListed { .. })));
        let [mut a, ..] = cluster();
        assert!(matches!(hear(&mut a, &stranger), Err(Refusal::NotListed { .. })));
    }

    #[test]
    fn single_node_bootstraps_without_peers() {
        let alone = MembershipGate::new(local(member(1), [1], false), None);
        assert_eq!(alone.bootstrap_alone().unwrap().founding.members(), [member(1)]);
        assert!(gate(1).bootstrap_alone().is_none());
        assert!(MembershipGate::new(local(member(1), [], true), None).bootstrap_alone().is_none());
    }

    #[test]
    fn joining_node_waits_until_a_membership_includes_it() {
        let [mut a, mut b, _] = cluster();
        let mut four = joiner(member(4));
        assert_eq!(four.dial_targets(DialScope::Nobody, none_linked), [NodeId(1), NodeId(2)]);
        assert_eq!(hear(&mut four, &gate(1)), Ok(HelloOutcome::Later));
        assert_eq!(hear(&mut a, &four), Ok(HelloOutcome::Later));
        assert_eq!(hear(&mut four, &a), Ok(HelloOutcome::Later));
        let info = a.joining(NodeId(4)).unwrap().clone();
        assert_eq!((info.member, info.address.as_str()), (member(4), "n4:1"));

        let roster = a.view().unwrap().roster.with(info);
        a.members(LogIndex(9), &roster, MemberTable::default());
        assert_eq!(a.joining(NodeId(4)), None);
        assert_eq!(
            (a.dial_targets(DialScope::Nobody, none_linked), a.address(NodeId(4))),
            (vec![NodeId(2), NodeId(3), NodeId(4)], Some("n4:1"))
        );
        let Ok(HelloOutcome::Found(record)) = hear(&mut four, &a) else {
            panic!("the node should be admitted")
        };
        assert_eq!(record.admitted, LogIndex(9));
        assert!(record.doubt.is_some());
        four.become_member(&record);
        assert_eq!(hear(&mut a, &four), Ok(HelloOutcome::Linked));
        // Other members may not know of the admission yet, and the new node may have applied
        // nothing.
        assert_eq!(hear(&mut b, &four), Ok(HelloOutcome::Linked));
        assert_eq!(hear(&mut four, &b), Ok(HelloOutcome::Linked));
    }

    /// Regression: adding a member stored all addresses in the membership. After all nodes moved,
    /// they ignored their new `--peers` and could not elect a leader.
    #[test]
    fn configured_address_is_a_fallback_for_the_membership_address() {
        let [mut a, two, _] = cluster();
        let moved = MemberInfo { address: "old:1".to_owned(), ..info(2) };
        a.members(
            LogIndex(9),
            &a.view().unwrap().roster.with(moved.clone()),
            MemberTable::default(),
        );
        assert_eq!(a.addresses(NodeId(2)), ["old:1", "n2:1"]);
        assert_eq!(a.addresses(NodeId(3)), ["n3:1"]);
        let mut b = a.clone();
        assert_eq!(a.record_address(NodeId(2), "n2:1").as_deref(), Some("old:1"));
        assert_eq!(a.record_address(NodeId(2), "n2:1"), None);
        assert_eq!(a.addresses(NodeId(2)), ["n2:1", "old:1"]);
        assert_eq!(a.nodes().addresses[&NodeId(2)], "n2:1");
        assert_eq!(a.record_address(NodeId(3), "n3:1"), None);
        assert_eq!(a.record_address(NodeId(2), "old:1"), None);
        // A peer's advertised address is trusted if it matches the configuration.
        assert_eq!(hear(&mut b, &two), Ok(HelloOutcome::Linked));
        assert_eq!(b.address(NodeId(2)), Some("n2:1"));
    }

    /// Regression: a new node with an empty log knew only the initial members, and its leader had a
    /// larger ID, so neither dialed the other and the node never caught up.
    #[test]
    fn new_member_dials_members_that_are_not_in_its_log_yet() {
        let [mut a, b, _] = cluster();
        a.members(
            LogIndex(9),
            &MemberTable::default().with(info(4)).with(info(5)),
            MemberTable::default(),
        );
        let mut four = joiner(member(4));
        let Ok(HelloOutcome::Found(record)) = hear(&mut four, &a) else {
            panic!("the node should be admitted")
        };
        // While the record is being persisted, two nodes dial: a member that has not seen the
        // admission, and a member of another cluster.
        let mut foreign = MembershipGate::new(local(member(7), [7], false), None);
        foreign.become_member(&foreign.bootstrap_alone().unwrap());
        for other in [b, foreign] {
            assert_eq!(hear(&mut four, &other), Ok(HelloOutcome::Later));
        }
        four.become_member(&record);
        // An empty log yields the initial members without their addresses.
        let initial = MemberTable::initial(&record.founding);
        four.members(
            LogIndex(0),
            &initial,
            initial.with(MemberInfo { address: String::new(), ..info(5) }),
        );
        assert_eq!(four.dial_targets(DialScope::Nobody, none_linked), [NodeId(5)]);
        assert_eq!(four.address(NodeId(5)), Some("n5:1"));
    }

    #[test]
    fn removed_node_is_rejected_only_by_peers_that_know_of_the_removal() {
        let [mut a, mut b, mut c] = cluster();
        let roster = a.view().unwrap().roster.without(NodeId(3));
        a.members(LogIndex(9), &roster, MemberTable::default());
        let removed = Refusal::Removed { id: NodeId(3) };
        assert!(removed.is_fatal_for(NodeId(3)));
        assert_eq!(hear(&mut a, &c), Err(removed.clone()));
        assert_eq!(hear(&mut c, &a), Err(removed));
        assert_eq!(hear(&mut b, &c), Ok(HelloOutcome::Linked));
    }

    /// Regression: members stayed disconnected when neither side dialed. For example, node 3
    /// restarted after nodes 4 and 5 had replaced 1 and 2; two removed nodes were linked only to
    /// each other; or a new node 1 restarted before it had received any entries.
    #[test]
    fn member_without_a_leader_dials_all_known_nodes() {
        let [mut a, _, c] = cluster();
        let is_two = |id| id == NodeId(2);
        assert_eq!(c.dial_targets(DialScope::Nobody, none_linked), []);
        assert_eq!(c.dial_targets(DialScope::Everybody, none_linked), [NodeId(1), NodeId(2)]);
        assert_eq!(c.dial_targets(DialScope::Members, is_two), [NodeId(1)]);
        let info_of = |id| MemberInfo {
            member: member(id),
            address: format!("n{id}:1"),
            becomes_voter: false,
        };
        a.members(LogIndex(9), &MemberTable::default().with(info_of(4)), MemberTable::default());
        assert_eq!(a.dial_targets(DialScope::Everybody, is_two), [NodeId(2), NodeId(3), NodeId(4)]);
        // A leader does not dial configured nodes that are no longer members.
        let mut five = joiner(member(5));
        let roster = MemberTable::default().with(info_of(5)).with(info_of(4));
        let known = ClusterView { roster, ..a.view().unwrap().clone() };
        five.become_member(&LocalMembership::initial(known.founding.clone()));
        five.members(known.index, &known.roster, known.roster.clone());
        assert_eq!(five.dial_targets(DialScope::Members, none_linked), [NodeId(4)]);
        assert_eq!(
            five.dial_targets(DialScope::Everybody, none_linked),
            [NodeId(1), NodeId(2), NodeId(4)]
        );
    }

    #[test]
    fn duplicate_node_id_is_rejected() {
        let [mut a, ..] = cluster();
        let duplicate = MembershipGate::new(
            local(Member { id: NodeId(1), incarnation: 5 }, 1..=3, false),
            None,
        );
        assert_eq!(hear(&mut a, &duplicate), Err(Refusal::Namesake { id: NodeId(1) }));
    }

    /// Regression: node 1 bootstrapped a single-node cluster and was replaced. Its replacement had
    /// an empty log, used the initial membership, and elected itself.
    #[test]
    fn replacement_of_an_initial_member_starts_in_recovery() {
        let mut a = gate(2);
        bootstrap(&mut a, &[&gate(1), &gate(3)]);
        let mut fresh = joiner(Member { id: NodeId(1), incarnation: 7 << 64 });
        assert_eq!(hear(&mut a, &fresh), Ok(HelloOutcome::Later));
        let info = a.joining(NodeId(1)).unwrap().clone();
        a.members(LogIndex(9), &a.view().unwrap().roster.with(info), MemberTable::default());
        let Ok(HelloOutcome::Found(record)) = hear(&mut fresh, &a) else {
            panic!("the node should be admitted")
        };
        assert_eq!(record.doubt, Some(RecoveryId(7)));
        // An initial member has no earlier votes or acknowledgements, so it needs no recovery.
        let Ok(HelloOutcome::Found(record)) = hear(&mut gate(3), &a) else {
            panic!("the node should be admitted")
        };
        assert_eq!(record.doubt, None);
    }

    /// Regression: an added learner was still listed as waiting, as if another node had its ID.
    #[test]
    fn admitted_learner_is_no_longer_waiting() {
        let [mut a, ..] = cluster();
        assert_eq!(hear(&mut a, &joiner(member(4))), Ok(HelloOutcome::Later));
        let info = MemberInfo { becomes_voter: false, ..a.joining(NodeId(4)).unwrap().clone() };
        a.members(LogIndex(9), &a.view().unwrap().roster.with(info), MemberTable::default());
        assert_eq!(a.joining(NodeId(4)), None);
    }

    #[test]
    fn wiped_node_that_joins_waits_for_its_replacement() {
        let [mut a, ..] = cluster();
        let fresh = Member { id: NodeId(2), incarnation: 7 };
        let mut wiped = joiner(fresh);
        assert_eq!(hear(&mut a, &wiped), Ok(HelloOutcome::Later));
        assert_eq!(hear(&mut wiped, &a), Ok(HelloOutcome::Later));
        let info = a.joining(NodeId(2)).unwrap().clone();
        let roster = a.view().unwrap().roster.with(info);
        a.members(LogIndex(9), &roster, MemberTable::default());
        assert!(matches!(hear(&mut wiped, &a), Ok(HelloOutcome::Found(_))));
    }
}
