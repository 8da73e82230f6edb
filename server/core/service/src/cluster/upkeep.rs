//! The background task that keeps the cluster metadata consistent with the membership.
//!
//! Each round compares the metadata with the membership and this node's configuration, and corrects
//! any difference. A failed step therefore needs no handling: the next round repeats the step. A
//! cluster without attributes and reservations gets no log entries from this task.

use std::sync::Arc;
use std::time::Duration;

use protocol::{Error, MemberChange};
use raft::NodeId;
use replica::membership::{Member, MemberTable};
use replica::{Answer, Input, MembersRequest};
use state::{Metadata, MetadataChange, MetadataKey, MetadataKind, State};
use tokio::time::sleep;
use znode::{Scheme, decode_acl, keys};

use super::records::{self, Attributes, Record, peer_address};
use super::{Author, Cluster};
use crate::clients::closed;
use crate::service::Service;
use crate::service::retry::RETRY_INTERVAL;

/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// The first rounds follow each other quickly, so that a starting node announces itself promptly.
const STARTUP_ROUNDS: u64 = 250;
/// The number of ACL keys that a round examines. Equal ACLs are stored once, so few keys belong to
/// ACLs that name no identity.
const ACL_KEYS_MAX: usize = 256;

/// Announces this node's attributes, and passes updated peer URLs to the peer transport. On the
/// leader, also admits reserved nodes and deletes the records of former members. Warns about
/// ACLs that other ports bypass.
pub struct Upkeep {
    service: Arc<Service>,
    attributes: Option<Attributes>,
    kafka_address: Option<String>,
}

impl Upkeep {
    /// Creates the upkeep task of a node. If `attributes` is `None`, the task deletes any
    /// attributes that the node announced earlier.
    pub fn new(service: Arc<Service>, attributes: Option<Attributes>) -> Upkeep {
        Upkeep { service, attributes, kafka_address: None }
    }

    /// Sets the `host:port` that the task announces to Kafka's clients.
    #[must_use]
    pub fn with_kafka_address(self, kafka_address: Option<String>) -> Upkeep {
        Upkeep { kafka_address, ..self }
    }

    /// Runs rounds until the replica stops or fails.
    pub async fn run(self) {
        let mut closing = self.service.closing();
        let mut has_warned = false;
        for round in 0_u64.. {
            has_warned = self.warn_about_acls(has_warned);
            if let Err(error) = self.round().await {
                tracing::debug!(%error, "cannot update the cluster metadata yet");
            }
            tokio::select! {
                () = sleep(if round < STARTUP_ROUNDS { RETRY_INTERVAL } else { PAUSE }) => {}
                _ = closed(&mut closing) => return,
            }
        }
    }

    /// Runs one round of comparing and correcting the cluster metadata.
    pub async fn round(&self) -> Result<(), Error> {
        let cluster = Cluster::of(&self.service);
        if cluster.check_loaded().is_err() {
            return Ok(());
        }
        // Read the metadata before the member list, so that the list includes every member that has
        // a metadata record.
        let metadata = cluster.metadata();
        let (me, roster) = {
            let gate = self.service.gate.lock();
            (gate.me(), gate.view().map_or_default(|view| view.roster.clone()))
        };
        self.publish_moved(&metadata, &roster);
        if roster.get(me.id).is_some() {
            self.announce(&metadata, me).await?;
            self.announce_kafka_address(&metadata, me).await?;
        }
        if self.service.clients.is_led_by(me.id.0) {
            self.delete_obsolete(&metadata, &roster).await?;
            // Read the metadata again, because a reservation may have been canceled meanwhile.
            self.admit_reserved(&cluster.metadata(), &roster).await?;
        }
        Ok(())
    }

    /// Warns once while znodes have restrictive ACLs and authentication is disabled. Returns whether
    /// the warning has been logged.
    fn warn_about_acls(&self, has_warned: bool) -> bool {
        let state = self.service.replica.read_state();
        if state.access_control().is_enforced() || !self.service.is_known(&state) {
            return false;
        }
        let must_warn = !has_warned && has_restrictive_acl(&state);
        if must_warn {
            tracing::warn!(
                "znodes have restrictive ACLs, but authentication is disabled: every client of \
                 the native port can take a backup with all znodes; enable authentication, or \
                 restrict access to that port"
            );
        }
        has_warned || must_warn
    }

    fn publish_moved(&self, metadata: &Metadata, roster: &MemberTable) {
        let moved = roster.members().iter().filter_map(|info| {
            let record = Record::of_member(metadata, MetadataKind::PeerUrls, info.member)?;
            Some((info.member.id, peer_address(record.texts.first()?)?.to_owned()))
        });
        self.service.gate.lock().set_moved(moved.collect());
    }

