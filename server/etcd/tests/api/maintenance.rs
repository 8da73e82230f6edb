//! The Maintenance service, except for snapshots.

use etcd::{Options, Status, errors};
use etcd_api::alarm_request::AlarmAction;
use etcd_api::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, MoveLeaderRequest,
    MoveLeaderResponse, PutRequest, PutResponse, StatusRequest, StatusResponse,
};

use crate::auth::{enable, log_in};
use crate::harness::{Client, Cluster};

pub(crate) async fn alarm(
    client: &Client,
    action: AlarmAction,
    kind: AlarmType,
) -> Vec<AlarmMember> {
    let request = AlarmRequest { action: action.into(), member_id: 1, alarm: kind.into() };
    client.call::<AlarmResponse>("Maintenance/Alarm", request).await.unwrap().alarms
}

async fn status(client: &Client) -> StatusResponse {
    client.call("Maintenance/Status", StatusRequest {}).await.unwrap()
}

async fn move_leader(client: &Client, target_id: u64) -> Result<MoveLeaderResponse, Status> {
    client.call("Maintenance/MoveLeader", MoveLeaderRequest { target_id }).await
}

async fn put(client: &Client, key: &'static str, bytes: usize) -> Result<i64, Status> {
    let request =
        PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..PutRequest::default() };
    Ok(client.call::<PutResponse>("KV/Put", request).await?.header.unwrap().revision)
}

async fn delete(client: &Client, key: &'static str) -> Result<i64, Status> {
    let request = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
    Ok(client
        .call::<DeleteRangeResponse>("KV/DeleteRange", request)
        .await?
        .header
        .unwrap()
        .revision)
}

async fn compact(client: &Client, revision: i64) {
    let request = CompactionRequest { revision, physical: true };
    client.call::<CompactionResponse>("KV/Compact", request).await.unwrap();
}

async fn hash_kv(client: &Client, revision: i64) -> Result<(u32, i64), Status> {
    let response: HashKvResponse =
        client.call("Maintenance/HashKV", HashKvRequest { revision }).await?;
    Ok((response.hash, response.compact_revision))
}

#[tokio::test]
async fn hash_of_a_revision_is_the_same_later_and_on_every_node() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(1).await;
    put(&client, "a", 100).await.unwrap();
    let revision = put(&client, "b", 1).await.unwrap();
    let (hash, compacted) = hash_kv(&client, 0).await.unwrap();
    assert_eq!(compacted, -1);
    put(&client, "a", 1).await.unwrap();
    delete(&client, "b").await.unwrap();
    compact(&client, revision).await;
    assert_ne!(hash_kv(&client, 0).await.unwrap().0, hash);
    for node in 1..=3 {
        let client = cluster.client(node).await;
        // Write through this node first, so that the node has applied all earlier revisions.
        let newest = put(&client, "c", 1).await.unwrap();
        assert_eq!(hash_kv(&client, revision).await, Ok((hash, revision)));
        assert_eq!(hash_kv(&client, revision - 1).await, Err(errors::COMPACTED));
        assert_eq!(hash_kv(&client, newest + 1).await, Err(errors::FUTURE_REV));
    }
}

#[tokio::test]
async fn exceeded_quota_stops_puts_until_space_is_freed_and_the_alarm_deactivated() {
    let options = Options { quota_bytes: 50_000, ..Options::default() };
    let cluster = Cluster::with_options(1, options).await;
    let client = cluster.client(1).await;
    put(&client, "a", 20_000).await.unwrap();
    put(&client, "a", 20_000).await.unwrap();
    assert_eq!(put(&client, "a", 20_000).await, Err(errors::NO_SPACE));
    assert_eq!(put(&client, "a", 1).await, Err(errors::NO_SPACE));
    compact(&client, delete(&client, "a").await.unwrap()).await;
    client
        .call::<DefragmentResponse>("Maintenance/Defragment", DefragmentRequest {})
        .await
        .unwrap();
    assert_eq!(alarm(&client, AlarmAction::Deactivate, AlarmType::Nospace).await.len(), 1);
    put(&client, "a", 20_000).await.unwrap();
}

