//! The operations that need an administrator: membership changes, leadership transfer, alarms and
//! hashes.
//!
//! A node can be added only while it runs, because the membership records its incarnation. So
//! [`Administrator::reserve_member`] only reserves an ID, and the leader's
//! [`Upkeep`](super::Upkeep) admits the node when it asks to join. The quorum therefore never
//! depends on a node that has not started.

use std::sync::Arc;
use std::time::Duration;

use protocol::{Certainty, Error, ErrorCode, MemberChange, MemberRole, MemberStatus, PeerState};
use raft::{LEARNERS_MAX, NodeId, VOTERS_MAX};
use replica::{Answer, Input, MembersRequest};
use state::{ADMINISTRATOR, Credential, MetadataChange, MetadataKey, MetadataKind, Permission};
use state::{RESERVED_KEYS, State};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::quorum::{self, Risk};
use super::records::{Attributes, Record, peer_address};
use super::{Alarm, Author, Cluster, Member, retry, timed_out};
use crate::access::authorizer::restoring::check_restored;
use crate::authenticator::authentication_required;
use crate::read::revision_error;
use crate::service::retry::{REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::service::{Service, shutting_down};

/// How long a promotion waits for the learner to catch up before the promotion is rejected.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of changes that are hashed before other tasks get to run.
const HASHED_CHANGES: usize = 4_096;

/// The reason why an administrative operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdminError {
    /// No member or reserved node has the ID.
    #[error("no member has this ID")]
    UnknownMember,
    /// The list of peer URLs is empty, or a URL is malformed.
    #[error("a peer URL must have the form http://HOST:PORT or https://HOST:PORT")]
    InvalidUrls,
    /// Another member has one of the peer URLs.
    #[error("another member has this peer URL")]
    UrlInUse,
    /// The cluster has reached its limit of learners.
    #[error("the cluster has reached its limit of {LEARNERS_MAX} learners")]
    TooManyLearners,
    /// After the change, too few voters would have joined to form a quorum.
    #[error("too few voters have started to form a quorum after the change")]
    NotEnoughStarted,
    /// After the change, too few voters would be connected to form a quorum.
    #[error("too few voters are connected to form a quorum after the change")]
    Unhealthy,
    /// The member to promote is not a learner.
    #[error("the member is not a learner")]
    NotLearner,
    /// The learner to promote has not caught up with the leader.
    #[error("the learner has not caught up with the leader")]
    LearnerLagging,
    /// The target of a leadership transfer is not a voter.
    #[error("the member is not a voter")]
    NotVoter,
    /// Only the leader can transfer leadership.
    #[error("this node is not the leader")]
    NotLeader,
    /// The leader rejected the request, or the cluster is unavailable.
    #[error(transparent)]
    Service(#[from] Error),
}

impl From<Risk> for AdminError {
    fn from(risk: Risk) -> AdminError {
        match risk {
            Risk::NotStarted => AdminError::NotEnoughStarted,
            Risk::NotConnected => AdminError::Unhealthy,
        }
    }
}

/// The hash of all keys at one revision, which is equal on all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeysHash {
    /// The hash of the keys with their values, revisions, versions and expiry.
    pub hash: u128,
    /// The revision that was hashed.
    pub revision: u64,
    /// The revision of the last compaction by an etcd client, if any.
    pub hidden_below: Option<u64>,
}

/// Proof that a client may administer the cluster. It is valid for one request.
pub struct Administrator {
    service: Arc<Service>,
    author: Author,
}

impl Administrator {
    /// Creates the administrative interface for a client.
    ///
    /// Requires: the client with this user ID and credential is an administrator.
    pub(crate) fn new(service: Arc<Service>, user: u64, credential: Credential) -> Administrator {
        Administrator { service, author: Author::Client { user, credential } }
    }

