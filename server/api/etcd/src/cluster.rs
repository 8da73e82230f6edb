//! The Cluster service: the member list and membership changes.
//!
//! A member's ID is its holdfast node ID. `MemberAdd` reserves an ID and lists the node as
//! unstarted; the node counts toward no quorum until it has joined and caught up.

use etcd_api::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use service::auth::AuthError;
use service::cluster::{self, AdminError, Administrator, Attributes, Cluster};

use crate::call::Call;
use crate::errors;
use crate::status::Status;

/// The revision in the header of a Cluster response. etcd leaves it unset.
const NO_REVISION: u64 = 0;

pub(crate) async fn member_list(
    call: Call,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        Cluster::of(call.service()).catch_up().await?;
    }
    call.require_user().await?;
    let members = Cluster::of(call.service()).members_once_announced().await?;
    let members = members.into_iter().map(member_of).collect();
    Ok(MemberListResponse { members, header: call.header(NO_REVISION) })
}

pub(crate) async fn member_add(
    call: Call,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let MemberAddRequest { peer_urls, is_learner } = request;
    let (administrator, stable) = (administrator(&call).await?, call.options().reconfig_stable);
    let added = administrator.reserve_member(peer_urls, is_learner, stable).await?;
    let (member, members) = (Some(member_of(added)), members(&call).await?);
    Ok(MemberAddResponse { header: call.header(NO_REVISION), member, members })
}

pub(crate) async fn member_remove(
    call: Call,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    let (administrator, stable) = (administrator(&call).await?, call.options().reconfig_stable);
    let remaining = administrator.remove_member(request.id, stable).await?;
    let members = remaining.into_iter().map(member_of).collect();
    Ok(MemberRemoveResponse { header: call.header(NO_REVISION), members })
}

pub(crate) async fn member_update(
    call: Call,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    administrator(&call).await?.update_member(request.id, request.peer_urls).await?;
    Ok(MemberUpdateResponse { members: members(&call).await?, header: call.header(NO_REVISION) })
}

pub(crate) async fn member_promote(
    call: Call,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    administrator(&call).await?.promote_member(request.id).await?;
    Ok(MemberPromoteResponse { members: members(&call).await?, header: call.header(NO_REVISION) })
}

/// Grants access to the service's administrative operations, if the client is an administrator.
pub(crate) async fn administrator(call: &Call) -> Result<Administrator, Status> {
    call.require_admin().await?;
    call.retry_auth(|| async {
        let mut handle = call.identity().await?.connect(call.service());
        handle.administrator().map_err(AuthError::Service)
    })
    .await
}

async fn members(call: &Call) -> Result<Vec<Member>, Status> {
    Ok(Cluster::of(call.service()).members().await?.into_iter().map(member_of).collect())
}

fn member_of(member: cluster::Member) -> Member {
    let Attributes { name, peer_urls, client_urls } = member.attributes;
    Member { id: member.id, name, peer_urls, client_urls, is_learner: member.is_learner }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Status {
        match error {
            AdminError::UnknownMember => errors::MEMBER_NOT_FOUND,
            AdminError::InvalidUrls => errors::MEMBER_BAD_URLS,
            AdminError::UrlInUse => errors::PEER_URL_EXIST,
            AdminError::TooManyLearners => errors::TOO_MANY_LEARNERS,
            AdminError::NotEnoughStarted => errors::MEMBER_NOT_ENOUGH_STARTED,
            AdminError::Unhealthy => errors::UNHEALTHY,
            AdminError::NotLearner => errors::MEMBER_NOT_LEARNER,
            AdminError::LearnerLagging => errors::LEARNER_NOT_READY,
            AdminError::NotVoter => errors::BAD_LEADER_TRANSFEREE,
            AdminError::NotLeader => errors::NOT_LEADER,
            AdminError::Service(error) => error.into(),
        }
    }
}
