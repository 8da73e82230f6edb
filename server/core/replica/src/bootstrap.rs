//! Cluster bootstrap and peer admission. All decisions are based on the hello (handshake) messages
//! that nodes exchange; this module does no I/O. A node is identified by its ID and its
//! incarnation, a random number that changes when its data directory is wiped.
//!
//! A node that is not yet a member collects the (ID, incarnation) of every configured peer. Once
//! all peers have replied that they are not members either, the sorted list becomes the initial
//! membership. A peer that is already a member replies with its membership, and a node that finds
//! itself in that membership adopts it. A node started with `--join` never bootstraps a cluster: it
//! waits until a membership includes it.
//!
//! With automatic replacement ([`BootstrapPolicy`]), an empty node that hears of a cluster behaves
//! as if it had `--join`. Only the lowest configured ID bootstraps, and the others adopt its
//! membership. Nodes whose peer lists differ in length, as during growth, thus form one cluster.
//!
//! When two members connect, both are checked against the newer of their two memberships. That
//! membership must list each node with its current incarnation. Otherwise the node was removed or
//! lost its disk, and must not vote again (pitfall P26).
//!
//! A node that was admitted after that membership is exempt from the check. The peer may not know
//! such a node, or may confuse it with the previous holder of its ID. This is safe, because a newly
//! admitted node starts in recovery: it counts toward no quorum until it receives a barrier entry
//! from its leader. See section 9 of `docs/internals/raft.md`.

use std::collections::{BTreeMap, BTreeSet};

use raft::{LogIndex, NodeId, RecoveryId};
use state::mutant::{self, Mutant};
use thiserror::Error;

use crate::membership::{
    ClusterId, ClusterView, InitialMembership, JoinRequest, KnownNodes, LocalMembership, Member,
    MemberInfo, MemberTable,
};
use crate::peer_message::Hello;

mod waiting;

/// Maximum number of nodes that are tracked as waiting to join.
const JOINING_MAX: usize = 32;

/// What this node does after it has accepted a peer's hello (handshake message).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HelloOutcome {
    /// Both nodes are members of the same cluster and may exchange messages.
    Linked,
    /// At least one of the two nodes is not a member yet. Close the link and retry later.
    Later,
    /// This node has become a member. Persist the enclosed membership record, then call
    /// [`MembershipGate::become_member`].
    Found(LocalMembership),
}

/// Selects additional peers to dial. A member always dials the members with a larger ID than its
/// own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DialScope {
    /// Dial no additional nodes, because this node follows a leader.
    Nobody,
    /// Dial all members, because this node is the leader. A member may have lost the leader's
    /// address, and then cannot dial it.
    Members,
    /// Dial all known nodes, because this node has had no leader for a while and may have missed a
    /// membership change.
    Everybody,
}

/// Why a peer handshake is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The dialing node reached a different node than it expected at this address.
    #[error("expected node {wanted} at this address, but found node {here}; check --peers")]
    WrongAddress {
        /// The node that the dialing node expected to reach.
        wanted: NodeId,
        /// The node that actually listens at the dialed address.
        here: NodeId,
    },
    /// The connecting node has the same ID as this node.
    #[error("duplicate node ID {id}; give each node a unique --id")]
    Namesake {
        /// The duplicate ID.
        id: NodeId,
    },
    /// The connecting node is neither a member nor a configured peer.
    #[error(
        "node {id} is not a member of the cluster of node {here}; check --peers on both, or start it with --join"
    )]
    NotListed {
        /// The connecting node.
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
    /// A node has a member's ID but a different data directory: the member restarted with an empty
    /// directory, or was replaced. Fatal for the node with that directory.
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
        /// The peer whose cluster was bootstrapped without this node.
        peer: NodeId,
        /// This node.
        id: NodeId,
    },
    /// A peer belongs to another cluster than the one that this empty node must join. Fatal for
    /// this node.
    #[error(
        "node {peer} belongs to cluster {found}, but node {id} has --cluster-id {expected}; check \
         --cluster-id and --peers"
    )]
    UnexpectedCluster {
        /// The member of the other cluster.
        peer: NodeId,
        /// The peer's cluster.
        found: ClusterId,
        /// This node.
        id: NodeId,
        /// The configured cluster.
        expected: ClusterId,
    },
    /// This empty node would store in plaintext the data that a member encrypts. Fatal for this
    /// node.
    #[error(
        "node {peer} encrypts its data, but node {id} would store that data in plaintext; start \
         node {id} with --data-key-file and an empty --data, or with --join-unencrypted"
    )]
    Unencrypted {
        /// The member that encrypts its data.
        peer: NodeId,
        /// This node.
        id: NodeId,
    },
}

