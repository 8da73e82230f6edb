//! The Maintenance service, except for snapshots.

use etcd::{Options, Status, errors};
use etcd_api::alarm_request::AlarmAction;
use etcd_api::{AlarmMember, AlarmRequest, AlarmType, DowngradeRequest, MoveLeaderRequest};
use service::authenticator::Caller;

use crate::auth::{enable, log_in};
use crate::client::Client;
use crate::harness::{Cluster, single_node, single_node_with};

async fn move_leader(client: &Client, target_id: u64) -> Result<(), Status> {
    client.call("Maintenance/MoveLeader", MoveLeaderRequest { target_id }).await
}

async fn hash_kv(client: &Client, revision: i64) -> Result<(u32, i64), Status> {
    client.hash_kv(revision).await.map(|it| (it.hash, it.compact_revision))
}

#[tokio::test]
async fn hash_of_a_revision_is_the_same_later_and_on_every_node() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(1).await;
    client.put("a", vec![7; 100]).await.unwrap();
    let revision = client.put("b", "v").await.unwrap();
    let (hash, compacted) = hash_kv(&client, 0).await.unwrap();
    assert_eq!(compacted, -1);
    client.put("a", "v").await.unwrap();
    client.delete("b", "").await.unwrap();
    client.compact(revision).await.unwrap();
    assert_ne!(hash_kv(&client, 0).await.unwrap().0, hash);
    for node in 1..=3 {
        let client = cluster.client(node).await;
        // Write through this node first, so that the node has applied all earlier revisions.
        let newest = client.put("c", "v").await.unwrap();
        assert_eq!(hash_kv(&client, revision).await, Ok((hash, revision)));
        assert_eq!(hash_kv(&client, revision - 1).await, Err(errors::COMPACTED));
        assert_eq!(hash_kv(&client, newest + 1).await, Err(errors::FUTURE_REV));
    }
}

#[tokio::test]
async fn exceeded_quota_stops_puts_until_space_is_freed_and_the_alarm_deactivated() {
    let options = Options { quota_bytes: 50_000, ..Options::default() };
    let (_cluster, client) = single_node_with(options).await;
    client.put("a", vec![7; 20_000]).await.unwrap();
    client.put("a", vec![7; 20_000]).await.unwrap();
    assert_eq!(client.put("a", vec![7; 20_000]).await, Err(errors::NO_SPACE));
    assert_eq!(client.put("a", "v").await, Err(errors::NO_SPACE));
    client.compact(client.delete("a", "").await.unwrap()).await.unwrap();
    client.call::<()>("Maintenance/Defragment", ()).await.unwrap();
    assert_eq!(client.alarm(AlarmAction::Deactivate, AlarmType::Nospace).await.len(), 1);
    client.put("a", vec![7; 20_000]).await.unwrap();
}

#[tokio::test]
async fn prefix_quota_rejects_puts_through_a_follower_without_an_alarm() {
    let cluster = Cluster::start(3).await;
    let scope = protocol::QuotaScope::Prefix("t/".into());
    let quota = protocol::Quota { scope, keys_max: Some(1), bytes_max: None };
    let service = cluster.simulated().service(1).clone();
    let mut admin = service.open(Caller::Administrator, service::OutputQueue::default());
    admin.submit(1, protocol::BulkRequest::SetQuota(quota)).unwrap();
    cluster.simulated().run_until(|_| admin.poll());
    let client = cluster.client(cluster.follower()).await;
    client.put("t/a", "v").await.unwrap();
    assert_eq!(client.put("t/b", "v").await, Err(errors::NO_SPACE));
    assert_eq!(client.alarm(AlarmAction::Get, AlarmType::None).await, []);
    client.put("other", "v").await.unwrap();
    client.delete("t/a", "").await.unwrap();
    client.put("t/b", "v").await.unwrap();
}

#[tokio::test]
async fn corrupt_alarm_stops_deletes_too() {
    let (_cluster, client) = single_node().await;
    client.alarm(AlarmAction::Activate, AlarmType::Corrupt).await;
    assert_eq!(client.put("a", "v").await, Err(errors::CORRUPT));
    assert_eq!(client.delete("a", "").await, Err(errors::CORRUPT));
}

#[tokio::test]
async fn alarm_is_replicated_until_it_is_deactivated() {
    let cluster = Cluster::start(3).await;
    let (one, other) = (cluster.client(1).await, cluster.client(2).await);
    let active = [AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }];
    assert_eq!(one.alarm(AlarmAction::Activate, AlarmType::None).await, []);
    assert_eq!(one.alarm(AlarmAction::Activate, AlarmType::Nospace).await, active);
    assert_eq!(other.alarm(AlarmAction::Get, AlarmType::None).await, active);
    assert_eq!(other.alarm(AlarmAction::Get, AlarmType::Corrupt).await, []);
    assert_eq!(other.status().await.errors, ["memberID:1 alarm:NOSPACE"]);
    assert_eq!(other.alarm(AlarmAction::Deactivate, AlarmType::Nospace).await, active);
    assert_eq!(other.alarm(AlarmAction::Deactivate, AlarmType::Nospace).await, []);
    assert_eq!(one.alarm(AlarmAction::Get, AlarmType::None).await, []);
}

#[tokio::test]
async fn only_the_leader_moves_leadership_and_only_to_a_voter() {
    let cluster = Cluster::start(3).await;
    let target = cluster.follower();
    let (leader, follower) = (cluster.client(cluster.leader()).await, cluster.client(target).await);
    assert_eq!(move_leader(&follower, target).await, Err(errors::NOT_LEADER));
    assert_eq!(move_leader(&leader, 9).await, Err(errors::BAD_LEADER_TRANSFEREE));
    move_leader(&leader, target).await.unwrap();
    assert_eq!(leader.status().await.leader, target);
}

#[tokio::test]
async fn every_downgrade_is_rejected() {
    let (_cluster, client) = single_node().await;
    for (action, version, error) in [
        (0, "3.6", errors::INVALID_DOWNGRADE_TARGET_VERSION),
        (1, "three", errors::WRONG_DOWNGRADE_VERSION_FORMAT),
        (2, "", errors::NO_INFLIGHT_DOWNGRADE),
    ] {
        let request = DowngradeRequest { action, version: version.to_owned() };
        assert_eq!(client.call::<()>("Maintenance/Downgrade", request).await, Err(error));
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
    assert_eq!(root.alarm(AlarmAction::Activate, AlarmType::Nospace).await.len(), 1);
}
