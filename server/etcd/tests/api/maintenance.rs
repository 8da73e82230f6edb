//! The Maintenance service, except for snapshots.

use etcd::{Status, errors};
use etcd_api::alarm_request::AlarmAction;
use etcd_api::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeRequest, DowngradeResponse,
    MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};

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