    async fn announce(&self, metadata: &Metadata, me: Member) -> Result<(), Error> {
        let wanted = self.attributes.as_ref().map(|it| Record::announcement(me, it).encode());
        if metadata.get(MetadataKind::Attributes, me.id.0) == wanted.as_deref() {
            return Ok(());
        }
        // If this node restarted with different peer URLs, delete any URLs that an operator set
        // with `update_member`, so that they do not override the new configuration.
        let announced = records::attributes(metadata, me);
        if let Some((old, new)) = announced.as_ref().zip(self.attributes.as_ref())
            && old.peer_urls != new.peer_urls
        {
            self.set(MetadataKind::PeerUrls, me.id.0, MetadataChange::Delete).await?;
        }
        let change = wanted.as_deref().map_or(MetadataChange::Delete, MetadataChange::Put);
        self.set(MetadataKind::Attributes, me.id.0, change).await
    }

    async fn announce_kafka_address(&self, metadata: &Metadata, me: Member) -> Result<(), Error> {
        let kind = MetadataKind::KafkaAddress;
        let record = |address| Record { tag: me.incarnation, texts: vec![address] }.encode();
        let wanted = self.kafka_address.clone().map(record);
        let is_possible = self.service.replica.read_state().level() >= kind.level();
        if !is_possible || metadata.get(kind, me.id.0) == wanted.as_deref() {
            return Ok(());
        }
        let change = wanted.as_deref().map_or(MetadataChange::Delete, MetadataChange::Put);
        self.set(kind, me.id.0, change).await
    }

    async fn delete_obsolete(
        &self,
        metadata: &Metadata,
        roster: &MemberTable,
    ) -> Result<(), Error> {
        let highest_retired = metadata.of_kind(MetadataKind::Retired).last().map(|(node, _)| node);
        for (MetadataKey { kind, node }, _) in metadata.iter() {
            let is_member = roster.get(NodeId(node)).is_some();
            let is_obsolete = match kind {
                MetadataKind::Attributes
                | MetadataKind::PeerUrls
                | MetadataKind::Priority
                | MetadataKind::Retention
                | MetadataKind::KafkaAddress => !is_member,
                MetadataKind::Reservation => is_member,
                MetadataKind::Retired => Some(node) != highest_retired,
                MetadataKind::NoSpaceAlarm | MetadataKind::CorruptAlarm => false,
            };
            if is_obsolete {
                if kind == MetadataKind::Attributes {
                    // Retire the ID, which a removal through the native protocol has not done.
                    self.set(MetadataKind::Retired, node, MetadataChange::Put(&[])).await?;
                }
                self.set(kind, node, MetadataChange::Delete).await?;
            }
        }
        Ok(())
    }

    /// Adds each node that waits to join with a reserved ID and one of the reserved addresses.
    async fn admit_reserved(&self, metadata: &Metadata, roster: &MemberTable) -> Result<(), Error> {
        for (node, is_learner, peer_urls) in records::reservations(metadata) {
            let nodes = self.service.gate.lock().nodes();
            let is_reserved =
                |address| peer_urls.iter().any(|url| peer_address(url) == Some(address));
            let mut joining = nodes.joining.iter().filter(|info| info.member.id.0 == node);
            let is_waiting = joining.any(|info| is_reserved(info.address.as_str()));
            if !is_waiting || roster.get(NodeId(node)).is_some() {
                continue;
            }
            let ask = MembersRequest::Change(MemberChange::Add { node, votes: !is_learner });
            let answer = self.service.call(|reply_to| Input::Members { reply_to, ask, nodes });
            if let Answer::Error(error) = answer.await {
                return Err(error);
            }
            tracing::info!(node, is_learner, "admitting a node for which an ID was reserved");
        }
        Ok(())
    }

    async fn set(
        &self,
        kind: MetadataKind,
        node: u64,
        change: MetadataChange<&[u8]>,
    ) -> Result<(), Error> {
        let key = MetadataKey { kind, node };
        Cluster::of(&self.service).set(Author::Node, key, change).await.map(drop)
    }
}

/// Returns whether the ACL of a znode names an identity.
fn has_restrictive_acl(state: &State) -> bool {
    let (start, end) = keys::all_acls();
    state.scan(&start, Some(&end)).take(ACL_KEYS_MAX).any(|(key, _)| {
        let entries = decode_acl(keys::acl_entry_of(&key.bytes()));
        entries.iter().any(|entry| entry.scheme != Scheme::World)
    })
}