impl Refusal {
    /// Whether this rejection means that `node` must exit. Otherwise only the connection is closed.
    pub fn is_fatal_for(&self, node: NodeId) -> bool {
        match self {
            Refusal::Wiped { id }
            | Refusal::Removed { id }
            | Refusal::UnexpectedCluster { id, .. }
            | Refusal::Unencrypted { id, .. }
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

/// Optional rules for a node without data. By default, none applies.
#[derive(Clone, Copy, Default, Debug)]
pub struct BootstrapPolicy {
    /// Whether the leader admits empty nodes automatically. An empty node then waits for that,
    /// instead of exiting, if its peers have a cluster.
    pub is_automatic: bool,
    /// The only cluster that this node may join. The node never bootstraps, because a new cluster
    /// would have another ID.
    pub cluster_id: Option<ClusterId>,
}

/// How a node stores its data.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Storage {
    /// The node stores plaintext, and joins no cluster in which a member encrypts its data.
    #[default]
    Plaintext,
    /// The node stores plaintext, and the operator allows that beside encrypted members.
    PlaintextByChoice,
    /// The node encrypts its data directory.
    Encrypted,
}

/// Bootstraps the cluster, and decides which peers this node dials and accepts.
#[derive(Clone, Debug)]
pub struct MembershipGate {
    local: LocalNode,
    policy: BootstrapPolicy,
    storage: Storage,
    /// The configured peers that were not members at their last handshake.
    empty: BTreeSet<NodeId>,
    /// The future initial members: configured peers that have reported that they are not members
    /// yet. Maps each ID to the peer's incarnation, the random number that identifies its data
    /// directory.
    candidates: BTreeMap<NodeId, u128>,
    view: Option<ClusterView>,
    /// The newest membership in this node's log, committed or not. Supplies peer addresses.
    latest: MemberTable,
    /// The membership that a peer reported when it told this node of its admission. A new member
    /// needs this copy, because its own log is empty until the leader replicates to it.
    admitted_by: Option<ClusterView>,
    /// The address at which each peer was last reached.
    reached: BTreeMap<NodeId, String>,
    /// The addresses that an operator has set for members that have moved.
    moved: BTreeMap<NodeId, String>,
    /// Nodes that are waiting to join.
    joining: BTreeMap<NodeId, MemberInfo>,
}

impl MembershipGate {
    /// Creates the bootstrap and admission state of a node. `record` is the node's persisted
    /// membership record, if it has one.
    pub fn new(local: LocalNode, record: Option<&LocalMembership>) -> MembershipGate {
        let mut gate = MembershipGate {
            local,
            policy: BootstrapPolicy::default(),
            storage: Storage::default(),
            empty: BTreeSet::new(),
            candidates: BTreeMap::new(),
            view: None,
            latest: MemberTable::default(),
            admitted_by: None,
            reached: BTreeMap::new(),
            moved: BTreeMap::new(),
            joining: BTreeMap::new(),
        };
        if let Some(record) = record {
            gate.become_member(record);
        }
        gate
    }

    /// Applies `policy`. Must be called before the first handshake.
    #[must_use]
    pub fn with_policy(mut self, policy: BootstrapPolicy) -> MembershipGate {
        self.local.joins |= policy.cluster_id.is_some();
        MembershipGate { policy, ..self }
    }

    /// Sets how this node stores its data. Must be called before the first handshake.
    #[must_use]
    pub fn with_storage(self, storage: Storage) -> MembershipGate {
        MembershipGate { storage, ..self }
    }

    /// This node's ID and incarnation.
    pub fn me(&self) -> Member {
        self.local.me
    }

    /// This node's view of the cluster, or `None` if it is not a member yet.
    pub fn view(&self) -> Option<&ClusterView> {
        self.view.as_ref()
    }

    /// The configured peers that have not completed a handshake yet. This node needs all of them to
    /// bootstrap the cluster.
    pub fn missing_peers(&self) -> Vec<NodeId> {
        self.others().map(|(id, _)| *id).filter(|id| !self.candidates.contains_key(id)).collect()
    }

    /// Whether this node is still waiting to be added to a cluster.
    pub fn is_joining(&self) -> bool {
        self.local.joins && self.view.is_none()
    }

    /// The identity and address of node `id`, if it has connected and is waiting to join.
    pub fn joining(&self, id: NodeId) -> Option<&MemberInfo> {
        self.joining.get(&id)
    }

    /// The request to pass to the replica after `hello` was accepted, if this node is a member and
    /// the peer waits to be admitted automatically.
    pub fn join_request(&self, hello: &Hello) -> Option<JoinRequest> {
        let is_request = hello.joins && hello.known.is_none() && hello.from.id.0 != 0;
        (is_request && self.policy.is_automatic && self.view.is_some()).then(|| {
            let (member, address) = (hello.from, hello.address.clone());
            JoinRequest {
                node: MemberInfo { member, address, becomes_voter: true },
                known_addresses: self.addresses(member.id),
                addresses: self.nodes().addresses,
            }
        })
    }

    /// The most likely address of a member: the first of [`MembershipGate::addresses`].
    pub fn address(&self, id: NodeId) -> Option<&str> {
        self.known_addresses(id).next()
    }

    /// All known addresses of a member, in order: where it was last reached, its address in the
    /// membership, and its address in `--peers`. For a member that has moved, only the address in
    /// `--peers` may be current.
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
        let moved = self.moved.get(&id).map(String::as_str);
        reached.into_iter().chain(self.address_of_member(id)).chain(listed).chain(moved)
    }

    /// Sets the addresses that an operator has given for members that have moved. This node tries
    /// these addresses after all others, so a wrong address disconnects no member.
    pub fn set_moved(&mut self, moved: BTreeMap<NodeId, String>) {
        self.moved = moved;
    }

    fn address_of_member(&self, id: NodeId) -> Option<&str> {
        let known = self.view.as_ref().map(|known| &known.roster);
        let infos = [Some(&self.latest), known].into_iter().flatten().filter_map(|of| of.get(id));
        // Skip empty addresses. The membership stores none for the initial members.
        let mut addresses = infos.map(|info| info.address.as_str()).filter(|at| !at.is_empty());
        addresses.next()
    }

    /// Records that a member was reached at `address`. If the membership lists a different address
    /// for the member, returns that stale address. Repeated calls with the same `address` return
    /// `None`, so that the caller warns once.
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

    /// Returns the nodes that this node should dial.
    ///
    /// Between two members, the one with the smaller ID dials. A joining node dials every node that
    /// it knows, because none of them knows it. `search` adds nodes with smaller IDs, unless they
    /// are already connected. If two nodes kept dialing each other, each new link would replace the
    /// previous one forever.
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

    /// Records that this node's membership record is durable. From now on, its handshake messages
    /// announce it as a member.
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

    /// Updates the known cluster membership from this node's log. `roster` is the newest committed
    /// membership, from the entry at `index`; `latest` is the newest membership, committed or not.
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
            // Forget the join requests of nodes that are now members. This also drops a request
            // from a different node that uses a member's ID; that node will dial again.
            self.joining.retain(|id, _| !is_newer || known.roster.get(*id).is_none());
        }
    }

    /// Builds the handshake message that this node sends to `to`.
    pub fn hello(&self, to: NodeId, advertise: &str) -> Hello {
        Hello {
            from: self.local.me,
            to,
            advertise: advertise.to_owned(),
            address: self.local.address.clone(),
            joins: self.is_joining(),
            is_encrypted: self.storage == Storage::Encrypted,
            known: self.view.clone(),
        }
    }

    /// Validates a peer's handshake message and updates what this node knows about the cluster.
    pub fn handle_hello(&mut self, hello: &Hello) -> Result<HelloOutcome, Refusal> {
        let here = self.local.me.id;
        if hello.to != here {
            return Err(Refusal::WrongAddress { wanted: hello.to, here });
        }
        if hello.from.id == here {
            return Err(Refusal::Namesake { id: here });
        }
        if hello.known.is_none() && self.local.listed.contains_key(&hello.from.id) {
            self.empty.insert(hello.from.id);
        } else {
            self.empty.remove(&hello.from.id);
        }
        match (&self.view, &hello.known) {
            (Some(ours), Some(theirs)) => {
                check_members(ours, self.local.me, theirs, hello.from)?;
                self.observe_membership(theirs.index, &theirs.roster);
                if self.local.listed.get(&hello.from.id) == Some(&hello.address) {
                    // The peer's advertised address matches its entry in `--peers`, so prefer that
                    // address from now on.
                    self.reached.insert(hello.from.id, hello.address.clone());
                }
                Ok(HelloOutcome::Linked)
            }
            (Some(ours), None) => {
                let check_member = check_member(ours, hello.from, None);
                self.handle_non_member(hello, check_member)
            }
            (None, Some(theirs)) => {
                self.check_cluster_id(theirs, hello.from.id)?;
                self.check_storage(theirs, hello)?;
                // A node that has heard of a cluster must never help to bootstrap another.
                self.local.joins |= self.policy.is_automatic;
                // Keep the peer's member list for its addresses, because the cluster's leader may
                // not be among the configured peers.
                self.latest = theirs.roster.clone();
                let heard = self.adopt(theirs, hello.from);
                if matches!(heard, Ok(HelloOutcome::Found(_))) {
                    self.admitted_by = Some(theirs.clone());
                }
                heard
            }
            (None, None) if hello.joins => {
                self.candidates.remove(&hello.from.id);
                Ok(HelloOutcome::Later)
            }
            (None, None) => self.collect(hello.from),
        }
    }

    /// Handles the handshake of a peer that does not consider itself a member. The peer either
    /// wants to join, or has not yet learned that it is a member.
    fn handle_non_member(
        &mut self,
        hello: &Hello,
        check_member: Result<(), Refusal>,
    ) -> Result<HelloOutcome, Refusal> {
        let Member { id, .. } = hello.from;
        match check_member {
            // The peer is already in the membership, and will learn that from this node's handshake
            // reply.
            Ok(()) => Ok(HelloOutcome::Later),
            Err(_) if hello.joins => {
                if self.joining.len() >= JOINING_MAX && !self.joining.contains_key(&id) {
                    return Ok(HelloOutcome::Later);
                }
                let (member, address) = (hello.from, hello.address.clone());
                self.joining.insert(id, MemberInfo { member, address, becomes_voter: true });
                Ok(HelloOutcome::Later)
            }
            // The handshake reply tells the peer about the cluster, and the peer then asks to join.
            Err(_) if self.policy.is_automatic => Ok(HelloOutcome::Later),
            Err(Refusal::Removed { .. }) => Err(Refusal::NotListed { id, here: self.local.me.id }),
            Err(refusal) => Err(refusal),
        }
    }

    fn check_cluster_id(&self, theirs: &ClusterView, peer: NodeId) -> Result<(), Refusal> {
        let (found, id) = (theirs.founding.cluster_id(), self.local.me.id);
        match self.policy.cluster_id {
            Some(expected) if expected != found => {
                Err(Refusal::UnexpectedCluster { peer, found, id, expected })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// An initial member is exempt, because its peers have already bootstrapped the cluster with it.
    fn check_storage(&self, theirs: &ClusterView, hello: &Hello) -> Result<(), Refusal> {
        let Member { id, incarnation } = self.local.me;
        let is_initial = theirs.founding.incarnation_of(id) == Some(incarnation);
        if hello.is_encrypted && self.storage == Storage::Plaintext && !is_initial {
            return Err(Refusal::Unencrypted { peer: hello.from.id, id });
        }
        Ok(())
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
                    discarded: None,
                    is_discarding: false,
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
        // Overwrite any incarnation recorded earlier. The peer's data directory may have been
        // wiped, which changes its incarnation, before the bootstrap completes.
        self.candidates.insert(peer.id, peer.incarnation);
        Ok(self.complete().map_or(HelloOutcome::Later, HelloOutcome::Found))
    }

    fn complete(&self) -> Option<LocalMembership> {
        let may_bootstrap = self.bootstrapping_node().is_none_or(|id| id == self.local.me.id);
        if !may_bootstrap || self.candidates.len() < self.others().count() {
            return None;
        }
        let heard = self.candidates.iter();
        let others = heard.map(|(id, incarnation)| Member { id: *id, incarnation: *incarnation });
        let members = others.chain([self.local.me]).collect();
        InitialMembership::new(members).ok().map(LocalMembership::initial)
    }

    /// The only node that may bootstrap the cluster, or `None` if every node may.
    fn bootstrapping_node(&self) -> Option<NodeId> {
        self.local.listed.keys().next().copied().filter(|_| self.policy.is_automatic)
    }

    /// Whether a peer has told this node of a cluster. Requires: this node is not a member.
    fn has_seen_cluster(&self) -> bool {
        !self.latest.members().is_empty()
    }

    fn others(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        self.local.listed.iter().filter(|(id, _)| **id != self.local.me.id)
    }
}

/// Derives the recovery ID of a newly admitted node. The ID identifies one period of recovery,
/// during which the node cannot vote.
///
/// A new node starts in recovery, because a peer that has not seen the admission may confuse the
/// node with the previous holder of its ID. That peer would then rely on votes and acknowledgements
/// that the new node never gave.
fn recovery_id(me: Member) -> RecoveryId {
    let half = u64::try_from(me.incarnation >> 64).expect("the upper half of a u128 fits in a u64");
    RecoveryId(half | 1)
}

/// Checks that this node and a peer belong to the same cluster, and that neither was removed or
/// replaced. Uses the newer of their two memberships.
fn check_members(
    ours: &ClusterView,
    me: Member,
    theirs: &ClusterView,
    peer: Member,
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

/// Checks that `member` was neither removed nor replaced. The membership in `known` must list it,
/// unless its admission index `admitted` is newer than that membership.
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
mod tests;
