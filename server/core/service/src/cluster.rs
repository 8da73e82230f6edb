//! Cluster administration for front ends: the member list, membership changes, alarms and hashes.
//!
//! [`Cluster`] reads this node's view and needs no permission; the front end decides who may see
//! it. [`Administrator`] changes the cluster, and only an administrator's
//! [`Handle`](crate::Handle) yields one. [`Upkeep`] is the background task of a node.
//!
//! Names, URLs, reservations and alarms are [cluster metadata](state::Metadata), so they create no
//! revisions. Raft's membership alone decides who is a member and who votes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use protocol::{Certainty, Error, ErrorCode, IfNotLeader, MemberRole, Response};
use raft::NodeId;
use replica::{Answer, Input, MemberReport, Proposal, Report, SpaceNeed};
use state::{
    CommandRef, Credential, Metadata, MetadataChange, MetadataKey, MetadataKind, Origin, Outcome,
    encode_command_ref, set_principal,
};
use tokio::time::{Instant, sleep};

use self::records::Record;
use crate::service::retry::{REQUEST_TIMEOUT, RETRY_INTERVAL, is_transient};
use crate::service::{Service, shutting_down};
use crate::write::reply_for;

mod administrator;
mod quorum;
mod records;
mod upkeep;

pub use self::administrator::{AdminError, Administrator, KeysHash};
pub use self::records::{Attributes, peer_address};
pub use self::upkeep::Upkeep;

/// How long a member list waits for the leader, or for a new node to announce its name and URLs,
/// before it is returned without that information.
pub const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// A member, or a node for which an ID is reserved.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The node ID.
    pub id: u64,
    /// The member's name and URLs. A member that has not announced its attributes has at most a
    /// peer URL.
    pub attributes: Attributes,
    /// Whether the member is meant to stay a learner. A member that becomes a voter once it has
    /// caught up is not a learner in this sense.
    pub is_learner: bool,
    /// The role in Raft's membership; `None` if the node has not joined yet.
    pub role: Option<MemberRole>,
    /// How long this node has been connected to the member; `None` if it is not connected. A node
    /// has always been connected to itself.
    pub connected_for: Option<Duration>,
    /// The `host:port` at which Kafka's clients reach the member, if it serves them.
    pub kafka_address: Option<String>,
}

/// The reason for an alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AlarmKind {
    /// The store has exceeded its quota, or the disk is full.
    NoSpace,
    /// A node's data is corrupt.
    Corrupt,
}

/// An active alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Alarm {
    /// The reason for the alarm.
    pub kind: AlarmKind,
    /// The node that the alarm concerns.
    pub node: u64,
}

impl Alarm {
    fn key(self) -> MetadataKey {
        let kind = match self.kind {
            AlarmKind::NoSpace => MetadataKind::NoSpaceAlarm,
            AlarmKind::Corrupt => MetadataKind::CorruptAlarm,
        };
        MetadataKey { kind, node: self.node }
    }

    fn of(MetadataKey { kind, node }: MetadataKey) -> Option<Alarm> {
        let alarms = [AlarmKind::NoSpace, AlarmKind::Corrupt].map(|kind| Alarm { kind, node });
        alarms.into_iter().find(|alarm| alarm.key().kind == kind)
    }
}

/// The progress and condition of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeCondition {
    /// The highest log index that the node knows to be committed.
    pub commit_index: u64,
    /// The highest log index that the node has applied.
    pub applied_index: u64,
    /// Whether the node is meant to stay a learner.
    pub is_learner: bool,
    /// The stored alarms, and a [`AlarmKind::NoSpace`] alarm for this node while a full disk
    /// rejects writes.
    pub alarms: Vec<Alarm>,
}

/// The author of a metadata change.
#[derive(Clone, Copy, Debug)]
enum Author {
    /// This node itself, which needs no permission.
    Node,
    /// A client, whose permission is checked when the change is applied. The user is 0 while access
    /// control is disabled.
    Client { user: u64, credential: Credential },
}

/// One node's view of its cluster.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    service: &'a Service,
}