#[tokio::test]
async fn corrupt_alarm_stops_deletes_too() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(1).await;
    alarm(&client, AlarmAction::Activate, AlarmType::Corrupt).await;
    assert_eq!(put(&client, "a", 1).await, Err(errors::CORRUPT));
    assert_eq!(delete(&client, "a").await, Err(errors::CORRUPT));
}

#[tokio::test]
async fn alarm_is_replicated_until_it_is_deactivated() {
    let cluster = Cluster::start(3).await;
    let (one, other) = (cluster.client(1).await, cluster.client(2).await);
    let active = [AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }];
    assert_eq!(alarm(&one, AlarmAction::Activate, AlarmType::None).await, []);
    assert_eq!(alarm(&one, AlarmAction::Activate, AlarmType::Nospace).await, active);
    assert_eq!(alarm(&other, AlarmAction::Get, AlarmType::None).await, active);
    assert_eq!(alarm(&other, AlarmAction::Get, AlarmType::Corrupt).await, []);
    assert_eq!(status(&other).await.errors, ["memberID:1 alarm:NOSPACE"]);
    assert_eq!(alarm(&other, AlarmAction::Deactivate, AlarmType::Nospace).await, active);
    assert_eq!(alarm(&other, AlarmAction::Deactivate, AlarmType::Nospace).await, []);
    assert_eq!(alarm(&one, AlarmAction::Get, AlarmType::None).await, []);
}

#[tokio::test]
async fn only_the_leader_moves_leadership_and_only_to_a_voter() {
    let cluster = Cluster::start(3).await;
    let target = cluster.follower();
    let (leader, follower) = (cluster.client(cluster.leader()).await, cluster.client(target).await);
    assert_eq!(move_leader(&follower, target).await, Err(errors::NOT_LEADER));
    assert_eq!(move_leader(&leader, 9).await, Err(errors::BAD_LEADER_TRANSFEREE));
    move_leader(&leader, target).await.unwrap();
    assert_eq!(status(&leader).await.leader, target);
}

#[tokio::test]
async fn every_downgrade_is_rejected() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(1).await;
    for (action, version, error) in [
        (0, "3.6", errors::INVALID_DOWNGRADE_TARGET_VERSION),
        (1, "three", errors::WRONG_DOWNGRADE_VERSION_FORMAT),
        (2, "", errors::NO_INFLIGHT_DOWNGRADE),
    ] {
        let request = DowngradeRequest { action, version: version.to_owned() };
        let result = client.call::<DowngradeResponse>("Maintenance/Downgrade", request).await;
        assert_eq!(result, Err(error));
    }
}

#[tokio::test]
async fn reads_need_a_user_and_all_other_calls_an_administrator() {
    let cluster = Cluster::start(1).await;
    let anonymous = enable(&cluster).await;
    let (user, root) = (log_in(&anonymous, "app").await, log_in(&anonymous, "root").await);
    for method in ["Maintenance/Status", "Maintenance/Alarm", "Cluster/MemberList"] {
        assert_eq!(anonymous.call::<()>(method, ()).await, Err(errors::USER_EMPTY), "{method}");
        assert_eq!(user.call::<()>(method, ()).await, Ok(()), "{method}");
    }
    let maintenance = ["Defragment", "Hash", "HashKV", "MoveLeader", "Downgrade"];
    let membership = ["Add", "Remove", "Update", "Promote"];
    let methods = maintenance.map(|name| format!("Maintenance/{name}")).into_iter();
    for method in methods.chain(membership.map(|name| format!("Cluster/Member{name}"))) {
        assert_eq!(user.call::<()>(&method, ()).await, Err(errors::PERMISSION_DENIED), "{method}");
        assert_ne!(root.call::<()>(&method, ()).await, Err(errors::PERMISSION_DENIED), "{method}");
    }
    let activate = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: 1 };
    assert_eq!(
        user.call::<()>("Maintenance/Alarm", activate).await,
        Err(errors::PERMISSION_DENIED)
    );
    assert_eq!(alarm(&root, AlarmAction::Activate, AlarmType::Nospace).await.len(), 1);
}
