//! The Maintenance service, except for alarms and snapshots.

use etcd_api::downgrade_request::DowngradeAction;
use etcd_api::{
    DefragmentRequest, DefragmentResponse, DowngradeInfo, DowngradeRequest, DowngradeResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};
use service::cluster::{Alarm, Cluster};

use crate::call::Call;
use crate::cluster::administrator;
use crate::status::{Code, Status};
use crate::{alarm, errors};

/// The etcd release whose API this crate implements. Clients enable features by this version.
pub const API_VERSION: &str = "3.7.4";
/// [`API_VERSION`] without its patch level, which etcd reports for the cluster and the storage.
pub const CLUSTER_VERSION: &str = "3.7.0";

pub(crate) async fn status(call: Call, _: StatusRequest) -> Result<StatusResponse, Status> {
    call.require_user().await?;
    let cluster = Cluster::of(call.service());
    let (condition, view) = (cluster.condition().await?, call.service().view());
    let no_leader = view.leader.is_none().then(|| errors::NO_LEADER.message().to_owned());
    let describe =
        |Alarm { kind, node }: &Alarm| format!("memberID:{node} alarm:{}", alarm::name_of(*kind));
    // Report the data size as both `db_size` and `db_size_in_use`. Tools defragment a member if the
    // two differ, and holdfast has nothing to defragment.
    let db_size = signed(cluster.data_bytes());
    Ok(StatusResponse {
        header: call.header(view.revision),
        version: API_VERSION.to_owned(),
        db_size,
        db_size_in_use: db_size,
        db_size_quota: signed(call.options().quota_bytes),
        leader: view.leader.map_or(0, |leader| leader.node),
        raft_index: condition.commit_index,
        raft_term: view.term,
        raft_applied_index: condition.applied_index,
        errors: no_leader.into_iter().chain(condition.alarms.iter().map(describe)).collect(),
        is_learner: condition.is_learner,
        storage_version: CLUSTER_VERSION.to_owned(),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

pub(crate) async fn defragment(
    call: Call,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    administrator(&call).await?.finish_compaction().await?;
    Ok(DefragmentResponse::default())
}

pub(crate) async fn hash(call: Call, _: HashRequest) -> Result<HashResponse, Status> {
    let (hash, revision) = administrator(&call).await?.hash_state().await?;
    Ok(HashResponse { header: call.header(revision), hash: fold(hash) })
}

pub(crate) async fn hash_kv(call: Call, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let revision = u64::try_from(request.revision).unwrap_or(0);
    let keys = administrator(&call).await?.hash_keys(revision).await?;
    Ok(HashKvResponse {
        header: call.current_header(),
        hash: fold(keys.hash),
        compact_revision: keys.hidden_below.map_or(-1, signed),
        hash_revision: signed(keys.revision),
    })
}

pub(crate) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    administrator(&call).await?.transfer_leadership(request.target_id).await?;
    Ok(MoveLeaderResponse::default())
}

/// Rejects every downgrade: holdfast has no earlier etcd version to which it could return.
pub(crate) async fn downgrade(
    call: Call,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    administrator(&call).await?;
    let numbers = || request.version.split('.');
    let is_version =
        matches!(numbers().count(), 2 | 3) && numbers().all(|number| number.parse::<u64>().is_ok());
    Err(match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Cancel) => errors::NO_INFLIGHT_DOWNGRADE,
        Ok(_) if is_version => errors::INVALID_DOWNGRADE_TARGET_VERSION,
        Ok(_) => errors::WRONG_DOWNGRADE_VERSION_FORMAT,
        Err(_) => Status::new(Code::InvalidArgument, "unknown downgrade action"),
    })
}

/// Folds a hash into 32 bits other than 0, because JSON and etcdctl omit a field that is 0.
fn fold(hash: u128) -> u32 {
    let bytes = hash.to_le_bytes();
    let words = bytes.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
    words.fold(0, |folded, word| folded ^ word).max(1)
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
