//! Makes this node a cluster member at startup, and validates `--peers` against the membership.
//!
//! `replica::bootstrap` decides when the node becomes a member and which cluster it belongs to.
//! This module waits for that decision and makes it durable.

use std::time::Duration;

use engine::Engine;
use engine::bytes_reader::Malformed;
use engine::disk::open::AnyDisk;
use raft::{LogIndex, Membership, NodeId};
use replica::ReplicaError;
use replica::bootstrap::{BootstrapPolicy, LocalNode, MembershipGate, Storage};
use replica::membership::{LocalMembership, Member};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::error::{Ids, NodeError};
use crate::config::NodeConfig;
use crate::peer::{Links, PeerEvent};

/// How often a waiting node checks whether it has a new reason to log.
const WAITING_CHECK: Duration = Duration::from_secs(2);

/// Builds the [`MembershipGate`] from the configuration and the stored membership record. The gate
/// bootstraps the cluster and admits peers.
pub(super) fn new_gate(
    config: &NodeConfig,
    engine: &Engine<AnyDisk>,
) -> Result<MembershipGate, NodeError> {
    let meta = engine.meta();
    let record = stored_membership(engine).map_err(|source| {
        let path = config.data.clone();
        NodeError::Charter { path, source }
    })?;
    check_cluster_id(config, record.as_ref())?;
    let listed = config.peers.iter();
    let local = LocalNode {
        me: Member { id: NodeId(config.id), incarnation: meta.incarnation },
        address: config.peer_address().to_owned(),
        listed: listed.map(|(id, address)| (NodeId(*id), address.clone())).collect(),
        joins: config.join,
    };
    let is_automatic = config.replace_wiped_after.is_some();
    let policy = BootstrapPolicy { is_automatic, cluster_id: config.cluster_id };
    let storage = match meta.data_key {
        Some(_) => Storage::Encrypted,
        None if config.joins_unencrypted => Storage::PlaintextByChoice,
        None => Storage::Plaintext,
    };
    Ok(MembershipGate::new(local, record.as_ref()).with_policy(policy).with_storage(storage))
}

/// Validates `--cluster-id` against the stored membership record, if the node has one.
pub(super) fn check_cluster_id(
    config: &NodeConfig,
    record: Option<&LocalMembership>,
) -> Result<(), NodeError> {
    let Some(expected) = config.cluster_id else { return Ok(()) };
    let path = config.data.clone();
    match record.map(|record| record.founding.cluster_id()) {
        Some(found) if found != expected => Err(NodeError::OtherCluster { path, found, expected }),
        None if config.peers.len() <= 1 => Err(NodeError::ClusterLost { path, expected }),
        Some(_) | None => Ok(()),
    }
}

/// Decodes the membership record in `META`. `None` if this node is not a member yet.
fn stored_membership(engine: &Engine<AnyDisk>) -> Result<Option<LocalMembership>, Malformed> {
    let stored = &engine.meta().application;
    if stored.is_empty() { Ok(None) } else { LocalMembership::decode(stored).map(Some) }
}

/// Validates `--peers` against the membership. Every member needs an address, or this node could
/// never connect to that member. If the membership has never changed, `--peers` must list exactly
/// the initial members. With automatic membership changes, it may also list future members.
pub(super) fn check_peers(
    config: &NodeConfig,
    record: &LocalMembership,
    gate: &MembershipGate,
    membership: &Membership,
) -> Result<(), NodeError> {
    // Whether this node is an initial member and is not recovering from possible data loss. Only
    // such a node can tell that the membership has never changed; a recovering node may have lost
    // the entries that added later members.
    let is_initial = record.admitted == LogIndex(0) && record.doubt.is_none();
    if *membership == record.founding.membership() && is_initial {
        let mut configured: Vec<u64> = config.peers.keys().copied().collect();
        if configured.is_empty() {
            configured.push(config.id);
        }
        let members = record.founding.members().iter();
        let initial: Vec<u64> = members.map(|member| member.id.0).collect();
        let may_grow = config.replace_wiped_after.is_some()
            && initial.iter().all(|id| configured.contains(id));
        if configured != initial && !may_grow {
            return Err(NodeError::OtherPeers {
                configured: Ids(configured),
                founded: Ids(initial),
            });
        }
    }
    let others = membership.members().into_iter().filter(|id| id.0 != config.id);
    let mut unaddressed = others.filter(|id| gate.address(*id).is_none());
    unaddressed.next().map_or(Ok(()), |id| Err(NodeError::NoAddress { id: id.0 }))
}

/// Returns this node's durable membership record. A node without a record first waits until it has
/// bootstrapped or joined a cluster. Returns `None` after a shutdown request.
pub(super) async fn become_member(
    engine: &mut Engine<AnyDisk>,
    config: &NodeConfig,
    links: &Links,
    event_receiver: &mut mpsc::UnboundedReceiver<PeerEvent>,
) -> Result<Option<LocalMembership>, NodeError> {
    // A node with a stored membership record is already a member. A decoding error is impossible
    // here, because `new_gate` has already decoded the same record.
    if let Ok(Some(record)) = stored_membership(engine) {
        return Ok(Some(record));
    }
    let alone = links.founder.lock().bootstrap_alone();
    let record = match alone {
        Some(record) => {
            if links.me() != NodeId(1) {
                tracing::warn!(
                    node = %links.me(),
                    "bootstrapping a single-node cluster because --peers lists no other node; if \
                     this node belongs to another cluster, stop it, empty its data directory, and \
                     list all members in --peers"
                );
            }
            record
        }
        None => match next_event(config, links, event_receiver).await {
            Some(PeerEvent::Found(record)) => record,
            Some(PeerEvent::Fatal(refusal)) => return Err(refusal.into()),
            Some(PeerEvent::Stop) | None => return Ok(None),
        },
    };
    engine.set_application_meta(record.encode()).map_err(ReplicaError::from)?;
    links.become_member(&record);
    tracing::info!(cluster = %record.founding.cluster_id(), "this node is now a cluster member");
    Ok(Some(record))
}

/// Waits for the result of the handshakes. If no operator is expected to be watching, logs what the
/// node is waiting for whenever that changes.
async fn next_event(
    config: &NodeConfig,
    links: &Links,
    event_receiver: &mut mpsc::UnboundedReceiver<PeerEvent>,
) -> Option<PeerEvent> {
    if config.replace_wiped_after.is_none() && config.cluster_id.is_none() {
        return event_receiver.recv().await;
    }
    let mut logged = None;
    loop {
        if let Ok(event) = timeout(WAITING_CHECK, event_receiver.recv()).await {
            return event;
        }
        let reason = links.founder.lock().waiting_for();
        if let Some(reason) = reason.as_ref().filter(|_| reason != logged) {
            tracing::warn!("{reason}");
        }
        logged = reason;
    }
}