    /// Reserves an ID for a node that will join from one of `peer_urls`, and returns the node.
    ///
    /// A majority of the future voters must have been connected to this node for `stable`.
    pub async fn reserve_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
        stable: Duration,
    ) -> Result<Member, AdminError> {
        let value = Record { tag: is_learner.into(), texts: peer_urls.clone() }.encode();
        loop {
            let members = self.current_members().await?;
            check_peer_urls(&peer_urls, &members)?;
            check_limit(&members, is_learner)?;
            quorum::check_add(&members, is_learner, stable)?;
            let id = self.unused_id(&members)?;
            // If the reservation already exists, a concurrent request has taken the ID, so try
            // again with another ID.
            if !self.set(MetadataKind::Reservation, id, MetadataChange::Create(&value)).await? {
                let attributes = Attributes { peer_urls, ..Attributes::default() };
                return Ok(Member {
                    id,
                    attributes,
                    is_learner,
                    role: None,
                    connected_for: None,
                    kafka_address: None,
                });
            }
        }
    }

    /// Removes a member or cancels a reservation, and returns the remaining members.
    ///
    /// A majority of the remaining voters must have been connected to this node for `stable`.
    pub async fn remove_member(
        &self,
        id: u64,
        stable: Duration,
    ) -> Result<Vec<Member>, AdminError> {
        let mut members = self.current_members().await?;
        quorum::check_remove(&members, find(&members, id)?, stable)?;
        // Retire the ID first, so that no later reservation reuses it. This is harmless if the
        // removal fails.
        self.set(MetadataKind::Retired, id, MetadataChange::Put(&[])).await?;
        self.set(MetadataKind::Reservation, id, MetadataChange::Delete).await?;
        // Ask the leader even for a reserved node, because the node may have just been admitted.
        self.request(MembersRequest::ChangeViaLeader(MemberChange::Remove { node: id })).await?;
        let removed = self.wait_for(id, REQUEST_TIMEOUT, |member| member.is_none()).await;
        // If this node has removed itself, it stops and cannot list the members. Check the last
        // member list that it knew instead.
        let has_left = || {
            let gate = self.service.gate.lock();
            gate.view().is_some_and(|view| view.roster.get(NodeId(id)).is_none())
        };
        if removed != Ok(true) && !has_left() {
            return Err(removed.err().unwrap_or_else(|| timed_out(Certainty::Unknown)).into());
        }
        members.retain(|member| member.id != id);
        Ok(members)
    }

    /// Replaces the peer URLs of a member or a reserved node. Peers dial the first URL when they
    /// cannot reach a member at its earlier addresses.
    pub async fn update_member(&self, id: u64, peer_urls: Vec<String>) -> Result<(), AdminError> {
        let mut members = self.current_members().await?;
        let is_learner = find(&members, id)?.is_learner;
        members.retain(|member| member.id != id);
        check_peer_urls(&peer_urls, &members)?;
        let report = self.cluster().report().await?;
        let (kind, tag) = match report.members.iter().find(|joined| joined.member.id.0 == id) {
            Some(joined) => (MetadataKind::PeerUrls, joined.member.incarnation),
            None => (MetadataKind::Reservation, is_learner.into()),
        };
        let value = Record { tag, texts: peer_urls }.encode();
        self.set(kind, id, MetadataChange::Put(&value)).await?;
        Ok(())
    }

    /// Promotes a learner that has caught up with the leader.
    pub async fn promote_member(&self, id: u64) -> Result<(), AdminError> {
        let members = self.current_members().await?;
        let member = find(&members, id)?;
        if !member.is_learner {
            return Err(AdminError::NotLearner);
        }
        if member.role.is_none() || !self.catches_up(id).await {
            return Err(AdminError::LearnerLagging);
        }
        self.request(MembersRequest::ChangeViaLeader(MemberChange::Promote { node: id })).await?;
        let is_promoted = |member: Option<&Member>| member.is_some_and(|it| !it.is_learner);
        if !self.wait_for(id, REQUEST_TIMEOUT, is_promoted).await? {
            return Err(timed_out(Certainty::Unknown).into());
        }
        // The promotion is committed, but the leader makes the member a voter only after further
        // checks. Wait until the member is a voter, so that the client's next request can rely on
        // its vote.
        let votes =
            |member: Option<&Member>| member.and_then(|it| it.role) == Some(MemberRole::Voter);
        self.wait_for(id, CATCH_UP_TIMEOUT, votes).await?;
        Ok(())
    }

    /// Transfers this node's leadership to a voter, and waits until that voter leads.
    pub async fn transfer_leadership(&self, target: u64) -> Result<(), AdminError> {
        if !self.service.clients.is_led_by(self.service.node) {
            return Err(AdminError::NotLeader);
        }
        let members = self.current_members().await?;
        if !members.iter().any(|it| it.id == target && it.role == Some(MemberRole::Voter)) {
            return Err(AdminError::NotVoter);
        }
        self.request(MembersRequest::Transfer(Some(target))).await?;
        let mut leader = self.service.leader_changes();
        let leads = leader.wait_for(|leader| leader.as_ref().is_some_and(|it| it.node == target));
        let has_moved = self
            .service
            .timeout(REQUEST_TIMEOUT, leads)
            .await
            .is_some_and(|changed| changed.is_ok());
        if has_moved { Ok(()) } else { Err(timed_out(Certainty::Unknown).into()) }
    }

    /// Activates an alarm. The alarm stays active until [`Administrator::clear_alarm`].
    pub async fn raise_alarm(&self, alarm: Alarm) -> Result<(), Error> {
        self.cluster().set(self.author, alarm.key(), MetadataChange::Put(&[])).await.map(drop)
    }

    /// Deactivates an alarm, and returns whether it was active.
    pub async fn clear_alarm(&self, alarm: Alarm) -> Result<bool, Error> {
        self.cluster().set(self.author, alarm.key(), MetadataChange::Delete).await
    }

    /// Waits until this node has freed the compacted history. No defragmentation needs to be
    /// started, because the log's garbage collection reclaims disk space continuously.
    pub async fn finish_compaction(&self) -> Result<(), Error> {
        self.poll_state(|state| (state.untrimmed() == 0).then_some(())).await
    }

    /// Returns the hash of this node's whole state, and the revision of that state. The hash is
    /// equal on nodes that have applied the same log entries. The call waits for the purge of a large
    /// delete, because it would otherwise visit the unpurged keys under the state lock.
    pub async fn hash_state(&self) -> Result<(u128, u64), Error> {
        let read = |state: &State| check_restored(state).map(|()| (state.hash(), state.revision()));
        self.poll_state(|state| (state.unpurged() == 0).then(|| read(state))).await?
    }

    /// Hashes the keys that etcd clients can read, at a revision; 0 selects the current revision.
    /// The cost is proportional to the number of reserved keys and later changes, which are
    /// processed without the state lock.
    /// Like [`Self::hash_state`], the call waits for the purge of a large delete.
    pub async fn hash_keys(&self, revision: u64) -> Result<KeysHash, Error> {
        let read = |state: &State| {
            check_restored(state)?;
            let revision = state.visible(revision).map_err(|error| revision_error(&error))?;
            let hidden_below = state.hidden_below();
            let keys = KeysHash { hash: state.hash_keys(), revision, hidden_below };
            Ok::<_, Error>((
                keys,
                state.reserved_keys(),
                state.change_slice(revision.into(), usize::MAX),
            ))
        };
        let (mut keys, reserved, later) =
            self.poll_state(|state| (state.unpurged() == 0).then(|| read(state))).await??;
        let differences = reserved.hashes().chain(later.hash_differences(Some(RESERVED_KEYS)));
        for (count, difference) in differences.enumerate() {
            keys.hash = keys.hash.wrapping_sub(difference);
            if (count + 1) % HASHED_CHANGES == 0 {
                yield_now().await;
            }
        }
        Ok(keys)
    }

    /// Polls this node's state until `look` returns a value. Meanwhile, the purge of a large delete
    /// runs at full speed.
    async fn poll_state<T>(&self, look: impl Fn(&State) -> Option<T>) -> Result<T, Error> {
        let deadline = Instant::now() + self.service.extend(REQUEST_TIMEOUT);
        loop {
            let found = look(&self.service.replica.read_state());
            if let Some(found) = found {
                return self.check_author(&self.service.replica.read_state()).map(|()| found);
            }
            if Instant::now() >= deadline {
                return Err(timed_out(Certainty::NotDone));
            }
            self.service.inbox.push(Input::FinishPurge);
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn cluster(&self) -> Cluster<'_> {
        Cluster::of(&self.service)
    }

    async fn current_members(&self) -> Result<Vec<Member>, Error> {
        self.cluster().catch_up().await?;
        self.check_author(&self.service.replica.read_state())?;
        self.cluster().members().await
    }

    /// Fails unless the client is still an administrator in `state`. The state machine checks neither
    /// membership changes nor hashes, so this check must follow every wait.
    fn check_author(&self, state: &State) -> Result<(), Error> {
        let Author::Client { user, credential } = self.author else { return Ok(()) };
        let access_control = state.access_control();
        if !access_control.is_enforced() || user == ADMINISTRATOR {
            Ok(())
        } else if !access_control.user_exists(user) || !access_control.is_valid(credential) {
            Err(authentication_required())
        } else if access_control.permits(user, &Permission::ADMIN) {
            Ok(())
        } else {
            let message = "permission denied: the user is no longer an administrator";
            Err(Error::not_done(ErrorCode::PermissionDenied, message))
        }
    }

    /// Returns an ID above those of all members, reservations and removed members.
    fn unused_id(&self, members: &[Member]) -> Result<u64, Error> {
        let metadata = self.cluster().metadata();
        let retired = metadata.of_kind(MetadataKind::Retired).map(|(id, _)| id);
        let highest = members.iter().map(|member| member.id).chain(retired).max();
        highest.unwrap_or(0).checked_add(1).ok_or_else(|| {
            let message = "no higher node ID is left; add the node with `holdfast member add`";
            Error::not_done(ErrorCode::BadRequest, message)
        })
    }

    async fn set(
        &self,
        kind: MetadataKind,
        node: u64,
        change: MetadataChange<&[u8]>,
    ) -> Result<bool, Error> {
        self.cluster().set(self.author, MetadataKey { kind, node }, change).await
    }

    /// Asks the leader for a membership change or a leadership transfer.
    async fn request(&self, ask: MembersRequest) -> Result<(), Error> {
        retry(&self.service, || async {
            self.service.catch_up().await?;
            self.check_author(&self.service.replica.read_state())?;
            let nodes = self.service.gate.lock().nodes();
            let answer = self.service.call(|reply_to| Input::Members { reply_to, ask, nodes });
            if let Answer::Error(error) = answer.await { Err(error) } else { Ok(()) }
        })
        .await
    }

    /// Waits up to `limit` until this node's view of member `id` satisfies `is_done`. Returns false
    /// on a timeout.
    async fn wait_for(
        &self,
        id: u64,
        limit: Duration,
        is_done: impl Fn(Option<&Member>) -> bool,
    ) -> Result<bool, Error> {
        let deadline = Instant::now() + self.service.extend(limit);
        loop {
            // Report a failure here as an unknown outcome, because the leader has already accepted
            // the change.
            let members = self.cluster().members().await;
            let members =
                members.map_err(|_| Error { certainty: Certainty::Unknown, ..shutting_down() })?;
            let is_done = is_done(members.iter().find(|member| member.id == id));
            if is_done || Instant::now() >= deadline {
                return Ok(is_done);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits briefly for the leader to report that a learner has nearly all of the log.
    async fn catches_up(&self, id: u64) -> bool {
        let is_current = |MemberStatus { peer, in_doubt, .. }: &MemberStatus| {
            let is_streaming = peer.connected && peer.state == PeerState::Replicate && !in_doubt;
            peer.node == id && is_streaming && peer.lag_entries <= peer.match_index / 9
        };
        let caught_up = async {
            while !self.service.members().await.is_some_and(|it| it.members.iter().any(is_current))
            {
                sleep(RETRY_INTERVAL).await;
            }
        };
        self.service.timeout(CATCH_UP_TIMEOUT, caught_up).await.is_some()
    }
}

fn find(members: &[Member], id: u64) -> Result<&Member, AdminError> {
    members.iter().find(|member| member.id == id).ok_or(AdminError::UnknownMember)
}

/// Checks that the URLs are well formed, and that no URL has the same address as a member in
/// `others`.
fn check_peer_urls(urls: &[String], others: &[Member]) -> Result<(), AdminError> {
    let addresses: Option<Vec<&str>> = urls.iter().map(|url| peer_address(url)).collect();
    let addresses = addresses.filter(|all| !all.is_empty()).ok_or(AdminError::InvalidUrls)?;
    let used = others.iter().flat_map(|member| &member.attributes.peer_urls);
    if used.filter_map(|url| peer_address(url)).any(|address| addresses.contains(&address)) {
        return Err(AdminError::UrlInUse);
    }
    Ok(())
}

/// Checks that the cluster has room for one more learner or voter.
fn check_limit(members: &[Member], is_learner: bool) -> Result<(), AdminError> {
    let count = members.iter().filter(|member| member.is_learner == is_learner).count();
    if is_learner && count >= LEARNERS_MAX {
        return Err(AdminError::TooManyLearners);
    }
    if !is_learner && count >= VOTERS_MAX {
        let message = format!("the cluster has reached its limit of {VOTERS_MAX} voters");
        return Err(Error::not_done(ErrorCode::BadRequest, message).into());
    }
    Ok(())
}