impl<'a> Cluster<'a> {
    /// Creates the view of the node that runs `service`.
    pub fn of(service: &'a Arc<Service>) -> Cluster<'a> {
        Cluster { service }
    }

    /// Waits until this node has applied everything that was committed before the call. Retries
    /// during a leader election.
    pub async fn catch_up(self) -> Result<(), Error> {
        retry(self.service, || self.try_catch_up()).await
    }

    /// Like [`Cluster::catch_up`], but fails at once if this node has no leader.
    pub async fn try_catch_up(self) -> Result<(), Error> {
        let had_leader = self.service.has_leader();
        match self.service.timeout(REQUEST_TIMEOUT, self.service.call(Input::Read)).await {
            Some(Answer::Error(error))
                if had_leader
                    && matches!(error.code, ErrorCode::NotLeader | ErrorCode::Unavailable) =>
            {
                Err(Error { code: ErrorCode::LeadershipLost, ..error })
            }
            Some(Answer::Error(error)) => Err(self.service.final_error(error)),
            Some(_) => Ok(()),
            None => Err(self.service.final_error(timed_out(Certainty::NotDone))),
        }
    }

    /// Fails unless this node can serve stale reads.
    pub fn check_loaded(self) -> Result<(), Error> {
        let state = self.service.replica.read_state();
        if self.service.is_known(&state) && !state.is_quarantined() {
            return Ok(());
        }
        Err(Error::not_done(ErrorCode::Unavailable, "this node has not loaded its state yet"))
    }

    /// Lists the members and the reserved nodes by ID, from this node's applied state. A member
    /// whose removal is committed is omitted.
    pub async fn members(self) -> Result<Vec<Member>, Error> {
        self.check_loaded()?;
        // Read the metadata before the membership. A reservation is deleted after its node has
        // joined, so in this order a joining node appears in at least one of the two.
        let metadata = self.metadata();
        let report = self.report().await?;
        let staying = report.members.iter().filter(|member| member.role != MemberRole::Leaving);
        let mut members: Vec<Member> = staying.map(|it| self.describe(it, &metadata)).collect();
        for (id, is_learner, peer_urls) in records::reservations(&metadata) {
            if !report.members.iter().any(|joined| joined.member.id.0 == id) {
                let attributes = Attributes { peer_urls, ..Attributes::default() };
                members.push(Member {
                    id,
                    attributes,
                    is_learner,
                    role: None,
                    connected_for: None,
                    kafka_address: None,
                });
            }
        }
        members.sort_unstable_by_key(|member| member.id);
        Ok(members)
    }

    /// Like [`Cluster::members`], but first lets a new node announce itself. etcd's clients treat a
    /// member without a name as unstarted, and remove it from their endpoints.
    pub async fn members_once_announced(self) -> Result<Vec<Member>, Error> {
        let deadline = Instant::now() + MEMBER_LIST_TIMEOUT;
        let is_unnamed = |it: &Member| it.id == self.service.node && it.attributes.name.is_empty();
        loop {
            let members = self.members().await?;
            if !members.iter().any(is_unnamed) || Instant::now() >= deadline {
                return Ok(members);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reports this node's progress and alarms.
    pub async fn condition(self) -> Result<NodeCondition, Error> {
        let (report, node) = (self.report().await?, self.service.node);
        let mut alarms = self.stored_alarms();
        let disk_full = Alarm { kind: AlarmKind::NoSpace, node };
        if report.refuses_data && !alarms.contains(&disk_full) {
            alarms.push(disk_full);
        }
        let is_learner =
            |it: &MemberReport| it.member.id.0 == node && it.role == MemberRole::Learner;
        Ok(NodeCondition {
            commit_index: report.status.commit_index,
            applied_index: report.status.applied_index,
            is_learner: report.members.iter().any(is_learner),
            alarms,
        })
    }

    /// Lists the alarms that stay active until an administrator clears them. Without alarms, this
    /// costs one atomic load.
    #[inline]
    pub fn stored_alarms(self) -> Vec<Alarm> {
        if !self.service.replica.signals.has_alarm.load(Ordering::Acquire) {
            return Vec::new();
        }
        let state = self.service.replica.read_state();
        state.metadata().iter().filter_map(|(key, _)| Alarm::of(key)).collect()
    }

    /// The size of all keys and values, including the retained history, in bytes.
    pub fn data_bytes(self) -> u64 {
        self.service.replica.read_state().data_bytes()
    }

    /// The data size that counts against a quota, in bytes. The history is excluded during the few
    /// seconds between a client's compaction and the freeing of that history, so that the client
    /// can write again at once.
    pub fn charged_bytes(self) -> u64 {
        let state = self.service.replica.read_state();
        let is_shrinking =
            state.hidden_below() > Some(state.oldest_revision()) || state.untrimmed() > 0;
        if is_shrinking { state.current_bytes() } else { state.data_bytes() }
    }

    /// Raises a [`AlarmKind::NoSpace`] alarm on behalf of this node.
    pub async fn raise_no_space(self) -> Result<(), Error> {
        let alarm = Alarm { kind: AlarmKind::NoSpace, node: self.service.node };
        self.set(Author::Node, alarm.key(), MetadataChange::Put(&[])).await.map(drop)
    }

    async fn report(self) -> Result<Box<Report>, Error> {
        self.service.report().await.ok_or_else(shutting_down)
    }

    fn metadata(self) -> Metadata {
        self.service.replica.read_state().metadata().clone()
    }

    fn describe(self, report: &MemberReport, metadata: &Metadata) -> Member {
        let (member, id) = (report.member, report.member.id.0);
        let mut attributes = records::attributes(metadata, member).unwrap_or_default();
        if let Some(record) = Record::of_member(metadata, MetadataKind::PeerUrls, member) {
            attributes.peer_urls = record.texts;
        } else if attributes.peer_urls.is_empty() {
            attributes.peer_urls.extend(self.derived_peer_url(member.id, metadata));
        }
        let connected_for = if id == self.service.node {
            Some(Duration::MAX)
        } else {
            report.connected_for.map(|micros| Duration::from_micros(micros.0))
        };
        let (role, is_learner) = (Some(report.role), report.role == MemberRole::Learner);
        let kafka = Record::of_member(metadata, MetadataKind::KafkaAddress, member);
        let kafka_address = kafka.and_then(|record| record.texts.into_iter().next());
        Member { id, attributes, is_learner, role, connected_for, kafka_address }
    }

    /// Builds a peer URL for a member that has not announced a peer URL, from the member's peer
    /// address and the scheme of this node's own peer URL.
    fn derived_peer_url(self, id: NodeId, metadata: &Metadata) -> Option<String> {
        let gate = self.service.gate.lock();
        let own = records::attributes(metadata, gate.me()).unwrap_or_default();
        let is_tls = own.peer_urls.iter().any(|url| url.starts_with("https:"));
        let address = gate.nodes().addresses.remove(&id).filter(|address| !address.is_empty())?;
        Some(format!("{}://{address}", if is_tls { "https" } else { "http" }))
    }

    /// Changes a metadata record, and returns whether the record existed before.
    async fn set(
        self,
        author: Author,
        key: MetadataKey,
        change: MetadataChange<&[u8]>,
    ) -> Result<bool, Error> {
        let by_node = matches!(author, Author::Node);
        let command = CommandRef::SetMetadata { key, change, by_node };
        let checked = command.check(Origin::NONE);
        checked.map_err(|error| Error::not_done(ErrorCode::BadRequest, error.to_string()))?;
        let mut bytes = BytesMut::new();
        encode_command_ref(Origin::NONE, &command, &mut bytes);
        if let Author::Client { user: user @ 1.., credential } = author {
            set_principal(user, credential, &mut bytes);
        }
        let (bytes, level) = (bytes.freeze(), command.level());
        retry(self.service, || self.propose(bytes.clone(), level)).await
    }

    async fn propose(self, command: Bytes, level: u16) -> Result<bool, Error> {
        // Allow metadata changes on a full disk. The metadata table is small and bounded, and
        // operators need to change it most when a disk is full.
        let (room, if_not_leader) = (SpaceNeed::Frees, IfNotLeader::Relay);
        let answer = self.service.call(|reply_to| {
            Input::Propose(Proposal {
                reply_to,
                if_not_leader,
                command,
                room,
                wait: None,
                level,
                party: 0,
            })
        });
        match self.service.timeout(REQUEST_TIMEOUT, answer).await {
            Some(Answer::Outcome(outcome)) => existed(outcome),
            Some(Answer::Error(error)) => Err(error),
            Some(other) => unreachable!("{other:?} answers a command"),
            None => Err(timed_out(Certainty::Unknown)),
        }
    }
}

/// Repeats a request for up to the extended [`REQUEST_TIMEOUT`] while it fails without effect for a
/// transient reason, such as an election or another membership change in progress.
async fn retry<T, F>(service: &Service, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(error)
                if is_transient(service, &error)
                    && start.elapsed() < service.extend(REQUEST_TIMEOUT) =>
            {
                sleep(RETRY_INTERVAL).await;
            }
            result => return result.map_err(|error| service.final_error(error)),
        }
    }
}

/// Returns whether the metadata record existed before the change, or the error if the change was
/// rejected.
fn existed(outcome: Outcome) -> Result<bool, Error> {
    if let Outcome::MetadataSet { existed } = outcome {
        return Ok(existed);
    }
    let Response::Error(error) = reply_for(outcome) else {
        unreachable!("{outcome:?} answers a metadata change")
    };
    Err(error)
}

fn timed_out(certainty: Certainty) -> Error {
    let error = Error::not_done(ErrorCode::Unavailable, "the cluster did not respond in time");
    Error { certainty, ..error }
}
